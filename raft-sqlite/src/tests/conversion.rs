//! When the nodes of a cluster add checksums to their databases.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::comparison::Verdict;
use raft_actor::monitoring::NotReady;
use raft_actor::{Config, NodeId};
use rusqlite::functions::FunctionFlags;
use test_cluster::Cluster;
use test_support::asynchronous::wait_until;

use super::cluster::{select, start_with_users};
use crate::{Application, Connection, Context, Db, Error, Options, checksum};

/// Too large to be converted at once.
const LARGE: &str = "CREATE TABLE large AS
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600) SELECT i, printf('%010000d', i) FROM n";

fn at_version_3(config: Config) -> Config {
    config.at_library_version(3)
}

fn file_names(folder: &Path) -> Vec<OsString> {
    let entries = folder.read_dir().unwrap();
    entries.map(|it| it.unwrap().file_name()).collect()
}

async fn has_checksums<A: Application>(db: &Db<A>) -> bool {
    let file = db.stale().file().await;
    file.is_ok_and(|file| checksum::is_on(&file).unwrap())
}

async fn switch<A: Application>(nodes: &[Db<A>]) {
    for db in nodes {
        db.raft().allow_upgrade().await.unwrap();
    }
    for db in nodes {
        wait_until("the switch", async || {
            db.raft().versions().await.unwrap().library >= 4
        })
        .await;
    }
}

async fn warning(db: &Db) -> Option<String> {
    let warnings = db.raft().health().await.unwrap().warnings;
    let warning = warnings.iter().find(|it| it.kind() == "NoChecksums")?;
    Some(warning.to_string())
}

async fn start_large<A: Application>(cluster: &Cluster) -> Vec<Db<A>> {
    let starts = cluster
        .configs()
        .into_iter()
        .map(|it| Db::start_with(at_version_3(it), Options::new()));
    let nodes: Vec<_> = join_all(starts)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    nodes[0].execute(LARGE, []).await.unwrap();
    for db in &nodes {
        assert_eq!(select(db, "SELECT count(*) FROM large").await, "600");
        assert!(!has_checksums(db).await);
    }
    nodes
}

