//! Runs the benchmarked components one after another.
//!
//! Invariant: every run of a component commits the same commands. Periodic work, such as the ticks of a node, grows
//! with the machine's load, so it is counted separately and subtracted. The baseline therefore does not limit it.
//!
//! Three nodes over loopback are not measured: their counts vary by half, because the interleaving of their messages
//! depends on scheduling.

use std::thread;
use std::time::Instant;

use anyhow::Result;
use parts::BATCH_SIZE;
use parts::codec::Codec;
use parts::node::LocalCluster;
use parts::protocol::ProtocolBench;
use parts::storage::StorageBench;
use raft_storage::StoreKind;

use crate::callgrind::boundary;

/// The number of batches that are measured. The warm-up runs an eighth of this number.
const MEASURED_BATCHES: usize = 200;
/// The number of commits that are measured for each component.
pub(crate) const MEASURED_COMMITS: u64 = (MEASURED_BATCHES * BATCH_SIZE) as u64;

/// The names of the benchmarked components, in the order in which they are run.
pub(crate) const COMPONENTS: [&str; 8] = [
    // This benchmark measures the Raft protocol alone: a cluster of three nodes replicates and commits each batch.
    "protocol",
    // This benchmark encodes and decodes the frame that carries a batch to two followers.
    "append_entries",
    // This benchmark encodes and decodes the frames that forward proposals to the leader and return their outcomes.
    "forwarded",
    // These benchmarks write a batch to memory, or write and sync it with each log store.
    "storage_memory",
    "storage_rocksdb",
    "storage_segments",
    // This benchmark runs a single node with one subscriber, which covers everything except the network.
    "node",
    NODE_WITH_SERVER,
];

/// The same as `node`, with an idle HTTP server. Its baseline is the count of `node` in the same run.
pub(crate) const NODE_WITH_SERVER: &str = "node_with_idle_server";

/// Runs the benchmark of every component.
pub(crate) fn run_components() -> Result<()> {
    let mut cores = ProtocolBench::new();
    measure_component(|batches| {
        cores.commit_batches(batches, BATCH_SIZE);
        Ok(())
    })?;

    let mut codec = Codec::new();
    measure_component(|batches| codec.run_append_entries(batches, BATCH_SIZE))?;
    measure_component(|batches| codec.run_forwarded_proposals(batches, BATCH_SIZE))?;

    let mut memory = StorageBench::in_memory()?;
    measure_component(|batches| memory.write_batches(batches, BATCH_SIZE))?;
    let folder = tempfile::tempdir()?;
    for store in [StoreKind::RocksDb, StoreKind::Segments] {
        let mut storage = StorageBench::in_folder(&folder.path().join(store.to_string()), store)?;
        measure_component(|batches| storage.write_batches(batches, BATCH_SIZE))?;
    }

    for has_server in [false, true] {
        let mut node = LocalCluster::start(1, 1)?;
        if has_server {
            node.serve_http()?;
        }
        // Large batches shorten the run, so that fewer timer ticks add to the count.
        measure_component(|batches| node.propose_batches(batches / 8, 8 * BATCH_SIZE))?;
    }
    Ok(())
}

/// Warms up a component, runs it, and then leaves it idle for as long as it ran. Each of the three intervals ends with
/// a call of [`boundary`], so that callgrind counts them separately.
fn measure_component(mut part: impl FnMut(usize) -> Result<()>) -> Result<()> {
    part(MEASURED_BATCHES / 8)?;
    boundary();
    let started = Instant::now();
    part(MEASURED_BATCHES)?;
    let duration = started.elapsed();
    boundary();
    thread::sleep(duration);
    boundary();
    Ok(())
}
