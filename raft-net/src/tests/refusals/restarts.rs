//! Nodes that restart with another data folder, with a copy of it, or without acknowledged entries.

use super::*;
use crate::tests::hostile::connect_as;

#[actix_rt::test]
async fn a_connecting_node_with_a_wiped_disk_is_refused() {
    let shown = Incarnation(7);
    let wiped = LocalNode::new(
        NODE_1,
        shown,
        1,
        None,
        members_without_folders(),
        DiskState::default(),
    );
    let expected = Refusal::WrongIncarnation {
        node: NODE_1,
        known: folder_id(NODE_1),
        shown,
    };
    let both = exchange_refusals(wiped, NODE_2, local_node(NODE_2)).await;
    assert_ne!(expected.without_secrets(), expected);
    assert_eq!(both, (expected.without_secrets(), expected));
}

#[actix_rt::test]
async fn an_accepting_node_with_a_wiped_disk_is_refused() {
    let shown = Incarnation(7);
    let wiped = LocalNode::new(
        NODE_2,
        shown,
        1,
        None,
        members_without_folders(),
        DiskState::default(),
    );
    let expected = Refusal::WrongIncarnation {
        node: NODE_2,
        known: folder_id(NODE_2),
        shown,
    };
    let both = exchange_refusals(local_node(NODE_1), NODE_2, wiped).await;
    assert_ne!(expected.without_secrets(), expected);
    assert_eq!(both, (expected.without_secrets(), expected));
}

#[actix_rt::test]
async fn a_node_that_connects_to_itself_is_refused() {
    let mut one = Node::new(local_node(NODE_1));
    let _sender = one.dial(NODE_2, one.address);
    let expected = Refusal::Itself { node: NODE_1 };
    let mut received = None;
    let mut sent = None;
    while received.is_none() || sent.is_none() {
        one.wait_for_event(|event| match event {
            PeerEvent::Refused { reason, .. } => Some((true, reason.clone())),
            PeerEvent::Turned { reason, .. } => Some((false, reason.clone())),
            _ => None,
        })
        .await
        .store_in(&mut received, &mut sent);
    }
    assert_eq!(received, Some(expected.clone()));
    assert_eq!(sent, Some(expected));
}

trait StoreByDirection {
    fn store_in(self, received: &mut Option<Refusal>, sent: &mut Option<Refusal>);
}

impl StoreByDirection for (bool, Refusal) {
    fn store_in(self, received: &mut Option<Refusal>, sent: &mut Option<Refusal>) {
        let place = if self.0 { received } else { sent };
        *place = Some(self.1);
    }
}

#[actix_rt::test]
async fn another_process_with_the_id_of_this_node_is_refused() {
    let twin = LocalNode::new(
        NODE_2,
        Incarnation(7),
        1,
        None,
        members_without_folders(),
        DiskState::default(),
    );
    let expected = Refusal::DuplicateNode { node: NODE_2 };
    let both = exchange_refusals(twin, NODE_2, local_node(NODE_2)).await;
    assert_eq!(both, (expected.clone(), expected));
}

#[actix_rt::test]
async fn a_duplicate_of_a_connected_peer_is_refused() {
    let members_without_folders = |node, folder| {
        LocalNode::new(
            node,
            folder,
            1,
            None,
            members_without_folders(),
            DiskState::default(),
        )
    };

    let mut two = Node::new(members_without_folders(NODE_2, folder_id(NODE_2)));
    let mut one = Node::new(members_without_folders(NODE_1, folder_id(NODE_1)));
    let mut twin = Node::new(members_without_folders(NODE_1, Incarnation(7)));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;

    let _twins = twin.dial(NODE_2, two.address);
    assert_eq!(
        twin.next_refusal().await,
        Refusal::DuplicateNode { node: NODE_1 }
    );
    let sent = two.next_refused_connection().await;
    assert_eq!(
        sent,
        (Some(NODE_1), Refusal::DuplicateNode { node: NODE_1 })
    );
    assert!(to_two.is_connected());

    // Until the cluster has formed, a node with another folder can replace the first one.
    to_two.stop();
    to_two.stopped().await;
    twin.wait_until_connected(NODE_2).await;
}

#[actix_rt::test]
async fn an_old_copy_of_a_folder_is_refused() {
    let started = |starts| {
        LocalNode::new(
            NODE_1,
            folder_id(NODE_1),
            starts,
            Some(CLUSTER),
            members_with_folders(),
            DiskState::default(),
        )
    };

    let mut two = Node::new(local_node(NODE_2));
    let mut newest = Node::new(started(5));
    let to_two = newest.dial(NODE_2, two.address);
    newest.wait_until_connected(NODE_2).await;
    to_two.stop();

    let mut old = Node::new(started(4));
    let _sender = old.dial(NODE_2, two.address);
    let expected = Refusal::OldCopy {
        node: NODE_1,
        seen_starts: 5,
        shown: 4,
    };
    assert_eq!(old.next_refusal().await, expected);
    assert_eq!(
        two.next_refused_connection().await,
        (Some(NODE_1), expected)
    );
}

