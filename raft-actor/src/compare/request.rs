//! An operator's requests: to compare the replicas now, and to decide which replica is correct.
//!
//! Invariant: all nodes that differ from a trusted node stop serving at once. So they cannot outvote the trusted node,
//! and only a node with the trusted state can lead and send snapshots.

use std::time::{Duration, Instant};

use raft_core::{LogIndex, NodeId};
use raft_storage::notes::{COPY, OUTVOTED, TIE};

use super::Comparison;
use super::rebuild::Rebuild;
use super::status::Decision;
use crate::group::Group;
use crate::group::ports::Ports;
use crate::message::reply::Reply;

/// For how long a node repeats a decision to its peers.
const DECISION_TIME: Duration = Duration::from_secs(5);
const MAX_CALLERS: usize = 64;

/// Compares the replicas now; see [`Raft::compare`](crate::Raft::compare). Create it with `default`.
#[derive(Clone, Copy, Debug, Default, actix::Message)]
#[rtype(result = "Result<Comparison, CompareError>")]
#[non_exhaustive]
pub struct Compare {
    trusted: Option<NodeId>,
}

impl Compare {
    /// Also makes all members that differ from `node` rebuild their states; see [`Raft::trust`](crate::Raft::trust).
    #[must_use]
    pub fn trusting(node: NodeId) -> Self {
        Self {
            trusted: Some(node),
        }
    }
}

/// Why the replicas were not compared.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompareError {
    /// The node is a plain log.
    #[error("this node has no state machine, so there is nothing to compare")]
    NoStateMachine,
    /// No comparison began within the [timeout](crate::Config::propose_timeout).
    #[error(
        "no comparison has begun: there is no leader that can serve, or its release is too old. Check `raftctl status`"
    )]
    NoLeader,
    /// The node that was to be trusted is not a running voter, or was not compared. The text is the reason.
    #[error("cannot trust node {0}, because {1}")]
    CannotTrust(NodeId, String),
    /// 64 callers already wait for a comparison.
    #[error("too many callers wait for a comparison: try again later")]
    Busy,
    /// The node was shut down, or has failed.
    #[error("the node has ended")]
    NodeEnded,
}

pub(crate) type CompareReply = Reply<Result<Comparison, CompareError>>;

struct Caller {
    trusted: Option<NodeId>,
    /// The caller needs a marker after this index.
    after: LogIndex,
    since: Instant,
    reply: CompareReply,
}

#[derive(Default)]
pub(super) struct Requests {
    callers: Vec<Caller>,
    /// The index of the last decision that this node has followed.
    pub(super) decided_at: LogIndex,
    repeats_decision_until: Option<Instant>,
    ignores_digests_until: Option<Instant>,
}

impl Requests {
    pub(super) fn wanted_marker(&self) -> Option<LogIndex> {
        self.callers.iter().map(|caller| caller.after).max()
    }
}

impl<P: Ports> Group<P> {
    pub(crate) fn start_comparison(&mut self, Compare { trusted }: Compare, reply: CompareReply) {
        let Some(raft) = self.view.life.running() else {
            let has_ended = self.view.life.has_ended();
            return reply.send(Err(if has_ended {
                CompareError::NodeEnded
            } else {
                CompareError::NoLeader
            }));
        };
        let is_running = |id| self.live_statuses().any(|(live, _)| live == id);
        let error = match trusted {
            _ if !self.incoming_snapshots.has_machine => CompareError::NoStateMachine,
            _ if self.comparer.requests.callers.len() >= MAX_CALLERS => CompareError::Busy,
            Some(id) if !raft.configuration().voters.contains(&id) => CompareError::CannotTrust(
                id,
                "it is not a voter. If it is a learner, promote it first".into(),
            ),
            Some(id) if !is_running(id) => {
                CompareError::CannotTrust(id, "it is unreachable, or has an older release".into())
            }
            _ => {
                let (after, since) = (
                    raft.commit().max(self.comparer.marker.0),
                    self.view.now.instant,
                );
                // An outvoted node cannot be compared until it applies entries again. So if the operator trusts an
                // outvoted node, all other members are declared wrong without a comparison.
                if let Some(trusted) = trusted.filter(|id| self.is_outvoted(*id)) {
                    let wrong = raft
                        .configuration()
                        .members()
                        .into_iter()
                        .filter(|id| *id != trusted)
                        .collect();
                    let index = after
                        .max(raft.last().index)
                        .max(self.comparer.requests.decided_at.next());
                    self.decide(Decision {
                        index,
                        trusted,
                        wrong,
                    });
                }
                return self.comparer.requests.callers.push(Caller {
                    trusted,
                    after,
                    since,
                    reply,
                });
            }
        };
        reply.send(Err(error));
    }

