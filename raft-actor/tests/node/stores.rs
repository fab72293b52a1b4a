//! Tests how a node chooses its log store: from the setting, from the existing data folder, or from the application's
//! custom store.

use raft_actor::errors::OpenError;
use raft_actor::settings::StoreKind;
use raft_actor::{Config, LogIndex, MemoryDisk, NodeId, Raft, RaftActor, StartError, block_on};
use raft_storage::offline::store_kind;

use crate::support::{CapturedLogs, Cluster, Requests};

fn single_node_config() -> Config {
    Cluster::without_sockets(1).config(1)
}

/// Starts the node, commits a command, and stops the node. No async runtime is involved.
fn start_commit_stop(config: Config) -> LogIndex {
    let raft = block_on(Raft::start(config)).unwrap();
    let committed = block_on(raft.propose("command")).unwrap();
    block_on(raft.shutdown()).unwrap();
    committed.index
}

#[actix::test]
async fn a_new_folder_gets_the_configured_store_and_keeps_it() {
    use StoreKind::{RocksDb, Segments};
    let dir = tempfile::tempdir().unwrap();
    let config = || single_node_config().data_dir(dir.path()).current_thread();
    let (lines, _guard) = CapturedLogs::capture("raft_actor=warn");
    let mut last = LogIndex::ZERO;
    for (config, warnings) in [
        (config().store(Segments), 0),
        (config(), 0),
        (config().store(RocksDb), 1),
    ] {
        let node = RaftActor::spawn(config).unwrap();
        let committed = node.commit("command").await;
        node.stop().await;
        assert!(std::mem::replace(&mut last, committed.index) < last);
        assert_eq!(store_kind(dir.path()).unwrap(), Segments);
        let logged = lines.lines().concat();
        assert_eq!(logged.matches("raftctl convert").count(), warnings);
    }
}

#[test]
fn the_default_is_rocksdb_if_the_program_includes_it() {
    let dir = tempfile::tempdir().unwrap();
    start_commit_stop(single_node_config().data_dir(dir.path()));
    assert_eq!(store_kind(dir.path()).unwrap(), StoreKind::default());
    #[cfg(feature = "rocksdb")]
    assert_eq!(StoreKind::default(), StoreKind::RocksDb);
}

#[test]
fn a_custom_store_is_opened_at_each_start() {
    let disk = MemoryDisk::new();
    let config = single_node_config().custom_store(move |node| {
        assert_eq!(node, Some(NodeId(1)));
        disk.open(node)
    });
    let first = start_commit_stop(config.clone());
    assert!(start_commit_stop(config.clone()) > first);

    let locked = |_| Err(OpenError::Locked { dir: "mine".into() });
    let error = block_on(Raft::start(config.custom_store(locked))).unwrap_err();
    assert!(
        matches!(&error, StartError::Open(error) if error.to_string().contains("mine")),
        "{error}"
    );
}
