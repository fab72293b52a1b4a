//! Nodes whose state machine is the module `rocks`.

use std::fs::File;

use raft_actor::rocks::{Application, Rocks, Transaction};
use raft_actor::{
    ApplyError, Config, Consistency, DiskStateMachine, EntryContext, OnDisk, Raft, ReadError,
};

use crate::support::{Cluster, Host, LIMIT, quick_elections};

/// Appends each command to the value of one key.
struct Append;

impl Application for Append {
    type Command = u8;
    type Response = ();

    fn apply(tx: &Transaction<'_>, _: EntryContext, byte: u8) -> Result<(), ApplyError> {
        let mut value = tx.get("key")?.unwrap_or_default();
        value.push(byte);
        tx.put("key", value);
        Ok(())
    }
}

type Machine = OnDisk<Rocks<Append>>;

async fn read(raft: &Raft, consistency: Consistency) -> Result<Vec<u8>, ReadError> {
    let view = Rocks::<Append>::read(raft, consistency).await?;
    Ok(view.get("key").unwrap().unwrap_or_default())
}

#[tokio::test]
async fn only_a_stale_read_succeeds_without_a_majority() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::without_sockets(2)
        .configure(quick_elections)
        .configure(|config| {
            let data_dir = folder.path().join(config.id().unwrap().to_string());
            config.data_dir(data_dir)
        });
    let nodes = cluster.handles_with(Machine::new).await;
    let raft = &nodes[0];
    raft.apply::<Machine>(&1).await.unwrap();
    assert_eq!(read(raft, Consistency::Linearizable).await, Ok(vec![1]));

    nodes[1].shutdown().await.unwrap();
    assert_eq!(read(raft, Consistency::Stale).await, Ok(vec![1]));

    // The read begins first, and waits until the shutdown ends it.
    let (found, stopped) =
        futures_util::future::join(read(raft, Consistency::Linearizable), raft.shutdown()).await;
    found.unwrap_err();
    stopped.unwrap();
}

#[tokio::test]
async fn the_snapshot_of_an_earlier_cluster_becomes_a_first_state() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("state");
    let config_in = |name: &str| {
        Config::at(Host::without_socket().address)
            .lead()
            .data_dir(folder.path().join(name))
            .propose_timeout(LIMIT)
    };

    let earlier = Raft::start_with(config_in("earlier"), Machine::new())
        .await
        .unwrap();
    // The earlier cluster gets records with higher indexes than the later cluster will reach.
    let mut expected = Vec::new();
    for byte in 0..20 {
        earlier.apply::<Machine>(&byte).await.unwrap();
        expected.push(byte);
    }
    let snapshot = earlier.read(|db: &Rocks<Append>| db.snapshot().unwrap());
    let write = snapshot.await.unwrap().value;
    write(&mut File::create(&file).unwrap()).unwrap();
    earlier.shutdown().await.unwrap();

    // The second start reads the records, which must not include those of the earlier cluster.
    let config = config_in("later").first_state(&file);
    for byte in [100, 101] {
        let raft = Raft::start_with(config.clone(), Machine::new())
            .await
            .unwrap();
        raft.apply::<Machine>(&byte).await.unwrap();
        expected.push(byte);

        let found = read(&raft, Consistency::Linearizable).await.unwrap();
        assert_eq!(found, expected);
        raft.shutdown().await.unwrap();
    }
}
