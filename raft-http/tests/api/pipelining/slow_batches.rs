//! Batches that take longer than a node waits for the commit of a predecessor.

use raft_actor::{EntryContext, SimpleStateMachine};
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Clone, Default, Serialize, Deserialize)]
struct SlowCounter(u64);

impl SimpleStateMachine for SlowCounter {
    type Command = Add;
    type Response = u64;

    fn apply(&mut self, _: EntryContext, command: Add) -> u64 {
        std::thread::sleep(Duration::from_micros(1500));
        self.0 += command.by;
        self.0
    }
}

#[tokio::test]
async fn a_batch_waits_while_another_node_has_its_predecessor_and_applies_slowly() {
    let nodes = Cluster::in_folders(3).run_with(SlowCounter::default).await;
    let cluster = nodes.serve(Api::of::<SlowCounter>).await;
    let (client, mut batches) = connect_after_one_call(&cluster).await;

    let raft = cluster.raft(1);
    let commit = async || raft.status().await.unwrap().commit.0;
    let before = commit().await;

    let calls = start_calls(&client, 1024);
    let [(first, first_answer), (second, second_answer)] = next_two(&mut batches).await;
    let forward_first = async {
        let response = first.forward(&cluster.http(1)).await;
        first_answer.send(response).unwrap();
    };
    let forward_second = async {
        wait_until("the commit", async || commit().await >= before + 512).await;
        let response = second.forward(&cluster.http(2)).await;
        assert_eq!(response.status(), 200);
        second_answer.send(response).unwrap();
    };

    tokio::join!(forward_first, forward_second);
    assert!(calls.await.into_iter().map(total).eq(2..=1025));
}

#[tokio::test]
async fn without_a_majority_a_batch_does_not_wait_until_the_propose_timeout() {
    let nodes =
        Cluster::in_folders(3).configure(|config| config.propose_timeout(Duration::from_hours(1)));
    let nodes = nodes.run_with(SlowCounter::default).await;
    let mut cluster = nodes.serve(Api::of::<SlowCounter>).await;
    let node = cluster.http(1);
    let session = open_session(&node).await;

    cluster.disconnect(1);
    let answer = crate::support::in_time(node.post("/v1/batches", batch(&session, 2, 1))).await;
    answer.problem(503, "busy", "none");
}

mod slow {
    use super::*;

    /// The proxy imitates slow commits: it delays each batch, and refuses a batch that has a predecessor.
    #[tokio::test]
    #[ignore = "slow"]
    async fn after_a_refusal_one_batch_is_in_flight_as_long_as_batches_are_slow() {
        const DELAY: Duration = Duration::from_millis(600);
        /// Together, these batches take longer than the client pauses after a failure.
        const ROUNDS: usize = 20;

        let cluster = serve_counters(1).await;
        let node = cluster.http(1);
        let refusals = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&refusals);
        let url = proxy(async move |request| {
            let after = request.json()["after"].as_u64();
            if after.is_some_and(|after| after > 0) {
                counted.fetch_add(1, Relaxed);
                return Problem::new(Code::Busy, "no predecessor").into_response();
            }

            sleep(DELAY).await;
            request.forward(&node).await
        });
        let client = connect([url.await]);
        client.propose(add(1)).await.unwrap();

        for _ in 0..ROUNDS {
            let outcomes = start_calls(&client, 300).await;
            assert!(outcomes.into_iter().map(total).is_sorted());
        }
        assert_eq!(refusals.load(Relaxed), 1);
    }
}
