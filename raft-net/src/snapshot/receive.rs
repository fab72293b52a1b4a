//! Receives snapshots: writes the chunks to a sink, and then asks the node to install the snapshot.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use actix::Recipient;
use futures_util::FutureExt;
use raft_core::NodeId;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::interrupted::{InterruptedTransfers, PartialSnapshot};
use super::wire::SnapshotFrame;
use super::{
    NotTaken, SnapshotArrived, SnapshotOffer, SnapshotReceiver, WhyNotTaken, spawn_transfer,
};
use crate::frame::RawFrame;
use crate::limits::{FRAME_OVERHEAD_LEN, MAX_SNAPSHOT_FRAME_LEN};
use crate::transport::close::CloseHandle;
use crate::transport::socket::{write_final_frame, write_two_buffers};
use crate::transport::stream::Stream;
use crate::util::lock;
use crate::{DisconnectReason, FrameDecoder, FrameEncoder, FrameKind, Limits, Refusal};

/// The number of bytes per read before the first chunk arrives.
const INITIAL_READ_LEN: usize = 4 << 10;
/// The maximum number of bytes to read and discard after rejecting a snapshot, so that the sender can read the reason.
const MAX_DRAIN_LEN: usize = 8 << 20;

/// Statistics of the snapshots that were offered to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReceptionStats {
    /// The number of offers.
    pub offered: u64,
    /// The number of interrupted transfers that were resumed.
    pub resumed: u64,
    /// The number of received chunks.
    pub chunks: u64,
    /// The total length of the received chunks, in bytes.
    pub bytes: u64,
    /// The number of snapshots that were received and installed.
    pub arrived: u64,
    /// The number of rejected snapshots, by [`WhyNotTaken::number`].
    pub not_taken: BTreeMap<u8, u64>,
    /// The number of transfers whose connection was lost.
    pub broken: u64,
}

/// The state that all incoming snapshot transfers of a node share.
pub(crate) struct IncomingTransfers {
    receiver: Arc<dyn SnapshotReceiver>,
    arrival_recipient: Recipient<SnapshotArrived>,
    limits: Limits,
    permits: Semaphore,
    pub(crate) interrupted: InterruptedTransfers,
    stats: Mutex<ReceptionStats>,
}

impl fmt::Debug for IncomingTransfers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receptions")
            .field("stats", &self.stats)
            .finish_non_exhaustive()
    }
}

/// A connection for a snapshot, after its handshake.
pub(crate) struct IncomingSnapshot {
    pub(crate) from: NodeId,
    pub(crate) start_count: u64,
    pub(crate) stream: Stream,
    pub(crate) decoder: FrameDecoder,
    pub(crate) closer: CloseHandle,
}

impl IncomingTransfers {
    pub(crate) fn new(
        receiver: Arc<dyn SnapshotReceiver>,
        arrived: Recipient<SnapshotArrived>,
        limits: &Limits,
    ) -> Self {
        Self {
            receiver,
            arrival_recipient: arrived,
            limits: limits.clone(),
            permits: Semaphore::new(limits.snapshots_received_max),
            interrupted: InterruptedTransfers::new(limits),
            stats: Mutex::default(),
        }
    }

    /// Receives a snapshot on a new thread, and waits until the transfer has ended.
    pub(crate) async fn serve(self: &Arc<Self>, incoming: IncomingSnapshot) -> DisconnectReason {
        let IncomingSnapshot {
            from,
            start_count,
            stream,
            mut decoder,
            closer,
        } = incoming;

        decoder.set_frame_len_max(MAX_SNAPSHOT_FRAME_LEN);
        let stream = match stream.detach() {
            Ok(stream) => stream,
            Err(error) => return error.into(),
        };

        let shared = Arc::clone(self);
        let work = move || async move {
            let reception = Transfer {
                shared: &shared,
                from,
                start_count,
                stream: stream.attach()?,
                decoder,
                encoder: FrameEncoder::for_snapshots(),
                closer: &closer,
            };
            Ok(reception.run().await)
        };

        let (ended, wait) = oneshot::channel();
        let done = move |result: Option<Result<Result<DisconnectReason, DisconnectReason>, _>>| {
            let reason = match result {
                Some(Ok(Ok(reason) | Err(reason))) => reason,
                Some(Err(error)) => DisconnectReason::Io(error),
                None => DisconnectReason::Panicked,
            };
            // During shutdown, the future that waits for this result may already have been dropped.
            let _ = ended.send(reason);
        };

        if let Err(error) = spawn_transfer(format!("snap-in-{from}"), work, done) {
            return DisconnectReason::Io(error);
        }
        wait.await.unwrap_or(DisconnectReason::Panicked)
    }

