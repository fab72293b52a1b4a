//! The two interfaces for applications: the actor `RaftActor` and the handle `Raft`.

pub(crate) mod actor;
pub(crate) mod backup;
pub(crate) mod blocking;
mod compare;
mod direct_read;
pub(crate) mod dry_run;
#[cfg(feature = "cli")]
pub(crate) mod extraction;
pub(crate) mod handle;
#[cfg(feature = "cli")]
pub(crate) mod interrupt;
pub(crate) mod labels;
pub(crate) mod log_times;
pub(crate) mod logged;
pub(crate) mod membership;
pub(crate) mod metrics;
pub(crate) mod printable;
mod proposals;
pub(crate) mod report;
pub mod sql;
pub(crate) mod start;
pub(crate) mod subscriptions;
#[cfg(feature = "cli")]
pub mod times;
pub(crate) mod unconfirmed;
pub(crate) mod upgrade;
mod watchers;
