//! How proposals reach the log: they get an id, and are appended here or forwarded to the leader.
//!
//! Invariants:
//! - A proposal is in exactly one place: in the [`ProposalQueue`](crate::proposals::queue::ProposalQueue), waiting for
//!   the node's session, waiting for a leader, forwarded, or with the [`Applier`](crate::delivery::Applier).
//! - A proposal that was sent is sent again only if the leader did not accept it, or if it has an id, so that it is
//!   applied once. Otherwise its outcome is unknown when the connection breaks first.
//! - A slow connection causes no copies. A proposal is sent again only for a reason: a new leader, a broken connection
//!   in either direction, or an answer that says so.
//! - Proposals that a peer has forwarded are never forwarded again.

mod append;
mod forwarding;
mod outcomes;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::{Answer as PeerAnswer, ForwardOutcome, Forwarded, Frame, NotApplied};

pub(crate) use forwarding::AnswerSender;

use crate::group::Group;
use crate::group::ports::Ports;
use crate::ledger::Request;
use crate::proposals::own_session::OwnSession;
use crate::proposals::rhythm::Rhythm;
use crate::proposals::{Budget, PeerReply, Proposal, ReplyTo};
use crate::view::{Lifecycle, NotSent};
use crate::{ProposeError, UnknownCause};

/// The most proposals in one frame to the leader.
const FORWARD_MAX: usize = 512;
/// The low bits of a request number count within one process of the node. The bits above them are the number of its
/// start.
const REQUEST_BITS: u32 = 40;
/// The most bytes of commands in one frame to the leader. The command that reaches the limit is the last one.
const FORWARD_BYTES_MAX: usize = 128 << 10;
/// The most forwarded proposals without an answer. Others wait here, so that they do not displace the protocol's own
/// messages from the queue to the leader.
const IN_FLIGHT_MAX: usize = 16 << 10;
/// The most bytes of such proposals. The one that reaches the limit is the last one.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// How long no proposals are sent to a node that has answered that it does not lead, unless a new leader is known
/// earlier.
const AVOIDED: Duration = Duration::from_millis(100);

/// The proposals of this node that are not in its log yet.
pub(crate) struct ProposalRouter {
    command_bytes_max: usize,
    pub(crate) own_session: OwnSession,
    /// The limits for what each peer may have waiting here.
    peer_budgets: BTreeMap<NodeId, Arc<Budget>>,
    /// The limits for one peer: the number of proposals, and their bytes.
    peer_budget: (usize, usize),
    answers: AnswerSender,
    /// Proposals that peers have forwarded in this turn.
    pub(super) from_peers: Vec<Proposal>,
    /// Proposals that wait for the node's session, from which they get their ids, or until their encoding is known.
    without_id: VecDeque<Proposal>,
    /// Proposals that wait for a leader, or until it can take more. Those that were sent to it are in `forwarded`.
    waiting: VecDeque<Proposal>,
    /// Forwarded proposals, by their request numbers.
    forwarded: HashMap<u64, InFlight>,
    forwarded_bytes: usize,
    /// A node that does not accept proposals at the moment, and until when it is not asked again. It can be this node,
    /// while it transfers the leadership.
    avoided: Option<(NodeId, Instant)>,
    last_request: u64,
    pub(crate) rhythm: Rhythm,
    /// Whether a timer is running that ends the time in which proposals are held back
    /// ([`Ports::gather_for`](crate::group::ports::Ports::gather_for)).
    pub(crate) is_gathering: bool,
    /// Before this, no proposal reaches its deadline.
    next_due: Option<Instant>,
}

/// A proposal that was forwarded.
struct InFlight {
    leader: NodeId,
    proposal: Proposal,
}

