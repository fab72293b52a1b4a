//! The recent elections, changes of connections and members, and snapshots, with their causes.
//!
//! A node records what it observes. From each peer's summary, it copies the events that are about that peer.
//!
//! Invariants:
//! - Each kind has its own limit, so frequent snapshots or an unstable connection do not displace the elections.
//! - A term has one election. The winner's record replaces this node's, because the winner knows why it campaigned.

use std::time::{Instant, SystemTime};

use raft_core::{DurableMessage, Message, NodeId, OpenMessage, StepDownReason, Term};

use super::messages::clean_text;
use super::messages::summary::{MAX_SHARED_EVENTS, SharedEvent};
use crate::group::{Group, Ports};
use crate::message::report::{HistoryEvent, HistoryKind};
use HistoryKind::*;

const MAX_EVENTS_PER_KIND: usize = 32;

/// The kinds that a node shares if they are about itself. Each node observes the other kinds on its own.
const SHARED_KINDS: [HistoryKind; 8] = [
    Outvoted,
    VersionSwitched,
    Election,
    Transfer,
    SteppedDown,
    SnapshotTaken,
    CheckpointTaken,
    SnapshotInstalled,
];

/// The events, and the state from which the next ones are derived.
#[derive(Default)]
pub(crate) struct History {
    /// Each event with its time. The event's own `time` is set when it is reported.
    events: Vec<(Instant, HistoryEvent)>,
    last_sequence: u64,
    /// The last leader that this node has known, with its term.
    last_leader: Option<(NodeId, Term)>,
    /// Since when and why that leader is missing.
    leader_lost: Option<(Instant, String)>,
    /// The last term whose election a leader has requested.
    transfer_term: Term,
    /// Whether an event has made the peers' summaries outdated since they were last requested.
    pub(crate) has_news: bool,
}

impl History {
    /// Remembers the term of an election if `message` shows that the leader has requested it.
    pub(crate) fn note_transfer(&mut self, message: &Message) {
        self.transfer_term = match message {
            Message::Open(OpenMessage::TimeoutNow(it)) => Term(it.term.0.saturating_add(1)),
            Message::Durable(DurableMessage::RequestVote(it)) if it.transfer => it.term,
            _ => return,
        };
    }

    fn add(&mut self, at: Instant, mut event: HistoryEvent) {
        let is_election = |event: &HistoryEvent| matches!(event.kind, Election | Transfer);
        let is_election_of_term =
            |known: &HistoryEvent| is_election(known) && known.term == event.term;
        if is_election(&event)
            && let Some((known_at, known)) = self
                .events
                .iter_mut()
                .find(|(_, known)| is_election_of_term(known))
        {
            // Only a copied event has a sequence number yet. This node's own observation does not replace it.
            if event.sequence > 0 {
                event.sequence = known.sequence;
                *known_at = at;
                *known = event.clone();
            }
        } else {
            self.last_sequence += 1;
            event.sequence = self.last_sequence;
            self.events.push((at, event.clone()));
        }

        let excess = self
            .events
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, (_, known))| known.kind == event.kind)
            .nth(MAX_EVENTS_PER_KIND);
        if let Some((oldest, _)) = excess {
            self.events.remove(oldest);
        }
    }

    /// Adds an event from the summary of `node`, unless its kind is unknown or its age is impossible.
    pub(crate) fn copy(&mut self, node: NodeId, shared: SharedEvent, now: Instant) {
        let kind = SHARED_KINDS.into_iter().find(|it| *it as u8 == shared.kind);
        if let Some(kind) = kind
            && let Some(at) = now.checked_sub(shared.age)
        {
            let event = HistoryEvent {
                sequence: shared.sequence,
                time: SystemTime::UNIX_EPOCH,
                kind,
                node,
                term: shared.term,
                cause: shared.cause,
                duration: shared.duration,
            };
            self.add(at, event);
        }
    }

    /// Returns the events that the node `own` shares with its peers.
    pub(crate) fn shared(&self, own: NodeId, now: Instant) -> Vec<SharedEvent> {
        let events = self
            .events
            .iter()
            .filter(|(_, event)| event.node == own && SHARED_KINDS.contains(&event.kind));
        let too_many = events.clone().count().saturating_sub(MAX_SHARED_EVENTS);

        let share = |(at, event): &(Instant, HistoryEvent)| SharedEvent {
            sequence: event.sequence,
            age: now - *at,
            kind: event.kind as u8,
            term: event.term,
            cause: event.cause.clone(),
            duration: event.duration,
        };
        events.skip(too_many).map(share).collect()
    }

    /// Returns the events. `now` and `time` are the same moment.
    pub(crate) fn events(&self, now: Instant, time: SystemTime) -> Vec<HistoryEvent> {
        let with_time = |(at, event): &(Instant, HistoryEvent)| HistoryEvent {
            time: time.checked_sub(now - *at).unwrap_or(event.time),
            ..event.clone()
        };
        self.events.iter().map(with_time).collect()
    }
}

