//! `raftctl log entries`: streams the log, one entry per line.

use std::io::IsTerminal as _;
use std::time::Duration;

use raft_actor::LogTimes;
use raft_actor::members::{ClusterFormation, VersionSwitch};
use raft_actor::sessions::{ProposalId, SessionId};
use raft_actor::subscriptions::LogEntryData;
use raft_actor::{sql, times};
use raft_core::membership::Configuration;
use raft_core::{Entry, EntryKind, LogIndex};
use raft_storage::offline::{self, EntryRange, LogSource};
use serde_json::{Value, json};

use crate::args::EntriesArgs;
use crate::command::Command;
use crate::out::{Exit, Out};
use crate::{log, text};

/// The number of bytes of an entry's data that are shown without `--data`.
const PREVIEW_BYTES: usize = 60;
/// The number of characters of a command's JSON that a terminal shows without `--data`.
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

    let mut end_ms = 0;
    let rest = EntryRange {
        from,
        through: LogIndex::MAX,
    };
    // Ignore errors in this first pass. The second pass prints the readable entries, and then reports the error.
    let _ = offline::entries(&args.dir, rest, |entry| {
        end_ms = LogTimes::timestamp_ms(&entry).unwrap_or(end_ms);
        true
    });

    let times = LogSource::open(&args.dir, None)
        .map(|source| times::read(&source))
        .unwrap_or_default();

    let mut failed = None;
    let mut first = true;
    offline::entries(&args.dir, range, |entry| {
        let age_ms = LogTimes::timestamp_ms(&entry).map(|time| end_ms.saturating_sub(time));
        let is_older = |limit| age_ms.is_none_or(|age| Duration::from_millis(age) > limit);
        if first && args.last.is_some_and(is_older) {
            return true;
        }

        let time_ms = times.unix_time_ms(&entry);
        failed = show(&entry, age_ms, time_ms, args.data, first, out).err();
        first = false;
        left -= 1;
        failed.is_none() && left > 0
    })?;
    if let Some(error) = failed {
        return Err(error);
    }

    if first {
        let status = offline::status(&args.dir)?;
        let contained = match &status.content {
            Some(content) => log::range(content),
            None => "no entries".to_owned(),
        };
        eprintln!("raftctl: nothing to print: the log contains {contained}");
    }
    Ok(Exit::Good)
}

fn show(
    entry: &Entry,
    age_ms: Option<u64>,
    unix_time_ms: Option<u64>,
    whole: bool,
    first: bool,
    out: &mut Out,
) -> anyhow::Result<()> {
    let id = entry.id;
    let size = entry.data.len();
    let kind = kind(entry.kind);

    if out.is_json() {
        let words = in_words(entry);
        let (name, raw) = unwrapped(entry);
        let data = sql::without_secret(raw.clone());
        let is_command = entry.kind == EntryKind::Command && words.is_none();
        let decoded = if is_command {
            Command::decode(&data)
        } else {
            None
        };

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
            if let Some(sql) = sql::describe(&data) {
                value["sql"] = sql.into();
            }
            if let Some(age_ms) = age_ms {
                value["age_ms"] = age_ms.into();
            }
            if let Some(ms) = unix_time_ms {
                value["unix_time_ms"] = ms.into();
                value["time"] = times::format(ms).into();
            }
            if whole {
                value["data_hex"] = hex::encode(&raw).into();
            }
            value
        });
    }

    if first {
        out.line(format!(
            "{:>10} {:>8} {:>9} {:<24} {:<13} {:>9}  data",
            "index", "term", "age", "time", "kind", "bytes"
        ))?;
    }

    // A program such as grep must see the whole command.
    let data = describe(entry, whole || !std::io::stdout().is_terminal())?;
    let age = match age_ms.map(|age| age / 1000) {
        Some(s) => format!("{}:{:02}:{:02}", s / 3600, s / 60 % 60, s % 60),
        None => "-".to_owned(),
    };
    let time = unix_time_ms.map_or_else(|| "-".to_owned(), times::format);
    let kind = match entry.kind {
        EntryKind::Birth => "first entry",
        _ => kind,
    };
    out.line(format!(
        "{:>10} {:>8} {age:>9} {time:<24} {kind:<13} {size:>9}  {data}",
        id.index.0, id.term.0
    ))
}

