//! The report of a whole cluster, and its parts.

use std::time::{Duration, SystemTime};

use actix::Message;
use raft_core::{LogIndex, NodeId, Term};

use crate::errors::NodeEnded;
use crate::members::{MemberRole, VersionStatus};
use crate::monitoring::{
    FailureTolerance, Health, HealthWarning, MemberCondition, MemberWarning, NodeStatus,
    UnhealthyReason,
};

/// Asks for a [`ClusterReport`]; see [`Raft::report`](crate::Raft::report).
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<ClusterReport, NodeEnded>")]
pub struct GetReport {
    pub(crate) asks_peers: bool,
}

impl GetReport {
    /// Requests a report for which the node asks its peers.
    #[must_use]
    pub fn cluster() -> Self {
        Self { asks_peers: true }
    }

    /// Requests a report for which the node sends nothing; see [`Raft::local_report`](crate::Raft::local_report).
    #[must_use]
    pub fn local() -> Self {
        Self { asks_peers: false }
    }
}

/// Sets the URL that reports show for this node; see [`Raft::advertise_url`](crate::Raft::advertise_url).
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct AdvertiseUrl(pub String);

/// The state of a node and its cluster. [`Raft::report`](crate::Raft::report) returns it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterReport {
    /// When the report was made, on this node's clock.
    pub time: SystemTime,
    /// What this node knows by itself, such as the cluster id, the leader, the term and its own indexes.
    pub status: NodeStatus,
    /// The [name of the cluster](crate::Config::cluster_name) in this node's settings, if it has one.
    pub cluster_name: Option<String>,
    /// Whether this node can serve requests, its warnings, and why there is no leader.
    pub health: Health,
    /// The versions that the cluster uses, and the members that prevent a switch to newer ones.
    pub versions: VersionStatus,
    /// This node's warnings, disk usage and subscribers. It is `None` if they have not been measured yet and the node
    /// has no warning.
    pub resources: Option<NodeResources>,
    /// The highest index that a member knows to be committed.
    pub commit: LogIndex,
    /// How many voters can fail, according to [`members`](Self::members). It is also known without a leader.
    pub tolerance: FailureTolerance,
    /// How many of the [voters](FailureTolerance::voters) are healthy.
    pub healthy_voters: usize,
    /// How many of the [voters](FailureTolerance::voters) form a majority.
    pub needed_voters: usize,
    /// The members, including this node, in the order of their ids.
    pub members: Vec<MemberReport>,
    /// The last [comparison](crate::Raft::compare) of the replicas that this node knows of.
    pub comparison: Option<crate::comparison::Comparison>,
    /// The time since that comparison.
    pub comparison_age: Option<Duration>,
    /// The newest 32 events of each kind, in the order of their sequence numbers. It is kept in memory only.
    pub history: Vec<HistoryEvent>,
}

/// One member in a [`ClusterReport`]. Its health, lag and round trip are the leader's view if that is known, and
/// otherwise the view of the node that has made the report.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemberReport {
    /// The id of the member.
    pub id: NodeId,
    /// The address at which this node reaches the member.
    pub address: String,
    /// The member's [labels](crate::Raft::set_label), as last received.
    pub labels: std::collections::BTreeMap<String, String>,
    /// Whether the member votes, and whether it is joining or leaving.
    pub role: MemberRole,
    /// The [leadership priority](crate::members::ChangeMembership::priority) of the member.
    pub priority: u32,
    /// How the member is and what to do, in words. It follows from the other fields, and from what the member reports.
    pub condition: MemberCondition,
    /// The member's warnings, the most urgent one first. They are `None` if they are unknown: the member has not answered
    /// in the last two seconds.
    pub warnings: Option<Vec<MemberWarning>>,
    /// Why the member is not healthy, or `None` if it is.
    pub unhealthy: Option<UnhealthyReason>,
    /// Whether the member's log, snapshot or database has damage that is not repaired. A damaged member can still be
    /// healthy.
    pub is_damaged: bool,
    /// Whether that damage is in the member's database, so that an operator cannot trust its state.
    pub has_damaged_database: bool,
    /// Whether the member's program is too old for the versions that the cluster uses, so that it does not serve.
    pub is_too_old: bool,
    /// The variants of this node's command that the member's program lacked when it last connected.
    pub missing_variants: Vec<String>,
    /// Whether the member has a database and the leader's program, but waits at a command that this program no longer
    /// has. [`Raft::trust`](crate::Raft::trust) rebuilds such a member.
    pub waits_at_removed_variant: bool,
    /// Whether the member is [outvoted](crate::monitoring::HealthWarning::Outvoted), so that it does not serve.
    pub is_outvoted: bool,
    /// Whether a comparison has found that a majority of the voters has another state than the member.
    pub is_in_minority: bool,
    /// Whether the member refuses requests, because most of its listed nodes belong to
    /// [another cluster](crate::monitoring::HealthWarning::OtherCluster).
    pub is_outnumbered: bool,
    /// How long the member has been unreachable. A connection that has brought it no progress does not end that time. The
    /// time before the start of the observing node does not count.
    pub unreachable_for: Option<Duration>,
    /// The number of entries that the member has not acknowledged or, if it applies them too slowly, not applied.
    pub lag: Option<u64>,
    /// The smoothed time that the member takes to answer a ping.
    pub round_trip: Option<Duration>,
    /// The highest [library version](VersionStatus::library) that the member supports, once it has connected.
    pub library_version: Option<u32>,
    /// The highest version of the state machine that the member supports, once it has connected.
    pub machine_version: Option<u32>,
    /// The member's last answer. It is `None` if the member has not answered yet.
    pub details: Option<MemberDetails>,
}

