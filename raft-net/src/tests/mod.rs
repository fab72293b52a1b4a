//! Tests that span several modules of this crate, and their shared fixtures.

mod addresses;
mod bodies;
mod codec;
mod connect;
mod documentation;
#[cfg(unix)]
mod exposure;
mod fixtures;
mod hostile;
mod immediate_send;
mod in_process;
mod in_process_queue;
mod inquiries;
mod joining;
mod memory;
#[cfg(target_os = "linux")]
mod owners;
mod provisional_peers;
mod refusals;
mod secret;
mod snapshots;
mod snapshots_hostile;
mod tls;
mod tls_hostile;
mod urgent_connection;
mod versions;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use raft_core::{
    ClusterId, CommitAdvanced, Heartbeat, Incarnation, LogIndex, NodeId, OpenMessage, Round, Term,
};
use test_support::asynchronous::wait_until;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::util::lock;
use crate::{
    BoundListener, DiskState, EncodedFrame, Forwarded, Frame, FrameEncoder, Inbound, Inquiry,
    KnownMember, Limits, Listener, LocalNode, PeerConnection, PeerEvent, PeerSender, PeerStats,
    Recipients, SnapshotArrived, SnapshotSent, StopListener, TlsName,
};
use snapshots::{SharedSnapshotStore, SnapshotStore};

/// The timeout for everything that a test waits for.
const TEST_TIMEOUT: Duration = test_support::TIMEOUT;
/// A timeout that a test lets expire, but that leaves a busy machine time for the steps before.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Locked while a test runs a child process. While the child starts, it holds copies of all tests' sockets, so other
/// tests cannot bind those addresses again.
pub(crate) static CHILD_PROCESS_LOCK: Mutex<()> = Mutex::new(());

pub(super) const NODE_1: NodeId = NodeId(1);
pub(super) const NODE_2: NodeId = NodeId(2);
pub(super) const NODE_3: NodeId = NodeId(3);
pub(super) const CLUSTER: ClusterId = ClusterId(0xc1);

/// Returns the id of the data folder that `node` has in tests.
pub(super) fn folder_id(node: NodeId) -> Incarnation {
    Incarnation(0xf0 + u128::from(node.0))
}

/// Returns the description of a member whose data folder id is `incarnation`.
pub(super) fn known_member(node: NodeId, incarnation: Option<Incarnation>) -> KnownMember {
    KnownMember {
        incarnation,
        address: String::new(),
        tls_name: Some(TlsName::of(node)),
    }
}

/// Returns `nodes` as members whose data folder ids are known.
pub(super) fn with_folders<const N: usize>(nodes: [NodeId; N]) -> BTreeMap<NodeId, KnownMember> {
    nodes
        .map(|node| (node, known_member(node, Some(folder_id(node)))))
        .into()
}

/// Returns `nodes` as members whose data folder ids are not known yet.
pub(super) fn without_folders<const N: usize>(nodes: [NodeId; N]) -> BTreeMap<NodeId, KnownMember> {
    nodes.map(|node| (node, known_member(node, None))).into()
}

/// Nodes 1 to 3 after they have formed a cluster.
pub(super) fn members_with_folders() -> BTreeMap<NodeId, KnownMember> {
    with_folders([NODE_1, NODE_2, NODE_3])
}

/// Nodes 1 to 3 before they have formed a cluster.
pub(super) fn members_without_folders() -> BTreeMap<NodeId, KnownMember> {
    without_folders([NODE_1, NODE_2, NODE_3])
}

pub(super) fn local_node(node: NodeId) -> LocalNode {
    LocalNode::new(
        node,
        folder_id(node),
        1,
        Some(CLUSTER),
        members_with_folders(),
        DiskState::default(),
    )
}

