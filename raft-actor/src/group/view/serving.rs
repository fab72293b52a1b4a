//! Whether a node *can serve*: its state is recent, its applier is not blocked, and its software supports the versions
//! that the cluster uses.
//!
//! The state is recent if it includes every entry that was committed [`max_lag`](GroupView::max_lag) ago. Under a
//! backlog, no node meets that condition. So a node that keeps applying needs only the entries that the *best voter*
//! had applied `max_lag` ago. The best voter is the voter that has applied the most entries.
//!
//! This one definition decides whether a node is ready, whether it is healthy, and whether it should lead. Nodes send
//! each other a [`StatusReport`], from which a follower learns what is committed even if it lacks the entries.
//! [`leadership`](crate::group::leadership) acts on the result.
//!
//! Invariants:
//! - Safety does not depend on anything here.
//! - Entries from before this process started are due immediately, because their age is unknown. This holds even under
//!   a backlog.
//! - No report is expected from a peer that has not completed a handshake with this process.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use raft_core::{LogIndex, NodeId, Raft, Role, Term};

use super::messages::status_report::REPORT_INTERVAL;
use crate::config::TICK;
use crate::group::{GroupView, Lifecycle, Peer, StatusReport};
use crate::ledger::{ApplyProgress, Versions};
use crate::monitoring::NotReady;

/// The lower limit of [`GroupView::max_lag`].
const DEFAULT_MAX_LAG: Duration = Duration::from_secs(2);
/// After an interruption, a node must serve requests for some time before its leadership priority counts again. Each
/// failure as the leader doubles that time, at most this many times.
const MAX_BACKOFF_DOUBLINGS: u32 = 5;
/// After a node has served requests without interruption for this long, its earlier failures as the leader no longer
/// count.
const FAILURE_EXPIRY: Duration = Duration::from_secs(600);

/// A peer's latest status report, and the reliability history from its earlier reports.
pub(crate) struct PeerReportState {
    pub(crate) report: StatusReport,
    received: Instant,
    /// The last entry that the peer had applied when this process started, if it was reachable then.
    applied_at_start: LogIndex,
    /// The time from which the peer counts as reliable, if it remains able to serve requests until then. `None` until
    /// it first reports that it can serve them.
    pub(crate) reliable_from: Option<Instant>,
    /// How many times the peer became unable to serve requests while it was the leader.
    failures: u32,
}

/// Whether a task that is meant for the leader runs on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LeaderState {
    /// The node does not lead, or has not been able to serve in its term yet.
    #[default]
    Waiting,
    /// The node leads this term, has applied an entry of it, and was able to serve then.
    Leading(Term),
    /// The node is shutting down or has failed.
    Ended,
}

/// Follows a growing log index with a delay.
#[derive(Default)]
pub(crate) struct DelayedIndex {
    /// The values that are too recent, each with the time at which this node learned it.
    recent: VecDeque<(Instant, LogIndex)>,
    pub(crate) index: LogIndex,
}

impl DelayedIndex {
    /// Records the current value, and returns the highest one that was known `delay` ago.
    fn update(&mut self, current: LogIndex, now: Instant, delay: Duration) -> LogIndex {
        let newest = self.recent.back().map_or(self.index, |(_, index)| *index);
        if newest < current {
            self.recent.push_back((now, current));
        }

        while let Some(&(at, index)) = self.recent.front()
            && at + delay <= now
        {
            self.index = index;
            self.recent.pop_front();
        }
        self.index
    }
}

/// Measures for how long a counter of the applier has not changed.
#[derive(Default)]
struct Standstill {
    last_check: Option<(u64, Instant)>,
    duration: Duration,
}

impl Standstill {
    fn update(&mut self, count: u64, now: Instant) {
        self.duration = match self.last_check {
            // A pause of the whole process does not count.
            Some((last, at)) if last == count => self.duration + (now - at).min(REPORT_INTERVAL),
            _ => Duration::ZERO,
        };
        self.last_check = Some((count, now));
    }
}

