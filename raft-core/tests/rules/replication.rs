//! How a leader replicates to its followers, and which entries the nodes consider committed.

use bytes::Bytes;
use raft_core::{
    CommitAdvanced, Effect, EntryKind, Input, LogId, LogIndex, NodeId, OpenMessage, PeerState,
    Raft, ReadId, Rejection, Term, WriteId,
};

use super::{
    advance_ticks, answer_heartbeat, answer_round, commit_log, index, sent_to, tick_leader,
};
use crate::support::node::{Node, config, disk, entry, heartbeat, log_id};

fn heartbeat_commit(effects: &[Effect], to: u64) -> Option<u64> {
    sent_to(effects, to)
        .iter()
        .find_map(|message| match message {
            OpenMessage::Heartbeat(heartbeat) => Some(heartbeat.commit.0),
            _ => None,
        })
}

/// Returns the position and the length of each AppendEntries to `to`.
fn appends_sent_to(effects: &[Effect], to: u64) -> Vec<(LogId, usize)> {
    sent_to(effects, to)
        .into_iter()
        .filter_map(|message| match message {
            OpenMessage::AppendEntries(m) => Some((m.prev, m.entries.len())),
            _ => None,
        })
        .collect()
}

fn propose(node: &mut Node) -> Vec<Effect> {
    node.step(Input::Propose(vec!["ab".into()]))
}

/// A follower accepts the commit index of a heartbeat without a check. So it must be neither higher than the leader's
/// commit index nor higher than what the follower has acknowledged.
#[test]
fn a_heartbeat_contains_the_lower_of_commit_and_match_index() {
    let mut node = Node::leader(config(5), 1, &[1]);
    node.confirm_writes();
    node.acknowledge(2, 2);
    let told = |effects: &[Effect]| [2, 3, 4].map(|to| heartbeat_commit(effects, to));
    let effects = advance_ticks(&mut node, 2);
    assert_eq!(told(&effects), [Some(0); 3], "two of five have entry 2");
    node.acknowledge(3, 2);
    assert_eq!(node.commit_index(), 2);
    let effects = advance_ticks(&mut node, 2);
    assert_eq!(told(&effects), [Some(2), Some(2), Some(0)]);
}

#[test]
fn a_probe_is_repeated_with_its_entries_only_if_they_are_short() {
    for (len, repeated) in [(900, 1), (1100, 0)] {
        let mut config = config(3);
        config.append_bytes_idle_max = 32_000;
        let mut node = Node::leader(config, 1, &[1]);
        commit_log(&mut node, &[2, 3]);
        node.step(Input::PeerUnreachable(NodeId(2)));
        node.step(Input::Propose(vec![vec![0; len].into()]));
        node.confirm_writes();
        let heartbeats = advance_ticks(&mut node, 2);
        let effects = answer_heartbeat(&mut node, 2, &heartbeats);
        assert_eq!(appends_sent_to(&effects, 2), [(log_id(2, 2), repeated)]);
    }
}

#[test]
fn a_late_message_does_not_lower_the_commit_index() {
    let mut node = Node::new(1, None, &[]);
    node.receive_append(2, 1, LogId::ZERO, &[entry(1, 1), entry(1, 2)], 2);
    let term = Term(1);
    let commit = LogIndex(1);
    let late = OpenMessage::CommitAdvanced(CommitAdvanced { term, commit });
    for message in [late, heartbeat(1, 1)] {
        node.receive_open(2, message);
        assert_eq!(node.commit_index(), 2);
    }
}

