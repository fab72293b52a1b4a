//! The library versions from which the rules for commands differ. The rules of a released version never change.

/// Commands have the exact [math functions](crate::math).
pub(crate) const VERSION_3: u32 = 3;
/// A change of the schema scans only the tables that it can affect, and a failed `version_changed` stops the node.
pub(crate) const VERSION_4: u32 = 4;
/// The [limits](crate::limits) of a command do not depend on the speed of a node, and include its [memory](crate::memory).
pub(crate) const VERSION_5: u32 = 5;

/// Whether the entry or the snapshot that this thread works on has the rules of `version` or a later one.
pub(crate) fn are_at_least(version: u32) -> bool {
    raft_actor::current_library_version() >= version
}
