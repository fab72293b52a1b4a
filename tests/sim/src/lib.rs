//! A deterministic simulation of `raft-core`: whole clusters on one thread, in virtual time. Disks lose unsynced
//! writes, the network drops, duplicates and delays messages and cuts links, clocks drift, processes pause and die
//! between two effects, operators make risky changes, and clients retry. One seed determines everything, so a failure
//! can be replayed step by step.
//!
//! After every step of every node, all invariants are checked over the whole history ([`Violation`] names the
//! violated one). The table of [`Event`]s shows that the situations under test did occur.
//!
//! Read the modules in this order: `params` (the parameters of a seed), `time` (the schedule), `simulation` (the main loop),
//! `node`, `disk`, `network`, `machine` (the simulated components), `process`, `faults`, `operator`, `client`,
//! `snapshots` (their behaviour), `step`, `effects` (one step of a core), `shadow`, `observe`, `inspect`, `claims`,
//! `history` (the checks), `final_phase` (the final checks), `seed_runner` (a range of seeds). `byzantine` is
//! separate: it tests one node against arbitrary messages from a fuzzer.
#![allow(clippy::unwrap_used)]

mod byzantine;
mod claims;
mod client;
mod digest;
mod disk;
mod effects;
mod events;
mod faults;
mod final_phase;
mod hasher;
mod history;
mod inspect;
mod log;
mod machine;
mod network;
mod node;
mod observe;
mod operator;
mod params;
mod process;
mod run;
mod seed_runner;
mod sets;
mod shadow;
mod simulation;
mod snapshots;
mod step;
mod text;
mod time;
mod violation;

pub use byzantine::run_fuzz_input;
pub use events::{Counts, Event};
pub use log::{Log, drop_outdated_messages};
pub use run::{Outcome, run_seed, run_traced};
pub use seed_runner::{Report, SeedRunner};
pub use text::format_message;
pub use violation::Violation;
