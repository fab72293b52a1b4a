//! Tests that provoke every refusal in a real handshake, and check it on both sides.

mod copies;
mod features;
mod handshakes;
mod restarts;

use std::time::Duration;

use raft_core::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Term};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{
    CLUSTER, NODE_1, NODE_2, NODE_3, Node, folder_id, local_node, members_with_folders,
    members_without_folders, test_limits,
};
use crate::frame::header::Header;
use crate::handshake::{HandshakeInfo, read_frame, send_confirm};
use crate::{
    Claim, DisconnectReason, DiskState, EncodeError, FrameDecoder, FrameKind, GetListenerStats,
    Limits, LocalNode, PeerEvent, PeerSender, Refusal,
};

impl Node {
    /// Waits for the next refusal by a peer.
    async fn next_refusal(&mut self) -> Refusal {
        self.wait_for_event(|event| match event {
            PeerEvent::Refused { reason, .. } => Some(reason.clone()),
            _ => None,
        })
        .await
    }

    /// Waits for the next connection that this node refuses.
    pub(super) async fn next_refused_connection(&mut self) -> (Option<NodeId>, Refusal) {
        self.wait_for_event(|event| match event {
            PeerEvent::Turned { peer, reason, .. } => Some((*peer, reason.clone())),
            _ => None,
        })
        .await
    }

    async fn refusal_count(&self) -> u64 {
        let stats = self.listener.send(GetListenerStats).await.unwrap();
        stats.refused.values().sum()
    }
}

fn claim(term: u64, through: u64) -> Option<Claim> {
    Some(Claim {
        term: Term(term),
        through: LogIndex(through),
    })
}

/// `one` connects to `two`, which it expects to be `peer`. Returns the refusals from the view of `one` and of `two`.
async fn exchange_refusals(one: LocalNode, peer: NodeId, two: LocalNode) -> (Refusal, Refusal) {
    let mut one = Node::new(one);
    let mut two = Node::new(two);
    let from = one.local.node();
    let sender = one.dial(peer, two.address);
    let received = one.next_refusal().await;
    let (whom, sent) = two.next_refused_connection().await;
    assert_eq!(whom, Some(from));
    assert!(!sender.is_connected());
    assert!(sender.stats().refusals >= 1 && sender.stats().connects == 0);
    assert!(two.refusal_count().await >= 1);
    assert!(two.inbound.try_recv().is_err());
    (received, sent)
}

#[actix_rt::test]
async fn two_clusters_do_not_merge() {
    let other = LocalNode::new(
        NODE_1,
        folder_id(NODE_1),
        1,
        Some(ClusterId(9)),
        members_with_folders(),
        DiskState::default(),
    );
    let (received, sent) = exchange_refusals(other, NODE_2, local_node(NODE_2)).await;
    let ours = |ours, theirs| Refusal::WrongCluster { theirs, ours };
    // A refused node does not learn the expected cluster id, because it could use that id in its next handshake.
    let start = ClusterId(CLUSTER.0 & !(u128::MAX >> 32));
    assert_ne!(start, CLUSTER);
    assert_eq!(received, ours(ClusterId(9), start));
    assert_eq!(sent, ours(CLUSTER, ClusterId(9)));
}

#[actix_rt::test]
async fn a_connection_that_reaches_another_node_is_refused() {
    let expected = Refusal::NotMe {
        asked: NODE_3,
        am: NODE_2,
    };
    let both = exchange_refusals(local_node(NODE_1), NODE_3, local_node(NODE_2)).await;
    assert_eq!(both, (expected.clone(), expected));
}

#[actix_rt::test]
async fn an_unlisted_node_is_refused_until_the_cluster_has_formed() {
    let node = NodeId(4);
    let expected = Refusal::UnknownNode { node };
    for (theirs, ours) in [(None, None), (Some(CLUSTER), None), (None, Some(CLUSTER))] {
        let four = node_listing_members(node, theirs, [1, 2, 3, 4]);
        let both =
            exchange_refusals(four, NODE_2, node_listing_members(NODE_2, ours, [1, 2, 3])).await;
        assert_eq!(both, (expected.clone(), expected.clone()));
    }
}

/// A node that knows that the ids up to 4 were assigned, and that 4 is not a member.
fn node_after_removing_4() -> LocalNode {
    let two = local_node(NODE_2);
    two.set_members(members_with_folders(), NodeId(4));
    two
}