async fn shut_down<A: Application>(nodes: &[Db<A>]) {
    for db in nodes {
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_new_cluster_has_checksums_from_its_first_write_on() {
    let (_cluster, nodes) = start_with_users(3).await;
    for db in &nodes {
        assert!(checksum::is_on(&db.file().await.unwrap()).unwrap());
    }
}

#[tokio::test]
async fn large_databases_are_converted_one_at_a_time_and_never_by_the_leader() {
    let cluster = Cluster::in_folders(3);
    let nodes = start_large::<Slow<1>>(&cluster).await;
    // The first conversion is slow until the test has seen it.
    let index = "CREATE INDEX slow ON large (i) WHERE slow(i)";
    nodes[0].execute(index, []).await.unwrap();
    for db in &nodes {
        db.file().await.unwrap();
    }
    IS_SLOW[1].store(true, Ordering::SeqCst);

    // The leader does not keep its priority while it converts.
    nodes[0].raft().set_priority(NodeId(2), 9).await.unwrap();
    switch(&nodes).await;

    let mut seen = BTreeSet::new();
    wait_until("the conversions", async || {
        let is_copying = |id: &u64| cluster.data_dir(*id).join("state/trial").exists();
        let copying: Vec<_> = (1..=3).rev().filter(is_copying).collect();
        assert!(copying.len() <= 1, "{copying:?}");

        if let Some(&id) = copying.first() {
            let health = nodes[id as usize - 1].raft().health().await.unwrap();
            let report = nodes[id as usize - 1].raft().local_report().await.unwrap();
            if is_copying(&id) && health.leader.is_some() {
                let condition = &report.members[id as usize - 1].condition;
                assert_eq!(condition.label, "adding checksums");
                assert_eq!(health.why, Some(NotReady::Converting));
                assert_ne!(health.leader, Some(NodeId(id)));
                seen.insert(id);
                IS_SLOW[1].store(false, Ordering::SeqCst);
            }
        }
        (1..=3).all(|id| cluster.data_dir(id).join("state/2").exists())
    })
    .await;
    assert!(!seen.is_empty());

    nodes[0]
        .execute("DELETE FROM large WHERE i > 500", [])
        .await
        .unwrap();
    for db in &nodes {
        assert_eq!(select(db, "SELECT count(*) FROM large").await, "500");
        assert!(has_checksums(db).await);
    }
    wait_until("equal replicas", async || {
        let found = nodes[0].raft().compare().await;
        found.is_ok_and(|found| found.verdict == Verdict::Equal)
    })
    .await;
    shut_down(&nodes).await;
}

#[tokio::test]
async fn the_only_voter_converts_a_large_database_at_its_next_start() {
    let cluster = Cluster::in_folders(1);
    let nodes: Vec<Db> = start_large(&cluster).await;
    switch(&nodes).await;
    wait_until("the warning", async || {
        warning(&nodes[0])
            .await
            .is_some_and(|it| it.contains("restart this node"))
    })
    .await;
    assert!(!has_checksums(&nodes[0]).await);
    shut_down(&nodes).await;

    // An earlier attempt was interrupted.
    let state = cluster.data_dir(1).join("state");
    fs::create_dir(state.join("trial")).unwrap();
    fs::write(state.join("trial/db"), "incomplete").unwrap();

    let db = Db::start(cluster.config(1)).await.unwrap();
    assert_eq!(file_names(&state), ["2"]);
    assert_eq!(select(&db, "SELECT count(*) FROM large").await, "600");
    assert!(has_checksums(&db).await && warning(&db).await.is_none());
    shut_down(&[db]).await;
}

#[tokio::test]
async fn a_node_whose_conversion_fails_serves_and_warns_and_the_others_take_their_turns() {
    let cluster = Cluster::in_folders(3);
    let nodes: Vec<Db> = start_large(&cluster).await;
    fs::write(cluster.data_dir(1).join("state/trial"), "not a folder").unwrap();
    switch(&nodes).await;

    for db in &nodes[1..] {
        wait_until("the conversion", async || has_checksums(db).await).await;
    }
    assert!(warning(&nodes[0]).await.is_some() && !has_checksums(&nodes[0]).await);
    assert_eq!(select(&nodes[0], "SELECT count(*) FROM large").await, "600");
    shut_down(&nodes).await;
}

/// Each test that uses [`Slow`] has its own flag.
static IS_SLOW: [AtomicBool; 2] = [const { AtomicBool::new(false) }; 2];

/// Has a function that takes 20 ms while its flag in [`IS_SLOW`] is set.
struct Slow<const FLAG: usize = 0>;

impl<const FLAG: usize> Application for Slow<FLAG> {
    type Command = ();
    type Response = ();

    fn apply(_: &Connection, _: Context, (): &()) -> Result<(), Error> {
        Ok(())
    }

    fn setup(db: &Connection) -> rusqlite::Result<()> {
        db.create_scalar_function("slow", 1, FunctionFlags::SQLITE_DETERMINISTIC, |_| {
            if IS_SLOW[FLAG].load(Ordering::SeqCst) {
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(true)
        })
    }
}

async fn start_slow(config: Config) -> Db<Slow> {
    let schema = "CREATE TABLE large (i, bytes); CREATE INDEX i ON large (i) WHERE slow(i)";
    let options = Options::new().initial_schema(schema);
    Db::<Slow>::start_with(config, options).await.unwrap()
}

#[tokio::test]
async fn a_shutdown_cancels_a_conversion_and_the_next_start_repeats_it() {
    const ROWS: &str = "INSERT INTO large
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) SELECT i, zeroblob(6000) FROM n";

    let cluster = Cluster::in_folders(2);
    let configs = cluster.configs().into_iter().map(at_version_3);
    let nodes = join_all(configs.map(start_slow)).await;
    nodes[0].execute(ROWS, []).await.unwrap();
    nodes[1].file().await.unwrap();

    // The conversion checks the index, which now takes 20 s.
    IS_SLOW[0].store(true, Ordering::SeqCst);
    for db in &nodes {
        db.raft().allow_upgrade().await.unwrap();
    }
    let state = cluster.data_dir(1).join("state");
    wait_until("the conversion", async || state.join("trial").exists()).await;

    nodes[0].raft().shutdown().await.unwrap();
    assert_eq!(file_names(&state), ["1"]);

    IS_SLOW[0].store(false, Ordering::SeqCst);
    let db = start_slow(cluster.config(1)).await;
    wait_until("the checksums", async || has_checksums(&db).await).await;
    let count = db.query_row("SELECT count(*) FROM large", [], |row| row.get::<_, u32>(0));
    assert_eq!(count.await.unwrap(), 1000);

    for db in [&db, &nodes[1]] {
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_backup_can_be_edited_and_imported() {
    let (_cluster, nodes) = start_with_users(1).await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup");
    nodes[0].backup(&file).await.unwrap();

    let tool = Connection::open(&file).unwrap();
    tool.execute_batch("INSERT INTO users (name) VALUES ('ann')")
        .unwrap();
    drop(tool);

    let place = Cluster::in_folders(1);
    let config = place.config_without_id(1);
    let db = Db::start(config.lead().first_state(file)).await.unwrap();
    db.execute("INSERT INTO users (name) VALUES ('bob')", [])
        .await
        .unwrap();
    assert_eq!(
        select(&db, "SELECT name FROM users ORDER BY id").await,
        "ann, bob"
    );
    assert!(has_checksums(&db).await);
    shut_down(&[db]).await;
}
