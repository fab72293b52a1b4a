//! `raftctl repair`.

use raft_storage::offline;
use serde_json::json;

use crate::args::RepairArgs;
use crate::out::{Exit, Out};
use crate::text;

pub(crate) fn repair(args: &RepairArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let report = offline::repair(&args.dir, &args.to, &args.from)?;
    let dir = args.dir.display();
    let to = args.to.display();
    let is_complete = report.missing.is_empty();

    let advice = |result: String, last_resort: String| {
        format!(
            "{result}. Keep {dir}. Next steps:
1. If other folders or backups of this cluster exist, repeat the repair with all of them in --from.
2. If `raftctl status` shows a healthy majority without this node, replace it: let it join again with an empty folder.
3. Otherwise, repair the other nodes' folders too. If a majority still cannot start, use `raftctl recover` on the \
             folder with the newest log{last_resort}, or restore a backup. Acknowledged entries can be lost."
        )
    };
    let words = match &report.copy {
        Some(copy) if is_complete => format!(
            "done: {to} is complete, and its {} entries were checked. Start the node with the data folder {to}, or move \
             that folder to the old path. Never start {dir} again: the node could vote twice",
            copy.entries
        ),
        Some(copy) => advice(
            format!(
                "incomplete: {to} ends at {}, and does not start as this node",
                text::entry(copy.last)
            ),
            format!(" (it also accepts {to})"),
        ),
        None => advice("incomplete: nothing was written".to_owned(), String::new()),
    };

    for note in &report.notes {
        out.line(note)?;
    }
    for missing in &report.missing {
        out.line(format!("missing: {missing}"))?;
    }
    out.line(&words)?;

    out.json(|| {
        json!({
            "to": report.copy.as_ref().map(|_| to.to_string()),
            "complete": is_complete,
            "entries": report.copy.as_ref().map(|copy| copy.entries),
            "last": report.copy.as_ref().map(|copy| text::json_id(copy.last)),
            "missing": report.missing,
            "notes": report.notes,
            "says": words,
        })
    })?;
    Ok(if is_complete { Exit::Good } else { Exit::Bad })
}
