//! Sends snapshots to peers.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use actix::{Message, Recipient};
use raft_core::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::wire::SnapshotFrame;
use super::{ChunkSource, NotTaken, SnapshotOffer, TransferRate, spawn_transfer};
use crate::dial::{ConnectionError, connect_peer};
use crate::handshake::read_frame;
use crate::local::Purpose;
use crate::transport::close::CloseHandle;
use crate::transport::socket::{DRAIN_TIMEOUT, write_two_buffers};
use crate::{
    DecodeError, DialError, DisconnectReason, EncodeError, EncodedFrame, FrameDecoder,
    FrameEncoder, FrameKind, Limits, LocalNode, Refusal,
};

/// A transfer has ended. This is sent exactly once for each [`SnapshotSender::send`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SnapshotSent {
    /// The id of the node to which the snapshot was sent.
    pub to: NodeId,
    /// `Ok` if the receiver has installed the snapshot. An error does not prove that the snapshot was not installed.
    pub arrived: Result<(), TransferError>,
}

/// Why a snapshot transfer ended without a confirmation that the snapshot was installed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// There is no connection to the receiver.
    #[error(transparent)]
    Unreachable(DialError),
    /// One of the two nodes has refused the other.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// The receiver has rejected the snapshot.
    #[error("rejected by the receiver: {0}")]
    NotTaken(NotTaken),
    /// The connection was lost. The next transfer of the same file resumes where this one stopped.
    #[error("the transfer was interrupted: {0}")]
    Lost(DisconnectReason),
    /// The snapshot cannot be read.
    #[error("cannot read the snapshot: {0}")]
    Source(String),
    /// The offer is invalid.
    #[error(transparent)]
    Offer(EncodeError),
    /// The thread for the transfer could not be started.
    #[error("cannot start a thread for the transfer: {0}")]
    Thread(io::Error),
    /// The transfer was stopped.
    #[error("stopped")]
    Stopped,
    /// The source of the chunks has panicked, or there is a bug in this crate.
    #[error("the transfer panicked")]
    Panicked,
}

impl<E: Into<DisconnectReason>> From<E> for TransferError {
    fn from(error: E) -> Self {
        match error.into() {
            DisconnectReason::Stopped => Self::Stopped,
            reason => Self::Lost(reason),
        }
    }
}

/// Converts a failed attempt to connect into a [`TransferError`].
fn connect_error(error: ConnectionError) -> TransferError {
    match error {
        ConnectionError::Unreachable(DialError::Handshake {
            source: DisconnectReason::Stopped,
            ..
        }) => TransferError::Stopped,
        ConnectionError::Unreachable(error) => TransferError::Unreachable(error),
        ConnectionError::Refused(refusal) => TransferError::Refused(refusal),
        ConnectionError::Lost(reason) => reason.into(),
    }
}

/// The progress of a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotProgress {
    /// The number of chunks of the snapshot.
    pub chunks: u64,
    /// The first chunk that the receiver needs. 0 until the receiver has answered.
    pub from: u64,
    /// The number of chunks sent so far, starting at chunk `from`.
    pub sent: u64,
}

/// Sends the snapshots of a node. Clones share their limits. If the last clone is dropped, the transfers continue.
#[derive(Clone, Debug)]
pub struct SnapshotSender {
    local: LocalNode,
    limits: Limits,
    rate: TransferRate,
    stop_token: CancellationToken,
    transfers: TaskTracker,
}

impl SnapshotSender {
    /// Creates the sender of a node, without a limit for its rate.
    #[must_use]
    pub fn new(local: LocalNode, limits: &Limits) -> Self {
        Self {
            local,
            limits: limits.clone(),
            rate: TransferRate::default(),
            stop_token: CancellationToken::new(),
            transfers: TaskTracker::new(),
        }
    }

    /// Limits the transfers to all peers together to `rate`.
    #[must_use]
    pub fn with_rate(mut self, rate: TransferRate) -> Self {
        self.rate = rate;
        self
    }

