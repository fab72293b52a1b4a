//! A large state is snapshotted, sent to a new subscriber and to a node that was offline, and restored at startup,
//! while proposals continue. All of this must need only slightly more memory than the state itself.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use test_support::TIMEOUT;

use super::create_replicas;
use crate::catchup::compact_log;
use crate::replicas::client::propose;
use crate::replicas::cluster::Replicas;
use crate::replicas::load::{Workload, with_load};
use crate::replicas::machine::Command;
use crate::replicas::memory;
use crate::replicas::protocol::{ProposalKey, Request};
use crate::replicas::sink::{self, Event};
use crate::report::Report;

/// The timeout for steps whose duration depends on the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(300);
/// How much memory a node may use in addition to the state itself.
const MAX_EXTRA_MIB: u64 = 64;
/// The longest allowed time between two responses to proposals, which is twice the longest election timeout.
const MAX_RESPONSE_GAP: Duration = Duration::from_secs(2);
/// How far the offline node falls behind. The log retains fewer entries than this, so the node needs a snapshot.
const LAG_ENTRIES: u64 = 400;

pub(crate) fn test_large_state(report: &mut Report) -> Result<()> {
    let chunks = report.full_or_quick(256, 64);
    let replicas = create_replicas(report, "nodes", &["--margin", "100"])?;
    let leader = replicas.start_all()?;
    let offline = leader % 3 + 1;
    let witness = (leader + 1) % 3 + 1;

    let fill = Command::Fill { chunks, seed: 9 };
    propose(
        &replicas.client(leader),
        &fill,
        ProposalKey::Node,
        Duration::from_secs(60),
    )
    .context("fill")?;
    replicas.wait_all_applied(DISK_TIMEOUT)?;

    let hash = fetch_state_hash(&replicas, leader)?;
    let baseline_rss_kib = min_rss_kib(&replicas)?;
    report.print_progress(&format!(
        "a state of {chunks} MiB in processes of {} MiB",
        baseline_rss_kib >> 10
    ));
    let state = LargeState {
        chunk_count: chunks,
        hash,
        baseline_rss_kib,
    };

    let workload = Workload::new(2, Duration::from_millis(2));
    let (done, seen) = with_load(&replicas, &[leader, witness], &workload, || {
        measure_memory_peaks(report, &replicas, leader, offline, &state)
    });
    let peaks = done?;

    let gap = seen.longest_response_gap();
    report.print_progress(&format!(
        "{} concurrent proposals, at most {} ms between two responses",
        seen.committed.len(),
        gap.as_millis()
    ));

    let figures = &mut report.metrics;
    for (name, mib) in peaks {
        figures.add_at_most(name, mib, "MiB", MAX_EXTRA_MIB);
    }
    figures.add_at_most(
        "big_longest_gap",
        gap.as_millis() as u64,
        "ms",
        MAX_RESPONSE_GAP.as_millis() as u64,
    );
    Ok(())
}

