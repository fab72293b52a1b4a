//! Finds damage in the log and the snapshot, repeats the reads that have failed, and warns.

use std::time::Duration;

use raft_core::quorum::majority;
use raft_core::{Input, LogId, LogIndex, ReadFailure};
use raft_storage::StorageError;

use super::FOLLOWER_WAIT_TIME;
use crate::group::view::ports::CheckPosition;
use crate::group::{Group, Ports, Task};
use crate::monitoring::HealthWarning;

/// After this time without a new snapshot, the node no longer claims that it is healing.
const STALL_TIME: Duration = Duration::from_secs(10);
/// Before each pass, the background check pauses for the time that reading this many bytes would take.
const REST_BYTES: u64 = 32 << 20;

/// Where damage was found.
pub(crate) enum DamagedPart {
    /// The log must be compacted through this index.
    Log(LogIndex),
    Snapshot(LogId),
}

impl<P: Ports> Group<P> {
    pub(crate) fn on_damage_found(&mut self, part: &DamagedPart, error: &StorageError) {
        let Some(raft) = self.view.life.running() else {
            return;
        };

        let healing = &mut self.healing;
        let (known, index) = match *part {
            DamagedPart::Log(through) if through > raft.status().log_start.index => {
                (&mut healing.log_through, through)
            }
            DamagedPart::Snapshot(last) if raft.snapshot().is_some_and(|it| it.last == last) => {
                (&mut healing.snapshot, last.index)
            }
            DamagedPart::Snapshot(last) if healing.substitute == Some(last) => {
                healing.substitute = None;
                return;
            }
            _ => return,
        };

        if known.is_none_or(|known| known < index) {
            *known = Some(index);
            healing.found_at = Some(self.view.now.instant);
            self.metrics.node.damage_found.increment(1);
            tracing::error!("found damage, so check this disk: {error}");
        }
        healing.clean_passes = 0;
    }

    /// Continues the background check. Called on every tick.
    pub(crate) fn continue_check(&mut self) {
        let now = self.view.now.instant;
        let healing = &mut self.healing;
        let Some(raft) = self.view.life.running() else {
            return;
        };

        if let Some((at, position)) = healing.next_check
            && at <= now
        {
            healing.next_check = None;
            let start = || CheckPosition::start(raft.snapshot().map(|it| it.last));
            self.ports
                .start(Task::Check(position.unwrap_or_else(start)));
        }

        // A new leader may have replaced the damaged entries with fewer ones.
        if let Some(through) = healing.log_through {
            healing.log_through = Some(through.min(raft.last().index));
        }
    }

    /// Called on every tick.
    pub(crate) fn update_damage_warning(&mut self) {
        if self.view.life.running().is_none() {
            return;
        }

        let warning = self.is_damaged().then(|| self.damage_warning());
        if self.healing.warning != warning {
            self.healing.warning = warning;
            self.metrics
                .node
                .damaged
                .set_count(warning.is_some().into());
            if let Some(warning @ HealthWarning::Damaged { can_heal, .. }) = warning
                && !can_heal
            {
                tracing::error!("{warning}");
            }
        }
    }

    /// Repeats the reads that Raft waits for. If a follower needs damaged entries, and this node does not hand over the
    /// leadership, serves that follower with a snapshot.
    pub(crate) fn retry_failed_reads(&mut self, hands_over: bool) {
        let now = self.view.now.instant;
        self.healing.retry_at = None;

        let needs_snapshot = !hands_over && self.healing.compaction_target().is_some();
        for (request, read) in std::mem::take(&mut self.healing.failed_reads) {
            match request {
                Some(_) if !self.view.leads() => continue,
                Some(_) if needs_snapshot && self.snapshots.is_older_than(read.from) => {
                    self.healing.follower_waits_until = Some(now + FOLLOWER_WAIT_TIME);
                }
                Some(request) if needs_snapshot => {
                    let result = Err(ReadFailure::Compacted);
                    self.step(Input::EntriesRead { request, result });
                    continue;
                }
                _ => {}
            }
            self.ports.start(Task::ReadLog(request, read));
        }
    }

    fn damage_warning(&self) -> HealthWarning {
        let view = &self.view;
        let healing = &self.healing;
        let now = view.now.instant;
        let applied = self.ports.applied().index;

        // A new snapshot needs a committed entry after the current snapshot, and a commit needs a majority.
        let is_applied = healing.log_through.is_none_or(|through| through <= applied)
            && self.snapshots.is_older_than(applied);
        let expects_snapshot = is_applied
            || healing.found_at.is_some_and(|at| now < at + STALL_TIME)
            || self.snapshots.has_pending_write();
        let is_in_database = self.view.integrity.has_damaged_database();
        let can_heal = !is_in_database
            && (healing.has_machine || healing.log_through.is_none())
            && expects_snapshot
            && self.snapshots.warning(now).is_none();

        let is_intact = |id| {
            view.has_reported(id)
                && view.can_serve(id)
                && view.peer_reports(id, |it| !it.is_damaged)
        };
        let voters = view.configuration().map(|it| &it.voters);
        let can_be_replaced = voters.is_some_and(|all| {
            all.iter().filter(|id| is_intact(**id)).count() >= majority(all.len())
        });

        HealthWarning::Damaged {
            can_heal,
            can_be_replaced,
            is_in_database,
            is_in_index: is_in_database && !self.view.integrity.has_damage_beyond_an_index(),
            can_rebuild: is_in_database && self.can_rebuild_database(),
        }
    }

    /// Schedules the next step of the check. The previous step has read `bytes`. If `next` is `None`, a new pass
    /// begins.
    pub(crate) fn schedule_check(&mut self, bytes: u64, next: Option<CheckPosition>) {
        let config = &self.view.config;
        if let Some(rate) = config.check_bytes_per_second
            && config.data_folder().is_some()
        {
            let bytes = if next.is_some() {
                bytes
            } else {
                bytes + REST_BYTES
            };
            let pause = Duration::from_secs_f64(bytes as f64 / rate as f64);
            self.healing.next_check = Some((self.view.now.instant + pause, next));
        }
    }

    pub(crate) fn on_checked(&mut self, bytes: u64, next: Option<CheckPosition>) {
        self.metrics.node.checked_bytes.increment(bytes);
        self.schedule_check(bytes, next);

        let healing = &mut self.healing;
        if next.is_none() {
            healing.checked_at = Some(self.view.now.instant);
            healing.clean_passes = healing.clean_passes.saturating_add(1);
            if healing.clean_passes == 2 && healing.log_through.is_some() {
                healing.log_through = None;
                tracing::info!("the log is readable again");
            }
        }
    }
}
