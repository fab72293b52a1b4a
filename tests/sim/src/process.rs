//! Simulates a node's process: starting, ticking, pausing, writing to disk and applying entries.

use raft_core::{
    DurableMessage, Entry, Envelope, Input, Message, NodeId, OpenMessage, Raft, ReadFailure,
    RequestId, WriteId,
};

use crate::claims::check_message_is_durable;
use crate::events::Event;
use crate::machine::{Machine, entry_hash};
use crate::node::{ApplyTask, Lifecycle, Process};
use crate::params::TICK;
use crate::shadow::ShadowLog;
use crate::simulation::World;
use crate::time::SimEvent;
use crate::violation::{Check, Violation, ensure, fail};

impl World {
    /// Starts a node from the contents of its disks.
    pub(crate) fn start_node(&mut self, n: usize) -> Check {
        let held_down = self.permanently_down.contains(self.nodes[n].id);
        if self.nodes[n].is_up() || self.nodes[n].lifecycle != Lifecycle::Alive || held_down {
            return Ok(());
        }

        let tail = self.random.pick(&[0, 3, usize::MAX]);
        let node = &mut self.nodes[n];
        node.config.start += 1;
        node.config.seed = node.config.seed.wrapping_add(0x9e37_79b9);
        let torn = node.disk.drop_torn_record();
        let (machine, behind) = self.restore_machine(n)?;
        self.remove_orphaned_snapshots(n);

        let node = &mut self.nodes[n];
        let recovered = node.disk.recover(machine.applied_index, tail);
        let shadow = ShadowLog::from_disk(&node.disk, &node.config.initial);
        let raft = match Raft::new(node.config.clone(), recovered) {
            Ok(raft) => raft,
            Err(error) => fail!("restart", "node {} does not start: {error}", node.id),
        };
        ensure!(
            raft.term() >= node.highest_sent_term,
            "term-never-back",
            "node {} reported term {} but restarts in term {}",
            node.id,
            node.highest_sent_term,
            raft.term()
        );

        node.process = Some(Process::new(raft, self.now, shadow, machine));
        let id = node.id;
        let start = node.config.start;
        self.schedule_tick(n);
        self.trace_line(format_args!("n{id} STARTS, run {start}"));
        self.count_event_if(torn, Event::TornRecord);
        self.count_event_if(behind, Event::MachineBehind);
        Ok(())
    }

    /// Restores the state machine from its own disk or from the snapshot, whichever is newer. Also returns whether a
    /// state machine with its own disk is behind the log.
    fn restore_machine(&mut self, n: usize) -> Result<(Machine, bool), Violation> {
        let id = self.nodes[n].id;
        let node = &self.nodes[n];
        let of_snapshot = match &node.disk.snapshot {
            None => Machine::default(),
            Some(meta) => match node.snapshot_file(meta) {
                Some(file) if file.is_durable => file.machine,
                _ => fail!(
                    "snapshot-file",
                    "node {id} starts without the file of {}",
                    meta.last
                ),
            },
        };
        let own = node
            .persisted_machine
            .filter(|own| own.applied_index >= of_snapshot.applied_index);
        let machine = own.unwrap_or(of_snapshot);
        let behind = node.persisted_machine.is_some()
            && machine.applied_index < node.disk.last_log_id().index;
        self.history.check_machine(node.id, &machine)?;
        Ok((machine, behind))
    }

    fn remove_orphaned_snapshots(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let before = node.files.len();
        let pointer = node.disk.snapshot.clone();
        node.files
            .retain(|file| Some(&file.meta) == pointer.as_ref());
        let removed = node.files.len() < before;
        self.count_event_if(removed, Event::SnapshotOrphan);
    }

    /// Schedules the next tick of a node's clock.
    fn schedule_tick(&mut self, n: usize) {
        let node = &self.nodes[n];
        let tick_number = node.process.as_ref().map_or(0, |process| process.clock) + 1;
        let start_count = node.config.start;
        let at = node.time_of_tick(tick_number);
        let node = n;
        self.queue.push(
            at,
            SimEvent::Tick {
                node,
                start_count,
                tick_number,
            },
        );
    }

    /// Passes a clock tick to the Raft core, unless that tick fell into a pause and was already reported with
    /// `Input::Paused`.
    pub(crate) fn tick(&mut self, n: usize, clock: u64) -> Check {
        let process = self.nodes[n].process.as_mut().unwrap();
        if clock != process.clock + 1 {
            return Ok(());
        }
        process.clock = clock;
        process.ticks += 1;
        self.schedule_tick(n);
        self.step_without_origin(n, Input::Tick)
    }

    /// Pauses a node's process. Its clock keeps running.
    pub(crate) fn pause(&mut self, n: usize, until: u64) {
        let node = &mut self.nodes[n];
        if !node.is_up() || node.paused_until.is_some() {
            return;
        }
        node.paused_until = Some(until);
        let start_count = node.config.start;
        self.queue.push(
            until,
            SimEvent::Resume {
                node: n,
                start_count,
            },
        );
        self.trace_line(format_args!("n{} PAUSES", self.nodes[n].id));
    }

