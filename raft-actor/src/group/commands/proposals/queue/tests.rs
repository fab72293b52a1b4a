//! Tests what happens to a proposal between the queue and the log, and which answer its caller receives.

mod order;

use std::rc::Rc;
use std::time::Duration;

use raft_core::{LogId, NodeId, Term};
use raft_net::{Answer, ForwardOutcome, Frame};
use tokio::sync::oneshot::{self, Receiver};

use super::ProposalQueue;
use crate::errors::UnknownCause;
use crate::group::Lifecycle;
use crate::group::commands::proposals::router::ProposalRouter;
use crate::group::view::tests::{View, follower_view};
use crate::ledger::EntryOutcome;
use crate::messages::ProposeBatch;
use crate::metrics::Registry;
use crate::sessions::{ProposalId, SessionId};
use crate::shared::proposal::{Proposal, Settled};
use crate::{Committed, Config, NodeFailure, Propose, ProposeError};

const SESSION: SessionId = SessionId(7);
/// The first proposal id in [`SESSION`].
const PROPOSAL_ID: ProposalId = ProposalId {
    session: SESSION,
    sequence: 1,
};
const LEADER: NodeId = NodeId(2);
const TERM: Term = Term(1);
const OTHER_NODE: NodeId = NodeId(3);
/// A duration that is longer than any timeout or retry delay.
const HOUR: Duration = Duration::from_hours(1);

type ResultReceiver = Receiver<Result<Committed, ProposeError>>;

fn new_test_node() -> (View, ProposalRouter, Rc<ProposalQueue>) {
    let view = follower_view(NodeId(1));
    let config = Config::new(view.id);
    let queue = ProposalQueue::new(
        &config,
        &Registry::new(view.id),
        Default::default(),
        view.now.instant,
    );
    (view, ProposalRouter::new(&config, 0), Rc::new(queue))
}

fn propose(view: &View, queue: &Rc<ProposalQueue>, message: Propose) -> ResultReceiver {
    let (sender, caller) = oneshot::channel();
    let (reply, _) = queue.propose(message, || view.now.instant);
    reply.enqueue(sender);
    caller
}

/// Creates a proposal with an id from the node's own session. `copies` is how many copies of it may be in a log.
fn proposal_with_id(copies: u32) -> (View, ProposalRouter, Proposal, ResultReceiver) {
    proposal_from(Propose::new("x"), copies)
}

fn proposal_from(
    message: Propose,
    copies: u32,
) -> (View, ProposalRouter, Proposal, ResultReceiver) {
    let (view, mut router, queue) = new_test_node();
    let caller = propose(&view, &queue, message);
    let mut gathered = queue.take_all();
    let now = view.now.instant;
    router.on_own_session_opened(Ok(SESSION), now);
    router.assign_ids(&mut gathered, Some(0), now);
    let mut proposal = gathered.remove(0);
    proposal.copy_count = copies;
    (view, router, proposal, caller)
}

/// Creates a proposal and forwards it to [`LEADER`] as request 1.
fn forwarded_proposal(message: Propose) -> (View, ProposalRouter, ResultReceiver) {
    let (view, mut router, proposal, caller) = proposal_from(message, 0);
    router.on_leader_changed(Some(LEADER), TERM);
    router.wait_for_leader(proposal);
    router.mark_forwarded(LEADER, 1);
    (view, router, caller)
}

fn proposal_without_id() -> Propose {
    Propose::new("x").without_session()
}

fn unknown_outcome_error(cause: UnknownCause, id: Option<ProposalId>) -> ProposeError {
    ProposeError::Unknown { cause, id }
}

/// The error that the caller has received, if any.
fn error_of(caller: &mut ResultReceiver) -> Option<ProposeError> {
    caller.try_recv().ok().map(Result::unwrap_err)
}

#[test]
fn a_proposal_gets_a_new_id_only_if_no_other_copy_can_have_been_applied() {
    for (copies, expected) in [(1, None), (2, Some(ProposeError::SessionExpired(SESSION)))] {
        let (view, mut router, proposal, mut caller) = proposal_with_id(copies);
        let at = LogId::ZERO;
        let outcome = EntryOutcome::SessionExpired;
        router.on_commit(proposal, Settled { at, outcome }, &view);
        assert_eq!(router.begin_opening_session(), expected.is_none());
        assert_eq!(caller.try_recv().ok(), expected.map(Err));
    }
}

