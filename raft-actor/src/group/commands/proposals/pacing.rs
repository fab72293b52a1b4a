//! Decides when a leader takes the proposals from its
//! [`ProposalQueue`](crate::group::commands::proposals::queue::ProposalQueue): immediately, or after a short delay that
//! lets more proposals join the batch.
//!
//! A batch costs the leader and its followers about the same, however many proposals it contains. Callers that wait for
//! each answer before they propose again tend to split into two groups: one group's batch is being committed while the
//! other's is queued, so each group waits for the other's disk writes. To merge the groups, the leader holds new
//! proposals back while a batch is uncommitted. After the commit, it keeps holding them until every caller that was
//! waiting has proposed again.
//!
//! Holding back only helps if the callers propose again at once. Otherwise the time is wasted, so the leader stops
//! holding proposals back for [`INITIAL_PAUSE_BATCHES`] batches. The pause doubles after each further failure.
//!
//! If the followers are far away, a batch is uncommitted mostly because of the network, and the disks are idle. The
//! leader then holds proposals back only during its own sync.
//!
//! Invariants:
//! - Proposals are held back only if a batch is uncommitted or was just committed. So a single caller never waits.
//! - Proposals are held back for at most [`MAX_HOLD_TIME`] plus [`MAX_CALLER_WAIT`], rounded up to the next tick.
//! - A commit index that the next entries would carry is held back for at most [`MAX_CALLER_WAIT`], or until the next
//!   tick if a [steady](BatchPacer::is_steady) caller stops proposing.

use std::time::{Duration, Instant};

use raft_core::Raft;
use raft_core::quorum::majority;

use crate::group::{Group, Ports, WakeReason};
use crate::shared::link::Link as _;

/// The maximum number of proposals that the leader holds back to form a larger batch.
const MAX_HELD: usize = 256;
/// The maximum total size of the proposals that the leader holds back to form a larger batch, in bytes.
const MAX_HELD_BYTES: usize = 128 << 10;
/// How long proposals are held back while the previous batch is uncommitted.
const MAX_HOLD_TIME: Duration = Duration::from_millis(10);
/// A follower is far away if it answers pings later than this.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(2);
/// How long to wait for the next proposals of callers that were just answered.
const MAX_CALLER_WAIT: Duration = Duration::from_millis(1);
/// After callers have proposed again immediately after this many batches in a row, the leader expects them to keep
/// doing so.
const STEADY_ROUND_THRESHOLD: u32 = 64;
/// For how many batches the leader stops delaying proposals after a delay has failed to enlarge a batch. The pause
/// doubles with each further failure.
const INITIAL_PAUSE_BATCHES: u32 = 64;
const MAX_PAUSE_BATCHES: u32 = 4_096;

/// Decides whether the leader appends proposals at once, or delays them to form a larger batch. See the [module
/// documentation](self).
#[derive(Debug)]
pub(crate) struct BatchPacer {
    /// The number of batches left in the current pause, during which no proposals are held back.
    pause_batches_left: u32,
    pause: u32,
    phase: Phase,
    /// How many times in a row the callers have sent new proposals immediately after receiving their answers.
    steady_rounds: u32,
    is_majority_far: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No proposals are being held back.
    Idle,
    /// A batch is in the log but not committed. New proposals have been held back since `held_at`.
    Uncommitted { held_at: Option<Instant> },
    /// The batch is committed, and the leader waits for `count` callers to propose again, but not beyond `until`.
    AwaitingCallers { count: usize, until: Instant },
}

impl Default for BatchPacer {
    fn default() -> Self {
        Self {
            pause_batches_left: 0,
            pause: INITIAL_PAUSE_BATCHES,
            phase: Phase::Idle,
            steady_rounds: 0,
            is_majority_far: false,
        }
    }
}

