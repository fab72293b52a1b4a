//! The steps of taking a snapshot: capturing the state, writing the file, and recording it in the log.

use std::time::Duration;

use raft_core::{Input, LogId, LogIndex, SnapshotMeta, WriteId};

use super::{RETRY_DELAY, STALLED, SnapshotStage, not_running_error};
use crate::errors::SnapshotError;
use crate::group::Group;
use crate::group::view::ports::{Ports, Task};
use crate::machine::disk::damage::StateError;
use crate::machine::snapshot_file::{CapturedState, SnapshotKind, WrittenSnapshot, substitute_id};
use crate::message::reply::Reply;
use crate::metrics::SnapshotEvent;
use crate::monitoring::HistoryKind;
use crate::shared::message::ToDelivery;

impl<P: Ports> Group<P> {
    /// Takes a full snapshot at a caller's request, and sends the result to `answer`.
    pub(crate) fn take_snapshot(&mut self, answer: Reply<Result<LogId, SnapshotError>>) {
        let progress = self.ports.applied();
        let schedule = &mut self.snapshots;
        let error = if self.view.life.running().is_none() {
            not_running_error(&self.view.life)
        } else if progress.is_waiting_for_upgrade || !self.view.integrity.gives_snapshots() {
            SnapshotError::Write(STALLED.into())
        } else if !matches!(schedule.stage, SnapshotStage::Idle)
            && schedule.kind == SnapshotKind::Full
        {
            SnapshotError::InProgress
        } else if self.view.is_on_disk {
            self.request_full_snapshot(progress.index, Some(answer));
            return;
        } else if schedule.is_full_through(progress.index) {
            SnapshotError::NothingNew
        } else {
            schedule.waiting_callers.push(answer);
            self.capture_state(SnapshotKind::Full);
            return;
        };
        answer.send(Err(error));
    }

    pub(super) fn capture_state(&mut self, kind: SnapshotKind) {
        self.snapshots.stage = SnapshotStage::Capturing;
        self.snapshots.kind = kind;
        self.ports.deliver(ToDelivery::CaptureState(kind));
    }

    /// Starts a thread that writes the captured state to a file.
    pub(crate) fn on_state_captured(&mut self, mut captured: Box<CapturedState>) {
        let Some(raft) = self.view.life.running() else {
            self.snapshots.on_shutdown();
            return;
        };
        if !matches!(self.snapshots.stage, SnapshotStage::Capturing)
            || captured.kind != self.snapshots.kind
        {
            return; // This checkpoint was given up.
        }

        let index = captured.last_index();
        let needs_substitute =
            captured.kind == SnapshotKind::Full && self.healing.needs_substitute(index);
        let substitute = match raft.snapshot() {
            Some(meta) if needs_substitute => Some(SnapshotMeta {
                last: substitute_id(index),
                ..meta.clone()
            }),
            _ => None,
        };
        let Some(meta) = raft.snapshot_at(index).or(substitute) else {
            // Either a snapshot from another node covers more entries, or Raft cannot provide the metadata for the
            // captured index yet.
            let (retry_at, _) = &mut self.snapshots.retries[captured.kind as usize];
            *retry_at = Some(self.view.now.instant + RETRY_DELAY);
            self.snapshots.finish(&Err(SnapshotError::NothingNew));
            return;
        };

        self.snapshots.stage = SnapshotStage::Writing(meta.last);
        captured.cluster = self.view.cluster;
        captured.tolerated_damage = if self.is_snapshot_needed() {
            self.tolerated_damage()
        } else {
            None
        };
        self.ports.start(Task::WriteSnapshot { captured, meta });
    }

    /// Handles the end of writing a snapshot file: reports the snapshot to Raft, or schedules another attempt if the
    /// write failed.
    pub(crate) fn on_snapshot_written(
        &mut self,
        meta: SnapshotMeta,
        result: Result<WrittenSnapshot, StateError>,
        took: Duration,
    ) {
        let last = meta.last;
        let kind = self.snapshots.kind;
        let WrittenSnapshot { bytes, finding } = match result {
            Ok(written) => written,
            Err(error) => {
                self.on_snapshot_failed(last.index, error);
                return;
            }
        };

        self.record_snapshot_taken(last, took);

        // Writing a full snapshot also checks the whole database.
        if kind == SnapshotKind::Full {
            self.snapshots.failed_with = None;
            self.on_database_checked(last.index, finding.as_ref().and_then(|it| it.damage));
        }
        if let Some(finding) = &finding {
            tracing::warn!(%last, "this snapshot contains damage, because no intact node is known: {finding}");
            self.healing.damaged_copy = Some(last.index);
        }

        // A substitute has the same state as a damaged snapshot, and is only sent to followers. Raft accepts no second
        // snapshot at that index, so the log is not compacted, and there is no new snapshot to report to callers.
        if last == substitute_id(last.index) {
            tracing::info!(
                bytes,
                "wrote a substitute for the damaged snapshot in {took:?}"
            );
            self.healing.substitute = Some(last);
            self.snapshots.finish(&Err(SnapshotError::NothingNew));
            return;
        }

        // A damaged database asks for another check at once, so the next attempt must wait.
        let retry_at = finding.map(|_| self.view.now.instant + RETRY_DELAY);
        self.snapshots.retries[kind as usize] = (retry_at, 0);
        self.log_snapshot(last, bytes, took);

        // Raft can send the snapshot as soon as it has it, so a checkpoint must be known as such before that.
        let older_checkpoint = self.snapshots.checkpoints.newest;
        self.snapshots
            .on_written(last.index, took, self.view.now.instant);

        self.snapshots.stage = SnapshotStage::Recording(last);
        self.recheck_shorten_request();
        self.limit_log(last.index, bytes);
        self.step(Input::SnapshotTaken(meta));

        if self.snapshots.is_recording(last) {
            self.snapshots.snapshot_bytes = bytes;
        } else {
            // Raft has ignored the snapshot, for example because a newer one has arrived from the leader meanwhile.
            self.snapshots.checkpoints.newest = older_checkpoint;
            self.snapshots.finish(&Err(SnapshotError::NothingNew));
            self.remove_if_unused(last);
        }
    }

