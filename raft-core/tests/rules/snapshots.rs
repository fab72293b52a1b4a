//! Tests for taking, sending and installing snapshots, including failures and concurrent events.

use std::sync::Arc;

use raft_core::membership::Configuration;
use raft_core::{
    Config, DurableMessage, Effect, Entry, EntryKind, Input, InstallSnapshot, LogId, NodeId,
    OpenMessage, PeerState, Persist, Raft, ReadFailure, Recovered, SnapshotMeta, Term,
};

use super::{advance_ticks, answer_heartbeat, commit_log, index};
use crate::support::node::{Node, config, disk, entry, heartbeat, log_id};

fn snapshot_received(from: u64, term: u64, last: LogId, voters: &[u64]) -> Input {
    let voters = voters.iter().copied().map(NodeId);
    let configuration = Arc::new(Configuration::of(voters));
    Input::SnapshotReceived {
        from: NodeId(from),
        message: InstallSnapshot {
            term: Term(term),
            snapshot: SnapshotMeta {
                last,
                configuration,
            },
        },
    }
}

fn first_persist(effects: Vec<Effect>) -> Persist {
    let mut effects = effects.into_iter();
    match effects.next() {
        Some(Effect::Persist(persist)) => persist,
        other => panic!("{other:?}"),
    }
}

fn sends_snapshot(effects: &[Effect]) -> bool {
    let sends = |effect: &Effect| matches!(effect, Effect::SendSnapshot { .. });
    effects.iter().any(sends)
}

/// Returns settings with which compaction keeps no entries for followers.
fn full_compaction_config() -> Config {
    let mut config = config(3);
    config.compaction_margin_entries = 0;
    config.compaction_hold_entries_max = 0;
    config
}

fn take_snapshot(node: &mut Node, through: u64) {
    let snapshot = node.raft.snapshot_at(index(through)).unwrap();
    node.step(Input::SnapshotTaken(snapshot));
    node.confirm_writes();
    assert_eq!(node.raft.log_start().index, index(through));
}

#[test]
fn the_caller_can_lower_the_limits_of_compaction() {
    let mut node = Node::leader(config(3), 1, &[1]);
    node.acknowledge(3, 1);
    commit_log(&mut node, &[2]);
    node.raft.set_compaction_limits(0, 0);
    take_snapshot(&mut node, 2);
}

/// Like every message of a leader, InstallSnapshot contains the leader's term (paper §5.1).
#[test]
fn a_node_follows_a_new_leader_that_sends_a_snapshot() {
    let mut node = Node::new(1, None, &[1]);
    node.receive_open(2, heartbeat(1, 0));
    let persist = first_persist(node.step(snapshot_received(3, 2, log_id(2, 9), &[1, 2, 3])));
    assert_eq!(persist.hard_state.unwrap().term, Term(2));
    let state = (node.raft.term(), node.raft.leader(), node.raft.last());
    assert_eq!(state, (Term(2), Some(NodeId(3)), log_id(2, 9)));
}

#[test]
fn an_installed_snapshot_reports_a_changed_configuration() {
    for (voters, changes) in [([1, 2, 3], false), ([1, 2, 4], true)] {
        let mut node = Node::new(1, None, &[]);
        let effects = node.step(snapshot_received(2, 1, log_id(1, 9), &voters));
        let new = |effect: &Effect| matches!(effect, Effect::ConfigurationChanged(_));
        assert_eq!(effects.iter().any(new), changes);
        let expected = Configuration::of(voters.map(NodeId));
        assert_eq!(*node.raft.configuration(), expected);
    }
}

/// A leader has all committed entries. Entries before this node's snapshot are checked as far as the node still knows
/// their terms.
#[test]
fn entries_from_before_a_snapshot_are_compared_with_what_is_committed() {
    let mut node = Node::with_config(full_compaction_config(), &disk(2, None, &[1, 1, 2, 2]));
    node.receive_open(2, heartbeat(2, 4));
    take_snapshot(&mut node, 3);
    let entries = [entry(1, 2), entry(1, 3), entry(1, 4)];
    let effects = node.receive_append(2, 2, log_id(1, 1), &entries, 0);
    assert!(matches!(effects[..], [Effect::Halt(_)]), "{effects:?}");
}

