//! A node that dials a peer with an incompatible protocol version. `make hostile` tests incoming connections.

use std::io::Write as _;
use std::net::TcpListener;

use harness::hostile::forge::kind::{CONFIRM, HELLO, REFUSE, WELCOME};
use harness::hostile::forge::{Handshake, read_frame};

use crate::{TIMEOUT, assert_all_deliver, new_cluster};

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
