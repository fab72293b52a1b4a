//! Starts a node: opens its data folder, binds its address, and restores its state. [`actors`](super::actors) has the
//! last step.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use actix::prelude::*;
use raft_core::{ClusterId, NodeId, Raft, Recovered};
use raft_net::{BoundListener, Listener, OwnerCheck, SecretProblem, Tls, TlsFiles, TlsName};
use raft_storage::{MetadataUpdate, OpenedStore, offline, open_folder};

use crate::config::{StartMode, Store};
use crate::delivery::{Replica, SystemWatch, TaskThread, recover_replica};
use crate::group::Now;
use crate::group::event_loop::start::RecoveredGroup;
use crate::group::view::members::add_configured_addresses;
use crate::machine::Machine;
use crate::node::actors::{StartedNode, create_actors};
use crate::node::attempt::ResourceGuard;
use crate::node::join::{join_cluster, prepare_first_node};
use crate::node::list_start::prepare_from_list;
use crate::node::machine_thread::MachineThread;
use crate::node::threads::Threads;
use crate::settings::ConfigError;
use crate::shared::message::RecoveredState;
use crate::{Config, NodeFailure, StartError};

pub(crate) async fn prepare_as_configured(
    config: Config,
    machine: Option<Box<dyn Machine>>,
    guard: ResourceGuard,
) -> Result<(PreparedNode, NodeId), StartError> {
    match config.start_mode.clone() {
        StartMode::Spawn => with_stored_id(PreparedNode::new(config, machine, guard).await?),
        StartMode::Lead => prepare_first_node(config, machine, guard).await,
        StartMode::Join(addresses) => join_cluster(config, machine, addresses, guard).await,
        StartMode::List(list) => prepare_from_list(config, machine, list, guard).await,
    }
}

/// Prepares the node that the data folder belongs to, or a new node with the configured peers. This calls the state
/// machine on the current thread.
pub(crate) fn prepare_blocking(
    config: Config,
    mut machine: Option<Box<dyn Machine>>,
) -> Result<(PreparedNode, NodeId), StartError> {
    let mut prepared = PreparedNode::open(config, machine.as_deref_mut(), None)?;
    prepared.with_task_thread(|node| node.recover(machine))?;
    with_stored_id(prepared)
}

/// Adds the id of a node that neither leads nor joins. Its data folder has that id, perhaps from the configuration.
fn with_stored_id(prepared: PreparedNode) -> Result<(PreparedNode, NodeId), StartError> {
    prepared.check_no_first_state()?;

    let identity = &prepared.store.identity;
    match (identity.node, &identity.known) {
        (None, _) => Err(ConfigError::NoCluster.into()),
        (Some(id), None) if prepared.addresses.is_empty() => {
            Err(ConfigError::MissingPeers { id }.into())
        }
        (Some(id), None) => {
            prepared.warn_of_join_settings();
            Ok((prepared, id))
        }
        (Some(id), Some(_)) => Ok((prepared, id)),
    }
}

/// A node that does not run yet. Its data folder is open, its address is bound, and its state is restored.
pub(crate) struct PreparedNode {
    pub(crate) config: Config,
    pub(super) replica: Replica,
    pub(crate) addresses: BTreeMap<NodeId, String>,
    /// The addresses of nodes, as other nodes have reported them.
    pub(crate) found: BTreeMap<NodeId, String>,
    /// The TLS configuration. The node's own name has not been checked, because its id may not be known yet.
    pub(crate) tls: Option<Tls>,
    /// Set if the node accepts only its own user and root.
    pub(crate) owner_check: Option<OwnerCheck>,
    tls_files: Option<TlsFiles>,
    tls_names: BTreeMap<NodeId, TlsName>,
    pub(crate) store: OpenedStore,
    /// The bound listener. It is `None` while the node has no id and a temporary listener answers requests.
    pub(crate) listener: Option<BoundListener>,
    pub(super) has_machine: bool,
    pub(super) machine_thread: MachineThread,
    /// `None` if there is no state machine.
    pub(super) task_thread: Option<TaskThread>,
    pub(super) threads: Threads,
    /// It exists from the beginning, so that the node notices a `System::stop` during its start.
    system_watch: Option<SystemWatch>,
    /// `None` if the start cannot be interrupted. This field is declared last, so that it is dropped last.
    pub(super) guard: Option<ResourceGuard>,
}

