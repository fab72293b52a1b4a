//! Tests for provisional peers: nodes of the same cluster that are not known as members yet.

use raft_core::{ClusterId, Incarnation, LogIndex, NodeId, Term};
use test_support::asynchronous::wait_until;
use tokio_util::sync::CancellationToken;

use super::tls::{CertificateSpec, Pki};
use super::{
    CLUSTER, NODE_1, NODE_2, NODE_3, Node, commit_frame, encode, folder_id, known_member,
    local_node, members_with_folders, with_folders, without_folders,
};
use crate::local::{MAX_PROVISIONAL_PEERS, Purpose, Side};
use crate::transport::close::CloseHandle;
use crate::{
    CertificateProblem, Claim, DisconnectReason, DiskState, LocalNode, PeerEvent, PeerHello,
    PeerSender, Refusal, Tls, TlsName,
};

const NODE_4: NodeId = NodeId(4);

/// A node that has joined after node 3, and knows all members.
fn new_member(node: NodeId, incarnation: Incarnation) -> LocalNode {
    let mut members = members_with_folders();
    members.insert(node, known_member(node, Some(incarnation)));
    LocalNode::new(
        node,
        incarnation,
        1,
        Some(CLUSTER),
        members,
        DiskState::default(),
    )
}

fn new_node_4() -> LocalNode {
    new_member(NODE_4, folder_id(NODE_4))
}

/// Node 2 with a log that is behind: it only knows nodes 1 to 3.
fn lagging_node() -> LocalNode {
    let two = local_node(NODE_2);
    two.set_members(members_with_folders(), NODE_3);
    two
}

impl Node {
    async fn wait_for_refusal(&mut self) -> Refusal {
        self.wait_for_event(|event| match event {
            PeerEvent::Refused { reason, .. } => Some(reason.clone()),
            _ => None,
        })
        .await
    }

    /// Waits for the connection from `from`.
    async fn wait_for_accept(&mut self, from: NodeId) -> PeerHello {
        self.wait_for_event(|event| match event {
            PeerEvent::Accepted { peer, hello } if *peer == from => Some(hello.clone()),
            _ => None,
        })
        .await
    }

    /// Waits until the connection from `from` was closed, and returns the reason.
    async fn wait_until_closed(&mut self, from: NodeId) -> Refusal {
        self.wait_for_event(|event| match event {
            PeerEvent::Closed {
                peer,
                reason: DisconnectReason::Contradicted(refusal),
            } if *peer == from => Some(refusal.clone()),
            _ => None,
        })
        .await
    }
}

/// Waits until `local` has forgotten node 4.
async fn wait_until_forgotten(local: &LocalNode) {
    let is_known = || local.witness(NODE_4, 1, None) || !local.addresses(NODE_4).is_empty();
    wait_until("node 4 to be forgotten", async || !is_known()).await;
}

#[actix_rt::test]
async fn a_new_member_that_is_not_known_yet_is_accepted() {
    let mut two = Node::new(lagging_node());
    let mut four = Node::new(new_node_4());
    four.local.advertise(four.address.to_string());
    let to_two = four.dial(NODE_2, two.address);
    four.wait_until_connected(NODE_2).await;
    let hello = two.wait_for_accept(NODE_4).await;
    assert_eq!(hello.address, four.address.to_string());
    to_two.try_send(encode(&commit_frame(7))).unwrap();
    let batch = two.next_batch().await;
    assert_eq!((batch.from, batch.frames), (NODE_4, vec![commit_frame(7)]));
    let claim = Claim {
        term: Term(1),
        through: LogIndex(1),
    };
    assert!(two.local.witness(NODE_4, 1, Some(claim)));
    // A node sends frames only on connections that it has opened, so node 2 connects to the advertised address.
    let to_four = two.connect(NODE_4);
    two.wait_until_connected(NODE_4).await;
    to_four.try_send(encode(&commit_frame(8))).unwrap();
    assert_eq!(four.next_batch().await.frames, [commit_frame(8)]);
    // Once node 4 has disconnected, node 2 forgets it.
    to_four.stop();
    to_two.stop();
    wait_until_forgotten(&two.local).await;
}

#[actix_rt::test]
async fn the_connection_of_a_provisional_peer_stays_when_it_becomes_a_member() {
    let mut two = Node::new(lagging_node());
    let mut four = Node::new(new_node_4());
    let to_two = four.dial(NODE_2, two.address);
    four.wait_until_connected(NODE_2).await;
    two.wait_for_accept(NODE_4).await;
    two.local
        .set_members(with_folders([NODE_1, NODE_2, NODE_3, NODE_4]), NODE_4);
    to_two.try_send(encode(&commit_frame(7))).unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(7)]);
    assert_eq!(to_two.stats().connects, 1);
    // Node 4 is now a member, so it is remembered after it disconnects.
    to_two.stop();
    to_two.stopped().await;
    assert!(two.local.witness(NODE_4, 1, None));
}

