//! How far the log of a node with a state machine reaches back.

use std::time::Duration;

use raft_actor::messages::{GetHealth, GetReport, ProposeBatch, TakeSnapshot};
use raft_actor::monitoring::HealthWarning;
use raft_actor::{Config, Propose, SnapshotPolicy};

use crate::support::{Cluster, Node, Requests, patient, sums::Sum, wait_until};

fn start(configure: impl Fn(Config) -> Config) -> Cluster {
    Cluster::new(1)
        .configure(patient)
        .configure(configure)
        .machine(Sum::new)
        .start()
}

/// Commits `count` commands of `bytes` each.
async fn write(node: &Node, count: usize, bytes: usize) {
    for some in vec![Propose::new(vec![0; bytes]); count].chunks(500) {
        let outcomes = node.ask(ProposeBatch(some.to_vec())).await;
        assert!(outcomes.iter().all(Result::is_ok));
    }
}

/// Takes a snapshot, and returns how many entries remain before it.
async fn compact(node: &Node) -> u64 {
    let last = node.ask_ok(TakeSnapshot).await;
    last.index.0 - node.status().await.log_start.0
}

fn with_margin(margin_entries: u64) -> SnapshotPolicy {
    SnapshotPolicy {
        margin_entries,
        ..SnapshotPolicy::default()
    }
}

#[actix::test]
async fn recent_entries_stay_whatever_the_margin_unless_keep_log_is_zero() {
    for (keep_log, expected) in [(None, 11_000..11_010), (Some(Duration::ZERO), 50..51)] {
        let cluster = start(move |config| {
            let config = config.snapshots(with_margin(50));
            match keep_log {
                Some(age) => config.keep_log(age),
                None => config,
            }
        });
        write(&cluster[1], 11_000, 2).await;
        let kept = compact(&cluster[1]).await;
        assert!(expected.contains(&kept), "{kept}");
        cluster.shut_down().await;
    }
}

#[actix::test]
async fn older_entries_are_removed_in_steps_of_one_mib() {
    let cluster = start(|config| {
        config
            .snapshots(with_margin(1))
            .keep_log(Duration::from_secs(2))
    });
    write(&cluster[1], 30, 256 << 10).await;
    tokio::time::sleep(Duration::from_millis(2100)).await;
    write(&cluster[1], 1, 2).await;
    let kept = compact(&cluster[1]).await;
    assert!((2..=5).contains(&kept), "{kept}");
    let report = cluster[1].ask_ok(GetReport::local()).await;
    assert!(
        report
            .resources
            .is_none_or(|it| it.log_age >= Some(Duration::from_secs(2)))
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn an_age_that_does_not_fit_is_cut_with_a_warning() {
    let cluster = start(|config| {
        config
            .snapshots(with_margin(1))
            .keep_log(Duration::from_hours(1))
            .snapshot_margin_bytes(3 << 20)
    });
    write(&cluster[1], 30, 256 << 10).await;
    let kept = compact(&cluster[1]).await;
    assert!((12..=16).contains(&kept), "{kept}");
    wait_until("the warning", async || {
        matches!(
            cluster[1].ask(GetHealth).await.warnings[..],
            [HealthWarning::KeepLogTooLong { .. }]
        )
    })
    .await;
    cluster.shut_down().await;
}
