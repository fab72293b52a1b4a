//! Starts a node: opens its data folder, binds its address, and creates its actors.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use actix::prelude::*;
use raft_core::{ClusterId, LogIndex, NodeId, Raft, Recovered};
use raft_net::{
    Abilities, BoundListener, FrameEncoder, Limits, Listener, LocalNode, PeerEvent, Recipients,
    SnapshotSender, Tls, TlsFiles, TlsName,
};
use raft_storage::{
    LogReads, LogStorage, LogStore, MetadataUpdate, OpenedStore, offline, open_folder,
};
use tokio::sync::watch;

use crate::api::actor::RaftActor;
use crate::api::unconfirmed::Unconfirmed;
use crate::clocks::boot_time;
use crate::config::Store;
use crate::delivery::lag::Lag;
use crate::delivery::{Delivery, DeliveryParts, Replica, Thread};
use crate::group::observer::Observed;
use crate::group::start::{Given, GroupStart, Shared};
use crate::machine::{BytesStateMachine, Machine};
use crate::metrics::Registry;
use crate::node::Node;
use crate::node::parts::{Parts, Senders};
use crate::node::shell::{ForContext, Shell};
use crate::node::write_report::WriteReport;
use crate::proposals::queue::ProposalQueue;
use crate::reads::Reading;
use crate::snapshots::file::Incoming;
use crate::view::Now;
use crate::view::members::add_listed_addresses;
use crate::{Config, ConfigError, NodeFailure, StartError};

impl RaftActor {
    /// Starts a node without a state machine. Its subscribers receive the committed commands.
    ///
    /// Call it within an actix system. It opens the data folder, which blocks for about half a second for each million
    /// log entries, and starts the actors of the node on threads of their own. A new cluster with a list of peers
    /// starts when all of its nodes are running. After that, a majority is enough.
    ///
    /// The node runs until it receives [`Shutdown`](crate::Shutdown) or [`Leave`](crate::Leave), or until it fails.
    /// Dropping the returned address does not stop it. [`WaitForEnd`](crate::WaitForEnd) waits until it has stopped,
    /// and returns the reason.
    ///
    /// # Errors
    /// [`StartError`] describes the problem with the configuration, the data folder or the address.
    pub fn spawn(config: Config) -> Result<Addr<Self>, StartError> {
        start(config, None)
    }

    /// Starts a node with a state machine. Apart from that, it does the same as [`spawn`](Self::spawn).
    ///
    /// Pass a state machine in its initial state: the node restores the state from the last snapshot and the log,
    /// unless the state machine [stores it itself](BytesStateMachine::is_persistent). All nodes of a cluster must use
    /// the same state machine.
    ///
    /// # Errors
    /// Those of [`spawn`](Self::spawn), and [`StartError::Restore`] or [`StartError::OwnDisk`] if the state cannot be
    /// restored.
    pub fn spawn_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        start(config, Some(Box::new(machine)))
    }
}

/// Continues with the node in the data folder, or starts a new one with the configured peers.
fn start(config: Config, machine: Option<Box<dyn Machine>>) -> Result<Addr<RaftActor>, StartError> {
    let prepared = Prepared::new(config, machine)?;
    let identity = &prepared.opened.identity;
    match (identity.node, &identity.known) {
        (None, _) => Err(ConfigError::NotBorn.into()),
        (Some(id), None) if prepared.addresses.is_empty() => Err(ConfigError::Unborn { id }.into()),
        (Some(id), None) => {
            prepared.warn_of_join_settings();
            prepared.go(id)
        }
        (Some(id), Some(_)) => prepared.go(id),
    }
}

/// A node that does not run yet. Its data folder is open, and its address is bound.
pub(crate) struct Prepared {
    pub(crate) config: Config,
    machine: Option<Box<dyn Machine>>,
    pub(crate) addresses: BTreeMap<NodeId, String>,
    /// The addresses of nodes, as other nodes have reported them.
    pub(crate) found: BTreeMap<NodeId, String>,
    /// The TLS files, without a check of the node's own name, because its id may not be known yet.
    pub(crate) tls: Option<Tls>,
    files: Option<TlsFiles>,
    tls_names: BTreeMap<NodeId, TlsName>,
    pub(crate) opened: OpenedStore,
    /// `None` while another listener answers requests, before the node has an id.
    pub(crate) bound: Option<BoundListener>,
}

