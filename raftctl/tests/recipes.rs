//! Undoes mistakes with `raftctl-undo`, as `docs/undo.md` shows, and compares every value with its type.

use std::path::Path;
use std::time::Duration;

use raft_sqlite::rusqlite::types::Value;
use raft_sqlite::{Connection, Db, Migration};
use tempfile::TempDir;

use crate::common::block_on;
use crate::sql::start_open_node;

const MANUAL: &str = include_str!("../../docs/undo.md");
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
        (NULL), (-9223372036854775808), (1.7976931348623157e308), (5e-324), (1e18), (9e999), (-9e999),
        ('a' || char(0) || 'b'), (CAST(x'61ff' AS TEXT)), ('it''s $HOME'), (replace(hex(zeroblob(150000)), '00', 'é' || char(13, 10))));
    CREATE TRIGGER z AFTER INSERT ON Orders BEGIN INSERT INTO audit (what) VALUES ('z'); END;
    CREATE TRIGGER "a ""1""" AFTER INSERT ON orders BEGIN -- the second one
        INSERT INTO audit (what) VALUES ('a'); END;
    CREATE TRIGGER u AFTER UPDATE ON orders BEGIN INSERT INTO audit (what) VALUES ('u'); END;
    CREATE TRIGGER lines AFTER INSERT ON "order lines" BEGIN INSERT INTO audit (what) VALUES ('$l \n'); END;
    CREATE VIEW names AS SELECT item FROM orders;
    CREATE TRIGGER names INSTEAD OF INSERT ON names BEGIN INSERT INTO orders (item) VALUES (new.item); END"#;
/// A table `t` with two rows and a trigger.
const SMALL_SCHEMA: &str = "INSERT INTO t VALUES (1), (2);
    CREATE TRIGGER closed BEFORE INSERT ON t BEGIN SELECT RAISE(ABORT, 'fired'); END";
const UPLOAD: &str = "raftctl-undo upload 'SELECT v FROM t'";
const WRITE_BACK: &str = "raftctl-undo write-back 'INSERT INTO t SELECT * FROM lost_rows'";
const LINES: &str = r#"raftctl-undo upload "SELECT $(raftctl-undo columns 'order lines') FROM [order lines]" &&
    raftctl-undo write-back "INSERT OR ABORT INTO [order lines] SELECT * FROM lost_rows""#;
const DEFINITIONS: &str =
    "SELECT sql FROM sqlite_schema WHERE name NOT GLOB 'raft_*' ORDER BY name";
const AUDIT: &str =
    "SELECT * FROM audit UNION ALL SELECT * FROM sqlite_sequence WHERE name = 'audit'";
const CONTENT: [&str; 6] = [
    "SELECT rowid, v FROM t",
    "SELECT * FROM orders",
    "SELECT id, [order], typeof(value), iif(typeof(value) = 'text', hex(value), value) FROM [order lines]",
    "SELECT * FROM sqlite_sequence WHERE name = 'orders'",
    DEFINITIONS,
    "SELECT name FROM sqlite_schema WHERE type = 'trigger' ORDER BY lower(tbl_name), rowid",
];

fn values(db: &Connection, sql: &str) -> Vec<Vec<Value>> {
    let mut select = db.prepare(sql).unwrap();
    let columns = select.column_count();
    let rows = select.query_map([], |row| (0..columns).map(|it| row.get(it)).collect());
    rows.unwrap().map(Result::unwrap).collect()
}

/// A node on which a mistake was made, and a folder whose `lost.db` has the state before the mistake.
struct Incident {
    db: Db,
    node: test_cluster::Cluster,
    folder: TempDir,
}

impl Incident {
    fn new(schema: &'static str, mistake: &[&str]) -> Self {
        let node = start_open_node();
        let folder = tempfile::tempdir().unwrap();
        let db: Db = Db::new(node.raft(1));
        let migrations = [
            Migration::new("t", crate::sql::SCHEMA),
            Migration::new("schema", schema),
        ];

        block_on(async {
            db.migrate(&migrations).await.unwrap();
            db.backup(folder.path().join("lost.db")).await.unwrap();
            for sql in mistake {
                db.execute(sql, []).await.unwrap();
            }
        });
        Self { db, node, folder }
    }

