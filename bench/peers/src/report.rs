//! Writes the results: Markdown tables, JSON, the plot and the figures.

use anyhow::Result;
use bench_common::{Machine, Rounds, Row, Series, median, plot, tables, target_folder};
use processes::{Verdict, figures_folder, write_figures};
use serde::Serialize;

use crate::ours::{Mode, Store};
use crate::peer::System;
use crate::run::{Plan, SkippedSystems};
use crate::verdict::{self, Ratio};

/// The systems in the plot, with their labels. Only these replicate and sync each command before they acknowledge it.
const PLOTTED_SYSTEMS: [(&str, &str); 6] = [
    ("ours_segments", "raft-actor, segments"),
    ("ours_segments_outside", "the same, separate clients"),
    ("ours_rocksdb", "raft-actor, RocksDB"),
    ("ours_rocksdb_outside", "the same, separate clients"),
    ("nats", "NATS JetStream"),
    ("etcd", "etcd"),
];

/// The description of a measured system.
#[derive(Serialize)]
struct SystemInfo {
    name: String,
    /// The version of the system and how it was run.
    what: String,
    /// How the system's guarantees or setup differ from those of raft-actor.
    differs: &'static str,
}

/// The results of a run. The field names appear in `peers.json`.
#[derive(Serialize)]
pub(crate) struct Report {
    machine: Machine,
    payload: usize,
    rounds: usize,
    systems: Vec<SystemInfo>,
    skipped: SkippedSystems,
    lines: Vec<Series>,
    figures: Vec<Ratio>,
    /// The median and the maximum fraction of the CPU that other processes used.
    foreign: Option<(f64, f64)>,
}

impl Report {
    pub(crate) fn new(
        machine: Machine,
        plan: &Plan,
        peers: &[&dyn System],
        skipped: SkippedSystems,
        rounds: &Rounds,
    ) -> Self {
        let stores = [Store::Rocksdb, Store::Segments];
        let modes = [stores.map(Mode::Leader), stores.map(Mode::Outside)].concat();
        let ours = modes
            .into_iter()
            .chain([Mode::Memory])
            .map(|mode| SystemInfo {
                name: mode.name(),
                what: mode.description().0.to_owned(),
                differs: mode.description().1,
            });
        let theirs = peers.iter().map(|peer| SystemInfo {
            name: peer.name().to_owned(),
            what: peer.description(),
            differs: peer.differences(),
        });
        let with_results = |system: SystemInfo| {
            let rows = rounds.rows(|group| group.split(' ').next() == Some(&system.name));
            let line = Series::new(&system.name, rows);
            (!line.cells.is_empty()).then_some((system, line))
        };
        let (systems, lines) = ours.chain(theirs).filter_map(with_results).unzip();
        let foreign = || rounds.rows(|_| true).map(Row::foreign_share);
        Self {
            machine,
            payload: plan.payload,
            rounds: plan.rounds,
            systems,
            skipped,
            lines,
            figures: verdict::ratios(rounds, &plan.clients),
            foreign: median(foreign()).zip(foreign().reduce(f64::max)),
        }
    }

    /// Writes the report to the figures folder and prints it. Returns whether every figure is within its limit.
    pub(crate) fn write(&self, rounds: &Rounds) -> Result<bool> {
        let (text, figures) = (self.markdown(), verdict::figures(&self.figures, rounds));
        let target = target_folder()?;
        write_figures("peers.txt", figures.text(), &target)?;
        write_figures("peers.md", &text, &target)?;
        write_figures("peers.json", &serde_json::to_string_pretty(self)?, &target)?;
        write_figures("peers.svg", &self.svg()?, &target)?;
        // Printing comes last, so that a closed pipe does not lose the files.
        println!("\n{text}\n{}", figures.text());
        let folder = figures_folder(&target);
        println!(
            "peers.md, peers.json, peers.svg and peers.txt are in {}",
            folder.display()
        );
        Ok(figures.verdict() == Verdict::Ok)
    }