impl Prepared {
    pub(crate) fn new(
        config: Config,
        machine: Option<Box<dyn Machine>>,
    ) -> Result<Self, StartError> {
        System::try_current().ok_or(StartError::NoSystem)?;
        if config.current_thread {
            // The actors will be tasks of this thread's runtime, so it must be running.
            let runs = tokio::runtime::Handle::try_current().is_ok();
            let here = Arbiter::try_current().filter(|_| runs);
            here.ok_or(StartError::NoSystem)?;
        }
        let addresses = config.validate()?;
        let any = config.id.unwrap_or(NodeId(1));
        let core_config = config.core(any, addresses.keys().copied());
        Raft::new(core_config, Recovered::default()).map_err(ConfigError::Core)?;
        let (tls, files, tls_names) = match config.checked_tls()? {
            Some((files, names)) => (Some(Tls::load(files.clone(), None)?), Some(files), names),
            None => (None, None, BTreeMap::new()),
        };
        let mut opened = open(&config)?;
        if opened.identity.has_departed() {
            let node = opened.identity.node;
            return Err(StartError::Departed { node });
        }
        if let Some(known) = &mut opened.identity.known {
            add_listed_addresses(known, &addresses);
        }
        let listed = config.id.and_then(|id| addresses.get(&id));
        let own = [config.listen.as_ref(), config.at.as_ref(), listed];
        let listen = own
            .into_iter()
            .flatten()
            .next()
            .cloned()
            .unwrap_or_default();
        let bound = Listener::bind(listen.as_str())?;
        let address = bound.local_addr();
        if tls.is_none() && !config.insecure && !address.ip().to_canonical().is_loopback() {
            return Err(StartError::Insecure { address });
        }
        Ok(Self {
            config,
            machine,
            addresses,
            found: BTreeMap::new(),
            tls,
            files,
            tls_names,
            opened,
            bound: Some(bound),
        })
    }

    /// Logs the settings that have no effect, because this node creates a cluster instead of joining one.
    pub(crate) fn warn_of_join_settings(&self) {
        let config = &self.config;
        for (setting, is_set) in [
            ("learner", config.learner),
            ("replacing", config.replacing.is_some()),
        ] {
            if is_set {
                tracing::warn!(
                    "ignoring the setting `{setting}`, which applies only to `join`: this node starts as a voter of a \
                     new cluster"
                );
            }
        }
    }

    /// Records the id of the node, its cluster or the members on the disk.
    pub(crate) fn record(&mut self, record: MetadataUpdate) -> Result<(), StartError> {
        let failed = |error| StartError::Node(NodeFailure::from(error));
        self.opened.store.record(&record).map_err(failed)?;
        let identity = &mut self.opened.identity;
        identity.node = record.node.or(identity.node);
        identity.cluster = record.cluster.or(identity.cluster);
        identity.known = record.known.or(identity.known.take());
        Ok(())
    }

    /// The name that the node's own certificate must contain if its id is `id`.
    fn own_tls_name(&self, id: NodeId) -> TlsName {
        let known = self.opened.identity.known.as_ref();
        let recorded = known.and_then(|known| Some(known.about.get(&id)?.tls_name.clone()));
        let own = [self.config.own_tls_name.clone(), recorded];
        let own = own
            .into_iter()
            .flatten()
            .find_map(|name| TlsName::new(name).ok());
        let listed = || self.tls_names.get(&id).cloned();
        own.or_else(listed).unwrap_or_else(|| TlsName::of(id))
    }