    fn lost(&self) -> Connection {
        Connection::open(self.folder.path().join("lost.db")).unwrap()
    }

    fn live(&self, sql: &'static str) -> Vec<Vec<Value>> {
        let read = self.db.read(move |db| Ok(values(db, sql)));
        block_on(read).unwrap()
    }

    /// Runs shell commands, and checks their exit code and that their output contains `text`.
    #[track_caller]
    fn run(&self, commands: &str, code: i32, text: &str) {
        let scripts = env!("CARGO_MANIFEST_DIR");
        let programs = Path::new(env!("CARGO_BIN_EXE_raftctl")).parent().unwrap();
        let mut shell = processes::command("bash");
        shell
            .args([
                "-c",
                &format!("PATH={scripts:?}:{programs:?}:$PATH\n{commands}"),
            ])
            .env("RAFTCTL_NODE", self.node.url(1))
            .current_dir(&self.folder);

        let ended = processes::run("the recipe", shell, Duration::from_secs(300)).unwrap();
        let output = ended.stdout + &ended.stderr;
        assert_eq!(ended.status.code(), Some(code), "{commands}: {output}");
        assert!(output.contains(text), "{commands}: {output}");
    }

    /// Checks that a query has the same result on the node as in `lost.db`.
    #[track_caller]
    fn assert_restored(&self, sql: &'static str) {
        let found = self.live(sql);
        let expected = values(&self.lost(), sql);
        assert_eq!(found.len(), expected.len(), "{sql}");
        for (found, expected) in found.iter().zip(&expected) {
            assert_eq!(found, expected, "{sql}");
        }
    }
}

/// Runs `mistake`, `later` and `recipe`. The result must be that of `later` alone.
fn check(mistake: &str, later: &str, recipe: &str) {
    let incident = Incident::new(SCHEMA, &[mistake, later]);
    let audit = incident.live(AUDIT);

    incident.run(recipe, 0, "");

    incident.lost().execute_batch(later).unwrap();
    for sql in CONTENT {
        incident.assert_restored(sql);
    }
    assert!(incident.live(AUDIT) == audit, "a trigger has fired");
}

/// Returns shell commands that run `command`, and run `action` just before it sends a script that contains `text`.
fn intercept(command: &str, text: &str, action: &str) -> String {
    format!(
        r#"raftctl() {{
            local script=
            if [[ $* == *--file* ]]; then script=$(cat); fi
            if [[ $script == *"{text}"* ]]; then {action}; fi
            command raftctl "$@" <<<"$script"
        }}
        export -f raftctl
        TMPDIR=$PWD {command} || exit $?"#
    )
}

