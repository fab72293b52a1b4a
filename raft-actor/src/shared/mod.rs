//! What `group` and `delivery` share: the messages between them, and the values that these carry.
//!
//! The node and the applier can run on different threads, and neither imports the other. Start with [`message`].

pub(crate) mod direct_reads;
pub(crate) mod history_end;
pub(crate) mod integrity;
pub(crate) mod link;
pub(crate) mod log_sizes;
pub(crate) mod memory;
pub(crate) mod message;
pub(crate) mod proposal;
pub(crate) mod reads;
pub(crate) mod scan;
pub(crate) mod stop_failures;
pub(crate) mod waiting;
pub(crate) mod warnings;
