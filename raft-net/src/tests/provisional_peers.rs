//! Nodes of the same cluster that are not known as members yet.

use std::time::{Duration, Instant};

use raft_core::{ClusterId, Incarnation, LogIndex, NodeId, Term};
use tokio_util::sync::CancellationToken;

use super::tls::{CertificateSpec, Pki};
use super::{
    CLUSTER, Node, ONE, TEST_TIMEOUT, THREE, TWO, commit, encode, folder, known, local,
    members_with_folders, with_folders, without_folders,
};
use crate::local::{MAX_PROVISIONAL_PEERS, Purpose, Side};
use crate::transport::close::Closer;
use crate::{
    CertificateProblem, Claim, DisconnectReason, DiskState, LocalNode, PeerEvent, PeerHello,
    PeerSender, Refusal, Tls, TlsName,
};

const FOUR: NodeId = NodeId(4);

/// A node that has joined after node 3, and knows all members.
fn new_member(node: NodeId, incarnation: Incarnation) -> LocalNode {
    let mut members = members_with_folders();
    members.insert(node, known(node, Some(incarnation)));
    LocalNode::new(
        node,
        incarnation,
        1,
        Some(CLUSTER),
        members,
        DiskState::default(),
    )
}

fn four() -> LocalNode {
    new_member(FOUR, folder(FOUR))
}

/// Node 2 with a log that is behind: it only knows nodes 1 to 3.
fn lagging_node() -> LocalNode {
    let two = local(TWO);
    two.set_members(members_with_folders(), THREE);
    two
}

impl Node {
    async fn refusal(&mut self) -> Refusal {
        self.event(|event| match event {
            PeerEvent::Refused { reason, .. } => Some(reason.clone()),
            _ => None,
        })
        .await
    }

    /// Waits for the connection from `from`.
    async fn wait_for_accept(&mut self, from: NodeId) -> PeerHello {
        self.event(|event| match event {
            PeerEvent::Accepted { peer, hello } if *peer == from => Some(hello.clone()),
            _ => None,
        })
        .await
    }

