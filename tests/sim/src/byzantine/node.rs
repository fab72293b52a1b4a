//! The node under test and its disk.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use raft_core::membership::{Change, Configuration, MemberChange};
use raft_core::{
    Commit, Config, Effect, Entry, EntryKind, Envelope, Input, LogId, LogIndex, Message, NodeId,
    OpenMessage, Persist, PreVoteResponse, Raft, ReadFailure, ReadId, RequestId, Role,
    SnapshotMeta, Term, Violation, VoteResponse,
};

use super::choices::FuzzInput;
use super::messages;
use super::written::DiskState;

const TESTED_NODE_ID: NodeId = NodeId(1);

/// A pending read of the log.
struct PendingLogRead {
    request: RequestId,
    from: LogIndex,
    through: LogIndex,
    bytes_max: usize,
}

pub(super) struct Node {
    config: Config,
    raft: Raft,
    disk: DiskState,
    /// The contents of the disk once all pending writes are durable.
    written: DiskState,
    pending_writes: VecDeque<Persist>,
    pending_log_reads: VecDeque<PendingLogRead>,
    snapshot_receivers: BTreeSet<NodeId>,
    pending_read_ids: BTreeSet<ReadId>,
    last_read_id: u64,
    delivered_index: LogIndex,
    /// A read failure was injected, so the node may halt.
    has_disk_failed: bool,
    has_halted: bool,
}

impl Node {
    /// Starts a node with a generated configuration and generated disk contents.
    pub(super) fn start(choices: &mut FuzzInput<'_>) -> Option<Self> {
        let shape = choices.next_byte()?;
        let voters = 1 + u64::from(shape & 3) % 3;
        let mut config = Config::new(TESTED_NODE_ID, (1..=voters).map(NodeId));
        config.heartbeat_ticks = 2;
        config.election_timeout_ticks_min = 8;
        config.election_timeout_ticks_max = 12;
        config.append_entries_max = 4;
        config.append_bytes_max = 400;
        config.inflight_max = 3;
        config.inflight_bytes_max = 1000;
        config.uncommitted_bytes_max = 4000;
        config.reads_max = 5;
        config.compaction_margin_entries = 2;
        config.compaction_hold_entries_max = 6;
        config.tail_bytes_max = if shape & 4 != 0 { 200 } else { 1 << 20 };
        config.lease_drift_ticks = (shape & 8 != 0).then_some(1);
        config.seed = u64::from(choices.next_byte()?);

        let disk = generate_disk(choices)?;
        let applied = match &disk.snapshot {
            Some(snapshot) => snapshot.last.index,
            None => LogIndex::ZERO,
        };
        let tail = if shape & 16 != 0 { 2 } else { usize::MAX };
        let raft = Raft::new(config.clone(), disk.recovered_state(applied, tail));

        Some(Self {
            config,
            raft: raft.expect("the recovered state is a valid log"),
            written: disk.clone(),
            disk,
            pending_writes: VecDeque::new(),
            pending_log_reads: VecDeque::new(),
            snapshot_receivers: BTreeSet::new(),
            pending_read_ids: BTreeSet::new(),
            last_read_id: 0,
            delivered_index: applied,
            has_disk_failed: false,
            has_halted: false,
        })
    }

    pub(super) fn has_halted(&self) -> bool {
        self.has_halted
    }