    pub(crate) fn stats(&self) -> MutexGuard<'_, ReceptionStats> {
        lock(&self.stats)
    }
}

/// Why no snapshot was received.
enum ReceiveError {
    Rejected(NotTaken),
    Disconnected(DisconnectReason),
}

impl ReceiveError {
    fn rejected(why: WhyNotTaken, text: impl fmt::Display) -> Self {
        Self::Rejected(NotTaken::new(why, text))
    }

    /// Whether the transfer was interrupted through no fault of the sender.
    fn can_be_resumed(&self) -> bool {
        match self {
            Self::Rejected(not) => not.why == WhyNotTaken::Slow,
            Self::Disconnected(reason) => matches!(
                reason,
                DisconnectReason::Closed
                    | DisconnectReason::Reset
                    | DisconnectReason::Io(_)
                    | DisconnectReason::Stalled(_)
                    | DisconnectReason::Replaced
            ),
        }
    }
}

impl From<NotTaken> for ReceiveError {
    fn from(not_taken: NotTaken) -> Self {
        Self::Rejected(not_taken)
    }
}

impl<E: Into<DisconnectReason>> From<E> for ReceiveError {
    fn from(error: E) -> Self {
        match error.into() {
            DisconnectReason::Malformed(error) => Self::rejected(WhyNotTaken::Malformed, error),
            reason => Self::Disconnected(reason),
        }
    }
}

struct Transfer<'a> {
    shared: &'a IncomingTransfers,
    from: NodeId,
    start_count: u64,
    stream: Stream,
    decoder: FrameDecoder,
    encoder: FrameEncoder,
    closer: &'a CloseHandle,
}

