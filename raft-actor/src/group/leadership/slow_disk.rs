//! Finds the voters whose disks are much slower than those of a majority, and transfers the leadership if the leader
//! is one of them.
//!
//! A node applies only entries that it has synced itself, so that no snapshot, cursor or database gets ahead of its log.
//! So every command waits for the leader's disk, but not for the disk of a single follower.
//!
//! Invariants:
//! - The leader times the acknowledgements of followers like its own syncs, so a distant follower also counts as slow.
//! - A node waits longer after each such transfer, in case the cause is work that every leader does.

use std::time::{Duration, Instant};

use raft_core::LogIndex;

use super::successor::Reason;
use crate::group::membership::ranking::SLOW_FOLLOWER_SYNCS;
use crate::group::{Group, Ports};

/// A sync is late if it ends this long after the commit, and has taken three times as long as the commit.
const MIN_DELAY: Duration = Duration::from_millis(3);
/// This many late syncs cause a transfer, once syncs have been late for [`MIN_DURATION`]. Each sync that is not late
/// lowers the count by four.
const MAX_LATE_SYNCS: u32 = 2 * SLOW_FOLLOWER_SYNCS;
const MIN_DURATION: Duration = Duration::from_secs(2);
/// The pause after the first transfer. Each of the next four transfers multiplies the pause by four.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// Earlier transfers are forgotten this long after the end of the pause.
const TRANSFER_EXPIRY: Duration = Duration::from_secs(600);

/// Compares the leader's syncs with those of its followers, for one entry at a time.
#[derive(Default)]
pub(crate) struct SlowDisk {
    /// The index of the log's last entry when the previous event was handled.
    last: LogIndex,
    sample: Option<Sample>,
    /// When this node last had no late syncs.
    late_since: Option<Instant>,
    transfers: u32,
    paused_until: Option<Instant>,
}

/// The entry whose syncs are measured.
struct Sample {
    index: LogIndex,
    appended_at: Instant,
    /// The time from which a sync is late. `None` until the entry is committed.
    late_at: Option<Instant>,
    is_counted: bool,
}

impl<P: Ports> Group<P> {
    /// Counts which voters have not synced the measured entry in time. Called before every event, because the event may
    /// be the late sync.
    pub(crate) fn count_late_syncs(&mut self) {
        let now = self.view.now.instant;
        let disk = &mut self.slow_disk;
        let view = &mut self.view;

        if let Some(sample) = &mut disk.sample
            && !sample.is_counted
            && sample.late_at.is_some_and(|at| now >= at)
            && let Some(status) = view.as_leader().map(|raft| raft.status())
        {
            sample.is_counted = true;
            let followers = status.peers.iter().map(|peer| (peer.id, peer.matched));
            for (id, synced) in followers.chain([(view.id, status.durable)]) {
                let count = view.serving.late_syncs.entry(id).or_default();
                if id == view.id && *count == 0 {
                    disk.late_since = Some(now);
                }
                let change = if synced < sample.index { 1 } else { -4 };
                *count = count.saturating_add_signed(change).min(MAX_LATE_SYNCS);
            }
        }
    }

    /// Chooses the entry to measure, and notes when it is committed. Called after every event.
    pub(crate) fn sample_syncs(&mut self) {
        let disk = &mut self.slow_disk;
        let now = self.view.now.instant;

        // Writing or sending a snapshot slows the disk down only for a while.
        let raft = match self.view.as_leader() {
            Some(raft) if !self.snapshots.uses_disk() => raft,
            _ => {
                disk.sample = None;
                return;
            }
        };

        // One long stall of the leader's disk counts only once.
        if let Some(sample) = &disk.sample
            && sample.is_counted
            && raft.durable() >= sample.index
        {
            disk.sample = None;
        }

        if let Some(sample) = &mut disk.sample
            && raft.commit() >= sample.index
        {
            let allowed = MIN_DELAY.max(2 * (now - sample.appended_at));
            sample.late_at.get_or_insert(now + allowed);
        }

        let index = raft.last().index;
        let has_new_entry = index > disk.last;
        disk.last = index;
        if has_new_entry {
            disk.sample.get_or_insert(Sample {
                index,
                appended_at: now,
                late_at: None,
                is_counted: false,
            });
        }
    }

    pub(super) fn transfer_leadership_if_disk_is_slow(&mut self) {
        let now = self.view.now.instant;
        let disk = &self.slow_disk;
        let view = &mut self.view;
        if !view.leads() {
            view.serving.late_syncs.clear();
        }

        let has_lasted = disk
            .late_since
            .is_some_and(|since| now >= since + MIN_DURATION);
        let late_syncs = &mut view.serving.late_syncs;
        let is_slow = late_syncs.get(&view.id) == Some(&MAX_LATE_SYNCS) && has_lasted;
        if !is_slow || disk.paused_until.is_some_and(|until| now < until) {
            return;
        }

        late_syncs.remove(&view.id);
        if self.hand_over(Reason::SlowDisk) {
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
