//! `raftctl log entries`: streams the log, one entry per line.

use raft_actor::{ClusterFormation, LogEntryData, ProposalId, SessionId, VersionSwitch};
use raft_core::membership::Configuration;
use raft_core::{Entry, EntryKind, LogIndex};
use raft_storage::offline::{self, EntryRange};
use serde_json::{Value, json};

use crate::args::EntriesArgs;
use crate::command::Command;
use crate::out::{Exit, Out};
use crate::{log, text};

/// The number of bytes of an entry's data that are shown without `--data`.
const PREVIEW_BYTES: usize = 60;
/// The number of characters of a command's JSON that are shown without `--data`.
const PREVIEW_CHARS: usize = 100;

/// The requested range is empty, because `--through` is lower than `--from`.
#[derive(Debug, thiserror::Error)]
#[error(
    "the range from entry {from} through entry {through} is empty: --through must not be lower than --from"
)]
pub(crate) struct EmptyRange {
    from: LogIndex,
    through: LogIndex,
}

pub(crate) fn entries(args: &EntriesArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let from = LogIndex(args.from.unwrap_or(1));
    let through = LogIndex(args.through.unwrap_or(u64::MAX));
    if from > through {
        return Err(EmptyRange { from, through }.into());
    }
    let range = EntryRange { from, through };
    let mut left = args.limit.unwrap_or(u64::MAX);
    if left == 0 {
        return Ok(Exit::Good);
    }
    let mut failed = None;
    let mut first = true;
    offline::entries(&args.dir, range, |entry| {
        let shown = show(&entry, args.data, std::mem::take(&mut first), out);
        failed = shown.err();
        left -= 1;
        failed.is_none() && left > 0
    })?;
    if let Some(error) = failed {
        return Err(error);
    }
    if first {
        let status = offline::status(&args.dir)?;
        let contained = status.content.as_ref().map(log::range);
        let contained = contained.unwrap_or_else(|| "no entries".to_owned());
        eprintln!("raftctl: nothing to print: the log contains {contained}");
    }
    Ok(Exit::Good)
}

fn show(entry: &Entry, whole: bool, first: bool, out: &mut Out) -> anyhow::Result<()> {
    let (id, size) = (entry.id, entry.data.len());
    let kind = kind(entry.kind);
    let words = in_words(entry);
    // Strip the library's envelope from a command. Data without an envelope is shown unchanged.
    let (name, data) = match command(entry) {
        Some((id, command)) => (id, command),
        None => (None, entry.data.clone()),
    };
    let is_command = entry.kind == EntryKind::Command && words.is_none();
    let decoded = is_command.then(|| Command::decode(&data)).flatten();
    if out.is_json() {
        return out.json(|| {
            let mut value = json!({
                "index": id.index.0,
                "term": id.term.0,
                "kind": kind,
                "bytes": size,
                "preview": text::preview(&data, Some(PREVIEW_BYTES)),
            });
            if let Some(id) = name {
                value["session"] = id.session.0.into();
                value["sequence"] = id.sequence.into();
            }
            if let Some((_, meaning)) = words {
                value["meaning"] = meaning;
            }
            if let Some(decoded) = decoded {
                value["command"] = json!(decoded);
            }
            if whole {
                value["data_hex"] = text::hex(&data).into();
            }
            value
        });
    }
    if first {
        let (index, term, kind, bytes) = ("index", "term", "kind", "bytes");
        out.line(format!("{index:>10} {term:>8} {kind:<13} {bytes:>9}  data"))?;
    }
    let data = match (words, decoded) {
        (Some((words, _)), _) => words,
        (None, Some(decoded)) => {
            let mut json = text::printable_json(&serde_json::to_string(&decoded)?);
            if let Some((end, _)) = json.char_indices().nth(PREVIEW_CHARS).filter(|_| !whole) {
                json.replace_range(end.., "…");
            }
            json
        }
        (None, None) => text::preview(&data, (!whole).then_some(PREVIEW_BYTES)),
    };
    let kind = match entry.kind {
        EntryKind::Birth => "first entry",
        _ => kind,
    };
    out.line(format!(
        "{:>10} {:>8} {kind:<13} {size:>9}  {data}",
        id.index.0, id.term.0
    ))
}

/// Returns the proposal id, if any, and the command of an entry, or `None` if the entry contains no command.
pub(crate) fn command(entry: &Entry) -> Option<(Option<ProposalId>, bytes::Bytes)> {
    match (entry.kind, LogEntryData::decode(&entry.data)?) {
        (EntryKind::Command, (_, LogEntryData::Command { id, command })) => Some((id, command)),
        _ => None,
    }
}

/// Returns the name of an entry kind. These names are part of the JSON output, so scripts depend on them.
fn kind(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Noop => "no-op",
        EntryKind::Command => "command",
        EntryKind::Birth => "birth",
        EntryKind::Configuration => "configuration",
    }
}

/// Describes an internal entry as text and as JSON. Returns `None` for user commands, no-ops and undecodable data.
fn in_words(entry: &Entry) -> Option<(String, Value)> {
    match entry.kind {
        EntryKind::Noop => None,
        EntryKind::Command => {
            if let Some((time_ms, switch)) = VersionSwitch::decode(&entry.data) {
                let words = format!(
                    "the cluster switches to version {} of the state machine and version {} of the library",
                    switch.machine, switch.library
                );
                let value = json!({ "log_time_ms": time_ms, "says": words });
                return Some((words, value));
            }
            let (time_ms, words) = match LogEntryData::decode(&entry.data)? {
                (_, LogEntryData::Command { .. }) => return None,
                (time_ms, LogEntryData::OpenSession { timeout_ms }) => {
                    let session = entry.id.index;
                    (
                        time_ms,
                        format!(
                            "session {session} is opened, and expires when it is idle for {timeout_ms} ms"
                        ),
                    )
                }
                (time_ms, LogEntryData::CloseSession(SessionId(0))) => {
                    (time_ms, "a timer of the state machine is due".to_owned())
                }
                (time_ms, LogEntryData::CloseSession(session)) => {
                    (time_ms, format!("session {session} is closed"))
                }
                (time_ms, LogEntryData::Cancel(id)) => {
                    let (sequence, session) = (id.sequence, id.session);
                    (
                        time_ms,
                        format!("sequence {sequence} of session {session} is cancelled"),
                    )
                }
            };
            let value = json!({ "log_time_ms": time_ms, "says": words });
            Some((words, value))
        }
        EntryKind::Birth => {
            let ClusterFormation { cluster, members } = ClusterFormation::decode(&entry.data)?;
            let nodes = members
                .iter()
                .map(|(id, folder)| format!("{id} ({folder})"));
            let nodes: Vec<_> = nodes.collect();
            let words = format!("forms cluster {cluster} with nodes {}", nodes.join(", "));
            let members: serde_json::Map<_, _> = members
                .iter()
                .map(|(id, folder)| (id.to_string(), folder.to_string().into()))
                .collect();
            let cluster = cluster.to_string();
            Some((words, json!({ "cluster": cluster, "members": members })))
        }
        EntryKind::Configuration => {
            let configuration = Configuration::decode(&entry.data).ok()?;
            let words = format!("the cluster is now: {configuration}");
            Some((words, text::json_configuration(&configuration)))
        }
    }
}