    /// Waits until the connection from `from` was closed, and returns the reason.
    async fn closed(&mut self, from: NodeId) -> Refusal {
        self.event(|event| match event {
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
    let began = Instant::now();
    while local.witness(FOUR, 1, None) || !local.addresses(FOUR).is_empty() {
        assert!(began.elapsed() < TEST_TIMEOUT, "it is remembered");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[actix_rt::test]
async fn a_new_member_that_is_not_known_yet_is_accepted() {
    let (mut two, mut four) = (Node::new(lagging_node()), Node::new(four()));
    four.local.advertise(four.address.to_string());
    let to_two = four.dial(TWO, two.address);
    four.connected(TWO).await;
    let hello = two.wait_for_accept(FOUR).await;
    assert_eq!(hello.address, four.address.to_string());
    to_two.try_send(encode(&commit(7))).unwrap();
    let batch = two.batch().await;
    assert_eq!((batch.from, batch.frames), (FOUR, vec![commit(7)]));
    let claim = Claim {
        term: Term(1),
        through: LogIndex(1),
    };
    assert!(two.local.witness(FOUR, 1, Some(claim)));
    // A node sends frames only on connections that it has opened, so node 2 connects to the advertised address.
    let to_four = two.connect(FOUR);
    two.connected(FOUR).await;
    to_four.try_send(encode(&commit(8))).unwrap();
    assert_eq!(four.batch().await.frames, [commit(8)]);
    // Once node 4 has disconnected, node 2 forgets it.
    to_four.stop();
    to_two.stop();
    wait_until_forgotten(&two.local).await;
}

#[actix_rt::test]
async fn the_connection_of_a_provisional_peer_stays_when_it_becomes_a_member() {
    let (mut two, mut four) = (Node::new(lagging_node()), Node::new(four()));
    let to_two = four.dial(TWO, two.address);
    four.connected(TWO).await;
    two.wait_for_accept(FOUR).await;
    two.local
        .set_members(with_folders([ONE, TWO, THREE, FOUR]), FOUR);
    to_two.try_send(encode(&commit(7))).unwrap();
    assert_eq!(two.batch().await.frames, [commit(7)]);
    assert_eq!(to_two.stats().connects, 1);
    // Node 4 is now a member, so it is remembered after it disconnects.
    to_two.stop();
    to_two.stopped().await;
    assert!(two.local.witness(FOUR, 1, None));
}

#[actix_rt::test]
async fn a_provisional_peer_is_disconnected_if_it_does_not_match_the_member() {
    let (mut two, mut four) = (Node::new(lagging_node()), Node::new(four()));
    let _to_two = four.dial(TWO, two.address);
    four.connected(TWO).await;
    two.wait_for_accept(FOUR).await;
    let mut members = members_with_folders();
    members.insert(FOUR, known(FOUR, Some(Incarnation(7))));
    two.local.set_members(members, FOUR);
    let expected = Refusal::WrongIncarnation {
        node: FOUR,
        known: Incarnation(7),
        shown: folder(FOUR),
    };
    assert_eq!(two.closed(FOUR).await, expected);
    assert!(matches!(
        four.refusal().await,
        Refusal::WrongIncarnation { .. }
    ));
}

#[actix_rt::test]
async fn a_removed_provisional_peer_is_disconnected() {
    let (mut two, mut four) = (Node::new(lagging_node()), Node::new(four()));
    let _to_two = four.dial(TWO, two.address);
    four.connected(TWO).await;
    two.wait_for_accept(FOUR).await;
    two.local.set_members(members_with_folders(), FOUR);
    assert!(!two.local.witness(FOUR, 1, None));
    assert_eq!(two.closed(FOUR).await, Refusal::Removed { node: FOUR });
    assert_eq!(four.refusal().await, Refusal::Removed { node: FOUR });
}

/// Two data folders were given the same id, so one of them does not belong to a member.
#[actix_rt::test]
async fn an_id_has_only_one_provisional_peer() {
    let mut two = Node::new(lagging_node());
    let mut first = Node::new(four());
    let mut second = Node::new(new_member(FOUR, Incarnation(7)));
    let to_two = first.dial(TWO, two.address);
    first.connected(TWO).await;
    two.wait_for_accept(FOUR).await;
    let _seconds = second.dial(TWO, two.address);
    assert_eq!(
        second.refusal().await,
        Refusal::DuplicateNode { node: FOUR }
    );
    assert!(to_two.is_connected());
    to_two.stop();
    second.connected(TWO).await;
}

#[actix_rt::test]
async fn provisional_peers_belong_to_the_same_cluster() {
    let two = Node::new(lagging_node());
    let members = without_folders([ONE, TWO, THREE, FOUR]);
    let cluster = Some(ClusterId(9));
    let other = LocalNode::new(
        FOUR,
        folder(FOUR),
        1,
        cluster,
        members,
        DiskState::default(),
    );
    let mut other = Node::new(other);
    let _to_two = other.dial(TWO, two.address);
    assert!(matches!(
        other.refusal().await,
        Refusal::WrongCluster { .. }
    ));
}

#[actix_rt::test]
async fn the_number_of_provisional_peers_is_limited() {
    let mut two = Node::new(lagging_node());
    let mut guests: Vec<(Node, PeerSender)> = Vec::new();
    for id in (4..).take(MAX_PROVISIONAL_PEERS) {
        let id = NodeId(id);
        let mut guest = Node::new(new_member(id, folder(id)));
        let sender = guest.dial(TWO, two.address);
        guest.connected(TWO).await;
        guests.push((guest, sender));
    }
    let last = NodeId(4 + MAX_PROVISIONAL_PEERS as u64);
    let mut last = Node::new(new_member(last, folder(last)));
    let _to_two = last.dial(TWO, two.address);
    assert_eq!(last.refusal().await, Refusal::TooManyConnections);
    // Existing provisional peers can open more connections, and members do not count toward the limit.
    let _to_four = two.dial(FOUR, guests[0].0.address);
    two.connected(FOUR).await;
    let mut one = Node::new(local(ONE));
    let _ones = one.dial(TWO, two.address);
    one.connected(TWO).await;
    // When one provisional peer disconnects, another one can connect.
    guests[1].1.stop();
    last.connected(TWO).await;
}

/// If disconnected provisional peers were remembered, any host could exhaust memory with made-up ids.
#[test]
fn provisional_peers_are_remembered_only_while_they_are_connected() {
    let two = lagging_node();
    let process = four().handshake_info(TWO);
    two.validate(Side::Accepted, &process, None).unwrap();
    // If node 4 had been remembered, another process with the same start count would be refused as a copy.
    let other = four().handshake_info(TWO);
    assert_ne!(process.run, other.run);
    two.validate(Side::Accepted, &other, None).unwrap();
    let closer = Closer::child_of(&CancellationToken::new());
    let admit = |theirs| two.register(Side::Accepted, Purpose::Urgent, theirs, None, &closer);
    let registration = admit(&process).unwrap();
    let refused = two.validate(Side::Accepted, &other, None).unwrap_err();
    assert_eq!(refused, Refusal::DuplicateNode { node: FOUR });
    drop(registration);
    drop(admit(&other).unwrap());
}

/// A node with a certificate that contains `name`.
fn node_with_tls_name(pki: &Pki, local: LocalNode, name: &str) -> Node {
    let files = pki.write_files(local.node(), &CertificateSpec::of(&[name]));
    let tls = Tls::load(files, Some(TlsName::new(name).unwrap())).unwrap();
    Node::new(local.with_tls(tls))
}

#[actix_rt::test]
async fn a_provisional_peer_can_use_any_certificate_from_the_ca() {
    let pki = Pki::new();
    let two = lagging_node().with_tls(pki.tls(TWO));
    let mut two = Node::new(two);
    let mut four = node_with_tls_name(&pki, four(), "fourth.example");
    four.local.advertise(four.address.to_string());
    let to_two = four.dial(TWO, two.address);
    two.wait_for_accept(FOUR).await;
    let to_four = two.connect(FOUR);
    two.connected(FOUR).await;
    // The entry that adds the member is appended but not committed, so the member's TLS name is not enforced yet.
    let local = two.local.clone();
    let set_members = |tls_name: Option<&str>| {
        let mut members = with_folders([ONE, TWO, THREE, FOUR]);
        let name = tls_name.map(|name| TlsName::new(name).unwrap());
        members.get_mut(&FOUR).unwrap().tls_name = name;
        local.set_members(members, FOUR);
    };
    set_members(None);
    set_members(Some("fourth.example"));
    to_two.try_send(encode(&commit(7))).unwrap();
    assert_eq!(two.batch().await.frames, [commit(7)]);
    to_four.try_send(encode(&commit(8))).unwrap();
    assert_eq!(four.batch().await.frames, [commit(8)]);
    assert_eq!((to_two.stats().connects, to_four.stats().connects), (1, 1));
    // If the member has a different TLS name, the connected peer cannot be that member.
    set_members(Some("another.example"));
    let certificate = |ours| Refusal::Certificate {
        ours,
        problem: CertificateProblem::Name {
            expected: "another.example, but fourth.example".into(),
        },
    };
    assert_eq!(two.closed(FOUR).await, certificate(false));
    assert_eq!(four.refusal().await, certificate(true));
    assert_eq!(two.refusal().await, certificate(false));
}

#[actix_rt::test]
async fn a_provisional_peer_needs_a_certificate_from_the_ca() {
    let pki = Pki::new();
    let mut two = Node::new(lagging_node().with_tls(pki.tls(TWO)));
    let mut four = node_with_tls_name(&Pki::new(), four(), "fourth.example");
    let chain = |ours| Refusal::Certificate {
        ours,
        problem: CertificateProblem::Chain,
    };
    let _to_two = four.dial(TWO, two.address);
    assert_eq!(four.refusal().await, chain(false));
    let _to_four = two.dial(FOUR, four.address);
    assert_eq!(two.refusal().await, chain(false));
}

/// A peer's TLS name can become known while its handshake is in progress.
#[test]
fn a_peer_that_becomes_a_member_during_the_handshake_needs_its_name() {
    let pki = Pki::new();
    let two = local(TWO).with_tls(pki.tls(TWO));
    let closer = Closer::child_of(&CancellationToken::new());
    let theirs = local(ONE).handshake_info(TWO);
    for side in [Side::Accepted, Side::Dialled(ONE)] {
        let refused = two.register(side, Purpose::Main, &theirs, None, &closer);
        let expected = Refusal::Certificate {
            ours: false,
            problem: CertificateProblem::Missing,
        };
        assert_eq!(refused.unwrap_err(), expected);
    }
}
