//! State machines that keep their state in a database.

use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::backup::{BackupError, OfflineError};
use raft_actor::monitoring::HealthWarning;
use raft_actor::settings::ConfigError;
use raft_actor::{
    CommandOutcome, Config, Consistency, NodeFailure, NodeId, OnDisk, OpenSession, Position,
    ProposeError, Raft, SnapshotPolicy, StartError, Update, read_snapshot, write_snapshot,
};
use raft_storage::offline;

use crate::support::database::Command::{Add, AddLater};
use crate::support::database::{Account, FileDb, Probe};
use crate::support::{Cluster, remove_folder_in_use, wait_until};

type Disk = OnDisk<FileDb>;
const NODE_1: NodeId = NodeId(1);

/// Compacts the whole log after about 20 entries.
fn compacting(config: Config) -> Config {
    config
        .snapshots(SnapshotPolicy {
            every_entries: 20,
            every_bytes: 0,
            margin_entries: 0,
        })
        .keep_log(Duration::ZERO)
}

async fn start(cluster: &Cluster, id: u64, probe: &Probe) -> Raft {
    try_start(cluster, id, probe).await.unwrap()
}

async fn try_start(cluster: &Cluster, id: u64, probe: &Probe) -> Result<Raft, StartError> {
    Raft::start_with(compacting(cluster.config(id)), probe.machine::<0>()).await
}

/// Starts three nodes, of which the first one leads.
async fn start_three(cluster: &Cluster, probes: &[Probe; 3]) -> Vec<Raft> {
    let nodes = join_all(
        (1..)
            .zip(probes)
            .map(|(id, probe)| start(cluster, id, probe)),
    )
    .await;
    wait_until("node 1 to lead", async || {
        nodes[0].transfer_leadership(Some(NODE_1)).await.is_ok()
    })
    .await;
    nodes
}

async fn add_ones(raft: &Raft, count: usize) {
    for _ in 0..count {
        raft.apply::<Disk>(&Add(1)).await.unwrap();
    }
}

/// Adds 1 repeatedly until a checkpoint covers all current entries, and returns the sum.
async fn compact(raft: &Raft) -> i64 {
    let index = raft.read_index().await.unwrap();
    let mut sum = 0;
    wait_until("a checkpoint", async || {
        sum = raft.apply::<Disk>(&Add(1)).await.unwrap();
        raft.status().await.unwrap().log_start > index
    })
    .await;
    sum
}

async fn sum(raft: &Raft) -> i64 {
    let mut sum = None;
    wait_until("a read", async || {
        sum = raft.read(|db: &FileDb| db.account.sum).await.ok();
        sum.is_some()
    })
    .await;
    sum.unwrap().value
}

fn has_checkpoint(dir: &Path) -> bool {
    let export = offline::export(
        dir,
        offline::ExportFormat::Raw,
        offline::ExportTarget::Stream(&mut Vec::new()),
    );
    matches!(export, Err(OfflineError::Checkpoint { .. }))
}

#[tokio::test]
async fn a_restart_applies_nothing_again_and_keeps_outcomes_and_timers() {
    let cluster = Cluster::in_folders(1);
    let probe = Probe::default();
    let raft = start(&cluster, 1, &probe).await;
    let before = compact(&raft).await;
    raft.shutdown().await.unwrap();
    let raft = cluster.handle_with(1, Disk::new()).await;
    let session = raft.open_session(OpenSession::new()).await.unwrap();
    let first = session.reserve();
    let second = session.reserve();
    let refused = session
        .apply_as::<Disk>(second, &Add(-1_000_000))
        .await
        .unwrap_err();
    assert_eq!(
        session
            .apply_as::<Disk>(first, &AddLater(600))
            .await
            .unwrap(),
        before
    );
    let from = raft.read_index().await.unwrap().prev();
    raft.shutdown().await.unwrap();

    let probe = Probe::default();
    let raft = cluster.handle_with(1, probe.machine::<0>()).await;
    wait_until("the timer", async || sum(&raft).await == before + 1000).await;
    let session = raft.resume_session(session.id(), first);
    assert_eq!(
        session
            .apply_as::<Disk>(second, &Add(-1_000_000))
            .await
            .unwrap_err(),
        refused
    );
    assert_eq!(
        session
            .apply_as::<Disk>(first, &AddLater(600))
            .await
            .unwrap(),
        before
    );
    assert_eq!(probe.calls().commands, 0);
    let update = raft
        .updates(Position::Index(from))
        .await
        .unwrap()
        .recv()
        .await
        .unwrap();
    assert!(
        matches!(
            update,
            Update::Command {
                outcome: CommandOutcome::Refused,
                ..
            }
        ),
        "{update:?}"
    );
}

