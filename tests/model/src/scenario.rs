//! A scenario: the initial state of a model, the possible actions, and how often each may occur.
//!
//! A model covers one area of the protocol, such as elections. It has one or more scenarios, and each is searched
//! exhaustively on its own. A scenario tries the relevant actions in every order. Other actions happen either
//! immediately or never.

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

/// Selects which messages a scenario drops from the network once their receiver has durably entered a later term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleMessagePolicy {
    /// Drops no messages, so the scenario also checks that the core ignores stale messages.
    KeepAll,
    /// Drops stale responses, which have an effect only in their own term.
    DropResponses,
    /// Drops stale requests and responses. The sender of a request then does not learn the new term from a rejection.
    DropAll,
}

/// The initial state of a model, the possible actions, and how often each action may occur.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The name of the model that the scenario belongs to.
    pub model_name: &'static str,
    /// The name of the scenario in reports and for `--scene`.
    pub name: &'static str,
    /// Whether the scenario uses the reduced search bounds that `--quick` selects.
    pub is_quick_run: bool,
    /// The number of nodes. Their ids start at 1.
    pub node_count: u64,
    /// The initial voters. The other nodes start without a configuration and wait for a leader.
    pub voters: &'static [u64],
    /// The nodes whose election timers may expire.
    pub candidates: &'static [u64],
    /// The nodes that may crash.
    pub crashing_nodes: &'static [u64],
    /// The nodes that may take snapshots.
    pub snapshot_nodes: &'static [u64],
    /// The nodes on which clients may read.
    pub reading_nodes: &'static [u64],
    /// A node in this term or a later one starts no election.
    pub max_term: u64,
    /// How often each kind of action may happen.
    pub budget: Budget,
    /// The simplifications and injected bugs that apply to all nodes.
    pub options: NodeOptions,
    /// Whether the first of several pending writes may become durable alone.
    pub allows_partial_sync: bool,
    /// Whether a crash may keep writes that were pending.
    pub crash_keeps_writes: bool,
    /// Which messages of older terms are dropped.
    pub stale_message_policy: StaleMessagePolicy,
    /// Selects the packets that are always lost.
    pub drop_filter: DropFilter,
    /// The maximum size in bytes of the entries that a leader keeps in memory for its followers.
    pub max_cached_entry_bytes: usize,
    /// The maximum number of entries in one AppendEntries.
    pub max_entries_per_append: usize,
    /// The membership changes that a leader may be asked to make.
    pub membership_changes: Vec<Change>,
    /// The setup actions that produce the initial state. Each action runs to completion, and its filter selects the
    /// packets that are lost meanwhile.
    pub setup_actions: Vec<(Action, DropFilter)>,
    /// The events that must each occur in at least one state.
    pub expected_events: Vec<Event>,
}

impl Scenario {
    /// Creates a scenario with three voters, in which the budget for every kind of action is zero.
    #[must_use]
    pub fn new(model_name: &'static str, name: &'static str) -> Self {
        Self {
            model_name,
            name,
            is_quick_run: false,
            node_count: 3,
            voters: &[1, 2, 3],
            candidates: &[1, 2, 3],
            crashing_nodes: &[1, 2, 3],
            snapshot_nodes: &[1, 2, 3],
            reading_nodes: &[1, 2, 3],
            max_term: 9,
            budget: Budget::default(),
            options: NodeOptions {
                grants_all_pre_votes: true,
                ..NodeOptions::default()
            },
            allows_partial_sync: false,
            crash_keeps_writes: false,
            stale_message_policy: StaleMessagePolicy::DropResponses,
            drop_filter: drop_filter::drop_nothing,
            max_cached_entry_bytes: 1 << 20,
            max_entries_per_append: 512,
            membership_changes: Vec::new(),
            setup_actions: Vec::new(),
            expected_events: Vec::new(),
        }
    }

    /// Returns the cluster configuration that applies before the first log entry.
    #[must_use]
    pub fn initial_configuration(&self) -> Configuration {
        Configuration::of(self.voters.iter().copied().map(NodeId))
    }

    /// Creates the nodes, with empty disks.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Result<Node, Violation>> {
        (1..=self.node_count).map(|id| {
            let mut config = Config::new(NodeId(id), []);
            if self.voters.contains(&id) {
                config.initial = self.initial_configuration();
            }
            config.heartbeat_ticks = 1;
            // The range of election timeouts is so wide that the timer practically never expires by itself.
            config.election_timeout_ticks_min = 10;
            config.election_timeout_ticks_max = u32::MAX;
            config.compaction_margin_entries = 0;
            config.compaction_hold_entries_max = 0;
            config.tail_bytes_max = self.max_cached_entry_bytes;
            config.append_entries_max = self.max_entries_per_append;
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
            .find(|node| !node.disk.pending_writes.is_empty())
            .map(|node| Action::Sync(node.id(), node.disk.pending_writes.len()));
        let read = state
            .nodes
            .iter()
            .find(|node| !node.pending_log_reads.is_empty())
            .map(|node| Action::CompleteLogRead(node.id()));
        let deliver = || state.network.iter().next().cloned().map(Action::Deliver);
        sync.or(read).or_else(deliver)
    }

    /// Appends all actions that are possible in `state`.
    pub(crate) fn add_possible_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for packet in state.network.iter() {
            actions.push(Action::Deliver(packet.clone()));
            let file = matches!(packet.body(), PacketBody::Snapshot { .. });
            let message = matches!(packet.body(), PacketBody::Message(_));
            if state.budget.duplicates_left > 0 && message {
                actions.push(Action::Duplicate(packet.clone()));
            }
            if state.budget.snapshot_losses_left > 0 && file {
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
        let id = node.id();
        let pending = node.disk.pending_writes.len();
        let left = &state.budget;
        if pending > 0 {
            actions.push(Action::Sync(id, pending));
        }
        if pending > 1 && self.allows_partial_sync {
            actions.push(Action::Sync(id, 1));
        }
        if left.crashes_left > 0 && self.crashing_nodes.contains(&id.0) {
            let kept = if self.crash_keeps_writes { pending } else { 0 };
            actions.extend((0..=kept).map(|keep| Action::Crash(id, keep)));
        }
        if !node.pending_log_reads.is_empty() {
            actions.push(Action::CompleteLogRead(id));
        }
        let newer = node.applied_index > node.disk.snapshot_last_id().index;
        if left.snapshots_left > 0 && newer && self.snapshot_nodes.contains(&id.0) {
            actions.push(Action::TakeSnapshot(id));
        }
    }

    fn add_timer_actions(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
        let id = node.id();
        let left = &state.budget;
        let leads = node.view.role == Role::Leader;
        let elects = node.view.term < Term(self.max_term) && self.candidates.contains(&id.0);
        if left.campaigns_left > 0 && elects && !leads {
            actions.push(Action::Campaign(id));
        }
        if left.heartbeats_left > 0 && leads {
            actions.push(Action::Tick(id));
        }
    }

    fn add_request_actions(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
        let id = node.id();
        let left = &state.budget;
        let leads = node.view.role == Role::Leader;
        if left.reads_left > 0 && self.reading_nodes.contains(&id.0) {
            actions.push(Action::Read(id));
        }

        if !leads {
            return;
        }
        if left.proposals_left > 0 {
            actions.push(Action::Propose(id));
        }
        if left.member_changes_left > 0 {
            actions
                .extend((0..self.membership_changes.len()).map(|which| Action::Change(id, which)));
        }
        if left.leader_transfers_left > 0 && node.view.term < Term(self.max_term) {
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
