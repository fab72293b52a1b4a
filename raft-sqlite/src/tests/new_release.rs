//! A new release neither loses the values of a field, nor repeats the migrations of an imported file.

use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

use raft_actor::Config;
use raft_actor::monitoring::HealthWarning;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha384};
use test_cluster::Cluster;
use test_support::asynchronous::wait_until;

use super::cluster::select;
use crate::{Application, Connection, Context, Db, Error, Migration, Options, write_first_state};

#[derive(Serialize, Deserialize)]
struct Old {
    note: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Renamed {
    remark: Option<String>,
}

trait Note: Serialize + DeserializeOwned + Send + Sync + 'static {
    fn text(&self) -> Option<&str>;
}

impl Note for Old {
    fn text(&self) -> Option<&str> {
        self.note.as_deref()
    }
}

impl Note for Renamed {
    fn text(&self) -> Option<&str> {
        self.remark.as_deref()
    }
}

struct Notes<N>(PhantomData<N>);

impl<N: Note> Application for Notes<N> {
    type Command = N;
    type Response = ();

    fn apply(db: &Connection, _: Context, note: &N) -> Result<(), Error> {
        db.execute("INSERT INTO notes VALUES (?1)", [note.text()])?;
        Ok(())
    }
}

async fn start<N: Note>(config: Config) -> Result<Db<Notes<N>>, Error> {
    Db::start_with(config, Options::new()).await
}

/// Commits a note with the old release, and stops the last node.
async fn write_note(cluster: &Cluster) -> Vec<Db<Notes<Old>>> {
    let mut nodes = Vec::new();
    for config in cluster.configs() {
        nodes.push(start::<Old>(config).await.unwrap());
    }

    let last = nodes.pop().unwrap();
    last.migrate(&[Migration::new("notes", "CREATE TABLE notes (text)")])
        .await
        .unwrap();
    let note = Some("kept".to_owned());
    last.apply(&Old { note }).await.unwrap();
    assert_eq!(select(&last, "SELECT * FROM notes").await, "kept");
    last.raft().shutdown().await.unwrap();
    nodes
}

#[tokio::test]
async fn a_database_is_not_rebuilt_without_the_values_of_a_field() {
    let cluster = Cluster::in_folders(1);
    write_note(&cluster).await;
    let config = || cluster.config(1);

    let db = start::<Renamed>(config()).await.unwrap();
    assert_eq!(select(&db, "SELECT * FROM notes").await, "kept");
    db.raft().shutdown().await.unwrap();

    std::fs::remove_dir_all(cluster.data_dir(1).join("state")).unwrap();
    let error = start::<Renamed>(config()).await.err().unwrap().to_string();
    assert!(error.contains("the field `note` in `Renamed`"), "{error}");

    let db = start::<Old>(config()).await.unwrap();
    assert_eq!(select(&db, "SELECT * FROM notes").await, "kept");
}

#[tokio::test]
async fn a_node_without_a_past_does_not_serve_a_database_that_lacks_values() {
    let cluster = Cluster::in_folders(3);
    let _others = write_note(&cluster).await;
    let folder = cluster.data_dir(3);
    std::fs::remove_dir_all(folder.join("state")).unwrap();
    std::fs::remove_file(folder.join("outcomes")).unwrap();

    // The second start continues with the database, and applies nothing again.
    for _ in 0..2 {
        let config = cluster.config(3).propose_timeout(Duration::from_secs(3));
        let db = start::<Renamed>(config).await.unwrap();
        let read = async || {
            db.query_row("SELECT * FROM notes", [], |row| {
                row.get::<_, Option<String>>(0)
            })
            .await
        };
        read().await.unwrap_err();

        wait_until("the difference", async || {
            let warnings = db.raft().health().await.unwrap().warnings;
            warnings
                .iter()
                .any(|it| matches!(it, HealthWarning::ReplicasDiffer { .. }))
        })
        .await;
        read().await.unwrap_err();
        db.raft().shutdown().await.unwrap();
    }
}

const TO_CENTS: &str = "UPDATE items SET price = price * 100";

fn migrations() -> [Migration; 1] {
    [Migration::new("1_cents", TO_CENTS)]
}

async fn import(file: &Path) -> (Cluster, Db) {
    let cluster = Cluster::in_folders(1);
    let config = cluster.config_without_id(1);
    let db = Db::start(config.lead().first_state(file)).await.unwrap();
    (cluster, db)
}

fn create_old_database(file: &Path) -> Connection {
    let db = Connection::open(file).unwrap();
    db.execute_batch(
        "CREATE TABLE items (price); INSERT INTO items VALUES (500); PRAGMA user_version = 1",
    )
    .unwrap();
    db
}

#[tokio::test]
async fn the_migrations_of_an_imported_file_run_only_if_the_program_or_the_operator_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("app.db");
    create_old_database(&file);

    let (_cluster, db) = import(&file).await;
    assert_eq!(db.migrate(&[]).await.unwrap(), 0);
    let error = db.migrate(&migrations()).await.unwrap_err().to_string();
    assert!(error.contains("1_cents may run a second time"), "{error}");
    assert_eq!(select(&db, "SELECT price FROM items").await, "500");

    db.execute("DROP TABLE raft_unknown_migrations", [])
        .await
        .unwrap();
    assert_eq!(db.migrate(&migrations()).await.unwrap(), 1);

    for (applied, price) in [(&migrations()[..], "500"), (&[], "50000")] {
        let copy = folder.path().join(price);
        write_first_state(&file, &copy, applied).unwrap();
        let (_cluster, db) = import(&copy).await;
        db.migrate(&migrations()).await.unwrap();
        assert_eq!(select(&db, "SELECT price FROM items").await, price);
    }
}

#[tokio::test]
async fn a_migration_that_differs_from_the_record_of_sqlx_is_not_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("app.db");
    let old = create_old_database(&file);
    old.execute_batch("CREATE TABLE _sqlx_migrations (version, success, checksum)")
        .unwrap();
    let insert = "INSERT INTO _sqlx_migrations VALUES (1, TRUE, ?1)";
    old.execute(insert, [Sha384::digest(TO_CENTS).to_vec()])
        .unwrap();

    let (_cluster, db) = import(&file).await;
    let edited = Migration::new("1_cents", "ALTER TABLE items ADD currency");
    let error = db.migrate(&[edited]).await.unwrap_err().to_string();
    assert!(error.contains("another checksum"), "{error}");
    assert_eq!(db.migrate(&migrations()).await.unwrap(), 0);
}
