//! Replaces the state of an outvoted node with a snapshot from the leader.
//!
//! The node keeps its id, its vote and its log. It [sets its state aside](super::set_aside), asks for a snapshot, records
//! that snapshot as if it had taken it, and restores it.
//!
//! Invariants:
//! - A node whose state is disputed accepts a snapshot only after that state is durably set aside.
//! - A leader whose own state is in doubt sends no snapshot for a rebuild.
//! - After a crash at any step, the node is still outvoted, and begins again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::{Input, InstallSnapshot, LogId, LogIndex, NodeId, SnapshotMeta};
use raft_storage::notes::{COPY, OUTVOTED, TIE};

use super::set_aside::{SetAside, SetAsideError};
use crate::delivery::Apply;
use crate::group::Group;
use crate::group::ports::{Ports, ToDelivery};
use crate::view::Lifecycle;

/// How long a leader waits before it sends a snapshot again. An outvoted node waits equally long before it checks again
/// whether it may rebuild its state.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The pause after the state could not be set aside. It is long, because each attempt writes the whole state.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);

#[derive(Default)]
pub(super) struct Rebuild {
    stage: Stage,
    /// Whether an operator has asked for this rebuild, or the log needs a snapshot anyway.
    is_required: bool,
    /// The index of the dispute for which the state was set aside.
    saved_for: Option<LogIndex>,
    /// The time of the next attempt, if the state could not be set aside.
    retry_at: Option<Instant>,
    /// When this leader may next send a snapshot to each outvoted peer.
    next_transfers: BTreeMap<NodeId, Instant>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    SettingAside(LogIndex),
    AwaitingSnapshot,
    Recording(SnapshotMeta),
    Restoring(LogIndex),
}

impl Rebuild {
    /// Whether an outvoted node makes progress without an operator.
    pub(super) fn is_active(&self) -> bool {
        self.retry_at.is_none()
    }

    pub(super) fn is_installing(&self) -> bool {
        matches!(self.stage, Stage::Recording(_) | Stage::Restoring(_))
    }

    pub(super) fn allow(&mut self) {
        (self.is_required, self.retry_at) = (true, None);
    }
}

impl<P: Ports> Group<P> {
    pub(super) fn continue_rebuild(&mut self) {
        let Some(index) = self.comparer.note(OUTVOTED) else {
            return;
        };
        let rebuild = &mut self.comparer.rebuild;
        match &rebuild.stage {
            Stage::Idle => self.set_state_aside(index),
            // A database must never be ahead of the snapshot that the log records.
            Stage::Recording(meta) if !self.snapshots.has_pending_write() => {
                self.outbox.applies.push(Apply::Restore(meta.clone()));
                rebuild.stage = Stage::Restoring(meta.last.index);
            }
            Stage::Restoring(last) if self.ports.applied().index >= *last => {
                tracing::warn!("this node has rebuilt its state from the leader's snapshot");
                *rebuild = Rebuild::default();
                self.set_note(OUTVOTED, None);
            }
            _ => {}
        }
    }

    /// Returns whether a snapshot may replace the state now. This also applies to a node that needs a snapshot because
    /// it is far behind. A disputed state may be the correct state, so the node first sets it aside and returns
    /// `false`. The leader then sends the snapshot again.
    pub(crate) fn prepare_for_snapshot(&mut self) -> bool {
        let comparer = &mut self.comparer;
        let disputed_at = comparer.note(OUTVOTED).or(comparer.note(TIE));
        let Some(index) = disputed_at.filter(|_| disputed_at != comparer.rebuild.saved_for) else {
            return true;
        };
        comparer.rebuild.is_required |= comparer.own.is_outvoted;
        self.set_state_aside(index);
        false
    }

    fn set_state_aside(&mut self, index: LogIndex) {
        let rebuild = &mut self.comparer.rebuild;
        if !matches!(rebuild.stage, Stage::Idle) || rebuild.retry_at > Some(self.view.now.instant) {
            return;
        }
        rebuild.stage = Stage::SettingAside(index);
        let is_required = rebuild.is_required || !self.comparer.own.is_outvoted;
        let data_dir = self.view.config.data_folder().map(Into::into);
        self.ports.deliver(ToDelivery::SetAside(SetAside {
            data_dir,
            index,
            is_required,
        }));
    }

