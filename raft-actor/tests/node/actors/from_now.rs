//! `from_now` skips the history on a node that has just started, and misses no later command.

use fastrand::Rng;

use super::*;
use crate::support::{Collector, Host, Node, quick_elections};

/// Sends `Subscribe::from_now`, and returns the subscriber with the pending response.
fn subscribe(node: &Addr<RaftActor>) -> (Collector, impl Future<Output = Subscription> + use<>) {
    let collector = Collector::default();
    let response = node.spawn_send(Subscribe::from_now(collector.recipient()).until_compacted());
    (collector, async { response.await.unwrap().unwrap() })
}

/// Returns the numbers that the subscriber has received when it has caught up.
async fn received(collector: &Collector, subscription: &Subscription) -> Vec<u64> {
    subscription.caught_up().await.unwrap();
    let decode = |(_, command): (u64, bytes::Bytes)| rmp_serde::from_slice(&command).unwrap();
    collector.commands().into_iter().map(decode).collect()
}

/// Subscribes, and proposes `number` without waiting in between. Returns what the subscriber receives.
async fn subscribe_and_propose(node: &Addr<RaftActor>, number: u64) -> Vec<u64> {
    let (collector, subscription) = subscribe(node);
    commit(node, number..number + 1).await;
    received(&collector, &subscription.await).await
}

#[actix::test]
async fn a_restarted_node_delivers_no_old_command() {
    let mut cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
    commit(&cluster[1], 0..50).await;
    cluster.restart(1).await;
    assert_eq!(subscribe_and_propose(&cluster[1], 50).await, [50]);
}

#[actix::test]
async fn a_node_that_still_replays_its_log_delivers_no_old_command() {
    let mut cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
    commit(&cluster[1], 0..50).await;
    cluster[1].stop().await;

    cluster.spawn_with(1, Delay(20));
    cluster[1]
        .wait_for("the replay", |status| status.applied > LogIndex(10))
        .await;
    assert_eq!(subscribe_and_propose(&cluster[1], 50).await, [50]);
}

#[actix::test]
async fn a_node_delivers_none_of_the_commands_that_it_has_missed() {
    let mut cluster = Cluster::without_sockets(3)
        .configure(quick_elections)
        .start();
    commit(&cluster[3], 0..10).await;
    cluster[3].stop().await;
    commit(&cluster[1], 10..50).await;

    cluster.spawn(3);
    assert_eq!(subscribe_and_propose(&cluster[3], 50).await, [50]);
}

#[actix::test]
async fn without_a_majority_the_node_answers_and_later_requests_time_out() {
    let mut cluster = Cluster::without_sockets(3)
        .configure(quick_elections)
        .start();
    commit(&cluster[1], 0..10).await;
    cluster.shut_down().await;

    cluster.spawn(1);
    let (collector, subscription) = subscribe(&cluster[1]);
    let subscription = subscription.await;
    let brief = Duration::from_millis(100);
    let proposed = cluster[1]
        .ask(Propose::of(&10).unwrap().timeout(brief))
        .await;
    assert!(
        matches!(proposed, Err(ProposeError::NoLeader { .. })),
        "{proposed:?}"
    );
    let read = cluster[1].ask(ReadIndex::new().timeout(brief)).await;
    assert!(matches!(read, Err(ReadError::TimedOut { .. })), "{read:?}");

    // This proposal waits for the majority, and must still come after the start of the subscription.
    let waiting = cluster[1].spawn_send(Propose::of(&11).unwrap());
    cluster.spawn(2);
    waiting.await.unwrap().unwrap();
    assert_eq!(received(&collector, &subscription).await, [11]);
}

#[actix::test]
async fn a_node_that_has_caught_up_needs_no_majority_to_subscribe() {
    let mut cluster = Cluster::without_sockets(3)
        .configure(quick_elections)
        .start();
    let last = commit(&cluster[1], 0..10).await[9];
    cluster[1].ask_ok(ReadIndex::new()).await;
    for id in [2, 3] {
        cluster[id].stop().await;
    }

    let (collector, subscription) = subscribe(&cluster[1]);
    let subscription = subscription.await;
    assert!(subscription.next > last);

    // The other nodes can commit this before node 1 hears from them.
    for id in [2, 3] {
        cluster.spawn(id);
    }
    commit(&cluster[2], 10..11).await;
    assert_eq!(received(&collector, &subscription).await, [10]);
}

#[actix::test]
async fn a_node_that_is_ready_delivers_every_later_command_of_other_nodes() {
    let mut cluster = Cluster::without_sockets(3).start();
    commit(&cluster[1], 0..1).await;
    let follower = cluster.follower().await;
    let other = follower % 3 + 1;

    for number in 1..10 {
        cluster.restart(follower).await;
        let health = || cluster[follower].ask(raft_actor::messages::GetHealth);
        in_time(async { while !health().await.ready {} }).await;

        let (collector, subscription) = subscribe(&cluster[follower]);
        let subscription = subscription.await;
        commit(&cluster[other], number..number + 1).await;
        assert_eq!(received(&collector, &subscription).await, [number]);
    }
}

/// A state machine that counts its commands, so that a read shows which numbers it has seen.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Count(u64);

impl SimpleStateMachine for Count {
    type Command = u64;
    type Response = ();

    fn check(&self, at: EntryContext, number: &u64) -> Result<(), ApplyError> {
        Delay(0).check(at, number)
    }

    fn apply(&mut self, _: EntryContext, _: u64) {
        self.0 += 1;
    }
}

async fn start(config: Config) -> Node {
    Node::new(
        RaftActor::start_with(config, Count::default())
            .await
            .unwrap(),
    )
    .await
}

/// Subscribes on new and restarted learners while the leader commits and refuses commands. A subscriber must receive no
/// number from before its node's start, and every number after its read or its proposal.
pub(super) async fn start_nodes_at_random(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let first = Host::without_socket();
    let leader = Node::new(
        RaftActor::spawn_with(
            Config::new(NodeId(1))
                .peers([(NodeId(1), &first.address)])
                .memory(first.disk.clone())
                .propose_timeout(LIMIT),
            Count::default(),
        )
        .unwrap(),
    )
    .await;

    let mut host = Host::without_socket();
    let mut count = 0;
    for _ in 0..3 {
        let history = count + rng.u64(1..80);
        commit(&leader, count..history).await;
        refuse(&leader, rng.usize(1..80)).await;
        if rng.bool() {
            host = Host::without_socket();
        }

        let node = start(host.config().learner(true).join([&first.address])).await;
        sleep(Duration::from_millis(rng.choice([0, 0, 3, 20]).unwrap())).await;
        let (collector, subscription) = subscribe(&node);

        count = history + rng.u64(1..10);
        let covered_from = if rng.bool() {
            commit(&node, history..count).await;
            history
        } else {
            let read = node.spawn_send(Read::new(|count: &Count| count.0));
            for number in history..count {
                commit(&leader, number..number + 1).await;
            }
            read.await.unwrap().unwrap().value
        };
        refuse(&node, rng.usize(1..5)).await;

        let numbers = received(&collector, &subscription.await).await;
        let begins_at = numbers.first().map_or(count, |number| *number);
        assert!(
            (history..=covered_from).contains(&begins_at),
            "{history} {covered_from} {numbers:?}"
        );
        assert_eq!(numbers, (begins_at..count).collect::<Vec<_>>());
        node.stop().await;
    }
    leader.stop().await;
}
