//! The plain tools, which do the work of a job on one file, without a cluster.

use std::fs::{self, File};
use std::path::Path;
use std::thread;

use anyhow::{Result, anyhow};
use processes::command;

use super::{output_of, time};

#[derive(Clone, Copy, Debug)]
pub(super) enum PlainTool {
    /// Three at once, as the three nodes of a comparison do.
    Sha3Sums,
    /// The same for a file that is no SQLite database.
    Sha256Sums,
    SqliteBackup,
    Copy,
    /// Prints the rows of this query.
    SqliteCsv(&'static str),
}

impl PlainTool {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Sha3Sums => "three `.sha3sum`",
            Self::Sha256Sums => "three `sha256sum`",
            Self::SqliteBackup => "`.backup` and a sync",
            Self::Copy => "`cp` and a sync",
            Self::SqliteCsv(_) => "`sqlite3 -csv`",
        }
    }

    /// Returns the seconds that the tool takes for `file`.
    pub(super) fn time(self, file: &Path) -> Result<f64> {
        let copy = file.with_extension("copy");
        let sqlite = |sql: &str| output_of(command("sqlite3").arg("-csv").arg(file).arg(sql));
        let sync_copy = || anyhow::Ok(File::open(&copy)?.sync_all()?);

        let seconds = time(|| match self {
            Self::Sha3Sums => run_three_at_once(|| sqlite(".sha3sum")),
            Self::Sha256Sums => run_three_at_once(|| output_of(command("sha256sum").arg(file))),
            Self::SqliteBackup => {
                sqlite(&format!(".backup \"{}\"", copy.display()))?;
                sync_copy()
            }
            Self::Copy => {
                output_of(command("cp").arg(file).arg(&copy))?;
                sync_copy()
            }
            Self::SqliteCsv(query) => sqlite(query).map(drop),
        })?;

        if copy.exists() {
            fs::remove_file(&copy)?;
        }
        Ok(seconds)
    }
}

fn run_three_at_once(tool: impl Fn() -> Result<Vec<u8>> + Sync) -> Result<()> {
    thread::scope(|scope| {
        for running in [(); 3].map(|()| scope.spawn(&tool)) {
            running.join().map_err(|_| anyhow!("a thread panicked"))??;
        }
        Ok(())
    })
}
