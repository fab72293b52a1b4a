//! Divides raft-actor's results by those of the other systems.
//!
//! Each ratio compares two measurements of one round, so machine load in other rounds cannot affect it. The reported
//! value is the median of these ratios.

use bench_common::{Rounds, Row, median};
use serde::Serialize;

use crate::comparisons::{COMPARISONS, Subject};
use crate::run::RunPlan;

/// The ratios of one comparison for one number of clients.
#[derive(Debug, Serialize)]
pub(crate) struct Ratio {
    pub(crate) ours: String,
    pub(crate) peer: &'static str,
    pub(crate) clients: usize,
    /// The median ratio of the rates, or `None` if no round has commits of both systems.
    pub(crate) median: Option<f64>,
    /// The ratio of the rates in each round, in ascending order.
    pub(crate) of_rounds: Vec<f64>,
    /// The value that `median` should reach.
    pub(crate) target: Option<f64>,
    /// The median ratio of the longest pauses.
    pub(crate) pause: Option<f64>,
    /// The median ratio of the CPU times per request.
    pub(crate) cpu: Option<f64>,
}

/// Computes the ratios to all systems that were run.
pub(crate) fn compute_ratios(rounds: &Rounds, plan: &RunPlan) -> Vec<Ratio> {
    let mut ratios = Vec::new();
    for comparison in COMPARISONS {
        let ours = comparison.ours;
        let peer = comparison.peer;
        if [ours, peer]
            .iter()
            .any(|subject| rounds.find_trial(0, &subject.name()).is_none())
        {
            continue;
        }

        for clients in plan.client_counts(peer) {
            let divide = |value: fn(&Row) -> u64| {
                let find = |round, subject: Subject| {
                    let rows = &rounds.find_trial(round, &subject.name())?.rows;
                    let value = value(rows.iter().find(|row| row.clients == clients)?);
                    (value > 0).then_some(value as f64)
                };
                rounds.values_per_round(|round| Some(find(round, ours)? / find(round, peer)?))
            };

            let mut of_rounds = divide(|row| row.commits_per_s);
            of_rounds.sort_by(f64::total_cmp);
            let mut targets = comparison.targets.iter();
            ratios.push(Ratio {
                ours: ours.name(),
                peer: peer.system,
                clients,
                median: median(of_rounds.clone()),
                of_rounds,
                target: targets.find_map(|&(count, target)| (count == clients).then_some(target)),
                pause: median(divide(|row| row.measured.longest_pause_us)),
                cpu: median(divide(|row| (row.cpu_us_per_commit * 1e3) as u64)),
            });
        }
    }
    ratios
}
