//! Checkpoints, restores, and the start of a node with a database.

use raft_storage::notes::OUTVOTED;

use super::*;
use crate::delivery::{Replica, tests::folder};
use crate::ledger::{Ledger, Versions};
use crate::shared::message::FromDelivery;

/// Returns why a node does not start with this database, and checks that the database is unchanged.
fn refusal(config: Config, disk: MemoryDisk, database: &Database) -> String {
    let before = database.lock().current.clone();
    let error = SingleNode::start(config, disk, database.clone()).err();
    assert_eq!(database.lock().current, before);
    error.expect("a refusal").to_string()
}

fn checkpoint_of(single: &SingleNode) -> LogId {
    let last = single.node.last_snapshot().unwrap();
    assert!(single.node.is_checkpoint(last));
    last
}

/// In each round, the first timer fires in the transaction that sets it, and the second timer in a later transaction.
#[test]
fn a_restart_after_any_transaction_keeps_all_commands_and_timers() {
    let _runtime = enter_runtime();
    for loses_power in [false, true] {
        for rounds in 1..12 {
            let (mut single, database) = SingleNode::with_database(config_with_snapshots(5, 0), 0);
            for _ in 0..rounds {
                let [.., last] = [[0, 0], [0, 1]].map(|command| single.propose(&command));
                single.wait_for(last).unwrap();
                single.commit(b"x");
                single.run_for(Duration::from_millis(100));
                single.commit(b"x");
            }
            assert!(rounds < 3 || single.node.last_snapshot().is_some());

            let disk = single.crash();
            let expected = database.lock().current.clone();
            if loses_power {
                database.lose_power();
            }

            let mut single = SingleNode::start(config(), disk, database.clone()).unwrap();
            single.run_for(Duration::from_secs(2));
            let found = database.lock().current.clone();
            assert_eq!(
                (found.commands, found.timer_count),
                (expected.commands, 2 * rounds)
            );
        }
    }
}

#[test]
fn a_start_applies_the_entries_that_a_power_cut_has_taken_from_the_database() {
    let _runtime = enter_runtime();
    let (mut single, database) = SingleNode::with_database(config(), 0);
    single.commit(b"x");
    single.run_for(Duration::from_secs(1));
    let applied = single.node.applier.replica().last_applied();

    let disk = single.crash();
    database.lose_power();
    let opened = disk.open(None).unwrap();
    let machine = Box::new(database);
    let mut replica =
        crate::delivery::recover_replica(Replica::new(Some(machine)), &opened, &config()).unwrap();
    assert!(replica.last_applied() < applied);
    replica.prepare_to_run(&opened).unwrap();
    assert_eq!(replica.last_applied(), applied);
}

#[test]
fn a_timer_from_before_the_snapshot_fires_in_the_replay() {
    let _runtime = enter_runtime();
    let (mut single, database) = SingleNode::with_database(config(), 0);
    single.commit(&[0, 5]);
    // The replay begins after the command, so only the next record has the deadline.
    single.take_snapshot();
    single.run_for(Duration::from_secs(1));
    assert_eq!(database.lock().current.timer_count, 1);
    let mut expected = single.node.applier.replica().progress();
    // The new process applies no command.
    expected.last_command = LogIndex::ZERO;
    let single = SingleNode::start(config(), single.crash(), database).unwrap();
    assert_eq!(single.node.applier.replica().progress(), expected);
}

#[test]
fn after_a_replay_the_deadline_is_read_with_the_clusters_library_version() {
    let _runtime = enter_runtime();
    let (single, database) = SingleNode::with_database(config(), 1);
    let before = database.lock().deadline_library.take();
    assert!(before > Some(0));
    SingleNode::start(config(), single.crash(), database.clone()).unwrap();
    assert_eq!(database.lock().deadline_library, before);
}

#[test]
fn a_database_that_does_not_fit_the_log_is_refused() {
    let _runtime = enter_runtime();
    let (single, _) = SingleNode::with_database(config(), 3);
    let (_, one_ahead) = SingleNode::with_database(config(), 4);
    let why = refusal(config(), single.crash(), &one_ahead);
    assert!(why.contains("but the log ends"), "{why}");

    let (single, database) = SingleNode::with_database(config_with_snapshots(5, 0), 12);
    let last = checkpoint_of(&single).index.0;
    database.lock().current.records.retain(|key, _| *key > last);
    let why = refusal(config(), single.crash(), &database);
    assert!(why.contains("only it had the state"), "{why}");
}

