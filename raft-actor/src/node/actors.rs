//! Creates the actors of a node on their threads, and connects them.

use std::sync::Arc;
use std::time::Instant;

use actix::prelude::*;
use raft_net::{
    BoundListener, FrameEncoder, Limits, LocalNode, PeerSender, Recipients, SnapshotSender, Tls,
};
use raft_storage::{LogReads, LogStorage};
use tokio::sync::watch;

use crate::Config;
use crate::config::Store;
use crate::delivery::{Delivery, DeliveryArgs, Replica, Thread};
use crate::group::Now;
use crate::group::event_loop::start::{GroupHandles, RecoveredNode};
use crate::machine::disk::hook::AnySqlHook;
use crate::monitoring::NodeStatus;
use crate::node::Node;
use crate::node::counting_receiver::CountingReceiver;
use crate::node::machine_thread::MachineThread;
use crate::node::parts::{Components, PeerSenders};
use crate::node::shell::{ContextActions, Shell};
use crate::node::threads::Threads;
use crate::node::watched_store::WatchedStore;
use crate::node::write_report::WriteReport;
use crate::shared::log_sizes::LogSizes;

/// The parts of a running node that the application's requests go to.
pub(crate) struct StartedNode {
    pub(crate) node: Addr<Node>,
    pub(crate) status: NodeStatus,
    pub(crate) components: Components,
    pub(crate) handles: GroupHandles,
    pub(crate) has_machine: bool,
    pub(crate) has_database: bool,
    pub(crate) has_typed_commands: bool,
    pub(crate) sql_hook: Option<AnySqlHook>,
}

/// Creates the actors and the other components of the node. Called on the node's own thread.
pub(super) fn create_actors(
    is_api_running: Box<dyn Fn() -> bool>,
    (start, store, cursors): RecoveredNode<PeerSender>,
    (mut replica, machine_thread): (Replica, MachineThread),
    local_node: LocalNode,
    bound: BoundListener,
    tls: Option<Tls>,
    threads: &Threads,
) -> StartedNode {
    let start_thread = |name| threads.start(name).expect("cannot start a thread");
    let id = start.view.id;
    let config = start.view.config.clone();
    let shared = start.create_handles(store.as_ref(), config.max_unapplied_bytes, Instant::now());
    super::resources::watch_folder(&start.space, &shared.memory);

    let has_machine = replica.has_machine();
    let has_database = replica.journal.is_some();
    let has_typed_commands = replica.has_typed_commands();
    let sql_hook = replica.sql_hook();
    if has_machine {
        // Measure the entries that were applied before this start. They are not applied again, but they can be among the
        // entries that the log keeps after the next snapshot.
        let first = start.first_index;
        let last = replica.last_applied().index;
        let memory = Arc::clone(&shared.memory);
        let log = store.reader();
        let after_snapshot = start.snapshot.last.index.next();
        let is_persistent = replica.journal.is_none() && last >= after_snapshot;

        let measure = move || {
            memory.log_sizes.add_from_log(log.as_ref(), first, last);
            if is_persistent {
                let bytes = LogSizes::default().add_from_log(log.as_ref(), after_snapshot, last);
                memory.add_growth(bytes);
            }
        };
        // Until another thread has read the entries, the margin is limited only by its number of entries.
        drop(actix_rt::task::spawn_blocking(measure));
    }

    // The frame size limit is the same on every node, regardless of its settings, because every log entry must reach
    // all members.
    let limits = Limits::default();

    let node_ctx = Context::<Node>::new();
    let address = node_ctx.address();
    let recipients = Recipients {
        inbound: address.clone().recipient(),
        events: address.clone().recipient(),
        arrived: address.clone().recipient(),
        visits: address.clone().recipient(),
    };
    let watched = Arc::new(WatchedStore::new(store.as_ref(), address.clone()));
    let listener = bound.start(
        local_node.clone(),
        limits.clone(),
        recipients,
        Arc::new(CountingReceiver(
            shared.incoming_snapshots.clone(),
            shared.snapshot_progress.clone(),
        )),
    );

    let log_reader = LogReads::start_on(&start_thread("raft-log-read"), watched.clone());
    let write_report = WriteReport::default();
    let peer_senders = PeerSenders::default();
    let reporter = write_report.reporter(
        id,
        address.clone().recipient(),
        peer_senders.clone(),
        &limits,
    );

    let is_in_memory = matches!(config.store, Store::Memory(_));
    let storage = if config.sync_inline || (config.current_thread && is_in_memory) {
        LogStorage::start_on_current_thread(store, reporter).addr
    } else {
        LogStorage::start_on(&start_thread("raft-log-write"), store, reporter).addr
    };

    let (progress, progress_seen) = watch::channel(replica.progress());
    let delivery_args = DeliveryArgs {
        id,
        metrics: shared.metrics.clone(),
        replica,
        progress,
        memory: Arc::clone(&shared.memory),
        log_reader: log_reader.clone(),
        storage: storage.clone(),
        snapshots: watched.clone(),
        node: address.clone().recipient(),
        failure_recipient: address.clone().recipient(),
        encoder: FrameEncoder::new(&limits),
        first_index: start.first_index,
        snapshot_last: start.snapshot.last,
        last_index: start.last_index,
        cursors,
    };
    let delivery = start_delivery(delivery_args, &config, machine_thread);

    let components = Components {
        storage,
        delivery,
        listener,
        peer_senders,
        snapshot_sender: SnapshotSender::new(local_node.clone(), &limits)
            .with_rate(shared.memory.transfer_rate.clone()),
        min_stop_timeout: config.min_stop_timeout,
    };
    let shell = Shell {
        node: address,
        is_api_running,
        components: components.clone(),
        log_reader,
        snapshots: watched,
        write_report,
        apply_progress: progress_seen,
        local_node,
        encoder: FrameEncoder::new(&limits),
        limits,
        tls,
        fingerprints: watch::Sender::new(()),
        pending_actions: ContextActions::default(),
    };

    let now = Now::read();
    let group = start.into_group(shell, &shared, now);
    StartedNode {
        status: group.status(),
        node: node_ctx.run(Node { group, timer: None }),
        components,
        handles: shared,
        has_machine,
        has_database,
        has_typed_commands,
        sql_hook,
    }
}

fn start_delivery(
    args: DeliveryArgs,
    config: &Config,
    machine_thread: MachineThread,
) -> Addr<Delivery> {
    // The mailbox is unbounded from the start. A full one would let committed entries overtake a `Subscribe`.
    let (sender, receiver) = actix::dev::channel::channel(0);
    let run = move |thread| {
        Context::with_receiver(receiver).run(Delivery::new(args, thread));
    };

    if let Some(arbiter) = &config.delivery_arbiter {
        arbiter.spawn_fn(|| run(Thread::Configured));
    } else if let Some(arbiter) = machine_thread.into_handle() {
        arbiter.spawn_fn(|| run(Thread::Dedicated));
    } else {
        run(Thread::SharedWithNode);
    }
    Addr::new(sender)
}
