//! `raftctl sql`, against a node with SQLite and its server.

use raft_http::axum::{Router, routing::post};
use raft_http::{Access, Api, HttpConfig, Right};
use raft_sqlite::{Db, Migration};
use serde_json::{Value, json};
use test_cluster::Cluster;
use test_support::http::{connect, send, write_request};
use test_support::wait_until;
use tokio::runtime::Runtime;

use crate::common::{block_on, patient, run};

pub(crate) const SCHEMA: &str = "CREATE TABLE t (v UNIQUE)";

fn start_node(has_sqlite: bool, access: Access, api: Api) -> Cluster {
    let mut cluster = Cluster::in_folders(1).configure(patient);
    block_on(async {
        let raft = if has_sqlite {
            let db = Db::start(cluster.config(1)).await.unwrap();
            db.migrate(&[Migration::new("t", SCHEMA)]).await.unwrap();
            db.raft().clone()
        } else {
            cluster.handle(1).await
        };
        cluster.adopt(1, raft);
        cluster.serve_node(1, api, |http| http.access(access)).await;
    });
    cluster
}

/// Starts a node with SQLite, whose server allows SQL without a token.
pub(crate) fn start_open_node() -> Cluster {
    start_node(true, Access::new().allow_sql(true), Api::new())
}

/// Runs `raftctl sql` after the shell command `setup`, checks its exit code, and returns all its output.
#[track_caller]
fn sql_after(node: &Cluster, setup: &str, args: &[&str], code: i32) -> String {
    let ended = run(setup, &[&["--node", node.url(1), "sql"], args].concat());
    let output = ended.stdout + &ended.stderr;
    assert_eq!(ended.status.code(), Some(code), "{args:?}: {output}");
    output
}

#[track_caller]
fn expect(node: &Cluster, args: &[&str], code: i32, text: &str) {
    let output = sql_after(node, "", args, code);
    assert!(output.contains(text), "{args:?}: {output}");
}

fn rows(node: &Cluster, sql: &str) -> Value {
    serde_json::from_str::<Value>(&sql_after(node, "", &["--json", sql], 0)).unwrap()["rows"].take()
}

