//! The route that downloads a backup.
//!
//! Invariants:
//! - One backup is open at a time, even if its client has gone. It is closed when its client leaves or stops reading.
//! - The response states its length. After an error, its body ends early and with an error, so clients notice.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE};
use raft_actor::backup::BackupError;
use raft_actor::errors::NodeEnded;
use raft_actor::messages::ReadIndex;
use raft_actor::{Consistency, ReadError};
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use utoipa_axum::routes;

use super::Routes;
use crate::server::node::Node;
use crate::server::protocol::Query;
use crate::wire::{Code, Problem};

const CHUNK_BYTES: usize = 64 << 10;
const QUEUED_CHUNKS: usize = 4;
/// How long a client may take to read a chunk. A mounted router has no other limit.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn routes() -> Routes {
    let slot = Extension(Arc::new(Semaphore::new(1)));
    Routes::new().routes(routes!(download_backup)).layer(slot)
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct BackupParameters {
    /// Whether to return what this node has on its disk, which needs no leader but may lack commands.
    #[serde(default)]
    stale: bool,
}

/// Download a backup
///
/// It contains every command that was acknowledged before the request, and ends with a checksum. `raftctl backup FILE
/// DIR` checks and unpacks it. The response begins when the node has read its whole log. A node serves one download at
/// a time.
#[utoipa::path(
    get,
    path = "/v1/node/backup",
    params(BackupParameters),
    responses((status = 200, description = "The backup file", content_type = "application/octet-stream")),
)]
async fn download_backup(
    node: Node,
    Extension(slot): Extension<Arc<Semaphore>>,
    Query(BackupParameters { stale }): Query<BackupParameters>,
) -> Result<Response, Problem> {
    let consistency = if stale {
        Consistency::Stale
    } else {
        // Without a majority, this request must leave the permit to a stale backup. The backup confirms again,
        // because a stale one would not wait for a busy state machine.
        let confirmed = node.raft.addr().send(ReadIndex::for_operator()).await;
        confirmed
            .map_err(|_| NodeEnded::default())?
            .map_err(BackupError::Read)?;
        Consistency::Linearizable
    };

    let busy = |_| {
        Problem::new(
            Code::Busy,
            "another backup is being downloaded: try again later",
        )
    };
    let permit = slot.try_acquire_owned().map_err(busy)?;

    // Opening cannot be interrupted, so a task keeps the permit even if this request is dropped.
    let opening = tokio::spawn(async move { (node.raft.open_backup(consistency).await, permit) });
    let (backup, permit) = opening.await.map_err(|_| NodeEnded::default())?;
    let backup = backup?;

    let mut missing_bytes = backup.size_bytes();
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_LENGTH, missing_bytes.to_string()),
        (CACHE_CONTROL, "no-store".to_owned()),
    ];

    let (chunks, mut queue) = mpsc::channel::<Bytes>(QUEUED_CHUNKS);
    tokio::task::spawn_blocking(move || {
        // The client can ask again as soon as it has the last chunk, so that one is sent after the permit is free.
        let mut out = ChunkWriter { chunks, last: None };
        let written = backup.write_to(&mut out);
        drop(permit);
        match written {
            Ok(()) => drop(out.send_last()),
            Err(error) => tracing::warn!("the download of a backup was interrupted: {error}"),
        }
    });

    let chunks = futures_util::stream::poll_fn(move |cx| {
        queue.poll_recv(cx).map(|chunk| match chunk {
            Some(chunk) => {
                missing_bytes = missing_bytes.saturating_sub(chunk.len() as u64);
                Some(Ok(chunk))
            }
            None if missing_bytes > 0 => Some(Err(io::Error::other("the backup is incomplete"))),
            None => None,
        })
    });
    Ok((headers, Body::from_stream(chunks)).into_response())
}

/// Passes bytes from a blocking thread to the body of a response. It holds back the last chunk.
struct ChunkWriter {
    chunks: mpsc::Sender<Bytes>,
    last: Option<Bytes>,
}

impl ChunkWriter {
    fn send_last(&mut self) -> io::Result<()> {
        let Some(chunk) = self.last.take() else {
            return Ok(());
        };

        Handle::current()
            .block_on(self.chunks.send_timeout(chunk, STALL_TIMEOUT))
            .map_err(|_| {
                io::Error::other("the connection is closed, or the client has stopped reading")
            })
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send_last()?;
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.last = Some(Bytes::copy_from_slice(chunk));
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl From<BackupError> for Problem {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Read(error @ (ReadError::TimedOut { .. } | ReadError::Outvoted)) => {
                let mut problem = Self::from(error);
                problem.detail += ". To download only what this node has, add stale=true";
                problem
            }
            BackupError::Read(error) => error.into(),
            BackupError::NoDataFolder => Self::new(Code::Conflict, error),
            BackupError::Folder(ref why)
                if matches!(**why, raft_actor::backup::OfflineError::Outvoted { .. }) =>
            {
                Self::new(Code::Conflict, error)
            }
            _ => Self::new(Code::Internal, error),
        }
    }
}
