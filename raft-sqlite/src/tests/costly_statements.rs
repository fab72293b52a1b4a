//! Statements that must not need much time, stack or disk space.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::sync::atomic::{AtomicU32, Ordering};

use raft_actor::DiskStateMachine as _;
use rusqlite::functions::FunctionFlags;
use test_cluster::Cluster;

use super::replica::{Command, Replica};
use crate::{Application, Connection, Context, Db, Error, Options};

const SCHEMA: &str = "
    CREATE TABLE small (a);
    CREATE TABLE parents (id INTEGER PRIMARY KEY);
    CREATE TABLE large (id INTEGER PRIMARY KEY, state, parent REFERENCES parents, twice AS (2 * id));
    CREATE INDEX open ON large (id) WHERE \"state\" != 'done';
    INSERT INTO parents VALUES (1);
    INSERT INTO large VALUES (1, 'new', 1)";

/// Whether `command` reads the table `large`, which this makes unreadable.
fn reads_large_table(command: &Command) -> bool {
    let mut replica = Replica::new();
    replica.apply(1, &[Command::Migrations(vec![SCHEMA.into()])]);
    let page = replica.query("SELECT rootpage FROM sqlite_schema WHERE name = 'large'");
    let page: u64 = page.unwrap().parse().unwrap();

    let mut replica = replica.restart();
    let mut file = File::options()
        .write(true)
        .open(replica.machine.file())
        .unwrap();
    file.seek(SeekFrom::Start((page - 1) * 4096)).unwrap();
    file.write_all(&[0xff; 100]).unwrap();

    match command.apply(&mut replica.machine.begin(false).unwrap(), 2) {
        Ok(answer) => {
            answer.unwrap();
            false
        }
        Err(_) => true,
    }
}

#[test]
fn a_change_of_the_schema_reads_only_the_tables_that_it_can_affect() {
    for (sql, is_read_by_command, is_read_by_migration) in [
        ("ALTER TABLE small ADD COLUMN b", false, false),
        ("ALTER TABLE small ADD COLUMN state", false, false),
        ("ALTER TABLE small RENAME TO tiny", false, false),
        ("ALTER TABLE parents ADD COLUMN name", false, false),
        ("CREATE TABLE other (x)", false, false),
        // A migration also checks the foreign keys of the tables that it changes, and of their children.
        ("ALTER TABLE large ADD COLUMN stat", false, true),
        ("ALTER TABLE large RENAME TO huge", false, true),
        ("ALTER TABLE large ALTER state DROP NOT NULL", false, true),
        ("ALTER TABLE parents RENAME TO mothers", false, true),
        ("ALTER TABLE large RENAME COLUMN state TO phase", true, true),
        ("ALTER TABLE large ADD COLUMN DONE", true, true),
    ] {
        let migration = Command::Migrations(vec![SCHEMA.into(), sql.into()]);
        let found = [Command::sql(sql), migration].map(|it| reads_large_table(&it));
        assert_eq!(found, [is_read_by_command, is_read_by_migration], "{sql}");
    }
}

static CALLS: AtomicU32 = AtomicU32::new(0);

/// Has a function that counts its calls.
struct Counting;

impl Application for Counting {
    type Command = ();
    type Response = ();

    fn apply(_: &Connection, _: Context, (): &()) -> Result<(), Error> {
        Ok(())
    }

    fn setup(db: &Connection) -> rusqlite::Result<()> {
        db.create_scalar_function("counted", 1, FunctionFlags::SQLITE_DETERMINISTIC, |_| {
            CALLS.fetch_add(1, Ordering::SeqCst);
            Ok(true)
        })
    }
}

#[tokio::test]
async fn library_version_3_still_scans_every_table_with_an_expression() {
    let cluster = Cluster::in_folders(1);
    let config = cluster.config(1).at_library_version(3);
    let schema = "CREATE TABLE small (a); CREATE TABLE large AS SELECT 1 AS x; CREATE INDEX i ON large (x) WHERE counted(x)";
    let options = Options::new().initial_schema(schema);
    let db = Db::<Counting>::start_with(config, options).await.unwrap();

    db.execute("SELECT 1", []).await.unwrap();
    let before = CALLS.load(Ordering::SeqCst);
    db.execute("ALTER TABLE small ADD COLUMN b", [])
        .await
        .unwrap();
    assert!(CALLS.load(Ordering::SeqCst) > before);
    db.raft().shutdown().await.unwrap();
}

/// SQLite recurses for each wildcard of this pattern, which matches a text of 25,000 letters.
const MATCHES: &str = "text LIKE replace(printf('%.*c', 24999, 'x'), 'x', '%a')";

