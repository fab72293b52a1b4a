//! Runs the models with very small bounds, and checks that they can detect the violations they look for.

use crate::check::{Report, check_scenario, check_scenarios};
use crate::invariant::Event;
use crate::models;
use crate::node::NodeOptions;
use crate::scenario::Scenario;

fn find_scenario(model: &str, name: &str) -> Scenario {
    let mut found = models::select_scenarios(true, Some(model), Some(name));
    assert_eq!(found.len(), 1, "{model}, {name}");
    found.remove(0)
}

fn election_scenario(options: NodeOptions) -> Scenario {
    Scenario {
        options,
        ..find_scenario("election", "votes and disks")
    }
}

fn violated_invariant(report: &Report) -> &str {
    report
        .violation
        .as_ref()
        .map_or("nothing", |violation| violation.invariant_name)
}

#[test]
fn all_models_pass_with_small_bounds() {
    let mut all = models::all_scenarios(true);
    for scenario in &mut all {
        let budget = &mut scenario.budget;
        // These bounds are too small to reach every expected event, so none is required.
        budget.campaigns_left = budget.campaigns_left.min(1);
        budget.crashes_left = budget.crashes_left.min(1);
        budget.heartbeats_left = budget.heartbeats_left.min(1);
        budget.proposals_left = budget.proposals_left.min(1);
        budget.member_changes_left = budget.member_changes_left.min(1);
        budget.duplicates_left = 0;
        scenario.expected_events.clear();
        scenario.stale_message_policy = crate::scenario::StaleMessagePolicy::DropAll;
    }
    for scenario in all {
        let report = check_scenario(scenario);
        assert!(report.has_passed(), "{report:?}");
        assert!(report.unique_state_count > 10, "{report:?}");
    }
}

/// Checks that two runs of the same scenario visit the same number of states.
#[test]
fn state_counts_are_deterministic() {
    let counts = [(); 2].map(|()| {
        let report = check_scenario(find_scenario("reads", "read index"));
        (
            report.unique_state_count,
            report.generated_state_count,
            report.max_search_depth,
        )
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
        grants_all_pre_votes: true,
        ..NodeOptions::default()
    };
    let report = check_scenario(election_scenario(options));
    assert_eq!(violated_invariant(&report), "one-vote", "{report:?}");
    let path = report
        .violation
        .map(|violation| violation.trace_lines)
        .unwrap_or_default();
    assert!(
        path.iter()
            .any(|line| line.contains("crashes, and starts again")),
        "{path:#?}"
    );
}

/// Without any crash, the checker detects a message that is sent before its sync, by comparing the message with the
/// sender's disk.
#[test]
fn sending_before_the_sync_violates_durability() {
    let options = NodeOptions {
        disks_send_before_sync: true,
        grants_all_pre_votes: true,
        ..NodeOptions::default()
    };
    assert_eq!(
        violated_invariant(&check_scenario(election_scenario(options))),
        "durable-before-said"
    );
    assert!(!check_scenarios(vec![election_scenario(options)], 1).unwrap());
}

/// A scenario fails if one of its expected events never occurs.
#[test]
fn an_unreached_expected_event_fails_the_check() {
    let mut scenario = find_scenario("replication", "figure 8");
    scenario.budget.campaigns_left = 1;
    scenario.expected_events = vec![Event::Elected, Event::SnapshotInstalled];
    let report = check_scenario(scenario);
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
