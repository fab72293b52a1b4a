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
use test_support::wait_for;

use crate::replicas::client::propose;
use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::{BackgroundLoad, LoadStats, Workload};
use crate::replicas::machine::Command;
use crate::replicas::memory;
use crate::replicas::protocol::{ProposalKey, Request};
use crate::report::{self, Report, RunOptions};

/// The id of the node that is offline and later receives the snapshot. The choice is arbitrary.
const OFFLINE_NODE: u64 = 3;
/// The number of entries that the log keeps before a snapshot.
const RETAINED_ENTRIES: u64 = 100;
const WORKLOAD: Workload = Workload::new(8, Duration::ZERO);
const INTERRUPTION_COUNT: u64 = 3;
/// The timeout of steps whose duration depends on the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(600);
/// The limit both on a node's extra memory use and on the amount of snapshot data that is sent twice.
const MAX_EXTRA_MIB: u64 = 64;
/// The limit on the p99 latency during the transfer, in percent of the p99 without it.
const MAX_P99_PERCENT: u64 = 200;
/// How often the byte counts of the connections are read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn run_catchup_test(
    mib: Option<u64>,
    mib_per_s: Option<u64>,
    options: RunOptions,
) -> Result<bool> {
    report::run("wire catchup", options, |report| {
        let mib = mib.unwrap_or(report.full_or_quick(2048, 128));
        // A small snapshot is sent more slowly, which leaves time to interrupt it.
        let mib_per_s = mib_per_s.or(report.full_or_quick(None, Some(8)));
        measure_catchup(report, mib, mib_per_s.map(|mib| mib << 20))
    })
}

fn measure_catchup(report: &mut Report, mib: u64, rate: Option<u64>) -> Result<()> {
    if let Err(why) = bytes_sent_by_connection(1) {
        report.record_skip(&format!("the interrupted snapshot: {why:#}"));
        return Ok(());
    }
    let margin = RETAINED_ENTRIES.to_string();
    let rate = rate.map(|rate| rate.to_string());
    let mut args = vec!["--margin", &margin];
    args.extend(report.stable_leader_args());
    if let Some(rate) = &rate {
        args.extend(["--snapshot-bytes-per-s", rate]);
    }
    let folder = report.dir().join("nodes");
    let replicas = Replicas::with_three_nodes(&folder, &args, Network::Loopback)?;
    let port = replicas.replica(OFFLINE_NODE).address.port();
    replicas.start_all()?;
    replicas.replica(OFFLINE_NODE).kill()?;
    let leader = replicas.wait_leader()?.number;
    fill_state(&replicas, leader, mib)?;
    report.print_progress(&format!("a state of {mib} MiB on two nodes"));

    let filled = replicas.replica(leader).status()?.commit;
    let load = BackgroundLoad::start(&replicas, &[1, 2], &WORKLOAD);
    // Warm up until the caches are filled and the log is longer than `RETAINED_ENTRIES`.
    thread::sleep(Duration::from_secs(report.full_or_quick(5, 2)));
    load.wait_for_commits(&replicas, 2 * RETAINED_ENTRIES as usize)?;
    compact_log(&replicas, leader, filled)?;
    let quiet = measure_baseline(report, &replicas, &load, leader)?;
    let taken = measure_transfer(report, &replicas, &load, leader, mib, port)?;
    let percent_of = |quiet: BaselineStats| {
        (100 * taken.p99_latency.as_micros() / quiet.p99_latency.as_micros().max(1)) as u64
    };
    let mut percent = percent_of(quiet);
    // Measure the latency without a transfer again, because the speed of the machine may have changed.
    if !report.is_quick {
        let after = measure_baseline(report, &replicas, &load, leader)?;
        percent = percent.min(percent_of(after));
    }
    drop(load);
    let hash = |id| {
        replicas
            .client(id)
            .call_u64(Request::BulkHash, DISK_TIMEOUT)
    };
    if hash(leader)? != hash(OFFLINE_NODE)? {
        report.record_fault("the node that was offline has the wrong state");
    }

    let sender = taken
        .sender_peak_rss_kib
        .saturating_sub(quiet.sender_peak_rss_kib)
        >> 10;
    let receiver = taken
        .receiver_peak_rss_kib
        .saturating_sub(taken.third_node_peak_rss_kib)
        >> 10;
    let again = taken.sent_bytes.saturating_sub(mib << 20) >> 20;
    let figures = &mut report.metrics;
    figures.add_exactly(
        "catchup_breaks",
        taken.interruption_count,
        "count",
        INTERRUPTION_COUNT,
    );
    figures.add_at_most("catchup_sent_again", again, "MiB", MAX_EXTRA_MIB);
    figures.add_exactly("catchup_elections", taken.election_count, "elections", 0);
    figures.add_at_most("catchup_p99_of_quiet", percent, "percent", MAX_P99_PERCENT);
    figures.add_at_most("catchup_sender_extra", sender, "MiB", MAX_EXTRA_MIB);
    figures.add_at_most("catchup_receiver_extra", receiver, "MiB", MAX_EXTRA_MIB);
    Ok(())
}

