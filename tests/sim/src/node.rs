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
    /// It was removed, and an operator has shut it down; its disk is kept.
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

/// A simulated node. Everything except `run` survives a crash.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) disk: Disk,
    pub(crate) files: Vec<SnapshotFile>,
    /// What the state machine's own disk holds, if it has one.
    pub(crate) machine_disk: Option<Machine>,
    pub(crate) run: Option<Process>,
    /// The clock's rate, in ticks per 1,000 ticks of an accurate clock.
    pub(crate) rate: u64,
    /// The disk completes no sync until this time.
    pub(crate) stalled_until: u64,
    /// The next sync fails, which crashes the node. `is_full` does the same for the next write.
    pub(crate) fsync_fails: bool,
    pub(crate) is_full: bool,
    /// The process is paused until this time. Its events queue up in `waiting`.
    pub(crate) paused_until: Option<u64>,
    pub(crate) waiting: VecDeque<SimEvent>,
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

/// The volatile state of a node, from a start until the next crash.
pub(crate) struct Process {
    pub(crate) raft: Raft,
    /// The virtual time of its start, from which its clock counts.
    pub(crate) started_at: u64,
    /// The ticks that have been reported to the core, including those during pauses.
    pub(crate) clock: u64,
    /// The number of `Input::Tick`s, which excludes pauses.
    pub(crate) ticks: u64,
    pub(crate) shadow: ShadowLog,
    pub(crate) last_write: WriteId,
    /// The writes that the core does not know to be durable, each with the value of `ticks` when it began.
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

    /// When each peer last responded, in `ticks`. Used to check that an isolated leader steps down.
    pub(crate) response_ticks: Vec<u64>,
    /// When this node began to lead, or its configuration changed, in `ticks`.
    pub(crate) leader_since: u64,
    /// The leadership transfer in progress: its target, its start in `ticks`, and whether an operator requested it.
    pub(crate) transfer: Option<(NodeId, u64, bool)>,
    /// When the node was notified that its leader's process is gone, in `ticks`.
    pub(crate) leader_gone_tick: Option<u64>,
    /// When the node last received a message from its leader, in `ticks`.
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
    /// Returns the ticks on the node's clock at `now`. They include pauses, as leases require.
    pub(crate) fn clock(&self, now: u64) -> u64 {
        let started_at = self.run.as_ref().map_or(now, |run| run.started_at);
        (now - started_at) * self.rate / 1_000 / crate::params::TICK
    }

    /// Returns the virtual time at which the node's clock reaches `ticks`.
    pub(crate) fn time_of_tick(&self, ticks: u64) -> u64 {
        let started_at = self.run.as_ref().map_or(0, |run| run.started_at);
        started_at + (ticks * 1_000 * crate::params::TICK).div_ceil(self.rate)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.run.is_some()
    }

    /// Whether the node runs and considers itself the leader.
    pub(crate) fn is_leader(&self) -> bool {
        let run = self.run.as_ref();
        run.is_some_and(|run| run.raft.role() == Role::Leader)
    }

    pub(crate) fn file(&self, meta: &SnapshotMeta) -> Option<&SnapshotFile> {
        self.files.iter().find(|file| file.meta == *meta)
    }

    /// Removes snapshot files that are older than the durable snapshot, unless a pending restore needs them.
    pub(crate) fn remove_old_snapshots(&mut self) {
        let pointer = self.disk.snapshot_index();
        let work = self.run.as_ref().map(|run| &run.work);
        let wanted = |meta: &SnapshotMeta| {
            let restores = |work: &ApplyTask| matches!(work, ApplyTask::Restore(m) if m == meta);
            meta.last.index >= pointer || work.is_some_and(|work| work.iter().any(restores))
        };
        self.files.retain(|file| wanted(&file.meta));
    }
}
