//! `raftctl convert`.

use raft_storage::offline::{self, FolderUse, OfflineError};
use raft_storage::{OpenError, StoreKind};
use serde_json::json;

use crate::args::ConvertArgs;
use crate::out::{Exit, Out};

pub(crate) fn convert(args: &ConvertArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let from = offline::store_kind(&args.dir)?;
    let store = match from {
        StoreKind::Segments => StoreKind::RocksDb,
        _ => StoreKind::Segments,
    };

    let dir = args.dir.display();
    let to = args.to.display();
    let entries = if args.yes {
        let entries = offline::convert(&args.dir, &args.to)?.entries;
        let next = if crate::log::is_backup(&offline::status(&args.to)?) {
            format!("{to} is a backup, too: never start a node on it without `raftctl recover`")
        } else {
            format!(
                "Start the node with the data folder {to}, or move that folder to the old path. If you use the setting \
                 `store`, change it to {store}"
            )
        };
        out.line(format!(
            "done: {to} uses the store {store}, and its {entries} entries were checked. {dir} is disabled, and can be \
             deleted.\n{next}"
        ))?;
        Some(entries)
    } else {
        let status = offline::status(&args.dir)?;
        out.line(format!("{dir} would be converted from {from} to {store}:"))?;
        match status.refusal {
            None => out.line(format!(
                "- everything is checked and copied to {to}, which must be empty or not exist\n\
                 - {dir} is disabled permanently, so that the node cannot start with outdated votes and entries"
            ))?,
            Some(OpenError::Converted { .. }) => out.line(format!(
                "- {dir} is already disabled: if its conversion to {to} was interrupted, that is completed"
            ))?,
            Some(refusal) => return Err(OfflineError::from(refusal).into()),
        }

        if status.used != FolderUse::Free {
            out.line(format!("- {dir} is in use: stop the node first"))?;
        }
        out.line("nothing was changed: to do it, add --yes")?;
        None
    };

    out.json(|| {
        json!({
            "to": to.to_string(),
            "store_before": from.to_string(),
            "store": store.to_string(),
            "entries": entries,
            "done": args.yes,
        })
    })?;
    Ok(if args.yes { Exit::Good } else { Exit::NotDone })
}
