//! The in-memory queues that connect the parts of a simulated node.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use raft_core::{LogIndex, NodeId, Persist};
use raft_net::{Abilities, Claim, Frame, LocalNode, PeerStats};
use raft_storage::ReadEntries;

use super::subscribers::Subscribers;
use super::{Bug, Output, TIME_SPENT};
use crate::NodeFailure;
use crate::delivery::subscription::Log;
use crate::delivery::{ApplierPorts, FromDelivery};
use crate::group::event::Event;
use crate::group::ports::{AfterRecord, Ports, Task, ToDelivery, Wake, Written};
use crate::ledger::ApplyProgress;
use crate::proposals::OwnSessionReply;
use crate::view::{Link, NotSent, Now, Urgency};

/// What the group and the applier share.
pub(super) struct SharedQueues {
    /// Events for the group, from the other parts of the node.
    events: Arc<Mutex<VecDeque<Event>>>,
    pub(super) outputs: RefCell<Vec<Output>>,
    progress: Cell<ApplyProgress>,
    /// Whether [`Bug::LostAnswer`] is enabled.
    pub(super) loses_answers: Cell<bool>,
}

impl SharedQueues {
    pub(super) fn new(progress: ApplyProgress) -> Rc<Self> {
        Rc::new(Self {
            events: Arc::default(),
            outputs: RefCell::default(),
            progress: Cell::new(progress),
            loses_answers: Cell::new(false),
        })
    }

    pub(super) fn events(&self) -> MutexGuard<'_, VecDeque<Event>> {
        raft_net::lock(&self.events)
    }

    pub(super) fn push(&self, event: Event) {
        self.events().push_back(event);
    }

    pub(super) fn output(&self, output: Output) {
        self.outputs.borrow_mut().push(output);
    }
}

/// A connection, identified by the peer.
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

/// The ports of the group.
pub(crate) struct SimPorts {
    pub(super) queues: Rc<SharedQueues>,
    pub(super) delivery: VecDeque<ToDelivery<SimLink>>,
    pub(super) writes: Vec<Persist>,
    pub(super) written: Written,
    /// Whether the group waits for the next write.
    pub(super) awaited: bool,
    pub(super) tasks: VecDeque<Task>,
    pub(super) gather: Option<Duration>,
    pub(super) connected: BTreeSet<NodeId>,
    pub(super) local: LocalNode,
    /// The abilities that all peers are assumed to have during a replay, which has no handshakes.
    pub(super) replay_abilities: Option<Abilities>,
    /// Whether the node has stopped sending frames.
    pub(super) is_muted: bool,
    pub(super) bug: Option<Bug>,
}

impl SimPorts {
    pub(super) fn new(local: LocalNode, queues: Rc<SharedQueues>) -> Self {
        Self {
            queues,
            delivery: VecDeque::new(),
            writes: Vec::new(),
            written: Written::default(),
            awaited: false,
            tasks: VecDeque::new(),
            gather: None,
            connected: BTreeSet::new(),
            local,
            replay_abilities: None,
            is_muted: false,
            bug: None,
        }
    }
}

impl Ports for SimPorts {
    type Link = SimLink;

    fn connect(&mut self, peer: NodeId) -> SimLink {
        self.queues.output(Output::Dial(peer));
        SimLink(peer, self.local.clone())
    }

    fn disconnect(&mut self, peer: NodeId, _: &SimLink) {
        self.connected.remove(&peer);
        self.queues.output(Output::HangUp(peer));
    }

    fn send(&mut self, to: &SimLink, frame: Frame, _: Urgency) -> Result<(), NotSent> {
        let to = to.0;
        if !self.connected.contains(&to) {
            return Err(NotSent::Dropped);
        }
        if self.bug == Some(Bug::SentTwice) && matches!(frame, Frame::Forward(_)) {
            let frame = frame.clone();
            self.queues.output(Output::Frame { to, frame });
        }
        self.queues.output(Output::Frame { to, frame });
        Ok(())
    }

    fn local(&self) -> &LocalNode {
        &self.local
    }

    fn abilities_of(&self, peer: NodeId) -> Option<Abilities> {
        self.replay_abilities
            .or_else(|| self.local.abilities_of(peer))
    }

    fn witness(&mut self, peer: NodeId, starts: u64, claim: Option<Claim>) -> bool {
        self.replay_abilities.is_some() || self.local.witness(peer, starts, claim)
    }

    fn write(&mut self, writes: Vec<Persist>) {
        self.writes.extend(writes);
    }

    fn written(&mut self) -> Written {
        std::mem::take(&mut self.written)
    }

    fn await_write(&mut self, awaited: bool) {
        self.awaited = awaited;
        if awaited && !self.written.durable.is_empty() {
            self.queues.push(Event::WriteCompleted);
        }
    }

