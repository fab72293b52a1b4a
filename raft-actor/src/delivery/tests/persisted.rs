//! The start of a state machine that stores its state itself.

use super::folder::{
    Counter, command_at, folder_of, log_of, open, open_with_damaged_snapshot, replica_after,
};
use super::*;
use crate::{Config, StartError};

/// Starts a counter that has applied `applied`, and returns its count.
fn count_after_start(
    applied: &[Entry],
    opened: &raft_storage::OpenedStore,
) -> Result<u8, StartError> {
    let counter = Counter {
        count: applied.len() as u8,
        persisted: Some(replica_after(applied).ledger.encode().into()),
        ..Counter::default()
    };
    let replica = recover_replica(
        Replica::new(Some(Box::new(counter))),
        opened,
        &Config::without_id(),
    )?;
    Ok(replica.read_state().machine::<Counter>().unwrap().count)
}

#[test]
fn a_state_from_another_term_is_refused() {
    let [own, other] = [2, 1].map(|term| log_of(term, [0; 3].map(command_at)));
    let folder = folder_of(&own, 0, 0);
    let opened = open(&folder);
    assert_eq!(count_after_start(&own[..2], &opened).unwrap(), 2);
    let error = count_after_start(&other[..2], &opened).unwrap_err();
    assert!(error.to_string().contains("it includes entry"), "{error}");
}

#[test]
fn the_log_does_not_replace_a_damaged_snapshot_if_it_would_repeat_commands() {
    let log = log_of(1, [0; 3].map(command_at));
    let folder = folder_of(&log, 3, 0);
    assert_eq!(count_after_start(&log[..1], &open(&folder)).unwrap(), 3);
    let error = count_after_start(&log[..1], &open_with_damaged_snapshot(&folder)).unwrap_err();
    assert!(matches!(error, StartError::Restore { .. }), "{error}");
}
