//! Single rows, named parameters, returned rows, conflicts and math functions.

use rusqlite::Row;
use rusqlite::functions::FunctionFlags;
use test_cluster::Cluster;
use test_support::asynchronous::wait_until;

use super::cluster::{select, start_with_users};
use super::rows;
use crate::{Application, Connection, Context, Db, Error, Options, Statement, named_params};

fn user(row: &Row<'_>) -> rusqlite::Result<(i64, String)> {
    Ok((row.get("id")?, row.get("name")?))
}

#[tokio::test]
async fn a_numbered_name_never_receives_another_value() {
    let (_cluster, nodes) = start_with_users(1).await;
    let db = &nodes[0];
    let insert = "INSERT INTO users (id, name) VALUES ($1, $2), ($2, $1)";
    db.execute(insert, (1, 2)).await.unwrap();

    let update = "UPDATE users SET name = $2 WHERE id = $1";
    let errors = [
        db.execute(update, (1, 2)).await.unwrap_err(),
        db.transaction([Statement::new(update, (1, 2))])
            .await
            .unwrap_err(),
        db.query("SELECT $2, $1", (1, 2), |_| Ok(()))
            .await
            .unwrap_err(),
    ];
    for error in errors {
        assert!(
            error.to_string().contains("Write ?1 instead of $1"),
            "{error}"
        );
        assert!(error.is_certainly_not_applied());
    }

    db.execute(update, named_params! {"$1": 1, "$2": "ann"})
        .await
        .unwrap();
    assert_eq!(
        select(db, "SELECT name FROM users ORDER BY id").await,
        "ann, 1"
    );
}

#[tokio::test]
async fn one_function_converts_queried_and_returned_rows() {
    let (_cluster, nodes) = start_with_users(1).await;
    let db = nodes[0].clone();
    // The futures are `Send`.
    let task = tokio::spawn(async move {
        let insert = "INSERT INTO users (name, id) VALUES (:name, @id), (:name || ':id', $other) RETURNING *";
        let done = db
            .execute(
                insert,
                named_params! {"$other": 8, "@id": 7, ":name": "ann"},
            )
            .await
            .unwrap();
        let expected = [(7, "ann".to_owned()), (8, "ann:id".to_owned())];
        assert_eq!(db.returned_rows(&done, user).await.unwrap(), expected);
        assert_eq!(
            db.query("SELECT * FROM users ORDER BY id", [], user)
                .await
                .unwrap(),
            expected
        );

        let find = "SELECT * FROM users WHERE id >= :id ORDER BY id";
        assert_eq!(
            db.query_row(find, named_params! {":id": 0}, user)
                .await
                .unwrap(),
            expected[0]
        );
        assert_eq!(
            db.query_optional(find, [8], user).await.unwrap(),
            Some(expected[1].clone())
        );
        assert_eq!(db.query_optional(find, [9], user).await.unwrap(), None);
        let missing = db.query_row(find, [9], user).await;
        assert!(matches!(
            missing,
            Err(Error::Sqlite(rusqlite::Error::QueryReturnedNoRows))
        ));

        let delete = |id| {
            Statement::new(
                "DELETE FROM users WHERE id = ?1 RETURNING upper(name) AS name, id",
                [id],
            )
        };
        let done = db.transaction([delete(9), delete(7)]).await.unwrap();
        assert_eq!(db.returned_rows(&done[0], user).await.unwrap(), []);
        assert_eq!(
            db.returned_rows(&done[1], user).await.unwrap(),
            [(7, "ANN".to_owned())]
        );
    });
    task.await.unwrap();
}

#[tokio::test]
async fn errors_say_what_is_wrong() {
    let (_cluster, nodes) = start_with_users(1).await;
    let db = &nodes[0];
    let insert = |values, params| {
        db.execute(
            &format!("INSERT INTO users (id, name) VALUES ({values})"),
            params,
        )
    };
    let large = db.execute("SELECT ?1", [vec![0u8; 1 << 20]]);
    for (result, expected) in [
        (
            insert(":id, :name", named_params! {":id": 1}).await,
            ":name has no value",
        ),
        (
            insert(":id, 'a'", named_params! {":id": 1, ":nmae": 2}).await,
            "no parameter :nmae",
        ),
        (
            insert(":id, ?", named_params! {":id": 1}).await,
            "? has no name",
        ),
        (large.await, "max_command_bytes"),
    ] {
        let error = result.unwrap_err();
        assert!(
            error.to_string().contains(expected) && error.is_certainly_not_applied(),
            "{error}"
        );
    }
    let error = db
        .query("UPDATE users SET name = 1", [], user)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("use `execute`"), "{error}");

    let guarded = |sql| db.transaction([Statement::new(sql, []).expect_changes(1)]);
    assert!(
        guarded("DELETE FROM users")
            .await
            .unwrap_err()
            .is_conflict()
    );
    assert!(
        !guarded("DELETE FROM nothing")
            .await
            .unwrap_err()
            .is_conflict()
    );
}

