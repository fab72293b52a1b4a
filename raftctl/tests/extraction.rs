//! A program extracts an earlier state by itself.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use raft_actor::service::{Before, Extraction};
use raft_actor::{Config, Consistency};
use raft_sqlite::{Application, Connection, Context, Db, Error, Options};
use test_support::TIMEOUT;

/// Queues mails, and deletes them when they expire.
struct Mails;

impl Application for Mails {
    /// How many milliseconds the mail lasts.
    type Command = u32;
    type Response = ();

    fn apply(db: &Connection, at: Context, lasts_ms: &u32) -> Result<(), Error> {
        let expires = at.log_time_ms as i64 + i64::from(*lasts_ms);
        db.execute(
            "INSERT INTO outbox VALUES (random(), datetime(), ?1)",
            [expires],
        )?;
        Ok(())
    }

    fn next_deadline(db: &Connection) -> Result<Option<u64>, Error> {
        let first: Option<i64> =
            db.query_row("SELECT min(expires) FROM outbox", [], |row| row.get(0))?;
        Ok(first.map(i64::cast_unsigned))
    }

    fn on_deadline(db: &Connection, at: Context) -> Result<(), Error> {
        db.execute(
            "DELETE FROM outbox WHERE expires <= ?1",
            [at.log_time_ms as i64],
        )?;
        Ok(())
    }
}

fn options() -> Options {
    Options::new().initial_schema("CREATE TABLE outbox (id, queued, expires)")
}

/// Returns the rows of the outbox, and the names of the tables.
fn content(file: &Path) -> Vec<String> {
    let sql = "SELECT printf('%d %s %d', id, queued, expires) FROM outbox UNION ALL SELECT name FROM sqlite_schema";
    let db = Connection::open(file).unwrap();
    let mut select = db.prepare(sql).unwrap();
    select
        .query_map([], |row| row.get(0))
        .unwrap()
        .map(Result::unwrap)
        .collect()
}

