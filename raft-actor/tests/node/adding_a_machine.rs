//! Adding a state machine to a cluster that has run without one.

use raft_actor::messages::GetHealth;
use raft_actor::*;

use crate::support::{Adder, Cluster, Requests, wait_until};

async fn plain_cluster_with_commands() -> Cluster {
    let cluster = Cluster::without_sockets(3).start();
    for number in 1..=10 {
        cluster[1].add(number).await;
    }
    cluster
}

/// Follows the advice of the error, and checks that every node then has all commands and the same state.
async fn restart_all_with_a_machine(cluster: &mut Cluster) {
    for id in cluster.ids() {
        // A node that has diverged repeats its error here.
        let _ = cluster[id].ask(Shutdown).await;
    }
    for id in cluster.ids() {
        cluster.spawn_with(id, Adder::default());
    }

    for node in cluster.nodes() {
        wait_until("readiness", async || node.ask(GetHealth).await.ready).await;
    }
    cluster[1].add(45).await;

    for node in cluster.nodes() {
        let (sum, _) = node.sum_and_count().await;
        assert_eq!(sum, 100);
        wait_until("the end of the warnings", async || {
            node.ask(GetHealth).await.warnings.is_empty()
        })
        .await;
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn a_state_machine_can_be_added_while_all_nodes_are_stopped() {
    let mut cluster = plain_cluster_with_commands().await;
    restart_all_with_a_machine(&mut cluster).await;
}

#[actix::test]
async fn the_error_of_a_rolling_change_names_the_way_that_works() {
    let mut cluster = plain_cluster_with_commands().await;
    cluster[3].stop().await;
    cluster.spawn_with(3, Adder::default());

    // The nodes compare their responses only at new entries.
    wait_until("the failure", async || {
        cluster[1].add(0).await;
        !cluster[3].ask(GetHealth).await.live
    })
    .await;

    let failure = cluster[3].ask(WaitForEnd).await.unwrap_err();
    let text = failure.to_string();
    assert!(text.starts_with("diverged"), "{text}");
    assert!(text.contains("adding a state machine"), "{text}");
    assert!(text.contains("stop all nodes first"), "{text}");

    restart_all_with_a_machine(&mut cluster).await;
}
