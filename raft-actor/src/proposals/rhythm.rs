//! When a leader takes the proposals from its [`ProposalQueue`](crate::proposals::queue::ProposalQueue): at once, or
//! together with those that are expected soon.
//!
//! A batch costs the leader and its followers about the same, however many proposals it contains. Callers that wait for
//! each answer before they propose again fall into two groups: one is being committed while the other gathers, and each
//! group waits for the disk writes of the other. So while a batch is under way, new proposals are held back. When it is
//! committed, they are held back until as many proposals have arrived as there were callers waiting. Then the two
//! groups are one.
//!
//! This only helps if the callers propose again at once. If they do not, the time is lost, and the leader stops holding
//! proposals back for [`PAUSE`] batches, and for twice as many each further time.
//!
//! Invariants:
//! - Proposals are held back only if a batch is under way or was just committed. So a single caller never waits.
//! - They are held back for [`UNDER_WAY_MAX`] and [`RETURN_MAX`] at most, and until the next tick. So is a commit index
//!   that the next entries would carry: for [`RETURN_MAX`], and until the next tick if a [steady](Rhythm::is_steady)
//!   caller stops.

use std::time::{Duration, Instant};

use raft_core::Role;

use crate::group::Group;
use crate::group::ports::{Ports, Wake};
use crate::view::Lifecycle;

/// The most proposals that are held back.
pub(crate) const HELD_MAX: usize = 256;
/// The most bytes of proposals that are held back.
pub(crate) const HELD_BYTES_MAX: usize = 128 << 10;
/// How long proposals are held back while a batch is under way.
const UNDER_WAY_MAX: Duration = Duration::from_millis(10);
/// How long to wait for the next proposals of callers that were just answered.
pub(crate) const RETURN_MAX: Duration = Duration::from_millis(1);
/// When callers have proposed again at once this many times in a row, they are expected to continue.
const STEADY: u32 = 64;
/// For how many batches nothing is held back after it was useless: the first time, and at most.
const PAUSE: u32 = 64;
const PAUSE_MAX: u32 = 4_096;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Rhythm {
    /// For how many more batches nothing is held back.
    paused_for: u32,
    pause: u32,
    phase: Phase,
    /// How many times in a row the callers have proposed again at once.
    returned: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Nothing is held back.
    Idle,
    /// A batch is under way. Proposals have been held back since `held`.
    UnderWay { held: Option<Instant> },
    /// The batch is committed. Up to `count` proposals are expected until `until`.
    Return { count: usize, until: Instant },
}

impl Rhythm {
    pub(crate) fn new() -> Self {
        Self {
            paused_for: 0,
            pause: PAUSE,
            phase: Phase::Idle,
            returned: 0,
        }
    }

    /// A turn has ended. `under_way` says whether this node leads and has uncommitted entries, and `outstanding` how
    /// many callers wait for an answer. Returns how many proposals to wait for, if any are expected.
    pub(crate) fn turned(
        &mut self,
        under_way: bool,
        outstanding: usize,
        now: Instant,
    ) -> Option<usize> {
        match (self.phase, under_way) {
            (Phase::Idle | Phase::Return { .. }, true) if self.paused_for == 0 => {
                self.phase = Phase::UnderWay { held: None };
            }
            (Phase::UnderWay { .. }, false) => {
                let count = outstanding.min(HELD_MAX);
                let until = now + RETURN_MAX;
                self.phase = Phase::Return { count, until };
                return Some(count);
            }
            _ => {}
        }
        None
    }

