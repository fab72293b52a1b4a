//! Undoes three mistakes with the shell functions in `docs/backups.md`, and compares every value with its type.

use std::path::Path;
use std::time::Duration;

use raft_sqlite::rusqlite::types::Value;
use raft_sqlite::{Connection, Db, Migration};

use crate::sql::Node;

const MANUAL: &str = include_str!("../../docs/backups.md");
const SCHEMA: &str = r#"
    CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, item TEXT, twice AS (id * 2) STORED, "unit price" REAL,
        photo BLOB, next REFERENCES orders);
    CREATE UNIQUE INDEX items ON orders (item);
    CREATE TABLE "order lines" (id PRIMARY KEY, "order" REFERENCES orders ON DELETE CASCADE, value) WITHOUT ROWID;
    CREATE TABLE reviews (item REFERENCES orders (item));
    CREATE TABLE audit (id INTEGER PRIMARY KEY AUTOINCREMENT, what);
    WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 1500) INSERT INTO orders
        SELECT i, 'it''s;' || char(13, 10) || '\n é ' || i, random() / 7.0 * CAST('1e' || (i % 60 - 40) AS REAL), randomblob(800),
            iif(i BETWEEN 8 AND 1499, 1499, NULL) FROM n;
    DELETE FROM orders WHERE id = 1500;
    INSERT INTO t (rowid, v) VALUES (10, 'b'), (20, 'a');
    INSERT INTO "order lines" SELECT row_number() OVER (), 9, column1 FROM (VALUES (0.1 + 0.2), (2.0), (2), ('2'), (x''), (''),
        (NULL), (-9223372036854775808), (1.7976931348623157e308), (5e-324), (1e18));
    CREATE TRIGGER z AFTER INSERT ON Orders BEGIN INSERT INTO audit (what) VALUES ('z'); END;
    CREATE TRIGGER "a ""1""" AFTER INSERT ON orders BEGIN -- the second one
        INSERT INTO audit (what) VALUES ('a'); END;
    CREATE TRIGGER u AFTER UPDATE ON orders BEGIN INSERT INTO audit (what) VALUES ('u'); END"#;
const LINES: &str = r#"upload "SELECT $(columns 'order lines') FROM [order lines]" &&
    write_back 'order lines' "INSERT OR ABORT INTO [order lines] SELECT * FROM lost_rows""#;
const AUDIT: &str =
    "SELECT * FROM audit UNION ALL SELECT * FROM sqlite_sequence WHERE name = 'audit'";
const CONTENT: [&str; 6] = [
    "SELECT rowid, v FROM t",
    "SELECT * FROM orders",
    "SELECT * FROM [order lines]",
    "SELECT * FROM sqlite_sequence WHERE name = 'orders'",
    "SELECT sql FROM sqlite_schema WHERE name NOT GLOB 'raft_*' ORDER BY name",
    "SELECT name FROM sqlite_schema WHERE type = 'trigger' ORDER BY rowid",
];

fn values(db: &Connection, sql: &str) -> Vec<Vec<Value>> {
    let mut select = db.prepare(sql).unwrap();
    let columns = select.column_count();
    let rows = select.query_map([], |row| (0..columns).map(|it| row.get(it)).collect());
    rows.unwrap().map(Result::unwrap).collect()
}

/// Runs `mistake`, `later` and `recipe`. The result must be that of `later` alone.
fn check(mistake: &str, later: &str, recipe: &str) {
    let (node, folder) = (Node::open(), tempfile::tempdir().unwrap());
    let (db, lost): (Db, _) = (Db::new(node.raft.clone()), folder.path().join("lost.db"));
    node.runtime.block_on(async {
        db.migrate(&[
            Migration::new("t", crate::sql::SCHEMA),
            Migration::new("orders", SCHEMA),
        ])
        .await
        .unwrap();
        db.backup(&lost).await.unwrap();
        db.execute(mistake, []).await.unwrap();
        db.execute(later, []).await.unwrap();
    });
    let live = |sql: &'static str| {
        node.runtime
            .block_on(db.read(move |db| Ok(values(db, sql))))
            .unwrap()
    };
    let audit = live(AUDIT);

    let functions = MANUAL
        .split("```")
        .find(|block| block.contains("write_back()"))
        .unwrap()
        .trim_start_matches("sh");
    let programs = Path::new(env!("CARGO_BIN_EXE_raftctl")).parent().unwrap();
    let mut shell = processes::command("bash");
    shell.args([
        "-c",
        &format!("PATH={programs:?}:$PATH\n{functions}\n{recipe}"),
    ]);
    shell
        .env("RAFTCTL_NODE", node.server.url())
        .current_dir(&folder);
    let ended = processes::run("the recipe", shell, Duration::from_secs(300)).unwrap();
    assert!(ended.status.success(), "{}", ended.stderr);

    let expected = Connection::open(lost).unwrap();
    expected.execute_batch(later).unwrap();
    for sql in CONTENT {
        let (found, expected) = (live(sql), values(&expected, sql));
        assert_eq!(found.len(), expected.len(), "{sql}");
        found
            .iter()
            .zip(&expected)
            .for_each(|(found, expected)| assert_eq!(found, expected));
    }
    assert!(live(AUDIT) == audit, "a trigger has fired");
}

/// Returns the manual's lines that begin with `upload`, in the block that contains `text`.
fn recipe(text: &str) -> &'static str {
    let block = MANUAL
        .split("```")
        .find(|block| block.starts_with("sh\nupload") && block.contains(text))
        .unwrap();
    block["sh".len()..]
        .split(" --expect")
        .next()
        .unwrap()
        .trim()
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow, and needs sqlite3 and jq"]
    fn a_large_deletion_is_undone() {
        let recipe = format!("{} --expect 1492 && {LINES}", recipe("id > 7"));
        check(
            "DELETE FROM orders WHERE id > 7",
            "INSERT INTO orders (item) VALUES ('later')",
            &recipe,
        );
    }

    #[test]
    #[ignore = "slow, and needs sqlite3 and jq"]
    fn an_overwritten_column_is_restored() {
        let recipe = recipe("UPDATE").replace("item", "[unit price]");
        check(
            "UPDATE orders SET [unit price] = 'unknown'",
            "UPDATE orders SET [unit price] = 5 WHERE id = 3",
            &recipe,
        );
    }

    #[test]
    #[ignore = "slow, and needs sqlite3 and jq"]
    fn a_dropped_table_is_restored() {
        check("DROP TABLE t", "SELECT 1", "recreate t");
        check(
            "DROP TABLE [order lines]",
            "SELECT 1",
            "recreate 'order lines'",
        );
        let recipe = format!("recreate orders && {LINES}");
        check(
            "DROP TABLE orders",
            "INSERT INTO audit (what) VALUES ('later')",
            &recipe,
        );
    }
}
