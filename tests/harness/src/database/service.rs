//! Runs the example `orders` with its default settings, and manages it only through `raftctl`, as an operator does.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use processes::{Process, Signal, command};
use serde_json::{Value, json};
use test_support::{TIMEOUT, free_ports, http, wait_for};

use crate::crash::mounts;
use crate::report::Report;

const DISK_BYTES: u64 = 150 << 20;
/// Each write has almost 1 MiB, so these fill the disk twice.
const WRITES: usize = 330;
const IGNORE_ORDERS: &str =
    "CREATE TRIGGER ignored BEFORE INSERT ON orders BEGIN SELECT RAISE(IGNORE); END";

struct Orders {
    dir: PathBuf,
    /// The port for peers and the port for HTTP of each node.
    ports: Vec<[u16; 2]>,
}

fn program(name: &str) -> Result<std::process::Command> {
    Ok(command(std::env::current_exe()?.with_file_name(name)))
}

impl Orders {
    fn new(dir: &Path, nodes: usize) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let ports = free_ports(2 * nodes)?.as_chunks().0.to_vec();
        Ok(Self {
            dir: dir.to_owned(),
            ports,
        })
    }

    fn start(&self, node: usize, flags: &[&str]) -> Result<Process> {
        let address = |port| format!("127.0.0.1:{port}");
        let addresses: Vec<_> = self.ports.iter().map(|&[at, _]| address(at)).collect();
        let list = addresses.join(",");
        let [at, http] = self.ports[node].map(address);
        let mut orders = program("orders")?;
        orders.args([
            "--cluster-start",
            &list,
            "--at",
            &at,
            "--http",
            &http,
            "--http-sql",
            "--data",
        ]);
        orders.arg(self.dir.join(node.to_string())).args(flags);
        Process::logging_to(&self.dir.join(format!("{node}.log")), "orders", orders)
    }

    /// Returns the standard output of raftctl, or all its output as the error.
    fn raftctl(&self, args: &[&str]) -> Result<String> {
        let urls: Vec<_> = self
            .ports
            .iter()
            .map(|[_, http]| format!("http://127.0.0.1:{http}"))
            .collect();
        let mut raftctl = program("raftctl")?;
        raftctl
            .current_dir(&self.dir)
            .args(["--node", &urls.join(",")])
            .args(args);
        let ended = processes::run("raftctl", raftctl, 2 * TIMEOUT)?;
        ensure!(ended.status.success(), "{}{}", ended.stdout, ended.stderr);
        Ok(ended.stdout)
    }

    fn wait_for_output(&self, args: &[&str], text: &str) -> Result<String> {
        let found = wait_for(TIMEOUT, || {
            self.raftctl(args).ok().filter(|it| it.contains(text))
        });
        found.with_context(|| format!("{args:?} does not print {text:?}: {:?}", self.raftctl(args)))
    }

    fn wait_for_table(&self) -> Result<()> {
        self.wait_for_output(&["sql", "SELECT count(*) FROM orders"], "(1 row)")
            .map(drop)
    }

    /// Places large orders that cannot be compressed. With [`IGNORE_ORDERS`], they change no row.
    fn write_to_log(&self, count: usize) -> Result<()> {
        let mut random = fastrand::Rng::with_seed(1);
        let text: String = (0..1_000_000).map(|_| random.alphanumeric()).collect();
        let order = json!({"Place": {"item": text}}).to_string();
        let [_, port] = self.ports[0];

        for _ in 0..count {
            http::call(port, "POST /v1/commands", &order)?;
        }
        Ok(())
    }
}

