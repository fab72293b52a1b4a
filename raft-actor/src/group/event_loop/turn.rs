//! A *turn*: the handling of one event, with the steps that precede and follow every event.

use raft_core::{Input, Raft};

use super::event::Event;
use crate::config::TICK;
use crate::group::view::ports::WriteResults;
use crate::group::view::tick_clock::ElapsedTicks;
use crate::group::{Group, Now, Ports};
use crate::shared::message::ToDelivery;

impl<P: Ports> Group<P> {
    /// Handles an event. This is the only entry point of the group, except for [`queue_read`](Self::queue_read), which only queues
    /// a read.
    pub(crate) fn handle(&mut self, now: Now, event: Event) {
        let _span = self.span().entered();
        self.exclude_pause_from_log_time(now);
        self.view.now = now;
        self.count_late_syncs();

        // Acknowledgements from peers that have lost data must be discarded before anything can advance the commit
        // index.
        self.discard_lost_acknowledgements();
        self.handle_write_results();

        self.dispatch(event);
        self.finish_event();
    }

    /// Excludes a long pause of this process from the log time (the cluster's replicated clock). A sole voter does not
    /// skip the pause, because it stays the leader while it is paused.
    fn exclude_pause_from_log_time(&mut self, now: Now) {
        let view = &mut self.view;
        let elapsed = now.instant.saturating_duration_since(view.now.instant);

        // No follower's log clock may get ahead of the leader's, or the log time would jump at the next election. So a
        // follower counts only what its election timer counts. With a low priority, that timer runs for up to two
        // election timeouts, so a leader counts that much of a pause.
        let excluded = if view.as_leader().is_some() {
            elapsed.saturating_sub(2 * TICK * view.core_config.election_timeout_ticks_max)
        } else {
            // Unlike the tick clock, `elapsed` may already exclude a suspension of the operating system.
            self.clock.paused_time(now.since_boot).min(elapsed)
        };

        if !excluded.is_zero() && !view.raft().is_some_and(Raft::is_only_voter) {
            view.log_clock.skip(excluded, now.instant);
        }
    }

    /// Finishes handling an event: passes the elapsed ticks to Raft, and sends the writes and messages that were
    /// collected for the event.
    fn finish_event(&mut self) {
        self.outbox.sent_entries_to.clear();
        if let Some(last) = self.outbox.accepted_snapshot.take() {
            self.forget_fingerprint(last);
        }

        let ElapsedTicks {
            ticks,
            paused_ticks,
        } = self.clock.elapsed_ticks(self.view.now.since_boot);
        if paused_ticks > 0 {
            let ticks = u64::from(paused_ticks);
            self.step(Input::Paused { ticks });
        }
        for _ in 0..ticks {
            self.step(Input::Tick);
        }

        self.continue_membership();
        self.update_peers();
        if std::mem::take(&mut self.outbox.have_peers_changed) {
            self.publish_labels();
        }
        self.record_commit_index();
        self.fail_on_error(self.publish_snapshot_filter());

        if self.view.life.has_ended() {
            self.outbox.clear();
        }
        if !self.outbox.writes.is_empty() {
            let writes = std::mem::take(&mut self.outbox.writes);
            self.on_writes_started(&writes);
            self.ports.write(writes);
        }

        self.admissions.report_join_steps(&self.view);
        self.sample_syncs();
        self.update_pacer();

        for apply in std::mem::take(&mut self.outbox.applies) {
            self.ports.deliver(ToDelivery::Apply(apply));
        }

        // Commit index notifications are sent last, because no caller waits for them. If more entries are expected
        // soon, those entries carry the commit index instead.
        if !self.expects_next_batch() || self.leave_state.is_requested() {
            for (to, message) in std::mem::take(&mut self.outbox.delayed) {
                self.send(to, message.into());
            }
        }

        self.finish_write_handling();
        self.queue.set_lagging(self.is_lagging());
        self.publish_status();
    }

    /// Processes the results of earlier writes.
    fn handle_write_results(&mut self) {
        let WriteResults {
            durable,
            error: failed,
        } = self.ports.take_written();

        for (through, at) in &durable {
            self.on_writes_durable(*through, *at);
        }
        if let Some(&(through, _)) = durable.last() {
            self.step(Input::Persisted { through });
            self.outbox.last_durable_write = Some(through);
        }

        if let Some(error) = failed {
            self.fail(error.into());
        }
    }

    /// Handles the snapshots that durable writes have recorded, and requests an event for the next completed write if
    /// the node needs its result at once. It is called after the current event's writes were passed to the storage.
    fn finish_write_handling(&mut self) {
        // Recorded snapshots are handled only after the current event's commits and snapshots were sent to the applier,
        // because a snapshot replaces everything before it.
        if let Some(through) = self.outbox.last_durable_write.take() {
            self.on_snapshots_recorded(through);
        }

        let awaited = self.snapshots.has_pending_write()
            || self.holds_proposals_for_sync()
            || self.view.raft().is_some_and(Raft::awaits_disk);
        self.ports.set_write_wakeup(awaited);
    }
}
