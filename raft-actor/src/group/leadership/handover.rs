//! Keeps the leadership on a node that [can serve](crate::group::view::serving) requests. Also exchanges the status reports
//! from which nodes learn which peers can serve.
//!
//! Invariants:
//! - A leader that cannot serve transfers the leadership only to a voter that has been ahead of it for a while. So a
//!   command that is slow on all nodes causes no election.
//! - A leader waits longer if other leaders have just stalled too. The cause is then probably work that every leader
//!   does, such as a slow read in a leader's task, and a transfer would only start that work again.
//! - The leadership moves only by a transfer, which first ends the leader's lease.
//! - A voter ignores the pre-votes of a node that cannot serve or has a wrong clock in only two cases: a better candidate
//!   can be elected, or the voter has just started and does not know the other candidates yet. It ignores them for at
//!   most [`MAX_IGNORED_ELECTIONS`] election timeouts.

use std::time::{Duration, Instant};

use raft_core::quorum::majority;
use raft_core::{LogIndex, NodeId, PreVote, Raft, Term};

use super::successor::Reason;
use crate::config::TICK;
use crate::group::view::messages::status_report::REPORT_INTERVAL;
use crate::group::{Group, GroupView, Lifecycle, Ports, StatusReport};

/// After this many maximum election timeouts without a leader, a voter stops ignoring the pre-votes of lagging nodes,
/// because any leader is better than none.
const MAX_IGNORED_ELECTIONS: u32 = 4;

/// The maximum number of other leaders' stalls that count. Each of them multiplies the wait before a transfer by four.
const MAX_COUNTED_STALLS: u32 = 3;
/// Stalls are forgotten after a period without a stall. This is that period, as a multiple of [`GroupView::max_lag`].
const STALL_EXPIRY: u32 = 15;

/// The recent terms in which another node led and could not serve, while this node could.
#[derive(Default)]
pub(crate) struct LeaderStalls {
    count: u32,
    last_counted: Term,
    last_seen: Option<Instant>,
    /// When the current stall began.
    since: Option<Instant>,
}

impl LeaderStalls {
    pub(super) fn update<L>(&mut self, view: &GroupView<L>) {
        let now = view.now.instant;
        let max_lag = view.max_lag();
        let leader = view.leader().and_then(|id| view.report_of(id));
        let is_stalled = leader.is_some_and(|it| it.leads && !it.serves) && view.can_serve(view.id);
        if is_stalled {
            self.since.get_or_insert(now);
        } else {
            self.since = None;
        }

        // Ignore short stalls, because a command that is slow on all nodes does not run at exactly the same time on
        // each node.
        if self.since.is_some_and(|since| now >= since + max_lag / 4) {
            let term = view.term();
            if self.last_counted != term {
                self.last_counted = term;
                self.count += 1;
            }
            self.count = self.count.clamp(1, MAX_COUNTED_STALLS);
            self.last_seen = Some(now);
        } else if self
            .last_seen
            .is_some_and(|at| now >= at + max_lag * STALL_EXPIRY)
        {
            *self = Self::default();
        }
    }

    /// For how long a successor must be available before a leader that cannot serve transfers the leadership.
    pub(super) fn transfer_delay(&self, max_lag: Duration) -> Duration {
        max_lag / 2 * 4_u32.pow(self.count)
    }
}

/// The timestamps that decide when this node sends status reports to its peers, and when it transfers the leadership.
pub(crate) struct HandoverState {
    /// The last status report that was sent to the peers, and when it was sent.
    last_report: (StatusReport, Instant),
    /// When this node last knew a leader.
    leader_seen_at: Instant,
    /// When this leader became unable to serve requests, and whether that has been logged.
    stalled_since: Option<(Instant, bool)>,
    /// When another voter first became able to take over from this leader, which cannot serve requests.
    successor_ready_since: Option<Instant>,
    stalls: LeaderStalls,
    /// The earliest time at which a failed snapshot may cause the next transfer of the leadership.
    pub(super) next_snapshot_transfer_at: Instant,
    pub(super) next_damage_transfer_at: Instant,
}

