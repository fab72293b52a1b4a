//! `raftctl sql`, against a node with SQLite and its server.

use raft_actor::testing::TestCluster;
use raft_actor::{NodeId, Raft};
use raft_http::axum::{Router, routing::post};
use raft_http::{Access, Api, HttpConfig, Right, Server};
use raft_sqlite::{Db, Migration};
use serde_json::{Value, json};
use test_support::http::{connect, send, write_request};
use test_support::wait_until;
use tokio::runtime::Runtime;

use crate::common::{patient, run};

pub(crate) const SCHEMA: &str = "CREATE TABLE t (v UNIQUE)";

pub(crate) struct Node {
    pub(crate) runtime: Runtime,
    pub(crate) raft: Raft,
    pub(crate) server: Server,
    _places: TestCluster,
}

impl Node {
    fn start(has_sqlite: bool, access: Access, api: Api) -> Self {
        let runtime = Runtime::new().unwrap();
        let places = TestCluster::new(1).unwrap();
        let (raft, server) = runtime.block_on(async {
            let config = patient(places.config(NodeId(1)));
            let raft = if has_sqlite {
                let db = Db::start(config).await.unwrap();
                db.migrate(&[Migration::new("t", SCHEMA)]).await.unwrap();
                db.raft().clone()
            } else {
                Raft::start(config).await.unwrap()
            };
            let http = HttpConfig::new("127.0.0.1:0").access(access);
            let server = raft_http::serve(http, &raft, api).await.unwrap();
            (raft, server)
        });
        Self {
            runtime,
            raft,
            server,
            _places: places,
        }
    }

    pub(crate) fn open() -> Self {
        Self::start(true, Access::new().allow_sql(true), Api::new())
    }

    /// Runs `raftctl sql` after the shell command `setup`, checks its exit code, and returns all its output.
    #[track_caller]
    fn sql_after(&self, setup: &str, args: &[&str], code: i32) -> String {
        let ended = run(
            setup,
            &[&["--node", self.server.url(), "sql"], args].concat(),
        );
        let output = ended.stdout + &ended.stderr;
        assert_eq!(ended.status.code(), Some(code), "{args:?}: {output}");
        output
    }

    #[track_caller]
    fn expect(&self, args: &[&str], code: i32, text: &str) {
        let output = self.sql_after("", args, code);
        assert!(output.contains(text), "{args:?}: {output}");
    }

    fn rows(&self, sql: &str) -> Value {
        serde_json::from_str::<Value>(&self.sql_after("", &["--json", sql], 0)).unwrap()["rows"]
            .take()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.runtime.block_on(self.raft.shutdown());
    }
}

#[test]
fn a_query_ends_when_its_client_has_gone() {
    const ROUTE: &str = "POST /v1/sql/query";
    let node = Node::open();
    let port = node.server.addresses()[0].port();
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
    let node = Node::start(true, (0..cases.len()).fold(Access::new(), add), Api::new());
    for (number, (_, for_query, for_write)) in cases.iter().enumerate() {
        let setup = format!("export RAFTCTL_TOKEN={}", token(number));
        for (args, lacking) in [
            (&["SELECT 1"][..], for_query),
            (&["--write", "DELETE FROM t"], for_write),
        ] {
            let output = node.sql_after(&setup, args, i32::from(lacking.is_some()));
            assert!(
                lacking.is_none_or(|it| output.contains(&format!("the permission `{it}`"))),
                "{output}"
            );
        }
    }
    node.expect(&["SELECT 1"], 1, "send a valid token");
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
            Node::start(false, open(), Api::new()),
            1,
            "does not use raft-actor-sqlite",
        ),
        (
            Node::start(true, Access::new(), Api::new()),
            1,
            "--http-sql",
        ),
        (
            Node::start(true, open(), Api::new().without_sql()),
            1,
            "has turned SQL off",
        ),
        (
            Node::start(true, open(), Api::new().routes(Right::Read, own)),
            0,
            "own route",
        ),
    ] {
        node.expect(&["SELECT 1"], code, text);
    }
}

#[test]
fn values_stay_exact_and_stay_text() {
    let node = Node::open();
    let sql = r#"SELECT 9223372036854775807 AS "=a", -1.5 AS b, x'00ff' AS c, NULL AS d, '' AS e, ' =1+"1"' AS f,
        char(27) || '[2J' || char(13, 10, 13, 8238) AS g, CAST(x'ff' AS TEXT) AS h, 9e999 AS i"#;
    let row = json!([i64::MAX, -1.5, {"base64": "AP8="}, null, "", " =1+\"1\"", "\x1b[2J\r\n\r\u{202e}", {"base64": "/w=="}, "Inf"]);
    assert_eq!(node.rows(sql), json!([row]));
    let csv = concat!(
        r#""'=a","b","c","d","e","f","g","h","i""#,
        "\n",
        r#"9223372036854775807,-1.5,x'00ff',,"","' =1+""1""","\u001b[2J"#,
        "\r\n",
        r#"\u000d\u202e",x'ff',"Inf""#,
        "\n"
    );
    assert_eq!(node.sql_after("", &["--csv", sql], 0), csv);
    let table = node.sql_after("", &[sql], 0);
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
    let node = Node::open();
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

    node.expect(
        &from_file("2"),
        1,
        "would change 3 rows instead of 2. Nothing was changed.",
    );
    let twice = "INSERT INTO t VALUES (1); INSERT INTO t VALUES (1)";
    node.expect(
        &["--write", twice],
        1,
        "statement 2: UNIQUE constraint failed",
    );
    node.expect(
        &["--write", twice, "--expect", "2"],
        1,
        "statement 2: UNIQUE constraint failed",
    );
    assert_eq!(node.rows("SELECT * FROM t"), json!([]));

    node.expect(&from_file("3"), 0, "changed 3 rows");
    node.expect(
        &["--write", "DELETE FROM t", "--expect", "1"],
        1,
        "changed 2 rows instead of 1",
    );
    assert_eq!(
        node.rows("SELECT * FROM t UNION ALL SELECT * FROM u"),
        json!([[1], ["a;b"], [2]])
    );
}

