//! How proposals reach the log, how reads are confirmed, and the entries that a leader appends by itself.

pub(crate) mod entries;
pub(crate) mod proposals;
pub(crate) mod reads;
pub(crate) mod timer;
pub(crate) mod upgrade;