    /// Ends a pause. The node first handles the queued events, and only then learns how long it was paused.
    pub(crate) fn resume(&mut self, n: usize) -> Check {
        if self.nodes[n].paused_until != Some(self.now) {
            return Ok(());
        }
        self.nodes[n].paused_until = None;
        let start = self.nodes[n].config.start;
        self.count(if self.nodes[n].is_leader() {
            Event::LeaderPaused
        } else {
            Event::FollowerPaused
        });

        let deferred_events = std::mem::take(&mut self.nodes[n].deferred_events);
        for what in deferred_events {
            self.handle_event(what)?;
        }
        if !self.is_same_process(n, start) {
            return Ok(());
        }

        let clock = self.nodes[n].clock_ticks_at(self.now);
        let process = self.nodes[n].process.as_mut().unwrap();
        let ticks = clock - process.clock;
        process.clock = clock;
        self.schedule_tick(n);
        match ticks {
            0 => Ok(()),
            ticks => self.step_without_origin(n, Input::Paused { ticks }),
        }
    }

    pub(crate) fn receive(&mut self, n: usize, envelope: Envelope) -> Check {
        let process = self.nodes[n].process.as_mut().unwrap();
        let from = envelope.from.0 as usize - 1;
        if process.last_response_ticks.len() <= from {
            process.last_response_ticks.resize(from + 1, 0);
        }
        // Only a response in the leader's own term shows that a peer still follows it.
        let answers = matches!(
            envelope.message,
            Message::Open(OpenMessage::HeartbeatResponse(_))
                | Message::Durable(DurableMessage::AppendResponse(_))
        );
        if answers && envelope.message.term() == process.raft.term() {
            process.last_response_ticks[from] = process.ticks + 1;
        }
        self.step_without_origin(n, Input::Received(envelope))
    }

    /// Notifies a node of a broken connection. The peer is reported as gone if reconnecting is refused, either because
    /// the peer's process is down or because a firewall rejects the connection (`refused`).
    pub(crate) fn on_disconnect(&mut self, n: usize, peer: NodeId, refused: bool) -> Check {
        let id = self.nodes[n].id;
        let other = peer.0 as usize - 1;
        let reachable = !self.network.is_cut(id, peer) && !self.network.is_cut(peer, id);
        let is_up = self.nodes[other].is_up();
        let leads = |process: &Process| process.raft.leader() == Some(peer);
        if is_up && refused && self.nodes[n].process.as_ref().is_some_and(leads) {
            self.count(Event::FalsePeerGone);
        }

        let input = if refused || reachable && !is_up {
            Input::PeerGone(peer)
        } else {
            Input::PeerUnreachable(peer)
        };
        self.step_without_origin(n, input)
    }

    /// Schedules the next sync, if writes are pending.
    pub(crate) fn schedule_sync(&mut self, n: usize) {
        let (least, most) = self.params.sync_duration_range;
        let delay = self.random.between(least, most);
        let node = &mut self.nodes[n];
        let Some(process) = &mut node.process else {
            return;
        };
        let is_leader = process.raft.role() == raft_core::Role::Leader;
        let delay = delay
            * if is_leader {
                self.params.leader_sync_factor
            } else {
                1
            };
        if process.is_sync_scheduled || node.disk.pending_writes().is_empty() {
            return;
        }
        process.is_sync_scheduled = true;
        let at = self.now.max(node.disk_stalled_until) + delay;
        self.schedule(at, n, move |world| world.sync_disk(n));
    }

    /// Makes some pending writes durable and sends the messages that waited for them, unless the disk fails.
    pub(crate) fn sync_disk(&mut self, n: usize) -> Check {
        let node = &mut self.nodes[n];
        node.process.as_mut().unwrap().is_sync_scheduled = false;
        if node.disk_stalled_until > self.now {
            self.schedule_sync(n);
            return Ok(());
        }
        if node.will_fsync_fail {
            self.count(Event::FsyncFailed);
            return self.crash(n);
        }

        let count = 1 + self.random.below(node.disk.pending_writes().len() as u64) as usize;
        let Some(synced) = node.disk.sync(count)? else {
            return Ok(());
        };
        self.count_event_if(
            synced.dropped_message_count > 0,
            Event::OutdatedMessageDropped,
        );
        self.record_durable_vote(n)?;

        for (to, message) in synced.released_messages {
            let node = &mut self.nodes[n];
            check_message_is_durable(&mut self.history, node.id, &node.disk, to, &message)?;
            node.highest_sent_term = node.highest_sent_term.max(message.term());

            let from = node.id;
            let votes = node
                .process
                .as_ref()
                .unwrap()
                .raft
                .configuration()
                .votes(from);
            if !votes && matches!(&message, DurableMessage::VoteResponse(m) if m.granted) {
                self.count(Event::VoteByUnawareLearner);
            }

            if self.prints_trace {
                let words = crate::text::format_durable_message(&message);
                self.trace_line(format_args!("n{from} releases ->{to} {words}"));
            }
            self.send_message(from, to, message.into());
        }

        self.nodes[n].remove_old_snapshots();
        let at = self.now + self.random.below(self.params.sync_duration_range.0 + 1);
        self.schedule(at, n, move |world| {
            world.confirm_writes(n, synced.last_synced_write)
        });
        self.schedule_sync(n);
        Ok(())
    }

