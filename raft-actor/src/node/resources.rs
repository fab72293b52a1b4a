//! Measures the disk usage and the subscribers of a node.
//!
//! Invariant: the node's thread never waits for the disk or the applier.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raft_core::{LogId, LogIndex};
use raft_storage::{FolderSpace, LogReader, Snapshots as _, folder_bytes};

use super::shell::Shell;
use crate::delivery::compare::set_aside;
use crate::group::event_loop::event::Event;
use crate::group::snapshots::space::SpaceMonitor;
use crate::ledger::timestamp_ms;
use crate::monitoring::{HealthWarning, NodeResources};
use crate::shared::memory::SharedMemory;
use crate::shared::message::GetSubscribers;

/// The maximum length of [`NodeResources::subscribers`].
const MAX_LISTED_SUBSCRIBERS: usize = 32;
const SPACE_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a task that regularly measures the free space and looks for a state that was set aside, until the monitor is
/// dropped.
pub(super) fn watch_folder(monitor: &Arc<SpaceMonitor>, memory: &SharedMemory) {
    let monitor = Arc::downgrade(monitor);
    let warnings = Arc::default();
    memory.add_warning_source(&warnings);

    actix_rt::spawn(async move {
        while let Some(space) = monitor.upgrade()
            && space.folder().is_some()
        {
            let found = actix_rt::task::spawn_blocking(move || {
                space.update();
                if space.folder().is_some_and(set_aside::exists) {
                    vec![HealthWarning::StateSetAside]
                } else {
                    Vec::new()
                }
            });
            *raft_net::lock(&warnings) = found.await.unwrap_or_default();

            // The reserve must return before the log has taken its space.
            let is_urgent = monitor.upgrade().is_some_and(|it| it.needs_reserve());
            let interval = if is_urgent {
                SPACE_INTERVAL / 10
            } else {
                SPACE_INTERVAL
            };
            tokio::time::sleep(interval).await;
        }
    });
}

/// Returns the log time at which the log begins. Raft's own entries have no time, so this reads a few entries.
fn first_time_ms(log: &dyn LogReader, first: LogIndex) -> Option<u64> {
    let entries = log.read(first, LogIndex::MAX, 4 << 10).ok()?;
    entries.iter().find_map(timestamp_ms)
}

impl Shell {
    /// Carries out [`Task::MeasureResources`](crate::group::view::ports::Task::MeasureResources).
    pub(crate) fn measure_resources(
        &self,
        folder: Option<PathBuf>,
        snapshot: Option<LogId>,
        first: LogIndex,
        log_time_ms: u64,
    ) {
        let snapshots = Arc::clone(&self.snapshots);
        let node = self.node.clone();
        let sent = self.components.delivery.send(GetSubscribers);
        actix_rt::spawn(async move {
            let (mut subscribers, content_bytes) = sent.await.unwrap_or_default();
            let subscriber_count = subscribers.len();
            subscribers.sort_by_key(|it| (it.name.is_none(), it.position));
            subscribers.truncate(MAX_LISTED_SUBSCRIBERS);

            let measured = actix_rt::task::spawn_blocking(move || {
                let snapshot_bytes = snapshot
                    .and_then(|last| snapshots.open(last).ok())
                    .map(|source| source.info().bytes);
                let space = folder.as_deref().and_then(FolderSpace::measure);
                let database_bytes = space.map(|it| it.database_bytes).filter(|bytes| *bytes > 0);
                let other_bytes = snapshot_bytes.unwrap_or(0) + database_bytes.unwrap_or(0);
                let used = folder.as_deref().map(folder_bytes);

                NodeResources {
                    age: Duration::ZERO,
                    checked_ago: None,
                    warnings: Vec::new(),
                    log_bytes: used.map(|used| used.saturating_sub(other_bytes)),
                    database_bytes: content_bytes.or(database_bytes),
                    snapshot_bytes,
                    is_checkpoint: false,
                    log_age: first_time_ms(&*snapshots, first)
                        .map(|ms| Duration::from_millis(log_time_ms.saturating_sub(ms))),
                    free_bytes: folder
                        .as_deref()
                        .and_then(raft_storage::platform::free_bytes),
                    subscriber_count,
                    subscribers,
                }
            });
            let resources = measured.await.unwrap_or_default();
            node.do_send(Event::ResourcesMeasured(Box::new(resources)));
        });
    }
}
