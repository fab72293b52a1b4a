//! Replaces a disputed state with a snapshot from the leader.
//!
//! That happens in two cases: an operator has trusted another node, or a node that still serves is so far behind that it
//! needs a snapshot. In a *rebuild*, the first case, the node keeps its id and its vote. It asks for a snapshot,
//! records that snapshot as if it had taken it, and restores it.
//!
//! Invariants:
//! - An outvoted node accepts no snapshot without an operator's decision.
//! - Nothing is replaced before the state is durably [set aside](crate::delivery::compare::set_aside), and the state
//!   machine has shown that it can restore the snapshot.
//! - A leader whose own state may differ sends no snapshot for a rebuild.
//! - After a crash before the snapshot is recorded, the rebuild begins again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::{Input, InstallSnapshot, LogId, LogIndex, NodeId, SnapshotMeta};
use raft_net::SnapshotArrived;

use crate::group::{Group, Lifecycle, Ports};
use crate::message::reply::Reply;
use crate::shared::integrity::Finding;
use crate::shared::message::{Apply, SetAside, SetAsideError, ToDelivery};

/// How long a leader waits before it sends a snapshot again.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// After a snapshot could not be used, a node refuses snapshots for a while, because each attempt writes the whole state.
/// The pause begins at [`RETRY_DELAY`], and doubles up to this limit.
const MAX_FAILURE_PAUSE: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(crate) struct Rebuild {
    stage: Stage,
    /// The last entry that the applier has reported as applied.
    applied: LogIndex,
    /// Set after a failed attempt: when the node accepts a snapshot again.
    retry_at: Option<Instant>,
    /// The pause after the last attempt, or zero if that attempt has succeeded.
    pause: Duration,
    /// Whether only this node's responses differ from those of the trusted node. A restart forgets this.
    has_trusted_state: bool,
    /// From this entry on, the snapshot that is being installed knows which commands were duplicates or were refused.
    first_tracked: LogIndex,
    /// When this leader may next send a snapshot to each outvoted peer.
    pub(super) next_transfers: BTreeMap<NodeId, Instant>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    /// The applier tries the snapshot, and sets the state aside. The sender waits for the reply.
    Preparing(SnapshotArrived, Reply<bool>),
    Recording(SnapshotMeta),
}

impl Rebuild {
    /// Whether the last attempt, if there was one, has succeeded.
    pub(crate) fn is_active(&self) -> bool {
        self.retry_at.is_none()
    }

    /// Called when an operator has decided that this node is rebuilt.
    pub(crate) fn begin(&mut self, has_trusted_state: bool) {
        self.has_trusted_state = has_trusted_state;
        self.retry_now();
    }

    fn retry_now(&mut self) {
        self.retry_at = None;
        self.pause = Duration::ZERO;
    }
}

impl<P: Ports> Group<P> {
    /// Returns why this node accepts no snapshot now, if that is because its state is disputed.
    pub(crate) fn snapshot_refusal(&self) -> Option<&'static str> {
        let rebuild = &self.rebuild;

