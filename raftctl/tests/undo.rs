//! Finds a command in the log of a cluster with SQLite, and restores the cluster to just before it.

use std::path::Path;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use raft_actor::{Config, Consistency, LogIndex, SnapshotPolicy};
use raft_sqlite::{Db, Migration};
use raft_storage::{MetadataUpdate, StoreKind, notes};
use serde_json::Value;
use test_cluster::patient_unless_alone;

const SCHEMA: &str =
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT, token DEFAULT (random()))";

/// Configures node `n` of the cluster `name`. Its log keeps 12,000 entries before a snapshot.
fn config(dir: &Path, name: &str, n: u16, size: u16) -> Config {
    let address = |n| format!("memory/{name}:{n}");
    let config = Config::at(address(n))
        .cluster((1..=size).map(address))
        .data_dir(dir.join(format!("{name}/{n}")))
        .snapshots(SnapshotPolicy {
            every_entries: 0,
            every_bytes: 0,
            margin_entries: 120,
        })
        .keep_log(Duration::ZERO);
    let config = patient_unless_alone(config, size.into());
    // The first read after a restore waits for the replay of 10,000 commands.
    config.propose_timeout(Duration::from_secs(600))
}

/// Runs raftctl in `dir`, checks its exit code, and returns all its output.
#[track_caller]
fn raftctl(dir: &Path, line: &str, code: i32) -> String {
    let ended = crate::common::run(
        &format!("cd '{}'", dir.display()),
        &line.split(' ').collect::<Vec<_>>(),
    );
    let output = ended.stdout + &ended.stderr;
    assert_eq!(ended.status.code(), Some(code), "{line}: {output}");
    output
}

async fn insert(db: &Db, count: usize) {
    let insert = |n| {
        db.execute(
            "INSERT INTO orders (item) VALUES (?1)",
            [format!("item {n}")],
        )
    };
    try_join_all((0..count).map(insert)).await.unwrap();
}

async fn rows(db: &Db) -> Vec<(i64, String, i64)> {
    db.query("SELECT * FROM orders ORDER BY id", [], |row| row.try_into())
        .await
        .unwrap()
}

async fn back_up(db: &Db, file: &Path) {
    let backup = db
        .raft()
        .open_backup(Consistency::Linearizable)
        .await
        .unwrap();
    backup
        .write_to(std::fs::File::create(file).unwrap())
        .unwrap();
}

