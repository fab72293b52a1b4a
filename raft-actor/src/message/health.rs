//! The health of a node in the form that load balancers and supervisors need, and warnings for operators.
//!
//! Load balancers can only avoid a node, and supervisors can only restart it. Warnings cover the problems that neither
//! action would solve.

use actix::prelude::*;
use raft_core::LogIndex;
use raft_core::NodeId;
use serde::{Deserialize, Serialize};

use crate::{NodeFailure, NodeView, Phase};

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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
}

/// Why a node should not receive requests at the moment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotReady {
    /// The cluster is new and has not started, because some of its nodes are not running yet. A node also gives this
    /// reason if it is the only member, and most of the listed nodes belong to
    /// [another cluster](HealthWarning::OtherCluster).
    #[error("{}", describe_forming(.waiting_for))]
    Forming {
        /// The nodes that have not answered yet. It is empty if the listed nodes belong to another cluster.
        waiting_for: Vec<NodeId>,
    },
    /// No leader is known: there is an election, or this node has no connection to the majority.
    #[error("no leader is known")]
    NoLeader,
    /// The node has not applied committed entries [in time](Health::ready): it is replaying its log or waiting for
    /// entries or a snapshot, or its state machine is slow or blocked. A node that does not support the cluster's
    /// version also reports this, and applies nothing until it is upgraded.
    #[error("{}", describe_lag(*.unapplied))]
    Lagging {
        /// The number of committed entries that are not applied.
        unapplied: u64,
    },
    /// The node has received [`Leave`](crate::Leave), and is leaving the cluster.
    #[error("the node is leaving the cluster")]
    Leaving,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The node has failed, for this reason.
    #[error("the node has failed: {0}")]
    Failed(NodeFailure),
}

fn describe_lag(unapplied: u64) -> String {
    match unapplied {
        0 => "the state machine is blocked, or the leader has not reported recently".into(),
        _ => format!("{unapplied} committed entries are not applied yet"),
    }
}

fn describe_forming(waiting_for: &[NodeId]) -> String {
    match waiting_for {
        [] => "most listed nodes belong to another cluster: this node's log says which data folders to empty".into(),
        _ => format!("waiting for {}", crate::config::check::format_ids(waiting_for)),
    }
}

impl Health {
    /// Computes a node's health from its current state, `view`. `lagging` is the number of unapplied entries if the
    /// node is too far behind to serve requests.
    pub(crate) fn from_view(view: &NodeView, lagging: Option<u64>) -> Self {
        let why = match &view.phase {
            Phase::Forming { waiting_for } if waiting_for.is_empty() => Some(NotReady::NoLeader),
            Phase::Forming { waiting_for } => Some(NotReady::Forming {
                waiting_for: waiting_for.iter().map(|(id, _)| *id).collect(),
            }),
            Phase::Leaving => Some(NotReady::Leaving),
            Phase::ShuttingDown => Some(NotReady::ShuttingDown),
            Phase::Failed(failure) => Some(NotReady::Failed(failure.clone())),
            Phase::Running if view.leader.is_none() => Some(NotReady::NoLeader),
            Phase::Running => lagging.map(|unapplied| NotReady::Lagging { unapplied }),
        };
        Self {
            live: !matches!(view.phase, Phase::Failed(_)),
            ready: why.is_none(),
            leader: view.leader,
            why,
        }
    }
}

/// Asks for problems that do not stop the node but need an operator's attention. The response is empty if there are
/// none, and also after the node has failed.
///
/// The thread that applies commands sends the response, so a slow command delays it. While the database is
/// [locked](HealthWarning::DatabaseLocked), the response comes at once, but lacks [`HealthWarning::ReplicasDiffer`].
///
/// ```
/// # use actix::prelude::*;
/// # use raft_actor::{Config, GetHealthWarnings, MemoryDisk, NodeId, RaftActor};
/// # #[actix::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let config = Config::new(NodeId(1)).peers([(NodeId(1), "127.0.0.1:12347")]).memory(MemoryDisk::new());
/// let raft = RaftActor::spawn(config)?;
/// for warning in raft.send(GetHealthWarnings).await? {
///     eprintln!("warning: {warning}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Vec<HealthWarning>")]
pub struct GetHealthWarnings;

