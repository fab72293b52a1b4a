//! Checks whether a data folder contains what was written, and reports all problems.

use std::{
    fmt,
    fs::File,
    path::{Path, PathBuf},
};

use raft_core::{Entry, EntryKind, LogIndex, membership::Configuration};

use super::{
    OfflineError,
    consistent::{check_is_data_folder, open_unchecked, read_consistently},
};
use crate::{
    Damage, OpenError, SnapshotSource as _, StorageError, StoredItem,
    database::{Database, Records, ScanItem},
    folder::{
        DATABASE, Folder,
        files::list_folder,
        mark::{self, Mark},
        state::STATE_FOLDER,
        store::open::inspect,
    },
    format::{
        records::{self, SnapshotPointer},
        run::{self, Run},
    },
    platform,
    snapshot::files::{SNAPSHOT_FOLDER as SNAPSHOTS, SnapshotFiles},
};

/// A part of a data folder that is damaged or unusual.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The file or folder that has the problem.
    pub file: PathBuf,
    /// A description of the affected item within the file or folder.
    pub item: String,
    /// A description of what is wrong.
    pub reason: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.file.display(), self.item, self.reason)
    }
}

/// How many log entries, records and snapshot chunks a verification has found intact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckedCounts {
    /// The number of intact log entries.
    pub entries: u64,
    /// The number of intact records other than log entries.
    pub records: u64,
    /// The number of intact chunks of the snapshot.
    pub chunks: u64,
}

/// The findings from verifying a data folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerificationReport {
    /// The numbers of intact entries, records and snapshot chunks.
    pub checked: CheckedCounts,
    /// All problems. If there are none, a node can open the folder.
    pub problems: Vec<Problem>,
    /// Findings that are unusual but harmless.
    pub notes: Vec<Problem>,
}

/// The end of a note about damage that the node does not read.
const NOT_NEEDED: &str = "; the node no longer needs this data";

impl VerificationReport {
    /// Whether anything is damaged, including data that the node does not need. RocksDB fails on such data too, if it
    /// has to rewrite the damaged file.
    pub(super) fn has_damage(&self) -> bool {
        !self.problems.is_empty() || self.notes.iter().any(|it| it.reason.ends_with(NOT_NEEDED))
    }

    fn add_problem(&mut self, file: &Path, item: impl fmt::Display, reason: impl fmt::Display) {
        self.problems.push(new_problem(file, item, reason));
    }

    fn add_note(&mut self, file: &Path, item: impl fmt::Display, reason: impl fmt::Display) {
        self.notes.push(new_problem(file, item, reason));
    }

    /// Adds `error` as a problem. If the error names its own file or item, these replace `file` and `item`.
    fn add_error(&mut self, file: &Path, item: impl fmt::Display, error: &StorageError) {
        self.problems.push(problem_from(file, item, error));
    }

    /// Adds a note about damaged data that the node does not need, unless the same damage is already listed as a
    /// problem.
    fn add_harmless(&mut self, file: &Path, error: &StorageError) {
        let mut note = problem_from(file, "compacted entries", error);
        let is_same = |other: &Problem| other.file == note.file && other.reason == note.reason;
        if !self.problems.iter().any(is_same) {
            note.reason += NOT_NEEDED;
            self.notes.push(note);
        }
    }
}

fn problem_from(file: &Path, item: impl fmt::Display, error: &StorageError) -> Problem {
    match error {
        StorageError::Damaged { path, item, damage } => new_problem(path, item, damage),
        StorageError::Io { path, .. } => new_problem(path, item, error),
        other => new_problem(file, item, other),
    }
}

fn new_problem(file: &Path, item: impl fmt::Display, reason: impl fmt::Display) -> Problem {
    Problem {
        file: file.to_owned(),
        item: item.to_string(),
        reason: reason.to_string(),
    }
}

/// Reads the whole folder and reports all problems, not only the first one. On Linux, it reads the disk and not the page
/// cache. The node can be running. If a problem may have been caused by the node's own writes, the folder is checked
/// again.
///
/// # Errors
/// [`OfflineError::NotADataFolder`], [`OfflineError::Inaccessible`] and [`OfflineError::Moving`].
pub fn verify(dir: &Path) -> Result<VerificationReport, OfflineError> {
    check_is_data_folder(dir)?;
    read_consistently(
        dir,
        || verify_once(dir),
        |report| report.problems.is_empty(),
    )
}

