//! `fixtures/manage.hex` contains an example of all data that `Frame::Manage` and `Frame::Managed` carry. The bytes of
//! a released version never change.

use super::*;

const RELEASED_ENCODINGS: &str = include_str!("../../../../../../fixtures/manage.hex");

fn sample_requests() -> Vec<(&'static str, Op)> {
    let change = |steps, forced| Op::Change { steps, forced };
    vec![
        ("change_nothing", change(Vec::new(), false)),
        (
            "change",
            change(
                vec![
                    MemberChange::Remove(NodeId(u64::MAX)),
                    MemberChange::Join(NodeId(2)),
                    MemberChange::AddLearner(NodeId(300)),
                    MemberChange::SetPriority(NodeId(4), 70_000),
                ],
                true,
            ),
        ),
        ("transfer", Op::Transfer { target: None }),
        (
            "transfer_to",
            Op::Transfer {
                target: Some(NodeId(200)),
            },
        ),
        ("members", Op::GetMembers),
    ]
}

fn sample_answers() -> Vec<(&'static str, LeaderAnswer)> {
    let mut configuration = Configuration::of(node_ids([1, 2, 3]));
    configuration.last_id = NodeId(7);
    let changed = |index, catching_up| {
        LeaderAnswer::Success(Response::Changed(MembershipChanged {
            index,
            configuration: configuration.clone(),
            catching_up,
        }))
    };

    vec![
        ("changed", changed(Some(LogIndex(70_000)), node_ids([3]))),
        ("changed_nothing", changed(None, Vec::new())),
        (
            "transferred",
            LeaderAnswer::Success(Response::Transferred(NodeId(3))),
        ),
        ("not_leader", LeaderAnswer::NotLeader),
        (
            "told_members",
            LeaderAnswer::Success(Response::Members(sample_members())),
        ),
        (
            "told_members_without_tolerance",
            LeaderAnswer::Success(Response::Members(Members {
                members: Vec::new(),
                tolerance: None,
                ..sample_members()
            })),
        ),
    ]
}

/// Returns a member list that has members in every role and state.
fn sample_members() -> Members {
    let member = |id, role, healthy: Option<bool>, state: Option<PeerState>| MemberStatus {
        id: NodeId(id),
        address: format!("node-{id}.example:7001"),
        connected: id == 1,
        role,
        priority: 3,
        incarnation: healthy.map(|_| Incarnation(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10)),
        healthy,
        queue: None,
        progress: state.map(|state| ReplicationProgress {
            state,
            matched: LogIndex(302),
            next: LogIndex(70_000),
            inflight: 2,
            active: id == 2,
        }),
    };

    let joining = MemberRole::Joining { rounds: 5 };
    Members {
        leader: NodeId(1),
        term: Term(7),
        index: LogIndex(303),
        committed: true,
        joint: false,
        members: vec![
            member(1, Some(MemberRole::Voter), Some(true), None),
            member(
                2,
                Some(MemberRole::Learner),
                Some(false),
                Some(PeerState::Probe),
            ),
            member(3, Some(joining), None, Some(PeerState::Replicate)),
            member(
                4,
                Some(MemberRole::Leaving),
                None,
                Some(PeerState::Snapshot),
            ),
            member(5, None, None, None),
        ],
        tolerance: Some(FailureTolerance {
            now: 1,
            possible: 2,
            voters: 5,
            why: vec![
                (
                    NodeId(1),
                    UnhealthyReason::NotConnected("no route".to_owned()),
                ),
                (NodeId(2), UnhealthyReason::Silent),
                (NodeId(3), UnhealthyReason::Refuses("removed".to_owned())),
                (NodeId(4), UnhealthyReason::Snapshot),
                (NodeId(5), UnhealthyReason::Behind(1 << 40)),
            ],
        }),
    }
}

fn sample_errors() -> Vec<(&'static str, MembershipError)> {
    let id = NodeId(4);
    vec![
        ("not_a_member", MembershipError::NotAMember(id)),
        ("id_used", MembershipError::IdUsed(id)),
        (
            "no_healthy_quorum",
            MembershipError::NoHealthyQuorum {
                voters: node_ids([1, 2, 3]),
                healthy: node_ids([1]),
            },
        ),
        ("last_voter", MembershipError::LastVoter),
        ("no_candidate", MembershipError::NoCandidate),
        (
            "not_transferred",
            MembershipError::NotTransferred { to: id },
        ),
        ("busy", MembershipError::Busy),
        ("malformed", MembershipError::Malformed),
        (
            "node_id_zero",
            MembershipError::Change(ChangeError::NodeIdZero),
        ),
        (
            "too_many_members",
            MembershipError::Change(ChangeError::TooManyMembers(257)),
        ),
        (
            "bad_address",
            MembershipError::Change(ChangeError::BadAddress(id)),
        ),
        (
            "other_folder",
            MembershipError::Change(ChangeError::OtherFolder(id)),
        ),
    ]
}

#[test]
fn the_encoding_of_administrative_requests_does_not_change() {
    let mut now = String::new();
    for (name, op) in sample_requests() {
        let bytes = op.encode();
        assert_eq!(Op::decode(&bytes), Ok(op), "{name}");
        now += &format!("{name} {bytes:x}\n");
    }

    let errors = sample_errors()
        .into_iter()
        .map(|(name, error)| (name, LeaderAnswer::Error(error)));
    for (name, outcome) in sample_answers().into_iter().chain(errors) {
        let bytes = outcome.encode().unwrap();
        assert_eq!(LeaderAnswer::decode(&bytes), Ok(outcome), "{name}");
        now += &format!("{name} {bytes:x}\n");
    }

    assert!(
        now == RELEASED_ENCODINGS,
        "the format has changed to:\n{now}"
    );
}