#[test]
fn a_proposal_is_refused_as_busy_only_if_no_copy_can_be_applied() {
    for (copies, expected) in [(0, Some(ProposeError::Busy)), (1, None)] {
        let (view, mut router, proposal, mut caller) = proposal_with_id(copies);
        router.refuse_as_busy(proposal, view.id, view.now.instant);
        assert_eq!(router.has_work(), expected.is_none());
        assert_eq!(caller.try_recv().ok(), expected.clone().map(Err));

        // A forwarded proposal that the leader refuses as busy has the same result as one that this node refuses.
        let (view, mut router, proposal, mut caller) = proposal_with_id(copies);
        router.wait_for_leader(proposal);
        router.mark_forwarded(NodeId(2), 1);
        let answers = vec![Answer {
            request: 1,
            outcome: ForwardOutcome::Busy,
        }];
        router.on_leader_answers(NodeId(3), answers.clone(), &view);
        assert!(
            caller.is_empty() && !router.has_work(),
            "node 3 was not asked"
        );
        router.on_leader_answers(NodeId(2), answers, &view);
        assert_eq!(router.has_work(), expected.is_none());
        assert_eq!(caller.try_recv().ok(), expected.map(Err));
    }
}

#[test]
fn a_proposal_is_not_finally_refused_while_another_copy_can_be_applied() {
    let (view, mut router, proposal, mut caller) = proposal_with_id(2);
    let at = LogId::ZERO;
    let outcome = EntryOutcome::SequenceTooHigh { lowest_pending: 0 };
    router.on_commit(proposal, Settled { at, outcome }, &view);
    let error = caller.try_recv().unwrap().unwrap_err();
    assert!(!error.is_certainly_not_applied(), "{error}");
}

#[test]
fn only_proposals_with_an_id_are_resent_after_a_disconnect() {
    let lost = unknown_outcome_error(UnknownCause::ConnectionLost(LEADER), None);
    for (message, expected) in [
        (Propose::new("x"), None),
        (proposal_without_id(), Some(lost)),
    ] {
        let (view, mut router, mut caller) = forwarded_proposal(message);
        router.on_connection_lost(OTHER_NODE, &view);
        assert!(caller.is_empty() && !router.has_work());
        router.on_connection_lost(LEADER, &view);
        assert_eq!(router.has_work(), expected.is_none());
        assert_eq!(error_of(&mut caller), expected);
    }
}

#[test]
fn a_new_leader_receives_only_proposals_with_an_id() {
    for (message, is_repeated) in [(Propose::new("x"), true), (proposal_without_id(), false)] {
        let (_, mut router, caller) = forwarded_proposal(message);
        router.on_leader_changed(Some(LEADER), TERM);
        assert!(!router.has_work());
        router.on_leader_changed(Some(OTHER_NODE), Term(2));
        assert_eq!(router.has_work(), is_repeated);
        assert!(caller.is_empty());
    }
}

#[test]
fn a_proposal_is_superseded_only_if_it_has_no_other_copy_and_is_not_repeated() {
    let ended = unknown_outcome_error(UnknownCause::NodeEnded, Some(PROPOSAL_ID));
    for (message, copies, is_closing, expected) in [
        (
            proposal_without_id(),
            1,
            false,
            Some(ProposeError::Superseded),
        ),
        (Propose::new("x"), 1, false, None),
        (Propose::new("x"), 1, true, Some(ProposeError::Superseded)),
        (Propose::new("x"), 2, true, Some(ended)),
    ] {
        let (mut view, mut router, proposal, mut caller) = proposal_from(message, copies);
        if is_closing {
            view.life = Lifecycle::Closing;
        }
        router.on_superseded(proposal, &view);
        assert_eq!(router.has_work(), expected.is_none());
        assert_eq!(error_of(&mut caller), expected);
    }
}

#[test]
fn a_timeout_leaves_the_outcome_unknown_if_a_copy_was_sent() {
    let timed_out = unknown_outcome_error(UnknownCause::TimedOut, Some(PROPOSAL_ID));
    let no_leader = ProposeError::NoLeader { waited: HOUR };
    for (copies, expected) in [(0, no_leader), (1, timed_out.clone())] {
        let (view, mut router, proposal, mut caller) = proposal_with_id(copies);
        router.wait_for_leader(proposal);
        router.answer_due(view.now.instant + HOUR, false, false);
        assert_eq!(error_of(&mut caller), Some(expected));
    }
    let (view, mut router, mut caller) = forwarded_proposal(Propose::new("x"));
    router.answer_due(view.now.instant + HOUR, false, false);
    assert_eq!(error_of(&mut caller), Some(timed_out));
}

#[test]
fn a_shutdown_leaves_the_outcome_unknown_if_a_copy_was_sent() {
    let ended = unknown_outcome_error(UnknownCause::NodeEnded, Some(PROPOSAL_ID));
    for (copies, expected) in [(0, ProposeError::ShuttingDown), (1, ended.clone())] {
        let (view, mut router, proposal, mut caller) = proposal_with_id(copies);
        router.wait_for_leader(proposal);
        router.refuse_waiting(view.now.instant);
        assert_eq!(error_of(&mut caller), Some(expected));
    }
    let (view, mut router, mut caller) = forwarded_proposal(Propose::new("x"));
    router.fail_all(&ProposeError::ShuttingDown, view.now.instant);
    assert_eq!(error_of(&mut caller), Some(ended));
}