#[tokio::test]
async fn the_log_and_the_records_are_compacted_without_a_snapshot() {
    let cluster = Cluster::in_folders(1);
    let probe = Probe::default();
    let raft = start(&cluster, 1, &probe).await;
    add_ones(&raft, 200).await;
    let index = raft.read_index().await.unwrap().0;
    wait_until("old records to be deleted", async || {
        add_ones(&raft, 1).await;
        raft.read(move |db: &Disk| db.records.keys().all(|key| *key > index))
            .await
            .unwrap()
            .value
    })
    .await;
    assert_eq!(probe.calls().snapshots, 0);
}

#[tokio::test]
async fn idle_sessions_do_not_enlarge_a_record() {
    let cluster = Cluster::in_folders(1);
    let probe = Probe::default();
    let raft = cluster.handle_with(1, probe.machine::<0>()).await;
    for _ in 0..9 {
        let opened = join_all((0..1000).map(|_| raft.addr().send(OpenSession::new()))).await;
        assert!(opened.iter().all(|session| matches!(session, Ok(Ok(_)))));
    }
    add_ones(&raft, 2).await;
    assert_eq!(probe.calls().last_record_bytes, 34);
}

#[tokio::test]
async fn a_disk_error_stops_one_node_and_is_no_refusal() {
    for method in ["begin", "apply", "commit"] {
        let cluster = Cluster::in_folders(3);
        let probes = Default::default();
        let nodes = start_three(&cluster, &probes).await;
        add_ones(&nodes[0], 1).await;
        let log = nodes[0].applied_log().await.unwrap();
        let applied = log.last_index();
        probes[0].calls().fails_in = method;
        let error = nodes[0].apply::<Disk>(&Add(10)).await.unwrap_err();
        assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
        let failure = nodes[0].ended().await.unwrap_err();
        assert!(
            matches!(failure, NodeFailure::StateMachine { .. })
                && failure.to_string().contains(method),
            "{failure}"
        );
        assert_eq!(log.last_index(), applied);
        assert_eq!(sum(&nodes[1]).await, 11);
        nodes[0].shutdown().await.unwrap_err();
        assert_eq!(sum(&start(&cluster, 1, &Probe::default()).await).await, 11);
    }
}

