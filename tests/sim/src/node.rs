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
    pub(crate) is_durable: bool,
}

/// A simulated node. Everything except `process` survives a crash.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) disk: Disk,
    pub(crate) files: Vec<SnapshotFile>,
    /// The state that the state machine has saved to its own disk, if it has such a disk.
    pub(crate) persisted_machine: Option<Machine>,
    pub(crate) process: Option<Process>,
    /// The clock's rate, in ticks per 1,000 ticks of an accurate clock.
    pub(crate) clock_rate_permille: u64,
    /// The disk completes no sync until this time.
    pub(crate) disk_stalled_until: u64,
    /// Whether the next sync fails, which crashes the node. `is_disk_full` makes the next write fail in the same way.
    pub(crate) will_fsync_fail: bool,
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

/// A client's write that the node has appended to its log but not answered yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingWrite {
    pub(crate) client_index: usize,
    pub(crate) attempt_id: u64,
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
}

/// A client's read that waits for its read index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRead {
    pub(crate) read: ReadId,
    pub(crate) client_index: usize,
    pub(crate) attempt_id: u64,
    /// The highest index that any client had observed when the read started.
    pub(crate) min_visible_index: LogIndex,
    pub(crate) start_tick: u64,
}

/// A read that has its read index, and waits until that index is applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadyRead {
    pub(crate) request: PendingRead,
    pub(crate) read_index: LogIndex,
    pub(crate) lease_expiry_tick: Option<u64>,
    pub(crate) is_on_leader: bool,
}

/// The volatile state of a node, which lasts until the next crash.
pub(crate) struct Process {
    pub(crate) raft: Raft,
    /// The virtual time at which the process started. The node's clock counts from this time.
    pub(crate) started_at: u64,
    /// The number of clock ticks that have been reported to the Raft core, including those that passed during pauses.
    pub(crate) clock: u64,
    /// The number of `Input::Tick`s that the core has received. No ticks are delivered during a pause.
    pub(crate) ticks: u64,
    pub(crate) shadow: ShadowLog,
    pub(crate) last_write: WriteId,
    /// The writes not yet confirmed to the core as durable, each with the value of `ticks` when the write
    /// began.
    pub(crate) unconfirmed_writes: VecDeque<(WriteId, u64)>,
    /// The tick at which the core was last notified of a durable write, counted in `ticks`.
    pub(crate) last_confirmed_tick: u64,
    pub(crate) is_sync_scheduled: bool,
    /// The followers with a snapshot transfer in progress.
    pub(crate) snapshot_receivers: NodeSet,
    /// The pending write that installs a received snapshot.
    pub(crate) pending_install: Option<WriteId>,

    pub(crate) machine: Machine,
    pub(crate) tasks: VecDeque<ApplyTask>,
    pub(crate) is_apply_scheduled: bool,
    pub(crate) pending_writes: Vec<PendingWrite>,
    pub(crate) reads: Vec<PendingRead>,
    pub(crate) ready_reads: Vec<ReadyRead>,
    pub(crate) last_read_id: u64,

    /// For each peer, the tick of its last response, counted in `ticks`. Used to check that an isolated
    /// leader steps down.
    pub(crate) last_response_ticks: Vec<u64>,
    /// The tick at which this node became leader or its configuration last changed, counted in `ticks`.
    pub(crate) leader_since_tick: u64,
    /// The leadership transfer in progress: its target, the tick at which it started, and whether an operator requested
    /// it.
    pub(crate) leader_transfer: Option<(NodeId, u64, bool)>,
    /// The tick at which the node was notified that its leader's process has exited, counted in `ticks`.
    pub(crate) leader_exit_tick: Option<u64>,
    /// The tick at which the node last received a message from its leader, counted in `ticks`.
    pub(crate) leader_contact_tick: u64,
    pub(crate) last_state: CoreState,
}

/// The state that the core reported after its last step. The term and the indexes must never decrease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CoreState {
    pub(crate) term: Term,
    pub(crate) role: Role,
    pub(crate) commit: LogIndex,
    pub(crate) delivered_index: LogIndex,
    pub(crate) snapshot_index: LogIndex,
    pub(crate) log_start: LogIndex,
}

impl CoreState {
    pub(crate) fn from_raft(raft: &Raft) -> Self {
        Self {
            term: raft.term(),
            role: raft.role(),
            commit: raft.commit(),
            delivered_index: raft.handed_out(),
            snapshot_index: raft.snapshot().map_or(LogIndex::ZERO, |s| s.last.index),
            log_start: raft.log_start().index,
        }
    }
}

impl Process {
    pub(crate) fn new(raft: Raft, started_at: u64, shadow: ShadowLog, machine: Machine) -> Self {
        Self {
            last_state: CoreState::from_raft(&raft),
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
            pending_install: None,
            machine,
            tasks: VecDeque::new(),
            is_apply_scheduled: false,
            pending_writes: Vec::new(),
            reads: Vec::new(),
            ready_reads: Vec::new(),
            last_read_id: 0,
            last_response_ticks: Vec::new(),
            leader_since_tick: 0,
            leader_transfer: None,
            leader_exit_tick: None,
            leader_contact_tick: 0,
        }
    }
}

impl Node {
    /// Returns the node's clock at time `now`, in ticks. The clock keeps running during pauses, as leases require.
    pub(crate) fn clock_ticks_at(&self, now: u64) -> u64 {
        let started_at = self
            .process
            .as_ref()
            .map_or(now, |process| process.started_at);
        (now - started_at) * self.clock_rate_permille / 1_000 / crate::params::TICK
    }

    /// Returns the virtual time at which the node's clock reaches `ticks`.
    pub(crate) fn time_of_tick(&self, ticks: u64) -> u64 {
        let started_at = self
            .process
            .as_ref()
            .map_or(0, |process| process.started_at);
        started_at + (ticks * 1_000 * crate::params::TICK).div_ceil(self.clock_rate_permille)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the node runs and considers itself the leader.
    pub(crate) fn is_leader(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.raft.role() == Role::Leader)
    }

    pub(crate) fn snapshot_file(&self, meta: &SnapshotMeta) -> Option<&SnapshotFile> {
        self.files.iter().find(|file| file.meta == *meta)
    }

    /// Removes snapshot files that are older than the durable snapshot, unless a pending restore needs them.
    pub(crate) fn remove_old_snapshots(&mut self) {
        let pointer = self.disk.snapshot_index();
        let work = self.process.as_ref().map(|process| &process.tasks);
        let wanted = |meta: &SnapshotMeta| {
            let restores = |work: &ApplyTask| matches!(work, ApplyTask::Restore(m) if m == meta);
            meta.last.index >= pointer || work.is_some_and(|work| work.iter().any(restores))
        };
        self.files.retain(|file| wanted(&file.meta));
    }
}