#[test]
fn an_unknown_outcome_is_not_acknowledged_so_that_it_can_be_resolved() {
    let timed_out = unknown_outcome_error(UnknownCause::TimedOut, Some(PROPOSAL_ID));
    for (error, lowest_pending) in [(timed_out, 1), (ProposeError::Busy, 2)] {
        let (view, mut router, proposal, _) = proposal_with_id(1);
        proposal.answer(Err(error), view.now.instant);
        let mut next_ids = router.own_session.next_ids(view.now.instant, 1).unwrap();
        assert_eq!(
            next_ids.next().unwrap().tracker.lowest_pending(),
            lowest_pending
        );
    }
}

#[test]
fn proposals_wait_for_one_session_unless_the_cluster_has_no_room_for_it() {
    let (view, mut router, queue) = new_test_node();
    let _caller = propose(&view, &queue, Propose::new("x"));
    let mut gathered = queue.take_all();
    let now = view.now.instant;
    router.assign_ids(&mut gathered, Some(0), now);
    assert!(gathered.is_empty());
    assert!(router.begin_opening_session());
    assert!(!router.begin_opening_session());
    router.on_own_session_opened(Err(ProposeError::TooManySessions), now);
    router.assign_ids(&mut gathered, Some(0), now);
    assert_eq!(gathered.len(), 1);
}

#[test]
fn refused_or_lost_proposals_do_not_block_forwarding() {
    let (mut view, mut router, mut caller) = forwarded_proposal(Propose::new(vec![0; 1 << 20]));
    for request in 1..20 {
        if request % 2 == 0 {
            router.on_connection_lost(LEADER, &view);
        } else {
            let outcome = ForwardOutcome::NotLeader { leader: None };
            router.on_leader_answers(LEADER, vec![Answer { request, outcome }], &view);
        }
        view.now.instant += HOUR;
        assert!(router.may_forward(LEADER, view.now.instant), "{request}");
        router.mark_forwarded(LEADER, 1);
    }
    assert_eq!(error_of(&mut caller), None);
}

#[test]
fn long_commands_are_forwarded_in_separate_frames() {
    let (_, mut router, _) = new_test_node();
    for _ in 0..2 {
        router.wait_for_leader(proposal_from(Propose::new(vec![0; 1 << 20]), 0).2);
    }
    assert_eq!(router.next_forward_frame().0, 1);
}

#[test]
fn a_forwarded_proposal_is_refused_instead_of_forwarded_again() {
    let (view, mut peer, proposal, _) = proposal_with_id(0);
    peer.on_leader_changed(Some(LEADER), TERM);
    peer.wait_for_leader(proposal);
    let (_, Frame::Forward(sent)) = peer.next_forward_frame() else {
        panic!("proposals are forwarded");
    };
    let (_, mut router, _) = new_test_node();
    let now = view.now.instant;
    router.add_peer(OTHER_NODE);
    assert_eq!(
        router.accept_forwarded(OTHER_NODE, sent, None, TERM, now),
        []
    );
    let gathered = std::mem::take(&mut router.from_peers);
    assert!(!gathered[0].may_be_sent_again());
    assert!(gathered[0].waiter.deadline > now + HOUR);
    let leader = Some(LEADER);
    let request = 1;
    let outcome = ForwardOutcome::NotLeader { leader };
    let answer = Answer { request, outcome };
    assert_eq!(
        router.wait_or_refuse(gathered, leader),
        [(OTHER_NODE, answer)]
    );
}

#[test]
fn a_batch_wakes_the_node_and_has_all_outcomes_even_if_it_is_dropped() {
    let (view, _, queue) = new_test_node();
    let batch = ProposeBatch(vec![proposal_without_id(), proposal_without_id()]);
    let (reply, must_notify) = queue.propose_batch(batch, || view.now.instant);
    assert!(must_notify);
    let (sender, mut caller) = oneshot::channel();
    reply.attach_caller(sender);
    drop(queue.take_all());
    let ended = Err(unknown_outcome_error(UnknownCause::NodeEnded, None));
    assert_eq!(caller.try_recv(), Ok(vec![ended; 2]));
}

#[test]
fn a_stopping_node_refuses_proposals_immediately() {
    let (view, _, queue) = new_test_node();
    let refusal = || {
        error_of(&mut propose(
            &view,
            &queue,
            Propose::new("x").with_id(PROPOSAL_ID),
        ))
    };
    assert_eq!((queue.is_open(), refusal()), (true, None));
    queue.close();
    assert!(!queue.is_open());
    assert_eq!(refusal(), Some(ProposeError::ShuttingDown));
    let failure = NodeFailure::Storage("the disk is full".to_owned());
    queue.fail(failure.clone());
    assert_eq!(refusal(), Some(ProposeError::Failed(failure)));
}
