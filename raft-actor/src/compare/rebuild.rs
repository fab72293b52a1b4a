//! Replaces the state of an outvoted node with a snapshot from the leader.
//!
//! The node keeps its id, its vote and its log. It [sets its state aside](super::set_aside), asks for a snapshot, records
//! that snapshot as if it had taken it, and restores it.
//!
//! Invariants:
//! - A node asks for the snapshot only after its own state is durably set aside.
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

/// The pause before a leader sends a snapshot again, and before a node checks again whether it may rebuild itself.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The pause after the state could not be set aside. It is long, because each attempt writes the whole state.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);

#[derive(Default)]
pub(super) struct Rebuild {
    stage: Stage,
    /// Whether an operator has asked for this rebuild.
    is_ordered: bool,
    /// Set if the state could not be set aside.
    retry_at: Option<Instant>,
    /// When this leader may next send a snapshot to each outvoted peer.
    next_transfers: BTreeMap<NodeId, Instant>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    SettingAside,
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
        (self.is_ordered, self.retry_at) = (true, None);
    }
}

impl<P: Ports> Group<P> {
    pub(super) fn continue_rebuild(&mut self) {
        let Some(index) = self.comparer.note(OUTVOTED) else {
            return;
        };
        let rebuild = &mut self.comparer.rebuild;
        match &rebuild.stage {
            Stage::Idle if rebuild.retry_at <= Some(self.view.now.instant) => {
                let is_required = rebuild.is_ordered;
                rebuild.stage = Stage::SettingAside;
                self.set_state_aside(index, is_required);
            }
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

    fn set_state_aside(&mut self, index: LogIndex, is_required: bool) {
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
        if matches!(rebuild.stage, Stage::SettingAside) {
            rebuild.retry_at = delay.map(|delay| self.view.now.instant + delay);
            rebuild.stage = if result.is_ok() {
                Stage::AwaitingSnapshot
            } else {
                Stage::Idle
            };
            self.comparer.own.wants_snapshot_after = result
                .ok()
                .and_then(|applied| outvoted_at.max(Some(applied)));
        }
    }

    /// Returns the index after which this node accepts a snapshot, even of entries that it has committed.
    pub(crate) fn wanted_snapshot(&self) -> Option<LogIndex> {
        self.comparer.own.wants_snapshot_after
    }

    /// Records a received snapshot without replacing the log, if this node waits for one and has committed its entries.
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
        self.step(Input::SnapshotTaken(meta.clone()));
        self.comparer.rebuild.stage = Stage::Recording(meta);
        true
    }

    /// Called when a peer's snapshot is about to replace this node's state.
    pub(crate) fn become_copy(&mut self, last: LogIndex) {
        let comparer = &mut self.comparer;
        // A node can also need a snapshot because it is far behind. If its state is disputed, it may be the right one.
        let disputed_at = comparer.note(OUTVOTED).or(comparer.note(TIE));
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
        if let Some(index) = disputed_at {
            self.set_state_aside(index, true);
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
