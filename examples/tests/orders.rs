//! What an operator's queries, extractions and first states do to a process of `orders`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use processes::{Capture, Process, Signal, command};
use raft_http::wire::Json;
use raft_http::{Client, Method};
use serde_json::json;
use test_support::{free_ports, wait_for};

const ORDERS: &str = env!("CARGO_BIN_EXE_orders");
const TIMEOUT: Duration = Duration::from_secs(180);

struct Node {
    process: Process,
    url: String,
}

impl Node {
    /// Starts `orders` in `folder`, and waits until it has its table.
    fn start(mut orders: Command, folder: &Path) -> Self {
        let ports = free_ports(2).unwrap();
        let [at, http] = [0, 1].map(|it| format!("127.0.0.1:{}", ports[it]));
        orders.args([
            "--at",
            &at,
            "--http",
            &http,
            "--http-sql",
            "--data=data",
            "--cluster-start=lead",
        ]);
        orders.arg("--propose-timeout=2m").current_dir(folder);
        let process = Process::start("orders", orders, Capture::in_memory().ok()).unwrap();
        let node = Self {
            process,
            url: format!("http://{http}"),
        };
        let is_ready = wait_for(TIMEOUT, || node.query("SELECT * FROM orders").ok()).is_some();
        assert!(is_ready, "{}", node.process.read_log());
        node
    }

    fn post(&self, path: &str, body: &serde_json::Value) -> Result<String, String> {
        let answer = actix::System::new().block_on(async {
            let client = Client::new([&self.url]).unwrap().with_timeout(TIMEOUT);
            client
                .call::<Json>(Method::POST, path, Some(&Json::new(body).unwrap()))
                .await
        });
        answer
            .map(|it| it.as_str().to_owned())
            .map_err(|error| error.to_string())
    }

    fn query(&self, sql: &str) -> Result<String, String> {
        self.post(
            "/v1/sql/query",
            &json!({ "sql": sql, "timeout_ms": TIMEOUT.as_millis() }),
        )
    }

    fn write(&self, sql: &str) {
        self.post("/v1/sql/write", &json!({ "sql": sql })).unwrap();
    }
}

/// Returns a subquery with the numbers `i` from 1 to `count`.
fn numbers(count: u32) -> String {
    format!(
        "(WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT {count}) SELECT i FROM n)"
    )
}

#[test]
fn a_node_warns_only_of_a_first_state_that_it_has_not_imported() {
    let folder = tempfile::tempdir().unwrap();
    raft_sqlite::Connection::open(folder.path().join("app.db"))
        .unwrap()
        .execute_batch("VACUUM")
        .unwrap();
    let warnings = |flags: &[&str]| {
        let mut orders = command(ORDERS);
        orders.args(flags);
        let log = Node::start(orders, folder.path()).process.read_log();
        log.lines()
            .filter(|line| line.contains("WARN") && line.contains("app.db"))
            .collect::<String>()
    };

    warnings(&[]);
    assert!(warnings(&["--first-state=app.db"]).contains("ignoring the first state"));
    assert!(!folder.path().join("app.db.imported").exists());

    fs::remove_dir_all(folder.path().join("data")).unwrap();
    for _ in 0..2 {
        assert_eq!(warnings(&["--first-state=app.db"]), "");
    }

    // The import was only a trial, and the old program has continued.
    raft_sqlite::Connection::open(folder.path().join("app.db"))
        .unwrap()
        .execute_batch("CREATE TABLE later (v)")
        .unwrap();
    assert!(warnings(&["--first-state=app.db"]).contains("ignoring the first state"));
}

mod needs_mount {
    use super::*;