impl PreparedNode {
    pub(crate) async fn new(
        config: Config,
        mut machine: Option<Box<dyn Machine>>,
        guard: ResourceGuard,
    ) -> Result<Self, StartError> {
        let opened = Self::open(config, machine.as_deref_mut(), Some(guard))?;
        let (prepared, ()) = opened
            .on_machine_thread(|node| node.recover(machine))
            .await?;
        Ok(prepared)
    }

    /// Opens the data folder and binds the address. The replica is empty until [`recover`](Self::recover) is called.
    fn open(
        mut config: Config,
        machine: Option<&mut dyn Machine>,
        guard: Option<ResourceGuard>,
    ) -> Result<Self, StartError> {
        if System::try_current().is_none() {
            return Err(StartError::NoSystem);
        }
        if config.current_thread {
            // The actors will run as tasks on this thread's runtime, so a runtime must be running.
            let runs = tokio::runtime::Handle::try_current().is_ok();
            if !runs || Arbiter::try_current().is_none() {
                return Err(StartError::NoSystem);
            }
        }

        super::doubtful_settings::warn_of_unknown_variables(&config);
        super::doubtful_settings::warn_of_quotes(&config);
        config.make_paths_absolute();

        let addresses = config.validate()?;
        let any = config.id.unwrap_or(NodeId(1));
        let core_config = config.to_core_config(any, addresses.keys().copied());
        Raft::new(core_config, Recovered::default()).map_err(ConfigError::Core)?;

        let (tls, tls_files, tls_names) = match (config.validate_tls()?, &config.cluster_secret) {
            (Some(_), Some(secret)) => {
                return Err(secret.error(SecretProblem::WithCertificates).into());
            }
            (Some((tls_files, names)), None) => (
                Some(Tls::load(tls_files.clone(), None)?),
                Some(tls_files),
                names,
            ),
            (None, Some(secret)) => (
                Some(Tls::with_secret(secret.clone())?),
                None,
                BTreeMap::new(),
            ),
            (None, None) => {
                if let Some(variable) = config.empty_credential_variable.take() {
                    return Err(ConfigError::EmptyVariable { variable }.into());
                }
                (None, None, BTreeMap::new())
            }
        };

        let has_machine = machine.is_some();
        config.command_names = machine.as_ref().map_or_default(|it| it.command_names());
        if config.data_folder().is_none() && machine.is_some_and(|it| it.disk_hook().is_some()) {
            return Err(ConfigError::NoDataDir.into());
        }
        let mut store = open_store(&config)?;
        if store.identity.has_departed() {
            let node = store.identity.node;
            return Err(StartError::Departed { node });
        }
        if let Some(known) = &mut store.identity.known {
            add_configured_addresses(known, &addresses);
        }

        let listed = config.id.and_then(|id| addresses.get(&id));
        let listen = config
            .listen
            .as_ref()
            .or(config.at.as_ref())
            .or(listed)
            .cloned()
            .unwrap_or_default();
        let bound = Listener::bind(listen.as_str())?;
        let address = bound.local_addr();
        let is_local_only = tls.is_none() && !config.insecure;
        if is_local_only && !address.ip().to_canonical().is_loopback() {
            return Err(StartError::Insecure { address });
        }
        let owner_check = if is_local_only && !raft_net::is_within_process(&listen) {
            OwnerCheck::if_supported()
        } else {
            None
        };

        log_start(&config, &listen, address);
        super::doubtful_settings::warn_of_loopback(&listen, address);

        let threads = Threads::new(&config).map_err(StartError::System)?;
        let system_watch = threads.watch_system().map_err(StartError::System)?;
        // A state machine gets its own thread, because application code may be slow and must not delay Raft.
        let machine_thread = if has_machine && config.delivery_arbiter.is_none() {
            Some(threads.start("raft-apply").map_err(StartError::System)?)
        } else {
            None
        };
        let machine_thread = MachineThread(machine_thread);
        let task_thread = if has_machine {
            let started = threads.start("raft-tasks").and_then(TaskThread::new);
            Some(started.map_err(StartError::System)?)
        } else {
            None
        };

        Ok(Self {
            replica: Replica::new(None),
            config,
            addresses,
            found: BTreeMap::new(),
            tls,
            owner_check,
            tls_files,
            tls_names,
            store,
            listener: Some(bound),
            has_machine,
            machine_thread,
            task_thread,
            threads,
            system_watch,
            guard,
        })
    }

