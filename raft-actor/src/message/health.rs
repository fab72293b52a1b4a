//! The health of a node in the form that load balancers and supervisors need.

use actix::prelude::*;
use raft_core::NodeId;
use serde::{Deserialize, Serialize};

use crate::NodeFailure;
use crate::config::check::format_ids;
use crate::monitoring::{HealthWarning, MissingLeader, NodeView, Phase};

/// Asks whether this node can serve requests, and whether its process should be restarted. The response is [`Health`].
///
/// The node answers from memory, without using the disk or the network, and even if its main actor has died. If there
/// is no response within a second, the node's thread is stuck: treat the node as neither live nor ready.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Health")]
pub struct GetHealth;

/// The response to [`GetHealth`].
///
/// - A supervisor that restarts failed processes needs [`live`](Self::live). It remains `true` while a node waits for
///   others, is behind or shuts down, because a restart would not help.
/// - A load balancer needs [`ready`](Self::ready). It is `true` on every node that knows the leader and has recent
///   data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// `false` if the node has failed. It does not recover by itself: restart the process, and find out the reason if
    /// it fails again.
    pub live: bool,
    /// Whether the node takes part in the cluster, knows a leader, and has recent data. If the node is not ready,
    /// [`why`](Self::why) has the reason.
    ///
    /// The node has recent data if all of these conditions hold:
    ///
    /// - It has applied every entry that was committed two seconds ago. A node that keeps applying needs only the
    ///   entries that the fastest voter had applied two seconds ago. So if all nodes are equally behind, they stay
    ///   ready.
    /// - No command or read has been blocking its state machine for two seconds.
    /// - After a restart, it has applied its existing log and the entries that it has missed.
    ///
    /// The limit of two seconds rises to four times the [minimum election timeout](crate::Config::election_timeout), if
    /// that time is longer.
    pub ready: bool,
    /// The current leader, or `None` if this node does not know one.
    pub leader: Option<NodeId>,
    /// Why the node is not ready, or `None` if it is.
    pub why: Option<NotReady>,
    /// The problems that do not stop the node but need an operator's attention, the most urgent one first. The node
    /// collects them ten times a second. The list is empty after the node has failed. It is not serialized.
    #[serde(skip)]
    pub warnings: Vec<HealthWarning>,
    /// Why this node does not know a leader and what to do about it. Show the text to the user together with errors such
    /// as [`ProposeError::NoLeader`](crate::ProposeError::NoLeader). It is at most 100 ms old, and is not serialized.
    ///
    /// This is `None` if the node knows a leader, or does not take part in a cluster.
    #[serde(skip)]
    pub missing_leader: Option<MissingLeader>,
}

/// Why a node should not receive requests at the moment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NotReady {
    /// The cluster is new and has not started, because some of its nodes are not running yet.
    #[error("waiting for {}", format_ids(.waiting_for))]
    Forming {
        /// The nodes that have not answered yet.
        waiting_for: Vec<NodeId>,
    },
    /// This node is the only member, and most of the listed nodes belong to
    /// [another cluster](HealthWarning::OtherCluster).
    #[error(
        "most listed nodes belong to another cluster: this node's log says which data folders to empty"
    )]
    Outnumbered,
    /// No leader is known: there is an election, or this node has no connection to the majority.
    #[error("no leader is known")]
    NoLeader,
    /// The node has not applied committed entries [in time](Health::ready): it is replaying its log or waiting for
    /// entries or a snapshot, or its state machine is slow.
    #[error("{unapplied} committed entries are not applied yet")]
    Lagging {
        /// The number of committed entries that are not applied.
        unapplied: u64,
    },
    /// A command or a read has been running [for too long](Health::ready).
    #[error("the state machine is blocked")]
    Blocked,
    /// The leader has not reported recently what is committed, so this node's data may be old.
    #[error("the leader has not reported recently")]
    LeaderSilent,
    /// The cluster uses a version or a command that this [program does not have](HealthWarning::ProgramTooOld). The node
    /// applies nothing until it is upgraded.
    #[error("this node applies nothing until its program is upgraded")]
    ProgramTooOld,
    /// This node's state is [outvoted](HealthWarning::Outvoted), [in the minority](HealthWarning::ReplicasDiffer) or damaged.
    /// Or its program could not read a part of the log, and no comparison has confirmed its state yet.
    #[error("this node does not serve its state: its log says why")]
    Outvoted,
    /// The node has received [`Leave`](crate::members::Leave), and is leaving the cluster.
    #[error("the node is leaving the cluster")]
    Leaving,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The node has failed, for this reason.
    #[error("the node has failed: {0}")]
    Failed(NodeFailure),
    /// The node adds checksums to its SQLite database, once after the switch to library version 4. The other voters serve.
    #[error("the node is adding checksums to its database")]
    Converting,
}

