//! Takes, sends and receives snapshots.

use std::time::Duration;

use raft_core::{Input, InstallSnapshot, LogId, NodeId, Raft, SnapshotMeta, WriteId};
use raft_net::{SnapshotArrived, SnapshotSent};
use raft_storage::SnapshotInfo;

use super::Group;
use crate::SnapshotError;
use crate::delivery::CaptureState;
use crate::group::ports::{Ports, Task, ToDelivery};
use crate::message::reply::Reply;
use crate::metrics::SnapshotEvent;
use crate::snapshots::file::Captured;
use crate::view::Link;

impl<P: Ports> Group<P> {
    /// Takes a snapshot if one is due.
    pub(super) fn take_due_snapshot(&mut self) {
        let (progress, bytes) = (self.ports.applied(), self.backlog.applied_bytes());
        if self.snapshots.begin_if_due(&self.view, &progress, bytes) {
            self.ports.deliver(ToDelivery::Capture(CaptureState));
        }
    }

    /// A caller wants a snapshot.
    pub(crate) fn take_snapshot(&mut self, answer: Reply<Result<LogId, SnapshotError>>) {
        let progress = self.ports.applied();
        if self.snapshots.begin_for(answer, &self.view, &progress) {
            self.ports.deliver(ToDelivery::Capture(CaptureState));
        }
    }

    /// The state is captured. A thread of its own writes it.
    pub(crate) fn captured(&mut self, mut captured: Box<Captured>) {
        if let Some(meta) = self.snapshots.captured(captured.index(), &self.view) {
            captured.cluster = self.view.cluster;
            self.ports.start(Task::WriteSnapshot { captured, meta });
        }
    }

    /// A snapshot has been written, or has failed. The protocol records it.
    pub(crate) fn snapshot_written(
        &mut self,
        meta: SnapshotMeta,
        result: Result<SnapshotInfo, String>,
        took: Duration,
    ) {
        let now = self.view.now.instant;
        let info = match result {
            Ok(info) => info,
            Err(why) => {
                self.observer.snapshot(SnapshotEvent::NotTaken);
                return self.snapshots.failed(why, now);
            }
        };
        let last = meta.last;
        self.observer.snapshot_taken(took);
        self.snapshots.written(last, info.bytes, took, now);
        let (sizes, view) = (self.backlog.sizes(), &mut self.view);
        self.snapshots
            .limit_log(last.index, info.bytes, sizes, view);
        self.step(Input::SnapshotTaken(meta));
        if !self.snapshots.is_recording(last) {
            self.snapshots.not_recorded();
            self.remove_snapshot(last);
        }
    }

    /// Removes the file of a snapshot that is not used.
    fn remove_snapshot(&mut self, last: LogId) {
        if self.snapshots.is_useless(last, &self.view) {
            self.ports.start(Task::RemoveSnapshot(last));
        }
    }

    /// All writes up to `through` are durable.
    pub(super) fn snapshots_recorded(&mut self, through: WriteId) {
        while let Some(begins) = self.snapshots.next_recorded(through) {
            self.backlog.sizes().forget(begins.first.prev());
            self.ports.deliver(ToDelivery::LogBegins(begins));
        }
    }

    /// Sends this node's snapshot to a peer. The protocol learns the result.
    pub(crate) fn send_snapshot(&mut self, to: NodeId, message: InstallSnapshot) {
        // An older program cannot read the state after a switch of versions.
        let is_too_old = self.is_too_old(to);
        if is_too_old {
            self.leave_old_peer(to);
        }
        let peer = self.view.peers.get(&to).filter(|_| !is_too_old);
        let address = peer.map(|peer| peer.link.address());
        self.ports.start(Task::SendSnapshot {
            to,
            address,
            message,
        });
    }

    /// The transfer of a snapshot has ended.
    pub(crate) fn snapshot_sent(&mut self, SnapshotSent { to, arrived }: SnapshotSent) {
        match &arrived {
            Ok(()) => tracing::info!(peer = %to, "node {to} has received the snapshot"),
            Err(error) => {
                tracing::warn!(peer = %to, "node {to} has not received the snapshot: {error}")
            }
        }
        let arrived = arrived.is_ok();
        self.observer.snapshot(if arrived {
            SnapshotEvent::Sent
        } else {
            SnapshotEvent::NotSent
        });
        self.step(Input::SnapshotSent { to, arrived });
    }

    /// Whether the state machine has not restored the latest snapshot yet. The record of a newer one would delete its
    /// file.
    fn is_restoring(&self) -> bool {
        let latest = self.view.raft().and_then(Raft::snapshot);
        latest.is_some_and(|latest| latest.last.index > self.ports.applied().index)
    }

    /// A snapshot has arrived in a file of its own. Returns whether this node uses it.
    pub(super) fn snapshot_arrived(&mut self, arrived: SnapshotArrived) -> bool {
        let SnapshotArrived {
            from,
            starts,
            message,
        } = arrived;
        let last = message.snapshot.last;
        let mut wanted = false;
        let is_ready = self.inquiry.is_over(self.view.now.instant) && !self.is_restoring();
        if self.ports.witness(from, starts, None) && is_ready {
            self.step(Input::SnapshotReceived { from, message });
            wanted = self.snapshots.is_recording(last);
        }
        if wanted {
            self.observer.snapshot(SnapshotEvent::Received);
            tracing::info!(peer = %from, %last, "installing a snapshot from node {from}");
        } else {
            self.remove_snapshot(last);
        }
        wanted
    }
}