#[actix_rt::test]
async fn a_copy_with_the_start_count_of_a_silent_peer_is_refused() {
    let mut two = Node::new(local_node(NODE_2));
    let _silent = connect_as(&two, &local_node(NODE_1), FrameKind::Hello).await;
    two.wait_for_event(|event| matches!(event, PeerEvent::Accepted { .. }).then_some(()))
        .await;
    let mut copy = Node::new(local_node(NODE_1));
    let _sender = copy.dial(NODE_2, two.address);
    let expected = Refusal::DuplicateNode { node: NODE_1 };
    assert_eq!(copy.next_refusal().await, expected);
    assert_eq!(
        two.next_refused_connection().await,
        (Some(NODE_1), expected)
    );
    assert!(two.local.witness(NODE_1, 1, None));
}

/// A node started on the copy has the same start count as the last process that ran on the original folder.
#[actix_rt::test]
async fn an_old_copy_with_the_same_number_of_starts_is_recognised() {
    let mut two = Node::new(local_node(NODE_2));
    let mut one = Node::new(local_node(NODE_1));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    to_two.stop();
    to_two.stopped().await;
    two.wait_for_event(|event| matches!(event, PeerEvent::Closed { .. }).then_some(()))
        .await;
    let mut old = Node::new(local_node(NODE_1));
    let _sender = old.dial(NODE_2, two.address);
    let expected = Refusal::OldCopy {
        node: NODE_1,
        seen_starts: 1,
        shown: 1,
    };
    assert_eq!(old.next_refusal().await, expected);
    assert_eq!(
        two.next_refused_connection().await,
        (Some(NODE_1), expected)
    );
}

#[test]
fn shortened_ids_are_recognisable() {
    let refusal = Refusal::WrongIncarnation {
        node: NODE_1,
        known: Incarnation(0x1234_5678_9abc_def0_1234_5678_9abc_def0),
        shown: Incarnation(0xabcd_ef01 << 96 | 7),
    };
    let text = refusal.to_string();
    let whole = "folder 123456789abcdef0123456789abcdef0, but runs on data folder abcdef01000000000000000000000007:";
    assert!(text.contains(whole), "{text}");
    let text = refusal.without_secrets().to_string();
    assert!(
        text.contains("folder 12345678…, but runs on data folder abcdef01…:"),
        "{text}"
    );
}

#[actix_rt::test]
async fn both_sides_validate_by_the_same_rules() {
    // Node 1 has seen a higher start count for node 2 than that of the process to which it connects.
    let started = |starts| {
        LocalNode::new(
            NODE_2,
            folder_id(NODE_2),
            starts,
            Some(CLUSTER),
            members_with_folders(),
            DiskState::default(),
        )
    };

    let mut one = Node::new(local_node(NODE_1));
    let mut newest = Node::new(started(5));
    let to_one = newest.dial(NODE_1, one.address);
    newest.wait_until_connected(NODE_1).await;
    to_one.stop();

    let mut old = Node::new(started(4));
    let to_two = one.dial(NODE_2, old.address);
    let expected = Refusal::OldCopy {
        node: NODE_2,
        seen_starts: 5,
        shown: 4,
    };
    assert_eq!(one.next_refusal().await, expected);
    assert!(!to_two.is_connected());

    let received = old
        .wait_for_event(|event| match event {
            PeerEvent::Closed { reason, .. } => Some(reason.to_string()),
            _ => None,
        })
        .await;
    assert!(received.contains("old copy"), "{received}");
}

/// Returns node 1 after a restart, with this start count and this disk state.
fn restarted_node(starts: u64, term: u64, last: (u64, u64)) -> LocalNode {
    let held = DiskState {
        term: Term(term),
        last: LogId::new(Term(last.0), LogIndex(last.1)),
    };
    LocalNode::new(
        NODE_1,
        folder_id(NODE_1),
        starts,
        Some(CLUSTER),
        members_with_folders(),
        held,
    )
}

/// Returns node 2 and node 1, which are connected. Node 1 has never restarted, and has acknowledged entries 1 to 10 in
/// term 3 to node 2. The first 8 entries are committed.
async fn nodes_with_acknowledged_entries() -> (Node, Node, PeerSender) {
    let two = Node::new(local_node(NODE_2));
    let mut one = Node::new(restarted_node(1, 0, (0, 0)));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    assert!(two.local.witness(NODE_1, 1, claim(3, 10)));
    two.local.committed(Term(3), LogIndex(8));
    (two, one, to_two)
}