        if !self.view.integrity.accepts_snapshots() {
            Some(
                "the receiving node is outvoted, and keeps its state until an operator runs `raftctl compare --trust`",
            )
        } else if !matches!(rebuild.stage, Stage::Idle) {
            Some("the receiving node is busy with an earlier snapshot")
        } else if rebuild
            .retry_at
            .is_some_and(|at| self.view.now.instant < at)
        {
            Some("the receiving node could not use the last snapshot, and its log says why")
        } else {
            None
        }
    }

    /// Whether the applier works with the received snapshot that ends at `last`.
    pub(crate) fn is_preparing_for(&self, last: LogId) -> bool {
        match &self.rebuild.stage {
            Stage::Preparing(arrived, _) => arrived.message.snapshot.last == last,
            _ => false,
        }
    }

    /// Whether this node has accepted the snapshot for its rebuild.
    pub(crate) fn has_rebuild_snapshot(&self) -> bool {
        let integrity = &self.view.integrity;
        match (integrity.copied_at(), integrity.rebuilds_after()) {
            (Some(copied_at), Some(after)) => {
                copied_at > after && !self.snapshots.is_older_than(copied_at)
            }
            _ => false,
        }
    }

    /// Returns the index after which a snapshot for a rebuild must end. The node accepts that snapshot even if it has
    /// already committed the snapshot's entries.
    pub(crate) fn wanted_snapshot(&self) -> Option<LogIndex> {
        let after = self.view.integrity.rebuilds_after()?;
        (!self.has_rebuild_snapshot()).then_some(after.max(self.rebuild.applied))
    }

    /// Has the applier prepare for a snapshot that would replace a disputed state.
    pub(crate) fn prepare_for_snapshot(&mut self, arrived: SnapshotArrived, reply: Reply<bool>) {
        self.ports.deliver(ToDelivery::SetAside(SetAside {
            data_dir: self.view.config.data_folder().map(Into::into),
            snapshot: arrived.message.snapshot.last,
            is_damaged: self.view.integrity.has_damaged_database(),
        }));
        self.rebuild.stage = Stage::Preparing(arrived, reply);
    }

    pub(crate) fn on_state_set_aside(&mut self, result: Result<LogIndex, SetAsideError>) {
        let is_rebuilding = self.view.integrity.is_rebuilding();
        let rebuild = &mut self.rebuild;
        let Stage::Preparing(arrived, reply) = std::mem::take(&mut rebuild.stage) else {
            return;
        };

        let pause = (2 * rebuild.pause).clamp(RETRY_DELAY, MAX_FAILURE_PAUSE);
        rebuild.retry_now();

        match result {
            Ok(first_tracked) => {
                rebuild.first_tracked = first_tracked;
                self.install_snapshot(arrived, reply);
                return;
            }
            Err(SetAsideError::Outdated(applied)) => rebuild.applied = applied,
            Err(error @ SetAsideError::Restore(_)) if is_rebuilding => {
                tracing::error!("gave up the rebuild: {error}. Then trust the node again");
                self.record_finding(Finding::RebuildFailed);
            }
            Err(error) => {
                tracing::error!("trying again after {pause:?}: {error}");
                rebuild.retry_at = Some(self.view.now.instant + pause);
                rebuild.pause = pause;
            }
        }

        self.remove_if_unused(arrived.message.snapshot.last);
        reply.send(false);
    }

    /// Records a received snapshot without replacing the log. Does so only if this node waits for a snapshot to rebuild
    /// its state, and has committed the snapshot's entries.
    pub(super) fn record_snapshot_for_rebuild(&mut self, last: LogId) -> bool {
        let is_wanted = self
            .wanted_snapshot()
            .is_some_and(|after| last.index > after);
        let meta = self
            .view
            .life
            .running()
            .and_then(|raft| raft.snapshot_at(last.index));
        let Some(meta) = meta else { return false };
        if !is_wanted || meta.last != last {
            return false;
        }

        // Subscribers must not receive entries whose outcomes the snapshot's ledger has forgotten, nor commands that have
        // led to another state. A node with an equal state keeps the other entries, so that its cursors continue.
        let rebuild = &self.rebuild;
        let kept_entries = if rebuild.has_trusted_state {
            last.index.next().0.saturating_sub(rebuild.first_tracked.0)
        } else {
            0
        };
        if let Lifecycle::Running(raft) = &mut self.view.life {
            raft.set_compaction_limits(kept_entries, 0);
        }
        self.step(Input::SnapshotTaken(meta.clone()));
        self.rebuild.stage = Stage::Recording(meta);
        true
    }

    /// Called when a peer's snapshot is about to replace this node's state.
    pub(crate) fn become_copy(&mut self, last: LogIndex) {
        self.outbox.accepted_snapshot = Some(last);
        self.record_finding(Finding::SnapshotAccepted {
            last,
            has_fingerprints: self.view.has_fingerprints,
        });
    }

    pub(crate) fn continue_rebuild(&mut self) {
        // A database must never be ahead of the snapshot that the log records.
        if let Stage::Recording(meta) = &self.rebuild.stage
            && !self.snapshots.has_pending_write()
        {
            self.outbox.applies.push(Apply::Restore(meta.clone()));
            self.rebuild.stage = Stage::Idle;
        }

        let applied = self.ports.applied().index;
        let copied_at = self.view.integrity.copied_at();
        if self.has_rebuild_snapshot() && copied_at.is_some_and(|index| index <= applied) {
            tracing::warn!("this node has rebuilt its state from the leader's snapshot");
            self.record_finding(Finding::Rebuilt);
        }

        self.rebuild.applied = self.rebuild.applied.max(applied);
        self.view.replica_status.wants_snapshot_after = self.wanted_snapshot();
    }

    /// Sends a snapshot to each peer that has asked this leader for one after an operator's decision.
    pub(crate) fn serve_rebuilds(&mut self) {
        let is_disputed = self.view.integrity.is_disputed();
        if !self.view.leads() || !self.view.can_serve(self.view.id) || is_disputed {
            return;
        }

        let wanted: Vec<_> = self
            .view
            .live_statuses()
            .filter_map(|(id, status)| Some((id, status.wants_snapshot_after?.next())))
            .collect();

        let now = self.view.now.instant;
        for (to, index) in wanted {
            let next_at = self.rebuild.next_transfers.entry(to).or_insert(now);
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
