//! Tests which nodes count as able to serve, and how that affects the leadership.

use raft_net::Abilities;

use super::*;
use crate::group::view::tests::{View, cluster_views};

/// The report of a node that can serve, and has applied as much as the nodes of these tests.
fn serving() -> StatusReport {
    StatusReport {
        serves: true,
        applied: LogIndex(10),
        ..StatusReport::default()
    }
}

fn connect<L>(view: &mut GroupView<L>, id: NodeId) {
    let peer = view.peers.get_mut(&id).unwrap();
    peer.connected = true;
    peer.abilities.features = Abilities::REQUIRED;
}

/// Delivers a [`serving`] report of node `id`, after `edit` has changed it. There is no backlog, so the best voter has
/// applied what is due.
fn report<L>(view: &mut GroupView<L>, id: NodeId, edit: impl FnOnce(&mut StatusReport)) {
    let mut report = serving();
    edit(&mut report);
    report.best = report.due;
    connect(view, id);
    view.record_report(id, report);
}

/// Returns a follower that has applied 10 entries, the id of its leader, and the id of the third voter.
fn follower() -> (View, NodeId, NodeId) {
    let [leader, mut view, other] = cluster_views();
    view.serving.progress.index = LogIndex(10);
    (view, leader.id, other.id)
}

#[test]
fn the_report_encoding_is_stable_and_allows_appended_bytes() {
    let term = Term(3);
    let index = LogIndex(11);
    let mut report = StatusReport {
        due: LogIndex(8),
        time: LogTime { term, ms: 4 },
        library: Some(2),
        last: Some(LogId { term, index }),
        best: LogIndex(7),
        has_failed_snapshot: true,
        ..serving()
    };
    let bytes = [
        1, 6, 0x96, 0xc3, 0xc2, 10, 8, 0x92, 3, 4, 2, 0x92, 3, 11, 7, 0xc2, 0xc0, 0xc3, 0xc2, 0,
        0xc2, 0xc2, 0, 0xc2,
    ];
    assert_eq!(report.encode(None).unwrap(), bytes[..]);

    let receiving = StatusReport {
        snapshot_bytes: 5,
        is_idle: true,
        ..report
    };
    let encoded = receiving.encode(None).unwrap();
    assert_eq!(encoded, [&bytes[..22], b"\x05\xc3"].concat());
    assert_eq!(
        StatusReport::decode(&encoded),
        Some((receiving, Labels::new()))
    );

    for received in [&bytes[..], &[&bytes[..], b"more"].concat()] {
        assert_eq!(
            StatusReport::decode(received),
            Some((report, Labels::new()))
        );
    }
    for len in 0..bytes.len() {
        assert_eq!(StatusReport::decode(&bytes[..len]), None, "{len}");
    }

    let labels = [("a".to_owned(), "b".to_owned())].into();
    report.is_stopping = true;
    report.unix_time_ms = 9;
    report.has_wrong_clock = true;
    report.holds_switch = true;
    let labelled = report.encode(Some(&labels)).unwrap();
    assert_eq!(
        labelled[16..],
        *b"\x81\xa1a\xa1b\xc3\xc3\x09\xc3\xc3\x00\xc2"
    );
    assert_eq!(StatusReport::decode(&labelled), Some((report, labels)));
}

#[test]
fn a_follower_that_receives_only_heartbeats_cannot_serve() {
    let (mut view, leader, _) = follower();
    assert!(
        view.can_serve(view.id),
        "no report is expected before a handshake"
    );
    connect(&mut view, leader);
    assert!(!view.can_serve(view.id), "no report has arrived");
    report(&mut view, leader, |_| {});
    assert!(view.can_serve(view.id));
    view.now.instant += view.max_lag();
    assert!(!view.can_serve(view.id), "the reports have stopped");
}

