//! Uses a small replicated application as its clients would, and checks the guarantees of the API.

mod cursor;
mod diverge;
mod exactly_once;
pub(crate) mod first;
mod large_state;
pub(crate) mod linear;
mod order;
mod slow;

use anyhow::Result;
use clap::ValueEnum;

use crate::replicas::cluster::{Network, Replicas};
use crate::report::{self, Report, RunOptions};

/// The test scenarios of `harness api`, which can be run separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ApiScenario {
    /// Increments that are retried on every error count exactly once.
    Once,
    /// Each sender's commands are applied in order while the leader changes.
    Order,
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
    /// The README's program builds without a C++ compiler, and its nodes keep their data across a kill. This
    /// runs only if it is named.
    First,
}

pub(crate) fn run_api_tests(part: Option<ApiScenario>, options: RunOptions) -> Result<bool> {
    let name = if part == Some(ApiScenario::First) {
        "first"
    } else {
        "api"
    };
    report::run(name, options, |report| {
        let mut parts = ApiScenario::value_variants().to_vec();
        parts.retain(|other| part.map_or(*other != ApiScenario::First, |part| *other == part));
        report.run_scenarios(&parts, |part, report, random| match part {
            ApiScenario::Once => exactly_once::test_exactly_once(report, random),
            ApiScenario::Order => order::test_sender_order(report, random),
            ApiScenario::Linear => linear::test_linearizability(report, random),
            ApiScenario::Cursor => cursor::test_cursor_resume(report, random),
            ApiScenario::Slow => slow::test_stalled_subscriber(report),
            ApiScenario::Big => large_state::test_large_state(report),
            ApiScenario::Diverge => diverge::test_divergence(report),
            ApiScenario::First => first::test_readme_example(report),
        })
    })
}

/// Creates three replicas whose network can be partitioned. Their data is in the subfolder `name` of the current test
/// scenario's folder.
fn create_replicas(report: &Report, name: &str, args: &[&str]) -> Result<Replicas> {
    Replicas::with_three_nodes(&report.dir().join(name), args, Network::Proxies)
}
