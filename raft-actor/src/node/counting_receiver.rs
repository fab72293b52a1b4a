//! Counts the bytes of a snapshot that this node is receiving.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::{ChunkSink, SnapshotOffer, SnapshotReceiver};

use crate::group::snapshots::progress::{SnapshotProgress, Transfer};

/// Passes snapshots on to a receiver, and records their progress.
pub(crate) struct CountingReceiver(
    pub(crate) Arc<dyn SnapshotReceiver>,
    pub(crate) SnapshotProgress,
);

impl SnapshotReceiver for CountingReceiver {
    fn begin(&self, from: NodeId, offer: &SnapshotOffer) -> Result<Box<dyn ChunkSink>, String> {
        let Self(receiver, progress) = self;
        let sink = receiver.begin(from, offer)?;
        let transfer = progress.begin(offer.bytes, Instant::now());
        Ok(Box::new(CountingSink(sink, transfer)))
    }
}

struct CountingSink(Box<dyn ChunkSink>, Arc<Transfer>);

impl ChunkSink for CountingSink {
    fn write(&mut self, chunk: &Bytes) -> Result<(), String> {
        let Self(sink, transfer) = self;
        transfer.add(chunk.len() as u64);
        sink.write(chunk)
    }

    fn finish(self: Box<Self>) -> Result<(), String> {
        self.0.finish()
    }
}
