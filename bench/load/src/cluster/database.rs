//! Measures whether the costs of a node depend on the size of its database. Each size has a new cluster.
//!
//! The log grows with the database until the log has a million entries. The middle size has as long a log as the
//! largest, so a difference between those two comes from the database.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use bench_common::ClientLocation;
use raft_storage::StoreKind;

use super::{Cluster, Setup};
use crate::child::Child;
use crate::metered_sqlite::Usage;
use crate::protocol::{NodeState, Request, Response};
use crate::storage::folder_size;

/// The number of commands between two measurements of the log's size.
const STEP: u64 = 10_000;
/// A restart replays the entries since the last checkpoint. To make restarts comparable, the benchmark waits until
/// there are this many steps of entries to replay. That is less than the lowest threshold for a checkpoint.
const REPLAYED_STEPS: u64 = 6;
const TIMEOUT: Duration = Duration::from_secs(120);
const MIB: f64 = (1 << 20) as f64;

/// The name, the unit and the limit of each figure.
pub(crate) const FIGURES: [(&str, &str, Option<f64>); 13] = [
    ("database_size", "MiB", None),
    ("database_snapshot_calls", "count", Some(0.0)),
    ("database_largest_log", "MiB", Some(1280.0)),
    ("database_peak_memory", "MiB", Some(256.0)),
    ("database_library_cpu_at_leader", "us/command", None),
    ("database_library_cpu_at_follower", "us/command", None),
    ("database_sqlite_cpu_at_follower", "us/command", None),
    ("database_restart_until_ready", "ms", None),
    ("database_restart_cpu_opening_log", "ms", None),
    ("database_restart_cpu_in_sqlite", "ms", None),
    ("database_restart_cpu_other", "ms", None),
    ("database_restart_log_length", "entries", None),
    ("database_restart_replayed", "entries", None),
];

/// Measures a tenth, two fifths and all of `commands`, and prints a table. Returns the figures of the largest size.
pub(crate) fn compare_sizes(
    store: StoreKind,
    commands: u64,
    data: &Path,
) -> Result<Vec<(&'static str, f64)>> {
    let sizes = [commands / 10, commands / 5 * 2, commands];
    let measure = |commands| measure_size(store, commands, data);
    let results = [measure(sizes[0])?, measure(sizes[1])?, measure(sizes[2])?];
    let [small, middle, large] = sizes;
    println!("| commands | {small} | {middle} | {large} | large/small | large/middle | limit |");
    println!("|---|---|---|---|---|---|---|");
    let mut figures = Vec::new();
    for (row, (name, unit, limit)) in FIGURES.into_iter().enumerate() {
        let [small, middle, large] = results.map(|values| values[row]);
        let [over_small, over_middle] = [small, middle].map(|base| match base > 0.0 {
            true => format!("{:.2}", large / base),
            false => String::new(),
        });
        let limit = limit.map(|limit| limit.to_string()).unwrap_or_default();
        println!(
            "| {name}, {unit} | {small:.1} | {middle:.1} | {large:.1} | {over_small} | {over_middle} | {limit} |"
        );
        figures.push((name, large));
    }
    Ok(figures)
}

/// Returns the values of [`FIGURES`] for a database of `commands` rows.
fn measure_size(store: StoreKind, commands: u64, data: &Path) -> Result<[f64; FIGURES.len()]> {
    let mut setup = Setup::three_voters(store);
    (setup.subscribers, setup.database) = (0, true);
    let mut cluster = Cluster::start(setup, data)?;
    let (mut database_bytes, mut log_bytes) = (0, 0);
    for done in (0..commands).step_by(STEP as usize) {
        cluster.propose_rows(STEP.min(commands - done))?;
        for child in &cluster.children {
            let folder = cluster.folder.path().join(&child.name);
            let state = folder.join("state");
            // A file can be deleted while a folder is listed. That node is measured again after the next step.
            if let (Ok(all), Ok(state)) = (folder_size(&folder), folder_size(&state)) {
                database_bytes = database_bytes.max(state);
                log_bytes = log_bytes.max(all.saturating_sub(state));
            }
        }
    }
    let states = cluster.wait_until_applied()?;
    let (leader, _) = cluster.find_node(ClientLocation::Leader, &states)?;
    let (follower, _) = cluster.find_node(ClientLocation::Follower, &states)?;
    let grown = cluster.usages()?;

    let (before, took, restarted) = cluster.restart_with_replay(follower)?;
    let last = cluster.usages()?;
    cluster.stop()?;

    let snapshots = grown[follower].snapshots + last.iter().map(|all| all.snapshots).sum::<u64>();
    let peak_kib = grown.iter().chain([&restarted]).map(|all| all.peak_kib);
    let per_command = |time: Duration| time.as_secs_f64() * 1e6 / commands as f64;
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    Ok([
        database_bytes as f64 / MIB,
        snapshots as f64,
        log_bytes as f64 / MIB,
        peak_kib.max().unwrap_or(0) as f64 / 1024.0,
        per_command(grown[leader].library),
        per_command(grown[follower].library),
        per_command(grown[follower].database),
        ms(took),
        ms(restarted.before_open),
        ms(restarted.database),
        ms(restarted.library.saturating_sub(restarted.before_open)),
        before.log_entries as f64,
        before.since_snapshot as f64,
    ])
}

impl Cluster {
    fn propose_rows(&mut self, count: u64) -> Result<()> {
        let states = self.wait_for_leader()?;
        let (leader, _) = self.find_node(ClientLocation::Leader, &states)?;
        self.children[leader].send(Request::ProposeRows { count })?;
        self.children[leader].receive(TIMEOUT).map(drop)
    }

    fn usages(&mut self) -> Result<Vec<Usage>> {
        self.children.iter_mut().map(read_usage).collect()
    }

    /// Waits until all nodes are ready and have applied the same entries.
    pub(super) fn wait_until_applied(&mut self) -> Result<Vec<Vec<NodeState>>> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let states = self.wait_for_leader()?;
            let mut all = states.iter().flatten();
            if all.all(|state| state.ready && state.applied == states[0][0].applied) {
                return Ok(states);
            }
            ensure!(Instant::now() < deadline, "a node is behind: {states:?}");
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Adds rows until the node of `child` has [`REPLAYED_STEPS`] to replay, and then kills and restarts it. Returns
    /// the node's state before the kill, the time until the node was ready again, and the resources that it had used by
    /// then.
    fn restart_with_replay(&mut self, child: usize) -> Result<(NodeState, Duration, Usage)> {
        for _ in 0..50 {
            let before = self.wait_until_applied()?[child][0];
            if before.since_snapshot / STEP == REPLAYED_STEPS {
                let start = Instant::now();
                self.children[child].restart()?;
                self.wait_until_applied()?;
                let took = start.elapsed();
                return Ok((before, took, read_usage(&mut self.children[child])?));
            }
            self.propose_rows(STEP)?;
        }
        bail!("the checkpoints do not follow the default thresholds")
    }
}

fn read_usage(child: &mut Child) -> Result<Usage> {
    child.send(Request::Usage)?;
    match child.receive(TIMEOUT)? {
        Response::Usage(usage) => Ok(usage),
        other => bail!("expected the usage of {}, got {other:?}", child.name),
    }
}
