//! The messages that nodes exchange apart from the protocol.

pub(crate) mod inquiry;
pub(crate) mod intent;
pub(crate) mod replica_status;
pub(crate) mod summary;
