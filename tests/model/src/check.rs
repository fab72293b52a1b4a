//! Runs the models and reports the results.

use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use processes::lock;
use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::action::Action;
use crate::cluster::{Cluster, State};
use crate::figures;
use crate::invariant::Violation;
use crate::scenario::Scenario;

/// The result of checking one scenario.
#[derive(Debug, Default)]
pub struct Report {
    /// The name of the model.
    pub model_name: &'static str,
    /// The name of the scenario.
    pub scenario_name: &'static str,
    /// Whether the scenario ran with the reduced search bounds that `--quick` selects.
    pub is_quick_run: bool,
    /// The number of distinct states.
    pub unique_state_count: u64,
    /// The number of states generated, including duplicates.
    pub generated_state_count: u64,
    /// The maximum depth of the breadth-first search.
    pub max_search_depth: u64,
    /// The duration of the search.
    pub search_duration: Duration,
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
    pub is_invariant: bool,
    /// Whether the invariant held, or the event occurred.
    pub passed: bool,
}

/// A violated invariant with the steps that lead to the violation.
#[derive(Debug)]
pub struct Counterexample {
    /// The name of the invariant.
    pub invariant_name: &'static str,
    /// A description of the violation.
    pub detail: String,
    /// Lines to print: the initial state, each action, and the final state.
    pub trace_lines: Vec<String>,
}

impl Report {
    /// Whether all invariants held and all expected events occurred.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.violation.is_none() && self.properties.iter().all(|verdict| verdict.passed)
    }

    fn print(&self) {
        let Self {
            model_name: model,
            scenario_name: scenario,
            unique_state_count: states,
            generated_state_count: visits,
            max_search_depth: depth,
            search_duration: time,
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
            println!(
                "{} is violated: {}",
                violation.invariant_name, violation.detail
            );
            for line in &violation.trace_lines {
                println!("{line}");
            }
        }
    }
}

impl std::fmt::Display for PropertyResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (what, result) = match (self.is_invariant, self.passed) {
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
pub fn check_scenario(scenario: Scenario) -> Report {
    let model_name = scenario.model_name;
    let name = scenario.name;
    let is_quick_run = scenario.is_quick_run;

    let begin = Instant::now();
    let cluster = match Cluster::new(scenario) {
        Ok(cluster) => cluster,
        Err(violation) => return setup_failure(model_name, name, violation),
    };
    let checker = cluster
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();

    let found = checker.discoveries();
    let properties: Vec<PropertyResult> = checker
        .model()
        .properties()
        .into_iter()
        .map(|invariant_name| {
            let is_invariant = matches!(invariant_name.expectation, Expectation::Always);
            let name = invariant_name.name;
            PropertyResult {
                name,
                is_invariant,
                passed: found.contains_key(name) != is_invariant,
            }
        })
        .collect();

    let violation = properties
        .iter()
        .find(|verdict| verdict.is_invariant && !verdict.passed)
        .map(|verdict| {
            let path = found[verdict.name].clone();
            let detail = path
                .last_state()
                .violation()
                .map(|violation| violation.detail.clone())
                .unwrap_or_default();
            Counterexample {
                invariant_name: verdict.name,
                detail,
                trace_lines: format_counterexample(&path.into_vec()),
            }
        });

    Report {
        model_name,
        scenario_name: name,
        is_quick_run,
        unique_state_count: checker.unique_state_count() as u64,
        generated_state_count: checker.state_count() as u64,
        max_search_depth: checker.max_depth() as u64,
        search_duration: begin.elapsed(),
        properties,
        violation,
        cache_sizes: checker.model().cache_sizes(),
    }
}

/// Returns the report for a scenario whose setup actions already violate an invariant.
fn setup_failure(
    model_name: &'static str,
    scenario_name: &'static str,
    violation: Violation,
) -> Report {
    let violation = Counterexample {
        invariant_name: violation.invariant.name(),
        detail: violation.detail,
        trace_lines: vec!["in the prologue, before the scene begins".to_owned()],
    };
    Report {
        model_name,
        scenario_name,
        violation: Some(violation),
        ..Report::default()
    }
}

/// Formats a counterexample: the initial state, one line per action, and the final state.
fn format_counterexample(path: &[(State, Option<Action>)]) -> Vec<String> {
    let whole = |state: Option<&(State, Option<Action>)>| -> Vec<String> {
        let state = state
            .map(|(state, _)| format!("{state:?}"))
            .unwrap_or_default();
        state.lines().map(|line| format!("  {line}")).collect()
    };
    let actions = path
        .iter()
        .filter_map(|(_, action)| action.as_ref())
        .zip(1..)
        .map(|(action, n)| format!("{n:4}. {action:?}"));
    let mut lines = whole(path.first());
    lines.extend(actions);
    lines.extend(whole(path.last()));
    lines
}

/// Checks all `scenarios` on `threads` threads and prints their reports. Returns whether all of them passed. After a
/// violation, it returns without waiting for the other threads.
///
/// # Errors
/// Fails if a thread panics, or if the file with the measurements cannot be written.
pub fn check_scenarios(scenarios: Vec<Scenario>, threads: usize) -> Result<bool> {
    let begin = Instant::now();
    let count = scenarios.len();
    let queue = Arc::new(Mutex::new(scenarios.into_iter()));
    let (done, reports) = mpsc::channel();
    for _ in 0..threads.max(1) {
        let queue = Arc::clone(&queue);
        let done = done.clone();
        // The closure releases the lock before the scenario is checked.
        let next_scenario = move || lock(&queue).next();
        thread::spawn(move || {
            while let Some(scenario) = next_scenario() {
                let report = check_scenario(scenario);
                if done.send(report).is_err() {
                    break;
                }
            }
        });
    }
    drop(done);

    let mut all = Vec::new();
    for report in reports {
        report.print();
        if let Some(violation) = &report.violation {
            let model = report.model_name;
            let property = violation.invariant_name;
            println!("VIOLATION model={model} property={property}");
            return Ok(false);
        }
        all.push(report);
    }
    ensure!(all.len() == count, "the model checker panicked");

    let passed = figures::report_measurements(&all, begin.elapsed())?;
    for report in &all {
        let model = report.model_name;
        let scene = report.scenario_name;
        for property in report.properties.iter().filter(|property| !property.passed) {
            println!(
                "MISSED model={model} scene={scene} property={}",
                property.name
            );
        }
    }
    Ok(passed)
}
