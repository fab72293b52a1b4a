//! The encoding of requests to the leader, and of its answers.
//!
//! ```text
//! request: version u8 | 1 change: (steps [(kind, id, priority)], forced) | 2 transfer: to? | 3 members: nil
//! answer:  version u8 | 1 changed: (index?, configuration, catching up [id]) | 2 transferred: to | 3 members: ..
//!          | 4 not the leader: nil | 5 error: (number, ids, ids)
//! ```
//!
//! The version and the kind are one byte each, and the rest is MessagePack. Kinds are never reused. Further kinds belong
//! to [other messages](crate::group::view::messages).
//!
//! Invariant: a peer can request only what the application on that peer could request. These requests cannot make a
//! node a member or a voter.

use bytes::Bytes;
use raft_core::membership::{ChangeError, Configuration, MEMBERS_MAX, MemberChange};
use raft_core::{Incarnation, LogIndex, NodeId, PeerState, Term};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{LeaderAnswer, Op, Response};
use crate::MembershipError;
use crate::errors::CodecError;
use crate::group::view::messages::append;
use crate::members::{MemberRole, MemberStatus, Members, MembershipChanged};
use crate::message::status::{FailureTolerance, UnhealthyReason};
use crate::monitoring::ReplicationProgress;

const VERSION: u8 = 1;

/// The maximum number of steps in one membership change: one step of each kind for each member.
pub(super) const MAX_STEPS: usize = 4 * MEMBERS_MAX;

const KIND_CHANGE: u8 = 1;
const TRANSFER: u8 = 2;
const MEMBERS: u8 = 3;
const KIND_NOT_LEADER: u8 = 4;
const KIND_ERROR: u8 = 5;

/// Defines `$encode` and `$decode` for an enum whose variants are sent as a number and a fixed set of `$fields`. Each
/// row is used both as a pattern and as an expression. The fields that a variant does not have are sent with their
/// default values, and ignored when they are received.
macro_rules! numbered {
    (
        $encode:ident, $decode:ident: $enum:ty => $fields:tt: $types:ty;
        $($number:literal [$($variant:tt)+])*
        $(not sent: $local:pat)?
    ) => {
        #[allow(unused_variables)]
        fn $encode(value: $enum) -> Option<(u8, $types)> {
            let $fields: $types = Default::default();
            match value {
                $($($variant)+ => Some(($number, $fields)),)*
                $($local => None,)?
            }
        }

        fn $decode(number: u8, $fields: $types) -> Result<$enum, Undecodable> {
            match number {
                $($number => Ok($($variant)+),)*
                _ => Err(Undecodable),
            }
        }
    };
}

numbered! {
    encode_step, decode_step: MemberChange => (id, priority): (NodeId, u32);
    1 [MemberChange::Remove(id)]
    2 [MemberChange::Join(id)]
    3 [MemberChange::AddLearner(id)]
    4 [MemberChange::SetPriority(id, priority)]
    // Only the leader adds voters and records the descriptions of members, so these steps have no encoding and peers
    // cannot request them.
    not sent: MemberChange::AddVoter(_) | MemberChange::Describe(..)
}

numbered! {
    encode_role, decode_role: MemberRole => rounds: u32;
    1 [MemberRole::Voter]
    2 [MemberRole::Learner]
    3 [MemberRole::Joining { rounds }]
    4 [MemberRole::Leaving]
}

numbered! {
    encode_state, decode_state: PeerState => (): ();
    1 [PeerState::Probe]
    2 [PeerState::Replicate]
    3 [PeerState::Snapshot]
}

/// The reasons that have no number of their own are sent as being behind by 0 entries, which every release can decode.
fn encode_reason(reason: UnhealthyReason) -> (u8, String, u64) {
    match reason {
        UnhealthyReason::NotConnected(text) => (1, text, 0),
        UnhealthyReason::Silent => (2, String::new(), 0),
        UnhealthyReason::Refuses(text) => (3, text, 0),
        UnhealthyReason::Snapshot => (4, String::new(), 0),
        other => (5, String::new(), other.missing_entries().unwrap_or(0)),
    }
}

fn decode_reason(number: u8, text: String, entries: u64) -> Result<UnhealthyReason, Undecodable> {
    match number {
        1 => Ok(UnhealthyReason::NotConnected(text)),
        2 => Ok(UnhealthyReason::Silent),
        3 => Ok(UnhealthyReason::Refuses(text)),
        4 => Ok(UnhealthyReason::Snapshot),
        5 => Ok(UnhealthyReason::not_serving(entries)),
        _ => Err(Undecodable),
    }
}

/// The bytes cannot be decoded. They come from another version, or are damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Undecodable;

fn encode_body<T: Serialize>(kind: u8, body: &T) -> Bytes {
    let mut bytes = vec![VERSION, kind];
    append(&mut bytes, body);
    bytes.into()
}

fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, Undecodable> {
    CodecError::decode(body).map_err(|_| Undecodable)
}

/// The encoded steps of a membership change. Each has the numeric code of its kind, the node id, and the priority.
type WireSteps = Vec<(u8, NodeId, u32)>;

impl Op {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Change { steps, forced } => {
                let steps: WireSteps = steps
                    .iter()
                    .cloned()
                    .filter_map(encode_step)
                    .map(|(number, (id, priority))| (number, id, priority))
                    .collect();
                encode_body(KIND_CHANGE, &(steps, forced))
            }
            Self::Transfer { target } => encode_body(TRANSFER, target),
            Self::GetMembers => encode_body(MEMBERS, &()),
        }
    }

    pub(crate) fn decode(data: &[u8]) -> Result<Self, Undecodable> {
        match data {
            [VERSION, KIND_CHANGE, body @ ..] => {
                let (steps, forced): (WireSteps, bool) = decode_body(body)?;
                if steps.len() > MAX_STEPS {
                    return Err(Undecodable);
                }

                let steps = steps
                    .into_iter()
                    .map(|(number, id, priority)| decode_step(number, (id, priority)))
                    .collect::<Result<_, _>>()?;
                Ok(Self::Change { steps, forced })
            }
            [VERSION, TRANSFER, body @ ..] => {
                decode_body(body).map(|target| Self::Transfer { target })
            }
            [VERSION, MEMBERS, body @ ..] => decode_body(body).map(|()| Self::GetMembers),
            _ => Err(Undecodable),
        }
    }
}

impl LeaderAnswer {
    /// Encodes the answer. Returns `None` if the answer is an error that is never sent to other nodes.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        Some(match self {
            Self::Success(Response::Changed(done)) => {
                let configuration = ByteBuf::from(done.configuration.encode());
                encode_body(KIND_CHANGE, &(done.index, configuration, &done.catching_up))
            }
            Self::Success(Response::Transferred(to)) => encode_body(TRANSFER, to),
            Self::Success(Response::Members(members)) => {
                encode_body(MEMBERS, &WireMembers::encode(members))
            }
            Self::NotLeader => encode_body(KIND_NOT_LEADER, &()),
            Self::Error(error) => encode_body(KIND_ERROR, &encode_error(error)?),
        })
    }

    pub(crate) fn decode(data: &[u8]) -> Result<Self, Undecodable> {
        let done = match data {
            [VERSION, KIND_CHANGE, body @ ..] => {
                let (index, bytes, catching_up): (_, ByteBuf, _) = decode_body(body)?;
                Response::Changed(MembershipChanged {
                    index,
                    configuration: Configuration::decode(&bytes).map_err(|_| Undecodable)?,
                    catching_up,
                })
            }
            [VERSION, TRANSFER, body @ ..] => Response::Transferred(decode_body(body)?),
            [VERSION, MEMBERS, body @ ..] => {
                Response::Members(WireMembers::decode(decode_body(body)?)?)
            }
            [VERSION, KIND_NOT_LEADER, body @ ..] => {
                return decode_body(body).map(|()| Self::NotLeader);
            }
            [VERSION, KIND_ERROR, body @ ..] => {
                return decode_error(decode_body(body)?).map(Self::Error);
            }
            _ => return Err(Undecodable),
        };
        Ok(Self::Success(done))
    }
}

/// An encoded error: its numeric code, and two lists with its details. Most errors have one node id in the first list,
/// or no details.
type WireError = (u8, Vec<NodeId>, Vec<NodeId>);

/// Encodes an error that the leader sends to other nodes. Returns `None` for errors that only occur locally.
fn encode_error(error: &MembershipError) -> Option<WireError> {
    use MembershipError as E;
    let one = |number, id: &NodeId| (number, vec![*id], Vec::new());
    let bare = |number| (number, Vec::new(), Vec::new());

    Some(match error {
        E::NotAMember(id) => one(1, id),
        E::IdUsed(id) => one(2, id),
        E::NoHealthyQuorum { voters, healthy } => (3, voters.clone(), healthy.clone()),
        E::LastVoter => bare(4),
        E::NoCandidate => bare(6),
        E::NotTransferred { to } => one(7, to),
        E::Busy => bare(8),
        E::Malformed => bare(9),
        E::Change(ChangeError::NodeIdZero) => bare(10),
        E::Change(ChangeError::TooManyMembers(count)) => one(11, &NodeId(*count as u64)),
        E::Change(ChangeError::BadAddress(id)) => one(12, id),
        E::Change(ChangeError::OtherFolder(id)) => one(13, id),
        // No request from a peer can cause the other errors of a change.
        E::Change(_) => bare(9),
        E::NoLeader { .. }
        | E::NotFormed
        | E::TimedOut { .. }
        | E::Unreachable { .. }
        | E::NodeEnded
        | E::Failed(_) => return None,
    })
}

