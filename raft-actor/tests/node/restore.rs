//! A cluster that is restored from a backup must become healthy.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::messages::{GetHealth, TakeSnapshot};
use raft_actor::monitoring::HealthWarning;
use raft_actor::{
    ApplyError, Config, DiskStateMachine, EntryContext, Fatal, LogIndex, NodeFailure, NodeId,
    OnDisk, Raft, RaftActor, Record, SnapshotPolicy, SnapshotWriter, Term,
};
use raft_storage::offline;

use crate::support::database::{Account, Command, FileDb};
use crate::support::{
    Adder, Cluster, Host, MANUAL_SNAPSHOTS, Node, Requests, TestCa, in_time, wait_for, wait_until,
};

async fn start(config: Config) -> Node {
    let started = RaftActor::start_with(config, Adder::default()).await;
    Node::new(started.unwrap()).await
}

/// Runs a cluster of one node that adds 5, and compacts its log if `is_compacted`. Returns a restored folder.
async fn restored_folder(dir: &Path, host: &Host, config: Config, is_compacted: bool) -> PathBuf {
    let lost = dir.join("lost");
    let restored = dir.join("restored");
    let config = config
        .data_dir(&lost)
        .snapshots(MANUAL_SNAPSHOTS)
        .keep_log(Duration::ZERO);
    let node = start(config.cluster([&host.address])).await;
    node.add(5).await;
    if is_compacted {
        node.ask_ok(TakeSnapshot).await;
    }
    node.stop().await;
    offline::restore(&lost, &restored).unwrap();
    restored
}

async fn assert_all_vote_and_have_the_data(nodes: [&Node; 3]) {
    for node in nodes {
        node.wait_for_voters(&nodes).await;
        assert_eq!(node.sum_and_count().await, (5, 1));
    }
}

#[actix::test]
async fn nodes_join_a_restored_cluster_whose_log_is_compacted() {
    let temp = tempfile::tempdir().unwrap();
    let hosts = [(); 3].map(|()| Host::new());
    let config = |n: usize| {
        hosts[n]
            .config()
            .cluster(hosts.iter().map(|it| &it.address))
    };
    let folder = restored_folder(temp.path(), &hosts[0], hosts[0].config(), true).await;
    let first = start(
        config(0)
            .data_dir(folder)
            .snapshots(MANUAL_SNAPSHOTS)
            .keep_log(Duration::ZERO),
    )
    .await;
    let second = start(config(1)).await;
    let third = start(config(2)).await;
    assert_all_vote_and_have_the_data([&first, &second, &third]).await;
}

/// The leader cannot commit anything before the other voter has its snapshot.
#[actix::test]
async fn recovered_voters_continue_although_one_needs_a_snapshot_from_before_the_recovery() {
    let temp = tempfile::tempdir().unwrap();
    let folder = |id: u64| temp.path().join(id.to_string());
    let mut cluster =
        Cluster::adders(3).configure(|it| it.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO));
    for id in 1..=3 {
        cluster.reconfigure(id, |config| config.data_dir(folder(id)));
    }
    let mut cluster = cluster.start();
    cluster[3].add(2).await;
    cluster[3].stop().await;
    // A leader keeps its log for a follower that is behind, so the snapshot is taken on a follower.
    cluster.make_leader(2).await;
    let last = cluster[1].add(3).await.index;
    cluster[1]
        .wait_for("the command", |it| it.applied >= last)
        .await;
    cluster[1].ask_ok(TakeSnapshot).await;
    assert!(cluster[1].status().await.log_start >= last);
    join_all([1, 2].map(|id| cluster[id].stop())).await;

    let voters = [1, 3].map(NodeId);
    let peers = voters.map(|id| (id, cluster.host(id.0).address.clone()));
    for NodeId(id) in voters {
        let recovery = offline::Recovery::plan(&folder(id), &voters.into());
        recovery.unwrap().carry_out().unwrap();
        cluster.reconfigure(id, |config| config.peers(peers.clone()));
        cluster.spawn(id);
    }
    cluster[3].add(4).await;
    assert_eq!(cluster[3].sum_and_count().await, (9, 3));
}

