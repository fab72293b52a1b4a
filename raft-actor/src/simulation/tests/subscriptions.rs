//! What subscribers receive after a restart, and during a compaction.

use super::*;

const UNIT: &[u8] = b"\xc0";

/// Returns the index of each command, and whether it is a replay.
fn commands(events: impl IntoIterator<Item = Received>) -> Vec<(LogIndex, bool)> {
    let describe = |event| match event {
        Received::Command(command) => (command.index, command.replay),
        other => panic!("{other:?}"),
    };
    events.into_iter().map(describe).collect()
}

/// Returns a node whose first commands are no longer in memory, and whose snapshots leave two entries in the log.
fn node_with_long_log() -> SingleNode {
    let mut single = SingleNode::new(config_with_snapshots(0, 2), EmptyMachine);
    for _ in 0..100 {
        single.commit(UNIT);
    }
    single
}

#[test]
fn exactly_the_commands_from_before_a_subscription_are_replays() {
    let _runtime = enter_runtime();
    let mut single = SingleNode::new(config(), EmptyMachine);
    let stored = single.commit(UNIT);
    let mut single = SingleNode::start(config(), single.crash(), EmptyMachine).unwrap();
    let early = [(); 2].map(|()| single.node.subscribe(stored, SubscriberKind::Batched));
    single.run_for(Duration::from_secs(2));
    for events in &early {
        assert_eq!(commands(receive(&mut single, events)), [(stored, true)]);
    }

    single.commit(UNIT);
    receive(&mut single, &early[0]);
    // The early subscribers share this batch, which the late one must not use.
    let new = single.commit(UNIT);
    assert_eq!(commands(receive(&mut single, &early[0])), [(new, false)]);
    let late = single.node.subscribe(new, SubscriberKind::Batched);
    assert_eq!(commands(receive(&mut single, &late)), [(new, true)]);
}

/// After the compaction, the node no longer knows which of the entries that were read are duplicates.
#[test]
fn a_compaction_during_a_read_results_in_the_snapshot_and_the_commands_after_it() {
    let _runtime = enter_runtime();
    let mut single = node_with_long_log();
    let events = single.node.subscribe(LogIndex(1), SubscriberKind::Batched);
    single.node.run_subscriptions(false);
    // While the state machine is busy, the read completes, but the subscription does not continue.
    single.node.applier_ports_mut().busy_until = Some(Instant::now());
    single.node.run_subscriptions(true);
    single.node.applier_ports_mut().end_busy_period();
    let last = single.take_snapshot();
    let next = single.commit(UNIT);

    let mut events = receive(&mut single, &events).into_iter();
    assert!(
        matches!(events.next(), Some(Received::Compacted(crate::Compacted::Snapshot(it))) if it.last() == last)
    );
    assert_eq!(commands(events), [(next, false)]);
}

#[test]
fn a_subscriber_waits_for_a_snapshot_that_covers_the_removed_entries() {
    let _runtime = enter_runtime();
    let mut single = node_with_long_log();
    let old = single.take_snapshot();
    let [.., first] = [(); 2].map(|()| single.commit(UNIT));
    // The reader of the log can learn of a compaction before the applier learns of its snapshot.
    single
        .node
        .applier_ports()
        .subscribers
        .log
        .log_start
        .set((first, old));
    for from in [LogIndex(1), first.prev()] {
        let events = single.node.subscribe(from, SubscriberKind::Batched);
        assert!(receive(&mut single, &events).is_empty());
    }
}

#[test]
fn on_a_small_disk_a_cursor_keeps_its_entries_through_several_snapshots() {
    let _runtime = enter_runtime();
    let mut config = config_with_snapshots(1000, 2);
    config.snapshots.every_bytes = 256 << 20;
    let mut single = SingleNode::new(config, EmptyMachine);
    let cursor = single.commit(UNIT);
    single.node.group.space = Arc::new(
        crate::group::snapshots::space::SpaceMonitor::with_log_room(90 << 20),
    );
    *raft_net::lock(&single.node.group.memory.cursors) = [("reader".to_owned(), cursor)].into();

    for _ in 0..2 {
        for _ in 0..10 {
            single.commit(UNIT);
        }
        single.take_snapshot();
        assert_eq!(
            single
                .node
                .group
                .view
                .raft()
                .unwrap()
                .status()
                .log_start
                .index,
            cursor
        );
    }
}