#[tokio::test]
async fn a_wrong_database_is_rebuilt_or_refused() {
    let run_alone = async |cluster: &Cluster, count| {
        let raft = start(cluster, 1, &Probe::default()).await;
        add_ones(&raft, count).await;
        raft.shutdown().await.unwrap();
    };
    let refusal = async |cluster: &Cluster, expected: &str| {
        let error = try_start(cluster, 1, &Probe::default()).await.unwrap_err();
        assert!(
            matches!(error, StartError::PersistedState(_)) && error.to_string().contains(expected),
            "{error}"
        );
    };
    let [cluster, other, compacted, long] = [1; 4].map(Cluster::in_folders);
    let file =
        |cluster: &Cluster, number: u32| cluster.data_dir(1).join(format!("state/{number}/db"));
    tokio::join!(run_alone(&cluster, 5), run_alone(&other, 2));
    let old = fs::read(file(&cluster, 1)).unwrap();
    let foreign = fs::read(file(&other, 1)).unwrap();
    fs::write(file(&cluster, 1), &foreign).unwrap();
    refusal(&cluster, "another cluster").await;
    assert_eq!(fs::read(file(&cluster, 1)).unwrap(), foreign);
    fs::write(file(&other, 1), &old).unwrap();
    refusal(&other, "but the log ends").await;
    let raft = start(&compacted, 1, &Probe::default()).await;
    compact(&raft).await;
    add_ones(&raft, 10).await;
    raft.shutdown().await.unwrap();
    let raft = long.handle_with(1, Disk::new()).await;
    add_ones(&raft, 200).await;
    raft.shutdown().await.unwrap();
    fs::copy(file(&compacted, 1), file(&long, 1)).unwrap();
    refusal(&long, "at entry 1,").await;
    fs::write(file(&cluster, 1), "damaged").unwrap();
    refusal(&cluster, "move `state` out").await;

    // The whole log is still there.
    fs::remove_file(file(&cluster, 1)).unwrap();
    let raft = start(&cluster, 1, &Probe::default()).await;
    assert_eq!(sum(&raft).await, 5);
    let expected = compact(&raft).await;
    raft.shutdown().await.unwrap();
    let current = fs::read(file(&cluster, 2)).unwrap();
    for wrong in [&old, &foreign] {
        fs::write(file(&cluster, 2), wrong).unwrap();
        refusal(&cluster, "only it had the state").await;
    }
    fs::remove_file(file(&cluster, 2)).unwrap();
    refusal(&cluster, "only it had the state").await;

    fs::write(file(&cluster, 2), current).unwrap();
    let raft = start(&cluster, 1, &Probe::default()).await;
    raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();
    fs::write(file(&cluster, 2), old).unwrap();
    assert_eq!(
        sum(&start(&cluster, 1, &Probe::default()).await).await,
        expected
    );
    assert!(file(&cluster, 3).exists() && !file(&cluster, 2).exists());
}

#[tokio::test]
async fn a_lost_database_is_rebuilt_if_the_log_behind_the_checkpoint_is_whole() {
    let cluster = Cluster::in_folders(1);
    let dir = cluster.data_dir(1);
    let start = async |probe: &Probe| {
        let policy = SnapshotPolicy {
            every_entries: 20,
            ..SnapshotPolicy::default()
        };
        let config = cluster.config(1).snapshots(policy).keep_log(Duration::ZERO);
        Raft::start_with(config, probe.machine::<0>()).await
    };
    let raft = start(&Probe::default()).await.unwrap();
    let mut expected = 0;
    wait_until("a checkpoint", async || {
        expected = raft.apply::<Disk>(&Add(1)).await.unwrap();
        has_checkpoint(&dir)
    })
    .await;
    raft.shutdown().await.unwrap();
    fs::remove_dir_all(dir.join("state")).unwrap();

    let failing = Probe::default();
    failing.calls().fails_in = "commit";
    let error = start(&failing).await.unwrap_err();
    assert!(error.to_string().contains("no space left"), "{error}");
    for applied in [expected as usize, 0] {
        let probe = Probe::default();
        let raft = start(&probe).await.unwrap();
        assert_eq!(
            (sum(&raft).await, probe.calls().commands),
            (expected, applied)
        );
        raft.shutdown().await.unwrap();
    }
}

async fn wait_for_database_damage(raft: &Raft, mut meanwhile: impl AsyncFnMut()) {
    wait_until("a warning", async || {
        meanwhile().await;
        let warnings = raft.health().await.unwrap().warnings;
        warnings.iter().any(|it| {
            matches!(
                it,
                HealthWarning::Damaged {
                    is_in_database: true,
                    can_heal: false,
                    ..
                }
            )
        })
    })
    .await;
}

#[tokio::test]
async fn a_node_whose_database_has_lost_files_keeps_its_log() {
    let cluster = Cluster::in_folders(1);
    let probe = Probe::default();
    let raft = start(&cluster, 1, &probe).await;
    probe.calls().damaged_in = "check_files";
    wait_for_database_damage(&raft, async || add_ones(&raft, 1).await).await;
    raft.take_snapshot().await.unwrap_err();
    let expected = sum(&raft).await;
    raft.shutdown().await.unwrap();
    fs::remove_dir_all(cluster.data_dir(1).join("state")).unwrap();

    let raft = start(&cluster, 1, &Probe::default()).await;
    assert_eq!(sum(&raft).await, expected);
}