#[actix::test]
async fn a_restored_node_takes_the_address_and_tls_name_with_which_it_is_started() {
    let temp = tempfile::tempdir().unwrap();
    let hosts = [(); 3].map(|()| Host::new());
    let ca = TestCa::new();
    let names = ["a.example", "b.example", "c.example"];
    let config = |n: usize| {
        let [ca, certificate, key] = ca.issue_certificate(names[n]);
        let config = hosts[n].config().tls(ca, certificate, key);
        let list = hosts.iter().map(|host| &host.address);
        config.own_tls_name(names[n]).cluster(list)
    };
    let folder = restored_folder(temp.path(), &hosts[2], config(2), false).await;
    let a = start(config(0).data_dir(folder)).await;
    let about = a.status().await.configuration.about[&a.id].clone();
    assert_eq!(
        [&about.address, &about.tls_name],
        [&hosts[0].address, names[0]]
    );
    let c = start(config(2)).await;
    let b = start(config(1)).await;
    assert_all_vote_and_have_the_data([&a, &b, &c]).await;
}

#[actix::test]
async fn a_restored_cluster_has_higher_terms_than_the_lost_one() {
    let temp = tempfile::tempdir().unwrap();
    let host = Host::new();
    let folder = restored_folder(temp.path(), &host, host.config(), false).await;
    let node = start(host.config().data_dir(folder)).await;
    node.add(1).await;
    assert_eq!(node.status().await.term, Term(1_000_002));
}

#[actix::test]
async fn a_restored_node_is_not_ready_while_most_of_its_list_is_in_another_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let hosts = [(); 3].map(|()| Host::new());
    let config = |host: &Host| host.config().cluster(hosts.iter().map(|it| &it.address));
    let folder = restored_folder(temp.path(), &hosts[0], hosts[0].config(), false).await;
    let empty = join_all(hosts.iter().map(|host| start(config(host)))).await;
    empty[0].add(1).await;
    empty[0].stop().await;
    // Unlike `start`, `join` also checks the list before the node runs.
    let list = hosts.iter().map(|host| &host.address);
    let joining = RaftActor::start_with(
        hosts[0].config().data_dir(folder).join(list),
        Adder::default(),
    );
    let restored = Node::new(joining.await.unwrap()).await;

    for (node, expected) in [(&restored, 2), (&empty[1], 1), (&empty[2], 1)] {
        wait_until("a warning", async || {
            let warnings = node.ask(GetHealth).await.warnings;
            matches!(warnings[..], [HealthWarning::OtherCluster { nodes, .. }] if nodes == expected)
        })
        .await;
    }
    let health = wait_for("the restored node to lead", async || {
        Some(restored.ask(GetHealth).await).filter(|health| health.leader.is_some())
    })
    .await;
    assert!(health.live && !health.ready, "{health:?}");
    let why = health.why.unwrap().to_string();
    assert!(why.contains("another cluster"), "{why}");
    let is_ready = async |node: &Node| node.ask(GetHealth).await.ready;
    wait_until("the others to be ready", async || is_ready(&empty[1]).await).await;

    join_all(empty[1..].iter().map(|node| node.stop())).await;
    let second = start(config(&hosts[1].with_empty_disk())).await;
    let third = start(config(&hosts[2].with_empty_disk())).await;
    assert_all_vote_and_have_the_data([&restored, &second, &third]).await;
    wait_until("the warning to end", async || {
        is_ready(&restored).await && restored.ask(GetHealth).await.warnings.is_empty()
    })
    .await;
}

/// A database whose commit fails if the sum exceeds a million, like one with a deferred constraint.
struct Limited(FileDb);

impl DiskStateMachine for Limited {
    type Command = i64;
    type Response = i64;
    type Transaction<'a> = (&'a mut FileDb, Account);

    fn open(folder: &Path) -> Result<Self, Fatal> {
        FileDb::open(folder).map(Self)
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        self.0.records(from)
    }

    fn begin(&mut self, sync: bool) -> Result<Self::Transaction<'_>, Fatal> {
        self.0.begin(sync)
    }

    fn apply(
        transaction: &mut Self::Transaction<'_>,
        at: EntryContext,
        amount: i64,
    ) -> Result<Result<i64, ApplyError>, Fatal> {
        FileDb::<0>::apply(transaction, at, Command::Add(amount))
    }

    fn commit(transaction: Self::Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        match transaction.1.sum {
            ..=1_000_000 => FileDb::<0>::commit(transaction, record),
            _ => Err("the sum is too large".into()),
        }
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        self.0.snapshot()
    }

    fn fingerprint(&self) -> Result<Option<raft_actor::FingerprintWriter>, Fatal> {
        Ok(None)
    }

    fn restore(empty: &Path, version: u32, from: &mut dyn std::io::Read) -> Result<(), Fatal> {
        FileDb::<0>::restore(empty, version, from)
    }
}

