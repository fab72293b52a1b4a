//! Nodes that restart with another data folder, with a copy of it, or without acknowledged entries.

use super::*;

#[actix_rt::test]
async fn a_connecting_node_with_a_wiped_disk_is_refused() {
    let shown = Incarnation(7);
    let wiped = LocalNode::new(
        ONE,
        shown,
        1,
        None,
        members_without_folders(),
        DiskState::default(),
    );
    let expected = Refusal::WrongIncarnation {
        node: ONE,
        known: folder(ONE),
        shown,
    };
    let both = exchange_refusals(wiped, TWO, local(TWO)).await;
    assert_ne!(expected.without_secrets(), expected);
    assert_eq!(both, (expected.without_secrets(), expected));
}

#[actix_rt::test]
async fn an_accepting_node_with_a_wiped_disk_is_refused() {
    let shown = Incarnation(7);
    let wiped = LocalNode::new(
        TWO,
        shown,
        1,
        None,
        members_without_folders(),
        DiskState::default(),
    );
    let expected = Refusal::WrongIncarnation {
        node: TWO,
        known: folder(TWO),
        shown,
    };
    let both = exchange_refusals(local(ONE), TWO, wiped).await;
    assert_ne!(expected.without_secrets(), expected);
    assert_eq!(both, (expected.without_secrets(), expected));
}

