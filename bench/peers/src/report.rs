//! Writes the results of the comparison: Markdown tables, JSON, the plot and the metrics.

use anyhow::Result;
use bench_common::{Machine, Rounds, Row, Series, format_tables, median, plot_svg, target_folder};
use processes::{Measurements, Outcome, measurements_folder, write_measurements};
use serde::Serialize;

use crate::ratios::{Ratio, compute_ratios};
use crate::run::{RunPlan, describe};

/// The systems in the plot, with their labels. They all do the same work.
const PLOTTED_SYSTEMS: [(&str, &str); 7] = [
    ("writes.ours_rocksdb", "raft-actor, RocksDB, merged calls"),
    ("writes.ours_sqlite", "raft-actor, SQLite, merged calls"),
    (
        "writes.ours_rocksdb_unmerged",
        "raft-actor, RocksDB, single requests",
    ),
    ("writes.etcd_transactions", "etcd, merged calls"),
    ("writes.etcd", "etcd, single requests"),
    ("writes.hiqlite", "hiqlite"),
    ("writes.nats_key_value", "NATS JetStream"),
];

/// The description of a measured system.
#[derive(Serialize)]
struct SystemInfo {
    name: &'static str,
    /// The version of the system and how it was run.
    what: String,
}

/// The results of a run. The field names appear in `peers.json`.
#[derive(Serialize)]
pub(crate) struct Report {
    machine: Machine,
    payload: usize,
    keys: usize,
    large_keys: usize,
    scale: u64,
    secs: u64,
    store: &'static str,
    rounds: usize,
    systems: Vec<SystemInfo>,
    lines: Vec<Series>,
    ratios: Vec<Ratio>,
    /// The median and the maximum fraction of the CPU that unrelated processes used during the measurements.
    foreign: Option<(f64, f64)>,
}

impl Report {
    pub(crate) fn new(machine: Machine, plan: &RunPlan, rounds: &Rounds) -> Self {
        let mut systems = Vec::<SystemInfo>::new();
        let mut lines = Vec::new();
        for subject in plan.subjects() {
            let name = subject.name();
            let line = Series::new(&name, rounds.rows(|group| group == name));
            if line.cells.is_empty() {
                continue;
            }
            lines.push(line);

            let name = subject.system;
            if systems.iter().all(|system| system.name != name) {
                systems.extend(describe(name).map(|what| SystemInfo { name, what }));
            }
        }

        let foreign = || rounds.rows(|_| true).map(Row::unrelated_cpu_share);
        Self {
            machine,
            payload: plan.payload_bytes,
            keys: plan.keys,
            large_keys: plan.large_keys,
            scale: plan.scale,
            secs: plan.secs,
            store: plan.store.name(),
            rounds: plan.round_count,
            systems,
            lines,
            ratios: compute_ratios(rounds, plan),
            foreign: median(foreign()).zip(foreign().reduce(f64::max)),
        }
    }

    /// Returns the ratios, and the numbers of failures. Failed requests of other systems are allowed.
    fn metrics(&self, rounds: &Rounds) -> Measurements {
        let mut figures = Measurements::new("peers");
        for ratio in &self.ratios {
            let name = format!("{}.{}_{}", ratio.ours, ratio.peer, ratio.clients);
            let rounded =
                |ratio: Option<f64>| ratio.map_or(f64::NAN, |it| (it * 1e3).round() / 1e3);
            let rate = rounded(ratio.median);
            let pause = rounded(ratio.pause);
            match ratio.target {
                Some(target) => figures.add_target_only(&name, rate, "ratio", target, true),
                None => figures.add_without_limit(&name, rate, "ratio"),
            }

            if ratio.peer == "etcd" && ratio.pause.is_some() {
                figures.add_target_only(&format!("{name}_pause"), pause, "ratio", 1.0, false);
            }
            if (&*ratio.ours, ratio.peer) == ("stale.ours_db", "plain_sqlite") {
                figures.add_target_only(
                    &format!("{name}_cpu"),
                    rounded(ratio.cpu),
                    "ratio",
                    3.0,
                    false,
                );
            }
        }

        let missing = self
            .ratios
            .iter()
            .map(|ratio| self.rounds - ratio.of_rounds.len());
        figures.add_at_most("missing_ratios", missing.sum::<usize>(), "count", 0);

        let ours = rounds.rows(|group| group.contains(".ours_"));
        let errors: u64 = ours.map(|row| row.measured.errors).sum();
        figures.add_at_most("our_errors", errors, "count", 0);
        figures
    }

    /// Writes the report to the results folder and prints it. Returns whether there were no failures.
    pub(crate) fn write(&self, rounds: &Rounds) -> Result<bool> {
        let text = self.render_markdown();
        let figures = self.metrics(rounds);
        let target = target_folder()?;
        write_measurements("peers.txt", figures.text(), &target)?;
        write_measurements("peers.md", &text, &target)?;
        write_measurements("peers.json", &serde_json::to_string_pretty(self)?, &target)?;
        if let Some(svg) = self.render_svg()? {
            write_measurements("peers.svg", &svg, &target)?;
        }
        // Write the files before printing, so that they are saved even if standard output is a closed pipe.
        println!("\n{text}\n{}", figures.text());
        let folder = measurements_folder(&target);
        println!("The results are saved in {}", folder.display());
        Ok(figures.overall_result() == Outcome::Ok)
    }

