//! Concurrent calls of `Client::query`, which the client merges into one request.
//!
//! - [`faults`] the history of a [`load`] is linearizable under kills and partitions
//! - [`compatibility`] each call gets its own answer through nginx, and from a released server
//!
//! Invariant: a check passes only if a [`relay`] has seen merged queries.

pub(crate) mod compatibility;
pub(super) mod faults;
mod load;
mod relay;
