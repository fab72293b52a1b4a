//! A whole node in memory, for the simulation in `tests/nodes`. Not for users.
//!
//! A [`Node`] has the parts of a real node that make decisions: the proposal queue, the [`Group`], the [`Applier`], the
//! storage actor, and the handshake rules. Threads, connections and timers are replaced by queues. The simulation
//! decides when the next message of each queue is handled ([`Work`]), so one seed determines the whole execution.
//!
//! Invariants:
//! - A node acts only within a call, and depends on neither a clock nor randomness.
//! - The messages in each queue are handled in order, as in an actor's mailbox.

#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), allow(dead_code, clippy::unwrap_used))]
mod cluster;
mod compare;
mod disk;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
pub mod joining;
mod ports;
mod subscribers;
#[cfg(test)]
mod tests;
mod thread;
mod work;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use disk::SimDisk;
use joining::Reach;
use ports::{SharedQueues, SimApplierPorts, SimPorts};
use raft_core::membership::Configuration;
use raft_core::{ClusterId, LogId, LogIndex, NodeId};
use raft_net::{
    DialError, Frame, Inbound, LocalNode, PeerEvent, SnapshotArrived, SnapshotOffer,
    SnapshotReceiver, SnapshotSent, TransferError,
};
use raft_storage::{LogReader, MemoryDisk, Snapshots};
use subscribers::Subscribers;
use tokio::sync::oneshot::{self, Receiver};

use crate::delivery::{Applier, Replica, recover_replica};
use crate::errors::SnapshotError;
use crate::group::commands::proposals::queue::ProposalQueue;
use crate::group::commands::reads::ReadLimiter;
use crate::group::event_loop::event::Event;
use crate::group::event_loop::leader_request::LeaderRequest;
use crate::group::event_loop::start::RecoveredGroup;
use crate::group::status::observer::PublishedState;
use crate::group::view::members::add_configured_addresses;
use crate::group::view::serving::LeaderState;
use crate::group::{Group, Lifecycle, Now};
pub use crate::machine::disk::hook::{DiskHook, DiskTransaction, MachineCall};
use crate::machine::snapshot_file::{self, SnapshotKind};
pub use crate::machine::variants::Variants;
use crate::members::{
    ChangeMembership, Leave, MembershipChanged, Role, TransferLeadership, VersionStatus,
};
use crate::message::reply::{DeferredReply, Reply, deferred_reply};
use crate::messages::ProposeBatch;
use crate::monitoring::{Health, NodeStatus};
use crate::sessions::{Cancel, Cancellation, Resolve, SessionId};
use crate::shared::reads::ReadJob;
use crate::{
    BytesStateMachine, Committed, Config, MembershipError, NodeFailure, OpenSession, Propose,
    ProposeError, Read, ReadError, ReadValue, StartError, Term,
};
pub use subscribers::{Received, SubscriberKind};

/// The maximum size of the committed entries that wait in memory, in bytes. Further entries are read from the log when
/// they are applied. A real node's limit is at least a megabyte, which no simulation would reach.
const MAX_UNAPPLIED_BYTES: usize = 2_000;

thread_local! {
    /// The simulated time that the state machine has used since the applier started its current piece of work.
    static TIME_SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Simulates a slow command. A state machine calls this to keep the applier thread busy for `time`.
pub fn spend(time: Duration) {
    TIME_SPENT.set(TIME_SPENT.get() + time);
}

/// Work that a node has to do. The simulation decides when it is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Work {
    /// The node's Raft group handles the next event from another component of the node, such as the disk or the
    /// applier.
    Event,
    /// The thread that applies commands handles the next message.
    Apply,
    /// The thread that applies commands resumes its postponed work.
    ApplyMore,
    /// The thread that applies commands receives the entries that it has requested from the log.
    ApplyRead,
    /// The thread that applies commands finishes the commands that kept it [busy](spend).
    Applied,
    /// The disk syncs all pending writes.
    Sync,
    /// The oldest background task completes: a log read, a metadata write, or a snapshot file operation.
    Task,
    /// The batch timer expires, and the node sends the proposals that it has delayed to form a larger batch.
    Gathered,
}