    /// Whether to hold back the `standing` proposals in the queue.
    pub(crate) fn holds(&mut self, standing: usize, now: Instant) -> bool {
        if self.paused_for > 0 {
            self.paused_for -= 1;
            return false;
        }
        match &mut self.phase {
            _ if standing >= HELD_MAX => {}
            Phase::Idle => {}
            Phase::UnderWay { .. } if standing == 0 => return true,
            Phase::UnderWay { held } => {
                if now < *held.get_or_insert(now) + UNDER_WAY_MAX {
                    return true;
                }
                self.give_up();
            }
            Phase::Return { count, until } if standing >= *count => {
                self.pause = PAUSE;
                let in_time = now < *until;
                self.returned = if in_time {
                    self.returned.saturating_add(1)
                } else {
                    0
                };
            }
            Phase::Return { until, .. } if now < *until => return true,
            // No proposal has arrived, so none has waited.
            Phase::Return { .. } if standing == 0 => self.returned = 0,
            Phase::Return { .. } => self.give_up(),
        }
        self.phase = Phase::Idle;
        false
    }

    /// Proposals are no longer held back, for a reason outside this type.
    pub(crate) fn release(&mut self) {
        self.phase = Phase::Idle;
    }

    /// Whether a batch is on its way.
    pub(crate) fn is_under_way(&self) -> bool {
        matches!(self.phase, Phase::UnderWay { .. })
    }

    /// Whether the next batch is expected soon, because the previous ones were.
    pub(crate) fn expects_more(&self, now: Instant) -> bool {
        self.returned > 0 && matches!(self.phase, Phase::Return { until, .. } if now < until)
    }

    /// Whether callers have proposed again at once so often that a timer for the exception is not worth its cost. The
    /// next tick is enough.
    pub(crate) fn is_steady(&self) -> bool {
        self.returned >= STEADY
    }

    fn give_up(&mut self) {
        self.returned = 0;
        self.paused_for = self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}

impl<P: Ports> Group<P> {
    /// Whether the proposals of this leader are held back for now.
    pub(super) fn gathers(&mut self) -> bool {
        let leads =
            matches!(&self.view.life, Lifecycle::Running(raft) if raft.role() == Role::Leader);
        let standing = self.queued_count();
        let router = &mut self.router;
        let gathers = leads
            && self.queue.waiting_bytes() < HELD_BYTES_MAX
            && router.rhythm.holds(standing, self.view.now.instant);
        if gathers {
            if router.rhythm.is_under_way() {
                // The first proposal starts the time for which others are held back.
                self.queue
                    .notify_at(if standing > 0 { HELD_MAX } else { 1 });
            }
        } else {
            router.rhythm.release();
            if std::mem::take(&mut router.is_gathering) {
                self.ports.gather_for(None);
            }
        }
        gathers
    }

    /// Decides at the end of a turn whether to wait for further proposals, because callers that were just answered may
    /// propose again at once.
    pub(crate) fn update_rhythm(&mut self) {
        let under_way = match &self.view.life {
            Lifecycle::Running(raft) => {
                raft.role() == Role::Leader && raft.last().index > raft.commit()
            }
            _ => false,
        };
        let outstanding = self.queue.waiting_count();
        let standing = self.queued_count();
        let rhythm = &mut self.router.rhythm;
        let Some(count) = rhythm.turned(under_way, outstanding, self.view.now.instant) else {
            return;
        };
        if standing >= count {
            // No other caller is expected.
            rhythm.release();
            self.queue.notify_at(1);
            if standing > 0 {
                self.ports.wake(Wake::Proposals);
            }
            return;
        }
        self.queue.notify_at(count);
        let alone = count <= 1;
        if !alone || !self.turn.held_back.is_empty() && !rhythm.is_steady() {
            self.router.is_gathering = true;
            self.ports.gather_for(Some(RETURN_MAX));
        }
    }

    /// How many proposals a flush handles.
    pub(super) fn queued_count(&self) -> usize {
        self.queue.len() + self.router.len()
    }

