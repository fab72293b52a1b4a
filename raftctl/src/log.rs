//! `raftctl log status` and `raftctl log verify`.

use std::path::Path;

use raft_core::HardState;
use raft_storage::offline::{
    self, DatabaseStatus, FolderStatus, FolderUse, Problem, SnapshotStatus,
};
use raft_storage::{DurableState, StorageError};
use serde_json::{Map, Value, json};

use crate::members;
use crate::out::{Exit, Out};
use crate::text::{self, row, size};

/// The maximum number of terms in the text output. The JSON output has all of them.
const TERMS_SHOWN: usize = 8;

pub(crate) fn status(dir: &Path, out: &mut Out) -> anyhow::Result<Exit> {
    let status = offline::status(dir)?;
    let unknown = match status.used {
        FolderUse::By(None) => offline::folder_use(dir).err(),
        _ => None,
    };

    out.json(|| status_json(&status, unknown.as_ref()))?;
    for line in status_lines(&status, unknown.as_ref()) {
        out.line(line)?;
    }

    let can_start = status.refusal.is_none() && members::departed(&status).is_none();
    Ok(if can_start { Exit::Good } else { Exit::Bad })
}

/// Formats the status as text. `unknown` is the error, if any, from checking whether the folder is in use.
fn status_lines(status: &FolderStatus, unknown: Option<&StorageError>) -> Vec<String> {
    let mut lines = vec![row("data folder", status.dir.display())];
    if let Some(store) = store(status) {
        lines.push(row("store", store));
    }
    lines.push(match unknown {
        Some(reason) => row("in use", format!("unknown: {reason}")),
        None => row("in use", in_use(status.used)),
    });

    if let Some(mark) = &status.mark {
        lines.push(members::node_row(status));
        lines.push(row("incarnation", mark.incarnation));
        lines.push(row("mark file", mark.claim));
    }
    if let Some(content) = &status.content {
        lines.push(row("log store", content.durable_state()));
        content_lines(content, &mut lines);
    }

    let has_checkpoint = status
        .snapshot
        .as_ref()
        .is_some_and(|it| it.is_checkpoint());
    if let Some(snapshot) = &status.snapshot {
        let kind = if has_checkpoint {
            "checkpoint"
        } else {
            "snapshot"
        };
        lines.push(row(kind, snapshot_words(snapshot)));
    }

    let disk = status.disk;
    let usage = format!(
        "{} (log store {}, snapshots {})",
        size(disk.total),
        size(disk.database),
        size(disk.snapshots)
    );
    lines.push(row("on disk", usage));

    lines.push(String::new());
    lines.push(match (&status.refusal, members::departed(status)) {
        (Some(refusal), _) => members::refusal_line(refusal),
        (None, Some(node)) => format!(
            "a node would not start on this folder: node {node} has left its cluster, or was removed. Move the folder away, \
             and `join` the cluster with an empty one"
        ),
        (None, None) if is_backup(status) => {
            "this folder is a backup: never start a node on it while other members of the cluster run. If all nodes are \
             lost, create a new cluster from it with `raftctl restore BACKUP DIR`"
                .to_owned()
        }
        (None, None) if has_checkpoint => {
            "the log is usable, but a node also needs the state machine's database in `state`, which was not checked"
                .to_owned()
        }
        (None, None) if unknown.is_some() => {
            "a node can start on this folder if its user can open the lock file, and no other process uses the folder"
                .to_owned()
        }
        (None, None) if status.used == FolderUse::Free => "a node can start on this folder".to_owned(),
        (None, None) => "a node can start on this folder when it is no longer in use".to_owned(),
    });
    lines
}

/// Returns the name of the folder's store, or `None` without a valid mark file. `status.refusal` reports that error.
fn store(status: &FolderStatus) -> Option<String> {
    Some(offline::store_kind(&status.dir).ok()?.to_string())
}

/// Whether the folder is a backup that was neither started nor recovered. Only such a backup has an owner and a start
/// count of 0.
pub(crate) fn is_backup(status: &FolderStatus) -> bool {
    let owner = status.content.as_ref().and_then(|content| content.owner);
    matches!(owner, Some((_, _, 0)))
}

