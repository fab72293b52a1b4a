//! Describes the certificates whose expiry needs an operator, for a node's health warnings.

use std::time::{Duration, SystemTime};

use humantime::format_rfc3339_seconds;

/// The longest time before its expiry for which a certificate causes a health warning.
const MAX_WARNING_PERIOD: Duration = Duration::from_hours(14 * 24);

/// What a node uses a certificate for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CertificateKind {
    /// The certificate with which the node identifies itself to other nodes.
    Node,
    /// The certificate of an intermediate CA, in the node's certificate file.
    Intermediate,
    /// The certificate in the CA file from which the node's certificate descends.
    Ca,
    /// The certificate of the node's HTTPS server, or an intermediate certificate in the same file.
    Https,
}

/// The period in which one of a node's certificates is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateValidity {
    /// Which of the node's certificates has this period.
    pub kind: CertificateKind,
    /// When the certificate became valid.
    pub not_before: SystemTime,
    /// When the certificate expires.
    pub not_after: SystemTime,
}

impl CertificateValidity {
    /// Creates the period from two Unix times in seconds.
    #[doc(hidden)]
    #[must_use]
    pub fn new(kind: CertificateKind, not_before: u64, not_after: u64) -> Self {
        Self {
            kind,
            not_before: super::from_unix_seconds(not_before),
            not_after: super::from_unix_seconds(not_after),
        }
    }

    /// Whether the renewal is overdue at `now`. A short-lived certificate is usually renewed automatically when a third
    /// of its lifetime is left, so only its last quarter counts.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_renewal(&self, now: SystemTime) -> bool {
        let time_until_expiry = |from| self.not_after.duration_since(from).unwrap_or_default();
        let lifetime = time_until_expiry(self.not_before);
        time_until_expiry(now) <= MAX_WARNING_PERIOD.min(lifetime / 4)
    }

    /// Says what the expiry causes, and what to do. `verb` is "expires" or "expired".
    #[doc(hidden)]
    #[must_use]
    pub fn describe(&self, verb: &str) -> String {
        let event = format!("{verb} at {}", format_rfc3339_seconds(self.not_after));
        let outage =
            "After that time, this node can neither reconnect to the other nodes nor start";

        match self.kind {
            CertificateKind::Node => format!(
                "this node's certificate {event}. {outage}: renew the certificate, which needs no restart"
            ),
            CertificateKind::Intermediate => format!(
                "an intermediate certificate in this node's certificate file {event}. {outage}: renew that \
                 certificate, which needs no restart"
            ),
            CertificateKind::Ca => format!(
                "the certificate of this node's CA {event}. Nodes still accept an expired CA, but programs \
                 such as curl do not: replace the CA, which needs no restart"
            ),
            CertificateKind::Https => format!(
                "a certificate of this node's HTTPS server {event}. After that time, clients that need it reject the \
                 server: renew the certificate, or remove it from the chain if it is an old cross-certificate. That needs \
                 no restart"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_is_overdue_in_the_last_14_days_or_the_last_quarter() {
        const DAY: u64 = 24 * 60 * 60;
        let at = super::super::from_unix_seconds;

        for (lifetime_days, due_day) in [(365, 351), (56, 42), (8, 6)] {
            let validity = CertificateValidity::new(CertificateKind::Node, 0, lifetime_days * DAY);
            assert!(!validity.needs_renewal(at(due_day * DAY - 1)));
            assert!(validity.needs_renewal(at(due_day * DAY)));
        }
    }
}
