//! The state of a [`Group`](super::Group) that all of its parts can read.

pub(crate) mod departure;
pub(crate) mod link;
pub(crate) mod log_clock;
pub(crate) mod members;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{ClusterId, Incarnation, NodeId, Raft, Recovered, Role};
use raft_net::Abilities;
use tokio::sync::Semaphore;

use crate::config::TICK;
use crate::formation::Forming;
use crate::serving::{Reported, Serving};
use crate::view::departure::Departure;
use crate::view::log_clock::LogClock;
use crate::view::members::KnownMembers;
use crate::{Config, NodeFailure};

pub(crate) use link::{Link, NotSent, Urgency};

/// The time of one event. Everything that the event causes happens at this time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    /// The monotonic clock, for timeouts. It stands still while the machine is suspended.
    pub(crate) instant: Instant,
    /// The time since the machine was started, for the ticks of the protocol. It goes on while the machine is
    /// suspended, because leases do.
    pub(crate) boot: Duration,
}

/// See the [module](self). `L` is the connection to a peer.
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
    pub(crate) leads_since: Option<Instant>,
    pub(crate) log_clock: LogClock,
    pub(crate) serving: Serving,
    /// Whether this process has known a leader.
    pub(crate) took_part: bool,
    /// Whether the first entry, which names the cluster, is being read from the log.
    pub(crate) is_reading_first_entry: bool,
}

/// What a node is doing.
pub(crate) enum Lifecycle {
    /// It waits until every configured peer has answered, because its data folder is new.
    Forming {
        forming: Forming,
        recovered: Recovered,
        /// The id of the cluster, if this node becomes its first leader.
        cluster: ClusterId,
    },
    /// It takes part.
    Running(Box<Raft>),
    /// It is shutting down, and waits for earlier proposals to be committed.
    Draining {
        raft: Option<Box<Raft>>,
        until: Instant,
        /// Whether this is done, and the leadership is being transferred.
        hands_over: bool,
    },
    /// Its parts are ending.
    Closing,
    /// It has failed.
    Failed {
        why: NodeFailure,
        since: Instant,
        /// Whether all parts have ended.
        is_closed: bool,
        /// Whether the callers that wait for the end were answered.
        is_reported: bool,
    },
}

/// A peer as this node sees it.
pub(crate) struct Peer<L> {
    pub(crate) link: L,
    /// Whether the log of this node does not contain it yet. Then it is forgotten when it disconnects.
    pub(crate) is_provisional: bool,
    pub(crate) connected: bool,
    /// Whether its program does not support switches of versions.
    pub(crate) is_first_release: bool,
    /// What its program supports, according to the last handshake.
    pub(crate) abilities: Abilities,
    pub(crate) reported: Option<Reported>,
    /// The signs that its process has ended.
    pub(crate) departure: Departure,
    /// Why it is not connected.
    pub(crate) disconnect_reason: Option<String>,
    /// Whether it refuses this node permanently.
    pub(crate) refuses: bool,
    /// Whether it does so because this node was removed.
    pub(crate) reports_removal: bool,
    /// [`MAX_PENDING_DIGESTS`] permits for its digests.
    pub(crate) digests: Arc<Semaphore>,
}

/// The most digests of one peer that wait to be compared. It sends ten per second.
pub(crate) const MAX_PENDING_DIGESTS: usize = 16;

impl Lifecycle {
    /// The protocol, while it runs.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        match self {
            Self::Draining { raft, .. } => raft.as_deref(),
            _ => self.running(),
        }
    }

    /// The protocol, while it runs and the node is not shutting down.
    pub(crate) fn running(&self) -> Option<&Raft> {
        match self {
            Self::Running(raft) => Some(raft),
            _ => None,
        }
    }

    /// Whether the node has failed or is closing its parts.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self, Self::Closing | Self::Failed { .. })
    }
}

impl<L> Peer<L> {
    pub(crate) fn new(link: L) -> Self {
        Self {
            link,
            is_provisional: false,
            connected: false,
            is_first_release: false,
            abilities: Abilities::default(),
            reported: None,
            departure: Departure::default(),
            disconnect_reason: None,
            refuses: false,
            reports_removal: false,
            digests: Arc::new(Semaphore::new(MAX_PENDING_DIGESTS)),
        }
    }
}

impl<L> GroupView<L> {
    /// The protocol, while it runs.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.life.raft()
    }

    /// The leader, if this node knows one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.raft().and_then(Raft::leader)
    }

    /// Whether this node leads and takes part.
    pub(crate) fn leads(&self) -> bool {
        matches!(&self.life, Lifecycle::Running(raft) if raft.role() == Role::Leader)
    }

    /// The protocol, if this node leads, even if it is about to end.
    pub(crate) fn leading(&self) -> Option<&Raft> {
        self.raft().filter(|raft| raft.role() == Role::Leader)
    }

    /// Why a peer is not connected.
    pub(crate) fn disconnect_reason_of(&self, id: NodeId) -> String {
        let trouble = self
            .peers
            .get(&id)
            .and_then(|peer| peer.disconnect_reason.clone());
        trouble.unwrap_or_else(|| "no answer yet".to_owned())
    }

    /// After this time without a message from a node, a leader considers it offline.
    pub(crate) fn offline_timeout(&self) -> Duration {
        2 * TICK * self.core_config.election_timeout_ticks_min
    }
}

impl<L: Link> GroupView<L> {
    /// The addresses of a peer: first the one at which it is connected, then `others`.
    pub(crate) fn peer_addresses(&self, id: NodeId, others: Vec<String>) -> Vec<String> {
        let peer = self.peers.get(&id).filter(|peer| peer.connected);
        let reached = peer.map(|peer| peer.link.address());
        let mut all: Vec<_> = reached.into_iter().collect();
        for address in others {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }
}
