//! Folders of migrations, existing databases, and the size of the files.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use raft_actor::DiskStateMachine as _;
use rusqlite::OpenFlags;

use super::replica::{Command, Machine, Replica};
use super::rows;
use crate::{Connection, Migration, write_first_state};

/// The name and the content of each file.
type Files<'a> = &'a [(&'a str, &'a [u8])];

fn migrations(files: Files<'_>) -> Result<Vec<Migration>, String> {
    let folder = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let file = folder.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, content).unwrap();
    }
    Migration::from_dir(folder.path()).map_err(|error| error.to_string())
}

#[test]
fn a_folder_of_migrations_is_read_in_numerical_order() {
    let order = |files: &[(&str, &[u8])]| {
        migrations(files)
            .unwrap()
            .into_iter()
            .map(|migration| migration.sql)
            .collect::<String>()
    };
    let sqlx: &[(&str, &[u8])] = &[
        ("10_c.sql", b"c"),
        ("2-2fa.up.sql", b"b"),
        ("2-2fa.down.sql", b"x"),
        ("001_a.SQL", b"a"),
        ("README.md", b"x"),
        ("._001_a.sql", b"x"),
    ];
    assert_eq!(order(sqlx), "abc");
    let diesel: &[(&str, &[u8])] = &[
        ("2026-01-02-030405_d/up.sql", b"d"),
        ("2025-12-31-000000-0001_c/up.sql", b"c"),
        ("2025-12-31-000000-0000_b/up.sql", b"b"),
        ("2025-12-31-000000-0000_b/down.sql", b"x"),
        ("00000000000000_diesel_initial_setup/up.sql", b"a"),
    ];
    assert_eq!(order(diesel), "abcd");
}

#[test]
fn a_wrong_folder_of_migrations_is_refused_with_the_reason() {
    let cases: [(Files<'_>, &str); 5] = [
        (&[], "has no NAME.sql"),
        (
            &[("users.sql", b"")],
            "users.sql: the name of a migration must begin",
        ),
        (
            &[("1_a.sql", b""), ("01_b.sql", b"")],
            "have the same number",
        ),
        (&[("1_a/down.sql", b"")], "up.sql"),
        (&[("1_a.sql", b"\xff\xfea\0")], "not UTF-8"),
    ];
    for (files, expected) in cases {
        let error = migrations(files).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

pub(super) fn create(file: &Path, sql: &str) -> Connection {
    let db = Connection::open(file).unwrap();
    db.execute_batch(sql).unwrap();
    db
}

/// Returns a replica that starts from `file`, as with `Config::first_state`.
pub(super) fn start_from(file: &Path) -> Result<Replica, String> {
    let mut bytes = Vec::new();
    let folder = tempfile::tempdir().unwrap();
    let empty = Replica::new();
    let write = empty
        .machine
        .first_state(file)
        .map_err(|error| error.to_string())?;
    write(&mut bytes).unwrap();
    Machine::restore(folder.path(), 0, &mut bytes.as_slice()).unwrap();
    Ok(Replica {
        machine: Machine::open(folder.path()).unwrap(),
        folder,
    })
}

#[test]
fn an_existing_database_is_taken_with_its_wal_and_its_migrations() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    let schema = "CREATE TABLE a (x)";
    let _open = create(
        &path("app.db"),
        &format!("PRAGMA journal_mode = WAL; {schema}; INSERT INTO a VALUES (7)"),
    );
    // These are the files of a program that was killed.
    fs::copy(path("app.db"), path("killed.db")).unwrap();
    fs::copy(path("app.db-wal"), path("killed.db-wal")).unwrap();
    for name in ["app.db", "killed.db"] {
        assert_eq!(
            start_from(&path(name))
                .unwrap()
                .query("SELECT x FROM a")
                .unwrap(),
            "7"
        );
    }

    write_first_state(
        path("app.db"),
        path("new/first"),
        &[Migration::new("a", schema)],
    )
    .unwrap();
    let error = write_first_state(path("app.db"), path("new/first"), &[]).unwrap_err();
    assert!(error.to_string().contains("already exists"), "{error}");
    assert_eq!(fs::read_dir(path("new")).unwrap().count(), 1);
    let mut replica = start_from(&path("new/first")).unwrap();
    replica.apply(
        1,
        &[Command::Migrations(vec![
            schema.into(),
            "ALTER TABLE a ADD y DEFAULT 8".into(),
        ])],
    );
    assert_eq!(replica.query("SELECT * FROM a").unwrap(), "7|8");
}

#[test]
fn a_database_that_cannot_be_replicated_is_refused_with_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("app.db");
    let refusal = |expected: &str| {
        let error = start_from(&file).map(drop).unwrap_err();
        assert!(error.contains(expected), "{error}");
        fs::remove_file(&file).unwrap();
    };

    drop(create(
        &file,
        "CREATE TABLE a AS SELECT zeroblob(50000) AS x",
    ));
    let whole = fs::read(&file).unwrap();
    for len in [
        0,
        100,
        8192,
        whole.len() - 4096,
        whole.len() - 512,
        whole.len() - 1,
    ] {
        fs::write(&file, &whole[..len]).unwrap();
        refusal("truncated");
    }

    fs::write(&file, [b'x'; 4096]).unwrap();
    refusal("not a SQLite database");

    drop(create(
        &file,
        "CREATE TABLE a (x); INSERT INTO a (rowid) VALUES (9223372036854775807)",
    ));
    refusal("in the table a, the rowid");

    drop(create(
        &file,
        "CREATE VIRTUAL TABLE o USING fts4(x); INSERT INTO o (o) VALUES ('automerge=2')",
    ));
    refusal("automerge");

    drop(create(
        &file,
        "CREATE TABLE a (x UNIQUE); INSERT INTO a VALUES ('indexed')",
    ));
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&file, bytes).unwrap();
    refusal("REINDEX");
}

