//! Uses a small replicated application as its clients would, and checks the guarantees of the API.

mod big;
mod cursor;
mod diverge;
pub(crate) mod first;
mod linear;
mod once;
mod slow;

use anyhow::Result;
use clap::ValueEnum;

use crate::replicas::cluster::{Network, Replicas};
use crate::report::{self, Report, RunOptions};

/// The parts of `harness api`, which can be run separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Increments that are retried on every error count exactly once.
    Once,
    /// Register histories are linearizable, and a stale read is detected.
    Linear,
    /// A subscriber that is killed resumes from its cursor.
    Cursor,
    /// A stalled subscriber uses little memory and does not slow down proposals.
    Slow,
    /// A large state is snapshotted, transferred and restored with little extra memory.
    Big,
    /// A replica that diverges reports it and stops serving.
    Diverge,
    /// The README's first example builds without a C++ compiler, and its nodes keep their data across a kill.
    First,
}

pub(crate) fn run(part: Option<Part>, options: RunOptions) -> Result<bool> {
    report::run("api", options, |report| {
        let mut parts = Part::value_variants().to_vec();
        parts.retain(|other| part.is_none_or(|part| *other == part));
        report.parts(&parts, |part, report, random| match part {
            Part::Once => once::run(report, random),
            Part::Linear => linear::run(report, random),
            Part::Cursor => cursor::run(report, random),
            Part::Slow => slow::run(report),
            Part::Big => big::run(report),
            Part::Diverge => diverge::run(report),
            Part::First => first::run(report),
        })
    })
}

/// Creates three replicas that can be partitioned, in the subfolder `name` of the current part.
fn replicas(report: &Report, name: &str, args: &[&str]) -> Result<Replicas> {
    Replicas::with_three_nodes(&report.dir().join(name), args, Network::Proxies)
}
