//! Helpers for tests of whole nodes in one process. The nodes have real actors and sockets, and disks in memory.
//!
//! Tests must pass on a busy machine. So they wait for conditions, and set no upper limit on time other than [`LIMIT`].
//! A test that needs its leader to stay uses [`Cluster::start_stable`].

// Each test program uses only some of these helpers.
#![allow(clippy::unwrap_used, dead_code, unused_imports)]

mod adder;
mod certificates;
mod cluster;
pub(crate) mod database;
mod hosts;
mod lines;
mod node;
mod proxy;
mod subscribers;
pub(crate) mod sums;

use std::time::Duration;

use raft_actor::{Config, SnapshotPolicy};

pub(crate) use adder::{Adder, Command, Gate, add_command};
pub(crate) use certificates::TestCa;
pub(crate) use cluster::Cluster;
pub(crate) use hosts::{Host, three_nodes};
pub(crate) use lines::CapturedLogs;
pub(crate) use node::{Node, Requests};
pub(crate) use proxy::Proxy;
pub(crate) use subscribers::{Collector, CompactionEvent, StalledSubscriber};
pub(crate) use test_support::asynchronous::{in_time, wait_for, wait_until};
pub(crate) use test_support::{TIMEOUT as LIMIT, copy_folder, free_address};

/// An election timeout that is short enough to expire during a test, but longer than the delays on a busy machine.
pub(crate) const STEADY: Duration = Duration::from_millis(1500);
/// An election timeout that expires in no test.
pub(crate) const NEVER: Duration = Duration::from_secs(3600);

/// Takes snapshots only on request, and keeps no log entries behind them.
pub(crate) const MANUAL_SNAPSHOTS: SnapshotPolicy = SnapshotPolicy {
    every_entries: 0,
    every_bytes: 0,
    margin_entries: 0,
};

/// Returns a change of the configuration that sets the minimum election timeout, and a maximum in proportion.
pub(crate) fn election_timeout(min: Duration) -> impl Fn(Config) -> Config {
    move |config| config.election_timeout(min, min * 4 / 3)
}

/// Sets short timeouts, for tests that tolerate an election at any time.
pub(crate) fn quick_elections(config: Config) -> Config {
    let config = config.heartbeat_interval(Duration::from_millis(30));
    config.election_timeout(Duration::from_millis(200), Duration::from_millis(400))
}
