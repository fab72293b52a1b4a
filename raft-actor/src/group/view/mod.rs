//! What all layers use: the state that belongs to no single feature, the [`ports`], and the [`messages`] between nodes.

pub(crate) mod departure;
pub(crate) mod history;
pub(crate) mod log_clock;
pub(crate) mod members;
pub(crate) mod messages;
pub(crate) mod notes;
pub(crate) mod outbox;
pub(crate) mod peer;
pub(crate) mod ports;
pub(crate) mod refused;
pub(crate) mod replication;
pub(crate) mod serving;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod tick_clock;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use raft_core::membership::Configuration;
use raft_core::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Raft, Recovered, Role, Term};
use raft_net::{Abilities, LocalNode};

use self::log_clock::LogClock;
use self::members::{FormationState, KnownMembers};
use self::messages::replica_status::ReplicaStatus;
use self::messages::status_report::StatusReport;
use self::peer::Peer;
use self::serving::Serving;
use crate::config::TICK;
use crate::machine::variants::Variants;
use crate::message::labels::Labels;
use crate::shared::integrity::Integrity;
use crate::shared::link::Link;
use crate::{Config, NodeFailure};

/// The time of one event. Everything that the event causes happens at this time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    /// The monotonic clock, used for timeouts. It stops while the machine is suspended.
    pub(crate) instant: Instant,
    /// The time since the machine booted, used for the protocol's ticks. It keeps running while the machine is
    /// suspended, because leases keep expiring.
    pub(crate) since_boot: Duration,
    /// The system clock, in milliseconds since 1970. It can jump, so only the time of day depends on it.
    pub(crate) unix_time_ms: u64,
}

/// The state that all components of a node's Raft group can read. `L` is the type of a connection to a peer.
pub(crate) struct GroupView<L> {
    /// The time of the event that is being handled.
    pub(crate) now: Now,
    pub(crate) id: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) own_address: String,
    pub(crate) config: Config,
    pub(crate) core_config: raft_core::Config,
    pub(crate) life: Lifecycle,
    pub(crate) peers: BTreeMap<NodeId, Peer<L>>,
    pub(crate) known_members: KnownMembers,
    /// When this node became the leader.
    pub(crate) leader_since: Option<Instant>,
    pub(crate) log_clock: LogClock,
    pub(crate) serving: Serving,
    pub(crate) integrity: Integrity,
    /// What this node tells its peers about its part in comparisons.
    pub(crate) replica_status: ReplicaStatus,
    /// This node's labels, or `None` if it has never had any.
    pub(crate) labels: Option<Labels>,
    /// The end of the log when this node, as the leader, last received commands.
    pub(crate) last_client_command: LogIndex,
    /// Whether this process has ever known a leader.
    pub(crate) has_known_leader: bool,
    /// Whether the first log entry, which contains the cluster id, is being read from disk.
    pub(crate) is_reading_first_entry: bool,
    /// Whether this node has a state machine.
    pub(crate) has_machine: bool,
    /// Whether the state is in a database.
    pub(crate) is_on_disk: bool,
    pub(crate) has_fingerprints: bool,
    pub(crate) variants: Option<Variants>,
}

/// The phase of a node's lifecycle.
pub(crate) enum Lifecycle {
    /// The data folder is new, so the node waits until every configured peer has answered.
    Forming {
        forming: FormationState,
        recovered: Recovered,
        /// The id that the cluster gets if this node becomes its first leader.
        cluster: ClusterId,
    },
    /// The node is taking part in its cluster.
    Running(Box<Raft>),
    /// The node is shutting down, and waits for earlier proposals to be committed.
    Draining {
        raft: Option<Box<Raft>>,
        deadline: Instant,
        /// Whether draining has finished, and the leadership is being transferred.
        is_handing_over: bool,
    },
    /// The node's components, such as the storage and the applier, are stopping.
    Closing,
    /// The node has failed.
    Failed {
        why: NodeFailure,
        failed_at: Instant,
        /// Whether all components of the node, such as the storage and the applier, have stopped.
        is_closed: bool,
        /// Whether the callers that wait for the node to stop have been answered.
        is_reported: bool,
    },
}

