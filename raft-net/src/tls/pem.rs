//! Parses certificates and private keys, for the nodes and for raft-http's server and client.
//!
//! rustls sees a block only if its BEGIN marker is alone in a line, and silently skips other blocks.
//!
//! Invariants:
//! - No error quotes a file, because any file can contain a key. The errors of rustls's parser do quote it.
//! - A certificate that is skipped is reported, unless a `#` precedes it.
//! - A file of CAs is never corrected, because an upgrade must not add trust.

use std::io;
use std::path::Path;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};

use super::files::{certificate_problem, crypto_provider};
use super::{TlsFile, TlsFileProblem};

const BEGIN_MARKER: &str = "-----BEGIN ";
const END_MARKER: &str = "-----END ";
const DASHES: &str = "-----";
const CERTIFICATE_LABEL: &str = "CERTIFICATE";
/// The labels of blocks that contain certificates, but that rustls does not read.
const OTHER_CERTIFICATE_LABELS: [&str; 4] = [
    "TRUSTED CERTIFICATE",
    "X509 CERTIFICATE",
    "X.509 CERTIFICATE",
    "PKCS7",
];
const KEY_LABEL: &str = "PRIVATE KEY";
/// The length of the shortest private key in base64.
const MIN_KEY_LEN: usize = 64;

/// Which file is invalid, and why.
pub type InvalidFile = (TlsFile, TlsFileProblem);

/// A block that rustls skips.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the BEGIN marker in line {line} {cause}")]
pub struct SkippedBlock {
    line: usize,
    cause: SkipCause,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
enum SkipCause {
    #[error(
        "is not alone in its line: add the missing line breaks, and remove quotes, indentation and byte order marks"
    )]
    NotAlone,
    #[error(
        "has another label than CERTIFICATE: convert that block with `openssl x509` or `openssl pkcs7 -print_certs`"
    )]
    OtherLabel,
}

impl SkippedBlock {
    /// Logs that the file at `path` is used without this block.
    pub fn warn(self, path: &Path) {
        tracing::warn!(
            "ignoring a certificate in {}, because {self}",
            path.display()
        );
    }

    /// Finds the first skipped block with this label.
    fn find(text: &str, label: &str) -> Option<Self> {
        text.lines().zip(1..).find_map(|(content, line)| {
            let cause = content
                .split('\r')
                .find_map(|part| SkipCause::of(part, label))?;
            Some(Self { line, cause })
        })
    }
}

impl SkipCause {
    /// Returns why rustls skips the block that begins in `line`, if it should be a block with this label.
    fn of(line: &str, label: &str) -> Option<Self> {
        let (before, after) = line.split_once("-BEGIN")?;
        if before.contains('#') {
            return None;
        }

        match label_of_begin_marker(line) {
            None if after.contains(label) => Some(Self::NotAlone),
            Some(found)
                if label == CERTIFICATE_LABEL && OTHER_CERTIFICATE_LABELS.contains(&found) =>
            {
                Some(Self::OtherLabel)
            }
            _ => None,
        }
    }
}

impl From<SkippedBlock> for TlsFileProblem {
    fn from(block: SkippedBlock) -> Self {
        Self::NotPem(block.to_string())
    }
}

/// The certificates of a file.
#[derive(Debug)]
pub struct Certificates {
    /// At least one certificate.
    pub list: Vec<CertificateDer<'static>>,
    /// The first certificate that is missing from the list.
    pub skipped: Option<SkippedBlock>,
}

/// What one side of a connection presents to the other.
#[derive(Debug)]
pub struct Identity {
    /// The chain of certificates, and the key of the first one.
    pub certified_key: CertifiedKey,
    /// The first certificate that is missing from the chain.
    pub skipped: Option<SkippedBlock>,
}

/// Parses a file with the certificates of trusted CAs.
///
/// # Errors
/// The file is damaged, or has no certificate.
pub fn parse_cas(file: &[u8]) -> Result<Certificates, TlsFileProblem> {
    parse_certificates(&String::from_utf8_lossy(file))
        .map_err(|problem| explain_encoding(file, problem))
}

