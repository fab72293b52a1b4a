//! Tests that each invariant check can fail. Each test records the behaviour of a faulty Raft core in a `History`, and
//! expects the matching violation.

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{
    AppendOutcome, AppendResponse, DurableMessage, Entry, EntryKind, HardState, LogId, LogIndex,
    NodeId, SnapshotMeta, Term, VoteResponse,
};

use super::*;
use crate::claims::check_message_is_durable;
use crate::disk::Disk;

fn config(ids: &[u64]) -> Configuration {
    Configuration::of(ids.iter().copied().map(NodeId))
}

fn noop_entry(term: u64, index: u64) -> Entry {
    let term = Term(term);
    let index = LogIndex(index);
    Entry::new(term, index, EntryKind::Noop, Bytes::new())
}

fn configuration_entry(term: u64, index: u64, ids: &[u64]) -> Entry {
    let term = Term(term);
    let index = LogIndex(index);
    Entry::new(term, index, EntryKind::Configuration, config(ids).encode())
}

fn node_set(ids: &[u64]) -> NodeSet {
    let ids: Vec<NodeId> = ids.iter().copied().map(NodeId).collect();
    NodeSet::from_ids(&ids)
}

/// Returns the name of the violated invariant, or "nothing".
fn violated_invariant<T>(result: Result<T, Violation>) -> &'static str {
    result
        .err()
        .map_or("nothing", |violation| violation.invariant)
}

/// A history and the logs of three voters.
struct Fixture {
    history: History,
    logs: Vec<ShadowLog>,
}

impl Fixture {
    fn new() -> Self {
        let initial = config(&[1, 2, 3]);
        let log = ShadowLog::from_disk(&Disk::default(), &initial);
        Self {
            history: History::new(initial),
            logs: vec![log; 3],
        }
    }

    fn vote(&mut self, node: u64, term: u64, candidate: u64) -> &'static str {
        violated_invariant(
            self.history
                .record_vote(NodeId(node), Term(term), NodeId(candidate)),
        )
    }

    fn append(&mut self, node: u64, entry: &Entry) -> &'static str {
        let log = &mut self.logs[node as usize - 1];
        let before = log.last();
        log.push(entry);
        violated_invariant(self.history.on_append(NodeId(node), before, entry))
    }

    fn elect(&mut self, node: u64, term: u64, votes: &[u64]) -> &'static str {
        for voter in votes {
            self.vote(*voter, term, node);
        }
        let log = &self.logs[node as usize - 1];
        violated_invariant(self.history.record_election(NodeId(node), Term(term), log))
    }

    /// Appends `entry` to the log of the leader of `term`.
    fn append_as_leader(&mut self, node: u64, term: u64, entry: &Entry) -> &'static str {
        match self.append(node, entry) {
            "nothing" => violated_invariant(self.history.record_leader_append(Term(term), entry)),
            violation => violation,
        }
    }

    fn commit(&mut self, term: u64, index: u64, durable_on: &[u64]) -> &'static str {
        let quorums = [VoterSets::new(&config(&[1, 2, 3]))];
        let holders = |_| node_set(durable_on);
        violated_invariant(self.history.record_leader_commit(
            Term(term),
            LogIndex(index),
            &quorums,
            holders,
        ))
    }
}

/// Returns a fixture in which node 1 leads term 1 and has committed its first entry, which node 2 also has.
fn fixture_with_first_commit() -> Fixture {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.elect(1, 1, &[1, 2]), "nothing");
    assert_eq!(fixture.append_as_leader(1, 1, &noop_entry(1, 1)), "nothing");
    assert_eq!(fixture.append(2, &noop_entry(1, 1)), "nothing");
    assert_eq!(fixture.commit(1, 1, &[1, 2]), "nothing");
    fixture
}

#[test]
fn a_double_vote_is_detected_across_restarts() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.vote(3, 5, 1), "nothing");
    assert_eq!(fixture.vote(3, 5, 1), "nothing");
    assert_eq!(fixture.vote(3, 5, 2), "vote-once");
}