impl HandoverState {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            last_report: (StatusReport::default(), now),
            leader_seen_at: now,
            stalled_since: None,
            successor_ready_since: None,
            stalls: LeaderStalls::default(),
            next_snapshot_transfer_at: now,
            next_damage_transfer_at: now,
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn has_seen_stalls(&self) -> bool {
        self.stalls.count > 0
    }
}

impl<P: Ports> Group<P> {
    /// Updates whether this node can serve, and sends status reports to the peers when necessary. Called on every tick.
    pub(crate) fn report_status(&mut self) {
        let now = self.view.now.instant;
        self.view.set_progress(self.ports.applied());
        let activity = self.memory.applier_activity();
        self.view.serving.watch_applier(activity, now);
        self.view.update_required_index();

        self.leader_handover.stalls.update(&self.view);
        if self.view.leader().is_some() {
            self.leader_handover.leader_seen_at = now;
        }

        let report = self.status_report();
        let (last, at) = self.leader_handover.last_report;
        let urgent = |it: StatusReport| {
            (
                it.serves,
                it.library,
                it.is_damaged,
                it.has_failed_snapshot,
                it.is_stopping,
            )
        };
        if urgent(report) != urgent(last) || now >= at + REPORT_INTERVAL {
            self.leader_handover.last_report = (report, now);
            if self.view.raft().is_some() {
                self.send_to_all(&report.encode(self.view.labels.as_ref()));
            }
        }
    }

    fn status_report(&self) -> StatusReport {
        let view = &self.view;
        StatusReport {
            serves: view.can_serve(view.id),
            leads: view.as_leader().is_some(),
            applied: view.serving.progress.index,
            due: view.serving.own_due,
            time: view.log_clock.read(view.now.instant),
            library: if view.leads() {
                self.encoding_version()
            } else {
                None
            },
            last: view.raft().map(Raft::last),
            best: view.serving.own_best.index,
            is_damaged: self.is_damaged(),
            has_failed_snapshot: self.snapshots.has_failed(view.now.instant),
            is_stopping: view.life.running().is_none() || self.leave_state.is_requested(),
            unix_time_ms: view.now.unix_time_ms,
            has_wrong_clock: view.has_wrong_clock(view.id),
            holds_switch: self.version_upgrade.holds_switch(),
            snapshot_bytes: self
                .snapshot_progress
                .bytes()
                .map_or(0, |(received, _)| received),
            is_idle: !self.has_clients(),
        }
    }

    /// Sends this node's status report and its labels to a peer.
    pub(crate) fn send_report(&mut self, id: NodeId) {
        if self.view.raft().is_some() {
            let labels = self.view.labels.as_ref();
            self.send_tagged(id, self.status_report().encode(labels));
        }
    }

    pub(crate) fn handle_report(&mut self, from: NodeId, report: StatusReport) {
        let view = &mut self.view;
        view.record_report(from, report);

        let is_member = view.peers.get(&from).is_some_and(|p| !p.is_provisional);
        // While there is a leader, followers do not adjust their log clocks to each other, because all would then
        // follow the fastest clock.
        let is_leader = view.leader() == Some(from);
        if is_leader || (view.leader().is_none() && is_member) {
            // The leader may have restarted without this node knowing yet, and a restart sets its log clock back.
            let exact = is_leader && report.leads;
            view.log_clock.adjust(report.time, exact, view.now.instant);
        }
    }