impl ProposalRouter {
    /// `starts` is how often the node was started on its data folder. It is part of the request numbers, so that an
    /// answer to an earlier process is not taken for an answer to this one.
    pub(crate) fn new(config: &crate::Config, starts: u64) -> Self {
        Self {
            command_bytes_max: config.max_command_bytes,
            answers: AnswerSender::default(),
            own_session: OwnSession::new(config.session_timeout),
            peer_budget: (
                config.max_pending_proposals,
                config.max_pending_proposal_bytes,
            ),
            peer_budgets: BTreeMap::new(),
            from_peers: Vec::new(),
            without_id: VecDeque::new(),
            waiting: VecDeque::new(),
            forwarded: HashMap::new(),
            forwarded_bytes: 0,
            avoided: None,
            last_request: starts << REQUEST_BITS,
            rhythm: Rhythm::new(),
            is_gathering: false,
            next_due: None,
        }
    }

    /// Makes room for the proposals of a peer.
    pub(crate) fn add_peer(&mut self, peer: NodeId) {
        let (count, bytes) = self.peer_budget;
        let budget = || Budget::new(count, bytes);
        self.peer_budgets.entry(peer).or_insert_with(budget);
    }

    /// Forgets a peer.
    pub(crate) fn remove_peer(&mut self, peer: NodeId) {
        self.peer_budgets.remove(&peer);
    }

    fn note_due(&mut self, due: Instant) {
        self.next_due = Some(self.next_due.map_or(due, |next| next.min(due)));
    }

    /// Keeps a proposal of this process until there is a leader.
    pub(crate) fn wait(&mut self, proposal: Proposal) {
        self.note_due(proposal.waiter.deadline);
        self.waiting.push_back(proposal);
    }

    /// Keeps a proposal until the node has a session.
    fn wait_for_id(&mut self, proposal: Proposal) {
        self.note_due(proposal.waiter.deadline);
        self.without_id.push_back(proposal);
    }

    /// Gives ids to the proposals that need them, beginning with those that have waited for a session. The others keep
    /// waiting, and a session must be opened.
    ///
    /// `library` is the library version of new entries. While it is not known, a command whose encoding depends on it
    /// waits, and so do those behind it.
    pub(crate) fn assign_ids(
        &mut self,
        gathered: &mut Vec<Proposal>,
        library: Option<u32>,
        now: Instant,
    ) {
        move_to_front(&mut self.without_id, gathered);
        if let Some(first) = gathered.iter().position(|p| p.later.is_some()) {
            match library {
                Some(library) => gathered.iter_mut().for_each(|p| p.choose_encoding(library)),
                None => gathered.drain(first..).for_each(|p| self.wait_for_id(p)),
            }
        }
        let without_id = |proposal: &&Proposal| proposal.needs_id;
        let count = gathered.iter().filter(without_id).count();
        if count == 0 {
            return;
        }
        if !self.own_session.has_room(now) {
            // Without an id, they are sent only once.
            for proposal in gathered {
                proposal.needs_id = false;
            }
            return;
        }
        let mut names = self.own_session.names(now, count);
        let mut is_any_left = false;
        for proposal in gathered.iter_mut().filter(|proposal| proposal.needs_id) {
            let Some(named) = names.as_mut().and_then(Iterator::next) else {
                is_any_left = true;
                break;
            };
            if let Request::Plain { command } = &mut proposal.request {
                let (id, low, command) = (named.id, 0, std::mem::take(command));
                proposal.request = Request::InSession { id, low, command };
            }
            proposal.needs_id = false;
            proposal.ticket = Some(named.ticket);
        }
        if is_any_left {
            let mut later = std::mem::take(&mut self.without_id);
            for proposal in gathered.extract_if(.., |proposal| proposal.needs_id) {
                self.wait_for_id(proposal);
            }
            self.without_id.append(&mut later);
        }
    }

    /// Whether proposals wait for the node's session, which is not being opened yet.
    pub(crate) fn must_open_session(&mut self) -> bool {
        !self.without_id.is_empty() && self.own_session.must_open()
    }

    /// The next frame for a leader, and how many of the waiting proposals it contains.
    pub(crate) fn next_forward(&mut self) -> (usize, Frame) {
        let mut bytes = 0;
        let fits = |proposal: &&Proposal| {
            let before = bytes;
            bytes += proposal.bytes();
            before < FORWARD_BYTES_MAX
        };
        let fitting = self.waiting.iter().take(FORWARD_MAX).take_while(fits);
        let count = fitting.count();
        let data = encode(self.waiting.range_mut(..count), 0);
        let name = |(data, request)| Forwarded { request, data };
        let named = data.into_iter().zip(self.last_request + 1..).map(name);
        (count, Frame::Forward(named.collect()))
    }

