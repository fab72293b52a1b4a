//! Transfers the leadership if the leader's disk is much slower than those of a majority.
//!
//! A node applies only entries that it has synced itself, so that no snapshot, cursor or database gets ahead of its log.
//! So every command waits for the leader's disk, but not for the disk of a single follower.
//!
//! Invariants:
//! - The leadership never moves to a lower priority, because this node would take it back.
//! - A node waits longer after each such transfer, in case the cause is work that every leader does.

use std::time::{Duration, Instant};

use raft_core::{Input, LogIndex};

use crate::group::Group;
use crate::group::ports::Ports;

/// A sync is late if it ends this long after the commit, and has taken three times as long as the commit.
const MIN_DELAY: Duration = Duration::from_millis(3);
/// This many late syncs cause a transfer, once they have lasted for [`MIN_DURATION`]. Each sync in time cancels four.
const MAX_LATE_SYNCS: u32 = 40;
const MIN_DURATION: Duration = Duration::from_secs(2);
/// The pause after the first transfer. It becomes four times as long after each of the next four.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// Earlier transfers are forgotten this long after the end of the pause.
const TRANSFER_EXPIRY: Duration = Duration::from_secs(600);

/// Compares the leader's syncs with those of its followers, for one entry at a time.
#[derive(Default)]
pub(crate) struct SlowDisk {
    /// The last entry at the previous event.
    last: LogIndex,
    /// The measured entry, when it was appended, and when it was committed.
    sample: Option<(LogIndex, Instant, Option<Instant>)>,
    late_syncs: u32,
    /// When `late_syncs` was last 0.
    late_since: Option<Instant>,
    transfers: u32,
    paused_until: Option<Instant>,
}

impl<P: Ports> Group<P> {
    /// Measures the syncs. Called after every event.
    pub(crate) fn measure_own_disk(&mut self) {
        let (disk, now) = (&mut self.slow_disk, self.view.now.instant);
        // Writing or sending a snapshot slows the disk down only for a while.
        let Some(raft) = self
            .view
            .as_leader()
            .filter(|_| !self.snapshots.uses_disk())
        else {
            disk.sample = None;
            return;
        };
        if let Some((index, appended_at, committed_at)) = &mut disk.sample
            && raft.commit() >= *index
        {
            let committed_at = *committed_at.get_or_insert(now);
            if raft.durable() >= *index {
                let is_late =
                    now - committed_at >= MIN_DELAY.max(2 * (committed_at - *appended_at));
                if disk.late_syncs == 0 {
                    disk.late_since = Some(now);
                }
                let change = if is_late { 1 } else { -4 };
                disk.late_syncs = disk
                    .late_syncs
                    .saturating_add_signed(change)
                    .min(MAX_LATE_SYNCS);
                disk.sample = None;
            }
        }
        let last = raft.last().index;
        if std::mem::replace(&mut disk.last, last) < last {
            disk.sample.get_or_insert((last, now, None));
        }
    }

    /// Called on every tick.
    pub(crate) fn transfer_leadership_if_disk_is_slow(&mut self) {
        let (view, disk, now) = (&self.view, &mut self.slow_disk, self.view.now.instant);
        if !view.leads() {
            disk.late_syncs = 0;
        }
        let has_lasted = disk
            .late_since
            .is_some_and(|since| now >= since + MIN_DURATION);
        let is_due =
            disk.late_syncs == MAX_LATE_SYNCS && has_lasted && disk.paused_until <= Some(now);
        let Some(raft) = view.as_leader().filter(|_| is_due) else {
            return;
        };
        disk.late_syncs = 0;
        let priority = |id| raft.configuration().priority(id);
        let is_suitable = |id| priority(id) >= priority(view.id) && view.is_reliable(id);
        if let Some(to) = view.best_successor(raft, is_suitable)
            && self
                .step(Input::TransferLeadership { to: Some(to) })
                .is_none()
        {
            tracing::warn!(%to, "transferring the leadership to node {to}, because this node's disk is slow");
            let disk = &mut self.slow_disk;
            let is_recent = disk
                .paused_until
                .is_some_and(|at| now < at + TRANSFER_EXPIRY);
            disk.transfers = if is_recent {
                (disk.transfers + 1).min(4)
            } else {
                0
            };
            disk.paused_until = Some(now + FIRST_PAUSE * 4_u32.pow(disk.transfers));
        }
    }
}