    /// As [`flush`](Self::flush), but holds nothing back.
    pub(crate) fn flush_everything(&mut self) {
        self.router.rhythm.release();
        self.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    #[test]
    fn a_single_caller_never_waits() {
        let (mut rhythm, start) = (Rhythm::new(), Instant::now());
        for _ in 0..100 {
            assert!(!rhythm.holds(1, start));
            assert_eq!(rhythm.turned(true, 1, start), None);
            assert_eq!(rhythm.turned(false, 1, start), Some(1));
        }
        assert!(rhythm.expects_more(start) && !rhythm.holds(1, start));
    }

    #[test]
    fn two_groups_of_callers_become_one() {
        let (mut rhythm, now) = (Rhythm::new(), Instant::now());
        assert!(!rhythm.holds(30, now));
        rhythm.turned(true, 30, now);
        assert!(rhythm.holds(1, now), "a batch is on its way");
        // The other 34 are in the queue when it is committed.
        assert_eq!(rhythm.turned(false, 64, now), Some(64));
        assert!(rhythm.holds(34, now) && rhythm.holds(63, now));
        assert!(!rhythm.holds(64, now));
        rhythm.turned(true, 64, now);
        assert_eq!(rhythm.turned(false, 64, now), Some(64));
        assert!(rhythm.expects_more(now));
    }

    #[test]
    fn callers_that_stay_away_are_not_expected_again() {
        let (mut rhythm, start) = (Rhythm::new(), Instant::now());
        rhythm.turned(true, 8, start);
        rhythm.turned(false, 8, start);
        assert!(rhythm.holds(1, start));
        assert!(!rhythm.holds(1, start + RETURN_MAX), "that was long enough");
        let mut pauses = [0, 0];
        for pause in &mut pauses {
            rhythm.turned(true, 8, start);
            while !rhythm.holds(1, start) {
                rhythm.turned(true, 8, start);
                *pause += 1;
            }
            rhythm.turned(false, 8, start);
            assert!(!rhythm.holds(1, start + RETURN_MAX));
        }
        assert_eq!(pauses, [PAUSE, 2 * PAUSE]);
    }

    #[test]
    fn a_slow_batch_does_not_delay_proposals() {
        let (mut rhythm, start) = (Rhythm::new(), Instant::now());
        rhythm.turned(true, 8, start);
        assert!(rhythm.holds(0, start), "no proposal is held yet");
        assert!(rhythm.holds(1, after(start, 5)));
        assert!(rhythm.holds(2, after(start, 14)));
        assert!(!rhythm.holds(2, after(start, 15)));
    }

    #[test]
    fn many_proposals_are_not_held_back() {
        let (mut rhythm, now) = (Rhythm::new(), Instant::now());
        rhythm.turned(true, 1_000, now);
        assert!(!rhythm.holds(HELD_MAX, now));
        rhythm.turned(true, 1_000, now);
        assert_eq!(rhythm.turned(false, 1_000, now), Some(HELD_MAX));
    }

    #[test]
    fn without_callers_no_proposals_are_expected() {
        let (mut rhythm, start) = (Rhythm::new(), Instant::now());
        rhythm.turned(true, 1, start);
        rhythm.turned(false, 1, start);
        assert!(!rhythm.holds(1, start));
        rhythm.turned(true, 1, start);
        rhythm.turned(false, 1, start);
        assert!(rhythm.expects_more(start) && !rhythm.expects_more(start + RETURN_MAX));
        assert!(!rhythm.holds(0, start + RETURN_MAX));
        rhythm.turned(true, 1, start);
        rhythm.turned(false, 1, start);
        assert!(
            !rhythm.expects_more(start),
            "until a caller has proposed again"
        );
    }

    #[test]
    fn late_callers_are_not_expected() {
        let (mut rhythm, start) = (Rhythm::new(), Instant::now());
        let mut commit = |came: Instant| {
            rhythm.turned(true, 1, start);
            rhythm.turned(false, 1, start);
            let expected = rhythm.expects_more(start);
            assert!(!rhythm.holds(1, came), "alone, it does not wait");
            (expected, rhythm.is_steady())
        };
        assert_eq!(commit(start), (false, false));
        for _ in 2..STEADY {
            assert_eq!(commit(start), (true, false));
        }
        assert_eq!(commit(start), (true, true));
        assert_eq!(commit(start + RETURN_MAX), (true, false));
        assert_eq!(commit(start), (false, false));
    }
}
