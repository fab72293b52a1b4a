//! The harness runs, kills, partitions, attacks and upgrades clusters of real processes, and checks their guarantees.
//!
//! [`command`] has the subcommands. Each is a module, or a group of them:
//!
//! - [`chat`] nodes of demo-chat: `kill`
//! - [`order`] the order of the messages in such clusters, also beside released nodes
//! - [`replicas`] nodes of a small replicated application with a control connection, used by the modules below
//! - [`api`] what users of the library rely on; [`linear`] checks histories for linearizability
//! - [`membership`] (`harness cluster`) nodes that join, leave and are replaced
//! - [`failover`], [`catchup`], [`hostile`] the network between the nodes
//! - [`http`] clients, probes and proxies that reach the nodes over HTTP; also `kubernetes`
//! - [`upgrade`] rolling upgrades from the released commit; `builds` locates its programs
//! - [`crash`] one data folder at a time, on disks that lose, tear or corrupt data, fail and fill up
//! - [`damage`] flipped bits that running nodes heal, or that a repair takes from the other nodes
//! - [`database`] nodes whose state is in SQLite or RocksDB
//! - [`docs`] the commands in the documents
//!
//! All of them share [`report`], [`programs`], [`random`] and [`workers`]; the crate `processes` starts and ends
//! processes.
//!
//! Invariants:
//!
//! - every wait has a timeout, and its error shows the last lines of the node's log;
//! - no process outlives the program that started it, however that program exits;
//! - no message text is sent twice, so that a delivery identifies its message.

pub mod api;
mod builds;
pub mod catchup;
pub mod chat;
pub mod command;
pub mod crash;
pub mod damage;
pub mod database;
pub mod docs;
pub mod failover;
pub mod hostile;
pub mod http;
pub mod linear;
pub mod membership;
pub mod order;
pub mod programs;
pub mod random;
pub mod replicas;
pub mod report;
pub mod upgrade;
pub mod workers;

/// Compiles the Rust examples in the documents, and runs those that are not marked `no_run`.
#[cfg(doctest)]
mod documents {
    #[doc = include_str!("../../../README.md")]
    struct ReadmeDoctests;
    #[doc = include_str!("../../../raft-actor/README.md")]
    struct CrateReadmeDoctests;
    #[doc = include_str!("../../../raft-http/README.md")]
    struct HttpReadmeDoctests;
    #[doc = include_str!("../../../raft-sqlite/README.md")]
    struct SqliteReadmeDoctests;
    #[cfg(feature = "rocksdb")]
    #[doc = include_str!("../../../docs/guide.md")]
    struct GuideDoctests;
    #[doc = include_str!("../../../docs/patterns.md")]
    struct PatternsDoctests;
    #[doc = include_str!("../../../docs/testing.md")]
    struct TestingDoctests;
    #[doc = include_str!("../../../docs/migrating.md")]
    struct MigratingDoctests;
    #[doc = include_str!("../../../docs/upgrade.md")]
    struct UpgradeDoctests;
    #[doc = include_str!("../../../docs/http.md")]
    struct HttpDoctests;
    #[doc = include_str!("../../../docs/service.md")]
    struct ServiceDoctests;
    #[doc = include_str!("../../../docs/sqlite.md")]
    struct SqliteDoctests;
    #[doc = include_str!("../../../docs/sqlite-move.md")]
    struct SqliteMoveDoctests;
}