    /// Starts sending a snapshot to `peer` at `address` (`host:port`), on a new thread.
    ///
    /// `recipient` receives exactly one message at the end, after `source` was dropped. A failed transfer is not
    /// repeated automatically, but the next transfer of the same file continues where it was interrupted. Send only one
    /// snapshot to a peer at a time, because a second transfer ends the first one.
    pub fn send(
        &self,
        peer: NodeId,
        address: String,
        offer: SnapshotOffer,
        source: Box<dyn ChunkSource>,
        recipient: Recipient<SnapshotSent>,
    ) -> SnapshotTransfer {
        let stop = self.stop_token.child_token();
        let progress = Arc::new(Progress::default());
        progress.chunks.store(offer.chunks(), Ordering::Relaxed);
        let report = Arc::new(ReportOnDrop {
            to: peer,
            recipient,
            result: OnceLock::new(),
            _transfer: self.transfers.token(),
        });
        let transfer = SnapshotTransfer {
            stop_token: stop.clone(),
            progress: Arc::clone(&progress),
        };

        if stop.is_cancelled() {
            drop(source);
            report.set_result(Err(TransferError::Stopped));
            return transfer;
        }

        let snapshot = OutgoingSnapshot {
            peer,
            address,
            local: self.local.clone(),
            limits: self.limits.clone(),
            rate: self.rate.clone(),
            offer,
            closer: CloseHandle::child_of(&stop),
            progress,
            encoder: FrameEncoder::for_snapshots(),
        };
        let span = crate::optional_span(
            || tracing::info_span!("snapshot", node = %self.local.node(), %peer),
        );

        let done = {
            let report = Arc::clone(&report);
            move |result| match result {
                Some(Ok(arrived)) => report.set_result(arrived),
                Some(Err(error)) => report.set_result(Err(TransferError::Thread(error))),
                None => report.set_result(Err(TransferError::Panicked)),
            }
        };

        let name = format!("snap-out-{peer}");
        let work = move || snapshot.run(source);
        if let Err(error) = span.in_scope(|| spawn_transfer(name, work, done)) {
            report.set_result(Err(TransferError::Thread(error)));
        }
        transfer
    }

    /// Stops all transfers, including those that are started later.
    pub fn stop(&self) {
        self.stop_token.cancel();
    }

    /// Waits until all transfers have ended and been reported after [`stop`](Self::stop). This does not wait for peers,
    /// but it does wait for running reads from a [`ChunkSource`].
    pub async fn stopped(&self) {
        self.transfers.close();
        self.transfers.wait().await;
    }
}

/// A handle to a running transfer. The transfer continues if the handle is dropped.
#[derive(Clone, Debug)]
pub struct SnapshotTransfer {
    stop_token: CancellationToken,
    progress: Arc<Progress>,
}

impl SnapshotTransfer {
    /// Stops the transfer.
    pub fn stop(&self) {
        self.stop_token.cancel();
    }

    /// Returns the progress of the transfer.
    #[must_use]
    pub fn progress(&self) -> SnapshotProgress {
        let read = |number: &AtomicU64| number.load(Ordering::Relaxed);
        SnapshotProgress {
            chunks: read(&self.progress.chunks),
            from: read(&self.progress.first_chunk),
            sent: read(&self.progress.sent_chunks),
        }
    }
}

#[derive(Debug, Default)]
struct Progress {
    chunks: AtomicU64,
    first_chunk: AtomicU64,
    sent_chunks: AtomicU64,
}

/// Reports the end of a transfer when dropped, so that the report is sent even after a panic or an early return.
struct ReportOnDrop {
    to: NodeId,
    recipient: Recipient<SnapshotSent>,
    result: OnceLock<Result<(), TransferError>>,
    _transfer: TaskTrackerToken,
}

impl ReportOnDrop {
    fn set_result(&self, arrived: Result<(), TransferError>) {
        // If a result is already set, the first result wins.
        let _ = self.result.set(arrived);
    }
}

