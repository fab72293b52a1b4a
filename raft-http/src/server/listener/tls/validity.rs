//! The dates of the certificates that a server sends to its clients.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use raft_actor::monitoring::{CertificateKind, CertificateValidity};
use raft_net::CertificateProblem;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;

use crate::server::access::client_ca::parse_all;

/// The dates of the server's own certificate, followed by those of its issuer, that one's issuer, and so on. Certificates
/// that are not on this path do not count.
#[derive(Default)]
pub(super) struct ChainValidity(Vec<CertificateValidity>);

impl ChainValidity {
    pub(super) fn of(chain: &[CertificateDer<'_>]) -> Self {
        let mut certificates = parse_all(chain);
        let Some(own) = certificates.next() else {
            return Self::default();
        };

        let mut others = latest_for_each_key(certificates);
        let mut path = vec![own];
        while let Some(next) = others
            .iter()
            .position(|other| path.iter().any(|it| it.issuer() == other.subject()))
        {
            path.push(others.remove(next));
        }
        Self(path.iter().map(dates_of).collect())
    }

    /// Returns the Unix time at which the server's own certificate expires.
    pub(super) fn own_expiry(&self) -> u64 {
        self.0
            .first()
            .and_then(|own| own.not_after.duration_since(SystemTime::UNIX_EPOCH).ok())
            .map_or(0, |time| time.as_secs())
    }

    pub(super) fn first_to_expire(&self) -> Option<CertificateValidity> {
        self.0.iter().copied().min_by_key(|it| it.not_after)
    }

    /// Checks the server's own certificate and that of its issuer. A later one can be a cross-certificate that no client
    /// needs.
    pub(super) fn check(&self, now: SystemTime) -> Result<(), CertificateProblem> {
        if let Some(&CertificateValidity { not_before, .. }) = self.0.first()
            && now < not_before
        {
            return Err(CertificateProblem::NotYetValid { not_before });
        }

        for &CertificateValidity { not_after, .. } in self.0.iter().take(2) {
            // A certificate is still valid during its last second.
            if now >= not_after + Duration::from_secs(1) {
                return Err(CertificateProblem::Expired { not_after });
            }
        }
        Ok(())
    }
}

/// Of several certificates for one key, a client needs only one. Returns those that expire last, the latest first.
fn latest_for_each_key<'a>(
    certificates: impl Iterator<Item = X509Certificate<'a>>,
) -> Vec<X509Certificate<'a>> {
    let mut latest: Vec<_> = certificates.collect();
    latest.sort_by_key(|it| Reverse(it.validity().not_after));

    let mut keys = BTreeSet::new();
    latest.retain(|it| keys.insert(it.public_key().raw.to_vec()));
    latest
}

fn dates_of(certificate: &X509Certificate<'_>) -> CertificateValidity {
    let dates = certificate.validity();
    CertificateValidity::new(
        CertificateKind::Https,
        dates.not_before.timestamp().try_into().unwrap_or(0),
        dates.not_after.timestamp().try_into().unwrap_or(0),
    )
}
