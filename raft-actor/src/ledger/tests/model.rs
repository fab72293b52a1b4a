//! Compares the ledger with a simple model that searches the whole log for each entry. The logs are random: several
//! clients retry, reorder, cancel and disappear, with snapshots in between.
//!
//! `SEQUENCES` sets the number of logs (default: 2,000).

use std::sync::Arc;

use proptest::{prelude::*, test_runner::TestRunner};

use super::{
    answers::{ANSWER_OVERHEAD_BYTES, MAX_ANSWER_BYTES},
    window::WINDOW,
    *,
};

#[derive(Clone, Debug)]
enum Op {
    Open {
        timeout_ms: u64,
    },
    Close {
        session: usize,
    },
    /// A proposal or its cancellation. Its sequence number is the start of the session's window minus 3, plus `ahead`.
    Propose {
        session: usize,
        ahead: u64,
        lowest_pending: StatedLowestPending,
        cancel: bool,
        answer: Reply,
    },
    Plain,
    Noop,
    Malformed,
    /// The leader's clock advances by the given number of milliseconds.
    Wait(u64),
    /// An entry whose time is earlier than the log time.
    OldTimestamp,
    Term,
    /// The node restarts, and restores its ledger.
    Restore,
    /// Compacts a fraction of the log: the given number divided by 256.
    Compact(u8),
}

/// The lowest unconfirmed sequence number that a proposal states, relative to its own number.
#[derive(Clone, Copy, Debug)]
enum StatedLowestPending {
    Unset,
    Below(u64),
    Above,
}

#[derive(Clone, Copy, Debug)]
enum Reply {
    Empty,
    Short,
    Refused,
    Big,
}

fn op(big: bool) -> impl Strategy<Value = Op> {
    let lowest_pending = prop_oneof![
        4 => Just(StatedLowestPending::Unset),
        4 => (0..6_u64).prop_map(StatedLowestPending::Below),
        1 => Just(StatedLowestPending::Above),
    ];
    let ahead = prop_oneof![30 => 0..10_u64, 1 => WINDOW - 2..WINDOW + 6];
    let answer = match big {
        true => Just(Reply::Big).boxed(),
        false => prop_oneof![Just(Reply::Empty), Just(Reply::Short), Just(Reply::Refused)].boxed(),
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
            .prop_map(|timeout_ms| Op::Open { timeout_ms }),
        1 => (0..4_usize).prop_map(|session| Op::Close { session }),
        30 => propose.prop_map(|(session, ahead, lowest_pending, cancel, answer)| Op::Propose {
            session, ahead, lowest_pending, cancel, answer,
        }),
        2 => Just(Op::Plain),
        1 => Just(Op::Noop),
        1 => Just(Op::Malformed),
        6 => prop_oneof![0..30_u64, 0..400_u64].prop_map(Op::Wait),
        1 => Just(Op::OldTimestamp),
        1 => Just(Op::Term),
        3 => Just(Op::Restore),
        1 => any::<u8>().prop_map(Op::Compact),
    ]
}

struct AppliedEntry {
    at: LogId,
    /// The log time after this entry.
    time_ms: u64,
    request: Option<Request>,
    answer: Option<MachineResponse>,
    settlement: Option<Settlement>,
}

#[derive(Default)]
struct Model {
    done: Vec<AppliedEntry>,
    /// The entries whose responses are kept, in log order: the index, the proposal id and the memory used in bytes.
    kept: Vec<(LogIndex, ProposalId, usize)>,
}

/// The state of a session according to the log.
struct SessionState {
    alive: bool,
    lowest_pending: u64,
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

impl Model {
    fn time_ms(&self) -> u64 {
        self.done.last().map_or(0, |done| done.time_ms)
    }

    /// The state of a session at log time `now_ms`.
    fn session_state(&self, session: SessionId, now_ms: u64) -> SessionState {
        let (mut alive, mut lowest_pending, mut timeout, mut deadline) = (false, 1, 0, 0);
        for done in &self.done {
            alive &= done.time_ms < deadline;
            match &done.request {
                Some(Request::Open { timeout_ms })
                    if done.settlement == Some(Settlement::Opened { session }) =>
                {
                    (alive, timeout) = (true, *timeout_ms);
                    deadline = done.time_ms + timeout;
                }
                Some(Request::Close { session: closed }) if *closed == session => alive = false,
                Some(request) => {
                    if let Some((id, carried)) = id_and_lowest_pending(request)
                        && id.session == session
                        && alive
                    {
                        deadline = done.time_ms + timeout;
                        lowest_pending = lowest_pending.max(carried.min(id.sequence));
                    }
                }
                None => {}
            }
        }
        alive &= now_ms < deadline;
        SessionState {
            alive,
            lowest_pending,
        }
    }

