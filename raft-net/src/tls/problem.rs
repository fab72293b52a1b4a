//! Describes what is wrong with a certificate or a secret that this node or its peer has rejected.

use std::io;
use std::time::{Duration, SystemTime};

use humantime::format_rfc3339_seconds;
use rustls::pki_types::UnixTime;
use rustls::server::{Acceptor, CertificateType};
use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};
use tokio::net::TcpStream;

use super::files::{Certificates, Credentials, LoadedFiles};
use super::validity::ValidityPeriod;
use crate::Refusal;
use crate::refusal::sanitize_text;

/// The latest time that a certificate can contain (the end of the year 9999), in seconds since 1970.
const MAX_UNIX_SECONDS: u64 = 253_402_300_799;
/// The maximum number of a certificate's names that an error message shows.
const MAX_NAMES: usize = 4;
/// How much of a TLS handshake a node without TLS looks at. The first message of a node is much shorter.
const MAX_CLIENT_HELLO_LEN: usize = 2 << 10;

/// What is wrong with a certificate. The error message is a sentence fragment, such as "has expired", that follows a
/// subject such as "this node's certificate".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateProblem {
    /// The certificate has expired, according to the clock of the node that checks it.
    #[error("has expired, at {}: renew it, or correct the clocks", format_rfc3339_seconds(*.not_after))]
    Expired {
        /// When the certificate expired, to the second.
        not_after: SystemTime,
    },
    /// The certificate is not valid yet, according to the clock of the node that checks it.
    #[error("is not valid before {}: correct the clocks, or wait", format_rfc3339_seconds(*.not_before))]
    NotYetValid {
        /// When the certificate becomes valid, to the second.
        not_before: SystemTime,
    },
    /// The certificate does not contain the name of the node. It probably belongs to another node.
    #[error(
        "does not contain the name {expected}: check that the node uses its own certificate, and that `tls_names` is the \
         same on all nodes"
    )]
    Name {
        /// The name that the certificate should contain, followed by the names that it does contain, if they are known.
        expected: String,
    },
    /// The certificate was not issued by a trusted CA.
    #[error(
        "was issued by a CA that is not trusted: use certificates from one CA, and the same CA file on all nodes"
    )]
    Chain,
    /// The certificate does not match the private key with which it is used.
    #[error("does not match the private key that is used with it: find out which host uses it")]
    Key,
    /// The node has not sent a certificate.
    #[error("is missing: give every node a CA file, a certificate and its key")]
    Missing,
    /// The certificate is unusable for a reason that no other variant covers.
    #[error("cannot be used: {what}")]
    Unfit {
        /// The problem as reported by the TLS library or by the other node.
        what: String,
    },
}

impl CertificateProblem {
    /// Converts the rustls error with which this node has rejected a certificate.
    #[doc(hidden)]
    #[must_use]
    pub fn from_tls_error(error: &Error) -> Self {
        use CertificateError as E;

        let Error::InvalidCertificate(wrong) = error else {
            return match error {
                Error::NoCertificatesPresented => Self::Missing,
                error => Self::other_problem(error),
            };
        };

        match wrong {
            E::ExpiredContext { not_after, .. } => Self::Expired {
                not_after: from_unix_seconds(not_after.as_secs()),
            },
            E::NotValidYetContext { not_before, .. } => Self::NotYetValid {
                not_before: from_unix_seconds(not_before.as_secs()),
            },
            E::NotValidForNameContext {
                expected,
                presented,
            } => {
                let names = presented
                    .iter()
                    .take(MAX_NAMES)
                    .map(|name| {
                        // rustls formats names as `DnsName("node-1")`.
                        name.split('"').nth(1).unwrap_or(name).to_owned()
                    })
                    .collect::<Vec<_>>()
                    .join(", ");

                let expected = expected.to_str();
                let text = match presented.len() {
                    0 => format!("{expected}, nor any other"),
                    1..=MAX_NAMES => format!("{expected}, but {names}"),
                    len => format!("{expected}, but {names} and {} more", len - MAX_NAMES),
                };
                Self::Name {
                    expected: sanitize_text(&text),
                }
            }
            E::UnknownIssuer => Self::Chain,
            E::BadSignature => Self::Key,
            E::UnsupportedSignatureAlgorithmContext { .. }
            | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => Self::other_problem(
                "its signature is of an unsupported kind. Use a CA with RSA, Ed25519, P-256 or P-384, and SHA-256 or SHA-384",
            ),
            E::BadEncoding => {
                Self::other_problem("it is damaged, for example because a line is missing")
            }
            // rustls passes these errors on from a crate that it does not export.
            E::Other(cause) if format!("{cause:?}").contains("CaUsedAsEndEntity") => {
                Self::other_problem(
                    "it is marked as a CA, as self-signed certificates usually are. Use a certificate that a separate CA has \
                 issued, for example with `raftctl cert`",
                )
            }
            E::Other(cause) if format!("{cause:?}").contains("UnsupportedCertVersion") => {
                Self::other_problem(
                    "it does not have X.509 version 3. Issue it with a subject alternative name",
                )
            }
            wrong => Self::other_problem(wrong),
        }
    }