impl Lifecycle {
    /// Returns the Raft instance if it is running.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        match self {
            Self::Draining { raft, .. } => raft.as_deref(),
            _ => self.running(),
        }
    }

    /// Returns the Raft instance if it is running and the node is not shutting down.
    pub(crate) fn running(&self) -> Option<&Raft> {
        match self {
            Self::Running(raft) => Some(raft),
            _ => None,
        }
    }

    /// Whether the node has failed or is stopping its components.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self, Self::Closing | Self::Failed { .. })
    }
}

impl<L> GroupView<L> {
    /// Returns the Raft instance if it is running.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.life.raft()
    }

    /// The leader, if this node knows one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.raft().and_then(Raft::leader)
    }

    pub(crate) fn term(&self) -> Term {
        self.raft().map_or(Term(0), Raft::term)
    }

    /// The entry before the first one in this node's log.
    pub(crate) fn log_start(&self) -> LogIndex {
        self.raft()
            .map_or(LogIndex::ZERO, |raft| raft.log_start().index)
    }

    /// The latest configuration, which may not be committed.
    pub(crate) fn configuration(&self) -> Option<&Configuration> {
        self.raft().map(Raft::configuration)
    }

    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        self.configuration()
            .map(Configuration::members)
            .unwrap_or_default()
    }

    pub(crate) fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.configuration().into_iter().flat_map(|it| &it.voters);
        voters.copied().filter(|id| *id != self.id)
    }

    /// Whether this node is the only member, and most of the listed nodes belong to another cluster.
    pub(crate) fn is_outnumbered(&self) -> bool {
        self.known_members.has_found_other_cluster && self.is_only_member()
    }

    pub(crate) fn is_only_member(&self) -> bool {
        self.members() == [self.id].into()
    }

    pub(crate) fn is_connected(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.connected)
    }

    /// The latest status report of a peer.
    pub(crate) fn report_of(&self, id: NodeId) -> Option<&StatusReport> {
        self.peers.get(&id)?.report()
    }

    /// The last entry in this node's log.
    pub(crate) fn last_entry(&self) -> LogId {
        self.raft().map_or(LogId::ZERO, Raft::last)
    }

    /// Whether this node is the leader and is not shutting down.
    pub(crate) fn leads(&self) -> bool {
        matches!(&self.life, Lifecycle::Running(raft) if raft.role() == Role::Leader)
    }

    /// Returns the Raft instance if this node is the leader, even if the node is shutting down.
    pub(crate) fn as_leader(&self) -> Option<&Raft> {
        self.raft().filter(|raft| raft.role() == Role::Leader)
    }

    /// The features, limits and versions that this node announces in handshakes.
    pub(crate) fn abilities(&self) -> Abilities {
        let mut abilities = Abilities::default();
        abilities.max_command_bytes = self.config.max_command_bytes as u64;
        abilities.set_cluster_name(&self.config.cluster_name);

        let supported = self.serving.progress.supported;
        supported.add_to_abilities(&mut abilities);
        if let Some(variants) = self.variants {
            abilities.set_variants(variants.names);
        }
        abilities
    }

    /// Why a peer is not connected.
    pub(crate) fn disconnect_reason_of(&self, id: NodeId) -> String {
        self.peers
            .get(&id)
            .and_then(|peer| peer.disconnect_reason.clone())
            .unwrap_or_else(|| "no answer yet".to_owned())
    }

    /// After this time without a message from a node, a leader considers it offline.
    pub(crate) fn offline_timeout(&self) -> Duration {
        2 * TICK * self.core_config.election_timeout_ticks_min
    }

    pub(crate) fn peer_reports(
        &self,
        id: NodeId,
        condition: impl Fn(&StatusReport) -> bool,
    ) -> bool {
        self.report_of(id).is_some_and(condition)
    }
}

impl<L: Link> GroupView<L> {
    pub(crate) fn address_of(&self, id: NodeId, local: &LocalNode) -> Option<String> {
        self.addresses_of(id, local).into_iter().next()
    }

    /// The addresses of a peer, beginning with the one at which it is connected.
    pub(crate) fn addresses_of(&self, id: NodeId, local: &LocalNode) -> Vec<String> {
        let mut all = match self.peers.get(&id) {
            Some(peer) if peer.connected => vec![peer.link.address()],
            _ => Vec::new(),
        };
        for address in local.addresses(id) {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }
}
