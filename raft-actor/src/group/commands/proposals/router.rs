//! How proposals reach the log: they get an id, and are appended here or forwarded to the leader.
//!
//! Invariants:
//! - A proposal is in exactly one place: in the [`ProposalQueue`](crate::group::commands::proposals::queue::ProposalQueue),
//!   waiting for the node's session, waiting for a leader, forwarded, or with the [`Applier`](crate::delivery::Applier).
//! - A proposal is resent only if the leader did not accept it, or if it has an id that prevents a duplicate. For other
//!   proposals, the outcome is unknown if the connection breaks before the answer arrives.
//! - A slow connection never causes a resend, because the copies would congest it. Only three things cause a resend: a
//!   new leader, a broken connection in either direction, or an answer that asks for a retry.
//! - Proposals that a peer has forwarded are never forwarded again.
//! - Proposals leave the router in the order of their positions; see [`order`].

mod append;
mod forwarding;
mod ids;
mod order;
mod outcomes;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use order::{OwnRun, PeerRun, RunMark, RunState};
use raft_core::{NodeId, Term};
use raft_net::{Answer as PeerAnswer, ForwardOutcome, Forwarded, Frame, NotApplied};

use super::own_session::OwnSession;
use super::pacing::BatchPacer;
use crate::ProposeError;
use crate::errors::UnknownCause;
use crate::group::{Group, Lifecycle, Ports};
use crate::ledger::Request;
use crate::message::OnBusy;
use crate::sessions::SessionId;
use crate::shared::link::SendFailure;
use crate::shared::proposal::peer_answers::{
    AnswerSender, MAX_FRAME_BYTES, MAX_FRAME_ITEMS, MAX_IN_FLIGHT,
};
use crate::shared::proposal::{Budget, PeerReply, Proposal, ReplyTo};

/// How many low bits of a request number hold the request counter. The high bits hold the node's start count.
const REQUEST_COUNTER_BITS: u32 = 40;
/// The maximum total size of unanswered forwarded proposals. The proposal that reaches the limit is still sent.
const MAX_IN_FLIGHT_BYTES: usize = 4 << 20;
/// How long to stop sending to a node that has refused or returned proposals, unless a new leader is known earlier.
const FORWARD_BACKOFF: Duration = Duration::from_millis(100);

/// Holds the proposals that are not in this node's log yet, and routes them to the leader.
#[derive(Default)]
pub(crate) struct ProposalRouter {
    max_command_bytes: usize,
    pub(super) own_session: OwnSession,
    /// For each peer, the budget for the proposals that it has forwarded to this node.
    peer_budgets: BTreeMap<NodeId, Arc<Budget>>,
    /// The limits for each peer's budget: the number of proposals, and their total size in bytes.
    peer_budget_limits: (usize, usize),
    peer_runs: BTreeMap<NodeId, PeerRun>,
    answer_sender: AnswerSender,
    /// The proposals that peers have forwarded, and that are not appended yet.
    pub(super) from_peers: Vec<Proposal>,
    /// Proposals that are waiting for an id from the node's session, or for the library version to become known,
    /// and all proposals after them.
    awaiting_id: VecDeque<Proposal>,
    /// The session from which the last id was assigned.
    last_id_session: Option<SessionId>,
    /// The highest position of a command that was passed on without an id from the node's session.
    last_other_position: u64,
    /// Proposals that are waiting for a leader to be known, or for the leader to accept more proposals.
    waiting: VecDeque<Proposal>,
    is_waiting_unsorted: bool,
    /// Forwarded proposals, by their request numbers.
    forwarded: HashMap<u64, ForwardedProposal>,
    forwarded_bytes: usize,
    /// A node that is currently refusing proposals, and the time at which to try it again. This can be the local node,
    /// during a leadership transfer.
    backoff: Option<(NodeId, Instant)>,
    last_request: u64,
    run: OwnRun,
    pub(super) pacer: BatchPacer,
    /// Whether the timer that releases held-back proposals is running
    /// ([`Ports::set_batch_timer`](crate::group::view::ports::Ports::set_batch_timer)).
    pub(super) is_hold_timer_set: bool,
    /// A lower bound on the deadlines of all proposals in the router.
    next_deadline: Option<Instant>,
}

