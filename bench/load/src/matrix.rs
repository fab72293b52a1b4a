//! `bench matrix`: measures every group of the plan in several rounds, and computes figures over all rounds.
//!
//! - [`plan`] the clusters and the measurements on each
//! - [`beside`] compares two clusters that differ in one setting
//! - [`logs`] replay, restart, opening, and logs of different lengths
//! - [`quiet`] repeats measurements that other processes disturbed
//! - [`visits`] saves results so that an interrupted run can resume
//! - [`ratios`] the figures
//!
//! Each group is measured once per round on a new cluster, so groups never run concurrently and none has a longer log
//! than the rest. Every second round runs in reverse order, so that drift does not always favour the same group.

mod beside;
mod logs;
mod plan;
mod quiet;
mod ratios;
mod visits;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use processes::{Verdict, figures_folder, write_figures};
use raft_storage::StoreKind;
use serde::Serialize;

use crate::cluster::Place;
use crate::clusters::Clusters;
use crate::machine::Machine;
use crate::physics::Physics;
use crate::plot::{self, Point, Series};
use crate::report::{Report, Row, target};
use plan::{Cell, Group, Kind};
use quiet::{Patience, quiet};
use ratios::{BESIDE_RATIO, BOUND_US, QUORUM_US, median};
use visits::{Visit, Visits};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Measure for one second each, and skip the long logs.
    #[arg(long)]
    quick: bool,
    /// The stores to measure.
    #[arg(long, value_delimiter = ',', default_value = "rocksdb,segments")]
    store: Vec<StoreKind>,
    /// The number of rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Seconds per measurement, after a warm-up [default: 3; 1 with --quick].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=600))]
    secs: Option<u64>,
    /// Measure only the groups whose name contains one of these strings.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Where to create the nodes' data folders, which are removed afterwards [default: the target folder].
    #[arg(long)]
    data: Option<PathBuf>,
}

/// How long a whole run waits for others who are busy.
const PATIENCE: Duration = Duration::from_secs(600);
const PATIENCE_QUICK: Duration = Duration::from_secs(20);

/// What is written as JSON.
#[derive(Serialize)]
struct Written<'a> {
    machine: &'a Machine,
    visits: &'a [Visit],
}

/// True when no floor was missed.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let target = target()?;
    let data = options.data.as_deref().unwrap_or(&target);
    std::fs::create_dir_all(data).with_context(|| format!("cannot create {}", data.display()))?;
    let wanted = |group: &Group| {
        let only = &options.only;
        only.is_empty() || only.iter().any(|part| group.name.contains(part))
    };
    let mut groups = plan::groups(options.quick, &options.store);
    groups.retain(wanted);
    ensure!(!groups.is_empty(), "there is no such group");
    let window_ms = options.secs.unwrap_or(if options.quick { 1 } else { 3 }) * 1_000;
    let form = format!("{} {window_ms}", options.quick);
    let mut visits = Visits::open(&target.join("bench-matrix"), &form)?;
    let machine = Machine::look(data)?;
    println!("{machine}\n{}", Report::COLUMNS);
    let rounds = options.rounds as usize;
    let mut patience = Patience(if options.quick {
        PATIENCE_QUICK
    } else {
        PATIENCE
    });
    for round in 0..rounds {
        let forwards = round % 2 == 0;
        for number in 0..groups.len() {
            let place = if forwards {
                number
            } else {
                groups.len() - 1 - number
            };
            let group = &groups[place];
            println!("round {} of {rounds}, {}", round + 1, group.name);
            if let Some(visit) = visits.find(round, &group.name) {
                for row in &visit.rows {
                    print!("{}", Report::lines(row));
                }
                continue;
            }
            let visit = visit(round, group, window_ms, data, &mut patience);
            visits.add(visit.with_context(|| format!("measuring {}", group.name))?)?;
        }
    }
    let figures = ratios::figures(&visits, rounds, &options.store);
    print!("\n{}\n{}", medians(&groups, &visits), figures.text());
    write_figures("bench.txt", figures.text(), &target)?;
    let written = serde_json::to_string_pretty(&Written {
        machine: &machine,
        visits: &visits.done,
    })?;
    write_figures("bench.json", &written, &target)?;
    draw(&groups, &visits, &machine, &figures_folder(&target))?;
    visits.remove()?;
    Ok(figures.verdict() == Verdict::Ok)
}

