//! The parts of HTTP that all routes share: requests, responses, event streams, and the limits on their memory.
//!
//! Nothing here knows the node or the permissions of a client.

mod activity;
mod budget;
pub(super) mod events;
mod request;
mod response;

pub(super) use activity::*;
pub(super) use budget::*;
pub(super) use request::*;
pub(super) use response::*;