    /// Adds the snapshot that ends at `last` to the metrics and to the node's log output.
    fn log_snapshot(&mut self, last: LogId, bytes: u64, took: Duration) {
        self.metrics.count_snapshot_event(SnapshotEvent::Taken);
        self.metrics.node.snapshot_duration.record(took);

        if self.snapshots.retention.is_some() {
            tracing::debug!(%last, "compacted the log after a snapshot in {took:?}");
        } else if self.snapshots.is_taking_checkpoint() {
            tracing::info!(%last, bytes, "took a checkpoint in {took:?}");
        } else {
            tracing::info!(%last, bytes, "took a snapshot in {took:?}");
        }
    }

    fn on_snapshot_failed(&mut self, index: LogIndex, StateError { message, damage }: StateError) {
        if damage.is_some() {
            self.on_database_checked(index, damage);
        }
        if self.snapshots.kind == SnapshotKind::Full {
            self.snapshots.failed_with = damage;
            if self.snapshots.checkpoints.wanted_index.is_some() && self.is_last_failure_tolerated()
            {
                // The callers keep waiting, and the next tick repeats the snapshot.
                self.snapshots.stage = SnapshotStage::Idle;
                return;
            }
        }

        self.metrics
            .count_snapshot_event(SnapshotEvent::CreationFailed);
        self.snapshots
            .on_write_failed(message, self.view.now.instant);
    }

    /// Whether a caller, a subscriber or a follower waits for a full snapshot.
    fn is_snapshot_needed(&self) -> bool {
        self.snapshots.checkpoints.wanted_index.is_some()
            || self.healing.is_follower_waiting(self.view.now.instant)
    }

    /// Whether the last full snapshot has failed only because of damage that a snapshot may now contain.
    pub(super) fn is_last_failure_tolerated(&self) -> bool {
        let Some(damage) = self.snapshots.failed_with else {
            return false;
        };
        self.tolerated_damage()
            .is_some_and(|tolerated| damage <= tolerated)
    }

    /// Removes a snapshot's file, unless a log write refers to the snapshot or is about to. If Raft has stopped, the
    /// file is removed at the next restart instead.
    pub(super) fn remove_if_unused(&mut self, last: LogId) {
        let Some(raft) = self.view.raft() else { return };
        let is_being_taken = match self.snapshots.stage {
            SnapshotStage::Writing(at) | SnapshotStage::Recording(at) => at == last,
            _ => false,
        };

        let is_used = raft.snapshot().is_some_and(|latest| latest.last == last)
            || is_being_taken
            || self.snapshots.is_recording(last)
            || self.is_preparing_for(last);
        if !is_used {
            self.ports.start(Task::RemoveSnapshot(last));
        }
    }

    /// Completes the snapshots whose metadata was stored by the log writes up to `through`, which are now durable.
    pub(crate) fn on_snapshots_recorded(&mut self, through: WriteId) {
        let schedule = &mut self.snapshots;
        while let Some(&(write, begins)) = schedule.pending_writes.front()
            && write <= through
        {
            schedule.pending_writes.pop_front();
            if matches!(schedule.stage, SnapshotStage::Recording(at) if at == begins.snapshot) {
                schedule.finish(&Ok(begins.snapshot));
            }
            schedule.on_durable_log_start(begins.first, begins.snapshot.index);

            self.memory.log_sizes.remove_through(begins.first.prev());
            self.healing.on_snapshot_recorded(&begins);
            self.ports.deliver(ToDelivery::NewLogStart(begins));
        }
    }

    fn record_snapshot_taken(&mut self, last: LogId, took: Duration) {
        let cause = format!("it covers the log up to entry {}", last.index);
        let began = self.view.now.instant.checked_sub(took);
        let kind = if self.snapshots.is_taking_checkpoint() {
            HistoryKind::CheckpointTaken
        } else {
            HistoryKind::SnapshotTaken
        };
        self.record(kind, self.view.id, &cause, began);
    }
}
