//! Flips bits in the SQLite databases of running nodes, and checks that the damage is reported and does not spread.
//!
//! `SEED` selects other bits for the sweep, and `ROUNDS` repeats it with the following seeds.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_actor::monitoring::{HealthWarning, NodeResources, NotReady};
use raft_actor::testing::Rng;
use raft_actor::{Config, NodeId, SnapshotPolicy};
use raft_http::{Access, Api, HttpConfig, Server};
use raft_sqlite::rusqlite::{self, OpenFlags};
use raft_sqlite::{Connection, Db, Migration};
use test_cluster::Cluster;
use test_support::asynchronous::{in_time, wait_until};

const PAGE_BYTES: usize = 4096;
const SCHEMA: &str = "
    CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT NOT NULL, photo BLOB);
    CREATE UNIQUE INDEX by_name ON users (name);
    CREATE TABLE visits (x);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600)
    INSERT INTO users SELECT i, printf('user %04d', i), iif(i % 200 = 0, randomblob(20000), NULL) FROM n;
    CREATE TABLE gone AS SELECT zeroblob(100000);
    DROP TABLE gone";

fn open(file: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)
}

/// Returns the result of SQLite's check, the schema and the users, or else the error.
fn content(file: &Path) -> String {
    let sql = "SELECT (SELECT group_concat(integrity_check) FROM pragma_integrity_check)
        || (SELECT group_concat(sql) FROM sqlite_schema)
        || (SELECT group_concat(id || quote(name) || quote(photo)) FROM users NOT INDEXED)";
    let read = open(file).and_then(|db| db.query_row(sql, [], |row| row.get(0)));
    read.unwrap_or_else(|error| error.to_string())
}

/// Returns the content of each database that a node has set aside, as a snapshot or as a folder.
fn saved_databases(data_dir: &Path) -> Vec<String> {
    let saved = fs::read_dir(data_dir.join("set-aside"))
        .unwrap()
        .map(|it| it.unwrap().path());
    saved
        .map(|it| content(&if it.is_dir() { it.join("db") } else { it }))
        .collect()
}

/// A node with a database and a server.
struct Replica {
    id: NodeId,
    db: Db,
    server: Server,
    file: PathBuf,
}

impl Replica {
    async fn start(config: Config) -> Self {
        let policy = SnapshotPolicy {
            every_entries: 10,
            every_bytes: 0,
            margin_entries: 0,
        };
        let config = config.snapshots(policy).keep_log(Duration::ZERO);
        let db = Db::start(config).await.unwrap();
        let http = HttpConfig::new("127.0.0.1:0").access(Access::new().allow_sql(true));
        let server = raft_http::serve(http, db.raft(), Api::new()).await;
        Self {
            id: db.raft().status().await.unwrap().id,
            server: server.unwrap(),
            file: db.stale().file().await.unwrap(),
            db,
        }
    }

    /// Returns the content of the database when it has all acknowledged writes.
    async fn content(&self) -> String {
        let mut file = None;
        wait_until("a read", async || {
            file = self.db.file().await.ok();
            file.is_some()
        })
        .await;
        content(&file.unwrap())
    }

    /// Returns the node's warning about damage.
    async fn damage(&self) -> Option<String> {
        self.db
            .raft()
            .health()
            .await
            .ok()?
            .warnings
            .into_iter()
            .find(|it| matches!(it, HealthWarning::Damaged { .. }))
            .map(|it| it.to_string())
    }

    async fn wait_for_damage(&self) -> String {
        wait_until("the warning", async || self.damage().await.is_some()).await;
        self.damage().await.unwrap()
    }

