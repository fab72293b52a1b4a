//! Tests the conditions that only matter in a race or after a crash, by calling the methods of a simulated node's `Group`
//! directly.

mod frozen;

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use raft_core::{Entry, EntryKind, InstallSnapshot, NodeId, Raft, SnapshotMeta, Term};
use raft_net::{Abilities, SnapshotArrived};
use raft_storage::notes::{COPY, OUTVOTED, REBUILD, TIE};
use tokio::sync::oneshot;

use super::*;
use crate::LogId;
use crate::comparison::{Compare, CompareError};
use crate::group::StatusReport;
use crate::group::view::messages::replica_status::Decision;
use crate::group::view::tests::cluster_views;
use crate::ledger::empty::is_marker;
use crate::message::reply::Reply;
use crate::monitoring::{ConditionKind, HealthWarning, UnhealthyReason};
use crate::shared::integrity::Integrity;
use crate::shared::message::SetAsideError;
use crate::simulation::Node;

const MARKER: LogIndex = LogIndex(9);

/// Returns a leader, and its own id followed by those of its followers.
fn leader() -> (Node, [NodeId; 3]) {
    let mut views = cluster_views();
    let ids = views.each_ref().map(|it| it.id);
    let mut node = Node::from_view(&mut views[0]);
    for id in [ids[1], ids[2]] {
        node.connect_peer(id);
        node.group().view.record_report(id, StatusReport::default());
        *status(&mut node, id) = ReplicaStatus::default();
    }
    (node, ids)
}

fn status(node: &mut Node, id: NodeId) -> &mut ReplicaStatus {
    let group = node.group();
    match group.view.peers.get_mut(&id) {
        Some(peer) => peer.record.replica.get_or_insert_default(),
        None => &mut group.view.replica_status,
    }
}

/// Gives each node a fingerprint for the marker at `index`. A node whose state is 0 has none.
fn report(node: &mut Node, ids: [NodeId; 3], index: LogIndex, states: [u128; 3]) {
    for (id, hash) in ids.into_iter().zip(states) {
        let status = status(node, id);
        status.marker = if hash == 0 { LogIndex::ZERO } else { index };
        status.parts = Some(Ok([("part".to_owned(), PartHash { rows: 1, hash })].into()));
    }
    node.group().record_marker(index);
}

/// Returns whether the node has noted a difference after this comparison.
fn differs_after(node: &mut Node, ids: [NodeId; 3], index: LogIndex, states: [u128; 3]) -> bool {
    report(node, ids, index, states);
    node.group().conclude_comparison();
    node.group().view.integrity.difference().is_some()
}

fn follow(node: &mut Node, index: LogIndex, trusted: NodeId, wrong: &[NodeId]) -> Integrity {
    let wrong = wrong.to_vec();
    node.group().follow_decision(&Decision {
        index,
        trusted,
        wrong,
    });
    node.group().view.integrity.clone()
}

/// Asks to trust a node, and lets `meanwhile` happen. Returns the nodes that are declared wrong, if there is a decision.
fn trust(node: &mut Node, id: NodeId, meanwhile: impl FnOnce(&mut Node)) -> Option<Vec<NodeId>> {
    let reply = Reply::for_caller(tokio::sync::oneshot::channel().0, || {
        Err(CompareError::NodeEnded)
    });
    node.group().start_comparison(Compare::trusting(id), reply);
    meanwhile(node);
    node.group().answer_compare_requests();
    let mut wrong = node.group().view.replica_status.decision.take()?.wrong;
    wrong.sort();
    Some(wrong)
}

/// Returns a snapshot that ends just after the marker.
fn snapshot_from(from: NodeId, raft: &Raft) -> SnapshotArrived {
    let snapshot = SnapshotMeta {
        last: LogId::new(Term(1), MARKER.next()),
        configuration: Arc::new(raft.configuration().clone()),
    };
    let message = InstallSnapshot {
        term: Term(1),
        snapshot,
    };
    SnapshotArrived {
        from,
        starts: 1,
        message,
    }
}

fn time_out(node: &mut Node) {
    node.group().view.now.instant += Duration::from_secs(60);
}

