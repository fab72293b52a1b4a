//! Keeps the CA for HTTP clients apart from that of the nodes, which accept every certificate of their CA as a peer's.

use std::path::Path;

use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use crate::pem_files::read_cas;
use crate::server::error::ServeError;

/// Checks that no CA in the file `client_ca` is one of the file `node_ca`, or was issued by one.
pub(crate) fn check_separate(
    client_ca: Option<&Path>,
    node_ca: Option<&Path>,
) -> Result<(), ServeError> {
    let Some((client_ca, node_ca)) = client_ca.zip(node_ca) else {
        return Ok(());
    };

    // An unusable file is reported by the part that loads it.
    let client_ders = read_cas(client_ca).unwrap_or_default();
    let node_ders = read_cas(node_ca).unwrap_or_default();
    let node_cas: Vec<_> = parse_all(&node_ders).collect();

    let is_trusted_by_nodes = |ca: X509Certificate<'_>| {
        node_cas
            .iter()
            .map(|node_ca| node_ca.public_key())
            .any(|key| key.raw == ca.public_key().raw || ca.verify_signature(Some(key)).is_ok())
    };
    if parse_all(&client_ders).any(is_trusted_by_nodes) {
        let why = "the nodes trust this CA too, so every HTTP client could pose as a node: give the clients their own CA";
        return Err(ServeError::file(client_ca, why));
    }
    Ok(())
}

/// Parses certificates, and skips the invalid ones.
pub(crate) fn parse_all(ders: &[impl AsRef<[u8]>]) -> impl Iterator<Item = X509Certificate<'_>> {
    ders.iter()
        .filter_map(|der| parse_x509_certificate(der.as_ref()).ok())
        .map(|(_, certificate)| certificate)
}
