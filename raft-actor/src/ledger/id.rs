//! The ids of sessions and proposals.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The id of a client's session, unique in the cluster. It is the index of the log entry that opened the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl From<u64> for SessionId {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl FromStr for SessionId {
    type Err = ParseIntError;

    /// Parses a session id from a decimal number.
    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

/// The id of a proposal, unique in the cluster. If a command is proposed several times with the same id, it is applied
/// only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProposalId {
    /// The session in which the command was proposed.
    pub session: SessionId,
    /// The sequence number of the command in this session, starting at 1.
    pub sequence: u64,
}

impl fmt::Display for ProposalId {
    /// Writes the session id and the sequence number with a dot between them, as in `17.3`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.session, self.sequence)
    }
}

impl FromStr for ProposalId {
    type Err = ParseIntError;

    /// Parses a session id and a sequence number with a dot between them, as in `17.3`.
    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        // Without a dot, the sequence is the empty string, so parsing fails.
        let (session, sequence) = text.split_once('.').unwrap_or((text, ""));
        Ok(Self {
            session: session.parse()?,
            sequence: sequence.parse()?,
        })
    }
}