/// If one storage batch both writes and removes entries, the pending acknowledgement of these entries is dropped. No
/// other message is dropped.
#[test]
fn only_acknowledgements_of_removed_entries_are_dropped() {
    let mut node = Node::with_config(full_compaction_config(), &disk(1, None, &[1, 1]));
    let vote = crate::support::node::request_vote(1, log_id(0, 0));
    let mut refusal = first_persist(node.receive_durable(3, vote));
    let mut first = first_persist(node.receive_append(2, 1, log_id(1, 2), &[entry(1, 3)], 2));
    let mut second = first_persist(node.receive_append(2, 1, log_id(1, 3), &[entry(1, 4)], 2));
    let cut = first_persist(node.receive_append(3, 2, log_id(1, 3), &[entry(2, 4)], 2));
    assert_eq!(cut.removes_log_from(), Some(index(4)));
    for (write, left) in [(&mut refusal, 1), (&mut first, 1), (&mut second, 0)] {
        write.then.drop_claims_from(index(4));
        assert_eq!(write.then.peek().len(), left);
        assert_eq!(write.then.is_empty(), left == 0);
    }
    // The node's own snapshot removes none of the acknowledged entries. A snapshot that replaces the log removes all of
    // them.
    node.confirm_writes();
    let own = node.raft.snapshot_at(index(2)).unwrap();
    let own = first_persist(node.step(Input::SnapshotTaken(own)));
    assert_eq!(own.removes_log_from(), None);
    let installed = first_persist(node.step(snapshot_received(3, 2, log_id(2, 9), &[1, 2, 3])));
    assert_eq!(installed.removes_log_from(), Some(index(1)));
    let acknowledged = &installed.then.peek()[0].1;
    assert!(matches!(acknowledged, DurableMessage::AppendResponse(_)));
}

/// Returns a leader that is sending a snapshot to follower 2.
fn leader_sending_snapshot() -> Node {
    let mut node = Node::leader(full_compaction_config(), 1, &[1]);
    commit_log(&mut node, &[3]);
    take_snapshot(&mut node, 2);
    assert!(sends_snapshot(&node.receive_rejection(2, 1, LogId::ZERO)));
    assert_eq!(node.raft.status().peers[0].state, PeerState::Snapshot);
    node
}

#[test]
fn a_connection_that_breaks_does_not_end_the_wait_for_a_snapshot() {
    let mut node = leader_sending_snapshot();
    node.step(Input::PeerUnreachable(NodeId(2)));
    assert_eq!(node.raft.status().peers[0].state, PeerState::Snapshot);
}

/// The follower's response can arrive before the report that its transfer has ended.
#[test]
fn the_end_of_an_acknowledged_snapshot_transfer_changes_nothing() {
    let mut node = leader_sending_snapshot();
    node.acknowledge(2, 2);
    let to = NodeId(2);
    node.step(Input::SnapshotSent { to, arrived: true });
    assert_eq!(node.raft.status().peers[0].state, PeerState::Replicate);
}

/// A failed snapshot transfer is retried after a growing number of heartbeats, up to a limit.
#[test]
fn a_failed_snapshot_is_repeated_after_longer_and_longer_waits() {
    let mut node = leader_sending_snapshot();
    let mut waited = Vec::new();
    for _ in 0..10 {
        let to = NodeId(2);
        node.step(Input::SnapshotSent { to, arrived: false });
        let heartbeats = (1..).find(|_| {
            let effects = advance_ticks(&mut node, 2);
            answer_heartbeat(&mut node, 3, &effects);
            sends_snapshot(&answer_heartbeat(&mut node, 2, &effects))
        });
        waited.push(heartbeats.unwrap());
    }
    assert_eq!(waited, [1, 2, 4, 8, 16, 32, 64, 128, 128, 128]);
}

/// The last message is lost, and the next entries are compacted before the leader notices this.
#[test]
fn a_compacted_gap_requires_a_snapshot() {
    let mut config = full_compaction_config();
    config.inflight_max = 1;
    let mut node = Node::leader(config, 1, &[1]);
    commit_log(&mut node, &[2, 3]);
    for last in [3, 4] {
        node.step(Input::Propose(vec!["a".into()]));
        node.acknowledge(3, last);
        node.confirm_writes();
    }
    take_snapshot(&mut node, 4);
    let peer = node.raft.status().peers[0].clone();
    assert_eq!((peer.matched, peer.next), (index(2), index(4)));
    let sends = (0..5).any(|_| {
        let effects = advance_ticks(&mut node, 2);
        sends_snapshot(&answer_heartbeat(&mut node, 2, &effects))
    });
    assert!(sends);
}

/// The caller reports a damaged entry as compacted. Only a snapshot that covers the entry can take its place.
#[test]
fn the_snapshot_replaces_an_unreadable_entry_that_it_covers() {
    let compacted = ReadFailure::Compacted;
    let failed = ReadFailure::Failed("disk".into());
    for (last, failure, sends) in [
        (2, &compacted, true),
        (4, &compacted, true),
        (1, &compacted, false),
        (4, &failed, false),
    ] {
        let mut config = config(3);
        config.tail_bytes_max = 0;
        config.compaction_margin_entries = 10;
        let mut node = Node::leader(config, 1, &[1, 1, 1, 1]);
        commit_log(&mut node, &[3]);
        let snapshot = node.raft.snapshot_at(index(last)).unwrap();
        node.step(Input::SnapshotTaken(snapshot));
        let asked = node.receive_rejection(2, 4, log_id(1, 1));
        let [Effect::Read { request, .. }] = asked[..] else {
            panic!("{asked:?}");
        };
        let result = Err(failure.clone());
        let effects = node.step(Input::EntriesRead { request, result });
        assert_eq!(sends_snapshot(&effects), sends, "{effects:?}");
        assert_eq!(matches!(effects[..], [Effect::Halt(_)]), !sends);
    }
}