    pub(super) fn transfer_leadership_if_stalled(&mut self) {
        let view = &self.view;
        let state = &mut self.leader_handover;
        let now = view.now.instant;
        let progress = view.serving.progress;

        let is_stuck = view.leads() && !view.can_serve(view.id);
        let raft = match view.raft() {
            Some(raft) if is_stuck => raft,
            _ => {
                state.stalled_since = None;
                state.successor_ready_since = None;
                return;
            }
        };

        let has_withdrawn = !view.integrity.serves() || view.serving.is_converting;
        let index = if has_withdrawn {
            LogIndex::ZERO
        } else if view.applier_blocked_for().is_some() {
            // In an idle cluster, no voter can get ahead of a leader that is blocked in a read.
            progress.index.next().min(raft.commit())
        } else {
            progress.index.next()
        };

        let (since, is_logged) = state.stalled_since.get_or_insert((now, false));
        if now >= *since + view.max_lag() / 2 && !*is_logged {
            *is_logged = true;
            tracing::warn!(
                unapplied = view.unapplied_count(view.id),
                "this leader cannot serve: its state machine is slow, too old, outvoted, or blocked in a command or a read. A \
                 voter that can serve and has applied entry {index} will take over. If the state machine waits for an actor \
                 on its own thread, such as one that `restore` has started, start that actor before the node. If `block_on` waits \
                 for many futures that call tokio's `yield_now`, as in `join_all` or `buffer_unordered`, run them in a \
                 spawned task"
            );
        }

        let has_successor = self.successor(Reason::CannotServe(index)).is_some();
        let state = &mut self.leader_handover;
        if !has_successor {
            state.successor_ready_since = None;
            return;
        }

        let since = *state.successor_ready_since.get_or_insert(now);
        state.stalls.last_seen = Some(now);
        let wait = state.stalls.transfer_delay(view.max_lag());
        if progress.is_waiting_for_upgrade || has_withdrawn || now >= since + wait {
            state.successor_ready_since = None;
            self.hand_over(Reason::CannotServe(index));
        }
    }

    /// Whether this node is a voter, and would be able to serve requests as the leader.
    fn would_serve_as_leader(&self) -> bool {
        let id = self.view.id;
        matches!(&self.view.life, Lifecycle::Running(raft) if raft.configuration().voters.contains(&id))
            && self.view.can_serve(id)
    }

    /// Whether to ignore a pre-vote, because its sender cannot serve requests and a voter that can serve them is able
    /// to win the election. That voter either has a log that is as up to date as the sender's, or belongs to a majority
    /// that does not need the sender's vote. It does not matter whether this node can serve: after a restart, it often
    /// cannot until there is a leader.
    ///
    /// In the same way, a sender with a wrong clock loses to a voter with a right one. Even a leader that hands over at
    /// once gives its time of day to the commands that have waited for the election.
    pub(crate) fn ignores_pre_vote(&self, from: NodeId, vote: &PreVote) -> bool {
        let view = &self.view;
        let Some(raft) = view.raft() else {
            return false;
        };

        let sender_serves = view.can_serve(from);
        let is_sender_fit = sender_serves && !view.has_wrong_clock(from);
        if vote.transfer || !raft.configuration().votes(from) || is_sender_fit {
            return false;
        }

        let limit = TICK * view.core_config.election_timeout_ticks_max * MAX_IGNORED_ELECTIONS;
        if view.now.instant >= self.leader_handover.leader_seen_at + limit {
            return false;
        }

        let voters = &raft.configuration().voters;
        let mut others = voters.iter().copied().filter(|id| *id != from);
        let serves = |id| {
            if id == view.id {
                self.would_serve_as_leader()
            } else {
                view.has_reported(id) && view.can_serve(id)
            }
        };
        let mut better = others
            .clone()
            .filter(|id| serves(*id) && !(sender_serves && view.has_wrong_clock(*id)));

        let last_of = |id| {
            if id == view.id {
                Some(raft.last())
            } else {
                view.report_of(id)?.last
            }
        };
        better.clone().count() >= majority(voters.len())
            || better.any(|id| last_of(id).is_some_and(|last| last >= vote.last))
            || others.any(|id| view.awaits_first_report(id))
    }
}
