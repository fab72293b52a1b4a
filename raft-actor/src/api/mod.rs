//! What programs use: the actor, and the handle.

pub(crate) mod actor;
pub(crate) mod handle;
pub(crate) mod logged;
pub(crate) mod metrics;
pub(crate) mod unconfirmed;