/// The rebuild takes more than one transaction.
#[test]
fn a_rebuilt_database_is_synced_and_must_give_the_same_responses() {
    let _runtime = enter_runtime();
    for response in [0, 1] {
        let (single, _) = SingleNode::with_database(config_with_snapshots(150, 100), 160);
        let last = checkpoint_of(&single);
        let database = Database::default();
        database.lock().response = response;
        match SingleNode::start(config(), single.crash(), database.clone()) {
            Ok(_) if response == 0 => {
                assert!(database.lock().synced.records.contains_key(&last.index.0))
            }
            result => assert!(
                result
                    .err()
                    .unwrap()
                    .to_string()
                    .contains("other responses")
            ),
        }
    }
}

#[test]
fn a_rebuilt_database_may_give_other_responses_if_they_are_not_compared() {
    let _runtime = enter_runtime();
    let (single, _) = SingleNode::with_database(config_with_snapshots(150, 100), 160);
    checkpoint_of(&single);
    let disk = single.crash();

    let database = Database::default();
    database.lock().response = 1;
    let refused = SingleNode::start(config(), disk.clone(), database.clone()).err();
    assert!(refused.unwrap().to_string().contains("compare_responses"));

    // The first start rebuilds the database, and the second one must accept its records.
    let mut disk = disk;
    for count in [161, 162] {
        let config = config().compare_responses(false);
        let mut single = SingleNode::start(config, disk, database.clone()).unwrap();
        single.commit(b"x");
        assert_eq!(database.lock().current.commands.len(), count);
        disk = single.crash();
    }

    // The records still protect the node from the database of another history.
    let (_, other) = SingleNode::with_database(config(), 0);
    other.replace(database.lock().current.clone());
    let (single, _) = SingleNode::with_database(config_with_snapshots(150, 100), 170);
    let why = refusal(config().compare_responses(false), single.crash(), &other);
    assert!(why.contains("differs from the log"), "{why}");
}

#[test]
fn a_database_that_is_ahead_of_the_log_is_kept_if_the_snapshot_is_damaged() {
    let _runtime = enter_runtime();
    let (single, _) = SingleNode::with_database(config(), 3);
    let (_, ahead) = SingleNode::with_database(config(), 4);
    let entries = single
        .node
        .reader
        .read(LogIndex(1), single.node.status().commit, usize::MAX);
    let dir = folder::folder_of(&entries.unwrap(), 2, 0);
    let opened = folder::open_with_damaged_snapshot(&dir);
    let error = recover_replica(
        Replica::new(Some(Box::new(ahead.clone()))),
        &opened,
        &config(),
    )
    .err();
    assert!(error.unwrap().to_string().contains("but the log ends"));
    assert_eq!(ahead.lock().current.commands.len(), 4);
}

#[test]
fn a_snapshot_without_records_gets_a_synced_one_and_keeps_its_timer() {
    let _runtime = enter_runtime();
    let (mut single, source) = SingleNode::with_database(config(), 0);
    single.commit(&[0, 50]);
    let mut content = source.lock().current.clone();
    content.records.clear();
    source.lock().snapshot = Some(content.clone());
    let last = single.take_snapshot();

    // The first start restores the snapshot, and the second one continues with the database.
    let mut disk = single.crash();
    let database = Database::default();
    for _ in 0..2 {
        let single = SingleNode::start(config(), disk, database.clone()).unwrap();
        let progress = single.node.applier.replica().progress();
        assert_eq!(progress.timer_due_ms, content.deadline_ms);
        assert!(database.lock().synced.records.contains_key(&last.index.0));
        disk = single.crash();
    }
}

#[test]
fn a_snapshot_with_the_records_of_another_history_is_not_used() {
    let _runtime = enter_runtime();
    let other = Database::default();
    other.lock().response = 1;
    SingleNode::new(config(), other.clone()).commit(b"x");
    let (mut single, source) = SingleNode::with_database(config(), 1);
    source.lock().snapshot = Some(other.lock().current.clone());
    single.take_snapshot();
    let database = Database::default();
    let why = refusal(config(), single.crash(), &database);
    assert!(why.contains("contains later transactions"), "{why}");
}

