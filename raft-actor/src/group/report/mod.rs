//! One report of the whole cluster, from any node.
//!
//! When the application asks, the node requests a summary from each peer (`exchange`, `summary`) and measures its own
//! disk and subscribers (`resources`). It then combines the answers (`merge`) and adds its `history`.
//!
//! Invariants:
//! - Nothing is sent or measured for a report unless the application asks, and nothing is done for a commit.
//! - A report waits at most 400 ms for anything, and needs no leader. A value that is not current has an age.
//! - No decision of the node depends on a report.

pub(crate) mod exchange;
pub(crate) mod history;
mod merge;
pub(crate) mod resources;
pub(crate) mod summary;
#[cfg(all(test, feature = "simulation"))]
mod tests;

use std::time::{Duration, SystemTime};

use actix::prelude::*;
use raft_core::{LogIndex, NodeId};

pub(crate) use self::merge::with_host;
use crate::api::actor::forward;
use crate::{
    FailureTolerance, Health, HistoryEvent, MemberRole, MissingLeader, NodeEnded, NodeResources,
    NodeStatus, Raft, RaftActor, UnhealthyReason, VersionStatus,
};

/// Asks for a [`ClusterReport`]; see [`Raft::report`].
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

    /// Requests a report for which the node sends nothing; see [`Raft::local_report`].
    #[must_use]
    pub fn local() -> Self {
        Self { asks_peers: false }
    }
}

/// Sets the URL that reports show for this node; see [`Raft::advertise_url`].
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct AdvertiseUrl(pub String);

/// The state of a node and its cluster. [`Raft::report`] returns it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterReport {
    /// When the report was made, on this node's clock.
    pub time: SystemTime,
    /// What this node knows by itself, such as the cluster id, the leader, the term and its own indexes.
    pub status: NodeStatus,
    /// The [name of the cluster](crate::Config::cluster_name) in this node's settings, if it has one.
    pub cluster_name: Option<String>,
    /// Whether this node can serve requests.
    pub health: Health,
    /// Why there is no leader.
    pub missing_leader: Option<MissingLeader>,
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
    /// The last [comparison](Raft::compare) of the replicas that this node knows of.
    pub comparison: Option<crate::Comparison>,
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
    /// The member's [labels](Raft::set_label), as last received.
    pub labels: std::collections::BTreeMap<String, String>,
    /// Whether the member votes, and whether it is joining or leaving.
    pub role: MemberRole,
    /// The [leadership priority](crate::ChangeMembership::priority) of the member.
    pub priority: u32,
    /// Why the member is not healthy, or `None` if it is.
    pub unhealthy: Option<UnhealthyReason>,
    /// Whether the member's log, snapshot or database has damage that is not repaired. A damaged member can still be
    /// healthy.
    pub is_damaged: bool,
    /// Whether the member's program is too old for the versions that the cluster uses, so that it does not serve.
    pub is_too_old: bool,
    /// Whether the member is [outvoted](crate::HealthWarning::Outvoted), so that it applies nothing.
    pub is_outvoted: bool,
    /// Whether a comparison has found that a majority of the voters has another state than the member.
    pub is_in_minority: bool,
    /// How long the member has been unreachable. The time before the start of the observing node does not count.
    pub unreachable_for: Option<Duration>,
    /// The number of entries that the member has not acknowledged or, if it applies them too slowly, not applied.
    pub lag: Option<u64>,
    /// The smoothed time that the member takes to answer a ping.
    pub round_trip: Option<Duration>,
    /// The highest [library version](VersionStatus::library) that the member supports, once it has connected.
    pub library_version: Option<u32>,
    /// The highest version of the state machine that the member supports, once it has connected.
    pub machine_version: Option<u32>,
    /// The member's last answer. It is `None` if the member has not answered yet, or its release is too old.
    pub details: Option<MemberDetails>,
}

/// What a member has reported about itself.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemberDetails {
    /// The time since the answer arrived.
    pub age: Duration,
    /// The URL that the member [advertises](Raft::advertise_url). It begins with `http://` or `https://`.
    pub url: Option<String>,
    /// The index of the last entry that the member has applied.
    pub applied: LogIndex,
    /// The mean time until a write was synced, between the last two reports with writes between them.
    pub disk_sync: Option<Duration>,
    /// The received and the total bytes of a snapshot that the member is receiving.
    pub snapshot_progress: Option<(u64, u64)>,
    /// Set if the member cannot take or receive a snapshot until this much more disk space is free.
    pub missing_disk_bytes: Option<u64>,
    /// The latency of the proposals that the member has received since its start: for each limit, how many were
    /// committed within it. The limits are the same on all nodes, and the last one is [`Duration::MAX`].
    pub latency: Vec<(Duration, u64)>,
}

impl Raft {
    /// Returns a report of the whole cluster: each member's health, lag and versions, and the recent history.
    ///
    /// The node asks its peers at most about once a second, or sooner after an election or another event in the
    /// history. It waits at most 400 ms for them, and then uses their last answers. It needs no leader.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, NodeId, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/report:1")]).memory(MemoryDisk::new());
    /// # let raft = Raft::start(config).await?;
    /// let report = raft.report().await?;
    /// println!("{} more voters can fail", report.tolerance.now);
    /// for member in &report.members {
    ///     if let Some(why) = &member.unhealthy {
    ///         println!("node {}: {why}", member.id);
    ///     }
    /// }
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`NodeEnded`] if the node was shut down.
    pub async fn report(&self) -> Result<ClusterReport, NodeEnded> {
        let sent = self.addr().send(GetReport::cluster()).await;
        sent.unwrap_or(Err(NodeEnded))
    }

    /// Returns a [report](Self::report) without asking the peers. Their details are missing, or those of earlier
    /// reports.
    ///
    /// # Errors
    /// [`NodeEnded`] if the node was shut down.
    pub async fn local_report(&self) -> Result<ClusterReport, NodeEnded> {
        let sent = self.addr().send(GetReport::local()).await;
        sent.unwrap_or(Err(NodeEnded))
    }

    /// Sets the [label](Self::set_label) `url`, which the reports of all members also show in this node's details. A
    /// server of raft-http does this itself.
    ///
    /// Reports replace the hosts `0.0.0.0` and `[::]` by the host of the node's address. They omit a URL that does not
    /// begin with `http://` or `https://`, is longer than 300 bytes, or contains anything but visible ASCII.
    pub fn advertise_url(&self, url: impl Into<String>) {
        self.addr().do_send(AdvertiseUrl(url.into()));
    }
}

forward! {
    GetReport => node, Err(NodeEnded);
    AdvertiseUrl => node, ();
}
