//! A cluster in virtual time: nodes, network, clients and operators, driven by one [`EventQueue`].
//!
//! A run has two phases. The first injects the faults that [`RunParams`] specifies. In the second, recoverable faults
//! end and the cluster must converge (see `final_phase`).

use processes::Random;
use raft_core::membership::Configuration;
use raft_core::{Envelope, Message, NodeId};

use crate::client::Client;
use crate::events::{Counts, Event};
use crate::history::History;
use crate::network::Network;
use crate::node::{Lifecycle, Node};
use crate::params::{RunParams, TICK};
use crate::sets::{MAX_NODE_IDS, NodeSet, possible_voter_sets};
use crate::time::{EventQueue, Frame, SimEvent};
use crate::violation::{Check, Violation};

/// The maximum number of nodes that are in use at the same time.
pub(crate) const MAX_NODES: usize = 7;

pub(crate) struct World {
    pub(crate) random: Random,
    pub(crate) params: RunParams,
    pub(crate) now: u64,
    pub(crate) queue: EventQueue,
    /// The node with id n is at index n - 1. Ids are never reused.
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) history: History,
    pub(crate) clients: Vec<Client>,
    pub(crate) counts: Counts,
    /// The total number of steps of all nodes.
    pub(crate) step_count: u64,
    /// A hash of all inputs and effects so far.
    pub(crate) run_digest: u64,
    pub(crate) prints_trace: bool,
    /// Whether the run is in its first phase, in which faults are injected and clients start new operations.
    pub(crate) in_fault_phase: bool,
    /// The nodes that stay down in the final phase.
    pub(crate) permanently_down: NodeSet,
    /// Whether the simulation proposes commands to the leaders after fault injection has ended.
    pub(crate) keeps_proposing: bool,
}

impl World {
    pub(crate) fn new(seed: u64, prints_trace: bool) -> Result<Self, Violation> {
        let mut random = Random::new(seed);
        let params = RunParams::generate(&mut random);
        let initial = Configuration::of((1..=params.node_count).map(NodeId));
        let mut world = Self {
            clients: (0..params.clients).map(Client::new).collect(),
            random,
            now: 0,
            queue: EventQueue::default(),
            nodes: Vec::new(),
            network: Network::new(),
            history: History::new(initial.clone()),
            counts: Counts::default(),
            step_count: 0,
            run_digest: 0,
            prints_trace,
            in_fault_phase: true,
            permanently_down: NodeSet::default(),
            keeps_proposing: false,
            params,
        };
        if prints_trace {
            println!("theme {:?}, {:#?}", world.params.profile, world.params);
        }

        for _ in 0..world.params.node_count {
            let node = world.add_node(initial.clone());
            world.start_node(node)?;
        }

        for client_index in 0..world.clients.len() {
            let at = world.random.below(20 * TICK);
            world.queue.push(
                at,
                SimEvent::ClientTimer {
                    client_index,
                    attempt_id: 0,
                },
            );
        }
        world.queue.push(TICK, SimEvent::InjectFaults);
        Ok(world)
    }

    /// Adds a node with an empty disk, without starting it. Returns its index.
    pub(crate) fn add_node(&mut self, initial: Configuration) -> usize {
        let id = NodeId(self.nodes.len() as u64 + 1);
        let seed = self.random.next_u64();
        let (slowest, fastest) = self.params.clock_rate_range;
        let rate = if self.params.provokes_stale_reads {
            self.random.pick(&[slowest, fastest, fastest])
        } else {
            self.random.between(slowest, fastest)
        };
        let machine_disk = self.random.permille(self.params.machine_disk_permille);
        let mut config = self.params.config(id, initial, seed);
        config.start = 0;

        self.nodes.push(Node {
            id,
            config,
            lifecycle: Lifecycle::Alive,
            disk: Default::default(),
            files: Vec::new(),
            persisted_machine: machine_disk.then(Default::default),
            process: None,
            clock_rate_permille: rate,
            disk_stalled_until: 0,
            will_fsync_fail: false,
            is_disk_full: false,
            paused_until: None,
            deferred_events: Default::default(),
            highest_sent_term: raft_core::Term(0),
            was_removed: false,
        });
        self.nodes.len() - 1
    }

    pub(crate) fn may_add_node(&self) -> bool {
        let alive = self
            .nodes
            .iter()
            .filter(|node| node.lifecycle == Lifecycle::Alive);
        alive.count() < MAX_NODES && self.nodes.len() < MAX_NODE_IDS
    }

    pub(crate) fn count(&mut self, event: Event) {
        self.counts.add(event);
        self.trace_line(format_args!("* {}", event.description()));
    }

    pub(crate) fn count_event_if(&mut self, happened: bool, event: Event) {
        if happened {
            self.count(event);
        }
    }

    /// Prints a line of the trace, if tracing is on.
    pub(crate) fn trace_line(&self, words: std::fmt::Arguments<'_>) {
        if self.prints_trace {
            println!("{:9.3}  {words}", self.now as f64 / TICK as f64);
        }
    }

    /// Schedules `call` for the current process of `node`. A pause delays the call, and a crash cancels it.
    pub(crate) fn schedule(
        &mut self,
        at: u64,
        node: usize,
        call: impl FnOnce(&mut Self) -> Check + 'static,
    ) {
        let start_count = self.nodes[node].config.start;
        let call = Box::new(call);
        self.queue.push(
            at,
            SimEvent::Call {
                node,
                start_count,
                callback: call,
            },
        );
    }

