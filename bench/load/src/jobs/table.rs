//! Collects the rounds of each job, and formats their medians as a Markdown table.

use std::fmt;

use bench_common::median;

/// One run of a job.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timing {
    pub(super) seconds: f64,
    /// The 99th percentile of the writes during the job.
    pub(super) p99_ms: Option<f64>,
    /// By how much the memory of a node has grown, at most.
    pub(super) growth_mib: Option<f64>,
}

impl From<f64> for Timing {
    fn from(seconds: f64) -> Self {
        Self {
            seconds,
            ..Self::default()
        }
    }
}

/// One round of a job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) ours: Timing,
    pub(super) plain_seconds: f64,
    pub(super) baseline: Option<Timing>,
}

impl Round {
    pub(super) fn without_baseline(seconds: f64, plain_seconds: f64) -> Self {
        Self {
            ours: seconds.into(),
            plain_seconds,
            baseline: None,
        }
    }
}

struct Row {
    job: String,
    plain_tool: &'static str,
    rounds: Vec<Round>,
}

/// The jobs, in the order of their first rounds.
#[derive(Default)]
pub(super) struct Table {
    rows: Vec<Row>,
}

impl Table {
    /// Records a round, and prints it.
    pub(super) fn add(&mut self, job: String, plain_tool: &'static str, round: Round) {
        let row = Row {
            job,
            plain_tool,
            rounds: vec![round],
        };
        println!("{row}");

        match self.rows.iter_mut().find(|known| known.job == row.job) {
            Some(known) => known.rounds.push(round),
            None => self.rows.push(row),
        }
    }
}

impl Row {
    /// Formats the median of the rounds that have the value.
    fn median(&self, decimals: usize, value: fn(&Round) -> Option<f64>) -> String {
        let median = median(self.rounds.iter().filter_map(value));
        median.map_or_default(|median| format!("{median:.decimals$}"))
    }

    /// Formats the median and the range of the rounds' ratios.
    fn ratio(&self, ratio: fn(&Round) -> Option<f64>) -> String {
        let ratios: Vec<_> = self.rounds.iter().filter_map(ratio).collect();
        let median = self.median(2, ratio);
        if ratios.len() < 2 {
            return median;
        }

        let min = ratios.iter().copied().fold(f64::INFINITY, f64::min);
        let max = ratios.iter().copied().fold(0.0, f64::max);
        format!("{median} ({min:.2} to {max:.2})")
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cells = [
            self.job.clone(),
            self.median(3, |it| Some(it.ours.seconds)),
            self.plain_tool.to_owned(),
            self.ratio(|it| Some(it.ours.seconds / it.plain_seconds)),
            self.ratio(|it| Some(it.ours.seconds / it.baseline?.seconds)),
            self.median(1, |it| it.ours.p99_ms),
            self.ratio(|it| Some(it.ours.p99_ms? / it.baseline?.p99_ms?)),
            self.median(0, |it| it.ours.growth_mib),
        ];
        write!(f, "| {} |", cells.join(" | "))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| job | s | plain tool | time / the plain tool's | time / the baseline's | p99 of writes, ms | p99 / the \
             baseline's | growth of a node's memory, MiB |\n|---|---|---|---|---|---|---|---|"
        )?;
        self.rows.iter().try_for_each(|row| writeln!(f, "{row}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_the_median_of_the_ratios_within_the_rounds() {
        let mut table = Table::default();
        for (seconds, plain_seconds) in [(1.0, 1.0), (2.0, 8.0), (6.0, 2.0)] {
            let round = Round::without_baseline(seconds, plain_seconds);
            table.add("backup".to_owned(), "cp", round);
        }

        let text = table.to_string();
        let expected = "|\n| backup | 2.000 | cp | 1.00 (0.25 to 3.00) |  |  |  |  |\n";
        assert!(text.ends_with(expected), "{text}");
    }
}
