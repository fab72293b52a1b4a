mod frozen;

use std::time::Duration;

use super::*;
use crate::NodeFailure;
use crate::group::view::messages::MAX_REASON_BYTES;

fn node_ids<const N: usize>(ids: [u64; N]) -> Vec<NodeId> {
    ids.map(NodeId).to_vec()
}

fn assert_round_trip(outcome: &LeaderAnswer) {
    let bytes = outcome.encode().unwrap();
    assert_eq!(LeaderAnswer::decode(&bytes).as_ref(), Ok(outcome));
    for len in 0..bytes.len() {
        assert_eq!(
            LeaderAnswer::decode(&bytes[..len]),
            Err(Undecodable),
            "{outcome:?} {len}"
        );
    }
    let longer = [&bytes[..], &[0]].concat();
    assert_eq!(LeaderAnswer::decode(&longer), Err(Undecodable));
}

#[test]
fn requests_to_the_leader_are_decoded_as_they_were_encoded() {
    let id = NodeId(u64::MAX);
    let steps = vec![
        MemberChange::Remove(id),
        MemberChange::Join(NodeId(2)),
        MemberChange::AddLearner(NodeId(3)),
        MemberChange::SetPriority(id, u32::MAX),
    ];
    let change = |steps, forced| Op::Change { steps, forced };

    for op in [
        change(steps, true),
        change(Vec::new(), false),
        change(
            vec![MemberChange::SetPriority(id, u32::MAX); MAX_STEPS],
            false,
        ),
        Op::Transfer { target: None },
        Op::Transfer { target: Some(id) },
        Op::GetMembers,
    ] {
        let bytes = op.encode();
        assert!(bytes.len() <= raft_net::MANAGE_LEN_MAX, "{}", bytes.len());
        assert_eq!(Op::decode(&bytes).as_ref(), Ok(&op));
        assert_eq!(
            Op::decode(&bytes[..bytes.len() - 1]),
            Err(Undecodable),
            "{op:?}"
        );
        assert_eq!(Op::decode(&[&bytes[..], &[0]].concat()), Err(Undecodable));
    }
}

#[test]
fn peers_cannot_add_members_or_voters() {
    // Steps that only the leader itself makes have no encoding, so peers cannot request them.
    let member = raft_core::membership::Member::default();
    let own = vec![
        MemberChange::AddVoter(NodeId(9)),
        MemberChange::Describe(NodeId(9), member),
    ];
    let op = Op::Change {
        steps: own,
        forced: false,
    };
    let none = Op::Change {
        steps: Vec::new(),
        forced: false,
    };
    assert_eq!(Op::decode(&op.encode()), Ok(none));

    for kind in [0, 5, 255] {
        let steps: WireSteps = vec![(kind, NodeId(9), 0)];
        let bytes = encode_body(KIND_CHANGE, &(steps, false));
        assert_eq!(Op::decode(&bytes), Err(Undecodable));
    }

    let many: WireSteps = vec![(1, NodeId(1), 0); MAX_STEPS + 1];
    let bytes = encode_body(KIND_CHANGE, &(many, false));
    assert_eq!(Op::decode(&bytes), Err(Undecodable));

    // The inputs are an unknown version, an unknown request, and truncated or empty data.
    for bytes in [&[2, 3, 0xc0][..], &[1, 99, 0xc0], &[1], &[]] {
        assert_eq!(Op::decode(bytes), Err(Undecodable));
    }
}

#[test]
fn answers_of_the_leader_are_decoded_as_they_were_encoded() {
    let mut configuration = Configuration::of(node_ids([1, 2, 3]));
    configuration.last_id = NodeId(7);
    let catching_up = node_ids([3]);
    let changed = MembershipChanged {
        index: Some(LogIndex(9)),
        configuration,
        catching_up,
    };
    assert_round_trip(&LeaderAnswer::Success(Response::Changed(changed)));
    assert_round_trip(&LeaderAnswer::Success(Response::Transferred(NodeId(3))));
    assert_round_trip(&LeaderAnswer::NotLeader);

    let id = NodeId(4);
    for error in [
        MembershipError::NotAMember(id),
        MembershipError::IdUsed(id),
        MembershipError::NoHealthyQuorum {
            voters: node_ids([1, 2, 3]),
            healthy: node_ids([1]),
        },
        MembershipError::LastVoter,
        MembershipError::NoCandidate,
        MembershipError::NotTransferred { to: id },
        MembershipError::Busy,
        MembershipError::Malformed,
        MembershipError::Change(ChangeError::NodeIdZero),
        MembershipError::Change(ChangeError::TooManyMembers(257)),
        MembershipError::Change(ChangeError::BadAddress(id)),
        MembershipError::Change(ChangeError::OtherFolder(id)),
    ] {
        assert_round_trip(&LeaderAnswer::Error(error));
    }
}

