//! Compares the ledger of proposal outcomes with a simple model that searches the whole log for each entry. The logs
//! are random: several clients retry, reorder, cancel and disappear, with snapshots in between.
//!
//! `SEQUENCES` sets the number of logs (default: 500).

use std::sync::Arc;

use proptest::{prelude::*, test_runner::TestRunner};

use super::{
    answers::{MAX_STORED_RESPONSE_BYTES, RESPONSE_OVERHEAD_BYTES},
    window::WINDOW,
    *,
};

#[derive(Clone, Debug)]
enum Operation {
    OpenSession {
        timeout_ms: u64,
    },
    Close {
        session_index: usize,
    },
    /// Proposes a command or cancels the proposal. The sequence number is the session's lowest unconfirmed number,
    /// minus 3, plus `sequence_offset`.
    Propose {
        session_index: usize,
        sequence_offset: u64,
        lowest_pending: StatedLowestPending,
        is_cancellation: bool,
        response: ResponseKind,
    },
    ProposeWithoutSession,
    Noop,
    AppendMalformed,
    /// The leader's clock advances by the given number of milliseconds.
    AdvanceClock(u64),
    /// Appends an entry whose timestamp is earlier than those of previous entries.
    OldTimestamp,
    StartNewTerm,
    /// Simulates a restart: encodes the ledger of proposal outcomes and decodes it again.
    Restore,
    /// Compacts a fraction of the log: the given number divided by 256.
    Compact(u8),
}

/// The lowest unconfirmed sequence number that a proposal states, relative to its own number.
#[derive(Clone, Copy, Debug)]
enum StatedLowestPending {
    Unset,
    BelowSequence(u64),
    AboveSequence,
}

#[derive(Clone, Copy, Debug)]
enum ResponseKind {
    Empty,
    Short,
    Refused,
    Big,
}

fn operation_strategy(big: bool) -> impl Strategy<Value = Operation> {
    let lowest_pending = prop_oneof![
        4 => Just(StatedLowestPending::Unset),
        4 => (0..6_u64).prop_map(StatedLowestPending::BelowSequence),
        1 => Just(StatedLowestPending::AboveSequence),
    ];
    let ahead = prop_oneof![30 => 0..10_u64, 1 => WINDOW - 2..WINDOW + 6];
    let answer = if big {
        Just(ResponseKind::Big).boxed()
    } else {
        prop_oneof![
            Just(ResponseKind::Empty),
            Just(ResponseKind::Short),
            Just(ResponseKind::Refused)
        ]
        .boxed()
    };
    let propose = (
        0..4_usize,
        ahead,
        lowest_pending,
        prop::bool::weighted(0.15),
        answer,
    );

    prop_oneof![
        3 => prop_oneof![Just(40_u64), Just(300), Just(5000)]
            .prop_map(|timeout_ms| Operation::OpenSession { timeout_ms }),
        1 => (0..4_usize).prop_map(|session| Operation::Close { session_index: session }),
        30 => propose.prop_map(|(session, ahead, lowest_pending, cancel, answer)| Operation::Propose {
            session_index: session, sequence_offset: ahead, lowest_pending, is_cancellation: cancel, response: answer,
        }),
        2 => Just(Operation::ProposeWithoutSession),
        1 => Just(Operation::Noop),
        1 => Just(Operation::AppendMalformed),
        6 => prop_oneof![0..30_u64, 0..400_u64].prop_map(Operation::AdvanceClock),
        1 => Just(Operation::OldTimestamp),
        1 => Just(Operation::StartNewTerm),
        3 => Just(Operation::Restore),
        1 => any::<u8>().prop_map(Operation::Compact),
    ]
}

struct AppliedEntry {
    log_id: LogId,
    /// The log time (the clock that entries carry) after this entry was applied, in milliseconds.
    time_ms: u64,
    request: Option<Request>,
    response: Option<MachineResponse>,
    outcome: Option<EntryOutcome>,
}

#[derive(Default)]
struct LedgerModel {
    applied_entries: Vec<AppliedEntry>,
    /// The entries whose responses are kept, in log order: the index, the proposal id and the memory used in bytes.
    stored_responses: Vec<(LogIndex, ProposalId, usize)>,
}

/// The state of a session according to the log.
struct SessionState {
    is_open: bool,
    lowest_pending_sequence: u64,
}