    /// Starts the node with this id.
    pub(crate) fn go(self, id: NodeId) -> Result<Addr<RaftActor>, StartError> {
        let own_name = self.own_tls_name(id);
        let Self {
            config,
            machine,
            addresses,
            found,
            tls: _,
            files,
            tls_names,
            opened,
            bound,
        } = self;
        let tls = files.map(|files| Tls::load(files, Some(own_name)));
        let tls = tls.transpose()?;
        let Some(bound) = bound else {
            unreachable!("the address is bound before the node starts")
        };
        let mut random = [0; 16];
        let failed = |error: getrandom::Error| NodeFailure::Random(error.to_string());
        getrandom::fill(&mut random).map_err(failed)?;
        let given = Given {
            id,
            config,
            addresses,
            tls_names,
            uses_tls: tls.is_some(),
            cluster: ClusterId(u128::from_be_bytes(random)),
            boot: boot_time(),
        };
        let (group, replica, store, cursors) = GroupStart::recover(given, machine, opened)?;
        let start = Start {
            group,
            replica,
            store,
            cursors,
            found,
            bound,
            tls,
        };
        Ok(if start.group.config.current_thread {
            RaftActor::create(|ctx| assemble(ctx, start))
        } else {
            let arbiter = Arbiter::try_new().map_err(StartError::System)?;
            RaftActor::start_in_arbiter(&arbiter.handle(), |ctx| assemble(ctx, start))
        })
    }
}

/// Everything that is passed to the node's own thread to create its actors.
struct Start {
    group: GroupStart,
    replica: Replica,
    store: Box<dyn LogStore>,
    cursors: BTreeMap<String, LogIndex>,
    found: BTreeMap<NodeId, String>,
    bound: BoundListener,
    tls: Option<Tls>,
}

fn open(config: &Config) -> Result<OpenedStore, StartError> {
    Ok(match &config.store {
        Store::Missing => return Err(ConfigError::NoDataDir.into()),
        Store::Folder(dir) => {
            let opened = open_folder(dir, config.id, config.store_kind.unwrap_or_default())?;
            if let Some(configured) = config.store_kind
                && let Ok(found) = offline::store_kind(dir)
                && found != configured
            {
                tracing::warn!(
                    "data folder {} keeps its store {found}, because the setting `store` ({configured}) applies only to a \
                     new folder: to change the store, stop the node and run `raftctl convert`",
                    dir.display()
                );
            }
            opened
        }
        Store::Memory(disk) => disk.open(config.id)?,
        Store::Custom(open) => (open.0)(config.id)?,
    })
}

