//! Starts, stops, monitors and partitions the processes of tests and benchmarks.
//!
//! - [`Cluster`], [`Node`]: the fixture for nodes that are real processes
//! - [`raftctl`], [`run_raftctl`]: the program that administers them
//! - [`command`], [`Process`]: a program that is killed when its parent exits for any reason
//! - [`run`]: a program that is expected to exit on its own
//! - [`Capture`]: a program's output, in a file or in memory
//! - [`Proxy`]: the connections from one process to another, which can be blocked
//! - [`Hosts`]: network namespaces, each of which can be cut off from the others
//! - [`require_linux`]: the error of a tool that does not run on other systems
//! - [`CommandGenerator`]: the commands that benchmarks propose
//! - [`Measurements`]: the measurements that decide whether a run passes
//! - [`Random`]: random numbers that follow from a seed
//!
//! Every wait in this crate has a timeout.

mod capture;
mod cluster;
mod commands;
mod figures;
mod hosts;
mod node;
mod platform;
mod process;
mod proxy;
mod raftctl;
mod random;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use capture::{Capture, tail};
pub use cluster::Cluster;
pub use commands::CommandGenerator;
pub use figures::{Measurements, Outcome, measurements_folder, write_measurements};
pub use hosts::{DropDirection, Hosts};
pub use node::{Node, patient_flags};
pub use platform::require_linux;
pub use process::{CleanupProcess, Process, ProcessOutput, command, process_exists, run};
pub use proxy::Proxy;
pub use raftctl::{raftctl, raftctl_path, run_raftctl};
pub use random::Random;
pub use rustix::process::Signal;

/// Locks a mutex, even if a thread that held it has panicked.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