/// Limits with quick reconnects, and with timeouts that outlast every wait of a test.
pub(super) fn test_limits() -> Limits {
    Limits {
        connect_timeout: 2 * TEST_TIMEOUT,
        handshake_timeout: 2 * TEST_TIMEOUT,
        idle_timeout: 2 * TEST_TIMEOUT,
        stall_timeout: 2 * TEST_TIMEOUT,
        snapshot_chunk_timeout: 2 * TEST_TIMEOUT,
        backoff_min: Duration::from_millis(1),
        backoff_max: Duration::from_millis(20),
        ..Limits::default()
    }
}

/// Where a test can make the task of a connection panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PanicPoint {
    Read,
    Write,
    Log,
    Report,
}

thread_local! {
    /// The panic that the test has requested. All tasks of a test run on its thread.
    static REQUESTED_PANIC: Cell<Option<PanicPoint>> = const { Cell::new(None) };
}

/// Panics once if the test has requested a panic at the point `here`.
pub(crate) fn panic_if_requested(here: PanicPoint) {
    if REQUESTED_PANIC.get() == Some(here) {
        REQUESTED_PANIC.set(None);
        panic!("on purpose, at {here:?}");
    }
}

pub(super) fn request_panic(panic: PanicPoint) {
    REQUESTED_PANIC.set(Some(panic));
}

thread_local! {
    /// The fake DNS table of the current test, which maps host names to addresses.
    static NAMES: RefCell<BTreeMap<String, String>> = const { RefCell::new(BTreeMap::new()) };
    /// The local and remote addresses of all sockets that have been configured.
    static CONFIGURED: RefCell<BTreeSet<(SocketAddr, SocketAddr)>> = const { RefCell::new(BTreeSet::new()) };
}

/// Returns the address to which the fake DNS table currently resolves `name`.
pub(crate) fn address_of(name: &str) -> String {
    NAMES.with_borrow(|names| names.get(name).map_or(name, String::as_str).to_owned())
}

pub(super) fn set_address_of(name: &str, to: SocketAddr) {
    NAMES.with_borrow_mut(|names| names.insert(name.to_owned(), to.to_string()));
}

/// Records that the socket options of `stream` have been set.
pub(crate) fn record_configured(stream: &TcpStream) {
    let ends = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
    CONFIGURED.with_borrow_mut(|all| all.insert(ends));
}

/// An actor that receives everything that connections report, and passes it to the test.
pub(super) struct EventCollector {
    events: UnboundedSender<PeerEvent>,
    inbound: UnboundedSender<Inbound>,
    arrived_snapshots: UnboundedSender<SnapshotArrived>,
    sent_snapshots: UnboundedSender<SnapshotSent>,
    inquiries: UnboundedSender<Inquiry>,
    snapshot_store: Arc<SnapshotStore>,
    /// The collector needs a permit to finish handling a batch, so a test can block it by holding the permit.
    batch_permits: Arc<Semaphore>,
}

impl Actor for EventCollector {
    type Context = Context<Self>;
}

impl Handler<PeerEvent> for EventCollector {
    type Result = ();

    fn handle(&mut self, event: PeerEvent, _: &mut Self::Context) {
        let _ = self.events.send(event);
    }
}

impl Handler<Inbound> for EventCollector {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, inbound: Inbound, _: &mut Self::Context) -> Self::Result {
        let _ = self.inbound.send(inbound);
        let gate = Arc::clone(&self.batch_permits);
        Box::pin(async move {
            let _passed = gate.acquire_owned().await;
        })
    }
}

impl Handler<SnapshotArrived> for EventCollector {
    type Result = bool;

    fn handle(&mut self, arrived: SnapshotArrived, _: &mut Self::Context) -> bool {
        let _ = self.arrived_snapshots.send(arrived);
        self.snapshot_store.accepts_install()
    }
}

impl Handler<SnapshotSent> for EventCollector {
    type Result = ();

    fn handle(&mut self, sent: SnapshotSent, _: &mut Self::Context) {
        let _ = self.sent_snapshots.send(sent);
    }
}

