//! The cluster as a model: its states, the actions possible in each, and the resulting states.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_core::{Input, NodeId, ReadId, Role};
use stateright::{Model, Property};

use crate::action::Action;
use crate::bounds::Budget;
use crate::cache::StepCache;
use crate::history::History;
use crate::invariant::{Event, Events, Invariant, Violation};
use crate::node::{Node, NodeInput};
use crate::packet::{Network, Packet, PacketBody};
use crate::scenario::Scenario;

/// The model that the checker explores: a scenario and a cache of node steps.
#[derive(Debug)]
pub struct Cluster {
    /// The bounds and the setup actions of the model.
    pub scenario: Scenario,
    cache: Mutex<StepCache>,
    initial_state: State,
}

/// The state of the whole cluster.
#[derive(Clone)]
pub struct State {
    /// The nodes, in the order of their ids.
    pub nodes: Vec<Arc<Node>>,
    /// The packets in flight.
    pub network: Network,
    /// The elections, votes, commits and reads so far.
    pub history: Arc<History>,
    /// The number of actions of each kind that may still happen.
    pub budget: Budget,
    /// The events that the last action caused. This field is ignored when states are compared or hashed.
    events: Events,
    violation: Option<Arc<Violation>>,
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.nodes == other.nodes
            && self.network == other.network
            && self.history == other.history
            && self.budget == other.budget
            && self.violation == other.violation
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.nodes.hash(state);
        self.network.hash(state);
        self.history.hash(state);
        self.budget.hash(state);
        self.violation.hash(state);
    }
}

impl State {
    /// Returns the violation, if this state violates an invariant.
    #[must_use]
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_deref()
    }

    /// Returns the events that the last action caused.
    #[must_use]
    pub fn events(&self) -> Events {
        self.events
    }
}

impl Cluster {
    /// Creates the model of `scenario` and runs its setup actions.
    ///
    /// # Errors
    /// Fails if the setup actions violate an invariant.
    pub fn new(scenario: Scenario) -> Result<Self, Violation> {
        let nodes: Result<Vec<_>, _> = scenario.nodes().map(|node| node.map(Arc::new)).collect();
        let initial_state = State {
            nodes: nodes?,
            network: Network::default(),
            history: Arc::new(History::new(scenario.initial_configuration())),
            budget: scenario.budget,
            events: Events::default(),
            violation: None,
        };
        let mut cluster = Self {
            scenario,
            cache: Mutex::default(),
            initial_state,
        };
        cluster.run_setup_actions()?;
        Ok(cluster)
    }

    /// Returns the numbers of distinct node states and of distinct node steps so far.
    #[must_use]
    pub fn cache_sizes(&self) -> (usize, usize) {
        self.cache().node_and_step_counts()
    }

    fn cache(&self) -> MutexGuard<'_, StepCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the setup actions in order. After each action, all pending syncs, reads and deliveries complete.
    fn run_setup_actions(&mut self) -> Result<(), Violation> {
        let drop_filter = self.scenario.drop_filter;
        for (action, setup_filter) in self.scenario.setup_actions.clone() {
            self.scenario.drop_filter = setup_filter;
            self.run_to_completion(Some(action))?;
        }
        self.scenario.drop_filter = drop_filter;
        self.initial_state.budget = self.scenario.budget;
        self.initial_state.events = Events::default();
        Ok(())
    }

    fn run_to_completion(&mut self, first: Option<Action>) -> Result<(), Violation> {
        let mut next = first;
        while let Some(action) = next {
            self.initial_state.budget = Budget::UNLIMITED;
            if let Some(state) = self.next_state(&self.initial_state, action.clone()) {
                self.initial_state = state;
            } else if let Action::Deliver(packet) = &action {
                self.initial_state.network.remove(packet);
            }
            if let Some(violation) = self.initial_state.violation() {
                return Err(violation.clone());
            }
            next = self.scenario.next_pending_action(&self.initial_state);
        }
        Ok(())
    }