/// A forwarded proposal that `leader` has not answered yet.
struct ForwardedProposal {
    leader: NodeId,
    proposal: Proposal,
}

impl ProposalRouter {
    /// `starts` is how many times the node has been started on its data folder. Request numbers include this count, so
    /// that an answer to a request from before a restart is not mistaken for an answer to a new request.
    pub(crate) fn new(config: &crate::Config, starts: u64) -> Self {
        Self {
            max_command_bytes: config.max_command_bytes,
            own_session: OwnSession::new(config.session_timeout),
            peer_budget_limits: (
                config.max_pending_proposals,
                config.max_pending_proposal_bytes,
            ),
            last_request: starts << REQUEST_COUNTER_BITS,
            ..Self::default()
        }
    }

    /// Creates the budget for the proposals that `peer` forwards.
    pub(crate) fn add_peer(&mut self, peer: NodeId) {
        let (count, bytes) = self.peer_budget_limits;
        self.peer_budgets
            .entry(peer)
            .or_insert_with(|| Budget::new(count, bytes));
    }

    pub(crate) fn remove_peer(&mut self, peer: NodeId) {
        self.peer_budgets.remove(&peer);
    }

    fn track_deadline(&mut self, due: Instant) {
        self.next_deadline = Some(self.next_deadline.map_or(due, |next| next.min(due)));
    }

    /// Keeps a proposal of this process until there is a leader.
    pub(super) fn wait_for_leader(&mut self, proposal: Proposal) {
        self.track_deadline(proposal.waiter.deadline);
        if let Some(last) = self.waiting.back()
            && last.position > proposal.position
        {
            self.is_waiting_unsorted = true;
        }
        self.waiting.push_back(proposal);
    }

    /// Marks the node's session as opening if proposals need one. Returns true if the caller must now open the session.
    pub(super) fn begin_opening_session(&mut self) -> bool {
        !self.awaiting_id.is_empty() && self.own_session.begin_opening()
    }

    /// Builds the next frame to forward to the leader. Also returns how many waiting proposals the frame contains.
    pub(super) fn next_forward_frame(&mut self) -> (usize, Frame) {
        self.sort_waiting();

        let mut bytes = 0;
        let mut count = 0;
        for proposal in self.waiting.iter().take(MAX_FRAME_ITEMS) {
            if bytes >= MAX_FRAME_BYTES {
                break;
            }
            bytes += proposal.encoded_len();
            count += 1;
        }

        let is_new_run = self.run.state != RunState::Open;
        let first = RunMark::new(self.run.term, is_new_run);
        let later = RunMark::new(self.run.term, false);
        let data = encode_proposals(self.waiting.range_mut(..count), [first.0, later.0]);

        let proposals = data
            .into_iter()
            .zip(self.last_request + 1..)
            .map(|(data, request)| Forwarded { request, data })
            .collect();
        (count, Frame::Forward(proposals))
    }

    /// The number of proposals in the router that are not yet appended or forwarded.
    pub(crate) fn len(&self) -> usize {
        self.from_peers.len() + self.waiting.len() + self.awaiting_id.len()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.len() > 0
    }

    /// Stops sending proposals to `node` for [`FORWARD_BACKOFF`], because it has refused or returned some.
    fn back_off_from(&mut self, node: NodeId, now: Instant) {
        self.backoff = Some((node, now + FORWARD_BACKOFF));
    }

    fn is_backing_off_from(&self, node: NodeId, now: Instant) -> bool {
        self.backoff
            .is_some_and(|(backoff, until)| backoff == node && now < until)
    }