    pub(super) fn answer_compare_requests(&mut self) {
        let now = self.view.now.instant;
        if self.comparer.requests.repeats_decision_until < Some(now) {
            self.comparer.own.decision = None;
        }
        for caller in std::mem::take(&mut self.comparer.requests.callers) {
            let active_at = self
                .comparer
                .busy_at
                .map_or(caller.since, |at| at.max(caller.since));
            match self
                .comparer
                .last
                .clone()
                .filter(|it| it.index > caller.after)
            {
                Some(found) => {
                    let trusted = caller.trusted.map_or(Ok(()), |id| self.trust(id, &found));
                    caller.reply.send(trusted.map(|()| found));
                }
                None if now
                    > active_at + super::STATUS_INTERVAL + self.view.config.propose_timeout =>
                {
                    caller.reply.send(Err(CompareError::NoLeader))
                }
                None => self.comparer.requests.callers.push(caller),
            }
        }
    }

    fn trust(&mut self, trusted: NodeId, found: &Comparison) -> Result<(), CompareError> {
        let Some(right) = found.compared().find(|it| it.id == trusted) else {
            let why = found
                .members
                .iter()
                .find(|it| it.id == trusted)
                .and_then(|it| it.missing.clone());
            return Err(CompareError::CannotTrust(
                trusted,
                why.unwrap_or("it was removed".into()),
            ));
        };
        let wrong = found.members.iter().filter(|it| match it.missing {
            None => it.parts != right.parts,
            Some(_) => self.is_outvoted(it.id),
        });
        let wrong = wrong.map(|it| it.id).collect();
        self.decide(Decision {
            index: found.index,
            trusted,
            wrong,
        });
        Ok(())
    }

    /// Whether the digests of peers may come from states that an operator has just declared wrong.
    pub(crate) fn ignores_digests(&self) -> bool {
        self.comparer.requests.ignores_digests_until > Some(self.view.now.instant)
    }

    /// Stops repeating the operator's decision, so that a node that restarts does not follow it a second time. Called
    /// when the replicas agree.
    pub(super) fn end_decision(&mut self) {
        self.comparer.own.decision = None;
        self.comparer.requests.ignores_digests_until = None;
    }

    fn decide(&mut self, decision: Decision) {
        self.follow_decision(&decision);
        self.comparer.own.decision = Some(decision);
        self.comparer.requests.repeats_decision_until = Some(self.view.now.instant + DECISION_TIME);
    }

    pub(super) fn follow_decision(&mut self, decision: &Decision) {
        let (
            comparer,
            Decision {
                index,
                trusted,
                wrong,
            },
        ) = (&mut self.comparer, decision);
        let is_replaced = comparer.note(COPY) > Some(*index) || comparer.rebuild.is_installing();
        if *index <= comparer.requests.decided_at || is_replaced {
            return;
        }
        (comparer.requests.decided_at, comparer.in_minority_at) = (*index, None);
        comparer.requests.ignores_digests_until = Some(self.view.now.instant + DECISION_TIME);
        if *trusted == self.view.id {
            tracing::warn!(%index, "an operator has decided that this node's state is right");
            (comparer.rebuild, comparer.own.wants_snapshot_after) = (Rebuild::default(), None);
            self.set_note(OUTVOTED, None);
        } else if wrong.contains(&self.view.id) {
            comparer.rebuild.allow();
            self.become_outvoted(
                *index,
                &format!("an operator has decided that node {trusted} is right"),
            );
        }
        self.set_note(TIE, None);
    }
}