/// A problem that does not stop the node but needs an operator's attention. As a rule, the node stays
/// [ready](crate::Health::ready): usually, all nodes have the same problem, and a load balancer that avoided them all
/// would cause an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HealthWarning {
    /// The states or the responses of the replicas differ. Reads can return different results on different nodes.
    /// [`Raft::compare`](crate::Raft::compare) names the parts that differ. The warning ends when the replicas are equal
    /// again, for example after [`Raft::trust`](crate::Raft::trust).
    ///
    /// The usual causes are an edited database, and a [`StateMachine`](crate::StateMachine) that depends on the
    /// iteration order of a `HashMap`, the time or random numbers.
    #[error(
        "the replicas differ{}: the first difference is between entries {} and {index}. Replace no node, and run \
         `raftctl compare`",
        if *is_in_minority { ", and this node is in the minority" } else { "" },
        agreed.next()
    )]
    #[non_exhaustive]
    ReplicasDiffer {
        /// The index of the last log entry at which a majority agreed, or 0 if there was none since this node was
        /// started.
        agreed: LogIndex,
        /// The index of a log entry at which a difference was found.
        index: LogIndex,
        /// Whether a majority of the voters agrees on another state than this node's. The majority can be wrong.
        is_in_minority: bool,
    },
    /// Some of the addresses in [`Config::cluster`](crate::Config::cluster) or [`Config::join`](crate::Config::join)
    /// belong to another cluster. The node logs these addresses.
    ///
    /// If this node is the only member and most of the listed nodes are in the other cluster, this node is also not
    /// ready. Otherwise, clients would write to both clusters.
    #[error(
        "another cluster has {nodes} of the listed nodes: see this node's log, and run `raftctl status` with all nodes"
    )]
    #[non_exhaustive]
    OtherCluster {
        /// The number of listed nodes that belong to another cluster.
        nodes: usize,
    },
    /// The cluster could use newer versions, but [`Config::automatic_upgrade`](crate::Config::automatic_upgrade) is
    /// off.
    #[error(
        "the cluster uses old versions, because `automatic_upgrade` is off{}",
        match .fires_timers {
            true => ": when you no longer need to roll back, run `raftctl upgrade`",
            false => ", and fires no timers: run `raftctl upgrade` now, unless you may still roll back to a release without timers",
        }
    )]
    #[non_exhaustive]
    UpgradeNotAllowed {
        /// Whether the current library version supports timers.
        fires_timers: bool,
    },
    /// This node has failed to take a snapshot. So it cannot compact its log, or cannot send its state to another node
    /// or to a backup.
    #[error("cannot take a snapshot (failed attempts: {attempts}): this node's log has the reason")]
    #[non_exhaustive]
    SnapshotFailed {
        /// The number of consecutive attempts that have failed.
        attempts: u32,
    },
    /// This node's log, snapshot or database is damaged. The node keeps voting, but may reject its data folder at the
    /// next start.
    #[error("{}", match .is_in_database {
        true => describe_database_damage(*.is_in_index, *.can_rebuild),
        false => describe_damage(*.can_heal, *.can_be_replaced).to_owned(),
    })]
    #[non_exhaustive]
    Damaged {
        /// Whether the node is repairing the damage with a new snapshot. A repair needs a committed entry after the
        /// current snapshot. To repair a damaged entry, the node also needs a state machine that has applied that
        /// entry.
        can_heal: bool,
        /// Whether a majority of the voters is healthy and undamaged without this node.
        can_be_replaced: bool,
        /// Whether the database of the [`DiskStateMachine`](crate::DiskStateMachine) is damaged or has lost files.
        is_in_database: bool,
        /// Whether the only known damage in that database is an index that does not match its table.
        is_in_index: bool,
        /// Whether the node can rebuild that database at its next start, from a full snapshot or its whole log.
        can_rebuild: bool,
    },
    /// The disk of the data folder has less than 1.25 times the free space that the next snapshot needs. Without a
    /// snapshot, this node cannot send its state to another node or to a backup.
    #[error(
        "this node {} too little disk space for a snapshot, which {}",
        if free_bytes < needed_bytes { "has" } else { "will soon have" },
        crate::machine::disk::space::describe(*.needed_bytes, *.free_bytes)
    )]
    #[non_exhaustive]
    LowDiskSpace {
        /// The free space that the snapshot needs. It is an estimate.
        needed_bytes: u64,
        /// The free space, which is measured every five seconds.
        free_bytes: u64,
    },
    /// This node can only catch up with a snapshot, which does not fit on its disk. The leader keeps offering it.
    #[error(
        "this node refuses the leader's snapshot, which {}",
        crate::machine::disk::space::describe(*.needed_bytes, *.free_bytes)
    )]
    #[non_exhaustive]
    SnapshotRefused {
        /// The free space that is needed to receive and restore the snapshot.
        needed_bytes: u64,
        /// The free space at the last offer.
        free_bytes: u64,
    },
    /// [`DiskStateMachine::begin`](crate::DiskStateMachine::begin) has not returned for about a second. The node keeps
    /// voting and storing entries, but applies none, so it soon is not ready. It continues when `begin` returns.
    #[error(
        "this node applies no commands, because it cannot begin a transaction. Another program has probably locked \
         its database: end that program's transaction"
    )]
    #[non_exhaustive]
    DatabaseLocked,
    /// This node's program does not support the [version](crate::VersionStatus) that the cluster uses, or lacks the
    /// variant of a command. The node keeps voting and storing entries, but applies none, and is not ready. If the
    /// variant was removed on purpose, [`Raft::trust`](crate::Raft::trust) rebuilds a node that has a database.
    #[error(
        "this node applies no commands, because its program is too old for the version or a command that the cluster \
         uses: start it with the newer program, and keep its data folder. If the program has removed that command, this \
         node's log says what to do"
    )]
    #[non_exhaustive]
    ProgramTooOld,
    /// This node's responses differ from those of a majority, or its state differs from a [trusted](crate::Raft::trust)
    /// node. The node keeps voting and storing entries, but answers no reads, delivers nothing, does not compact its log,
    /// and is not ready. It serves again when a majority has the same responses, or after an operator has trusted a node.
    #[error("this node does not serve, because its state was outvoted at entry {index}. {}", match .is_rebuilding {
        true => "It rebuilds its state as soon as a leader with an undisputed state sends a snapshot".to_owned(),
        false => format!(
            "It keeps that state, and does not compact its log, which has grown by {} KiB. The majority can be wrong, so \
             replace no node, and run `raftctl compare`",
            log_bytes.div_ceil(1024)
        ),
    })]
    #[non_exhaustive]
    Outvoted {
        /// The index of the entry at which the difference was found.
        index: LogIndex,
        /// `false` if the node waits for an operator.
        is_rebuilding: bool,
        /// By how many bytes the log has grown since the node's last snapshot.
        log_bytes: u64,
    },
    /// The data folder contains a state that was set aside. Only [reports](crate::Raft::report) have this warning.
    #[error(
        "this node's state was damaged or has differed from the others, and was saved in `set-aside` in its data folder. \
         Find the cause, and then move that folder away"
    )]
    #[non_exhaustive]
    StateSetAside,
    /// For 30 seconds, the state machine's timer has been refused, has left its deadline in the past, or could not
    /// compute its next deadline. Commands are still applied.
    #[error("the timer has not handled its deadlines for 30 s: {error}")]
    #[non_exhaustive]
    TimerFails {
        /// What went wrong in the last call.
        error: ErrorText,
    },
    /// This node's system clock is about 5 seconds or more from the clocks of most other nodes. While this node leads,
    /// entries get a wrong [time of day](crate::EntryContext::unix_time_ms).
    #[error(
        "this node's clock is {} s {} the other nodes, and sets the time of day while this node leads: synchronise the \
         clocks",
        ahead_ms.unsigned_abs().saturating_add(500) / 1000,
        if *ahead_ms > 0 { "ahead of" } else { "behind" }
    )]
    #[non_exhaustive]
    WrongClock {
        /// How far the clock is ahead, in milliseconds. The value is negative if the clock is behind.
        ahead_ms: i64,
    },
    /// The entries of [`Config::keep_log`](crate::Config::keep_log) do not fit into
    /// [`Config::snapshot_margin_bytes`](crate::Config::snapshot_margin_bytes) or on the disk, so the log
    /// does not reach back as far.
    #[error(
        "the log does not reach back as far as `keep_log`, because it is limited to {} MiB: lower `keep_log` and \
         make backups more often, or raise `snapshot_margin_bytes` if the disk has room for that",
        margin_bytes >> 20
    )]
    #[non_exhaustive]
    KeepLogTooLong {
        /// The size limit of the margin.
        margin_bytes: u64,
    },
    /// The settings allow a longer log than the disk can hold. A node stops when its disk is full.
    #[error(
        "the log may keep {} MiB after a snapshot, and would then fill the disk: set `snapshot_margin_bytes` to at most \
         {}MiB, or enlarge the disk",
        margin_bytes >> 20,
        ((room_bytes / 3) >> 20).max(1)
    )]
    #[non_exhaustive]
    MarginTooLarge {
        /// The [size limit of the margin](crate::Config::snapshot_margin_bytes).
        margin_bytes: u64,
        /// The disk space that the log can use.
        room_bytes: u64,
    },
    /// The log takes more than three times the space that is still free. A node stops when its disk is full.
    #[error(
        "the log takes {} MiB, and only {} MiB of its disk are free: enlarge the disk. Or find what keeps the entries: \
         `retention_entries` or the margin, a cursor that is behind, a failing snapshot, or an outvoted state",
        log_bytes >> 20,
        free_bytes >> 20
    )]
    #[non_exhaustive]
    LogFillsDisk {
        /// The size of the log on the disk.
        log_bytes: u64,
        /// The free space, which is measured every five seconds.
        free_bytes: u64,
    },
}

