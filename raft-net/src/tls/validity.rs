//! Determines the validity period of a certificate chain, and that of its CA.
//!
//! A file can contain several versions of an intermediate certificate, and one valid version is enough. The chain is
//! verified just outside the dates of each certificate. The library does not return these dates, but names them in its
//! error if a certificate is not valid at a given time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error, RootCertStore};

use super::problem::{from_unix_seconds, now};
use super::verify::ClientVerifier;
use super::{CertificateKind, CertificateValidity};

/// The continuous period, including the present, in which a certificate chain is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValidityPeriod {
    /// When the certificate chain became valid.
    pub(super) not_before: SystemTime,
    /// When the certificate chain expires.
    pub(super) not_after: SystemTime,
    /// The certificate whose expiry ends this period.
    pub(super) first_to_expire: CertificateValidity,
}

impl ValidityPeriod {
    /// Determines the validity of a chain that `verifier` accepts now.
    pub(super) fn from_chain(
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        verifier: &dyn ClientCertVerifier,
    ) -> Self {
        let now = now().as_secs();
        let chain = || [own].into_iter().chain(intermediates);
        let is_refused = |seconds| {
            verifier
                .verify_client_cert(own, intermediates, unix_time(seconds))
                .is_err()
        };

        let begin = chain()
            .filter_map(|certificate| begin_of(certificate, verifier))
            .filter(|at| *at <= now && is_refused(at - 1))
            .max();
        let end = chain()
            .filter_map(|certificate| end_of(certificate, verifier))
            .filter(|at| *at >= now && is_refused(at + 1))
            .min()
            .unwrap_or(now);

        let expiring = chain()
            .find(|certificate| end_of(certificate, verifier) == Some(end))
            .unwrap_or(own);
        let kind = if expiring == own {
            CertificateKind::Node
        } else {
            CertificateKind::Intermediate
        };
        let issued = begin_of(expiring, verifier).unwrap_or(0);

        Self {
            not_before: from_unix_seconds(begin.unwrap_or(0)),
            not_after: from_unix_seconds(end),
            first_to_expire: CertificateValidity::new(kind, issued, end),
        }
    }
}

/// Determines the validity of the CA from which `chain` descends. If `cas` has several versions of that CA, the one that
/// expires last counts.
pub(super) fn ca_validity(
    cas: &[CertificateDer<'_>],
    chain: &[CertificateDer<'_>],
    provider: &Arc<CryptoProvider>,
) -> Option<CertificateValidity> {
    let (own, intermediates) = chain.split_first()?;
    let validity_if_issuer = |ca: &CertificateDer<'_>| {
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone()).ok()?;
        let verifier = ClientVerifier::new(&Arc::new(roots), provider).ok()?;
        verifier
            .verify_client_cert(own, intermediates, now())
            .ok()?;

        let begin = begin_of(ca, &verifier).unwrap_or(0);
        let end = end_of(ca, &verifier)?;
        Some(CertificateValidity::new(CertificateKind::Ca, begin, end))
    };

    cas.iter()
        .filter_map(validity_if_issuer)
        .max_by_key(|validity| validity.not_after)
}

/// Returns the Unix time at which `certificate` becomes valid, if that is later than 0.
fn begin_of(certificate: &CertificateDer<'_>, verifier: &dyn ClientCertVerifier) -> Option<u64> {
    let error = verifier
        .verify_client_cert(certificate, &[], unix_time(0))
        .err()?;
    match error {
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            Some(not_before.as_secs())
        }
        _ => None,
    }
}

/// Returns the Unix time at which `certificate` expires.
fn end_of(certificate: &CertificateDer<'_>, verifier: &dyn ClientCertVerifier) -> Option<u64> {
    let error = verifier
        .verify_client_cert(certificate, &[], unix_time(u64::MAX))
        .err()?;
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}

fn unix_time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}