    /// How many proposals a flush handles, besides those in the queue.
    pub(crate) fn len(&self) -> usize {
        self.from_peers.len() + self.waiting.len() + self.without_id.len()
    }

    /// Whether there are any.
    pub(crate) fn has_work(&self) -> bool {
        self.len() > 0
    }

    /// Sends no proposals to a node for a moment, because it does not accept any.
    pub(crate) fn avoid(&mut self, node: NodeId, now: Instant) {
        self.avoided = Some((node, now + AVOIDED));
    }

    pub(crate) fn is_avoided(&self, node: NodeId, now: Instant) -> bool {
        self.avoided
            .is_some_and(|(avoided, until)| avoided == node && now < until)
    }

    /// Whether proposals wait that may be sent to `leader` now.
    pub(crate) fn may_forward(&self, leader: NodeId, now: Instant) -> bool {
        !self.waiting.is_empty()
            && !self.is_avoided(leader, now)
            && self.forwarded.len() < IN_FLIGHT_MAX
            && self.forwarded_bytes < IN_FLIGHT_BYTES_MAX
    }

    /// The first `count` waiting proposals were sent to `leader`.
    pub(crate) fn were_forwarded(&mut self, leader: NodeId, count: usize) {
        for _ in 0..count {
            let Some(mut proposal) = self.waiting.pop_front() else {
                break;
            };
            self.last_request += 1;
            self.forwarded_bytes += proposal.bytes();
            proposal.copies += 1;
            self.note_due(proposal.waiter.deadline);
            let in_flight = InFlight { leader, proposal };
            self.forwarded.insert(self.last_request, in_flight);
        }
    }

    /// Removes a forwarded proposal that `leader` has answered. `None` if its time was up, or it was sent to another
    /// leader.
    fn take_answered(&mut self, request: u64, leader: NodeId) -> Option<Proposal> {
        let Entry::Occupied(in_flight) = self.forwarded.entry(request) else {
            return None;
        };
        if in_flight.get().leader != leader {
            return None;
        }
        let proposal = in_flight.remove().proposal;
        self.forwarded_bytes -= proposal.bytes();
        Some(proposal)
    }

    /// Removes all forwarded proposals that meet `condition`, oldest first.
    fn take_forwarded(&mut self, condition: impl Fn(&InFlight) -> bool) -> Vec<Proposal> {
        let met = self
            .forwarded
            .extract_if(|_, in_flight| condition(in_flight));
        let mut met: Vec<(u64, Proposal)> = met
            .map(|(request, in_flight)| (request, in_flight.proposal))
            .collect();
        met.sort_unstable_by_key(|(request, _)| *request);
        let proposals: Vec<Proposal> = met.into_iter().map(|(_, proposal)| proposal).collect();
        self.forwarded_bytes -= proposals.iter().map(Proposal::bytes).sum::<usize>();
        proposals
    }

    /// There is a new leader, or none. Proposals that were forwarded to another node are sent again, if they may be.
    pub(crate) fn leader_changed(&mut self, leader: Option<NodeId>) {
        self.avoided = None;
        let Some(leader) = leader else { return };
        self.send_again(|to| to != leader);
    }

    /// Sends the proposals again that were forwarded to these nodes, if they may be.
    pub(crate) fn send_again(&mut self, to: impl Fn(NodeId) -> bool) {
        let again = |sent: &InFlight| to(sent.leader) && sent.proposal.may_be_sent_again();
        for proposal in self.take_forwarded(again).into_iter().rev() {
            self.waiting.push_front(proposal);
        }
    }

    /// A new cluster has formed. The time before that does not count towards the timeouts of proposals.
    pub(crate) fn restart_timeouts(&mut self, now: Instant) {
        let waiting = self.waiting.iter_mut().chain(&mut self.without_id);
        for proposal in waiting.filter(|proposal| proposal.waiter.waits_for_birth) {
            let waiter = &mut proposal.waiter;
            let timeout = waiter.deadline.saturating_duration_since(waiter.since);
            (waiter.since, waiter.deadline) = (now, now + timeout);
        }
        // Checked again at once, and then set anew.
        self.next_due = Some(now);
    }

