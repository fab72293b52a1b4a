//! Backups of a running node.
//!
//! Invariant: a separate thread reads the data folder, as another process would. The node's actors take no part in that.

use std::path::PathBuf;
use std::time::Duration;

use actix::{AsyncContext as _, Handler, Message, ResponseFuture};
use raft_storage::offline::{BackupStream, OfflineError};
use tokio::sync::oneshot;

use crate::errors::SnapshotError;
use crate::group::event_loop::event::Event;
use crate::message::reply::Reply;
use crate::messages::ReadIndex;
use crate::node::Node;
use crate::{Consistency, LogIndex, RaftActor, ReadError};

/// If the state machine is blocked for this long, a stale backup does not wait for a new snapshot.
const BLOCKED_MACHINE_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens a backup of this node's data folder, which you can then write to a file or a connection. The response comes
/// when the whole log has been read and checked.
///
/// The backup contains every command that any node had acknowledged before this request. With [`Consistency::Stale`],
/// it contains what this node has on its disk, and needs no leader.
///
/// A node with a state machine first takes a snapshot, unless its current snapshot already covers the commands that it
/// has applied. Like every snapshot, the new one shortens the log to its
/// [margin](crate::SnapshotPolicy::margin_entries).
///
/// If the snapshot fails, or if the state machine is blocked during a stale backup, the backup contains the previous
/// snapshot and the log. If the previous snapshot is only a checkpoint, which lacks the database, the backup fails.
///
/// Writing the backup [slows down](crate::Config::max_snapshot_bytes_per_second) while the cluster has clients.
///
/// An [outvoted](OfflineError::Outvoted) node gives no backup, not even a stale one. A node whose state is
/// [in the minority](crate::monitoring::HealthWarning::ReplicasDiffer) does give one, because it can be right.
#[derive(Clone, Copy, Debug, Default, Message)]
#[rtype(result = "Result<BackupStream, BackupError>")]
#[non_exhaustive]
pub struct OpenBackup {
    consistency: Consistency,
}

impl OpenBackup {
    /// Creates a request for a backup with this consistency.
    #[must_use]
    pub fn new(consistency: Consistency) -> Self {
        Self { consistency }
    }
}

/// Why a backup could not be opened.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The node keeps its log in memory or in a custom store.
    #[error("this node has no data folder: only a node with one can make a backup")]
    NoDataFolder,
    /// The node has ended, or could not confirm that it has all acknowledged commands.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The data folder cannot be read.
    #[error(transparent)]
    Folder(Box<OfflineError>),
    /// The state is in a database, and the node cannot take a snapshot of it.
    #[error(transparent)]
    Snapshot(SnapshotError),
}

#[derive(Message)]
#[rtype(result = "Option<PathBuf>")]
struct GetDataFolder;

impl Handler<GetDataFolder> for Node {
    type Result = Option<PathBuf>;

    fn handle(&mut self, _: GetDataFolder, _: &mut Self::Context) -> Self::Result {
        self.group.view.config.data_folder().map(PathBuf::from)
    }
}

impl Handler<OpenBackup> for RaftActor {
    type Result = ResponseFuture<Result<BackupStream, BackupError>>;

    fn handle(&mut self, message: OpenBackup, ctx: &mut Self::Context) -> Self::Result {
        let dir = self.node.send(GetDataFolder);
        let actor = ctx.address();
        let node = self.node.clone();
        let rate = self.shared.memory.transfer_rate.clone();

        Box::pin(async move {
            let dir = dir
                .await
                .map_err(|_| ReadError::NodeEnded)?
                .ok_or(BackupError::NoDataFolder)?;

            // A node applies only entries that are synced to its own disk.
            let applied = actor.send(ReadIndex::for_operator().consistency(message.consistency));
            let index = if message.consistency == Consistency::Stale {
                match tokio::time::timeout(BLOCKED_MACHINE_TIMEOUT, applied).await {
                    Ok(Ok(Ok(index))) => index,
                    _ => LogIndex::ZERO,
                }
            } else {
                applied.await.unwrap_or(Err(ReadError::NodeEnded))?
            };

            let (sender, prepared) = oneshot::channel();
            let reply = Reply::for_caller(sender, || Err(SnapshotError::NodeEnded));
            node.do_send(Event::PrepareBackup(index, reply));
            // Even if the snapshot has failed or the node has ended, the folder may have the whole state.
            let prepared = prepared.await;

            let (sender, opened) = oneshot::channel();
            std::thread::Builder::new()
                .name("raft-backup".to_owned())
                .spawn(move || drop(sender.send(BackupStream::open(&dir))))
                .map_err(|_| ReadError::Busy)?;

            let opened = opened.await.map_err(|_| ReadError::NodeEnded)?;
            let keep_to_rate = move |bytes| rate.wait_for(bytes);
            let opened = opened.map(|backup| backup.after_each_write(keep_to_rate));
            opened.map_err(|error| match (error, prepared) {
                (OfflineError::Checkpoint { .. }, Ok(Err(error @ SnapshotError::Write(_)))) => {
                    BackupError::Snapshot(error)
                }
                (error, _) => BackupError::Folder(Box::new(error)),
            })
        })
    }
}