/// Describes the data of an entry in one line. A long command is shortened unless `whole` is set.
pub(crate) fn describe(entry: &Entry, whole: bool) -> anyhow::Result<String> {
    if let Some((words, _)) = in_words(entry) {
        return Ok(words);
    }

    let (_, raw) = unwrapped(entry);
    let data = sql::without_secret(raw);
    // A node puts this byte before a command whose variant some member lacks.
    if let Some(refused) = data.strip_prefix(&[0xc1]).and_then(Command::decode) {
        let json = text::printable_json(&serde_json::to_string(&refused)?);
        let max_chars = if whole {
            usize::from(u16::MAX)
        } else {
            PREVIEW_CHARS
        };
        return Ok(format!("refused as unknown: {json:.max_chars$}"));
    }

    let description = if let Some(sql) = sql::describe(&data) {
        let lines: Vec<_> = sql.trim().lines().map(str::trim).collect();
        lines.join(" ")
    } else if entry.kind == EntryKind::Command
        && let Some(decoded) = Command::decode(&data)
    {
        serde_json::to_string(&decoded)?
    } else {
        let max_bytes = if whole { None } else { Some(PREVIEW_BYTES) };
        return Ok(text::preview(&data, max_bytes));
    };

    let mut line = text::printable_json(&description);
    if !whole && let Some((end, _)) = line.char_indices().nth(PREVIEW_CHARS) {
        line.replace_range(end.., "…");
    }
    Ok(line)
}

/// Strips the library's envelope from a command. Data without an envelope is returned unchanged.
fn unwrapped(entry: &Entry) -> (Option<ProposalId>, bytes::Bytes) {
    command(entry).unwrap_or_else(|| (None, entry.data.clone()))
}

/// Returns the proposal id, if any, and the command of an entry, or `None` if the entry contains no command.
pub(crate) fn command(entry: &Entry) -> Option<(Option<ProposalId>, bytes::Bytes)> {
    let (_, data) = LogEntryData::decode(&entry.data)?;
    match data {
        LogEntryData::Command { id, command } if entry.kind == EntryKind::Command => {
            Some((id, command))
        }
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

            if let Some(clock_ms) = LogTimes::clock_ms(&entry.data) {
                let words = format!("the leader's clock shows {}", times::format(clock_ms));
                let value = json!({ "log_time_ms": LogTimes::timestamp_ms(entry), "says": words });
                return Some((words, value));
            }

            let (time_ms, data) = LogEntryData::decode(&entry.data)?;
            let words = match data {
                LogEntryData::Command { .. } => return None,
                LogEntryData::OpenSession { timeout_ms } => format!(
                    "session {} is opened, and expires when it is idle for {timeout_ms} ms",
                    entry.id.index
                ),
                LogEntryData::CloseSession(SessionId(0)) => {
                    "no command: a timer of the state machine is due, or a node needs a new entry"
                        .to_owned()
                }
                LogEntryData::CloseSession(SessionId(u64::MAX)) => {
                    "marker: the replicas are compared".to_owned()
                }
                LogEntryData::CloseSession(session) => format!("session {session} is closed"),
                LogEntryData::Cancel(id) => format!(
                    "sequence {} of session {} is cancelled",
                    id.sequence, id.session
                ),
                _ => return None,
            };
            let value = json!({ "log_time_ms": time_ms, "says": words });
            Some((words, value))
        }
        EntryKind::Birth => {
            let ClusterFormation {
                cluster, members, ..
            } = ClusterFormation::decode(&entry.data)?;
            let nodes: Vec<_> = members
                .iter()
                .map(|(id, folder)| format!("{id} ({folder})"))
                .collect();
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

#[cfg(test)]
mod tests {
    use raft_core::Term;

    use super::*;

    #[test]
    fn a_command_that_is_too_deep_for_json_is_shown_without_the_secret() {
        let command = |secret: &[u8; 6]| {
            let prefix = [&b"\xc1p\0\0\0\x0c\x92\x92\x01\xc4\x06"[..], secret, b"\xc0"];
            [prefix.concat(), vec![0x91; 200], vec![1]].concat()
        };
        let data = command(b"secret").into();
        let entry = Entry::new(Term(1), LogIndex(1), EntryKind::Command, data);
        assert_eq!(
            describe(&entry, true).unwrap(),
            text::preview(&command(&[0; 6]), None)
        );
    }
}