    async fn empty_wal(&self) {
        self.content().await;
        let db = Connection::open(&self.file).unwrap();
        let is_busy = || db.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0));
        wait_until("an empty WAL", async || is_busy() == Ok(false)).await;
    }

    /// Returns the bytes of the database, and the places of the selected pages.
    fn pages(&self, condition: &str) -> (Vec<u8>, Vec<usize>) {
        let db = open(&self.file).unwrap();
        let mut select = db
            .prepare(&format!("SELECT pgoffset FROM dbstat WHERE {condition}"))
            .unwrap();
        let places = select
            .query_map([], |row| row.get::<_, u32>(0))
            .unwrap()
            .map(|offset| offset.unwrap() as usize)
            .collect();
        (fs::read(&self.file).unwrap(), places)
    }

    async fn damage_index(&self) {
        self.empty_wal().await;
        let (bytes, pages) = self.pages("name = 'by_name' AND pagetype = 'leaf'");
        let offset = bytes[pages[0]..]
            .windows(9)
            .position(|it| it == b"user 0007");
        flip(&self.file, pages[0] + offset.unwrap(), 0);
    }

    async fn damage_page_header(&self) {
        self.empty_wal().await;
        let (_, pages) = self.pages("name = 'users' AND pagetype = 'leaf'");
        flip(&self.file, pages[0], 4);
    }

    /// Flips a bit in a page of this kind: in its header, or in any of its bytes that are not zero.
    async fn damage_at_random(&self, kind: &str, rng: &mut Rng) {
        let condition = match kind {
            "index" => "name = 'by_name'",
            "overflow" => "pagetype = 'overflow'",
            "schema" => "name = 'sqlite_schema'",
            _ => "name = 'users' AND pagetype != 'overflow'",
        };
        if kind != "WAL" {
            self.empty_wal().await;
        }

        let (mut bytes, mut pages) = self.pages(condition);
        let mut file = self.file.clone();
        let number = |bytes: &[u8], at: usize| {
            u32::from_be_bytes(bytes[at..at + 4].try_into().unwrap()) as usize
        };
        if kind == "free list" {
            pages = vec![(number(&bytes, 32) - 1) * PAGE_BYTES];
        } else if kind == "WAL" {
            // The WAL has a header of 32 bytes. Each page follows a header of 24 bytes, which begins with its number.
            file.set_file_name("db-wal");
            bytes = fs::read(&file).unwrap();
            pages = (32..bytes.len())
                .step_by(24 + PAGE_BYTES)
                .filter(|at| pages.contains(&((number(&bytes, *at) - 1) * PAGE_BYTES)))
                .map(|at| at + 24)
                .collect();
        }

        let page = pages[rng.usize(..pages.len())];
        let used = |range: Range<usize>| range.filter(|at| bytes[*at] != 0).collect();
        let header = if page == 0 { 100 } else { page };
        let places: Vec<usize> = if rng.bool() {
            (header..header + 12).collect()
        } else {
            used(page..page + PAGE_BYTES)
        };
        flip(&file, places[rng.usize(..places.len())], rng.u8(..8));
    }
}

fn flip(file: &Path, offset: usize, bit: u8) {
    println!("flipping bit {bit} of byte {offset} in {}", file.display());
    let byte = fs::read(file).unwrap()[offset] ^ (1 << bit);
    let mut file = File::options().write(true).open(file).unwrap();
    file.seek(SeekFrom::Start(offset as u64)).unwrap();
    file.write_all(&[byte]).unwrap();
}

/// Three nodes whose logs are compacted, so that a new node needs a snapshot.
struct Replicas {
    /// The first node leads, unless a busy machine has caused an election.
    nodes: Vec<Replica>,
    cluster: Cluster,
}

impl Replicas {
    async fn start() -> Self {
        Self::start_with(|config| config).await
    }

    /// Without checksums, a flipped bit can make an index differ from its table.
    async fn without_checksums() -> Self {
        Self::start_with(|config| config.at_library_version(3)).await
    }

    async fn start_with(configure: fn(Config) -> Config) -> Self {
        let cluster = Cluster::in_folders(3);
        let mut nodes = Vec::new();
        for config in cluster.configs() {
            nodes.push(Replica::start(configure(config)).await);
        }
        let mut replicas = Self { nodes, cluster };
        let migrations = [Migration::new("users", SCHEMA)];
        replicas.nodes[0].db.migrate(&migrations).await.unwrap();
        for node in &mut replicas.nodes {
            node.file = node.db.file().await.unwrap();
        }
        replicas.wait_for_checkpoints().await;
        let leader = replicas.nodes[0].db.raft().status().await.unwrap().leader;
        replicas.nodes.sort_by_key(|it| Some(it.id) != leader);
        replicas
    }