/// How far this node has applied the log, and how far it should have applied it by now.
#[derive(Default)]
pub(crate) struct Serving {
    pub(crate) progress: ApplyProgress,
    /// Whether it is this node's turn to [convert](crate::group::integrity::conversion) its database.
    pub(crate) is_converting: bool,
    /// The last entry that was in the log when this process started and has not been truncated since.
    pub(crate) last_at_start: LogIndex,
    /// When this process received its first status report.
    first_report_at: Option<Instant>,
    /// The highest [`PeerReportState::applied_at_start`] of the members. Unlike `due`, it is not required of them.
    missed: LogIndex,
    /// The first term in which this process knew a leader. All entries of earlier terms are from before its start.
    pub(crate) first_term: Option<Term>,
    commits: DelayedIndex,
    /// The index that should be applied by now, according to this node's commit index.
    pub(crate) own_due: LogIndex,
    /// The index that should be applied by now, according to the commit index of any member.
    due: LogIndex,
    /// What the best voter has applied, according to the reports that this node has received.
    pub(crate) own_best: DelayedIndex,
    /// What the best voter had applied [`GroupView::max_lag`] ago, according to any member.
    best: LogIndex,
    /// For how long the applier has applied nothing.
    not_applying: Standstill,
    /// For how long the applier has done nothing at all, not even its periodic tasks.
    blocked: Standstill,
    /// For each voter, how many of its recent syncs were [late](crate::group::leadership::slow_disk). Empty unless this
    /// node leads.
    pub(crate) late_syncs: BTreeMap<NodeId, u32>,
    /// The nodes whose clocks a majority contradicts, which can include this one.
    pub(crate) wrong_clocks: BTreeSet<NodeId>,
}

impl Serving {
    pub(crate) fn new(progress: ApplyProgress, last_at_start: LogIndex) -> Self {
        Self {
            progress,
            last_at_start,
            ..Self::default()
        }
    }

    /// Records how often the applier has been active. Called on every tick.
    pub(crate) fn watch_applier(&mut self, activity: u64, now: Instant) {
        self.not_applying.update(self.progress.index.0, now);
        self.blocked.update(activity, now);
    }

    /// Whether the applier's count of its activity was already `activity` at the last tick.
    pub(crate) fn has_seen_activity(&self, activity: u64) -> bool {
        self.blocked
            .last_check
            .is_some_and(|(seen, _)| seen == activity)
    }

    /// Records that the log was truncated from index `first` on.
    pub(crate) fn on_truncated(&mut self, first: LogIndex) {
        self.last_at_start = self.last_at_start.min(first.prev());
    }
}

impl<L> GroupView<L> {
    pub(crate) fn set_progress(&mut self, progress: ApplyProgress) {
        self.serving.progress = progress;
        self.integrity.set_new_doubt(progress.has_new_doubt);
    }

    /// How far a node may be behind, and for how long its applier may be blocked, if the node is to count as ready.
    pub(crate) fn max_lag(&self) -> Duration {
        DEFAULT_MAX_LAG.max(2 * self.offline_timeout())
    }

    /// The longest gap between a peer's status reports that does not count as an interruption. A leader that is silent
    /// for longer would be replaced.
    pub(crate) fn max_report_gap(&self) -> Duration {
        (TICK * self.core_config.election_timeout_ticks_min).max(3 * REPORT_INTERVAL)
    }

    /// Updates the log index up to which entries should have been applied by now.
    pub(crate) fn update_required_index(&mut self) {
        let Some(raft) = self.life.raft() else { return };
        if raft.leader().is_some() {
            self.serving.first_term.get_or_insert(raft.term());
        }

        let now = self.now.instant;
        let max_lag = self.max_lag();
        let commit = raft.commit();

        // The age of the entries from before the start is unknown, so they are due as soon as they are committed.
        let committed_earlier = self.serving.commits.update(commit, now, max_lag);
        let committed_before_start = commit.min(self.serving.last_at_start);
        self.serving.own_due = committed_earlier.max(committed_before_start);

        // The peers' values count too, because this node may not have learned what is committed.
        self.serving.missed = self.applied_by_peers_at_start(raft);
        self.serving.due = self.serving.own_due.max(self.due_according_to_peers(raft));

        // A node that was cut off has also missed the earlier reports of the best voter.
        let best_now = self.applied_by_best_voter(raft);
        let own_best = self.serving.own_best.update(best_now, now, max_lag);
        self.serving.best = own_best.max(self.best_according_to_peers(raft));
    }

    /// Returns the peers whose status reports count: the members, and the leader even if it is not known as a member yet.
    fn counted_peers(&self, raft: &Raft) -> impl Iterator<Item = (NodeId, &Peer<L>)> {
        let leader = raft.leader();
        self.peers
            .iter()
            .map(|(id, peer)| (*id, peer))
            .filter(move |(id, peer)| !peer.is_provisional || leader == Some(*id))
    }

    /// Returns the highest index that a peer had applied when this node started.
    fn applied_by_peers_at_start(&self, raft: &Raft) -> LogIndex {
        self.counted_peers(raft)
            .filter_map(|(_, peer)| peer.reported.as_ref())
            .map(|state| state.applied_at_start)
            .max()
            .unwrap_or_default()
    }

