//! Tests for linearizable reads: each read is confirmed once, within its timeout, and only by the leader.

use std::collections::BTreeMap;

use raft_core::{
    CommitAdvanced, DurableMessage, Effect, Input, LogIndex, NodeId, OpenMessage, ReadBatch,
    ReadId, ReadIndex, ReadIndexResponse, ReadReady, Rejection, Role, Round, Term, VoteResponse,
};

use super::{
    advance_ticks, answer_heartbeat, answer_round, commit_log, grant_pre_vote, index, sent_to,
    tick_leader,
};
use crate::support::node::{Node, config, disk, heartbeat, log_id};

fn start_read(node: &mut Node, read: u64) -> Vec<Effect> {
    node.step(Input::ReadIndex(ReadId(read)))
}

/// Returns the read batch in the ReadIndex request that `effects` send to `leader`.
fn requested_batch(effects: &[Effect], leader: u64) -> Option<ReadBatch> {
    let messages = sent_to(effects, leader);
    messages.iter().find_map(|message| match message {
        OpenMessage::ReadIndex(question) => Some(question.batch),
        _ => None,
    })
}

fn receive_read_index(node: &mut Node, from: u64, number: u64) -> Vec<Effect> {
    let term = node.raft.term();
    let batch = ReadBatch { start: 1, number };
    node.receive_open(from, OpenMessage::ReadIndex(ReadIndex { term, batch }))
}

/// Returns the batch number and the read index of each ReadIndex response to node `to`.
fn read_index_responses(effects: &[Effect], to: u64) -> Vec<(u64, Option<LogIndex>)> {
    sent_to(effects, to)
        .into_iter()
        .filter_map(|message| match message {
            OpenMessage::ReadIndexResponse(answer) => Some((answer.batch.number, answer.index)),
            _ => None,
        })
        .collect()
}

/// Returns the reads that failed, with the reasons.
fn failed_reads(effects: &[Effect]) -> Vec<(ReadId, Rejection)> {
    let failed = effects.iter().filter_map(|effect| match effect {
        Effect::ReadFailed { reads, reason } => Some((reads, *reason)),
        _ => None,
    });
    let each = failed.flat_map(|(reads, reason)| reads.iter().map(move |read| (*read, reason)));
    each.collect()
}

#[test]
fn a_follower_accepts_one_response_of_its_leader() {
    let mut node = Node::new(1, None, &[1]);
    node.receive_open(2, heartbeat(1, 0));
    let batch = requested_batch(&start_read(&mut node, 7), 2).unwrap();
    let term = Term(1);
    let index = Some(index(1));
    let answer = OpenMessage::ReadIndexResponse(ReadIndexResponse { term, batch, index });
    assert_eq!(node.receive_open(3, answer.clone()), []);
    let ready = Effect::ReadReady(ReadReady {
        reads: vec![ReadId(7)],
        index: LogIndex(1),
        lease_until_ticks: None,
    });
    assert_eq!(node.receive_open(2, answer.clone()), [ready]);
    assert_eq!(node.receive_open(2, answer), []);
}

/// Reads that were sent to a former leader, or were waiting for the next request to it, fail.
#[test]
fn pending_reads_fail_when_the_leader_changes() {
    let mut node = Node::new(1, None, &[]);
    node.receive_open(2, heartbeat(1, 0));
    start_read(&mut node, 7);
    start_read(&mut node, 8);
    let leader = Some(NodeId(3));
    let reason = Rejection::NotLeader { leader };
    let effects = node.receive_open(3, heartbeat(2, 0));
    assert_eq!(
        failed_reads(&effects),
        [7, 8].map(|read| (ReadId(read), reason))
    );
}

/// Starts a read in each of 30 ticks, and checks that no read waits longer than the maximum election timeout of 20
/// ticks, however many arrive after it. `tick` advances the clock without confirming any read.
fn check_reads_time_out(node: &mut Node, tick: impl Fn(&mut Node) -> Vec<Effect>) {
    let mut waits = BTreeMap::new();
    for now in 0..60 {
        if now < 30 {
            for id in [2 * now, 2 * now + 1] {
                waits.insert(ReadId(id), now);
                start_read(node, id);
            }
        }
        let effects = tick(node);
        for (read, reason) in failed_reads(&effects) {
            assert_eq!(reason, Rejection::ReadTimedOut);
            assert!(waits.remove(&read).is_some(), "{read} fails twice");
        }
        assert!(waits.values().all(|since| now - since < 20), "{waits:?}");
    }
    assert_eq!(waits, BTreeMap::new());
}

#[test]
fn no_read_of_a_follower_waits_too_long() {
    let mut node = Node::new(1, None, &[]);
    node.receive_open(2, heartbeat(1, 0));
    check_reads_time_out(&mut node, |node| {
        node.receive_open(2, heartbeat(1, 0));
        node.step(Input::Tick)
    });
}

/// Only reads that have timed out fail. For the later reads, the follower sends a new request.
#[test]
fn a_newer_read_does_not_time_out_with_an_older_one() {
    let mut node = Node::new(1, None, &[]);
    node.receive_open(2, heartbeat(1, 0));
    let first = requested_batch(&start_read(&mut node, 1), 2);
    for now in 0..20 {
        if now == 15 {
            start_read(&mut node, 2);
        }
        node.receive_open(2, heartbeat(1, 0));
        let effects = node.step(Input::Tick);
        if now == 19 {
            let late = (ReadId(1), Rejection::ReadTimedOut);
            assert_eq!(failed_reads(&effects), [late]);
            assert!(requested_batch(&effects, 2) > first);
        }
    }
}

