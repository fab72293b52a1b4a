//! Commands are applied in the order in which one node has accepted them, without waiting for each other.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use raft_actor::{
    Committed, Config, NodeId, OpenSession, Position, Propose, ProposeError, Raft, RaftActor,
};
use tokio::time::timeout;

use crate::support::{
    Adder, Cluster, Command, LIMIT, Proxy, Requests, add_command, in_time, patient, wait_for,
};

/// Starts three nodes that are reached through proxies.
async fn start_cluster(configure: impl Fn(Config) -> Config) -> (Vec<Raft>, Vec<Arc<Proxy>>) {
    let cluster = Cluster::new(3).behind_proxies().configure(configure);
    (cluster.handles_with(Adder::default).await, cluster.proxies)
}

#[track_caller]
fn assert_in_order(outcomes: Vec<Result<Committed, ProposeError>>) {
    let indexes: Vec<_> = outcomes.into_iter().map(|o| o.unwrap().index).collect();
    assert!(indexes.len() > 1);
    let wrong = indexes.windows(2).position(|pair| pair[0] >= pair[1]);
    assert_eq!(wrong, None, "a command was applied after its successor");
}

/// Keeps commands in flight on every node while `fault` runs, and checks the order of each node. Single commands,
/// batches and commands of a session take turns.
async fn assert_order_during(nodes: &[Raft], fault: impl Future<Output = ()>) {
    let mut sessions = Vec::new();
    for raft in nodes {
        sessions.push(raft.open_session(OpenSession::new()).await.unwrap());
    }
    let fault = fault.shared();
    let senders = nodes.iter().zip(&sessions).map(async |(raft, session)| {
        let proposals = stream::iter(0..)
            .map(async |n| match n % 3 {
                0 => vec![raft.propose(add_command(n)).await],
                1 => vec![session.propose(add_command(n)).await],
                _ => raft.propose_batch([add_command(n), add_command(n)]).await,
            })
            .take_until(fault.clone());
        assert_in_order(proposals.buffered(100).concat().await);
    });
    timeout(2 * LIMIT, join_all(senders)).await.unwrap();
}

/// Waits until every node has committed a further command.
async fn wait_for_progress(nodes: &[Raft]) {
    for raft in nodes {
        raft.propose(add_command(0)).await.unwrap();
    }
}

#[tokio::test]
async fn leader_changes_keep_the_order() {
    let (nodes, _) = start_cluster(|config| config).await;
    let transfers = async {
        for to in [1, 2, 3, 1, 2, 3] {
            wait_for_progress(&nodes).await;
            let transfer = async || nodes[0].transfer_leadership(NodeId(to)).await.ok();
            wait_for("a transfer", transfer).await;
        }
    };
    assert_order_during(&nodes, transfers).await;
}

#[tokio::test]
async fn broken_connections_keep_the_order() {
    let (nodes, proxies) = start_cluster(|config| config).await;
    let breaks = async {
        for proxy in proxies.iter().cycle().take(6) {
            wait_for_progress(&nodes).await;
            proxy.generation.fetch_add(1, SeqCst);
        }
        wait_for_progress(&nodes).await;
    };
    assert_order_during(&nodes, breaks).await;
}

/// Lets the leader refuse proposals as soon as a few commands wait to be applied.
fn with_small_backlog(config: Config) -> Config {
    config.max_command_bytes(256).max_unapplied_bytes(256)
}

#[tokio::test]
async fn a_session_keeps_the_order_while_the_leader_is_busy() {
    let (nodes, _) = start_cluster(with_small_backlog).await;
    // A busy leader opens no session.
    let sessions = join_all(nodes.iter().map(|it| it.open_session(OpenSession::new()))).await;
    let senders = sessions.into_iter().map(async |session| {
        let session = session.unwrap();
        let slow = |_| session.propose(Propose::of(&Command::Sleep(1)).unwrap());
        assert_in_order(stream::iter(0..150).map(slow).buffered(30).collect().await);
    });
    timeout(2 * LIMIT, join_all(senders)).await.unwrap();
}

