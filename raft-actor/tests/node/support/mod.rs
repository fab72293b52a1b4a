//! Helpers for tests of whole nodes in one process. The nodes have real actors and sockets, and disks in memory.
//!
//! Tests must pass on a busy machine. So they wait for conditions, and set no upper limit on time other than [`LIMIT`].
//! Clusters of several nodes are [`patient`], and [`Cluster::start_stable`] also chooses their leader. Tests that are
//! about time use the simulated cluster in `src/simulation/tests`.

// Each test program uses only some of these helpers.
#![allow(clippy::unwrap_used, dead_code, unused_imports)]

mod adder;
mod certificates;
mod cluster;
pub(crate) mod database;
mod hosts;
mod lines;
mod node;
pub(crate) mod process;
mod proxy;
mod subscribers;
pub(crate) mod sums;

use std::time::Duration;

use raft_actor::testing::TestCluster;
use raft_actor::{Config, NodeId, SnapshotPolicy};

pub(crate) use adder::{Adder, Command, Gate, add_command};
pub(crate) use certificates::TestCa;
pub(crate) use cluster::Cluster;
pub(crate) use hosts::{Host, three_nodes};
pub(crate) use lines::CapturedLogs;
pub(crate) use node::{Node, Requests};
pub(crate) use proxy::Proxy;
pub(crate) use subscribers::{Collector, CompactionEvent, StalledSubscriber};
pub(crate) use test_support::asynchronous::{in_time, wait_for, wait_until};
pub(crate) use test_support::{TIMEOUT as LIMIT, copy_folder, free_address, remove_folder_in_use};

/// An election timeout that is short enough to expire during a test, but longer than the delays on a busy machine.
/// Nodes do not count a pause of the whole process towards it. A longer timeout costs CPU time, because an idle node
/// needs several percent of a core in a debug build.
pub(crate) const STEADY: Duration = Duration::from_secs(2);
/// An election timeout that expires in no test.
pub(crate) const NEVER: Duration = Duration::from_hours(1);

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

/// Sets the default timeouts, for tests that tolerate an election at any time. With shorter ones, a busy machine needs
/// many attempts to elect a leader.
pub(crate) fn quick_elections(config: Config) -> Config {
    config.election_timeout(Duration::from_millis(500), Duration::from_secs(1))
}

/// Sets timeouts with which a busy machine neither causes an election nor fails a request.
pub(crate) fn patient(config: Config) -> Config {
    election_timeout(STEADY)(config).propose_timeout(LIMIT)
}

/// Makes a node [`patient`], except that a single node keeps the default election timeouts, because it waits for two of
/// them at each restart. A test that holds the disk of a single node, or counts its terms, calls `patient` itself.
fn patient_unless_alone(config: Config, size: usize) -> Config {
    if size == 1 {
        config.propose_timeout(LIMIT)
    } else {
        patient(config)
    }
}

/// Prepares a cluster that starts [`patient`] nodes.
pub(crate) fn test_cluster(size: u64) -> TestCluster {
    TestCluster::new(size).unwrap().configure(patient)
}

/// For tests that start the nodes of a [`TestCluster`] themselves.
pub(crate) trait PatientConfig {
    /// Returns the configuration of a node, with the timeouts of [`patient_unless_alone`].
    fn patient_config(&self, id: NodeId) -> Config;
}

impl PatientConfig for TestCluster {
    fn patient_config(&self, id: NodeId) -> Config {
        patient_unless_alone(self.config(id), self.configs().len())
    }
}
