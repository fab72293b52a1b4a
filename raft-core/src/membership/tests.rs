use super::*;
use crate::Incarnation;

fn node_ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn add_voter(id: u64) -> MemberChange {
    MemberChange::AddVoter(NodeId(id))
}

fn add_learner(id: u64) -> MemberChange {
    MemberChange::AddLearner(NodeId(id))
}

fn remove_member(id: u64) -> MemberChange {
    MemberChange::Remove(NodeId(id))
}

fn member_with_folder(incarnation: u128, address: &str) -> Member {
    Member {
        incarnation: Some(Incarnation(incarnation)),
        address: address.to_owned(),
        tls_name: String::new(),
    }
}

fn describe_member(id: u64, member: Member) -> MemberChange {
    MemberChange::Describe(NodeId(id), member)
}

fn three_voters() -> Configuration {
    Configuration::of([1, 2, 3].map(NodeId))
}

fn enter_joint(steps: &[MemberChange]) -> Change {
    Change::EnterJoint {
        steps: steps.to_vec(),
        auto_leave: false,
    }
}

#[test]
fn one_voter_changes_in_one_step() {
    let four = apply(&three_voters(), &Change::Simple(vec![add_voter(4)])).unwrap();
    assert_eq!(four.to_string(), "voters 1 2 3 4");
    let two = apply(
        &four,
        &Change::Simple(vec![remove_member(1), add_learner(5)]),
    )
    .unwrap();
    assert_eq!(two.to_string(), "voters 2 3 4, learners 5");
    let demoted = apply(&two, &Change::Simple(vec![add_learner(2)])).unwrap();
    assert_eq!(demoted.to_string(), "voters 3 4, learners 2 5");
    let first = apply(
        &Configuration::default(),
        &Change::Simple(vec![add_voter(1)]),
    );
    assert_eq!(first.unwrap(), Configuration::of([NodeId(1)]));
}

#[test]
fn invalid_changes_are_rejected() {
    let simple = |steps: &[MemberChange]| apply(&three_voters(), &Change::Simple(steps.to_vec()));
    assert_eq!(
        simple(&[add_voter(4), add_voter(5)]),
        Err(ChangeError::TooManyVoters(2))
    );
    assert_eq!(
        simple(&[add_voter(4), remove_member(1)]),
        Err(ChangeError::TooManyVoters(2))
    );
    assert_eq!(
        simple(&[remove_member(1), remove_member(2), remove_member(3)]),
        Err(ChangeError::NoVoters)
    );
    assert_eq!(simple(&[add_voter(0)]), Err(ChangeError::NodeIdZero));
    let stranger = MemberChange::SetPriority(NodeId(9), 1);
    assert_eq!(simple(&[stranger]), Err(ChangeError::NotAMember(NodeId(9))));

    assert_eq!(
        apply(&three_voters(), &Change::LeaveJoint),
        Err(ChangeError::NotJoint)
    );
    let in_joint = apply(&three_voters(), &enter_joint(&[add_voter(4)])).unwrap();
    for change in [
        Change::Simple(vec![add_voter(5)]),
        enter_joint(&[]),
        Change::Auto(vec![add_voter(5)]),
    ] {
        assert_eq!(apply(&in_joint, &change), Err(ChangeError::AlreadyJoint));
    }

    let empty = Configuration::default();
    assert_eq!(
        apply(&empty, &enter_joint(&[add_voter(1)])),
        Err(ChangeError::NoVoters)
    );

    let many: Vec<MemberChange> = (4..=MEMBERS_MAX as u64 + 1).map(add_learner).collect();
    assert_eq!(
        simple(&many),
        Err(ChangeError::TooManyMembers(MEMBERS_MAX + 1))
    );
}

#[test]
fn a_joint_configuration_keeps_the_outgoing_voters_until_it_is_left() {
    let entered = apply(
        &three_voters(),
        &enter_joint(&[
            add_voter(4),
            remove_member(1),
            add_learner(2),
            add_learner(5),
        ]),
    )
    .unwrap();
    assert_eq!(entered.voters, node_ids(&[3, 4]));
    assert_eq!(entered.voters_outgoing, node_ids(&[1, 2, 3]));
    // A demoted voter does not become a learner until the joint configuration is left.
    assert_eq!(
        (entered.learners.clone(), entered.learners_next.clone()),
        (node_ids(&[5]), node_ids(&[2]))
    );
    assert!(entered.votes(NodeId(1)) && entered.contains(NodeId(5)) && !entered.votes(NodeId(5)));
    let left = apply(&entered, &Change::LeaveJoint).unwrap();
    assert_eq!(left.to_string(), "voters 3 4, learners 2 5");
}

