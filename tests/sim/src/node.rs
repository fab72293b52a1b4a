//! One node: its process, and the state that outlives the process.

use std::collections::VecDeque;

use raft_core::{Config, Entry, LogIndex, NodeId, Raft, ReadId, Role, SnapshotMeta, Term, WriteId};

use crate::disk::Disk;
use crate::machine::Machine;
use crate::sets::NodeSet;
use crate::shadow::ShadowLog;
use crate::time::SimEvent;

/// Whether a node is still in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifecycle {
    /// The node is running, or will be restarted.
    Alive,
    /// The node was removed from the cluster, and an operator has shut it down. Its disk is kept.
    Retired,
    /// The node has lost its disk and never returns. The old contents are kept only for the checks.
    Wiped,
}

/// A snapshot file with the state that it contains.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) meta: SnapshotMeta,
    pub(crate) machine: Machine,
    /// Whether the file is complete and synced, so that it survives a crash.
    pub(crate) durable: bool,
}

/// A simulated node. Everything except `process` survives a crash.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) disk: Disk,
    pub(crate) files: Vec<SnapshotFile>,
    /// The state that the state machine has saved to its own disk, if it has such a disk.
    pub(crate) machine_disk: Option<Machine>,
    pub(crate) process: Option<Process>,
    /// The clock's rate, in ticks per 1,000 ticks of an accurate clock.
    pub(crate) rate: u64,
    /// The disk completes no sync until this time.
    pub(crate) stalled_until: u64,
    /// Whether the next sync fails, which crashes the node. `is_disk_full` makes the next write fail in the same way.
    pub(crate) fsync_fails: bool,
    pub(crate) is_disk_full: bool,
    /// The process is paused until this time. Meanwhile, its events are queued in `deferred_events`.
    pub(crate) paused_until: Option<u64>,
    pub(crate) deferred_events: VecDeque<SimEvent>,
    /// The highest term in any message that the node has sent after a sync.
    pub(crate) highest_sent_term: Term,
    /// Whether the node was a member and has been removed.
    pub(crate) was_removed: bool,
}

/// A task in the queue of the state machine.
#[derive(Clone, Debug)]
pub(crate) enum ApplyTask {
    Apply(Entry),
    Restore(SnapshotMeta),
}

/// A client's write that this process has in its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingWrite {
    pub(crate) client: usize,
    pub(crate) attempt: u64,
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
}

/// A client's read that waits for its read index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRead {
    pub(crate) read: ReadId,
    pub(crate) client: usize,
    pub(crate) attempt: u64,
    /// The highest index that any client had observed when the read started.
    pub(crate) min_index: LogIndex,
    pub(crate) start_tick: u64,
}

/// A read that has its read index, and waits until that index is applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadyRead {
    pub(crate) reading: PendingRead,
    pub(crate) index: LogIndex,
    pub(crate) lease_until: Option<u64>,
    pub(crate) on_leader: bool,
}

/// The volatile state of a node, which lasts until the next crash.
pub(crate) struct Process {
    pub(crate) raft: Raft,
    /// The virtual time at which the process started. The node's clock counts from this time.
    pub(crate) started_at: u64,
    /// The ticks that have been reported to the core, including those during pauses.
    pub(crate) clock: u64,
    /// The number of `Input::Tick`s that the core has received. No ticks are delivered during a pause.
    pub(crate) ticks: u64,
    pub(crate) shadow: ShadowLog,
    pub(crate) last_write: WriteId,
    /// The writes not yet confirmed to the core as durable, each with the value of `ticks` when the write began.
    pub(crate) unconfirmed_writes: VecDeque<(WriteId, u64)>,
    /// The value of `ticks` when the core was last notified of a durable write.
    pub(crate) last_confirmed_tick: u64,
    pub(crate) is_sync_scheduled: bool,
    /// The followers with a snapshot transfer in progress.
    pub(crate) snapshot_receivers: NodeSet,
    /// The pending write that installs a received snapshot.
    pub(crate) install_write: Option<WriteId>,