    /// Converts the TLS alert with which the peer has rejected this node's certificate.
    fn from_alert(alert: AlertDescription, own: &Certificates) -> Option<Self> {
        use AlertDescription as A;
        Some(match alert {
            // This alert means "expired" or "not yet valid". If the certificate is valid by this node's clock, the
            // clocks differ, and the alert refers to the nearer end of the validity period.
            A::CertificateExpired => {
                let now = SystemTime::now();
                let ValidityPeriod {
                    not_before,
                    not_after,
                    ..
                } = own.validity;

                let age = now.duration_since(not_before).unwrap_or_default();
                let left = not_after.duration_since(now).unwrap_or_default();
                if age < left {
                    Self::NotYetValid { not_before }
                } else {
                    Self::Expired { not_after }
                }
            }
            // The alert must be about the certificate's name, because its other possible causes were ruled out when the
            // certificate was loaded.
            A::BadCertificate => Self::Name {
                expected: "that the other node expects".into(),
            },
            A::UnknownCA => Self::Chain,
            A::DecryptError => Self::Key,
            A::CertificateRequired => Self::Missing,
            A::UnsupportedCertificate
            | A::CertificateUnknown
            | A::CertificateRevoked
            | A::AccessDenied => Self::Unfit {
                what: format!("the other side reports {alert:?}"),
            },
            _ => return None,
        })
    }

    fn other_problem(what: impl ToString) -> Self {
        Self::Unfit {
            what: sanitize_text(&what.to_string()),
        }
    }
}

/// Converts a TLS connection error to the corresponding [`Refusal`], if there is one.
pub(crate) fn attach_refusal(error: io::Error, own: &LoadedFiles) -> io::Error {
    let tls = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>());
    let refusal = match (tls, &own.credentials) {
        (None, _) => None,
        // All nodes have the same algorithms, so only the kind of their keys can make them incompatible.
        (
            Some(
                Error::PeerIncompatible(PeerIncompatible::IncorrectCertificateTypeExtension)
                | Error::AlertReceived(AlertDescription::HandshakeFailure),
            ),
            _,
        ) => Some(Refusal::SecretAndCertificates),
        (Some(tls), Credentials::Certificates(own)) => certificate_refusal(tls, own),
        (Some(tls), Credentials::Secrets(_)) => secret_refusal(tls),
    };

    match refusal {
        Some(refusal) => io::Error::new(error.kind(), refusal),
        None => error,
    }
}

fn certificate_refusal(error: &Error, own: &Certificates) -> Option<Refusal> {
    match error {
        Error::InvalidCertificate(_) | Error::NoCertificatesPresented => {
            Some(Refusal::Certificate {
                ours: false,
                problem: CertificateProblem::from_tls_error(error),
            })
        }
        Error::AlertReceived(alert) => Some(Refusal::Certificate {
            ours: true,
            problem: CertificateProblem::from_alert(*alert, own)?,
        }),
        _ => None,
    }
}

fn secret_refusal(error: &Error) -> Option<Refusal> {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer)
        | Error::AlertReceived(AlertDescription::UnknownCA) => Some(Refusal::OtherSecret),
        Error::InvalidCertificate(_) | Error::NoCertificatesPresented => {
            Some(Refusal::SecretNotProved)
        }
        _ => None,
    }
}

/// Returns the refusal of a node without TLS for a connection that begins with a TLS handshake. It consumes no data.
pub(crate) async fn refusal_without_tls(socket: &TcpStream) -> io::Result<Refusal> {
    let mut bytes = vec![0; MAX_CLIENT_HELLO_LEN];
    let len = socket.peek(&mut bytes).await?;

    let mut acceptor = Acceptor::default();
    acceptor.read_tls(&mut &bytes[..len])?;
    let Ok(Some(accepted)) = acceptor.accept() else {
        return Ok(Refusal::NoTls);
    };

    match accepted.client_hello().client_cert_types() {
        Some([CertificateType::RawPublicKey]) => Ok(Refusal::SecretMissing),
        _ => Ok(Refusal::NoTls),
    }
}

/// Converts seconds since 1970, read from a certificate or received from another node, to a `SystemTime`.
pub(crate) fn from_unix_seconds(unix_seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(unix_seconds.min(MAX_UNIX_SECONDS))
}

/// Converts a time to seconds since 1970.
pub(crate) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// The current time, for checking certificates.
pub(super) fn now() -> UnixTime {
    UnixTime::now()
}