/// The peak memory use of each test step, as (metric name, MiB). The size of the state itself is not counted.
type MemoryPeaks = Vec<(&'static str, u64)>;

fn measure_memory_peaks(
    report: &Report,
    replicas: &Replicas,
    leader: u64,
    offline: u64,
    state: &LargeState,
) -> Result<MemoryPeaks> {
    let LargeState {
        chunk_count,
        hash,
        baseline_rss_kib,
    } = *state;
    let mut peaks = MemoryPeaks::new();
    let mut note = |name, mib, started: Instant| {
        let seconds = started.elapsed().as_secs_f64();
        report.print_progress(&format!("{name}: {mib} MiB extra, {seconds:.1} s"));
        peaks.push((name, mib));
    };

    let applied = |id| Ok::<_, anyhow::Error>(replicas.replica(id).status()?.applied);
    let pass = |from: u64| {
        replicas.wait_within(DISK_TIMEOUT, "the log to advance", || {
            (applied(leader).ok()? > from + LAG_ENTRIES).then_some(())
        })
    };
    pass(0)?;
    let started = Instant::now();
    let pid = replicas.replica(leader).pid()?;
    memory::reset_peak_memory(pid)?;
    take_snapshot(replicas, leader)?;
    note(
        "big_snapshot_extra",
        extra_mib(pid, baseline_rss_kib)?,
        started,
    );

    let started = Instant::now();
    let pid = replicas.replica(leader).pid()?;
    memory::reset_peak_memory(pid)?;
    let file = replicas.folder.join("sink");
    let ask = Request::Subscribe {
        cursor: "new".to_owned(),
        file: file.clone(),
        stalled: false,
    };
    replicas
        .client(leader)
        .call(ask, TIMEOUT)
        .context("subscribe")?;
    let delivered = replicas.wait_within(DISK_TIMEOUT, "a snapshot to be delivered", || {
        let events = sink::read_events(&file).ok()?;
        events.into_iter().find(|event| *event != Event::Started)
    })?;
    let Event::Snapshot {
        chunk_count: had,
        bulk_hash: of,
        ..
    } = &delivered
    else {
        anyhow::bail!("a new subscriber received {delivered:?} instead of a snapshot");
    };
    let is_whole = *had == chunk_count as usize && *of == format!("{hash:016x}");
    ensure!(
        is_whole,
        "a new subscriber received the wrong state: {delivered:?}"
    );
    note(
        "big_subscriber_extra",
        extra_mib(pid, baseline_rss_kib)?,
        started,
    );

    replicas.replica(offline).kill()?;
    let from = applied(leader)?;
    pass(from)?;
    compact_log(replicas, leader, from + LAG_ENTRIES / 2)?;

    let started = Instant::now();
    let pid = replicas.replica(leader).pid()?;
    memory::reset_peak_memory(pid)?;
    replicas.start_node(offline)?;
    wait_caught_up(replicas, offline, from + LAG_ENTRIES)?;
    ensure!(
        fetch_state_hash(replicas, offline)? == hash,
        "the node that was offline has the wrong state"
    );
    note(
        "big_sender_extra",
        extra_mib(pid, baseline_rss_kib)?,
        started,
    );
    note(
        "big_receiver_extra",
        extra_mib(replicas.replica(offline).pid()?, baseline_rss_kib)?,
        started,
    );

    replicas.replica(offline).kill()?;
    let started = Instant::now();
    replicas.start_node(offline)?;
    wait_caught_up(replicas, offline, applied(leader)?)?;
    ensure!(
        fetch_state_hash(replicas, offline)? == hash,
        "the restarted node has the wrong state"
    );
    note(
        "big_restart_extra",
        extra_mib(replicas.replica(offline).pid()?, baseline_rss_kib)?,
        started,
    );
    Ok(peaks)
}

fn fetch_state_hash(replicas: &Replicas, id: u64) -> Result<u64> {
    let hash = replicas
        .client(id)
        .call_u64(Request::BulkHash, Duration::from_secs(60));
    hash.with_context(|| format!("the state of node {id}"))
}

fn take_snapshot(replicas: &Replicas, id: u64) -> Result<u64> {
    let peaks = replicas
        .client(id)
        .call_u64(Request::Snapshot, DISK_TIMEOUT);
    peaks.with_context(|| format!("a snapshot of node {id}"))
}

fn wait_caught_up(replicas: &Replicas, id: u64, index: u64) -> Result<()> {
    replicas.wait_within(DISK_TIMEOUT, &format!("node {id} to catch up"), || {
        let status = replicas.client(id).status().ok()?;
        (status.is_running && status.applied >= index).then_some(())
    })
}

/// A description of the large state that every node holds.
struct LargeState {
    chunk_count: u32,
    hash: u64,
    /// The resident memory of an idle process with this state, in KiB.
    baseline_rss_kib: u64,
}

/// Returns the smallest resident memory of any node, in KiB.
fn min_rss_kib(replicas: &Replicas) -> Result<u64> {
    let all: Vec<_> = replicas
        .ids()
        .map(|id| Ok(memory::read_usage(replicas.replica(id).pid()?)?.resident_kib))
        .collect::<Result<_>>()?;
    all.into_iter().min().context("there is no node")
}

/// The peak memory of a process since its start or the last reset, in MiB above `baseline`.
fn extra_mib(pid: u32, baseline: u64) -> Result<u64> {
    Ok(memory::read_usage(pid)?.peak.saturating_sub(baseline) >> 10)
}
