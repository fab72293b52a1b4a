//! A *turn*: the handling of one event, with the steps that precede and follow every event.

use raft_core::{Commit, Input, NodeId, OpenMessage, Persist, Raft, WriteId};

use super::{Group, Lifecycle};
use crate::config::TICK;
use crate::delivery::Apply;
use crate::group::clock::ElapsedTicks;
use crate::group::event::Event;
use crate::group::ports::{Ports, ToDelivery, Written};
use crate::snapshots::file::SnapshotFilter;
use crate::view::Now;

/// The writes and messages that are collected during a turn and sent when it ends.
#[derive(Default)]
pub(crate) struct Turn {
    /// The peers to which this turn has sent entries.
    pub(super) sent_entries_to: Vec<NodeId>,
    pub(crate) writes: Vec<Persist>,
    pub(crate) applies: Vec<Apply>,
    /// Messages that are held back until the end of the turn, or until the next entries if more are expected soon.
    pub(crate) held_back: Vec<(NodeId, OpenMessage)>,
    /// The last durable write. It is cleared once the snapshots recorded by the durable writes have been handled.
    written_through: Option<WriteId>,
}

impl Turn {
    /// Discards the pending work for the disk and the applier.
    pub(crate) fn clear(&mut self) {
        self.writes.clear();
        self.applies.clear();
    }

    /// Adds committed entries.
    pub(crate) fn commit(&mut self, commit: Commit) {
        match self.applies.last_mut() {
            Some(Apply::Commits(commits)) => commits.push(commit),
            _ => self.applies.push(Apply::Commits(vec![commit])),
        }
    }
}

impl<P: Ports> Group<P> {
    /// Handles an event. This is the only entry point of the group, except for [`read`](Self::read), which only queues
    /// a read.
    pub(crate) fn handle(&mut self, now: Now, event: Event) {
        let _span = self.span().entered();
        self.skip_pause(now);
        self.view.now = now;
        // This must happen before anything that could advance the commit index.
        self.discard_lost_acknowledgements();
        self.handle_writes();
        self.dispatch(event);
        self.end_turn();
    }

    /// Excludes a long pause of this process from the log time. A sole voter stays the leader even while it is paused.
    fn skip_pause(&mut self, now: Now) {
        let view = &mut self.view;
        // A low-priority follower's log clock keeps running for up to this long, and must not get ahead of the leader's
        // clock.
        let election = 2 * TICK * view.core_config.election_timeout_ticks_max;
        let replaced_at = view.now.instant + election;
        if now.instant > replaced_at && !view.raft().is_some_and(Raft::is_only_voter) {
            view.log_clock.skip(now.instant - replaced_at, now.instant);
        }
    }

    /// Ends a turn: passes the elapsed ticks to the protocol, and sends the writes and messages collected during the
    /// turn.
    fn end_turn(&mut self) {
        self.turn.sent_entries_to.clear();
        let ElapsedTicks {
            ticks,
            paused_ticks,
        } = self.clock.elapsed_ticks(self.view.now.boot);
        if paused_ticks > 0 {
            let ticks = u64::from(paused_ticks);
            self.step(Input::Paused { ticks });
        }
        for _ in 0..ticks {
            self.step(Input::Tick);
        }
        self.continue_membership();
        self.update_peers();
        self.remember_committed();
        self.publish_snapshot_filter();
        if self.view.life.has_ended() {
            self.turn.clear();
        }
        if !self.turn.writes.is_empty() {
            self.observer
                .writing(&self.turn.writes, self.view.now.instant);
            self.ports.write(std::mem::take(&mut self.turn.writes));
        }
        self.admissions.report_steps(&self.view);
        self.update_pacer();
        for apply in std::mem::take(&mut self.turn.applies) {
            self.ports.deliver(ToDelivery::Apply(apply));
        }
        // Idle followers receive the commit index last, because no caller waits for it. If entries are expected soon,
        // they carry it instead.
        if !self.router.rhythm.expects_more(self.view.now.instant) || !self.stays_leader() {
            for (to, message) in std::mem::take(&mut self.turn.held_back) {
                self.send(to, message.into());
            }
        }
        self.await_writes();
        self.queue.set_lagging(self.is_lagging());
        self.observe();
    }

    /// Updates the [`SnapshotFilter`] for the threads that receive snapshots. If those threads have refused a snapshot
    /// because this node has committed more, checks that the log contains the snapshot's last entry. If it does not,
    /// committed entries have diverged, and this node fails.
    fn publish_snapshot_filter(&mut self) {
        let Lifecycle::Running(raft) = &self.view.life else {
            return;
        };
        let filter = SnapshotFilter {
            term: raft.term(),
            leader: raft.leader(),
            commit: raft.commit(),
            cluster: self.view.cluster,
            refused: None,
        };
        let before = std::mem::replace(&mut *self.incoming_snapshots.filter(), filter);
        if let Some((leader, last)) = before.refused
            && raft.contradicts_committed(last)
        {
            let (term, index) = (raft.term(), last.index);
            let violation = raft_core::Violation::CommittedConflict {
                leader,
                term,
                index,
            };
            self.fail(violation.into());
        }
    }

    /// Processes the results of earlier writes.
    fn handle_writes(&mut self) {
        let Written { durable, failed } = self.ports.written();
        for (through, at) in &durable {
            self.observer.written(*through, *at);
        }
        if let Some((through, _)) = durable.last() {
            let through = *through;
            self.step(Input::Persisted { through });
            self.turn.written_through = Some(through);
        }
        if let Some(error) = failed {
            self.fail(error.into());
        }
    }

    /// Handles the snapshots that durable writes have recorded, and requests an event for the next write if the node
    /// needs its result at once. Called after the writes of this turn were handed over.
    fn await_writes(&mut self) {
        // This comes after the commits and snapshots of this turn, because a snapshot replaces everything before it.
        if let Some(through) = self.turn.written_through.take() {
            self.on_snapshots_recorded(through);
        }
        let awaited =
            self.snapshots.awaits_write() || self.view.raft().is_some_and(Raft::awaits_disk);
        self.ports.await_write(awaited);
    }
}