#[actix::test]
async fn a_late_result_changes_the_verdict_but_a_forgotten_one_does_not() {
    let (mut node, ids) = leader();
    assert!(!differs_after(&mut node, ids, MARKER, [1, 1, 0]));
    assert!(differs_after(&mut node, ids, MARKER, [1, 1, 2]));
    status(&mut node, ids[2]).is_outvoted_or_halted = true;
    assert!(differs_after(&mut node, ids, MARKER, [1, 1, 0]));
    // The outvoted node has its own warning, but a node that is only down has none.
    status(&mut node, ids[2]).is_outvoted_or_halted = false;
    assert!(differs_after(&mut node, ids, MARKER.next(), [1, 1, 0]));
    status(&mut node, ids[2]).is_outvoted_or_halted = true;
    assert!(!differs_after(
        &mut node,
        ids,
        MARKER.next().next(),
        [1, 1, 0]
    ));
}

#[actix::test]
async fn a_comparison_waits_briefly_for_the_first_status_of_a_connected_peer() {
    for (is_connected, is_provisional, waits) in [
        (true, false, true),
        (false, false, false),
        (true, true, false),
    ] {
        let (mut node, ids) = leader();
        report(&mut node, ids, MARKER, [1, 2, 0]);
        let peer = node.group().view.peers.get_mut(&ids[2]).unwrap();
        peer.connected = is_connected;
        peer.is_provisional = is_provisional;
        peer.record.replica = None;
        assert_eq!(node.group().is_comparing(), waits);
        node.group().view.now.instant += 2 * STATUS_INTERVAL;
        assert!(!node.group().is_comparing());
    }
}

#[actix::test]
async fn each_late_result_becomes_part_of_the_comparison() {
    let (mut node, ids) = leader();
    for (count, states) in (1..).zip([[1, 0, 0], [1, 2, 0], [1, 2, 3]]) {
        differs_after(&mut node, ids, MARKER, states);
        assert_eq!(node.last_comparison().unwrap().compared().count(), count);
    }
}

#[actix::test]
async fn a_verdict_does_not_count_without_this_node_or_against_a_decision() {
    let (mut node, ids) = leader();
    // The node may not have the marker's entry, so its next start must not take that entry as committed.
    assert!(!differs_after(&mut node, ids, MARKER.prev(), [0, 1, 2]));
    follow(&mut node, MARKER, ids[0], &[ids[2]]);
    assert!(!differs_after(&mut node, ids, MARKER, [1, 1, 2]));
    node.group().on_responses_tied(LogIndex::ZERO, MARKER, true);
    assert_eq!(node.group().view.integrity.difference(), None);
    assert!(differs_after(&mut node, ids, MARKER.next(), [1, 1, 2]));
}

#[actix::test]
async fn only_a_vote_disputes_the_responses() {
    for (is_copy, ignores_responses) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let (mut node, ids) = leader();
        report(&mut node, ids, MARKER, [1, 2, 0]);
        for (id, hash) in [(ids[0], 1), (ids[1], 2)] {
            let parts = status(&mut node, id)
                .parts
                .as_mut()
                .unwrap()
                .as_mut()
                .unwrap();
            parts.insert(RESPONSES.to_owned(), PartHash { rows: 1, hash });
        }
        status(&mut node, ids[1]).is_copy = is_copy;
        status(&mut node, ids[1]).ignores_responses = ignores_responses;

        node.group().conclude_comparison();
        assert_eq!(
            node.group().view.integrity.has_disputed_responses(),
            !is_copy
        );
    }
}

#[actix::test]
async fn a_comparison_does_not_overrule_a_later_tie_of_the_responses() {
    for is_disputed in [false, true] {
        let (mut node, ids) = leader();
        node.group()
            .on_responses_tied(LogIndex::ZERO, MARKER.next(), is_disputed);
        assert_eq!(
            node.group().view.integrity.has_disputed_responses(),
            is_disputed
        );

        assert!(differs_after(&mut node, ids, MARKER, [1, 2, 0]));
        assert_eq!(
            node.group().view.integrity.has_disputed_responses(),
            is_disputed
        );
    }
}

