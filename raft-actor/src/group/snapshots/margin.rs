//! Decides how many entries stay in the log after a snapshot (the *margin*), and keeps the log within its disk.
//!
//! The *room* is the disk space that the log can use; see [`SpaceMonitor`](crate::group::snapshots::space::SpaceMonitor).
//! On a small disk, a default margin gets a third of it, and the growth between two snapshots an eighth. The rest is for
//! lagging followers, the store's own files and a growing state.
//!
//! Invariant: lack of room never shortens a plain log, a margin that the user has set, or the entries that a named
//! cursor would otherwise find. An outvoted node takes no snapshots at all.

use std::time::Duration;

use raft_core::LogIndex;

use crate::group::{Group, Lifecycle, Ports};
use crate::monitoring::HealthWarning;
use crate::shared::log_sizes::MIB;
use crate::{Config, SnapshotPolicy};

/// The lowest default limit for the size of the margin. The limit is otherwise a quarter of the bytes between two
/// snapshots.
const MIN_MARGIN_BYTES: u64 = 64 * MIB;
/// With a database, the default limit is this many times as high. For lagging followers, a leader also keeps up to
/// this many times the usual limit, or up to three times the size of the snapshot.
const MAX_MARGIN_FACTOR: u64 = 16;
const DEFAULT_KEEP_LOG: Duration = Duration::from_hours(2 * 24);

/// How many entries up to the end of a snapshot stay in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CompactionLimits {
    /// These entries stay in any case.
    margin_entries: u64,
    /// Up to this many entries stay for a follower that lacks them.
    held_entries: u64,
}

impl Config {
    /// Describes the settings that decide the size of the margin.
    pub(crate) fn margin_settings(&self) -> String {
        let settings = (self.snapshots, self.snapshot_margin_bytes, self.keep_log);
        format!("{settings:?}\n")
    }
}

fn has_own_margin_entries(config: &Config) -> bool {
    config.snapshots.margin_entries != SnapshotPolicy::default().margin_entries
}

fn usual_bytes(config: &Config) -> u64 {
    (config.snapshots.every_bytes / 4).max(MIN_MARGIN_BYTES)
}

/// Returns the size limit of the margin, regardless of the room.
fn allowed_bytes(config: &Config, is_on_disk: bool) -> u64 {
    let factor = if is_on_disk { MAX_MARGIN_FACTOR } else { 1 };
    config
        .snapshot_margin_bytes
        .unwrap_or(usual_bytes(config).saturating_mul(factor))
}

/// Returns the size limit of the margin if the user has chosen the margin, so that it does not adapt to the room. A
/// `keep_log` counts only if it asks for more than the default.
pub(super) fn fixed_bytes(config: &Config, is_on_disk: bool) -> Option<u64> {
    let is_fixed = has_own_margin_entries(config)
        || config.snapshot_margin_bytes.is_some()
        || config.keep_log.is_some_and(|age| age > DEFAULT_KEEP_LOG);
    is_fixed.then(|| allowed_bytes(config, is_on_disk))
}

impl<P: Ports> Group<P> {
    /// Returns the room divided by `divisor`, or `u64::MAX` if the log does not adapt to it.
    fn share_of_room(&self, divisor: u64) -> u64 {
        match self.space.log_room_bytes() {
            Some(room) if self.view.has_machine => (room / divisor).max(MIB),
            _ => u64::MAX,
        }
    }

    /// The size limit of the margin on this disk.
    fn margin_bytes(&self) -> u64 {
        let config = &self.view.config;
        let is_on_disk = self.view.is_on_disk;
        fixed_bytes(config, is_on_disk)
            .unwrap_or_else(|| allowed_bytes(config, is_on_disk).min(self.share_of_room(3)))
    }

    /// Whether the log needs a snapshot before the thresholds are reached, because of the room or a smaller margin.
    /// `is_paused` says that a checkpoint would delete a full snapshot that may be needed again.
    pub(super) fn is_log_too_large(&self, is_paused: bool) -> bool {
        let schedule = &self.snapshots;
        let is_on_request =
            schedule.interval_entries == u64::MAX && schedule.interval_bytes == u64::MAX;
        if is_on_request {
            return false;
        }

        let min_growth = if self.view.is_on_disk {
            0
        } else {
            schedule.min_growth_bytes()
        };
        let growth = self
            .share_of_room(if is_paused { 4 } else { 8 })
            .max(min_growth);
        if schedule.growth_bytes(self.memory.applied_bytes()) >= growth {
            return true;
        }

        let margin = self.margin_bytes();
        let has_shrunk = schedule
            .last_margin_bytes
            .is_none_or(|last| margin < last / 2);
        has_shrunk && self.memory.log_sizes.total_bytes() > margin.saturating_add(growth)
    }

    /// Tells Raft how many entries stay behind the new snapshot, which ends at `last`.
    pub(super) fn limit_log(&mut self, last: LogIndex, snapshot_bytes: u64) {
        let limits = self.compaction_limits(last, snapshot_bytes);
        self.snapshots.last_margin_bytes = Some(self.margin_bytes());
        if let Lifecycle::Running(raft) = &mut self.view.life {
            raft.set_compaction_limits(limits.margin_entries, limits.held_entries);
        }
    }

