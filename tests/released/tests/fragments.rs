//! Compiles the other Rust blocks of the released manual, which are in `manual/fragments`. Runs those that need only a
//! node, and no hosts, files or tables that their page leaves to the reader.

#![allow(
    dead_code,
    unused_variables,
    reason = "the blocks stay as their pages show them"
)]

use raft_actor::NodeId;
use raft_actor::testing::TestCluster;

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

fragments! {
    guide_rocksdb {
        #[tokio::test]
        async fn a_name_can_be_taken_only_once() {
            let (_cluster, config) = super::single_node();
            run(config.clone()).await.unwrap();

            let refusal = run(config).await.unwrap_err();
            assert!(refusal.to_string().contains("the name is taken"), "{refusal}");
        }
    }
    http_client {}
    http_readme {}
    http_server {}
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

            let emptied = async {
                while !outbox.read(|outbox| outbox.0.is_empty()).await.unwrap().value {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::select! {
                ended = run_mailer(&raft) => panic!("{ended:?}"),
                result = tokio::time::timeout(crate::WAIT, emptied) => result.unwrap(),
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
    testing_check {}
    testing_cluster {}
}
