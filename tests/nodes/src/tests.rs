//! Tests that the simulation detects bugs injected into the nodes, and that a seed always produces the same run.

use super::{Bug, Options, run_seed};

/// Checks that one of the first 200 seeds finds the bug, as a violation of `invariant`.
fn assert_bug_is_detected(bug: Bug, invariant: &str) {
    let options = Options {
        bug: Some(bug),
        ..Options::default()
    };
    let found = (0..200).find_map(|seed| run_seed(seed, &options).violation.map(|why| (seed, why)));
    let (seed, why) = found.expect("the bug was not found");
    assert!(why.starts_with(invariant), "seed {seed}: {why}");
}

#[test]
fn detects_an_answer_lost_in_a_leader_change() {
    assert_bug_is_detected(Bug::LostAnswer, "answered:");
}

#[test]
fn detects_a_duplicated_proposal() {
    assert_bug_is_detected(Bug::SentTwice, "applied-once:");
}

#[test]
fn detects_a_read_answered_too_early() {
    assert_bug_is_detected(Bug::EarlyRead, "read-fresh:");
}

#[test]
fn detects_a_read_answered_after_lease_expiry() {
    assert_bug_is_detected(Bug::LateRead, "read-fresh:");
}

/// With this seed, the leader of an idle cluster restarts before its followers notice that it was down.
#[test]
fn a_restarted_leader_does_not_set_the_log_time_back() {
    assert_eq!(run_seed(156, &Options::default()).violation, None);
}

#[test]
fn the_same_seed_produces_the_same_run() {
    for seed in 0..5 {
        let [one, other] = [seed; 2].map(|seed| run_seed(seed, &Options::default()));
        assert_eq!(
            (one.digest, one.step_count),
            (other.digest, other.step_count),
            "seed {seed}"
        );
        assert_eq!(one.violation, None, "seed {seed}");
    }
}
