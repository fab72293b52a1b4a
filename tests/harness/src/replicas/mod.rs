//! A small replicated application, and the clusters and clients that use it to test the library.
//!
//! Read in this order:
//!
//! - [`machine`] the state machine: registers, a counter, and bulk data of any size;
//! - `database` a state machine for the same commands, in SQLite or RocksDB;
//! - [`protocol`] the requests and responses on a replica's control connection;
//! - [`program`] one node in its own process (`harness replica`); [`sink`] its subscribers, which record their events;
//! - [`client`] connections to replicas, and sessions, in the harness's process;
//! - [`slot`] the addresses, folder and process of one replica, and [`cluster`] a cluster of replicas;
//! - `comparisons` what the logs and folders show about comparisons of the replicas;
//! - [`faults`] kills, pauses or partitions a leader;
//! - [`load`] clients that propose in the background, and [`marks`] clients whose proposals are counted at the end;
//! - [`memory`] the memory usage of a process.
//!
//! Invariants: every wait has a timeout; no process outlives its parent; a client never guesses an outcome.

pub mod client;
pub mod cluster;
pub(crate) mod comparisons;
#[cfg(feature = "rocksdb")]
mod database;
pub mod faults;
pub mod load;
pub mod machine;
pub mod marks;
pub mod memory;
pub mod program;
pub mod protocol;
pub mod sink;
pub mod slot;
