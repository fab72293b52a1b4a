//! What the tests of all crates share. The fixtures build on it: the crate `processes` for real processes, and
//! `test-cluster` for nodes in the test's own process.
//!
//! - [`TIMEOUT`], [`ELECTION_TIMEOUT`]: limits on time that suit a busy machine
//! - [`wait_for`], [`wait_until`]: wait for a condition; [`asynchronous`] does the same in a task
//! - [`free_ports`], [`free_address`]: ports that are not in use
//! - [`copy_folder`], [`remove_folder_in_use`]: copy or delete a data folder
//! - [`write_private`]: write a file with a secret
//! - [`programs_dir`]: where the built programs are
//! - [`http`]: a blocking HTTP client

pub mod asynchronous;
mod folders;
pub mod http;
mod patience;
mod ports;
pub mod process;
mod programs;
mod wait;

pub use folders::{copy_folder, copy_folder_linking_tables, remove_folder_in_use, write_private};
pub use patience::{ELECTION_TIMEOUT, TIMEOUT, max_election_timeout};
pub use ports::{free_address, free_ports, is_free};
pub use programs::programs_dir;
pub use wait::{wait_for, wait_until};