    fn input_for_action(&self, state: &State, action: &Action) -> (NodeId, NodeInput) {
        let (node, input) = match action {
            Action::Deliver(packet) | Action::Duplicate(packet) => {
                return (packet.receiver(), NodeInput::Receive(packet.clone()));
            }
            Action::LoseSnapshot(packet) => {
                let to = packet.sender();
                let peer = packet.receiver();
                let sent = PacketBody::SnapshotResult {
                    to,
                    peer,
                    arrived: false,
                };
                return (to, NodeInput::Receive(Packet::new(sent)));
            }
            Action::Sync(node, count) => return (*node, NodeInput::Sync(*count)),
            Action::Crash(node, keep) => return (*node, NodeInput::Crash(*keep)),
            Action::CompleteLogRead(node) => return (*node, NodeInput::CompleteLogRead),
            Action::TakeSnapshot(node) => return (*node, NodeInput::TakeSnapshot),
            Action::Campaign(node) => (*node, Input::Campaign),
            Action::Tick(node) => (*node, Input::Tick),
            Action::Propose(node) => {
                let data = vec![b'a' + state.budget.proposals_left];
                (*node, Input::Propose(vec![Bytes::from(data)]))
            }
            Action::Change(node, which) => (
                *node,
                Input::ChangeMembership(self.scenario.membership_changes[*which].clone()),
            ),
            Action::Transfer(node, to) => (*node, Input::TransferLeadership { to: Some(*to) }),
            Action::Read(node) => (*node, Input::ReadIndex(next_read_id(state))),
        };
        (node, NodeInput::CoreInput(input))
    }

    /// Updates the network, the history and the remaining action budget in `next` for `action`. Returns `false` if the
    /// budget allows no more actions of that kind.
    fn try_record_action(&self, next: &mut State, action: &Action) -> bool {
        let budget = &mut next.budget;
        match action {
            Action::Deliver(packet) => {
                next.network.remove(packet);
                if let PacketBody::Snapshot { from, to, .. } = packet.body() {
                    let sent = PacketBody::SnapshotResult {
                        to: *from,
                        peer: *to,
                        arrived: true,
                    };
                    next.network.send(Packet::new(sent));
                }
                true
            }
            Action::Duplicate(_) => Budget::try_consume(&mut budget.duplicates_left),
            Action::LoseSnapshot(packet) => {
                next.network.remove(packet);
                Budget::try_consume(&mut budget.snapshot_losses_left)
            }
            Action::Crash(node, _) => {
                let reads = next.history.reads.iter().any(|(_, asked, _)| asked == node);
                if reads {
                    Arc::make_mut(&mut next.history)
                        .reads
                        .retain(|(_, asked, _)| asked != node);
                }
                Budget::try_consume(&mut budget.crashes_left)
            }
            Action::Campaign(_) => Budget::try_consume(&mut budget.campaigns_left),
            Action::Tick(_) => Budget::try_consume(&mut budget.heartbeats_left),
            Action::Propose(_) => Budget::try_consume(&mut budget.proposals_left),
            Action::TakeSnapshot(_) => Budget::try_consume(&mut budget.snapshots_left),
            Action::Change(..) => Budget::try_consume(&mut budget.member_changes_left),
            Action::Transfer(..) => Budget::try_consume(&mut budget.leader_transfers_left),
            Action::Read(node) => {
                let read = (next_read_id(next), *node, next.history.last_index());
                Arc::make_mut(&mut next.history).reads.push(read);
                Budget::try_consume(&mut next.budget.reads_left)
            }
            Action::Sync(..) | Action::CompleteLogRead(_) => true,
        }
    }

    fn apply_action(&self, state: &State, action: &Action) -> Option<State> {
        let (node, node_input) = self.input_for_action(state, action);
        let at = node.0 as usize - 1;
        let outcome = self
            .cache()
            .step(&state.nodes[at], &node_input, &self.scenario.options);

        let mut next = state.clone();
        if !self.try_record_action(&mut next, action) {
            return None;
        }
        next.nodes[at] = Arc::clone(&outcome.node);

        let mut news = false;
        for packet in outcome
            .packets
            .iter()
            .filter(|packet| !(self.scenario.drop_filter)(packet))
        {
            news |= next.network.send(packet.clone());
        }

        let told = !outcome.answered_reads.is_empty() || !outcome.failed_reads.is_empty();
        let idle = !news && !told && outcome.violation.is_none() && outcome.node == state.nodes[at];
        let file =
            matches!(action, Action::Deliver(p) if matches!(p.body(), PacketBody::Snapshot { .. }));
        if idle && !file {
            return None;
        }

        next.events = outcome.events;
        let result = match &outcome.violation {
            Some(violation) => Err(violation.clone()),
            None => {
                let before = &state.nodes[at];
                let skip_durability_check = self.scenario.options.skips_durability_check;
                next.history
                    .record_step(before, &next.nodes, at, &outcome, skip_durability_check)
            }
        };
        match result {
            Ok(events) => next.events = events,
            Err(violation) => next.violation = Some(Arc::new(violation)),
        }

        self.record_cluster_events(state, &mut next, action);
        self.drop_stale_packets(&mut next);
        Some(next)
    }