    fn due_according_to_peers(&self, raft: &Raft) -> LogIndex {
        self.counted_peers(raft)
            .filter_map(|(_, peer)| peer.report())
            .map(|report| report.due)
            .max()
            .unwrap_or_default()
    }

    fn best_according_to_peers(&self, raft: &Raft) -> LogIndex {
        self.counted_peers(raft)
            .filter_map(|(_, peer)| peer.report())
            .map(|report| report.best)
            .max()
            .unwrap_or_default()
    }

    /// Returns the highest index that a voter or the leader has applied by now, as far as this node knows.
    fn applied_by_best_voter(&self, raft: &Raft) -> LogIndex {
        self.counted_peers(raft)
            .filter_map(|(id, peer)| Some((id, peer.report()?.applied)))
            .chain([(self.id, self.serving.progress.index)])
            .filter(|(id, _)| raft.configuration().votes(*id) || raft.leader() == Some(*id))
            .map(|(_, applied)| applied)
            .max()
            .unwrap_or_default()
    }

    /// Returns for how long the applier's thread has been stuck, for example in a command or in the closure of a read, if
    /// that is too long to serve.
    pub(crate) fn applier_blocked_for(&self) -> Option<Duration> {
        let duration = self.serving.blocked.duration;
        (duration >= self.max_lag()).then_some(duration)
    }

    pub(crate) fn record_report(&mut self, from: NodeId, report: StatusReport) {
        let now = self.now.instant;
        let max_gap = self.max_report_gap();
        let wait = 3 * self.max_lag();

        // Later on, the entries from before the start are due anyway.
        let first_report_at = *self.serving.first_report_at.get_or_insert(now);
        let is_starting = now < first_report_at + self.max_lag();

        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.record.holds_switch = Some(report.holds_switch);
        let last = peer.reported.get_or_insert(PeerReportState {
            report,
            received: now,
            applied_at_start: if is_starting {
                report.applied
            } else {
                LogIndex(0)
            },
            reliable_from: None,
            failures: 0,
        });

        match last.reliable_from {
            None => last.reliable_from = report.serves.then_some(now),
            Some(from) if !report.serves || now > last.received + max_gap => {
                if last.received > from + FAILURE_EXPIRY {
                    last.failures = 0;
                }
                if last.report.leads && last.report.serves {
                    last.failures += 1;
                }
                let doublings = last.failures.saturating_sub(1).min(MAX_BACKOFF_DOUBLINGS);
                last.reliable_from = Some(now + wait * (1 << doublings));
            }
            Some(_) => {}
        }

        last.report = report;
        last.received = now;
        self.update_required_index();
    }

    /// Whether node `id` can serve requests: see the [module](self).
    pub(crate) fn can_serve(&self, id: NodeId) -> bool {
        if id == self.id {
            self.why_not_serving().is_none()
        } else {
            self.raft().is_some() && self.can_peer_serve(id)
        }
    }

    /// Returns why this node cannot serve, or `None` if it can.
    pub(crate) fn why_not_serving(&self) -> Option<NotReady> {
        let Some(raft) = self.raft() else {
            return Some(NotReady::NoLeader);
        };

        if !self.integrity.serves() {
            Some(NotReady::Outvoted)
        } else if self.serving.is_converting {
            Some(NotReady::Converting)
        } else {
            self.why_not_recent(raft)
        }
    }

    /// Whether this node keeps up with the log, even if it does not serve its state.
    pub(crate) fn has_recent_state(&self) -> bool {
        self.raft()
            .is_some_and(|raft| self.why_not_recent(raft).is_none())
    }

    fn why_not_recent(&self, raft: &Raft) -> Option<NotReady> {
        let progress = &self.serving.progress;
        let required = self.required_index();
        if progress.is_waiting_for_upgrade {
            Some(NotReady::ProgramTooOld)
        } else if self.applier_blocked_for().is_some() {
            Some(NotReady::Blocked)
        } else if progress.index < required {
            let unapplied = self
                .unapplied_count(self.id)
                .max(required.0 - progress.index.0);
            Some(NotReady::Lagging { unapplied })
        } else if !self.knows_what_is_due(raft) {
            Some(NotReady::LeaderSilent)
        } else {
            None
        }
    }

    fn can_peer_serve(&self, id: NodeId) -> bool {
        let Some(peer) = self.peers.get(&id) else {
            return false;
        };

        // Nothing is known about this peer, except that every node supports the initial versions.
        if !peer.is_introduced() {
            return self.serving.progress.versions == Versions::default();
        }

        // The peer's own opinion is not enough, because the peer may not know what is committed.
        peer.report()
            .is_some_and(|report| report.serves && report.applied >= self.due_under_backlog())
    }

