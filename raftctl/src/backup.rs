//! `raftctl backup`.

use std::path::Path;

use raft_storage::offline::{self, BackupSummary};
use serde_json::{Value, json};

use crate::out::{Exit, Out};
use crate::text;

/// The advice printed after a backup: how to use the copy, and how not to.
const PURPOSE: &str = "\
Use it to read the data, for `raftctl extract` or `raftctl snapshot export`, and for `raftctl restore`.
Never start it as the node while other members of the cluster run: it lacks the votes and the entries that the node has
acknowledged since. The other members refuse the copy only if they have been running since the node last connected to them.";

pub(crate) fn backup(from: &Path, to: &Path, out: &mut Out) -> anyhow::Result<Exit> {
    print_summary(to, &offline::backup(from, to)?, PURPOSE, out)
}

/// Prints what the backup at `to` contains, followed by `purpose`.
pub(crate) fn print_summary(
    to: &Path,
    copied: &BackupSummary,
    purpose: &str,
    out: &mut Out,
) -> anyhow::Result<Exit> {
    out.json(|| summary_json(to, copied, purpose))?;
    print_content(to, copied, out)?;
    out.line(purpose)?;
    Ok(Exit::Good)
}

pub(crate) fn summary_json(to: &Path, copied: &BackupSummary, purpose: &str) -> Value {
    json!({
        "to": to.display().to_string(),
        "node": copied.node.map(|node| node.0),
        "cluster": copied.cluster.map(|cluster| cluster.to_string()),
        "entries": copied.entries,
        "last": text::json_id(copied.last),
        "snapshot": copied.snapshot.map(text::json_id),
        "purpose": purpose,
    })
}

pub(crate) fn print_content(
    to: &Path,
    copied: &BackupSummary,
    out: &mut Out,
) -> anyhow::Result<()> {
    let snapshot = match copied.snapshot {
        Some(last) => format!("the snapshot through {} and ", text::entry(last)),
        None => String::new(),
    };
    let whose = match copied.node {
        Some(node) => format!("node {node}"),
        None => "a node without an id".to_owned(),
    };
    let entries = match copied.entries {
        0 => format!("no entries of {whose}"),
        count => format!(
            "{count} entries of {whose}, up to {}",
            text::entry(copied.last)
        ),
    };

    out.line(format!(
        "{} contains {snapshot}{entries}. Its checksums are correct",
        to.display()
    ))?;
    Ok(())
}
