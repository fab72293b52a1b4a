//! Creates a [`Group`] from the data on its disk.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use raft_core::membership::Configuration;
use raft_core::{ClusterId, LogId, LogIndex, NodeId, Raft};
use raft_net::{DiskState, LocalNode, Tls};
use raft_storage::{LogStore, OpenedStore};

use crate::config::TICK;
use crate::group::commands::proposals::queue::ProposalQueue;
use crate::group::commands::proposals::router::ProposalRouter;
use crate::group::commands::upgrade::UpgradeState;
use crate::group::integrity::compare::Comparer;
use crate::group::leadership::handover::HandoverState;
use crate::group::membership::disk_loss::DiskLossCheck;
use crate::group::membership::formation::create_protocol;
use crate::group::membership::joining::{Admissions, MemberSearch};
use crate::group::membership::only_voter::describe_only_member;
use crate::group::membership::requests::PendingRequests;
use crate::group::snapshots::checkpoints::MARGIN_FACTOR;
use crate::group::snapshots::damage::Healing;
use crate::group::snapshots::incoming::IncomingSnapshots;
use crate::group::snapshots::progress::SnapshotProgress;
use crate::group::snapshots::retention::Retention;
use crate::group::snapshots::space::SpaceMonitor;
use crate::group::snapshots::{SnapshotSchedule, StoredSnapshot};
use crate::group::status::observer::{PublishedState, StatusPublisher};
use crate::group::view::log_clock::LogClock;
use crate::group::view::members::{FormationState, KnownMembers};
use crate::group::view::refused::RefusalTracker;
use crate::group::view::serving::Serving;
use crate::group::view::tick_clock::TickClock;
use crate::group::{Group, GroupView, Lifecycle, Now, Ports, ReplicaStatus};
use crate::machine::snapshot_file;
use crate::metrics::{NodeMetrics, Registry};
use crate::shared::integrity::Integrity;
use crate::shared::link::Link;
use crate::shared::memory::SharedMemory;
use crate::shared::message::RecoveredState;
use crate::{Config, NodeFailure, StartError};

/// A group that has been recovered from disk but is not running yet. `L` is the type of a connection to a peer.
pub(crate) struct RecoveredGroup<L> {
    pub(crate) view: GroupView<L>,
    /// The term and the last entry that the disk contained.
    disk_state: DiskState,
    /// The index of the first entry in the log.
    pub(crate) first_index: LogIndex,
    pub(crate) snapshot: StoredSnapshot,
    /// The index of the last entry in the log.
    pub(crate) last_index: LogIndex,
    pub(crate) space: Arc<SpaceMonitor>,
}

/// The state that a group shares with the other components of its node.
pub(crate) struct GroupHandles {
    pub(crate) queue: Rc<ProposalQueue>,
    pub(crate) metrics: Registry,
    pub(crate) published_state: Rc<PublishedState>,
    pub(crate) memory: Arc<SharedMemory>,
    /// Receives snapshots from the leader.
    pub(crate) incoming_snapshots: Arc<IncomingSnapshots>,
    pub(crate) snapshot_progress: SnapshotProgress,
}

/// Everything that is recovered from disk at startup: the group, the log store, and the saved positions of named
/// subscribers.
pub(crate) type RecoveredNode<L> = (
    RecoveredGroup<L>,
    Box<dyn LogStore>,
    BTreeMap<String, LogIndex>,
);