    /// The outcome of a proposal in an open session, according to the log.
    fn recorded_outcome(&self, id: ProposalId) -> Option<Settlement> {
        let first = self.done.iter().find(|done| {
            let named = done.request.as_ref().and_then(id_and_lowest_pending);
            let cancelled = Settlement::Cancelled { at: done.at };
            named.is_some_and(|(named, _)| named == id)
                && (done.answer.is_some() || done.settlement == Some(cancelled))
        })?;
        let at = first.at;
        Some(match &first.answer {
            None => Settlement::Cancelled { at },
            Some(answer) if *answer == empty_response() => Settlement::Applied {
                at,
                answer: empty_response(),
            },
            Some(answer) => match self.kept.iter().any(|(index, ..)| *index == at.index) {
                true => Settlement::Applied {
                    at,
                    answer: answer.clone(),
                },
                false => Settlement::AnswerForgotten { at },
            },
        })
    }

    /// The expected outcome of an entry, or `None` if its command must be applied.
    fn expected_outcome(&self, request: &Request, at: LogId, now_ms: u64) -> Option<Settlement> {
        match request {
            Request::Plain { .. } => None,
            Request::Open { .. } => Some(Settlement::Opened {
                session: SessionId(at.index.0),
            }),
            Request::Close { .. } => Some(Settlement::Closed),
            Request::InSession {
                id, lowest_pending, ..
            }
            | Request::Cancel { id, lowest_pending } => {
                let session_state = self.session_state(id.session, now_ms);
                let lowest_pending = session_state
                    .lowest_pending
                    .max((*lowest_pending).min(id.sequence));
                if !session_state.alive {
                    Some(Settlement::SessionExpired)
                } else if id.sequence < lowest_pending {
                    Some(Settlement::Acknowledged)
                } else if id.sequence >= lowest_pending + WINDOW {
                    Some(Settlement::BeyondWindow { lowest_pending })
                } else if let Some(recorded_outcome) = self.recorded_outcome(*id) {
                    Some(recorded_outcome)
                } else if matches!(request, Request::Cancel { .. }) {
                    Some(Settlement::Cancelled { at })
                } else {
                    None
                }
            }
        }
    }

    fn lookup(&self, id: ProposalId) -> Lookup {
        let session_state = self.session_state(id.session, self.time_ms());
        if !session_state.alive {
            let opened = self.done.iter().any(|done| done.at.index.0 == id.session.0);
            return if opened {
                Lookup::Expired
            } else {
                Lookup::NotYet
            };
        }
        if id.sequence < session_state.lowest_pending {
            return Lookup::Settled(Settlement::Acknowledged);
        }
        self.recorded_outcome(id)
            .map_or(Lookup::NotYet, Lookup::Settled)
    }

    /// Adds the entry, and updates the kept responses.
    fn push(&mut self, done: AppliedEntry) {
        let (at, now_ms) = (done.at, done.time_ms);
        let applied_indexes = done
            .request
            .as_ref()
            .and_then(id_and_lowest_pending)
            .zip(done.answer.clone());
        self.done.push(done);
        let mut kept = std::mem::take(&mut self.kept);
        kept.retain(|(_, id, _)| {
            let session_state = self.session_state(id.session, now_ms);
            session_state.alive && id.sequence >= session_state.lowest_pending
        });
        if let Some(((id, _), answer)) = applied_indexes
            && answer != empty_response()
        {
            kept.push((
                at.index,
                id,
                answers::bytes(&answer).len() + ANSWER_OVERHEAD_BYTES,
            ));
            while kept.iter().map(|(.., cost)| cost).sum::<usize>() > MAX_ANSWER_BYTES {
                kept.remove(0);
            }
        }
        self.kept = kept;
    }
}

struct ModelTest {
    log: Log,
    model: Model,
    sessions: Vec<u64>,
    big: Bytes,
    /// The first entry of the log.
    first: LogIndex,
}

impl ModelTest {
    fn append_command(&mut self, request: Request, answer: MachineResponse) {
        let index = self.log.ledger.applied().index.next();
        let at = LogId::new(Term(self.log.term), index);
        let time_ms = self.model.time_ms().max(self.log.time_ms);
        let expected = self.model.expected_outcome(&request, at, time_ms);
        let applied_indexes = self.log.applied_indexes.len();
        let settlement = self.log.apply_with_response(&request, answer.clone());
        let runs = self.log.applied_indexes.len() > applied_indexes;
        assert_eq!(
            runs,
            expected.is_none(),
            "{request:?} at {at}: {settlement:?}"
        );
        let answer = runs.then_some(answer);
        let expected = expected.unwrap_or_else(|| Settlement::Applied {
            at,
            answer: answer.clone().unwrap(),
        });
        // `assert_eq!` would print megabytes.
        assert!(settlement == expected, "{request:?} at {at}");
        if let Settlement::Opened { session } = &settlement {
            self.sessions.push(session.0);
        }
        self.model.push(AppliedEntry {
            at,
            time_ms,
            request: Some(request),
            answer,
            settlement: Some(settlement),
        });
    }