#[tokio::test]
async fn queued_batches_keep_the_order_while_the_leader_is_busy() {
    let (nodes, _) = start_cluster(with_small_backlog).await;
    let senders = nodes.iter().map(async |raft| {
        let batch = vec![Propose::of(&Command::Sleep(1)).unwrap(); 15];
        let mut queued = Vec::new();
        for _ in 0..10 {
            let queue = async || raft.queue_batch(batch.clone()).await.ok();
            queued.push(wait_for("room for a batch", queue).await);
        }
        assert_in_order(join_all(queued).await.concat());
    });
    timeout(2 * LIMIT, join_all(senders)).await.unwrap();
}

#[tokio::test]
async fn channels_keep_the_order_while_the_nodes_are_busy() {
    const COUNT: u64 = 200;
    let configure = |config| with_small_backlog(config).max_pending_proposals(40, 1 << 20);
    let (nodes, _) = start_cluster(configure).await;
    let senders = (0..).zip(&nodes).map(async |(node, raft)| {
        let (sender, mut receiver) = raft.channels(Position::Start).await.unwrap();
        let numbers = node * COUNT..(node + 1) * COUNT;
        for n in numbers.clone() {
            let encoded = rmp_serde::to_vec_named(&Command::Add(n)).unwrap();
            sender.send(encoded).await.unwrap();
        }
        let mut received = Vec::new();
        for _ in 0..3 * COUNT {
            match receiver.recv().await.unwrap().command_as().unwrap() {
                Command::Add(n) if numbers.contains(&n) => received.push(n),
                _ => {}
            }
        }
        assert_eq!(received, numbers.collect::<Vec<_>>());
    });
    timeout(2 * LIMIT, join_all(senders)).await.unwrap();
}

#[tokio::test]
async fn a_channel_does_not_wait_for_commits() {
    let cluster = Cluster::plain(1).configure(patient);
    let raft = cluster.handle(1).await;
    let disk = cluster.disk(1);
    let (sender, mut receiver) = raft.channels(Position::Start).await.unwrap();
    raft.read_index().await.unwrap();
    disk.hold();
    for n in 0..1000 {
        in_time(sender.send(n.to_string())).await.unwrap();
    }
    disk.release();
    for n in 0..1000 {
        assert_eq!(receiver.recv().await.unwrap().command, n.to_string());
    }
}

/// The first commands wait for the node's session, which those without an id do not need.
#[actix::test]
async fn the_first_messages_to_an_actor_keep_the_order() {
    let config = Cluster::plain(1).configure(patient).config(1);
    let node = RaftActor::spawn(config.current_thread()).unwrap();
    let send = |n: u64| match n % 2 {
        0 => node.send(add_command(n)),
        _ => node.send(add_command(n).without_session()),
    };
    let sent: Vec<_> = (0..100).map(send).collect();
    let mut outcomes = Vec::new();
    // The order does not depend on when the responses are awaited.
    for request in sent.into_iter().rev() {
        outcomes.insert(0, request.await.unwrap());
    }
    assert_in_order(outcomes);
    node.stop().await;
}

#[tokio::test]
async fn a_fast_channel_leaves_room_for_other_callers() {
    // The other nodes never start, so all proposals stay pending.
    let config = Cluster::plain(3)
        .config(1)
        .max_pending_proposals(1000, 64 << 20)
        .propose_timeout(Duration::from_millis(100));
    let raft = Raft::start(config).await.unwrap();
    let (sender, _receiver) = raft.channels(Position::Now).await.unwrap();
    for _ in 0..2000 {
        if timeout(Duration::from_secs(1), sender.send("command"))
            .await
            .is_err()
        {
            break;
        }
    }
    let other = Propose::new("other").timeout(Duration::from_millis(10));
    let error = raft.propose(other).await.unwrap_err();
    assert!(matches!(error, ProposeError::NoLeader { .. }), "{error}");
}
