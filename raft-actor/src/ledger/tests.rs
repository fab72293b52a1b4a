//! Helpers for the tests of the ledger.

use bytes::Bytes;
use raft_core::{Entry, EntryKind, LogId, LogIndex, Term};

use super::*;

mod bounds;
mod documentation;
mod encoding;
mod hostile;
mod model;
mod rules;
mod time_of_day;
mod versions;

/// A log whose entries are applied to the ledger as soon as they are appended.
struct TestLog {
    ledger: Ledger,
    term: u64,
    time_ms: u64,
    entries: Vec<Entry>,
    /// The indexes of the commands that were applied.
    applied_indexes: Vec<u64>,
}

fn proposal_id(session: u64, sequence: u64) -> ProposalId {
    ProposalId {
        session: SessionId(session),
        sequence,
    }
}

fn session_request(session: u64, sequence: u64, lowest_pending: u64) -> Request {
    Request::InSession {
        id: proposal_id(session, sequence),
        lowest_pending,
        command: Bytes::from(format!("command {sequence}")),
    }
}

fn cancel_request(session: u64, sequence: u64, lowest_pending: u64) -> Request {
    Request::Cancel {
        id: proposal_id(session, sequence),
        lowest_pending,
    }
}

fn plain_request(command: &'static [u8]) -> Request {
    let command = Bytes::from_static(command);
    Request::Plain { command }
}

fn close_request(session: u64) -> Request {
    let session = SessionId(session);
    Request::Close { session }
}

fn log_id(index: u64) -> LogId {
    LogId::new(Term(3), LogIndex(index))
}

fn encode_envelope(request: &Request, time_ms: u64) -> Bytes {
    let mut to = Vec::new();
    request.encode_into(time_ms, &mut to);
    assert_eq!(to.len(), request.encoded_len());
    Bytes::from(to)
}

fn empty_response() -> MachineResponse {
    Ok(Bytes::new())
}

impl TestLog {
    fn new() -> Self {
        Self {
            ledger: Ledger::new(),
            term: 3,
            time_ms: 1000,
            entries: Vec::new(),
            applied_indexes: Vec::new(),
        }
    }

    fn append(
        &mut self,
        kind: EntryKind,
        data: Bytes,
        answer: MachineResponse,
    ) -> Option<EntryOutcome> {
        let index = self.ledger.last_applied().index.next();
        let entry = Entry::new(Term(self.term), index, kind, data);
        self.entries.push(entry.clone());
        match self.ledger.begin_entry(&entry).unwrap() {
            ApplyStep::Run { .. } => {
                self.applied_indexes.push(index.0);
                Some(self.ledger.record_response(answer).unwrap())
            }
            ApplyStep::ReportOutcome(settlement) => Some(settlement),
            ApplyStep::InternalEntry | ApplyStep::VersionSwitched { .. } => None,
        }
    }

    fn apply_with_response(&mut self, request: &Request, answer: MachineResponse) -> EntryOutcome {
        let data = encode_envelope(request, self.time_ms);
        self.append(EntryKind::Command, data, answer).unwrap()
    }

    /// Applies the request, using the entry's index as the state machine's response.
    fn apply(&mut self, request: &Request) -> EntryOutcome {
        let index = self.ledger.last_applied().index.next();
        self.apply_with_response(request, Ok(Bytes::from(index.to_string())))
    }

    fn open_session(&mut self, timeout_ms: u64) -> u64 {
        match self.apply(&Request::OpenSession { timeout_ms }) {
            EntryOutcome::SessionOpened { session } => session.0,
            other => panic!("{other:?}"),
        }
    }

    fn set_time_ms(&mut self, time_ms: u64) -> &mut Self {
        self.time_ms = time_ms;
        self
    }
}

/// The outcome of a command that was applied at `index`, and whose response is that index.
fn applied_outcome(index: u64) -> EntryOutcome {
    EntryOutcome::Applied {
        applied_at: log_id(index),
        response: Ok(Bytes::from(index.to_string())),
    }
}