#[test]
fn the_log_shows_sql_but_not_the_secret() {
    let node = Node::open();
    let secret = node.rows("SELECT secret FROM raft_meta")[0][0]["base64"].take();
    let bytes = |value: &Value| {
        serde_json::from_value::<raft_http::wire::Base64>(value.clone())
            .unwrap()
            .0
    };
    let secret = bytes(&secret);

    let client = raft_http::Client::new([node.server.url()]).unwrap();
    for path in ["/v1/log", "/v1/log?bytes=true"] {
        let page: Value = node
            .runtime
            .block_on(client.call(raft_http::Method::GET, path, None))
            .unwrap();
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
    let node = Node::open();
    node.expect(
        &["SELECT 'नमस्ते', 'می\u{200c}شود'"],
        0,
        "\nनमस्ते    می\u{200c}شود\n",
    );
    assert_eq!(
        node.sql_after("", &["--csv", "SELECT NULL AS a"], 0),
        "\"a\"\n\"\"\n"
    );
    let one_wide_value = "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 2000)
        SELECT iif(i = 7, hex(zeroblob(25000)), 'x') AS a, i FROM n";
    let table = node.sql_after("", &[one_wide_value], 0);
    assert!(
        table.len() < 100_000 && table.contains(&format!("x  6\n{}  7\nx  8", "0".repeat(50_000)))
    );
}

#[test]
fn a_write_says_that_it_does_not_show_rows() {
    let script = "INSERT INTO t VALUES (1), (2) RETURNING v; SELECT 1";
    Node::open().expect(
        &["--write", script],
        0,
        "changed 2 rows\nthe statements have returned 3 rows",
    );
}

#[test]
fn a_stale_query_asks_the_node_that_is_furthest_ahead() {
    let runtime = Runtime::new().unwrap();
    let places = TestCluster::new(5).unwrap();
    let start = async |id| -> Db { Db::start(patient(places.config(NodeId(id)))).await.unwrap() };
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
        let node = Node::open();
        let endless = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n)";

        // If they kept running, these queries would occupy all connections.
        for _ in 0..9 {
            node.expect(
                &[
                    "--timeout",
                    "100ms",
                    &format!("{endless} SELECT max(i) FROM n"),
                ],
                1,
                "interrupted after 100ms",
            );
        }

        node.expect(
            &[
                "--timeout",
                "60s",
                &format!("{endless} SELECT zeroblob(100000) FROM n"),
            ],
            1,
            "more than 16 MiB",
        );

        node.expect(&["SELECT randomblob(900000000)"], 1, "too big");
        node.expect(&["DELETE FROM t"], 1, "use --write");
        node.expect(&["SELECT 1; SELECT 2"], 1, "a single statement");
        node.expect(&["/* */"], 1, "no statement");
        node.expect(&["--stale", "SELECT * FROM t"], 0, "(0 rows)");
    }

    #[test]
    #[ignore = "slow"]
    fn a_large_script_is_refused_with_the_limit_that_applies() {
        let node = Node::open();
        let file = tempfile::NamedTempFile::new().unwrap();
        let args = ["--write", "--file", file.path().to_str().unwrap()];
        for (mib, limit) in [(2, "1048576"), (7, "1 MiB")] {
            std::fs::write(&file, format!("SELECT '{}'", "x".repeat(mib << 20))).unwrap();
            node.expect(&args, 1, limit);
            node.expect(&args, 1, "--first-state");
        }
        // The file is larger than the memory that the process may use.
        file.as_file().set_len(4 << 30).unwrap();
        let output = node.sql_after("ulimit -d 200000", &args, 1);
        assert!(
            output.contains("1 MiB") && output.contains("Nothing was changed"),
            "{output}"
        );
    }
}

#[test]
fn a_shorter_log_keeps_the_check_for_migrations_that_each_start_appends() {
    let node = Node::open();
    let db: Db = Db::new(node.raft.clone());
    let log_start = || node.runtime.block_on(node.raft.status()).unwrap().log_start;
    let shorten = || {
        let args = [
            "--node",
            node.server.url(),
            "snapshot",
            "--shorten-log",
            "--yes",
        ];
        wait_until("the shorter log", || run("", &args).status.success());
    };

    node.expect(&["--write", "INSERT INTO t VALUES (1)"], 0, "");
    let inserted = node.runtime.block_on(node.raft.read_index()).unwrap();
    let migrations = [
        Migration::new("t", SCHEMA),
        Migration::new("u", "CREATE TABLE u (v)"),
    ];
    node.runtime.block_on(db.migrate(&migrations[..1])).unwrap();
    shorten();
    assert!(log_start() <= inserted);

    node.runtime.block_on(db.migrate(&migrations)).unwrap();
    shorten();
    assert!(log_start() > inserted);
}
