//! What a report needs from outside the node's thread: the disk, the subscribers, and the progress of a snapshot.
//!
//! Invariant: the node's thread never waits for any of them.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use actix::Message;
use bytes::Bytes;
use raft_core::{LogId, LogIndex, NodeId};
use raft_net::{ChunkSink, SnapshotOffer, SnapshotReceiver, lock};
use raft_storage::{FolderSpace, Snapshots as _, folder_bytes};

use crate::HealthWarning;
use crate::group::event_loop::event::Event;
use crate::node::shell::Shell;

/// The maximum length of [`NodeResources::subscribers`].
const MAX_LISTED_SUBSCRIBERS: usize = 32;

/// The warnings, the disk usage and the subscribers of a node. They are measured at most about once a second.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeResources {
    /// The time since the measurement. It exceeds a second while a command or the disk hangs.
    pub age: Duration,
    /// Problems that do not stop the node but need an operator's attention.
    pub warnings: Vec<HealthWarning>,
    /// The disk space that the data folder uses apart from the snapshot and the database, or `None` without a data folder.
    pub log_bytes: Option<u64>,
    /// The size of the state machine's database, if it has one.
    pub database_bytes: Option<u64>,
    /// The size of the latest snapshot, if there is one.
    pub snapshot_bytes: Option<u64>,
    /// The space that is left on the disk of the data folder.
    pub free_bytes: Option<u64>,
    /// The time since the [background check](crate::Config::check_bytes_per_second) last finished reading the snapshot
    /// and the log, or `None` if it has not done so since the start.
    pub checked_ago: Option<Duration>,
    /// The number of subscribers, including those that are not listed.
    pub subscriber_count: usize,
    /// At most 32 subscribers: first those with a cursor, then those with the largest lag.
    pub subscribers: Vec<SubscriberReport>,
}

/// One subscriber in [`NodeResources`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SubscriberReport {
    /// The name of its [cursor](crate::Position::Cursor), if it has one.
    pub name: Option<String>,
    /// The index of the last entry that it has handled.
    pub position: LogIndex,
    /// The number of applied entries that it has not handled.
    pub lag: u64,
}

/// Asks `Delivery` for the warnings and for all subscribers.
#[derive(Message)]
#[rtype(result = "(Vec<HealthWarning>, Vec<SubscriberReport>)")]
pub(crate) struct GetSubscribers;

impl Shell {
    /// Carries out [`Task::MeasureResources`](crate::group::event_loop::ports::Task::MeasureResources).
    pub(crate) fn measure_resources(&self, folder: Option<PathBuf>, snapshot: Option<LogId>) {
        let (snapshots, node) = (Arc::clone(&self.snapshots), self.node.clone());
        let sent = self.components.delivery.send(GetSubscribers);
        actix_rt::spawn(async move {
            let (mut warnings, mut subscribers) = sent.await.unwrap_or_default();
            let subscriber_count = subscribers.len();
            subscribers.sort_by_key(|it| (it.name.is_none(), it.position));
            subscribers.truncate(MAX_LISTED_SUBSCRIBERS);
            let measured = actix_rt::task::spawn_blocking(move || {
                let snapshot = snapshot.and_then(|last| snapshots.open(last).ok());
                let snapshot_bytes = snapshot.map(|source| source.info().bytes);
                let space = folder.as_deref().and_then(FolderSpace::measure);
                let database_bytes = space.map(|it| it.database_bytes).filter(|bytes| *bytes > 0);
                let other_bytes = snapshot_bytes.unwrap_or(0) + database_bytes.unwrap_or(0);
                let used = folder.as_deref().map(folder_bytes);
                let has_old_state = folder
                    .as_deref()
                    .is_some_and(crate::delivery::compare::set_aside::exists);
                warnings.extend(has_old_state.then_some(HealthWarning::StateSetAside));
                NodeResources {
                    age: Duration::ZERO,
                    checked_ago: None,
                    warnings,
                    log_bytes: used.map(|used| used.saturating_sub(other_bytes)),
                    database_bytes,
                    snapshot_bytes,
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

/// The latest transfer of a snapshot to this node. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SnapshotProgress(Arc<Mutex<Option<Arc<Transfer>>>>);

struct Transfer {
    began: Instant,
    received_bytes: AtomicU64,
    total_bytes: u64,
}

impl SnapshotProgress {
    /// Returns the received and the total bytes, as long as the transfer's sink exists.
    pub(super) fn bytes(&self) -> Option<(u64, u64)> {
        let latest = lock(&self.0);
        let it = latest.as_ref().filter(|it| Arc::strong_count(it) > 1)?;
        Some((it.received_bytes.load(Ordering::Relaxed), it.total_bytes))
    }

    pub(super) fn began(&self) -> Option<Instant> {
        lock(&self.0).as_ref().map(|transfer| transfer.began)
    }
}

/// Passes snapshots on to a receiver, and records their progress.
pub(crate) struct CountingReceiver(
    pub(crate) Arc<dyn SnapshotReceiver>,
    pub(crate) SnapshotProgress,
);

impl SnapshotReceiver for CountingReceiver {
    fn begin(&self, from: NodeId, offer: &SnapshotOffer) -> Result<Box<dyn ChunkSink>, String> {
        let Self(receiver, SnapshotProgress(latest)) = self;
        let sink = receiver.begin(from, offer)?;
        let transfer = Arc::new(Transfer {
            began: Instant::now(),
            received_bytes: AtomicU64::new(0),
            total_bytes: offer.bytes,
        });
        *lock(latest) = Some(Arc::clone(&transfer));
        Ok(Box::new(CountingSink(sink, transfer)))
    }
}

struct CountingSink(Box<dyn ChunkSink>, Arc<Transfer>);

impl ChunkSink for CountingSink {
    fn write(&mut self, chunk: &Bytes) -> Result<(), String> {
        let Self(sink, transfer) = self;
        let bytes = chunk.len() as u64;
        transfer.received_bytes.fetch_add(bytes, Ordering::Relaxed);
        sink.write(chunk)
    }

    fn finish(self: Box<Self>) -> Result<(), String> {
        self.0.finish()
    }
}
