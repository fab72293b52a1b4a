//! Compiles the other Rust blocks of the released manual, which are in `manual/fragments`. Runs those that need only a
//! node, and no hosts, files or tables that their page leaves to the reader.

#![allow(
    dead_code,
    unused_variables,
    reason = "the blocks stay as their pages show them"
)]

use raft_actor::messages::ShortenLog;
use raft_actor::testing::TestCluster;
use raft_actor::{LogIndex, NodeId, Raft};
use test_support::asynchronous::wait_until;

/// Declares a module with the code of each file, followed by its tests.
macro_rules! fragments {
    ($($name:ident { $($test:item)* })*) => {$(
        mod $name {
            include!(concat!("../manual/fragments/", stringify!($name), ".rs"));
            $($test)*
        }
    )*};
}

/// Returns the settings of a single node, and the value that owns its folder.
fn single_node() -> (TestCluster, raft_actor::Config) {
    let cluster = TestCluster::new(1).unwrap();
    let config = cluster.config(NodeId(1)).propose_timeout(crate::WAIT);
    (cluster, config)
}

/// Replaces the commands in the log with a snapshot, and returns the last index that the snapshot covers.
async fn compact(raft: &Raft) -> LogIndex {
    let index = raft.take_snapshot().await.unwrap().index;
    raft.shorten_log(ShortenLog::through(index)).await.unwrap();
    index
}

