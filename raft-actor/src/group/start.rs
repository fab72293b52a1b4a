//! Creates a [`Group`] from the data on its disk.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::membership::Configuration;
use raft_core::{ClusterId, LogId, LogIndex, NodeId, Raft, Recovered, Term};
use raft_net::{DiskState, TlsName};
use raft_storage::{Identity, LogStore, OpenedStore};

use crate::config::TICK;
use crate::delivery::lag::{Backlog, Lag};
use crate::delivery::{RecoverError, Replica};
use crate::group::clock::Clock;
use crate::group::cluster::take_part;
use crate::group::disk_loss::DiskInquiry;
use crate::group::lifecycle::EndCallers;
use crate::group::observer::{Observed, Observer};
use crate::group::ports::Ports;
use crate::group::refused::Refused;
use crate::group::serving::Handover;
use crate::group::{Group, Turn};
use crate::machine::Machine;
use crate::membership::changes::Changes;
use crate::membership::joining::{Admissions, Invitations, Search};
use crate::membership::leaving::Leaving;
use crate::membership::requests::Requests;
use crate::metrics::Registry;
use crate::proposals::queue::ProposalQueue;
use crate::proposals::router::ProposalRouter;
use crate::reads::PendingReads;
use crate::snapshots::SnapshotSchedule;
use crate::snapshots::file::Expected;
use crate::snapshots::retention::Retention;
use crate::upgrade::Upgrade;
use crate::view::Now;
use crate::view::formation::Forming;
use crate::view::log_clock::LogClock;
use crate::view::members::KnownMembers;
use crate::view::serving::Serving;
use crate::view::{GroupView, Lifecycle};
use crate::{Config, NodeFailure, StartError};

/// A group that is recovered and does not run yet.
pub(crate) struct GroupStart {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) core_config: raft_core::Config,
    pub(crate) identity: Identity,
    pub(crate) known_members: KnownMembers,
    /// What the disk contained.
    pub(crate) held: DiskState,
    /// The first entry of the log, and the snapshot before it.
    pub(crate) first: LogIndex,
    pub(crate) snapshot: LogId,
    /// Where the log ended.
    pub(crate) last: LogIndex,
    pub(crate) own_address: String,
    pub(crate) uses_tls: bool,
    has_machine: bool,
    log_clock: LogClock,
    serving: Serving,
    life: Lifecycle,
    clock_began: Duration,
}

/// What a group shares with the other parts of its node.
pub(crate) struct Shared {
    pub(crate) queue: Rc<ProposalQueue>,
    pub(crate) metrics: Registry,
    pub(crate) observed: Rc<Observed>,
    pub(crate) lag: Arc<Lag>,
    pub(crate) expected: Arc<Mutex<Expected>>,
}

/// What the recovery of a group needs, besides its disk.
pub(crate) struct Given {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    /// The configured nodes, with their addresses.
    pub(crate) addresses: BTreeMap<NodeId, String>,
    pub(crate) tls_names: BTreeMap<NodeId, TlsName>,
    pub(crate) uses_tls: bool,
    /// A random id, which the cluster gets if it is new and this node becomes its first leader.
    pub(crate) cluster: ClusterId,
    /// As [`Now::boot`].
    pub(crate) boot: Duration,
}

/// The group, the replica of the state, the log, and the positions of the subscribers with a cursor.
pub(crate) type Recovery = (
    GroupStart,
    Replica,
    Box<dyn LogStore>,
    BTreeMap<String, LogIndex>,
);