    /// Performs one generated action. Returns `None` when the input bytes run out.
    pub(super) fn run_next_action(&mut self, choices: &mut FuzzInput<'_>) -> Option<()> {
        match choices.below(32)? {
            0..2 => {
                for _ in 0..=choices.below(16)? {
                    self.step(Input::Tick);
                }
            }
            2..14 => {
                let from = choices.next_peer_id()?;
                let to = match choices.next_byte()? {
                    255 => NodeId(2),
                    _ => TESTED_NODE_ID,
                };
                let message = messages::message(&self.raft, &self.written.log, choices)?;
                self.step(Input::Received(Envelope { from, to, message }));
            }
            14..17 => {
                let writes = usize::from(choices.next_byte()?);
                self.sync_writes(1 + writes % 4);
            }
            17 => self.win_election()?,
            18..20 => {
                let count = choices.below(5)?;
                let len = choices.next_byte()?;
                let command = Bytes::from(vec![len; usize::from(len) * 4]);
                self.step(Input::Propose(vec![command; count.into()]));
            }
            20 => {
                self.last_read_id += 1;
                let read = ReadId(self.last_read_id);
                self.pending_read_ids.insert(read);
                self.step(Input::ReadIndex(read));
            }
            21 => {
                let change = generate_membership_change(choices)?;
                self.step(Input::ChangeMembership(change));
            }
            22 => {
                let to = if choices.next_bool()? {
                    Some(choices.next_peer_id()?)
                } else {
                    None
                };
                self.step(Input::TransferLeadership { to });
            }
            23..25 => self.complete_log_read(choices.next_byte()?),
            25 => {
                let back = u64::from(choices.below(8)?);
                let index = LogIndex(self.delivered_index.0.saturating_sub(back));
                if let Some(snapshot) = self.raft.snapshot_at(index) {
                    self.step(Input::SnapshotTaken(snapshot));
                }
            }
            26 => {
                let from = choices.next_peer_id()?;
                let message =
                    messages::generate_install_snapshot(&self.raft, &self.written.log, choices)?;
                self.step(Input::SnapshotReceived { from, message });
            }
            27 => {
                let arrived = choices.next_bool()?;
                if let Some(to) = self.snapshot_receivers.pop_first() {
                    self.step(Input::SnapshotSent { to, arrived });
                }
            }
            28 => {
                let peer = choices.next_peer_id()?;
                self.step(match choices.below(3)? {
                    0 => Input::PeerUnreachable(peer),
                    1 => Input::PeerGone(peer),
                    _ => Input::PeerForgot(peer),
                });
            }
            29 => self.step(Input::Campaign),
            30 => {
                let ticks = choices.index_near(LogIndex::ZERO)?.0;
                self.step(Input::Paused { ticks });
            }
            _ => self.restart(choices)?,
        }
        Some(())
    }

    /// Starts an election and grants the node all pre-votes and votes.
    fn win_election(&mut self) -> Option<()> {
        self.step(Input::Campaign);
        self.sync_writes(usize::MAX);
        let term = Term(self.raft.term().0.checked_add(1)?);
        for from in [2, 3].map(NodeId) {
            let answer = PreVoteResponse {
                term,
                granted: true,
            };
            self.receive_from(from, OpenMessage::PreVoteResponse(answer).into());
        }
        self.sync_writes(usize::MAX);
        let term = self.raft.term();
        for from in [2, 3].map(NodeId) {
            let vote = VoteResponse {
                term,
                granted: true,
            };
            self.receive_from(from, raft_core::DurableMessage::VoteResponse(vote).into());
        }
        self.sync_writes(usize::MAX);
        Some(())
    }

    fn receive_from(&mut self, from: NodeId, message: Message) {
        let to = TESTED_NODE_ID;
        self.step(Input::Received(Envelope { from, to, message }));
    }

    /// Makes the oldest `count` pending writes durable.
    fn sync_writes(&mut self, count: usize) {
        let count = count.min(self.pending_writes.len());
        let mut through = None;
        for persist in self.pending_writes.drain(..count) {
            self.disk.write(&persist);
            through = Some(persist.write);
            for (to, message) in persist.then.release() {
                self.disk.assert_supports(TESTED_NODE_ID, to, &message);
            }
        }
        if let Some(through) = through {
            self.step(Input::Persisted { through });
        }
    }

