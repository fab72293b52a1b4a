//! A few nodes, their disks and the network between them. Nothing happens unless a command causes it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_core::{
    Config, Effect, Entry, EntryKind, Envelope, HardState, Input, InstallSnapshot, LogIndex,
    Message, NodeId, Raft, RequestId, Term,
};

use super::disk::Disk;
use super::text;

/// A read from disk for which a node waits.
struct PendingRead {
    request: RequestId,
    from: LogIndex,
    through: LogIndex,
    bytes_max: usize,
}

struct Node {
    config: Config,
    disk: Disk,
    /// `None` while the node is offline.
    raft: Option<Raft>,
    reads: Vec<PendingRead>,
    /// How often the node was started.
    start_count: u64,
}

/// A snapshot that is being transferred.
struct SnapshotTransfer {
    from: NodeId,
    to: NodeId,
    message: InstallSnapshot,
}

/// Selects the messages to which a script command applies: all messages, or those with a given sender, receiver, or
/// both.
#[derive(Clone, Copy, Default)]
pub(crate) struct LinkFilter {
    pub(crate) from: Option<NodeId>,
    pub(crate) to: Option<NodeId>,
}

impl LinkFilter {
    fn matches(&self, envelope: &Envelope) -> bool {
        self.from.is_none_or(|id| id == envelope.from) && self.to.is_none_or(|id| id == envelope.to)
    }
}

/// A simulated cluster: the nodes and the network. Every event is recorded as a line of output.
#[derive(Default)]
pub(crate) struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    in_transit: Vec<Envelope>,
    snapshot_transfers: Vec<SnapshotTransfer>,
    cut_links: BTreeSet<(NodeId, NodeId)>,
    output_lines: Vec<String>,
}