/// Commits a state of `mib` MiB, and waits until both running nodes have applied it.
fn fill_state(replicas: &Replicas, leader: u64, mib: u64) -> Result<()> {
    let chunks = u32::try_from(mib).context("a size in MiB")?;
    let fill = Command::Fill { chunks, seed: 6 };
    propose(
        &replicas.client(leader),
        &fill,
        ProposalKey::Node,
        DISK_TIMEOUT,
    )
    .context("fill")?;
    let applied = |id| {
        replicas
            .client(id)
            .status()
            .ok()
            .map(|status| status.applied)
    };
    replicas.wait_within(DISK_TIMEOUT, "two nodes with the state", || {
        (applied(1)? == applied(2)?).then_some(())
    })
}

/// Takes snapshots until the log of node `id` no longer has the entry at `index`. A leader keeps the entries that a
/// stopped follower needs for up to two election timeouts.
pub(crate) fn compact_log(replicas: &Replicas, id: u64, index: u64) -> Result<()> {
    let link = replicas.client(id);
    let attempt = || {
        link.call_u64(Request::Snapshot, DISK_TIMEOUT)
            .with_context(|| format!("a snapshot of node {id}"))?;
        Ok(wait_for(Duration::from_secs(5), || {
            let start = *link.metrics().ok()?.get("raft_log_start_index")?;
            (start >= index).then_some(())
        }))
    };
    replicas.wait_until("the compaction of the log", || attempt().transpose())?
}

/// The latency and memory use under load while no snapshot is being transferred.
#[derive(Clone, Copy)]
struct BaselineStats {
    p99_latency: Duration,
    /// The leader's peak resident memory.
    sender_peak_rss_kib: u64,
}

fn measure_baseline(
    report: &Report,
    replicas: &Replicas,
    load: &BackgroundLoad,
    leader: u64,
) -> Result<BaselineStats> {
    let pid = replicas.replica(leader).pid()?;
    memory::reset_peak_memory(pid)?;
    drop(load.take_stats());
    let started = Instant::now();
    thread::sleep(Duration::from_secs(report.full_or_quick(30, 4)));
    let p99_latency = print_latencies(report, "quiet", load.take_stats(), started);
    let sender_peak_rss_kib = memory::read_usage(pid)?.peak;
    Ok(BaselineStats {
        p99_latency,
        sender_peak_rss_kib,
    })
}

/// The measurements taken under load while the snapshot is being transferred.
struct TransferStats {
    p99_latency: Duration,
    election_count: u64,
    interruption_count: u64,
    /// Bytes that were sent to the receiver.
    sent_bytes: u64,
    sender_peak_rss_kib: u64,
    receiver_peak_rss_kib: u64,
    third_node_peak_rss_kib: u64,
}

