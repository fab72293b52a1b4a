//! An operator's script does what it does in plain SQLite, or is refused without effect.

use std::ops::Range;

use fastrand::Rng;
use raft_actor::Consistency;
use raft_actor::sql::SqlError;
use rusqlite::limits::Limit;

use super::cluster::{select, start};
use super::{Barrier, rows};
use crate::{Application, Connection, Context, Db, Error, SqlOnly, schema};

const SCHEMA: &str = "
    CREATE TABLE p (id INTEGER PRIMARY KEY, v UNIQUE);
    CREATE TABLE c (id INTEGER PRIMARY KEY, v REFERENCES p ON DELETE CASCADE);
    CREATE VIRTUAL TABLE search USING fts5(text);
    INSERT INTO p VALUES (1, 1), (2, 2); INSERT INTO c VALUES (1, 1), (2, 2)";
const REBUILD: &str = "CREATE TABLE n (id INTEGER PRIMARY KEY, v UNIQUE); INSERT INTO n SELECT * FROM p; DROP TABLE p;
    ALTER TABLE n RENAME TO p";
const RENAME_FIRST: &str = "ALTER TABLE p RENAME TO o; CREATE TABLE P (id INTEGER PRIMARY KEY, v);
    INSERT INTO p SELECT * FROM o; DROP TABLE o";

async fn write<A: Application>(db: &Db<A>, script: &str) -> Result<(), String> {
    match (db.raft().sql_hook().unwrap().write)(db.raft().clone(), script.to_owned(), None).await {
        Ok(_) => Ok(()),
        Err(SqlError::Rejected(why)) => Err(why),
        Err(error) => panic!("{error:?}"),
    }
}

/// Returns the schema and the rows.
fn content(db: &Connection) -> Result<Vec<String>, Error> {
    let tables = schema::tables(db)?
        .into_iter()
        .filter(|it| !it.starts_with("raft_"));
    let schema =
        "SELECT sql FROM sqlite_schema WHERE name NOT GLOB 'raft_*' ORDER BY name".to_owned();
    let queries = tables
        .map(|it| format!("SELECT * FROM {it} ORDER BY 1"))
        .chain([schema]);
    queries.map(|sql| rows(db, &sql)).collect()
}