#[actix::test]
async fn only_an_agreement_from_the_difference_on_and_without_a_decision_ends_the_outvoting() {
    let (mut node, ids) = leader();
    let is_outvoted_after = |node: &mut Node, index| {
        node.group().on_responses_agree(index);
        node.group().view.integrity.outvoted().is_some()
    };
    node.group().become_outvoted(MARKER, "");
    assert!(is_outvoted_after(&mut node, MARKER.prev()));
    assert!(!is_outvoted_after(&mut node, MARKER));
    node.group().become_outvoted(MARKER, "");
    let integrity = follow(&mut node, MARKER.next(), ids[1], &[ids[0]]);
    assert_eq!(
        (
            integrity.outvoted().map(|it| it.index),
            integrity.is_rebuilding()
        ),
        (Some(MARKER), true)
    );
    assert!(is_outvoted_after(&mut node, MARKER.next()));
    let warning = node.group().comparison_warning();
    assert!(matches!(
        warning,
        Some(HealthWarning::Outvoted {
            is_rebuilding: true,
            ..
        })
    ));
}

#[actix::test]
async fn notes_that_an_older_release_or_a_repair_has_left_cause_no_rebuild() {
    let (mut node, _) = leader();
    let group = node.group();
    group.set_note(REBUILD, Some(MARKER));
    assert_eq!(group.wanted_snapshot(), None);
    group.set_note(OUTVOTED, Some(MARKER.next()));
    assert_eq!(group.wanted_snapshot(), None);
    group.set_note(OUTVOTED, None);
    group.become_outvoted(MARKER, "");
    assert_eq!(group.wanted_snapshot(), None);

    for (last, differs_at) in [(MARKER, MARKER), (MARKER.prev(), LogIndex::ZERO)] {
        group.view.serving.last_at_start = last;
        group.adopt_notes();
        assert_eq!(group.view.integrity.difference().unwrap().index, differs_at);
    }
}

#[actix::test]
async fn a_decision_counts_once_and_only_for_the_state_that_it_is_about() {
    let (mut node, ids) = leader();
    node.group().set_note(COPY, Some(MARKER));
    node.group().snapshots.set_index(MARKER);
    assert!(!follow(&mut node, MARKER.prev(), ids[1], &[ids[0]]).is_rebuilding());
    assert!(follow(&mut node, MARKER, ids[1], &[ids[0]]).is_rebuilding());
    assert!(node.group().ignores_digests());
    assert_eq!(node.group().wanted_snapshot(), Some(MARKER));
    assert!(follow(&mut node, MARKER, ids[0], &[]).is_rebuilding());
    assert!(!follow(&mut node, MARKER.next(), ids[0], &[]).is_rebuilding());
    time_out(&mut node);
    assert!(!node.group().ignores_digests());
}

#[actix::test]
async fn a_decision_clears_only_a_node_that_has_the_trusted_fingerprint() {
    for (states, index, is_cleared) in [
        ([1, 1, 2], MARKER, true),
        ([1, 1, 2], MARKER.next(), false),
        ([2, 1, 2], MARKER, false),
        ([0, 0, 2], MARKER, false),
    ] {
        let (mut node, ids) = leader();
        node.group().become_outvoted(MARKER.prev(), "");
        report(&mut node, ids, MARKER, states);
        let integrity = follow(&mut node, index, ids[1], &[ids[2]]);
        assert_eq!(
            integrity.outvoted().is_none(),
            is_cleared,
            "{states:?} at {index}"
        );
    }
}

#[actix::test]
async fn a_leader_that_the_decision_has_missed_is_in_doubt() {
    for (states, is_in_doubt) in [([1, 1, 2], false), ([0, 1, 2], true)] {
        let (mut node, ids) = leader();
        report(&mut node, ids, MARKER, states);
        let integrity = follow(&mut node, MARKER, ids[1], &[ids[2]]);
        assert_eq!(integrity.difference().is_some(), is_in_doubt);
    }
}

