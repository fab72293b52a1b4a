//! Appends the entries of a leader, with the log time and the [time of day](crate::ledger::time_of_day).
//!
//! Invariants:
//! - Every request follows a reading of the system clock of the leader that has appended it.
//! - A clock entry is appended only together with a request, so an idle cluster writes none.

use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::{Input, LogId, Raft, Term};

use crate::group::view::log_clock::LogTime;
use crate::group::{Group, Ports, WakeReason};
use crate::ledger::time_of_day::{ClockReading, MAX_DRIFT_MS, TIME_OF_DAY_VERSION};
use crate::ledger::{Request, Versions};
use crate::sessions::{CloseSession, SessionId};
use crate::shared::proposal::Proposed;

/// The minimum time between two empty entries.
const EMPTY_ENTRY_INTERVAL: Duration = Duration::from_millis(200);

/// The entries that this node has added by itself.
#[derive(Default)]
pub(crate) struct OwnEntries {
    /// The term and the offset of the last reading that this node has appended.
    last_reading: Option<(Term, i64)>,
    next_empty_entry_at: Option<Instant>,
}

impl<P: Ports> Group<P> {
    fn read_clock(&mut self) -> ClockReading {
        ClockReading {
            log_time_ms: self.log_time_ms(),
            unix_time_ms: self.view.now.unix_time_ms,
        }
    }

    fn is_reading_due(&self, reading: ClockReading) -> bool {
        let Some(term) = self.view.raft().map(Raft::term) else {
            return false;
        };
        if let Some((written_in, offset_ms)) = self.own_entries.last_reading
            && written_in == term
        {
            return offset_ms.abs_diff(reading.offset_ms()) >= MAX_DRIFT_MS;
        }

        // The unapplied entries of earlier leaders may switch the version. If they do not, all nodes skip the entry.
        let applied = self.ports.applied();
        let may_switch = applied.term < term && !self.view.log_clock.is_unused();
        applied.versions.library >= TIME_OF_DAY_VERSION || may_switch
    }

    /// Appends encoded requests, after a clock entry if one is due. The result describes only the requests.
    pub(super) fn append_requests(&mut self, mut requests: Vec<Bytes>) -> Option<Proposed> {
        let reading = self.read_clock();
        if !self.is_reading_due(reading) {
            return self.step(Input::Propose(requests));
        }

        requests.insert(0, reading.to_entry());
        let mut proposed = self.append_with_reading(requests, reading);
        if let Some(Proposed::Appended {
            first_index,
            entry_count,
            ..
        }) = &mut proposed
        {
            *first_index = first_index.next();
            *entry_count -= 1;
        }
        proposed
    }

    /// Appends the entry that switches the cluster to `versions`.
    pub(super) fn append_switch(&mut self, versions: Versions) -> Option<Proposed> {
        let reading = self.read_clock();
        if versions.library >= TIME_OF_DAY_VERSION {
            self.append_with_reading(vec![reading.to_switch(versions)], reading)
        } else {
            let entry = versions.to_switch(reading.log_time_ms);
            self.step(Input::Propose(vec![entry]))
        }
    }

    fn append_with_reading(
        &mut self,
        entries: Vec<Bytes>,
        reading: ClockReading,
    ) -> Option<Proposed> {
        let proposed = self.step(Input::Propose(entries));
        if let Some(Proposed::Appended { term, .. }) = proposed {
            self.own_entries.last_reading = Some((term, reading.offset_ms()));
        }
        proposed
    }

    /// Returns the log time (the cluster's replicated clock) in milliseconds, which is the timestamp for new entries.
    pub(crate) fn log_time_ms(&mut self) -> u64 {
        let clock = &mut self.view.log_clock;
        let now = self.view.now.instant;

        // Advance the clock to the applied log time, because the last entries that an older release wrote can have
        // lower timestamps than the entries before them.
        let term = clock.read(now).term;
        let ms = self.ports.applied().log_time_ms;
        clock.adjust(LogTime { term, ms }, false, now);
        clock.read(now).ms
    }

    /// Appends the [empty entry](crate::ledger::empty) that closes `session`.
    pub(crate) fn write_empty_entry(&mut self, session: SessionId) -> Option<LogId> {
        let request: Request = Request::Close { session };
        let mut data = Vec::new();
        request.encode_into(self.log_time_ms(), &mut data);

        match self.append_requests(vec![data.into()])? {
            Proposed::Appended {
                first_index, term, ..
            } => Some(LogId::new(term, first_index)),
            _ => None,
        }
    }

    /// Whether this node leads, and too many committed entries wait to be applied.
    pub(crate) fn is_lagging(&self) -> bool {
        self.view.leads() && self.memory.is_lagging(self.ports.applied().index)
    }

    /// Proposes an entry without effect, as for the [timer](crate::group::commands::timer), unless other entries wait to be
    /// applied.
    pub(crate) fn propose_empty_entry(&mut self) {
        let now = self.view.now.instant;
        let applied = self.ports.applied().index;
        let next_at = &mut self.own_entries.next_empty_entry_at;
        let is_idle = self
            .view
            .raft()
            .is_some_and(|raft| raft.last().index == applied);

        if is_idle
            && self.view.leader().is_some()
            && self.queue.waiting_count() == 0
            && next_at.is_none_or(|at| at <= now)
        {
            *next_at = Some(now + EMPTY_ENTRY_INTERVAL);
            let (_, must_wake) = self.queue.close_session(CloseSession(SessionId(0)), || now);
            if must_wake {
                self.ports.wake(WakeReason::Proposals);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix::test]
    async fn a_leader_writes_a_reading_in_each_term_in_which_the_log_may_have_a_time_of_day() {
        use crate::group::view::log_clock::LogClock;
        use crate::ledger::ApplyProgress;
        use crate::{LogIndex, MemoryDisk};

        let mut leader = crate::group::view::tests::cluster_views()
            .into_iter()
            .next()
            .unwrap();
        let term = leader.raft().unwrap().term();
        let mut node = crate::simulation::Node::from_view(&mut leader);
        let earlier = Term(term.0 - 1);

        let log = MemoryDisk::new().open(None).unwrap().store.reader();
        let index = LogIndex(5);
        let used = ApplyProgress {
            index,
            ..ApplyProgress::default()
        };
        node.group().view.log_clock = LogClock::recover(&*log, &used, index).unwrap();

        for (library, applied_term, written_in, expected) in [
            (3, term, Some(term), false),
            (3, term, Some(earlier), true),
            (2, term, None, false),
            (2, earlier, None, true),
        ] {
            node.set_progress(|progress| {
                progress.versions.library = library;
                progress.term = applied_term;
            });
            let reading = node.group().read_clock();
            node.group().own_entries.last_reading =
                written_in.map(|term| (term, reading.offset_ms()));
            assert_eq!(
                node.group().is_reading_due(reading),
                expected,
                "{library} {written_in:?}"
            );
        }
    }

    #[actix::test]
    async fn a_reading_that_raft_rejects_stays_due() {
        let follower = &mut crate::group::view::tests::cluster_views()[1];
        let mut node = crate::simulation::Node::from_view(follower);
        node.set_progress(|it| it.versions.library = TIME_OF_DAY_VERSION);
        let proposed = node.group().append_requests(vec![Bytes::new()]);
        assert!(matches!(proposed, Some(Proposed::Rejected(_))));
        let reading = node.group().read_clock();
        assert!(node.group().is_reading_due(reading));
    }
}
