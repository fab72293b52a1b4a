//! A node that was offline receives a large snapshot while the other nodes commit at full load. The transfer is
//! interrupted and resumed three times, and must not affect the other nodes.
//!
//! The same workload runs without and with the transfer, and the difference is the cost of the transfer. The third
//! node has the same state and workload as the receiver, so any extra memory on the receiver is due to the transfer.

use std::collections::BTreeMap;
use std::process::Command as Process;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use crate::replicas::client::propose;
use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::{Load, LoadStats, Workload};
use crate::replicas::machine::Command;
use crate::replicas::memory;
use crate::replicas::protocol::{ProposalName, Request};
use crate::report::{self, Report, RunOptions};

/// The node that is offline. Any id would do.
const OFFLINE_NODE: u64 = 3;
/// The number of entries that the log keeps before a snapshot.
const RETAINED_ENTRIES: u64 = 100;
const WORKLOAD: Workload = Workload::new(8, Duration::ZERO);
const INTERRUPTIONS: u64 = 3;
/// The timeout of steps whose duration depends on the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(600);
/// The limit both on a node's extra memory use and on the amount of snapshot data that is sent twice.
const MAX_EXTRA_MIB: u64 = 64;
/// The limit on the p99 latency during the transfer, in percent of the p99 without it: (full run, `--quick` run). A
/// `--quick` run measures for only a few seconds, so other activity on the machine affects it more.
const MAX_P99_PERCENT: (u64, u64) = (200, 400);
/// How often the byte counts of the connections are read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn run(mib: Option<u64>, mib_per_s: Option<u64>, options: RunOptions) -> Result<bool> {
    report::run("wire catchup", options, |report| {
        let mib = mib.unwrap_or(report.full_or_quick(2048, 128));
        measure(report, mib, mib_per_s.map(|mib| mib << 20))
    })
}

fn measure(report: &mut Report, mib: u64, rate: Option<u64>) -> Result<()> {
    if let Err(why) = connections(1) {
        report.skip(&format!("the interrupted snapshot: {why:#}"));
        return Ok(());
    }
    let (margin, rate) = (
        RETAINED_ENTRIES.to_string(),
        rate.map(|rate| rate.to_string()),
    );
    let mut args = vec!["--margin", &margin];
    if let Some(rate) = &rate {
        args.extend(["--snapshot-bytes-per-s", rate]);
    }
    let folder = report.dir().join("nodes");
    let replicas = Replicas::with_three_nodes(&folder, &args, Network::Loopback)?;
    let port = replicas.slot(OFFLINE_NODE).address.port();
    replicas.start_all()?;
    replicas.slot(OFFLINE_NODE).kill()?;
    let leader = replicas.wait_leader()?.number;
    fill(&replicas, leader, mib)?;
    report.print(&format!("a state of {mib} MiB on two nodes"));

    let load = Load::start(&replicas, &[1, 2], &WORKLOAD);
    // Warm up until the caches are filled and the log is longer than `RETAINED_ENTRIES`.
    thread::sleep(Duration::from_secs(report.full_or_quick(5, 2)));
    snapshot(&replicas, leader)?;
    let quiet = measure_baseline(report, &replicas, &load, leader)?;
    let taken = measure_transfer(report, &replicas, &load, leader, mib, port)?;
    // Measure the baseline again, because the speed of the machine may have changed.
    let after = measure_baseline(report, &replicas, &load, leader)?;
    let quiet_p99 = quiet.p99.max(after.p99);
    drop(load);
    let hash = |id| replicas.link(id).value(Request::BulkHash, DISK_TIMEOUT);
    if hash(leader)? != hash(OFFLINE_NODE)? {
        report.fault("the node that was offline has the wrong state");
    }

    let sender = taken.sender_kib.saturating_sub(quiet.sender_kib) >> 10;
    let receiver = taken.receiver_kib.saturating_sub(taken.bystander_kib) >> 10;
    let percent = 100 * taken.p99.as_micros() / quiet_p99.as_micros().max(1);
    let again = taken.sent.saturating_sub(mib << 20) >> 20;
    let (long, short) = MAX_P99_PERCENT;
    let percent_max = report.full_or_quick(long, short);
    let figures = &mut report.figures;
    figures.add_exactly("catchup_state", mib, "MiB", mib);
    figures.add_exactly(
        "catchup_breaks",
        taken.interruptions,
        "count",
        INTERRUPTIONS,
    );
    figures.add_at_most("catchup_sent_again", again, "MiB", MAX_EXTRA_MIB);
    figures.add_exactly("catchup_elections", taken.elections, "elections", 0);
    figures.add_at_most(
        "catchup_p99_of_quiet",
        percent as u64,
        "percent",
        percent_max,
    );
    figures.add_at_most("catchup_sender_extra", sender, "MiB", MAX_EXTRA_MIB);
    figures.add_at_most("catchup_receiver_extra", receiver, "MiB", MAX_EXTRA_MIB);
    Ok(())
}

/// Commits a state of `mib` MiB, and waits until both running nodes have applied it.
fn fill(replicas: &Replicas, leader: u64, mib: u64) -> Result<()> {
    let chunks = u32::try_from(mib).context("a size in MiB")?;
    let fill = Command::Fill { chunks, seed: 6 };
    propose(
        &replicas.link(leader),
        &fill,
        ProposalName::Node,
        DISK_TIMEOUT,
    )
    .context("fill")?;
    let applied = |id| replicas.link(id).status().ok().map(|status| status.applied);
    replicas.wait_within(DISK_TIMEOUT, "two nodes with the state", || {
        (applied(1)? == applied(2)?).then_some(())
    })
}

