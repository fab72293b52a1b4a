//! What raftctl, the HTTP server and a service's flags need to read a log, to extract a state, and to run SQL.

#[cfg(feature = "cli")]
pub(crate) mod extraction;
#[cfg(feature = "cli")]
pub(crate) mod interrupt;
pub(crate) mod log_times;
pub(crate) mod logged;
pub(crate) mod printable;
pub mod sql;
#[cfg(feature = "cli")]
pub mod times;
