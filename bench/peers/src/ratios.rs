//! Lists the comparisons, and computes raft-actor's commits per second divided by those of the other system.
//!
//! Each ratio compares two measurements of one round, so machine load in other rounds cannot affect it. The reported
//! value is the median of these ratios.

use bench_common::{Rounds, median};
use serde::Serialize;

use crate::ours::RunMode;

/// Each comparison, as a mode of raft-actor and the name of the other system. Neighbours have one of the two in common,
/// so that compared measurements are close in time.
pub(crate) const COMPARISONS: [(RunMode, &str); 6] = [
    (RunMode::KeyValue, "nats_key_value"),
    (RunMode::KeyValue, "etcd"),
    (RunMode::Log, "etcd"),
    (RunMode::Log, "nats_stream"),
    (RunMode::HttpClient, "nats_stream"),
    (RunMode::Memory, "openraft_memory"),
];

/// The ratio of one comparison for one number of clients.
#[derive(Debug, Serialize)]
pub(crate) struct Ratio {
    pub(crate) ours: &'static str,
    pub(crate) peer: &'static str,
    pub(crate) clients: usize,
    /// The median of the rounds, or `None` if no round has commits of both systems.
    pub(crate) median: Option<f64>,
    /// The ratio of each round, in ascending order.
    pub(crate) of_rounds: Vec<f64>,
}

/// Computes the ratios to all systems that were run.
pub(crate) fn compute_ratios(rounds: &Rounds, client_counts: &[usize]) -> Vec<Ratio> {
    let mut ratios = Vec::new();
    for (mode, peer) in COMPARISONS {
        if rounds.find_trial(0, peer).is_none() {
            continue;
        }
        let ours = mode.name();
        for &clients in client_counts {
            let rate = |round, group| {
                let rows = &rounds.find_trial(round, group)?.rows;
                let row = rows.iter().find(|row| row.clients == clients)?;
                (row.commits_per_s > 0).then_some(row.commits_per_s as f64)
            };
            let mut of_rounds =
                rounds.values_per_round(|round| Some(rate(round, ours)? / rate(round, peer)?));
            of_rounds.sort_by(f64::total_cmp);
            ratios.push(Ratio {
                ours,
                peer,
                clients,
                median: median(of_rounds.clone()),
                of_rounds,
            });
        }
    }
    ratios
}
