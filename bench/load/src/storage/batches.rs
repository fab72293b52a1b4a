//! Measures synced batches, alternating between the store and a plain file.

use anyhow::Result;
use processes::Measurements;

use super::Folder;
use super::median;
use super::writer::{BatchWriter, PlainFile, StoreWriter, WriteStats};

/// Pairs of (entries per batch, batches per time slice). The benchmark alternates between the store and the plain file
/// in slices of about 0.1 s, so that other disk activity affects both equally.
const BATCH_SIZES_AND_COUNTS: [(usize, usize); 3] = [(1, 200), (64, 512), (1_024, 64)];

/// The number of time slices per round in which each writer (the store and the plain file) runs. This is enough for
/// RocksDB to flush its memtable more than once, so the cost of flushing is included. A flush slows down both writers.
const TIME_SLICES_PER_ROUND: usize = 16;

/// The number of entries written before the measurement, to reach the steady state in which the store reuses its log
/// files. The printed table also shows the performance of a new store.
const WARM_UP_ENTRIES: u64 = 1_000_000;

pub(crate) fn measure(folder: &Folder, quick: bool, figures: &mut Measurements) -> Result<()> {
    println!(
        "\n  batch    writer         entries/s   median µs      p99 µs   (medians of rounds; ratios: ours to plain)"
    );
    for (entries, batches) in BATCH_SIZES_AND_COUNTS {
        let rounds = if quick { 3 } else { 9 };
        let mut store = StoreWriter::open(&folder.join("store"))?;
        let mut plain = PlainFile::create(&folder.path.join("plain"))?;
        let (fresh, _) = measure_round(&mut store, &mut plain, entries, batches)?;
        store.fill(WARM_UP_ENTRIES, 1_024)?;
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            let (our, their) = measure_round(&mut store, &mut plain, entries, batches)?;
            ours.push(our);
            theirs.push(their);
        }
        store.close()?;
        print_row(entries, "new store", fresh);
        print_row(entries, "raft-storage", WriteStats::median(&ours));
        print_row(entries, "plain file", WriteStats::median(&theirs));
        let pairs = || ours.iter().zip(&theirs);
        let throughput = median(pairs().map(|(a, b)| a.entries_per_s / b.entries_per_s));
        let latency = median(pairs().map(|(a, b)| a.median_us / b.median_us));
        println!("{entries:>7}    ratio       {throughput:>12.2} {latency:>11.2}");
        match entries {
            1 => figures.add_without_limit("latency_1", latency, "ratio"),
            64 => figures.add_without_limit("throughput_64", throughput, "ratio"),
            _ => figures.add_without_limit("throughput_1024", throughput, "ratio"),
        }
        std::fs::remove_file(folder.path.join("plain"))?;
        std::fs::remove_dir_all(folder.path.join("store"))?;
    }
    Ok(())
}

/// Alternates between the store and the plain file for one round, and returns their results in that order.
fn measure_round(
    store: &mut StoreWriter,
    plain: &mut PlainFile,
    entries: usize,
    batches: usize,
) -> Result<(WriteStats, WriteStats)> {
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..TIME_SLICES_PER_ROUND {
        ours.extend(store.write_batches(entries, batches)?);
        theirs.extend(plain.write_batches(entries, batches)?);
    }
    Ok((
        WriteStats::new(entries, ours),
        WriteStats::new(entries, theirs),
    ))
}

fn print_row(entries: usize, label: &str, round: WriteStats) {
    println!(
        "{entries:>7}    {label:<12}{:>12.0} {:>11.1} {:>11.1}",
        round.entries_per_s, round.median_us, round.p99_us
    );
}