#[tokio::test]
async fn a_script_that_would_act_differently_is_refused_with_its_cause() {
    let (_cluster, nodes) = start::<SqlOnly>(1).await;
    write(&nodes[0], SCHEMA).await.unwrap();
    let before = nodes[0].read(content).await.unwrap();

    let cascade = "rows of c through a foreign key. Foreign keys are always on here. Run the script as a migration";
    for (script, cause) in [
        (&*format!("PRAGMA foreign_keys=OFF; BEGIN; {REBUILD}; COMMIT;"), cascade),
        (&format!("PRAGMA foreign_keys=OFF; BEGIN; {REBUILD}; COMMIT; PRAGMA foreign_keys=ON"), cascade),
        (REBUILD, "rebuilds the table p"),
        (RENAME_FIRST, "rebuilds the table p"),
        ("BEGIN; pragma main.\"foreign_keys\"('no'); \u{feff}DELETE FROM p; END", cascade),
        ("PRAGMA foreign_keys=0; SAVEPOINT s; DROP TABLE c; ROLLBACK TO s; REPLACE INTO p VALUES (3, 1)", cascade),
        ("PRAGMA foreign_keys=0; CREATE TABLE e AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n;
          DELETE FROM p", cascade),
        ("PRAGMA foreign_keys=0; INSERT INTO c VALUES (3, 3); INSERT INTO p VALUES (3, 3)", "as a migration"),
        ("PRAGMA foreign_keys=0; CREATE TABLE a (v REFERENCES b); INSERT INTO a VALUES (1)", "as a migration"),
        ("PRAGMA defer_foreign_keys=1; DELETE FROM p", "only in a migration"),
        ("BEGIN; DELETE FROM p; ROLLBACK", "For a trial"),
        ("SAVEPOINT trial; DELETE FROM p", "no RELEASE"),
        ("CREATE TABLE n AS SELECT * FROM p; DROP TABLE p; CREATE VIEW p AS SELECT * FROM n", "rebuilds the table p"),
        ("PRAGMA foreign_keys=0; CREATE TABLE s (id PRIMARY KEY, up REFERENCES s ON DELETE SET NULL);
             CREATE TRIGGER u AFTER UPDATE ON s BEGIN INSERT INTO c (v) VALUES (1); END; DROP TABLE s", cascade),
        ("SAVEPOINT a; ROLLBACK TO a; DELETE FROM p", "no RELEASE"),
        ("SAVEPOINT a; DELETE FROM p; SAVEPOINT a; RELEASE a", "no RELEASE"),
        ("BEGIN; DELETE FROM p", "no COMMIT"),
        ("BEGIN; DELETE FROM c; COMMIT; DELETE FROM p", "runs as one transaction"),
        ("SAVEPOINT a; DELETE FROM p; SAVEPOINT b; ROLLBACK TO b", "no RELEASE"),
        ("PRAGMA foreign_keys=0; WITH one AS (SELECT 1) DELETE FROM p WHERE id IN one", cascade),
        ("DROP TABLE p; ALTER TABLE search RENAME TO p", "rebuilds the table p"),
        ("PRAGMA foreign_keys=0; DROP TABLE p\0", "NUL character"),
        ("BEGIN; DELETE FROM c; COMMIT; BEGIN; DELETE FROM p; COMMIT", "runs as one transaction"),
        ("BEGIN\nDELETE FROM c; DELETE FROM p; COMMIT", "runs as one transaction"),
        ("-- all\rDELETE FROM p\r", "line endings"),
        ("DELETE FROM p -- one\rWHERE id = 1\r", "line endings"),
    ] {
        let why = write(&nodes[0], script).await.expect_err(script);
        assert!(why.contains(cause), "{script}: {why}");
        assert_eq!(nodes[0].read(content).await.unwrap(), before, "{script}");
    }
}

#[tokio::test]
async fn dumps_and_ordinary_cascades_work() {
    let (_cluster, nodes) = start::<SqlOnly>(1).await;
    let dump = format!(
        "PRAGMA foreign_keys=OFF;\r\nBEGIN TRANSACTION; -- a dump\r\n{SCHEMA}; INSERT INTO search VALUES ('a');
        CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, up REFERENCES a ON DELETE CASCADE);
        DELETE FROM sqlite_sequence; ANALYZE sqlite_schema; INSERT INTO sqlite_stat1 VALUES ('c', NULL, '2'); COMMIT;"
    );

    for (script, children) in [
        (&*dump, "2"),
        (
            "PRAGMA foreign_keys=OFF; BEGIN; UPDATE p SET v = v + 5; DELETE FROM search; END; PRAGMA foreign_keys=ON",
            "2",
        ),
        (
            "CREATE TABLE b AS SELECT * FROM a; DROP TABLE a; ALTER TABLE b RENAME TO a; UPDATE a SET up = 1",
            "2",
        ),
        ("SAVEPOINT a; SAVEPOINT b; DELETE FROM a; RELEASE A", "2"),
        ("SAVEPOINT trial; DELETE FROM p; ROLLBACK TO trial", "2"),
        ("PRAGMA foreign_keys=ON; DELETE FROM p WHERE id = 1", "1"),
        ("CREATE TABLE other (v); DROP TABLE p", "0"),
    ] {
        write(&nodes[0], script).await.expect(script);
        assert_eq!(
            select(&nodes[0], "SELECT count(*) FROM c").await,
            children,
            "{script}"
        );
    }
}

#[tokio::test]
async fn an_expected_total_is_exact_even_if_another_write_follows_the_trial() {
    static ALL_PROPOSED: Barrier = Barrier::new(2);
    struct Blocking;
    impl Application for Blocking {
        type Command = ();
        type Response = ();

        fn apply(_: &Connection, _: Context, (): &()) -> Result<(), Error> {
            ALL_PROPOSED.wait();
            Ok(())
        }
    }
    let (_cluster, nodes) = start::<Blocking>(1).await;
    let db = &nodes[0];
    write(db, "CREATE TABLE t (v); INSERT INTO t VALUES (0)")
        .await
        .unwrap();
    let script = "UPDATE t SET v = v + 1; UPDATE t SET v = v + 1";
    let expect = |rows| {
        (db.raft().sql_hook().unwrap().write)(db.raft().clone(), script.to_owned(), Some(rows))
    };
    expect(3).await.unwrap_err();
    // The first command keeps the trial from ending before the insert is proposed.
    let (blocked, written, inserted, ()) = tokio::join!(
        biased;
        db.apply(&()),
        expect(2),
        db.execute("INSERT INTO t VALUES (0)", []),
        async { blocking::unblock(|| ALL_PROPOSED.wait()).await },
    );
    blocked.unwrap();
    inserted.unwrap();
    assert!(
        matches!(&written, Err(SqlError::Rejected(why)) if why.contains("2 rows instead of 1")),
        "{written:?}"
    );
    assert_eq!(select(db, "SELECT v FROM t").await, "0, 0");
}

#[tokio::test]
async fn a_query_ignores_no_part_of_its_text_and_leaves_the_limits_unchanged() {
    let (_cluster, nodes) = start::<SqlOnly>(1).await;
    let raft = nodes[0].raft();
    let hook = nodes[0].raft().sql_hook().unwrap();
    let max_length = || nodes[0].read(|db| Ok(db.limit(Limit::SQLITE_LIMIT_LENGTH)?));
    let before = max_length().await.unwrap();
    for (sql, cause) in [
        ("SELECT 1 -- none\rWHERE 0", "line endings"),
        ("SELECT 1\0 WHERE 0", "NUL character"),
    ] {
        let result = (hook.query)(
            raft.clone(),
            sql.to_owned(),
            Consistency::Linearizable,
            |_, _| {},
        )
        .await;
        assert!(
            matches!(&result, Err(SqlError::Rejected(why)) if why.contains(cause)),
            "{result:?}"
        );
    }
    assert_eq!(max_length().await.unwrap(), before);
}

fn choose<'a>(rng: &mut Rng, choices: &'a str) -> &'a str {
    let choices: Vec<_> = choices.split('|').collect();
    rng.choice(choices).unwrap()
}

