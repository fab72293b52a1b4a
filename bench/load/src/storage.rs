//! Compares the log store alone ([`raft_storage`] on RocksDB) with a plain file that receives the same bytes and
//! `fdatasync` calls. Both are measured in one run, because disk performance varies between runs.
//!
//! - [`batches`] synced batches of several sizes, alternating with the plain file
//! - [`reader`] how reading old entries slows down the writer
//! - [`snapshot`] how writing a snapshot slows down the writer
//! - [`opening`] startup time after a clean shutdown and after a kill
//! - [`volume`] bytes written to disk and memory use, over many entries with compaction
//! - [`writer`] the two writers: the store and the plain file

mod batches;
mod opening;
mod reader;
mod snapshot;
mod volume;
mod writer;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use processes::{Figures, Verdict, write_figures};

use crate::machine::Machine;
use crate::report::target;
pub(crate) use opening::{Fill, fill};
pub(crate) use volume::{Volume, volume};

/// What each entry holds.
const PAYLOAD: usize = 256;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Measure only these parts.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "batches,reader,snapshot,opening,volume"
    )]
    parts: Vec<String>,
    /// Use fewer rounds, and 10^6 entries instead of 10^7.
    #[arg(long)]
    quick: bool,
    /// Where to create the data folder, which is removed afterwards [default: the target folder].
    #[arg(long)]
    data: Option<PathBuf>,
}

/// True when no floor was missed.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let target = target()?;
    let data = options.data.as_deref().unwrap_or(&target);
    std::fs::create_dir_all(data).with_context(|| format!("cannot create {}", data.display()))?;
    let folder = tempfile::Builder::new()
        .prefix("bench-storage-")
        .tempdir_in(data)
        .with_context(|| format!("cannot create a folder in {}", data.display()))?;
    let machine = Machine::look(folder.path())?;
    println!(
        "raft-storage over RocksDB, one thread ({machine}), entries of {PAYLOAD} bytes, random"
    );
    let mut figures = Figures::of("storage");
    for part in &options.parts {
        let path = folder.path().join(part);
        measure(part, &path, options.quick, &mut figures)
            .with_context(|| format!("measuring {part}"))?;
        std::fs::remove_dir_all(&path).with_context(|| format!("cannot remove {part}"))?;
    }
    print!("\n{}", figures.text());
    write_figures("bench-storage.txt", figures.text(), &target)?;
    Ok(figures.verdict() == Verdict::Ok)
}

fn measure(part: &str, folder: &Path, quick: bool, figures: &mut Figures) -> Result<()> {
    std::fs::create_dir(folder)?;
    match part {
        "batches" => batches::measure(folder, quick, figures),
        "reader" => reader::measure(folder, quick, figures),
        "snapshot" => snapshot::measure(folder, quick, figures),
        "opening" => opening::measure(folder, quick, figures),
        "volume" => volume::measure(folder, quick, figures),
        _ => anyhow::bail!("there is no such part"),
    }
}

/// The middle one.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
