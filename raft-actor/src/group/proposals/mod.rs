//! Accepts proposals, gives them ids, and routes them to the leader.

pub(crate) mod own_session;
pub(crate) mod pacing;
pub(crate) mod queue;
pub(crate) mod router;