#[test]
fn a_node_serves_only_if_it_has_applied_what_is_due() {
    const NEXT: LogIndex = LogIndex(11);
    let serves = |change: fn(&mut View, NodeId)| {
        let (mut view, _, peer) = follower();
        change(&mut view, peer);
        view.can_serve(view.id)
    };
    assert!(!serves(
        |v, _| v.serving.progress.is_waiting_for_upgrade = true
    ));
    assert!(!serves(|v, _| v.serving.last_at_start = NEXT));
    assert!(!serves(|v, peer| report(v, peer, |r| r.due = NEXT)));
    assert!(!serves(|v, peer| report(v, peer, |r| r.applied = NEXT)));
    assert!(serves(|v, _| {
        v.serving.last_at_start = NEXT;
        v.serving.on_truncated(NEXT);
    }));
    assert!(serves(|v, peer| {
        v.peers.get_mut(&peer).unwrap().is_provisional = true;
        report(v, peer, |r| r.due = NEXT);
    }));
    assert!(serves(|v, peer| {
        v.serving.first_report_at = Some(v.now.instant);
        v.now.instant += v.max_lag();
        report(v, peer, |r| r.applied = NEXT);
    }));

    let [mut leader, ..] = cluster_views();
    for (wait, serves) in [(0, true), (1, true), (1, false)] {
        leader.now.instant += wait * leader.max_lag() / 2;
        leader.update_required_index();
        assert_eq!(leader.can_serve(leader.id), serves);
    }
}

/// Lets `ms` milliseconds pass. Every 100 ms, `each` runs, and the applier is active unless `is_blocked`.
fn pass(view: &mut View, ms: u64, is_blocked: bool, mut each: impl FnMut(&mut View)) {
    for _ in 0..ms / 100 {
        view.now.instant += REPORT_INTERVAL;
        each(view);
        let serving = &mut view.serving;
        let activity = serving.blocked.last_check.map_or(0, |it| it.0) + u64::from(!is_blocked);
        serving.watch_applier(activity, view.now.instant);
        view.update_required_index();
    }
}

#[test]
fn under_a_backlog_a_node_serves_while_it_keeps_up_with_the_best_voter() {
    // For 3 s, this node and its leader apply the given numbers of entries every 100 ms. Far more are overdue.
    let serves = |own: u64, theirs: u64, edit: fn(&mut View, &mut StatusReport)| {
        let (mut view, leader, _) = follower();
        view.serving.progress.term = view.raft().unwrap().term();
        report(&mut view, leader, |_| {});

        let mut sent = serving();
        sent.due = LogIndex(1_000);
        pass(&mut view, 3_000, false, |view| {
            view.serving.progress.index.0 += own;
            sent.applied.0 += theirs;
            edit(view, &mut sent);
            view.record_report(leader, sent);
        });
        view.can_serve(view.id)
    };

    assert!(serves(1, 1, |_, _| {}));
    assert!(serves(9, 1, |_, _| {}), "it is the best voter");
    assert!(serves(1, 3, |_, _| {}), "it is 2 s behind");
    assert!(!serves(1, 4, |_, _| {}), "it is further behind");
    assert!(!serves(0, 0, |_, _| {}), "no node applies anything");
    let was_cut_off = |_: &mut View, it: &mut StatusReport| it.best = LogIndex(41);
    assert!(!serves(1, 1, was_cut_off));

    // The node has restarted.
    assert!(!serves(1, 1, |v, _| v.serving.last_at_start = LogIndex(41)));
    assert!(!serves(1, 1, |v, _| v.serving.progress.term = Term(0)));
}

#[test]
fn without_reports_a_node_under_a_backlog_serves_while_it_keeps_applying() {
    let [mut view, ..] = cluster_views();
    view.serving.progress.term = view.raft().unwrap().term();
    view.serving.commits.index = LogIndex(1_000);
    for (entries, ms, serves) in [(1, 5_000, true), (0, 1_900, true), (0, 100, false)] {
        pass(&mut view, ms, false, |view| {
            view.serving.progress.index.0 += entries;
        });
        assert_eq!(view.can_serve(view.id), serves, "{entries} {ms}");
    }
}

