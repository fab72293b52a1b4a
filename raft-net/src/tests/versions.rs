//! Tests that nodes of different versions tell each other which features they support, and use only the features that
//! both support.

use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};
use test_support::asynchronous::in_time;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::codec::encode_unchecked;
use super::{NODE_1, NODE_2, Node, commit_frame, encode, local_node, test_limits};
use crate::frame::header::{HEADER_LEN, MAX_VERSION, MIN_VERSION};
use crate::handshake::{HandshakeInfo, read_frame, send_confirm};
use crate::{Abilities, FrameDecoder, FrameKind, Limits, PeerEvent};

const TEST_ABILITIES: Abilities = Abilities {
    features: Abilities::REQUIRED | 1 << 63,
    machine_version: 7,
    max_command_bytes: 4 << 20,
    library_version: 6,
    cluster_name_hash: 9,
    variants: [5; 32],
};

/// The fields of a handshake, with `extra` as plain bytes.
#[derive(Serialize, Deserialize)]
struct RawHandshake {
    version_min: u8,
    version_max: u8,
    cluster: Option<ByteArray<16>>,
    from: u64,
    to: u64,
    incarnation: ByteArray<16>,
    starts: u64,
    run: u64,
    known: Option<ByteArray<16>>,
    disk_term: u64,
    disk_last_term: u64,
    disk_last_index: u64,
    members: Vec<u64>,
    address: String,
    extra: ByteBuf,
}

impl RawHandshake {
    /// Encodes `introduction`, replacing its `extra` field with the given bytes.
    fn encode(introduction: &HandshakeInfo, kind: FrameKind, extra: &[u8]) -> Vec<u8> {
        let frame = introduction.encode(kind, &test_limits()).unwrap();
        let mut body = Self::decode(&frame.as_bytes()[HEADER_LEN..]);
        body.extra = ByteBuf::from(extra);
        encode_unchecked(kind, &body)
    }

    fn decode(body: &[u8]) -> Self {
        rmp_serde::from_slice(body).unwrap()
    }
}

#[actix_rt::test]
async fn nodes_exchange_their_supported_features() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    two.local.set_abilities(TEST_ABILITIES);
    assert_eq!(one.local.abilities_of(NODE_2), None);
    let sender = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    two.wait_for_event(|event| matches!(event, PeerEvent::Accepted { .. }).then_some(()))
        .await;
    assert_eq!(one.local.abilities_of(NODE_2), Some(TEST_ABILITIES));
    assert_eq!(two.local.abilities_of(NODE_1), Some(Abilities::required()));
    sender.stop();
    sender.stopped().await;
    assert_eq!(
        one.local.abilities_of(NODE_2),
        Some(TEST_ABILITIES),
        "it is kept"
    );
    one.local.set_abilities(TEST_ABILITIES);
    let _sender = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    two.wait_for_event(|event| matches!(event, PeerEvent::Accepted { .. }).then_some(()))
        .await;
    assert_eq!(two.local.abilities_of(NODE_1), Some(TEST_ABILITIES));
}

#[actix_rt::test]
async fn features_of_a_removed_member_are_forgotten() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let _sender = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    assert!(one.local.abilities_of(NODE_2).is_some());
    one.local.set_members(super::with_folders([NODE_1]), NODE_2);
    assert_eq!(one.local.abilities_of(NODE_2), None);
}

#[actix_rt::test]
async fn a_node_of_a_later_version_is_accepted() {
    let mut two = Node::new(local_node(NODE_2));
    let future = HandshakeInfo {
        version_max: MAX_VERSION + 5,
        ..local_node(NODE_1).handshake_info(NODE_2)
    };
    let mut extra = vec![0; 8];
    TEST_ABILITIES.encode(&mut extra);
    extra.extend([0xff; 100]);

    let mut stream = TcpStream::connect(two.address).await.unwrap();
    let hello = RawHandshake::encode(&future, FrameKind::Hello, &extra);
    stream.write_all(&hello).await.unwrap();
    let mut decoder = FrameDecoder::new(&Limits::default());
    let welcome = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    let welcome = HandshakeInfo::decode(&welcome).unwrap();
    send_confirm(&mut stream, welcome.extra.nonce, &test_limits())
        .await
        .unwrap();

    let known = encode(&commit_frame(1));
    stream.write_all(known.as_bytes()).await.unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(1)]);
    assert_eq!(two.local.abilities_of(NODE_1), Some(TEST_ABILITIES));

    // Node 2 has announced in the handshake that it supports only versions up to `MAX_VERSION`.
    let mut unknown = known.as_bytes().to_vec();
    unknown[4] = MAX_VERSION + 1;
    unknown[5] = 200;
    stream.write_all(&unknown).await.unwrap();
    let reason = two.wait_for_event(|event| match event {
        PeerEvent::Closed { reason, .. } => Some(reason.to_string()),
        _ => None,
    });
    assert_eq!(
        reason.await,
        "malformed frame: unknown frame kind 200",
        "the error names it"
    );
}

/// The last release refuses a node that no longer announces one of them.
#[test]
fn a_node_announces_the_first_protocol_version_and_the_first_seven_features() {
    let hello = local_node(NODE_1).handshake_info(NODE_2);
    assert_eq!(hello.version_min, 1);
    assert_eq!(hello.extra.abilities.features & 0x7f, 0x7f);
}

#[test]
fn every_frame_kind_has_the_version_that_introduced_it() {
    for kind in FrameKind::ALL {
        let version = kind.version();
        let announced = (MIN_VERSION..=MAX_VERSION).contains(&version);
        assert_eq!(announced, !kind.is_handshake(), "{kind:?}");
    }
}
