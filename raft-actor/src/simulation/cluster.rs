//! A simulated cluster with the default timeouts, in which a test decides when time passes.
//!
//! Frames and work take no time, unless the test holds a disk, blocks an applier, or sends a slow command. Snapshots
//! are not delivered.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut, RangeInclusive};

use raft_core::Incarnation;
use raft_net::DisconnectReason;
use raft_net::simulation::{End, handshake};

use super::*;
use crate::config::TICK;
use crate::{EntryContext, SimpleStateMachine};

/// How much simulated time a wait may take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Counts its commands. A command is the number of milliseconds that it takes, and the response is its log time.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Counter(pub(super) u64);

impl SimpleStateMachine for Counter {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, at: EntryContext, ms: u64) -> u64 {
        spend(Duration::from_millis(ms));
        self.0 += 1;
        at.log_time_ms
    }
}

/// Returns a command that keeps each applier busy for `ms` milliseconds.
pub(super) fn command(ms: u64) -> Propose {
    Propose::of(&ms).unwrap()
}

/// The nodes with the ids from 1 on. `cluster[id]` is a running node.
pub(super) struct Cluster {
    pub(super) now: Duration,
    /// The nodes whose disks complete no write of the log.
    pub(super) held_disks: BTreeSet<u64>,
    /// The nodes whose appliers do nothing.
    pub(super) blocked_appliers: BTreeSet<u64>,
    /// The nodes whose system clocks are an hour ahead.
    pub(super) wrong_clocks: BTreeSet<u64>,
    /// The nodes whose processes are paused. The frames for them are lost.
    pub(super) paused: BTreeSet<u64>,
    /// The pairs of nodes in which the first cannot open a connection to the second.
    pub(super) unreachable: BTreeSet<(u64, u64)>,
    base: Instant,
    disks: Vec<MemoryDisk>,
    nodes: BTreeMap<u64, Node>,
    /// For each node and each peer that it dials, the two ends of the connection, if there is one.
    links: BTreeMap<(u64, u64), Option<[End; 2]>>,
}

impl Cluster {
    /// Creates empty disks, and starts no node.
    pub(super) fn stopped(size: u64) -> Self {
        // The id of a disk seeds the election timeouts, so every run is the same.
        let new_disk = |id: u64| MemoryDisk::with_incarnation(Incarnation(id.into()));
        Self {
            now: Duration::ZERO,
            held_disks: BTreeSet::new(),
            blocked_appliers: BTreeSet::new(),
            wrong_clocks: BTreeSet::new(),
            paused: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            base: Instant::now(),
            disks: (1..=size).map(new_disk).collect(),
            nodes: BTreeMap::new(),
            links: BTreeMap::new(),
        }
    }

    /// Starts a cluster in which node 1 leads, and each node has proposed one command.
    pub(super) fn new(size: u64) -> Self {
        let mut cluster = Self::stopped(size);
        for id in cluster.ids() {
            cluster.start(id);
        }
        for id in cluster.ids() {
            cluster.commit(id);
        }
        cluster.transfer_leadership(1).unwrap();
        cluster.run_for(Duration::from_secs(1));
        cluster
    }

    pub(super) fn ids(&self) -> RangeInclusive<u64> {
        1..=self.disks.len() as u64
    }

    pub(super) fn start(&mut self, id: u64) {
        self.start_with(id, Counter::default());
    }

    pub(super) fn start_with(&mut self, id: u64, machine: impl BytesStateMachine) {
        let peers = self.ids().map(|id| (NodeId(id), format!("127.0.0.1:{id}")));
        let config = Config::new(NodeId(id)).peers(peers);
        let disk = &self.disks[id as usize - 1];
        let now = to_clock_reading(self.base, self.now);

        // With the small limit of `Node::start`, a leader would refuse a backlog.
        let unapplied_bytes = 1 << 20;
        let mut node = Node::start_at(config, disk, machine, now, 1, unapplied_bytes).unwrap();
        node.base = self.base;
        node.group.handle(now, Event::Started);
        self.nodes.insert(id, node);
    }

    /// Shuts a node down, and closes its connections.
    pub(super) fn stop(&mut self, id: u64) {
        self.ask(id, Node::shutdown).unwrap();
        self.nodes.remove(&id);
        self.links.retain(|(from, _), _| *from != id);

        let peer = NodeId(id);
        for (other, node) in &mut self.nodes {
            self.links.insert((*other, id), None);
            let closed = PeerEvent::Closed {
                peer,
                reason: DisconnectReason::Closed,
            };
            let lost = PeerEvent::Lost {
                peer,
                reset: true,
                reason: DisconnectReason::Reset,
            };
            node.peer_event(self.now, closed);
            node.peer_event(self.now, lost);
        }
    }

    /// The id and the term of the leader, if there is one.
    pub(super) fn leadership(&self) -> Option<(u64, Term)> {
        self.nodes.iter().find_map(|(id, node)| match node.role()? {
            (Role::Leader, term) => Some((*id, term)),
            _ => None,
        })
    }

    pub(super) fn leader(&self) -> Option<u64> {
        self.leadership().map(|(id, _)| id)
    }

