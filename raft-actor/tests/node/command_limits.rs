//! The limits on proposals, and clusters whose nodes have different limits on the size of a command.

use std::time::Duration;

use raft_actor::{Committed, Config, Propose, ProposeError};

use crate::support::{Cluster, Collector, Requests, STEADY, patient};

const MIB: usize = 1 << 20;

async fn propose_with_len(
    cluster: &Cluster,
    at: u64,
    len: usize,
) -> Result<Committed, ProposeError> {
    let command = Propose::new(vec![7; len]);
    cluster[at].ask(command).await
}

#[actix::test]
async fn a_higher_command_limit_applies_only_when_all_nodes_have_it() {
    let mut cluster = Cluster::new(3)
        .configure(|config| config.max_command_bytes(MIB))
        .start_stable(STEADY)
        .await
        .configure(|config| config.max_command_bytes(4 * MIB));
    let too_large = Err(ProposeError::TooLarge {
        len: 3 * MIB,
        max: MIB,
    });

    cluster.restart(1).await;
    cluster.make_leader(1).await;
    let term = cluster[1].status().await.term;
    assert_eq!(propose_with_len(&cluster, 1, 3 * MIB).await, too_large);
    propose_with_len(&cluster, 1, MIB).await.unwrap();
    assert_eq!(cluster[1].status().await.term, term, "it still leads");

    cluster.restart(2).await;
    cluster.make_leader(3).await;
    let term = cluster[3].status().await.term;
    assert_eq!(propose_with_len(&cluster, 2, 3 * MIB).await, too_large);
    propose_with_len(&cluster, 2, MIB).await.unwrap();
    assert_eq!(cluster[3].status().await.term, term, "it still leads");

    cluster.restart(3).await;
    cluster.wait_until_healthy().await;
    for id in cluster.ids() {
        propose_with_len(&cluster, id, 3 * MIB).await.unwrap();
    }
}

#[actix::test]
async fn nodes_with_a_lower_limit_receive_large_entries() {
    let cluster = Cluster::new(3)
        .configure(|config| config.max_command_bytes(4 * MIB))
        .start();
    cluster.leader().await;
    cluster[2].stop().await;
    propose_with_len(&cluster, 1, 4 * MIB).await.unwrap();

    // With this limit, neither the leader nor the follower would accept the command from a client.
    let mut cluster = cluster.configure(|config| config.max_command_bytes(100));
    cluster.restart(3).await;
    cluster.make_leader(3).await;
    cluster.spawn(2);
    let log = Collector::of(&cluster[2]).await;
    assert_eq!(log.wait_for(1).await[0].1.len(), 4 * MIB);
    let refused = propose_with_len(&cluster, 1, 101).await.unwrap_err();
    assert_eq!(refused, ProposeError::TooLarge { len: 101, max: 100 });
}

#[actix::test]
async fn proposals_above_a_limit_are_refused_at_once() {
    let limits = |config: Config| config.max_command_bytes(10).max_pending_proposals(2, 20);
    let cluster = Cluster::plain(1)
        .configure(patient)
        .configure(limits)
        .start();
    propose_with_len(&cluster, 1, 10).await.unwrap();
    let error = propose_with_len(&cluster, 1, 11).await.unwrap_err();
    assert_eq!(error, ProposeError::TooLarge { len: 11, max: 10 });
    cluster.disk(1).hold();
    let [first, second, third] = ["1", "2", "3"].map(|n| cluster[1].spawn_send(Propose::new(n)));
    assert_eq!(third.await.unwrap(), Err(ProposeError::Busy));
    cluster.disk(1).release();
    first.await.unwrap().unwrap();
    second.await.unwrap().unwrap();
}

#[actix::test]
async fn a_proposal_can_have_an_unlimited_timeout() {
    let cluster = Cluster::plain(1).start();
    cluster[1]
        .commit(Propose::new("patient").timeout(Duration::MAX))
        .await;
}

#[actix::test]
async fn the_error_for_a_large_command_mentions_serde_bytes_if_that_can_help() {
    let cluster = Cluster::plain(1).start();
    for (len, can_help) in [(700_000, true), (2_000_000, false)] {
        let propose = raft_actor::Propose::of(&vec![200_u8; len]).unwrap();
        let text = cluster[1].ask(propose).await.unwrap_err().to_string();
        assert!(text.contains("max_command_bytes"), "{text}");
        assert_eq!(text.contains("serde_bytes"), can_help, "{text}");
    }
    cluster.shut_down().await;
}