impl<L: Link> RecoveredGroup<L> {
    /// Recovers the protocol from the disk. `addresses` are the configured peers. `cluster` is a random id, which the
    /// cluster gets if it is new and this node becomes its first leader.
    ///
    /// # Errors
    /// The configuration contradicts the disk.
    pub(crate) fn recover(
        config: Config,
        addresses: BTreeMap<NodeId, String>,
        state: &RecoveredState,
        opened: OpenedStore,
        cluster: ClusterId,
        now: Now,
    ) -> Result<RecoveredNode<L>, StartError> {
        let id = opened.identity.node.unwrap_or_default();
        let mut core_config = config.to_core_config(id, []);
        if !state.has_machine {
            core_config.compaction_margin_entries = config.retention.unwrap_or(u64::MAX);
        } else if state.kind_on_disk.is_some() {
            core_config.compaction_margin_entries = core_config
                .compaction_margin_entries
                .saturating_mul(MARGIN_FACTOR);
        }

        let OpenedStore {
            store,
            mut recovered,
            mut identity,
            cursors,
        } = opened;
        let (notes, cursors) = cursors
            .into_iter()
            .partition(|(name, _)| name.starts_with(raft_storage::notes::PREFIX));

        describe_only_member(id, &config, identity.known.as_mut(), &mut recovered);
        let snapshot = recovered.snapshot.as_ref().map(|snapshot| snapshot.last);
        recovered.applied = state.progress.index;

        // Each process uses a different seed for election timeouts, so that nodes do not repeatedly campaign at the
        // same time.
        core_config.seed = (identity.incarnation.0 as u64) ^ identity.starts.rotate_left(32);
        core_config.start = identity.starts;

        let disk_state = DiskState {
            term: recovered.hard_state.term,
            last: recovered.last,
        };
        let first_index = recovered.log_start.index.next();
        let last = recovered.last.index;
        let progress = state.progress;
        let log_clock = LogClock::recover(store.reader().as_ref(), &progress, last)
            .map_err(NodeFailure::from)?;

        let life = match &identity.known {
            None => {
                let listed = addresses.keys().copied().collect();
                let forming = FormationState::new(id, identity.incarnation, listed);
                Lifecycle::Forming {
                    forming,
                    recovered,
                    cluster,
                }
            }
            Some(known) => {
                let raft = create_protocol(&mut core_config, known, recovered, cluster)?;
                check_configured_peers(&raft, known, &addresses)?;
                Lifecycle::Running(Box::new(raft))
            }
        };

        let known = identity.known.unwrap_or_default();
        let recorded = known.about.get(&id).map(|about| about.address.clone());
        let space = Arc::new(SpaceMonitor::new(&config, state));
        let view = GroupView {
            now,
            id,
            incarnation: identity.incarnation,
            cluster: identity.cluster.or(state.cluster),
            own_address: config.advertised_address().or(recorded).unwrap_or_default(),
            core_config,
            life,
            peers: BTreeMap::new(),
            known_members: KnownMembers {
                recorded: known,
                configured_addresses: addresses,
                ..KnownMembers::default()
            },
            leader_since: None,
            log_clock,
            serving: Serving::new(progress, last),
            integrity: Integrity::of(&notes),
            replica_status: ReplicaStatus::default(),
            labels: (!config.labels.is_empty()).then(|| config.labels.clone()),
            last_client_command: LogIndex::ZERO,
            has_known_leader: false,
            is_reading_first_entry: false,
            has_machine: state.has_machine,
            is_on_disk: state.kind_on_disk.is_some(),
            has_fingerprints: state.has_fingerprints,
            variants: state.variants,
            config,
        };

        let start = Self {
            view,
            disk_state,
            first_index,
            snapshot: StoredSnapshot {
                last: snapshot.unwrap_or(LogId::ZERO),
                bytes: snapshot.map_or(0, |last| {
                    snapshot_file::size_bytes(store.snapshots().as_ref(), last)
                }),
                kind_on_disk: state.kind_on_disk,
            },
            last_index: last,
            space,
        };
        Ok((start, store, cursors))
    }

    /// Creates the handles that the group shares with the node's other components. At most `max_unapplied_bytes` of
    /// committed entries wait in memory.
    pub(crate) fn create_handles(
        &self,
        store: &dyn LogStore,
        max_unapplied_bytes: usize,
        now: Instant,
    ) -> GroupHandles {
        let metrics = Registry::new(self.view.id);
        let memory = Arc::new(SharedMemory::new(max_unapplied_bytes));
        let stop_failures = memory.stop_failures.clone();
        let queue = ProposalQueue::new(&self.view.config, &metrics, stop_failures, now);
        let space = Arc::clone(&self.space);
        let incoming = IncomingSnapshots::new(store.snapshots(), self.view.has_machine, space);

        GroupHandles {
            queue: Rc::new(queue),
            metrics,
            published_state: Rc::default(),
            memory,
            snapshot_progress: SnapshotProgress::default(),
            incoming_snapshots: Arc::new(incoming),
        }
    }

