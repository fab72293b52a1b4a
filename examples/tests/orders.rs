//! What an operator's queries, extractions and first states do to a process of `orders`.

use std::fs;
use std::time::Duration;

use processes::{Capture, Cluster, Node, Process, Signal, command};
use raft_http::wire::Json;
use raft_http::{Client, Method};
use serde_json::json;
use test_support::wait_for;

const ORDERS: &str = env!("CARGO_BIN_EXE_orders");
/// The statements of these tests are slow on purpose.
const TIMEOUT: Duration = Duration::from_secs(180);

fn new_cluster() -> Cluster {
    let cluster = Cluster::new(ORDERS, 1).unwrap().led_by_first().with_http();
    cluster.args(&["--http-sql", "--propose-timeout=2m"])
}

/// Starts the node, and waits until it has its table.
fn start(node: &mut Node) -> &Node {
    let node = &*node.start().unwrap();
    let has_table = || query(node, "SELECT * FROM orders").is_ok();
    node.wait_until("its table", has_table).unwrap();
    node
}

fn post(node: &Node, path: &str, body: &serde_json::Value) -> Result<String, String> {
    let answer = actix::System::new().block_on(async {
        let client = Client::new([node.url()]).unwrap().with_timeout(TIMEOUT);
        client
            .call::<Json>(Method::POST, path, Some(&Json::new(body).unwrap()))
            .await
    });
    answer
        .map(|it| it.as_str().to_owned())
        .map_err(|error| error.to_string())
}

fn query(node: &Node, sql: &str) -> Result<String, String> {
    let body = json!({ "sql": sql, "timeout_ms": TIMEOUT.as_millis() });
    post(node, "/v1/sql/query", &body)
}

fn write(node: &Node, sql: &str) {
    post(node, "/v1/sql/write", &json!({ "sql": sql })).unwrap();
}

/// Returns a subquery with the numbers `i` from 1 to `count`.
fn numbers(count: u32) -> String {
    format!(
        "(WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT {count}) SELECT i FROM n)"
    )
}

#[test]
fn a_node_warns_only_of_a_first_state_that_it_has_not_imported() {
    let mut cluster = new_cluster();
    let folder = cluster.folder.clone();
    let data = cluster[0].data.clone();
    raft_sqlite::Connection::open(folder.join("app.db"))
        .unwrap()
        .execute_batch("VACUUM")
        .unwrap();
    let mut warnings = |flags: &[&str]| {
        let node = start(cluster[0].args(flags));
        node.kill().unwrap();
        let log = node.log();
        log.lines()
            .filter(|line| line.contains("WARN") && line.contains("app.db"))
            .collect::<String>()
    };

    warnings(&[]);
    assert!(warnings(&["--first-state=app.db"]).contains("ignoring the first state"));
    assert!(!folder.join("app.db.imported").exists());

    fs::remove_dir_all(data).unwrap();
    for _ in 0..2 {
        assert_eq!(warnings(&["--first-state=app.db"]), "");
    }

    // The import was only a trial, and the old program has continued.
    raft_sqlite::Connection::open(folder.join("app.db"))
        .unwrap()
        .execute_batch("CREATE TABLE later (v)")
        .unwrap();
    assert!(warnings(&["--first-state=app.db"]).contains("ignoring the first state"));
}

mod needs_mount {
    use super::*;

    #[test]
    #[ignore = "needs root on Linux, to mount"]
    fn a_forgotten_join_over_blobs_is_refused_on_a_disk_of_4_gib() {
        let mut cluster = new_cluster();
        let script =
            r#"mkdir -p data && mount -t tmpfs -o size=4G,mode=700 tmpfs data && exec "$0" "$@""#;
        cluster[0]
            .args(["--data=data"])
            .wrap(["unshare", "--mount", "sh", "-c", script]);
        let node = start(&mut cluster[0]);
        write(
            node,
            "CREATE TABLE files AS SELECT zeroblob(16000000) AS content",
        );

        let join = format!(
            "INSERT INTO files SELECT content FROM files, {}",
            numbers(1000)
        );
        let error = post(node, "/v1/sql/write", &json!({ "sql": join })).unwrap_err();
        assert!(error.contains("the limit on disk space"), "{error}");
        write(node, "INSERT INTO orders (item) VALUES ('tea')");
    }

