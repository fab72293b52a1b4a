//! Formats inputs, effects and messages for traces.

use raft_core::{
    AppendOutcome, DurableMessage, Effect, Entry, EntryKind, Input, Message, NodeId, OpenMessage,
    Persist, Rejection, Role, Status,
};

use crate::machine::Command;

fn format_entry(entry: &Entry) -> String {
    match entry.kind {
        EntryKind::Noop => format!("{} noop", entry.id),
        EntryKind::Birth => format!("{} birth", entry.id),
        EntryKind::Configuration => {
            match raft_core::membership::Configuration::decode(&entry.data) {
                Ok(configuration) => format!("{} [{configuration}]", entry.id),
                Err(error) => format!("{} [{error}]", entry.id),
            }
        }
        EntryKind::Command => match Command::decode(&entry.data) {
            Some(c) => format!("{} s{}#{}", entry.id, c.session, c.sequence),
            None => format!("{} command", entry.id),
        },
    }
}

/// Formats up to four entries in full, and a longer list as a range.
fn format_entries(entries: &[Entry]) -> String {
    match entries {
        [] => "nothing".into(),
        [first, .., last] if entries.len() > 4 => {
            format!(
                "{} .. {} ({} entries)",
                format_entry(first),
                format_entry(last),
                entries.len()
            )
        }
        few => few.iter().map(format_entry).collect::<Vec<_>>().join(", "),
    }
}

/// Formats a message in one line.
#[must_use]
pub fn format_message(message: &Message) -> String {
    match message {
        Message::Open(message) => format_open_message(message),
        Message::Durable(message) => format_durable_message(message),
    }
}

fn format_vote_result(granted: bool) -> &'static str {
    if granted { "granted" } else { "refused" }
}

fn format_open_message(message: &OpenMessage) -> String {
    let term = message.term();
    match message {
        OpenMessage::AppendEntries(m) => format!(
            "AppendEntries t{term} after {}: {}; commit {}",
            m.prev,
            format_entries(&m.entries),
            m.commit
        ),
        OpenMessage::Heartbeat(m) => {
            format!("Heartbeat t{term} round {}, commit {}", m.round, m.commit)
        }
        OpenMessage::HeartbeatResponse(m) => format!("HeartbeatResponse t{term} round {}", m.round),
        OpenMessage::CommitAdvanced(m) => format!("CommitAdvanced t{term} commit {}", m.commit),
        OpenMessage::PreVote(m) => {
            let transfer = if m.transfer { " transfer" } else { "" };
            format!("PreVote t{term} last {}{transfer}", m.last)
        }
        OpenMessage::PreVoteResponse(m) => {
            format!("PreVoteResponse t{term} {}", format_vote_result(m.granted))
        }
        OpenMessage::TimeoutNow(_) => format!("TimeoutNow t{term}"),
        OpenMessage::ReadIndex(m) => format!(
            "ReadIndex t{term} batch {}.{}",
            m.batch.start, m.batch.number
        ),
        OpenMessage::ReadIndexResponse(m) => format!(
            "ReadIndexResponse t{term} batch {}.{}: {:?}",
            m.batch.start, m.batch.number, m.index
        ),
    }
}

/// Formats a message that is sent only after a sync.
pub(crate) fn format_durable_message(message: &DurableMessage) -> String {
    let term = message.term();
    match message {
        DurableMessage::RequestVote(m) => {
            let transfer = if m.transfer { ", for a transfer" } else { "" };
            format!("RequestVote t{term} last {}{transfer}", m.last)
        }
        DurableMessage::VoteResponse(m) => {
            format!("VoteResponse t{term} {}", format_vote_result(m.granted))
        }
        DurableMessage::AppendResponse(m) => match m.outcome {
            AppendOutcome::Accepted { matched } => {
                format!("AppendResponse t{term} matched {matched}")
            }
            AppendOutcome::Rejected { prev, hint } => {
                format!("AppendResponse t{term} refused after {prev}, hint {hint}")
            }
        },
    }
}

