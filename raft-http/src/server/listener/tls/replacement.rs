//! Finds the differences between a certificate and its replacement that can lock out clients.
//!
//! The server cannot know which CAs its clients trust, or which names they use. So it loads the replacement, and only
//! logs these differences.

use std::net::IpAddr;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::parse_x509_certificate;

use crate::server::access::client_ca::parse_all;

/// Whether the chains have no CA in common. A public CA changes its intermediate certificates regularly, so all issuers of
/// a chain count.
pub(super) fn has_other_issuer(old: &[CertificateDer<'_>], new: &[CertificateDer<'_>]) -> bool {
    let new_issuers: Vec<_> = parse_all(new).map(Issuer::of).collect();
    !parse_all(old)
        .map(Issuer::of)
        .any(|old| new_issuers.iter().any(|new| old.is_same(new)))
}

/// Returns the host names and IP addresses for which the old certificate is valid, and the new one is not.
pub(super) fn lost_names(old: &CertificateDer<'_>, new: &CertificateDer<'_>) -> Vec<String> {
    let new_names = names(new);
    let parsed = ParsedCertificate::try_from(new);

    // A wildcard in the new certificate can cover an old name.
    let is_covered = |name: &str| match (&parsed, ServerName::try_from(name)) {
        (Ok(parsed), Ok(name)) => verify_server_name(parsed, &name).is_ok(),
        _ => false,
    };

    names(old)
        .into_iter()
        .filter(|name| !new_names.contains(name) && !is_covered(name))
        .collect()
}

/// The CA that has signed a certificate.
struct Issuer {
    name: Vec<u8>,
    /// Tells two CAs with the same name apart. Not every certificate has it.
    key_id: Option<Vec<u8>>,
}

impl Issuer {
    fn of(certificate: X509Certificate<'_>) -> Self {
        let key_id = certificate.iter_extensions().find_map(|extension| {
            match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(authority) => {
                    authority.key_identifier.as_ref()
                }
                _ => None,
            }
        });

        Self {
            name: certificate.issuer().as_raw().to_vec(),
            key_id: key_id.map(|id| id.0.to_vec()),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        let has_other_key = match (&self.key_id, &other.key_id) {
            (Some(own), Some(other)) => own != other,
            _ => false,
        };
        self.name == other.name && !has_other_key
    }
}

fn names(der: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, certificate)) = parse_x509_certificate(der) else {
        return Vec::new();
    };
    let Ok(Some(alternatives)) = certificate.subject_alternative_name() else {
        return Vec::new();
    };

    let names = &alternatives.value.general_names;
    names.iter().filter_map(name_as_text).collect()
}

fn name_as_text(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            v4.or(v6).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}
