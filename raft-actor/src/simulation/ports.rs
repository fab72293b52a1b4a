//! The in-memory queues that connect the parts of a simulated node.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use raft_core::{EntryKind, LogId, LogIndex, NodeId, Persist};
use raft_net::{Frame, LocalNode, PeerStats};
use raft_storage::{ReadEntries, SaveOutcomes};

use super::subscribers::Subscribers;
use super::{Bug, Output, TIME_SPENT, TimerEntry};
use crate::NodeFailure;
use crate::delivery::ApplierPorts;
use crate::delivery::compare::set_aside::SavedState;
use crate::delivery::subscription::SubscriptionLog;
use crate::group::event_loop::event::Event;
use crate::group::view::ports::WriteResults;
use crate::group::{AfterMetadataWrite, Now, Ports, Task, WakeReason};
use crate::ledger::{ApplyProgress, Request};
use crate::sessions::SessionId;
use crate::shared::link::{Link, SendFailure, Urgency};
use crate::shared::memory::SharedMemory;
use crate::shared::message::{FromDelivery, SetAside, ToDelivery};
use crate::shared::proposal::OwnSessionReply;

/// The state that a simulated node's Raft group shares with its applier (the component that applies commands).
pub(super) struct SharedQueues {
    /// The events that the other components of the node have queued for the Raft group.
    events: Arc<Mutex<VecDeque<Event>>>,
    pub(super) outputs: RefCell<Vec<Output>>,
    pub(super) apply_progress: Cell<ApplyProgress>,
}

impl SharedQueues {
    pub(super) fn new(progress: ApplyProgress) -> Rc<Self> {
        Rc::new(Self {
            events: Arc::default(),
            outputs: RefCell::default(),
            apply_progress: Cell::new(progress),
        })
    }

    pub(super) fn events(&self) -> MutexGuard<'_, VecDeque<Event>> {
        raft_net::lock(&self.events)
    }

    pub(super) fn push_event(&self, event: Event) {
        self.events().push_back(event);
    }

    pub(super) fn output(&self, output: Output) {
        self.outputs.borrow_mut().push(output);
    }
}

/// A simulated connection, identified by the id of the peer.
#[derive(Clone, Debug)]
pub(crate) struct SimLink(NodeId, LocalNode);

impl Link for SimLink {
    fn address(&self) -> String {
        let addresses = self.1.addresses(self.0);
        addresses.into_iter().next().unwrap_or_default()
    }

    fn stats(&self) -> PeerStats {
        PeerStats::default()
    }
}

/// The simulated I/O of the Raft group: in-memory queues in place of the network, the disk and the applier thread.
pub(crate) struct SimPorts {
    pub(super) queues: Rc<SharedQueues>,
    pub(super) applier_inbox: VecDeque<ToDelivery<SimLink>>,
    pub(super) pending_writes: Vec<Persist>,
    pub(super) written: WriteResults,
    /// Whether the Raft group has asked to be notified when the next log write completes.
    pub(super) is_write_awaited: bool,
    pub(super) pending_tasks: VecDeque<Task>,
    pub(super) batch_delay: Option<Duration>,
    pub(super) connected_peers: BTreeSet<NodeId>,
    pub(super) local_node: LocalNode,
    /// Whether the node has stopped sending frames.
    pub(super) is_muted: bool,
    pub(super) injected_bug: Option<Bug>,
    /// The proposals that [`Bug::LostAnswer`] drops.
    pub(super) memory: Option<std::sync::Arc<SharedMemory>>,
}

impl SimPorts {
    pub(super) fn new(local_node: LocalNode, queues: Rc<SharedQueues>) -> Self {
        Self {
            queues,
            applier_inbox: VecDeque::new(),
            pending_writes: Vec::new(),
            written: WriteResults::default(),
            is_write_awaited: false,
            pending_tasks: VecDeque::new(),
            batch_delay: None,
            connected_peers: BTreeSet::new(),
            local_node,
            is_muted: false,
            injected_bug: None,
            memory: None,
        }
    }
}

impl Ports for SimPorts {
    type Link = SimLink;

    fn connect(&mut self, peer: NodeId) -> SimLink {
        self.queues.output(Output::Dial(peer));
        SimLink(peer, self.local_node.clone())
    }

    fn disconnect(&mut self, peer: NodeId, _: &SimLink) {
        self.connected_peers.remove(&peer);
        self.queues.output(Output::HangUp(peer));
    }