#[actix_rt::test]
async fn a_removed_node_is_refused_in_both_directions() {
    let node = NodeId(4);
    let expected = Refusal::Removed { node };
    let four = |cluster| node_listing_members(node, cluster, [1, 2, 3, 4]);
    // Test both a node whose data folder belongs to the cluster and a node with an empty folder.
    for cluster in [Some(CLUSTER), None] {
        let both = exchange_refusals(four(cluster), NODE_2, node_after_removing_4()).await;
        assert_eq!(both, (expected.clone(), expected.clone()));
    }
    let mut two = Node::new(node_after_removing_4());
    let mut four = Node::new(four(Some(CLUSTER)));
    let _dials = two.dial(node, four.address);
    assert_eq!(two.next_refusal().await, expected);
    let received = four.wait_for_event(|event| match event {
        PeerEvent::Closed {
            reason: DisconnectReason::Refused(refusal),
            ..
        } => Some(refusal.clone()),
        _ => None,
    });
    assert_eq!(received.await, expected);
}

#[actix_rt::test]
async fn a_connected_node_is_notified_of_its_removal() {
    let four = NodeId(4);
    let all = || super::with_folders([NODE_1, NODE_2, NODE_3, four]);
    let local = |node| {
        LocalNode::new(
            node,
            folder_id(node),
            1,
            Some(CLUSTER),
            all(),
            DiskState::default(),
        )
    };

    let mut two = Node::new(local(NODE_2));
    let mut four = Node::new(local(four));
    let id = four.local.node();
    let _dials = four.dial(NODE_2, two.address);
    let dialled = two.dial(id, four.address);
    four.wait_until_connected(NODE_2).await;
    two.wait_until_connected(id).await;

    assert!(two.local.witness(id, 1, claim(1, 1)));
    two.local.set_members(members_with_folders(), id);
    assert!(!two.local.witness(id, 1, claim(1, 2)));

    assert_eq!(four.next_refusal().await, Refusal::Removed { node: id });
    let lost = two
        .wait_for_event(|event| match event {
            PeerEvent::Lost { peer, reason, .. } if *peer == id => Some(reason.to_string()),
            _ => None,
        })
        .await;
    assert!(lost.contains("cannot be used again"), "{lost}");
    dialled.stop();
}

fn node_listing_members<const N: usize>(
    node: NodeId,
    cluster: Option<ClusterId>,
    ids: [u64; N],
) -> LocalNode {
    let members = super::without_folders(ids.map(NodeId));
    LocalNode::new(
        node,
        folder_id(node),
        1,
        cluster,
        members,
        DiskState::default(),
    )
}

#[actix_rt::test]
async fn nodes_with_different_member_lists_do_not_form_a_cluster() {
    let refusal = |theirs: &[u64], ours: &[u64]| Refusal::OtherPeers {
        theirs: theirs.iter().copied().map(NodeId).collect(),
        ours: ours.iter().copied().map(NodeId).collect(),
    };
    // The result does not depend on which node connects, or on which node already belongs to a cluster.
    for (ones, twos) in [(None, None), (Some(CLUSTER), None), (None, Some(CLUSTER))] {
        let one = || node_listing_members(NODE_1, ones, [1, 2, 3, 4, 5]);
        let two = || node_listing_members(NODE_2, twos, [1, 2]);
        let one_says = refusal(&[1, 2], &[1, 2, 3, 4, 5]);
        let two_says = refusal(&[1, 2, 3, 4, 5], &[1, 2]);
        let both = exchange_refusals(one(), NODE_2, two()).await;
        assert_eq!(both, (one_says.clone(), two_says.clone()));
        assert_eq!(
            exchange_refusals(two(), NODE_1, one()).await,
            (two_says, one_says)
        );
    }
}

