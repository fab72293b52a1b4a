//! The fuzz target for receiving snapshots, see [`crate::fuzz`].

use std::sync::Arc;

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{InstallSnapshot, LogId, LogIndex, NodeId, SnapshotMeta, Term};

use super::interrupted::{InterruptedTransfers, PartialSnapshot};
use super::wire::SnapshotFrame;
use super::{ChunkSink, SnapshotOffer};
use crate::fuzz::{FuzzInput, encode_frame};
use crate::limits::MAX_SNAPSHOT_FRAME_LEN;
use crate::{FrameDecoder, FrameEncoder, Limits};

/// Simulates two nodes that send snapshots over unreliable connections. Checks that a sink receives each chunk once and
/// in order, that only complete snapshots are finished, and that the limit of interrupted transfers holds.
pub fn snapshot_chunk(data: &[u8]) {
    let mut choices = FuzzInput(data);
    let mut receiver = Receiver::default();
    while let Some(what) = choices.next_byte() {
        if receiver.run_action(what, &mut choices).is_none() {
            return;
        }
    }
}

/// A fake snapshot file that receives chunks in memory.
struct Sink {
    offer: SnapshotOffer,
    chunk_count: u64,
    byte_count: u64,
    _sink_counter: Arc<()>,
}

impl ChunkSink for Sink {
    fn write(&mut self, chunk: &Bytes) -> Result<(), String> {
        let len = chunk.len() as u64;
        self.chunk_count += 1;
        self.byte_count += len;
        assert!(self.byte_count <= self.offer.bytes, "more than was offered");
        let last = self.byte_count == self.offer.bytes;
        assert!(last || len == u64::from(self.offer.chunk_bytes));
        match chunk.first() {
            Some(0xee) => Err("the disk is full".to_owned()),
            _ => Ok(()),
        }
    }

    fn finish(self: Box<Self>) -> Result<(), String> {
        assert_eq!(self.byte_count, self.offer.bytes, "not whole");
        assert_eq!(self.chunk_count, self.offer.chunks());
        Ok(())
    }
}

struct Receiver {
    limits: Limits,
    interrupted: InterruptedTransfers,
    from: NodeId,
    decoder: FrameDecoder,
    /// The snapshot transfer on the current connection, or `None` before an offer has arrived.
    transfer: Option<(SnapshotOffer, PartialSnapshot)>,
    sink_counter: Arc<()>,
}

impl Default for Receiver {
    fn default() -> Self {
        let limits = Limits {
            snapshot_bytes_max: 1 << 20,
            ..Limits::default()
        };
        Self {
            interrupted: InterruptedTransfers::new(&limits),
            from: NodeId(2),
            decoder: decoder(&limits),
            transfer: None,
            sink_counter: Arc::new(()),
            limits,
        }
    }
}

impl Receiver {
    /// Performs the action that `what` selects. Returns `None` if the fuzzer's input is exhausted.
    fn run_action(&mut self, what: u8, choices: &mut FuzzInput<'_>) -> Option<()> {
        match what {
            0..40 => self.connect(NodeId(2 + u64::from(what % 3))),
            40..80 => {
                let kind = choices.next_kind()?;
                self.receive(&encode_frame(kind, choices.next_bytes()?));
            }
            80..120 => {
                let offer = generate_offer(choices)?;
                self.send(&SnapshotFrame::Offer(offer));
            }
            120..250 => {
                let (next, len) = match &self.transfer {
                    Some((offer, received)) => (received.next, offer.chunk_len(received.next)),
                    None => (0, 0),
                };
                let (number, len) = match what {
                    120..230 => (next, len),
                    230..240 => (choices.next_number()?, len),
                    _ => (next, choices.next_number()?),
                };

                let len = usize::try_from(len).map_or(0, |len| len.min(1 << 10));
                let data = Bytes::from(vec![what; len]);
                self.send(&SnapshotFrame::Chunk { number, data });
            }
            250..253 => self.receive(choices.next_bytes()?),
            253.. => {
                let data = Bytes::from_static(&[0xee]);
                self.send(&SnapshotFrame::Chunk { number: 0, data });
            }
        }

        let kept = Arc::strong_count(&self.sink_counter) - 1 - usize::from(self.transfer.is_some());
        assert!(kept <= self.limits.snapshots_kept_max, "{kept} are kept");
        Some(())
    }

    /// Interrupts the current connection, and opens a new one from `from`.
    fn connect(&mut self, from: NodeId) {
        if let Some((offer, received)) = self.transfer.take() {
            self.interrupted.keep(self.from, offer, received);
        }
        self.decoder = decoder(&self.limits);
        self.from = from;
    }

    fn send(&mut self, frame: &SnapshotFrame) {
        if let Ok(frame) = frame.encode(&mut FrameEncoder::for_snapshots()) {
            self.receive(frame.as_bytes());
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        self.decoder.feed(bytes);
        let read = || -> Option<()> {
            while let Some(raw) = self.decoder.next_raw().ok()? {
                let frame = SnapshotFrame::decode(&raw).ok()?;
                self.handle_frame(frame)?;
            }
            Some(())
        };
        if { read }().is_none() {
            // The receiver has rejected the transfer, and closes the connection.
            self.transfer = None;
            self.connect(self.from);
        }
    }

    /// Returns `None` if the frame is rejected.
    fn handle_frame(&mut self, frame: SnapshotFrame) -> Option<()> {
        match &mut self.transfer {
            None => {
                let SnapshotFrame::Offer(offer) = frame else {
                    return None;
                };
                offer.check(self.limits.snapshot_bytes_max).ok()?;

                let received =
                    self.interrupted
                        .take(self.from, &offer)
                        .unwrap_or_else(|| PartialSnapshot {
                            sink: Box::new(Sink {
                                offer: offer.clone(),
                                chunk_count: 0,
                                byte_count: 0,
                                _sink_counter: Arc::clone(&self.sink_counter),
                            }),
                            next: 0,
                        });
                self.transfer = Some((offer, received));
            }
            Some((offer, received)) => {
                let before = received.next;
                received.write_chunk(offer, frame).ok()?;
                assert_eq!(received.next, before + 1);
            }
        }

        if let Some((offer, received)) = &self.transfer
            && received.next >= offer.chunks()
        {
            let (_, received) = self.transfer.take()?;
            received.sink.finish().ok()?;
        }
        Some(())
    }
}

/// A decoder for a connection after its handshake.
fn decoder(limits: &Limits) -> FrameDecoder {
    let mut decoder = FrameDecoder::for_handshake(limits);
    decoder.set_frame_len_max(MAX_SNAPSHOT_FRAME_LEN);
    decoder
}

/// Generates a snapshot offer from the fuzzer's input. It is often valid, but not always.
fn generate_offer(choices: &mut FuzzInput<'_>) -> Option<SnapshotOffer> {
    let term = choices.next_number()? & (u64::MAX >> 1);
    let last = LogId::new(
        Term(choices.next_number()?.min(term)),
        LogIndex(choices.next_number()? >> 1),
    );
    let voters = u64::from(choices.next_byte()? % 4);
    let configuration = Arc::new(Configuration::of((1..=voters).map(NodeId)));
    Some(SnapshotOffer {
        message: InstallSnapshot {
            term: Term(term),
            snapshot: SnapshotMeta {
                last,
                configuration,
            },
        },
        id: u128::from(choices.next_byte()? % 4),
        bytes: choices
            .next_number()?
            .wrapping_mul(u64::from(choices.next_byte()?)),
        chunk_bytes: u32::from(choices.next_byte()?),
    })
}
