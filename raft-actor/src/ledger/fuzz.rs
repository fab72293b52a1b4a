//! The `make fuzz` targets for the ledger and for envelopes. They accept any bytes, and panic if they find a bug.

use bytes::{Buf, Bytes};
use raft_core::{Entry, EntryKind, LogId, LogIndex, Term};

use super::{
    ApplyStep, EntryOutcome, Ledger, MachineResponse, ProposalId, RECORDS_VERSION, Request,
    SessionId,
};

/// Decodes a ledger and the envelopes of the entries that follow it. Anything that decodes must encode back to the same
/// bytes, and the decoded ledger must behave like the original.
///
/// If the first byte is 0, the ledger is empty. Otherwise the length and the bytes of a ledger follow. The rest of the
/// input describes the entries.
pub fn ledger(data: &[u8]) {
    let mut choices = FuzzInput(data);
    let mut ledger = match choices.read_byte() {
        None => return,
        Some(0) => Ledger::new(),
        Some(_) => {
            let bytes = choices.read_bytes().unwrap_or_default();
            let Ok(ledger) = Ledger::decode(bytes) else {
                return;
            };
            let encoded = ledger.encode();
            // The records of version 2 are optional in the input, but always written.
            if ledger.versions().library < RECORDS_VERSION || encoded.len() == bytes.len() {
                assert_eq!(encoded, bytes, "one ledger has one encoding");
            }
            ledger
        }
    };

    while let Some(what) = choices.read_byte() {
        let Some(data) = generate_envelope(what, &mut choices) else {
            return;
        };
        check_round_trip(&data);

        let term = ledger.last_applied().term;
        let index = ledger.last_applied().index;
        if index >= LogIndex::LIMIT {
            return;
        }
        let entry = Entry::new(term.max(Term(1)), index.next(), EntryKind::Command, data);
        apply_and_compare(&mut ledger, &entry, generate_response(what));
    }
}

/// The remaining input of the fuzzer, which selects what the test does next.
struct FuzzInput<'a>(&'a [u8]);

impl<'a> FuzzInput<'a> {
    fn read_byte(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    /// Reads a number: small in most cases, and sometimes a boundary value.
    fn read_number(&mut self) -> Option<u64> {
        Some(match self.read_byte()? {
            255 => u64::MAX,
            254 => 1 << 40,
            253 => super::WINDOW / 64,
            252 => super::MAX_TIME_MS,
            small => u64::from(small),
        })
    }

    /// Reads a two-byte length, and returns that many bytes, or the rest of the input if that is shorter.
    fn read_bytes(&mut self) -> Option<&'a [u8]> {
        let len = usize::from(self.0.try_get_u16().ok()?);
        let (bytes, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        Some(bytes)
    }
}

fn generate_envelope(what: u8, choices: &mut FuzzInput<'_>) -> Option<Bytes> {
    if what % 8 == 7 {
        return choices.read_bytes().map(Bytes::copy_from_slice);
    }

    let time_ms = choices.read_number()?;
    let session = SessionId(choices.read_number()?);
    let mut id = || {
        let sequence = choices.read_number()?.max(1);
        Some((ProposalId { session, sequence }, choices.read_number()?))
    };

    let request = match what % 8 {
        0 => Request::Plain {
            command: Bytes::from_static(b"plain"),
        },
        1..4 => {
            let (id, lowest_pending) = id()?;
            let command = Bytes::from_static(b"once");
            Request::InSession {
                id,
                lowest_pending,
                command,
            }
        }
        4 => Request::OpenSession {
            timeout_ms: session.0.max(1),
        },
        5 => Request::Close { session },
        _ => {
            let (id, lowest_pending) = id()?;
            Request::Cancel { id, lowest_pending }
        }
    };

    let mut data = Vec::new();
    request.encode_into(time_ms, &mut data);
    assert_eq!(data.len(), request.encoded_len());
    Some(Bytes::from(data))
}

fn generate_response(what: u8) -> MachineResponse {
    match what >> 5 {
        0 => Ok(Bytes::new()),
        1 => Err("no".into()),
        more => Ok(Bytes::from(vec![what; usize::from(more) * 10])),
    }
}

fn check_round_trip(data: &Bytes) {
    if let Ok((time_ms, request)) = Request::decode(data) {
        let mut again = Vec::new();
        request.encode_into(time_ms, &mut again);
        assert_eq!(again, data[..], "one request has one envelope");
    }
}

/// Applies an entry both to the ledger and to a copy that was encoded and decoded, and checks that the results are
/// equal.
fn apply_and_compare(ledger: &mut Ledger, entry: &Entry, answer: MachineResponse) {
    let bytes = ledger.encode();
    let mut decoded = Ledger::decode(&bytes).expect("a ledger can be read");
    let settled = apply_entry(ledger, entry, answer.clone());
    assert_eq!(apply_entry(&mut decoded, entry, answer), settled);
    assert_eq!(decoded.encode(), ledger.encode());
    assert_eq!(ledger.last_applied(), entry.id);
    // Check that a second copy of the proposal is not applied. Its outcome is final as long as the session exists and
    // the client has not confirmed the outcome.
    let Ok((_, Request::InSession { id, .. })) = Request::decode(&entry.data) else {
        return;
    };
    let index = entry.id.index.next();
    let copy = Entry::new(entry.id.term, index, EntryKind::Command, entry.data.clone());
    let at = LogId::new(entry.id.term, index);
    let mut after = ledger.clone();
    let again = apply_entry(&mut after, &copy, Ok(Bytes::from_static(b"twice")));
    let ran_twice = matches!(again, EntryOutcome::Applied { applied_at: applied_indexes, .. } if applied_indexes == at);
    assert!(!ran_twice, "{id} ran twice: {settled:?}, then {again:?}");
}

fn apply_entry(ledger: &mut Ledger, entry: &Entry, answer: MachineResponse) -> EntryOutcome {
    match ledger
        .begin_entry(entry)
        .expect("the entry is the next one")
    {
        ApplyStep::Run { .. } => ledger.record_response(answer).expect("it runs"),
        ApplyStep::ReportOutcome(settlement) => settlement,
        ApplyStep::VersionSwitched { .. } => EntryOutcome::Malformed,
        ApplyStep::InternalEntry => panic!("a command is not nothing"),
    }
}
