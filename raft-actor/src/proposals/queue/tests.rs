//! What callers are told when a proposal was sent more than once.

use std::rc::Rc;

use raft_core::{LogId, NodeId};
use raft_net::{Answer, ForwardOutcome};
use tokio::sync::oneshot::{self, Receiver};

use super::ProposalQueue;
use crate::ledger::Settlement;
use crate::metrics::Registry;
use crate::proposals::router::ProposalRouter;
use crate::proposals::{Proposal, Settled};
use crate::view::testing::{View, view};
use crate::{Committed, Config, Propose, ProposeError, SessionId};

const SESSION: SessionId = SessionId(7);

type Caller = Receiver<Result<Committed, ProposeError>>;

/// A proposal with an id from the node's own session, of which so many copies may be in a log.
fn proposed(copies: u32) -> (View, ProposalRouter, Proposal, Caller) {
    let view = view(NodeId(1));
    let (config, now) = (Config::new(view.id), view.now.instant);
    let queue = Rc::new(ProposalQueue::new(&config, &Registry::new(view.id), now));
    let (sender, caller) = oneshot::channel();
    queue.propose(Propose::new("x"), || now).0.of(Some(sender));
    let (mut router, mut gathered) = (ProposalRouter::new(&config, 0), queue.take());
    router.own_session_opened(Ok(SESSION), now);
    router.assign_ids(&mut gathered, Some(0), now);
    let mut proposal = gathered.remove(0);
    proposal.copies = copies;
    (view, router, proposal, caller)
}

#[test]
fn a_proposal_gets_a_new_id_only_if_no_other_copy_can_have_been_applied() {
    for (copies, expected) in [(1, None), (2, Some(ProposeError::SessionExpired(SESSION)))] {
        let (view, mut router, proposal, mut caller) = proposed(copies);
        let (at, settlement) = (LogId::ZERO, Settlement::SessionExpired);
        router.settled(proposal, Settled { at, settlement }, &view);
        assert_eq!(router.must_open_session(), expected.is_none());
        assert_eq!(caller.try_recv().ok(), expected.map(Err));
    }
}

#[test]
fn a_proposal_is_refused_as_busy_only_if_no_copy_can_be_applied() {
    for (copies, expected) in [(0, Some(ProposeError::Busy)), (1, None)] {
        let (view, mut router, proposal, mut caller) = proposed(copies);
        router.busy(vec![proposal], view.now.instant);
        assert_eq!(router.has_work(), expected.is_none());
        assert_eq!(caller.try_recv().ok(), expected.clone().map(Err));

        // The same if it is the leader that is busy.
        let (view, mut router, proposal, mut caller) = proposed(copies);
        router.wait(proposal);
        router.were_forwarded(NodeId(2), 1);
        let (request, outcome) = (1, ForwardOutcome::Busy);
        let answers = vec![Answer { request, outcome }];
        router.answered(NodeId(3), answers.clone(), &view);
        assert!(
            caller.is_empty() && !router.has_work(),
            "node 3 was not asked"
        );
        router.answered(NodeId(2), answers, &view);
        assert_eq!(router.has_work(), expected.is_none());
        assert_eq!(caller.try_recv().ok(), expected.map(Err));
    }
}

#[test]
fn a_proposal_is_not_refused_for_good_while_another_copy_can_be_applied() {
    let (view, mut router, proposal, mut caller) = proposed(2);
    let (at, settlement) = (LogId::ZERO, Settlement::BeyondWindow { low: 0 });
    router.settled(proposal, Settled { at, settlement }, &view);
    let error = caller.try_recv().unwrap().unwrap_err();
    assert!(!error.is_certainly_not_applied(), "{error}");
}
