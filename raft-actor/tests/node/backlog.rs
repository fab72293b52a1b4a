//! Proposals that their own node has applied, while the leader's answer is lost or late.

use futures_util::future::join_all;
use raft_actor::members::TransferLeadership;
use raft_actor::sessions::ProposalId;
use raft_actor::{Committed, NodeId, OpenSession};
use serde_bytes::ByteBuf;

use crate::support::{
    Adder, Cluster, Gate, LIMIT, NEVER, Requests, add_command, in_time, wait_until,
};

/// Starts three nodes that have a session each. Node 1 leads. The array of gates is indexed by node id.
async fn start() -> (Cluster, [Gate; 4]) {
    let gates: [Gate; 4] = Default::default();
    let shared = gates.clone();
    let cluster = Cluster::new(3)
        .machine(move |id| Adder {
            gate: shared[id as usize].clone(),
            ..Adder::default()
        })
        .configure(|config| config.propose_timeout(2 * LIMIT))
        .start_stable(NEVER)
        .await;

    join_all(cluster.nodes().map(|node| node.add(0))).await;
    join_all(cluster.nodes().map(|node| node.sum_and_count())).await;
    (cluster, gates)
}

fn sum_in(committed: &Committed) -> u64 {
    committed.response_as::<(u64, ByteBuf)>().unwrap().0
}

#[actix::test]
async fn a_node_answers_what_it_has_applied_although_no_leader_does() {
    for (origin, leader) in [(3, 2), (1, 2), (3, 1)] {
        let (cluster, gates) = start().await;
        let last = cluster[1].status().await.last.index.0 + 5;
        gates.iter().for_each(|gate| gate.set_blocked(true));
        let calls = [(); 5].map(|()| cluster[origin].spawn_send(add_command(1)));
        cluster[1]
            .wait_for("the commits", |it| it.commit.0 >= last)
            .await;
        let to = Some(NodeId(leader));
        cluster[1].ask_ok(TransferLeadership { to }).await;
        gates[origin as usize].set_blocked(false);
        for (sum, call) in (1..).zip(calls) {
            assert_eq!(sum_in(&in_time(call).await.unwrap().unwrap()), sum);
        }
        gates.iter().for_each(|gate| gate.set_blocked(false));
        assert_eq!(cluster[leader].sum_and_count().await, (5, 8));
    }
}

#[actix::test]
async fn a_repeated_call_gets_the_outcome_that_its_node_already_has() {
    let (cluster, gates) = start().await;
    let session = cluster[2].ask_ok(OpenSession::new()).await;
    let command = add_command(7).with_id(ProposalId {
        session,
        sequence: 1,
    });
    let first = cluster[2].commit(command.clone()).await;
    cluster[3].sum_and_count().await;
    gates[1].set_blocked(true);
    cluster[1].do_send(add_command(1));
    wait_until("the blocked command", async || gates[1].calls() == 5).await;
    let repeated = in_time(cluster[3].commit(command)).await;
    assert_eq!((repeated.index, sum_in(&repeated)), (first.index, 7));
    gates[1].set_blocked(false);
}
