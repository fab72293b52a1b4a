//! Tests each rule on its own. `group/integrity/compare/tests/frozen.rs` has the results for all combinations of notes.

use raft_storage::notes::{
    COPY, DAMAGED, DECLARED_WRONG, DOUBT, FAILED_BATCH, MINORITY, OUTVOTED, REBUILD,
    RESPONSES_CONFIRMED, TIE,
};

use super::notes::KEYS;
use super::*;

const EARLIER: LogIndex = LogIndex(4);
const AT: LogIndex = LogIndex(5);
const LATER: LogIndex = LogIndex(6);

impl Integrity {
    /// Changes one note, as another release or a tool may have done.
    pub(crate) fn set_note(&mut self, key: &str, index: Option<LogIndex>) {
        let position = KEYS.iter().position(|it| *it == key).unwrap();
        self.notes.0[position] = index;
    }
}

/// Returns the value whose notes all have the index [`AT`].
fn with(keys: &[&str]) -> Integrity {
    Integrity::of(&keys.iter().map(|key| (key.to_string(), AT)).collect())
}

fn halted(mut integrity: Integrity) -> Integrity {
    integrity.set_halted(true);
    integrity
}

fn with_new_doubt() -> Integrity {
    let mut integrity = with(&[]);
    integrity.set_new_doubt(true);
    integrity
}

#[track_caller]
fn assert_changes(
    mut integrity: Integrity,
    finding: Finding,
    expected: &[(&str, Option<LogIndex>)],
) {
    let changes = integrity.record(finding);
    let found: Vec<_> = changes.iter().map(|it| (it.key, it.index)).collect();
    assert_eq!(found, expected);
}

#[test]
fn each_reason_takes_away_its_own_rights() {
    for (integrity, expected) in [
        (
            with(&[]),
            "serves gives accepts fingerprint responses compares",
        ),
        (with(&[COPY]), "serves gives accepts compares"),
        (
            with(&[TIE]),
            "serves gives accepts fingerprint responses compares disputed",
        ),
        (
            with(&[MINORITY]),
            "serves gives accepts fingerprint responses compares",
        ),
        (
            with(&[TIE, MINORITY]),
            "gives accepts fingerprint responses compares disputed",
        ),
        (with(&[DOUBT]), "accepts compares disputed"),
        (with_new_doubt(), "accepts compares disputed"),
        (with(&[OUTVOTED]), "fingerprint compares disputed"),
        (
            with(&[OUTVOTED, DECLARED_WRONG]),
            "fingerprint compares disputed",
        ),
        (with(&[OUTVOTED, REBUILD]), "accepts fingerprint disputed"),
        (halted(with(&[])), "accepts fingerprint disputed"),
    ] {
        let answers = [
            ("serves", integrity.serves()),
            ("gives", integrity.gives_snapshots()),
            ("accepts", integrity.accepts_snapshots()),
            ("fingerprint", integrity.votes_with_fingerprint()),
            ("responses", integrity.votes_with_responses()),
            ("compares", integrity.compares_responses()),
            ("disputed", integrity.is_disputed()),
        ];
        let found: Vec<_> = answers
            .into_iter()
            .filter_map(|(name, is_true)| is_true.then_some(name))
            .collect();
        assert_eq!(found.join(" "), expected);
    }
}

#[test]
fn outvoting_comes_before_a_doubt_and_a_doubt_before_the_minority() {
    let all = [TIE, MINORITY, DOUBT, OUTVOTED];
    assert_eq!(with(&all).distrust(), Some(Distrust::OutvotedOrHalted));
    assert_eq!(with(&all[..3]).distrust(), Some(Distrust::InDoubt));
    assert_eq!(with(&all[..2]).distrust(), Some(Distrust::InMinority));
    assert!(!with(&all[..2]).is_fit_to_lead());
}