impl<P: Ports> Group<P> {
    /// Records an event that happens now. `since` is the beginning of its [duration](HistoryEvent::duration).
    pub(crate) fn record(
        &mut self,
        kind: HistoryKind,
        node: NodeId,
        cause: &str,
        since: Option<Instant>,
    ) {
        let now = self.view.now.instant;
        let event = HistoryEvent {
            sequence: 0,
            time: SystemTime::UNIX_EPOCH,
            kind,
            node,
            term: self.view.term(),
            cause: clean_text(cause),
            duration: since.map(|since| now - since),
        };
        self.history.add(now, event);

        if !matches!(kind, SnapshotTaken | CheckpointTaken) {
            self.history.has_news = true;
        }
    }

    /// Records an election when a new term has a leader, and remembers why the previous leader was lost.
    pub(crate) fn record_leader(&mut self, term: Term, leader: Option<NodeId>) {
        let now = self.view.now.instant;
        let history = &mut self.history;
        if history.leader_lost.is_none() && history.last_leader == leader.map(|id| (id, term)) {
            // Only this node's role has changed.
            return;
        }

        if let Some((old, _)) = history.last_leader
            && history.leader_lost.is_none()
        {
            let peer = self.view.peers.get(&old);
            let since = peer.and_then(|it| it.record.lost_at.or(it.record.quiet_since(now)));
            let cause = match peer {
                None => "stepped down",
                Some(peer) if !peer.connected => "became unreachable",
                Some(_) => "sent no heartbeats",
            };
            history.leader_lost = Some((since.unwrap_or(now), format!("node {old} {cause}")));
        }

        let Some(leader) = leader else { return };
        let previous = history.last_leader.replace((leader, term));
        let (since, cause) = history.leader_lost.take().unzip();
        let (kind, cause) = match previous {
            Some((_, old_term)) if old_term == term => {
                (ConnectionRegained, format!("node {leader} still leads"))
            }
            Some((old, _)) if history.transfer_term == term => {
                (Transfer, format!("node {old} handed over the leadership"))
            }
            // The election can be much older than this process. Only the winner knows.
            None if leader != self.view.id => return,
            _ => {
                let started = || format!("node {} started", self.view.id);
                (Election, cause.unwrap_or_else(started))
            }
        };
        self.record(kind, leader, &cause, since);
    }

    pub(crate) fn record_step_down(&mut self, why: StepDownReason) {
        if why != StepDownReason::HigherTerm {
            self.record(SteppedDown, self.view.id, &why.to_string(), None);
        }
    }

    pub(crate) fn record_connected(&mut self, id: NodeId) {
        let Some(peer) = self.view.peers.get_mut(&id) else {
            return;
        };

        self.history.has_news = true;
        let lost_at = peer.record.lost_at.take();
        let is_regained = peer.record.has_connected && lost_at.is_some();
        peer.record.has_connected = true;
        if is_regained {
            self.record(ConnectionRegained, id, "the node answers again", lost_at);
        }
    }

    pub(crate) fn record_disconnected(&mut self, id: NodeId, cause: &str) {
        let now = self.view.now.instant;
        if let Some(record) = self.view.peers.get_mut(&id).map(|peer| &mut peer.record)
            && record.lost_at.is_none()
        {
            record.lost_at = Some(record.quiet_since(now).unwrap_or(now));
            record.progress_at = None;
            record.asked_at = None;
            self.record(ConnectionLost, id, cause, None);
        }
    }
}