#[test]
fn an_automatic_change_is_joint_only_if_necessary() {
    let auto =
        |steps: &[MemberChange]| apply(&three_voters(), &Change::Auto(steps.to_vec())).unwrap();
    assert!(!auto(&[add_voter(4)]).is_joint());
    let joint = auto(&[add_voter(4), remove_member(1)]);
    assert!(joint.is_joint() && joint.auto_leave);
}

#[test]
fn the_last_of_conflicting_changes_wins() {
    let simple =
        |steps: &[MemberChange]| apply(&three_voters(), &Change::Simple(steps.to_vec())).unwrap();
    assert_eq!(simple(&[add_voter(4), remove_member(4)]), three_voters());
    assert_eq!(simple(&[remove_member(1), add_voter(1)]), three_voters());
    assert_eq!(simple(&[add_learner(1), add_voter(1)]), three_voters());
    assert_eq!(simple(&[MemberChange::Join(NodeId(2))]), three_voters());
    let joins = simple(&[MemberChange::Join(NodeId(4))]);
    assert_eq!(joins.joining, node_ids(&[4]));
    let voter = apply(&joins, &Change::Simple(vec![add_voter(4)])).unwrap();
    assert_eq!(voter, Configuration::of([1, 2, 3, 4].map(NodeId)));
}

#[test]
fn priorities_are_removed_with_their_nodes() {
    let set = [
        MemberChange::SetPriority(NodeId(1), 7),
        MemberChange::SetPriority(NodeId(2), 3),
    ];
    let prior = apply(&three_voters(), &Change::Simple(set.to_vec())).unwrap();
    assert_eq!(
        (prior.priority(NodeId(1)), prior.priority(NodeId(3))),
        (7, 0)
    );
    let removed = apply(&prior, &enter_joint(&[remove_member(1), add_voter(4)])).unwrap();
    let left = apply(&removed, &Change::LeaveJoint).unwrap();
    assert_eq!(left.priorities, BTreeMap::from([(NodeId(2), 3)]));
}

#[test]
fn only_members_have_priorities() {
    let prior = |id| MemberChange::SetPriority(NodeId(id), 7);
    let simple =
        |c: &Configuration, steps: &[MemberChange]| apply(c, &Change::Simple(steps.to_vec()));
    let three_first = simple(&three_voters(), &[prior(3)]).unwrap();
    let without = simple(&three_first, &[remove_member(3)]).unwrap();
    assert_eq!(without.to_string(), "voters 1 2");
    let none = simple(&three_first, &[MemberChange::SetPriority(NodeId(3), 0)]);
    assert_eq!(none.unwrap(), three_voters());
    // An outgoing voter can still get a priority, which it loses together with its vote.
    let entered = apply(&three_voters(), &enter_joint(&[remove_member(3), prior(3)])).unwrap();
    assert_eq!(entered.priority(NodeId(3)), 7);
    let left = apply(&entered, &Change::LeaveJoint).unwrap();
    assert_eq!(left.to_string(), "voters 1 2");
}

#[test]
fn a_voter_that_is_demoted_and_promoted_in_one_change_stays_a_voter() {
    let entered = apply(
        &three_voters(),
        &enter_joint(&[add_learner(2), add_voter(2), add_voter(4)]),
    )
    .unwrap();
    assert_eq!(entered.to_string(), "voters 1 2 3 4 and 1 2 3");
}