    /// Handles the applier's answer, which has the index of the last entry that the state includes.
    pub(crate) fn on_state_set_aside(&mut self, result: Result<LogIndex, SetAsideError>) {
        let outvoted_at = self.comparer.note(OUTVOTED);
        let rebuild = &mut self.comparer.rebuild;
        let is_new = rebuild.retry_at.is_none();
        let delay = match &result {
            Ok(_) => None,
            Err(SetAsideError::Write(_)) => Some(WRITE_RETRY_DELAY),
            Err(_) => Some(RETRY_DELAY),
        };
        if let Err(error) = &result
            && (is_new || delay == Some(WRITE_RETRY_DELAY))
        {
            tracing::error!("cannot set this node's state aside: {error}");
        }
        let Stage::SettingAside(index) = rebuild.stage else {
            return;
        };
        rebuild.retry_at = delay.map(|delay| self.view.now.instant + delay);
        (rebuild.stage, rebuild.saved_for) = (Stage::Idle, result.is_ok().then_some(index));
        if let Ok(applied) = result
            && outvoted_at == Some(index)
        {
            tracing::warn!(
                "waiting for the leader's snapshot. If none arrives, transfer the leadership to a node with this \
                 release. If no node serves, run `raftctl compare --trust` with the node whose state is right"
            );
            rebuild.stage = Stage::AwaitingSnapshot;
            self.comparer.own.wants_snapshot_after = Some(index.max(applied));
        }
    }

    /// Returns the index after which a snapshot for a rebuild must end. The node accepts that snapshot even if it has
    /// already committed the snapshot's entries.
    pub(crate) fn wanted_snapshot(&self) -> Option<LogIndex> {
        self.comparer.own.wants_snapshot_after
    }

    /// Records a received snapshot without replacing the log. Does so only if this node waits for a snapshot to rebuild
    /// its state, and has committed the snapshot's entries.
    pub(crate) fn record_snapshot_for_rebuild(&mut self, last: LogId) -> bool {
        let is_wanted = self
            .wanted_snapshot()
            .is_some_and(|after| last.index > after);
        let meta = self
            .view
            .life
            .running()
            .and_then(|raft| raft.snapshot_at(last.index));
        let Some(meta) = meta.filter(|meta| is_wanted && meta.last == last) else {
            return false;
        };
        // The snapshot's ledger may have forgotten which earlier commands were duplicates, so subscribers must not
        // receive those entries from this node's log.
        if let Lifecycle::Running(raft) = &mut self.view.life {
            raft.set_compaction_limits(0, 0);
        }
        self.step(Input::SnapshotTaken(meta.clone()));
        self.comparer.rebuild.stage = Stage::Recording(meta);
        true
    }

    /// Called when a peer's snapshot is about to replace this node's state.
    pub(crate) fn become_copy(&mut self, last: LogIndex) {
        let comparer = &mut self.comparer;
        if comparer.own.is_outvoted && !matches!(comparer.rebuild.stage, Stage::Recording(_)) {
            comparer.rebuild.stage = Stage::Restoring(last);
        }
        (
            comparer.own.marker,
            comparer.own.parts,
            comparer.own.wants_snapshot_after,
        ) = Default::default();
        (
            comparer.ignored_through,
            comparer.hashing,
            comparer.in_minority_at,
        ) = (last, None, None);
        if comparer.has_fingerprints {
            self.set_note(COPY, Some(last));
        }
    }

    /// Sends a snapshot to each outvoted peer that has asked this leader for one.
    pub(super) fn serve_rebuilds(&mut self) {
        let (comparer, now) = (&self.comparer, self.view.now.instant);
        let is_in_doubt = comparer.note(TIE).or(comparer.in_minority_at).is_some();
        if !self.view.leads() || !self.view.can_serve(self.view.id) || is_in_doubt {
            return;
        }
        let wanted = self
            .live_statuses()
            .filter_map(|(id, it)| Some((id, it.wants_snapshot_after?.next())));
        for (to, index) in Vec::from_iter(wanted) {
            let next_at = self
                .comparer
                .rebuild
                .next_transfers
                .entry(to)
                .or_insert(now);
            if self.snapshots.is_sending_to(to) {
                *next_at = now + RETRY_DELAY;
            } else if self.ports.applied().index < index {
                self.propose_empty_entry();
            } else if !self.snapshots.is_full_through(index) {
                self.request_full_snapshot(index, None);
            } else if *next_at <= now
                && let Some(raft) = self.view.raft()
                && let Some(snapshot) = raft.snapshot().cloned()
            {
                *next_at = now + RETRY_DELAY;
                self.send_snapshot(
                    to,
                    InstallSnapshot {
                        term: raft.term(),
                        snapshot,
                    },
                );
            }
        }
    }
}
