//! Generates the arbitrary messages that faulty members send to the node under test.

use std::sync::Arc;

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{
    AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Entry, EntryKind,
    Heartbeat, HeartbeatResponse, InstallSnapshot, LogId, LogIndex, Message, NodeId, OpenMessage,
    PreVote, PreVoteResponse, Raft, ReadBatch, ReadIndex, ReadIndexResponse, RequestVote, Round,
    SnapshotMeta, Term, TimeoutNow, VoteResponse,
};

use super::choices::FuzzInput;
use crate::log::Log;

/// Generates a message with plausible, but not necessarily valid, fields.
pub(super) fn message(raft: &Raft, log: &Log, choices: &mut FuzzInput<'_>) -> Option<Message> {
    use DurableMessage as D;
    use OpenMessage as O;

    let what = choices.below(14)?;
    let term = choices.term_near(raft.term())?;
    Some(match what {
        0..3 => O::AppendEntries(generate_append_entries(term, raft, log, choices)?).into(),
        3 => O::Heartbeat(Heartbeat {
            term,
            commit: choices.index_near(raft.commit())?,
            round: Round(choices.index_near(LogIndex::ZERO)?.0),
        })
        .into(),
        4 => O::HeartbeatResponse(HeartbeatResponse {
            term,
            round: Round(choices.index_near(LogIndex::ZERO)?.0),
        })
        .into(),
        5 => O::CommitAdvanced(CommitAdvanced {
            term,
            commit: choices.index_near(raft.last().index)?,
        })
        .into(),
        6 => O::PreVote(PreVote {
            term,
            last: generate_log_id(raft, log, choices)?,
            transfer: choices.next_bool()?,
        })
        .into(),
        7 => O::PreVoteResponse(PreVoteResponse {
            term,
            granted: choices.next_bool()?,
        })
        .into(),
        8 => O::TimeoutNow(TimeoutNow { term }).into(),
        9 => {
            let batch = generate_read_batch(choices)?;
            O::ReadIndex(ReadIndex { term, batch }).into()
        }
        10 => O::ReadIndexResponse(ReadIndexResponse {
            term,
            batch: generate_read_batch(choices)?,
            index: if choices.next_bool()? {
                Some(choices.index_near(raft.commit())?)
            } else {
                None
            },
        })
        .into(),
        11 => D::RequestVote(RequestVote {
            term,
            last: generate_log_id(raft, log, choices)?,
            transfer: choices.next_bool()?,
        })
        .into(),
        12 => D::VoteResponse(VoteResponse {
            term,
            granted: choices.next_bool()?,
        })
        .into(),
        _ => {
            let outcome = if choices.next_bool()? {
                AppendOutcome::Accepted {
                    matched: choices.index_near(raft.last().index)?,
                }
            } else {
                AppendOutcome::Rejected {
                    prev: choices.index_near(raft.last().index)?,
                    hint: generate_log_id(raft, log, choices)?,
                }
            };
            D::AppendResponse(AppendResponse { term, outcome }).into()
        }
    })
}

/// Generates an `InstallSnapshot` message.
pub(super) fn generate_install_snapshot(
    raft: &Raft,
    log: &Log,
    choices: &mut FuzzInput<'_>,
) -> Option<InstallSnapshot> {
    Some(InstallSnapshot {
        term: choices.term_near(raft.term())?,
        snapshot: SnapshotMeta {
            last: generate_log_id(raft, log, choices)?,
            configuration: Arc::new(generate_configuration(choices)?),
        },
    })
}

/// Generates a log id, usually one that matches the node's log.
fn generate_log_id(raft: &Raft, log: &Log, choices: &mut FuzzInput<'_>) -> Option<LogId> {
    let index = choices.index_near(raft.last().index)?;
    let wrong = choices.next_byte()?;
    match log.id_at(index) {
        Some(id) if wrong < 200 => Some(id),
        _ => Some(LogId::new(choices.term_near(raft.last().term)?, index)),
    }
}

fn generate_append_entries(
    term: Term,
    raft: &Raft,
    log: &Log,
    choices: &mut FuzzInput<'_>,
) -> Option<AppendEntries> {
    let prev = generate_log_id(raft, log, choices)?;
    let commit = choices.index_near(raft.commit())?;

    let mut before = prev;
    let mut entries = Vec::new();
    for _ in 0..choices.below(12)? {
        let what = choices.next_byte()?;
        let term = match what & 3 {
            0 => choices.term_near(before.term)?,
            _ => Term(before.term.0.max(1)),
        };
        let index = match what {
            250.. => choices.index_near(before.index)?,
            _ => before.index.next(),
        };
        let (kind, data) = match what >> 2 & 7 {
            0 => {
                let configuration = generate_configuration(choices)?;
                (EntryKind::Configuration, configuration.encode())
            }
            1 => (EntryKind::Noop, Bytes::new()),
            2 if what & 32 != 0 => {
                let kind = EntryKind::from_number(choices.below(4)?)?;
                (kind, Bytes::from_static(b"\x01\x00garbage"))
            }
            _ => (
                EntryKind::Command,
                Bytes::from(vec![what; usize::from(what)]),
            ),
        };

        let entry = Entry::new(term, index, kind, data);
        before = entry.id;
        entries.push(entry);
    }

    Some(AppendEntries {
        term,
        prev,
        entries: entries.into(),
        commit,
    })
}

fn generate_read_batch(choices: &mut FuzzInput<'_>) -> Option<ReadBatch> {
    Some(ReadBatch {
        start: u64::from(choices.below(3)?),
        number: choices.index_near(LogIndex::ZERO)?.0,
    })
}

/// Generates a cluster configuration whose node ids are below 8. The configuration may be invalid.
pub(super) fn generate_configuration(choices: &mut FuzzInput<'_>) -> Option<Configuration> {
    let mut any = Configuration::of([1, 2, 3].map(NodeId));
    let shape = choices.next_byte()?;
    if shape < 64 {
        return Some(any);
    }

    let members = |choices: &mut FuzzInput<'_>| {
        let bits = choices.next_byte()?;
        Some(
            (0..8)
                .filter(|id| bits >> id & 1 != 0)
                .map(NodeId)
                .collect(),
        )
    };
    any.voters = members(choices)?;
    if shape & 1 != 0 {
        any.voters_outgoing = members(choices)?;
        any.auto_leave = shape & 2 != 0;
    }
    if shape & 4 != 0 {
        any.learners = members(choices)?;
        any.joining = members(choices)?;
    }
    if shape & 8 != 0 {
        any.learners_next = members(choices)?;
    }
    if shape & 16 != 0 {
        let priority = u32::from(choices.next_byte()?) << 24;
        any.priorities
            .insert(NodeId(choices.below(5)?.into()), priority);
    }
    Some(any)
}
