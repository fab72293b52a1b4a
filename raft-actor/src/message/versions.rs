//! The versions that a cluster uses, and the switch to newer ones.

use raft_core::NodeId;

use crate::ledger::Versions;

/// Asks which versions the cluster uses, and which members prevent a switch to newer ones. Each node responds for
/// itself, with a [`VersionStatus`].
///
/// There are two versions: that of your state machine ([`supported_version`](crate::StateMachine::supported_version)),
/// and that of the library's own rules for replicated data. For both, all nodes switch at the same log entry.
#[derive(Clone, Copy, Debug, actix::Message)]
#[rtype(result = "VersionStatus")]
pub struct GetVersions;

/// The response to [`GetVersions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionStatus {
    /// The current version of the state machine, as of the last log entry that this node has applied. You can safely
    /// propose commands of this version: even a node that is behind switches to it before applying them.
    pub machine: u32,
    /// The current library version. It identifies the rules by which this library encodes and applies replicated data,
    /// and is not the version of the crate. From version 1 on, commands, responses and snapshots encode `Some(None)`
    /// differently from `None`. From version 2 on, timers fire, subscribers see refusals, and replicas refuse commands
    /// that are nested more than 1,000 levels deep. Earlier versions accept 65,536 levels. From version 3 on, commands
    /// of raft-actor-sqlite can use math functions. From version 4 on, their databases have checksums. From version 5 on, their
    /// limits do not depend on a node's speed, and a `SimpleStateMachine` is hashed as a restore gives it back.
    pub library: u32,
    /// The highest version of the state machine that this node [supports](crate::StateMachine::supported_version).
    pub supported_machine: u32,
    /// The highest [library version](Self::library) that this node supports.
    pub supported_library: u32,
    /// The other members that do not support this node's highest versions, or are not connected to this node. Once the
    /// leader's list is empty, and no voter holds the switch, the leader can switch the cluster to the versions that it supports.
    pub missing: Vec<NodeId>,
    /// The voters that hold the switch, because they have [`Config::automatic_upgrade`](crate::Config::automatic_upgrade)
    /// off, and have not received [`AllowUpgrade`].
    pub held_by: Vec<NodeId>,
    /// Whether this node lets the cluster switch to newer versions.
    pub automatic: bool,
    /// Whether this node's software is too old for the current versions. The node then applies no further commands
    /// until it is restarted with a newer release.
    pub waits_for_program: bool,
}

/// Ends this node's hold on the switch to newer versions, which it has if
/// [`Config::automatic_upgrade`](crate::Config::automatic_upgrade) is off. This lasts until the node is restarted. Send
/// it to every voter that [holds](VersionStatus::held_by) the switch.
#[derive(Clone, Copy, Debug, actix::Message)]
#[rtype(result = "()")]
pub struct AllowUpgrade;

/// The content of a log entry that switches the cluster to newer versions, for tools that read a log.
/// For commands and the requests of sessions, use [`LogEntryData`](crate::subscriptions::LogEntryData).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionSwitch {
    /// The new version of the state machine. It has no effect if a higher one is already in use.
    pub machine: u32,
    /// The new [library version](VersionStatus::library). It has no effect if a higher one is already in use.
    pub library: u32,
}

impl VersionSwitch {
    /// Decodes the data of a log entry of kind [`EntryKind::Command`](raft_core::EntryKind::Command). Returns the [log
    /// time](crate::EntryContext::log_time_ms) of the entry, in milliseconds, and the new versions, or `None` if the
    /// entry does not switch versions.
    #[must_use]
    pub fn decode(data: &[u8]) -> Option<(u64, Self)> {
        let (time_ms, Versions { library, machine }) = Versions::parse_switch(data)?;
        Some((time_ms, Self { machine, library }))
    }
}