#[tokio::test]
async fn a_node_whose_snapshot_has_found_damage_keeps_its_log_and_says_how_to_rebuild() {
    let cluster = Cluster::in_folders(1);
    let probe = Probe::default();
    let raft = start(&cluster, 1, &probe).await;
    add_ones(&raft, 1).await;
    probe.calls().damaged_in = "snapshot";
    raft.take_snapshot().await.unwrap_err();
    add_ones(&raft, 100).await;
    wait_for_database_damage(&raft, async || ()).await;
    let warning = raft.health().await.unwrap().warnings[0].to_string();
    assert!(warning.contains("move `state` out"), "{warning}");
    raft.shutdown().await.unwrap();
    fs::remove_dir_all(cluster.data_dir(1).join("state")).unwrap();
    assert_eq!(sum(&start(&cluster, 1, &Probe::default()).await).await, 101);
}

#[tokio::test]
async fn a_restart_does_not_hide_damage() {
    let cluster = Cluster::in_folders(1);
    let probe = Probe::default();
    let raft = start(&cluster, 1, &probe).await;
    add_ones(&raft, 1).await;
    probe.calls().damaged_in = "snapshot";
    raft.take_snapshot().await.unwrap_err();
    add_ones(&raft, 1).await;
    raft.shutdown().await.unwrap();
    wait_for_database_damage(&start(&cluster, 1, &probe).await, async || ()).await;
}

#[tokio::test]
async fn the_library_notices_by_itself_that_all_files_are_gone() {
    let cluster = Cluster::in_folders(1);
    let start = async || cluster.handle_with(1, Disk::new()).await;
    let raft = start().await;
    add_ones(&raft, 1).await;
    raft.shutdown().await.unwrap();
    let raft = start().await;
    add_ones(&raft, 1).await;
    remove_folder_in_use(&cluster.data_dir(1).join("state"));
    let error = raft.take_snapshot().await.unwrap_err();
    assert!(error.to_string().contains("were deleted"), "{error}");
}

#[tokio::test]
async fn damage_that_a_snapshot_finds_is_reported_to_all_nodes() {
    let cluster = Cluster::in_folders(3);
    let probes = Default::default();
    let nodes = start_three(&cluster, &probes).await;
    add_ones(&nodes[0], 1).await;
    probes[0].calls().damaged_in = "snapshot";
    nodes[0].take_snapshot().await.unwrap_err();
    wait_for_database_damage(&nodes[0], async || ()).await;
    let reports = async |expected: [bool; 3]| {
        let members = nodes[1].report().await.unwrap().members;
        let found = members
            .iter()
            .map(|it| [it.is_damaged, it.has_damaged_database]);
        found.eq(expected.map(|it| [it; 2]))
    };
    wait_until("the report", async || reports([true, false, false]).await).await;
    probes[0].calls().damaged_in = "";
    nodes[0].take_snapshot().await.unwrap();
    wait_until("the report", async || reports([false; 3]).await).await;
}

#[tokio::test]
async fn a_spawned_task_can_read_a_result_with_a_boxed_error() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, 1, &Probe::default()).await.of::<Disk>();
    let read = tokio::spawn(async move {
        let read = raft
            .read(|_| Err::<(), raft_actor::Fatal>("no table".into()))
            .await;
        read.unwrap().value.unwrap_err().to_string()
    });
    assert_eq!(read.await.unwrap(), "no table");
}

#[tokio::test]
async fn a_database_needs_a_data_folder() {
    let config = Cluster::without_sockets(1).config(1);
    let started = Raft::start_with(config, Disk::new()).await;
    assert!(matches!(
        started,
        Err(StartError::Config(ConfigError::NoDataDir))
    ));
}

#[tokio::test]
async fn a_leader_that_cannot_take_a_snapshot_lets_another_node_send_one() {
    let cluster = Cluster::in_folders(3);
    let probes = Default::default();
    let nodes = start_three(&cluster, &probes).await;
    nodes[2].shutdown().await.unwrap();
    compact(&nodes[0]).await;
    let expected = compact(&nodes[1]).await;
    probes[0].calls().fails_in = "snapshot";
    let late = start(&cluster, 3, &probes[2]).await;
    assert_eq!(sum(&late).await, expected);
    assert_eq!(probes[1].calls().snapshots, 1);
    let warnings = nodes[0].health().await.unwrap().warnings;
    assert!(
        matches!(
            warnings[..],
            [HealthWarning::SnapshotFailed { attempts: 1, .. }]
        ),
        "{warnings:?}"
    );
    // The follower deletes the received snapshot, although the cluster is idle.
    wait_until("a checkpoint", async || {
        has_checkpoint(&cluster.data_dir(3))
    })
    .await;
    assert!(!has_checkpoint(&cluster.data_dir(2)));
}