impl Drop for ReportOnDrop {
    fn drop(&mut self) {
        let arrived = self.result.take().unwrap_or(Err(TransferError::Panicked));
        self.recipient.do_send(SnapshotSent {
            to: self.to,
            arrived,
        });
    }
}

struct OutgoingSnapshot {
    peer: NodeId,
    address: String,
    local: LocalNode,
    limits: Limits,
    rate: TransferRate,
    offer: SnapshotOffer,
    closer: CloseHandle,
    progress: Arc<Progress>,
    encoder: FrameEncoder,
}

impl OutgoingSnapshot {
    async fn run(mut self, source: Box<dyn ChunkSource>) -> Result<(), TransferError> {
        let result = self.transfer(source).await;
        match &result {
            Ok(()) => tracing::debug!("the receiver has taken the snapshot"),
            Err(TransferError::Stopped) => {}
            Err(error) => tracing::debug!("the receiver has not taken the snapshot: {error}"),
        }
        result
    }

    async fn transfer(&mut self, mut source: Box<dyn ChunkSource>) -> Result<(), TransferError> {
        let offer = SnapshotFrame::Offer(self.offer.clone())
            .encode(&mut self.encoder)
            .map_err(TransferError::Offer)?;

        let connection = connect_peer(
            self.peer,
            &self.address,
            Purpose::Snapshot,
            &self.local,
            &self.limits,
            &self.closer,
        )
        .await
        .map_err(connect_error)?;
        // All frames from the receiver are short, so the decoder keeps the frame length limit of the handshake.
        let mut decoder = connection.decoder;
        let _registration = connection.registration;
        let (mut read, mut write) = tokio::io::split(connection.stream);

        let answer = self.send_offer(offer, &mut read, &mut write, &mut decoder);
        let from = self.closer.run(answer).await??;
        self.progress.first_chunk.store(from, Ordering::Relaxed);
        tracing::debug!(address = %self.address, last = %self.offer.message.snapshot.last, bytes = self.offer.bytes, from, "sending a snapshot");

        for number in from..self.offer.chunks() {
            let frame = self.read_chunk(&mut *source, number)?;
            let write = self.write_throttled(frame, &mut write);
            let work = async {
                tokio::select! {
                    biased;
                    // Until the last chunk has been sent, the only valid answer from the receiver is a rejection.
                    answer = read_answer(&mut read, &mut decoder) => Ok(answer.and_then(unexpected_answer_error)),
                    written = write => written.map(Ok),
                }
            };

            match self.closer.run(work).await? {
                Err(reason) if reason.is_reset() => {
                    let rejection = read_pending_rejection(&mut read, &mut decoder).await;
                    return Err(rejection.unwrap_or_else(|| reason.into()));
                }
                Err(reason) => return Err(reason.into()),
                Ok(result) => result?,
            }
            self.progress.sent_chunks.fetch_add(1, Ordering::Relaxed);
        }
        drop(source);

        let limit = self.limits.snapshot_finish_timeout;
        let last = timeout(limit, read_answer(&mut read, &mut decoder));
        match self.closer.run(last).await? {
            Ok(Ok(ReceiverAnswer::Installed)) => Ok(()),
            Ok(Ok(answer)) => unexpected_answer_error(answer),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(DisconnectReason::Stalled(limit).into()),
        }
    }

    /// Sends the offer, and returns the number of the first chunk that the receiver needs.
    async fn send_offer(
        &self,
        offer: EncodedFrame,
        read: &mut (impl AsyncRead + Unpin),
        write: &mut (impl AsyncWrite + Unpin),
        decoder: &mut FrameDecoder,
    ) -> Result<u64, TransferError> {
        write_two_buffers(write, offer.as_bytes(), &[], self.limits.stall_timeout).await?;

        let limit = self.limits.snapshot_chunk_timeout;
        let answer = timeout(limit, read_answer(read, decoder))
            .await
            .map_err(|_| DisconnectReason::Stalled(limit))??;
        match answer {
            ReceiverAnswer::WantsFromChunk(from) if from <= self.offer.chunks() => Ok(from),
            ReceiverAnswer::WantsFromChunk(number) => {
                let what = "the number of the requested chunk";
                Err(DisconnectReason::Malformed(DecodeError::Number { what, number }).into())
            }
            ReceiverAnswer::Installed => unexpected_answer_error(ReceiverAnswer::Installed),
        }
    }

