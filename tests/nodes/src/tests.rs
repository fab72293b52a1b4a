//! Tests that the simulation finds bugs that are added to the nodes, and that the same seed repeats the same run.

use super::{Bug, Options, run};

/// Checks that one of the first 200 seeds finds the bug, as a violation of `invariant`.
fn assert_finds(bug: Bug, invariant: &str) {
    let options = Options {
        bug: Some(bug),
        ..Options::default()
    };
    let found = (0..200).find_map(|seed| run(seed, &options).violation.map(|why| (seed, why)));
    let (seed, why) = found.expect("the bug was not found");
    assert!(why.starts_with(invariant), "seed {seed}: {why}");
}

#[test]
fn an_answer_that_is_lost_when_the_leader_changes_is_found() {
    assert_finds(Bug::LostAnswer, "answered:");
}

#[test]
fn a_proposal_that_is_sent_twice_is_found() {
    assert_finds(Bug::SentTwice, "applied-once:");
}

#[test]
fn a_read_that_is_answered_too_early_is_found() {
    assert_finds(Bug::EarlyRead, "read-fresh:");
}

#[test]
fn a_read_that_is_answered_after_its_lease_is_found() {
    assert_finds(Bug::LateRead, "read-fresh:");
}

/// In this run, the leader of an idle cluster restarts before its followers have noticed its end.
#[test]
fn a_restarted_leader_does_not_set_the_log_time_back() {
    assert_eq!(run(156, &Options::default()).violation, None);
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in 0..5 {
        let [one, other] = [seed; 2].map(|seed| run(seed, &Options::default()));
        assert_eq!(
            (one.digest, one.steps),
            (other.digest, other.steps),
            "seed {seed}"
        );
        assert_eq!(one.violation, None, "seed {seed}");
    }
}
