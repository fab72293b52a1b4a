//! Compares two clusters that differ in one setting, by running the same load on them alternately, seconds apart.
//!
//! Even an idle machine drifts by more than a few percent within minutes, so other groups cannot serve as the baseline.

use std::path::Path;

use anyhow::Result;

use super::plan::Cell;
use super::quiet::{Patience, quiet};
use crate::cluster::Shape;
use crate::clusters::Clusters;
use crate::report::{Report, Row};

/// The comparison of a cluster with a plain one, measured alternately.
pub(super) struct Beside {
    /// The results of the two clusters.
    pub(super) rows: Vec<Row>,
    /// The commits per second of the other cluster, divided by those of the plain one.
    pub(super) ratio: f64,
    /// Whether every subscriber received all commands.
    pub(super) delivered: bool,
}

/// Measures `plain` and `other` in an order that depends on the `round`, each on a new cluster.
pub(super) fn beside(
    (plain, other): (&Shape, &Shape),
    cell: &Cell,
    round: usize,
    window_ms: u64,
    data: &Path,
    patience: &mut Patience,
) -> Result<Beside> {
    let load = cell.load(window_ms);
    let (mut rows, mut delivered) = (Vec::new(), true);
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
    let ratio = if round.is_multiple_of(2) {
        let plain = measure(plain)?;
        measure(other)? / plain
    } else {
        let other = measure(other)?;
        other / measure(plain)?
    };
    Ok(Beside {
        rows,
        ratio,
        delivered,
    })
}