#[test]
fn old_violations_of_foreign_keys_block_neither_migrations_nor_commits() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("app.db");
    let sql = "PRAGMA foreign_keys = OFF; CREATE TABLE p (id INTEGER PRIMARY KEY);
        CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED); INSERT INTO c VALUES (1)";
    drop(create(&file, sql));
    let commands = [
        Command::Migrations(vec!["ALTER TABLE c RENAME TO d".into()]),
        Command::Script(
            vec![
                "INSERT INTO d VALUES (1)".into(),
                "INSERT INTO p VALUES (1)".into(),
            ],
            true,
        ),
        Command::sql("INSERT INTO d VALUES (2)"),
    ];
    let answers = start_from(&file).unwrap().apply(1, &commands);
    assert_eq!(
        Vec::from_iter(answers.iter().map(Result::is_ok)),
        [true, true, false]
    );
}

#[test]
fn shrinking_changes_nothing_that_a_command_can_see_although_another_program_has_the_file_open() {
    let mut replica = Replica::new();
    let schema = "CREATE TABLE gone (id INTEGER PRIMARY KEY AUTOINCREMENT); CREATE TABLE a (x);
        CREATE VIEW v AS SELECT x FROM a; CREATE TABLE b (x); CREATE INDEX by_x ON b (x); CREATE TABLE c (x);
        DROP TABLE gone; INSERT INTO a VALUES (zeroblob(900000)), (2); DELETE FROM a WHERE rowid = 1";
    replica.apply(1, &[Command::Migrations(vec![schema.into()])]);
    let file = replica.machine.file();
    let dump = replica.dump();
    let shell = Connection::open_with_flags(&file, OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    assert_eq!(rows(&shell, "SELECT rowid, x FROM a").unwrap(), "2|2");
    // The file keeps its owner and its permissions, because it is not replaced.
    let link = replica.folder.path().join("link");
    fs::hard_link(&file, &link).unwrap();

    let mut replica = replica.shrink();
    assert_eq!(replica.dump(), dump);
    assert_eq!(replica.machine.records(0).unwrap().len(), 1);
    let bytes = |file| fs::metadata(file).unwrap().len();
    assert!(bytes(&file) + replica.machine.pool.wal_bytes() < 90_000);
    assert_eq!(bytes(&link), bytes(&file));
    replica.apply(2, &[Command::sql("INSERT INTO a VALUES (3)")]);
    let all = "SELECT a.rowid, x, integrity_check FROM a, pragma_integrity_check";
    assert_eq!(rows(&shell, all).unwrap(), "2|2|ok, 3|3|ok");
    assert_eq!(replica.restart().query(all).unwrap(), "2|2|ok, 3|3|ok");
}

#[test]
fn no_file_is_written_beside_the_leftovers_of_another_database() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    drop(create(&path("app.db"), "CREATE TABLE a (x)"));
    for leftover in ["first-wal", "first-shm", "first-journal"] {
        fs::write(path(leftover), "old").unwrap();
        let error = write_first_state(path("app.db"), path("first"), &[]).unwrap_err();
        assert!(error.to_string().contains(leftover), "{error}");
        assert!(!path("first").exists());
        fs::remove_file(path(leftover)).unwrap();
    }
}