    fn send(&mut self, to: &SimLink, frame: Frame, _: Urgency) -> Result<(), SendFailure> {
        let to = to.0;
        if !self.connected_peers.contains(&to) {
            return Err(SendFailure::NotConnected);
        }

        if self.injected_bug == Some(Bug::SentTwice)
            && let Frame::Forward(mut copies) = frame.clone()
        {
            // The copies lose their marks, by which the leader would recognise them.
            for copy in &mut copies {
                let mut data = Vec::new();
                if let Ok((_, request)) = Request::decode(&copy.data) {
                    request.encode_into(0, &mut data);
                }
                copy.data = data.into();
            }
            let frame = Frame::Forward(copies);
            self.queues.output(Output::Frame { to, frame });
        }

        self.queues.output(Output::Frame { to, frame });
        Ok(())
    }

    fn local(&self) -> &LocalNode {
        &self.local_node
    }

    fn write(&mut self, writes: Vec<Persist>) {
        for entry in writes.iter().flat_map(|write| write.append.iter()) {
            if let Ok((timestamp_ms, Request::Close { session })) =
                Request::decode_borrowed(&entry.data)
                && entry.kind == EntryKind::Command
                && session == SessionId(0)
            {
                let ApplyProgress { term, index, .. } = self.applied();
                self.queues.output(Output::TimerEntry(TimerEntry {
                    id: entry.id,
                    timestamp_ms,
                    applied: LogId::new(term, index),
                }));
            }
        }

        self.pending_writes.extend(writes);
    }

    fn take_written(&mut self) -> WriteResults {
        std::mem::take(&mut self.written)
    }

    fn set_write_wakeup(&mut self, awaited: bool) {
        self.is_write_awaited = awaited;
        if awaited && !self.written.durable.is_empty() {
            self.queues.push_event(Event::WriteCompleted);
        }
    }

    fn deliver(&mut self, mut message: ToDelivery<SimLink>) {
        match (self.injected_bug, &mut message) {
            (Some(Bug::DiscardedState), ToDelivery::SetAside(_)) => {
                let saved = FromDelivery::SetAside(Ok(raft_core::LogIndex(u64::MAX)));
                self.queues.push_event(Event::FromApplier(saved));
                return;
            }
            (Some(Bug::EarlyRead), ToDelivery::Reads(reads)) => reads.index = LogIndex::ZERO,
            (Some(Bug::LateRead), ToDelivery::Reads(reads)) => reads.until = None,
            (
                Some(Bug::LostAnswer),
                ToDelivery::LeadershipChanged {
                    is_leader: false, ..
                },
            ) => {
                if let Some(memory) = &self.memory {
                    memory.proposals.lock().take(|_| true);
                }
            }
            _ => {}
        }

        self.applier_inbox.push_back(message);
    }

    fn applied(&self) -> ApplyProgress {
        self.queues.apply_progress.get()
    }

    fn wake(&mut self, wake: WakeReason) {
        self.queues.push_event(match wake {
            WakeReason::Proposals => Event::ProposalsQueued,
            WakeReason::Reads => Event::ReadsQueued,
        });
    }

    fn set_batch_timer(&mut self, time: Option<Duration>) {
        self.batch_delay = time;
    }

    fn start(&mut self, task: Task) {
        match task {
            Task::GetListenerStats => return,
            Task::Record {
                then: AfterMetadataWrite::StopAsRemoved,
                ..
            } => self.queues.output(Output::Departs),
            Task::CloseComponents(..) => self.is_muted = true,
            _ => {}
        }

        self.pending_tasks.push_back(task);
    }

    fn own_session_reply(&mut self) -> OwnSessionReply {
        let events = Arc::clone(&self.queues.events);
        Box::new(move |opened| {
            let mut events = raft_net::lock(&events);
            events.push_back(Event::OwnSessionOpened(opened));
        })
    }

    fn stopped_component(&self) -> Option<&'static str> {
        None
    }
}