#[actix_rt::test]
async fn a_node_that_connects_to_itself_is_refused() {
    let mut one = Node::new(local(ONE));
    let _sender = one.dial(TWO, one.address);
    let expected = Refusal::Itself { node: ONE };
    let (mut received, mut sent) = (None, None);
    while received.is_none() || sent.is_none() {
        one.event(|event| match event {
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

trait SortRefusal {
    fn store_in(self, received: &mut Option<Refusal>, sent: &mut Option<Refusal>);
}

impl SortRefusal for (bool, Refusal) {
    fn store_in(self, received: &mut Option<Refusal>, sent: &mut Option<Refusal>) {
        let place = if self.0 { received } else { sent };
        *place = Some(self.1);
    }
}

#[actix_rt::test]
async fn another_process_with_the_id_of_this_node_is_refused() {
    let twin = LocalNode::new(
        TWO,
        Incarnation(7),
        1,
        None,
        members_without_folders(),
        DiskState::default(),
    );
    let expected = Refusal::DuplicateNode { node: TWO };
    let both = exchange_refusals(twin, TWO, local(TWO)).await;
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
    let mut two = Node::new(members_without_folders(TWO, folder(TWO)));
    let mut one = Node::new(members_without_folders(ONE, folder(ONE)));
    let mut twin = Node::new(members_without_folders(ONE, Incarnation(7)));
    let to_two = one.dial(TWO, two.address);
    one.connected(TWO).await;
    let _twins = twin.dial(TWO, two.address);
    assert_eq!(twin.refused().await, Refusal::DuplicateNode { node: ONE });
    let sent = two.refused_connection().await;
    assert_eq!(sent, (Some(ONE), Refusal::DuplicateNode { node: ONE }));
    assert!(to_two.is_connected());
    // Until the cluster has formed, a node with another folder can replace the first one.
    to_two.stop();
    to_two.stopped().await;
    twin.connected(TWO).await;
}

#[actix_rt::test]
async fn an_old_copy_of_a_folder_is_refused() {
    let started = |starts| {
        LocalNode::new(
            ONE,
            folder(ONE),
            starts,
            Some(CLUSTER),
            members_with_folders(),
            DiskState::default(),
        )
    };
    let mut two = Node::new(local(TWO));
    let mut newest = Node::new(started(5));
    let to_two = newest.dial(TWO, two.address);
    newest.connected(TWO).await;
    to_two.stop();
    let mut old = Node::new(started(4));
    let _sender = old.dial(TWO, two.address);
    let expected = Refusal::OldCopy {
        node: ONE,
        seen_starts: 5,
        shown: 4,
    };
    assert_eq!(old.refused().await, expected);
    assert_eq!(two.refused_connection().await, (Some(ONE), expected));
}

#[actix_rt::test]
async fn a_copy_of_a_folder_that_is_used_at_the_same_time_is_refused() {
    let mut two = Node::new(local(TWO));
    let mut one = Node::new(local(ONE));
    let to_two = one.dial(TWO, two.address);
    one.connected(TWO).await;
    let mut copy = Node::new(local(ONE));
    let _sender = copy.dial(TWO, two.address);
    let expected = Refusal::DuplicateNode { node: ONE };
    assert_eq!(copy.refused().await, expected);
    assert_eq!(two.refused_connection().await, (Some(ONE), expected));
    assert!(to_two.is_connected());
}

/// A node started on the copy has the same start count as the last process that ran on the original folder.
#[actix_rt::test]
async fn an_old_copy_with_the_same_number_of_starts_is_recognised() {
    let mut two = Node::new(local(TWO));
    let mut one = Node::new(local(ONE));
    let to_two = one.dial(TWO, two.address);
    one.connected(TWO).await;
    to_two.stop();
    to_two.stopped().await;
    two.event(|event| matches!(event, PeerEvent::Closed { .. }).then_some(()))
        .await;
    let mut old = Node::new(local(ONE));
    let _sender = old.dial(TWO, two.address);
    let expected = Refusal::OldCopy {
        node: ONE,
        seen_starts: 1,
        shown: 1,
    };
    assert_eq!(old.refused().await, expected);
    assert_eq!(two.refused_connection().await, (Some(ONE), expected));
}

#[test]
fn shortened_ids_are_recognisable() {
    let refusal = Refusal::WrongIncarnation {
        node: ONE,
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
            TWO,
            folder(TWO),
            starts,
            Some(CLUSTER),
            members_with_folders(),
            DiskState::default(),
        )
    };
    let mut one = Node::new(local(ONE));
    let mut newest = Node::new(started(5));
    let to_one = newest.dial(ONE, one.address);
    newest.connected(ONE).await;
    to_one.stop();
    let mut old = Node::new(started(4));
    let to_two = one.dial(TWO, old.address);
    let expected = Refusal::OldCopy {
        node: TWO,
        seen_starts: 5,
        shown: 4,
    };
    assert_eq!(one.refused().await, expected);
    assert!(!to_two.is_connected());
    let received = old
        .event(|event| match event {
            PeerEvent::Closed { reason, .. } => Some(reason.to_string()),
            _ => None,
        })
        .await;
    assert!(received.contains("old copy"), "{received}");
}

/// Returns node 1 after a restart, with this start count and this disk state.
fn restarted(starts: u64, term: u64, last: (u64, u64)) -> LocalNode {
    let held = DiskState {
        term: Term(term),
        last: LogId::new(Term(last.0), LogIndex(last.1)),
    };
    LocalNode::new(
        ONE,
        folder(ONE),
        starts,
        Some(CLUSTER),
        members_with_folders(),
        held,
    )
}

/// Returns node 2 and node 1, which are connected. Node 1 has never restarted, and has acknowledged entries 1 to 10 in
/// term 3 to node 2. The first 8 entries are committed.
async fn acknowledged() -> (Node, Node, PeerSender) {
    let two = Node::new(local(TWO));
    let mut one = Node::new(restarted(1, 0, (0, 0)));
    let to_two = one.dial(TWO, two.address);
    one.connected(TWO).await;
    assert!(two.local.witness(ONE, 1, claim(3, 10)));
    two.local.committed(Term(3), LogIndex(8));
    (two, one, to_two)
}

fn lost(acknowledged: u64, found_term: u64, found: (u64, u64)) -> Refusal {
    Refusal::LostAcknowledged {
        node: ONE,
        term: Term(3),
        acknowledged: LogIndex(acknowledged),
        found_term: Term(found_term),
        found: LogId::new(Term(found.0), LogIndex(found.1)),
    }
}

#[actix_rt::test]
async fn a_disk_without_acknowledged_entries_is_refused_in_both_directions() {
    for (through, term, last) in [(10, 3, (3, 9)), (10, 2, (2, 10)), (8, 4, (4, 7))] {
        let expected = lost(through, term, last);
        let (mut two, _one, to_two) = acknowledged().await;
        to_two.stop();
        to_two.stopped().await;
        let mut back = Node::new(restarted(2, term, last));
        let _sender = back.dial(TWO, two.address);
        assert_eq!(back.refused().await, expected);
        assert_eq!(
            two.refused_connection().await,
            (Some(ONE), expected.clone())
        );
        assert!(two.refusals().await >= 1);
        // Messages from the refused process are ignored, and so are delayed messages from the previous process.
        assert!(!two.local.witness(ONE, 2, None));
        assert!(!two.local.witness(ONE, 1, claim(3, 12)));

        let (mut two, _one, to_two) = acknowledged().await;
        to_two.stop();
        let mut back = Node::new(restarted(2, term, last));
        let _sender = two.dial(ONE, back.address);
        assert_eq!(two.refused().await, expected);
        let received = back
            .event(|event| match event {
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
        let (two, _one, to_two) = acknowledged().await;
        to_two.stop();
        to_two.stopped().await;
        // The disk is checked after each restart, and earlier claims remain valid.
        for starts in 2..4 {
            let mut back = Node::new(restarted(starts, term, last));
            let sender = back.dial(TWO, two.address);
            back.connected(TWO).await;
            sender.stop();
            sender.stopped().await;
        }
        let mut back = Node::new(restarted(4, 2, last));
        let _sender = back.dial(TWO, two.address);
        assert!(matches!(
            back.refused().await,
            Refusal::LostAcknowledged { .. }
        ));
    }
}

#[actix_rt::test]
async fn a_running_process_is_not_checked_again() {
    let (two, mut one, to_two) = acknowledged().await;
    to_two.stop();
    to_two.stopped().await;
    let _again = one.dial(TWO, two.address);
    one.connected(TWO).await;
    assert!(two.local.witness(ONE, 1, claim(3, 12)));
}

#[actix_rt::test]
async fn messages_from_before_a_restart_are_ignored() {
    let (two, _one, to_two) = acknowledged().await;
    to_two.stop();
    to_two.stopped().await;
    let mut back = Node::new(restarted(2, 3, (3, 10)));
    let _sender = back.dial(TWO, two.address);
    back.connected(TWO).await;
    // The message was delayed, so the restarted peer was not checked against its claim.
    assert!(!two.local.witness(ONE, 1, claim(3, 12)));
    assert!(two.local.witness(ONE, 2, claim(3, 10)));
    assert!(two.local.take_lost().is_empty());
}

#[actix_rt::test]
async fn messages_from_before_a_refused_restart_are_ignored() {
    let (two, mut one, to_two) = acknowledged().await;
    let mut back = Node::new(restarted(2, 3, (3, 9)));
    let sender = back.dial(TWO, two.address);
    assert_eq!(back.refused().await, lost(10, 3, (3, 9)));
    assert!(two.local.take_lost().contains(&ONE));
    assert!(two.local.take_lost().is_empty());
    // The refused process ran on a copy of the folder. The original process reconnects, and its messages are accepted.
    sender.stop();
    one.connected(TWO).await;
    assert!(to_two.is_connected());
    assert!(two.local.witness(ONE, 1, claim(3, 12)));
}
