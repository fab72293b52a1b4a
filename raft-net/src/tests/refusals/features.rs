//! Peers that lack one of the required features, or the lowest library version.

use test_support::asynchronous::in_time;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::handshakes::refusal_for;
use super::*;
use crate::dial::{ConnectionError, connect_peer};
use crate::local::Purpose;
use crate::transport::close::CloseHandle;
use crate::{Abilities, Listener};

const PURPOSES: [Purpose; 3] = [Purpose::Main, Purpose::Urgent, Purpose::Snapshot];

/// Returns one node for each missing bit, one for each library version below 4, and one that sends no abilities at all.
fn old_nodes(id: NodeId) -> impl Iterator<Item = LocalNode> {
    let lacking_a_feature = (0..=6).map(|bit| Abilities {
        features: !(1 << bit),
        ..Abilities::required()
    });
    let with_an_old_version = (0..4).map(|library_version| Abilities {
        library_version,
        ..Abilities::required()
    });

    lacking_a_feature
        .chain(with_an_old_version)
        .chain([Abilities::default()])
        .map(move |abilities| {
            let local = local_node(id);
            local.set_abilities(abilities);
            local
        })
}

#[track_caller]
fn assert_too_old(refusal: &Refusal, node: NodeId) {
    assert_eq!(refusal.number(), 31, "{refusal}");

    let text = refusal.to_string();
    assert!(text.starts_with(&format!("node {node} runs")), "{text}");
    assert!(
        text.contains("as docs/older-releases.md describes"),
        "{text}"
    );
}

#[actix_rt::test]
async fn a_hello_without_a_required_feature_is_refused() {
    for old in old_nodes(NODE_1) {
        let mut two = Node::new(local_node(NODE_2));
        for purpose in PURPOSES {
            let hello = old.handshake_info(NODE_2);
            let hello = hello.encode(purpose.hello(), &test_limits()).unwrap();
            let received = refusal_for(&two, hello.as_bytes()).await;

            assert_too_old(&received, NODE_1);
            assert_eq!(
                two.next_refused_connection().await,
                (Some(NODE_1), received)
            );
        }
        assert_eq!(two.local.abilities_of(NODE_1), None);
    }
}

#[actix_rt::test]
async fn a_welcome_without_a_required_feature_is_refused() {
    let limits = test_limits();
    let one = local_node(NODE_1);
    let closer = CloseHandle::child_of(&CancellationToken::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();

    for old in old_nodes(NODE_2) {
        for purpose in PURPOSES {
            let dial = connect_peer(NODE_2, &address, purpose, &one, &limits, &closer);
            let answer = welcome_and_read_refusal(&listener, &old);
            let (dialled, received) = in_time(async { tokio::join!(dial, answer) }).await;

            assert_too_old(&received, NODE_2);
            assert!(matches!(dialled, Err(ConnectionError::Refused(sent)) if sent == received));
        }
    }
    assert_eq!(one.abilities_of(NODE_2), None);
}

/// Accepts a connection of node 1 as the node `old`, and returns the refusal that follows the handshake.
async fn welcome_and_read_refusal(listener: &TcpListener, old: &LocalNode) -> Refusal {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut decoder = FrameDecoder::new(&Limits::default());
    read_frame(&mut stream, &mut decoder).await.unwrap();

    let welcome = old.handshake_info(NODE_1);
    let welcome = welcome.encode(FrameKind::Welcome, &test_limits()).unwrap();
    stream.write_all(welcome.as_bytes()).await.unwrap();

    let confirm = read_frame(&mut stream, &mut decoder).await.unwrap();
    assert_eq!(confirm.kind, FrameKind::Confirm);
    let refuse = read_frame(&mut stream, &mut decoder).await.unwrap();
    Refusal::decode(&refuse).unwrap()
}

/// Without the report, a node with an empty folder would create a second cluster.
#[actix_rt::test]
async fn a_node_without_an_id_refuses_an_old_member_but_reports_its_cluster() {
    for old in old_nodes(NODE_1) {
        let bound = Listener::bind("127.0.0.1:0").unwrap();
        let address = bound.local_addr();
        let (inquiries, _unread) = mpsc::channel(1);
        let (attempt_sender, mut attempts) = mpsc::channel(1);
        let _listener = bound
            .start_joining(None, None, test_limits(), inquiries, attempt_sender)
            .unwrap();

        let mut old = Node::new(old);
        let _sender = old.dial(NODE_3, address);
        assert_too_old(&old.next_refusal().await, NODE_1);
        assert_eq!(attempts.try_recv().unwrap().cluster, Some(CLUSTER));
    }
}

#[actix_rt::test]
async fn an_old_node_that_has_dialled_the_wrong_address_learns_that_first() {
    let old = old_nodes(NODE_1).next().unwrap();
    let (received, _) = exchange_refusals(old, NODE_3, local_node(NODE_2)).await;

    let expected = Refusal::NotMe {
        asked: NODE_3,
        am: NODE_2,
    };
    assert_eq!(received, expected);
}
