//! A scenario: the initial state of a model, the possible actions, and how often each may occur.
//!
//! A model of one part of the protocol has one or more scenarios, and each is searched exhaustively on its own. A
//! scenario tries the relevant actions in every order. Other actions happen either immediately or never.

use raft_core::membership::{Change, Configuration};
use raft_core::{Config, NodeId, Role, Term};

use crate::action::Action;
use crate::bounds::Budget;
use crate::cluster::State;
use crate::disk::Disk;
use crate::drop_filter::{self, DropFilter};
use crate::invariant::{Event, Violation};
use crate::node::{Node, NodeOptions};
use crate::packet::PacketBody;

/// Which messages a scenario drops from the network once their receiver has durably entered a later term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropStale {
    /// Drops no messages, so the scenario also checks that the core ignores stale messages.
    Nothing,
    /// Drops stale responses, which have an effect only in their own term.
    Responses,
    /// Drops stale requests and responses. The sender of a request then does not learn the new term from a rejection.
    All,
}

/// The initial state of a model, the possible actions, and how often each action may occur.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The name of the model that the scenario belongs to.
    pub model: &'static str,
    /// The name of the scenario in reports and for `--scene`.
    pub name: &'static str,
    /// Whether the scenario has the small bounds of `--quick`.
    pub quick: bool,
    /// The number of nodes. Their ids start at 1.
    pub nodes: u64,
    /// The initial voters. The other nodes start without a configuration and wait for a leader.
    pub voters: &'static [u64],
    /// The nodes whose election timers may expire.
    pub candidates: &'static [u64],
    /// The nodes that may crash.
    pub crashing_nodes: &'static [u64],
    /// The nodes that may take snapshots.
    pub snapshot_nodes: &'static [u64],
    /// The nodes on which clients may read.
    pub readers: &'static [u64],
    /// A node in this term or a later one starts no election.
    pub max_term: u64,
    /// How often each kind of action may happen.
    pub budget: Budget,
    /// Shortcuts and injected bugs that apply to all nodes.
    pub options: NodeOptions,
    /// Whether the first of several pending writes may become durable alone.
    pub allows_partial_sync: bool,
    /// Whether a crash may keep writes that were pending.
    pub crash_keeps_writes: bool,
    /// Which messages of older terms are dropped.
    pub drop_stale: DropStale,
    /// Selects the packets that are always lost.
    pub drop_filter: DropFilter,
    /// The maximum size in bytes of the entries that a leader keeps in memory for its followers.
    pub tail_bytes_max: usize,
    /// The maximum number of entries in one AppendEntries.
    pub append_entries_max: usize,
    /// The membership changes that a leader may be asked to make.
    pub changes: Vec<Change>,
    /// The setup actions that produce the initial state. Each action runs to completion, and its filter selects the
    /// packets that are lost meanwhile.
    pub prologue: Vec<(Action, DropFilter)>,
    /// The events that must each occur in at least one state.
    pub expected_events: Vec<Event>,
}

impl Scenario {
    /// Creates a scenario with three voters and an empty budget.
    #[must_use]
    pub fn new(model: &'static str, name: &'static str) -> Self {
        Self {
            model,
            name,
            quick: false,
            nodes: 3,
            voters: &[1, 2, 3],
            candidates: &[1, 2, 3],
            crashing_nodes: &[1, 2, 3],
            snapshot_nodes: &[1, 2, 3],
            readers: &[1, 2, 3],
            max_term: 9,
            budget: Budget::default(),
            options: NodeOptions {
                pre_votes_granted: true,
                ..NodeOptions::default()
            },
            allows_partial_sync: false,
            crash_keeps_writes: false,
            drop_stale: DropStale::Responses,
            drop_filter: drop_filter::nothing,
            tail_bytes_max: 1 << 20,
            append_entries_max: 512,
            changes: Vec::new(),
            prologue: Vec::new(),
            expected_events: Vec::new(),
        }
    }

    /// The configuration before the first entry.
    #[must_use]
    pub fn initial(&self) -> Configuration {
        Configuration::of(self.voters.iter().copied().map(NodeId))
    }

