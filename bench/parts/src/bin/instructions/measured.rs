//! Runs the measured parts one after another.
//!
//! Invariant: every run of a part is the same. Time-dependent work is either outside the measured interval or small,
//! such as the ticks of a node. Three nodes over loopback are not measured: their counts vary by half, because the
//! interleaving of their messages depends on scheduling.

use anyhow::Result;
use parts::BATCH_SIZE;
use parts::codec::Codec;
use parts::node::Nodes;
use parts::protocol::Protocol;
use parts::storage::Storage;
use raft_storage::StoreKind;

use crate::callgrind::boundary;

/// The number of measured batches. The warm-up runs an eighth as many.
const BATCHES: usize = 200;
/// The number of measured commits per part.
pub(crate) const COMMITS: u64 = (BATCHES * BATCH_SIZE) as u64;

/// The parts, in the order in which they are run.
pub(crate) const PARTS: [&str; 7] = [
    // Three Raft instances, each of which commits every command.
    "protocol",
    // The frame that carries a batch to two followers, encoded and decoded.
    "append_entries",
    // The frames that carry a batch from a follower to the leader, and its outcomes back.
    "forwarded",
    // Writing a batch to memory, and writing and syncing it with each store.
    "storage_memory",
    "storage_rocksdb",
    "storage_segments",
    // A single node with one subscriber, which covers everything except the network.
    "node",
];

/// Runs all parts.
pub(crate) fn run() -> Result<()> {
    let mut cores = Protocol::new();
    measure(|batches| {
        cores.run(batches, BATCH_SIZE);
        Ok(())
    })?;

    let mut codec = Codec::new();
    measure(|batches| codec.append_entries(batches, BATCH_SIZE))?;
    measure(|batches| codec.forwarded(batches, BATCH_SIZE))?;

    let mut memory = Storage::memory()?;
    measure(|batches| memory.run(batches, BATCH_SIZE))?;
    let folder = tempfile::tempdir()?;
    for store in [StoreKind::RocksDb, StoreKind::Segments] {
        let mut storage = Storage::in_folder(&folder.path().join(store.to_string()), store)?;
        measure(|batches| storage.run(batches, BATCH_SIZE))?;
    }

    let mut node = Nodes::start(1, 1)?;
    // Large batches shorten the run, so that fewer timer ticks add to the count.
    measure(|batches| node.run(batches / 8, 8 * BATCH_SIZE))
}

/// Warms up a part, and then runs it between two calls of [`boundary`].
fn measure(mut part: impl FnMut(usize) -> Result<()>) -> Result<()> {
    part(BATCHES / 8)?;
    boundary();
    part(BATCHES)?;
    boundary();
    Ok(())
}
