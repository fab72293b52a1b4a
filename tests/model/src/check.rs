//! Runs the models and reports the results.

use std::collections::VecDeque;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::action::Action;
use crate::cluster::{Cluster, State};
use crate::figures;
use crate::invariant::Violation;
use crate::scene::Scenario;

/// The result of checking one scenario.
#[derive(Debug, Default)]
pub struct Report {
    /// The name of the model.
    pub model: &'static str,
    /// The name of the scenario.
    pub scenario: &'static str,
    /// Whether the scenario ran with the small bounds of `--quick`.
    pub quick: bool,
    /// The number of distinct states.
    pub states: u64,
    /// The number of states generated, including duplicates.
    pub visits: u64,
    /// The maximum depth of the breadth-first search.
    pub depth: u64,
    /// The duration of the search.
    pub time: Duration,
    /// The result for each invariant and each expected event.
    pub properties: Vec<PropertyResult>,
    /// The counterexample, if an invariant was violated.
    pub violation: Option<Counterexample>,
    /// The numbers of distinct node states and of distinct node steps.
    pub cache_sizes: (usize, usize),
}

/// The result for one invariant or expected event.
#[derive(Clone, Copy, Debug)]
pub struct PropertyResult {
    /// The name of the property in reports.
    pub name: &'static str,
    /// `true` for an invariant, `false` for an event that must occur at least once.
    pub always: bool,
    /// Whether the invariant held, or the event occurred.
    pub passed: bool,
}

/// A violated invariant with the steps that lead to the violation.
#[derive(Debug)]
pub struct Counterexample {
    /// The name of the invariant.
    pub property: &'static str,
    /// A description of the violation.
    pub detail: String,
    /// Lines to print: the initial state, each action, and the final state.
    pub path: Vec<String>,
}

impl Report {
    /// Whether all invariants held and all expected events occurred.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.violation.is_none() && self.properties.iter().all(|verdict| verdict.passed)
    }

    fn print(&self) {
        let Self {
            model,
            scenario,
            states,
            visits,
            depth,
            time,
            cache_sizes,
            ..
        } = self;
        println!(
            "{model}, {scenario}: {states} states, depth {depth}, {:.1} s",
            time.as_secs_f64()
        );
        let (nodes, steps) = cache_sizes;
        println!(
            "  {visits} visits, with {nodes} distinct node states and {steps} distinct node steps"
        );
        for verdict in &self.properties {
            println!("  {verdict}");
        }
        if let Some(violation) = &self.violation {
            println!("{} is violated: {}", violation.property, violation.detail);
            for line in &violation.path {
                println!("{line}");
            }
        }
    }
}

impl std::fmt::Display for PropertyResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (what, result) = match (self.always, self.passed) {
            (true, true) => ("always   ", "holds"),
            (true, false) => ("always   ", "BROKEN"),
            (false, true) => ("sometimes", "reached"),
            (false, false) => ("sometimes", "MISSED"),
        };
        write!(f, "{what} {}: {result}", self.name)
    }
}

/// Checks every state of `scenario`. The search uses one thread, so that a counterexample is as short as possible and
/// the same in every run.
#[must_use]
pub fn run(scenario: Scenario) -> Report {
    let (model, name, quick, begin) = (
        scenario.model,
        scenario.name,
        scenario.quick,
        Instant::now(),
    );
    let cluster = match Cluster::new(scenario) {
        Ok(cluster) => cluster,
        Err(violation) => return prologue_failed(model, name, violation),
    };
    let checker = cluster
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let found = checker.discoveries();
    let properties = checker.model().properties().into_iter().map(|property| {
        let always = matches!(property.expectation, Expectation::Always);
        let name = property.name;
        PropertyResult {
            name,
            always,
            passed: found.contains_key(name) != always,
        }
    });
    let properties: Vec<PropertyResult> = properties.collect();
    let violation = properties
        .iter()
        .find(|verdict| verdict.always && !verdict.passed);
    let violation = violation.map(|verdict| {
        let path = found[verdict.name].clone();
        let detail = path
            .last_state()
            .violation()
            .map(|violation| violation.detail.clone());
        let (property, detail) = (verdict.name, detail.unwrap_or_default());
        Counterexample {
            property,
            detail,
            path: format_path(&path.into_vec()),
        }
    });
    Report {
        model,
        scenario: name,
        quick,
        states: checker.unique_state_count() as u64,
        visits: checker.state_count() as u64,
        depth: checker.max_depth() as u64,
        time: begin.elapsed(),
        properties,
        violation,
        cache_sizes: checker.model().cache_sizes(),
    }
}

/// Returns the report for a scenario whose setup actions already violate an invariant.
fn prologue_failed(model: &'static str, scenario: &'static str, violation: Violation) -> Report {
    let violation = Counterexample {
        property: violation.invariant.name(),
        detail: violation.detail,
        path: vec!["in the prologue, before the scene begins".to_owned()],
    };
    Report {
        model,
        scenario,
        violation: Some(violation),
        ..Report::default()
    }
}

/// Formats a counterexample: the initial state, one line per action, and the final state.
fn format_path(path: &[(State, Option<Action>)]) -> Vec<String> {
    let whole = |state: Option<&(State, Option<Action>)>| -> Vec<String> {
        let state = state
            .map(|(state, _)| format!("{state:?}"))
            .unwrap_or_default();
        state.lines().map(|line| format!("  {line}")).collect()
    };
    let actions = path.iter().filter_map(|(_, action)| action.as_ref());
    let actions = actions
        .zip(1..)
        .map(|(action, n)| format!("{n:4}. {action:?}"));
    let mut lines = whole(path.first());
    lines.extend(actions);
    lines.extend(whole(path.last()));
    lines
}

/// Checks all `scenarios` on `threads` threads and prints their reports. Exits the process at the first violation.
///
/// # Errors
/// Fails if the file with the measurements cannot be written.
pub fn run_all(scenarios: Vec<Scenario>, threads: usize) -> Result<ExitCode> {
    let begin = Instant::now();
    // Do not print panics of the core: they are reported as violations of `no-panic`.
    std::panic::set_hook(Box::new(|_| {}));
    let queue = Mutex::new(VecDeque::from(scenarios));
    let (done, reports) = mpsc::channel();
    let mut all = Vec::new();
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            let (queue, done) = (&queue, done.clone());
            scope.spawn(move || {
                let next = || {
                    queue
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .pop_front()
                };
                while let Some(scenario) = next() {
                    if done.send(run(scenario)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(done);
        for report in reports {
            report.print();
            if let Some(violation) = &report.violation {
                let (model, property) = (report.model, violation.property);
                figures::print_violation();
                println!("VIOLATION model={model} property={property}");
                std::process::exit(1);
            }
            all.push(report);
        }
    });
    let complete = figures::write(&all, begin.elapsed())?;
    let missed = all
        .iter()
        .flat_map(|report| report.properties.iter().map(move |v| (report, v)));
    let mut missed = missed.filter(|(_, verdict)| !verdict.passed);
    let Some((report, verdict)) = missed.next() else {
        return Ok(if complete {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        });
    };
    println!(
        "MISSED model={} scene={} property={}",
        report.model, report.scenario, verdict.name
    );
    Ok(ExitCode::FAILURE)
}