/// Creates the actors and the other parts of the node. Called on the node's own thread.
fn assemble(ctx: &mut Context<RaftActor>, start: Start) -> RaftActor {
    let Start {
        group: start,
        replica,
        store,
        cursors,
        found,
        bound,
        tls,
    } = start;
    let (id, config) = (start.id, start.config.clone());
    let front = ctx.address();
    let metrics = Registry::new(id);
    let shared = Shared {
        queue: Rc::new(ProposalQueue::new(&config, &metrics, Instant::now())),
        metrics: metrics.clone(),
        observed: Observed::new(),
        lag: Arc::new(Lag::new(config.max_unapplied_bytes)),
        expected: Arc::default(),
    };
    if replica.has_machine() {
        // These entries are not applied again, but can be part of the margin of the next snapshot.
        let last = replica.applied().index;
        let first = LogIndex(last.0.saturating_sub(config.snapshots.margin_entries));
        let (sizes, log) = (&shared.lag.sizes, store.reader());
        sizes.measure(log.as_ref(), first.max(start.first), last);
    }
    let (queue, observed) = (Rc::clone(&shared.queue), Rc::clone(&shared.observed));

    // The longest frame is the same on every node, whatever its settings: an entry of the log must reach all members.
    let limits = Limits {
        snapshot_bytes_per_s: config.max_snapshot_bytes_per_second,
        ..Limits::default()
    };
    // A member that runs the first release, with the same settings, accepts responses only up to this length.
    let answer_limits = Limits {
        frame_len_max: config.frame_len_max(start.core_config.append_bytes_max),
        ..Limits::default()
    };

    let mut parts = None;
    let mut last_status = None;
    let node = Node::create(|ctx| {
        let address = ctx.address();
        let events: Recipient<PeerEvent> = address.clone().recipient();
        let (identity, following) = (&start.identity, &start.known_members);
        let mut first = following.first();
        if let Some(own) = first.get_mut(&id) {
            own.incarnation = Some(identity.incarnation);
        }
        let (incarnation, starts) = (identity.incarnation, identity.starts);
        let mut local =
            LocalNode::new(id, incarnation, starts, identity.cluster, first, start.held);
        if let Some(tls) = &tls {
            local = local.with_tls(tls.clone());
        }
        for (id, address) in found.iter().chain(&following.listed) {
            local.list(*id, address);
        }
        local.advertise(&start.own_address);
        let mut abilities = Abilities::default();
        abilities.max_command_bytes = config.max_command_bytes as u64;
        replica.supported().tell(&mut abilities);
        local.set_abilities(abilities);
        let snapshots = store.snapshots();
        let listener = bound.start(
            local.clone(),
            limits.clone(),
            Recipients {
                inbound: address.clone().recipient(),
                events: events.clone(),
                arrived: address.clone().recipient(),
                visits: address.clone().recipient(),
            },
            Arc::new(Incoming {
                snapshots: Arc::clone(&snapshots),
                has_machine: replica.has_machine(),
                expected: Arc::clone(&shared.expected),
            }),
        );
        let reads = LogReads::start(store.reader());
        let (report, senders) = (WriteReport::default(), Senders::default());
        let told = address.clone().recipient();
        let reporter = report.reporter(id, told, senders.clone(), &limits);
        let inline =
            config.sync_inline || config.current_thread && matches!(config.store, Store::Memory(_));
        let storage = match inline {
            true => LogStorage::start_on_current_thread(store, reporter),
            false => LogStorage::start(store, reporter),
        };
        let storage = storage.addr;
        let (progress, progress_seen) = watch::channel(replica.progress());
        let has_machine = replica.has_machine();
        let making = DeliveryParts {
            id,
            metrics: metrics.clone(),
            replica,
            progress,
            lag: Arc::clone(&shared.lag),
            reads: reads.clone(),
            storage: storage.clone(),
            snapshots: Arc::clone(&snapshots),
            node: address.clone().recipient(),
            failed: address.clone().recipient(),
            encoder: FrameEncoder::new(&answer_limits),
            first: start.first,
            snapshot: start.snapshot,
            last: start.last,
            cursors,
        };
        // The program's code may be slow, and must not delay the protocol.
        let delivery = match &config.delivery_arbiter {
            Some(thread) => {
                Delivery::start_in_arbiter(thread, |_| Delivery::new(making, Thread::Given))
            }
            None if has_machine => {
                let arbiter = Arbiter::new().handle();
                Delivery::start_in_arbiter(&arbiter, |_| Delivery::new(making, Thread::Own))
            }
            None => Delivery::new(making, Thread::Nodes).start(),
        };
        let snapshot_sender = SnapshotSender::new(local.clone(), &limits);
        let shell = Shell {
            node: address,
            front,
            parts: Parts {
                storage,
                delivery,
                listener,
                senders,
                snapshots: snapshot_sender,
            },
            reads,
            snapshots,
            report,
            progress: progress_seen,
            local,
            limits: limits.clone(),
            events,
            tls: tls.clone(),
            encoder: FrameEncoder::new(&limits),
            next: ForContext::default(),
        };
        parts = Some(shell.parts.clone());
        let now = Now::read();
        #[cfg(feature = "simulation")]
        crate::simulation::tape::created(id, now);
        let group = start.group(shell, shared, now);
        last_status = Some(group.status());
        let timer = None;
        Node { group, timer }
    });
    // The closure above has run by now, and has set all of them.
    let (Some(parts), Some(last_status)) = (parts, last_status) else {
        unreachable!("an actor is made before it is started")
    };
    let delivery = parts.delivery.clone();
    RaftActor {
        node,
        delivery,
        queue,
        reading: Reading::new(config.propose_timeout),
        unconfirmed: Unconfirmed::new(config.propose_timeout),
        parts,
        last_status,
        observed,
        metrics,
        has_own_thread: !config.current_thread,
    }
}
