//! The protocol state of a node and its entry point, [`Raft::step`].
//!
//! This module contains what all roles have in common. The submodules contain the roles and the tasks of the leader.

mod candidate;
mod follower;
mod invariants;
mod leader;
mod membership_change;
mod peer_progress;
mod promotion;
mod queries;
mod read_rounds;
mod reads;
mod receive;
mod replication;
mod snapshots;
mod transfer;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::log::{Configurations, Log, Writes};
use crate::rng::Rng;
use crate::{
    Commit, Config, ConfigError, DurableMessage, Effect, Entry, HardState, Input, LogId, LogIndex,
    NodeId, OpenMessage, Persist, Recovered, Rejection, RequestId, SnapshotMeta, SnapshotWrite,
    Violation, WithheldMessages, WriteId,
};
use leader::LeaderState;
use reads::FollowerReads;

pub use validate::{InvalidMessage, TERM_LEAP_MAX};

/// The protocol state of a node. See the [crate's documentation](crate).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Raft {
    config: Config,
    hard_state: HardState,
    role: RoleState,
    leader: Option<NodeId>,
    log: Log,
    configurations: Configurations,
    snapshot: Option<SnapshotMeta>,
    /// The snapshot transfers in progress, as a map from the receiver to the last index of the snapshot. Transfers
    /// continue even if the leader changes.
    snapshot_transfers: BTreeMap<NodeId, LogIndex>,
    /// A snapshot that has replaced the log, and the write that must be durable before the snapshot is restored.
    restoring: Option<(WriteId, SnapshotMeta)>,
    writes: Writes,
    commit: LogIndex,
    handed_out: LogIndex,
    /// The number of ticks since the node was created, excluding the time for which its process was paused.
    ticks: u64,
    /// The number of ticks since the node was created, including the time for which its process was paused.
    clock: u64,
    /// The tick at which this node last heard from a leader of any term. It is initialized to the time of startup,
    /// because the node may have heard from a leader just before it restarted.
    leader_heard_at: u64,
    /// Ticks since the election timer was reset.
    election_elapsed: u32,
    /// The current election timeout, in ticks.
    election_timeout: u32,
    /// Ticks until the next early pre-vote. Early pre-votes skip the election timeout after the leader has exited.
    early_pre_vote: Option<u32>,
    /// The voters to which leadership is never transferred automatically, regardless of their priority.
    unreliable: BTreeSet<NodeId>,
    rng: Rng,
    /// The id of the most recent request to read log entries from disk.
    last_read_request: RequestId,
    /// The reads that are waiting for a read index from the leader.
    follower_reads: FollowerReads,
    output: StepOutput,
    halted: bool,
}

/// The role of a node, with the state that only this role has.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum RoleState {
    Follower,
    PreCandidate {
        votes: BTreeMap<NodeId, bool>,
        /// Whether the leader has requested this election (thesis §3.10). If so, messages from that leader do not
        /// cancel the election.
        transfer: bool,
    },
    Candidate {
        votes: BTreeMap<NodeId, bool>,
        own_vote: WriteId,
    },
    Leader(LeaderState),
}

/// The effects, and the changes to persist, that the current step has collected so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct StepOutput {
    effects: Vec<Effect>,
    hard_state_changed: bool,
    snapshot: Option<Box<SnapshotWrite>>,
    truncate_from: Option<LogIndex>,
    /// The entries to append, as slices of consecutive entries.
    append: Vec<Arc<[Entry]>>,
    withheld_messages: Vec<(NodeId, DurableMessage)>,
}

impl Raft {
    /// Creates a node with the state that was found on its disk. It starts as a follower.
    ///
    /// # Errors
    /// [`ConfigError`] if a setting is out of range, or if the recovered log contradicts itself.
    pub fn new(config: Config, recovered: Recovered) -> Result<Self, ConfigError> {
        config.validate()?;
        recovered.validate().map_err(ConfigError::Recovered)?;

        let (at, base) = match &recovered.snapshot {
            Some(snapshot) => (snapshot.last.index, Arc::clone(&snapshot.configuration)),
            None => (LogIndex::ZERO, Arc::new(config.initial.clone())),
        };
        let applied = recovered.applied.max(at);
        let log = Log::new(
            recovered.log_start,
            recovered.last,
            recovered.terms,
            recovered.tail,
        );

        let mut raft = Self {
            rng: Rng::new(config.seed),
            follower_reads: FollowerReads::new(config.start),
            config,
            hard_state: recovered.hard_state,
            role: RoleState::Follower,
            leader: None,
            configurations: Configurations::new(at, base, recovered.configurations),
            snapshot: recovered.snapshot,
            snapshot_transfers: BTreeMap::new(),
            restoring: None,
            writes: Writes::new(log.last().index),
            log,
            commit: applied,
            handed_out: applied,
            ticks: 0,
            clock: 0,
            leader_heard_at: 0,
            election_elapsed: 0,
            election_timeout: 0,
            early_pre_vote: None,
            unreliable: BTreeSet::new(),
            last_read_request: RequestId(0),
            output: StepOutput::default(),
            halted: false,
        };

        raft.reset_election_timer();
        if raft.is_only_voter() && raft.log.last() != LogId::ZERO {
            let has_learners = !raft.configurations.latest().learners.is_empty();
            let factor = if has_learners { 2 } else { 1 };
            let more = raft.config.alone_ticks.saturating_mul(factor);
            raft.election_timeout = raft.election_timeout.saturating_add(more);
        }
        Ok(raft)
    }