/// Has its own `ceil`, and a timer that needs `floor`.
struct Rounding;

impl Application for Rounding {
    type Command = ();
    type Response = String;

    fn apply(db: &Connection, _: Context, (): &()) -> Result<String, Error> {
        Ok(rows(db, "SELECT floor(2.5)").unwrap_or_default() + &rows(db, "SELECT ceil(2.5)")?)
    }

    fn next_deadline(db: &Connection) -> Result<Option<u64>, Error> {
        let due: Option<i64> =
            db.query_row("SELECT floor(min(due)) FROM timers", [], |row| row.get(0))?;
        Ok(due.map(i64::cast_unsigned))
    }

    fn on_deadline(db: &Connection, _: Context) -> Result<(), Error> {
        Ok(db.execute_batch("DELETE FROM timers")?)
    }

    fn setup(db: &Connection) -> rusqlite::Result<()> {
        db.create_scalar_function("CEIL", -1, FunctionFlags::SQLITE_DETERMINISTIC, |_| {
            Ok("own")
        })
    }
}

#[tokio::test]
async fn commands_have_the_exact_math_functions_from_the_switch_on() {
    let cluster = Cluster::in_folders(1);
    let config = || cluster.config(1).at_library_version(2);
    let start = || {
        Db::<Rounding>::start_with(
            config(),
            Options::new().initial_schema("CREATE TABLE timers (due); CREATE TABLE n (x)"),
        )
    };
    let db = start().await.unwrap();
    let error = db
        .execute("INSERT INTO n VALUES (sqrt(4))", [])
        .await
        .unwrap_err();
    assert!(error.to_string().contains("library version 3"), "{error}");
    assert_eq!(db.apply(&()).await.unwrap(), "own");
    let sql = "SELECT floor(-2.5), floor(7), floor(' 2.5'), floor('inf'), floor(NULL), ceil(1), ceiling(2.1), trunc(-2.9),
        sqrt(16), sqrt(-1), mod(-7, 4), mod(1, 0), degrees(pi()), pow(2, 10), log(100), ln(0), cos(0)";
    assert_eq!(
        select(&db, sql).await,
        "-3.0|7|2.0|NULL|NULL|own|3.0|-2.0|4.0|NULL|-3.0|NULL|180.0|1024.0|2.0|NULL|1.0"
    );

    db.execute("INSERT INTO timers VALUES (1)", [])
        .await
        .unwrap();
    db.raft().allow_upgrade().await.unwrap();
    wait_until("the timer", async || {
        select(&db, "SELECT * FROM timers").await.is_empty()
    })
    .await;
    db.execute("CREATE INDEX rounded ON n (floor(x))", [])
        .await
        .unwrap();
    db.execute("INSERT INTO n VALUES (sqrt(9))", [])
        .await
        .unwrap();
    assert_eq!(db.apply(&()).await.unwrap(), "2.0own");
    let error = db
        .execute("INSERT INTO n VALUES (pow(2, 2))", [])
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("only a read may call it"),
        "{error}"
    );

    // A restart finds the same deadline as the running node. This one is far enough away to be still pending.
    let now_ms = db
        .raft()
        .read_with_time(|_: &crate::Sqlite<Rounding>, now_ms| now_ms)
        .await
        .unwrap()
        .value;
    db.execute(
        "INSERT INTO timers VALUES (?1)",
        [now_ms.cast_signed() + 2000],
    )
    .await
    .unwrap();
    db.raft().shutdown().await.unwrap();
    let db = start().await.unwrap();
    wait_until("the timer after a restart", async || {
        select(&db, "SELECT * FROM timers").await.is_empty()
    })
    .await;

    // A replay of the whole log refuses the first command again.
    db.raft().shutdown().await.unwrap();
    std::fs::remove_dir_all(cluster.data_dir(1).join("state")).unwrap();
    let db = start().await.unwrap();
    assert_eq!(
        select(&db, "SELECT x FROM n WHERE floor(x) > 0").await,
        "3.0"
    );
    db.raft().compare().await.unwrap();
    assert_eq!(db.raft().health().await.unwrap().warnings, []);
    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn an_error_after_a_write_does_not_invite_a_retry() {
    let (_cluster, nodes) = start_with_users(1).await;
    let db = &nodes[0];
    let done = db
        .execute("INSERT INTO users (name) VALUES ('ann') RETURNING name", [])
        .await
        .unwrap();
    let mut errors = vec![db.returned_rows(&done, user).await.unwrap_err()];
    errors.extend(
        [(0, 0), (0, 1), (1, 0)]
            .map(|(row, column)| done.get::<i64>(row, column).unwrap_err().into()),
    );
    db.execute("DROP TABLE users", []).await.unwrap();
    errors.push(db.returned_rows(&done, |_| Ok(())).await.unwrap_err());
    db.raft().shutdown().await.unwrap();
    errors.push(db.returned_rows(&done, |_| Ok(())).await.unwrap_err());
    assert!(
        !errors.iter().any(Error::is_certainly_not_applied),
        "{errors:#?}"
    );
}
