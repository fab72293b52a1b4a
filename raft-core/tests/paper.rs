//! Tests for each rule in figure 2 of the Raft paper, and for additional rules from Ongaro's thesis.
//!
//! The golden scripts show most of the rules in context. These tests are for rules that a table or a single step shows
//! more clearly.

use std::sync::Arc;

use crate::support::disk::Disk;
use crate::support::node::{
    Node, append_outcome, config, disk, entry, heartbeat, log_id, request_vote, sent_messages,
    vote_granted,
};
use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{
    AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Effect, HardState,
    HeartbeatResponse, Input, InstallSnapshot, LogId, LogIndex, Message, NodeId, OpenMessage,
    PeerState, PreVote, PreVoteResponse, Role, Round, SnapshotMeta, Term, VoteResponse,
};

/// Figure 2, AppendEntries 1: "reply false if term < currentTerm".
#[test]
fn a_leader_of_an_old_term_learns_the_current_one() {
    let mut node = Node::new(5, None, &[1]);
    let taught = OpenMessage::HeartbeatResponse(HeartbeatResponse {
        term: Term(5),
        round: Round(0),
    });
    let effects = node.receive_append(2, 4, log_id(1, 1), &[entry(4, 2)], 1);
    assert_eq!(sent_messages(&effects), std::slice::from_ref(&taught));
    assert_eq!(node.raft.status().last, log_id(1, 1));
    assert_eq!(
        sent_messages(&node.receive_open(2, heartbeat(4, 1))),
        [taught]
    );
    assert_eq!((node.raft.leader(), node.commit_index()), (None, 0));
}

/// Figure 2, AppendEntries 2: "reply false if log doesn't contain an entry at prevLogIndex whose term matches". This
/// also applies to a message without entries.
#[test]
fn a_gap_or_another_term_at_prev_is_rejected_with_a_hint() {
    for (prev, hint) in [
        (log_id(3, 5), log_id(3, 4)),
        (log_id(3, 9), log_id(3, 4)),
        (log_id(2, 3), log_id(1, 2)),
        (log_id(4, 3), log_id(3, 3)),
    ] {
        for entries in [vec![], vec![entry(4, prev.index.0 + 1)]] {
            let mut node = Node::new(4, None, &[1, 1, 3, 3]);
            let expected = AppendOutcome::Rejected {
                prev: prev.index,
                hint,
            };
            assert_eq!(
                append_outcome(&node.receive_append(2, 4, prev, &entries, 4)),
                expected,
                "{prev}"
            );
            assert_eq!(
                (node.raft.status().last, node.commit_index()),
                (log_id(3, 4), 0)
            );
        }
    }
}

/// Figure 2, AppendEntries 3 and 4: truncate at the first conflict, and nowhere else; append new entries.
#[test]
fn only_conflicting_entries_are_removed_and_only_new_ones_written() {
    for (entries, cut, new, last) in [
        (vec![entry(1, 2), entry(3, 3)], None, 0, log_id(3, 4)),
        (vec![entry(1, 2)], None, 0, log_id(3, 4)),
        (vec![], None, 0, log_id(3, 4)),
        (vec![entry(1, 2), entry(4, 3)], Some(3), 1, log_id(4, 3)),
        (
            vec![entry(1, 2), entry(3, 3), entry(3, 4), entry(4, 5)],
            None,
            1,
            log_id(4, 5),
        ),
    ] {
        let mut node = Node::new(4, None, &[1, 1, 3, 3]);
        let effects = node.receive_append(2, 4, log_id(1, 1), &entries, 0);
        let Some(Effect::Persist(persist)) = effects.first() else {
            panic!("{effects:?}");
        };
        assert_eq!(persist.truncate_from, cut.map(LogIndex));
        assert_eq!(persist.append.len(), new);
        assert_eq!(node.raft.status().last, last);
    }
}

