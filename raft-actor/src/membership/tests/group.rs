//! Tests of requests, changes and leaving that call the methods of a simulated node's group directly.

use raft_core::membership::{Configuration, MemberChange};
use raft_core::{Input, NodeId};
use raft_net::{Abilities, Refusal};
use tokio::sync::oneshot::{self, Receiver};

use super::{commit, lead_for_a_while};
use crate::membership::changes::{Goal, Origin, QUEUE_TIMEOUT, RequestFailure};
use crate::membership::requests::{LeaderAnswer, Op, Requester, Response};
use crate::message::reply::Reply;
use crate::simulation::Node;
use crate::view::tests::{VOTERS, cluster, run, view};
use crate::{Leave, MembershipChanged, MembershipError};

/// Queues a request on the leader, and returns whether it has begun or ended.
fn begin(node: &mut Node, goal: Goal) -> bool {
    let group = node.group();
    group
        .changes
        .enqueue(Origin::Local(1), goal, QUEUE_TIMEOUT, &group.view);
    group.begin_first_request()
}

fn change(step: MemberChange) -> Goal {
    let (steps, forced) = (vec![step], false);
    Goal::Change { steps, forced }
}

/// Returns the failure of the next request that has ended on the leader.
fn failure(node: &mut Node) -> RequestFailure {
    let group = node.group();
    group.changes.end_finished_requests(&group.view);
    let (_, _, result) = group.changes.ended.pop_front().unwrap();
    result.unwrap_err()
}

#[actix::test]
async fn a_change_that_another_leader_has_overwritten_does_not_succeed() {
    let mut views = cluster();
    let mut node = Node::take_protocol_of(&mut views[0]);
    assert!(begin(
        &mut node,
        change(MemberChange::SetPriority(views[1].id, 7))
    ));
    // The entry reaches the leader's disk, but no other node.
    let through = node.group().turn.writes.pop().unwrap().write;
    node.swap_protocol(&mut views[0]);
    views[0].step(Input::Persisted { through });
    let appended = views[0].raft().unwrap().status().last.index;
    run(&mut views[1..]);
    run(&mut views);
    assert!(views[0].raft().unwrap().commit() >= appended);
    node.swap_protocol(&mut views[0]);
    assert_eq!(failure(&mut node), RequestFailure::Deposed);
}

#[actix::test]
async fn a_healthy_voter_is_not_removed_while_the_other_is_silent() {
    let mut views = cluster();
    run(&mut views[..2]);
    lead_for_a_while(&mut views[0]);
    let mut node = Node::take_protocol_of(&mut views[0]);
    begin(&mut node, change(MemberChange::Remove(views[1].id)));
    let failure = failure(&mut node);
    assert!(matches!(
        failure,
        RequestFailure::Error(MembershipError::NoHealthyQuorum { .. })
    ));
}

#[actix::test]
async fn a_failed_transfer_does_not_block_later_requests() {
    let [mut leader, follower, _] = cluster();
    let (mut node, to) = (Node::take_protocol_of(&mut leader), follower.id);
    assert!(begin(&mut node, Goal::Transfer { to: Some(to) }));
    node.group().on_transfer_ended(to);
    assert_eq!(
        failure(&mut node),
        MembershipError::NotTransferred { to }.into()
    );

    // A queued request can only time out if no other one is in progress.
    let (group, goal) = (node.group(), Goal::Transfer { to: Some(to) });
    group
        .changes
        .enqueue(Origin::Local(2), goal, QUEUE_TIMEOUT, &group.view);
    group.view.now.instant += QUEUE_TIMEOUT;
    let waited = QUEUE_TIMEOUT;
    assert_eq!(
        failure(&mut node),
        MembershipError::TimedOut { waited }.into()
    );
}

#[actix::test]
async fn the_leadership_is_not_transferred_to_a_node_that_cannot_serve() {
    let [mut leader, follower, _] = cluster();
    let (mut node, to) = (Node::take_protocol_of(&mut leader), follower.id);
    // The follower has not reported yet that it can serve.
    let peer = node.group().view.peers.get_mut(&to).unwrap();
    (peer.connected, peer.abilities.features) = (true, Abilities::PROGRESS_REPORTS);
    assert!(!begin(&mut node, Goal::Transfer { to: Some(to) }));
    node.group().view.now.instant += leader.offline_timeout();
    assert!(node.group().begin_first_request());
    assert_eq!(
        failure(&mut node),
        MembershipError::NotTransferred { to }.into()
    );
}

/// Makes node 1 ask to leave, and answers with a configuration of these voters. Returns the node and the receiver of
/// the result.
fn leave_with_answer(voters: &[NodeId]) -> (Node, Receiver<Result<(), MembershipError>>) {
    let mut node = Node::take_protocol_of(&mut view(NodeId(1)));
    let (caller, result) = oneshot::channel();
    let reply = Reply::to(Some(caller), || Err(MembershipError::NodeEnded));
    let changed = MembershipChanged {
        index: None,
        configuration: Configuration::of(voters.iter().copied()),
        catching_up: Vec::new(),
    };
    let group = node.group();
    group.leave(&Leave::default(), reply);
    group.continue_leaving();
    group.handle_removal_result(Ok(Response::Changed(changed)));
    (node, result)
}