    /// Reads and encodes a chunk. This blocks.
    fn read_chunk(
        &mut self,
        source: &mut dyn ChunkSource,
        number: u64,
    ) -> Result<EncodedFrame, TransferError> {
        let data = source.chunk(number).map_err(TransferError::Source)?;
        let len = data.len();
        let expected = self.offer.chunk_len(number);
        if len as u64 != expected {
            let text = format!("chunk {number} has {len} bytes instead of {expected}");
            return Err(TransferError::Source(text));
        }

        SnapshotFrame::Chunk { number, data }
            .encode(&mut self.encoder)
            .map_err(TransferError::Offer)
    }

    /// Writes a frame at the limited rate, with the timeout for a chunk.
    async fn write_throttled(
        &self,
        frame: EncodedFrame,
        write: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), DisconnectReason> {
        let stall = self.limits.stall_timeout;
        let mut left: Duration = self.limits.snapshot_chunk_timeout;
        for piece in frame.as_bytes().chunks(self.rate.max_write_len()) {
            let wait = self.rate.reserve(piece.len(), Instant::now());
            // Even a timer that has already expired would take a millisecond.
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }

            // Time spent waiting for the rate does not count toward the timeout.
            let began = Instant::now();
            timeout(left, write_two_buffers(write, piece, &[], stall))
                .await
                .map_err(|_| DisconnectReason::Stalled(self.limits.snapshot_chunk_timeout))??;
            left = left.saturating_sub(began.elapsed());
        }
        Ok(())
    }
}

/// A response in which the receiver of a snapshot accepts the offer or confirms the installation.
enum ReceiverAnswer {
    WantsFromChunk(u64),
    Installed,
}

async fn read_answer(
    read: &mut (impl AsyncRead + Unpin),
    decoder: &mut FrameDecoder,
) -> Result<ReceiverAnswer, TransferError> {
    let frame = read_frame(read, decoder).await?;
    if frame.kind == FrameKind::Refuse {
        return Err(TransferError::Refused(Refusal::decode(&frame)?));
    }

    match SnapshotFrame::decode(&frame)? {
        SnapshotFrame::Accept { from } => Ok(ReceiverAnswer::WantsFromChunk(from)),
        SnapshotFrame::Done(Ok(())) => Ok(ReceiverAnswer::Installed),
        SnapshotFrame::Done(Err(not_taken)) => Err(TransferError::NotTaken(not_taken)),
        SnapshotFrame::Offer(_) | SnapshotFrame::Chunk { .. } => {
            Err(DecodeError::OutOfPlace { kind: frame.kind }.into())
        }
    }
}

/// Returns the rejection that the receiver sent before it closed the connection. A write can fail before the sender has
/// read this rejection.
async fn read_pending_rejection(
    read: &mut (impl AsyncRead + Unpin),
    decoder: &mut FrameDecoder,
) -> Option<TransferError> {
    match timeout(DRAIN_TIMEOUT, read_answer(read, decoder)).await {
        Ok(Err(error @ (TransferError::NotTaken(_) | TransferError::Refused(_)))) => Some(error),
        _ => None,
    }
}

fn unexpected_answer_error<T>(answer: ReceiverAnswer) -> Result<T, TransferError> {
    let kind = match answer {
        ReceiverAnswer::WantsFromChunk(_) => FrameKind::SnapshotWanted,
        ReceiverAnswer::Installed => FrameKind::SnapshotDone,
    };
    Err(DecodeError::OutOfPlace { kind }.into())
}