/// Returns a query whose subqueries SQLite merges into an expression of 30,000 levels. Its result is 7.
fn deeply_nested_query() -> String {
    let expression = format!("{}x{}", "CASE WHEN 1 THEN ".repeat(300), " END".repeat(300));
    let mut sql = "WITH c0 AS (SELECT x FROM t)".to_owned();
    for level in 0..100 {
        sql += &format!(
            ", c{} AS (SELECT {expression} AS x FROM c{level})",
            level + 1
        );
    }
    sql + " SELECT x FROM c100"
}

#[test]
fn long_patterns_and_deep_expressions_fit_on_the_stack() {
    let mut replica = Replica::new();
    let commands = [
        "CREATE TABLE t AS SELECT 7 AS x, printf('%.*c', 25000, 'a') AS text".to_owned(),
        format!("CREATE INDEX i ON t (x) WHERE {MATCHES}"),
        format!("CREATE TABLE result AS {}", deeply_nested_query()),
    ];
    for answer in replica.apply(1, &commands.map(|sql| Command::sql(&sql))) {
        answer.unwrap();
    }

    assert_eq!(
        replica.query(&format!("SELECT {MATCHES} FROM t")).unwrap(),
        "1"
    );
    assert_eq!(replica.query(&deeply_nested_query()).unwrap(), "7");

    // Each check and each compact copy computes the condition of the index again.
    let replica = replica.restore().shrink().convert();
    replica.fingerprint();
    assert_eq!(replica.query("SELECT x FROM result").unwrap(), "7");
}

#[test]
fn a_view_that_is_deeply_nested_can_be_read_with_the_schema() {
    let mut view = "SELECT 1".to_owned();
    for _ in 0..100 {
        view = format!("SELECT (SELECT 1 FROM ({view})){}", "+1".repeat(900));
    }

    let mut replica = Replica::new();
    // The large value makes the thread for the WAL read the schema too.
    let commands = [
        Command::sql(&format!("CREATE VIEW deep AS {view}")),
        Command::sql(
            "CREATE TABLE t AS SELECT zeroblob(10000000) AS x UNION ALL SELECT zeroblob(10000000)",
        ),
    ];
    for answer in replica.apply(1, &commands) {
        answer.unwrap();
    }
    test_support::wait_until("the copy of the WAL", || {
        fs::metadata(replica.machine.file()).unwrap().len() > 10_000_000
    });

    let mut replica = replica.restart().restore().shrink().convert();
    replica.fingerprint();
    replica.apply(3, &[Command::sql("DELETE FROM t")])[0]
        .as_ref()
        .unwrap();
    assert_eq!(replica.query("SELECT count(*) FROM t").unwrap(), "0");

    let file = replica.folder.path().join("exported");
    replica.machine.export().unwrap()(&mut File::create(&file).unwrap()).unwrap();
    replica.machine.first_state(&file).unwrap()(&mut Vec::new()).unwrap();
    crate::write_first_state(&file, replica.folder.path().join("first"), &[]).unwrap();
}

#[test]
fn a_write_that_is_undone_gives_its_disk_space_back() {
    const INSERT: &str =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)
        INSERT INTO t SELECT zeroblob(1000000) FROM n";
    let transaction = |all: &[&str]| {
        Command::transaction(&all.iter().map(|it| it.to_string()).collect::<Vec<_>>())
    };

    for (command, is_refused) in [
        (transaction(&[INSERT, "SELECT unknown"]), true),
        (
            transaction(&["CREATE TABLE u (x)", INSERT, "SELECT unknown"]),
            true,
        ),
        (
            transaction(&["SAVEPOINT trial", INSERT, "ROLLBACK TO trial"]),
            false,
        ),
    ] {
        let mut replica = Replica::new();
        replica.apply(1, &[Command::sql("CREATE TABLE t AS SELECT 'first' AS x")]);
        // A running read does not prevent it.
        let reader = replica.machine.reader();

        let answers = replica.apply(
            2,
            &[command, Command::sql("INSERT INTO t VALUES ('second')")],
        );
        assert_eq!(answers[0].is_err(), is_refused);
        let wal = replica.folder.path().join("db-wal");
        assert!(fs::metadata(&wal).unwrap().len() < 1 << 20);
        assert_eq!(
            reader
                .read(|db| super::rows(db, "SELECT x FROM t"))
                .unwrap(),
            "first"
        );

        // The files, as a crash would leave them.
        let crashed = tempfile::tempdir().unwrap();
        fs::copy(replica.machine.file(), crashed.path().join("db")).unwrap();
        fs::copy(&wal, crashed.path().join("db-wal")).unwrap();
        assert_eq!(
            Replica::open(crashed).query("SELECT x FROM t").unwrap(),
            "first, second"
        );
    }
}
