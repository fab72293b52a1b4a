//! When a node campaigns, and for which nodes it votes.

use std::collections::BTreeMap;

use raft_core::membership::Configuration;
use raft_core::{
    Config, DurableMessage, Effect, HeartbeatResponse, Input, LogId, NodeId, OpenMessage, PreVote,
    PreVoteResponse, Raft, Recovered, Rejection, RequestVote, Role, Round, Term, TimeoutNow,
    VoteResponse,
};

use super::{advance_ticks, grant_pre_vote, ids, sent_to, tick_leader};
use crate::support::disk::Disk;
use crate::support::node::{
    Node, config, disk, entry, heartbeat, log_id, request_vote, sent_messages, vote_granted,
};

fn pre_vote(term: u64, last: LogId) -> OpenMessage {
    let term = Term(term);
    OpenMessage::PreVote(PreVote {
        term,
        last,
        transfer: false,
    })
}

/// Returns whether the only response grants a pre-vote.
fn pre_vote_granted(effects: &[Effect]) -> bool {
    match &sent_messages(effects)[..] {
        [OpenMessage::PreVoteResponse(PreVoteResponse { granted, .. })] => *granted,
        other => panic!("{other:?}"),
    }
}

fn sends_pre_vote(effects: &[Effect]) -> bool {
    let asks = |message: &OpenMessage| matches!(message, OpenMessage::PreVote(_));
    sent_messages(effects).iter().any(asks)
}

fn is_campaign_rejected(effects: &[Effect]) -> bool {
    effects == [Effect::Rejected(Rejection::NoCandidate(NodeId(1)))]
}

#[test]
fn a_leader_does_not_campaign() {
    let mut node = Node::leader(config(3), 1, &[1]);
    assert!(is_campaign_rejected(&node.step(Input::Campaign)));
    assert_eq!(node.raft.role(), Role::Leader);
}

/// `Term::MAX` is the last term that a node accepts.
#[test]
fn there_is_no_election_after_the_highest_term() {
    for (term, stands) in [(Term::MAX.0, false), (Term::MAX.0 - 1, true)] {
        let mut node = Node::new(term, None, &[]);
        assert_eq!(is_campaign_rejected(&node.step(Input::Campaign)), !stands);
    }
}

/// A candidate's vote for itself counts when this vote is durable. The confirmation of an earlier write is not enough.
#[test]
fn an_earlier_write_does_not_confirm_a_candidates_own_vote() {
    let mut node = Node::new(1, None, &[]);
    node.receive_append(2, 1, LogId::ZERO, &[entry(1, 1)], 0);
    let through = node.last_write;
    node.step(Input::Campaign);
    grant_pre_vote(&mut node, 3);
    node.step(Input::Persisted { through });
    let term = Term(2);
    let granted = DurableMessage::VoteResponse(VoteResponse {
        term,
        granted: true,
    });
    node.receive_durable(3, granted);
    assert_eq!(node.raft.role(), Role::Candidate);
    node.confirm_writes();
    assert_eq!(node.raft.role(), Role::Leader);
}

/// A node that cannot write can neither vote nor lead, even if its leader asks it to take over.
#[test]
fn a_node_whose_disk_hangs_does_not_campaign() {
    // The write starts at tick 0, and the disk counts as stuck from tick 10 on.
    let writing = || {
        let mut node = Node::new(1, None, &[]);
        node.receive_append(2, 1, LogId::ZERO, &[entry(1, 1)], 0);
        for _ in 0..5 {
            node.receive_open(2, heartbeat(1, 0));
            node.step(Input::Tick);
        }
        node
    };
    let mut told = writing();
    advance_ticks(&mut told, 5);
    let term = Term(1);
    let effects = told.receive_open(2, OpenMessage::TimeoutNow(TimeoutNow { term }));
    assert_eq!(
        (sends_pre_vote(&effects), told.raft.role()),
        (false, Role::Follower)
    );

    let mut asking = writing();
    asking.step(Input::Campaign);
    assert_eq!(asking.raft.role(), Role::PreCandidate);
    advance_ticks(&mut asking, 5);
    grant_pre_vote(&mut asking, 3);
    let state = (asking.raft.role(), asking.raft.term());
    assert_eq!(state, (Role::Follower, Term(1)));

    let mut standing = Node::new(1, None, &[]);
    standing.step(Input::Campaign);
    grant_pre_vote(&mut standing, 3);
    assert_eq!(standing.raft.role(), Role::Candidate);
    advance_ticks(&mut standing, 20);
    assert_eq!(standing.raft.role(), Role::Follower);
}

