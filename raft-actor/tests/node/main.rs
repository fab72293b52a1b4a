//! Whole nodes in one process: real actors and sockets, and mostly disks in memory.
//!
//! These tests are one program, so that everything is compiled and linked once. Tests that use process-wide state, such
//! as the metrics recorder, are separate programs next to this folder.

#![allow(clippy::unwrap_used)]

mod actors;
mod adding_a_machine;
mod async_code;
mod background_rate;
mod backlog;
mod bounds;
mod changes;
mod check;
mod command_limits;
mod compare;
mod damage;
mod database;
mod delivery;
mod disks;
mod elections;
mod entry_context;
mod errors;
#[cfg(all(feature = "rocksdb", target_os = "linux", target_env = "gnu"))]
mod exit;
mod first;
mod formats;
mod forming;
mod groups;
mod handle;
mod handovers;
mod identity;
mod ignored_responses;
mod keep_log;
mod labels;
mod leader_task;
mod leaving;
mod local_errors;
mod log_crate;
mod log_lines;
mod machine;
mod membership;
mod minority;
mod nesting;
mod new_release;
mod no_progress;
mod observe;
mod old_copies;
mod old_nodes;
mod order;
mod other_programs;
mod outcomes_file;
mod outvoted;
mod port_checks;
mod refusals;
mod replacing;
mod restarts;
mod restore;
mod restore_tasks;
mod retention;
#[cfg(feature = "rocksdb")]
mod rocks;
mod secret;
mod serving;
mod session_limit;
mod sessions;
mod simple_machine;
mod slow_start;
mod snapshot_checks;
mod snapshot_isolation;
mod start;
mod start_thread;
mod stores;
mod support;
mod test_cluster;
mod threads;
mod time_of_day;
mod timers;
mod tls;
mod tolerance;
mod typed;
mod updates;
mod variants;
mod versions;
mod wait_for;
