//! Runs the example `orders` with its default settings, and manages it only through `raftctl`, as an operator does.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use processes::{Cluster, Node, Signal};
use serde_json::{Value, json};
use test_support::{TIMEOUT, http, wait_for};

use crate::crash::mounts;
use crate::report::Report;

const DISK_BYTES: u64 = 150 << 20;
/// Each write has almost 1 MiB, so these fill the disk twice.
const WRITES: usize = 330;
const IGNORE_ORDERS: &str =
    "CREATE TRIGGER ignored BEFORE INSERT ON orders BEGIN SELECT RAISE(IGNORE); END";

fn new_cluster(folder: &Path, size: usize) -> Result<Cluster> {
    let program = test_support::programs_dir().join("orders");
    let cluster = Cluster::in_folder(folder, program, size)?.with_default_timeouts();
    Ok(cluster.with_http().args(&["--http-sql"]))
}

/// Starts the only node with `flags`, which apply only to this start.
fn start_with(orders: &mut Cluster, flags: &[&str]) -> Result<()> {
    let usual = orders[0].command_line.clone();
    orders[0].args(flags).start()?;
    orders[0].command_line = usual;
    Ok(())
}

fn wait_for_output(orders: &Cluster, args: &[&str], text: &str) -> Result<String> {
    let found = wait_for(TIMEOUT, || {
        orders.raftctl(args).ok().filter(|it| it.contains(text))
    });
    found.with_context(|| {
        format!(
            "{args:?} does not print {text:?}: {:?}",
            orders.raftctl(args)
        )
    })
}

fn wait_for_table(orders: &Cluster) -> Result<()> {
    wait_for_output(orders, &["sql", "SELECT count(*) FROM orders"], "(1 row)").map(drop)
}

/// Places large orders that cannot be compressed. With [`IGNORE_ORDERS`], they change no row.
fn write_to_log(orders: &Cluster, count: usize) -> Result<()> {
    let mut random = fastrand::Rng::with_seed(1);
    let text: String = (0..1_000_000).map(|_| random.alphanumeric()).collect();
    let order = json!({"Place": {"item": text}}).to_string();
    let port = orders[0].http_port;

    for _ in 0..count {
        http::call(port, "POST /v1/commands", &order)?;
    }
    Ok(())
}

/// The default margin and a short `keep_log` fit a small disk. A margin that does not fit is announced, and can be lowered
/// after the disk is full.
pub(super) fn run_small_disk(report: &mut Report) -> Result<()> {
    if let Some(missing) = mounts::unavailable_reason(false) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    for store in ["rocksdb", "segments"] {
        let mut orders = new_cluster(&report.dir().join(store), 1)?;
        fs::create_dir(&orders[0].data)?;
        let disk = mounts::mount_tmpfs(&orders[0].data, DISK_BYTES)?;
        start_with(&mut orders, &["--store", store])?;
        wait_for_table(&orders)?;
        orders.raftctl(&[
            "sql",
            "--write",
            "INSERT INTO orders (item) VALUES (zeroblob(3000000))",
        ])?;
        orders.raftctl(&["sql", "--write", IGNORE_ORDERS])?;
        write_to_log(&orders, WRITES / 2)?;
        // A full snapshot pauses the checkpoints.
        orders.raftctl(&["snapshot"])?;
        write_to_log(&orders, WRITES / 2)?;
        let status = orders.raftctl(&["status"])?;
        ensure!(
            !status.contains("Warning") && status.contains("checkpoint taken"),
            "{status}"
        );
        orders[0].stop()?;

        start_with(&mut orders, &["--keep-log", "2d"])?;
        wait_for_table(&orders)?;
        write_to_log(&orders, WRITES / 2)?;
        wait_for_output(&orders, &["status"], "does not reach back as far")?;
        orders[0].stop()?;

        start_with(
            &mut orders,
            &[
                "--snapshot-margin-bytes=1GiB",
                "--snapshot-every-bytes=1MiB",
            ],
        )?;
        wait_for_output(&orders, &["status"], "would then fill the disk")?;
        wait_for_table(&orders)?;
        ensure!(
            write_to_log(&orders, WRITES).is_err(),
            "a margin that was set is cut for space"
        );
        orders[0].wait_for_exit()?;
        // The reserve has up to a sixth of the disk, and the frequent checkpoints must not have used it up.
        let reserve_bytes =
            fs::metadata(orders[0].data.join("reserve")).map_or(0, |file| file.len());
        ensure!(
            reserve_bytes > DISK_BYTES / 10,
            "the reserve has shrunk to {reserve_bytes} bytes"
        );
        let unused_bytes = disk.free_bytes()? + reserve_bytes;
        ensure!(
            unused_bytes < DISK_BYTES / 6 + DISK_BYTES / 8,
            "the node has stopped, although {unused_bytes} bytes are free or reserved"
        );

        start_with(&mut orders, &["--snapshot-margin-bytes", "8MiB"])?;
        wait_for_table(&orders)?;
        write_to_log(&orders, WRITES / 4)?;
        wait_for_output(
            &orders,
            &["sql", "SELECT length(item) FROM orders"],
            "3000000",
        )?;
        // The disk cannot be unmounted while the node runs.
        orders[0].kill()?;
        report.print_progress(&format!(
            "{store}: the node has taken writes, has filled its disk, and runs again"
        ));
    }
    Ok(())
}

/// The outcome that `raftctl sql --write` reports is true, also if the leader is killed meanwhile.
pub(super) fn run_killed_leader(report: &mut Report) -> Result<()> {
    let mut orders = new_cluster(&report.dir().join("killed"), 3)?.start()?;
    wait_for_table(&orders)?;

    let status: Value =
        serde_json::from_str(&wait_for_output(&orders, &["status", "--json"], "leader")?)?;
    let members = status["members"].as_array().context("no members")?;
    let leader = members
        .iter()
        .find(|it| it["role"] == "leader")
        .context("no leader")?;
    let has_address = |node: &Node| leader["address"] == node.address;
    let leader = orders.nodes.iter().position(has_address);
    // raftctl uses the first node that is ready.
    orders.nodes.swap(0, leader.context("an unknown leader")?);

    let write = |n: usize| {
        let slow =
            "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 200000)";
        let sql = format!("{slow} INSERT INTO orders (item) SELECT '{n}' FROM n WHERE i = 200000");
        if n == 10 {
            orders[0].process().signal(Signal::KILL);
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

    let rows = wait_for_output(
        &orders,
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