impl GroupStart {
    /// Recovers the replica and the protocol from the disk.
    ///
    /// # Errors
    /// The state cannot be restored, or the configuration contradicts the disk.
    pub(crate) fn recover(
        given: Given,
        machine: Option<Box<dyn Machine>>,
        opened: OpenedStore,
    ) -> Result<Recovery, StartError> {
        let Given {
            id,
            config,
            addresses,
            tls_names,
            uses_tls,
            cluster,
            boot,
        } = given;
        let mut core_config = config.core(id, []);
        if machine.is_none() {
            core_config.compaction_margin_entries = config.retention.unwrap_or(u64::MAX);
        }
        let OpenedStore {
            store,
            mut recovered,
            mut identity,
            cursors,
        } = opened;
        let mut replica = Replica::new(machine);
        let snapshot = recovered.snapshot.as_ref().map(|snapshot| snapshot.last);
        replica
            .recover(store.snapshots().as_ref(), snapshot)
            .map_err(|error| match error {
                RecoverError::OwnDisk(why) => StartError::OwnDisk(why),
                RecoverError::Snapshot { last, why } => StartError::Restore { last, why },
            })?;
        let applied = replica.applied();
        if term_at(&recovered, applied.index) != Some(applied.term) {
            let last = recovered.last;
            return Err(StartError::OwnDisk(format!(
                "it includes entry {applied}, but the log ends at entry {last}"
            )));
        }
        recovered.applied = applied.index;
        identity.cluster = identity.cluster.or(replica.cluster);
        replica.log_begins_at(recovered.log_start.index.next());
        // Each start has another seed for election timeouts, so that nodes do not repeatedly campaign at the same time.
        core_config.seed = (identity.incarnation.0 as u64) ^ identity.starts.rotate_left(32);
        core_config.start = identity.starts;
        let held = DiskState {
            term: recovered.hard_state.term,
            last: recovered.last,
        };
        let (first, last) = (recovered.log_start.index.next(), recovered.last.index);
        let progress = replica.progress();
        let log_clock = LogClock::recover(store.reader().as_ref(), &progress, last)
            .map_err(NodeFailure::from)?;
        let life = match &identity.known {
            None => {
                let listed = addresses.keys().copied().collect();
                let forming = Forming::new(id, identity.incarnation, listed);
                Lifecycle::Forming {
                    forming,
                    recovered,
                    cluster,
                }
            }
            Some(known) => {
                let raft = take_part(&mut core_config, known, recovered, cluster)?;
                same_nodes(&raft, known, &addresses)?;
                Lifecycle::Running(Box::new(raft))
            }
        };
        let known = identity.known.clone().unwrap_or_default();
        let recorded = known.about.get(&id).map(|about| about.address.clone());
        let start = Self {
            id,
            own_address: config.own_address().or(recorded).unwrap_or_default(),
            config,
            core_config,
            identity,
            known_members: KnownMembers {
                known,
                listed: addresses,
                tls_names,
                changed: false,
                seen: None,
            },
            held,
            first,
            snapshot: snapshot.unwrap_or(LogId::ZERO),
            last,
            uses_tls,
            has_machine: replica.has_machine(),
            log_clock,
            serving: Serving::new(progress, last),
            life,
            clock_began: boot,
        };
        Ok((start, replica, store, cursors))
    }

    /// Creates the group. Its first event must be [`Started`](crate::group::event::Event::Started).
    pub(crate) fn group<P: Ports>(self, ports: P, shared: Shared, now: Now) -> Group<P> {
        let Self {
            id,
            config,
            core_config,
            identity,
            known_members,
            snapshot,
            own_address,
            uses_tls,
            has_machine,
            log_clock,
            serving,
            life,
            clock_began,
            ..
        } = self;
        // With leases on, no tick may count time that passed before a message that was handed over earlier.
        let ticks_max = match core_config.lease_drift_ticks {
            Some(_) => 1,
            None => core_config.heartbeat_ticks,
        };
        let retention = config.retention.filter(|_| !has_machine);
        Group {
            ports,
            view: GroupView {
                now,
                id,
                incarnation: identity.incarnation,
                cluster: identity.cluster,
                own_address,
                core_config,
                life,
                peers: BTreeMap::new(),
                known_members,
                leads_since: None,
                log_clock,
                serving,
                took_part: false,
                is_reading_first_entry: false,
                early_campaign: config.early_campaign,
                steps: config.steps,
            },
            clock: Clock::new(TICK, ticks_max, clock_began, now.boot),
            router: ProposalRouter::new(&config, identity.starts),
            queue: shared.queue,
            backlog: Backlog::new(shared.lag),
            admissions: Admissions::new(&config, uses_tls, now.instant),
            invitations: Invitations::default(),
            search: Search::new(&config),
            snapshots: SnapshotSchedule::new(
                &config.snapshots,
                retention.map(Retention::new),
                snapshot.index,
            ),
            pending_reads: PendingReads::default(),
            requests: Requests::new(identity.starts),
            changes: Changes::default(),
            leaving: Leaving::default(),
            upgrade: Upgrade::new(&config),
            handover: Handover::new(now.instant),
            inquiry: DiskInquiry::new(config.election_timeout_min, now.instant),
            turn: Turn::new(),
            observer: Observer::new(id, &shared.metrics, shared.observed),
            expected: shared.expected,
            refused: Refused::new(&shared.metrics),
            end_callers: EndCallers::default(),
        }
    }
}

/// The term of the entry at `index`, if the log reaches there.
fn term_at(recovered: &Recovered, index: LogIndex) -> Option<Term> {
    if index > recovered.last.index || index < recovered.log_start.index {
        return None;
    }
    let mut runs = std::iter::once(&recovered.log_start).chain(&recovered.terms);
    runs.rfind(|run| run.index <= index).map(|run| run.term)
}

/// Fails if the configured peers differ from the members of a cluster that still has its first members. After a change
/// of the members, the configured peers only provide addresses, and a peer that is not a member is logged.
fn same_nodes(
    raft: &Raft,
    known: &Configuration,
    addresses: &BTreeMap<NodeId, String>,
) -> Result<(), StartError> {
    let members = raft.configuration().members();
    let is_as_born = known.votes(raft.id()) && members == known.members();
    if is_as_born && !addresses.is_empty() && !members.iter().eq(addresses.keys()) {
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
