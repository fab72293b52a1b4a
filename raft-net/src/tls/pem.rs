//! Parses certificates and private keys, for the nodes and for raft-http's server and client.
//!
//! Invariants:
//! - No error quotes a file, because any file can contain a key. The errors of rustls's parser do quote it.
//! - A file is refused if rustls would skip one of its certificates, unless a `#` precedes that certificate's markers.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};

use super::files::{certificate_problem, crypto_provider};
use super::{TlsFile, TlsFileProblem};
use crate::text_file;

/// The labels of blocks that contain certificates, but that rustls does not read.
const OTHER_CERTIFICATE_LABELS: [&str; 4] = [
    "TRUSTED CERTIFICATE",
    "X509 CERTIFICATE",
    "X.509 CERTIFICATE",
    "PKCS7",
];
/// The labels of the keys that rustls reads.
const KEY_LABELS: [&str; 3] = ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"];
/// The length of the shortest private key in base64.
const MIN_KEY_LEN: usize = 64;
/// What two dashes in ASCII become if they are appended to a file in UTF-16.
const DASHES_AS_UTF_16: char = '\u{2d2d}';

const DAMAGED_BLOCK: &str = "a block is incomplete or damaged: check its line breaks. Its BEGIN and END markers must each be \
                             alone in a line, without quotes, indentation or a byte order mark. To disable a block, put # \
                             before both markers";

/// Which file is invalid, and why.
pub type InvalidFile = (TlsFile, TlsFileProblem);

/// Parses a file with the certificates of trusted CAs. Returns at least one certificate.
///
/// # Errors
/// The file is damaged, or has no certificate.
pub fn parse_cas(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsFileProblem> {
    parse_certificates(file)
}

/// Parses a certificate chain, and the key of its first certificate.
///
/// # Errors
/// A file is damaged, or the key does not belong to the first certificate.
pub fn parse_identity(chain_file: &[u8], key_file: &[u8]) -> Result<CertifiedKey, InvalidFile> {
    let chain = parse_certificates(chain_file).map_err(|problem| (TlsFile::Cert, problem))?;
    let key = parse_key(key_file).map_err(|problem| (TlsFile::Key, problem))?;

    CertifiedKey::from_der(chain, key, &crypto_provider()).map_err(|error| match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => (TlsFile::Key, TlsFileProblem::KeyMismatch),
        Error::InvalidCertificate(_) => (TlsFile::Cert, certificate_problem(&error)),
        _ => {
            let why = "it is damaged, or of an unsupported kind. Use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048, \
                       3072 or 4096 bits";
            (TlsFile::Key, TlsFileProblem::BadKey(why.to_owned()))
        }
    })
}

/// Checks a setting that should have the path of a PEM file.
///
/// # Errors
/// The setting has the content of such a file, or that content in base64.
pub fn check_path(path: &Path) -> io::Result<()> {
    let text = path.to_string_lossy();
    let has_marker = ["-----BEGIN", "-----END"]
        .iter()
        .any(|it| text.contains(it));

    // Keys and PEM files do not begin with a slash in base64. Line breaks can be escaped.
    let is_base64_char =
        |c: char| c.is_ascii_alphanumeric() || c.is_whitespace() || "+/=\\\"'".contains(c);
    let is_base64 =
        text.len() >= MIN_KEY_LEN && !path.has_root() && text.chars().all(is_base64_char);

    if (has_marker || is_base64) && !path.exists() {
        let why = "the setting has the content of a PEM file, but must have its path";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    Ok(())
}

/// Returns the path to put into an error, which is a placeholder if [`check_path`] fails.
#[must_use]
pub fn redact_path(path: &Path) -> &Path {
    match check_path(path) {
        Ok(()) => path,
        Err(_) => Path::new("(not shown)"),
    }
}

fn decode(file: &[u8]) -> Result<Cow<'_, str>, TlsFileProblem> {
    let text = text_file::decode(file).map_err(|error| {
        not_pem(format!(
            "{error}, or convert it with openssl if it is DER or PKCS#12"
        ))
    })?;

    if text.contains(DASHES_AS_UTF_16) {
        return Err(not_pem(
            "only a part of it is UTF-16: save all parts as UTF-8 before you join them",
        ));
    }
    Ok(text)
}

fn parse_certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsFileProblem> {
    let text = decode(file)?;
    for label in OTHER_CERTIFICATE_LABELS {
        if count_markers(&text, label) > 0 {
            return Err(not_pem(format!(
                "a block has the label {label} instead of CERTIFICATE: convert it with `openssl x509` or `openssl pkcs7 \
                 -print_certs`"
            )));
        }
    }

    let certificates: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|_| not_pem(DAMAGED_BLOCK))?;

    // rustls silently skips a block unless its BEGIN marker begins a line.
    if count_markers(&text, "CERTIFICATE") != 2 * certificates.len() {
        return Err(not_pem(DAMAGED_BLOCK));
    }
    if certificates.is_empty() {
        return Err(TlsFileProblem::NoCertificate);
    }
    Ok(certificates)
}

fn parse_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, TlsFileProblem> {
    let text = decode(file)?;
    let has_markers = KEY_LABELS
        .iter()
        .any(|label| count_markers(&text, label) > 0);

    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("ENCRYPTED") => TlsFileProblem::NoKey,
        pem::Error::NoItemsFound if !has_markers => TlsFileProblem::NoKey,
        _ => not_pem(DAMAGED_BLOCK),
    })
}