impl Handler<Inquiry> for EventCollector {
    type Result = ();

    fn handle(&mut self, inquiry: Inquiry, _: &mut Self::Context) {
        let _ = self.inquiries.send(inquiry);
    }
}

/// A node with a listener on its own port, and everything that was reported to it.
pub(super) struct Node {
    pub(super) local: LocalNode,
    pub(super) limits: Limits,
    pub(super) address: SocketAddr,
    pub(super) listener: Addr<Listener>,
    pub(super) events: UnboundedReceiver<PeerEvent>,
    pub(super) inbound: UnboundedReceiver<Inbound>,
    pub(super) arrived_snapshots: UnboundedReceiver<SnapshotArrived>,
    pub(super) sent_snapshots: UnboundedReceiver<SnapshotSent>,
    pub(super) inquiries: UnboundedReceiver<Inquiry>,
    /// Where received snapshots are stored.
    snapshot_store: Arc<SnapshotStore>,
    pub(super) batch_permits: Arc<Semaphore>,
    collector: Addr<EventCollector>,
}

impl Node {
    pub(super) fn new(local: LocalNode) -> Self {
        Self::with_limits(local, test_limits())
    }

    pub(super) fn with_limits(local: LocalNode, limits: Limits) -> Self {
        let bound = Listener::bind("127.0.0.1:0").unwrap();
        Self::with_listener(local, limits, bound)
    }

    pub(super) fn with_listener(local: LocalNode, limits: Limits, bound: BoundListener) -> Self {
        let (events, events_told) = unbounded_channel();
        let (inbound, inbound_told) = unbounded_channel();
        let (arrived, arrived_told) = unbounded_channel();
        let (sent, sent_told) = unbounded_channel();
        let (inquiries, inquiries_told) = unbounded_channel();

        let batch_permits = Arc::new(Semaphore::new(1));
        let snapshot_store = Arc::new(SnapshotStore::default());
        let collector = EventCollector {
            events,
            inbound,
            arrived_snapshots: arrived,
            sent_snapshots: sent,
            inquiries,
            snapshot_store: Arc::clone(&snapshot_store),
            batch_permits: Arc::clone(&batch_permits),
        }
        .start();
        let (address, listener) =
            start_listener(bound, &local, &limits, &collector, &snapshot_store);

        Self {
            local,
            limits,
            address,
            listener,
            events: events_told,
            inbound: inbound_told,
            arrived_snapshots: arrived_told,
            sent_snapshots: sent_told,
            inquiries: inquiries_told,
            snapshot_store,
            batch_permits,
            collector,
        }
    }

    /// Adds `address` to the node's list of peers, and connects to `peer` there.
    pub(super) fn dial(&self, peer: NodeId, address: SocketAddr) -> PeerSender {
        self.local.list(peer, address.to_string());
        self.connect(peer)
    }

    pub(super) fn connect(&self, peer: NodeId) -> PeerSender {
        PeerConnection::start(
            peer,
            self.local.clone(),
            self.limits.clone(),
            self.collector.clone().recipient(),
        )
    }

    /// Closes the listener, and opens it again at the same address.
    pub(super) async fn restart_listener(&mut self) {
        self.listener.send(StopListener).await.unwrap();
        self.reopen_listener();
    }

    pub(super) fn reopen_listener(&mut self) {
        let _no_child = lock(&CHILD_PROCESS_LOCK);
        self.listener = start_listener(
            Listener::bind(self.address).expect("the address is free again"),
            &self.local,
            &self.limits,
            &self.collector,
            &self.snapshot_store,
        )
        .1;
    }

