//! Measures how much the writer slows down while a snapshot is streamed to disk.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use processes::Measurements;
use raft_core::LogId;

use super::Folder;
use super::median;
use super::writer::{BatchWriter, StoreWriter, WriteStats, print_comparison, write_snapshot};

/// The number of entries per batch.
const BATCH_SIZE: usize = 64;

pub(crate) fn measure(folder: &Folder, quick: bool, figures: &mut Measurements) -> Result<()> {
    let (rounds, bytes) = if quick { (3, 64 << 20) } else { (7, 256 << 20) };
    let mut store = StoreWriter::open(&folder.join("store"))?;
    store.fill(1_000_000, 1_024)?;
    let (mut alone, mut meanwhile, mut speed) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (times, seconds) = write_during_snapshot(&mut store, bytes)?;
        speed.push(bytes as f64 / 1e6 / seconds);
        alone.push(WriteStats::new(
            BATCH_SIZE,
            store.write_batches(BATCH_SIZE, times.len())?,
        ));
        meanwhile.push(WriteStats::new(BATCH_SIZE, times));
    }
    store.close()?;
    print_comparison(BATCH_SIZE, &alone, "with a snapshot", &meanwhile);
    let mib = bytes >> 20;
    println!(
        "  a snapshot of {mib} MiB is written at {:.0} MB/s meanwhile",
        median(speed)
    );
    let ratio = |of: fn(&WriteStats) -> f64| {
        let pairs = meanwhile.iter().zip(&alone);
        median(pairs.map(|(m, a)| of(m) / of(a)))
    };
    figures.add_without_limit("snapshot_median", ratio(|round| round.median_us), "ratio");
    figures.add_without_limit("snapshot_p99", ratio(|round| round.p99_us), "ratio");
    Ok(())
}

/// Writes batches while another thread writes a snapshot, and then records the snapshot in the store. Returns the
/// duration of each batch, and the time to write the snapshot in seconds.
fn write_during_snapshot(store: &mut StoreWriter, bytes: usize) -> Result<(Vec<Duration>, f64)> {
    let last = store.last_log_id();
    let snapshots = store.snapshots();
    let before = Instant::now();
    let writing = thread::spawn(move || {
        write_snapshot(&*snapshots, last, bytes)?;
        anyhow::Ok(before.elapsed().as_secs_f64())
    });
    let mut times = Vec::new();
    while !writing.is_finished() {
        times.push(store.write(BATCH_SIZE)?);
    }
    let seconds = writing
        .join()
        .map_err(|_| anyhow!("the snapshot thread panicked"))??;
    store.compact(last, LogId::ZERO)?;
    Ok((times, seconds))
}