#[test]
fn a_noted_doubt_replaces_the_new_one_and_a_halt_outlasts_new_notes() {
    let mut integrity = halted(with_new_doubt());
    integrity.adopt(with(&[TIE]).notes());
    assert!(integrity.has_new_doubt());

    integrity.adopt(with(&[DOUBT]).notes());
    assert!(!integrity.has_new_doubt() && integrity.is_in_doubt() && integrity.is_halted());
    assert!(!with(&[]).is_halted());
}

#[test]
fn responses_are_disputed_unless_they_were_confirmed_at_the_last_difference() {
    assert!(!with(&[]).has_disputed_responses());
    assert!(with(&[TIE]).has_disputed_responses());
    assert!(with(&[OUTVOTED]).has_disputed_responses());

    let mut integrity = with(&[TIE, RESPONSES_CONFIRMED]);
    assert!(!integrity.has_disputed_responses());
    integrity.set_note(TIE, Some(LATER));
    assert!(integrity.has_disputed_responses());
}

#[test]
fn a_rebuild_first_reaches_the_entry_that_has_differed() {
    let stage =
        |it: Integrity, applied| (it.is_before_rebuild(applied), it.awaits_rebuild(applied));
    assert_eq!(stage(with(&[OUTVOTED, REBUILD]), EARLIER), (true, false));
    assert_eq!(stage(with(&[OUTVOTED, REBUILD]), AT), (false, true));
    assert_eq!(
        stage(halted(with(&[OUTVOTED, REBUILD])), EARLIER),
        (false, false)
    );
    assert_eq!(stage(with(&[OUTVOTED]), EARLIER), (false, false));
    assert_eq!(stage(with(&[OUTVOTED]), AT), (false, false));
}

#[test]
fn a_decision_about_an_earlier_state_does_not_count() {
    let mut integrity = with(&[OUTVOTED, DECLARED_WRONG, REBUILD]);
    assert_eq!(integrity.rebuilds_after(), Some(AT));
    integrity.set_note(OUTVOTED, Some(LATER));
    assert_eq!(integrity.outvoted().unwrap().stage, RepairStage::Undecided);
}

#[test]
fn a_start_repairs_the_notes_of_tools_and_older_releases() {
    let start = |last_entry, compares_responses| Finding::Started {
        applied: EARLIER,
        last_entry,
        compares_responses,
    };
    assert_changes(with(&[TIE]), start(AT, true), &[]);
    assert_changes(with(&[TIE]), start(EARLIER, true), &[(TIE, Some(EARLIER))]);
    assert_changes(
        with(&[OUTVOTED]),
        start(LATER, true),
        &[(TIE, Some(EARLIER))],
    );
    assert_changes(
        with(&[TIE, OUTVOTED]),
        start(LATER, false),
        &[(OUTVOTED, None)],
    );
    assert_changes(
        with(&[TIE, OUTVOTED, DECLARED_WRONG]),
        start(LATER, false),
        &[],
    );
}

#[test]
fn an_agreement_clears_only_what_it_has_disproved() {
    let minority = || with(&[COPY, TIE, MINORITY]);
    let cleared = [(COPY, None), (MINORITY, None), (TIE, None)];
    assert_changes(minority(), Finding::AllEqual, &cleared);
    assert_changes(minority(), Finding::OthersOutvoted, &cleared[1..]);
    assert_changes(minority(), Finding::MajorityEqual, &[(MINORITY, None)]);
    assert_changes(with(&[TIE, OUTVOTED]), Finding::AllEqual, &[]);

    assert_changes(
        with(&[OUTVOTED]),
        Finding::ResponsesAgree(AT),
        &[(OUTVOTED, None)],
    );
    assert_changes(with(&[OUTVOTED]), Finding::ResponsesAgree(EARLIER), &[]);
    assert_changes(with(&[OUTVOTED, REBUILD]), Finding::ResponsesAgree(AT), &[]);
}