fn random_write(rng: &mut Rng) -> String {
    let table = choose(rng, "p|p|c|g|x");
    let a = rng.u8(1..6);
    let b = rng.u8(1..5);
    match rng.u8(..7) {
        0 => format!("DELETE FROM {table} WHERE id = {a}"),
        1 => format!("UPDATE {table} SET id = id + 10 WHERE id = {a}"),
        2 => format!(
            "UPDATE {} {table} SET v = {b} WHERE id = {a}",
            choose(rng, "|OR REPLACE")
        ),
        3 => format!("REPLACE INTO {table} VALUES ({a}, {b})"),
        4 => {
            format!("INSERT INTO {table} VALUES ({a}, {b}) ON CONFLICT DO UPDATE SET id = id + 20")
        }
        _ => format!("INSERT INTO {table} (v) VALUES ({b})"),
    }
}

fn random_trigger(rng: &mut Rng) -> String {
    let event = choose(rng, "INSERT|UPDATE|DELETE");
    let table = choose(rng, "p|c|g|x|x");
    format!(
        "CREATE TRIGGER t{} AFTER {event} ON {table} BEGIN {}; END",
        rng.u32(..),
        random_write(rng)
    )
}

fn random_schema(rng: &mut Rng) -> String {
    let last_parent = choose(rng, "c|c|g");
    let mut key = |parent| {
        let [delete, update] =
            [(); 2].map(|()| choose(rng, "CASCADE|CASCADE|SET NULL|SET DEFAULT|NO ACTION"));
        format!("REFERENCES {parent} ON DELETE {delete} ON UPDATE {update}")
    };
    let tables = [
        ("c", key("p")),
        ("g", key(last_parent)),
        ("x", String::new()),
    ];
    let parent = (
        "p",
        choose(rng, "|UNIQUE|UNIQUE ON CONFLICT REPLACE").to_owned(),
    );
    let create = |(name, rule)| {
        format!(
            "CREATE TABLE {name} (id INTEGER PRIMARY KEY, v {rule}); INSERT INTO {name} VALUES (1, 1), (2, 2), (3, 3), (4, 4);"
        )
    };
    let schema: String = [parent].into_iter().chain(tables).map(create).collect();
    schema + &random_trigger(rng)
}