/// Returns the manual's commands that upload and write back, from the block that contains `text`.
fn recipe(text: &str) -> &'static str {
    let block = MANUAL
        .split("```")
        .filter_map(|block| block.strip_prefix("sh\n"))
        .find(|block| block.trim_start().starts_with("raftctl-undo upload") && block.contains(text))
        .unwrap();
    block.split(" --expect").next().unwrap().trim()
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
        check("DROP TABLE t", "SELECT 1", "raftctl-undo recreate t");
        check(
            "DROP TABLE [order lines]",
            "SELECT 1",
            "raftctl-undo recreate 'order lines'",
        );
        let recipe = format!("raftctl-undo recreate orders && {LINES}");
        check(
            "DROP TABLE orders",
            "INSERT INTO audit (what) VALUES ('later')",
            &recipe,
        );
    }

    #[test]
    #[ignore = "needs sqlite3 and jq"]
    fn names_can_contain_any_character() {
        let schema = r#"CREATE TABLE "-it's [a] ""$b"" & %s" ("x]'"" @,y", _rowid_, "true" DEFAULT 'yes');
            INSERT INTO "-it's [a] ""$b"" & %s" (rowid, "x]'"" @,y", _rowid_) VALUES (5, 'a', 9)"#;
        let incident = Incident::new(schema, &[r#"DROP TABLE "-it's [a] ""$b"" & %s""#]);

        let commands = r#"mkdir "it's 100%" && cp lost.db "./-a 'b'.db" &&
            TMPDIR="$PWD/it's 100%" raftctl-undo --db "-a 'b'.db" recreate -- "-IT'S [a] \"\$b\" & %s" &&
            rmdir "it's 100%""#;
        incident.run(commands, 0, "restored 1 of 1 rows");
        incident.assert_restored(r#"SELECT rowid, * FROM "-it's [a] ""$b"" & %s""#);
        incident.assert_restored(DEFINITIONS);
    }

    #[test]
    #[ignore = "needs sqlite3 and jq"]
    fn orphans_are_skipped_only_on_request_and_can_be_written_back() {
        // Row 1 loses its parent, and rows 2 and 3 depend on row 1. Row 4 needs its parent's collation and affinity.
        let schema = "CREATE TABLE teams (number TEXT, city TEXT COLLATE NOCASE, PRIMARY KEY (city, number));
            CREATE TABLE staff (id INTEGER PRIMARY KEY, boss REFERENCES Staff, city, team,
                FOREIGN KEY (city, team) REFERENCES teams);
            INSERT INTO teams VALUES (1, 'oslo'), (2, 'oslo');
            INSERT INTO staff VALUES (1, NULL, 'oslo', '1'), (2, 1, 'oslo', '2'), (3, 2, NULL, NULL),
                (4, NULL, 'OSLO', 2), (5, 4, 'rome', NULL)";
        let incident = Incident::new(
            schema,
            &["DROP TABLE staff", "DELETE FROM teams WHERE number = 1"],
        );

        incident.run("raftctl-undo recreate staff", 1, "--skip-orphans");
        incident.run(
            "raftctl-undo recreate staff --skip-orphans",
            0,
            "restored 2 of 5 rows",
        );
        incident.assert_restored("SELECT * FROM staff WHERE id > 3");

        let insert = "raftctl-undo write-back 'INSERT INTO staff SELECT id, boss, city, NULL FROM lost_rows'";
        incident.run(insert, 0, "changed 3 rows");
        incident.assert_restored("SELECT id, boss, city FROM staff");
        incident.assert_restored(DEFINITIONS);
    }

    #[test]
    #[ignore = "needs sqlite3 and jq"]
    fn a_search_index_is_recreated_only_if_it_stores_its_text() {
        let schema = "CREATE VIRTUAL TABLE stored USING fts5(text);
            CREATE VIRTUAL TABLE contentless USING fts5(text, content = '');
            INSERT INTO stored (rowid, text) VALUES (7, 'tea')";
        let incident = Incident::new(schema, &["DROP TABLE stored", "DROP TABLE contentless"]);

        incident.run("raftctl-undo recreate contentless", 2, "stores no text");
        incident.run("raftctl-undo recreate stored", 0, "restored 1 of 1 rows");
        incident.assert_restored("SELECT rowid FROM stored('tea')");
    }

    #[test]
    #[ignore = "needs sqlite3 and jq"]
    fn misuse_is_explained_and_changes_nothing() {
        let incident = Incident::new(SMALL_SCHEMA, &[]);
        for (arguments, code, text) in [
            ("--help", 0, "Exit codes"),
            ("", 2, "see --help"),
            ("restore t", 2, "unknown command"),
            ("recreate t --force", 2, "unknown option"),
            ("recreate t --expect 2", 2, "only write-back"),
            ("recreate t --expect=2", 2, "only write-back"),
            ("--db=a=b.db recreate t", 2, "a=b.db is missing"),
            ("recreate t --db typo.db", 2, "typo.db is missing"),
            ("recreate t --db $BASH", 2, "cannot read"),
            ("recreate t", 2, "already has the table"),
            ("recreate typo", 2, "has no table"),
            ("upload 'SELECT 1 /*'", 1, "incomplete"),
            ("columns typo", 2, "has no table"),
            ("upload 'SELECT * FROM typo'", 1, "no such table"),
            ("upload 'SELECT \"typo\" FROM t'", 1, "no such column"),
            ("upload 'SELECT zeroblob(600000)'", 1, "upload has failed"),
            ("write-back t 'DELETE FROM t'", 2, "one argument"),
            ("write-back 'DELETE FROM t' --expect", 2, "needs a number"),
            ("write-back 'DELETE FROM t'", 2, "lost_rows is missing"),
        ] {
            incident.run(&format!("raftctl-undo {arguments}"), code, text);
        }
        incident.run(&format!("RAFTCTL_NODE= {UPLOAD}"), 2, "set RAFTCTL_NODE");

        for program in ["jq", "sqlite3", "raftctl"] {
            let commands = format!(
                r#"mkdir -p bin
                for name in bash jq sqlite3 raftctl raftctl-undo; do ln -sf "$(command -v $name)" bin/; done
                rm bin/{program}
                PATH=$PWD/bin {UPLOAD}"#
            );
            incident.run(&commands, 2, &format!("{program} is not in PATH"));
        }
        incident.assert_restored("SELECT v FROM t");
        incident.assert_restored(DEFINITIONS);
    }

    #[test]
    #[ignore = "needs sqlite3 and jq"]
    fn an_incomplete_upload_is_never_written_back() {
        let incident = Incident::new(SMALL_SCHEMA, &["DELETE FROM t"]);

        incident.run(&intercept(UPLOAD, "INSERT", "return 0"), 1, "0 of 2 rows");
        incident.run(&intercept(UPLOAD, "INSERT", "kill -TERM $$"), 143, "");
        incident.assert_restored(DEFINITIONS);

        incident.run(&intercept(UPLOAD, "INSERT", "kill -KILL $$"), 137, "");
        incident.run(WRITE_BACK, 2, "has not finished");
        incident.run(UPLOAD, 2, "DROP TABLE lost_rows");

        incident.run("raftctl sql --write 'DROP TABLE lost_rows'", 0, "");
        incident.run(&format!("{UPLOAD} && {WRITE_BACK}"), 0, "changed 2 rows");
    }

    #[test]
    #[ignore = "needs sqlite3 and jq"]
    fn a_refused_write_back_keeps_the_triggers_and_can_be_repeated() {
        let incident = Incident::new(SMALL_SCHEMA, &["DELETE FROM t"]);
        incident.run(UPLOAD, 0, "lost_rows: 2");

        for text in ["statement 4: no such table", "begins with statement 4"] {
            incident.run("raftctl-undo write-back 'DELETE FROM typo'", 1, text);
        }
        incident.run("raftctl-undo write-back 'DELETE FROM t /*'", 1, "no COMMIT");
        incident.run(&format!("{WRITE_BACK} --expect 3"), 1, "instead of 3");

        incident.run(&format!("{WRITE_BACK}' -- a comment'"), 0, "changed 2 rows");
        incident.assert_restored(DEFINITIONS);
    }

    #[test]
    #[ignore = "needs sqlite3 and jq"]
    fn a_trigger_that_changes_during_a_write_back_is_not_reverted() {
        let incident = Incident::new(SMALL_SCHEMA, &["DELETE FROM t"]);
        let change =
            "DROP TRIGGER closed; CREATE TRIGGER closed AFTER INSERT ON t BEGIN SELECT 1; END";
        let migrate = format!("command raftctl sql --write '{change}'");
        incident.run(UPLOAD, 0, "");

        incident.run(
            &intercept(WRITE_BACK, "DROP TRIGGER", &migrate),
            1,
            "a trigger has just changed",
        );
        incident.run(WRITE_BACK, 0, "changed 2 rows");

        incident.lost().execute_batch(change).unwrap();
        incident.assert_restored(DEFINITIONS);
    }
}