    /// A follower needs a recent status report from the leader. Heartbeats are not enough: they use a separate
    /// connection, and do not reveal entries that the follower lacks.
    fn knows_what_is_due(&self, raft: &Raft) -> bool {
        let leader = raft.leader().and_then(|leader| self.peers.get(&leader));
        match leader {
            Some(peer) if peer.is_introduced() => peer
                .reported
                .as_ref()
                .is_some_and(|last| self.now.instant < last.received + self.max_lag()),
            _ => true,
        }
    }

    /// Returns the index that this node must have applied to serve.
    fn required_index(&self) -> LogIndex {
        let serving = &self.serving;

        // Only a node that keeps applying, and has got past the terms before its start, is excused by a backlog.
        let keeps_applying = serving.not_applying.duration < self.max_lag();
        let has_reached_first_term = serving
            .first_term
            .is_some_and(|term| serving.progress.term >= term);
        let due = if keeps_applying && has_reached_first_term {
            self.due_under_backlog()
        } else {
            serving.due
        };

        // No backlog excuses the entries from before the start.
        due.max(serving.last_at_start).max(serving.missed)
    }

    /// Under a backlog, no node has applied what is due. A node then only has to keep up with the best voter.
    fn due_under_backlog(&self) -> LogIndex {
        self.serving.due.min(self.serving.best)
    }

    /// Returns the state that follows `previous`. A leader that falls behind remains [`LeaderState::Leading`] until it
    /// has handed over, so that no task starts twice with the same term.
    pub(crate) fn leader_state(&self, previous: LeaderState, is_leaving: bool) -> LeaderState {
        match &self.life {
            Lifecycle::Running(raft) if raft.role() == Role::Leader => {
                let leading = LeaderState::Leading(raft.term());
                let is_current = self.serving.progress.term == raft.term();
                if previous == leading || (is_current && !is_leaving && self.can_serve(self.id)) {
                    leading
                } else {
                    LeaderState::Waiting
                }
            }
            Lifecycle::Running(_) | Lifecycle::Forming { .. } => LeaderState::Waiting,
            _ => LeaderState::Ended,
        }
    }

    /// Whether a peer has sent a report very recently, which shows that its process is not paused.
    pub(crate) fn has_reported(&self, id: NodeId) -> bool {
        self.peers
            .get(&id)
            .filter(|peer| peer.connected)
            .and_then(|peer| peer.reported.as_ref())
            .is_some_and(|last| self.now.instant <= last.received + self.max_report_gap())
    }

    /// Whether this process has just started, and the first report of a connected peer is about to arrive.
    pub(crate) fn awaits_first_report(&self, id: NodeId) -> bool {
        let is_early = |at| self.now.instant < at + self.max_report_gap();
        let peer = self.peers.get(&id).filter(|peer| peer.connected);
        peer.is_some_and(|peer| peer.reported.is_none())
            && self.serving.first_report_at.is_none_or(is_early)
    }

    /// Whether a peer can serve requests, and has been able to do so without a recent interruption.
    pub(crate) fn is_reliable(&self, id: NodeId) -> bool {
        if !self.can_serve(id) {
            return false;
        }

        let peer = self.peers.get(&id);
        let Some(last) = peer.and_then(|peer| peer.reported.as_ref()) else {
            return true;
        };
        last.reliable_from.is_none_or(|at| at <= self.now.instant) && self.has_reported(id)
    }

    /// How many committed entries this node or a peer has not applied, as far as is known.
    pub(crate) fn unapplied_count(&self, id: NodeId) -> u64 {
        let Some(raft) = self.raft() else { return 0 };
        let required = self.serving.due.max(self.serving.missed);
        let commit = raft.commit().max(required);

        let applied = if id == self.id {
            self.serving.progress.index
        } else {
            self.report_of(id)
                .map_or(LogIndex::ZERO, |report| report.applied)
        };
        commit.0.saturating_sub(applied.0)
    }

    /// Returns how far this node's clock is ahead of that of node `id`, if that is known from a recent report.
    pub(crate) fn clock_difference_ms(&self, id: NodeId) -> Option<i64> {
        if id == self.id {
            return Some(0);
        }

        let peer = self.peers.get(&id).filter(|peer| peer.connected)?;
        let last = peer.reported.as_ref()?;
        let difference = self.now.unix_time_ms.wrapping_sub(last.report.unix_time_ms);
        let is_recent = self.now.instant < last.received + 5 * REPORT_INTERVAL;
        is_recent.then_some(difference.cast_signed())
    }
}