    /// Makes a request to node `id`, and runs the cluster until it is answered.
    #[track_caller]
    pub(super) fn ask<T>(
        &mut self,
        id: u64,
        request: impl FnOnce(&mut Node, Duration) -> Receiver<T>,
    ) -> T {
        let now = self.now;
        let answer = request(&mut self[id], now);
        self.wait_for(answer)
    }

    pub(super) fn propose(
        &mut self,
        id: u64,
        command: Propose,
    ) -> Receiver<Result<Committed, ProposeError>> {
        let now = self.now;
        self[id].propose(now, command)
    }

    /// Proposes a command that takes no time on node `id`, and waits for its outcome.
    #[track_caller]
    pub(super) fn commit(&mut self, id: u64) -> Committed {
        let answer = self.propose(id, command(0));
        self.wait_for(answer).unwrap()
    }

    /// Returns the number of applied commands, with a linearizable read on node `id`.
    pub(super) fn command_count(&mut self, id: u64) -> u64 {
        let read = Read::new(|counter: &Counter| counter.0);
        self.ask(id, |node, now| node.read(now, read))
            .unwrap()
            .value
    }

    pub(super) fn transfer_leadership(&mut self, to: u64) -> Result<NodeId, MembershipError> {
        let leader = self.leader().unwrap();
        self.ask(leader, |node, now| {
            node.transfer_leadership(now, Some(NodeId(to)))
        })
    }

    /// Runs the cluster until `answer` is ready.
    #[track_caller]
    pub(super) fn wait_for<T>(&mut self, mut answer: Receiver<T>) -> T {
        self.run_until("an answer", |_| !answer.is_empty());
        answer.try_recv().unwrap()
    }

    /// Runs the cluster until `holds`, which is called once for each tick, returns `true`.
    #[track_caller]
    pub(super) fn run_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let deadline = self.now + TIMEOUT;
        self.settle();
        while !holds(self) {
            assert!(self.now < deadline, "timed out waiting for {what}");
            self.tick();
        }
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        self.run_until("the time to pass", |cluster| cluster.now >= end);
    }

    fn tick(&mut self) {
        self.now += TICK;
        for (id, node) in &mut self.nodes {
            if self.paused.contains(id) {
                continue;
            }

            let error_ms = if self.wrong_clocks.contains(id) {
                3_600_000
            } else {
                0
            };
            node.set_unix_time(START_UNIX_TIME_MS + self.now.as_millis() as u64 + error_ms);
            node.tick(self.now, !self.blocked_appliers.contains(id));
        }
        self.connect();
        self.settle();
    }

    /// Connects each node to the running peers that it dials.
    fn connect(&mut self) {
        for ((from, to), link) in &mut self.links {
            let is_reachable =
                self.nodes.contains_key(to) && !self.unreachable.contains(&(*from, *to));
            if link.is_some() || !is_reachable {
                continue;
            }

            let ends = handshake(
                self.nodes[from].local(),
                NodeId(*to),
                self.nodes[to].local(),
            );
            let (accepting, dialling) = ends.unwrap();
            let dialling = dialling.unwrap();
            let accepted = PeerEvent::Accepted {
                peer: NodeId(*from),
                hello: accepting.hello.clone(),
            };
            let connected = PeerEvent::Connected {
                peer: NodeId(*to),
                hello: dialling.hello.clone(),
            };

            *link = Some([accepting, dialling]);
            for (id, event) in [(to, accepted), (from, connected)] {
                self.nodes.get_mut(id).unwrap().peer_event(self.now, event);
            }
        }
    }

    /// Does all work that is due, without a tick.
    fn settle(&mut self) {
        let running: Vec<u64> = self.nodes.keys().copied().collect();
        for _ in 0..10_000 {
            let mut is_busy = false;
            for id in &running {
                is_busy |= self.step(*id);
            }
            if !is_busy {
                return;
            }
        }
        panic!("the work does not end");
    }

    /// Does one piece of a node's work, and delivers its frames. Returns whether anything has happened.
    fn step(&mut self, id: u64) -> bool {
        let now = self.now;
        let work = Work::ALL.into_iter().find(|work| self.is_due(id, *work));
        if let Some(work) = work {
            self[id].run(work, now);
        }

        let outputs = self[id].outputs();
        let has_acted = work.is_some() || !outputs.is_empty();
        for output in outputs {
            match output {
                Output::Dial(to) => {
                    self.links.entry((id, to.0)).or_default();
                }
                Output::Frame { to, .. } if self.paused.contains(&to.0) => {}
                Output::Frame { to, frame } if self.links[&(id, to.0)].is_some() => {
                    let starts = self[id].starts();
                    self[to.0].receive(now, NodeId(id), starts, vec![frame]);
                }
                _ => {}
            }
        }
        has_acted
    }

    fn is_due(&self, id: u64, work: Work) -> bool {
        let node = &self[id];
        if !node.has(work) || self.paused.contains(&id) {
            return false;
        }
        match work {
            Work::Sync => !self.held_disks.contains(&id),
            Work::Apply | Work::ApplyMore | Work::ApplyRead => !self.blocked_appliers.contains(&id),
            Work::Applied => node.busy_until().is_some_and(|end| end <= self.now),
            Work::Event | Work::Task | Work::Gathered => true,
        }
    }
}

impl Index<u64> for Cluster {
    type Output = Node;

    fn index(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }
}

impl IndexMut<u64> for Cluster {
    fn index_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }
}
