//! A simulation of whole nodes. It runs all the decision logic of `raft-actor` in virtual time, driven by one seed.
//!
//! `tests/sim` simulates the protocol. This crate tests the code around the protocol: how proposals reach the leader
//! and are retried, how callers are answered, when reads are confirmed, and how a node starts, fails and stops.
//!
//! Read the modules in this order: `simulation` and `hosts` (a run and its nodes); `faults`, `members`, `list_start`,
//! `recovery`, `trials`, `busy` and `handovers` (what happens); `callers`, `sessions`, `subscribers`, `history`,
//! `order`, `timers` and `log_time` (what is checked); `machine`, `database` and `on_disk` (the state machines);
//! `comparisons` (replicas that differ);
//! `connections`, `links` and `queue` (the network and the time); `events` (what must occur).

mod busy;
mod callers;
mod comparisons;
mod connections;
mod database;
mod events;
mod faults;
mod handovers;
mod history;
mod hosts;
mod links;
mod list_start;
mod log_time;
mod machine;
mod members;
mod on_disk;
mod order;
mod queue;
mod recovery;
mod sessions;
mod simulation;
mod subscribers;
mod time_of_day;
mod timers;
mod trials;

pub use events::{Counts, Event};
pub use raft_actor::simulation::Bug;
pub use simulation::{Options, Outcome, run_seed};

#[cfg(test)]
mod tests;
