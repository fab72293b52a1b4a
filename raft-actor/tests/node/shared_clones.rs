//! The warning about a `SimpleStateMachine` whose clones share mutable state.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use actix::{Addr, Arbiter};
use raft_actor::*;
use serde::{Deserialize, Serialize, Serializer};
use tokio::sync::watch;

use crate::support::{
    CapturedLogs, Cluster, MANUAL_SNAPSHOTS, Requests, test_cluster, wait_for, wait_until,
};

/// Implements a state machine whose commands are numbers.
macro_rules! machine {
    ($name:ident, $apply:expr) => {
        impl SimpleStateMachine for $name {
            type Command = u64;
            type Response = ();

            fn apply(&mut self, _: EntryContext, number: u64) -> Result<(), ApplyError> {
                let apply: fn(&mut Self, u64) = $apply;
                apply(self, number);
                Ok(())
            }

            fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
                Ok(None)
            }
        }
    };
}

/// Applies the numbers below `count` one at a time. Returns the node, and how often it has logged the warning.
async fn run(machine: impl SimpleStateMachine, count: u64) -> (Addr<RaftActor>, usize) {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let config = Cluster::without_sockets(1)
        .config(1)
        .delivery_arbiter(Arbiter::current());
    let node = RaftActor::start_with(config, machine).await.unwrap();
    for number in 0..count {
        node.commit(Propose::of(&number).unwrap()).await;
    }

    let warnings = logs.lines().concat().matches("share mutable state").count();
    (node, warnings)
}

async fn count_warnings(machine: impl SimpleStateMachine, commands: u64) -> usize {
    let (node, warnings) = run(machine, commands).await;
    node.stop().await;
    warnings
}

#[actix::test]
async fn a_map_behind_a_shared_lock_is_reported_at_its_first_command() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Store(Arc<RwLock<HashMap<u64, String>>>);
    machine!(Store, |store, key| {
        store.0.write().unwrap().insert(key, "value".into());
    });

    let (node, warnings) = run(Store::default(), 1).await;
    assert_eq!(warnings, 1);

    let warning = wait_for("the warning", async || {
        node.ask(GetHealthWarnings).await.pop()
    })
    .await;
    assert_eq!(warning.kind(), "ReplicasMayDiffer");
    assert!(
        warning.to_string().contains("(docs/migrating.md)"),
        "{warning}"
    );

    node.commit(Propose::of(&1).unwrap()).await;
    node.stop().await;
}

#[actix::test]
async fn a_shared_value_that_a_command_has_added_is_reported_once() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Counters(BTreeMap<u64, Arc<AtomicU64>>);
    machine!(Counters, |counters, number| {
        let counter = counters.0.entry(number % 3).or_default();
        counter.fetch_add(1, Ordering::Relaxed);
    });

    assert_eq!(count_warnings(Counters::default(), 30).await, 1);
}

#[actix::test]
async fn a_shared_value_that_a_late_command_makes_large_is_reported() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Text(Arc<RwLock<String>>);
    machine!(Text, |text, number| if number == 70 {
        *text.0.write().unwrap() = "x".repeat(1 << 20);
    });

    assert_eq!(count_warnings(Text::default(), 130).await, 1);
}

#[actix::test]
async fn a_node_that_has_received_a_snapshot_checks_the_restored_state() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Sum(Arc<AtomicU64>);
    machine!(Sum, |sum, number| {
        sum.0.fetch_add(number, Ordering::Relaxed);
    });

    let mut cluster = test_cluster(3)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO))
        .start_with(Sum::default)
        .await
        .unwrap();
    let leader_id = cluster.leader().await.unwrap();
    let follower_id = NodeId(leader_id.0 % 3 + 1);
    let leader = cluster.node(leader_id);
    let follower = cluster.node(follower_id);

    // These commands change nothing, and the next regular clone is many batches away.
    for _ in 0..20 {
        leader.apply::<Sum>(&0).await.unwrap();
        follower.read_index().await.unwrap();
    }

    cluster.disconnect(follower_id);
    let missed = leader
        .propose(Propose::of(&0).unwrap())
        .await
        .unwrap()
        .index;
    wait_until("the compaction", async || {
        leader.apply::<Sum>(&0).await.unwrap();
        leader.take_snapshot().await.unwrap();
        leader.status().await.unwrap().log_start > missed
    })
    .await;
    cluster.reconnect(follower_id);
    follower.read_index().await.unwrap();

    leader.apply::<Sum>(&1).await.unwrap();
    wait_until("the warning", async || {
        let warnings = follower.addr().ask(GetHealthWarnings).await;
        warnings
            .iter()
            .any(|warning| warning.kind() == "ReplicasMayDiffer")
    })
    .await;
}

