//! Records what a real node does, and replays it on a simulated one.
//!
//! All parts of the recorded node must run on one thread ([`current_thread`](crate::Config::current_thread), a disk in
//! memory, and [`delivery_arbiter`](crate::Config::delivery_arbiter)). Then the order in which its actors handle their
//! messages is a part of the recording, and the replay must send the same frames, in the same order.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};
use std::time::Instant;

use raft_core::NodeId;
use raft_net::{DialError, DisconnectReason, Frame, Inbound, PeerEvent};

use super::{Node, Output, Work};
use crate::group::event::Event;
use crate::membership::requests::Requester;
use crate::view::Now;
use crate::{BytesStateMachine, Config, MemoryDisk, Propose};

thread_local! {
    static TAPE: RefCell<Option<(NodeId, Tape)>> = const { RefCell::new(None) };
}

/// A recording of what a node has done. [`Tape::record`] starts it, and [`Tape::stop`] returns it.
#[derive(Default)]
pub struct Tape(Vec<Action>);

/// One recorded action of a component of the node, or one frame that the node sent.
pub(crate) enum Action {
    NodeCreated(Now),
    Event(Now, RecordedEvent),
    Propose(Instant, Propose),
    /// The applier has handled a message, or continued with postponed work.
    ApplierWork(Now, Work),
    DeadlineCheck(Now),
    DiskSynced(Now),
    FrameSent(NodeId, Frame),
}

/// The data that is needed to replay an event that the node's Raft group has handled.
pub(crate) enum RecordedEvent {
    /// An event from outside the node.
    External(Box<Event>),
    /// An event from another component of the node. Only its kind is recorded, because that component creates the event
    /// again in the replay.
    Internal(Discriminant<Event>),
    /// An event that does not change the node's state, and is not replayed.
    Ignored,
}

impl Tape {
    /// Starts recording the node with this id. Call it on the node's thread, before the node starts.
    pub fn record(node: NodeId) {
        TAPE.set(Some((node, Self::default())));
    }

    /// Ends the recording.
    #[must_use]
    pub fn stop() -> Self {
        TAPE.take().map(|(_, tape)| tape).unwrap_or_default()
    }

    /// How many frames the node has sent.
    #[must_use]
    pub fn frames(&self) -> usize {
        let sent = |entry: &&Action| matches!(entry, Action::FrameSent(..));
        self.0.iter().filter(sent).count()
    }

    /// Replays the recording on a simulated node. `cluster` is the id of the cluster.
    ///
    /// # Errors
    /// Returns a description of the first difference between the recording and the replay.
    pub fn replay(
        self,
        config: Config,
        disk: &MemoryDisk,
        machine: impl BytesStateMachine,
        cluster: u128,
    ) -> Result<(), String> {
        let first = self.0.iter().find_map(|entry| match entry {
            Action::NodeCreated(now) => Some(*now),
            _ => None,
        });
        let first = first.ok_or("nothing was recorded")?;
        let unapplied = config.max_unapplied_bytes;
        let node = Node::start_at(config, disk, machine, first, cluster, unapplied);
        let mut node = node.map_err(|error| error.to_string())?;
        node.group.ports.replay_abilities = Some(node.abilities);
        let mut sent = VecDeque::new();
        for (number, entry) in self.0.into_iter().enumerate() {
            let error = |text: String| Err(format!("entry {number}: {text}"));
            match entry {
                Action::NodeCreated(_) => {}
                Action::Event(now, event) => {
                    if let Err(text) = node.replay_event(now, event) {
                        return error(text);
                    }
                }
                Action::Propose(now, message) => drop(node.propose_at(now, message)),
                Action::ApplierWork(now, work) => {
                    node.applier_ports_mut().now = now;
                    node.run_work_at(work, now);
                }
                Action::DeadlineCheck(now) => {
                    node.applier_ports_mut().now = now;
                    node.check_deadlines();
                }
                Action::DiskSynced(now) => node.run_work_at(Work::Sync, now),
                Action::FrameSent(to, frame) => match sent.pop_front() {
                    Some(other) if other == (to, frame.clone()) => {}
                    other => {
                        let text = format!("recorded: {frame:?} to node {to}, replayed: {other:?}");
                        return error(text);
                    }
                },
            }
            for output in node.outputs() {
                if let Output::Frame { to, frame } = output {
                    sent.push_back((to, frame));
                }
            }
        }
        match sent.pop_front() {
            None => Ok(()),
            Some(more) => Err(format!("only the replay has sent {more:?}")),
        }
    }
}

impl Node {
    fn replay_event(&mut self, now: Now, event: RecordedEvent) -> Result<(), String> {
        let event = match event {
            RecordedEvent::External(event) => *event,
            RecordedEvent::Internal(kind) => self.take_internal_event(kind)?,
            RecordedEvent::Ignored => return Ok(()),
        };
        if let Event::ConnectionChanged(change) = &event {
            self.track_connection(change);
        }
        self.group.handle(now, event);
        Ok(())
    }