/// The simulated I/O and clock of the applier, the component that applies committed commands.
pub(crate) struct SimApplierPorts {
    queues: Rc<SharedQueues>,
    pub(super) subscribers: Subscribers,
    pub(super) now: Now,
    pub(super) read: Option<ReadEntries>,
    pub(super) unsaved_outcomes: Option<SaveOutcomes>,
    pub(super) has_postponed_work: bool,
    pub(super) has_pending_retry: bool,
    /// Whether the applier's periodic check of deadlines was postponed because the applier was busy.
    pub(super) is_deadline_check_due: bool,
    /// When the state machine will finish the commands that it has received.
    pub(super) busy_until: Option<Instant>,
    /// The applier's effects that other threads and nodes see only once the applier is no longer busy.
    deferred_effects: Vec<DeferredEffect>,
    /// Takes the place of the folder `set-aside`.
    pub(super) states_set_aside: Vec<Vec<u8>>,
}

enum DeferredEffect {
    Output(Output),
    Event(Event),
    Progress(ApplyProgress),
}

impl SimApplierPorts {
    pub(super) fn new(queues: Rc<SharedQueues>, now: Now, subscribers: Subscribers) -> Self {
        Self {
            queues,
            subscribers,
            now,
            read: None,
            unsaved_outcomes: None,
            has_postponed_work: false,
            has_pending_retry: false,
            is_deadline_check_due: false,
            busy_until: None,
            deferred_effects: Vec::new(),
            states_set_aside: Vec::new(),
        }
    }

    /// Finishes the applier's current piece of work. If the commands used simulated time, the applier stays busy for
    /// that long.
    pub(super) fn finish_work(&mut self) {
        match TIME_SPENT.take() {
            Duration::ZERO => self.end_busy_period(),
            spent => self.busy_until = Some(self.now.instant + spent),
        }
    }

    /// Ends the applier's busy period, and releases the effects that were held back.
    pub(super) fn end_busy_period(&mut self) {
        self.busy_until = None;
        for effect in self.deferred_effects.drain(..) {
            match effect {
                DeferredEffect::Output(output) => self.queues.output(output),
                DeferredEffect::Event(event) => self.queues.push_event(event),
                DeferredEffect::Progress(progress) => self.queues.apply_progress.set(progress),
            }
        }
    }
}

impl ApplierPorts for SimApplierPorts {
    type Link = SimLink;

    fn now(&self) -> Instant {
        self.now.instant + TIME_SPENT.get()
    }

    fn time_since_boot(&self) -> Duration {
        self.now.since_boot + TIME_SPENT.get()
    }

    fn send(&mut self, to: &SimLink, frame: Frame) -> Result<(), SendFailure> {
        // The network drops the frame if there is no connection.
        let to = to.0;
        self.deferred_effects
            .push(DeferredEffect::Output(Output::Frame { to, frame }));
        Ok(())
    }

    fn send_to_node(&mut self, message: FromDelivery) {
        match message {
            // A real applier dequeues proposals only after it has applied the committed commands, so the node can fail
            // queued proposals while the applier is blocked. The simulated applier dequeues proposals immediately, so
            // it must return them to the node without delay. The same holds for reads.
            FromDelivery::Returned(_) | FromDelivery::StaleReads(_) => {
                self.queues.push_event(Event::FromApplier(message))
            }
            _ => self
                .deferred_effects
                .push(DeferredEffect::Event(Event::FromApplier(message))),
        }
    }

    fn fail(&mut self, failure: NodeFailure) {
        self.deferred_effects
            .push(DeferredEffect::Event(Event::ComponentFailed(failure)));
    }

    fn save_outcomes(&mut self, outcomes: SaveOutcomes) {
        self.unsaved_outcomes = Some(outcomes);
    }

    /// A simulated node has no cursors.
    fn rewind_cursors(&mut self, _: LogIndex) {}

    fn read(&mut self, read: ReadEntries) {
        self.read = Some(read);
    }

    fn resume_later(&mut self) {
        self.has_postponed_work = true;
    }

    fn retry_later(&mut self) {
        self.has_pending_retry = true;
    }

    fn log(&self) -> &SubscriptionLog {
        &self.subscribers.log
    }

    fn set_aside(
        &mut self,
        _: &SetAside,
        _: LogIndex,
        state: SavedState<'_>,
    ) -> std::io::Result<()> {
        let mut bytes = Vec::new();
        if let SavedState::Snapshot(write) = state {
            write(&mut bytes)?;
        }
        self.states_set_aside.push(bytes);
        Ok(())
    }

    fn publish(&mut self, progress: ApplyProgress) {
        self.subscribers.apply_progress.send_replace(progress);
        self.deferred_effects
            .push(DeferredEffect::Progress(progress));
    }
}
