//! Shortening the log at an operator's request.

mod conditions;

use super::*;
use crate::config::TICK;
use crate::errors::ShortenLogError;
use crate::messages::ShortenLog;
use crate::simulation::cluster::Cluster;

/// MessagePack for `()`, which both state machines accept.
const COMMAND: &[u8] = &[0xc0];

type Answer = Receiver<Result<(), ShortenLogError>>;

fn ask_to_shorten(node: &mut Node, now: Duration, request: ShortenLog) -> Answer {
    let fallback = || Err(SnapshotError::NodeEnded.into());
    node.request(now, fallback, |reply| Event::ShortenLog(request, reply))
}

impl SingleNode {
    fn ask_to_shorten(&mut self, request: ShortenLog) -> Answer {
        ask_to_shorten(&mut self.node, self.now, request)
    }

    /// Runs the node until it wants to write a snapshot, and returns that task instead of running it.
    fn hold_snapshot(&mut self) -> Task {
        for _ in 0..10_000 {
            let tasks = &mut self.node.group.ports.pending_tasks;
            let position = tasks
                .iter()
                .position(|task| matches!(task, Task::WriteSnapshot { .. }));
            if let Some(position) = position {
                return tasks.remove(position).unwrap();
            }

            match Work::ALL.into_iter().find(|work| self.node.has(*work)) {
                Some(work) => self.node.run(work, self.now),
                None => {
                    self.now += TICK;
                    self.node.tick(self.now, true);
                }
            }
        }
        panic!("the node takes no snapshot");
    }

    /// Writes a held snapshot, and does all further work before the next tick.
    fn release_snapshot(&mut self, task: Task) {
        self.node.group.ports.pending_tasks.push_back(task);
        self.settle();
    }

    fn shorten(&mut self, request: ShortenLog) -> Result<(), ShortenLogError> {
        let answer = self.ask_to_shorten(request);
        self.wait_for(answer)
    }

    fn log_start(&self) -> LogIndex {
        self.node.group.view.raft().unwrap().log_start().index
    }

    fn set_cursor(&mut self, position: LogIndex) {
        let cursors = &self.node.group.memory.cursors;
        raft_net::lock(cursors).insert("archive".to_owned(), position);
    }
}

/// Returns a node with a state in memory and a node with a database, and the indexes of the five commands of each.
fn both_kinds() -> [(SingleNode, [LogIndex; 5]); 2] {
    let in_memory = SingleNode::new(config(), EmptyMachine);
    let (on_disk, _) = SingleNode::with_database(config(), 0);

    [in_memory, on_disk].map(|mut single| {
        let indexes = [(); 5].map(|()| single.commit(COMMAND));
        (single, indexes)
    })
}

#[test]
fn exactly_the_requested_entries_are_removed_and_the_next_snapshot_has_its_margin_again() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        single.shorten(ShortenLog::through(indexes[2])).unwrap();
        assert_eq!(single.log_start(), indexes[2]);

        single.commit(COMMAND);
        single.take_snapshot();
        assert_eq!(single.log_start(), indexes[2]);
    }
}

#[test]
fn a_node_with_nothing_new_to_save_shortens_its_log() {
    let _runtime = enter_runtime();
    for (mut single, _) in both_kinds() {
        let snapshot = single.take_snapshot();
        assert_eq!(single.log_start(), LogIndex::ZERO);

        single.shorten(ShortenLog::through(snapshot.index)).unwrap();
        assert_eq!(single.log_start(), snapshot.index);
    }
}

#[test]
fn the_shorter_log_and_the_state_survive_a_power_loss_right_after_the_answer() {
    let _runtime = enter_runtime();
    let (mut single, database) = SingleNode::with_database(config(), 4);
    let last = single.commit(COMMAND);
    let commands = database.lock().current.commands.clone();
    single.shorten(ShortenLog::through(last)).unwrap();

    let disk = single.crash();
    database.lose_power();
    let single = SingleNode::start(config(), disk, database.clone()).unwrap();

    assert_eq!(single.log_start(), last);
    assert_eq!(database.lock().current.commands, commands);
}

#[test]
fn a_dry_run_and_a_repeated_request_take_no_snapshot() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        let request = ShortenLog::through(indexes[4]);
        single.shorten(request.dry_run()).unwrap();
        single.run_for(Duration::from_secs(1));
        assert_eq!(single.node.last_snapshot(), None);

        single.shorten(request).unwrap();
        let snapshot = single.node.last_snapshot();
        single.commit(COMMAND);
        single.shorten(request).unwrap();
        single.run_for(Duration::from_secs(1));
        assert_eq!(single.node.last_snapshot(), snapshot);
    }
}

#[test]
fn entries_that_the_node_or_a_cursor_has_not_reached_stay() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        let applied = indexes[4];
        let too_far = single.shorten(ShortenLog::through(applied.next()));
        assert_eq!(too_far, Err(ShortenLogError::NotApplied { applied }));

        single.set_cursor(indexes[1]);
        let behind = ShortenLogError::CursorBehind {
            name: "archive".to_owned(),
            position: indexes[1],
        };
        assert_eq!(single.shorten(ShortenLog::through(indexes[2])), Err(behind));
        assert_eq!(single.log_start(), LogIndex::ZERO);

        single.shorten(ShortenLog::through(indexes[1])).unwrap();
        assert_eq!(single.log_start(), indexes[1]);
    }
}

