//! Measures how much the writer slows down while a lagging reader repeatedly reads the whole log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use processes::Measurements;
use raft_core::LogIndex;
use raft_storage::LogReader;

use super::Folder;
use super::median;
use super::writer::{BatchWriter, StoreWriter, WriteStats, print_comparison};

/// The number of entries per batch.
const BATCH_SIZE: usize = 64;
/// The number of batches written before the benchmark switches between writing alone and writing with the reader.
const BATCHES_PER_SAMPLE: usize = 512;
/// The number of sample pairs per round. Each pair measures the writer alone and then with a concurrent reader.
const SAMPLES_PER_ROUND: usize = 12;
/// The maximum size of one read.
const MAX_READ_BYTES: usize = 1 << 20;

pub(crate) fn measure(folder: &Folder, quick: bool, figures: &mut Measurements) -> Result<()> {
    let (rounds, before) = if quick { (3, 200_000) } else { (9, 1_000_000) };
    let mut store = StoreWriter::open(&folder.join("store"))?;
    store.fill(before, 1_024)?;
    let (mut alone, mut contended, mut read) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (mut alone_times, mut contended_times) = (Vec::new(), Vec::new());
        for _ in 0..SAMPLES_PER_ROUND {
            alone_times.extend(store.write_batches(BATCH_SIZE, BATCHES_PER_SAMPLE)?);
            let (times, bytes_per_s) = write_while_reading(&mut store)?;
            contended_times.extend(times);
            read.push(bytes_per_s);
        }
        alone.push(WriteStats::new(BATCH_SIZE, alone_times));
        contended.push(WriteStats::new(BATCH_SIZE, contended_times));
    }
    store.close()?;
    print_comparison(BATCH_SIZE, &alone, "with a reader", &contended);
    let mb = median(read) / 1e6;
    println!("  the reader reads {mb:.0} MB/s, from entry 1 to the end, again and again");
    let pairs = alone.iter().zip(&contended);
    let costs = pairs.map(|(a, w)| (1.0 - w.entries_per_s / a.entries_per_s) * 100.0);
    figures.add_without_limit("reader_cost", median(costs), "percent");
    figures.add_without_limit("reader_mb_per_s", mb, "MB/s");
    Ok(())
}

/// Writes batches while another thread reads. Returns the duration of each write, and the bytes read per second.
fn write_while_reading(store: &mut StoreWriter) -> Result<(Vec<Duration>, f64)> {
    let reader = store.reader();
    let stop = Arc::new(AtomicBool::new(false));
    let end = store.last_log_id().index;
    let reading = thread::spawn({
        let stop = Arc::clone(&stop);
        move || read_repeatedly(&*reader, end, &stop)
    });
    let times = store.write_batches(BATCH_SIZE, BATCHES_PER_SAMPLE);
    stop.store(true, Ordering::Relaxed);
    let read = reading
        .join()
        .map_err(|_| anyhow!("the reader panicked"))??;
    Ok((times?, read))
}

/// Reads the log up to `end` repeatedly until `stop` is set, and returns the bytes read per second.
fn read_repeatedly(reader: &dyn LogReader, end: LogIndex, stop: &AtomicBool) -> Result<f64> {
    let started = Instant::now();
    let (mut from, mut bytes) = (LogIndex(1), 0);
    while !stop.load(Ordering::Relaxed) {
        let entries = reader.read(from, end, MAX_READ_BYTES)?;
        ensure!(
            entries[0].id.index == from,
            "the store returned a different entry than requested"
        );
        bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        from = LogIndex(from.0 + entries.len() as u64);
        if from > end {
            from = LogIndex(1);
        }
    }
    Ok(bytes as f64 / started.elapsed().as_secs_f64())
}