    /// Returns the limits for the snapshot that ends at `last`.
    fn compaction_limits(&self, last: LogIndex, snapshot_bytes: u64) -> CompactionLimits {
        let entries_after = |index: LogIndex| last.0.saturating_sub(index.0);

        let mut limits = match self.snapshots.shorten_target() {
            // A shorter margin would cut off the subscribers that the request spares.
            Some(target) if target.through <= last => CompactionLimits {
                margin_entries: entries_after(target.last_removed),
                held_entries: entries_after(target.last_removed),
            },
            // A snapshot that is too old for an operator's request keeps its margin, because that request can still fail.
            _ => CompactionLimits {
                margin_entries: self.margin_entries(last),
                held_entries: self.held_entries(last, snapshot_bytes),
            },
        };

        // Damaged entries are always removed.
        if let Some(last_damaged) = self.healing.compaction_target() {
            let intact_entries = entries_after(last_damaged);
            limits.margin_entries = limits.margin_entries.min(intact_entries);
            limits.held_entries = limits.held_entries.min(intact_entries);
        }
        limits
    }

    /// Returns how many entries up to `last` the settings, the room and the cursors keep.
    fn margin_entries(&self, last: LogIndex) -> u64 {
        let sizes = &self.memory.log_sizes;
        let config = &self.view.config;
        let configured = self.view.core_config.compaction_margin_entries;

        // Without a state machine, the log is the application's only data, so the log keeps the configured length.
        if !self.view.has_machine || configured == u64::MAX {
            return configured;
        }

        let mut recent = self.recent_entries(last);
        let for_cursors = self.entries_for_cursors(last, configured.max(recent));

        // The default age adapts to the room, even beside a number of entries that does not.
        if config.keep_log.is_none() && config.snapshot_margin_bytes.is_none() {
            recent = recent.min(sizes.entries_within(last, self.share_of_room(3)));
        }

        let wanted = configured.max(recent);
        let within_size_limit = sizes.entries_within(last, self.margin_bytes());
        wanted.min(within_size_limit).max(for_cursors)
    }

    /// Returns how many entries up to `last` can stay for a follower that lacks them.
    ///
    /// The limit is a size. With a limit on their number, the receiver of a large snapshot would never catch up. Between two
    /// large snapshots, the log grows by at least the size of a snapshot.
    fn held_entries(&self, last: LogIndex, snapshot_bytes: u64) -> u64 {
        let held_bytes = usual_bytes(&self.view.config)
            .saturating_mul(MAX_MARGIN_FACTOR)
            .max(snapshot_bytes.saturating_mul(3))
            .min(self.share_of_room(2));
        self.memory.log_sizes.entries_within(last, held_bytes)
    }

    /// Returns how many entries up to `last` are younger than `keep_log`. Without that setting, the entries after the last
    /// command count too, so that a consumer that has every command can continue after a long pause.
    fn recent_entries(&self, last: LogIndex) -> u64 {
        if let Some(age) = self.view.config.keep_log {
            return self.entries_younger_than(last, age);
        }

        let after_last_command = last.0.saturating_sub(self.ports.applied().last_command.0);
        self.entries_younger_than(last, DEFAULT_KEEP_LOG)
            .max(after_last_command)
    }

    fn entries_younger_than(&self, last: LogIndex, age: Duration) -> u64 {
        if age.is_zero() {
            return 0;
        }

        let now_ms = self.ports.applied().log_time_ms;
        let since_ms = now_ms.saturating_sub(age.as_millis() as u64);
        self.memory.log_sizes.entries_since(last, since_ms)
    }

    /// On a small disk, returns how many entries up to `last` the named cursors need. A cursor keeps only as many as the
    /// log could have on a large disk, with a margin of `margin` entries.
    fn entries_for_cursors(&self, last: LogIndex, margin: u64) -> u64 {
        let schedule = &self.snapshots;
        let sizes = &self.memory.log_sizes;
        let allowed = allowed_bytes(&self.view.config, self.view.is_on_disk);
        let is_small = self.margin_bytes() < allowed
            || self.share_of_room(8) < self.view.config.snapshots.every_bytes;

        let cursor = self.memory.oldest_cursor(self.view.log_start());
        let needed = cursor.map_or(0, |(_, position)| last.0.saturating_sub(position.0));
        let longest = margin
            .saturating_add(schedule.interval_entries)
            .min(sizes.entries_within(last, allowed.saturating_add(schedule.interval_bytes)));
        if is_small { needed.min(longest) } else { 0 }
    }

    /// Returns a warning if the size limit of the margin cuts into a `keep_log` that the user has set.
    pub(crate) fn keep_log_warning(&self) -> Option<HealthWarning> {
        let wanted = self.view.config.keep_log?;
        if !self.view.has_machine {
            return None;
        }

        let margin_bytes = self.margin_bytes();
        let begins_ms = self.memory.log_sizes.time_within(margin_bytes)?;
        let now_ms = self.view.log_clock.read(self.view.now.instant).ms;
        let kept = Duration::from_millis(now_ms.saturating_sub(begins_ms));
        (kept < wanted).then_some(HealthWarning::KeepLogTooLong { margin_bytes })
    }
}

#[cfg(test)]
mod tests;