    /// Completes the oldest pending read of the log. A value of `how` above 250 injects a read failure.
    fn complete_log_read(&mut self, how: u8) {
        let Some(read) = self.pending_log_reads.pop_front() else {
            return;
        };
        let mut result = self.disk.log.read(read.from, read.through, read.bytes_max);
        if how > 250 && !matches!(result, Err(ReadFailure::Compacted)) {
            self.has_disk_failed = true;
            result = Err(ReadFailure::Failed("no such entry".to_owned()));
        }
        let request = read.request;
        self.step(Input::EntriesRead { request, result });
    }

    /// Crashes and restarts the node. Up to three pending writes survive.
    fn restart(&mut self, choices: &mut FuzzInput<'_>) -> Option<()> {
        let writes = choices.next_byte()?;
        let tail = choices.next_byte()?;
        let done = usize::from(writes % 4).min(self.pending_writes.len());
        for persist in self.pending_writes.drain(..done) {
            self.disk.write(&persist);
        }

        self.pending_writes.clear();
        self.pending_log_reads.clear();
        self.snapshot_receivers.clear();
        self.pending_read_ids.clear();
        self.written = self.disk.clone();

        let covered = |s: &SnapshotMeta| s.last.index;
        let covered = self.disk.snapshot.as_ref().map_or(LogIndex::ZERO, covered);
        // A state machine with its own disk keeps its applied index.
        self.delivered_index = match tail & 1 {
            0 => covered,
            _ => covered.max(self.delivered_index),
        };

        self.config.start += 1;
        let recovered = self
            .disk
            .recovered_state(self.delivered_index, usize::from(tail) % 8);
        let raft = Raft::new(self.config.clone(), recovered);
        self.raft = raft.expect("a node starts from what it has written");
        Some(())
    }

    fn step(&mut self, input: Input) {
        if self.has_halted {
            return;
        }
        for effect in self.raft.step(input) {
            self.execute_effect(effect);
        }
        if self.has_halted {
            return;
        }
        assert_eq!(self.raft.invariants(), Ok(()));
        let status = (self.raft.term(), self.raft.last(), self.raft.log_start());
        let written = (
            self.written.hard_state.term,
            self.written.log.last(),
            self.written.log.start,
        );
        assert_eq!(status, written, "the core's state differs from its writes");
        let durable = self.raft.durable();
        let on_disk = self.disk.log.id_at(durable);
        let known = self.written.log.id_at(durable);
        let replaced = on_disk.is_none() || known.is_none();
        assert!(replaced || on_disk == known, "{durable} is not durable");
        assert_eq!(self.raft.handed_out(), self.delivered_index);
    }

    fn execute_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Persist(persist) => {
                self.written.write(&persist);
                self.pending_writes.push_back(persist);
            }
            Effect::Send { to, .. } => assert_ne!(to, TESTED_NODE_ID),
            Effect::SendSnapshot { to, message } => {
                assert!(message.is_valid() && to != TESTED_NODE_ID);
                assert_eq!(Some(&message.snapshot), self.raft.snapshot());
                assert!(
                    self.snapshot_receivers.insert(to),
                    "two snapshots in flight to {to}"
                );
            }
            Effect::Commit(commit) => self.deliver_committed(&commit),
            Effect::Restore(snapshot) => {
                assert_eq!(self.disk.snapshot.as_ref(), Some(&snapshot));
                assert!(snapshot.last.index > self.delivered_index);
                self.delivered_index = snapshot.last.index;
            }
            Effect::Read {
                request,
                from,
                through,
                bytes_max,
            } => {
                assert!(from <= through && through <= self.written.log.last().index);
                self.pending_log_reads.push_back(PendingLogRead {
                    request,
                    from,
                    through,
                    bytes_max,
                });
            }
            Effect::ReadReady(ready) => ready.reads.iter().for_each(|read| self.finish_read(*read)),
            Effect::ReadFailed { reads, .. } => {
                reads.iter().for_each(|read| self.finish_read(*read));
            }
            Effect::Halt(violation) => {
                self.has_halted = true;
                match violation {
                    Violation::CommittedConflict { .. } => {}
                    Violation::Log(_) if self.has_disk_failed => {}
                    violation => panic!("{violation}"),
                }
            }
            Effect::RoleChanged { role, .. } => {
                let stands = matches!(role, Role::Leader | Role::Candidate);
                assert!(!stands || self.written.hard_state.voted_for == Some(TESTED_NODE_ID));
            }
            Effect::Appended { first, count, term } => {
                assert!(
                    count == 0 || self.written.log.id_at(first) == Some(LogId::new(term, first))
                );
            }
            Effect::Rejected(_)
            | Effect::ConfigurationChanged(_)
            | Effect::TransferEnded { .. }
            | Effect::SteppedDown(_)
            | Effect::Ignored { .. } => {}
        }
    }

    fn deliver_committed(&mut self, commit: &Commit) {
        assert!(commit.through > self.delivered_index);
        assert!(
            commit.through <= self.disk.log.last().index,
            "not on the disk"
        );
        for entry in commit.entries.iter() {
            assert!(entry.id.index > self.delivered_index);
            assert_eq!(self.disk.log.get(entry.id.index), Some(entry));
        }
        let last = commit.entries.last().map(|entry| entry.id.index);
        assert!(last.is_none_or(|last| last == commit.through));
        self.delivered_index = commit.through;
    }

    fn finish_read(&mut self, read: ReadId) {
        assert!(
            self.pending_read_ids.remove(&read),
            "a response without a request"
        );
    }
}