#[tokio::test]
async fn a_restart_names_the_command_whose_commit_fails_and_a_restore_removes_it() {
    let temp = tempfile::tempdir().unwrap();
    let host = Host::new();
    let [failed, ahead, restored] = ["failed", "ahead", "restored"].map(|it| temp.path().join(it));
    let start = |dir: &Path, every_entries| {
        let config = host.config().cluster([&host.address]).data_dir(dir);
        let policy = SnapshotPolicy {
            every_entries,
            ..MANUAL_SNAPSHOTS
        };
        Raft::start_with(
            config.snapshots(policy).keep_log(Duration::ZERO),
            OnDisk::<Limited>::new(),
        )
    };
    let raft = start(&failed, 20).await.unwrap();
    let mut sum = 0;
    wait_until("a checkpoint", async || {
        sum = raft.apply::<OnDisk<Limited>>(&1).await.unwrap();
        raft.status().await.unwrap().log_start > LogIndex(10)
    })
    .await;
    raft.shutdown().await.unwrap();

    let raft = start(&failed, 0).await.unwrap();
    raft.apply::<OnDisk<Limited>>(&0).await.unwrap();
    let culprit = LogIndex(raft.read_index().await.unwrap().0 + 4);
    let batch = [1, 1, 1, 2_000_000, 1, 1].map(|it| rmp_serde::to_vec(&it).unwrap());
    let _ = raft.propose_batch(batch).await;
    let failure: NodeFailure = in_time(raft.ended()).await.unwrap_err();
    println!("{failure}");
    for _ in 0..2 {
        let failure = match start(&failed, 0).await {
            Ok(raft) => in_time(raft.ended()).await.unwrap_err().to_string(),
            Err(error) => error.to_string(),
        };
        assert!(
            failure.contains(&format!("at entry {culprit}: the sum is too large")),
            "{failure}"
        );
        assert!(!failure.contains("any of the entries"), "{failure}");
    }

    offline::restore_before(&failed, &ahead, culprit.prev(), &[]).unwrap();
    let refusal = start(&ahead, 0).await.unwrap_err().to_string();
    assert!(
        refusal.contains(&format!("the database contains entry {}", culprit.prev())),
        "{refusal}"
    );

    let report = offline::restore_before(&failed, &restored, culprit, &[]).unwrap();
    assert!(report.has_copied_database);
    let raft = start(&restored, 0).await.unwrap();
    assert_eq!(raft.apply::<OnDisk<Limited>>(&10).await.unwrap(), sum + 13);
    raft.shutdown().await.unwrap();
}

#[actix::test]
async fn the_backup_of_a_node_that_has_since_left_is_continued_with_a_later_log() {
    let temp = tempfile::tempdir().unwrap();
    let hosts = [(); 2].map(|()| Host::new());
    let [first, second, backup, restored] =
        ["1", "2", "backup", "restored"].map(|it| temp.path().join(it));
    let config = |n: usize, dir: &Path| hosts[n].config().data_dir(dir);
    let leaving = Raft::start_with(config(0, &first).lead(), Account::default())
        .await
        .unwrap();
    leaving.apply::<Account>(&Command::Add(1)).await.unwrap();
    leaving.take_snapshot().await.unwrap();
    offline::backup(&first, &backup).unwrap();
    let raft = Raft::start_with(
        config(1, &second).join([&hosts[0].address]),
        Account::default(),
    )
    .await
    .unwrap();
    wait_until("node 1 to leave", async || leaving.leave().await.is_ok()).await;
    let _ = in_time(leaving.ended()).await;
    raft.apply::<Account>(&Command::Add(2)).await.unwrap();
    let before = raft.read_index().await.unwrap().next();
    raft.apply::<Account>(&Command::Add(100)).await.unwrap();
    raft.shutdown().await.unwrap();

    offline::restore_before(&backup, &restored, before, &[second]).unwrap();
    let raft = Raft::start_with(config(0, &restored), Account::default())
        .await
        .unwrap();
    let joined = Raft::start_with(
        hosts[1].config().join([&hosts[0].address]),
        Account::default(),
    )
    .await
    .unwrap();
    assert_eq!(joined.apply::<Account>(&Command::Add(4)).await.unwrap(), 7);
    join_all([raft.shutdown(), joined.shutdown()]).await;
}