    /// Creates the nodes, with empty disks.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Result<Node, Violation>> {
        (1..=self.nodes).map(|id| {
            let mut config = Config::new(NodeId(id), []);
            if self.voters.contains(&id) {
                config.initial = self.initial();
            }
            config.heartbeat_ticks = 1;
            // With this range, a random election timeout practically never expires by itself.
            config.election_timeout_ticks_min = 10;
            config.election_timeout_ticks_max = u32::MAX;
            config.compaction_margin_entries = 0;
            config.compaction_hold_entries_max = 0;
            config.tail_bytes_max = self.tail_bytes_max;
            config.append_entries_max = self.append_entries_max;
            let disk = Disk {
                sends_before_sync: self.options.disks_send_before_sync,
                ..Disk::default()
            };
            Node::start(config, disk)
        })
    }

    /// Returns the next action needed to complete a setup action: syncs first, then log reads, then messages.
    pub(crate) fn next_pending_action(&self, state: &State) -> Option<Action> {
        let sync = state
            .nodes
            .iter()
            .find(|node| !node.disk.pending.is_empty());
        let sync = sync.map(|node| Action::Sync(node.id(), node.disk.pending.len()));
        let read = state.nodes.iter().find(|node| !node.reads.is_empty());
        let read = read.map(|node| Action::AnswerRead(node.id()));
        let deliver = || state.network.iter().next().cloned().map(Action::Deliver);
        sync.or(read).or_else(deliver)
    }

    /// Appends all actions that are possible in `state`.
    pub(crate) fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for packet in state.network.iter() {
            actions.push(Action::Deliver(packet.clone()));
            let file = matches!(packet.body(), PacketBody::Snapshot { .. });
            let message = matches!(packet.body(), PacketBody::Message(_));
            if state.budget.duplicates > 0 && message {
                actions.push(Action::Duplicate(packet.clone()));
            }
            if state.budget.lost_snapshots > 0 && file {
                actions.push(Action::LoseSnapshot(packet.clone()));
            }
        }
        for node in &state.nodes {
            self.add_storage_actions(state, node, actions);
            self.add_timer_actions(state, node, actions);
            self.add_request_actions(state, node, actions);
        }
    }

    fn add_storage_actions(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
        let (id, pending, left) = (node.id(), node.disk.pending.len(), &state.budget);
        if pending > 0 {
            actions.push(Action::Sync(id, pending));
        }
        if pending > 1 && self.allows_partial_sync {
            actions.push(Action::Sync(id, 1));
        }
        if left.crashes > 0 && self.crashing_nodes.contains(&id.0) {
            let kept = if self.crash_keeps_writes { pending } else { 0 };
            actions.extend((0..=kept).map(|keep| Action::Crash(id, keep)));
        }
        if !node.reads.is_empty() {
            actions.push(Action::AnswerRead(id));
        }
        let newer = node.applied > node.disk.snapshot_last().index;
        if left.snapshots > 0 && newer && self.snapshot_nodes.contains(&id.0) {
            actions.push(Action::TakeSnapshot(id));
        }
    }

    fn add_timer_actions(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
        let (id, left, leads) = (node.id(), &state.budget, node.view.role == Role::Leader);
        let elects = node.view.term < Term(self.max_term) && self.candidates.contains(&id.0);
        if left.campaigns > 0 && elects && !leads {
            actions.push(Action::Campaign(id));
        }
        if left.heartbeats > 0 && leads {
            actions.push(Action::Tick(id));
        }
    }

    fn add_request_actions(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
        let (id, left, leads) = (node.id(), &state.budget, node.view.role == Role::Leader);
        if left.reads > 0 && self.readers.contains(&id.0) {
            actions.push(Action::Read(id));
        }
        if !leads {
            return;
        }
        if left.proposals > 0 {
            actions.push(Action::Propose(id));
        }
        if left.changes > 0 {
            actions.extend((0..self.changes.len()).map(|which| Action::Change(id, which)));
        }
        if left.transfers > 0 && node.view.term < Term(self.max_term) {
            let others = node
                .view
                .configuration
                .voters
                .iter()
                .filter(|to| **to != id);
            actions.extend(others.map(|to| Action::Transfer(id, *to)));
        }
    }
}