/// Parses a certificate chain and its key. A block may follow a byte order mark, or the END marker of another block.
///
/// # Errors
/// A file is damaged, or the key does not belong to the first certificate.
pub fn parse_identity(chain_file: &[u8], key_file: &[u8]) -> Result<Identity, InvalidFile> {
    let in_chain = |problem| (TlsFile::Cert, explain_encoding(chain_file, problem));
    let in_key = |problem| (TlsFile::Key, explain_encoding(key_file, problem));
    let mut chain = parse_chain(chain_file).map_err(in_chain)?;
    let key = parse_key(key_file).map_err(in_key)?;

    // A file may work only because rustls skips its first block. The correction must not break such a file.
    if let Ok(unskipped) = CertificateDer::from_pem_slice(chain_file)
        && unskipped != chain.list[0]
        && certify(vec![unskipped.clone()], &key).is_ok()
    {
        chain.list.retain(|other| *other != unskipped);
        chain.list.insert(0, unskipped);
    }

    match (certify(chain.list, &key), chain.skipped) {
        (Ok(certified_key), skipped) => Ok(Identity {
            certified_key,
            skipped,
        }),
        (Err((_, TlsFileProblem::KeyMismatch)), Some(skipped)) => Err(in_chain(skipped.into())),
        (Err(error), _) => Err(error),
    }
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

/// Replaces the `problem` of a file that is encoded as UTF-16.
fn explain_encoding(file: &[u8], problem: TlsFileProblem) -> TlsFileProblem {
    if matches!(file, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        let what = "it is encoded as UTF-16: save it as ASCII or UTF-8";
        return TlsFileProblem::NotPem(what.to_owned());
    }
    problem
}

/// Returns the label, if `line` has a BEGIN marker and nothing else.
fn label_of_begin_marker(line: &str) -> Option<&str> {
    line.trim_end_matches(' ')
        .strip_prefix(BEGIN_MARKER)
        .and_then(|rest| rest.strip_suffix(DASHES))
        .filter(|label| !label.contains('-'))
}

/// Undoes what `cat` makes of files that begin with a byte order mark, or lack their last line break.
fn separate_blocks(text: &str) -> String {
    let mut separated = String::new();
    for line in text.replace('\u{feff}', "").split_inclusive(['\n', '\r']) {
        match line.split_once(BEGIN_MARKER) {
            // A carriage return ends a line for rustls, but does not change the line numbers in our messages.
            Some((end, rest)) if end.starts_with(END_MARKER) && !end.contains('#') => {
                separated.extend([end, "\r", BEGIN_MARKER, rest]);
            }
            _ => separated.push_str(line),
        }
    }
    separated
}

fn parse_chain(file: &[u8]) -> Result<Certificates, TlsFileProblem> {
    let text = String::from_utf8_lossy(file);

    // Some clients reject a chain with a damaged certificate, so the correction must not add one.
    if let Ok(chain) = parse_certificates(&separate_blocks(&text))
        && chain
            .list
            .iter()
            .all(|it| ParsedCertificate::try_from(it).is_ok())
    {
        return Ok(chain);
    }
    parse_certificates(&text)
}

fn parse_certificates(text: &str) -> Result<Certificates, TlsFileProblem> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match (parsed, SkippedBlock::find(text, CERTIFICATE_LABEL)) {
        (Ok(list), skipped) if !list.is_empty() => Ok(Certificates { list, skipped }),
        (_, Some(skipped)) => Err(skipped.into()),
        (Ok(_), None) => Err(TlsFileProblem::NoCertificate),
        (Err(_), None) => Err(damaged_block()),
    }
}

fn parse_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, TlsFileProblem> {
    if let Ok(key) = PrivateKeyDer::from_pem_slice(file) {
        return Ok(key);
    }

    let text = separate_blocks(&String::from_utf8_lossy(file));
    match (
        PrivateKeyDer::from_pem_slice(text.as_bytes()),
        SkippedBlock::find(&text, KEY_LABEL),
    ) {
        (Ok(key), _) => Ok(key),
        (_, Some(skipped)) => Err(skipped.into()),
        (Err(pem::Error::NoItemsFound), None) => Err(TlsFileProblem::NoKey),
        _ if text.contains("ENCRYPTED") => Err(TlsFileProblem::NoKey),
        _ => Err(damaged_block()),
    }
}

