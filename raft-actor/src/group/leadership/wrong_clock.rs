//! Finds the voters whose system clocks are wrong, and transfers the leadership if the leader is one of them.
//!
//! A clock is *wrong* if a majority of all voters have recent clocks that agree with each other and differ from it. The
//! [warning](super::clock_warning) needs less: it also appears if it is unknown which clock is right.
//!
//! A leader hands over when its clock has differed by [`MAX_CLOCK_ERROR_MS`] for [`MIN_DIFFERENCE_TIME`]. The successor must
//! be healthy and able to take snapshots. A peer's priority stops counting at a difference that is [`MEASURING_ERROR_MS`]
//! smaller.
//!
//! A node remembers that its clock is wrong until the remaining clocks agree with it, or until it restarts. Elections
//! prefer the other voters, but the node can win one, for example with the longest log. It then hands over again, after a
//! pause that grows from [`FIRST_PAUSE`] to [`MAX_PAUSE`].
//!
//! Invariants:
//! - A clock stays wrong while the missing voters could complete that majority. So the failure of a successor does not
//!   leave the leadership with the node that has handed over.
//! - A node checks its peers more strictly than itself, and also accepts their own verdicts. So a successor does not
//!   return the leadership to the node with the wrong clock, even after a restart.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use raft_core::quorum::majority;
use raft_core::{NodeId, Term};

use super::clock_warning::{MAX_CLOCK_ERROR_MS, MIN_DIFFERENCE_TIME};
use super::successor::Reason;
use crate::group::{Group, GroupView, Ports};

/// Two nodes' measurements of the same clocks can differ by this much, because reports have different ages.
const MEASURING_ERROR_MS: u64 = 500;
/// The pause after a first transfer. It doubles with each further transfer, because an election or an operator
/// can return the leadership to this node at once.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_mins(10);
/// After this time without a transfer, the next one counts as the first.
const BACKOFF_EXPIRY: Duration = Duration::from_mins(20);
/// The pause after a transfer that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct WrongClocks {
    /// Since when a majority has contradicted this node's own clock.
    own_since: Option<Instant>,
    last_transfer: Option<Transfer>,
}

/// A transfer that this node has begun because of its clock. It has succeeded if the term has ended since.
#[derive(Clone, Copy)]
struct Transfer {
    term: Term,
    began: Instant,
    pause_after_success: Duration,
}

