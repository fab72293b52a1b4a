//! Tests requests to the leader, membership changes and leaving the cluster, by calling the methods of a simulated
//! node's `Group` directly.

use raft_core::membership::{Configuration, MemberChange};
use raft_core::{Input, NodeId};
use raft_net::{Abilities, Refusal};
use tokio::sync::oneshot::{self, Receiver};

use super::{advance_until_health_is_known, commit_change};
use crate::MembershipError;
use crate::group::membership::changes::{Action, Origin, QUEUE_TIMEOUT, RequestFailure};
use crate::group::membership::requests::{LeaderAnswer, Op, Requester, Response};
use crate::group::view::tests::{VOTERS, cluster_views, follower_view, run_protocol};
use crate::members::{Leave, MembershipChanged};
use crate::message::reply::Reply;
use crate::simulation::Node;

/// Queues a request on the leader, and returns whether it has begun or ended.
fn begin_request(node: &mut Node, goal: Action) -> bool {
    let group = node.group();
    group
        .changes
        .enqueue(Origin::Local(1), goal, QUEUE_TIMEOUT, &group.view);
    group.begin_first_request()
}

fn change_action(step: MemberChange) -> Action {
    let steps = vec![step];
    Action::Change {
        steps,
        forced: false,
    }
}

/// Returns the failure of the next request that has ended on the leader.
fn next_failure(node: &mut Node) -> RequestFailure {
    let group = node.group();
    group.changes.end_finished_requests(&group.view);
    let (_, _, result) = group.changes.ended.pop_front().unwrap();
    result.unwrap_err()
}

#[actix::test]
async fn a_change_that_another_leader_has_overwritten_does_not_succeed() {
    let mut views = cluster_views();
    let mut node = Node::from_view(&mut views[0]);
    assert!(begin_request(
        &mut node,
        change_action(MemberChange::SetPriority(views[1].id, 7))
    ));
    // The entry reaches the leader's disk, but no other node.
    let through = node.group().outbox.writes.pop().unwrap().write;
    node.swap_raft_state(&mut views[0]);
    views[0].step(Input::Persisted { through });
    let appended = views[0].raft().unwrap().status().last.index;
    run_protocol(&mut views[1..]);
    run_protocol(&mut views);
    assert!(views[0].raft().unwrap().commit() >= appended);
    node.swap_raft_state(&mut views[0]);
    assert_eq!(next_failure(&mut node), RequestFailure::LeadershipLost);
}

#[actix::test]
async fn a_healthy_voter_is_not_removed_while_another_voter_is_unresponsive() {
    let mut views = cluster_views();
    run_protocol(&mut views[..2]);
    advance_until_health_is_known(&mut views[0]);
    let mut node = Node::from_view(&mut views[0]);
    begin_request(&mut node, change_action(MemberChange::Remove(views[1].id)));
    let failure = next_failure(&mut node);
    assert!(matches!(
        failure,
        RequestFailure::Error(MembershipError::NoHealthyQuorum { .. })
    ));
}

#[actix::test]
async fn a_failed_transfer_does_not_block_later_requests() {
    let [mut leader, follower, _] = cluster_views();
    let mut node = Node::from_view(&mut leader);
    let to = follower.id;
    assert!(begin_request(
        &mut node,
        Action::Transfer { target: Some(to) }
    ));
    node.group().on_transfer_ended(to);
    assert_eq!(
        next_failure(&mut node),
        MembershipError::NotTransferred { to }.into()
    );

    // A queued request can only time out if no other one is in progress.
    let group = node.group();
    let goal = Action::Transfer { target: Some(to) };
    group
        .changes
        .enqueue(Origin::Local(2), goal, QUEUE_TIMEOUT, &group.view);
    group.view.now.instant += QUEUE_TIMEOUT;
    let waited = QUEUE_TIMEOUT;
    assert_eq!(
        next_failure(&mut node),
        MembershipError::TimedOut { waited }.into()
    );
}

#[actix::test]
async fn the_leadership_is_not_transferred_to_a_node_that_is_not_ready() {
    let [mut leader, follower, _] = cluster_views();
    let mut node = Node::from_view(&mut leader);
    let to = follower.id;

    // The follower has not reported yet that it is ready to serve requests.
    let peer = node.group().view.peers.get_mut(&to).unwrap();
    peer.connected = true;
    peer.abilities.features = Abilities::REQUIRED;
    assert!(!begin_request(
        &mut node,
        Action::Transfer { target: Some(to) }
    ));

    node.group().view.now.instant += leader.offline_timeout();
    assert!(node.group().begin_first_request());
    assert_eq!(
        next_failure(&mut node),
        MembershipError::NotTransferred { to }.into()
    );
}

