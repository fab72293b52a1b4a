//! Reads the contents of a node's data folder in a separate process, so that an unexpected exit, a panic or a hang is
//! also detected.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::run;
use raft_core::{EntryKind, LogIndex, NodeId, Recovered};
use raft_storage::{OpenedStore, Snapshots, StorageError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::crash::model::{Id, StoreContents, generate_entry, generate_snapshot};
use crate::crash::store::Store;

/// The time after which the process that reads a data folder is considered hung.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of bytes per read, which mimics a leader that reads entries for a lagging follower.
const BYTES_PER_READ: usize = 1 << 20;

/// The result of opening a folder and reading all of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OpenResult {
    /// The folder was opened, read completely and closed.
    Opened {
        /// How often the folder has been opened, including this time.
        starts: u64,
        /// The contents that were read.
        state: StoreContents,
    },
    /// The store returned data that was never written, or that contradicts the store's own log metadata.
    Wrong(String),
    /// Opening the store returned this error.
    Refused(String),
    /// Reading or closing the store returned this error. The message needs no advice, because a node may repair the
    /// damage.
    Unreadable(String),
    /// The checking process panicked, was killed or timed out.
    Died(String),
}

/// Opens the store in `dir` in the current process, reads all of its contents, and closes it.
#[must_use]
pub fn open_and_read(store: Store, dir: &Path, node: u64) -> OpenResult {
    match store.open(dir, Some(NodeId(node))) {
        Err(error) => OpenResult::Refused(error.to_string()),
        Ok(opened) => {
            read_all(opened).unwrap_or_else(|error| OpenResult::Unreadable(error.to_string()))
        }
    }
}

fn read_all(opened: OpenedStore) -> Result<OpenResult, StorageError> {
    let state = StoreContents::from_opened_store(&opened);
    let OpenedStore {
        mut store,
        recovered,
        identity,
        ..
    } = opened;

    if let Some(last) = state.snapshot
        && let Some(wrong) = verify_snapshot(&*store.snapshots(), last, &recovered)?
    {
        return Ok(OpenResult::Wrong(wrong));
    }

    let reader = store.reader();
    let mut next = recovered.log_start.index.next();
    let mut read = StoreContents {
        runs: Vec::new(),
        ..state.clone()
    };
    let mut configurations = Vec::new();
    while next <= recovered.last.index {
        for found in reader.read(next, recovered.last.index, BYTES_PER_READ)? {
            let term = found.id.term.0;
            let index = found.id.index.0;
            if found.id.index != next {
                return Ok(OpenResult::Wrong(format!(
                    "entry {index} instead of {next}"
                )));
            }
            if found != generate_entry(term, index) {
                return Ok(OpenResult::Wrong(format!(
                    "entry {index} of term {term} is not what was written"
                )));
            }

            if found.kind == EntryKind::Configuration {
                configurations.push((found.id.index, found.data));
            }
            read.push_entry(term, index);
            next = next.next();
        }
    }
    if read != state {
        return Ok(OpenResult::Wrong(format!(
            "the store reports {state:?}, but {read:?} was read"
        )));
    }

    // The store may omit configurations that the snapshot covers.
    let covered = LogIndex(state.snapshot.map_or(0, |(_, index)| index));
    let reported: Vec<_> = recovered
        .configurations
        .iter()
        .filter(|(at, _)| *at > covered)
        .map(|(at, of)| (*at, of.encode()))
        .collect();
    configurations.retain(|(at, _)| *at > covered);
    if reported != configurations {
        return Ok(OpenResult::Wrong(
            "the reported configurations differ from those in the log".to_owned(),
        ));
    }

    let tail_end = recovered.tail.last().map(|entry| entry.id);
    let is_tail = recovered
        .tail
        .windows(2)
        .all(|pair| pair[1].id.index == pair[0].id.index.next());
    if tail_end.is_some_and(|id| id != recovered.last) || !is_tail {
        return Ok(OpenResult::Wrong(
            "the tail is not the log's end".to_owned(),
        ));
    }

    store.close()?;
    Ok(OpenResult::Opened {
        starts: identity.starts,
        state,
    })
}

/// Reads the snapshot. If it differs from what was written, returns a description of the difference.
fn verify_snapshot(
    snapshots: &dyn Snapshots,
    last: Id,
    recovered: &Recovered,
) -> Result<Option<String>, StorageError> {
    let (meta, bytes) = generate_snapshot(last);
    let source = snapshots.open(meta.last)?;
    let mut found = Vec::new();
    for number in 0..source.info().chunks() {
        found.extend_from_slice(&source.read_chunk(number)?);
    }
    let is_right =
        found == bytes && source.info().meta == meta && recovered.snapshot.as_ref() == Some(&meta);
    Ok((!is_right).then(|| format!("the snapshot through {last:?} is not what was written")))
}

/// Runs [`open_and_read`] in a child process.
pub fn inspect(store: Store, dir: &Path, node: u64) -> Result<OpenResult> {
    let mut command = store.command(&[], "check", dir)?;
    command.arg(format!("--node={node}"));
    Ok(run_and_parse_json(command)?.unwrap_or_else(OpenResult::Died))
}

/// Runs a subcommand of this program and parses its JSON output. The inner error describes a crash or a timeout.
pub fn run_and_parse_json<T: DeserializeOwned>(command: Command) -> Result<Result<T, String>> {
    let ended = match run("a check", command, CHECK_TIMEOUT) {
        Ok(ended) => ended,
        Err(error) => return Ok(Err(format!("{error:#}"))),
    };
    let status = ended.status;
    let errors = ended.stderr;
    if !status.success() || errors.contains("panicked") {
        return Ok(Err(format!("{status}: {}", errors.trim())));
    }
    let answer = serde_json::from_str(&ended.stdout)
        .with_context(|| format!("a check's answer: {:?}", ended.stdout))?;
    Ok(Ok(answer))
}
