//! Two batches in flight: the field `after`, and the client that sends it.

mod large_commands;
mod slow_batches;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use raft_http::axum::response::{IntoResponse as _, Response};
use raft_http::wire::{Applied, Code, Effect, Problem};
use raft_http::{Access, Api, Client, ClientError, LogEvent, axum};
use serde_json::{Value, json};
use test_cluster::Cluster;
use test_support::asynchronous::wait_until;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::limits::{MIB, Padding};
use crate::proxies::{
    Batches, Received, add, broken, connect, failure, lengths, patient, proxy, start, sum, total,
};
use crate::support::{
    Add, Connect as _, Http, PATIENCE, SHORT_TIMEOUT, counters_api, eventually, in_time,
    serve_counters, serve_counters_with,
};

type Outcome = Result<Applied, ClientError>;

async fn open_session(http: &Http) -> String {
    let opened = http.send("POST", "/v1/sessions", "").await.ok();
    opened["session"].as_str().unwrap().to_owned()
}

/// Returns a batch with one command.
fn batch(session: &str, sequence: u64, after: u64) -> Value {
    let command = json!({"proposal": format!("{session}.{sequence}"), "command": add(1)});
    json!({"after": after, "commands": [command]})
}

/// Starts `count` calls that add 1, and returns a future for their outcomes.
fn start_calls(client: &Client, count: usize) -> impl Future<Output = Vec<Outcome>> {
    join_all((0..count).map(|_| start(client.propose(add(1)))))
}

/// Connects through a proxy that passes each batch to the test. The first call shows the client that responses are small.
async fn connect_after_one_call(cluster: &Cluster) -> (Client, Batches) {
    let (url, mut batches) = Batches::start(cluster).await;
    let client = connect([url]);
    batches.serve(client.propose(add(1))).await.0.unwrap();
    (client, batches)
}

/// Returns the next two batches in the order in which the client has sent them.
async fn next_two(batches: &mut Batches) -> [(Received, oneshot::Sender<Response>); 2] {
    let mut held = [batches.next().await, batches.next().await];
    held.sort_by_key(|(request, _)| request.json()["after"].as_u64());
    held
}

#[tokio::test]
async fn a_batch_waits_for_its_predecessor_on_any_node() {
    let cluster = serve_counters(3).await;
    for (first_node, second_node) in [(1, 1), (1, 2), (2, 3), (3, 1)] {
        let first_node = cluster.http(first_node);
        let second_node = cluster.http(second_node);

        let [first, second] = eventually(async || {
            let session = open_session(&first_node).await;
            let early = second_node.post("/v1/batches", batch(&session, 2, 1));
            let late = async {
                sleep(Duration::from_millis(50)).await;
                first_node.post("/v1/batches", batch(&session, 1, 0)).await
            };
            let (second, first) = tokio::join!(early, late);

            // On a busy machine, the second batch can time out.
            (second.status != 503).then_some([first, second])
        })
        .await
        .map(|answer| answer.ok()["results"][0]["result"]["response"].as_u64());
        assert_eq!(second.unwrap(), first.unwrap() + 1);
    }
}

#[tokio::test]
async fn a_batch_is_accepted_before_its_predecessor_is_applied() {
    let mut cluster = serve_counters(3).await;
    let node = cluster.http(1);
    let session = open_session(&node).await;
    cluster.disconnect(1);

    let first = node.post("/v1/batches", batch(&session, 1, 0));
    let second = eventually(async || {
        let answer = node.post("/v1/batches", batch(&session, 2, 1)).await;
        (answer.status != 503).then_some(answer)
    });
    let reconnect = async {
        let raft = cluster.raft(1);
        let both_wait = async || raft.status().await.unwrap().proposals_waiting == 2;
        wait_until("the node to accept both batches", both_wait).await;
        cluster.reconnect(1);
    };

    let (_, second, ()) = tokio::join!(first, second, reconnect);
    assert_eq!(second.ok()["results"][0]["result"]["response"], 2);
}