fn id_and_lowest_pending(request: &Request) -> Option<(ProposalId, u64)> {
    match request {
        Request::InSession {
            id, lowest_pending, ..
        }
        | Request::Cancel { id, lowest_pending } => Some((*id, *lowest_pending)),
        _ => None,
    }
}

impl LedgerModel {
    fn time_ms(&self) -> u64 {
        self.applied_entries.last().map_or(0, |done| done.time_ms)
    }

    /// The state of a session at log time `now_ms`.
    fn session_state(&self, session: SessionId, now_ms: u64) -> SessionState {
        let mut is_open = false;
        let mut lowest_pending_sequence = 1;
        let mut timeout = 0;
        let mut deadline = 0;

        for done in &self.applied_entries {
            is_open &= done.time_ms < deadline;
            match &done.request {
                Some(Request::OpenSession { timeout_ms })
                    if done.outcome == Some(EntryOutcome::SessionOpened { session }) =>
                {
                    is_open = true;
                    timeout = *timeout_ms;
                    deadline = done.time_ms + timeout;
                }
                Some(Request::Close { session: closed }) if *closed == session => is_open = false,
                Some(request) => {
                    if let Some((id, carried)) = id_and_lowest_pending(request)
                        && id.session == session
                        && is_open
                    {
                        deadline = done.time_ms + timeout;
                        lowest_pending_sequence =
                            lowest_pending_sequence.max(carried.min(id.sequence));
                    }
                }
                None => {}
            }
        }

        is_open &= now_ms < deadline;
        SessionState {
            is_open,
            lowest_pending_sequence,
        }
    }

    /// The outcome of a proposal in an open session, according to the log.
    fn recorded_outcome(&self, id: ProposalId) -> Option<EntryOutcome> {
        let first = self.applied_entries.iter().find(|done| {
            let named = done.request.as_ref().and_then(id_and_lowest_pending);
            let cancelled = EntryOutcome::Cancelled {
                cancelled_at: done.log_id,
            };
            named.is_some_and(|(named, _)| named == id)
                && (done.response.is_some() || done.outcome == Some(cancelled))
        })?;

        let at = first.log_id;
        Some(match &first.response {
            None => EntryOutcome::Cancelled { cancelled_at: at },
            Some(answer) if *answer == empty_response() => EntryOutcome::Applied {
                applied_at: at,
                response: empty_response(),
            },
            Some(answer) => {
                let is_stored = self
                    .stored_responses
                    .iter()
                    .any(|(index, ..)| *index == at.index);
                if is_stored {
                    EntryOutcome::Applied {
                        applied_at: at,
                        response: answer.clone(),
                    }
                } else {
                    EntryOutcome::ResponseForgotten { applied_at: at }
                }
            }
        })
    }

    /// The expected outcome of an entry, or `None` if its command must be applied.
    fn expected_outcome(&self, request: &Request, at: LogId, now_ms: u64) -> Option<EntryOutcome> {
        match request {
            Request::Plain { .. } => None,
            Request::OpenSession { .. } => Some(EntryOutcome::SessionOpened {
                session: SessionId(at.index.0),
            }),
            Request::Close { .. } => Some(EntryOutcome::SessionClosed),
            Request::InSession {
                id, lowest_pending, ..
            }
            | Request::Cancel { id, lowest_pending } => {
                let session_state = self.session_state(id.session, now_ms);
                let lowest_pending = session_state
                    .lowest_pending_sequence
                    .max((*lowest_pending).min(id.sequence));

                if !session_state.is_open {
                    Some(EntryOutcome::SessionExpired)
                } else if id.sequence < lowest_pending {
                    Some(EntryOutcome::AlreadyAcknowledged)
                } else if id.sequence >= lowest_pending + WINDOW {
                    Some(EntryOutcome::SequenceTooHigh { lowest_pending })
                } else if let Some(recorded_outcome) = self.recorded_outcome(*id) {
                    Some(recorded_outcome)
                } else if matches!(request, Request::Cancel { .. }) {
                    Some(EntryOutcome::Cancelled { cancelled_at: at })
                } else {
                    None
                }
            }
        }
    }

    fn lookup(&self, id: ProposalId) -> Lookup {
        let session_state = self.session_state(id.session, self.time_ms());
        if !session_state.is_open {
            let opened = self
                .applied_entries
                .iter()
                .any(|done| done.log_id.index.0 == id.session.0);
            return if opened {
                Lookup::Expired
            } else {
                Lookup::NoOutcomeYet
            };
        }
        if id.sequence < session_state.lowest_pending_sequence {
            return Lookup::Found(EntryOutcome::AlreadyAcknowledged);
        }
        self.recorded_outcome(id)
            .map_or(Lookup::NoOutcomeYet, Lookup::Found)
    }