impl Work {
    /// All kinds of work.
    pub const ALL: [Self; 8] = [
        Self::Event,
        Self::Apply,
        Self::ApplyMore,
        Self::ApplyRead,
        Self::Applied,
        Self::Sync,
        Self::Task,
        Self::Gathered,
    ];
}

/// An action that a node asks the simulated network to perform.
#[derive(Debug)]
pub enum Output {
    /// The node starts to dial this peer, and keeps doing so until `HangUp`.
    Dial(NodeId),
    /// The node closes the connection to this peer permanently.
    HangUp(NodeId),
    /// The node sends a frame to a peer.
    Frame {
        /// The id of the receiver.
        to: NodeId,
        /// The frame to deliver, not encoded.
        frame: Frame,
    },
    /// The node sends a snapshot to a peer.
    Snapshot(Transfer),
    /// The leader checks whether it can connect to a node that wants to join. Pass the result to [`Node::reached`].
    Reach(Reach),
    /// The node asks another node for the addresses of the members. Pass the answer to [`Node::nodes_found`].
    FindNodes {
        /// The address of the node to ask.
        address: String,
        /// The encoded request, to be passed to [`Node::inquire`] on the node that is asked.
        question: Bytes,
    },
    /// The node writes an entry for the state machine's timer to its log. The network has nothing to do.
    TimerEntry(TimerEntry),
    /// The node records that it is no longer a member, so it can never be started again.
    Departs,
    /// The node has stopped running.
    Ended,
}

/// An entry without effect. It fires the state machine's timer, or lets a node with a database take a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct TimerEntry {
    /// The index and term of the entry.
    pub id: LogId,
    /// The log time that the leader has written into the entry.
    pub timestamp_ms: u64,
    /// The last entry that the writing node has applied.
    pub applied: LogId,
}

/// A snapshot that is sent to a peer.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// The id of the peer that receives the snapshot.
    pub to: NodeId,
    /// The description of the snapshot, which is sent before the content.
    pub offer: SnapshotOffer,
    /// The content of the snapshot file, split into chunks.
    pub chunks: Vec<Bytes>,
}

/// A bug that the simulation can inject into a node, to prove that the simulation's checks detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A deposed leader drops the proposals that it can no longer answer.
    LostAnswer,
    /// Proposals are forwarded to the leader twice.
    SentTwice,
    /// Reads are answered as soon as the leader confirms them, without waiting for entries to be applied.
    EarlyRead,
    /// Reads that rely on a leader lease are answered even after the lease has expired.
    LateRead,
    /// A node counts as lagging under a backlog, even if it keeps up with the other nodes.
    BacklogIsLag,
    /// A database ignores `sync`. This bug is in the state machine, so it changes nothing in the node.
    IgnoredSync,
    /// A node replaces a disputed state without setting it aside.
    DiscardedState,
    /// A node sends and appends commands without checking their variants.
    UncheckedVariants,
}

/// The system clock of a node until the simulation sets it: the start of the year 2027.
pub const START_UNIX_TIME_MS: u64 = 1_798_761_600_000;

/// A simulated node. See the [module documentation](self).
pub struct Node {
    group: Group<SimPorts>,
    applier: Applier<SimApplierPorts>,
    queue: Rc<ProposalQueue>,
    read_limiter: ReadLimiter,
    disk: SimDisk,
    reader: Arc<dyn LogReader>,
    snapshots: Arc<dyn Snapshots>,
    published_state: Rc<PublishedState>,
    base: Instant,
    /// The system clock, which stands still between two calls of [`Node::set_unix_time`].
    unix_time_ms: u64,
}

impl Node {
    /// Starts a node on `disk`. `base` is the start of the simulation, which is the same for all nodes, and `now` is
    /// the time since then. `cluster` becomes the cluster id if this node is the first leader of a new cluster.
    ///
    /// The caller must have entered a Tokio runtime with timers, and must not run it.
    ///
    /// # Errors
    /// Returns the same errors as starting a real node.
    pub fn start(
        config: Config,
        disk: &MemoryDisk,
        machine: impl BytesStateMachine,
        (base, now): (Instant, Duration),
        cluster: u128,
    ) -> Result<Self, StartError> {
        let now = to_clock_reading(base, now);
        let mut node = Self::start_at(config, disk, machine, now, cluster, MAX_UNAPPLIED_BYTES)?;
        node.base = base;
        node.group.handle(now, Event::Started);
        Ok(node)
    }