fn measure_transfer(
    report: &Report,
    replicas: &Replicas,
    load: &BackgroundLoad,
    leader: u64,
    mib: u64,
    port: u16,
) -> Result<TransferStats> {
    let bystander = 3 - leader;
    let sender_pid = replicas.replica(leader).pid()?;
    let bystander_pid = replicas.replica(bystander).pid()?;
    memory::reset_peak_memory(sender_pid)?;
    memory::reset_peak_memory(bystander_pid)?;

    let before = replicas.replica(leader).status()?;
    drop(load.take_stats());
    let started = Instant::now();
    replicas.start_node(OFFLINE_NODE)?;

    // This map holds the bytes sent on each connection. It keeps the last count of a connection that has been closed.
    let mut sent_bytes = BTreeMap::new();
    let mut interruption_count = 0;
    let sent_bytes = loop {
        sent_bytes.extend(bytes_sent_by_connection(port)?);
        let sent_bytes: u64 = sent_bytes.values().sum();
        let part = (mib << 20) * (interruption_count + 1) / (INTERRUPTION_COUNT + 1);
        if interruption_count < INTERRUPTION_COUNT && sent_bytes >= part {
            interruption_count += 1;
            reset_connections(port)?;
            report.print_progress(&format!("interrupted after {} MiB", sent_bytes >> 20));
        }

        let status = replicas.client(OFFLINE_NODE).status().ok();
        if status.is_some_and(|status| status.is_running && status.applied >= before.commit) {
            break sent_bytes;
        }
        ensure!(
            started.elapsed() < DISK_TIMEOUT,
            "node {OFFLINE_NODE} has not caught up within {DISK_TIMEOUT:?}, with {} MiB sent\n{}",
            sent_bytes >> 20,
            replicas.replica(OFFLINE_NODE).log_tail()
        );
        thread::sleep(POLL_INTERVAL);
    };

    let p99_latency = print_latencies(report, "with the snapshot", load.take_stats(), started);
    let after = replicas.replica(leader).status()?;
    report.print_progress(&format!("{} MiB were sent", sent_bytes >> 20));
    Ok(TransferStats {
        p99_latency,
        election_count: after.term - before.term,
        interruption_count,
        sent_bytes,
        sender_peak_rss_kib: memory::read_usage(sender_pid)?.peak,
        receiver_peak_rss_kib: memory::read_usage(replicas.replica(OFFLINE_NODE).pid()?)?.peak,
        third_node_peak_rss_kib: memory::read_usage(bystander_pid)?.peak,
    })
}

/// Prints the throughput and the latencies since `started`, and returns the p99 latency.
fn print_latencies(report: &Report, when: &str, stats: LoadStats, started: Instant) -> Duration {
    let seconds = started.elapsed().as_secs_f64();
    let count = stats.committed.len();
    report.print_progress(&format!(
        "{when}: {seconds:.1} s, {:.0} commits/s, median {:.1?}, p99 {:.1?}, worst {:.1?}",
        count as f64 / seconds,
        stats.latency_quantile(500),
        stats.latency_quantile(990),
        stats.latency_quantile(1000),
    ));
    stats.latency_quantile(990)
}

/// Returns the bytes sent on each of this host's connections to `port`, by the connection's local address.
pub(crate) fn bytes_sent_by_connection(port: u16) -> Result<BTreeMap<String, u64>> {
    let output = run_ss_command(&["-tinOH"], port)?;
    let mut found = BTreeMap::new();
    for line in output.lines() {
        let own = line.split_whitespace().nth(2);
        let sent = line
            .split_whitespace()
            .find_map(|word| word.strip_prefix("bytes_sent:"));
        if let Some(own) = own
            && let Some(sent) = sent
        {
            let sent = sent
                .parse()
                .with_context(|| format!("ss printed {line:?}"))?;
            found.insert(own.to_owned(), sent);
        }
    }
    Ok(found)
}

/// Resets all connections to `port`.
pub(crate) fn reset_connections(port: u16) -> Result<()> {
    let broken = run_ss_command(&["-tnHK"], port)?;
    ensure!(!broken.trim().is_empty(), "ss did not reset any connection");
    Ok(())
}

fn run_ss_command(flags: &[&str], port: u16) -> Result<String> {
    let filter = format!("( dst 127.0.0.1 and dport = :{port} )");
    let mut ss = Process::new("ss");
    ss.args(flags).args(["state", "established", &filter]);
    let output = ss.output().context("run ss (from iproute2)")?;
    if !output.status.success() {
        bail!("{ss:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
