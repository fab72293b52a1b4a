//! The parts of HTTP that all routes share: requests, responses, event streams, and the limits on their memory.
//!
//! Nothing here knows the node or the permissions of a client.

pub(super) mod activity;
pub(super) mod budget;
pub(super) mod events;
pub(super) mod request;
pub(super) mod response;
