//! `raftctl extract`: writes the state machine's own bytes from a backup, a snapshot or a data folder.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write as _};
use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use raft_actor::times::ChunkReader;
use raft_actor::{SnapshotRest, skip_to_state};
use raft_core::LogId;
use raft_storage::offline::{self, FileKind, OfflineError, SqliteLeftover};
use raft_storage::{CHUNK_BYTES, SnapshotSource, StateFolders};
use serde_json::json;

use crate::args::ExtractArgs;
use crate::out::{Exit, Out};
use crate::{entries, text};

const NO_MACHINE: &str = "its data is the log: print it with `raftctl log entries DIR --data`. To get such a folder from \
                          a backup file, run `raftctl backup FILE DIR`";

/// What was written.
struct Extracted {
    last: LogId,
    bytes: u64,
    /// `false` for a raw export, which has no checksums.
    is_verified: bool,
}

pub(crate) fn extract(args: &ExtractArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let source = args.source.display();
    let file = args.file.display();
    if args.file.symlink_metadata().is_ok() {
        bail!(OfflineError::Exists {
            path: args.file.clone()
        });
    }
    SqliteLeftover::check(&args.file)?;

    let mut later_commands = 0_u64;
    let count = |entry| {
        if entries::command(&entry).is_some() {
            later_commands += 1;
        }
        true
    };
    let extracted = offline::extract(&args.source, &args.file, count, |snapshot, to| {
        copy_state(args, snapshot, to)
    })
    .map_err(|error| explain(error, args))?;

    let mut warnings = Vec::new();
    if later_commands > 0 && args.source.is_file() {
        warnings.push(format!(
            "{file} lacks later commands: the log of {source} has {later_commands} after the snapshot, usually because they \
             arrived during the backup. To include them, run your program with `--extract NEW --from {source}`"
        ));
    } else if later_commands > 0 {
        warnings.push(format!(
            "{file} lacks later commands: the log of {source} has {later_commands} after the snapshot. To include \
             them, {}",
            snapshot_advice(&args.source)
        ));
    }
    if matches!(FileKind::of(&args.file), Some(FileKind::Sqlite)) {
        warnings.push(format!(
            "{file} can contain the secret behind `random()`. Before you pass the file on, run `sqlite3 {file} 'PRAGMA \
             secure_delete = ON; DROP TABLE IF EXISTS raft_meta'`"
        ));
    }
    if !extracted.is_verified {
        warnings.push(format!(
            "{source} is a raw export, which has no checksums: it may be damaged or incomplete"
        ));
    }

    out.json(|| {
        json!({
            "file": file.to_string(),
            "bytes": extracted.bytes,
            "last": text::json_id(extracted.last),
            "later_commands": later_commands,
            "verified": extracted.is_verified,
            "warnings": warnings,
        })
    })?;
    let last = text::entry(extracted.last);
    let size = text::size(extracted.bytes);
    out.line(format!(
        "extracted the state through {last} to {file}, {size}"
    ))?;
    out.finish()?;

    for warning in warnings {
        eprintln!("raftctl: warning: {warning}");
    }
    Ok(Exit::Good)
}

/// Copies the state machine's data from `snapshot`. Without a snapshot, the source must be a raw export.
fn copy_state(
    args: &ExtractArgs,
    snapshot: Option<&dyn SnapshotSource>,
    to: &File,
) -> anyhow::Result<Extracted> {
    let source = args.source.display();
    if let Some(kind @ FileKind::Sqlite) = FileKind::of(&args.source) {
        bail!("{source} needs no extraction: {}", kind.advice());
    }

    let (mut from, failure): (Box<dyn Read>, _) = match snapshot {
        Some(snapshot) => (
            Box::new(ChunkReader::new(snapshot)),
            format!("cannot read the snapshot in {source}"),
        ),
        None => (
            Box::new(File::open(&args.source)?),
            format!("{source} is not a backup, a snapshot or an export that raftctl can read"),
        ),
    };
    let last = match skip_to_state(&mut from).context(failure)? {
        SnapshotRest::State(last) => last,
        SnapshotRest::NoMachine => {
            bail!("{source} comes from a program without a state machine, so {NO_MACHINE}")
        }
        SnapshotRest::Checkpoint => return Err(only_checkpoint(&args.source)),
    };

    let mut to = BufWriter::with_capacity(CHUNK_BYTES, to);
    let cannot_copy = || format!("cannot copy the state to {}", args.file.display());
    let bytes = io::copy(&mut from, &mut to).with_context(cannot_copy)?;
    to.flush().with_context(cannot_copy)?;

    Ok(Extracted {
        last,
        bytes,
        is_verified: snapshot.is_some(),
    })
}

/// Rewords the errors whose advice applies to other commands.
fn explain(error: anyhow::Error, args: &ExtractArgs) -> anyhow::Error {
    let source = args.source.display();
    match error.downcast_ref() {
        Some(OfflineError::Checkpoint { .. }) => only_checkpoint(&args.source),
        Some(OfflineError::NoSnapshot { .. }) => anyhow!(
            "{source} has no snapshot. To get one, {}. If the program has no state machine, {NO_MACHINE}",
            snapshot_advice(&args.source)
        ),
        _ => error,
    }
}

fn only_checkpoint(source: &Path) -> anyhow::Error {
    anyhow!(
        "{} has only a checkpoint, which lacks the state. To get a full snapshot, {}",
        source.display(),
        snapshot_advice(source)
    )
}

/// Says how to get the current state. The text is meant to end a sentence.
fn snapshot_advice(source: &Path) -> String {
    let advice = "start the node, download a backup with `raftctl --node URL backup NEW`, and extract that. Without \
                  HTTP, call `Raft::take_snapshot`, stop the node, and extract its folder. If you have only a backup, \
                  first make it a node with `raftctl restore BACKUP DIR`";
    let Ok(Some(folder)) = StateFolders::new(source).current() else {
        return advice.to_owned();
    };
    format!(
        "{advice}. Or copy the node's database in {0} with its own tools; for SQLite: `sqlite3 -readonly {0}/db \
         '.backup FILE'`",
        folder.display()
    )
}
