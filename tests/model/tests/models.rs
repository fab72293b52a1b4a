//! Runs the models with very small bounds, and checks that they can detect the violations they look for.

use model::check::{Report, run};
use model::invariant::Event;
use model::models;
use model::node::NodeOptions;
use model::scene::Scenario;

fn scenario(model: &str, name: &str) -> Scenario {
    let mut found = models::select(true, Some(model), Some(name));
    assert_eq!(found.len(), 1, "{model}, {name}");
    found.remove(0)
}

fn election_scenario(options: NodeOptions) -> Scenario {
    Scenario {
        options,
        ..scenario("election", "votes and disks")
    }
}

fn violated_invariant(report: &Report) -> &str {
    report
        .violation
        .as_ref()
        .map_or("nothing", |violation| violation.property)
}

#[test]
fn all_models_pass_with_small_bounds() {
    let mut all = models::scenarios(true);
    for scenario in &mut all {
        let budget = &mut scenario.budget;
        // These bounds are too small to reach every expected event, so none is required.
        budget.campaigns = budget.campaigns.min(1);
        budget.crashes = budget.crashes.min(1);
        budget.heartbeats = budget.heartbeats.min(1);
        budget.proposals = budget.proposals.min(1);
        budget.changes = budget.changes.min(1);
        budget.duplicates = 0;
        scenario.expected_events.clear();
        scenario.drop_stale = model::scene::DropStale::All;
    }
    for scenario in all {
        let report = run(scenario);
        assert!(report.has_passed(), "{report:?}");
        assert!(report.states > 10, "{report:?}");
    }
}

/// Two runs visit the same states.
#[test]
fn state_counts_are_deterministic() {
    let counts = [(); 2].map(|()| {
        let report = run(scenario("reads", "read index"));
        (report.states, report.visits, report.depth)
    });
    assert_eq!(counts[0], counts[1]);
}

/// The injected bug sends a vote before it is durable. A crash then loses the vote, and after the restart the node
/// votes again in the same term (Raft §5.2).
#[test]
fn sending_before_the_sync_causes_a_double_vote() {
    let options = NodeOptions {
        disks_send_before_sync: true,
        skips_durability_check: true,
        pre_votes_granted: true,
        ..NodeOptions::default()
    };
    let report = run(election_scenario(options));
    assert_eq!(violated_invariant(&report), "one-vote", "{report:?}");
    let path = report
        .violation
        .map(|violation| violation.path)
        .unwrap_or_default();
    assert!(
        path.iter()
            .any(|line| line.contains("crashes, and starts again")),
        "{path:#?}"
    );
}

/// Comparing each message with its sender's disk finds the same bug without a crash.
#[test]
fn sending_before_the_sync_violates_durability() {
    let options = NodeOptions {
        disks_send_before_sync: true,
        pre_votes_granted: true,
        ..NodeOptions::default()
    };
    assert_eq!(
        violated_invariant(&run(election_scenario(options))),
        "durable-before-said"
    );
}

/// A scenario fails if one of its expected events never occurs.
#[test]
fn an_unreached_expected_event_fails_the_check() {
    let mut scenario = scenario("replication", "figure 8");
    scenario.budget.campaigns = 1;
    scenario.expected_events = vec![Event::Elected, Event::SnapshotInstalled];
    let report = run(scenario);
    assert!(
        !report.has_passed() && report.violation.is_none(),
        "{report:?}"
    );
    let missed: Vec<_> = report
        .properties
        .iter()
        .filter(|verdict| !verdict.passed)
        .collect();
    assert_eq!(missed.len(), 1, "{missed:?}");
}