    /// Writes until each node has compacted the entries that it has now.
    async fn wait_for_checkpoints(&self) {
        let last = self.nodes[0].db.raft().status().await.unwrap().last.index;
        for node in &self.nodes {
            wait_until("a checkpoint", async || {
                node.db
                    .execute("INSERT INTO visits VALUES (1)", [])
                    .await
                    .unwrap();
                node.db.raft().status().await.unwrap().log_start > last
            })
            .await;
        }
    }

    async fn join(&self) -> Replica {
        let members = self.cluster.ids().map(|id| self.cluster.address(id));
        Replica::start(self.cluster.config_without_id(4).join(members)).await
    }

    /// Runs `raftctl` with the URLs of all nodes, in their order. Returns its exit code and its output.
    async fn raftctl(&self, args: &[&str]) -> (i32, String) {
        let urls = self
            .nodes
            .iter()
            .map(|node| node.server.url())
            .collect::<Vec<_>>()
            .join(",");
        let args = [&["--node", &urls], args].concat();
        let (code, out, error) = tokio::task::block_in_place(|| crate::common::told(&args));
        (code, out + &error)
    }

    /// Returns the content of a new backup, and the output of `raftctl`.
    async fn backup(&self) -> (String, String) {
        let folder = tempfile::tempdir().unwrap();
        let [backup, file] =
            ["backup", "db"].map(|name| format!("{}/{name}", folder.path().display()));
        let mut output = String::new();
        // An election can fail a backup.
        for _ in 0..5 {
            let (code, text) = self.raftctl(&["backup", &backup]).await;
            output += &text;
            if code == 0 {
                break;
            }
        }
        assert_eq!(
            crate::common::told(&["extract", &backup, &file]).0,
            0,
            "{output}"
        );
        (content(file.as_ref()), output)
    }

    async fn compare(&self) {
        let raft = self.nodes[2].db.raft();
        wait_until("a comparison", async || raft.compare().await.is_ok()).await;
    }

    async fn stop(self, joined: Option<Replica>) {
        for node in self.nodes.iter().chain(&joined) {
            let _ = node.db.raft().shutdown().await;
        }
    }
}

