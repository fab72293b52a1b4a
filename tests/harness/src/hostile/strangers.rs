//! Test cases with invalid input from peers that are not members or that use a false identity.

use super::cases::{Case, Input};
use super::forge::{Body, Handshake, connect, encode, kind, read_to_eof, send};
use super::impostor::Impostor;
use crate::random::Random;

/// The invalid inputs that non-members send, in the order in which they are sent.
pub(crate) const NON_MEMBER_CASES: &[Case] = &[
    malformed_bytes_case("garbage", garbage_bytes),
    malformed_bytes_case("a false length", |_| {
        encode(0, kind::HELLO, u32::MAX, &[0; 64])
    }),
    malformed_bytes_case("zero length", |_| encode(0, kind::HELLO, 0, &[])),
    malformed_bytes_case("an unknown kind of frame", |_| {
        Body::array(1).push_uint(1).to_frame(250)
    }),
    hello("ten thousand members", "malformed", |hello| {
        hello.members = (1..=10_000).collect()
    }),
    hello("another cluster", "wrong_cluster", |hello| {
        hello.cluster_id = vec![7; 16]
    }),
    hello(
        "an unlisted node without a cluster id",
        "unknown_node",
        |hello| {
            hello.from = 9;
            hello.cluster_id.clear();
        },
    ),
    // Ids start at 1 and are never reused, so an unlisted id below the highest counts as removed.
    hello("a node that is no longer a member", "removed", |hello| {
        hello.from = 0
    }),
    hello("an old incarnation", "wrong_incarnation", |hello| {
        hello.incarnation = vec![7; 16]
    }),
    hello(
        "the receiver's old incarnation",
        "wrong_incarnation",
        |hello| hello.receiver_incarnation = vec![7; 16],
    ),
    hello("an old start counter", "old_copy", |hello| {
        hello.start_count = 1
    }),
    hello(
        "a copy of the folder with the same number of starts",
        "old_copy",
        |hello| hello.run_id += 1,
    ),
    hello("an address of another node", "not_me", |hello| {
        hello.to = 3 - hello.to
    }),
    hello("an old protocol version", "version", |hello| {
        hello.version_range = (0, 0)
    }),
    hello("a future protocol version", "version", |hello| {
        hello.version_range = (200, 201)
    }),
    hello("no features", "program_too_old", |hello| {
        hello.extension_bytes.clear()
    }),
    malformed_bytes_case("a visit with the wrong structure", |_| {
        Body::array(1).push_uint(1).to_frame(kind::VISIT)
    }),
    malformed_bytes_case("a visit that makes no sense", |_| {
        Body::array(1).push_bytes(&[0xc1; 64]).to_frame(kind::VISIT)
    }),
    malformed_bytes_case("a visit that is too long", |_| {
        Body::array(1).push_bytes(&[7; 4_040]).to_frame(kind::VISIT)
    }),
    connection_case(
        "a recorded session",
        "replayed",
        Input::Custom(replay_handshake),
    ),
    connection_case("TLS", "no_tls", Input::Custom(send_tls_hello)),
];

const fn connection_case(name: &'static str, reason: &'static str, input: Input) -> Case {
    Case::new(name, "connection", reason, input)
}

const fn malformed_bytes_case(name: &'static str, bytes: fn(u64) -> Vec<u8>) -> Case {
    connection_case(name, "malformed", Input::RawBytes(bytes))
}

const fn hello(name: &'static str, reason: &'static str, change: fn(&mut Handshake)) -> Case {
    connection_case(name, reason, Input::ModifiedHello(change))
}

fn garbage_bytes(node: u64) -> Vec<u8> {
    let mut random = Random::new(node);
    (0..1024).map(|_| random.next_u64() as u8).collect()
}

/// Records a handshake and replays it on a new connection, followed by a message.
fn replay_handshake(
    impostor: &Impostor<'_>,
    state: &super::cases::LeaderState,
    node: u64,
) -> anyhow::Result<()> {
    let (stream, mut bytes) = impostor.record_handshake(node, kind::HELLO)?;
    drop(stream);
    bytes.extend(
        Body::array(2)
            .uints(&[state.term, 0])
            .to_frame(kind::HEARTBEAT_RESPONSE),
    );
    let mut stream = connect(impostor.replicas.replica(node).address)?;
    send(&mut stream, &bytes);
    read_to_eof(&mut stream).map(drop)
}

fn send_tls_hello(
    impostor: &Impostor<'_>,
    _: &super::cases::LeaderState,
    node: u64,
) -> anyhow::Result<()> {
    let mut stream = connect(impostor.replicas.replica(node).address)?;
    send(&mut stream, &super::tls::client_hello_for_new_ca()?);
    read_to_eof(&mut stream).map(drop)
}