    /// Adds an applied entry to the model, and drops the stored responses that are no longer needed or exceed the
    /// memory limit.
    fn push(&mut self, done: AppliedEntry) {
        let at = done.log_id;
        let now_ms = done.time_ms;
        let applied_indexes = done
            .request
            .as_ref()
            .and_then(id_and_lowest_pending)
            .zip(done.response.clone());
        self.applied_entries.push(done);

        let mut kept = std::mem::take(&mut self.stored_responses);
        kept.retain(|(_, id, _)| {
            let session_state = self.session_state(id.session, now_ms);
            session_state.is_open && id.sequence >= session_state.lowest_pending_sequence
        });

        if let Some(((id, _), answer)) = applied_indexes
            && answer != empty_response()
        {
            kept.push((
                at.index,
                id,
                answers::response_bytes(&answer).len() + RESPONSE_OVERHEAD_BYTES,
            ));
            while kept.iter().map(|(.., cost)| cost).sum::<usize>() > MAX_STORED_RESPONSE_BYTES {
                kept.remove(0);
            }
        }
        self.stored_responses = kept;
    }
}

struct ModelTest {
    log: TestLog,
    model: LedgerModel,
    session_ids: Vec<u64>,
    big_response: Bytes,
    /// The index of the first log entry that has not been compacted.
    first_index: LogIndex,
}

impl ModelTest {
    fn append_command(&mut self, request: Request, response: MachineResponse) {
        let index = self.log.ledger.last_applied().index.next();
        let at = LogId::new(Term(self.log.term), index);
        let time_ms = self.model.time_ms().max(self.log.time_ms);
        let expected = self.model.expected_outcome(&request, at, time_ms);

        let applied_indexes = self.log.applied_indexes.len();
        let settlement = self.log.apply_with_response(&request, response.clone());
        let runs = self.log.applied_indexes.len() > applied_indexes;
        assert_eq!(
            runs,
            expected.is_none(),
            "{request:?} at {at}: {settlement:?}"
        );

        let response = runs.then_some(response);
        let expected = expected.unwrap_or_else(|| EntryOutcome::Applied {
            applied_at: at,
            response: response.clone().unwrap(),
        });
        // Use `assert!`, because a failing `assert_eq!` would print megabytes of response data.
        assert!(settlement == expected, "{request:?} at {at}");

        if let EntryOutcome::SessionOpened { session } = &settlement {
            self.session_ids.push(session.0);
        }
        self.model.push(AppliedEntry {
            log_id: at,
            time_ms,
            request: Some(request),
            response,
            outcome: Some(settlement),
        });
    }

    fn append_raw_entry(&mut self, kind: EntryKind, data: Bytes) {
        let index = self.log.ledger.last_applied().index.next();
        let outcome = self.log.append(kind, data, empty_response());
        self.model.push(AppliedEntry {
            log_id: LogId::new(Term(self.log.term), index),
            time_ms: self.model.time_ms(),
            request: None,
            response: None,
            outcome,
        });
    }