fn content_lines(content: &DatabaseStatus, lines: &mut Vec<String>) {
    match content.cluster {
        Some(cluster) => lines.push(row("cluster", cluster)),
        None => lines.push(row(
            "cluster",
            "none yet: the folder records no committed entry",
        )),
    }
    match members::latest(content) {
        None => lines.push(row("members", members::NONE)),
        Some(latest) => members::rows("members", &latest, lines),
    }
    if content.has_departed() {
        lines.push(row("", "this node has left the cluster, or was removed"));
    }
    if let Some(at) = content.outvoted_at() {
        let words = format!(
            "at entry {at}: the state differs from the other replicas, so the node does not serve"
        );
        lines.push(row("outvoted", words));
    }

    lines.push(row("log", range(content)));
    let hidden = content.terms.len().saturating_sub(TERMS_SHOWN);
    if hidden > 0 {
        lines.push(row("terms", format!("{hidden} earlier terms, then")));
    }
    for (at, range) in content.terms.iter().skip(hidden).enumerate() {
        let name = if at == 0 && hidden == 0 { "terms" } else { "" };
        let words = format!("term {}: {} to {}", range.term, range.first, range.last);
        lines.push(row(name, words));
    }

    let configuration = match &content.configuration {
        None => "the initial members".to_owned(),
        Some((at, configuration)) => format!("{configuration} (since entry {at})"),
    };
    lines.push(row("configuration", configuration));
    if let Some(forced) = &content.forced {
        let through = forced.through;
        let configuration = &forced.configuration;
        let words = format!(
            "{configuration}: an operator has recovered this cluster, which replaced all membership changes up to entry \
             {through}"
        );
        lines.push(row("recovered", words));
    }

    for (at, (name, index)) in content.readers().enumerate() {
        let title = if at == 0 { "cursors" } else { "" };
        lines.push(row(
            title,
            format!("\"{}\" at {index}", text::preview(name.as_bytes(), None)),
        ));
    }
}

/// Describes the range of entries in the log.
pub(crate) fn range(content: &DatabaseStatus) -> String {
    let start = content.log_start.index;
    let last = content.last.index;
    let compacted = match start.0 {
        0 => String::new(),
        _ => format!("; entries up to {start} are only in the snapshot"),
    };
    match content.entries {
        0 => format!("no entries{compacted}"),
        count => format!(
            "entries {} to {last} ({count} entries, {} of data){compacted}",
            start.next(),
            size(content.bytes)
        ),
    }
}

fn in_use(used: FolderUse) -> String {
    match used {
        FolderUse::Free => "no".to_owned(),
        FolderUse::By(None) => "yes".to_owned(),
        FolderUse::By(Some(process)) => format!("by process {process}"),
    }
}

fn snapshot_words(snapshot: &SnapshotStatus) -> String {
    let last = text::entry(snapshot.last);
    let file = snapshot.file.display();
    match (&snapshot.wrong, snapshot.bytes) {
        (Some(wrong @ StorageError::Damaged { .. }), _) => {
            format!("through {last}, damaged: {wrong}")
        }
        (Some(wrong), _) => format!("through {last}, which cannot be read: {wrong}"),
        (None, bytes) => {
            let bytes = size(bytes.unwrap_or(0));
            let cluster = match snapshot.cluster {
                Some(cluster) => format!("of cluster {cluster}"),
                None => "of an unknown cluster".to_owned(),
            };
            format!(
                "through {last}, {bytes}, {cluster}, content not checked (use `log verify`): {file}"
            )
        }
    }
}