fn decode_error((number, ids, more): WireError) -> Result<MembershipError, Undecodable> {
    use MembershipError as E;
    let id = || match ids[..] {
        [id] => Ok(id),
        _ => Err(Undecodable),
    };

    Ok(match number {
        1 => E::NotAMember(id()?),
        2 => E::IdUsed(id()?),
        3 => E::NoHealthyQuorum {
            voters: ids,
            healthy: more,
        },
        4 => E::LastVoter,
        6 => E::NoCandidate,
        7 => E::NotTransferred { to: id()? },
        8 => E::Busy,
        9 => E::Malformed,
        10 => E::Change(ChangeError::NodeIdZero),
        11 => E::Change(ChangeError::TooManyMembers(id()?.0 as usize)),
        12 => E::Change(ChangeError::BadAddress(id()?)),
        13 => E::Change(ChangeError::OtherFolder(id()?)),
        _ => return Err(Undecodable),
    })
}

#[derive(Serialize, Deserialize)]
struct WireMembers {
    leader: NodeId,
    term: Term,
    index: LogIndex,
    committed: bool,
    joint: bool,
    members: Vec<WireMember>,
    tolerance: Option<WireTolerance>,
}

#[derive(Serialize, Deserialize)]
struct WireMember {
    id: NodeId,
    address: String,
    connected: bool,
    role: Option<u8>,
    rounds: u32,
    priority: u32,
    incarnation: Option<[u8; 16]>,
    healthy: Option<bool>,
    /// The fields of [`ReplicationProgress`], in their order.
    progress: Option<(u8, LogIndex, LogIndex, usize, bool)>,
}

#[derive(Serialize, Deserialize)]
struct WireTolerance {
    now: usize,
    possible: usize,
    voters: usize,
    /// For each unhealthy voter: its id, the numeric code of the reason, the text of the reason, and the number of
    /// missing entries.
    why: Vec<(NodeId, u8, String, u64)>,
}

impl WireMembers {
    fn encode(members: &Members) -> Self {
        Self {
            leader: members.leader,
            term: members.term,
            index: members.index,
            committed: members.committed,
            joint: members.joint,
            members: members.members.iter().map(WireMember::encode).collect(),
            tolerance: members.tolerance.as_ref().map(WireTolerance::encode),
        }
    }

    fn decode(self) -> Result<Members, Undecodable> {
        Ok(Members {
            leader: self.leader,
            term: self.term,
            index: self.index,
            committed: self.committed,
            joint: self.joint,
            members: self
                .members
                .into_iter()
                .map(WireMember::decode)
                .collect::<Result<_, _>>()?,
            tolerance: self.tolerance.map(WireTolerance::decode).transpose()?,
        })
    }
}

impl WireMember {
    fn encode(member: &MemberStatus) -> Self {
        let (role, rounds) = member.role.and_then(encode_role).unzip();
        let progress = member.progress.as_ref().and_then(|peer| {
            let (state, ()) = encode_state(peer.state)?;
            Some((state, peer.matched, peer.next, peer.inflight, peer.active))
        });

        Self {
            id: member.id,
            address: member.address.clone(),
            connected: member.connected,
            role,
            rounds: rounds.unwrap_or(0),
            priority: member.priority,
            incarnation: member.incarnation.map(|folder| folder.0.to_be_bytes()),
            healthy: member.healthy,
            progress,
        }
    }

    fn decode(self) -> Result<MemberStatus, Undecodable> {
        let role = self.role.map(|role| decode_role(role, self.rounds));
        let progress = |(state, matched, next, inflight, active)| {
            Ok(ReplicationProgress {
                state: decode_state(state, ())?,
                matched,
                next,
                inflight,
                active,
            })
        };

        Ok(MemberStatus {
            id: self.id,
            address: self.address,
            connected: self.connected,
            role: role.transpose()?,
            priority: self.priority,
            incarnation: self.incarnation.map(u128::from_be_bytes).map(Incarnation),
            healthy: self.healthy,
            queue: None,
            progress: self.progress.map(progress).transpose()?,
        })
    }
}

impl WireTolerance {
    fn encode(tolerance: &FailureTolerance) -> Self {
        let why = |(id, reason)| {
            let (number, text, entries) = encode_reason(reason);
            (id, number, text, entries)
        };
        Self {
            now: tolerance.now,
            possible: tolerance.possible,
            voters: tolerance.voters,
            why: tolerance.why.iter().cloned().map(why).collect(),
        }
    }

    fn decode(self) -> Result<FailureTolerance, Undecodable> {
        let why = |(id, number, text, entries)| Ok((id, decode_reason(number, text, entries)?));
        Ok(FailureTolerance {
            now: self.now,
            possible: self.possible,
            voters: self.voters,
            why: self.why.into_iter().map(why).collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests;