/// Figure 2, AppendEntries 5: "commitIndex = min(leaderCommit, index of last new entry)". Later entries may not match.
#[test]
fn the_commit_index_is_limited_to_matching_entries() {
    for (entries, commit, expected) in [
        (vec![], 9, 1),
        (vec![entry(1, 2)], 9, 2),
        (vec![entry(1, 2)], 1, 1),
    ] {
        let mut node = Node::new(4, None, &[1, 1, 3, 3]);
        node.receive_append(2, 4, log_id(1, 1), &entries, commit);
        assert_eq!(node.commit_index(), expected);
    }
}

/// Figure 2, all servers: entries are applied in order and only once. This implementation also waits until they are
/// durable.
#[test]
fn committed_entries_are_returned_once_and_only_when_durable() {
    let mut node = Node::new(1, None, &[]);
    let effects = node.receive_append(2, 1, LogId::ZERO, &[entry(1, 1), entry(1, 2)], 2);
    let handed = |effects: &[Effect]| {
        let commits = effects.iter().filter_map(|effect| match effect {
            Effect::Commit(commit) => Some((commit.through.0, commit.entries.len())),
            _ => None,
        });
        commits.collect::<Vec<_>>()
    };
    assert_eq!((node.commit_index(), handed(&effects)), (2, vec![]));
    assert_eq!(handed(&node.confirm_writes()), [(2, 2)]);
    assert_eq!(
        handed(&node.receive_append(2, 1, LogId::ZERO, &[entry(1, 1)], 2)),
        []
    );
}

/// Figure 2, RequestVote 2 and §5.4.1: "at least as up-to-date". Terms are compared first, and then lengths.
#[test]
fn a_vote_goes_to_a_log_that_is_at_least_as_up_to_date() {
    for (last, granted) in [
        (log_id(3, 4), true),
        (log_id(3, 5), true),
        (log_id(4, 1), true),
        (log_id(3, 3), false),
        (log_id(2, 9), false),
        (LogId::ZERO, false),
    ] {
        let mut node = Node::new(4, None, &[1, 1, 3, 3]);
        assert_eq!(
            vote_granted(&node.receive_durable(2, request_vote(5, last))),
            Some(granted),
            "{last}"
        );
        assert_eq!(node.raft.term(), Term(5), "the term is entered either way");
    }
}

/// §5.2: a node has one vote in each term, for the first candidate that asks. The same candidate can ask again.
#[test]
fn a_node_votes_once_per_term_even_if_the_request_is_repeated() {
    let mut node = Node::new(1, None, &[]);
    let answers = [2, 3, 2]
        .map(|from| vote_granted(&node.receive_durable(from, request_vote(2, LogId::ZERO))));
    assert_eq!(answers, [Some(true), Some(false), Some(true)]);
    // The vote is on disk, so it is also valid after a restart.
    let mut node = Node::new(2, Some(2), &[]);
    assert_eq!(
        vote_granted(&node.receive_durable(3, request_vote(2, LogId::ZERO))),
        Some(false)
    );
}

/// Figure 2, persistent state: the vote is written before the response, even if the node was already in this term.
#[test]
fn a_vote_is_written_even_if_the_term_is_not_new() {
    let mut node = Node::new(2, None, &[]);
    let effects = node.receive_durable(3, request_vote(2, LogId::ZERO));
    assert_eq!(vote_granted(&effects), Some(true));
    let [Effect::Persist(persist), ..] = &effects[..] else {
        panic!("{effects:?}");
    };
    let term = Term(2);
    let voted_for = Some(NodeId(3));
    assert_eq!(persist.hard_state, Some(HardState { term, voted_for }));
}

/// Figure 2, RequestVote 1: a candidate of an old term gets no vote.
#[test]
fn a_candidate_of_an_old_term_only_learns_the_current_one() {
    let mut node = Node::new(5, None, &[]);
    let effects = node.receive_durable(2, request_vote(4, log_id(3, 9)));
    let taught = OpenMessage::HeartbeatResponse(HeartbeatResponse {
        term: Term(5),
        round: Round(0),
    });
    assert_eq!(
        (vote_granted(&effects), sent_messages(&effects)),
        (None, vec![taught])
    );
    assert_eq!(node.raft.status().voted_for, None);
}