#[test]
fn each_invariant_of_a_configuration_is_checked() {
    type InvariantCase<'a> = (&'a Configuration, fn(&mut Configuration), ChangeError);
    let joint = apply(
        &three_voters(),
        &enter_joint(&[remove_member(3), add_learner(2)]),
    )
    .unwrap();
    assert_eq!((three_voters().validate(), joint.validate()), (None, None));

    let broken: [InvariantCase<'_>; 11] = [
        (
            &three_voters(),
            |c| c.voters.extend([NodeId(0)]),
            ChangeError::NodeIdZero,
        ),
        (
            &three_voters(),
            |c| c.learners = std::mem::take(&mut c.voters),
            ChangeError::NoVoters,
        ),
        (
            &Configuration::default(),
            |c| c.last_id = NodeId(3),
            ChangeError::NoVoters,
        ),
        (
            &three_voters(),
            |c| c.learners_next.extend([NodeId(3)]),
            ChangeError::NotJoint,
        ),
        (
            &three_voters(),
            |c| c.auto_leave = true,
            ChangeError::NotJoint,
        ),
        (
            &three_voters(),
            |c| c.learners.extend([NodeId(3)]),
            ChangeError::NotAMember(NodeId(3)),
        ),
        (
            &joint,
            |c| c.learners_next.extend([NodeId(5)]),
            ChangeError::NotAMember(NodeId(5)),
        ),
        (
            &joint,
            |c| c.learners_next.extend([NodeId(1)]),
            ChangeError::NotAMember(NodeId(1)),
        ),
        (
            &three_voters(),
            |c| c.joining.extend([NodeId(3)]),
            ChangeError::NotAMember(NodeId(3)),
        ),
        (
            &three_voters(),
            |c| c.priorities.extend([(NodeId(5), 1)]),
            ChangeError::NotAMember(NodeId(5)),
        ),
        (
            &three_voters(),
            |c| drop(c.about.insert(NodeId(3), member_with_folder(33, "c"))),
            ChangeError::BadAddress(NodeId(3)),
        ),
    ];

    for (good, breaking, error) in broken {
        let mut broken = good.clone();
        breaking(&mut broken);
        assert_eq!(broken.validate(), Some(error), "{broken:?}");
    }
}

/// The encoding must never change, because encoded configurations are stored on disk and sent to nodes that run other
/// versions.
#[test]
fn the_encoding_of_voters_does_not_change() {
    let voter = [0, 0, 0, 0, 0, 0, 0, 7];
    let bytes = [&[1, 0, 0, 1][..], &voter, &[0; 10]].concat();
    assert_eq!(Configuration::of([NodeId(7)]).encode(), bytes);
}

#[test]
fn only_encoded_configurations_can_be_decoded() {
    let steps = [
        add_voter(4),
        remove_member(1),
        add_learner(2),
        MemberChange::Join(NodeId(5)),
        MemberChange::SetPriority(NodeId(3), 9),
    ];
    let change = Change::EnterJoint {
        steps: steps.to_vec(),
        auto_leave: true,
    };

    for configuration in [
        Configuration::default(),
        three_voters(),
        apply(&three_voters(), &change).unwrap(),
    ] {
        let bytes = configuration.encode();
        assert_eq!(Configuration::decode(&bytes), Ok(configuration));

        for end in 0..bytes.len() {
            assert_eq!(
                Configuration::decode(&bytes[..end]),
                Err(DecodeError::Damaged)
            );
        }

        let mut longer = bytes.to_vec();
        longer.push(0);
        assert_eq!(Configuration::decode(&longer), Err(DecodeError::Damaged));
        longer[0] = 3;
        assert_eq!(Configuration::decode(&longer), Err(DecodeError::Format(3)));
    }

    // An encoding with the same ids in a different order is rejected.
    let mut unordered = three_voters().encode().to_vec();
    unordered.swap(11, 19);
    assert_eq!(Configuration::decode(&unordered), Err(DecodeError::Damaged));

    // A configuration in which a learner is also a voter is rejected.
    let mut twofold = three_voters();
    twofold.learners = node_ids(&[3]);
    assert_eq!(
        Configuration::decode(&twofold.encode()),
        Err(DecodeError::Damaged)
    );
}