/// Makes node 1 ask to leave, and answers with a configuration of these voters. Returns the node and the receiver of
/// the result.
fn leave_with_answer(voters: &[NodeId]) -> (Node, Receiver<Result<(), MembershipError>>) {
    let mut node = Node::from_view(&mut follower_view(NodeId(1)));
    let (caller, result) = oneshot::channel();
    let reply = Reply::for_caller(caller, || Err(MembershipError::NodeEnded));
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
    assert!(group.leave_state.is_requested());
    group.leave_state.answer_callers(&Ok(()));
    assert_eq!(result.try_recv(), Ok(Ok(())));
}

#[actix::test]
async fn a_node_stops_when_its_removal_is_committed_in_its_log() {
    for is_removed in [false, true] {
        let mut views = cluster_views();
        if is_removed {
            let steps = vec![MemberChange::Remove(views[2].id)];
            commit_change(&mut views, steps);
        }
        let mut node = Node::from_view(&mut views[2]);
        node.group().continue_leaving();
        assert_eq!(node.is_recording_departure(), is_removed);
    }
}

#[actix::test]
async fn a_node_stops_when_a_majority_reports_that_it_was_removed() {
    let mut node = Node::from_view(&mut follower_view(NodeId(3)));
    let group = node.group();
    let refusal = Refusal::Removed { node: NodeId(3) };
    for peer in [NodeId(1), NodeId(2)] {
        assert!(!group.stop_if_removed(&refusal));
        group.view.peers.get_mut(&peer).unwrap().reports_removal = true;
    }
    assert!(group.stop_if_removed(&refusal));
    // If another peer refuses the node while its removal is being written to disk, the node must not fail.
    assert!(group.stop_if_removed(&refusal));
    assert!(node.is_recording_departure());
}

/// Adds a request, marks it as sent to these nodes, and returns its number and the receiver of its result.
fn add_sent_request(
    node: &mut Node,
    op: Op,
    to: &[NodeId],
) -> (u64, Receiver<Result<Response, MembershipError>>) {
    let group = node.group();
    let (caller, result) = oneshot::channel();
    let requester = Requester::Caller(Box::new(|result| drop(caller.send(result))));
    group.ask_leader(op, QUEUE_TIMEOUT, requester);

    let number = group.leader_requests.last_request;
    for id in to {
        group
            .leader_requests
            .mark_sent(number, *id, group.view.now.instant);
    }
    (number, result)
}

fn removal_request() -> Op {
    Op::Change {
        steps: vec![MemberChange::Remove(NodeId(1))],
        forced: false,
    }
}

#[actix::test]
async fn a_request_ends_without_effect_only_if_no_leader_can_have_received_it() {
    let [_, second, third] = VOTERS;
    let waited = QUEUE_TIMEOUT;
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
        let mut node = Node::from_view(&mut follower_view(NodeId(1)));
        let (number, mut result) = add_sent_request(&mut node, removal_request(), &asked);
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
async fn a_refusal_is_ignored_after_the_request_was_sent_to_another_leader() {
    let mut node = Node::from_view(&mut follower_view(NodeId(1)));
    let (number, mut result) = add_sent_request(&mut node, removal_request(), &VOTERS[1..]);
    for (from, ends) in [(NodeId(2), false), (NodeId(3), true)] {
        let refusal = LeaderAnswer::Error(MembershipError::Busy);
        node.group().handle_leader_answer(from, number, refusal);
        assert_eq!(result.try_recv().is_ok(), ends);
    }
}

#[actix::test]
async fn a_leader_change_completes_only_untargeted_transfers() {
    let transfer = || Op::Transfer { target: None };
    for (op, leader_has_changed, is_fulfilled, is_repeated) in [
        (transfer(), false, false, false),
        (transfer(), true, true, false),
        (removal_request(), true, false, true),
    ] {
        let [leader, former, mut view] = cluster_views();
        let mut node = Node::from_view(&mut view);
        node.connect_to(leader.id);
        let asked = if leader_has_changed {
            former.id
        } else {
            leader.id
        };
        let (_, mut result) = add_sent_request(&mut node, op, &[asked]);
        node.group().continue_requests();
        let expected = is_fulfilled.then_some(Ok(Response::Transferred(leader.id)));
        assert_eq!(result.try_recv().ok(), expected);
        assert_eq!(!node.outputs().is_empty(), is_repeated);
    }
}
