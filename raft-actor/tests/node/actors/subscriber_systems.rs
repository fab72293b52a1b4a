//! Which actix system must still run for a cursor to be saved.

use tokio::sync::{oneshot, watch};

use super::requests::saved_position;
use super::stops::in_own_system;
use super::*;

#[test]
fn a_node_that_outlives_a_system_repeats_the_events_after_its_stop() {
    let raft = block_on(Cluster::without_sockets(1).handle(1));
    let indexes = in_own_system(async {
        let worker = Record::default().worker(Kind::Sync).start();
        let subscription = raft.addr().ask_ok(with_cursor(&worker)).await;
        System::current().stop();
        sleep(Duration::from_millis(700)).await;

        let indexes = commit(raft.addr(), 0..3).await;
        subscription.caught_up().await.unwrap();
        indexes
    });

    assert!(in_own_system(cursor_start(raft.addr())) <= indexes[0]);
}

#[test]
fn each_cursor_depends_only_on_the_system_of_its_own_subscriber() {
    // These names sort before and after `CURSOR`.
    const OTHER_CURSORS: [&str; 2] = ["a", "z"];
    let cluster = Cluster::without_sockets(1);
    let raft = block_on(cluster.handle(1));

    let after_stop = in_own_system(async {
        let mut subscriptions = Vec::new();
        for name in OTHER_CURSORS {
            let worker = Record::default().worker(Kind::Sync).start();
            let subscribe = Subscribe::from_cursor(name, worker.recipient::<Delivered>());
            subscriptions.push(raft.addr().ask_ok(subscribe).await);
        }
        System::current().stop();
        wait_until("the stop", async || !Arbiter::current().alive()).await;

        let indexes = commit(raft.addr(), 0..1).await;
        for subscription in subscriptions {
            subscription.caught_up().await.unwrap();
        }
        indexes[0]
    });

    in_own_system(async {
        let worker = Record::default().worker(Kind::Sync).start();
        let subscription = raft.addr().ask_ok(with_cursor(&worker)).await;
        subscription.caught_up().await.unwrap();
        raft.shutdown().await.unwrap();
    });

    let saved = cluster.disk(1).open(Some(NodeId(1))).unwrap().cursors;
    let has_passed = |name: &str| saved.get(name).is_some_and(|at| *at >= after_stop);
    assert!(has_passed(CURSOR), "{saved:?}");
    assert!(!OTHER_CURSORS.into_iter().any(has_passed), "{saved:?}");
}

#[test]
fn a_stream_that_begins_after_the_end_of_a_system_keeps_its_cursor() {
    let raft = block_on(Cluster::without_sockets(1).handle(1));
    let subscribe = async || raft.updates(Position::Cursor(CURSOR.into())).await.unwrap();
    in_own_system(async { subscribe().await.close().await });

    for command in ["one", "two", "three"] {
        block_on(async {
            raft.propose(command).await.unwrap();
            let mut updates = subscribe().await;
            assert_eq!(updates.recv_applied().await.unwrap().1, command);

            // An update counts as handled when the subscriber asks for the next one.
            let subscription = updates.subscription();
            tokio::select! {
                next = updates.recv_applied() => panic!("{next:?}"),
                caught_up = subscription.caught_up() => caught_up.unwrap(),
            };
            updates.close().await;
        });
    }
}

#[test]
fn a_cursor_is_saved_although_the_main_thread_is_blocked_or_gone() {
    for is_gone in [false, true] {
        let cluster = Cluster::without_sockets(1);
        let system = System::new();
        let arbiter = Arbiter::new();
        let node = cluster.try_spawn(1).unwrap();
        let worker =
            Worker::start_in_arbiter(&arbiter.handle(), |_| Record::default().worker(Kind::Sync));
        let subscription = block_on(node.ask_ok(with_cursor(&worker)));
        if is_gone {
            drop(system);
        }

        let indexes = block_on(commit(&node, 0..3));
        block_on(subscription.caught_up()).unwrap();
        block_on(node.stop());
        assert!(saved_position(&cluster, 1) >= indexes[2]);
        arbiter.stop();
    }
}

/// Finishes its events only when the test has dropped the sender. Each waiting event has a receiver of its own.
struct Waiter(watch::Receiver<()>);

impl Actor for Waiter {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Waiter {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Delivered, _: &mut Context<Self>) -> Self::Result {
        let mut release = self.0.clone();
        Box::pin(async move { _ = release.changed().await })
    }
}

async fn wait_until_stopping(node: &Addr<RaftActor>) {
    wait_until("the shutdown", async || {
        let health = node.send(GetHealth).await;
        health.map_or(true, |health| health.why == Some(NotReady::ShuttingDown))
    })
    .await;
}

#[actix::test]
async fn the_stop_of_the_nodes_system_keeps_the_cursor_of_a_subscriber_in_another_system() {
    let cluster = Cluster::without_sockets(1);
    let config = cluster.config(1);
    let (sender, started) = oneshot::channel();
    std::thread::spawn(move || {
        let runner = System::new();
        let _ = sender.send((RaftActor::spawn(config).unwrap(), System::current()));
        runner.run()
    });
    let (node, nodes_system) = started.await.unwrap();

    let indexes = commit(&node, 0..3).await;
    let (release, released) = watch::channel(());
    let waiter = Waiter(released).start();
    node.ask_ok(Subscribe::from_cursor(CURSOR, waiter.recipient()))
        .await;
    wait_until("an event", async || release.receiver_count() > 1).await;

    nodes_system.stop();
    wait_until_stopping(&node).await;
    drop(release);

    node.stop().await;
    assert!(saved_position(&cluster, 1) < indexes[0]);
}

#[test]
fn a_subscription_from_a_plain_thread_depends_on_the_nodes_system() {
    let cluster = Cluster::without_sockets(1);
    let indexes = in_own_system(async {
        // Such a node does not watch its system itself.
        let node = RaftActor::spawn(cluster.config(1).current_thread()).unwrap();
        let indexes = commit(&node, 0..3).await;
        let (release, released) = watch::channel(());
        let waiter = Waiter(released).start();
        let subscribe = std::thread::spawn(|| Subscribe::from_cursor(CURSOR, waiter.recipient()));
        node.ask_ok(subscribe.join().unwrap()).await;
        wait_until("an event", async || release.receiver_count() > 1).await;

        let shutdown = node.send(Shutdown);
        wait_until_stopping(&node).await;
        System::current().stop();
        wait_until("the stop", async || !Arbiter::current().alive()).await;
        drop(release);

        in_time(shutdown).await.unwrap().unwrap();
        indexes
    });

    assert!(saved_position(&cluster, 1) < indexes[0]);
}
