//! Shortening the log at an operator's request.

use super::*;
use crate::{ShortenLog, ShortenLogError};

/// MessagePack for `()`, which both state machines accept.
const COMMAND: &[u8] = &[0xc0];

type Answer = Receiver<Result<(), ShortenLogError>>;

impl SingleNode {
    fn ask_to_shorten(&mut self, request: ShortenLog) -> Answer {
        let fallback = || Err(SnapshotError::NodeEnded.into());
        let event = |reply| Event::ShortenLog(request, reply);
        self.node.request(self.now, fallback, event)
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
        single.node.group.note_difference(indexes[4]);
        assert_eq!(
            single.wait_for(answer),
            Err(ShortenLogError::ReplicasDiffer)
        );

        single.take_snapshot();
        assert_eq!(single.log_start(), LogIndex::ZERO);
    }
}
