//! Runs the program's queries on the state machine.
//!
//! `group.rs` decides which queries share a read, `runner.rs` confirms them and starts them on the node, and `jobs.rs`
//! finishes them. `backlog.rs` makes merged queries wait for a slow client.

mod backlog;
mod group;
mod jobs;
mod runner;

pub(crate) use backlog::Backlog;
pub(crate) use group::{Call, CancelGuard};
pub(crate) use jobs::{Outcome, ReplyFn};
pub(crate) use runner::{RunQueries, Runner};