    pub(crate) fn record_durable_vote(&mut self, n: usize) -> Check {
        let node = &self.nodes[n];
        let durable = node.disk.hard_state;
        match durable.voted_for {
            Some(candidate) => self.history.record_vote(node.id, durable.term, candidate),
            None => Ok(()),
        }
    }

    pub(crate) fn confirm_writes(&mut self, n: usize, through: WriteId) -> Check {
        let process = self.nodes[n].process.as_mut().unwrap();
        while process
            .unconfirmed_writes
            .front()
            .is_some_and(|(write, _)| *write <= through)
        {
            process.unconfirmed_writes.pop_front();
            process.last_confirmed_tick = process.ticks;
        }
        if process
            .pending_install
            .is_some_and(|write| write <= through)
        {
            process.pending_install = None;
        }
        self.step_without_origin(n, Input::Persisted { through })
    }

    pub(crate) fn on_entries_read(
        &mut self,
        n: usize,
        request: RequestId,
        result: Result<Vec<Entry>, ReadFailure>,
    ) -> Check {
        match &result {
            Ok(_) => self.count(Event::ReplicatedFromDisk),
            Err(ReadFailure::Compacted) => self.count(Event::ReadCompacted),
            Err(_) => {}
        }
        self.step_without_origin(n, Input::EntriesRead { request, result })
    }

    pub(crate) fn schedule_apply(&mut self, n: usize) {
        let delay = self.random.below(TICK);
        let node = &mut self.nodes[n];
        let Some(process) = &mut node.process else {
            return;
        };
        if process.is_apply_scheduled || process.tasks.is_empty() {
            return;
        }
        process.is_apply_scheduled = true;
        self.schedule(self.now + delay, n, move |world| world.run_apply_tasks(n));
    }

    /// Applies a random number of queued tasks to the state machine, and answers the clients that waited for them.
    pub(crate) fn run_apply_tasks(&mut self, n: usize) -> Check {
        let task_count = self.nodes[n].process.as_ref().unwrap().tasks.len();
        let count = 1 + self.random.below(task_count as u64);
        for _ in 0..count {
            let process = self.nodes[n].process.as_mut().unwrap();
            match process.tasks.pop_front() {
                None => break,
                Some(ApplyTask::Apply(entry)) => self.apply_entry(n, &entry)?,
                Some(ApplyTask::Restore(meta)) => self.restore_snapshot(n, &meta)?,
            }
        }
        let flushed = self.random.permille(200);
        let node = &mut self.nodes[n];
        let process = node.process.as_mut().unwrap();
        process.is_apply_scheduled = false;
        self.history.check_machine(node.id, &process.machine)?;
        if flushed && let Some(own) = &mut node.persisted_machine {
            *own = process.machine;
        }
        node.remove_old_snapshots();
        self.schedule_apply(n);
        self.answer_ready_reads(n);
        Ok(())
    }

    fn apply_entry(&mut self, n: usize, entry: &Entry) -> Check {
        let node = &mut self.nodes[n];
        let process = node.process.as_mut().unwrap();
        let fits = process.machine.applied_index.next() == entry.id.index;
        let id = node.id;
        let applied = process.machine.applied_index;
        ensure!(
            fits,
            "applied-in-order",
            "node {id} applies {} after {applied}",
            entry.id
        );
        ensure!(
            node.disk.contains(entry.id) && self.history.is_committed(entry.id),
            "applied-is-durable",
            "node {id} applies {}, but its disk ends at {}",
            entry.id,
            node.disk.last_log_id()
        );
        let response = process.machine.apply(entry, entry_hash(entry));
        if response.is_some_and(|response| response.is_duplicate) {
            self.counts.add(Event::DuplicateSuppressed);
        }
        self.answer_writes(n, entry, response)
    }

    fn restore_snapshot(&mut self, n: usize, meta: &raft_core::SnapshotMeta) -> Check {
        let node = &mut self.nodes[n];
        let Some(file) = node.snapshot_file(meta).cloned() else {
            let id = node.id;
            let last = meta.last;
            fail!(
                "snapshot-file",
                "node {id} has no file of {last} to restore"
            );
        };
        let process = node.process.as_mut().unwrap();
        let applied = process.machine.applied_index;
        ensure!(
            meta.last.index > applied,
            "applied-never-back",
            "node {} goes from {applied} back to {}",
            node.id,
            meta.last
        );
        process.machine = file.machine;
        // The outcome of proposals that the snapshot covers is unknown, so their clients time out and retry.
        process
            .pending_writes
            .retain(|proposal| proposal.index > meta.last.index);
        Ok(())
    }
}
