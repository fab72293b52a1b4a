//! Tests invalid input on a node's port. The node must close the connection and log the error, and the cluster must
//! keep working.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};

use harness::chat::cluster::Cluster;
use harness::hostile::forge::kind::{CONFIRM, HELLO, REFUSE, WELCOME};
use harness::hostile::forge::{Handshake, connect, encode, read_frame, read_to_eof, send};

use crate::{TIMEOUT, assert_all_deliver, new_cluster, start_cluster};

/// Builds the handshake of a node that has an empty data folder and supports the protocol `versions` (min, max).
fn build_handshake(versions: (u64, u64), from: u64, to: u64) -> Handshake {
    Handshake {
        version_range: versions,
        from,
        cluster_id: Vec::new(),
        receiver_incarnation: Vec::new(),
        members: vec![from.min(to), from.max(to)],
        ..Handshake::with_fake_identity(to)
    }
}

/// Extracts the error text from the body of a frame that refuses a connection. The body is an array of code, text and
/// details.
fn refusal_text(body: &[u8]) -> String {
    let (_, text, _): (u8, String, serde::de::IgnoredAny) = rmp_serde::from_slice(body).unwrap();
    text
}

fn node_address(cluster: &Cluster, id: u64) -> String {
    let status = cluster.node(id).unwrap().status(TIMEOUT).unwrap();
    status
        .members
        .iter()
        .find(|member| member.id == id)
        .unwrap()
        .address
        .clone()
}

#[test]
fn garbage_input_closes_only_the_offending_connection() {
    let (cluster, leader) = start_cluster("garbage", 3);
    assert_all_deliver(&cluster, "before");
    let address = node_address(&cluster, leader);
    let hello = build_handshake((1, 1), leader % 3 + 1, leader).to_frame(HELLO);
    let mut wrong_crc = hello.clone();
    *wrong_crc.last_mut().unwrap() ^= 1;
    let mut endless = hello.clone();
    endless[16..20].copy_from_slice(&u32::MAX.to_be_bytes());
    let noise: Vec<u8> = (0..100_000_u32)
        .map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect();
    let cases: [(&str, &[u8]); 7] = [
        ("a browser", b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"),
        ("noise", &noise),
        ("a wrong checksum", &wrong_crc),
        ("a length of 4 GiB", &endless),
        (
            "a body that is no MessagePack",
            &encode(0, HELLO, 40, &[0xc1; 40]),
        ),
        ("an append before the handshake", &encode(1, 16, 1, &[0x90])),
        ("a kind that does not exist", &encode(0, 200, 0, b"")),
    ];
    for (case, bytes) in cases {
        let mut stream = connect(address.parse().unwrap()).unwrap();
        send(&mut stream, bytes);
        let answer = read_to_eof(&mut stream).unwrap();
        assert!(
            answer.is_empty() || answer.starts_with(b"rAFt"),
            "{case}: {answer:?}"
        );
    }
    // A connection that stalls in the middle of a header is closed too.
    let mut stream = connect(address.parse().unwrap()).unwrap();
    send(&mut stream, b"rAF");
    read_to_eof(&mut stream).unwrap();
    let node = cluster.node(leader).unwrap();
    node.wait_log(&["handshake"], TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "after");
    assert_eq!(cluster.wait_leader(TIMEOUT).unwrap(), leader);
}

#[test]
fn a_connecting_peer_with_an_incompatible_version_is_refused() {
    let (cluster, leader) = start_cluster("version", 3);
    let address = node_address(&cluster, leader);
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
        .write_all(&build_handshake((98, 99), leader % 3 + 1, leader).to_frame(HELLO))
        .unwrap();
    let (kind, body) = read_frame(&mut stream).unwrap();
    assert_eq!(kind, REFUSE);
    let text = refusal_text(&body);
    assert!(
        text.contains("98 to 99") && text.contains("upgrade"),
        "{text}"
    );
    cluster
        .node(leader)
        .unwrap()
        .wait_log(&["versions 98 to 99"], TIMEOUT)
        .unwrap();
    assert_all_deliver(&cluster, "after");
}

#[test]
fn an_incompatible_listener_is_logged_and_retried() {
    let mut cluster = new_cluster("old-listener", 2);
    let spec = cluster.node_args_mut(2).unwrap().clone();
    let (_, address) = spec.peers.split_once(",2=").unwrap();
    let listener = TcpListener::bind(address).unwrap();
    let node = cluster.start(1).unwrap();
    let answering = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (kind, _) = read_frame(&mut stream).unwrap();
        assert_eq!(kind, HELLO);
        stream
            .write_all(&build_handshake((98, 99), 2, 1).to_frame(WELCOME))
            .unwrap();
        // The node first echoes the nonce from the `Welcome` handshake frame, and then sends the frame that refuses the
        // connection.
        let (kind, _) = read_frame(&mut stream).unwrap();
        assert_eq!(kind, CONFIRM);
        let (kind, body) = read_frame(&mut stream).unwrap();
        assert_eq!(kind, REFUSE);
        assert!(refusal_text(&body).contains("versions"));
    });
    node.wait_log(&["98 to 99"], TIMEOUT).unwrap();
    answering.join().unwrap();
    // The cluster forms once node 2 runs a compatible protocol version.
    cluster.start(2).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "after");
}

#[test]
fn many_idle_connections_do_not_block_the_peers() {
    let (mut cluster, leader) = start_cluster("silent", 3);
    let address = node_address(&cluster, leader);
    let silent: Vec<_> = (0..200)
        .filter_map(|_| TcpStream::connect(&address).ok())
        .collect();
    assert!(silent.len() > 100);
    let follower = leader % 3 + 1;
    cluster.kill(&[follower]).unwrap();
    cluster.start(follower).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "through the crowd");
    drop(silent);
}
