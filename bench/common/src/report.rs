//! Computes the median results over all benchmark rounds, and formats them as Markdown tables.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::{Row, median};

/// The results of one system with one number of clients. Each value except `errors` is the median of all rounds.
#[derive(Clone, Debug, Serialize)]
pub struct Medians {
    pub(crate) commits_per_s: f64,
    pub(crate) median_us: f64,
    p99_us: f64,
    longest_pause_us: f64,
    /// The number of snapshots or checkpoints that the leader completed. Only raft-actor reports it.
    checkpoints: f64,
    cpu_us: f64,
    servers_cpu_us: Option<f64>,
    /// The total number of errors in all rounds.
    errors: u64,
}

impl Medians {
    fn new(rows: &[&Row]) -> Self {
        let of = |value: fn(&Row) -> f64| median(rows.iter().copied().map(value)).unwrap_or(0.0);
        Self {
            commits_per_s: of(|row| row.commits_per_s as f64),
            median_us: of(|row| row.measured.median_us as f64),
            p99_us: of(|row| row.measured.p99_us as f64),
            longest_pause_us: of(|row| row.measured.longest_pause_us as f64),
            checkpoints: of(|row| {
                let leader = row.processes.iter().find(|cost| cost.leads);
                leader.map_or(0.0, |cost| cost.snapshots as f64)
            }),
            cpu_us: of(|row| row.cpu_us_per_commit),
            servers_cpu_us: median(rows.iter().filter_map(|row| row.servers_cpu_us())),
            errors: rows.iter().map(|row| row.measured.errors).sum(),
        }
    }
}

/// The results of one system for different numbers of clients, shown as one table row or as one curve in a plot.
#[derive(Clone, Debug, Serialize)]
pub struct Series {
    /// The label of this series in tables and plots.
    pub name: String,
    /// The median results, keyed by the number of clients.
    pub cells: BTreeMap<usize, Medians>,
}

impl Series {
    /// Groups `rows` by their number of clients, and computes the medians of each group.
    pub fn new<'a>(name: &str, rows: impl Iterator<Item = &'a Row>) -> Self {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        rows.for_each(|row| groups.entry(row.clients).or_default().push(row));
        let cells = groups
            .iter()
            .map(|(clients, rows)| (*clients, Medians::new(rows)));
        Self {
            name: name.to_owned(),
            cells: cells.collect(),
        }
    }
}

/// Returns Markdown tables of throughput, latency, pauses and CPU time, with one column per number of clients.
pub fn format_tables(series: &[Series]) -> String {
    let throughput = format_table("commits/s (median ms)", series, |cell| {
        format!(
            "{} ({})",
            format_thousands(cell.commits_per_s),
            format_ms(cell.median_us)
        )
    });
    let p99 = format_table("p99 ms", series, |cell| format_ms(cell.p99_us));
    let title = "longest pause, ms (checkpoints of the leader)";
    let pause = format_table(title, series, |cell| {
        let mut text = format!("{:.0}", cell.longest_pause_us / 1_000.0);
        if cell.checkpoints > 0.0 {
            text += &format!(" ({})", cell.checkpoints);
        }
        text
    });
    let title = "CPU µs per commit, with the clients (without them); errors";
    let cpu = format_table(title, series, |cell| {
        let mut text = format!("{:.1}", cell.cpu_us);
        if let Some(us) = cell.servers_cpu_us {
            text += &format!(" ({us:.1})");
        }
        if cell.errors > 0 {
            text += &format!("; {} errors", cell.errors);
        }
        text
    });
    format!("\n{throughput}\n\n{p99}\n\n{pause}\n\n{cpu}\n")
}

fn format_table(title: &str, series: &[Series], format_cell: fn(&Medians) -> String) -> String {
    let columns: BTreeSet<_> = series.iter().flat_map(|line| line.cells.keys()).collect();
    let mut text = format!("| {title}, clients: |");
    text.extend(columns.iter().map(|clients| format!(" {clients} |")));
    text += &format!("\n|---|{}", "---|".repeat(columns.len()));
    for line in series {
        text += &format!("\n| {} |", line.name);
        for clients in &columns {
            let cell = line.cells.get(clients).map(format_cell);
            text += &format!(" {} |", cell.unwrap_or_default());
        }
    }
    text + "\n"
}

/// Formats microseconds as milliseconds, with two decimals below 10 ms.
fn format_ms(us: f64) -> String {
    let decimals = if us < 10_000.0 { 2 } else { 0 };
    format!("{:.decimals$}", us / 1_000.0)
}

/// Rounds a number and separates its thousands with commas.
pub(crate) fn format_thousands(number: f64) -> String {
    let mut text = format!("{:.0}", number.max(0.0));
    for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_show_medians_and_summed_errors() {
        let rows = [(64, 90_000), (64, 110_000), (4_096, 1_234_567)].map(|values| {
            let mut row = Row::default();
            (row.clients, row.commits_per_s) = values;
            row.measured.median_us = 1_500;
            row.measured.errors = 1;
            row
        });

        let text = format_tables(&[
            Series::new("all", rows.iter()),
            Series::new("first", rows[..1].iter()),
        ]);
        assert!(text.contains("| all | 100,000 (1.50) | 1,234,567 (1.50) |"));
        assert!(text.contains("| first | 90,000 (1.50) |  |"), "{text}");
        assert!(text.contains("; 2 errors"), "{text}");
        assert_eq!(
            [0.0, 999.4, 1e3].map(format_thousands),
            ["0", "999", "1,000"]
        );
    }
}