#[tokio::test]
async fn batches_whose_predecessor_never_comes_are_refused_and_harm_no_other_client() {
    let cluster = serve_counters(1).await;
    let node = cluster.http(1);
    let session = open_session(&node).await;
    let client = connect([&node.address]);

    let held = join_all((0..100).map(|_| node.post("/v1/batches", batch(&session, 2, 1))));
    let (answers, outcomes) = tokio::join!(held, start_calls(&client, 1000));
    assert!(outcomes.into_iter().map(total).eq(1..=1000));
    assert_eq!(sum(&client).await, 1000);

    let details: Vec<_> = answers
        .into_iter()
        .map(|answer| answer.problem(503, "busy", "none")["detail"].to_string())
        .collect();
    for cause in ["the sequence number 1 within", "too many batches"] {
        let has_cause = details.iter().any(|detail| detail.contains(cause));
        assert!(has_cause, "{cause}: {details:?}");
    }
}

#[tokio::test]
async fn a_batch_with_a_predecessor_needs_ids_of_one_session() {
    let cluster = serve_counters(1).await;
    let node = cluster.http(1);
    let with_id = |session: String| json!({"proposal": session + ".1", "command": add(1)});
    let own = with_id(open_session(&node).await);
    let other = with_id(open_session(&node).await);
    let without_id = json!({"command": add(1)});

    for commands in [json!([]), json!([without_id, own]), json!([own, other])] {
        let answer = node.post("/v1/batches", json!({"after": 0, "commands": commands}));
        let problem = answer.await.problem(400, "invalid", "none");
        assert!(problem["detail"].to_string().contains("after"), "{problem}");
    }
}

#[tokio::test]
async fn many_calls_are_divided_between_two_batches_in_flight() {
    let cluster = serve_counters(1).await;
    let (client, mut batches) = connect_after_one_call(&cluster).await;
    let calls = start_calls(&client, 1000);

    let held = next_two(&mut batches).await;
    let bodies = held.each_ref().map(|(request, _)| request.json());
    assert_eq!(lengths(&bodies), [500, 500]);
    assert_eq!(bodies.each_ref().map(|body| &body["after"]), [0, 501]);
    assert_eq!(bodies.each_ref().map(|body| &body["done_below"]), [2, 2]);

    // The third batch leaves when the first is answered, and names the second.
    let further_calls = start_calls(&client, 300);
    let [(first, first_answer), (second, second_answer)] = held;
    let node = cluster.http(1);
    first_answer.send(first.forward(&node).await).unwrap();
    let (third, third_answer) = batches.next().await;
    assert_eq!(lengths(&[third.json()]), [300]);
    assert_eq!(third.json()["after"], 1001);
    assert_eq!(third.json()["done_below"], 502);

    second_answer.send(second.forward(&node).await).unwrap();
    third_answer.send(third.forward(&node).await).unwrap();
    assert!(calls.await.into_iter().map(total).eq(2..=1001));
    assert!(further_calls.await.into_iter().map(total).eq(1002..=1301));
}

#[tokio::test]
async fn calls_that_start_later_do_not_wait_for_the_only_batch_in_flight() {
    let cluster = serve_counters(1).await;
    let (client, mut batches) = connect_after_one_call(&cluster).await;
    let mut calls: Vec<_> = (0..1000).map(|_| start(client.propose(add(1)))).collect();
    let held = next_two(&mut batches).await;

    let [(first, answer), _unanswered] = held;
    answer.send(first.forward(&cluster.http(1)).await).unwrap();
    in_time(calls.swap_remove(0)).await.unwrap();
    // Let the client's task find that there are no calls for a third batch.
    sleep(Duration::from_millis(100)).await;

    let _further_calls = start_calls(&client, 200);
    let (third, _) = batches.next().await;
    assert_eq!(third.json()["after"], 1001);
}

#[tokio::test]
async fn few_calls_share_one_batch() {
    let cluster = serve_counters(1).await;
    let (client, mut batches) = connect_after_one_call(&cluster).await;
    let (_, seen) = batches.serve(start_calls(&client, 200)).await;
    assert_eq!(lengths(&seen), [200]);
    assert_eq!(seen[0].get("after"), None);
}

