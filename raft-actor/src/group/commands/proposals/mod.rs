//! Accepts [proposals](crate::shared::proposal), gives them ids, and routes them to the leader.
//!
//! Invariant: commands are applied in the order in which this node has accepted them; see `router/order.rs`.

pub(crate) mod own_session;
pub(crate) mod pacing;
pub(crate) mod queue;
pub(crate) mod router;
mod variants;