fn status_json(status: &FolderStatus, unknown: Option<&StorageError>) -> Value {
    let (in_use, process) = match status.used {
        FolderUse::Free => (false, None),
        FolderUse::By(process) => (true, process),
    };

    json!({
        "dir": status.dir.display().to_string(),
        "store": store(status),
        // This is also true if the check failed, so that scripts do not treat the folder as free.
        "in_use": in_use,
        "in_use_unknown": unknown.map(ToString::to_string),
        "process": process,
        "node": members::node(status).map(|node| node.0),
        "incarnation": status.mark.map(|mark| mark.incarnation.to_string()),
        "mark": status.mark.map(|mark| claim_json(&mark.claim)),
        "database": status.content.as_ref().map(|content| claim_json(&content.durable_state())),
        "content": status.content.as_ref().map(content_json),
        "snapshot": status.snapshot.as_ref().map(|snapshot| json!({
            "file": snapshot.file.display().to_string(),
            "last": text::json_id(snapshot.last),
            "bytes": snapshot.bytes,
            "cluster": snapshot.cluster.map(|cluster| cluster.to_string()),
            "checkpoint": snapshot.is_checkpoint(),
            "whole": snapshot.wrong.is_none(),
            "wrong": snapshot.wrong.as_ref().map(ToString::to_string),
        })),
        "disk": {
            "bytes": status.disk.total,
            "database_bytes": status.disk.database,
            "snapshots_bytes": status.disk.snapshots,
        },
        "opens": members::opens(status),
        "backup": is_backup(status),
        "departed": members::departed(status).is_some(),
        "refusal": status.refusal.as_ref().map(ToString::to_string),
    })
}

fn claim_json(claim: &DurableState) -> Value {
    let HardState { term, voted_for } = claim.hard_state;
    json!({
        "starts": claim.starts,
        "records": claim.records,
        "term": term.0,
        "vote": voted_for.map(|node| node.0),
        "last": text::json_id(claim.position),
    })
}

fn content_json(content: &DatabaseStatus) -> Value {
    let members = content.known.as_ref().map(members::json);
    let terms: Vec<_> = content
        .terms
        .iter()
        .map(|range| json!({ "term": range.term.0, "first": range.first.0, "last": range.last.0 }))
        .collect();
    let cursors: Map<_, _> = content
        .readers()
        .map(|(name, at)| (name.clone(), at.0.into()))
        .collect();

    json!({
        "starts": content.owner.map(|(_, _, starts)| starts),
        "term": content.hard_state.term.0,
        "vote": content.hard_state.voted_for.map(|node| node.0),
        "cluster": content.cluster.map(|cluster| cluster.to_string()),
        "members": members,
        "latest_members": members::latest(content).as_ref().map(members::json),
        "log": {
            "start": text::json_id(content.log_start),
            "last": text::json_id(content.last),
            "entries": content.entries,
            "bytes": content.bytes,
            "terms": terms,
        },
        "configuration": content.configuration.as_ref().map(|(at, configuration)| {
            let mut value = text::json_configuration(configuration);
            value["since"] = at.0.into();
            value
        }),
        "forced": content.forced.as_ref().map(|forced| {
            let mut value = text::json_configuration(&forced.configuration);
            value["through"] = forced.through.0.into();
            value
        }),
        "cursors": cursors,
        "outvoted_at": content.outvoted_at().map(|at| at.0),
    })
}

pub(crate) fn verify(dir: &Path, out: &mut Out) -> anyhow::Result<Exit> {
    let report = match offline::verify(dir) {
        Ok(report) => report,
        Err(error) => {
            out.json(|| json!({ "error": error.to_string() }))?;
            eprintln!("raftctl: {error}");
            return Ok(Exit::NotDone);
        }
    };

    let checked = report.checked;
    out.json(|| {
        let list = |problems: &[Problem]| problems.iter().map(problem_json).collect::<Vec<_>>();
        json!({
            "dir": dir.display().to_string(),
            "whole": report.problems.is_empty(),
            "entries": checked.entries,
            "records": checked.records,
            "chunks": checked.chunks,
            "problems": list(&report.problems),
            "notes": list(&report.notes),
        })
    })?;

    for problem in &report.problems {
        out.line(format!("problem: {problem}"))?;
    }
    for note in &report.notes {
        out.line(format!("note: {note}"))?;
    }
    out.line(format!(
        "{} entries, {} records and {} snapshot chunks are intact",
        checked.entries, checked.records, checked.chunks
    ))?;

    Ok(match report.problems.len() {
        0 => {
            out.line("no problem found")?;
            Exit::Good
        }
        1 => {
            out.line("1 problem found")?;
            Exit::Bad
        }
        count => {
            out.line(format!("{count} problems found"))?;
            Exit::Bad
        }
    })
}

fn problem_json(problem: &Problem) -> Value {
    json!({
        "file": problem.file.display().to_string(),
        "item": problem.item,
        "reason": problem.reason,
    })
}