async fn flip_compare_back_up_replace_and_write(kind: &str, victim: usize, rng: &mut Rng) {
    let mut replicas = Replicas::without_checksums().await;
    replicas.nodes.swap(0, victim);
    let [victim, intact, other] = [0, 1, 2].map(|place| &replicas.nodes[place]);
    let expected = intact.content().await;
    assert!(expected.starts_with("okCREATE") && victim.content().await == expected);
    victim.damage_at_random(kind, rng).await;
    let is_harmless = content(&victim.file) == expected;

    replicas.compare().await;
    // If one node's fingerprint arrives late, the other two first see a tie, in which any node may give the backup.
    let blames_victim = |warning: &HealthWarning| match warning {
        HealthWarning::ReplicasDiffer { is_in_minority, .. } => *is_in_minority,
        // Every node has this warning, because the cluster stays at a version without checksums.
        HealthWarning::UpgradeNotAllowed { .. } => false,
        _ => true,
    };
    wait_until("a warning", async || {
        let report = victim.db.raft().report().await.ok();
        let is_blamed = |it: NodeResources| it.warnings.iter().any(blames_victim);
        is_harmless || report.is_none_or(|it| it.resources.is_some_and(is_blamed))
    })
    .await;
    assert!(replicas.backup().await.0 == expected);
    let new = replicas.join().await;
    assert!(new.content().await == expected);

    for sql in [
        "DELETE FROM users WHERE id % 2 = 0",
        "UPDATE users SET name = name || '!', photo = randomblob(500)",
    ] {
        wait_until("a write", async || intact.db.execute(sql, []).await.is_ok()).await;
    }
    wait_until("the removal", async || {
        intact.db.raft().remove(victim.id).await.is_ok()
    })
    .await;
    let expected = intact.content().await;
    assert!(expected.starts_with("okCREATE"));
    for node in [intact, other, &new] {
        assert!(node.content().await == expected && node.damage().await.is_none());
    }
    replicas.stop(Some(new)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_index_on_the_leader_reaches_no_backup_and_no_new_node() {
    let replicas = Replicas::without_checksums().await;
    let expected = replicas.nodes[0].content().await;
    replicas.nodes[0].damage_index().await;
    let new = replicas.join().await;
    assert!(new.content().await == expected);
    assert!(replicas.backup().await.0 == expected);
    replicas.compare().await;
    assert!(
        replicas.nodes[0]
            .wait_for_damage()
            .await
            .contains("REINDEX")
    );
    replicas.stop(Some(new)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_comparison_that_meets_a_malformed_page_makes_the_status_show_it() {
    let replicas = Replicas::without_checksums().await;
    replicas.nodes[1].damage_page_header().await;
    replicas.compare().await;
    assert!(
        replicas.nodes[1]
            .wait_for_damage()
            .await
            .contains("--trust")
    );
    wait_until("the status", async || {
        let (code, output) = replicas.raftctl(&["status"]).await;
        code == 3 && output.contains("has damaged data")
    })
    .await;

    let url = replicas.nodes[0].server.url();
    let id = replicas.nodes[1].id.0;
    tokio::task::block_in_place(|| {
        crate::conditions::expect_condition(url, id, "damaged", "damaged")
    });
    replicas.stop(None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_and_a_programs_backup_report_the_damage_that_they_meet() {
    let replicas = Replicas::without_checksums().await;
    let folder = tempfile::tempdir().unwrap();
    let [first, second, _] = [0, 1, 2].map(|place| &replicas.nodes[place]);
    first.damage_page_header().await;
    let read = first.db.query("SELECT photo FROM users", [], |_| Ok(()));
    read.await.unwrap_err();
    first.wait_for_damage().await;

    second.damage_index().await;
    second
        .db
        .backup(folder.path().join("db"))
        .await
        .unwrap_err();
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    second.wait_for_damage().await;
    replicas.stop(None).await;
}

/// Returns the place of a byte in the first photo. No index has that value.
fn place_in_photo(file: &Path) -> usize {
    let sql = "SELECT min(pgoffset) FROM dbstat WHERE name = 'users' AND pagetype = 'overflow'";
    let page: u32 = open(file)
        .unwrap()
        .query_row(sql, [], |row| row.get(0))
        .unwrap();
    page as usize + 100
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_value_is_an_error_reaches_no_backup_and_is_repaired() {
    let mut replicas = Replicas::start().await;
    let expected = replicas.nodes[0].content().await;

    // Only the node may empty the WAL of a database with checksums, and a stop does that.
    let victim = replicas.nodes.remove(0);
    victim.db.raft().shutdown().await.unwrap();
    flip(&victim.file, place_in_photo(&victim.file), 0);
    replicas.nodes.insert(
        0,
        Replica::start(replicas.cluster.config(victim.id.0)).await,
    );

    let [victim, intact] = [0, 1].map(|place| &replicas.nodes[place]);
    let stale = victim.db.stale();
    let read = stale.query("SELECT hex(photo) FROM users", [], |_| Ok(()));
    assert!(
        read.await
            .unwrap_err()
            .to_string()
            .contains("wrong checksum")
    );
    assert!(victim.wait_for_damage().await.contains("--trust"));
    assert!(replicas.backup().await.0 == expected);

    let trust = ["compare", "--trust", &intact.id.to_string(), "--yes"].map(str::to_owned);
    wait_until("the repair", async || {
        replicas
            .raftctl(&trust.each_ref().map(String::as_str))
            .await
            .0
            == 0
    })
    .await;
    assert!(victim.content().await == expected);
    assert!(
        victim
            .db
            .file()
            .await
            .unwrap()
            .with_file_name("db-checksums")
            .exists()
    );
    replicas.stop(None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_operator_reads_a_database_that_is_in_the_minority() {
    const NAME: &str = "SELECT name FROM users WHERE id = 1";
    let replicas = Replicas::start().await;
    let victim = &replicas.nodes[0];
    let tool = Connection::open(&victim.file).unwrap();
    tool.execute_batch(
        "PRAGMA busy_timeout = 60000; PRAGMA wal_autocheckpoint = 0; UPDATE users SET name = 'edited' WHERE id = 1",
    )
    .unwrap();
    drop(tool);

    wait_until("the verdict", async || {
        replicas.compare().await;
        victim.db.raft().health().await.unwrap().why == Some(NotReady::Outvoted)
    })
    .await;
    for db in [victim.db.clone(), victim.db.stale()] {
        let read = db.query_row(NAME, [], |row| row.get::<_, String>(0));
        assert!(
            tokio::time::timeout(Duration::from_secs(2), read)
                .await
                .is_err()
        );
    }

    let migrations = [Migration::new("users", SCHEMA)];
    assert_eq!(in_time(victim.db.migrate(&migrations)).await.unwrap(), 0);

    let (code, output) = replicas.raftctl(&["sql", NAME]).await;
    assert!(code == 0 && output.contains("user 0001"), "{output}");
    for flags in [&[][..], &["--stale"]] {
        let args = [&["--node", victim.server.url(), "sql", NAME], flags].concat();
        let (code, output, warning) = tokio::task::block_in_place(|| crate::common::told(&args));
        assert!(code == 0 && output.contains("edited"), "{output}{warning}");
        assert!(warning.contains("the replicas differ"), "{warning}");
    }
    replicas.stop(None).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_flipped_bit_in_any_kind_of_page_is_harmless_or_reported_and_does_not_spread() {
        let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
        let first = number("SEED", 1);
        for seed in first..first + number("ROUNDS", 1) {
            let mut rng = Rng::with_seed(seed);
            for kind in ["table", "index", "overflow", "free list", "schema", "WAL"] {
                for victim in [0, 1] {
                    println!(
                        "SEED={seed}: {kind}, on the {}",
                        ["leader", "follower"][victim]
                    );
                    flip_compare_back_up_replace_and_write(kind, victim, &mut rng).await;
                }
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_wrong_index_on_all_nodes_stops_nothing_and_reindex_repairs_it() {
        let replicas = Replicas::without_checksums().await;
        let folder = tempfile::tempdir().unwrap();
        let expected = replicas.nodes[0].content().await;
        for node in &replicas.nodes {
            node.damage_index().await;
        }
        replicas.compare().await;
        for node in &replicas.nodes {
            assert!(node.wait_for_damage().await.contains("REINDEX"));
        }
        replicas.wait_for_checkpoints().await;
        let (content, output) = replicas.backup().await;
        assert!(
            content.contains("by_name") && output.contains("may contain the damage"),
            "{output}"
        );
        replicas.nodes[1]
            .db
            .backup(folder.path().join("db"))
            .await
            .unwrap();
        let new = replicas.join().await;
        assert!(new.content().await == content);

        new.db.execute("REINDEX", []).await.unwrap();
        replicas.compare().await;
        for node in replicas.nodes.iter().chain([&new]) {
            wait_until("no warning", async || node.damage().await.is_none()).await;
            assert!(node.content().await == expected);
        }
        replicas.stop(Some(new)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn with_a_malformed_page_on_all_nodes_a_backup_and_a_snapshot_go_ahead() {
        let replicas = Replicas::without_checksums().await;
        for node in &replicas.nodes {
            node.damage_page_header().await;
        }
        let (content, output) = replicas.backup().await;
        assert!(output.contains("may contain the damage"), "{output}");
        let new = replicas.join().await;
        assert_eq!(new.content().await, content);
        replicas.stop(Some(new)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_rebuild_waits_for_its_disk_and_continues_after_a_restart() {
        let mut replicas = Replicas::without_checksums().await;
        let victim = replicas.nodes.remove(2);
        let raft = replicas.nodes[0].db.raft();
        let folder = replicas.cluster.data_dir(victim.id.0);
        victim.damage_index().await;
        let damaged = content(&victim.file);
        // The trial of the snapshot cannot create its folder.
        fs::write(folder.join("state/trial"), "").unwrap();
        wait_until("a failed attempt", async || {
            let warnings = victim.db.raft().health().await.unwrap().warnings;
            let has_failed = |it: &_| {
                matches!(
                    it,
                    HealthWarning::Outvoted {
                        is_rebuilding: false,
                        ..
                    }
                )
            };
            if !warnings
                .iter()
                .any(|it| matches!(it, HealthWarning::Outvoted { .. }))
            {
                drop(raft.trust(replicas.nodes[0].id).await);
            }
            warnings.iter().any(has_failed)
        })
        .await;
        victim.db.raft().shutdown().await.unwrap();
        assert!(content(&victim.file) == damaged);

        fs::remove_file(folder.join("state/trial")).unwrap();
        let config = replicas.cluster.config(victim.id.0);
        let rebuilt = Replica::start(config).await;
        assert!(rebuilt.content().await == replicas.nodes[0].content().await);
        assert!(saved_databases(&folder) == [damaged]);
        replicas.stop(Some(rebuilt)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_node_that_is_far_behind_saves_its_database_before_it_takes_a_damaged_one() {
        let mut replicas = Replicas::without_checksums().await;
        let behind = replicas.nodes.remove(2);
        let intact = behind.content().await;
        behind.db.raft().shutdown().await.unwrap();
        for node in &replicas.nodes {
            node.damage_index().await;
        }
        replicas.wait_for_checkpoints().await;
        let raft = replicas.nodes[0].db.raft();
        wait_until("a comparison", async || raft.compare().await.is_ok()).await;
        let config = replicas.cluster.config(behind.id.0);
        let returned = Replica::start(config).await;
        assert!(returned.content().await != intact);
        assert!(saved_databases(&replicas.cluster.data_dir(behind.id.0)) == [intact]);
        replicas.stop(Some(returned)).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn trust_rebuilds_a_damaged_database_even_after_a_command_has_failed_on_it() {
        let replicas = Replicas::without_checksums().await;
        let [halted, intact, damaged] = [0, 1, 2].map(|place| &replicas.nodes[place]);
        halted.damage_index().await;
        intact
            .db
            .execute("DELETE FROM users WHERE id = 7", [])
            .await
            .unwrap();
        halted.wait_for_damage().await;
        damaged.damage_page_header().await;
        let states = [halted, damaged].map(|it| content(&it.file));

        let (code, output) = replicas
            .raftctl(&["compare", "--trust", &damaged.id.to_string(), "--yes"])
            .await;
        assert!(code == 1 && output.contains("cannot trust"), "{output}");
        let (code, output) = replicas
            .raftctl(&["compare", "--trust", &intact.id.to_string(), "--yes"])
            .await;
        assert!(code == 0 && output.contains("are equal"), "{output}");
        let expected = intact.content().await;
        for (node, state) in [halted, damaged].into_iter().zip(states) {
            assert!(node.content().await == expected && node.damage().await.is_none());
            assert!(saved_databases(&replicas.cluster.data_dir(node.id.0)) == [state]);
        }
        replicas.stop(None).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn nodes_that_know_of_their_damage_do_not_outvote_the_intact_one() {
        let replicas = Replicas::without_checksums().await;
        let [intact, damaged @ ..] = [0, 1, 2].map(|place| &replicas.nodes[place]);

        for node in damaged {
            node.damage_index().await;
        }
        wait_until("the damage", async || {
            let found = intact.db.raft().compare().await;
            found.is_ok_and(|it| {
                it.members
                    .iter()
                    .filter(|it| {
                        it.missing
                            .as_ref()
                            .is_some_and(|why| why.contains("damaged"))
                    })
                    .count()
                    == 2
            })
        })
        .await;

        // Only the intact index finds the row.
        let update = "UPDATE users SET photo = 1 WHERE name = 'user 0007'";
        intact.db.execute(update, []).await.unwrap();
        wait_until("the difference", async || {
            let warnings = intact.db.raft().health().await.unwrap().warnings;
            warnings
                .iter()
                .any(|it| matches!(it, HealthWarning::ReplicasDiffer { .. }))
        })
        .await;

        assert!(intact.content().await.starts_with("okCREATE"));
        replicas.stop(None).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_backup_comes_from_the_next_node_if_the_first_one_is_damaged() {
        let replicas = Replicas::without_checksums().await;
        let expected = replicas.nodes[0].content().await;
        replicas.nodes[0].damage_page_header().await;
        let (content, output) = replicas.backup().await;
        assert!(
            content == expected && !output.contains("may contain"),
            "{output}"
        );
        let is_failure =
            |line: &str| line.contains("damaged") && line.contains("No file was written");
        assert!(!output.lines().any(is_failure), "{output}");
        replicas.stop(None).await;
    }
}