/// Counts the BEGIN and END markers with this label, except in comments.
fn count_markers(text: &str, label: &str) -> usize {
    let begin = format!("BEGIN {label}-");
    let end = format!("END {label}-");
    text.split(['\n', '\r'])
        .filter_map(|line| line.split('#').next())
        .map(|line| line.matches(&begin).count() + line.matches(&end).count())
        .sum()
}

fn not_pem(why: impl Into<String>) -> TlsFileProblem {
    TlsFileProblem::NotPem(why.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a certificate and its key, both without their last line break.
    fn generate() -> [String; 2] {
        let generated = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        [generated.cert.pem(), generated.signing_key.serialize_pem()]
            .map(|pem| pem.trim_end().to_owned())
    }

    fn utf_16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    /// Asserts that `file` is refused for this cause, both as a chain and as a file of CAs.
    #[track_caller]
    fn assert_refused(file: impl AsRef<[u8]>, key: &str, cause: &str) {
        let as_cas = parse_cas(file.as_ref()).unwrap_err();
        let (_, as_chain) = parse_identity(file.as_ref(), key.as_bytes()).unwrap_err();
        for problem in [as_cas, as_chain] {
            assert!(problem.to_string().contains(cause), "{problem}");
        }
    }

    #[test]
    fn every_way_to_save_a_file_gives_the_same_certificates() {
        let [own, key] = generate();
        let [other, _] = generate();
        let expected =
            [&own, &other].map(|it| CertificateDer::from_pem_slice(it.as_bytes()).unwrap());

        let parameters = "-----BEGIN EC PARAMETERS-----\nAAAA\n-----END EC PARAMETERS-----";
        let request = other.replace("CERTIFICATE", "CERTIFICATE REQUEST");
        let comment = other
            .replace("-----B", "# -----B")
            .replace("-----E", "# -----E");
        let text =
            format!("subject=Zoë\n{own}\n{comment}\n{request}\n{other} \n{parameters}\n{key}");

        for line_break in ["\n", "\r\n", "\r"] {
            let text = text.replace('\n', line_break);
            let marked = format!("\u{feff}{text}");
            for file in [text.into_bytes(), utf_16(&marked), marked.into_bytes()] {
                assert_eq!(parse_cas(&file).unwrap(), expected);
                assert_eq!(parse_identity(&file, &file).unwrap().cert, expected);
            }
        }
    }

    #[test]
    fn a_byte_order_mark_can_precede_the_first_marker() {
        let [own, key] = generate().map(|pem| format!("\u{feff}{pem}"));
        let [other, _] = generate();
        let both = format!("{own}\n{other}");

        let identity = parse_identity(both.as_bytes(), key.as_bytes()).unwrap();
        assert_eq!(identity.cert.len(), 2);
        assert_eq!(parse_cas(both.as_bytes()).unwrap(), identity.cert);
    }

    #[test]
    fn a_certificate_that_rustls_skips_is_an_error() {
        let [own, key] = generate();
        let [other, _] = generate();

        for between in [
            "",
            " ",
            "\u{feff}",
            "\r\n\u{feff}",
            "\n  ",
            "\n\"",
            "\n# a\r ",
        ] {
            assert_refused(format!("{own}{between}{other}"), &key, "alone in a line");
        }

        let (_, without_begin) = other.split_once('\n').unwrap();
        let (without_end, _) = other.rsplit_once('\n').unwrap();
        for part in [without_begin, without_end] {
            assert_refused(format!("{own}\n{part}"), &key, "incomplete");
            assert_refused(format!("{part}\n{own}"), &key, "incomplete");
        }
    }

    #[test]
    fn a_certificate_with_another_label_is_an_error() {
        let [own, key] = generate();
        for label in OTHER_CERTIFICATE_LABELS {
            let other = own.replace("CERTIFICATE", label);
            assert_refused(format!("{own}\n{other}"), &key, label);
        }
    }

    #[test]
    fn a_certificate_in_another_encoding_is_an_error() {
        let [own, key] = generate();
        let first = format!("{own}\n");

        let ascii_first = [first.as_bytes(), &utf_16(&own)].concat();
        assert_refused(ascii_first, &key, "as UTF-8");

        // One of the two lengths is valid for UTF-16.
        for last in [&own, &first] {
            let utf_16_first = [&utf_16(&format!("\u{feff}{first}")), last.as_bytes()].concat();
            assert_refused(utf_16_first, &key, "as UTF-8");
        }

        let der = CertificateDer::from_pem_slice(own.as_bytes()).unwrap();
        assert_refused(der, &key, "if it is DER");
    }

    #[test]
    fn the_error_for_a_key_that_rustls_skips_names_the_markers() {
        let [own, key] = generate();
        for file in [format!("{own}{key}"), format!("  {key}")] {
            let (_, problem) = parse_identity(own.as_bytes(), file.as_bytes()).unwrap_err();
            assert!(problem.to_string().contains("alone in a line"), "{problem}");
        }
    }

    #[test]
    fn the_error_says_which_keys_are_supported() {
        let [own, _] = generate();
        for (body, cause) in [
            ("AAAA", "P-256"),
            ("Proc-Type: 4,ENCRYPTED\n\nAAAA", "unencrypted"),
        ] {
            let key =
                format!("-----BEGIN EC PRIVATE KEY-----\n{body}\n-----END EC PRIVATE KEY-----");
            let (_, problem) = parse_identity(own.as_bytes(), key.as_bytes()).unwrap_err();
            assert!(problem.to_string().contains(cause), "{problem}");
        }
    }
}