    /// Removes and returns the next queued event of this kind that another component of the node has created.
    fn take_internal_event(&mut self, kind: Discriminant<Event>) -> Result<Event, String> {
        loop {
            let mut events = self.group.ports.queues.events();
            let found = events.iter().position(|event| discriminant(event) == kind);
            if let Some(event) = found.and_then(|at| events.remove(at)) {
                return Ok(event);
            }
            drop(events);
            if !self.has(Work::Task) {
                return Err(format!(
                    "no part of the node has made an event of kind {kind:?}"
                ));
            }
            self.run_next_task();
        }
    }
}

impl RecordedEvent {
    fn from_event(event: &Event) -> Self {
        Self::External(Box::new(match event {
            Event::Started => Event::Started,
            Event::Tick => Event::Tick,
            Event::ProposalsQueued => Event::ProposalsQueued,
            Event::BatchTimerExpired => Event::BatchTimerExpired,
            Event::ReadsQueued => Event::ReadsQueued,
            Event::WriteCompleted | Event::ListenerStats(_) => Event::WriteCompleted,
            Event::FramesReceived(inbound) => Event::FramesReceived(Inbound {
                frames: inbound.frames.clone(),
                ..*inbound
            }),
            Event::ConnectionChanged(change) => match copy_without_reason(change) {
                Some(change) => Event::ConnectionChanged(change),
                None => return Self::Ignored,
            },
            Event::LeaderRequest(op, timeout, _) => {
                Event::LeaderRequest(op.clone(), *timeout, Requester::Caller(Box::new(drop)))
            }
            other => return Self::Internal(discriminant(other)),
        }))
    }
}

/// Copies a connection event if it affects the replay. The real reason can contain an I/O error, so the copy has a
/// fixed reason instead.
fn copy_without_reason(change: &PeerEvent) -> Option<PeerEvent> {
    Some(match *change {
        PeerEvent::Connected { peer, ref hello } => PeerEvent::Connected {
            peer,
            hello: hello.clone(),
        },
        PeerEvent::Accepted { peer, ref hello } => PeerEvent::Accepted {
            peer,
            hello: hello.clone(),
        },
        PeerEvent::Lost { peer, reset, .. } => PeerEvent::Lost {
            peer,
            reset,
            reason: DisconnectReason::Reset,
        },
        PeerEvent::Unreachable { peer, refused, .. } => PeerEvent::Unreachable {
            peer,
            refused,
            reason: DialError::NoAddress,
        },
        PeerEvent::Closed { peer, .. } => PeerEvent::Closed {
            peer,
            reason: DisconnectReason::Closed,
        },
        _ => return None,
    })
}

/// Adds an action to the recording, if `node` is being recorded.
fn record_action(node: NodeId, entry: impl FnOnce() -> Action) {
    TAPE.with_borrow_mut(|tape| {
        if let Some((recorded, tape)) = tape
            && *recorded == node
        {
            tape.0.push(entry());
        }
    });
}

pub(crate) fn record_creation(node: NodeId, now: Now) {
    record_action(node, || Action::NodeCreated(now));
}

pub(crate) fn record_event(node: NodeId, now: Now, event: &Event) {
    record_action(node, || {
        Action::Event(now, RecordedEvent::from_event(event))
    });
}

pub(crate) fn propose(node: NodeId, message: &Propose) {
    record_action(node, || Action::Propose(Instant::now(), message.clone()));
}

pub(crate) fn record_applier_work(node: NodeId, work: Work) {
    record_action(node, || Action::ApplierWork(Now::read(), work));
}

pub(crate) fn record_deadline_check(node: NodeId) {
    record_action(node, || Action::DeadlineCheck(Now::read()));
}

pub(crate) fn record_sync(node: NodeId, instant: Instant) {
    record_action(node, || {
        Action::DiskSynced(Now {
            instant,
            ..Now::read()
        })
    });
}

/// Returns the recorded time of the applier's current work, if `node` is being recorded. With any other time, the applier
/// could decide differently than in the replay.
pub(crate) fn applier_time(node: NodeId) -> Option<Instant> {
    TAPE.with_borrow(|tape| {
        let (_, tape) = tape.as_ref().filter(|(recorded, _)| *recorded == node)?;
        tape.0.iter().rev().find_map(|action| match action {
            Action::NodeCreated(now) | Action::ApplierWork(now, _) | Action::DeadlineCheck(now) => {
                Some(now.instant)
            }
            _ => None,
        })
    })
}

pub(crate) fn record_sent_frame(node: NodeId, to: NodeId, frame: &Frame) {
    record_action(node, || Action::FrameSent(to, frame.clone()));
}
