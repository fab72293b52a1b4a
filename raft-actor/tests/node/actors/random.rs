//! Random actors, faults, refused commands and stops of the node. `SEED` repeats the choices of one run, and `SEEDS` sets
//! the number of runs.

use std::panic::AssertUnwindSafe;

use fastrand::Rng;
use futures_util::{FutureExt as _, StreamExt as _, stream};

use raft_actor::subscriptions::CatchUpError;

use super::worker::NewSubscribe;
use super::*;

/// The subscription of each client. Only the first has no cursor.
const SUBSCRIPTIONS: [NewSubscribe; 5] = [
    from_start,
    with_cursor,
    |to| Subscribe::from_cursor("single", to.clone().recipient::<Delivered>()).until_compacted(),
    |to| {
        Subscribe::from_cursor("batches", to.clone().recipient::<DeliveredBatch>())
            .until_compacted()
    },
    |to| Subscribe::updates(Position::Cursor("updates".into()), to.clone().recipient()),
];

/// A series of workers that replace each other.
struct Client {
    subscribe: NewSubscribe,
    has_cursor: bool,
    record: Record,
    worker: Option<Addr<Worker>>,
    mailboxes: Vec<actix::WeakRecipient<Stop>>,
}

impl Client {
    /// Starts a successor if the worker's subscription has ended.
    async fn keep_running(
        &mut self,
        node: &Addr<RaftActor>,
        arbiters: &[ArbiterHandle],
        seed: u64,
    ) {
        let subscription = self.record.get().subscription.clone();
        if subscription.is_some_and(|it| it.ended().now_or_never().is_none()) {
            return;
        }
        self.retire().await;
        let mut rng = Rng::with_seed(seed);
        let mut worker = self
            .record
            .worker(rng.choice(Kind::ALL).unwrap())
            .subscribing(node, self.subscribe);
        worker.mailbox = rng.choice([1, 2, 16, 0]).unwrap();
        let arbiter = rng.choice(arbiters).unwrap();
        let worker = if self.has_cursor && rng.bool() {
            Supervisor::start_in_arbiter(arbiter, |_| worker)
        } else {
            Worker::start_in_arbiter(arbiter, |_| worker)
        };
        self.mailboxes.push(worker.downgrade().recipient());
        self.worker = Some(worker);
        wait_for("a subscription", async || {
            self.record.get().subscription.clone()
        })
        .await;
    }

    async fn retire(&mut self) {
        if let Some(worker) = self.worker.take() {
            worker.do_send(Panic);
            wait_until("the worker's end", async || !worker.connected()).await;
        }
        self.record.get().subscription = None;
    }
}

/// Ends a worker even if it has a supervisor.
#[derive(Message)]
#[rtype(result = "()")]
struct Panic;

impl Handler<Panic> for Worker {
    type Result = ();

    fn handle(&mut self, _: Panic, _: &mut Context<Self>) {
        std::panic::resume_unwind(Box::new(()));
    }
}

/// Mixes single refusals into the batch, and appends a run of them that can fill a subscriber's whole batch.
async fn commit_among_refusals(node: &Addr<RaftActor>, numbers: Range<u64>, rng: &mut Rng) {
    let mut batch = Vec::new();
    for number in numbers {
        if rng.u8(..4) == 0 {
            batch.push(Propose::of(&REFUSED).unwrap());
        }
        batch.push(Propose::of(&number).unwrap());
    }

    node.ask(ProposeBatch(batch)).await;
    refuse(node, rng.choice([1, 1, 70, 600]).unwrap()).await;
}

async fn run(seed: u64, arbiters: &[ArbiterHandle]) {
    let mut rng = Rng::with_seed(seed);
    let has_machine = rng.bool();
    let mut cluster = if has_machine {
        Cluster::without_sockets(1).machine(|_| Delay(0)).start()
    } else if rng.bool() {
        local_node()
    } else {
        Cluster::without_sockets(1).start()
    };
    let mut clients: Vec<_> = (0..)
        .zip(SUBSCRIPTIONS)
        .map(|(number, subscribe)| Client {
            subscribe,
            has_cursor: number > 0,
            record: Record::default(),
            worker: None,
            mailboxes: Vec::new(),
        })
        .collect();

    let mut count = 0;
    for _ in 0..12 {
        let numbers = count..count + rng.choice([1, 5, 30, 100]).unwrap();
        count = numbers.end;
        for client in &mut clients {
            client
                .keep_running(&cluster[1], arbiters, rng.u64(..))
                .await;
            let faults = [Fault::Panic, Fault::Stop, Fault::Slow(3), Fault::Slow(30)];
            let fault = (rng.u64(numbers.clone()), rng.choice(faults).unwrap());
            client.record.get().faults.extend([fault]);
        }

        if has_machine {
            commit_among_refusals(&cluster[1], numbers, &mut rng).await;
        } else {
            commit(&cluster[1], numbers).await;
        }
        sleep(Duration::from_millis(rng.u64(..20))).await;

        let client = rng.choice(&clients).unwrap();
        match rng.u8(..8) {
            0 => cluster.restart(1).await,
            1 => {
                cluster.crash(1).await;
                cluster.spawn(1);
            }
            2 => client
                .record
                .get()
                .subscription
                .iter()
                .for_each(Subscription::cancel),
            3 | 4 => client.worker.iter().for_each(|worker| worker.do_send(Stop)),
            _ => {}
        }
    }

    for client in &mut clients {
        wait_until("all events", async || {
            client
                .keep_running(&cluster[1], arbiters, rng.u64(..))
                .await;
            assert_eq!(client.record.get().violations, [""; 0]);
            if client.has_cursor {
                client.record.has_finished(count)
            } else {
                client.record.get().received.contains(&(count - 1))
            }
        })
        .await;

        // A fault can still end the subscription, but it must not stall at the refusals that end the log.
        let subscription = client.record.get().subscription.clone().unwrap();
        let caught_up = subscription.caught_up().await;
        assert!(
            matches!(caught_up, Ok(_) | Err(CatchUpError::Ended(_))),
            "{caught_up:?}"
        );

        client.retire().await;
        assert_eq!(client.record.get().violations, [""; 0]);
    }

    for mailbox in clients.iter().flat_map(|client| &client.mailboxes) {
        wait_until("a mailbox to be freed", async || {
            mailbox.upgrade().is_none()
        })
        .await;
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn random_actors_receive_events_in_order_and_skip_none() {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    let seeds = number("SEED").map_or(0..number("SEEDS").unwrap_or(10), |seed| seed..seed + 1);
    let arbiters = [
        Arbiter::current(),
        Arbiter::new().handle(),
        Arbiter::new().handle(),
    ];
    // Several runs share the time in which a restarted node waits. They also share one thread, so too many would starve.
    let runs = stream::iter(seeds).for_each_concurrent(4, async |seed| {
        let scenarios = async {
            run(seed, &arbiters).await;
            stops::stop_at_random(seed).await;
            streams::end_at_random(seed).await;
            from_now::start_nodes_at_random(seed).await;
        };
        let result = AssertUnwindSafe(scenarios).catch_unwind().await;
        assert!(result.is_ok(), "failed with SEED={seed}");
    });
    runs.await;
}