    fn record_cluster_events(&self, before: &State, next: &mut State, action: &Action) {
        let events = &mut next.events;
        match action {
            Action::Duplicate(_) => events.add(Event::Duplicated),
            Action::LoseSnapshot(_) => events.add(Event::SnapshotLost),
            Action::Deliver(packet) => {
                let node = &before.nodes[packet.receiver().0 as usize - 1];
                let file = matches!(packet.body(), PacketBody::Snapshot { .. });
                let unwanted =
                    node.digest() == next.nodes[packet.receiver().0 as usize - 1].digest();
                events.add_if(file && unwanted, Event::SnapshotRefused);
            }
            Action::Read(asked) => {
                let term = before.nodes[asked.0 as usize - 1].view.term;
                let leads = before.nodes[asked.0 as usize - 1].view.role == Role::Leader;
                let deposed = before
                    .history
                    .leaders
                    .iter()
                    .any(|(other, _)| *other > term);
                events.add_if(leads && deposed, Event::ReadOnDeposedLeader);
            }
            _ => {}
        }
    }

    fn drop_stale_packets(&self, next: &mut State) {
        let State { nodes, network, .. } = next;
        let drop_stale = self.scenario.stale_message_policy;
        network.remove_if(|packet| {
            let receiver = &nodes[packet.receiver().0 as usize - 1];
            packet.is_stale(receiver.disk.hard_state.term, drop_stale)
        });
    }
}

/// Returns an unused id for the next read.
fn next_read_id(state: &State) -> ReadId {
    ReadId(u64::from(state.budget.reads_left))
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.initial_state.clone()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_none() {
            self.scenario.add_possible_actions(state, actions);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.apply_action(state, &action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let expected = self
            .scenario
            .expected_events
            .iter()
            .map(|event| event.property());
        Invariant::properties()
            .into_iter()
            .chain(expected)
            .collect()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            let view = &node.view;
            let disk = &node.disk;
            write!(f, "node {}: {} of term {}", node.id(), view.role, view.term)?;
            write!(
                f,
                ", follows {:?}, commit {}",
                view.leader.map(|id| id.0),
                view.commit
            )?;
            write!(
                f,
                ", applied {}, log after {}:",
                node.applied_index, view.log.start
            )?;
            for entry in &view.log.entries {
                let durable = if disk.log.get(entry.id.index) == Some(entry) {
                    ""
                } else {
                    "?"
                };
                write!(f, " {}{durable}", entry.id)?;
            }
            write!(f, "; {}", view.configuration)?;
            writeln!(
                f,
                "; on disk {:?}, {} writes pending",
                disk.hard_state,
                disk.pending_writes.len()
            )?;
            if !view.match_indexes.is_empty() {
                writeln!(f, "  progress of its peers {:?}", view.match_indexes)?;
            }
        }

        for packet in self.network.iter() {
            writeln!(f, "in flight: {packet:?}")?;
        }

        let committed: Vec<_> = self
            .history
            .committed_entries
            .iter()
            .map(|e| e.id.to_string())
            .collect();
        writeln!(f, "committed: {}", committed.join(" "))?;
        writeln!(f, "leaders: {:?}", self.history.leaders)?;
        writeln!(f, "left: {:?}", self.budget)?;
        writeln!(f, "happened: {:?}", self.events)?;
        match &self.violation {
            Some(violation) => writeln!(f, "BROKEN: {}: {}", violation.invariant, violation.detail),
            None => Ok(()),
        }
    }
}
