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
mod ports;
mod proxy;
mod subscribers;
pub(crate) mod sums;

use std::fs;
use std::path::Path;
use std::time::Duration;

use raft_actor::{Config, SnapshotPolicy};

pub(crate) use adder::{Adder, Command, Gate, add_command};
pub(crate) use certificates::TestCa;
pub(crate) use cluster::Cluster;
pub(crate) use hosts::{Host, three_nodes};
pub(crate) use lines::CapturedLogs;
pub(crate) use node::{Node, Requests};
pub(crate) use ports::free_address;
pub(crate) use proxy::Proxy;
pub(crate) use subscribers::{Collector, CompactionEvent, StalledSubscriber};

/// How long a test waits for something that must happen.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);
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

/// Calls `check` until it returns a value. Panics after [`LIMIT`].
pub(crate) async fn wait_for<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            if let Some(found) = check().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let found = tokio::time::timeout(LIMIT, poll).await;
    found.unwrap_or_else(|_| panic!("waited too long for {what}"))
}

/// Calls `check` until it returns true. Panics after [`LIMIT`].
pub(crate) async fn wait_until(what: &str, mut check: impl AsyncFnMut() -> bool) {
    wait_for(what, async || check().await.then_some(())).await;
}

/// Awaits `work`. Panics after [`LIMIT`].
pub(crate) async fn in_time<T>(work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(LIMIT, work).await;
    done.expect("waited too long")
}

/// Copies a folder with its permissions and contents.
pub(crate) fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    fs::set_permissions(to, fs::metadata(from).unwrap().permissions()).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_folder(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}