    /// Restores the stored state into `machine`.
    fn recover(&mut self, machine: Option<Box<dyn Machine>>) -> Result<(), StartError> {
        self.replica = self.report_if_slow(|node| {
            let mut replica = Replica::new(machine);
            replica.replayed_index = Arc::clone(&node.replica.replayed_index);
            recover_replica(replica, &node.store, &node.config)
        })?;
        self.warn_of_unused_first_state();
        Ok(())
    }

    /// Makes the last calls to the state machine before [`run`](Self::run).
    pub(crate) fn finish_recovery(&mut self) -> Result<RecoveredState, StartError> {
        self.mark_first_state_as_imported();
        self.report_if_slow(|node| {
            let state = node.replica.prepare_to_run(&node.store)?;
            node.replica.convert_if_only_voter(&node.store)?;
            Ok(state)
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
    pub(crate) fn write_metadata(&mut self, record: MetadataUpdate) -> Result<(), StartError> {
        self.store
            .store
            .record(&record)
            .map_err(|error| StartError::Node(NodeFailure::from(error)))?;

        let identity = &mut self.store.identity;
        identity.node = record.node.or(identity.node);
        identity.cluster = record.cluster.or(identity.cluster);
        identity.known = record.known.or(identity.known.take());
        Ok(())
    }

    /// The name that the node's own certificate must contain if its id is `id`.
    fn own_tls_name(&self, id: NodeId) -> TlsName {
        let known = self.store.identity.known.as_ref();
        let recorded = known.and_then(|known| Some(known.about.get(&id)?.tls_name.clone()));

        [self.config.own_tls_name.clone(), recorded]
            .into_iter()
            .flatten()
            .find_map(|name| TlsName::new(name).ok())
            .or_else(|| self.tls_names.get(&id).cloned())
            .unwrap_or_else(|| TlsName::of(id))
    }

    /// Loads the TLS files, and checks that the certificate contains the name of this node if its id is `id`.
    /// A secret has no name, so it is not loaded again.
    pub(crate) fn load_own_tls(&self, id: NodeId) -> Result<Option<Tls>, StartError> {
        let Some(files) = self.tls_files.clone() else {
            return Ok(self.tls.clone());
        };
        Ok(Some(Tls::load(files, Some(self.own_tls_name(id)))?))
    }

    /// Starts the node. `id` is the node id recorded in its data folder. `create_api` runs on the node's thread, and
    /// creates the actor that accepts the application's requests.
    pub(crate) fn run<A: Actor<Context = Context<A>>>(
        mut self,
        id: NodeId,
        state: &RecoveredState,
        create_api: impl FnOnce(StartedNode, Option<SystemWatch>) -> A + Send + 'static,
    ) -> Result<Addr<A>, StartError> {
        if !self.config.cluster_name.is_empty() {
            tracing::info!(node = %id, "the cluster's name is {:?}", self.config.cluster_name);
        }

        let tls = self.load_own_tls(id)?;
        let Some(bound) = self.listener else {
            unreachable!("the address is bound before the node starts")
        };

        let cluster = random_cluster_id()?;
        let now = Now::read();
        let config = self.config.clone();
        let mut recovery =
            RecoveredGroup::recover(config, self.addresses, state, self.store, cluster, now)?;
        recovery.0.view.known_members.tls_names = self.tls_names;
        let local = recovery
            .0
            .local_node(tls.clone(), &self.found)
            .with_owner_check(self.owner_check);

        self.replica.task_thread = self.task_thread.take();
        let threads = self.threads;
        let node_thread = if self.config.current_thread {
            None
        } else {
            Some(threads.start("raft-node").map_err(StartError::System)?)
        };

        // The mailbox is unbounded from the start. A full one would delay messages until their futures are polled, and
        // so change the order of proposals.
        let (sender, receiver) = actix::dev::channel::channel(0);
        let run = move || {
            let ctx = Context::with_receiver(receiver);
            let api: Addr<A> = ctx.address();
            let is_api_running = Box::new(move || api.connected());
            let started = create_actors(
                is_api_running,
                recovery,
                (self.replica, self.machine_thread),
                local,
                bound,
                tls,
                &threads,
            );
            ctx.run(create_api(started, self.system_watch));
        };

        if let Some(thread) = node_thread {
            thread.spawn_fn(run);
        } else {
            run();
        }
        Ok(Addr::new(sender))
    }
}

/// Logs where the node listens and keeps its data. `bound` is the address that the node has bound for `listen`.
fn log_start(config: &Config, listen: &str, bound: SocketAddr) {
    let address = if raft_net::is_within_process(listen) {
        listen.to_owned()
    } else {
        bound.to_string()
    };

    match config.data_folder() {
        Some(folder) => tracing::info!(
            "listening at {address}, with the data in {}",
            folder.display()
        ),
        None => tracing::info!("listening at {address}, without a data folder"),
    }
}

pub(super) fn random_cluster_id() -> Result<ClusterId, NodeFailure> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| NodeFailure::Random(error.to_string()))?;
    Ok(ClusterId(u128::from_be_bytes(random)))
}

fn open_store(config: &Config) -> Result<OpenedStore, StartError> {
    Ok(match &config.store {
        Store::NotConfigured => return Err(ConfigError::NoDataDir.into()),
        Store::Folder(dir) => {
            raft_storage::FolderSpace::release_reserve(dir, Some(&config.margin_settings()));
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_storage::{FolderSpace, StoreKind};

    use super::*;
    use crate::config::SnapshotPolicy;

    #[test]
    fn only_a_start_with_another_margin_releases_the_reserve() {
        const DAY: Duration = Duration::from_hours(24);
        let dir = tempfile::tempdir().unwrap();
        let first = Config::without_id()
            .data_dir(dir.path())
            .store(StoreKind::Segments)
            .keep_log(30 * DAY);
        drop(open_store(&first).unwrap());

        let mut space = FolderSpace::measure(dir.path()).unwrap();
        space.free_bytes = 6 << 20;
        space.log_bytes = 0;
        let few_entries = SnapshotPolicy {
            margin_entries: 5,
            ..SnapshotPolicy::default()
        };

        for (change, next, is_kept) in [
            ("nothing", first.clone(), true),
            ("keep_log", first.clone().keep_log(3 * DAY), false),
            ("bytes", first.clone().snapshot_margin_bytes(1 << 20), false),
            ("entries", first.clone().snapshots(few_entries), false),
        ] {
            let reserve = dir.path().join("reserve");
            space
                .create_reserve(dir.path(), &first.margin_settings())
                .unwrap();
            assert!(reserve.exists());

            drop(open_store(&next).unwrap());
            assert_eq!(reserve.exists(), is_kept, "{change}");
        }
    }
}
