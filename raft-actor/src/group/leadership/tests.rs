//! Tests when a leader hands over, and which candidates the voters prefer.

use raft_core::{LogId, LogIndex, NodeId, PreVote, Term};

use super::successor::Reason;
use crate::config::TICK;
use crate::group::StatusReport;
use crate::group::leadership::handover::LeaderStalls;
use crate::group::view::log_clock::LogTime;
use crate::group::view::serving::tests::{connect, follower, pass, report, serving};
use crate::group::view::tests::cluster_views;
use crate::simulation::Node;

#[test]
fn a_transfer_is_delayed_for_a_while_after_another_leader_has_stalled_alone() {
    let (mut view, leader, _) = follower();
    let mut stalls = LeaderStalls::default();
    for (leader_serves, serves, ms, seconds) in [
        (false, false, 3_000, 1),
        (false, true, 400, 1),
        (true, true, 100, 1),
        (false, true, 60_000, 4),
        (true, true, 29_000, 4),
        (true, true, 1_000, 1),
    ] {
        view.serving.progress.is_waiting_for_upgrade = !serves;
        pass(&mut view, ms, false, |view| {
            report(view, leader, |r| {
                r.leads = true;
                r.serves = leader_serves;
            });
            stalls.update(view);
        });
        let delay = stalls.transfer_delay(view.max_lag());
        assert_eq!(delay.as_secs(), seconds, "{leader_serves} {serves} {ms}");
    }
}

#[test]
fn the_successor_is_a_voter_without_a_reason_to_hand_over() {
    let successor = |edit: fn(&mut StatusReport), late_syncs| {
        let [mut view, one, other] = cluster_views();
        let first = one.id.min(other.id);
        let second = one.id.max(other.id);
        report(&mut view, first, edit);
        report(&mut view, second, |_| {});
        view.serving.late_syncs.insert(first, late_syncs);
        let best =
            |ids: &[NodeId]| view.best_successor(view.raft().unwrap(), |id| ids.contains(&id));
        // Whether the first voter is chosen if both voters are eligible, and whether it is chosen if it alone is
        // eligible.
        (
            best(&[first, second]) == Some(first),
            best(&[first]).is_some(),
        )
    };
    assert_eq!(successor(|_| {}, 1), (true, true));
    assert_eq!(successor(|_| {}, 40), (false, true));
    assert_eq!(successor(|it| it.is_damaged = true, 0), (false, true));
    assert_eq!(
        successor(|it| it.has_failed_snapshot = true, 0),
        (false, true)
    );
    assert_eq!(successor(|it| it.is_stopping = true, 0), (false, false));
}

#[actix::test]
async fn a_leader_with_a_wrong_clock_hands_over_only_to_a_voter_that_can_stay() {
    let hands_over = |edit: fn(&mut StatusReport)| {
        let [mut leader, one, other] = cluster_views();
        let mut node = Node::from_view(&mut leader);
        let group = node.group();
        report(&mut group.view, one.id, edit);
        report(&mut group.view, other.id, edit);
        group.hand_over(Reason::WrongClock)
    };

    assert!(hands_over(|_| {}));
    assert!(!hands_over(|report| report.is_damaged = true));
    assert!(!hands_over(|report| report.has_failed_snapshot = true));
    assert!(!hands_over(|report| report.has_wrong_clock = true));
}

#[actix::test]
async fn a_candidate_with_a_wrong_clock_is_ignored_only_if_a_right_clock_can_win() {
    let is_ignored = |is_third_wrong, further_entries: u64| {
        let (mut view, candidate, third) = follower();
        let mut node = Node::from_view(&mut view);
        let group = node.group();
        group.view.serving.progress.index = LogIndex(10);
        report(&mut group.view, candidate, |report| {
            report.has_wrong_clock = true
        });
        report(&mut group.view, third, |report| {
            report.has_wrong_clock = is_third_wrong
        });

        let mut last = group.view.raft().unwrap().last();
        last.index.0 += further_entries;
        let vote = PreVote {
            term: last.term.next(),
            last,
            transfer: false,
        };
        group.ignores_pre_vote(candidate, &vote)
    };

    assert!(is_ignored(true, 0));
    assert!(is_ignored(false, 1));
    assert!(!is_ignored(true, 1));
}

#[actix::test]
async fn a_pre_vote_is_ignored_only_if_a_voter_that_serves_can_win() {
    // Whether this node serves, whether the third voter serves, and how many entries the third voter and the
    // candidate have beyond this node's log. The third voter has not reported yet if it is `None`.
    for (serves, third, candidate, is_ignored) in [
        (true, Some((false, 0)), 0, true),
        (true, Some((false, 0)), 1, false),
        (true, Some((true, 0)), 1, true),
        (false, Some((true, 1)), 1, true),
        (false, Some((true, 0)), 1, false),
        (false, Some((false, 1)), 0, false),
        (false, None, 1, true),
    ] {
        let (mut view, from, other) = follower();
        let mut node = Node::from_view(&mut view);
        let case = (serves, third, candidate);
        let group = node.group();
        let own = group.view.raft().unwrap().last();
        let view = &mut group.view;
        let beyond = |count| LogId {
            index: LogIndex(own.index.0 + count),
            ..own
        };
        view.serving.progress.index = LogIndex(if serves { 10 } else { 0 });
        connect(view, other);
        report(view, from, |r| r.serves = false);
        if let Some((serves, count)) = third {
            report(view, other, |r| {
                r.serves = serves;
                r.last = Some(beyond(count));
            });
        }
        let vote = |transfer| PreVote {
            term: own.term.next(),
            last: beyond(candidate),
            transfer,
        };
        assert_eq!(
            group.ignores_pre_vote(from, &vote(false)),
            is_ignored,
            "{case:?}"
        );
        assert!(!group.ignores_pre_vote(from, &vote(true)), "a transfer");
        report(&mut group.view, from, |_| {});
        assert!(!group.ignores_pre_vote(from, &vote(false)), "it serves");

        group.view.now.instant += 2 * group.view.max_report_gap();
        report(&mut group.view, from, |r| r.serves = false);
        let wins_alone = serves && candidate == 0;
        let is_ignored = group.ignores_pre_vote(from, &vote(false));
        assert_eq!(
            is_ignored, wins_alone,
            "the third voter is silent: {case:?}"
        );
        group.view.now.instant += 4 * TICK * group.view.core_config.election_timeout_ticks_max;
        report(&mut group.view, from, |r| r.serves = false);
        assert!(
            !group.ignores_pre_vote(from, &vote(false)),
            "no leader for long"
        );
    }
}

#[actix::test]
async fn a_restarted_leader_does_not_set_the_log_time_back() {
    let (mut view, leader, other) = follower();
    let mut node = Node::from_view(&mut view);
    let group = node.group();
    for (from, leads, ms, expected) in [
        (leader, true, 500, 500),
        (leader, false, 100, 500),
        (other, false, 900, 500),
        (leader, true, 400, 400),
    ] {
        let mut report = serving();
        report.leads = leads;
        report.time = LogTime { term: Term(1), ms };
        group.handle_report(from, report);
        assert_eq!(group.view.log_clock.read(view.now.instant).ms, expected);
    }
}