/// Removes the files of a data folder from the page cache. Errors are reported when the files are read.
fn drop_caches(dir: &Path) {
    let folders = [dir.to_owned(), dir.join(DATABASE), dir.join(SNAPSHOTS)];
    for file in folders
        .iter()
        .flat_map(|dir| list_folder(dir).unwrap_or_default())
    {
        // Skip the empty lock files: closing RocksDB's lock file would release a lock that this process holds.
        let has_data = file
            .path()
            .metadata()
            .is_ok_and(|it| it.is_file() && it.len() > 0);
        if has_data && let Ok(file) = File::open(file.path()) {
            platform::drop_cache(&file);
        }
    }
}

fn verify_once(dir: &Path) -> VerificationReport {
    drop_caches(dir);
    let mut report = VerificationReport::default();
    verify_mark_file(dir, &mut report);

    let path = dir.join(DATABASE);
    let folder = Folder::unlocked(dir);
    let mut pointer = None;
    match open_unchecked(dir) {
        Ok(Some(db)) => pointer = verify_database(&*db, &mut report),
        Err(OpenError::Storage(_)) if inspect(dir).is_ok_and(|view| view.database.is_none()) => {
            let reason = "was not created completely; the node creates it again";
            report.add_note(&path, StoredItem::Database, reason);
        }
        Err(OpenError::Storage(error)) => report.add_error(&path, StoredItem::Database, &error),
        // The call of `inspect` below reports a database that is missing or cannot be opened.
        Ok(None) | Err(_) => {}
    }

    verify_snapshots(&folder, pointer.as_ref(), &mut report);
    if dir.join(STATE_FOLDER).exists() {
        report.add_note(
            &dir.join(STATE_FOLDER),
            "the state machine's database",
            "was not checked: use that database's own tools",
        );
    }

    // Check the folder as a starting node would. This also verifies that its files are consistent with each other, and
    // that nothing is missing.
    if let Err(refusal) = inspect(dir) {
        let is_reported = match &refusal {
            OpenError::Damaged { .. } | OpenError::MarkDamaged { .. } => {
                !report.problems.is_empty()
            }
            OpenError::SnapshotMissing { file } => report.problems.iter().any(|p| p.file == *file),
            OpenError::Refused { cause } => {
                let reason = cause.to_string();
                report.problems.iter().any(|p| p.reason == reason)
            }
            _ => false,
        };

        if !is_reported {
            match &refusal {
                // The error comes from the environment of this process, so report its cause without the advice that is
                // meant for a node.
                OpenError::Refused { cause } => report.add_problem(dir, "the data folder", cause),
                _ => report.add_problem(dir, "the data folder", &refusal),
            }
        }
    }
    report
}

fn verify_mark_file(dir: &Path, report: &mut VerificationReport) {
    let path = dir.join(mark::FILE);
    if !path.exists() {
        return;
    }

    match Mark::find_damage(dir) {
        Ok([Some(first), Some(second)]) => {
            report.add_problem(&path, "the first half", first);
            report.add_problem(&path, "the second half", second);
        }
        Ok([None, None]) => {}
        Ok([first, _]) => {
            let half = if first.is_some() { "first" } else { "second" };
            let reason = "is damaged, for example by a power loss; the node uses the other half";
            report.add_note(&path, format!("the {half} half"), reason);
        }
        Err(error) => report.add_error(&path, "the mark", &error),
    }
}

/// Checks the records and the log, and returns the snapshot to which the database refers.
fn verify_database(db: &dyn Database, report: &mut VerificationReport) -> Option<SnapshotPointer> {
    let path = db.path();
    for damage in db.damage() {
        report.add_error(path, StoredItem::Database, damage);
    }

    // Read the snapshot record. If that record is damaged, the start of the log is unknown.
    let pointer = match db.records() {
        Ok(all) => {
            verify_records(&all, path, report);
            records::find(&all, "snapshot").ok()
        }
        Err(error) => {
            report.add_error(path, "the records", &error);
            None
        }
    };

    verify_log(db, pointer.as_ref().map(Option::as_ref), report);
    for damage in db.harmless_damage() {
        report.add_harmless(path, damage);
    }

    let pointer = pointer.flatten()?;
    let start = pointer.log_start.index;
    db.scan(LogIndex::ZERO, start, &mut |part| {
        if let ScanItem::Damaged(cause) | ScanItem::Unreadable { cause, .. } = part {
            report.add_harmless(path, &cause);
        }
        true
    });
    Some(pointer)
}