impl Transfer<'_> {
    async fn run(mut self) -> DisconnectReason {
        let result = self.receive().await;
        let not_taken = match result {
            Ok(()) => {
                self.shared.stats().arrived += 1;
                tracing::info!(peer = %self.from, "received a snapshot");
                return match self.send(&SnapshotFrame::Done(Ok(()))).await {
                    Ok(()) => DisconnectReason::Closed,
                    Err(reason) => reason,
                };
            }
            Err(ReceiveError::Disconnected(DisconnectReason::Stopped)) => {
                return DisconnectReason::Stopped;
            }
            Err(ReceiveError::Disconnected(reason)) => {
                self.shared.stats().broken += 1;
                tracing::warn!(peer = %self.from, %reason, "the transfer of a snapshot was interrupted");
                return reason;
            }
            Err(ReceiveError::Rejected(not_taken)) => not_taken,
        };

        let number = not_taken.why.number();
        *self.shared.stats().not_taken.entry(number).or_default() += 1;
        tracing::warn!(peer = %self.from, %not_taken, "rejected a snapshot");

        let frame = SnapshotFrame::Done(Err(not_taken)).encode(&mut self.encoder);
        let refuse = write_final_frame(&mut self.stream, frame, MAX_DRAIN_LEN);
        match self.closer.run(refuse).await {
            Ok(()) => DisconnectReason::Closed,
            Err(reason) => reason,
        }
    }

    async fn receive(&mut self) -> Result<(), ReceiveError> {
        let offer = self.read_offer().await?;
        let _permit = self.shared.permits.try_acquire().map_err(|_| {
            let max = self.shared.limits.snapshots_received_max;
            ReceiveError::rejected(WhyNotTaken::Busy, format_args!("at most {max} at once"))
        })?;

        let mut received = self.begin_snapshot(&offer)?;
        tracing::info!(
            peer = %self.from, last = %offer.message.snapshot.last, bytes = offer.bytes,
            chunks = offer.chunks(), from = received.next, "receiving a snapshot"
        );

        if let Err(failed) = self.receive_chunks(&offer, &mut received).await {
            if failed.can_be_resumed() {
                self.shared.interrupted.keep(self.from, offer, received);
            }
            return Err(failed);
        }

        received
            .sink
            .finish()
            .map_err(|error| ReceiveError::rejected(WhyNotTaken::Failed, error))?;
        self.install(offer).await
    }

    async fn read_offer(&mut self) -> Result<SnapshotOffer, ReceiveError> {
        let SnapshotFrame::Offer(offer) = self.next_frame(INITIAL_READ_LEN).await? else {
            return Err(ReceiveError::rejected(
                WhyNotTaken::Malformed,
                "it does not begin with an offer",
            ));
        };

        self.shared.stats().offered += 1;
        offer.check(self.shared.limits.snapshot_bytes_max)?;
        Ok(offer)
    }

    fn begin_snapshot(&self, offer: &SnapshotOffer) -> Result<PartialSnapshot, ReceiveError> {
        let shared = self.shared;
        if let Some(received) = shared.interrupted.take(self.from, offer) {
            shared.stats().resumed += 1;
            return Ok(received);
        }

        let sink = shared
            .receiver
            .begin(self.from, offer)
            .map_err(|error| ReceiveError::rejected(WhyNotTaken::Failed, error))?;
        Ok(PartialSnapshot { sink, next: 0 })
    }

    /// Receives the remaining chunks.
    async fn receive_chunks(
        &mut self,
        offer: &SnapshotOffer,
        received: &mut PartialSnapshot,
    ) -> Result<(), ReceiveError> {
        let wanted = SnapshotFrame::Accept {
            from: received.next,
        };
        self.send(&wanted).await?;

        let read_len = offer.chunk_bytes as usize + FRAME_OVERHEAD_LEN;
        while received.next < offer.chunks() {
            let frame = self.next_frame(read_len).await?;
            let bytes = received.write_chunk(offer, frame)?;

            let mut stats = self.shared.stats();
            stats.chunks += 1;
            stats.bytes += bytes;
        }

        // This check for trailing data does not wait, so it detects only data that has already arrived.
        let more = self.stream.read(&mut [0]).now_or_never();
        if !self.decoder.buffer_mut().is_empty() || matches!(more, Some(Ok(1..))) {
            return Err(ReceiveError::rejected(
                WhyNotTaken::Trailing,
                "the snapshot was already complete",
            ));
        }
        Ok(())
    }

    /// Asks the node to install the snapshot, and waits for the answer.
    async fn install(&self, offer: SnapshotOffer) -> Result<(), ReceiveError> {
        let installed = self.shared.arrival_recipient.send(SnapshotArrived {
            from: self.from,
            starts: self.start_count,
            message: offer.message,
        });

        let limit = self.shared.limits.snapshot_finish_timeout;
        match self.closer.run(timeout(limit, installed)).await? {
            Ok(Ok(true)) => Ok(()),
            Ok(Ok(false)) => Err(ReceiveError::rejected(
                WhyNotTaken::Unwanted,
                "it was received, and not used",
            )),
            Ok(Err(_)) => Err(ReceiveError::Disconnected(DisconnectReason::ReceiverGone)),
            Err(_) => Err(ReceiveError::rejected(
                WhyNotTaken::Failed,
                format_args!("the node did not process it within {limit:?}"),
            )),
        }
    }

    async fn send(&mut self, frame: &SnapshotFrame) -> Result<(), DisconnectReason> {
        let encoded = frame
            .encode(&mut self.encoder)
            .map_err(std::io::Error::other)?;
        let stall = self.shared.limits.stall_timeout;
        let write = write_two_buffers(&mut self.stream, encoded.as_bytes(), &[], stall);
        self.closer.run(write).await??;
        Ok(())
    }

    /// Waits for the next frame, with the timeout for a chunk. Memory for a whole chunk is reserved at once, because
    /// the sender is a member.
    async fn next_frame(&mut self, read_len: usize) -> Result<SnapshotFrame, ReceiveError> {
        let limit = self.shared.limits.snapshot_chunk_timeout;
        let read = timeout(
            limit,
            read_frame(&mut self.stream, &mut self.decoder, read_len),
        );
        let Ok(frame) = self.closer.run(read).await? else {
            let text = format_args!("no complete chunk arrived within {limit:?}");
            return Err(ReceiveError::rejected(WhyNotTaken::Slow, text));
        };

        let frame = frame?;
        if frame.kind == FrameKind::Refuse {
            return Err(DisconnectReason::Refused(Refusal::decode(&frame)?).into());
        }
        Ok(SnapshotFrame::decode(&frame)?)
    }
}

/// Waits for the next frame, and reserves `read_len` bytes when the buffer is full.
async fn read_frame(
    stream: &mut Stream,
    decoder: &mut FrameDecoder,
    read_len: usize,
) -> Result<RawFrame, DisconnectReason> {
    loop {
        if let Some(frame) = decoder.next_raw()? {
            return Ok(frame);
        }

        let buffer = decoder.buffer_mut();
        if buffer.len() == buffer.capacity() {
            buffer.reserve(read_len);
        }
        if stream.read_buf(buffer).await? == 0 {
            return Err(DisconnectReason::Closed);
        }
    }
}
