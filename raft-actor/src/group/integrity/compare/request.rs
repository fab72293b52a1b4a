//! An operator's requests: to compare the replicas now, and to decide which replica is correct.
//!
//! Invariant: all nodes that differ from a trusted node stop serving at once. So they cannot outvote the trusted node,
//! and only a node with the trusted state can lead and send snapshots.

use std::time::{Duration, Instant};

use raft_core::{LogIndex, NodeId, Raft};

use super::verdict::compared_parts;
use crate::group::view::messages::replica_status::Decision;
use crate::group::{Group, Ports};
use crate::message::compare::{Compare, CompareError, Comparison, Verdict};
use crate::message::reply::Reply;
use crate::shared::integrity::Finding;

/// For how long a node repeats a decision to its peers.
const DECISION_TIME: Duration = Duration::from_secs(5);
const MAX_CALLERS: usize = 64;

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
        let commit = self.view.life.running().map(Raft::commit);
        let result = match commit {
            None if self.view.life.has_ended() => Err(CompareError::NodeEnded),
            None => Err(CompareError::NoLeader),
            _ if !self.view.has_machine => Err(CompareError::NoStateMachine),
            _ if self.comparer.requests.callers.len() >= MAX_CALLERS => Err(CompareError::Busy),
            _ => trusted.map_or(Ok(()), |id| self.begin_trust(id)),
        };

        match result {
            Err(error) => reply.send(Err(error)),
            Ok(()) => self.comparer.requests.callers.push(Caller {
                trusted,
                after: commit.unwrap_or_default().max(self.comparer.marker.0),
                since: self.view.now.instant,
                reply,
            }),
        }
    }

    fn begin_trust(&mut self, trusted: NodeId) -> Result<(), CompareError> {
        let is_voter = |raft: &Raft| raft.configuration().voters.contains(&trusted);
        let status = self
            .view
            .live_statuses()
            .find(|(id, _)| *id == trusted)
            .map(|(_, it)| it.clone());

        let why = match status {
            _ if !self.view.raft().is_some_and(is_voter) => {
                "it is not a voter. If it is a learner, promote it first"
            }
            None => "it is unreachable",
            Some(status) if status.is_halted || status.waits_at_variant => {
                "it cannot apply its log"
            }
            // A node that waits for a rebuild cannot be compared, so all other members are declared wrong.
            Some(status) if status.is_rebuilding => {
                let wrong = self
                    .view
                    .members()
                    .into_iter()
                    .filter(|id| *id != trusted)
                    .collect();
                return self.decide(self.undecided_index(), trusted, wrong);
            }
            Some(_) => return Ok(()),
        };
        Err(CompareError::CannotTrust(trusted, why.into()))
    }

    /// Returns the index for a decision that has no comparison.
    fn undecided_index(&self) -> LogIndex {
        self.view
            .last_entry()
            .index
            .max(self.comparer.marker.0)
            .max(self.comparer.requests.decided_at.next())
    }

    pub(super) fn answer_compare_requests(&mut self) {
        let now = self.view.now.instant;
        if self
            .comparer
            .requests
            .repeats_decision_until
            .is_none_or(|until| until < now)
        {
            self.view.replica_status.decision = None;
        }

        let timeout = super::STATUS_INTERVAL + self.view.config.propose_timeout;
        for mut caller in std::mem::take(&mut self.comparer.requests.callers) {
            let active_at = self
                .comparer
                .busy_at
                .map_or(caller.since, |at| at.max(caller.since));

            if let Some(found) = self.comparer.last.clone()
                && found.index > caller.after
            {
                let trusted = caller.trusted.map_or(Ok(()), |id| self.trust(id, &found));
                caller.reply.send(trusted.map(|()| found));
            } else if now <= active_at + timeout {
                self.comparer.requests.callers.push(caller);
            } else if let Some(id) = caller.trusted
                && self.trust_leader_without_comparison(id)
            {
                caller.trusted = None;
                caller.since = now;
                self.comparer.requests.callers.push(caller);
            } else {
                caller.reply.send(Err(CompareError::NoLeader));
            }
        }
    }

    /// An outvoted node that is far behind refuses the leader's snapshot. If the majority depends on that node, no marker
    /// is committed until the node is rebuilt. Returns whether a rebuild has begun.
    fn trust_leader_without_comparison(&mut self, trusted: NodeId) -> bool {
        let wrong: Vec<_> = self
            .view
            .members()
            .into_iter()
            .filter(|id| self.view.is_outvoted_or_halted(*id))
            .collect();
        if self.view.leader() != Some(trusted) || wrong.is_empty() || wrong.contains(&trusted) {
            return false;
        }

        self.decide(self.undecided_index(), trusted, wrong).is_ok()
    }

    fn trust(&mut self, trusted: NodeId, found: &Comparison) -> Result<(), CompareError> {
        let Some(right) = found.member(trusted) else {
            let member = found.members.iter().find(|it| it.id == trusted);
            let why = member.and_then(|it| it.missing.clone());
            return Err(CompareError::CannotTrust(
                trusted,
                why.unwrap_or("it was removed".into()),
            ));
        };

        // Ignored responses must take no healthy node out of service during a repair. If there is nothing to repair, the
        // operator wants to make the responses equal, so that they can be compared again.
        let has_damage = self
            .view
            .members()
            .into_iter()
            .any(|id| self.view.has_damaged_database(id));
        let counts_responses = found.verdict == Verdict::Equal && !has_damage;

        let wrong = found
            .members
            .iter()
            .filter(|member| {
                if self.view.has_damaged_database(member.id) {
                    true
                } else if member.missing.is_some() {
                    self.view.is_outvoted_or_halted(member.id)
                        || self.view.waits_at_removed_variant(member.id, trusted)
                } else if counts_responses {
                    member.ignored_responses != right.ignored_responses
                } else {
                    member.parts != right.parts
                }
            })
            .map(|member| member.id)
            .collect();
        self.decide(found.index, trusted, wrong)
    }

    /// Whether the digests of peers may come from states that an operator has just declared wrong.
    pub(super) fn ignores_digests(&self) -> bool {
        self.comparer
            .requests
            .ignores_digests_until
            .is_some_and(|until| self.view.now.instant < until)
    }

    /// Stops repeating the operator's decision, so that a node that restarts does not follow it a second time. Called
    /// when the replicas agree.
    pub(super) fn end_decision(&mut self) {
        self.view.replica_status.decision = None;
        self.comparer.requests.ignores_digests_until = None;
    }

    fn decide(
        &mut self,
        index: LogIndex,
        trusted: NodeId,
        wrong: Vec<NodeId>,
    ) -> Result<(), CompareError> {
        if self.view.has_damaged_database(trusted) {
            return Err(CompareError::CannotTrust(
                trusted,
                "its database is damaged".into(),
            ));
        }

        let decision = Decision {
            index,
            trusted,
            wrong,
        };
        self.follow_decision(&decision);
        self.view.replica_status.decision = Some(decision);
        self.comparer.requests.repeats_decision_until = Some(self.view.now.instant + DECISION_TIME);
        Ok(())
    }

    pub(super) fn follow_decision(&mut self, decision: &Decision) {
        let Decision {
            index,
            trusted,
            ref wrong,
        } = *decision;

        let copied_at = self.view.integrity.copied_at();
        let is_replaced =
            copied_at.is_some_and(|copied| copied > index) || self.has_rebuild_snapshot();
        let requests = &mut self.comparer.requests;
        if index <= requests.decided_at || is_replaced {
            return;
        }

        requests.decided_at = index;
        requests.ignores_digests_until = Some(self.view.now.instant + DECISION_TIME);

        if wrong.contains(&self.view.id) {
            let applied = self.ports.applied().index;
            let why = format!("an operator has decided that node {trusted} is right");
            self.become_outvoted(index.min(applied), &why);

            self.update_own_status();
            let can_rebuild = !self.ports.applied().waits_at_variant
                || self.view.waits_at_removed_variant(self.view.id, trusted);
            self.record_finding(Finding::DeclaredWrong { index, can_rebuild });
            if !can_rebuild {
                tracing::error!(
                    "this program lacks a command, so upgrade this node, and trust node {trusted} again"
                );
                return;
            }

            let has_fingerprints = self.view.replica_status.version.is_some();
            let has_trusted_state =
                has_fingerprints && self.has_same_fingerprint(trusted, index, false);
            self.rebuild.begin(has_trusted_state);
        } else if trusted == self.view.id
            || self.has_same_fingerprint(trusted, index, self.view.config.compare_responses)
        {
            tracing::warn!(%index, "an operator has trusted node {trusted}, and this node has the same state");
            self.record_finding(Finding::Trusted);
        } else if !wrong.is_empty() {
            self.record_difference(Finding::LeftUndecided(self.ports.applied().index));
        }
    }

    /// Whether this node and node `id` have reported the same fingerprint for the marker at `index`.
    fn has_same_fingerprint(&self, id: NodeId, index: LogIndex, covers_responses: bool) -> bool {
        let parts = |id| {
            let status = self.view.status_of(id).filter(|it| it.marker == index)?;
            let parts = status.parts.as_ref()?.as_ref().ok()?;
            Some(compared_parts(parts, covers_responses))
        };
        parts(id).is_some() && parts(id) == parts(self.view.id)
    }
}