    /// Waits for the first event for which `wanted` returns a value.
    pub(super) async fn wait_for_event<T>(
        &mut self,
        wanted: impl Fn(&PeerEvent) -> Option<T>,
    ) -> T {
        let mut seen = Vec::new();
        let search = async {
            while let Some(event) = self.events.recv().await {
                if let Some(found) = wanted(&event) {
                    return found;
                }
                seen.push(event);
            }
            panic!("the sink is gone");
        };
        match tokio::time::timeout(TEST_TIMEOUT, search).await {
            Ok(found) => found,
            Err(_) => panic!("node {} timed out; it received {seen:?}", self.local.node()),
        }
    }

    pub(super) async fn wait_until_connected(&mut self, to: NodeId) {
        self.wait_for_event(|event| {
            matches!(event, PeerEvent::Connected { peer, .. } if *peer == to).then_some(())
        })
        .await;
    }

    pub(super) async fn next_batch(&mut self) -> Inbound {
        let batch = tokio::time::timeout(TEST_TIMEOUT, self.inbound.recv()).await;
        batch.expect("a batch arrives").expect("the sink exists")
    }

    /// Waits until a peer has closed its main connection, and returns the frames that the test has not taken yet.
    pub(super) async fn frames_until_closed(&mut self) -> Vec<Frame> {
        self.wait_for_event(|event| match event {
            PeerEvent::Closed { reason, .. } => reason.is_reset().then_some(()),
            _ => None,
        })
        .await;
        let batches = std::iter::from_fn(|| self.inbound.try_recv().ok());
        batches.flat_map(|batch| batch.frames).collect()
    }

    /// Blocks the handling of batches until the returned permit is dropped.
    pub(super) async fn block_batches(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.batch_permits)
            .acquire_owned()
            .await
            .unwrap()
    }
}

fn start_listener(
    bound: BoundListener,
    local: &LocalNode,
    limits: &Limits,
    sink: &Addr<EventCollector>,
    folder: &Arc<SnapshotStore>,
) -> (SocketAddr, Addr<Listener>) {
    let address = bound.local_addr();
    let folder = Arc::new(SharedSnapshotStore(Arc::clone(folder)));
    let listener = bound.start(local.clone(), limits.clone(), recipients(sink), folder);
    (address, listener)
}

/// Recipients that all send to `sink`.
pub(super) fn recipients(sink: &Addr<EventCollector>) -> Recipients {
    Recipients {
        inbound: sink.clone().recipient(),
        events: sink.clone().recipient(),
        arrived: sink.clone().recipient(),
        visits: sink.clone().recipient(),
    }
}

/// Sends the bytes `last` and resets the connection, so that the next write of the other side fails.
pub(super) async fn reset_after(mut stream: TcpStream, last: &[u8]) {
    stream.set_nodelay(true).unwrap();
    stream.write_all(last).await.unwrap();
    stream.set_zero_linger().unwrap();
}

/// Returns a CommitAdvanced frame, as an example of a short frame for the main connection.
pub(super) fn commit_frame(term: u64) -> Frame {
    let commit = CommitAdvanced {
        term: Term(term),
        commit: LogIndex(0),
    };
    Frame::Raft(OpenMessage::CommitAdvanced(commit).into())
}

/// Returns a Heartbeat frame, as an example of a short frame for the urgent connection.
pub(super) fn heartbeat_frame(term: u64) -> Frame {
    let heartbeat = Heartbeat {
        term: Term(term),
        commit: LogIndex(0),
        round: Round(0),
    };
    Frame::Raft(OpenMessage::Heartbeat(heartbeat).into())
}

/// A frame of about `len` bytes.
pub(super) fn long_frame(len: usize) -> Frame {
    let data = Bytes::from(vec![7; len]);
    Frame::Forward(vec![Forwarded { request: 1, data }])
}

pub(super) fn encode(frame: &Frame) -> EncodedFrame {
    FrameEncoder::new(&Limits::default()).encode(frame).unwrap()
}

async fn wait_for_stats(sender: &PeerSender, what: &str, wanted: impl Fn(&PeerStats) -> bool) {
    wait_until(what, async || wanted(&sender.stats())).await;
}