#[actix_rt::test]
async fn a_provisional_peer_is_disconnected_if_it_does_not_match_the_member() {
    let mut two = Node::new(lagging_node());
    let mut four = Node::new(new_node_4());
    let _to_two = four.dial(NODE_2, two.address);
    four.wait_until_connected(NODE_2).await;
    two.wait_for_accept(NODE_4).await;
    let mut members = members_with_folders();
    members.insert(NODE_4, known_member(NODE_4, Some(Incarnation(7))));
    two.local.set_members(members, NODE_4);
    let expected = Refusal::WrongIncarnation {
        node: NODE_4,
        known: Incarnation(7),
        shown: folder_id(NODE_4),
    };
    assert_eq!(two.wait_until_closed(NODE_4).await, expected);
    assert!(matches!(
        four.wait_for_refusal().await,
        Refusal::WrongIncarnation { .. }
    ));
}

#[actix_rt::test]
async fn a_removed_provisional_peer_is_disconnected() {
    let mut two = Node::new(lagging_node());
    let mut four = Node::new(new_node_4());
    let _to_two = four.dial(NODE_2, two.address);
    four.wait_until_connected(NODE_2).await;
    two.wait_for_accept(NODE_4).await;
    two.local.set_members(members_with_folders(), NODE_4);
    assert!(!two.local.witness(NODE_4, 1, None));
    assert_eq!(
        two.wait_until_closed(NODE_4).await,
        Refusal::Removed { node: NODE_4 }
    );
    assert_eq!(
        four.wait_for_refusal().await,
        Refusal::Removed { node: NODE_4 }
    );
}

/// Two nodes with different data folders claim the same id. The second is refused while the first is connected.
#[actix_rt::test]
async fn an_id_has_only_one_provisional_peer() {
    let mut two = Node::new(lagging_node());
    let mut first = Node::new(new_node_4());
    let mut second = Node::new(new_member(NODE_4, Incarnation(7)));
    let to_two = first.dial(NODE_2, two.address);
    first.wait_until_connected(NODE_2).await;
    two.wait_for_accept(NODE_4).await;
    let _seconds = second.dial(NODE_2, two.address);
    assert_eq!(
        second.wait_for_refusal().await,
        Refusal::DuplicateNode { node: NODE_4 }
    );
    assert!(to_two.is_connected());
    to_two.stop();
    second.wait_until_connected(NODE_2).await;
}

#[actix_rt::test]
async fn provisional_peers_belong_to_the_same_cluster() {
    let two = Node::new(lagging_node());
    let members = without_folders([NODE_1, NODE_2, NODE_3, NODE_4]);
    let cluster = Some(ClusterId(9));
    let other = LocalNode::new(
        NODE_4,
        folder_id(NODE_4),
        1,
        cluster,
        members,
        DiskState::default(),
    );
    let mut other = Node::new(other);
    let _to_two = other.dial(NODE_2, two.address);
    assert!(matches!(
        other.wait_for_refusal().await,
        Refusal::WrongCluster { .. }
    ));
}

#[actix_rt::test]
async fn the_number_of_provisional_peers_is_limited() {
    let mut two = Node::new(lagging_node());
    let mut guests: Vec<(Node, PeerSender)> = Vec::new();
    for id in (4..).take(MAX_PROVISIONAL_PEERS) {
        let id = NodeId(id);
        let mut guest = Node::new(new_member(id, folder_id(id)));
        let sender = guest.dial(NODE_2, two.address);
        guest.wait_until_connected(NODE_2).await;
        guests.push((guest, sender));
    }
    let last = NodeId(4 + MAX_PROVISIONAL_PEERS as u64);
    let mut last = Node::new(new_member(last, folder_id(last)));
    let _to_two = last.dial(NODE_2, two.address);
    assert_eq!(last.wait_for_refusal().await, Refusal::TooManyConnections);
    // Existing provisional peers can open more connections, and members do not count toward the limit.
    let _to_four = two.dial(NODE_4, guests[0].0.address);
    two.wait_until_connected(NODE_4).await;
    let mut one = Node::new(local_node(NODE_1));
    let _ones = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    // When one provisional peer disconnects, another one can connect.
    guests[1].1.stop();
    last.wait_until_connected(NODE_2).await;
}