#[tokio::test]
async fn both_batches_share_the_limit_for_responses() {
    let nodes = Cluster::in_folders(1).run_with(Padding::default).await;
    let cluster = nodes.serve(Api::of::<Padding>).await;
    let (url, mut batches) = Batches::start(&cluster).await;
    let client = connect([url]);

    // With its quotes, a response has 64 KiB, so 512 of them reach the limit.
    let command = json!((64 << 10) - 2);
    let (outcome, _) = batches.serve(client.propose(command.clone())).await;
    outcome.unwrap();

    let _calls: Vec<_> = (0..1000)
        .map(|_| start(client.propose(command.clone())))
        .collect();
    let held = next_two(&mut batches).await;
    assert_eq!(
        lengths(&held.map(|(request, _)| request.json())),
        [256, 256]
    );
}

/// Responses can suddenly become larger, and the cluster must still be able to store those of both batches.
#[tokio::test]
async fn both_batches_share_the_limit_for_commands() {
    let cluster = serve_counters(1).await;
    let (client, mut batches) = connect_after_one_call(&cluster).await;
    let _calls = start_calls(&client, 3000);
    let held = next_two(&mut batches).await;
    assert_eq!(
        lengths(&held.map(|(request, _)| request.json())),
        [512, 512]
    );
}

#[tokio::test]
async fn the_second_batch_does_not_wait_for_one_whose_calls_are_dropped() {
    let cluster = serve_counters(1).await;
    let (client, mut batches) = connect_after_one_call(&cluster).await;
    let client = client.with_timeout(PATIENCE / 2);
    let dropped = start_calls(&client, 500);
    let kept = start_calls(&client, 500);
    let _unanswered = next_two(&mut batches).await;

    drop(dropped);
    let (outcomes, _) = batches.serve(kept).await;
    assert!(outcomes.into_iter().map(total).eq(2..=501));
}

fn proxy_refusal() -> Response {
    Problem::new(Code::Invalid, "the proxy refuses this batch").into_response()
}

/// The node would hold the second batch in vain, so the client gives it up.
#[tokio::test]
async fn a_refused_batch_is_repeated_at_once_and_only_its_successor_may_have_been_applied() {
    let cluster = serve_counters(1).await;
    let (client, mut batches) = connect_after_one_call(&cluster).await;
    let calls = start_calls(&client, 300);
    let [(first, answer), _unanswered] = next_two(&mut batches).await;
    let refused_count = lengths(&[first.json()])[0];
    answer.send(proxy_refusal()).unwrap();

    let (repeated, answer) = batches.next().await;
    assert_eq!(lengths(&[repeated.json()]), [300]);
    let forbidden = Problem::new(Code::Forbidden, "the token has changed");
    answer.send(forbidden.into_response()).unwrap();

    for (position, outcome) in calls.await.into_iter().enumerate() {
        let effect = if position < refused_count {
            Effect::None
        } else {
            Effect::Unknown
        };
        assert_eq!(failure(outcome), (Some(Code::Forbidden), effect));
    }
}

/// Starts a proxy that refuses every pipelined batch. Also returns the batches that it has forwarded.
async fn refuse_pipelining(cluster: &Cluster) -> (Client, Arc<Mutex<Vec<Value>>>) {
    let node = cluster.http(1);
    let forwarded = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&forwarded);
    let url = proxy(async move |request| {
        let body = request.json();
        if body.get("after").is_some() {
            return proxy_refusal();
        }

        if request.session().is_some() {
            record.lock().unwrap().push(body);
        }
        request.forward(&node).await
    });
    (connect([url.await]), forwarded)
}

#[tokio::test]
async fn after_a_refusal_whole_batches_are_sent_one_at_a_time() {
    let cluster = serve_counters(1).await;
    let (client, forwarded) = refuse_pipelining(&cluster).await;
    client.propose(add(1)).await.unwrap();

    let outcomes = start_calls(&client, 1000).await;
    assert!(outcomes.into_iter().map(total).eq(2..=1001));
    assert_eq!(lengths(&forwarded.lock().unwrap()), [1, 1000]);
}

#[tokio::test]
async fn the_refusal_of_a_pipelined_batch_does_not_fail_a_command_that_fills_it() {
    let cluster = serve_counters(1).await;
    let (client, _) = refuse_pipelining(&cluster).await;
    client.propose(add(1)).await.unwrap();

    let large = start(client.propose(json!({"key": "k".repeat(MIB - 1000), "by": 7})));
    let outcomes = start_calls(&client, 300).await;
    assert_eq!(total(large.await), 7);
    assert!(outcomes.into_iter().map(total).eq(2..=301));
}

