//! One report of the whole cluster, from any node.
//!
//! When the application asks, the node requests a summary from each peer (`exchange`) and measures its own
//! disk and subscribers. It then combines the answers (`merge`), decides the `condition` of each member, and adds its
//! [history](crate::group::view::history).
//!
//! Invariants:
//! - Nothing is sent or measured for a report unless the application asks, and nothing is done for a commit.
//! - A report waits at most 400 ms for anything, and needs no leader. A value that is not current has an age.
//! - No decision of the node depends on a report.

mod condition;
pub(crate) mod exchange;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod merge;
mod own_view;
#[cfg(test)]
mod tests;

pub(crate) use self::merge::with_host;
