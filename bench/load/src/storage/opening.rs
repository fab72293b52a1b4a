//! Measures the time to open a log after another process closed it or was killed.
//!
//! Each measurement uses a fresh copy of the log, because opening a log modifies its files.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bench_common::read_proc_field;
use processes::{Measurements, Process, run};
use raft_storage::open_folder;

use super::writer::{NODE_ID, StoreWriter};
use super::{Folder, PAYLOAD_BYTES, median};

/// Options of the child process that fills a store.
#[derive(Debug, clap::Args)]
pub(crate) struct FillOptions {
    #[command(flatten)]
    folder: Folder,
    /// The number of entries to write.
    #[arg(long)]
    entries: u64,
    /// The number of entries per batch.
    #[arg(long)]
    batch: u64,
    /// Close the store cleanly instead of waiting to be killed.
    #[arg(long)]
    close: bool,
}

/// Runs in a child process: fills a store, and then closes it or waits to be killed.
pub(crate) fn fill_store(options: &FillOptions) -> Result<()> {
    let mut store = StoreWriter::open(&options.folder)?;
    store.fill(options.entries, options.batch)?;
    if options.close {
        store.close()?;
        println!("closed");
        return Ok(());
    }
    println!("written");
    std::io::stdout().flush()?;
    loop {
        std::thread::park();
    }
}

pub(crate) fn measure_open_time(
    folder: &Folder,
    quick: bool,
    figures: &mut Measurements,
) -> Result<()> {
    let rounds = if quick { 3 } else { 5 };
    println!("\n  opening                                     seconds (median)   slowest");
    let mut slowest_kind: f64 = 0.0;
    for (entries, batch, close) in [
        (1_000_000, 64, true),
        (1_000_000, 64, false),
        (20_000, 1, false),
    ] {
        let original = folder.join("original");
        fill_in_child(&original, entries, batch, close)?;
        let mut times = Vec::new();
        for _ in 0..rounds {
            let copied = folder.join("copy");
            copy_folder(&original.path, &copied.path)?;
            let before = Instant::now();
            let opened = open_folder(&copied.path, Some(NODE_ID), copied.store)?;
            times.push(before.elapsed().as_secs_f64());
            let found = opened.recovered.last.index.0;
            ensure!(found == entries, "found {found} of {entries} entries");
            drop(opened);
            fs::remove_dir_all(&copied.path)?;
        }
        fs::remove_dir_all(&original.path)?;
        let end = if close { "closed" } else { "killed" };
        let what = format!("{entries} entries, {batch} at once, {end}");
        let slowest = times.iter().copied().fold(0.0, f64::max);
        let middle = median(times);
        println!("  {what:<44}{middle:>16.3} {slowest:>9.3}");
        if batch == 64 {
            figures.add_without_limit(&format!("open_million_{end}"), middle, "s");
            slowest_kind = slowest_kind.max(middle);
        }
    }
    figures.add_without_limit("open_million", slowest_kind, "s");
    Ok(())
}

/// Runs in a child process: opens a store, and prints the duration in seconds and the memory use in bytes.
pub(crate) fn open_and_print_cost(folder: &Folder) -> Result<()> {
    let before = Instant::now();
    let mut opened = open_folder(&folder.path, Some(NODE_ID), folder.store)?;
    let seconds = before.elapsed().as_secs_f64();
    let memory = 1024 * read_proc_field("/proc/self/status", "RssAnon:")?;
    println!("[{seconds}, {memory}]");
    Ok(opened.store.close()?)
}

/// Opens a log of `entries` entries, and a log that is ten times as long. Returns the ratio of the opening times, and
/// the additional memory in MB for each additional GB of commands.
pub(crate) fn measure_growth(folder: &Folder, entries: u64) -> Result<(f64, f64)> {
    let grow_and_open = |more| -> Result<(f64, f64)> {
        fill_in_child(folder, more, 1_024, true)?;
        let open = |_| -> Result<(f64, f64)> {
            let mut command = folder.child_command("storage-open")?;
            // Use an allocator that returns large buffers to the operating system when they are freed, so that they do
            // not count as used memory.
            command.env_remove("LD_PRELOAD");
            command.env("MALLOC_MMAP_THRESHOLD_", "65536");
            let ended = run(
                "the process that opens the store",
                command,
                Duration::from_secs(600),
            )?;
            ensure!(
                ended.status.success(),
                "cannot open the store: {}",
                ended.stderr
            );
            Ok(serde_json::from_str(&ended.stdout)?)
        };
        let (seconds, memory): (Vec<_>, Vec<_>) = (0..3).map(open).collect::<Result<_>>()?;
        Ok((median(seconds), median(memory)))
    };
    let (short, long) = (grow_and_open(entries)?, grow_and_open(9 * entries)?);
    println!(
        "           opening {entries} entries takes {:.3} s, and ten times as many {:.3} s",
        short.0, long.0
    );
    let added = (9 * entries * PAYLOAD_BYTES as u64) as f64;
    Ok((long.0 / short.0, (long.1 - short.1) / added * 1e3))
}

/// Fills a store in a child process. Unless `close` is set, the child is then killed.
fn fill_in_child(folder: &Folder, entries: u64, batch: u64, close: bool) -> Result<()> {
    let mut command = folder.child_command("storage-fill")?;
    command
        .args(["--entries", &entries.to_string()])
        .args(["--batch", &batch.to_string()])
        .args(close.then_some("--close"))
        .stdout(Stdio::piped());
    let filler = Process::start("the filler", command, None)?;
    let mut line = String::new();
    BufReader::new(filler.stdout()?).read_line(&mut line)?;
    let wanted = if close { "closed\n" } else { "written\n" };
    ensure!(line == wanted, "the process that fills the store failed");
    if close {
        let status = filler.wait(Duration::from_secs(10))?;
        ensure!(
            status.success(),
            "the process that fills the store failed on exit"
        );
    }
    Ok(())
}

/// Copies a folder and syncs its files, so that writeback does not disturb the measurement.
fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        let to = to.join(file.file_name());
        if file.file_type()?.is_dir() {
            copy_folder(&file.path(), &to)?;
        } else {
            fs::copy(file.path(), &to)?;
            File::open(&to)?.sync_all()?;
        }
    }
    Ok(())
}