impl Health {
    /// Computes a node's health from its current state, `view`. `cannot_serve` is the reason that applies if
    /// the node runs and knows a leader.
    pub(crate) fn from_view(view: &NodeView, cannot_serve: Option<NotReady>) -> Self {
        let why = match &view.phase {
            Phase::Forming { waiting_for } if waiting_for.is_empty() => Some(NotReady::NoLeader),
            Phase::Forming { waiting_for } => Some(NotReady::Forming {
                waiting_for: waiting_for.iter().map(|(id, _)| *id).collect(),
            }),
            Phase::Leaving => Some(NotReady::Leaving),
            Phase::ShuttingDown => Some(NotReady::ShuttingDown),
            Phase::Failed(failure) => Some(NotReady::Failed(failure.clone())),
            Phase::Running if view.leader.is_none() => Some(NotReady::NoLeader),
            Phase::Running => cannot_serve,
        };

        Self {
            live: !matches!(view.phase, Phase::Failed(_)),
            ready: why.is_none(),
            leader: view.leader,
            why,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running_view() -> NodeView {
        NodeView {
            phase: Phase::Running,
            leader: Some(NodeId(2)),
            ..NodeView::default()
        }
    }

    fn health_in_phase(phase: Phase) -> Health {
        Health::from_view(
            &NodeView {
                phase,
                ..running_view()
            },
            None,
        )
    }

    #[test]
    fn a_running_node_with_a_leader_and_no_lag_is_ready() {
        let health = Health::from_view(&running_view(), None);
        let ready = Health {
            live: true,
            ready: true,
            leader: Some(NodeId(2)),
            ..Health::default()
        };
        assert_eq!(health, ready);
    }

    #[test]
    fn not_ready_nodes_report_a_reason_and_stay_live_unless_failed() {
        let lagging = Health::from_view(
            &running_view(),
            Some(NotReady::Lagging { unapplied: 10_001 }),
        );
        let no_leader = Health::from_view(
            &NodeView {
                leader: None,
                ..running_view()
            },
            None,
        );
        let forming = health_in_phase(Phase::Forming {
            waiting_for: vec![(NodeId(3), "no answer yet".into())],
        });

        for (health, why) in [
            (lagging, "10001 committed entries are not applied yet"),
            (no_leader, "no leader is known"),
            (forming, "waiting for 3"),
            (
                health_in_phase(Phase::Leaving),
                "the node is leaving the cluster",
            ),
            (
                health_in_phase(Phase::ShuttingDown),
                "the node is shutting down",
            ),
        ] {
            assert!(health.live && !health.ready, "{health:?}");
            assert_eq!(health.why.unwrap().to_string(), why);
        }

        let failed = health_in_phase(Phase::Failed(NodeFailure::PartStopped("delivery")));
        assert!(!failed.live && !failed.ready, "{failed:?}");
        assert!(
            failed
                .why
                .unwrap()
                .to_string()
                .starts_with("the node has failed: delivery")
        );
    }
}