#[actix::test]
async fn harmless_sharing_is_not_reported() {
    fn in_random_order<S: Serializer>(map: &BTreeMap<u64, u64>, to: S) -> Result<S::Ok, S::Error> {
        map.iter().collect::<HashMap<_, _>>().serialize(to)
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Store {
        immutable: HashMap<u64, Arc<str>>,
        unchanged_lock: Arc<Mutex<u64>>,
        copied_on_write: Arc<Vec<u64>>,
        #[serde(serialize_with = "in_random_order")]
        unordered: BTreeMap<u64, u64>,
        #[serde(skip)]
        calls: Arc<AtomicU64>,
    }
    machine!(Store, |store, number| {
        store
            .immutable
            .insert(number % 7, number.to_string().into());
        Arc::make_mut(&mut store.copied_on_write).push(number);
        store.unordered.insert(number, number);
        store.calls.fetch_add(1, Ordering::Relaxed);
    });

    assert_eq!(count_warnings(Store::default(), 70).await, 0);
}

#[actix::test]
async fn a_large_state_is_not_cloned() {
    static CLONES: AtomicU64 = AtomicU64::new(0);

    #[derive(Default, Serialize, Deserialize)]
    struct Large(Vec<u64>, AtomicU64);
    machine!(Large, |large, number| large.0.push(number));

    impl Clone for Large {
        fn clone(&self) -> Self {
            CLONES.fetch_add(1, Ordering::Relaxed);
            Self(self.0.clone(), AtomicU64::new(0))
        }
    }

    let large = Large(vec![u64::MAX; 10_000], AtomicU64::new(0));
    assert_eq!(count_warnings(large, 20).await, 0);
    assert_eq!(CLONES.load(Ordering::Relaxed), 0);
}

#[actix::test]
async fn a_state_without_a_lock_stays_the_only_owner_of_its_values() {
    /// Unlike the lock of the same name, this cannot change behind a shared reference.
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Mutex {
        owner: Option<String>,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Counter {
        count: Arc<u64>,
        mutex: Mutex,
        #[serde(skip)]
        calls: Arc<AtomicU64>,
    }
    machine!(Counter, |counter, _| {
        counter.calls.fetch_add(1, Ordering::Relaxed);
        if let Some(count) = Arc::get_mut(&mut counter.count) {
            *count += 1;
        }
    });

    let (node, _) = run(Counter::default(), 10).await;
    let read = Read::new(|counter: &Counter| *counter.count);
    assert_eq!(node.ask_ok(read).await.value, 10);
    node.stop().await;
}

#[actix::test]
async fn a_channel_closes_at_the_command_that_removes_its_sender() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Rooms {
        /// With a lock, the node clones the state.
        lock: Option<Box<Locked>>,
        #[serde(skip)]
        senders: BTreeMap<u64, watch::Sender<()>>,
    }
    machine!(Rooms, |rooms, room| drop(rooms.senders.remove(&room)));

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Locked(Arc<Mutex<()>>);

    for lock in [None, Some(Box::default())] {
        let senders: BTreeMap<_, _> = (0..30).map(|room| (room, watch::Sender::new(()))).collect();
        let receivers: Vec<_> = senders.values().map(watch::Sender::subscribe).collect();
        let (node, _) = run(Rooms { lock, senders }, 0).await;

        for (room, receiver) in receivers.iter().enumerate() {
            node.commit(Propose::of(&room).unwrap()).await;
            assert!(receiver.has_changed().is_err(), "room {room} is open");
        }
        node.stop().await;
    }
}

#[actix::test]
async fn a_lock_that_a_command_has_added_deep_in_the_state_is_reported() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Account {
        balance: Arc<Mutex<u64>>,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Bank(BTreeMap<u64, Account>);
    machine!(Bank, |bank, number| if number >= 8 {
        *bank.0.entry(0).or_default().balance.lock().unwrap() += 1;
    });

    assert_eq!(count_warnings(Bank::default(), 30).await, 1);
}