#[test]
fn local_errors_are_not_sent_to_peers() {
    let waited = Duration::ZERO;
    for error in [
        MembershipError::NoLeader { waited },
        MembershipError::TimedOut { waited },
        MembershipError::NodeEnded,
        MembershipError::Failed(NodeFailure::PartStopped("delivery")),
    ] {
        assert!(LeaderAnswer::Error(error).encode().is_none());
    }
}

/// The largest possible answer: 256 members in all roles, each with a problem.
fn largest_members() -> Members {
    let roles = [
        None,
        Some(MemberRole::Voter),
        Some(MemberRole::Learner),
        Some(MemberRole::Joining { rounds: u32::MAX }),
        Some(MemberRole::Leaving),
    ];
    let states = [PeerState::Probe, PeerState::Replicate, PeerState::Snapshot];
    let member = |at: usize| MemberStatus {
        id: NodeId(u64::MAX - at as u64),
        address: "a".repeat(raft_core::membership::ADDRESS_LEN_MAX),
        connected: at.is_multiple_of(2),
        role: roles[at % roles.len()],
        priority: u32::MAX,
        incarnation: (at > 0).then_some(Incarnation(u128::MAX)),
        healthy: [None, Some(true), Some(false)][at % 3],
        queue: None,
        progress: (at > 0).then(|| ReplicationProgress {
            state: states[at % 3],
            matched: LogIndex(u64::MAX),
            next: LogIndex(u64::MAX),
            inflight: at,
            active: at.is_multiple_of(3),
        }),
    };

    let text = "\u{1F980}".repeat(MAX_REASON_BYTES / 4);
    let whys = [
        UnhealthyReason::NotConnected(text.clone()),
        UnhealthyReason::Refuses(text),
        UnhealthyReason::Silent,
        UnhealthyReason::Snapshot,
        UnhealthyReason::Behind(u64::MAX),
    ];
    let members: Vec<_> = (0..MEMBERS_MAX).map(member).collect();
    // All but the last few members get the longest possible description of their problem.
    let why = members
        .iter()
        .enumerate()
        .map(|(at, member)| (member.id, whys[at.saturating_sub(MEMBERS_MAX - 4)].clone()));

    Members {
        leader: NodeId(1),
        term: Term(u64::MAX),
        index: LogIndex(u64::MAX),
        committed: true,
        joint: true,
        tolerance: Some(FailureTolerance {
            now: 1,
            possible: 2,
            voters: 3,
            why: why.collect(),
        }),
        members,
    }
}

#[test]
fn the_largest_member_list_fits_the_size_limit() {
    let outcome = LeaderAnswer::Success(Response::Members(largest_members()));
    let bytes = outcome.encode().unwrap();
    assert!(bytes.len() <= raft_net::MANAGED_LEN_MAX, "{}", bytes.len());
    assert_eq!(LeaderAnswer::decode(&bytes), Ok(outcome));
    let mut few = largest_members();
    few.members.truncate(6);
    few.tolerance = None;
    assert_round_trip(&LeaderAnswer::Success(Response::Members(few)));
}

#[test]
fn reasons_without_a_number_are_sent_in_a_released_form() {
    use UnhealthyReason::{NotReady, Outnumbered, Outvoted, ProgramTooOld};

    for reason in [NotReady, ProgramTooOld, Outvoted, Outnumbered] {
        assert_eq!(encode_reason(reason), (5, String::new(), 0));
    }
    assert_eq!(decode_reason(5, String::new(), 0), Ok(NotReady));
}
