//! `raftctl members`: the cluster membership stored in a data folder.
//!
//! A folder stores the membership in two places. The node writes a record when it first takes part in the cluster and
//! when it leaves. The log contains a configuration that is usually newer, but may be uncommitted.

use std::io::ErrorKind;
use std::path::Path;

use raft_core::NodeId;
use raft_core::membership::Configuration;
use raft_storage::offline::{self, DatabaseStatus, FolderStatus};
use raft_storage::{OpenError, StorageError};
use serde_json::{Map, Value, json};

use crate::out::{Exit, Out};
use crate::text::row;

/// The text shown if the folder records no members.
pub(crate) const NONE: &str = "none yet: its cluster has not formed, or it has not joined one";

pub(crate) fn members(dir: &Path, out: &mut Out) -> anyhow::Result<Exit> {
    let status = offline::status(dir)?;
    let content = status.content.as_ref();
    let known = content.and_then(|content| content.known.as_ref());
    let in_log = content.and_then(|content| content.configuration.as_ref());
    let cluster = content.and_then(|content| content.cluster);
    let departed = departed(&status);
    // Members can also be read on a read-only file system.
    let refusal = status
        .refusal
        .as_ref()
        .filter(|refusal| !is_read_only(refusal));

    out.json(|| {
        json!({
            "node": node(&status).map(|node| node.0),
            "departed": departed.is_some(),
            "cluster": cluster.map(|cluster| cluster.to_string()),
            "recorded": known.map(json),
            "log": in_log.map(|(_, configuration)| json(configuration)),
            "since": in_log.map(|(at, _)| at.0),
            "next_id": in_log.map(|(_, configuration)| configuration.next_id().0),
            "refusal": refusal.map(ToString::to_string),
        })
    })?;

    let mut lines = Vec::new();
    // If the database could not be read, nothing is known of the members.
    let is_known = content.is_some() || refusal.is_none();
    if is_known || node(&status).is_some() {
        lines.push(node_row(&status));
    }
    if departed.is_some() {
        lines.push(row("", "it has left its cluster, or was removed"));
    }

    match known {
        Some(known) => rows("recorded", known, &mut lines),
        None if is_known => lines.push(row("recorded", NONE)),
        None => {}
    }
    match in_log {
        Some((at, configuration)) => {
            rows("in the log", configuration, &mut lines);
            lines.push(row("", format!("since entry {at}")));
        }
        None if is_known => lines.push(row("in the log", "no membership change")),
        None => {}
    }
    if let Some(refusal) = refusal {
        lines.push(refusal_line(refusal));
    }

    for line in lines {
        out.line(line)?;
    }
    Ok(match refusal {
        None => Exit::Good,
        Some(_) => Exit::Bad,
    })
}

/// Explains why a folder could not be opened. The message distinguishes a folder that a node would reject from one that
/// only this program cannot read, and that a node may still be able to use.
pub(crate) fn refusal_line(refusal: &OpenError) -> String {
    match refusal {
        OpenError::Refused { cause } if !is_read_only(refusal) => {
            format!("this folder cannot be read: {cause}")
        }
        // The node may be built with RocksDB support even though this program is not.
        OpenError::NoRocksDb { .. } => format!("this folder cannot be read: {refusal}"),
        refusal => format!("a node would not start on this folder: {refusal}"),
    }
}

/// Whether the error is caused by a read-only file system. A node cannot start on such a folder, but it can be read.
fn is_read_only(refusal: &OpenError) -> bool {
    let OpenError::Refused { cause } = refusal else {
        return false;
    };
    matches!(cause, StorageError::Io { action: "open", cause, .. } if cause.kind() == ErrorKind::ReadOnlyFilesystem)
}

/// Whether the system has denied access to a file in the folder.
pub(crate) fn is_denied(refusal: &OpenError) -> bool {
    match refusal {
        OpenError::Refused {
            cause: StorageError::Io { cause, .. },
        } if cause.kind() == ErrorKind::PermissionDenied => true,
        // RocksDB reports this error only as a message.
        OpenError::Refused { cause } => cause.to_string().contains("Permission denied"),
        _ => false,
    }
}