/// Each read can start a round of heartbeats. If a follower answers every heartbeat but acknowledges no entries, the
/// leader must still detect that entries were lost.
#[test]
fn lost_entries_are_detected_during_constant_reads() {
    let mut node = Node::leader(config(3), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    propose(&mut node);
    node.confirm_writes();
    let mut asked = false;
    for read in 0..10 {
        node.step(Input::Tick);
        let effects = node.step(Input::ReadIndex(ReadId(read)));
        let answer = answer_heartbeat(&mut node, 2, &effects);
        asked |= appends_sent_to(&answer, 2).contains(&(log_id(2, 3), 0));
    }
    assert!(asked);
}

/// The newest of a follower's responses to heartbeats counts, in whatever order they arrive.
#[test]
fn a_late_response_to_a_heartbeat_does_not_replace_a_newer_one() {
    let mut node = Node::leader(config(5), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    let old = advance_ticks(&mut node, 2);
    let new = node.step(Input::ReadIndex(ReadId(7)));
    answer_heartbeat(&mut node, 2, &new);
    answer_heartbeat(&mut node, 2, &old);
    let effects = answer_heartbeat(&mut node, 3, &new);
    let ready = |effect: &Effect| matches!(effect, Effect::ReadReady(_));
    assert!(effects.iter().any(ready), "{effects:?}");
}

/// The size of an entry is [`raft_core::ENTRY_OVERHEAD_BYTES`] and its data, here 34 bytes.
#[test]
fn inflight_bytes_are_limited() {
    let mut config = config(3);
    config.inflight_bytes_max = 3 * 34;
    config.append_entries_max = 1;
    let mut node = Node::leader(config, 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    // The third AppendEntries reaches `inflight_bytes_max`.
    let sent: usize = (0..5)
        .map(|_| appends_sent_to(&propose(&mut node), 2).len())
        .sum();
    assert_eq!(sent, 3);
    node.acknowledge(2, 3);
    assert_eq!(node.raft.status().peers[0].inflight, 3, "4 to 6");
    for _ in 0..5 {
        commit_log(&mut node, &[2, 3]);
        assert_eq!(appends_sent_to(&propose(&mut node), 2).len(), 1);
        node.step(Input::PeerUnreachable(NodeId(2)));
    }
}

#[test]
fn the_limit_for_uncommitted_bytes_is_released_by_commits() {
    let mut config = config(3);
    config.uncommitted_bytes_max = 3 * 34;
    let mut node = Node::leader(config, 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    let taken = |node: &mut Node| {
        let busy = [Effect::Rejected(Rejection::Busy)];
        (0..9).take_while(|_| propose(node) != busy).count()
    };
    assert_eq!(taken(&mut node), 3);
    node.acknowledge(2, 3);
    node.acknowledge(3, 3);
    assert_eq!((node.commit_index(), taken(&mut node)), (3, 1));
}

/// Only the first entry of a log can be a birth entry (the entry that identifies the cluster).
#[test]
fn the_cluster_identity_entry_is_only_appended_to_an_empty_log() {
    for (log, kind) in [(&[][..], EntryKind::Birth), (&[1], EntryKind::Noop)] {
        let mut config = config(3);
        config.birth = Some(Bytes::from_static(b"born"));
        let mut node = Node::leader(config, 1, log);
        let effects = tick_leader(&mut node, 2, &[2]);
        let first = sent_to(&effects, 2)
            .into_iter()
            .find_map(|m| match m {
                OpenMessage::AppendEntries(m) => m.entries.first().cloned(),
                _ => None,
            })
            .unwrap();
        assert_eq!(first.kind, kind);
        assert_eq!(first.data.is_empty(), kind == EntryKind::Noop);
    }
}

#[test]
fn an_empty_proposal_needs_no_write() {
    let mut node = Node::leader(config(3), 1, &[1]);
    let first = LogIndex(3);
    let term = Term(2);
    let answer = Effect::Appended {
        first,
        term,
        count: 0,
    };
    assert_eq!(node.step(Input::Propose(vec![])), [answer]);
}

/// Entries that were committed before a restart are returned only if they are in memory. The caller reads the others
/// from disk.
#[test]
fn only_entries_in_memory_are_returned() {
    for (tail, committed, from) in [(2, 4, Some(3)), (1, 2, None), (9, 4, Some(1))] {
        let recovered = disk(1, None, &[1, 1, 1, 1]).recover(tail);
        let raft = Raft::new(config(3), recovered).unwrap();
        let last_write = WriteId(0);
        let mut node = Node { raft, last_write };
        let effects = node.receive_open(2, heartbeat(1, committed));
        let handed = effects
            .iter()
            .find_map(|effect| match effect {
                Effect::Commit(commit) => Some(commit),
                _ => None,
            })
            .unwrap();
        assert_eq!(handed.through, index(committed));
        assert_eq!(handed.entries.first().map(|e| e.id.index.0), from);
    }
}

/// A state machine with its own storage can have applied entries beyond the snapshot. These entries are not returned
/// again.
#[test]
fn applied_entries_are_not_returned_again() {
    let mut recovered = disk(1, None, &[1, 1, 1]).recover(usize::MAX);
    recovered.applied = index(2);
    let raft = Raft::new(config(3), recovered).unwrap();
    let last_write = WriteId(0);
    let mut node = Node { raft, last_write };
    assert_eq!((node.commit_index(), node.raft.handed_out()), (2, index(2)));
    let effects = node.receive_open(2, heartbeat(1, 3));
    let commits = effects.iter().find_map(|effect| match effect {
        Effect::Commit(commit) => Some(commit.entries.to_vec()),
        _ => None,
    });
    assert_eq!(commits, Some(vec![entry(1, 3)]));
}

/// A follower counts as active if it has sent a message since the second-to-last quorum check.
#[test]
fn a_silent_follower_is_active_until_the_second_quorum_check() {
    let mut node = Node::leader(config(3), 1, &[1]);
    node.confirm_writes();
    let active = |node: &Node| node.raft.status().peers[1].active;
    assert!(!active(&node));
    answer_round(&mut node, 3, raft_core::Round(0));
    assert!(active(&node));
    tick_leader(&mut node, 10, &[2]);
    assert!(active(&node));
    tick_leader(&mut node, 10, &[2]);
    assert!(!active(&node));
}

/// A rejection that refers to acknowledged entries is wrong or late. Acknowledged entries are not sent again.
#[test]
fn acknowledged_entries_are_not_sent_again() {
    let mut node = Node::leader(config(3), 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    (0..3).for_each(|_| drop(propose(&mut node)));
    let effects = node.receive_rejection(2, 4, LogId::ZERO);
    assert_eq!(appends_sent_to(&effects, 2), [(log_id(2, 2), 3)]);
    assert_eq!(node.raft.status().peers[0].state, PeerState::Probe);
}