fn lost_data_refusal(acknowledged: u64, found_term: u64, found: (u64, u64)) -> Refusal {
    Refusal::LostAcknowledged {
        node: NODE_1,
        term: Term(3),
        acknowledged: LogIndex(acknowledged),
        found_term: Term(found_term),
        found: LogId::new(Term(found.0), LogIndex(found.1)),
    }
}

#[actix_rt::test]
async fn a_disk_without_acknowledged_entries_is_refused_in_both_directions() {
    for (through, term, last) in [(10, 3, (3, 9)), (10, 2, (2, 10)), (8, 4, (4, 7))] {
        let expected = lost_data_refusal(through, term, last);
        let (mut two, _one, to_two) = nodes_with_acknowledged_entries().await;
        to_two.stop();
        to_two.stopped().await;
        let mut back = Node::new(restarted_node(2, term, last));
        let _sender = back.dial(NODE_2, two.address);
        assert_eq!(back.next_refusal().await, expected);
        assert_eq!(
            two.next_refused_connection().await,
            (Some(NODE_1), expected.clone())
        );
        assert!(two.refusal_count().await >= 1);
        // Messages from the refused process are ignored, and so are delayed messages from the previous process.
        assert!(!two.local.witness(NODE_1, 2, None));
        assert!(!two.local.witness(NODE_1, 1, claim(3, 12)));

        let (mut two, _one, to_two) = nodes_with_acknowledged_entries().await;
        to_two.stop();
        let mut back = Node::new(restarted_node(2, term, last));
        let _sender = two.dial(NODE_1, back.address);
        assert_eq!(two.next_refusal().await, expected);
        let received = back
            .wait_for_event(|event| match event {
                PeerEvent::Closed {
                    reason: DisconnectReason::Refused(refusal),
                    ..
                } => Some(refusal.clone()),
                _ => None,
            })
            .await;
        assert_eq!(received, expected);
    }
}

#[actix_rt::test]
async fn a_disk_with_all_acknowledged_entries_is_accepted() {
    for (term, last) in [(3, (3, 10)), (3, (3, 11)), (4, (4, 9)), (5, (2, 8))] {
        let (two, _one, to_two) = nodes_with_acknowledged_entries().await;
        to_two.stop();
        to_two.stopped().await;
        // The disk is checked after each restart, and earlier acknowledgements still count.
        for starts in 2..4 {
            let mut back = Node::new(restarted_node(starts, term, last));
            let sender = back.dial(NODE_2, two.address);
            back.wait_until_connected(NODE_2).await;
            sender.stop();
            sender.stopped().await;
        }
        let mut back = Node::new(restarted_node(4, 2, last));
        let _sender = back.dial(NODE_2, two.address);
        assert!(matches!(
            back.next_refusal().await,
            Refusal::LostAcknowledged { .. }
        ));
    }
}

#[actix_rt::test]
async fn a_running_process_is_not_checked_again() {
    let (two, mut one, to_two) = nodes_with_acknowledged_entries().await;
    to_two.stop();
    to_two.stopped().await;
    let _again = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    assert!(two.local.witness(NODE_1, 1, claim(3, 12)));
}

#[actix_rt::test]
async fn messages_from_before_a_restart_are_ignored() {
    let (two, _one, to_two) = nodes_with_acknowledged_entries().await;
    to_two.stop();
    to_two.stopped().await;
    let mut back = Node::new(restarted_node(2, 3, (3, 10)));
    let _sender = back.dial(NODE_2, two.address);
    back.wait_until_connected(NODE_2).await;
    // The message was delayed, so the restarted peer's disk was not checked against what the message acknowledges.
    assert!(!two.local.witness(NODE_1, 1, claim(3, 12)));
    assert!(two.local.witness(NODE_1, 2, claim(3, 10)));
    assert!(two.local.take_lost().is_empty());
}

#[actix_rt::test]
async fn messages_from_before_a_refused_restart_are_ignored() {
    let (two, mut one, to_two) = nodes_with_acknowledged_entries().await;
    to_two.stop();
    to_two.stopped().await;
    let mut back = Node::new(restarted_node(2, 3, (3, 9)));
    let sender = back.dial(NODE_2, two.address);
    assert_eq!(back.next_refusal().await, lost_data_refusal(10, 3, (3, 9)));
    assert!(two.local.take_lost().contains(&NODE_1));
    assert!(two.local.take_lost().is_empty());
    // The refused process ran on a copy of the folder. The original process reconnects, and its messages are accepted.
    sender.stop();
    sender.stopped().await;
    let _again = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    assert!(two.local.witness(NODE_1, 1, claim(3, 12)));
}