#[actix::test]
async fn trust_waits_for_a_new_comparison_and_spares_a_node_that_was_not_compared() {
    let (mut node, ids) = leader();
    differs_after(&mut node, ids, MARKER, [1, 2, 3]);
    assert_eq!(trust(&mut node, ids[0], |_| {}), None);
    differs_after(&mut node, ids, MARKER.next(), [1, 2, 0]);
    node.group().answer_compare_requests();
    assert_eq!(
        node.group()
            .view
            .replica_status
            .decision
            .take()
            .unwrap()
            .wrong,
        [ids[1]]
    );
}

#[actix::test]
async fn trust_rebuilds_a_damaged_database_and_needs_a_voter() {
    let (mut node, ids) = leader();
    status(&mut node, ids[2]).is_damaged = true;
    let compared = |node: &mut Node| _ = differs_after(node, ids, MARKER, [1, 1, 0]);
    assert_eq!(trust(&mut node, ids[0], compared), Some(vec![ids[2]]));
    let (sender, mut answer) = oneshot::channel();
    let reply = Reply::for_caller(sender, || Err(CompareError::NodeEnded));
    node.group()
        .start_comparison(Compare::trusting(NodeId(9)), reply);
    assert!(
        answer
            .try_recv()
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains("not a voter")
    );
}

#[actix::test]
async fn without_a_comparison_only_a_leader_that_serves_can_be_trusted() {
    for (trusted, outvoted, is_decided) in [
        (0, &[2][..], true),
        (1, &[2], false),
        (0, &[], false),
        (0, &[0, 2], false),
    ] {
        let (mut node, ids) = leader();
        for place in outvoted {
            status(&mut node, ids[*place]).is_outvoted_or_halted = true;
        }
        let expected = is_decided.then(|| vec![ids[2]]);
        assert_eq!(trust(&mut node, ids[trusted], time_out), expected);
    }
}

#[actix::test]
async fn a_node_that_is_being_rebuilt_can_be_trusted_unless_its_state_is_unusable() {
    for (is_halted, is_damaged) in [(false, false), (true, false), (false, true)] {
        let (mut node, ids) = leader();
        let own = status(&mut node, ids[2]);
        own.is_rebuilding = true;
        own.is_halted = is_halted;
        own.is_damaged = is_damaged;

        let others = vec![ids[0].min(ids[1]), ids[0].max(ids[1])];
        assert_eq!(
            trust(&mut node, ids[2], |_| {}),
            (!is_halted && !is_damaged).then_some(others)
        );
    }
}

#[actix::test]
async fn a_leader_whose_state_is_in_doubt_does_nothing_for_a_rebuild() {
    for note in [None, Some(TIE), Some(OUTVOTED)] {
        let (mut node, ids) = leader();
        status(&mut node, ids[2]).wants_snapshot_after = Some(MARKER);
        let group = node.group();
        group.set_note(note.unwrap_or(COPY), Some(MARKER));
        group.serve_rebuilds();
        assert_eq!(group.rebuild.has_planned_transfer(), note.is_none());
    }
}

#[actix::test]
async fn a_snapshot_is_kept_during_its_trial_and_a_failed_trial_causes_a_pause() {
    let (mut node, ids) = leader();
    follow(&mut node, MARKER, ids[1], &[ids[0]]);
    let group = node.group();
    let arrived = snapshot_from(ids[1], group.view.raft().unwrap());
    let last = arrived.message.snapshot.last;
    let (sender, mut answer) = oneshot::channel();
    group.prepare_for_snapshot(arrived, Reply::for_caller(sender, || true));
    assert!(group.is_preparing_for(last) && group.snapshot_refusal().is_some());

    group.on_state_set_aside(Err(SetAsideError::RestoreDatabase("disk full".into())));
    assert_eq!(answer.try_recv(), Ok(false));
    assert!(group.view.integrity.is_rebuilding() && group.snapshot_refusal().is_some());
    time_out(&mut node);
    assert_eq!(node.group().snapshot_refusal(), None);
}

#[actix::test]
async fn a_rebuilt_node_is_a_copy_even_without_fingerprints_and_waits_until_its_snapshot_is_recorded()
 {
    let (mut node, ids) = leader();
    assert!(!node.group().view.has_fingerprints);
    follow(&mut node, MARKER, ids[1], &[ids[0]]);
    // The process ends after this note is stored, and before the snapshot is recorded.
    node.group().become_copy(MARKER.next());
    assert!(node.is_copy() && node.group().wanted_snapshot() == Some(MARKER));
}

