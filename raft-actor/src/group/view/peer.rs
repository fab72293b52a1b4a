//! What this node knows about each node to which it connects.

use std::sync::Arc;
use std::time::Instant;

use raft_net::{Abilities, Refusal};
use tokio::sync::Semaphore;

use super::departure::PeerExitDetector;
use super::messages::status_report::REPORT_INTERVAL;
use super::messages::summary::Summary;
use super::replication::Replication;
use super::serving::PeerReportState;
use crate::group::{ReplicaStatus, StatusReport};
use crate::ledger::Versions;
use crate::message::labels::Labels;

/// A peer as this node sees it.
pub(crate) struct Peer<L> {
    pub(crate) link: L,
    /// Whether the peer does not appear in this node's log yet. Such a peer is removed when it disconnects.
    pub(crate) is_provisional: bool,
    pub(crate) connected: bool,
    /// The features and versions that the peer supports, according to its last handshake. Empty until the peer
    /// [is introduced](Self::is_introduced).
    pub(crate) abilities: Abilities,
    pub(crate) reported: Option<PeerReportState>,
    /// The evidence that the peer's process has ended.
    pub(crate) exit_detector: PeerExitDetector,
    /// Why the peer is not connected.
    pub(crate) disconnect_reason: Option<String>,
    /// Why the last attempt to connect was refused, by the peer or by this node.
    pub(crate) refusal: Option<Refusal>,
    /// Whether the last attempt to connect has found that nothing listens at the peer's previous address.
    pub(crate) is_port_closed: bool,
    /// Whether the peer refuses this node permanently.
    pub(crate) refuses: bool,
    /// Whether the peer refuses this node because this node was removed from the cluster.
    pub(crate) reports_removal: bool,
    /// Limits how many of the peer's digests (hashes of applied results) wait to be compared, to
    /// [`MAX_PENDING_DIGESTS`].
    pub(crate) digest_permits: Arc<Semaphore>,
    pub(crate) record: PeerRecord,
}

/// The maximum number of digests (hashes of applied results) per peer that wait to be compared. A peer sends ten per
/// second.
const MAX_PENDING_DIGESTS: usize = 16;

/// What reports need to know about one peer.
#[derive(Default)]
pub(crate) struct PeerRecord {
    /// Whether the peer holds the switch of versions. `None` until it reports that on its current connection, because it
    /// may have restarted with another setting.
    pub(crate) holds_switch: Option<bool>,
    /// When the peer was last known to be there, if it is not connected.
    pub(crate) lost_at: Option<Instant>,
    pub(crate) has_connected: bool,
    /// The labels in the last progress report.
    pub(crate) labels: Option<Labels>,
    /// The peer's last status in comparisons.
    pub(crate) replica: Option<ReplicaStatus>,
    /// When the last progress report arrived on the current connection.
    pub(crate) progress_at: Option<Instant>,
    /// How often the peer had started at its last handshake.
    starts: u64,
    /// The last progress of the peer's log, on any connection to its current process.
    pub(crate) replication: Option<Replication>,
    /// When the oldest unanswered request was sent.
    pub(crate) asked_at: Option<Instant>,
    /// The last answer, and when it arrived.
    pub(crate) answer: Option<(Instant, Summary)>,
    /// The start count of the peer and the sequence number of its last event that was copied to the history.
    pub(crate) last_event: (u64, u64),
}

impl PeerRecord {
    /// Returns the time of the peer's last progress report, if the next one is overdue.
    pub(crate) fn quiet_since(&self, now: Instant) -> Option<Instant> {
        self.progress_at
            .filter(|at| now > *at + 2 * REPORT_INTERVAL)
    }

    /// Records the number of starts in a handshake. The time before a restart is no lack of progress.
    pub(crate) fn record_start(&mut self, starts: u64) {
        if self.starts != starts {
            self.starts = starts;
            self.replication = None;
        }
    }
}

impl<L> Peer<L> {
    pub(crate) fn new(link: L) -> Self {
        Self {
            link,
            is_provisional: false,
            connected: false,
            abilities: Abilities::default(),
            reported: None,
            exit_detector: PeerExitDetector::default(),
            disconnect_reason: None,
            refusal: None,
            is_port_closed: false,
            refuses: false,
            reports_removal: false,
            digest_permits: Arc::new(Semaphore::new(MAX_PENDING_DIGESTS)),
            record: PeerRecord::default(),
        }
    }

    /// Whether the peer has completed a handshake with this process, in either direction. It may have disconnected since.
    pub(crate) fn is_introduced(&self) -> bool {
        self.abilities.has(Abilities::REQUIRED)
    }

    /// The peer's latest status report.
    pub(crate) fn report(&self) -> Option<&StatusReport> {
        self.reported.as_ref().map(|state| &state.report)
    }
}

impl Versions {
    /// Returns the versions that a node supports, given the abilities from its handshake.
    pub(crate) fn of(abilities: Abilities) -> Self {
        Self {
            library: abilities.library_version,
            machine: abilities.machine_version,
        }
    }

    /// Adds these versions, and the features of this release, to the abilities that this node sends to its peers.
    pub(crate) fn add_to_abilities(self, abilities: &mut Abilities) {
        abilities.features |= Abilities::REQUIRED;
        abilities.library_version = self.library;
        abilities.machine_version = self.machine;
    }
}
