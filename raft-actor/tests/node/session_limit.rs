//! Tests a cluster in which clients have reached the limit on sessions, so that the nodes cannot open sessions for
//! their own proposals.

use std::time::Duration;

use raft_actor::messages::GetHealth;
use raft_actor::sessions::CloseSession;
use raft_actor::{OpenSession, ProposeError};
use test_support::asynchronous::wait_until;

use crate::support::{Cluster, Requests, add_command};

mod slow {
    use super::*;

    #[actix::test]
    #[ignore = "10,000 sessions"]
    async fn nodes_can_propose_while_clients_use_all_sessions() {
        // The burst below must not cause an election, because a repeated request can open a second session.
        let mut cluster = Cluster::adders(3)
            .start_stable(Duration::from_secs(4))
            .await;
        // Request two sessions more than the limit allows, through two nodes at once. The requests of a round share
        // their timeout.
        let mut opened = Vec::new();
        let mut refused = 0;
        for _ in 0..6 {
            let opening: Vec<_> = (0..1_667_u64)
                .map(|n| cluster[n % 2 + 1].spawn_send(OpenSession::new()))
                .collect();
            for session in opening {
                match session.await.unwrap() {
                    Ok(session) => opened.push(session),
                    Err(ProposeError::TooManySessions) => refused += 1,
                    Err(error) => panic!("{error}"),
                }
            }
        }
        assert_eq!((opened.len(), refused), (10_000, 2));
        for id in cluster.ids() {
            wait_until("the warning", async || {
                let warnings = cluster[id].ask(GetHealth).await.warnings;
                warnings.iter().any(|it| it.kind() == "TooManySessions")
            })
            .await;
        }

        // The nodes have no sessions for their own proposals, and try to open one again after each restart.
        for round in 1..=3 {
            for id in cluster.ids() {
                let proposed = cluster[id].ask(add_command(1)).await;
                proposed.unwrap_or_else(|error| panic!("node {id}, round {round}: {error}"));
            }
            for id in cluster.ids() {
                cluster.restart(id).await;
            }
        }
        assert_eq!(cluster[1].sum_and_count().await, (9, 9));

        // When a client closes a session, another one can be opened.
        let closed = cluster[3].ask(CloseSession(opened[0])).await;
        closed.unwrap();
        let session = cluster[3].ask(OpenSession::new()).await;
        session.unwrap();
        cluster.shut_down().await;
    }
}