/// Returns the content after the script in plain SQLite, or `None` if the script fails.
fn in_plain_sqlite(schema: &str, script: &str) -> Option<Vec<String>> {
    let db = Connection::open_in_memory().unwrap();
    db.execute_batch(&format!("PRAGMA foreign_keys = ON; {schema}"))
        .unwrap();
    db.execute_batch(script)
        .ok()
        .map(|()| content(&db).unwrap())
}

async fn check_generated_scripts(seeds: Range<u64>) {
    let (_cluster, nodes) = start::<SqlOnly>(1).await;
    let count = seeds.end - seeds.start;
    let db = &nodes[0];
    let mut equal = [0; 2];
    let mut refused = 0;
    for seed in seeds {
        let rng = &mut Rng::with_seed(seed);
        let schema = random_schema(rng);
        let is_off = rng.bool();
        let body: Vec<_> = (0..rng.u8(1..4))
            .map(|_| match rng.u8(..14) {
                0 => rng.choice([REBUILD, RENAME_FIRST]).unwrap().to_owned(),
                1 => format!("DROP TABLE {}", choose(rng, "p|c|g")),
                2 => random_trigger(rng),
                _ => random_write(rng),
            })
            .collect();
        let (begin, end) = rng
            .choice([
                ("", ""),
                ("BEGIN", "COMMIT"),
                ("BEGIN", "END; PRAGMA foreign_keys=ON"),
            ])
            .unwrap();
        let body = format!("{begin}; {}; {end}", body.join("; "));
        let script = format!(
            "{}{body}",
            if is_off {
                "PRAGMA foreign_keys=OFF;"
            } else {
                ""
            }
        );

        write(db, &schema).await.unwrap();
        let before = db.read(content).await.unwrap();
        let result = write(db, &script).await;
        let after = db.read(content).await.unwrap();
        let expected = in_plain_sqlite(&schema, &script);
        let case = format!("seed {seed}: {result:?}\n{schema}\n{script}");
        if let Err(why) = result {
            assert_eq!(after, before, "{case}");
            let may_be_refused = is_off || script.contains("RENAME");
            assert!(
                expected.is_none() || may_be_refused && why.contains("as a migration"),
                "{case}"
            );
            refused += u64::from(expected.is_some());
        } else {
            assert_eq!(Some(after), expected, "{case}");
            equal[usize::from(is_off)] += 1;
        }
        let drop_triggers = "SELECT ifnull(group_concat('DROP TRIGGER ' || name, ';'), '') FROM sqlite_schema WHERE type = 'trigger'";
        let drop_tables = ["g", "c", "p", "x"].map(|it| format!("; DROP TABLE IF EXISTS {it}"));
        write(
            db,
            &(select(db, drop_triggers).await + &drop_tables.concat()),
        )
        .await
        .unwrap();
    }
    assert!(
        equal[0].min(equal[1]).min(refused) > count / 10,
        "{equal:?} equal, {refused} refused"
    );
}

#[tokio::test]
async fn generated_scripts_act_as_in_plain_sqlite_or_are_refused() {
    check_generated_scripts(0..40).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn generated_scripts_act_as_in_plain_sqlite_or_are_refused() {
        let end = std::env::var("SEEDS").map_or(400, |it| it.parse().unwrap());
        check_generated_scripts(40..end).await;
    }
}
