//! Writes and compacts many entries in a separate process, and measures write amplification, disk use and memory use.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bench_common::read_proc_field;
use processes::{Measurements, run};
use raft_core::LogId;
use serde::{Deserialize, Serialize};

use super::writer::{StoreWriter, write_snapshot};
use super::{Folder, PAYLOAD_BYTES};

/// Options of the child process that writes the entries.
#[derive(Debug, clap::Args)]
pub(crate) struct VolumeOptions {
    #[command(flatten)]
    folder: Folder,
    /// The number of entries to write.
    #[arg(long)]
    entries: u64,
}

/// The results that the child prints as JSON. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct VolumeResult {
    seconds: f64,
    /// The bytes written to the block device.
    written: u64,
    peak_rss: u64,
    rss: u64,
    /// The largest size of the folder after a compaction.
    disk_peak: u64,
    /// The size of the folder at the end.
    disk: u64,
    slowest_compaction: f64,
}

const BATCH_SIZE: u64 = 64;
/// The time limit for the child process, which is long enough for a slow disk.
const CHILD_TIMEOUT: Duration = Duration::from_secs(3600);
/// The number of entries between compactions. Each compaction also keeps this many entries.
const ENTRIES_PER_COMPACTION: u64 = 100_000;
/// The size of each snapshot. It is small, so that the results reflect the cost of the log and not of the snapshots.
const SNAPSHOT_BYTES: usize = 64 << 10;

pub(crate) fn measure(folder: &Folder, quick: bool, figures: &mut Measurements) -> Result<()> {
    let entries: u64 = if quick { 1_000_000 } else { 10_000_000 };
    let mut command = folder.join("store").child_command("storage-volume")?;
    command.args(["--entries", &entries.to_string()]);
    let ended = run("the writer", command, CHILD_TIMEOUT)?;
    ensure!(
        ended.status.success(),
        "the writer failed: {}",
        ended.stderr
    );
    let result: VolumeResult = serde_json::from_str(&ended.stdout)?;
    let payload = (entries * PAYLOAD_BYTES as u64) as f64;
    let amplification = result.written as f64 / payload;
    let per_s = entries as f64 / result.seconds;
    let mb = |bytes: u64| bytes as f64 / 1e6;
    println!(
        "\n  {entries} entries, {BATCH_SIZE} per batch, compacted every {ENTRIES_PER_COMPACTION}: {per_s:.0} entries/s, \
         {amplification:.2} bytes to the device per byte, \
         memory {:.0} MB at its peak and {:.0} MB at the end, disk {:.0} MB at its peak and {:.0} MB at the end, \
         the slowest compaction {:.1} ms",
        mb(result.peak_rss),
        mb(result.rss),
        mb(result.disk_peak),
        mb(result.disk),
        result.slowest_compaction * 1e3,
    );
    figures.add_without_limit("write_amplification", amplification, "ratio");
    figures.add_without_limit("memory_peak", mb(result.peak_rss), "MB");
    figures.add_without_limit("disk_peak", mb(result.disk_peak), "MB");
    figures.add_without_limit("volume_throughput", per_s, "1/s");
    Ok(())
}

/// Runs in a child process: writes and compacts the log, and prints the results.
pub(crate) fn write_and_compact(options: &VolumeOptions) -> Result<()> {
    let written_before = read_proc_field("/proc/self/io", "write_bytes:")?;
    let before = Instant::now();
    let mut store = StoreWriter::open(&options.folder)?;
    let mut rest = options.entries;
    let mut start = LogId::ZERO;
    let (mut disk_peak, mut slowest) = (0, Duration::ZERO);
    while rest > 0 {
        let entries = rest.min(ENTRIES_PER_COMPACTION);
        store.fill(entries, BATCH_SIZE)?;
        rest -= entries;
        let last = store.last_log_id();
        write_snapshot(&*store.snapshots(), last, SNAPSHOT_BYTES)?;
        let compaction = Instant::now();
        store.compact(last, start)?;
        slowest = slowest.max(compaction.elapsed());
        start = last;
        disk_peak = disk_peak.max(folder_size(&options.folder.path)?);
    }
    let seconds = before.elapsed().as_secs_f64();
    let rss = 1024 * read_proc_field("/proc/self/status", "VmRSS:")?;
    store.close()?;
    let result = VolumeResult {
        seconds,
        written: read_proc_field("/proc/self/io", "write_bytes:")? - written_before,
        peak_rss: 1024 * read_proc_field("/proc/self/status", "VmHWM:")?,
        rss,
        disk_peak,
        disk: folder_size(&options.folder.path)?,
        slowest_compaction: slowest.as_secs_f64(),
    };
    println!("{}", serde_json::to_string(&result)?);
    Ok(())
}

/// Returns the total size of the files in a folder and its subfolders.
pub(crate) fn folder_size(folder: &Path) -> Result<u64> {
    let mut bytes = 0;
    for file in fs::read_dir(folder)? {
        let file = file?;
        bytes += if file.file_type()?.is_dir() {
            folder_size(&file.path())?
        } else {
            file.metadata()?.len()
        };
    }
    Ok(bytes)
}
