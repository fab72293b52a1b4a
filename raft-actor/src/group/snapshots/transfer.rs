//! Sends snapshots to peers, and accepts snapshots from peers.

use std::time::Instant;

use raft_core::{Input, InstallSnapshot, LogIndex, NodeId, Raft};
use raft_net::{SnapshotArrived, SnapshotSent};

use super::incoming::SnapshotFilter;
use super::{SnapshotSchedule, SnapshotStage};
use crate::NodeFailure;
use crate::group::{Group, Lifecycle, Ports, Task};
use crate::machine::snapshot_file::SnapshotKind;
use crate::message::reply::Reply;
use crate::metrics::SnapshotEvent;
use crate::monitoring::HistoryKind;
use crate::shared::link::Link;

impl SnapshotSchedule {
    pub(super) fn is_sending_to(&self, id: NodeId) -> bool {
        self.checkpoints.transfers.contains(&id)
    }

    /// Whether the last attempt to take a full snapshot has failed, and is recent or is being repeated.
    pub(crate) fn has_failed(&self, now: Instant) -> bool {
        let (retry_at, failures) = self.retries[SnapshotKind::Full as usize];
        let is_repeated =
            self.kind == SnapshotKind::Full && !matches!(self.stage, SnapshotStage::Idle);
        failures > 0 && (is_repeated || retry_at.is_some_and(|at| now < at + super::WARNING_TIME))
    }
}

impl<P: Ports> Group<P> {
    /// Whether a connected follower waits for a snapshot that this node has yet to take.
    pub(super) fn has_waiting_follower(&self) -> bool {
        let waiting = &self.snapshots.checkpoints.waiting_peers;
        waiting.iter().any(|id| self.view.is_connected(*id))
            || self.healing.is_follower_waiting(self.view.now.instant)
    }

    /// Whether a follower waits for a snapshot, but this node must still wait before its next attempt to take one.
    pub(crate) fn is_withholding_snapshot(&self) -> bool {
        self.has_waiting_follower()
            && !self
                .snapshots
                .may_try(SnapshotKind::Full, self.view.now.instant)
    }

    /// Whether this node is taking a snapshot for a follower, or is sending one.
    pub(crate) fn is_providing_snapshot(&self) -> bool {
        !self.snapshots.checkpoints.transfers.is_empty()
            || (self.has_waiting_follower() && !self.is_withholding_snapshot())
    }

    /// Sends this node's snapshot to a peer. The result of the transfer is later passed to Raft.
    pub(crate) fn send_snapshot(&mut self, to: NodeId, message: InstallSnapshot) {
        if self.delays_transfer(to, message.snapshot.last) {
            return;
        }

        let now = self.view.now.instant;
        let file = self.healing.file_to_send(message.snapshot.last, now);

        let may_send = file.is_some() && self.view.integrity.gives_snapshots();
        let address = match self.view.peers.get(&to) {
            Some(peer) if may_send => Some(peer.link.address()),
            _ => None,
        };
        self.ports.start(Task::SendSnapshot {
            cluster: self.view.cluster,
            to,
            address,
            file: file.unwrap_or(message.snapshot.last),
            message,
        });
    }

    /// Handles the end of a snapshot transfer to a peer.
    pub(crate) fn on_snapshot_sent(&mut self, SnapshotSent { to, arrived }: SnapshotSent) {
        match &arrived {
            Ok(()) => tracing::info!(peer = %to, "node {to} has received the snapshot"),
            Err(error) => {
                tracing::warn!(peer = %to, "node {to} has not received the snapshot: {error}")
            }
        }

        let arrived = arrived.is_ok();
        self.metrics.count_snapshot_event(if arrived {
            SnapshotEvent::Sent
        } else {
            SnapshotEvent::SendFailed
        });
        self.end_transfer(to, arrived);
    }