    #[test]
    #[ignore = "needs root on Linux, to mount"]
    fn a_sort_leaves_disk_space_for_writes() {
        let mut cluster = new_cluster();
        let script =
            r#"mkdir -p data && mount -t tmpfs -o size=300M,mode=700 tmpfs data && exec "$0" "$@""#;
        cluster[0]
            .args(["--data=data"])
            .wrap(["unshare", "--mount", "sh", "-c", script]);
        let node = start(&mut cluster[0]);
        write(
            node,
            &format!(
                "CREATE TABLE t AS SELECT i, hex(randomblob(500)) AS name FROM {}",
                numbers(5000)
            ),
        );
        for sql in [
            "SELECT * FROM t a, t b ORDER BY b.name",
            "SELECT count(DISTINCT a.name || b.name) FROM t a, t b",
        ] {
            let error = std::thread::scope(|scope| {
                let query = scope.spawn(|| query(node, sql));
                while !query.is_finished() {
                    write(node, "INSERT INTO orders (item) VALUES ('tea')");
                }
                query.join().unwrap().unwrap_err()
            });
            assert!(error.contains("less than 64 MiB free"), "{error}");
        }
        let sort = "SELECT * FROM t ORDER BY name";
        query(node, sort).unwrap();

        // Below the reserve, a command can still sort.
        let disk = format!("/proc/{}/cwd/data", node.process().pid());
        let excess = raft_actor::free_bytes(disk.as_ref()).unwrap() - (60 << 20);
        fs::write(format!("{disk}/filler"), vec![1; excess as usize]).unwrap();
        assert!(query(node, sort).is_err());
        write(node, "SELECT count(DISTINCT name || i) FROM t");
    }
}

mod slow {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    #[ignore = "slow"]
    fn an_answer_needs_little_more_memory_than_its_text() {
        let mut cluster = new_cluster();
        let node = start(&mut cluster[0]);
        let peak_mib = || {
            let status =
                fs::read_to_string(format!("/proc/{}/status", node.process().pid())).unwrap();
            let kib = status
                .split_once("VmHWM:")
                .unwrap()
                .1
                .split_whitespace()
                .next();
            kib.unwrap().parse::<u64>().unwrap() >> 10
        };
        let before = peak_mib();
        let answer = query(
            node,
            &format!("SELECT i, 1000, 1000, 1000, 1 FROM {}", numbers(400_000)),
        )
        .unwrap();
        assert!(answer.ends_with(",[400000,1000,1000,1000,1]]}"));
        let grown = peak_mib() - before;
        println!("an answer of {} bytes took {grown} MiB", answer.len());
        assert!(grown < 60);
    }

    #[test]
    #[ignore = "slow"]
    fn an_interrupted_extraction_leaves_no_files() {
        let mut cluster = new_cluster();
        let output = tempfile::tempdir().unwrap();
        let node = start(&mut cluster[0]);

        // These commands make the extraction slow.
        (0..10).for_each(|_| write(node, &format!("SELECT max(i) FROM {}", numbers(200_000))));

        let mut extract = command(ORDERS);
        extract
            .arg("--from")
            .arg(&node.data)
            .arg("--extract")
            .arg(output.path().join("lost.db"));
        let process = Process::start("the extraction", extract, Capture::in_memory().ok()).unwrap();

        let files = || -> Vec<_> {
            fs::read_dir(&output)
                .unwrap()
                .map(|entry| entry.unwrap().path())
                .collect()
        };
        wait_for(TIMEOUT, || {
            files()
                .into_iter()
                .find(|it| it.join("node/state").exists())
        })
        .unwrap();

        process.signal(Signal::TERM);
        let status = process.wait(TIMEOUT).unwrap();
        assert_eq!(
            (files(), status.code()),
            (vec![], Some(1)),
            "{}",
            process.read_log()
        );
    }

    #[test]
    #[cfg(target_os = "linux")]
    #[ignore = "slow"]
    fn a_log_that_nobody_reads_blocks_neither_writes_nor_the_exit() {
        use std::io::{BufRead as _, BufReader, Read as _, Write as _};

        let mut cluster = new_cluster();
        let fifo = cluster.folder.join("log");
        let script = r#"mkfifo log && RUST_LOG=debug exec "$0" "$@" 2<>log"#;
        let node = start(cluster[0].wrap(["sh", "-c", script]));
        // Each request logs a line, so these fill the pipe and the queue.
        let fill_log = || {
            let mut stream = test_support::http::connect(node.http_port).unwrap();
            for _ in 0..6000 {
                stream
                    .write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
                    .unwrap();
                assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            }
        };
        fill_log();
        write(node, "INSERT INTO orders (item) VALUES ('tea')");
        let log = BufReader::new(fs::File::open(fifo).unwrap());
        let count = |line: String| {
            line.strip_prefix("dropped ")?
                .split(' ')
                .next()?
                .parse()
                .ok()
        };
        let dropped: Option<u32> = log.lines().take(4000).find_map(|it| count(it.unwrap()));
        assert!(dropped > Some(1000), "{dropped:?}");

        fill_log();
        node.stop().unwrap();
    }
}