#[test]
fn the_wal_restarts_although_the_writer_never_pauses() {
    let mut replica = Replica::new();
    replica.apply(
        1,
        &[Command::sql("CREATE TABLE a AS SELECT 0 AS n, '' AS x")],
    );
    let update = [Command::sql(
        "UPDATE a SET n = n + 1, x = printf('%.500000c', char(65 + n % 2))",
    )];
    // The header of the WAL counts its restarts.
    let wal = replica.machine.pool.wal.clone();
    let restarts = || {
        let mut header = [0; 16];
        std::io::Read::read_exact(&mut fs::File::open(&wal).unwrap(), &mut header).unwrap();
        header[15]
    };
    let updates = (1..4000).find(|count| {
        replica.apply(count + 1, &update);
        restarts() >= 3
    });
    let stored = replica.restart().query("SELECT n FROM a").unwrap();
    assert_eq!(stored, updates.unwrap().to_string());
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_wal_stays_bounded_under_overlapping_reads() {
        let mut replica = Replica::new();
        replica.apply(
            1,
            &[Command::sql("CREATE TABLE a AS SELECT 0 AS n, '' AS x")],
        );

        let reader = replica.machine.reader();
        let is_done = AtomicBool::new(false);
        let wal = replica.folder.path().join("db-wal");
        let largest = std::thread::scope(|scope| {
            for pause_ms in [31, 37, 41, 43, 47, 53] {
                let reader = &reader;
                let is_done = &is_done;
                scope.spawn(move || {
                    for _ in (0..10_000).take_while(|_| !is_done.load(Relaxed)) {
                        let read = reader.read(|db| {
                            let before = rows(db, "SELECT n FROM a")?;
                            std::thread::sleep(Duration::from_millis(pause_ms));
                            Ok(before == rows(db, "SELECT n FROM a")?)
                        });
                        assert!(read.unwrap());
                    }
                });
            }

            // This writes 200 MB.
            let sizes = (2..402).map(|index| {
                replica.apply(
                    index,
                    &[Command::sql(
                        "UPDATE a SET n = n + 1, x = printf('%.500000c', char(65 + n % 2))",
                    )],
                );
                // The writer does not wait for the reads, so the WAL grows while they end.
                std::thread::sleep(Duration::from_millis(10));
                fs::metadata(&wal).unwrap().len()
            });
            let largest = sizes.max();
            is_done.store(true, Relaxed);
            largest.unwrap()
        });

        assert!(largest < 100 << 20, "{largest}");
    }
}
