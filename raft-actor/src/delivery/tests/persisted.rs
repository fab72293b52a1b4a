//! The start of a state machine that stores its state itself.

use super::folder::{
    Counter, command_at, folder_of, log_of, open, open_with_damaged_snapshot, replica_after,
};
use super::*;
use crate::Config;

/// Starts a counter that has applied `applied`, and returns its count.
fn count_after_start(applied: &[Entry], opened: &raft_storage::OpenedStore) -> Option<u8> {
    let counter = Counter {
        count: applied.len() as u8,
        persisted: Some(replica_after(applied).ledger.encode().into()),
        ..Counter::default()
    };
    let replica = recover_replica(Some(Box::new(counter)), opened, &Config::without_id()).ok()?;
    Some(replica.read_state().machine::<Counter>()?.count)
}

#[test]
fn a_state_from_another_term_is_refused() {
    let [own, other] = [2, 1].map(|term| log_of(term, [0; 3].map(command_at)));
    let folder = folder_of(&own, 0, 0);
    let opened = open(&folder);
    assert_eq!(count_after_start(&own[..2], &opened), Some(2));
    assert_eq!(count_after_start(&other[..2], &opened), None);
}

#[test]
fn the_log_does_not_replace_a_damaged_snapshot_if_it_would_repeat_commands() {
    let log = log_of(1, [0; 3].map(command_at));
    let folder = folder_of(&log, 3, 0);
    assert_eq!(count_after_start(&log[..1], &open(&folder)), Some(3));
    assert_eq!(
        count_after_start(&log[..1], &open_with_damaged_snapshot(&folder)),
        None
    );
}