/// A node that receives TimeoutNow treats the sender as the leader of the message's term.
#[test]
fn the_sender_of_timeout_now_is_taken_as_the_leader() {
    let mut node = Node::new(1, None, &[]);
    let term = Term(2);
    node.receive_open(3, OpenMessage::TimeoutNow(TimeoutNow { term }));
    let state = (node.raft.role(), node.raft.term(), node.raft.leader());
    assert_eq!(state, (Role::PreCandidate, term, Some(NodeId(3))));
}

/// A node that has received TimeoutNow and lost the election counts its next timeout from the leader's last message.
#[test]
fn the_election_timeout_after_a_failed_transfer_counts_from_the_leaders_last_message() {
    let asks_again = |heard: u32| {
        let mut node = Node::new(1, None, &[]);
        advance_ticks(&mut node, 2);
        let term = Term(1);
        node.receive_open(2, OpenMessage::TimeoutNow(TimeoutNow { term }));
        advance_ticks(&mut node, heard);
        node.receive_open(2, heartbeat(1, 0));
        advance_ticks(&mut node, 9 - heard);
        for from in [2, 3] {
            let refused = PreVoteResponse {
                term,
                granted: false,
            };
            node.receive_open(from, OpenMessage::PreVoteResponse(refused));
        }
        assert_eq!(node.raft.role(), Role::Follower);
        ticks_until_pre_vote(node.raft)
    };
    let early = asks_again(2);
    let late = asks_again(6);
    assert_eq!(late - early, 4);
}

/// A node that votes in its current term stops asking for pre-votes for the next one.
#[test]
fn a_pre_candidate_that_votes_stops_its_election() {
    let mut node = Node::new(2, None, &[1]);
    node.step(Input::Campaign);
    // The node is already in the requested term, so it rejects the request and continues its own pre-vote.
    assert!(!pre_vote_granted(
        &node.receive_open(2, pre_vote(2, log_id(1, 9)))
    ));
    assert_eq!(node.raft.role(), Role::PreCandidate);
    let effects = node.receive_durable(3, request_vote(2, log_id(1, 1)));
    assert_eq!(
        (vote_granted(&effects), node.raft.role()),
        (Some(true), Role::Follower)
    );
}

/// When the leader's process has ended, a follower repeats its pre-votes every few ticks. It stops when it votes, when
/// there is a new leader, and when its election timeout has passed.
#[test]
fn pre_vote_retries_stop_after_a_vote_a_new_leader_or_a_timeout() {
    let orphan = || {
        let mut node = Node::new(1, None, &[]);
        node.receive_open(2, heartbeat(1, 0));
        assert!(sends_pre_vote(&node.step(Input::PeerGone(NodeId(2)))));
        node
    };
    let mut left_alone = orphan();
    assert!(sends_pre_vote(&advance_ticks(&mut left_alone, 3)));
    // After 20 more ticks, the election timeout has expired. From then on, it expires at most once every 10 ticks.
    advance_ticks(&mut left_alone, 20);
    let often = (0..40).filter(|_| sends_pre_vote(&left_alone.step(Input::Tick)));
    assert!(often.count() <= 4);

    let mut voter = orphan();
    assert_eq!(
        vote_granted(&voter.receive_durable(3, request_vote(2, LogId::ZERO))),
        Some(true)
    );
    assert!(!sends_pre_vote(&advance_ticks(&mut voter, 9)));

    let mut follower = orphan();
    follower.receive_open(3, heartbeat(2, 0));
    assert!(!sends_pre_vote(&advance_ticks(&mut follower, 9)));
    assert_eq!(follower.raft.leader(), Some(NodeId(3)));
}

/// A follower that hears from its leader rejects pre-votes of other nodes. If the leader itself asks for one, it was
/// restarted.
#[test]
fn a_follower_grants_pre_votes_only_to_its_leader() {
    let mut node = Node::new(1, None, &[]);
    node.receive_open(2, heartbeat(1, 0));
    assert!(!pre_vote_granted(
        &node.receive_open(3, pre_vote(2, LogId::ZERO))
    ));
    assert!(pre_vote_granted(
        &node.receive_open(2, pre_vote(2, LogId::ZERO))
    ));
}