/// What a member has reported about itself.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemberDetails {
    /// The time since the answer arrived.
    pub age: Duration,
    /// The URL that the member [advertises](crate::Raft::advertise_url). It begins with `http://` or `https://`.
    pub url: Option<String>,
    /// The index of the last entry that the member has applied.
    pub applied: LogIndex,
    /// The mean time until a write was synced, between the last two reports with writes between them.
    pub disk_sync: Option<Duration>,
    /// The received and the total bytes of a snapshot that the member is receiving.
    pub snapshot_progress: Option<(u64, u64)>,
    /// Set if the member cannot take or receive a snapshot until this much more disk space is free.
    pub missing_disk_bytes: Option<u64>,
    /// A short fingerprint of each [cluster secret](crate::Config::cluster_secret_file) that the member has loaded. It
    /// presents the first one, and accepts all.
    pub secret_fingerprints: Vec<String>,
    /// The latency of the proposals that the member has received since its start: for each limit, how many were
    /// committed within it. The limits are the same on all nodes, and the last one is [`Duration::MAX`].
    pub latency: Vec<(Duration, u64)>,
}

/// The warnings, the disk usage and the subscribers of a node. They are measured at most about once a second.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeResources {
    /// The time since the measurement. It exceeds a second while a command or the disk hangs.
    pub age: Duration,
    /// Problems that need an operator's attention, the most urgent one first. They are current, whatever the `age`.
    pub warnings: Vec<HealthWarning>,
    /// The disk space that the data folder uses apart from the snapshot and the database, or `None` without a data folder.
    pub log_bytes: Option<u64>,
    /// The size of the state machine's database, if it has one. For SQLite, this leaves out the WAL.
    pub database_bytes: Option<u64>,
    /// The size of the latest snapshot, if there is one.
    pub snapshot_bytes: Option<u64>,
    /// Whether that snapshot is a checkpoint, which lacks the state because the database has it.
    pub is_checkpoint: bool,
    /// How far the log reaches back, in [log time](crate::EntryContext::log_time_ms).
    pub log_age: Option<Duration>,
    /// The space that is left on the disk of the data folder.
    pub free_bytes: Option<u64>,
    /// The time since the [background check](crate::Config::check_bytes_per_second) last finished reading the snapshot
    /// and the log, or `None` if it has not done so since the start.
    pub checked_ago: Option<Duration>,
    /// The number of subscribers, including those that are not listed.
    pub subscriber_count: usize,
    /// At most 32 subscribers: first those with a cursor, then those with the largest lag.
    pub subscribers: Vec<SubscriberReport>,
}

/// One subscriber in [`NodeResources`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SubscriberReport {
    /// The name of its [cursor](crate::Position::Cursor), if it has one.
    pub name: Option<String>,
    /// The index of the last entry that it has handled.
    pub position: LogIndex,
    /// The number of applied entries that it has not handled.
    pub lag: u64,
}

/// Something that has happened in the cluster; see [`ClusterReport::history`](crate::ClusterReport::history).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HistoryEvent {
    /// Counts the events in the order in which this node has learned of them, from 1 at its start.
    pub sequence: u64,
    /// When the event happened, on this node's clock.
    pub time: SystemTime,
    /// What has happened.
    pub kind: HistoryKind,
    /// The node that the event is about, such as the new leader.
    pub node: NodeId,
    /// The term in which the event happened.
    pub term: Term,
    /// Why it happened, or what has changed. The text is for people, and can change.
    pub cause: String,
    /// The time before the event without a leader, without a connection, or spent on the snapshot.
    pub duration: Option<Duration>,
}

/// The kind of a [`HistoryEvent`].
// Nodes send these numbers to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HistoryKind {
    /// The node was elected because there was no leader.
    Election = 1,
    /// The node was elected at the request of the previous leader.
    Transfer = 2,
    /// The node has stopped leading by its own decision.
    SteppedDown = 3,
    /// The node has written a snapshot.
    SnapshotTaken = 4,
    /// The node has received a snapshot from the leader.
    SnapshotInstalled = 5,
    /// The reporting node has lost its connection to the node.
    ConnectionLost = 6,
    /// The reporting node is connected to the node again, or follows it again in the same term.
    ConnectionRegained = 7,
    /// The node was added or removed, or its role or priority has changed.
    MemberChanged = 8,
    /// The node has appended the entry that switches the cluster to newer [versions](crate::members::VersionStatus).
    VersionSwitched = 9,
    /// The state of the node was [found wrong](crate::monitoring::HealthWarning::Outvoted).
    Outvoted = 10,
    /// The node has written a checkpoint: a snapshot without the state, which is in a database.
    CheckpointTaken = 11,
}