/// The first 200 bytes of an error message, without control characters. Unlike a `String`, it can be part of a
/// [`HealthWarning`], which is `Copy`.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErrorText([u8; 200]);

impl ErrorText {
    pub(crate) fn new(text: &str) -> Self {
        let (mut bytes, text) = ([0; 200], text.replace(char::is_control, " "));
        let len = bytes.len().min(text.len());
        bytes[..len].copy_from_slice(&text.as_bytes()[..len]);
        Self(bytes)
    }

    /// Returns the message.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let valid = self.0.utf8_chunks().next().map_or("", |it| it.valid());
        valid.trim_end_matches('\0')
    }
}

impl std::fmt::Display for ErrorText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

impl std::fmt::Debug for ErrorText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_str().fmt(f)
    }
}

fn describe_database_damage(is_in_index: bool, can_rebuild: bool) -> String {
    let finding = match is_in_index {
        true => "this node's database is damaged: an index does not match its table",
        false => "this node's database is damaged or has lost files",
    };
    let otherwise = match (is_in_index, can_rebuild) {
        (true, _) => "run `REINDEX` in a migration or a command",
        (false, true) => {
            "stop this node, move `state` out of its data folder, and start it again: it then rebuilds the database \
             from its snapshot and its log"
        }
        (false, false) => {
            "keep this node running, and start any voters that are down. If all nodes are damaged, follow the manual: \
             `REINDEX` may repair SQLite, and a backup is the last resort"
        }
    };
    format!(
        "{finding}. Run `raftctl compare` to check all nodes. If a node is intact, run `raftctl compare --trust NODE \
         --yes` with that node. Otherwise, {otherwise}"
    )
}

fn describe_damage(can_heal: bool, can_be_replaced: bool) -> &'static str {
    match (can_heal, can_be_replaced) {
        (true, _) => {
            "this node is repairing damage in its data folder: do not restart it until it has finished"
        }
        (false, true) => {
            "this node cannot repair the damage in its data folder. A majority is healthy without it, so it is safe to \
             replace it now, or to stop it and run `raftctl repair`"
        }
        (false, false) => {
            "this node cannot repair the damage in its data folder, and no majority is healthy without it: keep its \
             folder, and start any voters that are down. If this node stops, it needs `raftctl repair` with another \
             node's folder or a backup"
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
            ..NodeView::not_started()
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
        let leader = Some(NodeId(2));
        let ready = Health {
            live: true,
            ready: true,
            leader,
            why: None,
        };
        assert_eq!(health, ready);
    }

    #[test]
    fn not_ready_nodes_report_a_reason_and_stay_live_unless_failed() {
        let lagging = Health::from_view(&running_view(), Some(10_001));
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