#[test]
fn a_blocked_applier_counts_but_a_pause_of_the_process_does_not() {
    let (mut view, ..) = follower();
    pass(&mut view, 100, false, |_| {});
    view.now.instant += 10 * view.max_lag();
    pass(&mut view, 1_900, true, |_| {});
    assert!(view.can_serve(view.id));
    pass(&mut view, 100, true, |_| {});
    assert!(!view.can_serve(view.id));
    pass(&mut view, 100, false, |_| {});
    assert!(view.can_serve(view.id));
}

#[test]
fn a_transfer_is_delayed_for_a_while_after_another_leader_has_stalled_alone() {
    let (mut view, leader, _) = follower();
    let mut stalls = handover::LeaderStalls::default();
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
fn a_peer_that_has_never_connected_serves_only_the_initial_versions() {
    for (library, machine, serves) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
        let (mut view, _, peer) = follower();
        view.serving.progress.versions = Versions { library, machine };
        assert_eq!(view.can_serve(peer), serves, "{library}, {machine}");
    }
}

#[test]
fn a_peer_that_has_disconnected_is_still_judged_by_its_reports() {
    let (mut view, leader, peer) = follower();
    for id in [leader, peer] {
        connect(&mut view, id);
        view.peers.get_mut(&id).unwrap().connected = false;
    }

    assert!(!view.can_serve(peer));
    assert!(!view.can_serve(view.id));
}

#[test]
fn a_peer_serves_only_if_it_says_so_and_has_applied_what_is_due() {
    let (mut view, leader, peer) = follower();
    connect(&mut view, peer);
    assert!(!view.can_serve(peer), "no report has arrived");
    for (says, due, serves) in [(true, 10, true), (false, 10, false), (true, 11, false)] {
        report(&mut view, peer, |r| r.serves = says);
        report(&mut view, leader, |r| r.due = LogIndex(due));
        assert_eq!(view.can_serve(peer), serves, "{says}, {due}");
    }
}

#[test]
fn each_failure_as_the_leader_doubles_the_time_until_a_peer_is_reliable() {
    let (mut view, _, peer) = follower();
    report(&mut view, peer, |_| {});

    // Whether the peer leads, how long it serves before it fails, and how many seconds it then counts as unreliable.
    let brief = REPORT_INTERVAL;
    let long = FAILURE_EXPIRY + REPORT_INTERVAL;
    let failures = [6, 12, 24, 48, 96, 192, 192].map(|seconds| (true, brief, seconds));
    let others = [(true, long, 6), (false, brief, 6)];
    for (leads, uptime, seconds) in failures.into_iter().chain(others) {
        let serve = |view: &mut View| {
            view.now.instant += REPORT_INTERVAL;
            report(view, peer, |r| r.leads = leads);
        };
        let until = view.now.instant + uptime;
        while view.now.instant < until {
            serve(&mut view);
        }

        report(&mut view, peer, |r| r.serves = false);
        for _ in 0..seconds * 10 {
            assert!(!view.is_reliable(peer), "{seconds}");
            serve(&mut view);
        }
        assert!(view.is_reliable(peer), "{seconds}");
    }

    view.now.instant += 2 * view.max_report_gap();
    assert!(!view.is_reliable(peer), "it is paused");
    report(&mut view, peer, |_| {});
    assert!(!view.is_reliable(peer), "it was paused");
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

#[test]
fn a_leader_starts_its_tasks_once_it_serves_in_its_term() {
    let [mut view, ..] = cluster_views();
    let term = view.raft().unwrap().term();
    let waiting = LeaderState::Waiting;
    let leading = LeaderState::Leading(term);
    for (previous, applied_term, serves, is_leaving, expected) in [
        (waiting, term, true, false, leading),
        (waiting, Term(0), true, false, waiting),
        (waiting, term, false, false, waiting),
        (waiting, term, true, true, waiting),
        (leading, term, false, true, leading),
    ] {
        let progress = &mut view.serving.progress;
        progress.term = applied_term;
        progress.is_waiting_for_upgrade = !serves;
        assert_eq!(view.leader_state(previous, is_leaving), expected);
    }
}

mod group {
    use raft_core::PreVote;

    use super::*;
    use crate::group::serving::successor::Reason;
    use crate::simulation::Node;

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
}