    /// Answers the proposals whose time is up.
    pub(crate) fn expire(&mut self, now: Instant, is_forming: bool) {
        if self.next_due.is_none_or(|due| now < due) {
            return;
        }
        for proposal in self.take_forwarded(|sent| sent.proposal.waiter.deadline <= now) {
            proposal.answer_unknown(UnknownCause::TimedOut, now);
        }
        let late = |proposal: &Proposal| {
            let waiter = &proposal.waiter;
            waiter.deadline <= now && !(is_forming && waiter.waits_for_birth)
        };
        for queue in [&mut self.waiting, &mut self.without_id] {
            let (out, left): (Vec<_>, Vec<_>) = std::mem::take(queue).into_iter().partition(late);
            *queue = left.into();
            for proposal in out {
                let waited = now.saturating_duration_since(proposal.waiter.since);
                let error = ProposeError::NoLeader { waited };
                proposal.refuse(error, UnknownCause::TimedOut, now);
            }
        }
        let waiting = self.waiting.iter().chain(&self.without_id);
        let all = waiting.chain(self.forwarded.values().map(|sent| &sent.proposal));
        self.next_due = all.map(|proposal| proposal.waiter.deadline).min();
    }

    /// The node is being shut down, and cannot wait for its session. Proposals that do so are sent once, without an id.
    pub(crate) fn stop_waiting_for_ids(&mut self) {
        for proposal in &mut self.without_id {
            proposal.needs_id = false;
        }
    }

    /// The node is being shut down: proposals that were not sent are refused.
    pub(crate) fn refuse_waiting(&mut self, now: Instant) {
        self.end_waiting(&ProposeError::ShuttingDown, now);
    }

    fn end_waiting(&mut self, error: &ProposeError, now: Instant) {
        for proposal in self.waiting.drain(..).chain(self.without_id.drain(..)) {
            proposal.refuse(error.clone(), UnknownCause::NodeEnded, now);
        }
    }

    /// Ends all proposals: the outcome of those that were forwarded is unknown, and the others fail with `error`.
    pub(crate) fn end(&mut self, error: &ProposeError, now: Instant) {
        // Peers receive no answer, because their connections to this node are about to close.
        self.from_peers.clear();
        self.end_waiting(error, now);
        for proposal in self.take_forwarded(|_| true) {
            proposal.answer_unknown(UnknownCause::NodeEnded, now);
        }
    }
}

/// Moves all of `older` to the front of `batch`.
fn move_to_front(older: &mut VecDeque<Proposal>, batch: &mut Vec<Proposal>) {
    if !older.is_empty() {
        batch.splice(..0, std::mem::take(older));
    }
}

/// Encodes `proposals` into one allocation that they share.
fn encode<'p>(
    proposals: impl ExactSizeIterator<Item = &'p mut Proposal>,
    time_ms: u64,
) -> Vec<Bytes> {
    let count = proposals.len();
    let mut proposals = proposals.peekable();
    // Most have the size of the first one. If the guess is too low, the buffer grows.
    let bytes = proposals.peek().map_or(0, |first| first.bytes()) * count;
    let mut envelopes = Vec::with_capacity(bytes);
    let mut ends = Vec::with_capacity(count);
    for proposal in proposals {
        // The lowest outstanding number is read as late as possible.
        if let (Request::InSession { low, .. } | Request::Cancel { low, .. }, Some(ticket)) =
            (&mut proposal.request, &proposal.ticket)
        {
            *low = ticket.low();
        }
        proposal.request.encode_into(time_ms, &mut envelopes);
        ends.push(envelopes.len());
    }
    let all = Bytes::from(envelopes);
    let starts = std::iter::once(0).chain(ends.iter().copied());
    let envelope = |(start, end): (usize, &usize)| all.slice(start..*end);
    starts.zip(&ends).map(envelope).collect()
}