    fn run_operation(&mut self, op: &Operation) {
        match *op {
            Operation::OpenSession { timeout_ms } => {
                self.append_command(Request::OpenSession { timeout_ms }, empty_response())
            }
            Operation::Close {
                session_index: session,
            } => {
                let session = SessionId(self.pick_session(session));
                self.append_command(Request::Close { session }, empty_response());
            }
            Operation::Propose {
                session_index: session,
                sequence_offset: ahead,
                lowest_pending,
                is_cancellation,
                response,
            } => {
                let session = self.pick_session(session);
                let window_start = self
                    .model
                    .session_state(SessionId(session), 0)
                    .lowest_pending_sequence;
                let sequence = 1.max(window_start.saturating_sub(3) + ahead);
                let lowest_pending = match lowest_pending {
                    StatedLowestPending::Unset => 0,
                    StatedLowestPending::BelowSequence(below) => sequence.saturating_sub(below),
                    StatedLowestPending::AboveSequence => sequence + 5,
                };

                let request = if is_cancellation {
                    super::cancel_request(session, sequence, lowest_pending)
                } else {
                    session_request(session, sequence, lowest_pending)
                };

                let response = match response {
                    ResponseKind::Empty => empty_response(),
                    ResponseKind::Short => Ok(Bytes::from(format!(
                        "answer {}",
                        self.model.applied_entries.len()
                    ))),
                    ResponseKind::Refused => Err(Arc::from("refused")),
                    ResponseKind::Big => Ok(self.big_response.clone()),
                };
                self.append_command(request, response);
            }
            Operation::ProposeWithoutSession => {
                self.append_command(plain_request(b"plain"), empty_response())
            }
            Operation::Noop => self.append_raw_entry(EntryKind::Noop, Bytes::new()),
            Operation::AppendMalformed => {
                self.append_raw_entry(EntryKind::Command, Bytes::from_static(b"\xffno"))
            }
            Operation::AdvanceClock(ms) => self.log.time_ms += ms,
            Operation::OldTimestamp => {
                let now_ms = std::mem::replace(&mut self.log.time_ms, 1);
                self.run_operation(&Operation::ProposeWithoutSession);
                self.log.time_ms = now_ms;
            }
            Operation::StartNewTerm => self.log.term += 1,
            Operation::Restore => {
                let bytes = self.log.ledger.encode();
                self.log.ledger = Ledger::decode(&bytes).unwrap();
                assert!(self.log.ledger.encode() == bytes);
            }
            Operation::Compact(share) => {
                let applied = self.log.ledger.last_applied().index.0;
                self.first_index = self
                    .first_index
                    .max(LogIndex(applied * u64::from(share) / 256 + 1));
                self.log.ledger.forget_before(self.first_index);
            }
        }
    }

    /// Picks one of the most recently opened sessions, or a session that never existed.
    fn pick_session(&self, of: usize) -> u64 {
        let recent = self.session_ids.iter().rev().nth(of);
        recent.copied().unwrap_or(1_000_000)
    }

    fn check_against_model(&self) {
        let ledger = &self.log.ledger;
        for session in &self.session_ids {
            for sequence in 1..30 {
                let id = proposal_id(*session, sequence);
                assert!(ledger.lookup(id) == self.model.lookup(id), "{id}");
            }
        }
        for done in &self.model.applied_entries {
            let in_session = matches!(done.request, Some(Request::InSession { .. }));
            let suppressed =
                in_session && done.response.is_none() && done.log_id.index >= self.first_index;
            assert_eq!(
                ledger.is_suppressed(done.log_id.index),
                suppressed,
                "{}",
                done.log_id
            );
        }
        self.check_replay();
    }

    /// Replays the log without snapshots, and checks that this yields the same ledger and applies the same commands.
    fn check_replay(&self) {
        let mut again = Ledger::new();
        for (entry, done) in self.log.entries.iter().zip(&self.model.applied_entries) {
            if let ApplyStep::Run { .. } = again.begin_entry(entry).unwrap() {
                again
                    .record_response(done.response.clone().unwrap())
                    .unwrap();
            }
        }
        again.forget_before(self.first_index);
        assert_eq!(again.digest(), self.log.ledger.digest());
        assert!(again == self.log.ledger, "the ledgers differ");
    }
}

fn check_random_logs(cases: u32, big: bool) {
    let config = ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let bytes = Bytes::from(vec![7; if big { 9 << 20 } else { 0 }]);

    let tested = TestRunner::new(config).run(
        &prop::collection::vec(operation_strategy(big), 0..120),
        |ops| {
            let mut run = ModelTest {
                log: TestLog::new(),
                model: LedgerModel::default(),
                session_ids: Vec::new(),
                big_response: bytes.clone(),
                first_index: LogIndex(1),
            };
            for op in &ops {
                run.run_operation(op);
            }
            run.check_against_model();
            Ok(())
        },
    );

    if let Err(failure) = tested {
        panic!("{failure}");
    }
}

#[test]
fn ledger_matches_the_model_on_random_logs() {
    let cases = std::env::var("SEQUENCES").map_or(50, |cases| cases.parse().unwrap());
    check_random_logs(cases, false);
}

#[test]
fn ledger_matches_the_model_with_large_responses() {
    check_random_logs(1, true);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "many cases"]
    fn ledger_matches_the_model_on_random_logs() {
        check_random_logs(500, false);
    }

    #[test]
    #[ignore = "large responses"]
    fn ledger_matches_the_model_with_large_responses() {
        check_random_logs(4, true);
    }
}
