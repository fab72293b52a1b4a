//! Measures how a long log affects replay, restart and opening.

use std::path::Path;

use anyhow::Result;
use bench_common::{Workload, median};
use raft_storage::StoreKind;

use super::ratios::{MEMORY_GROWTH_KEY, OPEN_RATIO_KEY, REPLAY_RATE_KEY, RESTART_TIME_KEY};
use crate::cluster::{Cluster, Setup};
use crate::commands::PAYLOAD_BYTES;
use crate::storage::{Folder, measure_growth};

/// The number of replays and restarts whose median is reported.
const REPETITIONS: usize = 3;

type NamedValues = Vec<(&'static str, f64)>;

/// Measures how fast a new subscriber receives the log from disk, and how long a killed node without a snapshot takes
/// to apply the log again.
pub(super) fn measure_replay_and_restart(
    store: StoreKind,
    entries: u64,
    data: &Path,
) -> Result<NamedValues> {
    let mut setup = Setup::three_voters(store);
    (setup.subscribers, setup.tally) = (0, true);
    let mut cluster = Cluster::start(setup, data)?;
    cluster.fill_log(entries, Workload::proposals(2_048, PAYLOAD_BYTES, 500))?;
    let (mut replays, mut restarts) = (Vec::new(), Vec::new());
    for _ in 0..REPETITIONS {
        let (deliveries, seconds) = (cluster.committed_count, cluster.measure_replay()?);
        println!("           replay: {deliveries} deliveries in {seconds:.2} s");
        replays.push(deliveries as f64 / seconds);
        let (took, applied) = cluster.restart_follower()?;
        println!("           restart with {applied} entries: {took:.2?}");
        // The log is slightly longer than requested, so the time is scaled to `entries`.
        restarts.push(took.as_secs_f64() * entries as f64 / applied as f64);
    }
    cluster.stop()?;
    let [replay, restart] = [replays, restarts].map(|values| median(values).unwrap_or(f64::NAN));
    Ok(vec![(REPLAY_RATE_KEY, replay), (RESTART_TIME_KEY, restart)])
}

/// Measures how the time and memory needed to open a log grow with its length.
pub(super) fn time_open(store: StoreKind, entries: u64, data: &Path) -> Result<NamedValues> {
    let folder = tempfile::tempdir_in(data)?;
    let path = folder.path().join("store");
    let (time, memory) = measure_growth(&Folder { path, store }, entries)?;
    Ok(vec![(OPEN_RATIO_KEY, time), (MEMORY_GROWTH_KEY, memory)])
}
