//! A subscriber stalls for a minute. The memory use of its node must stay bounded, proposals must not slow down, and
//! the subscriber must have lost nothing when it resumes.
//!
//! The workload alternates every half second between two clusters, one with a stalled subscriber and one without, so
//! that other activity on the machine affects both equally. In the long form, the clusters then swap roles.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use test_support::TIMEOUT;

use super::create_replicas;
use crate::replicas::cluster::Replicas;
use crate::replicas::load::{LoadStats, Workload, with_load};
use crate::replicas::memory;
use crate::replicas::protocol::Request;
use crate::replicas::sink::{self, Event};
use crate::report::Report;

/// The size of a command in bytes, large enough that buffering for the subscriber would be visible in the memory use.
const COMMAND_BYTES: usize = 16 << 10;
/// How much additional memory a node with a stalled subscriber may use.
const MAX_EXTRA_MIB: u64 = 64;

/// The limit for the median latency with a stalled subscriber, in percent of the latency without one.
const MAX_LATENCY_PERCENT: u64 = 120;
/// The maximum number of times that the latency comparison is run.
const MAX_LATENCY_COMPARISONS: usize = 3;

/// How long the workload runs on one cluster before it switches to the other.
const TIME_SLICE: Duration = Duration::from_millis(500);

pub(crate) fn test_stalled_subscriber(report: &mut Report) -> Result<()> {
    let phase = Duration::from_secs(report.full_or_quick(60, 4));
    let clusters = [
        create_replicas(report, "one", &[])?,
        create_replicas(report, "other", &[])?,
    ];
    let leaders = [clusters[0].start_all()?, clusters[1].start_all()?];
    let drive = |which: usize| propose_for_time_slice(&clusters[which], leaders[which]);

    // Warm up, so that one-time allocations do not count.
    alternate_clusters(phase / 4, |which| drop(drive(which)));

    let mut with = LoadStats::default();
    let mut without = LoadStats::default();
    let mut most_kib = 0;
    let mut lost = 0;
    let mut withheld = 0;
    let max_stalls = report.full_or_quick(2 * MAX_LATENCY_COMPARISONS, 1);
    // Other activity on the machine may slow down just one cluster. If the limit is exceeded, take more samples.
    for slow in [0, 1].into_iter().cycle().take(max_stalls) {
        if slow == 0
            && latency_percent(&with, &without)
                .is_some_and(|latency_percent| latency_percent <= MAX_LATENCY_PERCENT)
        {
            break;
        }

        let replicas = &clusters[slow];
        let leader = leaders[slow];
        let link = replicas.client(leader);
        let pid = replicas.replica(leader).pid()?;

        let cursor = || "slow".to_owned();
        let file = replicas.folder.join("sink");
        let ask = Request::Subscribe {
            cursor: cursor(),
            file: file.clone(),
            stalled: true,
        };
        let before = memory::read_usage(pid)?.anonymous_kib;
        link.call(ask, TIMEOUT).context("subscribe")?;

        let mut held_back = Vec::new();
        let backlog_mib = |commands: &[u64]| (commands.len() * COMMAND_BYTES) as u64 >> 20;
        let started = Instant::now();
        // A busy machine needs several phases to build up the backlog.
        while backlog_mib(&held_back) < min_backlog_mib(phase) && started.elapsed() < TIMEOUT {
            alternate_clusters(phase, |which| {
                let seen = drive(which);
                if which == slow {
                    held_back.extend(seen.committed.iter().map(|one| one.index));
                    with.extend(seen);
                } else {
                    without.extend(seen);
                }
            });
        }

        let after = memory::read_usage(pid)?.anonymous_kib;
        most_kib = most_kib.max(after.saturating_sub(before));
        withheld = withheld.max(backlog_mib(&held_back));
        report.print_progress(&format!(
            "{} commands held back for {} s, memory {} -> {} MiB",
            held_back.len(),
            started.elapsed().as_secs(),
            before >> 10,
            after >> 10
        ));

        link.call(Request::GoOn { cursor: cursor() }, TIMEOUT)
            .context("go on")?;
        let delivered = replicas.wait_until("the subscriber to catch up", || {
            let delivered = command_indexes(&sink::read_events(&file).ok()?);
            (delivered.last() >= held_back.iter().max()).then_some(delivered)
        })?;

        let is_missing = |index: &&u64| delivered.binary_search(index).is_err();
        lost += held_back.iter().filter(is_missing).count() as u64;
        lost += delivered
            .windows(2)
            .filter(|pair| pair[0] >= pair[1])
            .count() as u64;

        link.call(Request::Unsubscribe { cursor: cursor() }, TIMEOUT)
            .context("unsubscribe")?;
    }

    if lost > 0 {
        report.record_fault(&format!("{lost} commands were lost or out of order"));
    }
    let slow = with.median_micros();
    let fast = without.median_micros();
    report.print_progress(&format!(
        "median {slow} us ({} commits) with the stalled subscriber, {fast} us ({}) without",
        with.committed.len(),
        without.committed.len()
    ));

    let figures = &mut report.metrics;
    figures.add_at_least("slow_withheld", withheld, "MiB", min_backlog_mib(phase));
    figures.add_at_most("slow_memory", most_kib >> 10, "MiB", MAX_EXTRA_MIB);
    let latency_percent = latency_percent(&with, &without).unwrap_or(u64::MAX);
    figures.add_at_most(
        "slow_median_of_without",
        latency_percent,
        "percent",
        MAX_LATENCY_PERCENT,
    );
    figures.add_exactly("slow_lost", lost, "count", 0);
    Ok(())
}

/// The median latency with a stalled subscriber, in percent of the latency without one.
fn latency_percent(with: &LoadStats, without: &LoadStats) -> Option<u64> {
    let seen = !(with.committed.is_empty() || without.committed.is_empty());
    seen.then(|| with.median_micros() * 100 / without.median_micros().max(1))
}

/// Proposes to a cluster for one time slice.
fn propose_for_time_slice(replicas: &Replicas, leader: u64) -> LoadStats {
    let workload = Workload::new(4, Duration::from_millis(4)).with_payload(COMMAND_BYTES);
    with_load(replicas, &[leader], &workload, || thread::sleep(TIME_SLICE)).1
}

/// Alternates between the two clusters in the order 0, 1, 1, 0 until `length` has passed.
fn alternate_clusters(length: Duration, mut drive: impl FnMut(usize)) {
    let started = Instant::now();
    while started.elapsed() < length {
        [0, 1, 1, 0].into_iter().for_each(&mut drive);
    }
}

/// Returns how many MiB of commands must at least accumulate for the stalled subscriber. In a full run this backlog
/// must clearly exceed the memory limit, or the test proves nothing.
fn min_backlog_mib(phase: Duration) -> u64 {
    if phase >= Duration::from_secs(60) {
        MAX_EXTRA_MIB * 3 / 2
    } else {
        1
    }
}

fn command_indexes(events: &[Event]) -> Vec<u64> {
    let command = |event: &Event| match event {
        Event::Command { index, .. } => Some(*index),
        _ => None,
    };
    events.iter().filter_map(command).collect()
}
