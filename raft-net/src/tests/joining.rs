//! Tests for a node that is joining a cluster and has no id yet.

use std::net::SocketAddr;

use bytes::Bytes;
use test_support::asynchronous::{in_time, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{Receiver, channel};

use super::tls::{CertificateSpec, Pki, tls_node};
use super::{
    CLUSTER, NODE_1, NODE_2, NODE_3, Node, SHORT_TIMEOUT, TEST_TIMEOUT, commit_frame, encode,
    folder_id, local_node, test_limits,
};
use crate::handshake::read_frame;
use crate::{
    ConnectionAttempt, FrameDecoder, Inquiry, InquiryError, JoiningListener, Limits, Listener,
    PeerEvent, Refusal, Tls, TlsName, inquire,
};

/// A node that is joining a cluster.
struct Joiner {
    listener: JoiningListener,
    address: SocketAddr,
    inquiries: Receiver<Inquiry>,
    connection_attempts: Receiver<ConnectionAttempt>,
}

impl Joiner {
    fn new(tls: Option<Tls>, limits: Limits) -> Self {
        let bound = Listener::bind("127.0.0.1:0").unwrap();
        let address = bound.local_addr();
        let (inquiries, inquiries_told) = channel(8);
        let (dialled, dialled_told) = channel(8);
        Self {
            listener: bound
                .start_joining(tls, None, limits, inquiries, dialled)
                .unwrap(),
            address,
            inquiries: inquiries_told,
            connection_attempts: dialled_told,
        }
    }

    async fn next_inquiry(&mut self) -> Inquiry {
        let inquiry = tokio::time::timeout(TEST_TIMEOUT, self.inquiries.recv()).await;
        inquiry
            .expect("an inquiry arrives")
            .expect("the listener is running")
    }

    /// Answers the next inquiry.
    async fn answer_inquiry(&mut self, tls: Option<&Tls>) -> Result<Bytes, InquiryError> {
        let address = self.address.to_string();
        let limits = test_limits();
        let asked = inquire(&address, b"you?".as_slice().into(), tls, &limits);
        let answers = async {
            let inquiry = self.next_inquiry().await;
            assert_eq!(inquiry.data, b"you?".as_slice());
            inquiry.reply.send(Ok(b"yes".as_slice().into())).unwrap();
            inquiry.shown
        };
        let (asked, shown) = tokio::join!(asked, answers);
        assert_eq!(shown.is_some(), tls.is_some());
        asked
    }
}

async fn wait_for_refusal(node: &mut Node) -> Refusal {
    node.wait_for_event(|event| match event {
        PeerEvent::Refused { reason, .. } => Some(reason.clone()),
        _ => None,
    })
    .await
}

#[actix_rt::test]
async fn a_joining_node_receives_inquiries_and_learns_its_expected_id() {
    let mut joiner = Joiner::new(None, test_limits());
    assert_eq!(
        joiner.answer_inquiry(None).await.unwrap(),
        b"yes".as_slice()
    );
    let mut one = Node::new(local_node(NODE_1));
    let _to_three = one.dial(NODE_3, joiner.address);
    assert_eq!(wait_for_refusal(&mut one).await, Refusal::Joining);
    let dialled = tokio::time::timeout(TEST_TIMEOUT, joiner.connection_attempts.recv())
        .await
        .unwrap()
        .unwrap();
    let expected = ConnectionAttempt {
        from: NODE_1,
        to: NODE_3,
        cluster: Some(CLUSTER),
        known: Some(folder_id(NODE_3)),
        remote: dialled.remote,
    };
    assert_eq!(dialled, expected);
    assert_eq!(dialled.remote.ip(), joiner.address.ip());
}

/// A joining node learns that its id is 3, and keeps listening at the same address. Members that tried to connect
/// earlier can now reach it.
#[actix_rt::test]
async fn the_socket_stays_open_after_joining() {
    let mut joiner = Joiner::new(None, test_limits());
    let mut one = Node::new(local_node(NODE_1));
    let to_three = one.dial(NODE_3, joiner.address);
    assert_eq!(wait_for_refusal(&mut one).await, Refusal::Joining);

    // This connection is accepted before the inquiry's connection. It is still in its handshake when the listener
    // stops.
    let mut other = TcpStream::connect(joiner.address).await.unwrap();
    joiner.answer_inquiry(None).await.unwrap();

    let bound = tokio::time::timeout(TEST_TIMEOUT, joiner.listener.stop())
        .await
        .expect("it stops");
    assert_eq!(bound.local_addr(), joiner.address);
    let ended = tokio::time::timeout(TEST_TIMEOUT, other.read(&mut [0])).await;
    assert!(!matches!(ended.expect("it is cut"), Ok(1..)));
    assert!(in_time(joiner.inquiries.recv()).await.is_none());

    // New connections wait in the backlog of the socket.
    let mut early = TcpStream::connect(joiner.address).await.unwrap();
    early.write_all(b"what?").await.unwrap();
    let mut three = Node::with_listener(local_node(NODE_3), test_limits(), bound);
    one.wait_until_connected(NODE_3).await;
    to_three.try_send(encode(&commit_frame(1))).unwrap();
    assert_eq!(three.next_batch().await.frames, [commit_frame(1)]);

    let mut decoder = FrameDecoder::new(&Limits::default());
    let frame = in_time(read_frame(&mut early, &mut decoder)).await.unwrap();
    let refusal = Refusal::decode(&frame).unwrap();
    assert!(matches!(refusal, Refusal::Malformed { .. }), "{refusal}");
}

#[actix_rt::test]
async fn dropping_the_listener_releases_all_resources() {
    let joiner = Joiner::new(None, test_limits());
    let mut other = TcpStream::connect(joiner.address).await.unwrap();
    drop(joiner.listener);
    let ended = tokio::time::timeout(TEST_TIMEOUT, other.read(&mut [0])).await;
    assert!(!matches!(ended.expect("it is cut"), Ok(1..)));
    wait_until("a free port", async || {
        Listener::bind(joiner.address).is_ok()
    })
    .await;
}

#[actix_rt::test]
async fn unknown_hosts_cannot_overload_a_joining_node() {
    let narrow = Limits {
        handshakes_max: 4,
        connections_max: 6,
        handshake_timeout: SHORT_TIMEOUT,
        ..test_limits()
    };
    let mut joiner = Joiner::new(None, narrow);

    let mut others = Vec::new();
    for _ in 0..20 {
        others.push(TcpStream::connect(joiner.address).await.unwrap());
    }
    let mut refusal = async |at: usize| {
        let mut decoder = FrameDecoder::new(&Limits::default());
        let stream: &mut TcpStream = &mut others[at];
        let frame = tokio::time::timeout(TEST_TIMEOUT, read_frame(stream, &mut decoder)).await;
        Refusal::decode(&frame.unwrap().unwrap()).unwrap()
    };
    assert_eq!(refusal(0).await, Refusal::TooManyConnections);
    assert_eq!(refusal(19).await, Refusal::Slow { limit_ms: 3000 });

    // More nodes connect than the channel can hold, and the channel is not read.
    let hello = local_node(NODE_1)
        .handshake_info(NODE_3)
        .encode(crate::FrameKind::Hello, &test_limits())
        .unwrap();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(joiner.address).await.unwrap();
        stream.write_all(hello.as_bytes()).await.unwrap();
        let mut decoder = FrameDecoder::new(&Limits::default());
        let frame = in_time(read_frame(&mut stream, &mut decoder))
            .await
            .unwrap();
        assert_eq!(Refusal::decode(&frame).unwrap(), Refusal::Joining);
    }
    assert_eq!(joiner.connection_attempts.len(), 8);
    joiner.answer_inquiry(None).await.unwrap();
}