    /// Whether there are waiting proposals that may be sent to `leader` now.
    pub(super) fn may_forward(&self, leader: NodeId, now: Instant) -> bool {
        !self.waiting.is_empty()
            && !self.is_backing_off_from(leader, now)
            && self.forwarded.len() < MAX_IN_FLIGHT
            && self.forwarded_bytes < MAX_IN_FLIGHT_BYTES
            && !self.awaits_end_of_run()
    }

    /// Records that the first `count` waiting proposals were sent to `leader`.
    pub(super) fn mark_forwarded(&mut self, leader: NodeId, count: usize) {
        if self.run.state != RunState::Open {
            self.run.state = RunState::Open;
            self.begin_run();
        }

        for _ in 0..count {
            let Some(mut proposal) = self.waiting.pop_front() else {
                break;
            };
            self.last_request += 1;
            self.forwarded_bytes += proposal.encoded_len();
            proposal.copy_count += 1;
            self.track_deadline(proposal.waiter.deadline);
            let in_flight = ForwardedProposal { leader, proposal };
            self.forwarded.insert(self.last_request, in_flight);
        }
    }

    /// Removes a proposal that `leader` has answered. Returns `None` if it has timed out or was sent to another leader.
    fn take_answered(&mut self, request: u64, leader: NodeId) -> Option<Proposal> {
        let Entry::Occupied(in_flight) = self.forwarded.entry(request) else {
            return None;
        };
        if in_flight.get().leader != leader {
            return None;
        }

        let proposal = in_flight.remove().proposal;
        self.forwarded_bytes -= proposal.encoded_len();
        Some(proposal)
    }

    /// Removes all forwarded proposals that meet `condition`, oldest first.
    fn take_forwarded(&mut self, condition: impl Fn(&ForwardedProposal) -> bool) -> Vec<Proposal> {
        let mut met: Vec<(u64, Proposal)> = self
            .forwarded
            .extract_if(|_, in_flight| condition(in_flight))
            .map(|(request, in_flight)| (request, in_flight.proposal))
            .collect();
        met.sort_unstable_by_key(|(request, _)| *request);

        let proposals: Vec<Proposal> = met.into_iter().map(|(_, proposal)| proposal).collect();
        self.forwarded_bytes -= proposals.iter().map(Proposal::encoded_len).sum::<usize>();
        proposals
    }

    /// Restarts the default timeouts, because the time until a new cluster has formed does not count.
    pub(crate) fn restart_timeouts(&mut self, now: Instant) {
        let waiting = self.waiting.iter_mut().chain(&mut self.awaiting_id);
        for proposal in waiting.filter(|proposal| proposal.waiter.timeout_starts_after_formation) {
            let waiter = &mut proposal.waiter;
            let timeout = waiter.deadline.saturating_duration_since(waiter.start);
            waiter.start = now;
            waiter.deadline = now + timeout;
        }

        // This value is only a lower bound. The next call to `answer_due` computes the actual next deadline.
        self.next_deadline = Some(now);
    }