#[test]
fn a_tie_confirms_the_responses_unless_they_are_disputed_there_or_later() {
    let tie = |index, is_disputed| Finding::Tie { index, is_disputed };
    let confirmed = |index| [(RESPONSES_CONFIRMED, Some(index)), (TIE, Some(index))];
    assert_changes(with(&[]), tie(AT, true), &[(TIE, Some(AT))]);
    assert_changes(with(&[TIE]), tie(LATER, false), &confirmed(LATER));
    assert_changes(with(&[TIE]), tie(AT, false), &confirmed(AT)[..1]);
    assert_changes(with(&[TIE]), tie(EARLIER, false), &[]);
    assert_changes(with(&[TIE, RESPONSES_CONFIRMED]), tie(EARLIER, false), &[]);
}

#[test]
fn outvoting_is_noted_last_and_ends_first() {
    let begun = [(REBUILD, None), (TIE, Some(LATER)), (OUTVOTED, Some(LATER))];
    assert_changes(with(&[REBUILD]), Finding::Outvoted(LATER), &begun);
    assert_changes(with(&[OUTVOTED]), Finding::Outvoted(LATER), &[]);

    let ended = [(OUTVOTED, None), (REBUILD, None), (TIE, None)];
    assert_changes(with(&[TIE, OUTVOTED, REBUILD]), Finding::Rebuilt, &ended);
}

#[test]
fn a_snapshot_makes_a_copy_if_a_comparison_can_confirm_it_or_the_state_was_disputed() {
    let accepted = |has_fingerprints| Finding::SnapshotAccepted {
        last: AT,
        has_fingerprints,
    };
    assert_changes(with(&[]), accepted(false), &[]);
    assert_changes(with(&[]), accepted(true), &[(COPY, Some(AT))]);

    let rebuilt = [(REBUILD, Some(EARLIER)), (COPY, Some(AT))];
    assert_changes(with(&[OUTVOTED, REBUILD]), accepted(false), &rebuilt);
}

#[test]
fn a_doubt_ends_without_a_witness_unless_a_comparison_has_differed() {
    let differed = [(TIE, Some(LATER)), (DOUBT, Some(LATER))];
    assert_changes(with(&[DOUBT]), Finding::WitnessesDiffer(LATER), &differed);
    assert_changes(with(&[DOUBT]), Finding::WitnessesDiffer(AT), &[]);

    assert_changes(with(&[DOUBT, TIE]), Finding::NoWitness, &[]);
    assert_changes(with(&[DOUBT]), Finding::NoWitness, &[(DOUBT, None)]);

    let mut uncompared = with(&[TIE]);
    drop(uncompared.record(Finding::DoubtRaised));
    assert_changes(uncompared, Finding::NoWitness, &[(DOUBT, None)]);
}

#[test]
fn the_entries_of_a_failed_batch_are_applied_alone_until_the_last_one() {
    let failed = || with(&[FAILED_BATCH]);
    assert!(failed().applies_alone(AT) && !failed().applies_alone(LATER));
    assert_changes(failed(), Finding::Applied(EARLIER), &[]);
    assert_changes(failed(), Finding::Applied(AT), &[(FAILED_BATCH, None)]);
}

#[test]
fn a_restart_forgets_the_kind_of_damage_but_not_the_check() {
    let mut integrity = with(&[DAMAGED]);
    assert!(integrity.needs_database_check() && integrity.damage().is_none());

    for damage in [Some(Damage::Index), Some(Damage::Page), None] {
        let applied = LATER;
        drop(integrity.record(Finding::Database { damage, applied }));
        assert_eq!(integrity.damage(), damage);
        assert_eq!(integrity.has_damaged_database(), damage.is_some());
        assert_eq!(
            integrity.has_damage_beyond_an_index(),
            damage == Some(Damage::Page)
        );
        assert_eq!(integrity.is_fit_to_lead(), damage.is_none());
        assert_eq!(integrity.needs_database_check(), damage.is_some());
    }
}