fragments! {
    guide_cheap_clone {
        #[tokio::test]
        async fn a_snapshot_of_the_clone_restores_the_state() {
            let (_cluster, config) = super::single_node();
            let raft = raft_actor::Raft::start_with(config.clone(), Counter::default()).await.unwrap();
            raft.of::<Counter>().apply(&7).await.unwrap();
            super::compact(&raft).await;
            raft.shutdown().await.unwrap();

            let raft = raft_actor::Raft::start_with(config, Counter::default()).await.unwrap();
            let sum = raft.of::<Counter>().read(|counter| counter.0).await.unwrap();
            assert_eq!(sum.value, 7);
            raft.shutdown().await.unwrap();
        }
    }
    guide_check {
        #[tokio::test]
        async fn a_transfer_without_an_account_is_refused() {
            let (_cluster, config) = super::single_node();
            let raft = raft_actor::Raft::start_with(config, Bank::default()).await.unwrap();
            let transfer = Transfer { from: "ann".into(), to: "bob".into(), amount: 1 };

            let refusal = raft.of::<Bank>().apply(&transfer).await.unwrap_err();
            assert!(refusal.to_string().contains("ann has no account"), "{refusal}");
            raft.shutdown().await.unwrap();
        }
    }
    guide_rocksdb {
        #[tokio::test]
        async fn a_name_can_be_taken_only_once() {
            let (_cluster, config) = super::single_node();
            run(config.clone()).await.unwrap();

            let refusal = run(config).await.unwrap_err();
            assert!(refusal.to_string().contains("the name is taken"), "{refusal}");
        }
    }
    guide_worker {
        #[tokio::test]
        async fn the_worker_handles_a_snapshot_and_continues_after_it() {
            let (_cluster, config) = super::single_node();
            let raft = raft_actor::Raft::start_with(config, Orders::default()).await.unwrap();
            let orders = raft.of::<Orders>();
            orders.apply(&"tea".into()).await.unwrap();
            let snapshot_index = super::compact(&raft).await;
            orders.apply(&"milk".into()).await.unwrap();

            let passed = super::wait_until("the cursor to pass the snapshot", async || {
                let cursors = raft.cursors().await.unwrap();
                cursors.iter().any(|cursor| cursor.name == "search" && cursor.position > snapshot_index)
            });
            tokio::select! {
                ended = tokio::spawn(run_worker(orders)) => panic!("{ended:?}"),
                () = passed => {}
            }
            raft.shutdown().await.unwrap();
        }
    }
    http_client {}
    http_readme {}
    http_server {}
    migrating_actor {
        /// Responds with the length of the page's name, and has no state.
        struct Store;

        impl actix::Actor for Store {
            type Context = actix::Context<Self>;
        }

        impl Handler<Record> for Store {
            type Result = Result<u64, ApplyError>;

            fn handle(&mut self, record: Record, _: &mut Self::Context) -> Self::Result {
                match record.page.len() {
                    0 => Err(ApplyError::new("the page has no name")),
                    length => Ok(length as u64),
                }
            }
        }

        impl raft_actor::StateMachine for Forwarder<Store> {
            type Command = String;
            type Response = u64;

            fn apply(&mut self, at: EntryContext, page: String) -> Result<u64, ApplyError> {
                Forwarder::apply(self, at, page)
            }

            fn snapshot(&self) -> raft_actor::SnapshotWriter {
                raft_actor::write_snapshot(&())
            }

            fn restore(&mut self, from: &mut dyn std::io::Read) -> std::io::Result<()> {
                raft_actor::read_snapshot(from)
            }

            fn fingerprint(&self) -> Result<Option<raft_actor::FingerprintWriter>, raft_actor::Fatal> {
                Ok(None)
            }
        }

        #[actix::test]
        async fn the_caller_gets_the_response_or_the_refusal_of_the_actor() {
            let (_cluster, config) = super::single_node();
            let forwarder = Forwarder(actix::Actor::start(Store));
            let raft = raft_actor::Raft::start_with(config, forwarder).await.unwrap();
            let store = raft.of::<Forwarder<Store>>();

            assert_eq!(store.apply(&"home".into()).await.unwrap(), 4);
            let refusal = store.apply(&String::new()).await.unwrap_err();
            assert!(refusal.to_string().contains("the page has no name"), "{refusal}");
            raft.shutdown().await.unwrap();
        }
    }
    // This block writes to the current folder, which all tests share.
    migrating_first_state {}
    migrating_lock {
        #[tokio::test]
        async fn a_visit_gets_the_time_of_day() {
            let (_cluster, config) = super::single_node();
            let store = Store::default();
            let raft = Raft::start_with(config, store.clone()).await.unwrap();

            let time = visit(&raft, &store, "home".into()).await.unwrap();
            assert!(time.is_some_and(|ms| ms > 1_700_000_000_000), "{time:?}");
            raft.shutdown().await.unwrap();
        }
    }
    patterns_groups {}
    patterns_outbox {
        #[tokio::test]
        async fn the_mailer_empties_the_outbox() {
            let (_cluster, config) = super::single_node();
            let raft = Raft::start_with(config, Outbox::default()).await.unwrap();
            let outbox = raft.of::<Outbox>();
            outbox.apply(&Command::Mail("hello".into())).await.unwrap();

            let emptied = super::wait_until("an empty outbox", async || {
                outbox.read(|outbox| outbox.0.is_empty()).await.unwrap().value
            });
            tokio::select! {
                ended = run_mailer(&raft) => panic!("{ended:?}"),
                () = emptied => {}
            }
            raft.shutdown().await.unwrap();
        }
    }
    patterns_session {}
    patterns_timer {}
    sqlite_commands {
        #[tokio::test]
        async fn a_seat_is_booked() {
            let (_cluster, config) = super::single_node();
            run(config).await.unwrap();
        }
    }
    sqlite_migration {}
    sqlite_move_conflict {}
    sqlite_move_first_state {}
    sqlite_readme {}
    sqlite_transaction {}
    testing_apply {
        /// Responds with the time of day, and refuses the command `false`.
        #[derive(Default, serde::Serialize, serde::Deserialize)]
        struct Clock;

        impl raft_actor::SimpleStateMachine for Clock {
            type Command = bool;
            type Response = Option<u64>;

            fn check(&self, _: EntryContext, is_valid: &bool) -> Result<(), ApplyError> {
                if *is_valid { Ok(()) } else { Err(ApplyError::new("invalid")) }
            }

            fn apply(&mut self, at: EntryContext, _: bool) -> Option<u64> {
                at.unix_time_ms()
            }
        }

        #[test]
        fn a_command_is_checked_and_gets_the_time_of_day() {
            assert_eq!(apply(&mut Clock, true).unwrap(), Some(1_800_000_000_000));
            assert_eq!(apply(&mut Clock, false).unwrap_err().reason(), "invalid");
        }
    }
    testing_check {
        #[test]
        fn the_counter_passes_the_check() {
            main();
        }
    }
    testing_cluster {}
    upgrade_old_format {
        /// The state machine of the release before the field was renamed.
        #[derive(Default, serde::Serialize, serde::Deserialize)]
        struct PreviousBank {
            balances: BTreeMap<String, u64>,
        }

        impl SimpleStateMachine for PreviousBank {
            type Command = String;
            type Response = ();

            fn apply(&mut self, _: EntryContext, name: String) {
                self.balances.entry(name).or_default();
            }
        }

        #[tokio::test]
        async fn each_release_restores_the_snapshot_of_the_other_before_the_switch() {
            let (_cluster, config) = super::single_node();
            let config = config.automatic_upgrade(false);
            let raft = raft_actor::Raft::start_with(config.clone(), PreviousBank::default()).await.unwrap();
            raft.of::<PreviousBank>().apply(&"ann".into()).await.unwrap();
            super::compact(&raft).await;
            raft.shutdown().await.unwrap();

            let raft = raft_actor::Raft::start_with(config.clone(), Bank::default()).await.unwrap();
            raft.of::<Bank>().apply(&"bob".into()).await.unwrap();
            super::compact(&raft).await;
            raft.shutdown().await.unwrap();

            let raft = raft_actor::Raft::start_with(config, PreviousBank::default()).await.unwrap();
            let balances = raft.of::<PreviousBank>().read(|bank| bank.balances.clone()).await.unwrap();
            assert_eq!(balances.value, BTreeMap::from([("ann".into(), 0), ("bob".into(), 0)]));
            raft.shutdown().await.unwrap();
        }
    }
}
