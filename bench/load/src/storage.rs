//! Compares the log store alone with a plain file that receives the same bytes and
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

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use bench_common::{Machine, create_data_folder, current_executable, target_folder};
use processes::{Measurements, Outcome, write_measurements};
use raft_storage::StoreKind;

pub(crate) use opening::{FillOptions, fill_store, measure_growth, open_and_print_cost};
pub(crate) use volume::{VolumeOptions, folder_size, write_and_compact};

/// The size of each command in bytes.
const PAYLOAD_BYTES: usize = 256;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Measure only these parts.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "batches,reader,snapshot,opening,volume"
    )]
    parts: Vec<String>,
    /// The stores to measure.
    #[arg(long, value_delimiter = ',', default_value = "rocksdb,segments")]
    store: Vec<StoreKind>,
    /// Use fewer rounds, and 10^6 entries instead of 10^7.
    #[arg(long)]
    quick: bool,
    /// Where to create the data folder, which is removed afterwards [default: the target folder].
    #[arg(long)]
    data: Option<PathBuf>,
}

/// The location and the kind of a log store.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Folder {
    /// The store's folder.
    #[arg(long = "folder")]
    pub(crate) path: PathBuf,
    /// The kind of store.
    #[arg(long, default_value_t)]
    pub(crate) store: StoreKind,
}

impl Folder {
    fn join(&self, name: &str) -> Self {
        Self {
            path: self.path.join(name),
            store: self.store,
        }
    }

    /// Returns a command that runs `subcommand` of this executable on this folder.
    fn child_command(&self, subcommand: &str) -> Result<Command> {
        let mut command = processes::command(current_executable()?);
        command
            .args([subcommand, "--store", &self.store.to_string(), "--folder"])
            .arg(&self.path);
        Ok(command)
    }
}

/// Runs the selected benchmarks for each store. Returns whether every reported metric is within its required limit.
pub(crate) fn run_storage_benchmarks(options: &Options) -> Result<bool> {
    let data = create_data_folder(options.data.as_deref())?;
    let folder = tempfile::TempDir::with_prefix_in("bench-storage-", &data)
        .with_context(|| format!("cannot create a folder in {}", data.display()))?;
    let machine = Machine::detect(folder.path())?;
    let (mut text, mut ok) = (String::new(), true);
    for &store in &options.store {
        println!("{store}, one thread ({machine}), entries of {PAYLOAD_BYTES} random bytes");
        let mut figures = Measurements::new(&format!("storage.{store}"));
        for part in &options.parts {
            let path = folder.path().join(part);
            let folder = Folder { path, store };
            measure(part, &folder, options.quick, &mut figures)
                .with_context(|| format!("measuring {part}"))?;
            std::fs::remove_dir_all(&folder.path)
                .with_context(|| format!("cannot remove {part}"))?;
        }
        text += figures.text();
        ok &= figures.overall_result() == Outcome::Ok;
    }
    print!("\n{text}");
    write_measurements("bench-storage.txt", &text, &target_folder()?)?;
    Ok(ok)
}

fn measure(part: &str, folder: &Folder, quick: bool, figures: &mut Measurements) -> Result<()> {
    std::fs::create_dir(&folder.path)?;
    match part {
        "batches" => batches::measure(folder, quick, figures),
        "reader" => reader::measure(folder, quick, figures),
        "snapshot" => snapshot::measure(folder, quick, figures),
        "opening" => opening::measure_open_time(folder, quick, figures),
        "volume" => volume::measure(folder, quick, figures),
        _ => anyhow::bail!("there is no such part"),
    }
}

/// Returns the median, or NaN if there are no values.
fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    bench_common::median(values).unwrap_or(f64::NAN)
}