    /// Answers the proposals whose deadline has passed, and those whose outcome is in this node's ledger.
    /// `has_outcomes` is whether the ledger may have the outcome of any unanswered proposal.
    pub(super) fn answer_due(&mut self, now: Instant, is_forming: bool, has_outcomes: bool) {
        if !has_outcomes && self.next_deadline.is_none_or(|due| now < due) {
            return;
        }

        for proposal in self.take_forwarded(|sent| sent.proposal.is_due(now)) {
            proposal.answer_unknown(UnknownCause::TimedOut, now);
        }

        let late = |proposal: &Proposal| {
            let waiter = &proposal.waiter;
            let awaits_formation = is_forming && waiter.timeout_starts_after_formation;
            let has_timed_out = waiter.deadline <= now && !awaits_formation;
            has_timed_out || proposal.is_settled_locally(false, now)
        };
        for queue in [&mut self.waiting, &mut self.awaiting_id] {
            let (out, left): (Vec<_>, Vec<_>) = std::mem::take(queue).into_iter().partition(late);
            *queue = left.into();
            for proposal in out {
                let waited = now.saturating_duration_since(proposal.waiter.start);
                let error = match proposal.on_busy {
                    OnBusy::KeepWaiting => ProposeError::Busy,
                    OnBusy::Fail | OnBusy::Wait => ProposeError::NoLeader { waited },
                };
                proposal.refuse(error, UnknownCause::TimedOut, now);
            }
        }

        self.next_deadline = self
            .waiting
            .iter()
            .chain(&self.awaiting_id)
            .chain(self.forwarded.values().map(|sent| &sent.proposal))
            .map(|proposal| proposal.waiter.deadline)
            .min();
    }

    /// Used at shutdown: proposals that are waiting for the node's session are sent once, without an id.
    pub(crate) fn stop_waiting_for_ids(&mut self) {
        for proposal in &mut self.awaiting_id {
            proposal.needs_id = false;
        }
    }

    /// Refuses the proposals that were not sent, because the node is shutting down.
    pub(crate) fn refuse_waiting(&mut self, now: Instant) {
        self.fail_waiting(&ProposeError::ShuttingDown, now);
    }

    /// Refuses the proposals that were not sent, because most listed nodes belong to another cluster. Proposals that
    /// the library would repeat keep waiting, as they do without a leader, so that they stay in order.
    fn refuse_as_outnumbered(&mut self, now: Instant) {
        for queue in [&mut self.waiting, &mut self.awaiting_id] {
            for proposal in std::mem::take(queue) {
                if proposal.on_busy != OnBusy::Fail {
                    queue.push_back(proposal);
                } else {
                    proposal.refuse(ProposeError::Outnumbered, UnknownCause::OtherCopy, now);
                }
            }
        }
    }

    fn fail_waiting(&mut self, error: &ProposeError, now: Instant) {
        for proposal in self.waiting.drain(..).chain(self.awaiting_id.drain(..)) {
            proposal.refuse(error.clone(), UnknownCause::NodeEnded, now);
        }
    }

    /// Answers all proposals. Forwarded proposals get an unknown outcome, and the others fail with `error`.
    pub(crate) fn fail_all(&mut self, error: &ProposeError, now: Instant) {
        // Peers receive no answer, because their connections to this node are about to close.
        self.from_peers.clear();
        self.fail_waiting(error, now);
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

/// Encodes `proposals` into a single shared allocation. The two numbers go into the time field of the first envelope
/// and of all others.
fn encode_proposals<'p>(
    proposals: impl ExactSizeIterator<Item = &'p mut Proposal>,
    [mut time, later_time]: [u64; 2],
) -> Vec<Bytes> {
    let count = proposals.len();
    let mut proposals = proposals.peekable();
    // Proposals usually have the same size as the first one. If this estimate is too low, the buffer grows.
    let bytes = proposals.peek().map_or(0, |first| first.encoded_len()) * count;
    let mut envelopes = Vec::with_capacity(bytes);
    let mut ends = Vec::with_capacity(count);

    for proposal in proposals {
        // The lowest outstanding sequence number is read only now, so that it is as high as possible.
        if let Request::InSession { lowest_pending, .. } | Request::Cancel { lowest_pending, .. } =
            &mut proposal.request
            && let Some(ticket) = &proposal.ticket
        {
            *lowest_pending = ticket.lowest_pending();
        }
        proposal.request.encode_into(time, &mut envelopes);
        time = later_time;
        ends.push(envelopes.len());
    }

    let all = Bytes::from(envelopes);
    let starts = std::iter::once(0).chain(ends.iter().copied());
    starts
        .zip(&ends)
        .map(|(start, end)| all.slice(start..*end))
        .collect()
}
