//! Measures how a long log affects replay, restart and further writes.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use raft_storage::StoreKind;

use super::plan::PAYLOAD;
use super::quiet::{Patience, quiet};
use super::ratios::{LENGTH_RATIO, MB_PER_GB, OPEN_RATIO, REPLAY_PER_S, RESTART_S, median};
use crate::cluster::{Cluster, Place, Shape};
use crate::protocol::{Load, Operation};
use crate::storage::{Folder, growth};

/// So often each is done.
const TIMES: usize = 3;

fn load(clients: usize, warm_up_ms: u64, window_ms: u64) -> Load {
    Load {
        node: 0,
        operation: Operation::Propose,
        clients,
        in_flight: 1,
        rate: None,
        payload: PAYLOAD,
        compressible: false,
        warm_up_ms,
        window_ms,
    }
}

/// Proposes until so many are committed, and a few more.
fn fill(cluster: &mut Cluster, entries: u64) -> Result<()> {
    while cluster.committed() < entries {
        cluster.measure(Place::Leader, load(2_048, 0, 500))?;
    }
    Ok(())
}

/// How fast a new subscriber is handed the log from the disk, and how long a node that was killed takes until its state
/// machine, which has no snapshot, has applied all of it again.
pub(super) fn replay_and_restart(
    store: StoreKind,
    entries: u64,
    data: &Path,
) -> Result<BTreeMap<String, f64>> {
    let shape = Shape {
        subscribers: 0,
        tally: true,
        ..Shape::three(store)
    };
    let mut cluster = Cluster::start(shape, data)?;
    fill(&mut cluster, entries)?;
    let mut replays = Vec::new();
    let mut restarts = Vec::new();
    for _ in 0..TIMES {
        let replayed = cluster.replay(Place::Follower)?;
        println!(
            "           replay: {} deliveries in {:.2} s",
            replayed.deliveries, replayed.seconds
        );
        replays.push(replayed.deliveries as f64 / replayed.seconds);
        let (took, applied) = cluster.restart_follower()?;
        // By the entry: there may be a few more than were asked for.
        let seconds = took.as_secs_f64() * entries as f64 / applied as f64;
        println!("           restart with {applied} entries: {took:.2?}");
        restarts.push(seconds);
    }
    cluster.end()?;
    let medians = [(REPLAY_PER_S, replays), (RESTART_S, restarts)];
    let medians = medians.map(|(name, values)| (name.to_owned(), median(values)));
    Ok(medians
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect())
}

/// Throughput with a log of `long` entries, divided by the throughput with one of `short`.
pub(super) fn lengths(
    store: StoreKind,
    (short, long): (u64, u64),
    window_ms: u64,
    data: &Path,
    patience: &mut Patience,
) -> Result<BTreeMap<String, f64>> {
    let mut cluster = Cluster::start(Shape::three(store), data)?;
    let mut rate = |entries| -> Result<f64> {
        fill(&mut cluster, entries)?;
        let measure = || cluster.measure(Place::Leader, load(1_024, 500, window_ms));
        let rate = quiet(patience, measure, |row| row)?.commits_per_s;
        println!("           {rate}/s with at least {entries} entries");
        Ok(rate as f64)
    };
    let with_short = rate(short)?;
    let ratio = rate(long)? / with_short;
    cluster.end()?;
    Ok([(LENGTH_RATIO.to_owned(), ratio)].into())
}

/// How the time to open a log, and the memory that it needs, grow with its length.
pub(super) fn opening(
    store: StoreKind,
    entries: u64,
    data: &Path,
) -> Result<BTreeMap<String, f64>> {
    let folder = tempfile::tempdir_in(data)?;
    let path = folder.path().join("store");
    let (time, memory) = growth(&Folder { path, store }, entries)?;
    Ok([
        (OPEN_RATIO.to_owned(), time),
        (MB_PER_GB.to_owned(), memory),
    ]
    .into())
}