/// Formats an input in one line.
pub(crate) fn format_input(input: &Input) -> String {
    match input {
        Input::Received(e) => format!("from n{}: {}", e.from, format_message(&e.message)),
        Input::SnapshotReceived { from, message } => {
            format!(
                "from n{from}: snapshot of {} t{}",
                message.snapshot.last, message.term
            )
        }
        Input::Propose(commands) => format!("propose {} commands", commands.len()),
        Input::EntriesRead {
            request,
            result: Ok(read),
        } => format!("read #{request} gave {}", format_entries(read)),
        other => format!("{other:?}"),
    }
}

fn format_write(persist: &Persist) -> String {
    let mut parts = Vec::new();
    if let Some(hard_state) = persist.hard_state {
        let vote = hard_state
            .voted_for
            .map_or("nobody".into(), |id| format!("n{id}"));
        parts.push(format!("term {}, vote {vote}", hard_state.term));
    }
    if let Some(write) = &persist.snapshot {
        let replaces = if write.replaces_log {
            ", in place of the log"
        } else {
            ""
        };
        let last = write.snapshot.last;
        let start = write.log_start;
        parts.push(format!("snapshot of {last}, log after {start}{replaces}"));
    }
    if let Some(from) = persist.truncate_from {
        parts.push(format!("cut from {from}"));
    }
    if !persist.append.is_empty() {
        parts.push(format!("append {}", format_entries(&persist.append)));
    }

    if parts.is_empty() {
        parts.push("nothing".into());
    }
    format!("writes #{}: {}", persist.write, parts.join("; "))
}

/// Formats an effect in one or more lines.
pub(crate) fn format_effect(effect: &Effect) -> Vec<String> {
    vec![match effect {
        Effect::Persist(persist) => {
            let withheld = persist
                .then
                .peek()
                .iter()
                .map(|(to, m)| format!("  withholds ->n{to} {}", format_durable_message(m)));
            return std::iter::once(format_write(persist))
                .chain(withheld)
                .collect();
        }
        Effect::Send { to, message } => format!("->n{to} {}", format_open_message(message)),
        Effect::SendSnapshot { to, message } => {
            format!(
                "->n{to} snapshot of {} t{}",
                message.snapshot.last, message.term
            )
        }
        Effect::Commit(commit) => {
            format!(
                "commits through {}: {}",
                commit.through,
                format_entries(&commit.entries)
            )
        }
        Effect::Restore(meta) => format!("restores the snapshot of {}", meta.last),
        Effect::Read {
            request,
            from,
            through,
            ..
        } => format!("reads #{request}: {from} to {through}"),
        Effect::Appended { first, term, count } => {
            format!("appended {count} from {first}@{term} on")
        }
        Effect::Rejected(Rejection::NotLeader {
            leader: Some(leader),
        }) => format!("rejects: n{leader} leads"),
        Effect::Rejected(rejection) => format!("rejects: {rejection}"),
        Effect::RoleChanged { role, term, leader } => match (role, leader) {
            (Role::Leader, _) => format!("is LEADER of term {term}"),
            (_, Some(leader)) => format!("is {role} of n{leader} in term {term}"),
            (_, None) => format!("is {role} in term {term}"),
        },
        Effect::ConfigurationChanged(configuration) => format!("is in [{configuration}]"),
        Effect::TransferEnded { to } => format!("has ended the handover to n{to}"),
        Effect::SteppedDown(why) => format!("steps down: {why}"),
        Effect::Ignored { from, reason } => format!("ignores a message from n{from}: {reason}"),
        Effect::Halt(violation) => format!("HALTS: {violation}"),
        other => format!("{other:?}"),
    }]
}

/// Formats a node's status in one line, followed on a leader by one line for each peer.
pub(crate) fn format_status(status: &Status) -> String {
    let name = |id: Option<NodeId>| id.map_or("nobody".into(), |id: NodeId| format!("n{id}"));
    let mut words = format!(
        "n{}: {}, term {}, vote {}, leader {}, log {} to {}, snapshot {}, durable {}, commit {}, handed out {}, [{}]",
        status.id,
        status.role,
        status.term,
        name(status.voted_for),
        name(status.leader),
        status.log_start,
        status.last,
        status.snapshot,
        status.durable,
        status.commit,
        status.handed_out,
        status.configuration
    );
    for peer in &status.peers {
        words += &format!(
            "\n    n{}: {:?}, matched {}, next {}, in flight {}",
            peer.id, peer.state, peer.matched, peer.next, peer.inflight
        );
    }
    words
}