impl WrongClocks {
    /// Updates the verdicts on all clocks.
    fn check<L>(&mut self, view: &mut GroupView<L>) {
        let Some(raft) = view.raft() else { return };
        let voters = &raft.configuration().voters;
        let now = view.now.instant;
        let is_contradicted = |id, slack_ms| {
            let was_wrong = view.serving.wrong_clocks.contains(&id);
            view.is_contradicted(id, voters, was_wrong, slack_ms)
        };

        let peers = view.peers.keys().copied();
        let mut wrong: BTreeSet<_> = peers
            .filter(|id| is_contradicted(*id, MEASURING_ERROR_MS))
            .collect();

        if is_contradicted(view.id, 0) {
            let since = *self.own_since.get_or_insert(now);
            if now >= since + MIN_DIFFERENCE_TIME {
                wrong.insert(view.id);
            }
        } else {
            self.own_since = None;
        }
        view.serving.wrong_clocks = wrong;
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn has_transferred(&self) -> bool {
        self.last_transfer.is_some()
    }

    fn is_transfer_due(&self, term: Term, now: Instant) -> bool {
        match self.last_transfer {
            Some(last) if last.term < term => now >= last.began + last.pause_after_success,
            Some(last) => now >= last.began + RETRY_DELAY,
            None => true,
        }
    }

    fn record_transfer(&mut self, term: Term, now: Instant) {
        let recent = self
            .last_transfer
            .filter(|last| now < last.began + BACKOFF_EXPIRY);
        let pause_after_success = match recent {
            Some(last) if last.term < term => MAX_PAUSE.min(2 * last.pause_after_success),
            Some(failed) => failed.pause_after_success,
            None => FIRST_PAUSE,
        };

        self.last_transfer = Some(Transfer {
            term,
            began: now,
            pause_after_success,
        });
    }
}

impl<L> GroupView<L> {
    /// Whether a majority contradicts the clock of node `id`, or would do so with an error of `slack_ms` in the
    /// measurements. If the clock `was_wrong`, the missing voters count towards that majority.
    fn is_contradicted(
        &self,
        id: NodeId,
        voters: &BTreeSet<NodeId>,
        was_wrong: bool,
        slack_ms: u64,
    ) -> bool {
        let Some(clock) = self.clock_difference_ms(id) else {
            return was_wrong;
        };

        let others = voters.iter().filter(|voter| **voter != id);
        let known = others
            .clone()
            .filter_map(|voter| self.clock_difference_ms(*voter));
        let mut needed = majority(voters.len());

        if was_wrong {
            let known_count = known.clone().count();
            needed = needed.saturating_sub(others.count() - known_count);
            if known_count == 0 {
                return needed == 0;
            }
        }

        let differing =
            known.filter(|other| clock.abs_diff(*other) >= MAX_CLOCK_ERROR_MS - slack_ms);
        differing.clone().any(|low| {
            let agrees =
                |other: &i64| low <= *other && low.abs_diff(*other) < MAX_CLOCK_ERROR_MS + slack_ms;
            differing.clone().filter(agrees).count() >= needed
        })
    }
}

impl<P: Ports> Group<P> {
    pub(super) fn transfer_leadership_if_clock_is_wrong(&mut self) {
        self.wrong_clocks.check(&mut self.view);

        let term = self.view.term();
        let now = self.view.now.instant;
        if self.view.has_wrong_clock(self.view.id)
            && self.wrong_clocks.is_transfer_due(term, now)
            && self.hand_over(Reason::WrongClock)
        {
            self.wrong_clocks.record_transfer(term, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::view::messages::status_report::StatusReport;
    use crate::group::view::tests::{View, follower_view};

    const HOUR: Option<i64> = Some(3_600_000);

    /// Lets two seconds pass, and reports how far the clocks of the nodes 2 and 3 are ahead. Returns the nodes that
    /// should not lead.
    fn report_clocks(
        (view, clocks): &mut (View, WrongClocks),
        ahead_ms: [Option<i64>; 2],
    ) -> Vec<u64> {
        view.now.instant += MIN_DIFFERENCE_TIME;
        for (id, ms) in (2..).map(NodeId).zip(ahead_ms) {
            let Some(ms) = ms else { continue };
            view.peers.get_mut(&id).unwrap().connected = true;
            let report = StatusReport {
                unix_time_ms: view.now.unix_time_ms.wrapping_add_signed(ms),
                ..StatusReport::default()
            };
            view.record_report(id, report);
        }

        clocks.check(view);
        (1..=3)
            .filter(|id| view.has_wrong_clock(NodeId(*id)))
            .collect()
    }

    #[test]
    fn only_a_majority_that_agrees_makes_a_clock_wrong() {
        for (ahead_ms, wrong) in [
            ([HOUR, HOUR], &[1][..]),
            ([Some(-5000), Some(-7000)], &[1]),
            ([Some(4400), Some(4400)], &[]),
            ([HOUR, Some(60_000)], &[]),
            ([HOUR, None], &[]),
            ([Some(0), Some(4400)], &[3]),
        ] {
            let node = &mut (follower_view(NodeId(1)), WrongClocks::default());
            assert!(
                !report_clocks(node, ahead_ms).contains(&1),
                "the difference must last"
            );
            assert_eq!(report_clocks(node, ahead_ms), wrong, "{ahead_ms:?}");
        }
    }

    #[test]
    fn a_clock_stays_wrong_while_a_voter_is_missing_until_it_is_corrected() {
        let node = &mut (follower_view(NodeId(1)), WrongClocks::default());
        for ahead_ms in [[HOUR, Some(0)], [None, None], [HOUR, None]] {
            assert_eq!(report_clocks(node, ahead_ms), [2]);
        }
        assert!(report_clocks(node, [Some(0), None]).is_empty());
    }

    #[test]
    fn a_node_keeps_its_own_verdict_while_the_remaining_clock_differs() {
        let node = &mut (follower_view(NodeId(1)), WrongClocks::default());
        report_clocks(node, [HOUR, HOUR]);
        for ahead_ms in [[HOUR, HOUR], [HOUR, None], [None, None], [None, HOUR]] {
            assert_eq!(report_clocks(node, ahead_ms), [1], "{ahead_ms:?}");
        }

        // Without a majority, the verdict does not return. A difference that has not lasted is not kept either.
        for ahead_ms in [[None, Some(0)], [None, HOUR], [HOUR, HOUR], [None, HOUR]] {
            assert!(report_clocks(node, ahead_ms).is_empty(), "{ahead_ms:?}");
        }
    }

    /// Returns the seconds between the transfers of a node that leads whenever `term_at` returns a term for a second.
    fn pauses(term_at: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let start = Instant::now();
        let mut state = WrongClocks::default();
        let mut transfers = Vec::new();

        for second in 0..3000 {
            let now = start + Duration::from_secs(second);
            if let Some(term) = term_at(second).map(Term)
                && state.is_transfer_due(term, now)
            {
                state.record_transfer(term, now);
                transfers.push(second);
            }
        }
        transfers.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }

    #[test]
    fn the_pause_doubles_up_to_ten_minutes_if_the_leadership_always_returns() {
        assert_eq!(pauses(Some), [10, 20, 40, 80, 160, 320, 600, 600, 600]);
    }

    #[test]
    fn failed_and_old_transfers_do_not_lengthen_the_pause() {
        let fails_twice = |second: u64| Some(second.max(10));
        assert_eq!(pauses(fails_twice)[..4], [5, 5, 10, 20]);

        let follows_for_long = |second| (!(31..1230).contains(&second)).then_some(second);
        assert_eq!(pauses(follows_for_long)[..4], [10, 20, 1200, 10]);
    }
}