#[test]
fn no_read_of_a_leader_waits_too_long() {
    let mut node = Node::leader(config(5), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    // The followers are running, but do not acknowledge any heartbeat round.
    check_reads_time_out(&mut node, |node| {
        answer_round(node, 2, Round(0));
        answer_round(node, 3, Round(0));
        node.step(Input::Tick)
    });
}

/// With three voters, the leader and the follower that requests a read index are a majority. The follower also learns
/// the commit index, up to the last entry that it has.
#[test]
fn a_follower_read_with_three_voters_needs_no_heartbeat_round() {
    let mut node = Node::leader(config(3), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    for command in ["a", "b"] {
        node.step(Input::Propose(vec![command.into()]));
    }
    let told = |effects: &[Effect]| {
        let messages = sent_to(effects, 3);
        messages.iter().find_map(|message| match message {
            OpenMessage::CommitAdvanced(told) => Some(told.commit.0),
            _ => None,
        })
    };
    // Entry 3 is committed by the followers, although the leader's own disk has not confirmed it. Entry 4 is not
    // committed.
    node.acknowledge(2, 3);
    node.confirm_writes();
    assert_eq!((node.commit_index(), node.raft.last()), (3, log_id(2, 4)));
    let effects = receive_read_index(&mut node, 3, 1);
    assert_eq!(read_index_responses(&effects, 3), [(1, Some(index(3)))]);
    assert_eq!(told(&effects), None, "it has not acknowledged entry 3");
    node.acknowledge(3, 3);
    assert_eq!(told(&receive_read_index(&mut node, 3, 2)), Some(3));
    assert_eq!(told(&receive_read_index(&mut node, 3, 2)), None, "it knows");
    assert_eq!(receive_read_index(&mut node, 9, 1), [], "it is no member");
}

#[test]
fn a_read_request_is_answered_with_the_commit_index_only() {
    let mut node = Node::leader(config(3), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    node.step(Input::Propose(vec!["a".into()]));
    node.step(Input::Propose(vec!["b".into()]));
    // Neither of the two proposals is on the leader's own disk yet.
    node.acknowledge(3, 4);
    node.acknowledge(2, 3);
    assert_eq!(node.commit_index(), 3);
    let told = sent_to(&receive_read_index(&mut node, 3, 1), 3);
    let term = node.raft.term();
    let commit = index(3);
    let expected = OpenMessage::CommitAdvanced(CommitAdvanced { term, commit });
    assert_eq!(told[0], expected);
}

/// A follower may repeat its ReadIndex request, or replace it with a newer one. It receives one response per heartbeat
/// round.
#[test]
fn a_repeated_request_is_answered_once_and_an_outdated_one_never() {
    let mut node = Node::leader(config(5), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    let round = receive_read_index(&mut node, 4, 1);
    assert_eq!(
        receive_read_index(&mut node, 4, 1),
        [],
        "a round is under way for it"
    );
    receive_read_index(&mut node, 5, 1);
    receive_read_index(&mut node, 5, 2);
    answer_heartbeat(&mut node, 2, &round);
    let next = answer_heartbeat(&mut node, 3, &round);
    assert_eq!(read_index_responses(&next, 4), [(1, Some(index(2)))]);
    answer_heartbeat(&mut node, 2, &next);
    let last = answer_heartbeat(&mut node, 3, &next);
    assert_eq!(read_index_responses(&last, 4), []);
    assert_eq!(read_index_responses(&last, 5), [(2, Some(index(2)))]);
}

/// Returns a leader of three voters with leases, elected at tick 20. A node does not campaign earlier, because it may
/// have promised to wait before its restart.
fn leader_with_leases() -> Node {
    let mut config = config(3);
    config.lease_drift_ticks = Some(2);
    let mut node = Node::with_config(config, &disk(1, None, &[1]));
    advance_ticks(&mut node, 20);
    grant_pre_vote(&mut node, 2);
    node.confirm_writes();
    let term = node.raft.term();
    node.receive_durable(
        2,
        DurableMessage::VoteResponse(VoteResponse {
            term,
            granted: true,
        }),
    );
    assert_eq!(node.raft.role(), Role::Leader);
    node
}

/// A lease starts when an entry of the current term is committed. The lease's end tick is exclusive.
#[test]
fn a_lease_starts_after_a_commit_and_expires() {
    let mut node = leader_with_leases();
    let effects = advance_ticks(&mut node, 2);
    answer_heartbeat(&mut node, 2, &effects);
    assert_eq!(node.raft.status().lease_until_ticks, None);
    commit_log(&mut node, &[2, 3]);
    // The lease lasts for the election timeout of 10 ticks, minus 2 ticks for clock drift and 1 tick for clock
    // precision.
    let until = Some(22 + 10 - 3);
    assert_eq!(node.raft.status().lease_until_ticks, until);
    advance_ticks(&mut node, 6);
    let by_lease = |effects: &[Effect]| {
        let ready = |effect: &Effect| matches!(effect, Effect::ReadReady(ready) if ready.lease_until_ticks == until);
        effects.iter().any(ready)
    };
    assert!(by_lease(&start_read(&mut node, 7)));
    advance_ticks(&mut node, 1);
    assert!(!by_lease(&start_read(&mut node, 8)));
}

/// Heartbeat rounds that the leader started before a pause cannot start a lease after it. The node continues to work.
#[test]
fn a_pause_invalidates_earlier_heartbeat_rounds() {
    let mut node = leader_with_leases();
    commit_log(&mut node, &[2, 3]);
    advance_ticks(&mut node, 4);
    node.step(Input::Paused { ticks: 100 });
    tick_leader(&mut node, 4, &[2]);
    assert_eq!(node.raft.status().lease_until_ticks, Some(128 + 10 - 3));
}