fn damaged_block() -> TlsFileProblem {
    let what =
        "a block is incomplete or damaged: check its line breaks, and its BEGIN and END markers";
    TlsFileProblem::NotPem(what.to_owned())
}

fn certify(
    chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'_>,
) -> Result<CertifiedKey, InvalidFile> {
    CertifiedKey::from_der(chain, key.clone_key(), &crypto_provider()).map_err(|error| match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => (TlsFile::Key, TlsFileProblem::KeyMismatch),
        Error::InvalidCertificate(_) => (TlsFile::Cert, certificate_problem(&error)),
        _ => {
            let why = "it is damaged, or of an unsupported kind. Use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048, \
                       3072 or 4096 bits";
            (TlsFile::Key, TlsFileProblem::BadKey(why.to_owned()))
        }
    })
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

    #[test]
    fn a_chain_is_corrected_but_a_ca_file_is_not() {
        let [own, key] = generate();
        let [other, _] = generate();
        let last = own.lines().count();

        // The text between two certificates, the length of the chain, and the line that is reported in a CA file.
        for (between, chain_len, line) in [
            ("", 2, Some(last)),
            (" ", 2, Some(last)),
            ("\u{feff}", 2, Some(last)),
            ("\r\n\u{feff}", 2, Some(last + 1)),
            ("\n  ", 1, Some(last + 1)),
            ("\n#", 1, None),
            (" # ", 1, None),
        ] {
            let file = format!("{own}{between}{other}");
            let cas = parse_cas(file.as_bytes()).unwrap();
            assert_eq!(cas.list.len(), 1, "{between:?}");
            assert_eq!(cas.skipped.map(|block| block.line), line, "{between:?}");

            let identity = parse_identity(file.as_bytes(), key.as_bytes()).unwrap();
            assert_eq!(identity.certified_key.cert.len(), chain_len, "{between:?}");
            assert_eq!(identity.skipped.is_some(), chain_len == 1 && line.is_some());
        }
    }

    #[test]
    fn a_certificate_with_another_label_is_reported_but_not_trusted() {
        let [own, _] = generate();
        let [other, _] = generate();
        let line = own.lines().count() + 1;

        for (label, is_reported) in [
            ("TRUSTED CERTIFICATE", true),
            ("X509 CERTIFICATE", true),
            ("PKCS7", true),
            ("CERTIFICATE REQUEST", false),
        ] {
            let other = other.replace(CERTIFICATE_LABEL, label);
            let cas = parse_cas(format!("{own}\n{other}").as_bytes()).unwrap();
            assert_eq!(cas.list.len(), 1, "{label}");
            assert_eq!(
                cas.skipped.map(|block| block.line),
                is_reported.then_some(line),
                "{label}"
            );

            let error = parse_cas(other.as_bytes()).unwrap_err().to_string();
            assert_eq!(error.contains("another label"), is_reported, "{error}");
        }
    }

    #[test]
    fn a_correction_breaks_no_file_that_works_without_it() {
        let [own, key] = generate();
        let [other, other_key] = generate();
        let key = format!("\u{feff}{other_key}\n{key}");

        for chain in [
            format!("\u{feff}{other}\n{own}"),
            format!("{own}{other:.99}"),
        ] {
            parse_identity(chain.as_bytes(), key.as_bytes()).unwrap();
        }
    }

    #[test]
    fn a_skipped_part_that_is_damaged_stays_out_of_the_chain() {
        let [own, key] = generate();
        let damaged = format!("{own}-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----");
        let after_utf_16 = [b"\xff\xfe\n", own.as_bytes()].concat();

        for chain in [damaged.as_bytes(), &after_utf_16] {
            let identity = parse_identity(chain, key.as_bytes()).unwrap();
            assert_eq!(identity.certified_key.cert.len(), 1);
        }
    }

    #[test]
    fn one_file_can_have_the_chain_and_the_key_without_line_breaks_between_them() {
        let [own, key] = generate();
        let [other, _] = generate();
        let file = format!("\u{feff}{own}\n{other}{key}");
        parse_identity(file.as_bytes(), file.as_bytes()).unwrap();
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
