//! Tests that run demo-chat nodes and control them through their standard input and output.
//!
//! - [`output`] parses a node's output as it arrives
//! - [`node`] one process: a single run of a node, from start to exit
//! - [`cluster`] several nodes, each with its own port and folder
//! - [`under_load`] sends messages from all nodes while the cluster is disrupted
//! - [`audit`] compares the messages sent and their outcomes with what was delivered
//! - [`kill`] the subcommand

pub(crate) mod audit;
pub mod cluster;
pub(crate) mod kill;
pub mod node;
pub mod output;
pub(crate) mod under_load;
