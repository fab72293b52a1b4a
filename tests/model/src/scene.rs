//! A scene: the initial state of a model, the possible actions, and how often each may occur.
//!
//! A model of one part of the protocol has one or more scenes, each searched exhaustively on its own. A scene tries the
//! relevant actions in every order. Other actions happen either immediately or never.

use raft_core::membership::{Change, Configuration};
use raft_core::{Config, NodeId, Role, Term};

use crate::action::Action;
use crate::bounds::Budget;
use crate::cluster::State;
use crate::disk::Disk;
use crate::law::{Broken, Event};
use crate::node::{Habits, Node};
use crate::packet::Body;
use crate::silence::{self, Silence};

/// Which messages a scene drops from the network once their receiver has durably entered a later term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forgets {
    /// None, so the scene also checks that the core ignores stale messages.
    Nothing,
    /// Responses, which have an effect only in their own term.
    StaleAnswers,
    /// Requests too. Their senders then do not learn the new term from a rejection.
    AllStale,
}

/// See the [module](self).
#[derive(Clone, Debug)]
pub struct Scene {
    /// The name of the model that the scene belongs to.
    pub model: &'static str,
    /// The name of the scene in reports and for `--scene`.
    pub name: &'static str,
    /// Whether the scene has the small bounds of `--quick`.
    pub quick: bool,
    /// The number of nodes. Their ids start at 1.
    pub nodes: u64,
    /// The initial voters. The other nodes start without a configuration and wait for a leader.
    pub voters: &'static [u64],
    /// The nodes whose election timers may expire.
    pub candidates: &'static [u64],
    /// The nodes that may crash.
    pub mortals: &'static [u64],
    /// The nodes that may take snapshots.
    pub savers: &'static [u64],
    /// The nodes on which clients may read.
    pub readers: &'static [u64],
    /// A node in this term or a later one starts no election.
    pub term_max: u64,
    /// How often each kind of action may happen.
    pub budget: Budget,
    /// Shortcuts and injected bugs that apply to all nodes.
    pub habits: Habits,
    /// Whether the first of several pending writes may become durable alone.
    pub syncs_first_alone: bool,
    /// Whether a crash may keep writes that were pending.
    pub crash_keeps: bool,
    /// Which messages of older terms are dropped.
    pub forgets: Forgets,
    /// Selects the packets that are always lost.
    pub silence: Silence,
    /// Bytes of entries that a leader keeps in memory for its followers.
    pub tail_bytes_max: usize,
    /// The maximum number of entries in one AppendEntries.
    pub append_entries_max: usize,
    /// The membership changes that a leader may be asked to make.
    pub changes: Vec<Change>,
    /// The actions that produce the initial state. Each runs to completion, without the packets that its filter drops.
    pub prologue: Vec<(Action, Silence)>,
    /// The events that must each occur in at least one state.
    pub promises: Vec<Event>,
}

impl Scene {
    /// Creates a scene with three voters and an empty budget.
    #[must_use]
    pub fn new(model: &'static str, name: &'static str) -> Self {
        Self {
            model,
            name,
            quick: false,
            nodes: 3,
            voters: &[1, 2, 3],
            candidates: &[1, 2, 3],
            mortals: &[1, 2, 3],
            savers: &[1, 2, 3],
            readers: &[1, 2, 3],
            term_max: 9,
            budget: Budget::default(),
            habits: Habits {
                pre_votes_granted: true,
                ..Habits::default()
            },
            syncs_first_alone: false,
            crash_keeps: false,
            forgets: Forgets::StaleAnswers,
            silence: silence::nothing,
            tail_bytes_max: 1 << 20,
            append_entries_max: 512,
            changes: Vec::new(),
            prologue: Vec::new(),
            promises: Vec::new(),
        }
    }

    /// The configuration before the first entry.
    #[must_use]
    pub fn initial(&self) -> Configuration {
        Configuration::of(self.voters.iter().copied().map(NodeId))
    }

    /// Creates the nodes, with empty disks.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Result<Node, Broken>> {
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
                hasty: self.habits.hasty_disks,
                ..Disk::default()
            };
            Node::start(config, disk)
        })
    }

    /// Returns the next action that completes a step of the prologue: syncs first, then log reads, then messages.
    pub(crate) fn settles(&self, state: &State) -> Option<Action> {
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
            let file = matches!(packet.body(), Body::Snapshot { .. });
            let message = matches!(packet.body(), Body::Message(_));
            if state.budget.duplicates > 0 && message {
                actions.push(Action::Duplicate(packet.clone()));
            }
            if state.budget.lost_snapshots > 0 && file {
                actions.push(Action::LoseSnapshot(packet.clone()));
            }
        }
        for node in &state.nodes {
            self.storage(state, node, actions);
            self.timers(state, node, actions);
            self.operators(state, node, actions);
        }
    }

    fn storage(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
        let (id, pending, left) = (node.id(), node.disk.pending.len(), &state.budget);
        if pending > 0 {
            actions.push(Action::Sync(id, pending));
        }
        if pending > 1 && self.syncs_first_alone {
            actions.push(Action::Sync(id, 1));
        }
        if left.crashes > 0 && self.mortals.contains(&id.0) {
            let kept = if self.crash_keeps { pending } else { 0 };
            actions.extend((0..=kept).map(|keep| Action::Crash(id, keep)));
        }
        if !node.reads.is_empty() {
            actions.push(Action::AnswerRead(id));
        }
        let newer = node.applied > node.disk.snapshot_last().index;
        if left.snapshots > 0 && newer && self.savers.contains(&id.0) {
            actions.push(Action::TakeSnapshot(id));
        }
    }

    fn timers(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
        let (id, left, leads) = (node.id(), &state.budget, node.view.role == Role::Leader);
        let elects = node.view.term < Term(self.term_max) && self.candidates.contains(&id.0);
        if left.campaigns > 0 && elects && !leads {
            actions.push(Action::Campaign(id));
        }
        if left.heartbeats > 0 && leads {
            actions.push(Action::Tick(id));
        }
    }

    fn operators(&self, state: &State, node: &Node, actions: &mut Vec<Action>) {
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
        if left.transfers > 0 && node.view.term < Term(self.term_max) {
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
