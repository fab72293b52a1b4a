//! Reports on one node and on the whole cluster.
//!
//! Durations are in milliseconds, and times are milliseconds since 1970 on the clock of the node that answers. A value
//! that is not known is `null`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Comparison;

wire_types! {
    /// What one node knows without asking the others.
    pub struct NodeReport {
        /// The id of the node.
        pub id: String,
        /// The id of the cluster, once it has formed.
        pub cluster: Option<String>,
        /// The name of the cluster, if the node's settings have one.
        pub cluster_name: Option<String>,
        /// `leader`, `follower` or `candidate`.
        pub role: String,
        /// Why the node should not receive requests, or `null` if it is ready.
        pub not_ready: Option<String>,
        /// The id of the leader, if the node knows one.
        pub leader: Option<String>,
        /// Why there is no leader, and what to do about it.
        pub missing_leader: Option<String>,
        /// The current term.
        pub term: u64,
        /// The index of the last entry that the node knows to be committed.
        pub commit: u64,
        /// The index of the last entry that the node has applied.
        pub applied: u64,
        /// The index of the first entry in the node's log.
        pub first: u64,
        /// The index of the last entry in the node's log.
        pub last: u64,
        /// The term of that entry.
        pub last_term: Option<u64>,
        /// The index of the last entry that the node's snapshot covers, or 0 if it has none.
        pub snapshot: u64,
        /// The versions that the cluster uses, and those that the node supports.
        pub versions: Versions,
        /// Problems that do not stop the node but need an operator's attention.
        pub warnings: Vec<String>,
        /// The same warnings, with their names.
        #[serde(default)]
        pub warning_details: Vec<WarningDetails>,
        /// Whether the node knows that the replicas differ.
        pub replicas_differ: Option<bool>,
        /// Whether a majority of the voters has another state than the node.
        pub in_minority: Option<bool>,
        /// Whether the node's log, snapshot or database is damaged.
        pub damaged: Option<bool>,
        /// The size of the log on disk. It is `null` without a data folder.
        pub log_bytes: Option<u64>,
        /// The size of the state machine's database, if it has one. For SQLite, this leaves out the WAL.
        pub database_bytes: Option<u64>,
        /// The size of the snapshot.
        pub snapshot_bytes: Option<u64>,
        /// Whether the snapshot is a checkpoint, which lacks the state because the database has it.
        pub is_checkpoint: Option<bool>,
        /// How far the log reaches back. Time without a leader does not count.
        pub log_age_ms: Option<u64>,
        /// The free space on the disk of the data folder.
        pub free_bytes: Option<u64>,
        /// The time since the background check for damage last finished reading the snapshot and the log. It is `null`
        /// if the check is off, or has not finished since the node started.
        pub checked_ago_ms: Option<u64>,
        /// The number of subscribers, including those that are not listed.
        pub subscriber_count: u64,
        /// At most 32 subscribers: first those with a cursor, then those with the largest lag, then streams of the log.
        pub subscribers: Vec<SubscriberReport>,
        /// The age of the sizes and the subscribers. It exceeds a second while a command or the disk hangs.
        pub age_ms: Option<u64>,
    }

    /// One warning of a node.
    pub struct WarningDetails {
        /// The name under which the manual lists the warning, such as `LogFillsDisk`. It never changes.
        pub kind: String,
        /// How soon to act: `now`, `today` or `wait`.
        pub urgency: String,
        /// The description for people.
        pub text: String,
    }

    /// The versions of the state machine and of the library's rules for replicated data.
    pub struct Versions {
        /// The version of the state machine that the cluster uses.
        pub machine: u32,
        /// The library version that the cluster uses.
        pub library: u32,
        /// The highest version of the state machine that the node supports.
        pub supported_machine: u32,
        /// The highest library version that the node supports.
        pub supported_library: u32,
        /// The members that do not support the node's highest versions, or are not connected to it.
        pub missing: Vec<String>,
        /// The voters that hold the switch to newer versions, as far as the node knows.
        #[serde(default)]
        pub held_by: Vec<String>,
        /// Whether the node lets the cluster switch to newer versions.
        pub automatic: bool,
        /// Whether the node's program is too old for the cluster, so that it applies nothing.
        pub waits_for_program: bool,
    }

    /// One subscriber of a node.
    pub struct SubscriberReport {
        /// The name of its cursor if it has one, or `HTTP stream`.
        pub name: Option<String>,
        /// The index of the last entry that it has handled.
        pub position: u64,
        /// The number of applied entries that it has not handled.
        pub lag: u64,
    }

    /// The whole cluster, as one node sees it after it has asked the others.
    pub struct ClusterReport {
        /// The leader and the failure tolerance as text, such as "Node 1 leads. One more voter can fail."
        pub verdict: String,
        /// The reason for the verdict. It has the conditions of the members that are not healthy, and names those with
        /// a warning.
        pub reason: String,
        /// `critical` if the cluster or this node cannot serve. `ok` if a voter can fail, and all members are healthy and
        /// known to have no warning. Otherwise `warning`.
        pub severity: Option<String>,
        /// Which cluster secrets the members have loaded, such as "1a2b3c4d on all nodes".
        pub secrets: Option<String>,
        /// When the report was made.
        pub time_ms: u64,
        /// The node that has made the report. It has the cluster id, the leader, the term and the versions.
        pub node: NodeReport,
        /// The highest index that a member knows to be committed. Its increase is the number of commits.
        pub commit: u64,
        /// How many voters can fail.
        pub tolerance: ToleranceReport,
        /// The members, in the order of their ids.
        pub members: Vec<MemberReport>,
        /// The last comparison of the replicas that the node knows of.
        pub comparison: Option<Comparison>,
        /// The time since that comparison.
        pub comparison_age_ms: Option<u64>,
        /// The permissions of the client that has asked: `read`, `write` and `admin`. The reports of a stream lack them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub permissions: Option<Vec<String>>,
        /// The upper limits of the buckets in `latency_counts`.
        pub latency_limits_ms: Vec<f64>,
        /// The newest 32 events of each kind, the oldest first.
        pub history: Vec<HistoryEvent>,
    }

    /// The voters against the majority. While several voters change, these are the numbers of the weaker group.
    pub struct ToleranceReport {
        /// The number of voters.
        pub voters: u64,
        /// The number of healthy voters.
        pub healthy: u64,
        /// The number of voters that form a majority.
        pub needed: u64,
        /// How many more voters can fail.
        pub can_fail: u64,
    }

    /// One member. Its state, lag and round trip are the leader's view if that is known, and otherwise the view of the
    /// node that has made the report. The fields from `url` on come from the member.
    pub struct MemberReport {
        /// The id of the member.
        pub id: String,
        /// The address at which other nodes reach the member.
        pub address: String,
        /// `leader`, `voter`, `learner`, `joining` or `leaving`.
        pub role: String,
        /// Whether the member counts towards a majority.
        pub votes: bool,
        /// The leadership priority.
        pub priority: u32,
        /// Whether the member is healthy.
        pub state: MemberState,
        /// Why the member is not healthy: the text and the remedy of its condition.
        pub reason: Option<String>,
        /// How the member is and what to do, in words. Show this instead of interpreting the flags below.
        pub condition: Option<MemberCondition>,
        /// The member's warnings. They are `null` if the member has not answered in the last two seconds.
        pub warnings: Option<Vec<WarningDetails>>,
        /// Whether the member's log, snapshot or database has damage that is not repaired. The member's `warnings`
        /// say what to do.
        pub damaged: Option<bool>,
        /// Whether that damage is in the member's database, so that an operator cannot trust its state.
        pub database_damaged: Option<bool>,
        /// Whether the member's program is too old for the cluster's version, so that it applies nothing.
        pub too_old: Option<bool>,
        /// The variants of the command that the reporting node's program has, and the member's program lacks.
        #[serde(default)]
        pub missing_variants: Vec<String>,
        /// Whether the member has a database and the leader's program, but waits at a command that this program no
        /// longer has. Trusting a node rebuilds such a member.
        pub waits_at_removed_variant: Option<bool>,
        /// Whether the member does not serve, because its state differs from the others' or is being rebuilt.
        pub outvoted: Option<bool>,
        /// Whether a majority of the voters has another state than the member.
        pub in_minority: Option<bool>,
        /// Whether the member refuses requests, because most of its listed nodes belong to another cluster.
        pub outnumbered: Option<bool>,
        /// The labels that the member publishes.
        #[serde(default)]
        pub labels: BTreeMap<String, String>,
        /// How long the member has been unreachable. A connection that has brought it no progress does not end that time.
        pub unreachable_ms: Option<u64>,
        /// The number of entries by which the member is behind.
        pub lag: Option<u64>,
        /// The time that the member takes to answer a ping.
        pub round_trip_ms: Option<f64>,
        /// The highest library version that the member supports.
        pub library_version: Option<u32>,
        /// The highest version of the state machine that the member supports.
        pub machine_version: Option<u32>,
        /// The URL of the member's HTTP server.
        pub url: Option<String>,
        /// The index of the last entry that the member has applied.
        pub applied: Option<u64>,
        /// The mean time that the member's latest writes took to be synced.
        pub disk_sync_ms: Option<f64>,
        /// How much of a snapshot the member has received, during the transfer.
        pub snapshot_received_bytes: Option<u64>,
        /// The size of that snapshot.
        pub snapshot_total_bytes: Option<u64>,
        /// Set if the member cannot take or receive a snapshot until this much more disk space is free.
        pub missing_disk_bytes: Option<u64>,
        /// A short fingerprint of each cluster secret that the member has loaded. It presents the first one.
        #[serde(default)]
        pub secret_fingerprints: Vec<String>,
        /// For each of `latency_limits_ms`, how many proposals that the member received since its start were committed
        /// within that time. One more number follows: the total.
        pub latency_counts: Vec<u64>,
        /// The age of the fields from `url` on.
        pub age_ms: Option<u64>,
    }

    /// The condition of a member. If the member has several problems, this is the one to solve first. The texts are for
    /// people, and can change.
    pub struct MemberCondition {
        /// `healthy`, `unreachable`, `other_secret`, `certificate_refused`, `other_user`, `incompatible_release`,
        /// `outnumbered`, `outvoted`, `in_minority`, `in_doubt`, `damaged`, `needs_rebuild`, `program_too_old`,
        /// `needs_disk_space`, `snapshot`, `converting`, `stuck`, `no_progress` or `catching_up`.
        pub kind: String,
        /// `critical` if the member cannot be reached, `ok` if it is healthy and has no known warning, or else `warning`.
        pub severity: String,
        /// A few words for a table, such as "unreachable for 5 s".
        pub label: String,
        /// What is the case, such as "Node 3 is outvoted, and does not serve".
        pub text: String,
        /// What to do, unless nothing is needed or the text includes it.
        pub remedy: Option<String>,
    }

    /// Something that has happened in the cluster.
    pub struct HistoryEvent {
        /// Counts the events in the order in which the reporting node has learned of them, from 1 at its start.
        pub sequence: u64,
        /// When the event happened.
        pub time_ms: u64,
        /// `election`, `transfer`, `stepped_down`, `connection_lost`, `connection_regained`, `member_changed`,
        /// `snapshot_taken`, `checkpoint_taken`, `snapshot_installed`, `version_switched` or `outvoted`.
        pub kind: String,
        /// The node that the event is about, such as the new leader.
        pub node: String,
        /// The term in which the event happened.
        pub term: u64,
        /// Why it happened, or what has changed.
        pub cause: String,
        /// The time before the event without a leader, without a connection, or spent on the snapshot.
        pub duration_ms: Option<u64>,
    }
}

/// Whether a member is healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemberState {
    /// The member answers and is up to date.
    Healthy,
    /// The member is not connected, or does not answer.
    Unreachable,
    /// The member lacks entries, or has not applied them.
    CatchingUp,
    /// The member is receiving a snapshot.
    Snapshot,
    /// A state that this version does not know.
    #[default]
    #[serde(other)]
    Other,
}