    /// Advances the time to the next scheduled event and handles it.
    pub(crate) fn run_next_event(&mut self) -> Check {
        let Some((at, what)) = self.queue.pop_next() else {
            return Ok(());
        };
        self.now = at;
        self.handle_event(what)
    }

    pub(crate) fn handle_event(&mut self, what: SimEvent) -> Check {
        if let Some(node) = what.node_to_wait_for()
            && self.nodes[node].paused_until.is_some()
        {
            // Ticks are dropped during a pause. Afterwards, `Input::Paused` reports how many were missed.
            if !matches!(what, SimEvent::Tick { .. }) {
                self.nodes[node].deferred_events.push_back(what);
            }
            return Ok(());
        }
        if let Some((node, start)) = what.owning_process()
            && !self.is_same_process(node, start)
        {
            return Ok(());
        }

        match what {
            SimEvent::Tick {
                node, tick_number, ..
            } => self.tick(node, tick_number),
            SimEvent::MessageArrives(frame) => self.deliver_message(*frame),
            SimEvent::Call { callback: call, .. } => call(self),
            SimEvent::SnapshotArrives(transfer) => self.on_snapshot_arrived(transfer),
            SimEvent::SnapshotStored(transfer) => self.on_snapshot_stored(*transfer),
            SimEvent::Resume { node, .. } => self.resume(node),
            SimEvent::StartNode { node } => self.start_node(node),
            SimEvent::Request {
                node,
                client_index,
                attempt_id,
            } => self.deliver_request(node, client_index, attempt_id),
            SimEvent::ClientTimer {
                client_index,
                attempt_id,
            } => self.on_client_timer(client_index, attempt_id),
            SimEvent::InjectFaults => {
                self.queue.push(self.now + TICK, SimEvent::InjectFaults);
                self.inject_faults()
            }
        }
    }

    /// Whether the node is still running the process from its start number `start`, that is, whether it has not crashed
    /// since then.
    pub(crate) fn is_same_process(&self, node: usize, start: u64) -> bool {
        self.nodes[node].is_up() && self.nodes[node].config.start == start
    }

    /// Puts a message on the network, which may lose it.
    pub(crate) fn send_message(&mut self, from: NodeId, to: NodeId, message: Message) {
        if self.network.is_cut(from, to) || self.random.permille(self.params.loss_permille) {
            self.counts.add(Event::MessageLost);
            return;
        }
        let twice = self.random.permille(self.params.duplication_permille);
        let sequence = {
            let link = self.network.link(from, to);
            link.sent_count += 1;
            link.sent_count
        };
        let frame = Box::new(Frame {
            envelope: Envelope { from, to, message },
            sender_start_count: self.nodes[from.0 as usize - 1].config.start,
            receiver_start_count: self.nodes[to.0 as usize - 1].config.start,
            link_reset_count: self.network.link(from, to).reset_count,
            sequence,
        });
        if twice {
            self.counts.add(Event::MessageDuplicated);
            let at = self.arrival_time(from, to);
            self.queue.push(at, SimEvent::MessageArrives(frame.clone()));
        }
        let at = self.arrival_time(from, to);
        self.queue.push(at, SimEvent::MessageArrives(frame));
    }

    fn arrival_time(&mut self, from: NodeId, to: NodeId) -> u64 {
        let (least, most) = self.params.message_delay_range;
        let mut delay = self.random.between(least, most);
        if self.random.permille(self.params.delayed_permille) {
            delay *= self.random.between(2, 10);
        }
        let ordered = self.params.keeps_message_order;
        let at = self.now + delay;
        let link = self.network.link(from, to);
        if !ordered {
            return at;
        }
        link.last_arrival_time = link.last_arrival_time.max(at);
        link.last_arrival_time
    }

    /// Delivers a message, unless its connection was reset or its receiver is down.
    fn deliver_message(&mut self, frame: Frame) -> Check {
        let from = frame.envelope.from;
        let to = frame.envelope.to;
        let node = to.0 as usize - 1;
        let link = self.network.link(from, to);
        if link.reset_count != frame.link_reset_count || !self.nodes[node].is_up() {
            return Ok(());
        }
        let overtaken = link.highest_arrived_sequence > frame.sequence;
        link.highest_arrived_sequence = link.highest_arrived_sequence.max(frame.sequence);
        self.counts.add_if(overtaken, Event::MessageOvertaken);
        if self.nodes[from.0 as usize - 1].config.start != frame.sender_start_count {
            self.count(Event::MessageFromBeforeRestart);
        }
        if self.nodes[node].config.start != frame.receiver_start_count {
            self.count(Event::MessageAfterReceiverRestart);
        }
        self.receive(node, frame.envelope)
    }

    /// Returns the nodes that can still vote: those that are neither wiped nor permanently down.
    pub(crate) fn available_nodes(&self) -> NodeSet {
        let alive = self
            .nodes
            .iter()
            .filter(|node| node.lifecycle != Lifecycle::Wiped);
        NodeSet::from_ids(alive.map(|node| &node.id)).difference(self.permanently_down)
    }

    /// Whether `present` is a quorum in every configuration that may take effect without an operator request.
    pub(crate) fn keeps_quorum(&self, present: NodeSet) -> bool {
        let mut all = self
            .history
            .possible_configurations()
            .flat_map(possible_voter_sets);
        all.all(|quorums| quorums.voters() == NodeSet::default() || quorums.is_quorum(present))
    }
}