/// Generates the initial disk: a log of a few terms, a term, and sometimes a vote and a snapshot.
fn generate_disk(choices: &mut FuzzInput<'_>) -> Option<DiskState> {
    let mut disk = DiskState::default();
    let mut term = Term(0);
    for _ in 0..choices.below(10)? {
        let what = choices.next_byte()?;
        term = Term(term.0.max(1) + u64::from(what & 1));
        let (kind, data) = match what {
            250.. => {
                let voters = Configuration::of([1, 2, 4].map(NodeId));
                (EntryKind::Configuration, voters.encode())
            }
            _ => (
                EntryKind::Command,
                Bytes::from(vec![what; usize::from(what)]),
            ),
        };
        let entry = Entry::new(term, disk.log.last().index.next(), kind, data);
        disk.log.entries.push_back(entry);
    }

    disk.hard_state.term = Term(term.0 + u64::from(choices.below(2)?));
    if disk.hard_state.term > Term(0) {
        let vote = choices.below(4)?;
        disk.hard_state.voted_for = (vote > 0).then_some(NodeId(vote.into()));
    }

    let covered = u64::from(choices.below(10)?);
    let compaction_margin = u64::from(choices.below(4)?);
    if covered > 0
        && let Some(last) = disk.log.id_at(LogIndex(covered))
    {
        disk.snapshot = Some(SnapshotMeta {
            last,
            configuration: Configuration::of([1, 2, 3].map(NodeId)).into(),
        });
        while disk.log.start.index.0 + compaction_margin < covered {
            disk.log.start = disk.log.entries.pop_front()?.id;
        }
    }
    Some(disk)
}

fn generate_membership_change(choices: &mut FuzzInput<'_>) -> Option<Change> {
    let what = choices.next_byte()?;
    let mut steps = Vec::new();
    for _ in 0..what >> 5 {
        let node = NodeId(choices.below(6)?.into());
        steps.push(match choices.below(5)? {
            0 => MemberChange::AddVoter(node),
            1 => MemberChange::AddLearner(node),
            2 => MemberChange::Join(node),
            3 => MemberChange::Remove(node),
            _ => MemberChange::SetPriority(node, u32::from(choices.next_byte()?)),
        });
    }
    Some(match what & 3 {
        0 => Change::Auto(steps),
        1 => Change::Simple(steps),
        2 => Change::EnterJoint {
            steps,
            auto_leave: what & 4 != 0,
        },
        _ => Change::LeaveJoint,
    })
}
