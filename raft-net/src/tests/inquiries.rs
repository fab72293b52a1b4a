//! Tests for inquiries (single requests that need no handshake), including invalid ones, and for their answers.

use std::net::SocketAddr;

use bytes::Bytes;
use test_support::asynchronous::{in_time, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::codec::encode_unchecked;
use super::tls::{CertificateSpec, Pki, tls_node};
use super::{
    NODE_1, NODE_2, Node, SHORT_TIMEOUT, TEST_TIMEOUT, commit_frame, encode, local_node,
    set_address_of, test_limits,
};
use crate::handshake::read_frame;
use crate::inquiry::MAX_INQUIRIES;
use crate::{
    CertificateProblem, DialError, DisconnectReason, EncodeError, FrameDecoder, FrameKind,
    GetListenerStats, INQUIRY_ANSWER_LEN_MAX, INQUIRY_LEN_MAX, Inquiry, InquiryError, Limits,
    Refusal, Tls, TlsName, inquire,
};

/// Limits with short timeouts.
fn short_timeouts() -> Limits {
    Limits {
        handshake_timeout: SHORT_TIMEOUT,
        ..test_limits()
    }
}

/// Sends an inquiry in the background.
fn spawn_inquiry(address: SocketAddr, data: Vec<u8>, tls: Option<&Tls>) -> InquiryTask {
    let tls = tls.cloned();
    actix_rt::spawn(async move {
        let address = address.to_string();
        inquire(&address, data.into(), tls.as_ref(), &test_limits()).await
    })
}

type InquiryTask = JoinHandle<Result<Bytes, InquiryError>>;

async fn wait_for_answer(asked: InquiryTask) -> Result<Bytes, InquiryError> {
    let answer = tokio::time::timeout(TEST_TIMEOUT, asked).await;
    answer.expect("every wait ends").unwrap()
}

impl Node {
    async fn next_inquiry(&mut self) -> Inquiry {
        let inquiry = tokio::time::timeout(TEST_TIMEOUT, self.inquiries.recv()).await;
        inquiry
            .expect("an inquiry arrives")
            .expect("the sink exists")
    }
}

fn expect_refusal(answer: Result<Bytes, InquiryError>) -> Refusal {
    match answer {
        Err(InquiryError::Refused { refusal, .. }) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

#[actix_rt::test]
async fn an_inquiry_is_answered_and_creates_no_peer() {
    let mut two = Node::new(local_node(NODE_2));
    for (question, answer) in [(0, 0), (5, 300), (INQUIRY_LEN_MAX, INQUIRY_ANSWER_LEN_MAX)] {
        let asked = spawn_inquiry(two.address, vec![7; question], None);
        let inquiry = two.next_inquiry().await;
        assert_eq!(inquiry.data, vec![7; question]);
        assert_eq!(
            (inquiry.remote.ip(), inquiry.shown),
            (two.address.ip(), None)
        );
        inquiry.reply.send(Ok(vec![8; answer].into())).unwrap();
        assert_eq!(wait_for_answer(asked).await.unwrap(), vec![8; answer]);
    }
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    let counts = (stats.visits, stats.accepted, stats.refused.len());
    assert_eq!(counts, (3, 0, 0));
    assert!(two.events.try_recv().is_err());
}

#[actix_rt::test]
async fn inquiries_can_use_names() {
    let mut two = Node::new(local_node(NODE_2));
    set_address_of("two.example:1", two.address);
    let asked = async { inquire("two.example:1", Bytes::new(), None, &test_limits()).await };
    let answers = async { two.next_inquiry().await.reply.send(Ok(Bytes::new())) };
    let (asked, _) = tokio::join!(asked, answers);
    asked.unwrap();
}

#[actix_rt::test]
async fn both_sides_learn_why_an_inquiry_was_refused() {
    let mut two = Node::new(local_node(NODE_2));
    let asked = spawn_inquiry(two.address, vec![], None);
    two.next_inquiry()
        .await
        .reply
        .send(Err(Refusal::NoJoins))
        .unwrap();
    assert_eq!(
        expect_refusal(wait_for_answer(asked).await),
        Refusal::NoJoins
    );
    let sent = two.next_refused_connection().await;
    assert_eq!(sent, (None, Refusal::NoJoins));
}

#[actix_rt::test]
async fn an_inquiry_without_a_reply_is_closed() {
    let mut two = Node::new(local_node(NODE_2));
    let asked = spawn_inquiry(two.address, vec![], None);
    drop(two.next_inquiry().await);
    let ended = wait_for_answer(asked).await;
    let closed = |error: &InquiryError| {
        matches!(
            error,
            InquiryError::Unreachable(DialError::Handshake { source, .. }) if source.is_reset()
        )
    };
    assert!(ended.as_ref().is_err_and(closed), "{ended:?}");
}

#[actix_rt::test]
async fn inquiries_that_are_too_long_are_neither_sent_nor_accepted() {
    let mut two = Node::new(local_node(NODE_2));
    let unsaid = wait_for_answer(spawn_inquiry(
        two.address,
        vec![7; INQUIRY_LEN_MAX + 1],
        None,
    ))
    .await;
    assert!(matches!(
        unsaid,
        Err(InquiryError::Question(EncodeError::Payload { .. }))
    ));
    for len in [INQUIRY_LEN_MAX + 1, 5 << 10, 1 << 20] {
        let mut stream = TcpStream::connect(two.address).await.unwrap();
        let data = vec![7; len];
        let frame = encode_unchecked(FrameKind::Visit, &[serde_bytes::Bytes::new(&data)]);
        // The connection may be refused before everything was sent.
        let _ = stream.write_all(&frame).await;
        let (_, reason) = two.next_refused_connection().await;
        assert!(matches!(reason, Refusal::Malformed { .. }), "{reason}");
    }
    assert!(two.inquiries.try_recv().is_err());
}

#[actix_rt::test]
async fn invalid_inquiries_are_refused_with_the_reason() {
    let mut two = Node::new(local_node(NODE_2));
    let answer = encode_unchecked(FrameKind::VisitAnswer, &[serde_bytes::Bytes::new(b"")]);
    let bodies = [
        encode_unchecked(FrameKind::Visit, &[1]),
        encode_unchecked(FrameKind::Visit, &(1, 2)),
        answer,
    ];
    for frame in bodies {
        let mut stream = TcpStream::connect(two.address).await.unwrap();
        stream.write_all(&frame).await.unwrap();
        let (_, reason) = two.next_refused_connection().await;
        assert!(matches!(reason, Refusal::Malformed { .. }), "{reason}");
    }
    assert!(two.inquiries.try_recv().is_err());
}

/// Connects to `address`, and sends only the first part of an inquiry.
async fn send_partial_inquiry(address: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let frame = encode_unchecked(FrameKind::Visit, &[serde_bytes::Bytes::new(b"who?")]);
    stream.write_all(&frame).await.unwrap();
    stream
}

async fn read_refusal(stream: &mut TcpStream) -> Refusal {
    let mut decoder = FrameDecoder::new(&Limits::default());
    let frame = tokio::time::timeout(TEST_TIMEOUT, read_frame(stream, &mut decoder)).await;
    Refusal::decode(&frame.unwrap().unwrap()).unwrap()
}

#[actix_rt::test]
async fn the_number_of_inquiries_is_limited_and_does_not_affect_peers() {
    let mut two = Node::new(local_node(NODE_2));
    let mut under_way = Vec::new();
    for _ in 0..MAX_INQUIRIES {
        let stream = send_partial_inquiry(two.address).await;
        under_way.push((two.next_inquiry().await, stream));
    }
    let further = wait_for_answer(spawn_inquiry(two.address, vec![], None)).await;
    assert_eq!(expect_refusal(further), Refusal::TooManyConnections);
    let mut one = Node::new(local_node(NODE_1));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    to_two.try_send(encode(&commit_frame(1))).unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(1)]);
    // Once one inquiry has been answered, another one is accepted.
    let (inquiry, mut stream) = under_way.remove(0);
    inquiry.reply.send(Ok(Bytes::new())).unwrap();
    in_time(stream.read_to_end(&mut Vec::new())).await.unwrap();
    drop(stream);
    ask_until_answered(&mut two).await;
}

/// Repeats an inquiry until the node has room for it. Then answers the inquiry before its timeout.
async fn ask_until_answered(node: &mut Node) {
    wait_until("an answer", async || {
        let mut asked = spawn_inquiry(node.address, vec![], None);
        let answer = tokio::select! {
            inquiry = node.inquiries.recv() => {
                let _ = inquiry.unwrap().reply.send(Ok(Bytes::new()));
                wait_for_answer(asked).await
            }
            answer = &mut asked => answer.unwrap(),
        };
        answer.is_ok()
    })
    .await;
}

#[actix_rt::test]
async fn an_inquiry_that_is_not_answered_in_time_is_closed() {
    let mut two = Node::with_limits(local_node(NODE_2), short_timeouts());
    let mut under_way = Vec::new();
    for _ in 0..MAX_INQUIRIES {
        let stream = send_partial_inquiry(two.address).await;
        under_way.push((two.next_inquiry().await, stream));
    }
    for (_, stream) in &mut under_way {
        assert_eq!(read_refusal(stream).await, Refusal::Slow { limit_ms: 3000 });
    }
    ask_until_answered(&mut two).await;
    // This answer comes after the timeout, so it can no longer be sent.
    let (late, _) = under_way.remove(0);
    assert!(late.reply.send(Ok(Bytes::new())).is_err());
}

#[actix_rt::test]
async fn a_sender_that_does_not_read_the_answer_is_closed() {
    let mut two = Node::with_limits(local_node(NODE_2), short_timeouts());
    let mut deaf = Vec::new();
    for _ in 0..MAX_INQUIRIES {
        deaf.push(send_partial_inquiry(two.address).await);
        let answer = vec![8; INQUIRY_ANSWER_LEN_MAX];
        // This fails if the timeout has already closed the connection.
        let _ = two.next_inquiry().await.reply.send(Ok(answer.into()));
    }
    // All inquiry permits stay in use until the timeout.
    ask_until_answered(&mut two).await;
}

#[actix_rt::test]
async fn unknown_hosts_can_evict_an_inquiry_but_not_a_peer() {
    let narrow = Limits {
        handshakes_max: 2,
        connections_max: 3,
        ..test_limits()
    };
    let mut two = Node::with_limits(local_node(NODE_2), narrow);
    let mut next_inquiry = send_partial_inquiry(two.address).await;
    let inquiry = two.next_inquiry().await;
    let mut others = Vec::new();
    for _ in 0..4 {
        others.push(TcpStream::connect(two.address).await.unwrap());
    }
    assert_eq!(
        read_refusal(&mut next_inquiry).await,
        Refusal::TooManyConnections
    );
    drop((inquiry, others));
}

/// Starts a fake node that sends `answer` on every connection, and then closes the connection if `closes` is set.
async fn fake_node(answer: Vec<u8>, closes: bool) -> SocketAddr {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    actix_rt::spawn(async move {
        let mut kept = Vec::new();
        while let Ok((mut stream, _)) = socket.accept().await {
            let mut decoder = FrameDecoder::new(&Limits::default());
            in_time(read_frame(&mut stream, &mut decoder))
                .await
                .unwrap();
            let _ = stream.write_all(&answer).await;
            if !closes {
                kept.push(stream);
            }
        }
    });
    address
}

#[actix_rt::test]
async fn servers_without_inquiry_support_are_detected() {
    let refusal = Refusal::Malformed {
        what: "unknown kind of frame 7".into(),
    };
    let frame = refusal.encode(&test_limits()).unwrap();
    let address = fake_node(frame.as_bytes().to_vec(), true).await;
    let answer = wait_for_answer(spawn_inquiry(address, vec![], None)).await;
    assert!(
        matches!(&answer, Err(InquiryError::NotUnderstood { address: at }) if *at == address.to_string()),
        "{answer:?}"
    );
}

#[actix_rt::test]
async fn a_leader_that_calls_the_joining_node_too_old_is_too_old_itself() {
    let refusal = Refusal::Other {
        number: Refusal::PROGRAM_TOO_OLD,
        text: "the cluster uses features that this node's program does not have".into(),
    };
    let frame = refusal.encode(&test_limits()).unwrap();
    let address = fake_node(frame.as_bytes().to_vec(), true).await;

    let answer = wait_for_answer(spawn_inquiry(address, vec![], None)).await;
    let Err(InquiryError::Refused { refusal, .. }) = answer else {
        panic!("{answer:?}");
    };
    let text = refusal.to_string();
    assert!(text.starts_with("the leader runs a release"), "{text}");
}

#[actix_rt::test]
async fn invalid_answers_are_rejected_without_large_allocations() {
    let data = vec![8; INQUIRY_ANSWER_LEN_MAX + 1];
    let too_long = encode_unchecked(FrameKind::VisitAnswer, &[serde_bytes::Bytes::new(&data)]);
    let mut claims = too_long.clone();
    claims[16..20].copy_from_slice(&u32::MAX.to_be_bytes());
    let welcome = local_node(NODE_2)
        .handshake_info(NODE_1)
        .encode(FrameKind::Welcome, &test_limits())
        .unwrap();

    for (bytes, name) in [
        (too_long, "payload"),
        (claims, "too_long"),
        (welcome.as_bytes().to_vec(), "out_of_place"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec(), "magic"),
        (encode_unchecked(FrameKind::VisitAnswer, &(1, 2)), "body"),
    ] {
        let answer =
            wait_for_answer(spawn_inquiry(fake_node(bytes, false).await, vec![], None)).await;
        match answer {
            Err(InquiryError::Unreachable(DialError::Handshake {
                source: DisconnectReason::Malformed(error),
                ..
            })) => assert_eq!(error.name(), name),
            other => panic!("{name}: {other:?}"),
        }
    }
}

#[actix_rt::test]
async fn waiting_for_an_answer_has_a_timeout() {
    for half in [&b""[..], &b"rAFt\0\x0a\0\0"[..]] {
        let address = fake_node(half.to_vec(), false).await.to_string();
        let answer = inquire(&address, Bytes::new(), None, &short_timeouts()).await;
        let stalled = |error: &InquiryError| {
            matches!(
                error,
                InquiryError::Unreachable(DialError::Handshake {
                    source: DisconnectReason::Stalled(_),
                    ..
                })
            )
        };
        assert!(answer.as_ref().is_err_and(stalled), "{answer:?}");
    }
    let gone = {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        socket.local_addr().unwrap()
    };
    let unreachable = wait_for_answer(spawn_inquiry(gone, vec![], None)).await;
    assert!(matches!(
        unreachable,
        Err(InquiryError::Unreachable(DialError::Connect { .. }))
    ));
}

#[actix_rt::test]
async fn the_names_in_the_certificate_of_a_sender_can_be_checked() {
    let pki = Pki::new();
    // The sender of an inquiry does not check the name in the receiver's certificate.
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));
    let files = pki.write_files(
        NODE_1,
        &CertificateSpec::for_names(&["new.example", "*.shop.example"]),
    );
    let tls = Tls::load(files, None).unwrap();
    let asked = spawn_inquiry(two.address, b"join".to_vec(), Some(&tls));
    let inquiry = two.next_inquiry().await;
    let shown = inquiry.shown.expect("a certificate");
    let holds = |name: &str| shown.holds(&TlsName::new(name).unwrap());
    assert!(holds("new.example") && holds("till.shop.example"));
    assert!(!holds("node-3") && !holds("shop.example") && !holds("example"));
    inquiry
        .reply
        .send(Ok(vec![8; INQUIRY_ANSWER_LEN_MAX].into()))
        .unwrap();
    assert_eq!(
        wait_for_answer(asked).await.unwrap().len(),
        INQUIRY_ANSWER_LEN_MAX
    );
}

#[actix_rt::test]
async fn inquiries_need_a_certificate_from_the_ca() {
    let pki = Pki::new();
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));
    let foreign = Pki::new().tls(NODE_1);
    let certificate = |ours| Refusal::Certificate {
        ours,
        problem: CertificateProblem::Chain,
    };
    // The sender refuses the certificate of the receiver first.
    let answer = wait_for_answer(spawn_inquiry(two.address, vec![], Some(&foreign))).await;
    assert_eq!(expect_refusal(answer), certificate(false));
    assert_eq!(
        two.next_refused_connection().await,
        (None, certificate(true))
    );
    let answer = wait_for_answer(spawn_inquiry(two.address, vec![], None)).await;
    assert_eq!(expect_refusal(answer), Refusal::TlsWanted);
    let plain = Node::new(local_node(NODE_1));
    let answer = wait_for_answer(spawn_inquiry(plain.address, vec![], Some(&foreign))).await;
    assert_eq!(expect_refusal(answer), Refusal::NoTls);
    assert!(two.inquiries.try_recv().is_err());
}
