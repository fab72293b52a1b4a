//! Tests that a follower sends and repeats its proposals in the order in which it has accepted them.

use raft_net::{Forwarded, NotApplied};

use super::*;
use crate::ledger::Request;
use crate::message::OnBusy;

const NOT_LEADER: ForwardOutcome = ForwardOutcome::NotLeader { leader: None };
const EXPIRED: ForwardOutcome = ForwardOutcome::NotApplied {
    why: NotApplied::SessionExpired,
};

/// A follower of [`LEADER`] that has a session.
struct Follower {
    view: View,
    router: ProposalRouter,
    queue: Rc<ProposalQueue>,
}

impl Follower {
    fn new() -> Self {
        let (view, mut router, queue) = new_test_node();
        router.on_own_session_opened(Ok(SESSION), view.now.instant);
        router.on_leader_changed(Some(LEADER), TERM);
        Self {
            view,
            router,
            queue,
        }
    }

    fn propose(&self, message: impl Into<Propose>) -> ResultReceiver {
        propose(&self.view, &self.queue, message.into())
    }

    /// Lets any backoff end, and returns what the node forwards then.
    fn forward_frame(&mut self) -> Vec<Forwarded> {
        self.view.now.instant += Duration::from_secs(1);
        let mut gathered = self.queue.take_all();
        let now = self.view.now.instant;
        self.router.assign_ids(&mut gathered, Some(0), now);
        self.router.wait_or_refuse(gathered, None);
        if !self.router.may_forward(LEADER, now) {
            return Vec::new();
        }
        let (count, Frame::Forward(sent)) = self.router.next_forward_frame() else {
            panic!("proposals are forwarded");
        };
        self.router.mark_forwarded(LEADER, count);
        sent
    }

    /// Returns the forwarded commands. A `|` precedes the beginning of a run.
    fn forward(&mut self) -> String {
        let describe = |sent: Forwarded| match Request::decode(&sent.data).unwrap() {
            (mark, Request::Plain { command } | Request::InSession { command, .. }) => {
                "|".repeat(mark as usize % 2) + str::from_utf8(&command).unwrap()
            }
            other => panic!("{other:?}"),
        };
        self.forward_frame().into_iter().map(describe).collect()
    }

    fn answer(&mut self, request: u64, outcome: ForwardOutcome) {
        let answers = vec![Answer { request, outcome }];
        self.router.on_leader_answers(LEADER, answers, &self.view);
    }
}

#[test]
fn a_new_run_begins_when_the_refused_one_is_answered() {
    let mut node = Follower::new();
    node.propose("a");
    assert_eq!(node.forward(), "|a");
    node.propose(Propose::new("b").without_session());
    assert_eq!(node.forward(), "b");
    node.answer(2, NOT_LEADER);
    node.propose("c");
    assert_eq!(node.forward(), "");
    node.answer(1, ForwardOutcome::Unknown);
    assert_eq!(node.forward(), "|abc");
}

#[test]
fn a_proposal_whose_outcome_the_leader_does_not_know_is_repeated_after_a_pause() {
    let mut node = Follower::new();
    let _caller = node.propose("a");
    assert_eq!(node.forward(), "|a");
    node.answer(1, ForwardOutcome::Unknown);
    assert!(!node.router.may_forward(LEADER, node.view.now.instant));
    assert_eq!(node.forward(), "|a");
}

#[test]
fn everything_is_repeated_after_a_new_term_or_connection() {
    let events: [fn(&mut Follower); 3] = [
        |node| node.router.on_leader_changed(Some(LEADER), Term(2)),
        |node| node.router.on_connection_lost(LEADER, &node.view),
        |node| node.router.on_connection_accepted(LEADER),
    ];
    for event in events {
        let mut node = Follower::new();
        let _callers = ["a", "b"].map(|command| node.propose(command));
        assert_eq!(node.forward(), "|ab");
        node.answer(2, NOT_LEADER);
        node.propose("c");
        assert_eq!(node.forward(), "");
        event(&mut node);
        assert_eq!(node.forward(), "|abc");
    }
}

#[test]
fn a_command_without_an_id_fails_if_it_is_refused_after_its_successor_was_repeated() {
    let mut node = Follower::new();
    let mut caller = node.propose(Propose::new("a").without_session());
    node.propose("b");
    assert_eq!(node.forward(), "|ab");
    node.router.on_leader_changed(Some(LEADER), Term(2));
    assert_eq!(node.forward(), "|b");
    node.answer(1, NOT_LEADER);
    assert_eq!(error_of(&mut caller), Some(ProposeError::Superseded));
    node.propose("c");
    assert_eq!(node.forward(), "c");
}

#[test]
fn a_command_without_an_id_is_repeated_in_a_new_term_if_no_successor_was_sent() {
    let mut node = Follower::new();
    node.propose(Propose::new("a").without_session());
    assert_eq!(node.forward(), "|a");
    node.router.on_leader_changed(Some(LEADER), Term(2));
    node.answer(1, NOT_LEADER);
    assert_eq!(node.forward(), "|a");
}

#[test]
fn a_command_that_waits_for_a_busy_leader_keeps_its_place_until_its_deadline() {
    let mut node = Follower::new();
    let mut waits = Propose::new("a");
    waits.on_busy = OnBusy::Wait;
    let mut caller = node.propose(waits);
    assert_eq!(node.forward(), "|a");
    node.propose("b");
    node.answer(1, ForwardOutcome::Busy);
    assert_eq!(node.forward(), "|ab");
    node.answer(2, ForwardOutcome::Busy);
    node.router
        .answer_due(node.view.now.instant + HOUR, false, false);
    assert_eq!(error_of(&mut caller), Some(ProposeError::Busy));
}

#[test]
fn commands_of_an_expired_session_are_repeated_before_newer_ones() {
    let mut node = Follower::new();
    let _callers = ["a", "b"].map(|command| node.propose(command));
    assert_eq!(node.forward(), "|ab");
    node.answer(1, EXPIRED);
    node.propose(Propose::new("c").without_session());
    assert_eq!(node.forward(), "");
    node.answer(2, EXPIRED);
    let now = node.view.now.instant;
    node.router.on_own_session_opened(Ok(SessionId(8)), now);
    assert_eq!(node.forward(), "abc");
}

#[test]
fn a_command_of_an_expired_session_fails_if_a_successor_may_be_applied() {
    let mut node = Follower::new();
    let mut caller = node.propose("a");
    node.propose(Propose::new("b").without_session());
    assert_eq!(node.forward(), "|ab");
    node.answer(1, EXPIRED);
    let expired = ProposeError::SessionExpired(SESSION);
    assert_eq!(error_of(&mut caller), Some(expired));
}

#[test]
fn a_leader_refuses_the_rest_of_a_run_that_it_could_not_append() {
    let mut node = Follower::new();
    let (_, mut leader, _) = new_test_node();
    let now = node.view.now.instant;
    leader.add_peer(OTHER_NODE);
    let [first, second] = ["a", "b"].map(|command| {
        node.propose(command);
        node.forward_frame()
    });
    assert_eq!(
        leader.accept_forwarded(OTHER_NODE, first, None, TERM, now),
        []
    );
    let accepted = leader.from_peers.remove(0);
    leader.refuse_as_busy(accepted, LEADER, now);
    let answer = Answer {
        request: 2,
        outcome: NOT_LEADER,
    };
    assert_eq!(
        leader.accept_forwarded(OTHER_NODE, second, None, TERM, now),
        [(OTHER_NODE, answer)]
    );
}