    fn deliver(&mut self, mut message: ToDelivery<SimLink>) {
        match (self.bug, &mut message) {
            (Some(Bug::EarlyRead), ToDelivery::Reads(reads)) => reads.index = LogIndex::ZERO,
            (Some(Bug::LateRead), ToDelivery::Reads(reads)) => reads.until = None,
            _ => {}
        }
        self.delivery.push_back(message);
    }

    fn applied(&self) -> ApplyProgress {
        self.queues.progress.get()
    }

    fn wake(&mut self, wake: Wake) {
        self.queues.push(match wake {
            Wake::Proposals => Event::ProposalsQueued,
            Wake::Reads => Event::ReadsQueued,
        });
    }

    fn set_batch_timer(&mut self, time: Option<Duration>) {
        self.gather = time;
    }

    fn start(&mut self, task: Task) {
        match task {
            Task::GetListenerStats => {}
            Task::Record {
                then: AfterRecord::Depart,
                ..
            } => {
                self.queues.output(Output::Departs);
                self.tasks.push_back(task);
            }
            task => {
                self.is_muted |= matches!(task, Task::Close);
                self.tasks.push_back(task);
            }
        }
    }

    fn own_session_reply(&mut self) -> OwnSessionReply {
        let events = Arc::clone(&self.queues.events);
        Box::new(move |opened| {
            let mut events = raft_net::lock(&events);
            events.push_back(Event::OwnSessionOpened(opened));
        })
    }

    fn stopped_part(&self) -> Option<&'static str> {
        None
    }
}

/// The ports of the applier.
pub(crate) struct SimApplierPorts {
    queues: Rc<SharedQueues>,
    pub(super) subscribers: Subscribers,
    pub(super) now: Now,
    pub(super) read: Option<ReadEntries>,
    pub(super) has_postponed_work: bool,
    pub(super) has_pending_retry: bool,
    /// Whether a sweep was due while the applier was busy.
    pub(super) must_sweep: bool,
    /// When the state machine will finish the commands that it has received.
    pub(super) busy_until: Option<Instant>,
    /// Effects that other threads and nodes see only once the applier is no longer busy.
    effects: Vec<Effect>,
}

enum Effect {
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
            has_postponed_work: false,
            has_pending_retry: false,
            must_sweep: false,
            busy_until: None,
            effects: Vec::new(),
        }
    }

    /// Ends the applier's turn. If the commands used simulated time, the applier stays busy for that long.
    pub(super) fn end_turn(&mut self) {
        match TIME_SPENT.take() {
            Duration::ZERO => self.release(),
            spent => self.busy_until = Some(self.now.instant + spent),
        }
    }

    /// Ends the applier's busy period, and releases the effects that were held back.
    pub(super) fn release(&mut self) {
        self.busy_until = None;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Output(output) => self.queues.output(output),
                Effect::Event(event) => self.queues.push(event),
                Effect::Progress(progress) => self.queues.progress.set(progress),
            }
        }
    }
}

impl ApplierPorts for SimApplierPorts {
    type Link = SimLink;

    fn now(&self) -> Instant {
        self.now.instant + TIME_SPENT.get()
    }

    fn boot_time(&self) -> Duration {
        self.now.boot + TIME_SPENT.get()
    }

    fn send(&mut self, to: &SimLink, frame: Frame) -> Result<(), NotSent> {
        // The network drops the frame if there is no connection.
        let to = to.0;
        self.effects
            .push(Effect::Output(Output::Frame { to, frame }));
        Ok(())
    }

    fn send_to_node(&mut self, message: FromDelivery) {
        if self.queues.loses_answers.get() && matches!(message, FromDelivery::Returned(_)) {
            return;
        }
        match message {
            // A real applier takes proposals only after it has applied the commands, so the node can fail them while
            // the applier is blocked. The simulated applier takes them immediately, so it must return them without
            // delay.
            FromDelivery::Returned(_) => self.queues.push(Event::FromApplier(message)),
            _ => self
                .effects
                .push(Effect::Event(Event::FromApplier(message))),
        }
    }

    fn fail(&mut self, failure: NodeFailure) {
        self.effects.push(Effect::Event(Event::PartFailed(failure)));
    }

    fn read(&mut self, read: ReadEntries) {
        self.read = Some(read);
    }

    fn resume_later(&mut self) {
        self.has_postponed_work = true;
    }

    fn retry_later(&mut self) {
        self.has_pending_retry = true;
    }

    fn log(&self) -> &Log {
        &self.subscribers.log
    }

    fn publish(&mut self, progress: ApplyProgress) {
        self.subscribers.progress.send_replace(progress);
        self.effects.push(Effect::Progress(progress));
    }
}