/// A leader receives no heartbeats, but does not vote for others while it leads.
#[test]
fn a_leader_with_followers_is_not_deposed() {
    let mut node = Node::leader(config(3), 1, &[1]);
    node.confirm_writes();
    tick_leader(&mut node, 30, &[2]);
    let term = node.raft.term();
    assert!(!pre_vote_granted(
        &node.receive_open(3, pre_vote(term.0 + 1, log_id(2, 9)))
    ));
    assert_eq!(
        node.receive_durable(3, request_vote(term.0 + 1, log_id(2, 9))),
        []
    );
    assert_eq!((node.raft.role(), node.raft.term()), (Role::Leader, term));
}

/// With leases, a node that has heard from a leader does not vote for an election timeout, not even in a later term
/// (thesis §6.4.1). If the leader itself has requested the election, it has given up its lease.
#[test]
fn a_lease_prevents_votes_in_later_terms() {
    for (transfer, waits, granted) in [(false, 0, false), (false, 10, true), (true, 0, true)] {
        let mut config = config(3);
        config.lease_drift_ticks = Some(2);
        config.election_timeout_ticks_min = 10;
        let mut node = Node::with_config(config, &Disk::default());
        node.receive_open(2, heartbeat(1, 0));
        let term = Term(2);
        let round = Round(0);
        node.receive_open(
            3,
            OpenMessage::HeartbeatResponse(HeartbeatResponse { term, round }),
        );
        advance_ticks(&mut node, waits);
        let last = LogId::ZERO;
        let question = RequestVote {
            term,
            last,
            transfer,
        };
        let answer = vote_granted(&node.receive_durable(3, DurableMessage::RequestVote(question)));
        assert_eq!(answer, Some(granted), "transfer {transfer}, {waits} ticks");
    }
}

/// Returns the number of ticks after which a node asks for pre-votes.
fn ticks_until_pre_vote(mut raft: Raft) -> u32 {
    let asked = |_: &u32| {
        raft.step(Input::Tick);
        raft.role() != Role::Follower
    };
    (1..100).find(asked).unwrap()
}

/// The election timeout is longer if another voter has a higher priority.
#[test]
fn a_node_waits_longer_only_for_voters_with_a_higher_priority() {
    let priorities = |all: &[(u64, u32)]| {
        let all = all.iter().map(|(id, priority)| (NodeId(*id), *priority));
        all.collect::<BTreeMap<_, _>>()
    };
    for (all, waits) in [
        (priorities(&[]), false),
        (priorities(&[(2, 7)]), true),
        (priorities(&[(1, 7), (2, 7)]), false),
        (priorities(&[(1, 8), (2, 7)]), false),
        // Node 4 has a higher priority, but it is only a learner.
        (priorities(&[(4, 7)]), false),
    ] {
        let mut config = config(3);
        config.initial.learners = ids([4]).into();
        config.initial.priorities = all.clone();
        let ticks = ticks_until_pre_vote(Raft::new(config, Recovered::default()).unwrap());
        assert_eq!(ticks >= 20, waits, "{all:?}: {ticks} ticks");
    }
}

/// A node delays its campaign only if it is the sole voter and has a log, because it could then be an outdated copy of
/// the cluster's first node.
#[test]
fn only_a_sole_voter_with_a_log_delays_its_campaign() {
    for (voters, log, waits) in [
        (1, &[1][..], true),
        (1, &[], false),
        (3, &[1], false),
        (3, &[], false),
    ] {
        let mut config = config(voters);
        config.alone_ticks = 50;
        let recovered = disk(1, None, log).recover(usize::MAX);
        let ticks = ticks_until_pre_vote(Raft::new(config, recovered).unwrap());
        assert_eq!(ticks >= 60, waits, "{voters} voters, {log:?}: {ticks}");
    }
    // A node that is going to join a cluster is not a voter yet.
    let mut joins = Config::new(NodeId(1), []);
    joins.initial = Configuration::default();
    assert!(
        !Raft::new(joins, Recovered::default())
            .unwrap()
            .is_only_voter()
    );
}

/// Messages in flight to a follower are lost when its process ends, so the leader probes the follower again.
#[test]
fn a_follower_whose_process_has_ended_is_probed() {
    let mut node = Node::leader(config(3), 1, &[1]);
    node.acknowledge(2, 2);
    node.step(Input::Propose(vec!["a".into()]));
    node.step(Input::PeerGone(NodeId(2)));
    let effects = tick_leader(&mut node, 2, &[2]);
    let again = sent_to(&effects, 2)
        .iter()
        .find_map(|message| match message {
            OpenMessage::AppendEntries(m) => Some((m.prev, m.entries.len())),
            _ => None,
        });
    assert_eq!(again, Some((log_id(2, 2), 1)));
}
