//! Helpers that only the tests of this crate need, and the fixture of the crate `test-cluster`.

// Each test program uses only some of these helpers.
#![allow(clippy::unwrap_used, dead_code, unused_imports)]

mod certificates;
pub(crate) mod database;
mod lines;
pub(crate) mod process;
mod subscribers;
pub(crate) mod sums;

use raft_actor::SnapshotPolicy;

pub(crate) use certificates::TestCa;
pub(crate) use lines::{CapturedLogs, reports_delay};
pub(crate) use subscribers::{Collector, CompactionEvent, StalledSubscriber};
pub(crate) use test_cluster::*;
pub(crate) use test_support::asynchronous::{in_time, wait_for, wait_until};
pub(crate) use test_support::{
    ELECTION_TIMEOUT as STEADY, TIMEOUT as LIMIT, copy_folder, free_address, remove_folder_in_use,
};

/// Takes snapshots only on request, and keeps no log entries behind them.
pub(crate) const MANUAL_SNAPSHOTS: SnapshotPolicy = SnapshotPolicy {
    every_entries: 0,
    every_bytes: 0,
    margin_entries: 0,
};