    fn svg(&self) -> Result<String> {
        let series = PLOTTED_SYSTEMS.into_iter().filter_map(|(name, label)| {
            let mut line = self.lines.iter().find(|line| line.name == name)?.clone();
            line.name = label.to_owned();
            Some(line)
        });
        plot("Three nodes, each command synced", &Vec::from_iter(series))
    }

    fn markdown(&self) -> String {
        let (payload, rounds, machine) = (self.payload, self.rounds, &self.machine);
        let plural = if rounds == 1 { "" } else { "s" };
        let mut text = format!(
            "All on one machine and one disk, alternating with raft-actor; {payload} bytes, closed loop, medians of \
             {rounds} round{plural}.\nMachine: {machine}\n"
        );
        if let Some((median, max)) = self.foreign {
            let (median, max) = (median * 100.0, max * 100.0);
            text += &format!(
                "Other processes used {median:.0} % of the CPU (median), {max:.0} % at most.\n"
            );
        }
        text += &format!("{}Systems:\n", tables(&self.lines));
        for system in &self.systems {
            text += &format!("- `{}`: {}; {}\n", system.name, system.what, system.differs);
        }
        for (name, why) in &self.skipped {
            text += &format!("- `{name}` was skipped: {why}\n");
        }
        if !self.figures.is_empty() {
            text += "\nRatio of raft-actor to each system, median of the rounds (minimum to maximum):\n";
        }
        text.extend(self.figures.iter().map(|ratio| self.ratio_line(ratio)));
        text
    }

    /// Formats a ratio, followed by how the two systems differ.
    fn ratio_line(&self, ratio: &Ratio) -> String {
        let Ratio { name, target, .. } = ratio;
        let Some(value) = ratio.median else {
            return format!("- {name}: no ratio, the measurement failed\n");
        };
        let peer = self.systems.iter().find(|system| system.name == ratio.peer);
        let differs = match ratio.mode {
            Mode::Outside(_) => {
                "the clients of both connect over a socket, ours through their own learner"
            }
            _ => peer.map_or("", |system| system.differs),
        };
        let spread = match &ratio.of_rounds[..] {
            [min, .., max] => format!(" ({min:.2} to {max:.2})"),
            _ => String::new(),
        };
        let floor = ratio.floor.map(|floor| format!("floor {floor}, "));
        let floor = floor.unwrap_or_default();
        let not = if value >= *target { "" } else { "not " };
        format!("- {name}: {value:.2} ×{spread}; {floor}target {target} {not}reached. {differs}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::{add_pair, row};

    #[test]
    fn the_report_lists_results_ratios_and_skipped_systems() {
        let mut rounds = Rounds::default();
        add_pair(&mut rounds, 0, "etcd", row(64, 90_000), row(64, 5_000));
        add_pair(&mut rounds, 1, "etcd", row(64, 110_000), row(64, 7_000));
        rounds.insert(0, "ours_memory beside openraft_memory", vec![row(16, 9)]);
        let plan = Plan {
            bench: "bench".into(),
            rounds: 2,
            secs: 1,
            clients: vec![64],
            stores: Vec::new(),
            payload: 256,
            compressible: false,
        };
        let machine = Machine::default();
        let skipped = vec![("nats", "nats-server is not installed".to_owned())];
        let report = Report::new(machine, &plan, &[], skipped, &rounds);
        let text = report.markdown();
        for expected in [
            "| ours_segments |  | 100,000 (0.00) |",
            "`nats` was skipped: nats-server is not installed",
            "etcd_64: 16.86 × (15.71 to 18.00); floor 6, target 15 reached.",
            "Other processes used 0 % of the CPU (median), 0 % at most.",
        ] {
            assert!(text.contains(expected), "{expected} is not in {text}");
        }
        // The in-memory mode is not plotted, so there is only the point of `ours_segments`.
        assert_eq!(report.svg().unwrap().matches("<circle").count(), 1);
    }
}