#[test]
fn the_records_in_a_first_state_are_replaced_durably() {
    let _runtime = enter_runtime();
    let (earlier, source) = SingleNode::with_database(config(), 3);
    let first = earlier
        .node
        .reader
        .read(LogIndex(1), LogIndex(1), usize::MAX)
        .unwrap()
        .remove(0);
    let database = Database::default();
    let mut replica = Replica::new(Some(Box::new(database.clone())));
    database.replace(source.lock().current.clone());
    let mut state = replica.capture_state().unwrap();
    state.ledger = Ledger::after_first_entry(&first, replica.progress().supported);
    let snapshot = raft_core::SnapshotMeta {
        last: first.id,
        configuration: Arc::new(
            earlier
                .node
                .group
                .view
                .raft()
                .unwrap()
                .configuration()
                .clone(),
        ),
    };
    let snapshots = earlier.node.snapshots.as_ref();
    state.write(snapshots, &snapshot).unwrap();

    replica.restore(snapshots, first.id).unwrap();
    database.lose_power();
    let content = database.lock().current.clone();
    assert_eq!(Vec::from_iter(content.records.into_keys()), [1]);
    assert_eq!(content.commands.len(), 3);
}

#[test]
fn an_older_snapshot_does_not_replace_the_state() {
    let _runtime = enter_runtime();
    let (mut behind, _) = SingleNode::with_database(config(), 1);
    behind.take_snapshot();
    let (mut ahead, database) = SingleNode::with_database(config(), 3);
    ahead.restore_from(&behind);
    assert_eq!(database.lock().current.commands.len(), 3);
}

#[test]
fn a_checkpoint_needs_a_later_transaction() {
    let _runtime = enter_runtime();
    let unsupported = Versions {
        library: 0,
        machine: 9,
    }
    .to_switch(0);
    let is_captured = [command_at(0), unsupported].map(|data| {
        let (mut single, _) = SingleNode::with_database(config(), 1);
        let commit = commit_after(&single, data);
        let node = &mut single.node;
        node.applier
            .handle(ToDelivery::CaptureState(SnapshotKind::Checkpoint));
        node.applier.handle(commit);
        node.run(Work::ApplyMore, single.now);
        let events = node.group.ports.queues.events();
        events
            .iter()
            .any(|it| matches!(it, Event::FromApplier(FromDelivery::CapturedState(_))))
    });
    assert_eq!(is_captured, [true, false]);
}

#[test]
fn an_outvoted_node_keeps_its_log() {
    let _runtime = enter_runtime();
    let is_compacted = [None, Some(LogIndex(1))].map(|outvoted_at| {
        let (single, database) = SingleNode::with_database(config(), 9);
        let mut single =
            SingleNode::start(config_with_snapshots(5, 0), single.crash(), database).unwrap();
        single.node.group.set_note(OUTVOTED, outvoted_at);
        for _ in 0..3 {
            drop(single.propose(b"x"));
            single.run_for(Duration::from_secs(1));
        }
        single.node.last_snapshot().is_some()
    });
    assert_eq!(is_compacted, [true, false]);
}

#[test]
fn an_outvoted_leader_does_not_fill_its_log_with_copies_of_a_proposal() {
    let _runtime = enter_runtime();
    let (mut single, _) = SingleNode::with_database(config(), 1);
    single.node.group.set_note(OUTVOTED, Some(LogIndex(1)));
    let before = single.node.status().commit;
    let _caller = single.propose(b"x");
    single.run_for(Duration::from_secs(1));
    let copies = single.node.status().commit.0 - before.0;
    assert!((2..20).contains(&copies), "{copies}");
}

#[test]
fn a_checkpoint_does_not_count_as_a_full_snapshot_after_a_restart() {
    let _runtime = enter_runtime();
    let (single, database) = SingleNode::with_database(config_with_snapshots(5, 0), 12);
    let last = checkpoint_of(&single);
    let mut single = SingleNode::start(config(), single.crash(), database).unwrap();
    single.settle();
    single
        .node
        .group
        .request_full_snapshot(LogIndex::ZERO, None);
    single.settle();
    let full = single.node.last_snapshot().unwrap();
    assert!(full > last && !single.node.is_checkpoint(full));
}