#[actix::test]
async fn a_doubt_counts_before_it_is_noted() {
    let (mut node, ids) = leader();
    node.reset_notes(&BTreeMap::new(), false, true);

    assert!(!node.sends_snapshot(ids[1]));
    assert!(node.group().view.integrity.is_disputed());
}

#[actix::test]
async fn a_report_gives_one_first_cause_for_a_member_that_differs_and_is_too_old() {
    for (is_outvoted, kind, reason) in [
        (
            false,
            ConditionKind::ProgramTooOld,
            UnhealthyReason::ProgramTooOld,
        ),
        (true, ConditionKind::Outvoted, UnhealthyReason::Outvoted),
    ] {
        let (mut node, [_, id, _]) = leader();
        node.set_progress(|progress| progress.versions.machine = 1);
        status(&mut node, id).is_in_minority = true;
        status(&mut node, id).is_outvoted_or_halted = is_outvoted;

        let report = node.group().merge_report(UNIX_EPOCH);
        let member = report.members.iter().find(|it| it.id == id).unwrap();
        assert_eq!(member.condition.kind, kind);
        assert_eq!(member.unhealthy, Some(reason));
    }
}

#[test]
fn a_command_that_ends_like_a_marker_is_none() {
    let data = [0xff; 40].to_vec().into();
    assert!(!is_marker(&Entry::new(
        Term(1),
        MARKER,
        EntryKind::Command,
        data
    )));
}

#[test]
fn a_variant_counts_as_removed_only_with_the_same_variants_and_versions() {
    type Change = fn(&mut Abilities);
    let changes: [Change; 4] = [
        |_| {},
        |it| it.set_variants(&["New"]),
        |it| it.machine_version += 1,
        |it| it.library_version += 1,
    ];
    let results = changes.map(|change| {
        let (mut node, [_, waiting, trusted]) = leader();
        status(&mut node, waiting).waits_at_variant = true;
        change(&mut node.group().view.peers.get_mut(&trusted).unwrap().abilities);
        node.group().view.waits_at_removed_variant(waiting, trusted)
    });
    assert_eq!(results, [true, false, false, false]);
}

#[actix::test]
async fn a_node_that_waits_at_a_variant_is_rebuilt_only_with_a_database_and_the_trusted_program() {
    for (is_on_disk, is_same_program) in [(true, true), (true, false), (false, true)] {
        let (mut node, [own, trusted, _]) = leader();
        let group = node.group();
        group.view.is_on_disk = is_on_disk;
        let mut abilities = group.view.abilities();
        if !is_same_program {
            abilities.set_variants(&["New"]);
        }
        group.view.peers.get_mut(&trusted).unwrap().abilities = abilities;
        node.wait_at_variant();

        let integrity = follow(&mut node, MARKER, trusted, &[own]);
        assert_eq!(
            (integrity.outvoted().is_some(), integrity.is_rebuilding()),
            (true, is_on_disk && is_same_program),
            "on disk: {is_on_disk}, same program: {is_same_program}"
        );
    }
}

#[actix::test]
async fn an_outvoted_node_is_rebuilt_although_it_has_only_just_reached_a_removed_variant() {
    let (mut node, [own, trusted, _]) = leader();
    let group = node.group();
    group.view.is_on_disk = true;
    group.view.peers.get_mut(&trusted).unwrap().abilities = group.view.abilities();
    group.become_outvoted(MARKER, "");
    node.set_progress(|progress| progress.waits_at_variant = true);

    assert!(follow(&mut node, MARKER, trusted, &[own]).is_rebuilding());
}

#[actix::test]
async fn a_node_that_waits_at_a_variant_cannot_be_trusted() {
    let (mut node, ids) = leader();
    let own = status(&mut node, ids[2]);
    own.is_rebuilding = true;
    own.waits_at_variant = true;
    assert_eq!(trust(&mut node, ids[2], |_| {}), None);
}