/// The log is compacted during a read from disk, so it no longer contains the entry that precedes the entries read.
#[test]
fn entries_that_were_compacted_during_a_read_are_not_sent() {
    let disk = disk(1, None, &[1, 1, 1, 1]);
    let mut config = full_compaction_config();
    config.tail_bytes_max = 0;
    let mut node = Node::leader(config, 1, &[1, 1, 1, 1]);
    commit_log(&mut node, &[3]);

    let asked = node.receive_rejection(2, 4, log_id(1, 1));
    let [
        Effect::Read {
            request,
            from,
            through,
            ..
        },
    ] = asked[..]
    else {
        panic!("{asked:?}");
    };
    assert_eq!((from, through), (index(2), index(5)));

    take_snapshot(&mut node, 2);
    let result = disk.read(from, through, usize::MAX);
    let effects = node.step(Input::EntriesRead { request, result });

    assert!(sends_snapshot(&effects), "{effects:?}");
    let sent = super::sent_to(&effects, 2);
    let append = |message: &OpenMessage| matches!(message, OpenMessage::AppendEntries(_));
    assert!(!sent.iter().any(append));
}

/// While a snapshot is being sent to a follower, the leader's log keeps the entries after it, within a limit.
#[test]
fn the_log_is_kept_after_a_snapshot_that_is_being_sent() {
    for (limit, start) in [(4, 2), (3, 6)] {
        let mut config = full_compaction_config();
        config.compaction_hold_entries_max = limit;
        let mut node = Node::leader(config, 1, &[1]);
        commit_log(&mut node, &[3]);
        take_snapshot(&mut node, 2);
        assert!(sends_snapshot(&node.receive_rejection(2, 1, LogId::ZERO)));
        node.step(Input::Propose(vec!["a".into(); 4]));
        commit_log(&mut node, &[3]);
        let newer = node.raft.snapshot_at(index(6)).unwrap();
        node.step(Input::SnapshotTaken(newer));
        assert_eq!(node.raft.log_start().index, index(start), "{limit}");
    }
}

/// A snapshot contains the configuration in effect at its last entry, whatever was appended after that.
#[test]
fn a_snapshot_has_the_configuration_of_its_last_entry() {
    let two = Configuration::of([1, 2].map(NodeId));
    let kind = EntryKind::Configuration;
    let change = Entry::new(Term(1), index(2), kind, two.encode());
    let mut node = Node::new(1, None, &[]);
    node.receive_append(2, 1, LogId::ZERO, &[entry(1, 1), change], 2);
    node.confirm_writes();
    let at = |at| {
        let snapshot = node.raft.snapshot_at(index(at)).unwrap();
        snapshot.configuration.voters.len()
    };
    assert_eq!((at(1), at(2)), (3, 2));
}

/// At startup, the snapshot's configuration replaces the configurations of earlier entries. All later configurations
/// except the last are committed, although the node does not know the commit index yet: a configuration is only
/// appended once the previous one is committed.
#[test]
fn a_restarted_node_knows_which_configurations_are_committed() {
    let of = |voters: u64| Configuration::of((1..=voters).map(NodeId));
    let mut recovered = disk(1, None, &[1, 1, 1, 1, 1]).recover(usize::MAX);
    let configuration = Arc::new(of(3));
    let last = log_id(1, 3);
    recovered.snapshot = Some(SnapshotMeta {
        last,
        configuration,
    });
    recovered.configurations = vec![(index(1), of(1)), (index(2), of(2))];
    let start = |recovered: &Recovered| Raft::new(config(3), recovered.clone()).unwrap();
    assert_eq!(*start(&recovered).configuration(), of(3));
    recovered.configurations = vec![(index(4), of(4)), (index(5), of(5))];
    let node = start(&recovered);
    assert_eq!(*node.configuration(), of(5));
    let positions = (node.configuration_index(), node.durable());
    assert_eq!(positions, (index(5), index(5)));
    assert_eq!(*node.committed_configuration(), of(4));
}

/// The follower has a conflicting, uncommitted entry at the index where the leader's log starts. The leader has
/// compacted every entry that both logs share, so it must send a snapshot.
#[test]
fn a_conflict_at_the_start_of_the_log_requires_a_snapshot() {
    let mut node = Node::leader(full_compaction_config(), 2, &[1, 2]);
    commit_log(&mut node, &[3]);
    take_snapshot(&mut node, 2);
    assert!(sends_snapshot(&node.receive_rejection(2, 2, log_id(1, 2))));
}