/// Figure 2, all servers: "if RPC request or response contains term T > currentTerm: set currentTerm = T, convert to
/// follower". The table contains every message that a leader can receive with a higher term.
#[test]
fn a_higher_term_in_any_message_deposes_the_leader() {
    let term = Term(9);
    let refused = AppendOutcome::Rejected {
        prev: LogIndex(1),
        hint: LogId::ZERO,
    };
    let messages: Vec<Message> = vec![
        heartbeat(9, 0).into(),
        OpenMessage::HeartbeatResponse(HeartbeatResponse {
            term,
            round: Round(1),
        })
        .into(),
        OpenMessage::CommitAdvanced(CommitAdvanced {
            term,
            commit: LogIndex(0),
        })
        .into(),
        OpenMessage::PreVoteResponse(PreVoteResponse {
            term,
            granted: false,
        })
        .into(),
        DurableMessage::VoteResponse(VoteResponse {
            term,
            granted: true,
        })
        .into(),
        DurableMessage::AppendResponse(AppendResponse {
            term,
            outcome: refused,
        })
        .into(),
    ];

    for message in messages {
        let mut node = Node::leader(config(3), 1, &[1]);
        node.receive(2, message.clone());
        let status = node.raft.status();
        assert_eq!(
            (status.role, status.term, status.voted_for),
            (Role::Follower, term, None),
            "{message:?}"
        );
    }
}

/// Thesis §9.6: a pre-vote does not change the receiver's term, vote or election timer.
#[test]
fn a_pre_vote_changes_neither_term_nor_vote() {
    let mut node = Node::new(3, None, &[]);
    let ticks_left = |node: &Node| {
        let mut raft = node.raft.clone();
        (1..).find(|_| !raft.step(Input::Tick).is_empty()).unwrap()
    };
    (0..5).for_each(|_| assert_eq!(node.step(Input::Tick), []));
    let before = node.raft.status();
    let left: u32 = ticks_left(&node);
    let question = OpenMessage::PreVote(PreVote {
        term: Term(4),
        last: LogId::ZERO,
        transfer: false,
    });
    let granted = OpenMessage::PreVoteResponse(PreVoteResponse {
        term: Term(4),
        granted: true,
    });
    assert_eq!(sent_messages(&node.receive_open(2, question)), [granted]);
    assert_eq!((node.raft.status(), ticks_left(&node)), (before, left));
}

/// §5.2: granting a vote resets the election timer, and rejecting one does not.
#[test]
fn a_granted_vote_resets_the_timer_and_a_refused_one_does_not() {
    for (last, starts) in [(log_id(1, 1), false), (LogId::ZERO, true)] {
        let mut node = Node::new(1, None, &[1]);
        (0..9).for_each(|_| drop(node.step(Input::Tick)));
        node.receive_durable(2, request_vote(2, last));
        // Every election timeout is between 10 and 19 ticks.
        (0..9).for_each(|_| drop(node.step(Input::Tick)));
        if starts {
            node.step(Input::Tick);
        }
        assert_eq!(node.raft.role() == Role::PreCandidate, starts);
    }
}

/// §5.2: each timeout is drawn anew from the whole range, and differs between nodes.
#[test]
fn election_timeouts_are_random_within_their_range() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..50 {
        let mut config = config(3);
        config.seed = seed;
        let mut node = Node::with_config(config, &Disk::default());
        let ticks = (1..).find(|_| !node.step(Input::Tick).is_empty());
        seen.insert(ticks.unwrap());
    }
    assert_eq!(seen, (10..20).collect());
}

