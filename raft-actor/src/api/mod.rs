//! The two interfaces for applications: the actor `RaftActor` and the handle `Raft`.

pub(crate) mod actor;
pub(crate) mod backup;
pub(crate) mod blocking;
mod direct_read;
pub(crate) mod dry_run;
pub(crate) mod handle;
pub(crate) mod metrics;
mod proposals;
mod shorten_log;
pub(crate) mod start;
mod stop;
pub(crate) mod subscriptions;
pub(crate) mod unconfirmed;
pub(crate) mod upgrade;
mod watchers;