#[actix::test]
async fn a_node_stays_if_the_answer_of_the_leader_still_contains_it() {
    let (node, mut result) = leave_with_answer(&VOTERS);
    assert!(!node.is_recording_departure());
    assert_eq!(result.try_recv(), Ok(Err(MembershipError::Malformed)));
}

#[actix::test]
async fn a_leave_succeeds_with_the_answer_of_the_leader_and_a_later_error_is_ignored() {
    let (mut node, mut result) = leave_with_answer(&VOTERS[1..]);
    assert!(node.is_recording_departure());
    let group = node.group();
    group.handle_removal_result(Err(MembershipError::Busy));
    assert!(group.leaving.is_requested());
    group.leaving.answer_callers(&Ok(()));
    assert_eq!(result.try_recv(), Ok(Ok(())));
}

#[actix::test]
async fn a_node_departs_when_its_log_commits_its_removal() {
    for is_removed in [false, true] {
        let mut views = cluster();
        if is_removed {
            let steps = vec![MemberChange::Remove(views[2].id)];
            commit(&mut views, steps);
        }
        let mut node = Node::take_protocol_of(&mut views[2]);
        node.group().continue_leaving();
        assert_eq!(node.is_recording_departure(), is_removed);
    }
}

#[actix::test]
async fn a_node_departs_when_a_majority_reports_that_it_was_removed() {
    let mut node = Node::take_protocol_of(&mut view(NodeId(3)));
    let (group, refusal) = (node.group(), Refusal::Removed { node: NodeId(3) });
    for peer in [NodeId(1), NodeId(2)] {
        assert!(!group.depart_if_removed(&refusal));
        group.view.peers.get_mut(&peer).unwrap().reports_removal = true;
    }
    assert!(group.depart_if_removed(&refusal));
    // A further refusal while the record is written must not make the node fail.
    assert!(group.depart_if_removed(&refusal));
    assert!(node.is_recording_departure());
}

/// Adds a request, marks it as sent to these nodes, and returns its number and the receiver of its result.
fn sent_request(
    node: &mut Node,
    op: Op,
    to: &[NodeId],
) -> (u64, Receiver<Result<Response, MembershipError>>) {
    let (group, (caller, result)) = (node.group(), oneshot::channel());
    let requester = Requester::Caller(Box::new(|result| drop(caller.send(result))));
    group.ask_leader(op, QUEUE_TIMEOUT, requester);
    let number = group.requests.last_request;
    for id in to {
        group
            .requests
            .mark_sent(number, *id, group.view.now.instant);
    }
    (number, result)
}

fn removal() -> Op {
    Op::Change {
        steps: vec![MemberChange::Remove(NodeId(1))],
        forced: false,
    }
}

#[actix::test]
async fn a_request_ends_without_effect_only_if_no_leader_can_have_received_it() {
    let ([_, second, third], waited) = (VOTERS, QUEUE_TIMEOUT);
    for (asked, not_leader, expected) in [
        (vec![], None, MembershipError::NoLeader { waited }),
        (
            vec![second],
            Some(second),
            MembershipError::NoLeader { waited },
        ),
        (vec![second], None, MembershipError::TimedOut { waited }),
        (
            vec![second, third],
            Some(third),
            MembershipError::TimedOut { waited },
        ),
    ] {
        let mut node = Node::take_protocol_of(&mut view(NodeId(1)));
        let (number, mut result) = sent_request(&mut node, removal(), &asked);
        let group = node.group();
        if let Some(from) = not_leader {
            group.handle_leader_answer(from, number, LeaderAnswer::NotLeader);
        }
        group.view.now.instant += waited;
        group.continue_requests();
        assert_eq!(result.try_recv(), Ok(Err(expected)), "{asked:?}");
    }
}

#[actix::test]
async fn a_refusal_does_not_count_after_another_leader_was_asked() {
    let mut node = Node::take_protocol_of(&mut view(NodeId(1)));
    let (number, mut result) = sent_request(&mut node, removal(), &VOTERS[1..]);
    for (from, ends) in [(NodeId(2), false), (NodeId(3), true)] {
        let refusal = LeaderAnswer::Error(MembershipError::Busy);
        node.group().handle_leader_answer(from, number, refusal);
        assert_eq!(result.try_recv().is_ok(), ends);
    }
}

#[actix::test]
async fn a_leader_change_completes_only_untargeted_transfers() {
    let transfer = || Op::Transfer { to: None };
    for (op, leader_has_changed, is_fulfilled, is_repeated) in [
        (transfer(), false, false, false),
        (transfer(), true, true, false),
        (removal(), true, false, true),
    ] {
        let [leader, former, mut view] = cluster();
        let mut node = Node::take_protocol_of(&mut view);
        node.connect_to(leader.id);
        let asked = if leader_has_changed {
            former.id
        } else {
            leader.id
        };
        let (_, mut result) = sent_request(&mut node, op, &[asked]);
        node.group().continue_requests();
        let expected = is_fulfilled.then_some(Ok(Response::Transferred(leader.id)));
        assert_eq!(result.try_recv().ok(), expected);
        assert_eq!(!node.outputs().is_empty(), is_repeated);
    }
}