/// The node helped to form the cluster, but stopped before it recorded the result. Other nodes have joined since.
#[actix_rt::test]
async fn member_lists_are_not_compared_if_the_data_folder_is_known() {
    let members_with_folders = || super::with_folders([NODE_1, NODE_2, NODE_3, NodeId(4)]);
    let one = || {
        LocalNode::new(
            NODE_1,
            folder_id(NODE_1),
            1,
            Some(CLUSTER),
            members_with_folders(),
            DiskState::default(),
        )
    };
    let three = || node_listing_members(NODE_3, None, [1, 2, 3]);
    let mut dials = Node::new(three());
    let waits = Node::new(one());
    let _sender = dials.dial(NODE_1, waits.address);
    dials.wait_until_connected(NODE_1).await;
    let mut dials = Node::new(one());
    let waits = Node::new(three());
    let _sender = dials.dial(NODE_3, waits.address);
    dials.wait_until_connected(NODE_3).await;
}

#[actix_rt::test]
async fn member_lists_can_differ_once_the_cluster_has_formed() {
    let mut one = Node::new(node_listing_members(NODE_1, Some(CLUSTER), [1, 2, 3]));
    let two = Node::new(node_listing_members(NODE_2, Some(CLUSTER), [1, 2]));
    let _sender = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
}

#[actix_rt::test]
async fn a_connection_is_closed_when_the_member_lists_differ() {
    let mut one = Node::new(node_listing_members(NODE_1, None, [1, 2, 3]));
    let two = Node::new(node_listing_members(NODE_2, None, [1, 2, 3]));
    let _sender = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    one.local
        .set_members(super::with_folders([NODE_1, NODE_2]), NODE_2);
    assert!(matches!(
        one.next_refusal().await,
        Refusal::OtherPeers { .. }
    ));
}

#[test]
fn a_refusal_with_long_member_lists_fits_a_handshake_frame() {
    let ids: Vec<_> = (0..256).map(|id| NodeId(u64::MAX - id)).collect();
    let refusal = Refusal::OtherPeers {
        theirs: ids.clone(),
        ours: ids.clone(),
    };
    let frame = refusal.encode(&test_limits()).unwrap();
    let mut decoder = FrameDecoder::for_handshake(&test_limits());
    decoder.feed(frame.as_bytes());
    let read = Refusal::decode(&decoder.next_raw().unwrap().unwrap()).unwrap();
    let Refusal::OtherPeers { theirs, ours } = read else {
        panic!("{read}");
    };
    assert!(theirs == ids[..128] && ours == ids[..128]);
    let text = refusal.wire_text();
    assert!(text.ends_with("use the same list on all nodes"), "{text}");
    assert!(text.contains(" and 238 more}"), "{text}");
}

#[test]
fn the_member_list_in_a_handshake_is_limited() {
    let listing = |ids: std::ops::Range<u64>| HandshakeInfo {
        members: ids.map(NodeId).collect(),
        ..local_node(NODE_1).handshake_info(NODE_2)
    };
    let decoded = |frame: &crate::EncodedFrame| {
        let mut decoder = FrameDecoder::for_handshake(&test_limits());
        decoder.feed(frame.as_bytes());
        HandshakeInfo::decode(&decoder.next_raw().unwrap().unwrap())
    };

    let full = listing(u64::MAX - 256..u64::MAX);
    let frame = full.encode(FrameKind::Hello, &test_limits()).unwrap();
    assert_eq!(decoded(&frame).unwrap(), full);
    assert!(matches!(
        listing(0..257).encode(FrameKind::Hello, &test_limits()),
        Err(EncodeError::TooManyMembers { members: 257 })
    ));

    let small = Limits {
        handshake_frame_len_max: frame.len() - 1,
        ..test_limits()
    };
    assert!(matches!(
        full.encode(FrameKind::Hello, &small),
        Err(EncodeError::IntroductionTooLong { members: 256, .. })
    ));

    // Simulate a sender that does not check the limit and lists one member too many.
    let mut bytes = listing(0..256)
        .encode(FrameKind::Hello, &test_limits())
        .unwrap()
        .as_bytes()
        .to_vec();
    let at = bytes
        .windows(4)
        .position(|at| at == [0xdc, 1, 0, 0])
        .unwrap();
    bytes[at + 2] = 1;
    bytes.insert(at + 3, 0);
    Header::write(&mut bytes, FrameKind::Hello);

    let mut decoder = FrameDecoder::for_handshake(&test_limits());
    decoder.feed(&bytes);
    let error = HandshakeInfo::decode(&decoder.next_raw().unwrap().unwrap()).unwrap_err();
    assert!(error.to_string().contains("at most 256"), "{error}");
}