#[test]
fn addresses_and_folders_are_stored_only_for_members() {
    let simple =
        |c: &Configuration, steps: &[MemberChange]| apply(c, &Change::Simple(steps.to_vec()));

    // A node's address and data folder are stored by the entry that adds the node. An outgoing voter keeps both until
    // it is no longer a member.
    let joined = [
        MemberChange::Join(NodeId(4)),
        describe_member(4, member_with_folder(44, "d:7004")),
    ];
    let four = simple(&three_voters(), &joined).unwrap();
    assert_eq!(four.about[&NodeId(4)], member_with_folder(44, "d:7004"));

    let voter = simple(&four, &[add_voter(4)]).unwrap();
    let replaced = [
        remove_member(4),
        add_voter(5),
        describe_member(5, member_with_folder(55, "e:7005")),
    ];
    let entered = apply(&voter, &enter_joint(&replaced)).unwrap();
    assert_eq!(entered.about.len(), 2);
    let left = apply(&entered, &Change::LeaveJoint).unwrap();
    assert_eq!(
        left.about,
        BTreeMap::from([(NodeId(5), member_with_folder(55, "e:7005"))])
    );

    // A new `Describe` change replaces all data about the member, except for the data folder.
    let mut moved = member_with_folder(44, "f:7006");
    moved.tls_name = "four".to_owned();
    let moved = [
        describe_member(4, moved),
        describe_member(1, member_with_folder(11, "")),
    ];
    let moved = simple(&four, &moved).unwrap();
    assert_eq!(moved.about[&NodeId(4)].address, "f:7006");
    let nowhere = simple(&moved, &[describe_member(4, member_with_folder(44, ""))]).unwrap();
    assert_eq!(nowhere.about[&NodeId(4)], member_with_folder(44, ""));

    // A member record without an address, a TLS name or a data folder is not stored.
    let at = Member {
        address: "a:7001".to_owned(),
        ..Member::default()
    };
    let known = simple(&three_voters(), &[describe_member(1, at)]).unwrap();
    let unknown = simple(&known, &[describe_member(1, Member::default())]);
    assert_eq!(unknown.unwrap(), three_voters());

    // If two changes conflict, the later one wins.
    assert_eq!(
        simple(
            &three_voters(),
            &[&joined[..], &[remove_member(4)]].concat()
        )
        .unwrap(),
        three_voters()
    );
    assert_eq!(
        simple(&four, &[remove_member(4), MemberChange::Join(NodeId(4))]).unwrap(),
        four
    );
}

#[test]
fn invalid_addresses_and_folder_changes_are_rejected() {
    let refused = |steps: &[MemberChange]| {
        let one = describe_member(1, member_with_folder(11, "a:7001"));
        let known = apply(&three_voters(), &Change::Simple(vec![one])).unwrap();
        apply(&known, &Change::Auto(steps.to_vec())).unwrap_err()
    };

    let stranger = ChangeError::NotAMember(NodeId(9));
    let one = NodeId(1);
    assert_eq!(
        refused(&[describe_member(9, member_with_folder(99, "i:7009"))]),
        stranger
    );
    let gone = [
        remove_member(3),
        describe_member(3, member_with_folder(33, "c:7003")),
    ];
    assert_eq!(refused(&gone), ChangeError::NotAMember(NodeId(3)));
    assert_eq!(
        refused(&[describe_member(0, member_with_folder(1, "a:1"))]),
        ChangeError::NodeIdZero
    );

    // The data folder of a member cannot change, not even if the member is removed and added again in the same change,
    // or in a joint configuration.
    let other = member_with_folder(12, "a:7001");
    let unknown = Member::default();
    for steps in [
        vec![describe_member(1, other.clone())],
        vec![describe_member(1, unknown)],
        vec![
            remove_member(1),
            add_voter(1),
            describe_member(1, other.clone()),
        ],
        vec![
            add_voter(4),
            add_voter(5),
            MemberChange::Join(one),
            describe_member(1, other),
        ],
    ] {
        assert_eq!(refused(&steps), ChangeError::OtherFolder(one), "{steps:?}");
    }

    let long = "x".repeat(ADDRESS_LEN_MAX);
    assert!(is_address(&format!("{}:1", &long[2..])));
    let too_long = format!("{}:1", &long[1..]);
    for bad in [
        "a", ":7001", "a:", "a:0", "a:65536", "a b:1", "ä:1", &long, &too_long,
    ] {
        let error = refused(&[describe_member(1, member_with_folder(11, bad))]);
        assert_eq!(error, ChangeError::BadAddress(one), "{bad:?}");
    }

    for bad in [&long[..TLS_NAME_LEN_MAX + 1], "a b", "ä"] {
        let mut member = member_with_folder(11, "a:7001");
        member.tls_name = bad.to_owned();
        let error = refused(&[describe_member(1, member)]);
        assert_eq!(error, ChangeError::BadAddress(one), "{bad:?}");
    }
}