fn verify_records(all: &Records, path: &Path, report: &mut VerificationReport) {
    for (key, value) in all {
        match records::check_record(key, value) {
            Ok(()) => report.checked.records += 1,
            Err((name, Damage::Unknown)) => {
                report.add_note(path, format!("the record \"{name}\""), Damage::Unknown);
            }
            Err((name, damage)) => {
                report.add_problem(path, format!("the record \"{name}\""), damage);
            }
        }
    }
}

/// Checks that all stored log entries are intact, and that there are no gaps. `pointer` is `None` if the start of the
/// log is unknown.
fn verify_log(
    db: &dyn Database,
    pointer: Option<Option<&SnapshotPointer>>,
    report: &mut VerificationReport,
) {
    let path = db.path();
    let start = pointer.map(|pointer| pointer.map(|p| p.log_start).unwrap_or_default());
    let first = start.map_or(LogIndex(1), |start| start.index.next());

    // The index at which the next stored run of entries should start. The index is unknown after a damaged run.
    let mut expected = start.map(|start| start.index.next());
    let mut term = start.unwrap_or_default().term;
    db.scan(first, LogIndex::MAX, &mut |part| {
        match part {
            ScanItem::Entries(run, value) => {
                let item = StoredItem::Run(run.first.index);
                if let Some(expected) = expected
                    && run.first.index.max(first) != expected
                {
                    report.add_problem(path, item, Damage::Hole { expected });
                }
                if run.first.term < term {
                    report.add_problem(path, item, Damage::TermBack);
                }

                term = run.first.term;
                expected = Some(run.last_index().next());
                verify_run(run, &bytes::Bytes::copy_from_slice(value), path, report);
            }
            ScanItem::Damaged(error) => {
                report.add_error(path, StoredItem::Database, &error);
                expected = None;
            }
            ScanItem::Unreadable {
                from,
                through,
                cause,
            } => {
                let item = match through {
                    Some(through) => format!("the entries from {from} through {through}"),
                    None => format!("the entries from {from} on"),
                };
                report.add_error(path, item, &cause);
                expected = None;
            }
        }
        true
    });
}

fn verify_run(run: Run, value: &bytes::Bytes, path: &Path, report: &mut VerificationReport) {
    let each = |entry: Entry| {
        if entry.kind == EntryKind::Configuration
            && let Err(error) = Configuration::decode(&entry.data)
        {
            report.add_problem(
                path,
                StoredItem::Entry(entry.id.index),
                Damage::Configuration(error),
            );
        } else {
            report.checked.entries += 1;
        }
        true
    };

    if let Err(damage) = run::decode(run, value, run.first.index, each) {
        report.add_problem(path, StoredItem::Run(run.first.index), damage);
    }
}

fn verify_snapshots(
    folder: &Folder,
    pointer: Option<&SnapshotPointer>,
    report: &mut VerificationReport,
) {
    let dir = folder.path();
    let current = pointer.map(|pointer| pointer.meta.last);
    let files = SnapshotFiles::new(dir, None, None);

    if let Some(pointer) = pointer {
        let path = files.file(pointer.meta.last);
        match folder.snapshot(pointer.file_id()) {
            Ok(source) => {
                for number in 0..source.info().chunks() {
                    match source.read_chunk(number) {
                        Ok(_) => report.checked.chunks += 1,
                        Err(error) => report.add_error(&path, StoredItem::Chunk(number), &error),
                    }
                }
            }
            Err(error) => report.add_error(&path, StoredItem::Snapshot, &error),
        }
    }

    // On startup, a node deletes the snapshots to which its database does not refer.
    match files.list() {
        Ok(whole) => {
            for last in whole.into_iter().filter(|last| Some(*last) != current) {
                let reason = "is outdated; the node deletes it at the next start";
                report.add_note(&files.file(last), "a snapshot", reason);
            }
        }
        Err(error) => report.add_error(&dir.join(SNAPSHOTS), "the snapshots", &error),
    }
}
