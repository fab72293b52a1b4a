//! Reads a folder's contents in a separate process, so that an unexpected exit, a panic or a hang is detected too.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::run;
use raft_core::{EntryKind, LogIndex, NodeId, Recovered};
use raft_storage::{OpenedStore, Snapshots, StorageError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::crash::held::{Held, Id, entry, snapshot};
use crate::crash::store::Store;

/// A folder that is not judged by then never is.
const TIMEOUT: Duration = Duration::from_secs(60);
/// What is read at once, as for a follower far behind.
const PIECE_BYTES: usize = 1 << 20;

/// What came of opening a folder and reading all of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Found {
    /// It was opened, read to the last byte, and closed.
    Opened {
        /// How often it was opened, this time included.
        starts: u64,
        /// All that it holds.
        held: Held,
    },
    /// It was opened, and handed out what was never written, or not what it says it has.
    Wrong(String),
    /// It was refused: by the opening, or by a read or the close of what was opened.
    Refused(String),
    /// The process did not live to say.
    Died(String),
}

/// Opens the folder, reads all, closes. For a process of its own, which prints it.
#[must_use]
pub fn check(store: Store, dir: &Path, node: u64) -> Found {
    match store.open(dir, Some(NodeId(node))) {
        Err(error) => Found::Refused(error.to_string()),
        Ok(opened) => read_all(opened).unwrap_or_else(|error| Found::Refused(error.to_string())),
    }
}

fn read_all(opened: OpenedStore) -> Result<Found, StorageError> {
    let held = Held::claimed(&opened);
    let OpenedStore {
        mut store,
        recovered,
        identity,
        ..
    } = opened;
    if let Some(last) = held.snapshot
        && let Some(wrong) = read_snapshot(&*store.snapshots(), last, &recovered)?
    {
        return Ok(Found::Wrong(wrong));
    }
    let reader = store.reader();
    let mut next = recovered.log_start.index.next();
    let mut read = Held {
        runs: Vec::new(),
        ..held.clone()
    };
    let mut configurations = Vec::new();
    while next <= recovered.last.index {
        for found in reader.read(next, recovered.last.index, PIECE_BYTES)? {
            let (term, index) = (found.id.term.0, found.id.index.0);
            if found.id.index != next {
                return Ok(Found::Wrong(format!("entry {index} instead of {next}")));
            }
            if found != entry(term, index) {
                return Ok(Found::Wrong(format!(
                    "entry {index} of term {term} is not what was written"
                )));
            }
            if found.kind == EntryKind::Configuration {
                configurations.push((found.id.index, found.data));
            }
            read.push(term, index);
            next = next.next();
        }
    }
    if read != held {
        return Ok(Found::Wrong(format!(
            "the store reports {held:?}, but {read:?} was read"
        )));
    }
    // What the snapshot covers may be told or not.
    let covered = LogIndex(held.snapshot.map_or(0, |(_, index)| index));
    let told = recovered
        .configurations
        .iter()
        .filter(|(at, _)| *at > covered);
    let told: Vec<_> = told.map(|(at, of)| (*at, of.encode())).collect();
    configurations.retain(|(at, _)| *at > covered);
    if told != configurations {
        return Ok(Found::Wrong(
            "the reported configurations differ from those in the log".to_owned(),
        ));
    }
    let behind = recovered.tail.last().map(|entry| entry.id);
    let is_tail = recovered
        .tail
        .windows(2)
        .all(|pair| pair[1].id.index == pair[0].id.index.next());
    if behind.is_some_and(|id| id != recovered.last) || !is_tail {
        return Ok(Found::Wrong("the tail is not the log's end".to_owned()));
    }
    store.close()?;
    Ok(Found::Opened {
        starts: identity.starts,
        held,
    })
}

/// What is wrong with the snapshot; nothing if it is what was written.
fn read_snapshot(
    snapshots: &dyn Snapshots,
    last: Id,
    recovered: &Recovered,
) -> Result<Option<String>, StorageError> {
    let (meta, bytes) = snapshot(last);
    let source = snapshots.open(meta.last)?;
    let mut found = Vec::new();
    for number in 0..source.info().chunks() {
        found.extend_from_slice(&source.read_chunk(number)?);
    }
    let is_right =
        found == bytes && source.info().meta == meta && recovered.snapshot.as_ref() == Some(&meta);
    Ok((!is_right).then(|| format!("the snapshot through {last:?} is not what was written")))
}

/// Lets a process look into the folder.
pub fn look(store: Store, dir: &Path, node: u64) -> Result<Found> {
    let mut command = store.command(&[], "check", dir)?;
    command.arg(format!("--node={node}"));
    Ok(ask(command)?.unwrap_or_else(Found::Died))
}

/// Runs a subcommand of this program and reads its answer; or how it died.
pub fn ask<T: DeserializeOwned>(command: Command) -> Result<Result<T, String>> {
    let ended = match run("a check", command, TIMEOUT) {
        Ok(ended) => ended,
        Err(error) => return Ok(Err(format!("{error:#}"))),
    };
    let (status, errors) = (ended.status, ended.errors);
    if !status.success() || errors.contains("panicked") {
        return Ok(Err(format!("{status}: {}", errors.trim())));
    }
    let answer = serde_json::from_str(&ended.output);
    let answer = answer.with_context(|| format!("a check's answer: {:?}", ended.output));
    answer.map(Ok)
}
