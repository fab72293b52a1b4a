//! The log time, the time of day and timeouts, also when clocks jump and processes are paused.

use super::cluster::{Cluster, command};
use super::*;
use crate::Update;
use crate::group::view::tests::cluster_views;
use crate::messages::ReadIndex;
use crate::monitoring::Phase;
use crate::sessions::ProposalId;

#[test]
fn commands_and_their_updates_have_the_leaders_time_of_day() {
    let _runtime = enter_runtime();
    let (mut single, database) = SingleNode::with_database(config(), 0);
    let mut expected = Vec::new();
    for error_ms in [60_000, 60_600, 0] {
        single.run_for(Duration::from_millis(100));
        let clock_ms = START_UNIX_TIME_MS + single.now.as_millis() as u64 + error_ms;
        single.node.set_unix_time(clock_ms);
        drop(single.propose(b"x"));
        single.settle();
        expected.push(Some(clock_ms));
    }
    assert_eq!(database.lock().current.commands, expected);
    assert_eq!(
        database.lock().current.switched_at,
        Some(START_UNIX_TIME_MS)
    );

    let updates = single.node.subscribe(LogIndex(1), SubscriberKind::Updates);
    let times = receive(&mut single, &updates)
        .into_iter()
        .map(|it| match it {
            Received::Update(Update::Command { at, .. } | Update::VersionSwitch { at, .. }) => {
                at.unix_time_ms()
            }
            other => panic!("{other:?}"),
        });
    expected.insert(0, Some(START_UNIX_TIME_MS));
    assert_eq!(Vec::from_iter(times), expected);
}

#[test]
fn a_pause_counts_as_log_time_only_for_the_only_voter() {
    const PAUSE: Duration = Duration::from_secs(60);
    let _runtime = enter_runtime();
    let only_voter = SingleNode::new(config(), EmptyMachine).node;
    let counts = [only_voter, Node::from_view(&mut cluster_views()[0])].map(|mut node| {
        let mut now = node.group.view.now;
        node.group
            .view
            .log_clock
            .on_leader_changed(true, None, now.instant);
        now.instant += PAUSE;
        now.since_boot += PAUSE;
        node.group.handle(now, Event::WriteCompleted);
        Duration::from_millis(node.group.view.log_clock.read(now.instant).ms) > PAUSE / 2
    });
    assert_eq!(counts, [true, false]);
}

#[test]
fn a_paused_followers_log_time_does_not_pass_that_of_a_paused_leader() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let log_time_ms = |node: &Node| {
        let view = &node.group.view;
        view.log_clock.read(view.now.instant).ms
    };

    cluster.paused = [1, 2, 3].into();
    cluster.run_for(Duration::from_secs(10));

    cluster.paused = [1, 2].into();
    cluster.run_until("the election timeout", |cluster| {
        cluster[3].group.view.leader().is_none()
    });
    let follower_ms = log_time_ms(&cluster[3]);

    // The leader continues in its term, so the next leader would take the higher of the two times.
    cluster.paused = [3].into();
    let leader_ms: u64 = cluster.commit(1).response_as().unwrap();
    assert!(follower_ms <= leader_ms, "{follower_ms} ms, {leader_ms} ms");
}

#[test]
fn the_next_leader_continues_the_log_time_of_an_idle_cluster() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let began = cluster.now;
    let first = cluster.commit(1);
    cluster.run_for(Duration::from_secs(4));
    assert_eq!(
        cluster[1].status().last.index,
        first.index,
        "it has written while idle"
    );

    cluster.stop(1);
    let second = cluster.commit(2);
    let advanced_ms = second.response_as::<u64>().unwrap() - first.response_as::<u64>().unwrap();
    let elapsed_ms = (cluster.now - began).as_millis() as u64;
    assert!(
        (4000..=elapsed_ms).contains(&advanced_ms),
        "{advanced_ms} ms"
    );
}

#[test]
fn only_unused_sessions_expire() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let short = OpenSession::new().expires_after(Duration::from_secs(3));
    let [used, unused] = [(); 2].map(|()| {
        cluster
            .ask(1, |node, now| node.open_session(now, short))
            .unwrap()
    });
    let propose = |cluster: &mut Cluster, session, sequence| {
        let answer = cluster.propose(1, command(0).with_id(ProposalId { session, sequence }));
        cluster.wait_for(answer)
    };

    propose(&mut cluster, unused, 1).unwrap();
    for sequence in 1..=32 {
        cluster.run_for(Duration::from_millis(100));
        propose(&mut cluster, used, sequence).unwrap();
    }

    // After the session has expired, the command is not proposed again without a session, and the error does not claim
    // that the command was not applied.
    let expired = propose(&mut cluster, unused, 1).unwrap_err();
    assert_eq!(expired, ProposeError::SessionExpired(unused));
    assert!(!expired.is_certainly_not_applied());

    let resolve = Resolve(ProposalId {
        session: unused,
        sequence: 1,
    });
    assert_eq!(
        cluster.ask(1, |node, now| node.resolve(now, resolve)),
        Err(expired)
    );
    assert_eq!(cluster.command_count(1), 3 + 33);
}

#[test]
fn timeouts_begin_when_the_cluster_has_formed() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::stopped(3);
    cluster.start(1);
    let proposed = cluster.propose(1, command(0));
    let node = &mut cluster[1];
    let session = node.open_session(Duration::ZERO, OpenSession::new());
    let read = node.queue_read(node.read_limiter.read_index(ReadIndex::new(), node.base));

    cluster.run_for(config().propose_timeout + Duration::from_secs(1));
    let phase = cluster[1].status().phase;
    assert!(
        matches!(&phase, Phase::Forming { waiting_for } if waiting_for.len() == 2),
        "{phase:?}"
    );

    cluster.start(2);
    cluster.start(3);
    cluster.wait_for(proposed).unwrap();
    cluster.wait_for(session).unwrap();
    cluster.wait_for(read).unwrap();
}
