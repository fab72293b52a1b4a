//! Computes one step of a node: passes an input to the core and carries out the effects.

use raft_core::{
    DurableMessage, Effect, Entry, EntryKind, Envelope, Input, LogIndex, Message, NodeId,
    OpenMessage, PreVoteResponse, Role, SnapshotMeta, StepDownReason, Term,
};

use crate::invariant::{Event, Invariant, Violation, ensure};
use crate::node::{Node, NodeInput, NodeOptions, Outcome};
use crate::packet::{Packet, PacketBody};

/// Runs one step on a copy of a node and collects the outcome.
pub(crate) struct StepRunner<'a> {
    pub(crate) node: Node,
    pub(crate) options: &'a NodeOptions,
    pub(crate) pre_votes_to_grant: Vec<(NodeId, Term)>,
    pub(crate) out: Outcome,
}

impl StepRunner<'_> {
    pub(crate) fn handle_input(&mut self, node_input: &NodeInput) -> Result<(), Violation> {
        match node_input {
            NodeInput::Receive(packet) => self.receive(packet),
            NodeInput::CoreInput(input) => self.step_core(input.clone()),
            NodeInput::Sync(count) => self.sync(*count),
            NodeInput::Crash(keep) => self.crash(*keep),
            NodeInput::CompleteLogRead => {
                let (request, from, through, bytes_max) = self.node.pending_log_reads.remove(0);
                let result = self.node.disk.log.read(from, through, bytes_max);
                let event = if result.is_ok() {
                    Event::ReadFromDisk
                } else {
                    Event::ReadCompacted
                };
                self.out.events.add(event);
                self.step_core(Input::EntriesRead { request, result })
            }
            NodeInput::TakeSnapshot => {
                let taken = self.node.raft.snapshot_at(self.node.applied_index);
                let Some(meta) = taken else { return Ok(()) };
                self.out.snapshots.push(meta.clone());
                self.step_core(Input::SnapshotTaken(meta))
            }
        }
    }

    fn receive(&mut self, packet: &Packet) -> Result<(), Violation> {
        match packet.body() {
            PacketBody::Message(envelope) => {
                self.expire_leader_contact(envelope)?;
                let hears = self.node.raft.leader().is_some();
                self.step_core(Input::Received(envelope.clone()))?;

                if let Message::Durable(DurableMessage::RequestVote(m)) = &envelope.message {
                    let term = self.node.raft.term();
                    let gave = self.node.raft.status().voted_for == Some(envelope.from);
                    let gave = gave && term == m.term;
                    self.out
                        .events
                        .add_if(gave && m.transfer && hears, Event::TransferVote);
                    let own = &self.node.raft.status().configuration;
                    self.out
                        .events
                        .add_if(gave && !own.votes(self.node.id()), Event::VoteAsLearner);
                }
                Ok(())
            }
            PacketBody::Snapshot { from, message, .. } => {
                let from = *from;
                let message = message.clone();
                self.step_core(Input::SnapshotReceived { from, message })
            }
            PacketBody::SnapshotResult { peer, arrived, .. } => {
                self.step_core(Input::SnapshotSent {
                    to: *peer,
                    arrived: *arrived,
                })
            }
        }
    }

    /// Advances a follower's clock by one election timeout before a vote request is delivered. A follower refuses votes
    /// until its leader has been silent for that long, and the model has no clock. This simplification omits only
    /// refused votes, which have the same effect as lost messages.
    fn expire_leader_contact(&mut self, envelope: &Envelope) -> Result<(), Violation> {
        let asks = match &envelope.message {
            Message::Durable(DurableMessage::RequestVote(m)) => !m.transfer,
            Message::Open(OpenMessage::PreVote(_)) => true,
            _ => false,
        };
        let raft = &self.node.raft;
        let newer = envelope.message.term() > raft.term();
        if asks && newer && raft.leader().is_some() && raft.role() != Role::Leader {
            for _ in 0..self.node.config.election_timeout_ticks_min {
                self.step_core(Input::Tick)?;
            }
        }
        Ok(())
    }

    fn crash(&mut self, keep: usize) -> Result<(), Violation> {
        let events = &mut self.out.events;
        let pending = &self.node.disk.pending_writes;
        for (at, persist) in pending.iter().enumerate() {
            let kept = at < keep;
            events.add_if(kept, Event::KeptWrite);
            events.add_if(!kept && persist.hard_state.is_some(), Event::LostVote);
            events.add_if(!kept && !persist.append.is_empty(), Event::LostEntries);
            let installs = persist
                .snapshot
                .as_ref()
                .is_some_and(|write| write.snapshot.last.index > self.node.applied_index);
            events.add_if(installs && kept, Event::InstallKept);
            events.add_if(installs && !kept, Event::InstallLost);
        }
        let mut disk = self.node.disk.clone();
        let mut config = self.node.config.clone();
        disk.crash(keep);
        config.start += 1;
        self.node = Node::start(config, disk)?;
        Ok(())
    }

    /// Passes `input` to the core and carries out the effects.
    fn step_core(&mut self, input: Input) -> Result<(), Violation> {
        let own = self.node.id();
        for effect in self.node.raft.step(input) {
            match effect {
                Effect::Persist(persist) => {
                    for (to, message) in self.node.disk.write(persist) {
                        self.out.packets.push(Packet::message(own, to, message));
                    }
                }
                Effect::Send {
                    to,
                    message: OpenMessage::PreVote(m),
                } if self.options.grants_all_pre_votes => {
                    self.pre_votes_to_grant.push((to, m.term));
                }
                Effect::Send { to, message } => {
                    let hands_over = matches!(message, OpenMessage::TimeoutNow(_));
                    self.out.events.add_if(hands_over, Event::TimeoutNow);
                    self.out.packets.push(Packet::message(own, to, message));
                }
                Effect::SendSnapshot { to, message } => {
                    self.out.events.add(Event::SnapshotSent);
                    self.out.packets.push(Packet::new(PacketBody::Snapshot {
                        from: own,
                        to,
                        message,
                    }));
                }
                Effect::Commit(commit) => self.apply_committed(commit.through, &commit.entries)?,
                Effect::Restore(meta) => self.restore_snapshot(meta)?,
                Effect::Read {
                    request,
                    from,
                    through,
                    bytes_max,
                } => {
                    self.node
                        .pending_log_reads
                        .push((request, from, through, bytes_max));
                }
                Effect::ReadReady(ready) => {
                    let reads = ready.reads.into_iter().map(|read| (read, ready.index));
                    self.out.answered_reads.extend(reads);
                }
                Effect::ReadFailed { reads, .. } => self.out.failed_reads.extend(reads),
                Effect::SteppedDown(why) => {
                    self.out.events.add(Event::SteppedDown);
                    self.out
                        .events
                        .add_if(why == StepDownReason::Removed, Event::LeaderRemoved);
                }
                Effect::Halt(violation) => return Err(Invariant::NoHalt.to_violation(violation)),
                Effect::Appended { .. }
                | Effect::Rejected(_)
                | Effect::ConfigurationChanged(_)
                | Effect::TransferEnded { .. }
                | Effect::RoleChanged { .. }
                | Effect::Ignored { .. } => {}
            }
        }

        let result = self.node.raft.invariants();
        result.map_err(|violation| Invariant::Invariants.to_violation(violation))
    }

    fn apply_committed(&mut self, through: LogIndex, handed: &[Entry]) -> Result<(), Violation> {
        while self.node.applied_index < through {
            let next = self.node.applied_index.next();
            let durable = self.node.disk.log.get(next);
            let id = self.node.id();
            let Some(entry) = durable else {
                let detail = format!("node {id} applies {next}, which is not on its disk");
                return Err(Invariant::DurableBeforeApplied.to_violation(detail));
            };
            let given = handed.iter().find(|given| given.id.index == next);
            ensure(
                given.is_none_or(|given| given == entry),
                Invariant::DurableBeforeApplied,
                || format!("node {id} receives {given:?}, but its disk holds {entry:?}"),
            )?;
            self.out.applied_entries.push(entry.clone());
            self.node.applied_index = next;
        }
        Ok(())
    }

    fn restore_snapshot(&mut self, meta: SnapshotMeta) -> Result<(), Violation> {
        let id = self.node.id();
        let applied = self.node.applied_index;
        let last = meta.last.index;
        ensure(last > applied, Invariant::DurableBeforeApplied, || {
            format!("node {id} has applied {applied} and is restored to {last}")
        })?;
        let durable = self.node.disk.snapshot_last_id();
        ensure(
            durable == meta.last,
            Invariant::DurableBeforeApplied,
            || format!("node {id} is restored to {last}, but its disk points to {durable}"),
        )?;
        self.node.applied_index = last;
        self.out.events.add(Event::SnapshotInstalled);
        self.out.snapshots.push(meta);
        Ok(())
    }

    fn sync(&mut self, count: usize) -> Result<(), Violation> {
        self.out.events.add_if(count > 1, Event::Batched);
        let before = self.node.disk.log.clone();
        let Some((through, released)) = self.node.disk.sync(count) else {
            return Ok(());
        };
        let after = &self.node.disk.log;
        let cut = before.entries.iter().any(|entry| !after.covers(entry));
        self.out.events.add_if(cut, Event::DurableOverwritten);
        let own = self.node.id();
        for (to, message) in released {
            self.out.packets.push(Packet::message(own, to, message));
        }
        self.step_core(Input::Persisted { through })
    }

    /// Grants pre-votes and syncs writes within this step, if the scenario does not explore them as separate actions.
    pub(crate) fn run_automatic_actions(&mut self) -> Result<(), Violation> {
        loop {
            if self.node.raft.role() != Role::PreCandidate {
                self.pre_votes_to_grant.clear();
            }
            if let Some((from, term)) = self.pre_votes_to_grant.pop() {
                let granted = PreVoteResponse {
                    term,
                    granted: true,
                };
                let message = OpenMessage::PreVoteResponse(granted).into();
                let to = self.node.id();
                self.step_core(Input::Received(Envelope { from, to, message }))?;
            } else if self.options.syncs_immediately && !self.node.disk.pending_writes.is_empty() {
                self.sync(self.node.disk.pending_writes.len())?;
            } else {
                return Ok(());
            }
        }
    }

    /// Records the events that follow from comparing the node before and after the step.
    pub(crate) fn record_events(&mut self, before: &Node) {
        let was = &before.view;
        let is = &self.node.view;
        let events = &mut self.out.events;
        let crashed = before.config.start != self.node.config.start;
        if crashed {
            return;
        }

        events.add_if(
            was.role != Role::Leader && is.role == Role::Leader,
            Event::Elected,
        );

        let overwritten = was.log.entries.iter().any(|entry| !is.log.covers(entry));
        events.add_if(overwritten, Event::Overwritten);
        let start = is.log.start.index > was.log.start.index;
        let installed = is.log.last().index > was.log.last().index || overwritten;
        events.add_if(start && !installed, Event::Compacted);
        events.add_if(start && overwritten, Event::SnapshotReplaced);

        let undone = was
            .log
            .entries
            .iter()
            .any(|entry| entry.kind == EntryKind::Configuration && !is.log.covers(entry));
        events.add_if(undone, Event::ChangeRolledBack);

        let after_snapshot = before.disk.snapshot_last_id().index == was.log.last().index
            && was.log.start.index > LogIndex::ZERO
            && is.role != Role::Leader
            && is.log.last().index > was.log.last().index;
        events.add_if(after_snapshot, Event::AppendedAfterSnapshot);
    }
}
