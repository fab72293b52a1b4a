//! Tests that the simulation detects bugs injected into the nodes, and that a seed always produces the same run.

use super::{Bug, Options, run_seed};

#[test]
fn seeds_that_have_failed_before_pass() {
    for seed in [
        4956, 5356, 6748, 6831, 9371, 5_002_338, 5_002_502, 7_002_189, 13_000_724, 28_365_142,
    ] {
        assert_eq!(
            run_seed(seed, &Options::default()).violation,
            None,
            "{seed}"
        );
    }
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

mod release_only {
    use super::*;

    /// Checks that one of the first 200 seeds finds the bug, as a violation of `invariant`. In other seeds, another
    /// check may notice the bug first.
    fn assert_bug_is_detected(bug: Bug, invariant: &str) {
        let options = Options {
            bug: Some(bug),
            ..Options::default()
        };
        let mut violations = (0..200).filter_map(|seed| run_seed(seed, &options).violation);
        assert!(violations.any(|why| why.starts_with(invariant)));
    }

    #[test]
    #[ignore = "runs up to 200 seeds"]
    fn detects_an_answer_lost_in_a_leader_change() {
        assert_bug_is_detected(Bug::LostAnswer, "answered:");
    }

    #[test]
    #[ignore = "runs up to 200 seeds"]
    fn detects_a_duplicated_proposal() {
        assert_bug_is_detected(Bug::SentTwice, "applied-once:");
    }

    #[test]
    #[ignore = "runs up to 200 seeds"]
    fn detects_a_read_answered_too_early() {
        assert_bug_is_detected(Bug::EarlyRead, "read-fresh:");
    }

    #[test]
    #[ignore = "runs up to 200 seeds"]
    fn detects_a_read_answered_after_lease_expiry() {
        assert_bug_is_detected(Bug::LateRead, "read-fresh:");
    }

    #[test]
    #[ignore = "runs up to 200 seeds"]
    fn detects_nodes_that_are_not_ready_under_a_backlog() {
        assert_bug_is_detected(Bug::BacklogIsLag, "stays-ready:");
    }

    #[test]
    #[ignore = "runs up to 200 seeds"]
    fn detects_a_database_that_ignores_sync() {
        assert_bug_is_detected(Bug::IgnoredSync, "starts:");
    }

    #[test]
    #[ignore = "runs up to 200 seeds"]
    fn detects_a_discarded_state() {
        assert_bug_is_detected(Bug::DiscardedState, "state-kept:");
    }

    #[test]
    #[ignore = "runs up to 200 seeds"]
    fn detects_a_new_variant_that_reaches_an_old_program() {
        assert_bug_is_detected(Bug::UncheckedVariants, "variant-known:");
    }
}