/// §5.2: a candidate needs votes of its own term from a majority. A rejection with a higher term does not count, and a
/// repeated vote counts once.
#[test]
fn votes_count_once_for_each_voter_and_only_in_their_term() {
    let mut node = Node::with_config(config(5), &disk(1, None, &[]));
    node.step(Input::Campaign);

    let pre = |term, granted| {
        let term = Term(term);
        OpenMessage::PreVoteResponse(PreVoteResponse { term, granted })
    };
    for _ in 0..3 {
        node.receive_open(2, pre(2, true));
        node.receive_open(3, pre(7, true));
    }
    assert_eq!(node.raft.role(), Role::PreCandidate);
    node.receive_open(3, pre(2, true));
    assert_eq!(node.raft.role(), Role::Candidate);

    let yes = |term| {
        DurableMessage::VoteResponse(VoteResponse {
            term: Term(term),
            granted: true,
        })
    };
    for _ in 0..3 {
        node.receive_durable(2, yes(2));
        node.receive_durable(3, yes(1));
    }
    node.receive_open(3, pre(2, true));
    assert_eq!(node.raft.role(), Role::Candidate);

    // The candidate's own vote becomes durable. With node 2's vote it has two of five votes, and with node 3's a
    // majority.
    node.confirm_writes();
    assert_eq!(node.raft.role(), Role::Candidate);
    node.receive_durable(3, yes(2));
    assert_eq!(node.raft.role(), Role::Leader);
}

/// §5.2: a candidate that hears from the leader of its own term follows it.
#[test]
fn a_candidate_follows_the_leader_of_its_term() {
    let mut node = Node::new(1, None, &[]);
    node.step(Input::Campaign);
    let term = Term(2);
    node.receive_open(
        2,
        OpenMessage::PreVoteResponse(PreVoteResponse {
            term,
            granted: true,
        }),
    );
    assert_eq!(
        (node.raft.role(), node.raft.term()),
        (Role::Candidate, Term(2))
    );
    node.receive_append(3, 2, LogId::ZERO, &[], 0);
    assert_eq!(
        (node.raft.role(), node.raft.leader()),
        (Role::Follower, Some(NodeId(3)))
    );
}

/// Figure 2, leaders: nextIndex starts after the log, and matchIndex at 0. A rejection lowers nextIndex, and an
/// acknowledgement raises both. A late response lowers neither.
#[test]
fn a_late_response_lowers_neither_next_nor_match_index() {
    let mut node = Node::leader(config(3), 1, &[1, 1, 1]);
    let peer = |node: &Node| {
        let peer = node.raft.status().peers[0].clone();
        (peer.matched.0, peer.next.0, peer.state)
    };
    assert_eq!(peer(&node), (0, 4, PeerState::Probe));
    node.receive_rejection(2, 3, log_id(1, 1));
    assert_eq!(peer(&node), (0, 2, PeerState::Probe));
    node.receive_rejection(2, 3, log_id(1, 1));
    let same = (0, 2, PeerState::Probe);
    assert_eq!(peer(&node), same, "the same refusal again is late");
    node.acknowledge(2, 4);
    assert_eq!(peer(&node), (4, 5, PeerState::Replicate));
    node.acknowledge(2, 1);
    for late in [1, 4, 5, 9] {
        node.receive_rejection(2, late, LogId::ZERO);
    }
    assert_eq!(peer(&node), (4, 5, PeerState::Replicate));
}

/// Figure 2, leaders, last rule, for one to five voters: an entry is committed if a majority has it, including the
/// leader's own disk, and if it is of the current term (§5.4.2).
#[test]
fn a_current_term_entry_on_a_majority_is_committed() {
    for voters in 2..=5 {
        let mut node = Node::leader(config(voters), 1, &[1, 1]);
        // Entries 1 and 2 are of term 1, and 3 is the no-op. All nodes have the first two.
        (2..=voters).for_each(|peer| drop(node.acknowledge(peer, 2)));
        assert_eq!(node.commit_index(), 0);
        let majority = voters / 2 + 1;
        (2..=majority).for_each(|peer| drop(node.acknowledge(peer, 3)));
        assert_eq!(node.commit_index(), 0, "its own disk is not done");
        node.confirm_writes();
        assert_eq!(node.commit_index(), 3);
    }
}

