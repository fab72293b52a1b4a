//! Nodes of demo-chat, driven over their standard input and output.
//!
//! - [`output`] parses a node's output as it arrives
//! - [`node`] one process: a single run of a node, from start to exit
//! - [`cluster`] several nodes, each with its own port and folder
//! - [`load`] sends messages from many nodes at once; [`under_load`] keeps a cluster loaded while it is disrupted
//! - [`audit`] compares the messages sent and their outcomes with what was delivered
//! - [`order`], [`kill`], [`demo`] the subcommands

pub mod audit;
pub mod cluster;
pub(crate) mod demo;
pub(crate) mod kill;
pub mod load;
pub mod node;
pub(crate) mod order;
pub mod output;
pub(crate) mod under_load;