#[tokio::test]
async fn both_batches_move_to_a_new_session_in_order() {
    let cluster = serve_counters(1).await;
    let (client, mut batches) = connect_after_one_call(&cluster).await;
    let calls = start_calls(&client, 1000);
    let held = next_two(&mut batches).await;

    let node = cluster.http(1);
    let path = format!("/v1/sessions/{}", held[0].0.session().unwrap());
    node.send("DELETE", &path, "").await.ok();
    for (request, answer) in held {
        answer.send(request.forward(&node).await).unwrap();
    }

    let (outcomes, _) = batches.serve(calls).await;
    assert!(outcomes.into_iter().map(total).eq(2..=1001));
}

#[tokio::test]
async fn a_batch_does_not_overtake_the_parts_of_one_beyond_the_limits() {
    let cluster = serve_counters_with(1, |config| config.max_pending_proposals(100, 8 * MIB)).await;
    let node = cluster.http(1);
    let session = open_session(&node).await;
    let command =
        |sequence| json!({"proposal": format!("{session}.{sequence}"), "command": add(1)});
    let large = json!({"after": 0, "commands": (1..=500).map(command).collect::<Vec<_>>()});

    let next = eventually(async || {
        let answer = node.post("/v1/batches", batch(&session, 501, 500)).await;
        (answer.status != 503).then_some(answer)
    });
    let (next, _) = tokio::join!(next, node.post("/v1/batches", large));
    assert_eq!(next.ok()["results"][0]["result"]["response"], 501);
}

#[tokio::test]
async fn both_batches_are_repeated_if_their_node_is_frozen() {
    let cluster = serve_counters(1).await;
    let (url, mut batches) = Batches::start(&cluster).await;
    let addresses = [url, cluster.http(1).address];
    let client = Client::with_config(patient(addresses).attempt_timeout(SHORT_TIMEOUT)).unwrap();
    batches.serve(client.propose(add(1))).await.0.unwrap();

    let calls = start_calls(&client, 1000);
    let _unanswered = next_two(&mut batches).await;
    assert!(calls.await.into_iter().map(total).eq(2..=1001));
}

/// A load balancer that delays, drops and repeats batches.
struct FaultyProxy {
    nodes: Vec<Http>,
    rng: Mutex<fastrand::Rng>,
    /// How often each command was sent, by the client or by this proxy.
    copies: Mutex<BTreeMap<(String, u64), usize>>,
    batches_with_predecessor: AtomicUsize,
}

impl FaultyProxy {
    /// Serves each node with a router, which still answers after the node was killed.
    async fn new(cluster: &Cluster, seed: u64) -> Self {
        let mut nodes = Vec::new();
        for id in 1..=3 {
            let router = raft_http::router(
                cluster.raft(id),
                counters_api(),
                Access::new().insecure(true),
            );
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            nodes.push(Http::new(listener.local_addr().unwrap()));
            tokio::spawn(axum::serve(listener, router.await.unwrap()).into_future());
        }

        Self {
            nodes,
            rng: Mutex::new(fastrand::Rng::with_seed(seed)),
            copies: Mutex::default(),
            batches_with_predecessor: AtomicUsize::new(0),
        }
    }

    fn random(&self, below: usize) -> usize {
        self.rng.lock().unwrap().usize(..below)
    }

    fn count_copy(&self, request: &Received) {
        let mut copies = self.copies.lock().unwrap();
        for item in request.json()["commands"].as_array().into_iter().flatten() {
            let Add { key, by } = serde_json::from_value(item["command"].clone()).unwrap();
            *copies.entry((key, by)).or_default() += 1;
        }
    }

    async fn forward_later(&self, request: &Received) -> Response {
        sleep(Duration::from_millis(self.random(80) as u64)).await;
        request.forward(&self.nodes[self.random(3)]).await
    }

