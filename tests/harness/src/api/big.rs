//! A large state is snapshotted, sent to a new subscriber and to a node that was offline, and restored at startup,
//! while proposals continue. All of this must need only slightly more memory than the state itself.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::replicas;
use crate::replicas::client::propose;
use crate::replicas::cluster::Replicas;
use crate::replicas::load::{Workload, with_load};
use crate::replicas::machine::Command;
use crate::replicas::memory;
use crate::replicas::protocol::{ProposalName, Request};
use crate::replicas::sink::{self, Event};
use crate::report::Report;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for steps whose duration depends on the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(300);
/// How much memory a node may use in addition to the state itself.
const MAX_EXTRA_MIB: u64 = 64;
/// The maximum time between two responses: twice the longest election timeout.
const MAX_RESPONSE_GAP: Duration = Duration::from_secs(2);
/// How far the offline node falls behind. The log retains fewer entries than this, so the node needs a snapshot.
const LAG_ENTRIES: u64 = 400;

pub(crate) fn run(report: &mut Report) -> Result<()> {
    let chunks = report.full_or_quick(256, 64);
    let replicas = replicas(report, "nodes", &["--margin", "100"])?;
    let leader = replicas.start_all()?;
    let (offline, witness) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let fill = Command::Fill { chunks, seed: 9 };
    propose(
        &replicas.link(leader),
        &fill,
        ProposalName::Node,
        Duration::from_secs(60),
    )
    .context("fill")?;
    replicas.converge(DISK_TIMEOUT)?;
    let hash = bulk_hash(&replicas, leader)?;
    let baseline = baseline(&replicas)?;
    report.print(&format!(
        "a state of {chunks} MiB in processes of {} MiB",
        baseline >> 10
    ));
    let state = State {
        chunks,
        hash,
        baseline,
    };
    let workload = Workload::new(2, Duration::from_millis(2));
    let (done, seen) = with_load(&replicas, &[leader, witness], &workload, || {
        measure_steps(report, &replicas, leader, offline, &state)
    });
    let peaks = done?;
    let gap = seen.longest_gap();
    report.print(&format!(
        "{} concurrent proposals, at most {} ms between two responses",
        seen.committed.len(),
        gap.as_millis()
    ));
    let figures = &mut report.figures;
    figures.add_exactly("big_state", u64::from(chunks), "MiB", u64::from(chunks));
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

/// For each step, the name of its figure and its peak memory use in MiB, not counting the state itself.
type MemoryPeaks = Vec<(&'static str, u64)>;

fn measure_steps(
    report: &Report,
    replicas: &Replicas,
    leader: u64,
    offline: u64,
    state: &State,
) -> Result<MemoryPeaks> {
    let State {
        chunks,
        hash,
        baseline,
    } = *state;
    let mut peaks = MemoryPeaks::new();
    let mut note = |name, mib, started: Instant| {
        let seconds = started.elapsed().as_secs_f64();
        report.print(&format!("{name}: {mib} MiB extra, {seconds:.1} s"));
        peaks.push((name, mib));
    };

    let applied = |id| Ok::<_, anyhow::Error>(replicas.slot(id).status()?.applied);
    let pass = |from: u64| {
        replicas.wait_within(DISK_TIMEOUT, "the log to advance", || {
            (applied(leader).ok()? > from + LAG_ENTRIES).then_some(())
        })
    };
    pass(0)?;
    let (started, pid) = (Instant::now(), replicas.slot(leader).pid()?);
    memory::reset_peak(pid)?;
    snapshot(replicas, leader)?;
    note("big_snapshot_extra", extra_memory(pid, baseline)?, started);

    let (started, pid) = (Instant::now(), replicas.slot(leader).pid()?);
    memory::reset_peak(pid)?;
    let file = replicas.folder.join("sink");
    let ask = Request::Subscribe {
        cursor: "new".to_owned(),
        file: file.clone(),
        stalled: false,
    };
    replicas
        .link(leader)
        .ask(ask, TIMEOUT)
        .context("subscribe")?;
    let delivered = replicas.wait_within(DISK_TIMEOUT, "a snapshot to be delivered", || {
        let events = sink::read(&file).ok()?;
        events.into_iter().find(|event| *event != Event::Started)
    })?;
    let Event::Snapshot {
        chunks: had,
        hash: of,
        ..
    } = &delivered
    else {
        anyhow::bail!("a new subscriber received {delivered:?} instead of a snapshot");
    };
    let is_whole = *had == chunks as usize && *of == format!("{hash:016x}");
    ensure!(
        is_whole,
        "a new subscriber received the wrong state: {delivered:?}"
    );
    note(
        "big_subscriber_extra",
        extra_memory(pid, baseline)?,
        started,
    );

    replicas.slot(offline).kill()?;
    let from = applied(leader)?;
    pass(from)?;
    snapshot(replicas, leader)?;
    let (started, pid) = (Instant::now(), replicas.slot(leader).pid()?);
    memory::reset_peak(pid)?;
    replicas.start_node(offline)?;
    wait_caught_up(replicas, offline, from + LAG_ENTRIES)?;
    ensure!(
        bulk_hash(replicas, offline)? == hash,
        "the node that was offline has the wrong state"
    );
    note("big_sender_extra", extra_memory(pid, baseline)?, started);
    note(
        "big_receiver_extra",
        extra_memory(replicas.slot(offline).pid()?, baseline)?,
        started,
    );

    replicas.slot(offline).kill()?;
    let started = Instant::now();
    replicas.start_node(offline)?;
    wait_caught_up(replicas, offline, applied(leader)?)?;
    ensure!(
        bulk_hash(replicas, offline)? == hash,
        "the restarted node has the wrong state"
    );
    note(
        "big_restart_extra",
        extra_memory(replicas.slot(offline).pid()?, baseline)?,
        started,
    );
    Ok(peaks)
}

fn bulk_hash(replicas: &Replicas, id: u64) -> Result<u64> {
    let hash = replicas
        .link(id)
        .value(Request::BulkHash, Duration::from_secs(60));
    hash.with_context(|| format!("the state of node {id}"))
}

fn snapshot(replicas: &Replicas, id: u64) -> Result<u64> {
    let peaks = replicas.link(id).value(Request::Snapshot, DISK_TIMEOUT);
    peaks.with_context(|| format!("a snapshot of node {id}"))
}

fn wait_caught_up(replicas: &Replicas, id: u64, index: u64) -> Result<()> {
    replicas.wait_within(DISK_TIMEOUT, &format!("node {id} to catch up"), || {
        let status = replicas.link(id).status().ok()?;
        (status.is_running && status.applied >= index).then_some(())
    })
}

/// A description of the large state that every node holds.
struct State {
    chunks: u32,
    hash: u64,
    /// The resident memory of an idle process with this state, in KiB.
    baseline: u64,
}

/// Returns the smallest resident memory of any node, in KiB.
fn baseline(replicas: &Replicas) -> Result<u64> {
    let all: Vec<_> = replicas
        .ids()
        .map(|id| Ok(memory::read_usage(replicas.slot(id).pid()?)?.resident))
        .collect::<Result<_>>()?;
    all.into_iter().min().context("there is no node")
}

/// The peak memory of a process since its start or the last reset, in MiB above `baseline`.
fn extra_memory(pid: u32, baseline: u64) -> Result<u64> {
    Ok(memory::read_usage(pid)?.peak.saturating_sub(baseline) >> 10)
}