    #[test]
    #[ignore = "needs root on Linux, to mount"]
    fn a_sort_leaves_disk_space_for_writes() {
        let folder = tempfile::tempdir().unwrap();
        let script =
            r#"mkdir -p data && mount -t tmpfs -o size=300M,mode=700 tmpfs data && exec "$0" "$@""#;
        let mut on_small_disk = command("unshare");
        on_small_disk.args(["--mount", "sh", "-c", script, ORDERS]);
        let node = Node::start(on_small_disk, folder.path());
        node.write(&format!(
            "CREATE TABLE t AS SELECT i, hex(randomblob(500)) AS name FROM {}",
            numbers(5000)
        ));
        for sql in [
            "SELECT * FROM t a, t b ORDER BY b.name",
            "SELECT count(DISTINCT a.name || b.name) FROM t a, t b",
        ] {
            let error = std::thread::scope(|scope| {
                let query = scope.spawn(|| node.query(sql));
                while !query.is_finished() {
                    node.write("INSERT INTO orders (item) VALUES ('tea')");
                }
                query.join().unwrap().unwrap_err()
            });
            assert!(error.contains("less than 64 MiB free"), "{error}");
        }
        let sort = "SELECT * FROM t ORDER BY name";
        node.query(sort).unwrap();

        // Below the reserve, a command can still sort.
        let disk = format!("/proc/{}/cwd/data", node.process.pid());
        let excess = raft_actor::free_bytes(disk.as_ref()).unwrap() - (60 << 20);
        fs::write(format!("{disk}/filler"), vec![1; excess as usize]).unwrap();
        assert!(node.query(sort).is_err());
        node.write("SELECT count(DISTINCT name || i) FROM t");
    }
}

mod slow {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    #[ignore = "slow"]
    fn an_answer_needs_little_more_memory_than_its_text() {
        let folder = tempfile::tempdir().unwrap();
        let node = Node::start(command(ORDERS), folder.path());
        let peak_mib = || {
            let status =
                fs::read_to_string(format!("/proc/{}/status", node.process.pid())).unwrap();
            let kib = status
                .split_once("VmHWM:")
                .unwrap()
                .1
                .split_whitespace()
                .next();
            kib.unwrap().parse::<u64>().unwrap() >> 10
        };
        let before = peak_mib();
        let answer = node
            .query(&format!(
                "SELECT i, 1000, 1000, 1000, 1 FROM {}",
                numbers(400_000)
            ))
            .unwrap();
        assert!(answer.ends_with(",[400000,1000,1000,1000,1]]}"));
        let grown = peak_mib() - before;
        println!("an answer of {} bytes took {grown} MiB", answer.len());
        assert!(grown < 60);
    }

    #[test]
    #[ignore = "slow"]
    fn an_interrupted_extraction_leaves_no_files() {
        let folder = tempfile::tempdir().unwrap();
        let output = tempfile::tempdir().unwrap();
        let node = Node::start(command(ORDERS), folder.path());

        // These commands make the extraction slow.
        (0..10).for_each(|_| node.write(&format!("SELECT max(i) FROM {}", numbers(200_000))));

        let mut extract = command(ORDERS);
        extract
            .args(["--from=data", "--extract"])
            .arg(output.path().join("lost.db"))
            .current_dir(&folder);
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

        let folder = tempfile::tempdir().unwrap();
        let mut shell = command("sh");
        shell
            .args(["-c", r#"mkfifo log && exec "$0" "$@" 2<>log"#, ORDERS])
            .env("RUST_LOG", "debug");
        let node = Node::start(shell, folder.path());
        // Each request logs a line, so these fill the pipe and the queue.
        let fill_log = || {
            let mut stream = std::net::TcpStream::connect(&node.url["http://".len()..]).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            for _ in 0..6000 {
                stream
                    .write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
                    .unwrap();
                assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            }
        };
        fill_log();
        node.write("INSERT INTO orders (item) VALUES ('tea')");
        let log = BufReader::new(fs::File::open(folder.path().join("log")).unwrap());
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
        node.process.signal(Signal::TERM);
        assert!(node.process.wait(TIMEOUT).unwrap().success());
    }
}