/// §5.3: a batch needs one write, and one message to each peer.
#[test]
fn a_batch_needs_one_write_and_one_message_per_peer() {
    let mut node = Node::leader(config(3), 0, &[]);
    node.acknowledge(2, 1);
    node.acknowledge(3, 1);
    let commands = (0..100).map(|n| Bytes::from(format!("{n}"))).collect();
    let effects = node.step(Input::Propose(commands));
    let writes = effects.iter().filter(|e| matches!(e, Effect::Persist(_)));
    assert_eq!((writes.count(), sent_messages(&effects).len()), (1, 2));
}

/// Thesis §10.2.1: a leader replicates while it writes to its own disk, and waits for the write only if the write
/// completes a majority. A candidate waits for the write of its own vote, and a follower for the write of committed
/// entries.
#[test]
fn a_node_waits_for_its_disk_only_if_progress_depends_on_it() {
    let mut leader = Node::leader(config(3), 1, &[1]);
    assert!(!leader.raft.awaits_disk(), "no follower has answered");
    leader.acknowledge(2, 2);
    assert!(leader.raft.awaits_disk());
    leader.confirm_writes();
    assert!(!leader.raft.awaits_disk(), "nothing is on its way");

    let mut follower = Node::new(1, None, &[]);
    follower.receive_append(2, 1, LogId::ZERO, &[entry(1, 1)], 0);
    assert!(!follower.raft.awaits_disk(), "nothing is committed");
    follower.receive_open(2, heartbeat(1, 1));
    assert!(follower.raft.awaits_disk());

    let mut candidate = Node::new(1, None, &[]);
    candidate.step(Input::Campaign);
    assert!(!candidate.raft.awaits_disk(), "a pre-vote writes nothing");
    let term = Term(2);
    let granted = PreVoteResponse {
        term,
        granted: true,
    };
    candidate.receive_open(2, OpenMessage::PreVoteResponse(granted));
    assert!(candidate.raft.awaits_disk());
}

fn snapshot_received(last: LogId) -> Input {
    let configuration = Arc::new(Configuration::of([1, 2, 3].map(NodeId)));
    Input::SnapshotReceived {
        from: NodeId(2),
        message: InstallSnapshot {
            term: Term(2),
            snapshot: SnapshotMeta {
                last,
                configuration,
            },
        },
    }
}

/// Figure 13, rule 6: a follower that has the last entry of the snapshot keeps its log. The snapshot does not prove
/// that later entries match, which may come from another leader.
#[test]
fn a_snapshot_acknowledges_only_what_it_covers() {
    let mut node = Node::new(2, None, &[1, 1, 1]);
    let effects = node.step(snapshot_received(log_id(1, 2)));
    let matched = LogIndex(2);
    assert_eq!(
        append_outcome(&effects),
        AppendOutcome::Accepted { matched }
    );
    assert_eq!((node.raft.last(), node.commit_index()), (log_id(1, 3), 2));
}

/// A late snapshot that is older than the node's own snapshot changes nothing.
#[test]
fn a_snapshot_older_than_the_local_one_is_not_installed() {
    let mut config = config(3);
    config.compaction_margin_entries = 0;
    let mut node = Node::with_config(config, &disk(2, None, &[1, 1, 2]));
    node.receive_open(2, heartbeat(2, 3));
    let own = node.raft.snapshot_at(LogIndex(3)).unwrap();
    node.step(Input::SnapshotTaken(own.clone()));
    let effects = node.step(snapshot_received(log_id(1, 2)));
    let matched = LogIndex(3);
    assert_eq!(
        append_outcome(&effects),
        AppendOutcome::Accepted { matched }
    );
    assert_eq!((node.raft.snapshot(), node.commit_index()), (Some(&own), 3));
}
