//! Handshakes that are invalid, too slow, or of another version.

use test_support::asynchronous::in_time;

use super::*;

/// Sends `bytes` to `node`, and returns the refusal with which it responds.
pub(super) async fn refusal_for(node: &Node, bytes: &[u8]) -> Refusal {
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut decoder = FrameDecoder::new(&Limits::default());
    let frame = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    assert_eq!(
        in_time(stream.read(&mut [0])).await.unwrap(),
        0,
        "it ends the connection"
    );
    Refusal::decode(&frame).unwrap()
}

#[actix_rt::test]
async fn a_peer_without_a_common_version_is_refused() {
    let mut two = Node::new(local_node(NODE_2));
    let from_the_future = HandshakeInfo {
        version_min: 2,
        version_max: 3,
        ..local_node(NODE_1).handshake_info(NODE_2)
    };
    let hello = from_the_future
        .encode(FrameKind::Hello, &test_limits())
        .unwrap();

    let received = refusal_for(&two, hello.as_bytes()).await;
    let expected = Refusal::Version {
        theirs_min: 1,
        theirs_max: 1,
        ours_min: 2,
        ours_max: 3,
    };
    assert_eq!(received, expected);

    let expected = Refusal::Version {
        theirs_min: 2,
        theirs_max: 3,
        ours_min: 1,
        ours_max: 1,
    };
    assert_eq!(
        two.next_refused_connection().await,
        (Some(NODE_1), expected)
    );
}

#[actix_rt::test]
async fn a_peer_that_also_supports_a_later_version_is_accepted() {
    let mut two = Node::new(local_node(NODE_2));
    let newer = HandshakeInfo {
        version_max: 3,
        ..local_node(NODE_1).handshake_info(NODE_2)
    };
    let hello = newer.encode(FrameKind::Hello, &test_limits()).unwrap();
    let mut stream = TcpStream::connect(two.address).await.unwrap();
    stream.write_all(hello.as_bytes()).await.unwrap();

    let mut decoder = FrameDecoder::new(&Limits::default());
    let frame = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    assert_eq!(frame.kind, FrameKind::Welcome);
    let ours = HandshakeInfo::decode(&frame).unwrap();
    assert_eq!((ours.version_min, ours.version_max), (1, 1));
    send_confirm(&mut stream, ours.extra.nonce, &test_limits())
        .await
        .unwrap();

    // The nodes use the newest protocol version that they both support.
    let commit = crate::tests::commit_frame(1);
    let mut bytes = crate::tests::encode(&commit).as_bytes().to_vec();
    assert_eq!(bytes[4], 1);
    stream.write_all(&bytes).await.unwrap();
    assert_eq!(two.next_batch().await.frames, [commit]);

    bytes[4] = 2;
    stream.write_all(&bytes).await.unwrap();
    let reason = two
        .wait_for_event(|event| match event {
            PeerEvent::Closed { reason, .. } => Some(reason.to_string()),
            _ => None,
        })
        .await;
    assert!(
        reason.contains("a frame has protocol version 2 instead of 1"),
        "{reason}"
    );
}

#[actix_rt::test]
async fn invalid_handshakes_are_refused() {
    let mut two = Node::new(local_node(NODE_2));
    let garbage = vec![b'x'; 10_000];
    let received = refusal_for(&two, &garbage).await;
    let Refusal::Malformed { what } = &received else {
        panic!("{received}");
    };
    assert!(what.contains("does not follow this protocol"), "{what}");
    assert_eq!(two.next_refused_connection().await, (None, received));

    // Send a valid frame that is too long for a handshake.
    let mut long = local_node(NODE_1)
        .handshake_info(NODE_2)
        .encode(FrameKind::Hello, &test_limits())
        .unwrap();
    let mut bytes = long.as_bytes().to_vec();
    bytes[16..20].copy_from_slice(&5000_u32.to_be_bytes());
    let received = refusal_for(&two, &bytes).await;
    assert!(
        received.to_string().contains("the limit is 4096"),
        "{received}"
    );

    // Next, test a hello that advertises an invalid address.
    let hello = local_node(NODE_1);
    hello.advertise("host:7001");
    let hello = hello
        .handshake_info(NODE_2)
        .encode(FrameKind::Hello, &test_limits())
        .unwrap();
    let mut bytes = hello.as_bytes().to_vec();
    let at = bytes.windows(9).position(|at| at == b"host:7001");
    bytes[at.unwrap() + 4] = b' ';
    Header::write(&mut bytes, FrameKind::Hello);
    let received = refusal_for(&two, &bytes).await;
    assert!(received.to_string().contains("host:port"), "{received}");

    // Send a valid frame that does not belong to a handshake.
    long = crate::tests::encode(&crate::tests::commit_frame(1));
    let received = refusal_for(&two, long.as_bytes()).await;
    assert!(
        received.to_string().contains("is not allowed here"),
        "{received}"
    );
    assert!(two.inbound.try_recv().is_err());
}

#[actix_rt::test]
async fn another_program_at_the_address_of_a_peer_is_reported() {
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let mut one = Node::new(local_node(NODE_1));
    let _sender = one.dial(NODE_2, address);
    let (mut stream, _) = in_time(socket.accept()).await.unwrap();
    stream
        .write_all(b"HTTP/1.1 400 Bad Request\r\n")
        .await
        .unwrap();
    assert!(matches!(
        one.next_refusal().await,
        Refusal::Malformed { .. }
    ));
}

#[actix_rt::test]
async fn a_slow_handshake_is_refused() {
    let quick = Limits {
        handshake_timeout: Duration::from_millis(50),
        ..test_limits()
    };
    let mut two = Node::with_limits(local_node(NODE_2), quick.clone());
    assert_eq!(
        refusal_for(&two, b"rAFt").await,
        Refusal::Slow { limit_ms: 50 }
    );
    assert_eq!(
        two.next_refused_connection().await.1,
        Refusal::Slow { limit_ms: 50 }
    );

    // The connecting node has a timeout, too.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::with_limits(local_node(NODE_1), quick);
    let _sender = one.dial(NODE_2, silent.local_addr().unwrap());
    let reason = one
        .wait_for_event(|event| match event {
            PeerEvent::Unreachable {
                refused: false,
                reason,
                ..
            } => Some(reason.to_string()),
            _ => None,
        })
        .await;
    assert!(reason.contains("the handshake with"), "{reason}");
}
