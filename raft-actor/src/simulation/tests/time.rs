//! The log time and the time of day, when clocks jump and processes are paused.

use super::*;
use crate::Update;
use crate::group::view::tests::cluster_views;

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
    assert_eq!(database::current_unix_time_ms(), None);

    let updates = single.node.subscribe(LogIndex(1), SubscriberKind::Updates);
    let times = receive(&mut single, &updates)
        .into_iter()
        .map(|it| match it {
            Received::Update(
                Update::Command { unix_time_ms, .. } | Update::VersionSwitch { unix_time_ms, .. },
            ) => unix_time_ms,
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
        node.group.handle(now, Event::WriteCompleted);
        Duration::from_millis(node.group.view.log_clock.read(now.instant).ms) > PAUSE / 2
    });
    assert_eq!(counts, [true, false]);
}