#[tokio::test]
async fn a_backup_and_a_subscriber_get_a_full_snapshot_which_is_deleted_later() {
    let cluster = Cluster::in_folders(1);
    let probe = Probe::default();
    let dir = cluster.data_dir(1);
    let temp = tempfile::tempdir().unwrap();
    let raft = start(&cluster, 1, &probe).await;
    let expected = compact(&raft).await;
    let error = offline::backup(&dir, &temp.path().join("copy")).unwrap_err();
    assert!(error.to_string().contains("raftctl snapshot"), "{error}");
    probe.calls().fails_in = "snapshot";
    assert!(matches!(
        raft.open_backup(Consistency::Stale).await,
        Err(BackupError::Snapshot(_))
    ));
    probe.calls().fails_in = "";
    let file = temp.path().join("backup");
    let restored = temp.path().join("restored");
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let backup = raft.open_backup(consistency).await.unwrap();
        backup.write_to(&fs::File::create(&file).unwrap()).unwrap();
    }
    assert_eq!(probe.calls().snapshots, 1);
    // After a further command, a backup needs a new snapshot. If that snapshot fails, the previous snapshot and the log
    // have the whole state.
    raft.apply::<Disk>(&Add(0)).await.unwrap();
    for (fails_in, snapshots) in [("snapshot", 1), ("", 2)] {
        probe.calls().fails_in = fails_in;
        raft.open_backup(Consistency::Linearizable).await.unwrap();
        assert_eq!(probe.calls().snapshots, snapshots);
    }
    raft.shutdown().await.unwrap();

    let config = compacting(cluster.config(1)).snapshot_pause(Duration::from_secs(1));
    let raft = Raft::start_with(config, probe.machine::<0>())
        .await
        .unwrap();
    wait_until("a checkpoint", async || has_checkpoint(&dir)).await;
    let update = raft
        .updates(Position::Start)
        .await
        .unwrap()
        .recv()
        .await
        .unwrap();
    let Update::Snapshot(mut snapshot) = update else {
        panic!("{update:?}")
    };
    assert_eq!(
        read_snapshot::<Account>(&mut snapshot).unwrap().sum,
        expected
    );
    wait_until("a checkpoint", async || has_checkpoint(&dir)).await;
    raft.shutdown().await.unwrap();

    offline::restore(&file, &restored).unwrap();
    let raft = Raft::start_with(cluster.config(1).data_dir(restored), Disk::new())
        .await
        .unwrap();
    assert_eq!(sum(&raft).await, expected);
}

#[tokio::test]
#[cfg_attr(windows, ignore = "a file is sparse only on request")]
async fn the_holes_of_a_sparse_file_need_no_space() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, 1, &Probe::default()).await;
    add_ones(&raft, 1).await;
    let sparse = fs::File::create(cluster.data_dir(1).join("state/1/sparse")).unwrap();
    sparse.set_len(8 << 40).unwrap();
    raft.take_snapshot().await.unwrap();
    wait_until("the size of the folder", async || {
        let resources = raft.local_report().await.unwrap().resources;
        resources.is_some_and(|it| it.log_bytes.unwrap() < 1 << 30)
    })
    .await;
    let status = offline::status(&cluster.data_dir(1)).unwrap();
    assert!(status.disk.total < 1 << 30);
}