#[tokio::test]
async fn entries_show_their_age_their_sql_and_comparisons() {
    let temp = tempfile::tempdir().unwrap();
    let db = Db::start(config(temp.path(), "ages", 1, 1)).await.unwrap();
    db.migrate(&[Migration::new("orders", SCHEMA)])
        .await
        .unwrap();

    // The log time has to advance.
    tokio::time::sleep(Duration::from_millis(100)).await;
    db.execute(
        "INSERT INTO orders VALUES (?, ?, ?)",
        (1, "tea", None::<i64>),
    )
    .await
    .unwrap();
    db.raft().compare().await.unwrap();
    db.raft().shutdown().await.unwrap();

    let entries = |flags: &str| -> Vec<Value> {
        let output = raftctl(
            temp.path(),
            &format!("log entries ages/1 --json {flags}"),
            0,
        );
        output
            .lines()
            .map(|it| serde_json::from_str(it).unwrap())
            .collect()
    };

    let all = entries("--from 1");
    let find = |sql: &str| all.iter().find(|it| it["sql"] == sql).unwrap();
    let migration = find(&format!("migration \"orders\": {SCHEMA}"));
    let insert = find(r#"INSERT INTO orders VALUES (?, ?, ?) [1,"tea",null]"#);

    let recent = entries(&format!("--last {}ms", insert["age_ms"]));
    assert!(
        recent.contains(insert) && !recent.contains(migration),
        "{recent:?}"
    );
    assert!(
        recent
            .iter()
            .any(|it| it["meaning"]["says"] == "marker: the replicas are compared")
    );

    find("a check for new migrations");
    // The end of this statement is beyond what a terminal shows.
    assert!(raftctl(temp.path(), "log entries ages/1", 0).contains("(random()))"));
    assert_eq!(recent.last().unwrap()["age_ms"], 0);
    assert_eq!(
        entries(&format!("--through {}", migration["index"])).last(),
        Some(migration)
    );
}

#[tokio::test]
async fn an_outvoted_node_is_reported_and_gives_no_stale_backup() {
    let temp = tempfile::tempdir().unwrap();
    let config = config(temp.path(), "outvoted", 1, 1);
    let dir = temp.path().join("outvoted/1");
    let db = Db::start(config.clone()).await.unwrap();
    db.execute(SCHEMA, []).await.unwrap();
    db.raft().shutdown().await.unwrap();
    let mut store = raft_storage::open_folder(&dir, None, StoreKind::default())
        .unwrap()
        .store;
    let cursors = [(notes::OUTVOTED.to_owned(), Some(LogIndex(2)))].into();
    store
        .record(&MetadataUpdate {
            cursors,
            ..Default::default()
        })
        .unwrap();
    store.close().unwrap();

    let (_, status, _) = crate::common::told(&["log", "status", dir.to_str().unwrap()]);
    assert!(
        status.contains("outvoted       at entry 2") && !status.contains("cursors"),
        "{status}"
    );
    assert!(raftctl(&dir, "recover . --voters 1", 2).contains("raftctl compare --trust 1"));
    let refused = tokio::time::timeout(Duration::from_secs(60), async {
        let db = Db::start(config).await.unwrap();
        let error = db.raft().open_backup(Consistency::Stale).await.unwrap_err();
        db.raft().shutdown().await.unwrap();
        error.to_string()
    });
    let error = refused.await.unwrap();
    assert!(error.contains("was outvoted at entry 2"), "{error}");
}

#[tokio::test]
async fn snapshot_margin_bytes_limits_the_log() {
    let temp = tempfile::tempdir().unwrap();
    let db = Db::start(config(temp.path(), "margin", 1, 1).snapshot_margin_bytes(2 << 20))
        .await
        .unwrap();
    db.execute(SCHEMA, []).await.unwrap();
    for _ in 0..20 {
        db.execute("DELETE FROM orders WHERE item = ?", ["x".repeat(256 << 10)])
            .await
            .unwrap();
    }
    db.raft().take_snapshot().await.unwrap();
    db.raft().shutdown().await.unwrap();
    let kept = raftctl(temp.path(), "log entries margin/1", 0)
        .matches("DELETE")
        .count();
    assert!((8..=12).contains(&kept), "{kept}");
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_restore_to_just_before_a_delete_gives_exactly_the_earlier_rows() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let old = try_join_all([1, 2, 3].map(|n| Db::start(config(dir, "data", n, 3))))
            .await
            .unwrap();
        old[0]
            .migrate(&[Migration::new("orders", SCHEMA)])
            .await
            .unwrap();
        insert(&old[0], 2500).await;
        back_up(&old[0], &dir.join("monday.backup")).await;
        for _ in 0..10 {
            insert(&old[0], 1000).await;
        }
        let expected = rows(&old[0]).await;
        // The mistake needs a millisecond of its own.
        tokio::time::sleep(Duration::from_millis(5)).await;
        assert_eq!(expected.len(), 12_500);
        old[0]
            .execute("DELETE FROM orders\n  WHERE id > ?1", [7])
            .await
            .unwrap();
        insert(&old[0], 20).await;
        assert_eq!(rows(&old[2]).await.len(), 27);
        old[2].raft().take_snapshot().await.unwrap();
        old[2].raft().shutdown().await.unwrap();

        let entries = raftctl(dir, "log entries data/3 --last 15m", 0);
        let line = entries.lines().find(|it| it.contains("DELETE")).unwrap();
        let index = line.split_whitespace().next().unwrap();
        let alone = raftctl(dir, &format!("restore data/3 new/1 --before {index}"), 1);
        assert!(alone.contains("The state in data/3 is too new"), "{alone}");
        assert!(alone.contains("the entries from 1 through"), "{alone}");
        let gap = raftctl(
            dir,
            &format!("restore monday.backup new/1 --before {index}"),
            1,
        );
        assert!(
            gap.contains(&format!(
                "through {} are missing",
                index.parse::<u64>().unwrap() - 1
            )),
            "{gap}"
        );
        let restore = format!("restore monday.backup new/1 --before {index} --log data/3");
        let output = raftctl(dir, &restore, 0);
        println!("{line}\n{alone}{gap}{output}");
        assert!(output.contains("the first is: DELETE FROM orders WHERE id > ?1 [7]\n"));

        let time = line.split_whitespace().nth(3).unwrap();
        let by_time = |time: &str, code| {
            raftctl(
                dir,
                &format!("restore monday.backup time/1 --before {time} --log data/3"),
                code,
            )
        };
        assert!(by_time("2020-01-01T00:00Z", 1).contains("no source has an entry from before"));
        assert!(by_time("2999-01-01T00:00+01:00", 1).contains("the last entry is from"));
        assert!(by_time("2999-01-01T00:00", 2).contains("with a zone"));
        let named = format!("left out is entry {index}, from {time}: DELETE FROM orders");
        let output = by_time(time, 0);
        assert!(output.contains(&named), "{output}");
        let restored = Db::start(config(dir, "time", 1, 1)).await.unwrap();
        assert!(rows(&restored).await == expected);
        restored.raft().shutdown().await.unwrap();

        let mut new = Vec::new();
        for n in 1..=3 {
            let db = Db::start(config(dir, "new", n, 3)).await.unwrap();
            assert!(rows(&db).await == expected);
            new.push(db);
        }
        insert(&new[2], 1).await;
        assert_eq!(
            (rows(&old[0]).await.len(), rows(&new[0]).await.len()),
            (27, 12_501)
        );
        join_all(old.iter().chain(&new).map(|db| db.raft().shutdown())).await;
    }
}