impl Cluster {
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the lines of output that were recorded since the last call.
    pub(crate) fn take_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.output_lines)
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        let Some(node) = self.nodes.get_mut(&id) else {
            panic!("there is no node {id}");
        };
        node
    }

    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.raft.is_some())
    }

    /// Returns the nodes that are running.
    pub(crate) fn running_nodes(&self) -> Vec<NodeId> {
        let mut ids = self.ids();
        ids.retain(|id| self.is_up(*id));
        ids
    }

    /// Adds a node with an empty disk and starts it.
    ///
    /// # Errors
    /// If the node exists, or its settings are invalid.
    pub(crate) fn add_node(&mut self, config: Config) -> Result<(), String> {
        let id = config.id;
        if self.nodes.contains_key(&id) {
            return Err(format!("there is a node {id} already"));
        }
        let node = Node {
            config,
            disk: Disk::default(),
            raft: None,
            reads: Vec::new(),
            start_count: 0,
        };
        self.nodes.insert(id, node);
        self.restart(id, usize::MAX)
    }

    /// Restarts a node on a disk that has one entry for each term in `log`.
    ///
    /// # Errors
    /// If the content of the disk is invalid.
    pub(crate) fn set_disk(
        &mut self,
        id: NodeId,
        hard_state: HardState,
        log: &[u64],
    ) -> Result<(), String> {
        let entries = log.iter().zip(1..).map(|(term, index)| {
            let data = Bytes::from(format!("{index}@{term}"));
            Entry::new(Term(*term), LogIndex(index), EntryKind::Command, data)
        });
        let node = self.node(id);
        node.disk = Disk::default();
        node.disk.hard_state = hard_state;
        node.disk.log = entries.collect();
        self.restart(id, usize::MAX)
    }

    /// Starts a node, with the last `tail` entries of its log in memory.
    ///
    /// # Errors
    /// If its settings or its disk are invalid.
    pub(crate) fn restart(&mut self, id: NodeId, tail: usize) -> Result<(), String> {
        let node = self.node(id);
        node.start_count += 1;
        node.config.start = node.start_count;
        let raft = Raft::new(node.config.clone(), node.disk.recover(tail));
        node.raft = Some(raft.map_err(|error| format!("node {id} does not start: {error}"))?);
        Ok(())
    }

    /// Crashes a node. The first `keep` of its pending writes still reach its disk.
    pub(crate) fn crash(&mut self, id: NodeId, keep: usize) {
        let node = self.node(id);
        node.raft = None;
        node.reads.clear();
        let lost: Vec<_> = node
            .disk
            .pending()
            .iter()
            .skip(keep)
            .map(|p| format!("{id} forgets #{}", p.write))
            .collect();
        node.disk.crash(keep);
        self.output_lines.extend(lost);
    }

    /// Passes `input` to a node, and carries out the effects.
    pub(crate) fn step(&mut self, id: NodeId, input: Input) {
        let Some(raft) = &mut self.node(id).raft else {
            self.output_lines.push(format!("{id} is down"));
            return;
        };

        let effects = raft.step(input);
        for effect in effects {
            self.output_lines.extend(text::format_effect(id, &effect));
            match effect {
                Effect::Persist(persist) => self.node(id).disk.write(persist),
                Effect::Send { to, message } => self.transmit(id, to, message.into()),
                Effect::SendSnapshot { to, .. } if !self.nodes.contains_key(&to) => {
                    self.output_lines
                        .push(format!("  lost: there is no node {to}"));
                }
                Effect::SendSnapshot { to, message } => {
                    let from = id;
                    self.snapshot_transfers
                        .push(SnapshotTransfer { from, to, message });
                }
                Effect::Read {
                    request,
                    from,
                    through,
                    bytes_max,
                } => self.node(id).reads.push(PendingRead {
                    request,
                    from,
                    through,
                    bytes_max,
                }),
                _ => {}
            }
        }
    }

    fn transmit(&mut self, from: NodeId, to: NodeId, message: Message) {
        if !self.nodes.contains_key(&to) {
            return self
                .output_lines
                .push(format!("  lost: there is no node {to}"));
        }
        if self.cut_links.contains(&(from, to)) {
            return self
                .output_lines
                .push(format!("  lost: {from}->{to} is cut"));
        }
        self.in_transit.push(Envelope { from, to, message });
    }

    /// Takes a snapshot of the committed entries that node `id` has returned, up to `index`.
    pub(crate) fn take_snapshot(&mut self, id: NodeId, index: Option<LogIndex>) {
        let raft = self.node(id).raft.as_ref();
        let meta = raft.and_then(|raft| raft.snapshot_at(index.unwrap_or(raft.handed_out())));
        match meta {
            Some(meta) => self.step(id, Input::SnapshotTaken(meta)),
            None => self.output_lines.push(format!("{id} has nothing to take")),
        }
    }

    /// Ends the snapshot transfers to node `to`. They fail if `arrived` is false, if the receiver is offline, or if the
    /// link is cut.
    pub(crate) fn end_transfer(&mut self, to: NodeId, arrived: bool) {
        let files = std::mem::take(&mut self.snapshot_transfers);
        let (ending, left) = files.into_iter().partition(|file| file.to == to);
        self.snapshot_transfers = left;
        for SnapshotTransfer { from, to, message } in ending {
            let arrived = arrived && self.is_up(to) && !self.cut_links.contains(&(from, to));
            if arrived {
                let words = text::format_install_snapshot(&message);
                self.output_lines
                    .push(format!("* {from}->{to} the file of {words}"));
                self.step(to, Input::SnapshotReceived { from, message });
            }
            let how = if arrived { "arrived" } else { "broke off" };
            self.output_lines
                .push(format!("{from} hears that its file to {to} {how}"));
            self.step(from, Input::SnapshotSent { to, arrived });
        }
    }

    /// Syncs the first `count` pending writes of a node, and sends the messages that depend on them.
    pub(crate) fn persist(&mut self, id: NodeId, count: usize) {
        let Some((through, released)) = self.node(id).disk.sync(count) else {
            return;
        };
        self.output_lines
            .push(format!("{id} has synced through #{through}"));
        for (to, message) in released {
            let words = text::format_durable_message(&message);
            self.output_lines.push(format!("{id}->{to} {words}"));
            self.transmit(id, to, message.into());
        }
        self.step(id, Input::Persisted { through });
    }

    /// Answers the reads of a node from its disk.
    pub(crate) fn answer_reads(&mut self, id: NodeId) {
        for read in std::mem::take(&mut self.node(id).reads) {
            let disk = &self.node(id).disk;
            let result = disk.read(read.from, read.through, read.bytes_max);
            let request = read.request;
            self.output_lines.push(format!("{id} has read #{request}"));
            self.step(id, Input::EntriesRead { request, result });
        }
    }

    /// Delivers the first `count` messages that are in transit on `link` now, but no messages that result from them.
    /// With `newest_first`, delivers the last ones, starting from the end.
    pub(crate) fn deliver(&mut self, link: LinkFilter, count: usize, newest_first: bool) {
        if newest_first {
            self.in_transit.reverse();
        }
        let arriving = self.take_from_network(link, count);
        if newest_first {
            self.in_transit.reverse();
        }
        for envelope in arriving {
            let words = text::format_message(&envelope.message);
            let from = envelope.from;
            let to = envelope.to;
            self.output_lines.push(format!("* {from}->{to} {words}"));
            self.step(to, Input::Received(envelope));
        }
    }

    /// Loses the first `count` messages that are in transit on `link`.
    pub(crate) fn drop_messages(&mut self, link: LinkFilter, count: usize) {
        for Envelope { from, to, message } in self.take_from_network(link, count) {
            let words = text::format_message(&message);
            self.output_lines
                .push(format!("  lost: {from}->{to} {words}"));
        }
    }

    /// Appends a copy of the messages on `link` to the messages in transit.
    pub(crate) fn duplicate_messages(&mut self, link: LinkFilter) {
        let copies: Vec<_> = self
            .in_transit
            .iter()
            .filter(|e| link.matches(e))
            .cloned()
            .collect();
        for Envelope { from, to, message } in &copies {
            let words = text::format_message(message);
            self.output_lines
                .push(format!("  twice: {from}->{to} {words}"));
        }
        self.in_transit.extend(copies);
    }

    fn take_from_network(&mut self, link: LinkFilter, count: usize) -> Vec<Envelope> {
        let network = std::mem::take(&mut self.in_transit);
        let mut on_link = 0;
        let (taken, left) = network.into_iter().partition(|e| {
            on_link += usize::from(link.matches(e));
            link.matches(e) && on_link <= count
        });
        self.in_transit = left;
        taken
    }

    pub(crate) fn cut_link(&mut self, from: NodeId, to: NodeId) {
        self.cut_links.insert((from, to));
    }

    pub(crate) fn heal_links(&mut self) {
        self.cut_links.clear();
    }

    /// Delivers messages, syncs writes and answers reads until there is nothing left to do.
    ///
    /// # Errors
    /// If the cluster never becomes idle.
    pub(crate) fn run_until_idle(&mut self) -> Result<(), String> {
        for _ in 0..200 {
            self.deliver(LinkFilter::default(), usize::MAX, false);
            for id in self.ids() {
                if self.node(id).raft.is_some() {
                    self.persist(id, usize::MAX);
                    self.answer_reads(id);
                }
            }
            for to in self.ids() {
                self.end_transfer(to, true);
            }
            let busy = |node: &Node| !node.disk.pending().is_empty() || !node.reads.is_empty();
            if self.in_transit.is_empty()
                && self.snapshot_transfers.is_empty()
                && !self.nodes.values().any(busy)
            {
                return Ok(());
            }
        }
        Err("it never settles".into())
    }

    /// Shows the messages in transit.
    pub(crate) fn show_network(&mut self) {
        for Envelope { from, to, message } in &self.in_transit {
            let words = text::format_message(message);
            self.output_lines.push(format!("{from}->{to} {words}"));
        }
    }

    pub(crate) fn show_status(&mut self, id: NodeId) {
        let lines = match &self.node(id).raft {
            Some(raft) => text::format_status(&raft.status()),
            None => vec![format!("{id}: down")],
        };
        self.output_lines.extend(lines);
    }

    /// Shows the members that a node knows.
    pub(crate) fn show_members(&mut self, id: NodeId) {
        let lines = match &self.node(id).raft {
            Some(raft) => text::format_members(raft),
            None => vec![format!("{id}: down")],
        };
        self.output_lines.extend(lines);
    }

    /// Shows the content of a node's disk, and its pending writes.
    pub(crate) fn show_log(&mut self, id: NodeId) {
        let disk = &self.node(id).disk;
        let mut lines = vec![format!("{id} has {}", text::format_entries(&disk.log))];
        if let Some(meta) = &disk.snapshot {
            lines.push(format!("  snapshot {}", text::format_snapshot(meta)));
        }
        for write in disk.pending() {
            lines.push(format!("  pending: {}", text::format_write(write)));
        }
        self.output_lines.extend(lines);
    }
}