    /// Returns the plot, or `None` if no key-value store was measured.
    fn render_svg(&self) -> Result<Option<String>> {
        let series: Vec<_> = PLOTTED_SYSTEMS
            .into_iter()
            .filter_map(|(name, label)| {
                let mut line = self.lines.iter().find(|line| line.name == name)?.clone();
                line.name = label.to_owned();
                Some(line)
            })
            .collect();

        let title = "A key-value store on three nodes, each write synced";
        (!series.is_empty())
            .then(|| plot_svg(title, &series))
            .transpose()
    }

    fn render_markdown(&self) -> String {
        let payload = self.payload;
        let rounds = self.rounds;
        let machine = &self.machine;
        let keys = self.keys;
        let large_keys = self.large_keys;
        let store = self.store;
        let secs = self.secs;
        let scale = self.scale;
        let plural = if rounds == 1 { "" } else { "s" };

        let mut text = format!(
            "All on one machine and one disk, alternating with raft-actor; {payload} bytes except in TPC-B, closed loop, medians of \
             {rounds} round{plural} of {secs} s.\nThe key-value stores have {keys} keys ({large_keys} in the group \
             `million`), and each request overwrites or reads a random key. TPC-B has the scale {scale}. \
             raft-actor's log store is {store}.\nMachine: {machine}\n"
        );
        if let Some((median, max)) = self.foreign {
            let median = median * 100.0;
            let max = max * 100.0;
            text += &format!(
                "Other processes used {median:.0} % of the CPU (median), {max:.0} % at most.\n"
            );
        }

        text += &format!("{}Systems:\n", format_tables(&self.lines));
        for system in &self.systems {
            text += &format!("- `{}`: {}\n", system.name, system.what);
        }

        text += "\n| ratio of commits/s | clients | median | range of the rounds | target | ratio of pauses |\n\
                 |---|---|---|---|---|---|\n";
        text.extend(self.ratios.iter().map(ratio_line));
        text
    }
}

fn ratio_line(ratio: &Ratio) -> String {
    let median = ratio
        .median
        .map_or("failed".to_owned(), |median| format!("{median:.2}"));
    let range = match &ratio.of_rounds[..] {
        [min, .., max] => format!("{min:.2} to {max:.2}"),
        _ => String::new(),
    };
    let [target, pause] = [ratio.target, ratio.pause]
        .map(|value| value.map_or(String::new(), |value| format!("{value:.2}")));
    format!(
        "| {} / {} | {} | {median} | {range} | {target} | {pause} |\n",
        ratio.ours, ratio.peer, ratio.clients
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparisons::Group;
    use crate::run::tests::plan;

    /// Returns three rounds with 64 clients, in which etcd has the given rates. The machine is ten times slower in the
    /// second round, and the third has an outlier.
    fn rounds_with_etcd(etcd: [u64; 3]) -> Rounds {
        let mut rounds = Rounds::default();
        let ours = [12_000, 1_300, 90_000];
        for (group, rates) in [
            ("writes.ours_rocksdb", ours),
            ("writes.ours_sqlite", ours),
            ("writes.etcd", etcd),
        ] {
            for (round, commits_per_s) in rates.into_iter().enumerate() {
                let row = Row {
                    clients: 64,
                    commits_per_s,
                    ..Row::default()
                };
                rounds.insert_trial(round, group, vec![row]);
            }
        }
        rounds
    }

    fn report(rounds: &Rounds) -> Report {
        Report::new(Machine::default(), &plan(&[Group::Writes]), rounds)
    }

    fn outcome(rounds: &Rounds) -> Outcome {
        report(rounds).metrics(rounds).overall_result()
    }

    #[test]
    fn a_ratio_is_the_median_of_the_ratios_of_the_rounds() {
        let text = report(&rounds_with_etcd([1_000, 100, 1_000])).render_markdown();
        let expected = "| writes.ours_rocksdb / etcd | 64 | 13.00 | 12.00 to 90.00 | 2.50 |";
        assert!(text.contains(expected), "{text}");
        assert!(!text.contains("nats"), "{text}");
    }

    #[test]
    fn a_round_without_commits_fails_the_run_but_a_low_ratio_does_not() {
        assert_eq!(outcome(&rounds_with_etcd([900_000; 3])), Outcome::Ok);
        assert_ne!(outcome(&rounds_with_etcd([100, 0, 100])), Outcome::Ok);
    }

    #[test]
    fn only_errors_of_raft_actor_fail_the_run() {
        for (group, passes) in [("writes.etcd", true), ("writes.ours_sqlite", false)] {
            let mut rounds = rounds_with_etcd([100; 3]);
            let trial = rounds.trials.iter_mut().find(|trial| trial.group == group);
            trial.unwrap().rows[0].measured.errors = 1;
            assert_eq!(outcome(&rounds) == Outcome::Ok, passes, "{group}");
        }
    }
}
