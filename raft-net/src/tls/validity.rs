//! Determines the validity period of a certificate chain, and that of its CA.
//!
//! A file can contain several versions of an intermediate certificate, and one valid version is enough. So the chain is
//! verified just outside the dates of each certificate.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use x509_parser::parse_x509_certificate;

use super::problem::{from_unix_seconds, now, unix_seconds};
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
        let is_refused = |seconds| {
            verifier
                .verify_client_cert(own, intermediates, unix_time(seconds))
                .is_err()
        };

        let mut chain = Vec::new();
        chain.extend(dates_of(own, CertificateKind::Node));
        for certificate in intermediates {
            chain.extend(dates_of(certificate, CertificateKind::Intermediate));
        }

        let begin = chain
            .iter()
            .map(|dates| unix_seconds(dates.not_before))
            .filter(|at| (1..=now).contains(at) && is_refused(at - 1))
            .max();
        let first_to_expire = chain
            .into_iter()
            .filter(|dates| {
                let end = unix_seconds(dates.not_after);
                end >= now && is_refused(end + 1)
            })
            .min_by_key(|dates| dates.not_after)
            .unwrap_or(CertificateValidity::new(CertificateKind::Node, 0, now));

        Self {
            not_before: from_unix_seconds(begin.unwrap_or(0)),
            not_after: first_to_expire.not_after,
            first_to_expire,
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
        dates_of(ca, CertificateKind::Ca)
    };

    cas.iter()
        .filter_map(validity_if_issuer)
        .max_by_key(|validity| validity.not_after)
}

fn dates_of(der: &CertificateDer<'_>, kind: CertificateKind) -> Option<CertificateValidity> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let dates = certificate.validity();
    Some(CertificateValidity::new(
        kind,
        dates.not_before.timestamp().try_into().unwrap_or(0),
        dates.not_after.timestamp().try_into().unwrap_or(0),
    ))
}

fn unix_time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}