#[tokio::test]
async fn a_first_state_reaches_the_nodes_that_join() {
    let cluster = Cluster::in_folders(3);
    let temp = tempfile::tempdir().unwrap();
    let config = |id| cluster.config_without_id(id);
    let file = temp.path().join("existing");
    let first = [cluster.address(1)];
    let machine = OnDisk::<FileDb<3>>::new;
    fs::write(&file, "no account").unwrap();
    let error = Raft::start_with(config(1).first_state(&file).lead(), machine())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("existing"), "{error}");
    fs::write(&file, "raftback..").unwrap();
    let error = Raft::start_with(config(1).first_state(&file).lead(), machine())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("raftctl restore"), "{error}");
    let error = Raft::start_with(config(2).first_state(&file).join(first.clone()), machine())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("only `lead`"), "{error}");

    let mut account = Account {
        sum: 70,
        ..Account::default()
    };
    write_snapshot(&account)(&mut fs::File::create(&file).unwrap()).unwrap();
    let mut nodes = vec![
        Raft::start_with(config(1).first_state(&file).lead(), machine())
            .await
            .unwrap(),
    ];
    account.sum = nodes[0].apply::<Disk>(&Add(1)).await.unwrap();
    assert_eq!(account.sum, 71);
    for id in [2, 3] {
        nodes.push(
            Raft::start_with(config(id).join(first.clone()), machine())
                .await
                .unwrap(),
        );
    }
    nodes[0].shutdown().await.unwrap();
    nodes[0] = Raft::start_with(config(1).first_state(&file).lead(), machine())
        .await
        .unwrap();
    for raft in &nodes {
        wait_until("the first state", async || {
            raft.read(|db: &FileDb<3>| db.account.clone())
                .await
                .is_ok_and(|it| it.value == account)
        })
        .await;
        assert_eq!(raft.versions().await.unwrap().machine, 3);
    }
}

#[tokio::test]
async fn a_version_switch_runs_once_and_an_older_program_keeps_the_database() {
    let cluster = Cluster::in_folders(1);
    let raft = cluster.handle_with(1, Disk::new()).await;
    add_ones(&raft, 1).await;
    raft.shutdown().await.unwrap();

    for _ in 0..2 {
        let raft = cluster.handle_with(1, OnDisk::<FileDb<2>>::new()).await;
        wait_until("the version switch", async || {
            raft.versions().await.unwrap().machine == 2
        })
        .await;
        let account = raft
            .read_stale(|db: &FileDb<2>| db.account.clone())
            .await
            .unwrap()
            .value;
        assert_eq!((account.sum, account.switches), (1, vec![(0, 2)]));
        raft.shutdown().await.unwrap();

        let config = cluster
            .config(1)
            .propose_timeout(Duration::from_millis(200));
        let old = Raft::start_with(config, Disk::new()).await.unwrap();
        old.read_stale(|_: &FileDb| ()).await.unwrap_err();
        old.take_snapshot().await.unwrap_err();
        old.shutdown().await.unwrap();
    }

    assert!(cluster.data_dir(1).join("state/1/db").exists());
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn a_cluster_moves_from_memory_to_disk_and_back() {
        let cluster = Cluster::in_folders(3);
        let config = |id: usize| compacting(cluster.config(id as u64 + 1));
        let in_memory = async |id| Raft::start_with(config(id), Account::default()).await;
        let mut nodes = join_all((0..3).map(async |id| in_memory(id).await.unwrap())).await;
        for raft in &nodes {
            raft.read_index().await.unwrap();
        }

        for id in 0..3 {
            nodes[id].shutdown().await.unwrap();
            add_ones(&nodes[(id + 1) % 3], 50).await;
            nodes[id] = Raft::start_with(
                config(id).snapshot_pause(Duration::from_secs(1)),
                Disk::new(),
            )
            .await
            .unwrap();
            assert_eq!(sum(&nodes[id]).await, 50 * (id as i64 + 1));
        }

        for (id, node) in nodes.iter_mut().enumerate() {
            wait_until("a checkpoint", async || {
                has_checkpoint(&cluster.data_dir(id as u64 + 1))
            })
            .await;
            node.shutdown().await.unwrap();
            let error = in_memory(id).await.unwrap_err();
            assert!(error.to_string().contains("raftctl snapshot"), "{error}");

            let raft = Raft::start_with(config(id), Disk::new()).await.unwrap();
            raft.take_snapshot().await.unwrap();
            raft.shutdown().await.unwrap();

            *node = in_memory(id).await.unwrap();
            add_ones(node, 1).await;
            assert_eq!(
                node.read(|it: &Account| it.sum).await.unwrap().value,
                151 + id as i64
            );
        }
    }
}
