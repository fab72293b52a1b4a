//! What `group` and `delivery` share: the messages between them, and the values that these carry.

pub(crate) mod backlog;
pub(crate) mod link;
pub(crate) mod log_sizes;
pub(crate) mod message;
pub(crate) mod proposal;
pub(crate) mod waiting;