impl BatchPacer {
    /// Updates the phase after an event. `has_uncommitted` is true if this node leads and has uncommitted entries. If
    /// the majority is far away, it is true only while the leader has unsynced entries. `outstanding` is the number of
    /// callers awaiting an answer. Returns how many proposals to wait for, if any.
    fn update_phase(
        &mut self,
        has_uncommitted: bool,
        outstanding: usize,
        now: Instant,
    ) -> Option<usize> {
        match (self.phase, has_uncommitted) {
            (Phase::Idle | Phase::AwaitingCallers { .. }, true) if self.pause_batches_left == 0 => {
                self.phase = Phase::Uncommitted { held_at: None };
            }
            (Phase::Uncommitted { .. }, false) => {
                // With distant followers, the sync ends before any caller is answered.
                let count = if self.is_majority_far {
                    0
                } else {
                    outstanding.min(MAX_HELD)
                };
                let until = now + MAX_CALLER_WAIT;
                self.phase = Phase::AwaitingCallers { count, until };
                return Some(count);
            }
            _ => {}
        }
        None
    }

    /// Whether to hold back the `queued_len` proposals that are in the queue.
    fn should_hold(&mut self, queued_len: usize, now: Instant) -> bool {
        if self.pause_batches_left > 0 {
            self.pause_batches_left -= 1;
            return false;
        }

        match &mut self.phase {
            _ if queued_len >= MAX_HELD => {}
            Phase::Idle => {}
            Phase::Uncommitted { .. } if queued_len == 0 => return true,
            Phase::Uncommitted { held_at } => {
                let held_at = *held_at.get_or_insert(now);
                if now < held_at + MAX_HOLD_TIME {
                    return true;
                }
                self.pause_holding();
            }
            Phase::AwaitingCallers { count, until } if queued_len >= *count => {
                self.pause = INITIAL_PAUSE_BATCHES;
                let in_time = now < *until;
                self.steady_rounds = if in_time {
                    self.steady_rounds.saturating_add(1)
                } else {
                    0
                };
            }
            Phase::AwaitingCallers { until, .. } if now < *until => return true,
            // No proposal has arrived, so none was delayed, and batching does not need to be paused.
            Phase::AwaitingCallers { .. } if queued_len == 0 => self.steady_rounds = 0,
            Phase::AwaitingCallers { .. } => self.pause_holding(),
        }

        self.phase = Phase::Idle;
        false
    }

    /// Stops holding proposals back.
    fn stop_holding(&mut self) {
        self.phase = Phase::Idle;
    }

    /// Whether a batch is in the log but not committed.
    fn has_uncommitted_batch(&self) -> bool {
        matches!(self.phase, Phase::Uncommitted { .. })
    }

    /// Whether the next batch is expected soon, because the callers proposed again at once after the last one.
    pub(crate) fn expects_next_batch(&self, now: Instant) -> bool {
        self.steady_rounds > 0
            && matches!(self.phase, Phase::AwaitingCallers { until, .. } if now < until)
    }

    /// Whether callers have proposed again immediately for so many batches that a timer for releasing held proposals is
    /// not worth its cost. If the callers stop, the next tick releases the proposals.
    fn is_steady(&self) -> bool {
        self.steady_rounds >= STEADY_ROUND_THRESHOLD
    }

    fn pause_holding(&mut self) {
        self.steady_rounds = 0;
        self.pause_batches_left = self.pause;
        self.pause = (self.pause * 2).min(MAX_PAUSE_BATCHES);
    }
}

impl<P: Ports> Group<P> {
    /// Whether this leader delays the queued proposals for now, to form a larger batch.
    pub(super) fn should_hold_proposals(&mut self) -> bool {
        let queued_len = self.queued_count();
        let router = &mut self.router;
        let should_hold_proposals = self.view.leads()
            && self.queue.waiting_bytes() < MAX_HELD_BYTES
            && router.pacer.should_hold(queued_len, self.view.now.instant);

        if should_hold_proposals {
            if router.pacer.has_uncommitted_batch() {
                // The hold time starts with the first queued proposal.
                self.queue
                    .notify_at_len(if queued_len > 0 { MAX_HELD } else { 1 });
            }
        } else {
            router.pacer.stop_holding();
            if router.is_hold_timer_set {
                router.is_hold_timer_set = false;
                self.ports.set_batch_timer(None);
            }
        }
        should_hold_proposals
    }

