//! Determines the validity period of a certificate chain.
//!
//! A file can contain several versions of an intermediate certificate, and one valid version is enough. The chain is
//! verified just outside the dates of each certificate. The library does not return these dates, but names them in its
//! error if a certificate is not valid at a given time.

use std::time::{Duration, SystemTime};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};

use super::problem::{from_unix_seconds, now};

/// The continuous period, including the present, in which a certificate chain is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValidityPeriod {
    /// When the certificate chain became valid.
    pub(super) not_before: SystemTime,
    /// When the certificate chain expires.
    pub(super) not_after: SystemTime,
    /// Whether an intermediate certificate expires before the node's own certificate.
    pub(super) issuer_expires_first: bool,
}

impl ValidityPeriod {
    /// Determines the validity of a chain that `verifier` accepts now.
    pub(super) fn from_chain(
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        verifier: &dyn ClientCertVerifier,
    ) -> Self {
        let error_at = |certificate: &CertificateDer<'_>, seconds| {
            let at = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            verifier
                .verify_client_cert(certificate, intermediates, at)
                .err()
        };
        let begin_of = |certificate: &CertificateDer<'_>| match error_at(certificate, 0)? {
            Error::InvalidCertificate(CertificateError::NotValidYetContext {
                not_before, ..
            }) => Some(not_before.as_secs()),
            _ => None,
        };
        let end_of = |certificate: &CertificateDer<'_>| match error_at(certificate, u64::MAX)? {
            Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
                Some(not_after.as_secs())
            }
            _ => None,
        };
        let (now, chain) = (now().as_secs(), || intermediates.iter().chain([own]));
        let is_refused = |seconds| error_at(own, seconds).is_some();
        let begins = chain().filter_map(begin_of);
        let begin = begins.filter(|at| *at <= now && is_refused(at - 1)).max();
        let ends = chain().filter_map(end_of);
        let end = ends.filter(|at| *at >= now && is_refused(at + 1)).min();
        Self {
            not_before: from_unix_seconds(begin.unwrap_or(0)),
            not_after: from_unix_seconds(end.unwrap_or(now)),
            issuer_expires_first: end < end_of(own),
        }
    }
}
