//! Finds the voters whose system clocks are wrong, and transfers the leadership if the leader is one of them.
//!
//! A clock is *wrong* if a majority of all voters have recent clocks that agree with each other and differ from it. The
//! [warning](crate::group::time_of_day) needs less: it also appears if it is unknown which clock is right.
//!
//! Invariant: a node checks its peers more strictly than itself, and keeps the result while a voter is missing. So a
//! successor does not return the leadership to the node with the wrong clock.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use raft_core::quorum::majority;
use raft_core::{NodeId, Term};

use crate::group::Group;
use crate::group::event_loop::ports::Ports;
use crate::group::serving::successor::Reason;
use crate::group::time_of_day::{MAX_CLOCK_ERROR_MS, MIN_DIFFERENCE_TIME};
use crate::group::view::GroupView;

/// Two nodes' measurements of the same clocks can differ by this much, because reports have different ages.
const MEASURING_ERROR_MS: u64 = 500;
/// The minimum time between two transfers. An older release returns the leadership at once to a node with a higher
/// priority.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The pause after a transfer that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct WrongClocks {
    pub(super) peers: BTreeSet<NodeId>,
    /// Since when this node's own clock has been wrong.
    own_since: Option<Instant>,
    /// The term and the time in which the last transfer began.
    pub(crate) last_transfer: Option<(Term, Instant)>,
}

impl<L> GroupView<L> {
    /// Returns how far this node's clock is ahead of that of node `id`, if that is known from a recent report.
    pub(crate) fn clock_difference_ms(&self, id: NodeId) -> Option<i64> {
        let peer = self.peers.get(&id).filter(|it| it.connected);
        let reported = peer.and_then(|it| it.reported.as_ref()?.clock_difference_ms(self.now));
        reported.or((id == self.id).then_some(0))
    }

    /// Whether the clock of node `id` is wrong, or would be with an error of `slack_ms` in the measurements.
    fn has_wrong_clock(&self, id: NodeId, voters: &BTreeSet<NodeId>, slack_ms: u64) -> bool {
        let own = self.clock_difference_ms(id);
        let differs =
            |it: &i64| own.is_some_and(|own| own.abs_diff(*it) >= MAX_CLOCK_ERROR_MS - slack_ms);
        let clocks = voters.iter().filter_map(|it| self.clock_difference_ms(*it));
        let others = clocks.filter(differs);
        others.clone().any(|low| {
            let agrees = |it: &i64| low <= *it && low.abs_diff(*it) < MAX_CLOCK_ERROR_MS + slack_ms;
            others.clone().filter(agrees).count() >= majority(voters.len())
        })
    }

    /// Checks the clocks of all voters. Returns whether this node should not lead because of its clock.
    fn check_clocks(&mut self) -> bool {
        let Some(raft) = self.raft() else {
            return false;
        };
        let (term, voters) = (raft.term(), &raft.configuration().voters);
        let stays_wrong = |id| {
            let differs = |ms: i64| ms.unsigned_abs() >= MAX_CLOCK_ERROR_MS - MEASURING_ERROR_MS;
            self.serving.wrong_clocks.peers.contains(&id)
                && self.clock_difference_ms(id).is_none_or(differs)
                && voters
                    .iter()
                    .any(|it| self.clock_difference_ms(*it).is_none())
        };
        let is_wrong =
            |id: &NodeId| self.has_wrong_clock(*id, voters, MEASURING_ERROR_MS) || stays_wrong(*id);
        let peers = self.peers.keys().copied().filter(is_wrong).collect();
        let is_own_wrong = self.has_wrong_clock(self.id, voters, 0);
        let (now, state) = (self.now.instant, &mut self.serving.wrong_clocks);
        state.peers = peers;
        state.own_since = is_own_wrong.then(|| state.own_since.unwrap_or(now));
        let is_paused =
            |(of, at)| now < at + RETRY_DELAY || of < term && now < at + TRANSFER_INTERVAL;
        let has_lasted = |since| now >= since + MIN_DIFFERENCE_TIME;
        state.own_since.is_some_and(has_lasted) && !state.last_transfer.is_some_and(is_paused)
    }
}

impl<P: Ports> Group<P> {
    pub(super) fn transfer_leadership_if_clock_is_wrong(&mut self) {
        if self.view.check_clocks() && self.hand_over(Reason::WrongClock) {
            let began = self
                .view
                .raft()
                .map(|it| (it.term(), self.view.now.instant));
            self.view.serving.wrong_clocks.last_transfer = began;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::serving::StatusReport;
    use crate::group::view::tests::{View, cluster_views, follower_view};

    const HOUR: Option<i64> = Some(3_600_000);

    /// Lets two seconds pass, and reports how far the clocks of the nodes 2 and 3 are ahead. Returns the nodes that
    /// should not lead.
    fn report_clocks(view: &mut View, ahead_ms: [Option<i64>; 2]) -> Vec<u64> {
        view.now.instant += MIN_DIFFERENCE_TIME;
        for (id, ms) in (2..)
            .map(NodeId)
            .zip(ahead_ms)
            .filter_map(|(id, ms)| Some((id, ms?)))
        {
            view.peers.get_mut(&id).unwrap().connected = true;
            let unix_time_ms = view.now.unix_time_ms.checked_add_signed(ms);
            view.record_report(
                id,
                StatusReport {
                    unix_time_ms,
                    ..StatusReport::default()
                },
            );
        }
        let own = view.check_clocks().then_some(1).into_iter();
        own.chain(view.serving.wrong_clocks.peers.iter().map(|id| id.0))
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
            let view = &mut follower_view(NodeId(1));
            assert!(
                !report_clocks(view, ahead_ms).contains(&1),
                "the difference must last"
            );
            assert_eq!(report_clocks(view, ahead_ms), wrong, "{ahead_ms:?}");
        }
    }

    #[test]
    fn a_clock_stays_wrong_while_a_voter_is_missing_until_it_is_corrected() {
        let view = &mut follower_view(NodeId(1));
        for ahead_ms in [[HOUR, Some(0)], [None, None], [HOUR, None]] {
            assert_eq!(report_clocks(view, ahead_ms), [2]);
        }
        assert!(report_clocks(view, [Some(0), None]).is_empty());
    }

    #[test]
    fn a_node_pauses_for_ten_minutes_unless_its_transfer_has_failed() {
        for (elections, pause) in [(1, 600), (0, 6)] {
            let mut views = cluster_views();
            let view = views.iter_mut().find(|it| it.id == NodeId(1)).unwrap();
            let term = Term(view.raft().unwrap().term().0 - elections);
            view.serving.wrong_clocks.last_transfer = Some((term, view.now.instant));
            let seconds = (2..1000)
                .step_by(2)
                .find(|_| report_clocks(view, [HOUR, HOUR]) == [1]);
            assert_eq!(seconds, Some(pause));
        }
    }
}