    pub(crate) machine: Machine,
    pub(crate) work: VecDeque<ApplyTask>,
    pub(crate) is_apply_scheduled: bool,
    pub(crate) proposals: Vec<PendingWrite>,
    pub(crate) reads: Vec<PendingRead>,
    pub(crate) ready: Vec<ReadyRead>,
    pub(crate) next_read: u64,

    /// For each peer, the value of `ticks` at its last response. Used to check that an isolated leader steps down.
    pub(crate) response_ticks: Vec<u64>,
    /// The value of `ticks` when this node became leader or its configuration last changed.
    pub(crate) leader_since: u64,
    /// The leadership transfer in progress: its target, its start in `ticks`, and whether an operator requested it.
    pub(crate) transfer: Option<(NodeId, u64, bool)>,
    /// The value of `ticks` when the node was notified that its leader's process is gone.
    pub(crate) leader_gone_tick: Option<u64>,
    /// The value of `ticks` when the node last received a message from its leader.
    pub(crate) leader_contact: u64,
    pub(crate) last_state: CoreState,
}

/// The state that the core reported after its last step. The term and the indexes must never decrease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CoreState {
    pub(crate) term: Term,
    pub(crate) role: Role,
    pub(crate) commit: LogIndex,
    pub(crate) handed_out: LogIndex,
    pub(crate) snapshot: LogIndex,
    pub(crate) log_start: LogIndex,
}

impl CoreState {
    pub(crate) fn of(raft: &Raft) -> Self {
        Self {
            term: raft.term(),
            role: raft.role(),
            commit: raft.commit(),
            handed_out: raft.handed_out(),
            snapshot: raft.snapshot().map_or(LogIndex::ZERO, |s| s.last.index),
            log_start: raft.log_start().index,
        }
    }
}

impl Process {
    pub(crate) fn new(raft: Raft, started_at: u64, shadow: ShadowLog, machine: Machine) -> Self {
        Self {
            last_state: CoreState::of(&raft),
            raft,
            started_at,
            clock: 0,
            ticks: 0,
            shadow,
            last_write: WriteId(0),
            unconfirmed_writes: VecDeque::new(),
            last_confirmed_tick: 0,
            is_sync_scheduled: false,
            snapshot_receivers: NodeSet::default(),
            install_write: None,
            machine,
            work: VecDeque::new(),
            is_apply_scheduled: false,
            proposals: Vec::new(),
            reads: Vec::new(),
            ready: Vec::new(),
            next_read: 0,
            response_ticks: Vec::new(),
            leader_since: 0,
            transfer: None,
            leader_gone_tick: None,
            leader_contact: 0,
        }
    }
}

impl Node {
    /// Returns the node's clock at time `now`, in ticks. The clock keeps running during pauses, as leases require.
    pub(crate) fn clock(&self, now: u64) -> u64 {
        let started_at = self
            .process
            .as_ref()
            .map_or(now, |process| process.started_at);
        (now - started_at) * self.rate / 1_000 / crate::params::TICK
    }

    /// Returns the virtual time at which the node's clock reaches `ticks`.
    pub(crate) fn time_of_tick(&self, ticks: u64) -> u64 {
        let started_at = self
            .process
            .as_ref()
            .map_or(0, |process| process.started_at);
        started_at + (ticks * 1_000 * crate::params::TICK).div_ceil(self.rate)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the node runs and considers itself the leader.
    pub(crate) fn is_leader(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.raft.role() == Role::Leader)
    }

    pub(crate) fn file(&self, meta: &SnapshotMeta) -> Option<&SnapshotFile> {
        self.files.iter().find(|file| file.meta == *meta)
    }

    /// Removes snapshot files that are older than the durable snapshot, unless a pending restore needs them.
    pub(crate) fn remove_old_snapshots(&mut self) {
        let pointer = self.disk.snapshot_index();
        let work = self.process.as_ref().map(|process| &process.work);
        let wanted = |meta: &SnapshotMeta| {
            let restores = |work: &ApplyTask| matches!(work, ApplyTask::Restore(m) if m == meta);
            meta.last.index >= pointer || work.is_some_and(|work| work.iter().any(restores))
        };
        self.files.retain(|file| wanted(&file.meta));
    }
}