fn visit(
    round: usize,
    group: &Group,
    window_ms: u64,
    data: &Path,
    patience: &mut Patience,
) -> Result<Visit> {
    let (mut rows, mut numbers, mut delivered) = (Vec::new(), BTreeMap::new(), true);
    match &group.kind {
        Kind::Loads(shape, cells) => {
            let mut clusters = Clusters::default();
            for cell in cells {
                let load = cell.load(window_ms);
                let cluster = clusters.of(shape.under(&load), data)?;
                let alone = !shape.memory && *cell == Cell::propose(Place::Leader, 1);
                let measure = || -> Result<_> {
                    let before = alone.then(|| physics(data)).transpose()?;
                    let row = cluster.measure(cell.at, load)?;
                    let after = alone.then(|| physics(data)).transpose()?;
                    Ok((before, row, after))
                };
                let (before, row, after) = quiet(patience, measure, |(_, row, _)| row)?;
                print!("{}", Report::lines(&row));
                if let (Some(before), Some(after)) = (before, after) {
                    let bound = f64::midpoint(before.bound_us(), after.bound_us());
                    let quorum = f64::midpoint(before.quorum_us, after.quorum_us);
                    println!(
                        "           one write on each of three disks and a round trip: {bound:.0} µs; with a minimal leader and \
                         two followers: {quorum:.0} µs"
                    );
                    numbers.insert(BOUND_US.to_owned(), bound);
                    numbers.insert(QUORUM_US.to_owned(), quorum);
                }
                rows.push(row);
            }
            clusters.end()?;
            delivered = clusters.delivered;
        }
        Kind::Beside { plain, other, cell } => {
            let both = beside::beside((plain, other), cell, round, window_ms, data, patience)?;
            numbers.insert(BESIDE_RATIO.to_owned(), both.ratio);
            (rows, delivered) = (both.rows, both.delivered);
        }
        Kind::Log { store, entries } => numbers = logs::replay_and_restart(*store, *entries, data)?,
        Kind::Opening { store, entries } => numbers = logs::opening(*store, *entries, data)?,
        Kind::Length { store, short, long } => {
            numbers = logs::lengths(*store, (*short, *long), window_ms, data, patience)?;
        }
    }
    Ok(Visit {
        round,
        group: group.name.clone(),
        rows,
        numbers,
        delivered,
    })
}

/// What bounds one client, now.
fn physics(data: &Path) -> Result<Physics> {
    Physics::measure(data, Duration::from_millis(400))
}

/// Returns the rows of a cell in all rounds.
fn rows<'a>(visits: &'a Visits, group: &Group, cell: &Cell) -> Vec<&'a Row> {
    let visits = visits.done.iter().filter(|visit| visit.group == group.name);
    visits.filter_map(|visit| visit.row(cell)).collect()
}

/// Returns a table of all cells, with the medians of all rounds.
fn medians(groups: &[Group], visits: &Visits) -> String {
    let mut text = format!(
        "{:<46} clients  payload     per s  median ms   p99 ms   CPU µs\n",
        "medians of all rounds"
    );
    for group in groups {
        for cell in group.cells() {
            let rows = rows(visits, group, cell);
            let over = |value: fn(&Row) -> f64| {
                median(rows.iter().map(|row| value(row)).collect()).unwrap_or(f64::NAN)
            };
            text += &format!(
                "{:<27} {:<18} {:>7} {:>8} {:>9.0} {:>10.3} {:>8.2} {:>8.1}\n",
                group.name,
                format!("{:?}, {}", cell.operation, cell.at.name()),
                cell.clients,
                cell.payload,
                over(|row| row.commits_per_s as f64),
                over(|row| row.measured.median_us as f64 / 1e3),
                over(|row| row.measured.p99_us as f64 / 1e3),
                over(|row| row.cpu_us_per_commit),
            );
        }
    }
    text
}

/// Plots proposals at the leader by the number of clients. Each point is the median of all rounds.
fn draw(groups: &[Group], visits: &Visits, machine: &Machine, folder: &Path) -> Result<()> {
    let line = |group: &Group| {
        let cells = group
            .cells()
            .iter()
            .filter(|cell| **cell == Cell::propose(Place::Leader, cell.clients));
        Series {
            name: group.name.clone(),
            points: cells
                .filter_map(|cell| middle(&rows(visits, group, cell)))
                .collect(),
        }
    };
    let series: Vec<_> = groups
        .iter()
        .map(line)
        .filter(|line| line.points.len() > 1)
        .collect();
    if series.is_empty() {
        return Ok(());
    }
    let title = format!(
        "Proposals of 256 bytes, with fsync unless in memory, {}",
        machine.date
    );
    plot::draw(&title, &series, &folder.join("bench.svg"))
}

/// The medians of several measurements of the same.
fn middle(rows: &[&Row]) -> Option<Point> {
    let over = |value: fn(&Row) -> u64| {
        let values = rows.iter().map(|row| value(row) as f64).collect();
        median(values).map(|value| value as u64)
    };
    Some(Point {
        clients: rows.first()?.clients,
        commits_per_s: over(|row| row.commits_per_s)?,
        median_us: over(|row| row.measured.median_us)?,
    })
}
