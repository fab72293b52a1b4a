//! The store under test. All differences between the tests of the two stores are in this module.

use std::ffi::OsStr;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use processes::{ProcessOutput, command, run};
use raft_core::NodeId;
use raft_storage::{OpenError, OpenedStore, StoreKind, open_folder, open_small_segments};

use super::corruption::list_files;
use super::{TIMEOUT, frames, wal};
use crate::programs;
use crate::random::Random;

/// An upper bound on the numbers in the names of the log files that a store creates during a short test.
const MAX_FILE_NUMBER: u64 = 400;

/// The kind of store and the limits with which a test's processes open their data folder.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Store {
    /// The kind of store to create in a new folder.
    #[arg(long = "store")]
    pub kind: StoreKind,
    /// The maximum size of a segment in bytes [default: the same as on a real node].
    #[arg(long)]
    pub segment_bytes: Option<u64>,
    /// The limit of open files for each process.
    #[arg(skip)]
    pub max_files: Option<u64>,
}

/// The location of the last record of a log. The segment store calls its records frames.
#[derive(Clone, Debug)]
pub struct LastRecord {
    /// The newest log file.
    pub file: PathBuf,
    /// The record's byte range in the file, including headers and excluding padding.
    pub range: Range<usize>,
    /// Whether the file is reused, so that old data follows the record.
    pub is_in_reused_file: bool,
}

impl Store {
    /// Returns the options with which a real node opens a store of this kind.
    #[must_use]
    pub fn new(kind: StoreKind) -> Self {
        Self {
            kind,
            segment_bytes: None,
            max_files: None,
        }
    }

    /// Whether the log is kept in segments.
    #[must_use]
    pub fn has_segments(self) -> bool {
        self.kind == StoreKind::Segments
    }

    /// Limits the segment size to `bytes`. Has no effect on a store without segments.
    #[must_use]
    pub fn with_segment_bytes(self, bytes: u64) -> Self {
        Self {
            segment_bytes: self.has_segments().then_some(bytes),
            ..self
        }
    }

    /// Picks a random segment size, usually a small one, so that segments are often switched, reused and deleted.
    #[must_use]
    pub fn with_random_segment_size(self, random: &mut Random) -> Self {
        match random.below(4) {
            0 => Self::new(self.kind),
            size => self.with_segment_bytes(512 << (3 * size)),
        }
    }

    /// Opens the store in the data folder `dir`, and creates the store if there is none.
    pub fn open(self, dir: &Path, node: Option<NodeId>) -> Result<OpenedStore, OpenError> {
        match self.segment_bytes {
            Some(bytes) => open_small_segments(dir, node, bytes),
            None => open_folder(dir, node, self.kind),
        }
    }

    /// Builds a harness command that opens `dir`. If `wrapper` is not empty, that program runs the command.
    pub fn command(self, wrapper: &[String], subcommand: &str, dir: &Path) -> Result<Command> {
        let mut command = self.with_file_limit(wrapper, &programs::harness_path());
        command.arg(subcommand).arg(dir);
        command.arg(format!("--store={}", self.kind));
        let size = self.segment_bytes;
        command.args(size.map(|bytes| format!("--segment-bytes={bytes}")));
        Ok(command)
    }

    /// Runs `raftctl` and waits for it to exit.
    pub fn run_raftctl(self, subcommand: &[&str], dirs: &[&Path]) -> Result<ProcessOutput> {
        let mut command = self.with_file_limit(&[], &processes::raftctl_path());
        command.args(subcommand).args(dirs);
        run("raftctl", command, TIMEOUT)
    }

    fn with_file_limit(self, wrapper: &[String], program: &Path) -> Command {
        let mut command = command("prlimit");
        command.args(self.max_files.map(|max| format!("--nofile={max}")));
        command.arg("--").args(wrapper).arg(program);
        command
    }

    /// The extension of the files to which entries are appended.
    #[must_use]
    pub fn log_extension(self) -> &'static str {
        if self.has_segments() {
            "segment"
        } else {
            "log"
        }
    }

    /// The log files in `dir`, oldest first.
    pub fn log_files(self, dir: &Path) -> Result<Vec<PathBuf>> {
        let mut log_files = list_files(&dir.join("db"))?;
        log_files.retain(|file| file.extension() == Some(OsStr::new(self.log_extension())));
        Ok(log_files)
    }

    /// Returns all paths that a log file in `dir` can have, including those of files that do not exist yet.
    #[must_use]
    pub fn log_paths(self, dir: &Path) -> Vec<PathBuf> {
        if self.has_segments() {
            return numbered_paths(dir, |n| format!("{n:012}.segment"));
        }
        let manifests = numbered_paths(dir, |n| format!("MANIFEST-{n:06}"));
        [numbered_paths(dir, |n| format!("{n:06}.log")), manifests].concat()
    }

    /// Finds the last record of the log in `dir`.
    pub fn last_record(self, dir: &Path) -> Result<LastRecord> {
        let file = self.log_files(dir)?.pop().context("no log file")?;
        let bytes = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
        let number: u64 = file
            .file_stem()
            .and_then(OsStr::to_str)
            .context("a file's number")?
            .parse()?;
        let range = if self.has_segments() {
            frames::last_frame_range(&bytes, number)
        } else {
            wal::last_record_range(&bytes, number as u32)
        };
        let range = range.with_context(|| format!("no record in {}", file.display()))?;
        Ok(LastRecord {
            is_in_reused_file: bytes[range.end..].iter().any(|byte| *byte != 0),
            file,
            range,
        })
    }

    /// The text that the store's error must contain if a record is incomplete although the durability mark file says
    /// that it was synced.
    #[must_use]
    pub fn torn_record_error_text(self) -> &'static str {
        if self.has_segments() {
            ".segment: this segment of the log is damaged: there is no complete record at byte"
        } else {
            "has lost synced data"
        }
    }
}

/// The paths of all numbered files that the database in `dir` can have; `name` formats a number as a file name.
pub fn numbered_paths(dir: &Path, name: impl Fn(u64) -> String) -> Vec<PathBuf> {
    let path = |number| dir.join("db").join(name(number));
    (0..MAX_FILE_NUMBER).map(path).collect()
}
