//! The fixture for whole nodes that run in the process of a test. The crate `processes` has the one for real processes.
//!
//! - [`Cluster`]: the addresses, disks and configurations of several nodes, and those nodes
//! - [`Host`]: the same for a node that creates or joins a cluster
//! - [`Requests`]: short forms of the messages to a node
//! - [`Adder`]: a state machine that can fail or block on request
//! - [`Proxy`]: slows down, pauses or breaks the connections to a node
//!
//! Tests must pass on a busy machine. So they wait for conditions, and set no upper limit on time other than
//! [`test_support::TIMEOUT`]. Clusters of several nodes are [`patient`], and [`Cluster::start_stable`] also chooses their
//! leader. Tests that are about time use the simulated cluster in `raft-actor/src/simulation/tests`.

#![allow(
    clippy::unwrap_used,
    reason = "a test may fail by panicking, its helpers too"
)]

mod actors;
mod adder;
mod cluster;
mod handles;
mod hosts;
mod node;
mod patience;
mod proxy;
#[cfg(feature = "http")]
mod servers;

pub use adder::{Adder, AdderState, Command, Gate, add_command};
pub use cluster::Cluster;
pub use hosts::{Host, three_nodes};
pub use node::{Node, Requests};
pub use patience::{
    NEVER, election_timeout, patient, patient_unless_alone, quick_elections, quick_stops,
};
pub use proxy::Proxy;
