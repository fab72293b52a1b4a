//! Serde helpers for fields of public types whose own types do not implement `Serialize` or `Deserialize`.

use std::collections::BTreeSet;
use std::sync::Mutex;

use raft_core::membership::ChangeError;
use serde::{Deserialize, Deserializer};

/// The maximum length of a string that [`static_text`] leaks, in bytes. It is limited because the memory is never
/// freed.
const MAX_LEAKED_STRING_BYTES: usize = 256;
/// The maximum number of distinct strings that [`static_text`] leaks.
const MAX_LEAKED_STRINGS: usize = 64;

/// Deserializes a `&'static str`, such as the name of a component, by leaking one copy of each distinct text.
pub(crate) fn static_text<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<&'static str, D::Error> {
    static LEAKED_STRINGS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());

    let text = String::deserialize(deserializer)?;
    let mut texts = raft_net::lock(&LEAKED_STRINGS);
    if let Some(known) = texts.get(text.as_str()) {
        return Ok(*known);
    }
    if texts.len() >= MAX_LEAKED_STRINGS || text.len() > MAX_LEAKED_STRING_BYTES {
        return Ok("something that this program does not know");
    }

    let text: &'static str = text.leak();
    texts.insert(text);
    Ok(text)
}

/// Serializes bytes as a byte string, if the format supports it, and otherwise as a sequence of numbers.
pub(crate) mod bytes {
    use bytes::Bytes;
    use serde::{Deserialize as _, Deserializer, Serializer};
    use serde_bytes::ByteBuf;

    pub(crate) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        serde_bytes::serialize(&bytes[..], to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        Ok(ByteBuf::deserialize(from)?.into_vec().into())
    }
}

/// Serializes a digest as 32 hexadecimal digits, like the ids of clusters.
pub(crate) mod digest {
    use raft_core::ClusterId;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    pub(crate) fn serialize<S: Serializer>(digest: &u128, to: S) -> Result<S::Ok, S::Error> {
        ClusterId(*digest).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u128, D::Error> {
        Ok(ClusterId::deserialize(from)?.0)
    }
}

/// Serializes a refusal as its number and its text. It is deserialized as [`Refusal::Other`](raft_net::Refusal::Other)
/// with the same number and text.
pub(crate) mod refusal {
    use raft_net::Refusal;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct NumberAndText {
        number: u8,
        text: String,
    }

    #[allow(clippy::borrowed_box)]
    pub(crate) fn serialize<S: Serializer>(
        refusal: &Box<Refusal>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let number = refusal.number();
        let text = refusal.to_string();
        NumberAndText { number, text }.serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Box<Refusal>, D::Error> {
        let NumberAndText { number, text } = NumberAndText::deserialize(from)?;
        Ok(Box::new(Refusal::Other { number, text }))
    }
}

/// Mirrors [`raft_core::ConfigError`], which cannot derive `Deserialize` because it contains a `&'static str`.
#[derive(Deserialize)]
#[serde(remote = "raft_core::ConfigError", rename_all = "snake_case")]
pub(crate) enum CoreConfigError {
    NodeIdZero,
    Members(ChangeError),
    NoLease {
        drift: u32,
        election_timeout: u32,
    },
    TooSmall {
        #[serde(deserialize_with = "static_text")]
        what: &'static std::primitive::str,
        value: u64,
        min: u64,
    },
    Recovered(String),
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;
    use std::time::Duration;

    use raft_core::{ClusterId, LogIndex, NodeId, Term};
    use raft_net::{PeerStats, Refusal, RoundTrip};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use crate::monitoring::{Health, NotReady};
    use crate::sessions::{ProposalId, SessionId};
    use crate::{Committed, NodeFailure};

    fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
        let json = serde_json::to_string(value).unwrap();
        assert_eq!(&serde_json::from_str::<T>(&json).unwrap(), value, "{json}");
        let bytes = rmp_serde::to_vec_named(value).unwrap();
        assert_eq!(&rmp_serde::from_slice::<T>(&bytes).unwrap(), value);
    }

    #[test]
    fn serialized_values_can_be_deserialized() {
        assert_round_trip(&Committed {
            index: LogIndex(7),
            term: Term(2),
            response: "yes".into(),
        });

        for failure in [
            NodeFailure::PartStopped("the storage"),
            NodeFailure::Removed {
                cluster: Some(ClusterId(u128::MAX)),
            },
            NodeFailure::CloseTimedOut(Duration::from_millis(1)),
            NodeFailure::Config(raft_core::ConfigError::TooSmall {
                what: "reads_max",
                value: 0,
                min: 1,
            }),
            NodeFailure::Diverged {
                index: LogIndex(1),
                own: u128::MAX,
                majority: 1,
            },
        ] {
            assert_round_trip(&Health {
                live: false,
                ready: false,
                leader: Some(NodeId(1)),
                why: Some(NotReady::Failed(failure)),
                ..Health::default()
            });
        }

        let mut round_trip = RoundTrip::default();
        round_trip.last = Duration::from_millis(1);
        round_trip.smoothed = Duration::from_millis(2);
        let mut stats = PeerStats::default();
        stats.round_trip = Some(round_trip);
        stats.dials = 3;
        assert_round_trip(&stats);
    }

    #[test]
    fn a_refusal_keeps_its_number_and_its_text() {
        let refusal = Refusal::Removed { node: NodeId(3) };
        let number = refusal.number();
        let text = refusal.to_string();
        let failure = NodeFailure::Refused {
            peer: NodeId(1),
            refusal: Box::new(refusal),
        };

        let json = serde_json::to_string(&failure).unwrap();
        let read: NodeFailure = serde_json::from_str(&json).unwrap();
        assert_eq!(read.to_string(), failure.to_string());

        let NodeFailure::Refused { refusal, .. } = read else {
            panic!("{read:?}");
        };
        assert_eq!(*refusal, Refusal::Other { number, text });
    }

    #[test]
    fn proposal_ids_are_parsed_as_they_are_displayed() {
        let id = ProposalId {
            session: SessionId::from(5),
            sequence: 7,
        };
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!("5".parse::<ProposalId>().is_err());
    }
}