#[test]
fn no_id_is_assigned_twice() {
    let simple =
        |c: &Configuration, steps: &[MemberChange]| apply(c, &Change::Simple(steps.to_vec()));
    let four = simple(&three_voters(), &[add_voter(4)]).unwrap();
    assert_eq!((four.highest_id(), four.next_id()), (NodeId(4), NodeId(5)));

    // The id of the removed node is not reused, although it is higher than the ids of all remaining members.
    let without = simple(&four, &[remove_member(4)]).unwrap();
    assert_eq!(without.next_id(), NodeId(5));
    assert!(without.has_departed(NodeId(4)) && !without.has_departed(NodeId(5)));
    assert!(!without.has_departed(NodeId(3)));
    let two = simple(&without, &[remove_member(1)]).unwrap();
    assert!(two.has_departed(NodeId(1)) && two.next_id() == NodeId(5));

    // An outgoing voter does not count as removed until the joint configuration is left.
    let entered = apply(&four, &enter_joint(&[remove_member(4), remove_member(3)])).unwrap();
    assert!(!entered.has_departed(NodeId(4)));
    let left = apply(&entered, &Change::LeaveJoint).unwrap();
    assert!(left.has_departed(NodeId(4)) && left.next_id() == NodeId(5));

    // A node that was never a member does not count as removed, even if its removal was requested.
    let never = simple(&three_voters(), &[remove_member(9)]).unwrap();
    assert_eq!(
        (never.clone(), never.next_id()),
        (three_voters(), NodeId(4))
    );

    // Check the edge cases in which no id has been assigned yet, and in which all ids have been assigned.
    assert_eq!(Configuration::default().next_id(), NodeId(1));
    let all = Configuration::of([NodeId(u64::MAX)]);
    assert_eq!(all.next_id(), NodeId(u64::MAX));
}

#[test]
fn a_configuration_reduced_for_recovery_reuses_no_id() {
    let described = [
        describe_member(1, member_with_folder(11, "a:7001")),
        describe_member(2, member_with_folder(22, "b:7002")),
    ];
    let joins = [
        MemberChange::Join(NodeId(6)),
        MemberChange::SetPriority(NodeId(2), 3),
    ];
    let steps = [&described[..], &joins, &[add_voter(4), remove_member(3)]].concat();
    let before = apply(&three_voters(), &enter_joint(&steps)).unwrap();

    let reduced = before.reduced_to([NodeId(1)]);
    assert_eq!(reduced.to_string(), "voters 1");
    assert_eq!(
        reduced.about,
        BTreeMap::from([(NodeId(1), member_with_folder(11, "a:7001"))])
    );
    assert_eq!((reduced.validate(), reduced.next_id()), (None, NodeId(7)));
    assert!(
        [2, 3, 4, 6]
            .map(NodeId)
            .iter()
            .all(|id| reduced.has_departed(*id))
    );
    assert_eq!(reduced.reduced_to([NodeId(1)]), reduced);

    // Reducing an empty configuration gives the same result as creating a configuration from the list of voters.
    let first = Configuration::default().reduced_to([1, 2, 3].map(NodeId));
    assert_eq!(first, three_voters());
}

/// Checks every sequence of four changes from a fixed list, starting with three voters.
#[test]
fn ids_never_decrease_and_folders_never_change() {
    let simple = |steps: &[MemberChange]| Change::Simple(steps.to_vec());
    let all = [
        simple(&[add_voter(4)]),
        simple(&[remove_member(4)]),
        simple(&[remove_member(3)]),
        simple(&[
            MemberChange::Join(NodeId(5)),
            describe_member(5, member_with_folder(55, "e:7005")),
        ]),
        simple(&[remove_member(5)]),
        simple(&[describe_member(5, member_with_folder(56, "e:7005"))]),
        simple(&[describe_member(4, member_with_folder(44, "d:7004"))]),
        simple(&[
            add_learner(4),
            describe_member(4, member_with_folder(45, "d:7004")),
        ]),
        enter_joint(&[remove_member(4), add_voter(5)]),
        enter_joint(&[
            remove_member(5),
            add_learner(4),
            describe_member(4, member_with_folder(44, "")),
        ]),
        Change::LeaveJoint,
    ];

    let mut now = BTreeSet::from([three_voters()]);
    for _ in 0..4 {
        let mut then = BTreeSet::new();
        for (before, change) in now.iter().flat_map(|c| all.iter().map(move |a| (c, a))) {
            let Ok(after) = apply(before, change) else {
                continue;
            };

            let what = format!("{change:?} makes of {before:?} {after:?}");
            assert!(after.highest_id() >= before.highest_id(), "{what}");
            let left = |id: &NodeId| !after.contains(*id) && after.has_departed(*id);
            let gone = before.members().into_iter().find(|id| !after.contains(*id));
            assert!(gone.iter().all(left), "{what}");

            for (id, member) in &after.about {
                let known = before.about.get(id).and_then(|member| member.incarnation);
                assert!(known.is_none() || known == member.incarnation, "{what}");
            }
            for id in before.about.keys().filter(|id| after.contains(**id)) {
                assert!(after.about.contains_key(id), "{what}");
            }

            assert_eq!(Configuration::decode(&after.encode()), Ok(after.clone()));
            then.insert(after);
        }
        now = then;
    }

    assert!(now.len() > 100, "{} configurations", now.len());
}

