//! Tests clusters whose nodes have different limits on the size of a command.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use actix::prelude::*;
use raft_actor::{
    Committed, Delivered, NodeId, Propose, ProposeError, Shutdown, Subscribe, TransferLeadership,
};

use crate::support::{Cluster, Collector, status, wait_for, wait_for_deliveries};

const MIB: usize = 1 << 20;

/// Starts three nodes. Each time a node starts, it takes its command size limit from `limit`.
fn start_cluster(limit: &Arc<AtomicUsize>) -> Cluster {
    let limit = Arc::clone(limit);
    let tweak = move |config: raft_actor::Config| {
        let limit = limit.load(Ordering::SeqCst);
        config.max_command_bytes(limit)
    };
    Cluster::start_with(3, tweak, |_| None)
}

async fn make_leader(cluster: &Cluster, id: u64) {
    let to = Some(NodeId(id));
    wait_for("the node to lead", async || {
        let leader = cluster.leader().await;
        if leader != id {
            let transferred = cluster.node(leader).send(TransferLeadership { to }).await;
            drop(transferred);
            return None;
        }
        Some(())
    })
    .await;
}

async fn propose_with_len(
    cluster: &Cluster,
    at: u64,
    len: usize,
) -> Result<Committed, ProposeError> {
    let command = Propose::new(vec![7; len]);
    cluster.node(at).send(command).await.unwrap()
}

#[actix::test]
async fn a_higher_command_limit_applies_only_when_all_nodes_have_it() {
    let limit = Arc::new(AtomicUsize::new(MIB));
    let mut cluster = start_cluster(&limit);
    cluster.leader().await;
    limit.store(4 * MIB, Ordering::SeqCst);
    let too_large = Err(ProposeError::TooLarge {
        len: 3 * MIB,
        max: MIB,
    });

    cluster.restart(1).await;
    make_leader(&cluster, 1).await;
    let term = status(cluster.node(1)).await.term;
    assert_eq!(propose_with_len(&cluster, 1, 3 * MIB).await, too_large);
    propose_with_len(&cluster, 1, MIB).await.unwrap();
    assert_eq!(status(cluster.node(1)).await.term, term, "it still leads");

    cluster.restart(2).await;
    make_leader(&cluster, 3).await;
    let term = status(cluster.node(3)).await.term;
    assert_eq!(propose_with_len(&cluster, 2, 3 * MIB).await, too_large);
    propose_with_len(&cluster, 2, MIB).await.unwrap();
    assert_eq!(status(cluster.node(3)).await.term, term, "it still leads");

    cluster.restart(3).await;
    cluster.leader().await;
    for id in cluster.ids() {
        propose_with_len(&cluster, id, 3 * MIB).await.unwrap();
    }
}

#[actix::test]
async fn nodes_with_a_lower_limit_receive_large_entries() {
    let limit = Arc::new(AtomicUsize::new(4 * MIB));
    let mut cluster = start_cluster(&limit);
    cluster.leader().await;
    cluster.node(2).send(Shutdown).await.unwrap().unwrap();
    propose_with_len(&cluster, 1, 4 * MIB).await.unwrap();

    // With this limit, neither the leader nor the follower would accept the command from a client.
    limit.store(100, Ordering::SeqCst);
    cluster.restart(3).await;
    make_leader(&cluster, 3).await;
    cluster.nodes[1] = cluster.spawn(2);
    let collector = Collector::default();
    let log = Arc::clone(&collector.log);
    let to = collector.start().recipient::<Delivered>();
    let subscribed = cluster.node(2).send(Subscribe::from_start(to)).await;
    subscribed.unwrap().unwrap();
    wait_for_deliveries(&log, 1).await;
    assert_eq!(log.lock().unwrap()[0].1.len(), 4 * MIB);
    let refused = propose_with_len(&cluster, 1, 101).await.unwrap_err();
    assert_eq!(refused, ProposeError::TooLarge { len: 101, max: 100 });
}