    pub(crate) fn end_transfer(&mut self, to: NodeId, arrived: bool) {
        self.snapshots.checkpoints.transfers.remove(&to);
        self.step(Input::SnapshotSent { to, arrived });
    }

    /// Whether the state machine has yet to restore the latest snapshot. Accepting a newer snapshot would delete the
    /// file that the state machine still needs.
    fn is_restoring(&self) -> bool {
        let latest = self.view.raft().and_then(Raft::snapshot);
        latest.is_some_and(|latest| latest.last.index > self.ports.applied().index)
    }

    fn accepts_snapshot(&mut self, arrived: &SnapshotArrived) -> bool {
        self.ports
            .record_disk_claim(arrived.from, arrived.starts, None)
            && self.disk_loss_check.is_finished(self.view.now.instant)
            && !self.is_restoring()
            && self.snapshot_refusal().is_none()
    }

    /// Handles a snapshot that has been received into its own file. The reply says whether this node uses it.
    pub(crate) fn on_snapshot_arrived(&mut self, arrived: SnapshotArrived, reply: Reply<bool>) {
        // A leader sends a damaged database if no node that is up to date is intact. This node's older state may be.
        let may_be_better = self.view.has_damaged_database(arrived.from)
            && self.ports.applied().index > LogIndex::ZERO;
        if (self.view.integrity.is_disputed() || may_be_better) && self.accepts_snapshot(&arrived) {
            self.prepare_for_snapshot(arrived, reply);
        } else {
            self.install_snapshot(arrived, reply);
        }
    }

    /// Replaces the state with a received snapshot, or removes the snapshot if this node does not accept it.
    pub(super) fn install_snapshot(&mut self, arrived: SnapshotArrived, reply: Reply<bool>) {
        let is_accepted = self.accepts_snapshot(&arrived);
        let SnapshotArrived { from, message, .. } = arrived;
        let last = message.snapshot.last;
        if is_accepted && !self.record_snapshot_for_rebuild(last) {
            self.step(Input::SnapshotReceived { from, message });
        }

        let is_used = is_accepted && self.snapshots.is_recording(last);
        if is_used {
            self.become_copy(last.index);
            self.metrics.count_snapshot_event(SnapshotEvent::Received);
            tracing::info!(peer = %from, %last, "installing a snapshot from node {from}");
            self.record_snapshot_installed(from);
        } else {
            self.remove_if_unused(last);
        }
        reply.send(is_used);
    }

    fn record_snapshot_installed(&mut self, from: NodeId) {
        let cause = if self.view.integrity.gives_snapshots() {
            format!("node {from} no longer had the missing entries")
        } else {
            format!("the state of node {from} replaces the outvoted one")
        };
        let began = self.snapshot_progress.began();
        self.record(HistoryKind::SnapshotInstalled, self.view.id, &cause, began);
    }

    /// Updates the [`SnapshotFilter`] for the threads that receive snapshots. If those threads have refused a snapshot
    /// because this node has committed more, checks that the log contains the snapshot's last entry. If it does not,
    /// committed entries have diverged, and this node fails.
    pub(crate) fn publish_snapshot_filter(&self) -> Result<(), NodeFailure> {
        let Lifecycle::Running(raft) = &self.view.life else {
            return Ok(());
        };

        let filter = SnapshotFilter {
            term: raft.term(),
            leader: raft.leader(),
            commit_index: self
                .wanted_snapshot()
                .map_or(raft.commit(), |wanted| wanted.min(raft.commit())),
            refusal: self.snapshot_refusal(),
            cluster: self.view.cluster,
            refused_snapshot: None,
        };
        let before = std::mem::replace(&mut *self.incoming_snapshots.lock_filter(), filter);

        if let Some((leader, last)) = before.refused_snapshot
            && raft.contradicts_committed(last)
        {
            let violation = raft_core::Violation::CommittedConflict {
                leader,
                term: raft.term(),
                index: last.index,
            };
            return Err(violation.into());
        }
        Ok(())
    }
}