#[test]
fn a_difference_that_is_found_meanwhile_ends_the_request() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        let answer = single.ask_to_shorten(ShortenLog::through(indexes[4]));
        single
            .node
            .group
            .set_note(raft_storage::notes::TIE, Some(indexes[4]));
        assert_eq!(
            single.wait_for(answer),
            Err(ShortenLogError::ReplicasDiffer)
        );

        single.take_snapshot();
        assert_eq!(single.log_start(), LogIndex::ZERO);
    }
}

#[test]
fn a_cursor_that_appears_just_before_the_write_keeps_its_entries() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        let answer = single.ask_to_shorten(ShortenLog::through(indexes[4]));
        let snapshot = single.hold_snapshot();
        single.set_cursor(LogIndex::ZERO);
        single.release_snapshot(snapshot);

        let result = single.wait_for(answer);
        assert!(matches!(result, Err(ShortenLogError::CursorBehind { .. })));
        assert_eq!(single.log_start(), LogIndex::ZERO);
    }
}

#[test]
fn a_snapshot_from_before_the_request_keeps_its_margin() {
    let _runtime = enter_runtime();
    for (mut single, _) in both_kinds() {
        let _older = single.node.take_snapshot(single.now);
        let snapshot = single.hold_snapshot();
        let through = single.commit(COMMAND);

        let answer = single.ask_to_shorten(ShortenLog::through(through));
        single.release_snapshot(snapshot);
        assert_eq!(single.log_start(), LogIndex::ZERO);

        single.wait_for(answer).unwrap();
        assert_eq!(single.log_start(), through);
    }
}

#[test]
fn a_slow_snapshot_has_no_timeout_and_a_second_request_is_rejected_meanwhile() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        let request = ShortenLog::through(indexes[4]);
        let answer = single.ask_to_shorten(request);
        let snapshot = single.hold_snapshot();
        single.run_for(Duration::from_secs(30));
        assert_eq!(
            single.shorten(request),
            Err(SnapshotError::InProgress.into())
        );

        single.release_snapshot(snapshot);
        assert_eq!(single.wait_for(answer), Ok(()));
    }
}

#[test]
fn a_failed_snapshot_is_reported_and_can_be_repeated_at_once() {
    let _runtime = enter_runtime();
    for (mut single, indexes) in both_kinds() {
        let request = ShortenLog::through(indexes[4]);
        let answer = single.ask_to_shorten(request);
        let Task::WriteSnapshot { meta, .. } = single.hold_snapshot() else {
            unreachable!()
        };
        let error = crate::StateError {
            message: "the disk is full".to_owned(),
            damage: None,
        };
        single
            .node
            .group
            .on_snapshot_written(meta, Err(error), Duration::ZERO);

        let failed = SnapshotError::Write("the disk is full".to_owned());
        assert_eq!(single.wait_for(answer), Err(failed.into()));
        assert_eq!(single.log_start(), LogIndex::ZERO);

        let failed_at = single.now;
        single.shorten(request).unwrap();
        assert!(single.now < failed_at + Duration::from_secs(1));
    }
}

#[test]
fn a_full_snapshot_that_a_backup_may_still_need_is_not_replaced_by_a_checkpoint() {
    let _runtime = enter_runtime();
    let (mut single, _) = SingleNode::with_database(config(), 4);
    let full = single.take_snapshot();

    single.shorten(ShortenLog::through(full.index)).unwrap();
    let newest = single.node.last_snapshot().unwrap();
    assert!(!single.node.is_checkpoint(newest));
}

#[test]
fn the_leader_and_the_followers_of_an_idle_cluster_shorten_their_logs() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    for id in [2, 1, 3] {
        let last = cluster.ask(id, Node::take_snapshot).unwrap().index;
        let now = cluster.now;
        let answer = ask_to_shorten(&mut cluster[id], now, ShortenLog::through(last));

        cluster.wait_for(answer).unwrap();
        assert_eq!(cluster[id].status().log_start, last);
    }
}

#[test]
fn a_request_times_out_for_good_if_the_cluster_commits_nothing() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let last = cluster.ask(1, Node::take_snapshot).unwrap().index;
    cluster.held_disks.extend([2, 3]);

    let now = cluster.now;
    let answer = ask_to_shorten(&mut cluster[1], now, ShortenLog::through(last));
    assert_eq!(cluster.wait_for(answer), Err(ShortenLogError::TimedOut));

    cluster.held_disks.clear();
    cluster.run_for(Duration::from_secs(5));
    assert_eq!(cluster[1].status().log_start, LogIndex::ZERO);
}

/// Every snapshot keeps the entries after the last command, so a restart of a SQLite node must not move it.
#[test]
fn the_check_for_migrations_does_not_count_as_the_last_command() {
    // These prefixes have `nil` in place of the time.
    const NO_MIGRATIONS: &[u8] = b"\x92\xc0\x81\xa1m\x90";
    const ONE_MIGRATION: &[u8] = b"\x92\xc0\x81\xa1m\x91\x90";
    const NO_STATEMENTS: &[u8] = b"\x92\xc0\x81\xa1s\x90";

    let _runtime = enter_runtime();
    let (mut single, _) = SingleNode::with_database(config(), 0);
    let prefixed = |prefix, typed: &[u8]| Propose::new(typed.to_vec()).with_prefix(prefix).command;

    for command in [
        prefixed(ONE_MIGRATION, b""),
        prefixed(NO_STATEMENTS, b""),
        prefixed(NO_MIGRATIONS, COMMAND),
        NO_MIGRATIONS.into(),
    ] {
        let index = single.commit(&command);
        single.commit(&prefixed(NO_MIGRATIONS, b""));

        let progress = single.node.applier.replica().progress();
        assert_eq!(progress.last_command, index, "{command:?}");
    }
}
