//! One replica's state machine corrupts one bit of one response. That replica must report its divergence within a
//! second and stop serving, while the others continue. The test runs on both the leader and a follower.
//!
//! After a restart, the replica computes the right response from its log, and must serve again without a rebuild.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use test_support::TIMEOUT;

use super::create_replicas;
use crate::replicas::client::{RequestError, propose};
use crate::replicas::cluster::Replicas;
use crate::replicas::comparisons::states_set_aside;
use crate::replicas::load::{Workload, with_load};
use crate::replicas::machine::Command;
use crate::replicas::protocol::{ProposalKey, Request};
use crate::report::Report;

/// The maximum time that a node may take to detect its divergence.
const MAX_DETECTION_TIME: Duration = Duration::from_secs(1);

pub(crate) fn test_divergence(report: &mut Report) -> Result<()> {
    let rounds = report.full_or_quick(10, 2);
    let mut slowest = Duration::ZERO;
    let mut detected = 0;
    let mut served = 0;
    let mut continued = 0;

    for round in 0..rounds {
        let replicas = create_replicas(report, &format!("{round}"), &["--log"])?;
        let leader = replicas.start_all()?;
        let (of, victim) = match round % 2 {
            0 => ("a follower", leader % 3 + 1),
            _ => ("the leader", leader),
        };
        let others: Vec<_> = replicas.ids().filter(|id| *id != victim).collect();

        let workload = Workload::new(2, Duration::from_millis(2));
        let (after, _) = with_load(&replicas, &others, &workload, || -> Result<_> {
            thread::sleep(Duration::from_millis(500));
            replicas
                .client(victim)
                .call(Request::Flip, TIMEOUT)
                .context("flip")?;
            let flipped = Instant::now();
            let what = format!("{of}, node {victim}, to detect its divergence");
            let diverged = || {
                replicas
                    .client(victim)
                    .status()
                    .ok()
                    .filter(|s| s.is_diverged)
            };
            let status = replicas.wait_until(&what, diverged);
            Ok(status.map(|status| (flipped.elapsed(), status)))
        });
        let (after, status) = match after? {
            Ok(found) => found,
            Err(error) => {
                report.record_fault(&format!("{error:#}"));
                continue;
            }
        };

        report.print_progress(&format!(
            "round {}: {of}, after {} ms: {}",
            round + 1,
            after.as_millis(),
            status.failure.unwrap_or_default()
        ));
        detected += 1;
        slowest = slowest.max(after);

        if is_serving(&replicas, victim) {
            served += 1;
            report.record_fault(&format!("{of}, node {victim}, diverged but serves"));
        }

        let goes_on = replicas.wait_until("the others to continue", || {
            let proposed = |id: &u64| {
                propose(
                    &replicas.client(*id),
                    &Command::Add(1),
                    ProposalKey::Node,
                    TIMEOUT,
                )
                .is_ok()
            };
            others.iter().all(proposed).then_some(())
        });
        let is_alone = others.iter().all(|id| {
            let status = replicas.replica(*id).status();
            status.is_ok_and(|status| status.is_running && status.failure.is_none())
        });
        match goes_on {
            Ok(()) if is_alone => continued += 1,
            Ok(()) => report.record_fault("another node failed too"),
            Err(error) => report.record_fault(&format!("{error:#}")),
        }

        expect_return(&replicas, victim, others[0])?;
    }

    let figures = &mut report.metrics;
    figures.add_exactly("diverged_named", detected, "count", rounds);
    let slowest = slowest.as_millis() as u64;
    figures.add_at_most(
        "diverged_after",
        slowest,
        "ms",
        MAX_DETECTION_TIME.as_millis() as u64,
    );
    figures.add_exactly("diverged_served", served, "count", 0);
    figures.add_exactly("diverged_others_went_on", continued, "count", rounds);
    Ok(())
}

/// Restarts a node that has diverged, and compares its state with that of the node `right`.
fn expect_return(replicas: &Replicas, victim: u64, right: u64) -> Result<()> {
    let slot = replicas.replica(victim);
    slot.kill()?;
    replicas.start_and_wait(&slot)?;
    let counter =
        |id| replicas.retry_request(&replicas.replica(id), &Request::Counter { stale: false });
    ensure!(
        counter(victim)? == counter(right)?,
        "{slot} has a wrong state"
    );
    ensure!(
        slot.read_log().contains("serves again"),
        "{slot} has forgotten that it diverged"
    );
    let files = states_set_aside(&slot);
    ensure!(
        files.is_empty(),
        "without an operator, {slot} has set aside {files:?}"
    );
    Ok(())
}

/// Whether a node answers a read, even a stale one, or accepts a proposal.
fn is_serving(replicas: &Replicas, id: u64) -> bool {
    let link = replicas.client(id);
    let counter = |stale| link.call(Request::Counter { stale }, TIMEOUT);
    let proposed = propose(&link, &Command::Add(1), ProposalKey::Node, TIMEOUT);
    let is_refused =
        |trouble: Option<RequestError>| matches!(trouble, Some(RequestError::Refused(_)));
    !(is_refused(counter(true).err())
        && is_refused(counter(false).err())
        && is_refused(proposed.err()))
}