    /// Decides after each event whether to wait for further proposals, because callers that were just answered may
    /// propose again at once.
    pub(crate) fn update_pacer(&mut self) {
        let is_far = self.router.pacer.is_majority_far;
        let is_uncommitted = |raft: &Raft| {
            let settled = if is_far {
                raft.durable()
            } else {
                raft.commit()
            };
            raft.last().index > settled
        };
        let has_uncommitted = self.view.leads() && self.view.raft().is_some_and(is_uncommitted);

        let outstanding = self.queue.waiting_count();
        let queued_len = self.queued_count();
        let pacer = &mut self.router.pacer;
        let Some(count) = pacer.update_phase(has_uncommitted, outstanding, self.view.now.instant)
        else {
            return;
        };

        if queued_len >= count {
            // All expected callers have already proposed again, so there is no reason to wait.
            pacer.stop_holding();
            self.queue.notify_at_len(1);
            if queued_len > 0 {
                self.ports.wake(WakeReason::Proposals);
            }
            return;
        }

        self.queue.notify_at_len(count);
        let needs_timer = count > 1 || (!self.outbox.delayed.is_empty() && !pacer.is_steady());
        if needs_timer {
            self.router.is_hold_timer_set = true;
            self.ports.set_batch_timer(Some(MAX_CALLER_WAIT));
        }
    }

    /// Tells the pacer whether a commit needs a follower that is far away. Called on every tick.
    pub(crate) fn update_majority_distance(&mut self) {
        let Some(raft) = self.view.as_leader() else {
            return;
        };

        let voters = &raft.configuration().voters;
        let far = voters
            .iter()
            .filter_map(|id| self.view.peers.get(id))
            .filter(|peer| {
                let round_trip = peer.link.stats().round_trip;
                !peer.connected
                    || round_trip.is_some_and(|trip| trip.last.min(trip.smoothed) > MAX_ROUND_TRIP)
            })
            .count();
        self.router.pacer.is_majority_far = voters.len() - far < majority(voters.len());
    }

    /// Whether proposals are held back until this leader's own sync has ended.
    pub(crate) fn holds_proposals_for_sync(&self) -> bool {
        let pacer = &self.router.pacer;
        pacer.is_majority_far && pacer.has_uncommitted_batch() && self.queued_count() > 0
    }

    /// The number of proposals that are ready to be appended or forwarded.
    pub(super) fn queued_count(&self) -> usize {
        self.queue.len() + self.router.len()
    }

    /// Like [`flush_proposals`](Self::flush_proposals), but holds no proposals back for batching.
    pub(crate) fn flush_all_proposals(&mut self) {
        self.router.pacer.stop_holding();
        self.flush_proposals();
    }

    pub(crate) fn on_batch_timer_expired(&mut self) {
        self.router.is_hold_timer_set = false;
        self.flush_proposals();
    }