/// The default margin and a short `keep_log` fit a small disk. A margin that does not fit is announced, and can be lowered
/// after the disk is full.
pub(super) fn run_small_disk(report: &mut Report) -> Result<()> {
    if let Some(missing) = mounts::unavailable_reason(false) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    for store in ["rocksdb", "segments"] {
        let orders = Orders::new(&report.dir().join(store), 1)?;
        fs::create_dir(orders.dir.join("0"))?;
        let disk = mounts::mount_tmpfs(&orders.dir.join("0"), DISK_BYTES)?;
        let node = orders.start(0, &["--store", store])?;
        orders.wait_for_table()?;
        orders.raftctl(&[
            "sql",
            "--write",
            "INSERT INTO orders (item) VALUES (zeroblob(3000000))",
        ])?;
        orders.raftctl(&["sql", "--write", IGNORE_ORDERS])?;
        orders.write_to_log(WRITES / 2)?;
        // A full snapshot pauses the checkpoints.
        orders.raftctl(&["snapshot"])?;
        orders.write_to_log(WRITES / 2)?;
        let status = orders.raftctl(&["status"])?;
        ensure!(
            !status.contains("Warning") && status.contains("checkpoint taken"),
            "{status}"
        );
        node.signal(Signal::TERM);
        node.wait(TIMEOUT)?;

        let node = orders.start(0, &["--keep-log", "2d"])?;
        orders.wait_for_table()?;
        orders.write_to_log(WRITES / 2)?;
        orders.wait_for_output(&["status"], "does not reach back as far")?;
        node.signal(Signal::TERM);
        node.wait(TIMEOUT)?;

        let node = orders.start(
            0,
            &[
                "--snapshot-margin-bytes=1GiB",
                "--snapshot-every-bytes=1MiB",
            ],
        )?;
        orders.wait_for_output(&["status"], "would then fill the disk")?;
        orders.wait_for_table()?;
        ensure!(
            orders.write_to_log(WRITES).is_err(),
            "a margin that was set is cut for space"
        );
        node.wait(TIMEOUT)?;
        // The reserve has up to a sixth of the disk, and the frequent checkpoints must not have used it up.
        let reserve_bytes = fs::metadata(orders.dir.join("0/reserve")).map_or(0, |file| file.len());
        ensure!(
            reserve_bytes > DISK_BYTES / 10,
            "the reserve has shrunk to {reserve_bytes} bytes"
        );
        let unused_bytes = disk.free_bytes()? + reserve_bytes;
        ensure!(
            unused_bytes < DISK_BYTES / 6 + DISK_BYTES / 8,
            "the node has stopped, although {unused_bytes} bytes are free or reserved"
        );

        let _node = orders.start(0, &["--snapshot-margin-bytes", "8MiB"])?;
        orders.wait_for_table()?;
        orders.write_to_log(WRITES / 4)?;
        orders.wait_for_output(&["sql", "SELECT length(item) FROM orders"], "3000000")?;
        report.print_progress(&format!(
            "{store}: the node has taken writes, has filled its disk, and runs again"
        ));
    }
    Ok(())
}

/// The outcome that `raftctl sql --write` reports is true, also if the leader is killed meanwhile.
pub(super) fn run_killed_leader(report: &mut Report) -> Result<()> {
    let orders = Orders::new(&report.dir().join("killed"), 3)?;
    let nodes = (0..3)
        .map(|node| orders.start(node, &[]))
        .collect::<Result<Vec<_>>>()?;
    orders.wait_for_table()?;

    let status: Value =
        serde_json::from_str(&orders.wait_for_output(&["status", "--json"], "leader")?)?;
    let members = status["members"].as_array().context("no members")?;
    let leader = members
        .iter()
        .find(|it| it["role"] == "leader")
        .context("no leader")?;
    let has_address = |it: &[u16; 2]| leader["address"] == format!("127.0.0.1:{}", it[0]);
    let leader = orders
        .ports
        .iter()
        .position(has_address)
        .context("an unknown leader")?;
    // raftctl uses the first node that is ready.
    let mut orders = orders;
    orders.ports.swap(0, leader);

    let write = |n: usize| {
        let slow =
            "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 200000)";
        let sql = format!("{slow} INSERT INTO orders (item) SELECT '{n}' FROM n WHERE i = 200000");
        if n == 10 {
            nodes[leader].signal(Signal::KILL);
        }
        (
            n,
            orders
                .raftctl(&["sql", "--write", &sql])
                .map_err(|error| error.to_string()),
        )
    };
    let outcomes: Vec<_> = thread::scope(|scope| {
        let writers = [0, 1, 2, 3].map(|first| {
            scope.spawn(move || (first..24).step_by(4).map(write).collect::<Vec<_>>())
        });
        writers
            .into_iter()
            .flat_map(|it| it.join().unwrap_or_default())
            .collect()
    });

    let rows = orders.wait_for_output(
        &[
            "sql",
            "--csv",
            "SELECT CAST(item AS INTEGER) AS n FROM orders",
        ],
        "\"n\"",
    )?;
    let rows: Vec<usize> = rows.lines().filter_map(|line| line.parse().ok()).collect();
    ensure!(
        outcomes.len() == 24 && BTreeSet::from_iter(&rows).len() == rows.len(),
        "a write was repeated: {rows:?}"
    );
    for (n, outcome) in &outcomes {
        let is_true = match outcome {
            Ok(_) => rows.contains(n),
            Err(error) if error.contains("Nothing was changed") => !rows.contains(n),
            Err(error) => error.contains("may have been committed"),
        };
        ensure!(
            is_true,
            "write {n} ended with {outcome:?}, but the rows are {rows:?}"
        );
    }

    let failed = outcomes
        .iter()
        .filter(|(_, outcome)| outcome.is_err())
        .count();
    report.print_progress(&format!(
        "{failed} of 24 writes have failed, and each has told the truth"
    ));
    Ok(())
}
