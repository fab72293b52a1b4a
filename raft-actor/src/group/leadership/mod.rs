//! Keeps the leadership on a node that [serves](crate::group::view::serving). [`successor`] lists the reasons for a transfer.

pub(crate) mod clock_warning;
pub(crate) mod handover;
pub(crate) mod slow_disk;
pub(crate) mod successor;
#[cfg(test)]
mod tests;
pub(crate) mod wrong_clock;