#[actix_rt::test]
async fn with_tls_unencrypted_connections_are_refused() {
    let pki = Pki::new();
    let name = TlsName::new("new.example").unwrap();
    let own = pki.write_files(NODE_3, &CertificateSpec::for_names(&["new.example"]));
    let own = Tls::load(own, Some(name)).unwrap();
    let mut joiner = Joiner::new(Some(own), test_limits());

    let leader = pki.tls(NODE_1);
    assert_eq!(
        joiner.answer_inquiry(Some(&leader)).await.unwrap(),
        b"yes".as_slice()
    );
    for tls in [None, Some(&Pki::new().tls(NODE_2))] {
        let address = joiner.address.to_string();
        let refused = inquire(&address, Bytes::new(), tls, &test_limits()).await;
        assert!(
            matches!(refused, Err(InquiryError::Refused { .. })),
            "{refused:?}"
        );
    }

    // This member knows the name in the certificate of the joining node.
    let mut one = tls_node(NODE_1, &leader);
    let mut members = super::members_with_folders();
    members.get_mut(&NODE_3).unwrap().tls_name = Some(TlsName::new("new.example").unwrap());
    one.local.set_members(members, NODE_3);
    let _to_three = one.dial(NODE_3, joiner.address);
    assert_eq!(wait_for_refusal(&mut one).await, Refusal::Joining);
    assert_eq!(
        in_time(joiner.connection_attempts.recv()).await.unwrap().to,
        NODE_3
    );
    assert!(joiner.inquiries.try_recv().is_err());
}