#[test]
fn two_leaders_of_a_term_are_detected() {
    let mut fixture = fixture_with_first_commit();
    assert_eq!(fixture.elect(2, 1, &[]), "election-safety");
}

#[test]
fn a_leader_elected_without_a_quorum_is_detected() {
    assert_eq!(Fixture::new().elect(1, 1, &[1]), "election-quorum");
}

#[test]
fn votes_of_non_voters_do_not_count() {
    assert_eq!(Fixture::new().elect(1, 1, &[1, 9]), "election-quorum");
}

#[test]
fn a_leader_without_a_committed_entry_is_detected() {
    let mut fixture = fixture_with_first_commit();
    assert_eq!(fixture.elect(3, 2, &[2, 3]), "leader-completeness");
}

#[test]
fn a_stale_leader_may_lack_entries_committed_in_later_terms() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.elect(1, 2, &[1, 2]), "nothing");
    fixture.append_as_leader(1, 2, &noop_entry(2, 1));
    assert_eq!(fixture.commit(2, 1, &[1, 2]), "nothing");
    assert_eq!(fixture.elect(3, 1, &[2, 3]), "nothing");
}

#[test]
fn a_leader_that_leaves_a_gap_is_detected() {
    let mut fixture = fixture_with_first_commit();
    let gap = noop_entry(1, 3);
    assert_eq!(
        violated_invariant(fixture.history.record_leader_append(Term(1), &gap)),
        "leader-append-only"
    );
}

#[test]
fn an_entry_with_two_different_predecessors_is_detected() {
    let mut fixture = fixture_with_first_commit();
    fixture.append(1, &noop_entry(1, 2));
    fixture.append(2, &noop_entry(2, 2));
    fixture.append(1, &noop_entry(3, 3));
    assert_eq!(fixture.append(2, &noop_entry(3, 3)), "log-matching");
}

#[test]
fn a_commit_without_a_durable_quorum_is_detected() {
    let mut fixture = fixture_with_first_commit();
    fixture.append_as_leader(1, 1, &noop_entry(1, 2));
    assert_eq!(fixture.commit(1, 2, &[1]), "commit-quorum");
}

#[test]
fn committing_an_old_term_by_counting_replicas_is_detected() {
    let mut fixture = fixture_with_first_commit();
    fixture.append(1, &noop_entry(1, 2));
    assert_eq!(fixture.elect(1, 3, &[1, 3]), "nothing");
    assert_eq!(fixture.commit(3, 2, &[1, 2, 3]), "commit-quorum");
}

#[test]
fn replacing_a_committed_entry_is_detected() {
    let mut fixture = fixture_with_first_commit();
    let leader_log = LeaderLog {
        node: NodeId(3),
        committed_prefix_end: 0,
        entry_terms: vec![Term(2)],
        configuration_indexes: Vec::new(),
    };
    fixture.append(3, &noop_entry(2, 1));
    fixture.history.leader_logs.insert(Term(2), leader_log);
    assert_eq!(fixture.commit(2, 1, &[2, 3]), "committed-never-changes");
}

#[test]
fn two_uncommitted_membership_changes_are_detected() {
    let mut fixture = fixture_with_first_commit();
    fixture.append_as_leader(1, 1, &configuration_entry(1, 2, &[1, 2]));
    assert_eq!(
        violated_invariant(fixture.history.check_changes(Term(1), LogIndex(1))),
        "nothing"
    );
    fixture.append_as_leader(1, 1, &configuration_entry(1, 3, &[1]));
    assert_eq!(
        violated_invariant(fixture.history.check_changes(Term(1), LogIndex(2))),
        "nothing"
    );
    fixture.append_as_leader(1, 1, &configuration_entry(1, 4, &[1, 2]));
    assert_eq!(
        violated_invariant(fixture.history.check_changes(Term(1), LogIndex(2))),
        "one-change-at-a-time"
    );
}