fn snapshot(replicas: &Replicas, id: u64) -> Result<()> {
    let taken = replicas.link(id).value(Request::Snapshot, DISK_TIMEOUT);
    taken.with_context(|| format!("a snapshot of node {id}"))?;
    Ok(())
}

/// Measurements under load, without a transfer.
struct Baseline {
    p99: Duration,
    /// The leader's peak resident memory.
    sender_kib: u64,
}

fn measure_baseline(
    report: &Report,
    replicas: &Replicas,
    load: &Load,
    leader: u64,
) -> Result<Baseline> {
    let pid = replicas.slot(leader).pid()?;
    memory::reset_peak(pid)?;
    drop(load.take());
    let started = Instant::now();
    thread::sleep(Duration::from_secs(report.full_or_quick(30, 8)));
    let p99 = print_latencies(report, "quiet", load.take(), started);
    let sender_kib = memory::read_usage(pid)?.peak;
    Ok(Baseline { p99, sender_kib })
}

/// Measurements under load while the snapshot is sent.
struct Transfer {
    p99: Duration,
    elections: u64,
    interruptions: u64,
    /// Bytes that were sent to the receiver.
    sent: u64,
    sender_kib: u64,
    receiver_kib: u64,
    bystander_kib: u64,
}

fn measure_transfer(
    report: &Report,
    replicas: &Replicas,
    load: &Load,
    leader: u64,
    mib: u64,
    port: u16,
) -> Result<Transfer> {
    let bystander = 3 - leader;
    let (sender_pid, bystander_pid) = (
        replicas.slot(leader).pid()?,
        replicas.slot(bystander).pid()?,
    );
    memory::reset_peak(sender_pid)?;
    memory::reset_peak(bystander_pid)?;
    let before = replicas.slot(leader).status()?;
    drop(load.take());
    let started = Instant::now();
    replicas.start_node(OFFLINE_NODE)?;
    // The map keeps the last byte count of connections that have been closed.
    let mut sent = BTreeMap::new();
    let mut interruptions = 0;
    let sent = loop {
        sent.extend(connections(port)?);
        let sent: u64 = sent.values().sum();
        let part = (mib << 20) * (interruptions + 1) / (INTERRUPTIONS + 1);
        if interruptions < INTERRUPTIONS && sent >= part {
            interruptions += 1;
            reset_connections(port)?;
            report.print(&format!("interrupted after {} MiB", sent >> 20));
        }
        let status = replicas.link(OFFLINE_NODE).status().ok();
        if status.is_some_and(|status| status.is_running && status.applied >= before.commit) {
            break sent;
        }
        ensure!(
            started.elapsed() < DISK_TIMEOUT,
            "node {OFFLINE_NODE} has not caught up within {DISK_TIMEOUT:?}, with {} MiB sent\n{}",
            sent >> 20,
            replicas.slot(OFFLINE_NODE).tail()
        );
        thread::sleep(POLL_INTERVAL);
    };
    let p99 = print_latencies(report, "with the snapshot", load.take(), started);
    let after = replicas.slot(leader).status()?;
    report.print(&format!("{} MiB were sent", sent >> 20));
    Ok(Transfer {
        p99,
        elections: after.term - before.term,
        interruptions,
        sent,
        sender_kib: memory::read_usage(sender_pid)?.peak,
        receiver_kib: memory::read_usage(replicas.slot(OFFLINE_NODE).pid()?)?.peak,
        bystander_kib: memory::read_usage(bystander_pid)?.peak,
    })
}

/// Prints the throughput and the latencies since `started`, and returns the p99 latency.
fn print_latencies(report: &Report, when: &str, stats: LoadStats, started: Instant) -> Duration {
    let (seconds, count) = (started.elapsed().as_secs_f64(), stats.committed.len());
    report.print(&format!(
        "{when}: {seconds:.1} s, {:.0} commits/s, median {:.1?}, p99 {:.1?}, worst {:.1?}",
        count as f64 / seconds,
        stats.latency(500),
        stats.latency(990),
        stats.latency(1000),
    ));
    stats.latency(990)
}

/// Returns the bytes sent on each of this host's connections to `port`, by the connection's local address.
fn connections(port: u16) -> Result<BTreeMap<String, u64>> {
    let output = ss(&["-tinOH"], port)?;
    let mut found = BTreeMap::new();
    for line in output.lines() {
        let own = line.split_whitespace().nth(2);
        let sent = line
            .split_whitespace()
            .find_map(|word| word.strip_prefix("bytes_sent:"));
        if let (Some(own), Some(sent)) = (own, sent) {
            let sent = sent
                .parse()
                .with_context(|| format!("ss printed {line:?}"))?;
            found.insert(own.to_owned(), sent);
        }
    }
    Ok(found)
}

/// Resets all connections to `port`.
fn reset_connections(port: u16) -> Result<()> {
    let broken = ss(&["-tnHK"], port)?;
    ensure!(!broken.trim().is_empty(), "ss did not reset any connection");
    Ok(())
}

fn ss(flags: &[&str], port: u16) -> Result<String> {
    let filter = format!("( dport = :{port} )");
    let mut ss = Process::new("ss");
    ss.args(flags).args(["state", "established", &filter]);
    let output = ss.output().context("run ss (from iproute2)")?;
    if !output.status.success() {
        bail!("{ss:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