    /// Processes an event, and returns the effects that the caller has to carry out, in this order.
    ///
    /// After an [`Effect::Halt`], all further inputs are ignored.
    pub fn step(&mut self, input: Input) -> Vec<Effect> {
        if self.halted {
            return Vec::new();
        }

        let before = (self.role(), self.term(), self.leader);
        let mut outcome = self.handle(input);
        if outcome.is_ok() {
            self.continue_change();
            self.send_commit();
            self.step_down_if_removed();

            let now = (self.role(), self.term(), self.leader);
            if before != now {
                self.fail_follower_reads();
            }

            self.combine_writes();
            self.return_committed();
            if before != now {
                let (role, term, leader) = now;
                let effect = Effect::RoleChanged { role, term, leader };
                self.output.effects.push(effect);
            }

            if cfg!(debug_assertions) {
                outcome = self.invariants();
            }
        }

        if let Err(violation) = outcome {
            self.halted = true;
            return vec![Effect::Halt(violation)];
        }
        std::mem::take(&mut self.output.effects)
    }

    fn handle(&mut self, input: Input) -> Result<(), Violation> {
        match input {
            Input::Tick => self.tick(),
            Input::Paused { ticks } => self.clock = self.clock.saturating_add(ticks),
            Input::Received(envelope) => return self.receive(envelope),
            Input::SnapshotReceived { from, message } => {
                return self.snapshot_received(from, &message);
            }
            Input::Propose(commands) => self.propose(commands),
            Input::ReadIndex(read) => self.request_read(read),
            Input::ChangeMembership(change) => self.change_membership(&change),
            Input::TransferLeadership { to } => self.transfer_leadership(to),
            Input::Persisted { through } => self.persisted(through),
            Input::EntriesRead { request, result } => return self.entries_read(request, result),
            Input::SnapshotTaken(snapshot) => self.snapshot_taken(snapshot),
            Input::SnapshotSent { to, arrived } => self.snapshot_sent(to, arrived),
            Input::PeerUnreachable(peer) => self.peer_unreachable(peer),
            Input::PeerGone(peer) => self.peer_gone(peer),
            Input::PeerForgot(peer) => self.peer_forgot(peer),
            Input::Campaign => self.campaign(),
        }
        Ok(())
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.clock = self.clock.saturating_add(1);

        if matches!(self.role, RoleState::Leader(_)) {
            self.tick_leader();
        } else {
            self.tick_follower_reads();
            self.tick_election();
        }
    }

    fn persisted(&mut self, through: WriteId) {
        if self.writes.finish(through, self.ticks) {
            self.own_vote_persisted(through);
            self.advance_commit();
        }
    }

    /// Returns whether a write is in progress and no write has finished for an election timeout. A node in this state
    /// can neither vote nor be the leader.
    fn disk_is_stuck(&self) -> bool {
        let timeout = u64::from(self.config.election_timeout_ticks_min);
        self.writes
            .stuck_since()
            .is_some_and(|since| self.ticks - since >= timeout)
    }

    fn send(&mut self, to: NodeId, message: OpenMessage) {
        self.output.effects.push(Effect::Send { to, message });
    }

    /// Sends `message` once all changes that the current call to `step` makes are durable.
    fn send_durable(&mut self, to: NodeId, message: DurableMessage) {
        self.output.withheld_messages.push((to, message));
    }

    fn reject(&mut self, rejection: Rejection) {
        self.output.effects.push(Effect::Rejected(rejection));
    }

    fn ignore(&mut self, from: NodeId, reason: InvalidMessage) {
        self.output.effects.push(Effect::Ignored { from, reason });
    }

    /// Reports that a different configuration is now in effect.
    fn configuration_changed(&mut self) {
        let configuration = Arc::clone(self.configurations.latest());
        let effect = Effect::ConfigurationChanged(configuration);
        self.output.effects.push(effect);
    }

    /// Combines all changes that the current call to `step` must store into one write, and puts that write before all
    /// other effects.
    fn combine_writes(&mut self) {
        let output = &mut self.output;
        let nothing = !output.hard_state_changed
            && output.snapshot.is_none()
            && output.truncate_from.is_none()
            && output.append.is_empty()
            && output.withheld_messages.is_empty();
        if nothing {
            return;
        }

        let append = match &mut output.append[..] {
            [one] => Arc::clone(one),
            runs => runs.iter().flat_map(|run| run.iter().cloned()).collect(),
        };
        output.append.clear();

        let hard_state = output.hard_state_changed.then_some(self.hard_state);
        output.hard_state_changed = false;

        let persist = Persist {
            write: self.writes.begin(self.log.last().index, self.ticks),
            hard_state,
            snapshot: output.snapshot.take(),
            truncate_from: output.truncate_from.take(),
            append,
            then: WithheldMessages::new(std::mem::take(&mut output.withheld_messages)),
        };
        output.effects.insert(0, Effect::Persist(persist));
    }

    /// Passes the entries that are committed and durable on this node to the caller, as an effect.
    fn return_committed(&mut self) {
        if let Some((write, _)) = &self.restoring
            && !self.writes.is_finished(*write)
        {
            return;
        }
        if let Some((_, snapshot)) = self.restoring.take() {
            self.handed_out = snapshot.last.index;
            self.output.effects.push(Effect::Restore(snapshot));
        }

        let through = self.commit.min(self.writes.durable());
        if through <= self.handed_out {
            return;
        }

        let from = self.handed_out.next().max(self.log.tail_first());
        let entries = self.log.slice(from, through, usize::MAX, usize::MAX);
        self.handed_out = through;
        self.log.shrink(self.config.tail_bytes_max, through);
        self.output
            .effects
            .push(Effect::Commit(Commit { through, entries }));
    }
}
