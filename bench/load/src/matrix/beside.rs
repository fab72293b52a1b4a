//! Compares two clusters that differ in one setting, by running the same load on them alternately, seconds apart.
//!
//! Even an idle machine drifts by more than a few percent within minutes, so other groups cannot serve as the baseline.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::plan::Cell;
use super::quiet::{Patience, quiet};
use super::ratios::median;
use crate::cluster::Shape;
use crate::clusters::Clusters;
use crate::report::{Report, Row};

/// What was measured of both.
pub(super) struct Beside {
    /// Every measurement, the plain cluster's first in every other turn.
    pub(super) rows: Vec<Row>,
    /// Commits a second of the other cluster, for each of the plain one.
    pub(super) ratio: f64,
    /// Whether every subscriber was handed everything.
    pub(super) delivered: bool,
}

/// Measures `plain` and `other` so many `times`, each time on a cluster that is started for it.
pub(super) fn beside(
    (plain, other): (&Shape, &Shape),
    cell: &Cell,
    times: usize,
    window_ms: u64,
    data: &Path,
    patience: &mut Patience,
) -> Result<Beside> {
    let load = cell.load(window_ms);
    let (mut rows, mut ratios, mut delivered) = (Vec::new(), Vec::new(), true);
    for time in 0..times {
        let mut measure = |shape: &Shape| -> Result<f64> {
            let mut clusters = Clusters::default();
            let cluster = clusters.of(shape.under(&load), data)?;
            let row = quiet(patience, || cluster.measure(cell.at, load), |row| row)?;
            clusters.end()?;
            delivered &= clusters.delivered;
            print!("{}", Report::lines(&row));
            let rate = row.commits_per_s as f64;
            rows.push(row);
            Ok(rate)
        };
        // What drifts does not always fall on the same side.
        let ratio = if time % 2 == 0 {
            let plain = measure(plain)?;
            measure(other)? / plain
        } else {
            let other = measure(other)?;
            other / measure(plain)?
        };
        ratios.push(ratio);
    }
    Ok(Beside {
        rows,
        ratio: median(ratios).context("there is nothing to measure")?,
        delivered,
    })
}