    /// Whether this leader is about to send more entries.
    pub(crate) fn expects_next_batch(&self) -> bool {
        self.router.pacer.expects_next_batch(self.view.now.instant) && self.view.leads()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms_after(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    #[test]
    fn a_single_caller_never_waits() {
        let mut pacer = BatchPacer::default();
        let start = Instant::now();
        for _ in 0..100 {
            assert!(!pacer.should_hold(1, start));
            assert_eq!(pacer.update_phase(true, 1, start), None);
            assert_eq!(pacer.update_phase(false, 1, start), Some(1));
        }
        assert!(pacer.expects_next_batch(start) && !pacer.should_hold(1, start));
    }

    #[test]
    fn two_caller_groups_merge_into_one_batch() {
        let mut pacer = BatchPacer::default();
        let now = Instant::now();
        assert!(!pacer.should_hold(30, now));
        pacer.update_phase(true, 30, now);
        assert!(pacer.should_hold(1, now), "a batch is on its way");

        // The second group of 34 callers has already queued its proposals when the first group's batch is committed.
        assert_eq!(pacer.update_phase(false, 64, now), Some(64));
        assert!(pacer.should_hold(34, now) && pacer.should_hold(63, now));
        assert!(!pacer.should_hold(64, now));

        pacer.update_phase(true, 64, now);
        assert_eq!(pacer.update_phase(false, 64, now), Some(64));
        assert!(pacer.expects_next_batch(now));
    }

    #[test]
    fn pacer_pauses_if_callers_do_not_propose_again() {
        let mut pacer = BatchPacer::default();
        let start = Instant::now();
        pacer.update_phase(true, 8, start);
        pacer.update_phase(false, 8, start);
        assert!(pacer.should_hold(1, start));
        assert!(
            !pacer.should_hold(1, start + MAX_CALLER_WAIT),
            "that was long enough"
        );

        let mut pauses = [0, 0];
        for pause in &mut pauses {
            pacer.update_phase(true, 8, start);
            while !pacer.should_hold(1, start) {
                pacer.update_phase(true, 8, start);
                *pause += 1;
            }
            pacer.update_phase(false, 8, start);
            assert!(!pacer.should_hold(1, start + MAX_CALLER_WAIT));
        }
        assert_eq!(pauses, [INITIAL_PAUSE_BATCHES, 2 * INITIAL_PAUSE_BATCHES]);
    }

    #[test]
    fn proposals_are_released_after_the_max_hold_time() {
        let mut pacer = BatchPacer::default();
        let start = Instant::now();
        pacer.update_phase(true, 8, start);
        assert!(pacer.should_hold(0, start), "no proposal is held yet");
        assert!(pacer.should_hold(1, ms_after(start, 5)));
        assert!(pacer.should_hold(2, ms_after(start, 14)));
        assert!(!pacer.should_hold(2, ms_after(start, 15)));
    }

    #[test]
    fn a_leader_with_distant_followers_waits_for_no_caller() {
        let mut pacer = BatchPacer::default();
        let now = Instant::now();
        pacer.is_majority_far = true;
        pacer.update_phase(true, 8, now);
        assert!(pacer.should_hold(1, now), "the leader is syncing");
        assert_eq!(pacer.update_phase(false, 8, now), Some(0));
        assert!(!pacer.should_hold(1, now));
    }

    #[test]
    fn a_full_batch_is_not_held_back() {
        let mut pacer = BatchPacer::default();
        let now = Instant::now();
        pacer.update_phase(true, 1_000, now);
        assert!(!pacer.should_hold(MAX_HELD, now));
        pacer.update_phase(true, 1_000, now);
        assert_eq!(pacer.update_phase(false, 1_000, now), Some(MAX_HELD));
    }

    #[test]
    fn no_batch_is_expected_after_callers_stop_proposing() {
        let mut pacer = BatchPacer::default();
        let start = Instant::now();
        pacer.update_phase(true, 1, start);
        pacer.update_phase(false, 1, start);
        assert!(!pacer.should_hold(1, start));

        pacer.update_phase(true, 1, start);
        pacer.update_phase(false, 1, start);
        assert!(
            pacer.expects_next_batch(start) && !pacer.expects_next_batch(start + MAX_CALLER_WAIT)
        );
        assert!(!pacer.should_hold(0, start + MAX_CALLER_WAIT));

        pacer.update_phase(true, 1, start);
        pacer.update_phase(false, 1, start);
        assert!(
            !pacer.expects_next_batch(start),
            "until a caller has proposed again"
        );
    }

    #[test]
    fn a_late_proposal_resets_the_count_of_steady_rounds() {
        let mut pacer = BatchPacer::default();
        let start = Instant::now();
        let mut commit = |proposed_at: Instant| {
            pacer.update_phase(true, 1, start);
            pacer.update_phase(false, 1, start);
            let expected = pacer.expects_next_batch(start);
            assert!(
                !pacer.should_hold(1, proposed_at),
                "alone, it does not wait"
            );
            (expected, pacer.is_steady())
        };

        assert_eq!(commit(start), (false, false));
        for _ in 2..STEADY_ROUND_THRESHOLD {
            assert_eq!(commit(start), (true, false));
        }
        assert_eq!(commit(start), (true, true));
        assert_eq!(commit(start + MAX_CALLER_WAIT), (true, false));
        assert_eq!(commit(start), (false, false));
    }
}
