//! Runs the measured parts one after another.
//!
//! Invariant: every run of a part is the same. Time-dependent work is either outside the measured interval or small,
//! such as the ticks of a node. Three nodes over loopback are not measured: their counts vary by half, because the
//! interleaving of their messages depends on scheduling.

use anyhow::Result;
use parts::BATCH;
use parts::codec::Codec;
use parts::node::Nodes;
use parts::protocol::Protocol;
use parts::storage::Storage;
use raft_storage::StoreKind;

use crate::callgrind::boundary;

/// Batches that are counted; before them, an eighth as many that are not.
const BATCHES: usize = 200;
/// Commits that are counted for each part.
pub(crate) const COMMITS: u64 = (BATCHES * BATCH) as u64;

/// The parts, in the order in which they are run.
pub(crate) const PARTS: [&str; 7] = [
    // Three cores: a commit is handed out on all three.
    "protocol",
    // The frame that carries a batch to two followers, encoded and decoded.
    "append_entries",
    // The frames that carry a batch from a follower to the leader, and its outcomes back.
    "forwarded",
    // A batch's write to memory, and the synced one to each store.
    "storage_memory",
    "storage_rocksdb",
    "storage_segments",
    // A node alone with one subscriber: all but the network.
    "node",
];

/// Runs all parts.
pub(crate) fn run() -> Result<()> {
    let mut cores = Protocol::new();
    counted(|batches| {
        cores.run(batches, BATCH);
        Ok(())
    })?;

    let mut codec = Codec::new();
    counted(|batches| codec.append_entries(batches, BATCH))?;
    counted(|batches| codec.forwarded(batches, BATCH))?;

    let mut memory = Storage::memory()?;
    counted(|batches| memory.run(batches, BATCH))?;
    let folder = tempfile::tempdir()?;
    for store in [StoreKind::RocksDb, StoreKind::Segments] {
        let mut storage = Storage::in_folder(&folder.path().join(store.to_string()), store)?;
        counted(|batches| storage.run(batches, BATCH))?;
    }

    let mut node = Nodes::start(1, 1)?;
    // In few large batches: the ticks that fall into the run count with it, and the shorter it is the fewer they are.
    counted(|batches| node.run(batches / 8, 8 * BATCH))
}

/// Warms a part, and then runs it between two boundaries.
fn counted(mut part: impl FnMut(usize) -> Result<()>) -> Result<()> {
    part(BATCHES / 8)?;
    boundary();
    part(BATCHES)?;
    boundary();
    Ok(())
}