    /// Creates the state against which handshakes are validated. `found` are addresses that other nodes have reported.
    pub(crate) fn local_node(
        &self,
        tls: Option<Tls>,
        found: &BTreeMap<NodeId, String>,
    ) -> LocalNode {
        let view = &self.view;
        let mut members = view.known_members.initial_members();
        if let Some(own) = members.get_mut(&view.id) {
            own.incarnation = Some(view.incarnation);
        }

        let mut local = LocalNode::new(
            view.id,
            view.incarnation,
            view.core_config.start,
            view.cluster,
            members,
            self.disk_state,
        );
        if let Some(tls) = tls {
            local = local.with_tls(tls);
        }

        for (id, address) in found.iter().chain(&view.known_members.configured_addresses) {
            local.list(*id, address);
        }
        local.advertise(&view.own_address);
        local.set_abilities(view.abilities());
        local
    }

    /// Creates the group. Its first event must be [`Started`](crate::group::event_loop::event::Event::Started).
    pub(crate) fn into_group<P: Ports<Link = L>>(
        self,
        ports: P,
        shared: &GroupHandles,
        now: Now,
    ) -> Group<P> {
        let mut view = self.view;
        let recovered_at = view.now.since_boot;
        view.now = now;
        let config = &view.config;

        // With lease reads, each event advances Raft by at most one tick, because a tick must not count time that
        // passed before a message that Raft has already received.
        let max_ticks = match view.core_config.lease_drift_ticks {
            Some(_) => 1,
            None => view.core_config.heartbeat_ticks,
        };
        let retention = if view.has_machine {
            None
        } else {
            config.retention
        };
        let starts = view.core_config.start;
        let has_certificates = ports.local().has_certificates();

        Group {
            ports,
            memory: Arc::clone(&shared.memory),
            outbox: Default::default(),
            clock: TickClock::new(TICK, max_ticks, recovered_at, now.since_boot),
            metrics: NodeMetrics::new(&shared.metrics),
            history: Default::default(),
            refusals: RefusalTracker::new(&shared.metrics),
            queue: Rc::clone(&shared.queue),
            router: ProposalRouter::new(config, starts),
            pending_reads: Default::default(),
            own_entries: Default::default(),
            timer: Default::default(),
            version_upgrade: UpgradeState::new(config),
            leader_requests: PendingRequests::new(starts),
            changes: Default::default(),
            leave_state: Default::default(),
            admissions: Admissions::new(config, has_certificates, now.instant),
            invitations: Default::default(),
            search: MemberSearch::new(config),
            disk_loss_check: DiskLossCheck::new(config.election_timeout_min, now.instant),
            snapshots: SnapshotSchedule::new(
                view.id,
                &config.snapshots,
                retention.map(Retention::new),
                self.snapshot,
                now.instant,
            ),
            incoming_snapshots: Arc::clone(&shared.incoming_snapshots),
            snapshot_progress: shared.snapshot_progress.clone(),
            space: self.space,
            pace: Default::default(),
            healing: Healing::new(view.has_machine),
            rebuild: Default::default(),
            comparer: Comparer::new(&view, &shared.metrics),
            conversion: Default::default(),
            leader_handover: HandoverState::new(now.instant),
            slow_disk: Default::default(),
            wrong_clocks: Default::default(),
            clock_warning: Default::default(),
            health: Default::default(),
            observer: StatusPublisher::new(view.id, Rc::clone(&shared.published_state)),
            reporter: Default::default(),
            stop_waiters: Default::default(),
            view,
        }
    }
}

/// Fails if the configured peers differ from the members of a cluster that still has its first members. After a change
/// of the members, the configured peers only provide addresses, and a peer that is not a member is logged.
fn check_configured_peers(
    raft: &Raft,
    known: &Configuration,
    addresses: &BTreeMap<NodeId, String>,
) -> Result<(), StartError> {
    let members = raft.configuration().members();
    let has_first_members = known.votes(raft.id()) && members == known.members();
    if has_first_members && !addresses.is_empty() && !members.iter().eq(addresses.keys()) {
        return Err(StartError::OtherPeers {
            stored: members.into_iter().collect(),
            listed: addresses.keys().copied().collect(),
        });
    }

    for id in addresses.keys().filter(|id| !members.contains(id)) {
        if !members.is_empty() {
            tracing::warn!(peer = %id, "node {id} is in the list of peers, but is not a member of the cluster");
        }
    }
    Ok(())
}