#[test]
fn a_configuration_has_one_encoding() {
    let mut two = Configuration::of([1, 2].map(NodeId));
    assert_eq!(two.encode()[0], 1);
    two.last_id = NodeId(7);
    assert_eq!(two.encode()[0], 2);

    two.about
        .insert(NodeId(1), member_with_folder(11, "a:7001"));
    two.about.insert(NodeId(2), Member::default());
    let bytes = two.encode();
    assert_eq!(Configuration::decode(&bytes), Ok(two));

    // If any byte is changed, decoding either fails or returns another configuration with exactly that encoding.
    let mut taken = 0;
    for (at, value) in (0..bytes.len()).flat_map(|at| (0..=u8::MAX).map(move |v| (at, v))) {
        let mut other = bytes.to_vec();
        other[at] = value;
        if let Ok(decoded) = Configuration::decode(&other) {
            assert_eq!(decoded.encode(), other, "byte {at} is {value}");
            taken += 1;
        }
    }
    assert!(taken > bytes.len(), "{taken} were taken");

    // Encoding format 2 is rejected for a configuration that format 1 can express.
    let mut longer = three_voters().encode().to_vec();
    longer[0] = 2;
    longer.extend([0; 10]);
    assert_eq!(Configuration::decode(&longer), Err(DecodeError::Damaged));

    // A configuration that stores the address of a non-member is rejected.
    let mut stranger = three_voters();
    stranger
        .about
        .insert(NodeId(4), member_with_folder(44, "d:7004"));
    let stranger = Configuration::decode(&stranger.encode());
    assert_eq!(stranger, Err(DecodeError::Damaged));

    // This configuration records a removed member, but has no members left.
    let nobody = Configuration {
        last_id: NodeId(1),
        ..Configuration::default()
    };
    let nobody = Configuration::decode(&nobody.encode());
    assert_eq!(nobody, Err(DecodeError::Damaged));
}

#[test]
fn the_largest_configuration_has_the_documented_encoded_size() {
    let all = (1..=MEMBERS_MAX as u64).map(NodeId);
    let mut largest = Configuration::of(all.clone());
    largest.voters_outgoing = largest.voters.clone();
    largest.auto_leave = true;
    for id in all {
        let mut member = member_with_folder(u128::MAX, "");
        member.address = format!("{}:65535", "x".repeat(ADDRESS_LEN_MAX - 6));
        member.tls_name = "x".repeat(TLS_NAME_LEN_MAX);
        largest.about.insert(id, member);
        largest.priorities.insert(id, 1);
    }
    let bytes = largest.encode();
    assert!(bytes.len() < 150 << 10, "{} bytes", bytes.len());
    assert_eq!(Configuration::decode(&bytes), Ok(largest));
}

#[test]
fn members_are_identified_by_their_data_folders() {
    let folders = [1, 2, 9].map(|id| (NodeId(id), Incarnation(u128::from(id) << 70)));
    let known = Configuration::of_folders(folders);
    assert_eq!(known.validate(), None);
    assert_eq!(known.voters, node_ids(&[1, 2, 9]));
    assert_eq!(known.folders(), folders.into());
    let steps = vec![add_learner(10), describe_member(10, Member::default())];
    let known = apply(&known, &Change::Simple(steps)).unwrap();
    assert_eq!(known.folders(), folders.into(), "10 is known by nothing");
}