    /// Creates a node that has handled no event yet.
    fn start_at(
        config: Config,
        disk: &MemoryDisk,
        machine: impl BytesStateMachine,
        now: Now,
        cluster: u128,
        unapplied_bytes: usize,
    ) -> Result<Self, StartError> {
        let config = config.memory(disk.clone());
        let addresses = config.validate()?;

        let mut opened = disk.open(config.id)?;
        let id = opened.identity.node.unwrap_or_default();
        if opened.identity.has_departed() {
            return Err(StartError::Departed { node: Some(id) });
        }
        if let Some(known) = &mut opened.identity.known {
            add_configured_addresses(known, &addresses);
        }

        // A simulated node has no cursors, so nothing depends on its failed reads.
        let read_limiter = ReadLimiter::new(config.propose_timeout, Default::default());
        let mut replica = recover_replica(Replica::new(Some(Box::new(machine))), &opened, &config)?;
        let state = replica.prepare_to_run(&opened)?;
        // A start takes no simulated time, even if it has applied slow commands.
        TIME_SPENT.take();
        let (start, store, _) =
            RecoveredGroup::recover(config, addresses, &state, opened, ClusterId(cluster), now)?;

        let shared = start.create_handles(store.as_ref(), unapplied_bytes, now.instant);
        let reader = store.reader();
        let snapshots = store.snapshots();
        let queues = SharedQueues::new(replica.progress());
        let ports = SimPorts::new(start.local_node(None, &BTreeMap::new()), Rc::clone(&queues));

        let replica = Rc::new(RefCell::new(replica));
        let subscribers = Subscribers::new(&start, store.as_ref(), &replica);
        let applier_ports = SimApplierPorts::new(queues, now, subscribers);

        Ok(Self {
            applier: Applier::new(
                id,
                &shared.metrics,
                replica,
                Arc::clone(&shared.memory),
                Arc::clone(&snapshots),
                false,
                applier_ports,
            ),
            group: start.into_group(ports, &shared, now),
            queue: shared.queue,
            read_limiter,
            disk: SimDisk::new(store),
            reader,
            snapshots,
            published_state: shared.published_state,
            base: now.instant,
            unix_time_ms: now.unix_time_ms,
        })
    }

    /// Sets the system clock for the next calls.
    pub fn set_unix_time(&mut self, ms: u64) {
        self.unix_time_ms = ms;
    }

    /// Enables a deliberate bug in this node.
    pub fn break_with(&mut self, bug: Bug) {
        let ports = &mut self.group.ports;
        ports.memory = Some(self.group.memory.clone());
        ports.injected_bug = Some(bug);

        if bug == Bug::UncheckedVariants {
            self.group.view.variants = None;
        }
        if bug == Bug::BacklogIsLag {
            self.group.view.serving.first_term = Some(Term(u64::MAX));
        }
    }

