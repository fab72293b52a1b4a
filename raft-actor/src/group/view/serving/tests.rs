//! Tests which nodes count as able to serve.

use raft_core::LogId;
use raft_net::Abilities;

use super::*;
use crate::group::view::log_clock::LogTime;
use crate::group::view::tests::{View, cluster_views};
use crate::message::labels::Labels;

/// The report of a node that can serve, and has applied as much as the nodes of these tests.
pub(crate) fn serving() -> StatusReport {
    StatusReport {
        serves: true,
        applied: LogIndex(10),
        ..StatusReport::default()
    }
}

pub(crate) fn connect<L>(view: &mut GroupView<L>, id: NodeId) {
    let peer = view.peers.get_mut(&id).unwrap();
    peer.connected = true;
    peer.abilities.features = Abilities::REQUIRED;
}

/// Delivers a [`serving`] report of node `id`, after `edit` has changed it. There is no backlog, so the best voter has
/// applied what is due.
pub(crate) fn report<L>(view: &mut GroupView<L>, id: NodeId, edit: impl FnOnce(&mut StatusReport)) {
    let mut report = serving();
    edit(&mut report);
    report.best = report.due;
    connect(view, id);
    view.record_report(id, report);
}

/// Returns a follower that has applied 10 entries, the id of its leader, and the id of the third voter.
pub(crate) fn follower() -> (View, NodeId, NodeId) {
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
    assert_eq!(report.encode(None), bytes[..]);

    let receiving = StatusReport {
        snapshot_bytes: 5,
        is_idle: true,
        ..report
    };
    let encoded = receiving.encode(None);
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
    let labelled = report.encode(Some(&labels));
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
pub(crate) fn pass(view: &mut View, ms: u64, is_blocked: bool, mut each: impl FnMut(&mut View)) {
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