    fn append_other(&mut self, kind: EntryKind, data: Bytes) {
        let index = self.log.ledger.applied().index.next();
        let settlement = self.log.append(kind, data, empty_response());
        self.model.push(AppliedEntry {
            at: LogId::new(Term(self.log.term), index),
            time_ms: self.model.time_ms(),
            request: None,
            answer: None,
            settlement,
        });
    }

    fn step(&mut self, op: &Op) {
        match *op {
            Op::Open { timeout_ms } => {
                self.append_command(Request::Open { timeout_ms }, empty_response())
            }
            Op::Close { session } => {
                let session = SessionId(self.pick_session(session));
                self.append_command(Request::Close { session }, empty_response());
            }
            Op::Propose {
                session,
                ahead,
                lowest_pending,
                cancel,
                answer,
            } => {
                let session = self.pick_session(session);
                let window_start = self
                    .model
                    .session_state(SessionId(session), 0)
                    .lowest_pending;
                let sequence = 1.max(window_start.saturating_sub(3) + ahead);
                let lowest_pending = match lowest_pending {
                    StatedLowestPending::Unset => 0,
                    StatedLowestPending::Below(below) => sequence.saturating_sub(below),
                    StatedLowestPending::Above => sequence + 5,
                };
                let request = match cancel {
                    true => super::cancel_request(session, sequence, lowest_pending),
                    false => session_request(session, sequence, lowest_pending),
                };
                let answer = match answer {
                    Reply::Empty => empty_response(),
                    Reply::Short => Ok(Bytes::from(format!("answer {}", self.model.done.len()))),
                    Reply::Refused => Err(Arc::from("refused")),
                    Reply::Big => Ok(self.big.clone()),
                };
                self.append_command(request, answer);
            }
            Op::Plain => self.append_command(plain_request(b"plain"), empty_response()),
            Op::Noop => self.append_other(EntryKind::Noop, Bytes::new()),
            Op::Malformed => self.append_other(EntryKind::Command, Bytes::from_static(b"\xffno")),
            Op::Wait(ms) => self.log.time_ms += ms,
            Op::OldTimestamp => {
                let now_ms = std::mem::replace(&mut self.log.time_ms, 1);
                self.step(&Op::Plain);
                self.log.time_ms = now_ms;
            }
            Op::Term => self.log.term += 1,
            Op::Restore => {
                let bytes = self.log.ledger.encode();
                self.log.ledger = Ledger::decode(&bytes).unwrap();
                assert!(self.log.ledger.encode() == bytes);
            }
            Op::Compact(share) => {
                let applied = self.log.ledger.applied().index.0;
                self.first = self
                    .first
                    .max(LogIndex(applied * u64::from(share) / 256 + 1));
                self.log.ledger.forget_before(self.first);
            }
        }
    }

    /// Picks one of the most recently opened sessions, or a session that never existed.
    fn pick_session(&self, of: usize) -> u64 {
        let recent = self.sessions.iter().rev().nth(of);
        recent.copied().unwrap_or(1_000_000)
    }

    fn check(&self) {
        let ledger = &self.log.ledger;
        for session in &self.sessions {
            for sequence in 1..30 {
                let id = proposal_id(*session, sequence);
                assert!(ledger.lookup(id) == self.model.lookup(id), "{id}");
            }
        }
        for done in &self.model.done {
            let in_session = matches!(done.request, Some(Request::InSession { .. }));
            let suppressed = in_session && done.answer.is_none() && done.at.index >= self.first;
            assert_eq!(
                ledger.is_suppressed(done.at.index),
                suppressed,
                "{}",
                done.at
            );
        }
        self.check_replay();
    }

    /// Replays the log without snapshots, and checks that this yields the same ledger and applies the same commands.
    fn check_replay(&self) {
        let mut again = Ledger::new();
        for (entry, done) in self.log.entries.iter().zip(&self.model.done) {
            if let ApplyStep::Run { .. } = again.begin(entry).unwrap() {
                again.record_response(done.answer.clone().unwrap()).unwrap();
            }
        }
        again.forget_before(self.first);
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
    let tested = TestRunner::new(config).run(&prop::collection::vec(op(big), 0..120), |ops| {
        let mut run = ModelTest {
            log: Log::new(),
            model: Model::default(),
            sessions: Vec::new(),
            big: bytes.clone(),
            first: LogIndex(1),
        };
        for op in &ops {
            run.step(op);
        }
        run.check();
        Ok(())
    });
    if let Err(failure) = tested {
        panic!("{failure}");
    }
}

#[test]
fn ledger_matches_the_model_on_random_logs() {
    let cases = std::env::var("SEQUENCES").map_or(2000, |cases| cases.parse().unwrap());
    check_random_logs(cases, false);
}

#[test]
fn ledger_matches_the_model_with_large_responses() {
    check_random_logs(12, true);
}