    /// The id of the node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.group.view.id
    }

    /// The id of the cluster, once the node knows it.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.group.view.cluster
    }

    /// Returns what the node has requested from the network since the last call.
    pub fn outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut *self.group.ports.queues.outputs.borrow_mut())
    }

    /// Whether there is work of this kind. [`Work::Gathered`] is due after the time that
    /// [`gathers_for`](Self::gathers_for) returns.
    #[must_use]
    pub fn has(&self, work: Work) -> bool {
        let ports = &self.group.ports;
        match work {
            Work::Event => !ports.queues.events().is_empty(),
            Work::Applied => self.busy_until().is_some(),
            Work::Apply | Work::ApplyMore | Work::ApplyRead if self.busy_until().is_some() => false,
            Work::Apply => !ports.applier_inbox.is_empty(),
            Work::ApplyRead => self.applier_ports().read.is_some(),
            // The applier resumes postponed work only after it has handled all waiting messages.
            Work::ApplyMore => {
                self.applier_ports().has_postponed_work && ports.applier_inbox.is_empty()
            }
            Work::Sync => !ports.pending_writes.is_empty(),
            Work::Task => !ports.pending_tasks.is_empty(),
            Work::Gathered => ports.batch_delay.is_some(),
        }
    }

    /// Returns how long the node delays its queued proposals to form a larger batch, or `None` if it delays none.
    #[must_use]
    pub fn gathers_for(&self) -> Option<Duration> {
        self.group.ports.batch_delay
    }

    /// Returns the simulated time at which the state machine finishes its slow commands ([`Work::Applied`]), or `None`
    /// if it is not busy.
    #[must_use]
    pub fn busy_until(&self) -> Option<Duration> {
        Some(self.applier_ports().busy_until? - self.base)
    }

    /// Performs the next item of this kind of work, if there is one.
    pub fn run(&mut self, work: Work, now: Duration) {
        let now = self.set_time(now);
        self.run_work_at(work, now);
    }

    /// Advances the timers. Call it every 10 ms, and set `sweeps` on every fifth call so that the applier checks its
    /// deadlines.
    pub fn tick(&mut self, now: Duration, sweeps: bool) {
        let now = self.set_time(now);
        self.group.handle(now, Event::Tick);
        if sweeps {
            self.check_deadlines();
        }
    }

    /// Delivers frames from a peer. `starts` is the peer's start count, which identifies its process.
    pub fn receive(&mut self, now: Duration, from: NodeId, starts: u64, frames: Vec<Frame>) {
        let inbound = Inbound {
            from,
            starts,
            frames,
        };
        self.handle_event(now, Event::FramesReceived(inbound));
    }

    /// Returns this node's identity and its list of members, which are used to validate the handshakes of peers.
    #[must_use]
    pub fn local(&self) -> &LocalNode {
        &self.group.ports.local_node
    }

    /// How many times the node has been started. The count identifies the current process.
    #[must_use]
    pub fn starts(&self) -> u64 {
        self.group.view.core_config.start
    }

    /// Delivers a change in a connection's state.
    pub fn peer_event(&mut self, now: Duration, event: PeerEvent) {
        self.track_connection(&event);
        self.handle_event(now, Event::ConnectionChanged(event));
    }

    fn track_connection(&mut self, event: &PeerEvent) {
        let ports = &mut self.group.ports;
        match event {
            PeerEvent::Connected { peer, .. } => {
                ports.connected_peers.insert(*peer);
            }
            PeerEvent::Lost { peer, .. } => {
                ports.connected_peers.remove(peer);
            }
            _ => {}
        }
    }

    /// Delivers a snapshot from a peer. Returns whether the node accepts the snapshot.
    pub fn receive_snapshot(
        &mut self,
        now: Duration,
        from: NodeId,
        starts: u64,
        transfer: &Transfer,
    ) -> bool {
        let received = self
            .group
            .incoming_snapshots
            .begin(from, &transfer.offer)
            .and_then(|mut sink| {
                for chunk in &transfer.chunks {
                    sink.write(chunk)?;
                }
                sink.finish()
            });
        if received.is_err() {
            return false;
        }

        let arrived = SnapshotArrived {
            from,
            starts,
            message: transfer.offer.message.clone(),
        };
        let (caller, mut answer) = oneshot::channel();
        let answers = Reply::for_caller(caller, || false);
        self.handle_event(now, Event::SnapshotArrived(arrived, answers));
        answer.try_recv().unwrap_or(false)
    }

    /// Reports that the transfer of a snapshot to a peer has ended.
    pub fn snapshot_sent(&mut self, now: Duration, to: NodeId, arrived: bool) {
        let arrived = if arrived {
            Ok(())
        } else {
            Err(TransferError::Unreachable(DialError::NoAddress))
        };
        self.handle_event(now, Event::SnapshotSent(SnapshotSent { to, arrived }));
    }

    /// Proposes a command.
    pub fn propose(
        &mut self,
        now: Duration,
        message: Propose,
    ) -> Receiver<Result<Committed, ProposeError>> {
        let now = self.set_time(now).instant;
        let (caller, answer) = oneshot::channel();
        let (reply, must_notify) = self.queue.propose(message, || now);
        reply.enqueue(caller);
        if must_notify {
            self.group.ports.queues.push_event(Event::ProposalsQueued);
        }
        answer
    }

    /// Proposes several commands at once.
    pub fn propose_batch(
        &mut self,
        now: Duration,
        message: ProposeBatch,
    ) -> Receiver<Vec<Result<Committed, ProposeError>>> {
        self.notify_of_proposal(self.queue.propose_batch(message, || self.base + now))
    }

    /// Reads the state machine, which must be of type `S`.
    pub fn read<S: 'static, R: Send + 'static>(
        &mut self,
        now: Duration,
        message: Read<S, R>,
    ) -> Receiver<Result<ReadValue<R>, ReadError>> {
        let now = self.set_time(now);
        self.queue_read(self.read_limiter.read(message, now.instant))
    }

    /// Asks for the outcome of a proposal.
    pub fn resolve(
        &mut self,
        now: Duration,
        message: Resolve,
    ) -> Receiver<Result<Option<Committed>, ProposeError>> {
        let now = self.set_time(now);
        self.queue_read(self.read_limiter.resolve(message, now.instant))
    }

    /// Opens a client session, within which a repeated proposal is applied only once.
    pub fn open_session(
        &mut self,
        now: Duration,
        message: OpenSession,
    ) -> Receiver<Result<SessionId, ProposeError>> {
        self.notify_of_proposal(self.queue.open_session(message, || self.base + now))
    }

    /// Cancels a proposal.
    pub fn cancel(
        &mut self,
        now: Duration,
        message: Cancel,
    ) -> Receiver<Result<Cancellation, ProposeError>> {
        self.notify_of_proposal(self.queue.cancel(message, || self.base + now))
    }

    fn queue_read<R>(&mut self, (later, job): (DeferredReply<R>, Option<ReadJob>)) -> Receiver<R> {
        if let Some(job) = job {
            self.group.queue_read(job);
        }
        into_receiver(later)
    }

    fn notify_of_proposal<R>(&self, (later, must_notify): (DeferredReply<R>, bool)) -> Receiver<R> {
        if must_notify {
            self.group.ports.queues.push_event(Event::ProposalsQueued);
        }
        into_receiver(later)
    }

    /// Allows the node to switch the cluster to newer versions.
    pub fn allow_upgrade(&mut self, now: Duration) {
        self.handle_event(now, Event::AllowUpgrade);
    }

    /// Transfers the leadership.
    pub fn transfer_leadership(
        &mut self,
        now: Duration,
        to: Option<NodeId>,
    ) -> Receiver<Result<NodeId, MembershipError>> {
        self.request(now, node_ended, |reply| {
            TransferLeadership { to }.into_event(reply)
        })
    }

    /// Changes the membership.
    pub fn change_membership(
        &mut self,
        now: Duration,
        message: ChangeMembership,
    ) -> Receiver<Result<MembershipChanged, MembershipError>> {
        self.request(now, node_ended, |reply| message.into_event(reply))
    }

    /// Takes a snapshot.
    pub fn take_snapshot(&mut self, now: Duration) -> Receiver<Result<LogId, SnapshotError>> {
        let fallback = || Err(SnapshotError::NodeEnded);
        self.request(now, fallback, Event::TakeSnapshot)
    }

    /// Leaves the cluster.
    pub fn leave(
        &mut self,
        now: Duration,
        message: Leave,
    ) -> Receiver<Result<(), MembershipError>> {
        self.request(now, node_ended, |answer| Event::Leave(message, answer))
    }

    /// Shuts the node down.
    pub fn shutdown(&mut self, now: Duration) -> Receiver<Result<(), NodeFailure>> {
        self.queue.close();
        self.request(now, || Ok(()), Event::Shutdown)
    }

    /// The status of the node.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.group.status()
    }

    /// The health of the node.
    #[must_use]
    pub fn health(&self) -> Health {
        self.published_state.health()
    }

    /// Whether the node applies committed entries in time. Unlike readiness, this does not require a leader.
    #[must_use]
    pub fn can_serve(&self) -> bool {
        self.group.view.can_serve(self.id())
    }

    /// The term in which the tasks of [`Raft::while_leader`](crate::Raft::while_leader) run on this node, if they do.
    #[must_use]
    pub fn leader_task_term(&self) -> Option<Term> {
        match *self.published_state.leader_state.borrow() {
            LeaderState::Leading(term) => Some(term),
            _ => None,
        }
    }

    /// Whether the node would hand over later than usual, because other leaders have stalled recently.
    #[must_use]
    pub fn delays_handover(&self) -> bool {
        self.group.leader_handover.has_seen_stalls()
    }

    /// How long the peers must keep serving until the node counts all of them as reliable.
    #[must_use]
    pub fn remaining_backoff(&self) -> Duration {
        let view = &self.group.view;
        view.peers
            .values()
            .filter_map(|peer| peer.reported.as_ref()?.reliable_from)
            .map(|from| from.saturating_duration_since(view.now.instant))
            .max()
            .unwrap_or_default()
    }

    /// Whether this process has handed over because of its clock.
    #[must_use]
    pub fn has_yielded_for_clock(&self) -> bool {
        self.group.wrong_clocks.has_transferred()
    }

    /// Whether the session of a proposal has expired in the node's ledger, which has then forgotten the outcome.
    #[must_use]
    pub fn has_forgotten(&self, id: crate::sessions::ProposalId) -> bool {
        let lookup = self.applier.replica().ledger.lookup(id);
        matches!(lookup, crate::ledger::Lookup::Expired)
    }

    /// The versions that the cluster uses, and those that the node supports.
    #[must_use]
    pub fn versions(&self) -> VersionStatus {
        self.group.version_status()
    }

    /// The commit index and the configuration at that index. `None` unless Raft is running.
    #[must_use]
    pub fn committed(&self) -> Option<(LogIndex, &Configuration)> {
        let raft = self.group.view.life.raft()?;
        Some((raft.commit(), raft.committed_configuration()))
    }

    /// The node's role and term. `None` unless Raft is running.
    #[must_use]
    pub fn role(&self) -> Option<(Role, Term)> {
        let raft = self.group.view.raft()?;
        Some((raft.role(), raft.term()))
    }

    /// The last entry that the node's snapshot covers. `None` unless Raft is running and has a snapshot.
    #[must_use]
    pub fn last_snapshot(&self) -> Option<LogId> {
        Some(self.group.view.raft()?.snapshot()?.last)
    }

    /// Whether the snapshot that ends at `last` exists and has only the ledger.
    #[must_use]
    pub fn is_checkpoint(&self, last: LogId) -> bool {
        snapshot_file::open(self.snapshots.as_ref(), last)
            .is_ok_and(|it| it.kind == SnapshotKind::Checkpoint)
    }

    /// Why the node has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<NodeFailure> {
        match &self.group.view.life {
            Lifecycle::Failed { why, .. } => Some(why.clone()),
            _ => None,
        }
    }

    fn handle_event(&mut self, now: Duration, event: Event) {
        let now = self.set_time(now);
        self.group.handle(now, event);
    }

    fn request<R>(
        &mut self,
        now: Duration,
        fallback: fn() -> R,
        event: impl FnOnce(Reply<R>) -> Event,
    ) -> Receiver<R> {
        let (later, answer) = deferred_reply(fallback);
        self.handle_event(now, event(answer));
        into_receiver(later)
    }

    fn applier_ports(&self) -> &SimApplierPorts {
        self.applier.ports()
    }

    fn applier_ports_mut(&mut self) -> &mut SimApplierPorts {
        self.applier.ports_mut()
    }

    fn set_time(&mut self, now: Duration) -> Now {
        let now = Now {
            unix_time_ms: self.unix_time_ms,
            ..to_clock_reading(self.base, now)
        };
        self.applier_ports_mut().now = now;
        now
    }
}

/// Converts a deferred reply into a channel receiver that the simulation can poll.
fn into_receiver<R>(later: DeferredReply<R>) -> Receiver<R> {
    let (caller, answer) = oneshot::channel();
    later.attach_caller(caller);
    answer
}

fn node_ended<T>() -> Result<T, MembershipError> {
    Err(MembershipError::NodeEnded)
}

/// Converts simulated time to a clock reading, for a host that was booted an hour before the simulation began.
fn to_clock_reading(base: Instant, now: Duration) -> Now {
    Now {
        instant: base + now,
        since_boot: now + Duration::from_hours(1),
        unix_time_ms: START_UNIX_TIME_MS,
    }
}