#[test]
fn configurations_with_disjoint_quorums_are_detected() {
    let mut fixture = fixture_with_first_commit();
    fixture.append_as_leader(1, 1, &configuration_entry(1, 2, &[4, 5, 6]));
    assert_eq!(fixture.commit(1, 2, &[1, 2]), "quorums-meet");
}

#[test]
fn a_decreasing_highest_node_id_is_detected() {
    let mut fixture = fixture_with_first_commit();
    fixture.append_as_leader(1, 1, &configuration_entry(1, 2, &[1, 2]));
    assert_eq!(fixture.commit(1, 2, &[1, 2]), "ids-grow");
}

#[test]
fn a_snapshot_of_uncommitted_entries_is_detected() {
    let fixture = fixture_with_first_commit();
    let snapshot = |id, ids| SnapshotMeta {
        last: id,
        configuration: config(ids).into(),
    };
    let check = |meta| violated_invariant(fixture.history.check_snapshot(NodeId(2), &meta));
    let committed = LogId::new(Term(1), LogIndex(1));
    let other = LogId::new(Term(2), LogIndex(1));
    assert_eq!(check(snapshot(committed, &[1, 2, 3])), "nothing");
    assert_eq!(check(snapshot(other, &[1, 2, 3])), "snapshot-is-committed");
    assert_eq!(
        check(snapshot(committed, &[1, 2])),
        "snapshot-configuration"
    );
}

#[test]
fn a_diverged_state_machine_is_detected() {
    let fixture = fixture_with_first_commit();
    let mut machine = Machine::default();
    machine.apply(&noop_entry(1, 1), entry_hash(&noop_entry(1, 1)));
    assert_eq!(
        violated_invariant(fixture.history.check_machine(NodeId(2), &machine)),
        "nothing"
    );
    let mut other = Machine::default();
    other.apply(&noop_entry(2, 1), entry_hash(&noop_entry(2, 1)));
    assert_eq!(
        violated_invariant(fixture.history.check_machine(NodeId(2), &other)),
        "state-machine-safety"
    );
}

#[test]
fn a_message_that_reports_unsynced_state_is_detected() {
    let mut fixture = fixture_with_first_commit();
    let vote: DurableMessage = DurableMessage::VoteResponse(VoteResponse {
        term: Term(2),
        granted: true,
    });
    let append = DurableMessage::AppendResponse(AppendResponse {
        term: Term(1),
        outcome: AppendOutcome::Accepted {
            matched: LogIndex(1),
        },
    });
    let mut disk = Disk::default();
    let mut check = |disk: &Disk, message: &DurableMessage| {
        violated_invariant(check_message_is_durable(
            &mut fixture.history,
            NodeId(2),
            disk,
            NodeId(3),
            message,
        ))
    };

    assert_eq!(check(&disk, &vote), "claimed-before-durable");

    disk.hard_state = HardState {
        term: Term(2),
        voted_for: Some(NodeId(1)),
    };
    assert_eq!(check(&disk, &vote), "claimed-before-durable");
    assert_eq!(check(&disk, &append), "claimed-before-durable");

    disk.hard_state.voted_for = Some(NodeId(3));
    disk.log.entries.push_back(noop_entry(1, 1));
    assert_eq!(check(&disk, &vote), "nothing");
    assert_eq!(check(&disk, &append), "nothing");
}

#[test]
fn a_term_with_several_candidates_and_no_leader_is_a_split_vote() {
    let mut fixture = Fixture::new();
    assert!(!fixture.history.record_candidate(NodeId(1), Term(1)));
    assert!(!fixture.history.record_candidate(NodeId(2), Term(1)));
    assert!(fixture.history.record_candidate(NodeId(1), Term(2)));
    assert!(!fixture.history.record_candidate(NodeId(2), Term(2)));
}