#[tokio::test]
async fn an_extracted_state_equals_a_backup_at_that_entry() {
    let temp = tempfile::tempdir().unwrap();
    let path = |name: &str| temp.path().join(name);
    let config = Config::at("memory/mails:1")
        .lead()
        .data_dir(path("data"))
        .propose_timeout(TIMEOUT);
    let db = Db::<Mails>::start_with(config, options()).await.unwrap();
    db.apply(&3_600_000).await.unwrap();
    let backup = db
        .raft()
        .open_backup(Consistency::Linearizable)
        .await
        .unwrap();
    backup
        .write_to(std::fs::File::create(path("monday.backup")).unwrap())
        .unwrap();
    db.apply(&3_600_000).await.unwrap();
    db.backup(path("expected.db")).await.unwrap();
    let index = db.raft().read_index().await.unwrap();
    tokio::time::sleep(Duration::from_millis(200)).await;
    let time = SystemTime::now();
    tokio::time::sleep(Duration::from_millis(200)).await;
    // This mail is due at once, and the timer deletes it at the next entry.
    db.apply(&0).await.unwrap();
    db.execute("DELETE FROM outbox", []).await.unwrap();

    let extraction = Extraction::new(path("monday.backup")).log(path("data"));
    let extract =
        |extraction: Extraction, name| extraction.write(Db::<Mails>::with(options()), path(name));
    let before = |before| extraction.clone().before(before);
    assert_eq!(
        extract(before(Before::Index(index.next())), "by-index.db")
            .unwrap()
            .last
            .index,
        index
    );
    extract(before(Before::Time(time)), "by-time.db").unwrap();
    extract(
        Extraction::new(path("data")).before(Before::Time(time)),
        "from-log.db",
    )
    .unwrap();
    for name in ["by-index.db", "by-time.db", "from-log.db"] {
        assert_eq!(
            content(&path(name)),
            content(&path("expected.db")),
            "{name}"
        );
    }
    extract(before(Before::Index(index.next().next())), "due.db").unwrap();
    assert_eq!(content(&path("due.db")).len(), 4);
    extract(extraction.clone(), "all.db").unwrap();
    assert_eq!(content(&path("all.db")), ["outbox"]);

    for (failed, text) in [
        (extract(extraction.clone(), "all.db"), "exists"),
        (extract(extraction.clone(), "data/inside.db"), "inside"),
        (
            extract(
                Extraction::new(path("monday.backup")).before(Before::Index(index.next().next())),
                "gap.db",
            ),
            "are missing",
        ),
    ] {
        let error = failed.unwrap_err().to_string();
        assert!(
            error.contains(text) && !error.contains("--force"),
            "{error}"
        );
    }
    // The two sources, and the six files.
    assert_eq!(temp.path().read_dir().unwrap().count(), 8);
    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn a_refusal_repeats_only_a_few_commands_of_an_extraction() {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    struct Counted;
    impl Application for Counted {
        type Command = (u32, String);
        type Response = ();

        fn apply(db: &Connection, _: Context, (n, _): &Self::Command) -> Result<(), Error> {
            CALLS.fetch_add(1, Ordering::Relaxed);
            Ok(db.execute("INSERT INTO t VALUES (?1)", [n]).map(drop)?)
        }
    }
    let options = Options::new().initial_schema(
        "CREATE TABLE t (n); CREATE TRIGGER r BEFORE INSERT ON t WHEN new.n % 100 = 0 BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
    );
    let temp = tempfile::tempdir().unwrap();
    let [data, file] = ["data", "old.db"].map(|name| temp.path().join(name));
    let config = Config::at("memory/counted:1")
        .lead()
        .data_dir(&data)
        .propose_timeout(Duration::from_secs(120));
    let db = Db::<Counted>::start_with(config, options.clone())
        .await
        .unwrap();
    let commands: Vec<_> = (0..2000).map(|n| (n, "नमस्ते".to_owned())).collect();
    futures_util::future::join_all(commands.iter().map(|it| db.apply(it))).await;
    db.apply(&commands[7]).await.unwrap();
    let last = db.raft().read_index().await.unwrap();
    db.raft().shutdown().await.unwrap();

    CALLS.store(0, Ordering::Relaxed);
    let extracted = Extraction::new(data)
        .before(Before::Index(last))
        .write(Db::<Counted>::with(options), &file)
        .unwrap();
    assert!(
        (2000..=4000).contains(&CALLS.load(Ordering::Relaxed)),
        "{CALLS:?}"
    );
    let count = Connection::open(file)
        .unwrap()
        .query_row("SELECT count(*) FROM t", [], |row| row.get(0));
    assert_eq!(count, Ok(1980));
    assert!(
        extracted
            .to_string()
            .ends_with(&format!("entry {last}: [7, \"नमस्ते\"]")),
        "{extracted}"
    );
}

#[actix::test]
async fn a_timer_without_its_table_is_reported_only_after_the_migrations() {
    let temp = tempfile::tempdir().unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    // With a single subscriber, `tracing` would let another test's thread disable the warning.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _guard = tracing::subscriber::set_default(
        tracing_subscriber::fmt()
            .with_writer(log.reopen().unwrap())
            .finish(),
    );

    let config = Config::at("memory/timer:1")
        .lead()
        .data_dir(temp.path().join("data"))
        .propose_timeout(TIMEOUT)
        .delivery_arbiter(actix::Arbiter::current());
    let db = Db::<Mails>::start_with(config, Options::new())
        .await
        .unwrap();
    let warnings = || {
        std::fs::read_to_string(&log)
            .unwrap()
            .matches("no timer fires")
            .count()
    };

    db.migrate(&[raft_sqlite::Migration::new(
        "outbox",
        "CREATE TABLE outbox (expires)",
    )])
    .await
    .unwrap();
    assert_eq!(warnings(), 0);

    db.execute("DROP TABLE outbox", []).await.unwrap();
    assert_eq!(warnings(), 1);
    db.raft().shutdown().await.unwrap();
}
