//! Writes an earlier state to a file, by applying the log to the program's own state machine.
//!
//! Invariants:
//! - Only a replica runs, so no socket is opened, and no entry is added that could fire a timer.
//! - The sources are only read.

use std::fmt;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use raft_core::{Entry, LogId, LogIndex};
use raft_storage::offline::{self, LogSource};
use raft_storage::{StoreKind, open_folder};
use rmpv::ValueRef;

use super::times::{self, Before};
use crate::delivery::{Replica, TaskThread, recover_replica};
use crate::{BytesStateMachine, Config, Fatal, SqliteLeftover};

/// How many characters of a command [`Extracted`] shows.
const MAX_SHOWN_CHARS: usize = 200;
/// Decoding is recursive, so a command that is nested more deeply is shown as text.
const MAX_SHOWN_DEPTH: usize = 64;

/// Writes the state from just before a command or a time to a file, without starting a node. `raft_http::Service` offers
/// this as `--extract`.
///
/// Needs the feature `cli`.
///
/// The file has the state machine's [snapshot](crate::StateMachine::snapshot). For raft-actor-sqlite, that is an
/// ordinary database. The disk of the file needs room for a temporary copy of the sources and of the state.
///
/// ```no_run
/// # fn example(machine: impl raft_actor::BytesStateMachine) -> Result<(), raft_actor::Fatal> {
/// let extracted = raft_actor::service::Extraction::new("monday.backup")
///     .log("data/3")
///     .before("2026-12-28 14:05 +01:00".parse()?)
///     .write(machine, "lost.db")?;
/// println!("{extracted}");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Extraction {
    from: PathBuf,
    logs: Vec<PathBuf>,
    before: Option<Before>,
}

/// What an [`Extraction`] has written. Its text also names the first command that was left out.
///
/// Needs the feature `cli`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Extracted {
    /// The last entry that the state includes.
    pub last: LogId,
    notes: Vec<String>,
}

/// Why an [`Extraction`] has failed. It leaves no file behind.
///
/// Needs the feature `cli`.
#[derive(Debug, thiserror::Error)]
#[error("cannot extract the state: {0}")]
#[non_exhaustive]
pub struct ExtractError(Fatal);

impl Extraction {
    /// Starts from a backup or a data folder, which must have an earlier state or a log that begins at entry 1. The node
    /// of a data folder can be running.
    #[must_use]
    pub fn new(from: impl Into<PathBuf>) -> Self {
        Self {
            from: from.into(),
            logs: Vec::new(),
            before: None,
        }
    }

    /// Adds a data folder or a backup of the same cluster that has later entries.
    #[must_use]
    pub fn log(mut self, source: impl Into<PathBuf>) -> Self {
        self.logs.push(source.into());
        self
    }

    /// Leaves out this entry and all later ones. By default, all entries of the sources are applied, although the last
    /// few may not have been committed.
    #[must_use]
    pub fn before(mut self, before: Before) -> Self {
        self.before = Some(before);
        self
    }

    /// Applies the log to `machine`, which must be new, and writes its state to the new `file`. This blocks.
    ///
    /// # Errors
    /// The file exists, the sources lack entries or are damaged, or the state machine fails.
    pub fn write(
        &self,
        machine: impl BytesStateMachine,
        file: impl AsRef<Path>,
    ) -> Result<Extracted, ExtractError> {
        let file = file.as_ref();
        if machine.is_persistent() {
            let why = "the state machine stores its state itself, and applying the log would overwrite that state";
            return Err(ExtractError(why.into()));
        }
        SqliteLeftover::check(file).map_err(|error| ExtractError(error.into()))?;

        offline::raise_files_limit();
        let sources: Vec<&Path> = [&self.from]
            .into_iter()
            .chain(&self.logs)
            .map(PathBuf::as_path)
            .collect();
        let task_thread = TaskThread::without_node().map_err(|error| ExtractError(error.into()))?;
        let fill = |folder: &Path, to: &File| {
            task_thread
                .spawner()
                .run(|| self.fill(machine, &sources, folder, to))
        };
        offline::extract_with_folder(&sources, file, fill).map_err(ExtractError)
    }

    fn fill(
        &self,
        machine: impl BytesStateMachine,
        sources: &[&Path],
        folder: &Path,
        to: &File,
    ) -> Result<Extracted, Fatal> {
        let before = match self.before {
            Some(before) => before,
            None => end_of(sources, folder)?,
        };
        let found = times::find(sources, folder, before)?;
        let report = offline::restore_before(&self.from, folder, found.index, &self.logs)?;

        let opened = open_folder(folder, None, StoreKind::default())?;
        let config = Config::without_id().data_dir(folder);
        let replica = Replica::new(Some(Box::new(machine)));
        let mut replica = recover_replica(replica, &opened, &config).map_err(|error| {
            if report.has_copied_database {
                format!(
                    "{} has only its current database, which is too new. Start from a backup, and add this folder as a log",
                    self.from.display()
                )
            } else {
                error.to_string()
            }
        })?;

        let mut writer = BufWriter::new(to);
        replica.export(
            opened.store.reader().as_ref(),
            report.copy.last.index,
            &mut writer,
        )?;
        writer.flush()?;

        let mut notes = report.notes;
        let left_out = found.command.map(|(entry, _)| entry).or(report.left_out);
        if let Some(entry) = &left_out {
            notes.push(describe_left_out(entry));
        }

        Ok(Extracted {
            last: report.copy.last,
            notes,
        })
    }
}

/// Returns the index after the last entry of the sources.
fn end_of(sources: &[&Path], scratch: &Path) -> Result<Before, Fatal> {
    let mut last = LogIndex::ZERO;
    for source in sources {
        last = last.max(LogSource::open(source, Some(scratch))?.last_index());
    }
    Ok(Before::Index(last.next()))
}

fn describe_left_out(entry: &Entry) -> String {
    let text = times::command_of(entry).map(|command| {
        let text = super::sql::describe(&command).unwrap_or_else(|| describe_typed(&command));
        let shown = format!("{text:.MAX_SHOWN_CHARS$}").replace(char::is_whitespace, " ");
        format!(": {}", crate::printable(&shown))
    });
    format!(
        "the first command that is left out is entry {}{}",
        entry.id.index,
        text.unwrap_or_default()
    )
}

/// Formats MessagePack in a form like JSON, and any other command as text.
fn describe_typed(command: &[u8]) -> String {
    let command = crate::machine::disk::prefix::strip(command);
    let mut rest = command;
    match rmpv::decode::read_value_ref_with_max_depth(&mut rest, MAX_SHOWN_DEPTH) {
        Ok(value) if rest.is_empty() => format_value(&value),
        _ => String::from_utf8_lossy(command).into_owned(),
    }
}

/// Unlike `Display`, this escapes nothing, so texts in any script stay readable.
fn format_value(value: &ValueRef<'_>) -> String {
    let pair = |(key, value): &(_, _)| format!("{}: {}", format_value(key), format_value(value));
    match value {
        ValueRef::String(text) => format!("\"{}\"", String::from_utf8_lossy(text.as_bytes())),
        ValueRef::Array(items) => {
            let items: Vec<_> = items.iter().map(format_value).collect();
            format!("[{}]", items.join(", "))
        }
        ValueRef::Map(pairs) => {
            let pairs: Vec<_> = pairs.iter().map(pair).collect();
            format!("{{{}}}", pairs.join(", "))
        }
        other => other.to_string(),
    }
}

impl fmt::Display for Extracted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "extracted the state through entry {}", self.last.index)?;
        for note in &self.notes {
            write!(f, "\n- {note}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
