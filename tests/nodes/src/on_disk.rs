//! Which nodes keep their state in a [database](crate::database), and the checks that concern only them.
//!
//! All choices come from a separate generator, so they do not change a run without databases.
//!
//! Invariant that is checked (`stored-first`): a node whose database fails has not reported an entry as applied that
//! the database lacks.

use std::time::Duration;

use raft_actor::simulation::Bug;
use raft_actor::{LogId, SnapshotPolicy};

use crate::database::SharedDatabase;
use crate::events::Event;
use crate::simulation::{World, trace};

/// How long an empty entry may take to reach the leader's log, counted from the replacement of a full snapshot.
const MAX_EMPTY_ENTRY_DELAY: Duration = Duration::from_secs(5);

/// The part of a host that concerns its database.
pub(crate) struct DiskState {
    pub(crate) database: SharedDatabase,
    pub(crate) policy: SnapshotPolicy,
    pub(crate) snapshot_pause: Duration,
    /// The node's snapshot when it was last seen.
    snapshot: Option<LogId>,
    pub(crate) has_full_snapshot: bool,
}

impl World {
    /// Prepares the database for a new process. A host without a database may get one, and then migrates its state from
    /// memory.
    pub(crate) fn prepare_database(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let random = &mut self.database_random;
        if host.on_disk.is_none() && random.permille(self.database_permille) {
            host.on_disk = Some(DiskState {
                database: SharedDatabase::new(self.history.clone(), random.next_u64()),
                policy: SnapshotPolicy {
                    every_entries: random.pick(&[10, 30, 60]),
                    // The library multiplies this by 100.
                    margin_entries: random.pick(&[0, 0, 1]),
                    ..SnapshotPolicy::default()
                },
                snapshot_pause: Duration::from_millis(random.pick(&[600, 600, 2_000])),
                snapshot: None,
                has_full_snapshot: false,
            });
            self.counts.add_if(host.has_formed, Event::Migrated);
            trace!(self, "n{at} gets a database");
        }

        if let Some(on_disk) = &self.hosts[at].on_disk {
            let mut database = on_disk.database.lock();
            database.ignores_sync = self.bug == Some(Bug::IgnoredSync);
            database.is_faulty = !self.are_faults_healed;
            database.has_failed = false;
        }
    }

    /// Whether the database of host `at` has returned an error that must stop the node.
    pub(crate) fn has_database_failed(&self, at: usize) -> bool {
        let on_disk = self.hosts[at].on_disk.as_ref();
        on_disk.is_some_and(|it| it.database.lock().has_failed)
    }

    /// Checks `stored-first` on a node whose database has failed.
    pub(crate) fn check_applied_is_stored(&self, at: usize) {
        let host = &self.hosts[at];
        let stored = host
            .on_disk
            .as_ref()
            .and_then(|it| it.database.lock().last_key());
        if let Some(node) = &host.node
            && let Some(stored) = stored
            && let applied = node.status().applied
            && applied.0 > stored
        {
            self.fail(format!(
                "stored-first: n{at} has applied {applied}, but its database ends at {stored}"
            ));
        }
    }

    /// Counts checkpoints, and allows empty entries while a node with a database has a full snapshot to replace.
    pub(crate) fn watch_snapshot(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let Some(node) = &host.node else { return };
        let Some(on_disk) = &mut host.on_disk else {
            return;
        };

        let snapshot = node
            .last_snapshot()
            .filter(|it| on_disk.snapshot != Some(*it));
        if let Some(last) = snapshot {
            let is_checkpoint = node.is_checkpoint(last);
            self.counts.add_if(is_checkpoint, Event::CheckpointTaken);
            self.counts.add_if(
                is_checkpoint && on_disk.has_full_snapshot,
                Event::FullSnapshotReplaced,
            );
            on_disk.snapshot = snapshot;
            on_disk.has_full_snapshot = !is_checkpoint;
            let kind = if is_checkpoint {
                "checkpoint"
            } else {
                "full snapshot"
            };
            trace!(self, "n{at} has a {kind} of entry {last}");
        }

        if on_disk.has_full_snapshot {
            self.history.lock().empty_entries_until = self.queue.now() + MAX_EMPTY_ENTRY_DELAY;
        }
    }
}
