//! `raftctl restore`.

use std::collections::BTreeMap;
use std::path::Path;

use raft_actor::times;
use raft_core::NodeId;
use raft_storage::offline::{self, OfflineError, RestoreReport, RestoredCursors};
use serde_json::json;

use crate::args::RestoreArgs;
use crate::backup::{print_content, summary_json};
use crate::out::{Exit, Out};
use crate::{entries, text};

pub(crate) fn restore(args: &RestoreArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let choice = if args.keep_cursors {
        RestoredCursors::Keep
    } else {
        RestoredCursors::Forget
    };
    let (details, restored) = match args.before {
        None => (
            String::new(),
            offline::restore_with(&args.file, &args.dir, choice)?,
        ),
        Some(before) => {
            let sources: Vec<_> = std::iter::once(&args.file)
                .chain(&args.log)
                .map(|path| path.as_path())
                .collect();
            let found = times::find(&sources, &args.dir, before).map_err(|error| {
                match error.downcast() {
                    Ok(error) => anyhow::Error::new::<OfflineError>(*error),
                    Err(error) => anyhow::anyhow!(error),
                }
            })?;
            let report = offline::restore_before_with(
                &args.file,
                &args.dir,
                found.index,
                &args.log,
                choice,
            )?;
            (describe(&report, &found)?, report.copy)
        }
    };

    let node = restored.node.unwrap_or_default();
    let cluster = restored
        .cluster
        .map(|id| id.to_string())
        .unwrap_or_default();
    let cursors = read_cursors(&args.dir)?;
    let cursor_notice = describe_cursors(&cursors, node);
    let dir = args.dir.display();
    let steps = format!(
        "{details}{cursor_notice}Node {node} is now the only voter of the new cluster {cluster}.
If only a minority has lost its data, do not use this folder: start those nodes with empty folders, and they rejoin.
To replace the old cluster:
1. Stop the other nodes of its list, and empty their data folders. Keep a copy of each: later writes are only there.
2. Start one node with --data {dir}, as the user who owns these files. It takes its address from --at, and its TLS \
         name from --own-tls-name. If it uses --peers, that list must name only node {node}.
3. Start the other nodes. They join it. Wait until `raftctl status` shows all voters.
4. Make a new backup. Restoring another backup of the old cluster would repeat this cluster's terms and fencing tokens."
    );

    out.json(|| {
        let mut summary = summary_json(&args.dir, &restored, &steps);
        summary["cursors"] = json!(cursors);
        summary
    })?;
    print_content(&args.dir, &restored, out)?;
    out.line(steps)?;
    Ok(Exit::Good)
}

/// Returns the last handled entry of each cursor in the data folder `dir`.
fn read_cursors(dir: &Path) -> anyhow::Result<BTreeMap<String, u64>> {
    let content = offline::status(dir)?.content;
    let cursors = content.iter().flat_map(|content| content.readers());
    Ok(cursors.map(|(name, at)| (name.clone(), at.0)).collect())
}

fn describe_cursors(cursors: &BTreeMap<String, u64>, node: NodeId) -> String {
    if cursors.is_empty() {
        return String::new();
    }

    let mut lines = format!(
        "The folder has the cursors of node {node}, so subscribers skip what that node had handled:\n"
    );
    for (name, position) in cursors {
        let name = text::preview(name.as_bytes(), None);
        lines += &format!("- \"{name}\" continues after entry {position}\n");
    }
    lines
        + "If this machine lacks the output of those subscribers, restore into an empty folder again, without --keep-cursors.\n"
}

/// Returns lines that say what was taken and what was left out.
fn describe(report: &RestoreReport, found: &times::Found) -> anyhow::Result<String> {
    let mut lines = report.notes.clone();
    let last = report.newest.index;
    let before = found.index;
    lines.push(match (&found.command, &report.left_out) {
        (Some((entry, ms)), _) => format!(
            "left out the entries from {before} through {last}. The first command that is left out is entry {}, from {}: {}",
            entry.id.index,
            times::format(*ms),
            entries::describe(entry, false)?
        ),
        (None, Some(entry)) => format!(
            "left out the entries from {before} through {last}, of which the first is: {}",
            entries::describe(entry, false)?
        ),
        (None, None) => {
            format!("warning: no source has entry {before}, so check that this is the right index")
        }
    });

    if report.has_copied_database {
        lines.push(format!(
            "warning: the database was copied as it is, because no earlier full snapshot fits the log. If it has applied \
             entry {before}, the node refuses to start: then restore from a backup, with this source in --log"
        ));
    }
    lines.push(
        "if the old cluster still works, you can keep its later writes. Instead of the steps below, run your program with \
         --extract, and copy the lost data back"
            .to_owned(),
    );

    Ok(lines.iter().map(|line| format!("- {line}\n")).collect())
}
