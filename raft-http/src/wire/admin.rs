//! Changes of the members and the leader, and other tasks of an operator.

use std::collections::BTreeMap;

wire_types! {
    /// The body of `POST /v1/members`: a node that was started with `join` and without addresses, and is waiting.
    #[serde(deny_unknown_fields)]
    pub struct AddMember {
        /// The address at which the new node waits for the other nodes, as `host:port`. This is not its HTTP address.
        pub address: String,
        /// Whether the node remains a learner. Otherwise, it becomes a voter as soon as that raises the tolerance.
        #[serde(default)]
        pub learner: bool,
    }

    /// The body of `PATCH /v1/members`: changes that take effect together. A node can have only one new role.
    #[serde(default, deny_unknown_fields)]
    pub struct ChangeMembers {
        /// The ids of learners that become voters as soon as their logs are up to date.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub promote: Vec<String>,
        /// The ids of voters that become permanent learners.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub demote: Vec<String>,
        /// The ids of members that are removed permanently.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub remove: Vec<String>,
        /// New leadership priorities, by node id. The voter with the highest one leads. The default is 0.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub priority: BTreeMap<String, u32>,
    }

    /// The result of a change of the members, or of its dry run.
    pub struct MembersChanged {
        /// Whether this was a dry run, which changes nothing.
        pub dry_run: bool,
        /// The id of the node that was added. A dry run does not know it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub added: Option<String>,
        /// The index of the log entry with the change. It is absent if nothing had to change, for an added node,
        /// and possibly if the node that was asked has removed itself.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub index: Option<u64>,
        /// The voters before the change.
        pub before: VoterCounts,
        /// The voters once the change is complete, including the learners that the leader then promotes. This assumes
        /// that no node fails or recovers meanwhile, and that an added node catches up.
        pub after: VoterCounts,
        /// The members that the request names, and those whose role changes as a consequence, under the same assumptions.
        #[serde(default)]
        pub members: Vec<ChangedMember>,
        /// The result as text for people.
        pub summary: String,
    }

    /// A member that a change concerns.
    pub struct ChangedMember {
        /// The id of the member, or `null` for the new node in a dry run.
        pub id: Option<String>,
        /// The address at which other nodes reach the member.
        pub address: String,
        /// `voter` or `learner` before the change, or `null` for a new node.
        pub before: Option<String>,
        /// `voter` or `learner` once the change is complete, or `null` if the member is removed.
        pub after: Option<String>,
        /// The leadership priority after the change.
        pub priority: u32,
    }

    /// How many voters a cluster has, and how many of them it can lose.
    #[derive(Copy, PartialEq, Eq)]
    pub struct VoterCounts {
        /// The number of voters.
        pub voters: usize,
        /// The number of voters that the leader considers healthy.
        pub healthy: usize,
        /// How many of the healthy voters can fail before the cluster stops committing.
        pub can_fail: usize,
    }

    /// The body of `POST /v1/leader`.
    #[serde(deny_unknown_fields)]
    pub struct TransferLeader {
        /// The id of the voter that should lead. Without it, the leader chooses the most suitable one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub to: Option<String>,
    }

    /// The result of a transfer of the leadership, or of its dry run.
    pub struct LeaderChanged {
        /// Whether this was a dry run, which changes nothing.
        pub dry_run: bool,
        /// The id of the leader before the transfer.
        pub previous: String,
        /// The id of the new leader. In a dry run without `to`, it is the voter that is most suitable at the moment.
        pub leader: String,
        /// The address at which other nodes reach `previous`.
        #[serde(default)]
        pub previous_address: String,
        /// The address at which other nodes reach `leader`.
        #[serde(default)]
        pub leader_address: String,
        /// The id of a voter with a higher priority than `leader`. It takes the leadership as soon as it is ready.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub preferred: Option<String>,
        /// The result as text for people.
        pub summary: String,
    }

    /// The response of `POST /v1/node/snapshot`.
    pub struct SnapshotTaken {
        /// The index of the last log entry that the node's snapshot covers.
        pub index: u64,
        /// Whether the snapshot is new. If not, nothing was applied since the last one.
        pub is_new: bool,
        /// One sentence for people.
        pub summary: String,
    }

    /// The body of `POST /v1/node/shorten-log`.
    #[serde(deny_unknown_fields)]
    pub struct ShortenLog {
        /// The index up to which the commands are removed. The entries after the last of these commands stay.
        pub through: u64,
    }

    /// The response of `POST /v1/node/shorten-log`.
    pub struct LogShortened {
        /// Whether this is only a preview.
        pub dry_run: bool,
        /// The index of the first entry that the node's log has afterwards. After a dry run, the log can begin earlier.
        pub first: u64,
        /// One sentence for people.
        pub summary: String,
    }

    /// The response of `POST /v1/node/allow-upgrade`.
    pub struct UpgradeAllowed {
        /// Whether this node is the leader. Only the leader switches the cluster to newer versions.
        pub is_leader: bool,
        /// The ids of the members that do not support this node's highest versions, or are not connected to it.
        pub missing: Vec<String>,
        /// One sentence for people.
        pub summary: String,
    }
}