/// If disconnected provisional peers were remembered, any host could exhaust memory with made-up ids.
#[test]
fn provisional_peers_are_remembered_only_while_they_are_connected() {
    let two = lagging_node();
    let process = new_node_4().handshake_info(NODE_2);
    two.validate(Side::Accepted, &process, None).unwrap();
    // If node 4 had been remembered, another process with the same start count would be refused as a copy.
    let other = new_node_4().handshake_info(NODE_2);
    assert_ne!(process.process_nonce, other.process_nonce);
    two.validate(Side::Accepted, &other, None).unwrap();
    let closer = CloseHandle::child_of(&CancellationToken::new());
    let admit = |theirs| two.register(Side::Accepted, Purpose::Urgent, theirs, None, &closer);
    let registration = admit(&process).unwrap();
    let refused = two.validate(Side::Accepted, &other, None).unwrap_err();
    assert_eq!(refused, Refusal::DuplicateNode { node: NODE_4 });
    drop(registration);
    drop(admit(&other).unwrap());
}

/// A node with a certificate that contains `name`.
fn node_with_tls_name(pki: &Pki, local: LocalNode, name: &str) -> Node {
    let files = pki.write_files(local.node(), &CertificateSpec::for_names(&[name]));
    let tls = Tls::load(files, Some(TlsName::new(name).unwrap())).unwrap();
    Node::new(local.with_tls(tls))
}

#[actix_rt::test]
async fn a_provisional_peer_can_use_any_certificate_from_the_ca() {
    let pki = Pki::new();
    let two = lagging_node().with_tls(pki.tls(NODE_2));
    let mut two = Node::new(two);
    let mut four = node_with_tls_name(&pki, new_node_4(), "fourth.example");
    four.local.advertise(four.address.to_string());

    let to_two = four.dial(NODE_2, two.address);
    two.wait_for_accept(NODE_4).await;
    let to_four = two.connect(NODE_4);
    two.wait_until_connected(NODE_4).await;

    // The entry that adds the member is appended but not committed, so the member's TLS name is not enforced yet.
    let local = two.local.clone();
    let set_members = |tls_name: Option<&str>| {
        let mut members = with_folders([NODE_1, NODE_2, NODE_3, NODE_4]);
        let name = tls_name.map(|name| TlsName::new(name).unwrap());
        members.get_mut(&NODE_4).unwrap().tls_name = name;
        local.set_members(members, NODE_4);
    };
    set_members(None);
    set_members(Some("fourth.example"));

    to_two.try_send(encode(&commit_frame(7))).unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(7)]);
    to_four.try_send(encode(&commit_frame(8))).unwrap();
    assert_eq!(four.next_batch().await.frames, [commit_frame(8)]);
    assert_eq!((to_two.stats().connects, to_four.stats().connects), (1, 1));

    // If the member has a different TLS name, the connected peer cannot be that member.
    set_members(Some("another.example"));
    let certificate = |ours| Refusal::Certificate {
        ours,
        problem: CertificateProblem::Name {
            expected: "another.example, but fourth.example".into(),
        },
    };
    assert_eq!(two.wait_until_closed(NODE_4).await, certificate(false));
    assert_eq!(four.wait_for_refusal().await, certificate(true));
    assert_eq!(two.wait_for_refusal().await, certificate(false));
}

#[actix_rt::test]
async fn a_provisional_peer_needs_a_certificate_from_the_ca() {
    let pki = Pki::new();
    let mut two = Node::new(lagging_node().with_tls(pki.tls(NODE_2)));
    let mut four = node_with_tls_name(&Pki::new(), new_node_4(), "fourth.example");
    let chain = |ours| Refusal::Certificate {
        ours,
        problem: CertificateProblem::Chain,
    };
    let _to_two = four.dial(NODE_2, two.address);
    assert_eq!(four.wait_for_refusal().await, chain(false));
    let _to_four = two.dial(NODE_4, four.address);
    assert_eq!(two.wait_for_refusal().await, chain(false));
}

/// A peer's TLS name can become known while its handshake is in progress.
#[test]
fn a_peer_that_becomes_a_member_during_the_handshake_needs_its_name() {
    let pki = Pki::new();
    let two = local_node(NODE_2).with_tls(pki.tls(NODE_2));
    let closer = CloseHandle::child_of(&CancellationToken::new());
    let theirs = local_node(NODE_1).handshake_info(NODE_2);
    for side in [Side::Accepted, Side::Dialled(NODE_1)] {
        let refused = two.register(side, Purpose::Main, &theirs, None, &closer);
        let expected = Refusal::Certificate {
            ours: false,
            problem: CertificateProblem::Missing,
        };
        assert_eq!(refused.unwrap_err(), expected);
    }
}
