//! Repairs a damaged log or snapshot while the node runs.
//!
//! The state in memory or in the database is intact, so the node can replace a damaged snapshot with a new snapshot. A
//! new snapshot also makes damaged entries unnecessary, and the log is compacted beyond them. Damage is found
//! by ordinary reads and by a slow background check.
//!
//! A follower may need the damaged bytes, and the next commit may depend on that follower. So the node must be able to
//! serve the follower without a further commit. It sends the current snapshot if that snapshot is intact and covers the
//! damaged entries. Otherwise it sends a new full snapshot.
//!
//! Raft accepts a new snapshot only if an entry after the current snapshot is committed. If the current snapshot is
//! damaged and there is no such entry, the node writes the same state to a *substitute* file. The substitute is used
//! only for sending.
//!
//! The node cannot repair the database of a [`DiskStateMachine`](crate::DiskStateMachine), and only
//! [reports](database) its damage.
//!
//! Invariants:
//! - Only applied entries are removed, by an ordinary compaction. So a repair does not change how the node votes.
//! - Without a state machine, the log is the only data, and is never compacted because of damage.

mod database;
pub(crate) mod watch;

use std::time::{Duration, Instant};

use raft_core::{LogId, LogIndex, RequestId};
use raft_storage::ReadEntries;

use crate::error::storage::READ_RETRY_DELAY;
use crate::group::view::ports::CheckPosition;
use crate::group::{Group, Ports};
use crate::machine::snapshot_file::substitute_id;
use crate::monitoring::HealthWarning;
use crate::shared::message::NewLogStart;

/// For how long after a failed attempt to serve a follower the node assumes that the follower still waits.
const FOLLOWER_WAIT_TIME: Duration = Duration::from_secs(2);

/// The known damage of a node, and the progress of its background check. See the [module documentation](self).
#[derive(Default)]
pub(crate) struct Healing {
    has_machine: bool,
    /// The last entry of the latest snapshot that was taken although the database is damaged.
    pub(super) damaged_copy: Option<LogIndex>,
    /// The last entry of the latest restored snapshot. A check at or before this entry has read an earlier database.
    restored_through: LogIndex,
    log_through: Option<LogIndex>,
    snapshot: Option<LogIndex>,
    /// The substitute for the damaged snapshot, once it is written.
    pub(super) substitute: Option<LogId>,
    /// Until this time, a follower is assumed to wait for a new snapshot.
    follower_waits_until: Option<Instant>,
    found_at: Option<Instant>,
    /// How many passes of the check have ended since damage was last found. Only the second pass has certainly read
    /// everything again.
    clean_passes: u32,
    /// The reads that Raft waits for, and when they are repeated.
    failed_reads: Vec<(Option<RequestId>, ReadEntries)>,
    retry_at: Option<Instant>,
    warning: Option<HealthWarning>,
    /// When and where the background check continues. `None` while the check is reading, or if it is turned off.
    next_check: Option<(Instant, Option<CheckPosition>)>,
    checked_at: Option<Instant>,
}

impl Healing {
    pub(crate) fn new(has_machine: bool) -> Self {
        Self {
            has_machine,
            ..Self::default()
        }
    }

    pub(crate) fn warning(&self) -> Option<HealthWarning> {
        self.warning
    }

    /// When the background check last finished a pass.
    pub(crate) fn checked_at(&self) -> Option<Instant> {
        self.checked_at
    }

    pub(crate) fn has_damaged_log(&self) -> bool {
        self.log_through.is_some()
    }

    pub(crate) fn is_retry_due(&self, now: Instant) -> bool {
        self.retry_at.is_some_and(|at| at <= now)
    }

    fn is_damaged(&self) -> bool {
        self.log_through.is_some() || self.snapshot.is_some()
    }

    /// The index through which the log is compacted as soon as a snapshot covers it.
    pub(super) fn compaction_target(&self) -> Option<LogIndex> {
        if self.has_machine {
            self.log_through
        } else {
            None
        }
    }

    /// If a new snapshot would repair damage, returns the index that the snapshot must cover. While a follower waits
    /// for the snapshot, this index is at most `applied`, because the commit of later entries may depend on that
    /// follower.
    pub(super) fn snapshot_target(&self, applied: LogIndex, now: Instant) -> Option<LogIndex> {
        let target = self.compaction_target().max(self.snapshot)?;
        if self.is_follower_waiting(now) {
            Some(target.min(applied))
        } else {
            Some(target)
        }
    }

    pub(super) fn is_follower_waiting(&self, now: Instant) -> bool {
        self.is_damaged() && self.follower_waits_until.is_some_and(|until| now < until)
    }

    /// Whether the snapshot at `index` is damaged, and has no substitute yet.
    pub(super) fn needs_substitute(&self, index: LogIndex) -> bool {
        self.snapshot == Some(index) && self.substitute != Some(substitute_id(index))
    }

    /// Returns the file to send for the snapshot that ends at `last`, or `None` if the follower has to wait for one.
    pub(super) fn file_to_send(&mut self, last: LogId, now: Instant) -> Option<LogId> {
        if self.needs_substitute(last.index) {
            self.follower_waits_until = Some(now + FOLLOWER_WAIT_TIME);
            return None;
        }

        let substitute = self.substitute.filter(|it| it.index == last.index);
        Some(substitute.unwrap_or(last))
    }

    /// Forgets the damage in the entries and the snapshot that a new durable snapshot has replaced.
    pub(super) fn on_snapshot_recorded(&mut self, log: &NewLogStart) {
        let was_damaged = self.is_damaged();
        if self.log_through.is_some_and(|through| through < log.first) {
            self.log_through = None;
        }
        if self.snapshot.is_some_and(|last| last < log.snapshot.index) {
            self.snapshot = None;
        }

        if was_damaged && !self.is_damaged() {
            let NewLogStart { first, snapshot } = log;
            tracing::info!(%first, %snapshot, "repaired the damage with a new snapshot: no data was lost");
        }
    }

    pub(crate) fn on_read_failed(
        &mut self,
        request: Option<RequestId>,
        read: ReadEntries,
        now: Instant,
    ) {
        self.failed_reads.push((request, read));
        self.retry_at.get_or_insert(now + READ_RETRY_DELAY);
    }
}

impl<P: Ports> Group<P> {
    /// Whether the log, the snapshot or the database is known to be damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.healing.is_damaged() || self.view.integrity.has_damaged_database()
    }
}