/// Whether a node would open the folder, or `None` if that is unknown.
pub(crate) fn opens(status: &FolderStatus) -> Option<bool> {
    match &status.refusal {
        None => Some(true),
        Some(refusal @ OpenError::Refused { .. }) if !is_read_only(refusal) => None,
        Some(OpenError::NoRocksDb { .. }) => None,
        Some(_) => Some(false),
    }
}

/// Returns the id of the node that owns the folder. The database takes precedence, because a newly assigned id is
/// written there before it is written to the mark file.
pub(crate) fn node(status: &FolderStatus) -> Option<NodeId> {
    let owner = status.content.as_ref().and_then(|content| content.owner);
    let marked = status.mark.and_then(|mark| mark.node);
    owner.and_then(|(node, ..)| node).or(marked)
}

/// Returns the id of the node that owns the folder, if that node has left its cluster or was removed.
pub(crate) fn departed(status: &FolderStatus) -> Option<NodeId> {
    let content = status.content.as_ref()?;
    if content.has_departed() {
        node(status)
    } else {
        None
    }
}

/// Formats the output row with the id of the node that owns the folder.
pub(crate) fn node_row(status: &FolderStatus) -> String {
    match node(status) {
        Some(node) => row("node", node),
        None => row("node", "not a member yet: it has no id"),
    }
}

/// Returns the newest membership in the folder: the one in the log or the snapshot, or else the recorded one.
pub(crate) fn latest(content: &DatabaseStatus) -> Option<Configuration> {
    let known = content.known.as_ref();
    // The log of a node can end before the entry that added or removed it.
    let mut latest = match &content.configuration {
        Some((_, in_log)) if known.is_none_or(|known| !is_older(in_log, known)) => in_log.clone(),
        _ => known?.clone(),
    };

    // The initial members are described only in the record.
    for (id, member) in known.iter().flat_map(|known| &known.about) {
        latest.about.entry(*id).or_insert_with(|| member.clone());
    }
    Some(latest)
}

/// Whether `known` reflects the addition or removal of a node that `in_log` does not. Node ids are never reused.
fn is_older(in_log: &Configuration, known: &Configuration) -> bool {
    in_log.next_id() < known.next_id() || in_log.members().iter().any(|id| known.has_departed(*id))
}

/// Appends one row per member to `lines`.
pub(crate) fn rows(title: &str, configuration: &Configuration, lines: &mut Vec<String>) {
    for (at, node) in configuration.members().into_iter().enumerate() {
        let title = if at == 0 { title } else { "" };
        lines.push(row(title, member(configuration, node)));
    }
}

/// Returns the members as a JSON object, keyed by id.
pub(crate) fn json(configuration: &Configuration) -> Map<String, Value> {
    configuration
        .members()
        .into_iter()
        .map(|id| (id.to_string(), member_json(configuration, id)))
        .collect()
}

/// Describes a member's role. Returns `None` for a regular voter, which is the common case.
fn role(configuration: &Configuration, node: NodeId) -> Option<&'static str> {
    if configuration.voters.contains(&node) {
        None
    } else if configuration.votes(node) {
        Some("a voter until the change is complete")
    } else if configuration.joining.contains(&node) {
        Some("a learner that is joining")
    } else {
        Some("a learner")
    }
}

/// Formats a member's id with its role, incarnation, address and TLS name, where known.
fn member(configuration: &Configuration, node: NodeId) -> String {
    let member = configuration.about.get(&node).cloned().unwrap_or_default();
    let mut words = Vec::new();
    if let Some(role) = role(configuration, node) {
        words.push(role.to_owned());
    }
    if let Some(incarnation) = member.incarnation {
        words.push(format!("incarnation {incarnation}"));
    }
    for (what, value) in [("at", member.address), ("TLS name", member.tls_name)] {
        if !value.is_empty() {
            words.push(format!("{what} {value}"));
        }
    }

    if words.is_empty() {
        node.to_string()
    } else {
        format!("{node} ({})", words.join(", "))
    }
}

fn member_json(configuration: &Configuration, node: NodeId) -> Value {
    let member = configuration.about.get(&node).cloned().unwrap_or_default();
    let said = |text: String| if text.is_empty() { None } else { Some(text) };
    json!({
        "votes": configuration.votes(node),
        "joins": configuration.joining.contains(&node),
        "incarnation": member.incarnation.map(|incarnation| incarnation.to_string()),
        "address": said(member.address),
        "tls_name": said(member.tls_name),
    })
}
