//! The wire encoding of `AppendEntries` and its response.
//!
//! The body of an `AppendEntries` is `[term, prev.term, prev.index, commit, entries]`, and an entry is
//! `[term, kind, data]`. Entry indexes are derived from `prev`. Each outcome of a response has its own frame kind.
//!
//! Invariant: the entries of a message are consecutive. Their terms do not decrease, and do not exceed the term of the
//! message.

use bytes::Bytes;
use raft_core::{
    AppendEntries, AppendOutcome, AppendResponse, DurableMessage, Entry, EntryKind, LogId,
    LogIndex, Message, OpenMessage, Term,
};

use super::field::{
    Field, Reader, Scalar, decode_array, encode_array, write_array_len, write_list,
};
use crate::{DecodeError, EncodeError, FrameKind, ITEMS_MAX};

const MESSAGE_FIELDS: usize = 5;
const ENTRY_FIELD_COUNT: usize = 3;

/// Fails if the receiver would reject the message.
pub(super) fn check_append(message: &AppendEntries) -> Result<(), EncodeError> {
    let AppendEntries {
        term, prev, commit, ..
    } = message;
    let last = prev.index.0.saturating_add(message.entries.len() as u64);
    (*term, *prev, *commit).check(FrameKind::AppendEntries)?;
    LogIndex(last).check(FrameKind::AppendEntries)?;

    let mut previous = *prev;
    for entry in message.entries.iter() {
        let follows = entry.id.index == previous.index.next()
            && (previous.term..=*term).contains(&entry.id.term);
        if !follows {
            return Err(EncodeError::NotARun {
                index: entry.id.index,
            });
        }
        previous = entry.id;
    }
    Ok(())
}

pub(super) fn encode(message: &AppendEntries, body: &mut Vec<u8>) -> Result<(), EncodeError> {
    write_array_len(MESSAGE_FIELDS, body);
    (message.term, message.prev, message.commit).put(body)?;
    write_list(&message.entries, body, |entry, body| {
        write_array_len(ENTRY_FIELD_COUNT, body);
        (entry.id.term, entry.kind as u8).put(body)?;
        entry.data.put(body)
    })
}

pub(super) fn decode_append(body: &mut Reader<'_>) -> Result<Message, DecodeError> {
    body.expect_array_len(MESSAGE_FIELDS)?;
    let (term, prev, commit): (Term, LogId, LogIndex) = Field::take(body)?;

    let mut previous = prev;
    let entries = body.read_list(ITEMS_MAX, |body| {
        let (entry_term, number, data) = body.read_fields()?;
        let index = LogIndex::decode(previous.index.0 + 1)?;
        let id = LogId::new(entry_term, index);
        if !(previous.term..=term).contains(&id.term) {
            return Err(DecodeError::EntryTerm {
                term: id.term,
                index,
                at_least: previous.term,
                at_most: term,
            });
        }
        previous = id;

        let Some(kind) = EntryKind::from_number(number) else {
            return Err(DecodeError::EntryKind { number, index });
        };
        Ok(Entry { id, kind, data })
    })?;

    let message = AppendEntries {
        term,
        prev,
        entries: entries.into(),
        commit,
    };
    Ok(OpenMessage::AppendEntries(message).into())
}

pub(super) fn response_kind(response: &AppendResponse) -> FrameKind {
    match response.outcome {
        AppendOutcome::Accepted { .. } => FrameKind::AppendAccepted,
        AppendOutcome::Rejected { .. } => FrameKind::AppendRejected,
    }
}

/// Fails if the receiver would reject the response.
pub(super) fn check_response(response: &AppendResponse) -> Result<(), EncodeError> {
    let kind = response_kind(response);
    let term = response.term;
    match response.outcome {
        AppendOutcome::Accepted { matched } => (term, matched).check(kind),
        AppendOutcome::Rejected { prev, hint } => (term, prev, hint).check(kind),
    }
}

pub(super) fn encode_response(
    response: &AppendResponse,
    body: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    match response.outcome {
        AppendOutcome::Accepted { matched } => encode_array(&(response.term, matched), body),
        AppendOutcome::Rejected { prev, hint } => encode_array(&(response.term, prev, hint), body),
    }
}

pub(super) fn decode_response(kind: FrameKind, body: &Bytes) -> Result<Message, DecodeError> {
    let (term, outcome) = if kind == FrameKind::AppendAccepted {
        let (term, matched) = decode_array(kind, body)?;
        (term, AppendOutcome::Accepted { matched })
    } else {
        let (term, prev, hint) = decode_array(kind, body)?;
        (term, AppendOutcome::Rejected { prev, hint })
    };
    Ok(DurableMessage::AppendResponse(AppendResponse { term, outcome }).into())
}