    async fn handle(self: Arc<Self>, request: Received) -> Response {
        self.count_copy(&request);
        if request.json()["after"]
            .as_u64()
            .is_some_and(|after| after > 0)
        {
            self.batches_with_predecessor.fetch_add(1, Relaxed);
        }

        match self.random(20) {
            0 => StatusCode::BAD_GATEWAY.into_response(),
            1 => {
                self.forward_later(&request).await;
                broken()
            }
            2 => {
                self.count_copy(&request);
                tokio::join!(self.forward_later(&request), self.forward_later(&request)).0
            }
            3 => {
                tokio::spawn(async move { self.forward_later(&request).await });
                StatusCode::GATEWAY_TIMEOUT.into_response()
            }
            _ => self.forward_later(&request).await,
        }
    }
}

/// Returns the index of each applied command, up to a last one that this function adds.
async fn read_log(node: &Http) -> BTreeMap<(String, u64), u64> {
    let client = connect([&node.address]);
    let end = client.propose(add(1)).await.unwrap().index;

    let mut indexes = BTreeMap::new();
    let mut events = client.events("start");
    loop {
        let LogEvent::Command(entry) = in_time(events.next()).await.unwrap().unwrap() else {
            continue;
        };
        if entry.index == end {
            return indexes;
        }

        let Add { key, by } = entry.command.unwrap().parse().unwrap();
        let earlier = indexes.insert((key, by), entry.index);
        assert_eq!(earlier, None, "a command was applied twice");
    }
}

/// Each client numbers its commands in `by`, and has a key of its own. There are many clients, because a failure makes a
/// client send single batches for a while.
#[tokio::test(flavor = "multi_thread")]
async fn the_order_and_the_outcomes_survive_a_faulty_proxy_and_a_killed_leader() {
    const CLIENTS: usize = 16;
    const CALLS: u64 = 600;
    const CONCURRENT_CALLS: usize = 300;

    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut cluster = serve_counters(3).await;
    let faults = Arc::new(FaultyProxy::new(&cluster, seed).await);
    let url = proxy({
        let faults = Arc::clone(&faults);
        move |request| faults.handle(request)
    })
    .await;

    let run_client = async |number: usize| {
        let client = connect([&url]);
        let key = format!("client {number}");
        let call = |by| client.propose(json!({"key": key, "by": by}));
        let outcomes: Vec<_> = stream::iter(1..=CALLS)
            .map(call)
            .buffered(CONCURRENT_CALLS)
            .collect()
            .await;
        (key, outcomes)
    };
    let clients = stream::iter(0..CLIENTS).map(run_client).buffer_unordered(4);

    let leader = cluster.leader().await;
    let kill_leader = async {
        let is_busy = async || faults.batches_with_predecessor.load(Relaxed) >= 6;
        wait_until("batches with a predecessor", is_busy).await;
        cluster.kill(leader).await;
    };
    let (results, ()) = tokio::join!(clients.collect::<Vec<_>>(), kill_leader);

    let survivor = (1..=3).find(|id| *id != leader).unwrap();
    let log = read_log(&cluster.http(survivor)).await;
    let copies = faults.copies.lock().unwrap();
    for (key, outcomes) in results {
        // The lowest index of the commands whose calls started after the current one.
        let mut first_later_index = u64::MAX;

        for (position, outcome) in outcomes.into_iter().enumerate().rev() {
            let command = (key.clone(), position as u64 + 1);
            let index = log.get(&command).copied();
            let was_repeated = copies.get(&command).is_some_and(|count| *count > 1);

            match outcome {
                Ok(applied) => assert_eq!(index, Some(applied.index), "{command:?}"),
                // If the proxy's copy arrives first, the client cannot tell it from a command of a forked process.
                Err(error) => {
                    assert!(was_repeated, "{command:?}: {error}");
                    assert_eq!(error.effect(), Effect::Unknown, "{command:?}: {error}");
                }
            }

            if let Some(index) = index {
                let was_overtaken = first_later_index < index;
                assert!(was_repeated || !was_overtaken, "{command:?} was overtaken");
                first_later_index = first_later_index.min(index);
            }
        }
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_session_that_may_have_expired_begins_with_one_batch() {
        let cluster = serve_counters(1).await;
        let (client, mut batches) = connect_after_one_call(&cluster).await;
        sleep(Duration::from_secs(10)).await;

        let (_, seen) = batches.serve(start_calls(&client, 1000)).await;
        assert_eq!(lengths(&seen), [1000]);
    }
}