#[test]
fn a_query_ends_when_its_client_has_gone() {
    const ROUTE: &str = "POST /v1/sql/query";
    let node = start_open_node();
    let port = node.server(1).addresses()[0].port();
    let endless = json!({
        "sql": "WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n",
        "timeout_ms": 600_000,
    });
    let is_accepted = || {
        send(port, ROUTE, &[], r#"{"sql":"SELECT 1"}"#)
            .unwrap()
            .status
            == 200
    };

    let mut clients = Vec::new();
    wait_until("two endless queries", || {
        let client = connect(port).unwrap();
        write_request(&client, ROUTE, &[], endless.to_string()).unwrap();
        clients.push(client);
        !is_accepted()
    });

    drop(clients);
    wait_until("their end", is_accepted);
}

#[test]
fn a_query_needs_admin_and_a_write_also_needs_write() {
    use Right::{Admin, Read, Write};
    let cases = [
        (vec![Read], Some("admin"), Some("admin")),
        (vec![Write], Some("admin"), Some("admin")),
        (vec![Admin], None, Some("write")),
        (vec![Admin, Write], None, None),
    ];
    let token = |number| format!("token-0123456789-{number}");
    let add = |access: Access, number: usize| access.token(token(number), cases[number].0.clone());
    let node = start_node(true, (0..cases.len()).fold(Access::new(), add), Api::new());
    for (number, (_, for_query, for_write)) in cases.iter().enumerate() {
        let setup = format!("export RAFTCTL_TOKEN={}", token(number));
        for (args, lacking) in [
            (&["SELECT 1"][..], for_query),
            (&["--write", "DELETE FROM t"], for_write),
        ] {
            let output = sql_after(&node, &setup, args, i32::from(lacking.is_some()));
            assert!(
                lacking.is_none_or(|it| output.contains(&format!("the permission `{it}`"))),
                "{output}"
            );
        }
    }
    expect(&node, &["SELECT 1"], 1, "send a valid token");
}

#[test]
fn a_node_without_sql_says_why() {
    let open = || Access::new().allow_sql(true);
    let own = Router::new().route(
        "/v1/sql/query",
        post(async || r#"{"columns": ["own route"], "rows": []}"#),
    );

    for (node, code, text) in [
        (
            start_node(false, open(), Api::new()),
            1,
            "does not use raft-actor-sqlite",
        ),
        (start_node(true, Access::new(), Api::new()), 1, "--http-sql"),
        (
            start_node(true, open(), Api::new().without_sql()),
            1,
            "has turned SQL off",
        ),
        (
            start_node(true, open(), Api::new().routes(Right::Read, own)),
            0,
            "own route",
        ),
    ] {
        expect(&node, &["SELECT 1"], code, text);
    }
}

#[test]
fn values_stay_exact_and_stay_text() {
    let node = start_open_node();
    let sql = r#"SELECT 9223372036854775807 AS "=a", -1.5 AS b, x'00ff' AS c, NULL AS d, '' AS e, ' =1+"1"' AS f,
        char(27) || '[2J' || char(13, 10, 13, 8238) AS g, CAST(x'ff' AS TEXT) AS h, 9e999 AS i"#;
    let row = json!([i64::MAX, -1.5, {"base64": "AP8="}, null, "", " =1+\"1\"", "\x1b[2J\r\n\r\u{202e}", {"base64": "/w=="}, "Inf"]);
    assert_eq!(rows(&node, sql), json!([row]));
    let csv = concat!(
        r#""'=a","b","c","d","e","f","g","h","i""#,
        "\n",
        r#"9223372036854775807,-1.5,x'00ff',,"","' =1+""1""","\u001b[2J"#,
        "\r\n",
        r#"\u000d\u202e",x'ff',"Inf""#,
        "\n"
    );
    assert_eq!(sql_after(&node, "", &["--csv", sql], 0), csv);
    let table = sql_after(&node, "", &[sql], 0);
    assert!(
        table.contains("9223372036854775807  -1.5  x'00ff'  NULL"),
        "{table}"
    );
    assert!(
        table.contains(r"\u{1b}[2J\r\n\r\u{202e}") && table.ends_with("(1 row)\n"),
        "{table}"
    );
}

#[test]
fn a_script_is_one_transaction_with_an_expected_total() {
    let node = start_open_node();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rows.sql");
    let script = "CREATE TABLE u (v); INSERT INTO t VALUES (1), ('a;b');\nINSERT INTO u VALUES (last_insert_rowid());";
    std::fs::write(&file, script).unwrap();
    let from_file = |rows| {
        [
            "--write",
            "--file",
            file.to_str().unwrap(),
            "--expect",
            rows,
        ]
    };

    expect(
        &node,
        &from_file("2"),
        1,
        "would change 3 rows instead of 2. Nothing was changed.",
    );
    let twice = "INSERT INTO t VALUES (1); INSERT INTO t VALUES (1)";
    expect(
        &node,
        &["--write", twice],
        1,
        "statement 2: UNIQUE constraint failed",
    );
    expect(
        &node,
        &["--write", twice, "--expect", "2"],
        1,
        "statement 2: UNIQUE constraint failed",
    );
    assert_eq!(rows(&node, "SELECT * FROM t"), json!([]));

    expect(&node, &from_file("3"), 0, "changed 3 rows");
    expect(
        &node,
        &["--write", "DELETE FROM t", "--expect", "1"],
        1,
        "changed 2 rows instead of 1",
    );
    assert_eq!(
        rows(&node, "SELECT * FROM t UNION ALL SELECT * FROM u"),
        json!([[1], ["a;b"], [2]])
    );
}

#[test]
fn the_log_shows_sql_but_not_the_secret() {
    let node = start_open_node();
    let secret = rows(&node, "SELECT secret FROM raft_meta")[0][0]["base64"].take();
    let bytes = |value: &Value| {
        serde_json::from_value::<raft_http::wire::Base64>(value.clone())
            .unwrap()
            .0
    };
    let secret = bytes(&secret);

    let client = raft_http::Client::new([node.url(1)]).unwrap();
    for path in ["/v1/log", "/v1/log?bytes=true"] {
        let page: Value = block_on(client.call(raft_http::Method::GET, path, None)).unwrap();
        let entries = page["entries"].as_array().unwrap();

        let texts: Vec<_> = entries
            .iter()
            .map(|entry| entry["sql"].as_str().unwrap())
            .collect();
        assert_eq!(
            texts,
            [
                "a check for new migrations",
                "migration \"t\": CREATE TABLE t (v UNIQUE)"
            ]
        );
        assert!(entries.iter().all(|it| {
            !bytes(&it["command_base64"])
                .windows(32)
                .any(|it| it == secret)
        }));
    }
}

#[test]
fn output_is_readable_and_no_larger_than_its_values() {
    let node = start_open_node();
    expect(
        &node,
        &["SELECT 'नमस्ते', 'می\u{200c}شود'"],
        0,
        "\nनमस्ते    می\u{200c}شود\n",
    );
    assert_eq!(
        sql_after(&node, "", &["--csv", "SELECT NULL AS a"], 0),
        "\"a\"\n\"\"\n"
    );
    let one_wide_value = "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 2000)
        SELECT iif(i = 7, hex(zeroblob(25000)), 'x') AS a, i FROM n";
    let table = sql_after(&node, "", &[one_wide_value], 0);
    assert!(
        table.len() < 100_000 && table.contains(&format!("x  6\n{}  7\nx  8", "0".repeat(50_000)))
    );
}

#[test]
fn a_write_says_that_it_does_not_show_rows() {
    let script = "INSERT INTO t VALUES (1), (2) RETURNING v; SELECT 1";
    expect(
        &start_open_node(),
        &["--write", script],
        0,
        "changed 2 rows\nthe statements have returned 3 rows",
    );
}

#[test]
fn a_stale_query_asks_the_node_that_is_furthest_ahead() {
    let runtime = Runtime::new().unwrap();
    let places = Cluster::in_folders(5);
    let start = async |id| -> Db { Db::start(places.config(id)).await.unwrap() };
    let nodes = runtime.block_on(async {
        let dbs = futures_util::future::join_all((1..=5).map(start)).await;
        dbs[0]
            .migrate(&[Migration::new("t", SCHEMA)])
            .await
            .unwrap();
        dbs[0].raft().shutdown().await.unwrap();
        dbs[1]
            .execute("INSERT INTO t VALUES ('newest')", [])
            .await
            .unwrap();
        dbs[1].read(|_| Ok(())).await.unwrap();
        for db in &dbs[1..] {
            db.raft().shutdown().await.unwrap();
        }

        // Two of five nodes elect no leader, so node 1 stays behind.
        let serve = async |id| {
            let db = start(id).await;
            let access = Access::new().allow_sql(true);
            let http = HttpConfig::new("127.0.0.1:0").access(access);
            (
                raft_http::serve(http, db.raft(), Api::new()).await.unwrap(),
                db,
            )
        };
        [serve(1).await, serve(2).await]
    });

    let urls = nodes.each_ref().map(|(server, _)| server.url()).join(",");
    let ended = run("", &["--node", &urls, "sql", "--stale", "SELECT v FROM t"]);
    assert!(
        ended.stdout.contains("newest"),
        "{}{}",
        ended.stdout,
        ended.stderr
    );

    let client = raft_http::Client::new([nodes[0].0.url()]).unwrap();
    let query = serde_json::from_str(r#"{"sql": "SELECT v FROM t", "timeout_ms": 200}"#).unwrap();
    // Queries that wait for the leader do not count towards the limit of two.
    let current = || client.call::<Value>(raft_http::Method::POST, "/v1/sql/query", Some(&query));
    let outcomes = runtime.block_on(async { tokio::join!(current(), current(), current()) });
    for outcome in <[_; 3]>::from(outcomes) {
        let error = outcome.unwrap_err();
        assert!(error.to_string().contains("after 200ms"), "{error}");
    }

    for (_, db) in nodes {
        runtime.block_on(db.raft().shutdown()).unwrap();
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_query_has_limits_and_cannot_write() {
        let node = start_open_node();
        let endless = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n)";

        // If they kept running, these queries would occupy all connections.
        for _ in 0..9 {
            expect(
                &node,
                &[
                    "--timeout",
                    "100ms",
                    &format!("{endless} SELECT max(i) FROM n"),
                ],
                1,
                "interrupted after 100ms",
            );
        }

        expect(
            &node,
            &[
                "--timeout",
                "60s",
                &format!("{endless} SELECT zeroblob(100000) FROM n"),
            ],
            1,
            "more than 16 MiB",
        );

        expect(&node, &["SELECT randomblob(900000000)"], 1, "too big");
        expect(&node, &["DELETE FROM t"], 1, "use --write");
        expect(&node, &["SELECT 1; SELECT 2"], 1, "a single statement");
        expect(&node, &["/* */"], 1, "no statement");
        expect(&node, &["--stale", "SELECT * FROM t"], 0, "(0 rows)");
    }

    #[test]
    #[ignore = "slow"]
    fn a_large_script_is_refused_with_the_limit_that_applies() {
        let node = start_open_node();
        let file = tempfile::NamedTempFile::new().unwrap();
        let args = ["--write", "--file", file.path().to_str().unwrap()];
        for (mib, limit) in [(2, "1048576"), (7, "1 MiB")] {
            std::fs::write(&file, format!("SELECT '{}'", "x".repeat(mib << 20))).unwrap();
            expect(&node, &args, 1, limit);
            expect(&node, &args, 1, "--first-state");
        }
        // The file is larger than the memory that the process may use.
        file.as_file().set_len(4 << 30).unwrap();
        let output = sql_after(&node, "ulimit -d 200000", &args, 1);
        assert!(
            output.contains("1 MiB") && output.contains("Nothing was changed"),
            "{output}"
        );
    }
}

#[test]
fn a_shorter_log_keeps_the_check_for_migrations_that_each_start_appends() {
    let node = start_open_node();
    let db: Db = Db::new(node.raft(1));
    let log_start = || block_on(node.raft(1).status()).unwrap().log_start;
    let shorten = || {
        let args = ["--node", node.url(1), "snapshot", "--shorten-log", "--yes"];
        wait_until("the shorter log", || run("", &args).status.success());
    };

    expect(&node, &["--write", "INSERT INTO t VALUES (1)"], 0, "");
    let inserted = block_on(node.raft(1).read_index()).unwrap();
    let migrations = [
        Migration::new("t", SCHEMA),
        Migration::new("u", "CREATE TABLE u (v)"),
    ];
    block_on(db.migrate(&migrations[..1])).unwrap();
    shorten();
    assert!(log_start() <= inserted);

    block_on(db.migrate(&migrations)).unwrap();
    shorten();
    assert!(log_start() > inserted);
}
