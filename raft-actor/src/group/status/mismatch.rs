//! Recognises a peer that runs, but cannot connect because its credentials or its release do not fit those of this node.
//!
//! Invariant: a refusal that can mean that the peer's data is lost is no mismatch. An operator may then have to recover
//! the cluster, and is never told to do that for a mismatch.

use raft_net::Refusal;

/// What differs between this node and a running peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    Secret,
    Certificate,
    User,
    Release,
}

impl Mismatch {
    pub(crate) fn of(refusal: &Refusal) -> Option<Self> {
        match refusal {
            Refusal::OtherSecret | Refusal::SecretMissing | Refusal::SecretAndCertificates => {
                Some(Self::Secret)
            }
            Refusal::Certificate { .. } | Refusal::TlsWanted | Refusal::NoTls => {
                Some(Self::Certificate)
            }
            Refusal::OtherUser { .. } => Some(Self::User),
            Refusal::Version { .. }
            | Refusal::Other {
                number: Refusal::PROGRAM_TOO_OLD,
                ..
            } => Some(Self::Release),
            _ => None,
        }
    }
}
