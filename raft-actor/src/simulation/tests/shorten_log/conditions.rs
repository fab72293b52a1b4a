//! When a request to shorten the log is accepted, and when it is answered.

use super::*;

/// Returns the request that `RaftActor` sends if only internal entries follow `last_removed`.
fn sparing(last_removed: LogIndex, through: LogIndex) -> ShortenLog {
    ShortenLog {
        last_removed,
        ..ShortenLog::through(through)
    }
}

impl SingleNode {
    /// Ticks, and does all work except syncing the log.
    fn tick_without_sync(&mut self) {
        self.now += TICK;
        self.node.tick(self.now, true);

        for _ in 0..10_000 {
            let mut pending = Work::ALL.into_iter().filter(|work| self.node.has(*work));
            let Some(work) = pending.find(|work| !matches!(work, Work::Sync)) else {
                return;
            };
            self.node.run(work, self.now);
        }
        panic!("the work does not end");
    }
}

#[test]
fn the_answer_waits_until_the_shorter_log_is_synced_however_long_that_takes() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        let mut answer = single.ask_to_shorten(ShortenLog::through(indexes[4]));
        let snapshot = single.hold_snapshot();
        single.node.group.ports.pending_tasks.push_back(snapshot);

        let end = single.now + 2 * config().propose_timeout;
        while single.now < end {
            single.tick_without_sync();
        }
        assert_eq!(single.log_start(), indexes[4]);
        assert!(answer.try_recv().is_err());

        // The end of the write answers, without a further tick.
        single.settle();
        assert_eq!(answer.try_recv().unwrap(), Ok(()));
    }
}

#[test]
fn a_request_for_only_the_first_entry_of_the_log_removes_it() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        single.take_snapshot();
        single.shorten(ShortenLog::through(indexes[1])).unwrap();

        let first = indexes[1].next();
        single.shorten(ShortenLog::through(first)).unwrap();
        assert_eq!(single.log_start(), first);
    }
}

#[test]
fn a_request_that_is_already_fulfilled_is_answered_at_once() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        single.shorten(ShortenLog::through(indexes[4])).unwrap();
        let snapshot = single.node.last_snapshot().unwrap().index;

        let mut answer = single.ask_to_shorten(sparing(indexes[4], snapshot));
        assert_eq!(answer.try_recv().unwrap(), Ok(()));
    }
}

#[test]
fn the_snapshot_covers_the_requested_entry_even_if_the_log_is_short_enough() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        single.shorten(ShortenLog::through(indexes[4])).unwrap();
        let through = single.commit(COMMAND);

        single.shorten(sparing(indexes[4], through)).unwrap();
        assert!(single.node.last_snapshot().unwrap().index >= through);
        assert_eq!(single.log_start(), indexes[4]);
    }
}

#[test]
fn the_spared_entries_stay_even_with_a_shorter_margin_and_no_cursor_has_to_pass_them() {
    let _runtime = enter_runtime();
    let mut single = SingleNode::new(config_with_snapshots(0, 0), EmptyMachine);
    let indexes = [(); 5].map(|()| single.commit(COMMAND));
    single.set_cursor(indexes[1]);

    single.shorten(sparing(indexes[1], indexes[4])).unwrap();
    assert_eq!(single.log_start(), indexes[1]);
}

#[test]
fn a_cursor_whose_entries_are_already_gone_does_not_block_the_request() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        single.shorten(ShortenLog::through(indexes[1])).unwrap();
        single.set_cursor(indexes[0]);
        assert_eq!(single.shorten(ShortenLog::through(indexes[4])), Ok(()));
    }
}

#[test]
fn a_refused_request_is_answered_at_once_and_a_dry_run_has_the_same_answer() {
    let _runtime = enter_runtime();
    type Obstacle = fn(&mut Node);
    let stalled = SnapshotError::Write(crate::group::snapshots::STALLED.into());
    let obstacles: [(Obstacle, ShortenLogError); 3] = [
        (
            |node| node.group.view.has_machine = false,
            ShortenLogError::NoStateMachine,
        ),
        (
            |node| {
                node.group
                    .set_note(raft_storage::notes::TIE, Some(LogIndex(1)))
            },
            ShortenLogError::ReplicasDiffer,
        ),
        (
            |node| node.set_progress(|progress| progress.is_waiting_for_upgrade = true),
            stalled.into(),
        ),
    ];

    for (add_obstacle, expected) in obstacles {
        let mut single = SingleNode::new(config(), EmptyMachine);
        let request = ShortenLog::through(single.commit(COMMAND));
        add_obstacle(&mut single.node);

        for request in [request.dry_run(), request] {
            let mut answer = single.ask_to_shorten(request);
            assert_eq!(answer.try_recv().unwrap(), Err(expected.clone()));
        }
    }
}

#[test]
fn a_cursor_that_appears_during_a_slow_snapshot_ends_the_request_before_that_snapshot() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        let answer = single.ask_to_shorten(ShortenLog::through(indexes[4]));
        let _unfinished = single.hold_snapshot();
        single.set_cursor(LogIndex::ZERO);

        let result = single.wait_for(answer);
        assert!(matches!(result, Err(ShortenLogError::CursorBehind { .. })));
    }
}

#[test]
fn a_slow_capture_of_a_state_in_memory_has_no_timeout() {
    let _runtime = enter_runtime();
    let mut single = SingleNode::new(config(), EmptyMachine);
    let request = ShortenLog::through(single.commit(COMMAND));
    let mut answer = single.ask_to_shorten(request);

    // Without work, the applier never gets to the capture.
    let end = single.now + 2 * config().propose_timeout;
    while single.now < end {
        single.now += TICK;
        single.node.tick(single.now, true);
    }
    assert!(answer.try_recv().is_err());
    assert_eq!(single.wait_for(answer), Ok(()));
}

#[test]
fn a_checkpoint_that_gets_no_further_entry_times_out() {
    let _runtime = enter_runtime();
    let (mut single, _) = SingleNode::with_database(config(), 0);
    let request = ShortenLog::through(single.commit(COMMAND));
    let mut answer = single.ask_to_shorten(request);

    let end = single.now + 2 * config().propose_timeout;
    while single.now < end {
        single.tick_without_sync();
    }
    assert_eq!(answer.try_recv().unwrap(), Err(ShortenLogError::TimedOut));
}

#[test]
fn a_node_whose_cluster_has_not_formed_refuses_the_request() {
    let _runtime = enter_runtime();
    let peers = [(NodeId(1), "127.0.0.1:7001"), (NodeId(2), "127.0.0.1:7002")];
    let config = Config::new(NodeId(1)).peers(peers);
    let mut single = SingleNode::start(config, MemoryDisk::new(), EmptyMachine).unwrap();

    let result = single.shorten(ShortenLog::through(LogIndex::ZERO));
    assert_eq!(result, Err(SnapshotError::NotFormed.into()));
}
