//! The fuzz target for handshakes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt;
use raft_core::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Term};
use tokio_util::sync::CancellationToken;

use super::{FragmentedStream, FuzzInput, encode_frame};
use crate::frame::RawFrame;
use crate::frame::header::{MAX_VERSION, MIN_VERSION};
use crate::handshake::{Address, Extra, HandshakeInfo, read_frame};
use crate::local::{MAX_PROVISIONAL_PEERS, Purpose, Registration, Side};
use crate::transport::close::CloseHandle;
use crate::{
    Abilities, Claim, DisconnectReason, DiskState, FrameDecoder, FrameKind, KnownMember, Limits,
    LocalNode, Refusal,
};

const LOCAL_ID: NodeId = NodeId(1);
const CLUSTER: ClusterId = ClusterId(7);
const HANDSHAKE_KINDS: [FrameKind; 5] = [
    FrameKind::Hello,
    FrameKind::UrgentHello,
    FrameKind::SnapshotHello,
    FrameKind::Welcome,
    FrameKind::Refuse,
];
/// The maximum number of open connections. Above the limit, the oldest one is closed.
const MAX_OPEN_CONNECTIONS: usize = 12;

/// Runs handshakes against one node, interleaved with its peers' claims about what their disks contain. Checks that
/// decoded frames can be encoded again, that every refusal can be sent, and that only known nodes are accepted.
pub fn handshake(data: &[u8]) {
    let mut choices = FuzzInput(data);
    let Some(flags) = choices.next_byte() else {
        return;
    };
    let mut node = Node::new(flags);
    while let Some(what) = choices.next_byte() {
        if node.run_action(what, &mut choices).is_none() {
            return;
        }
    }
}

fn known_member(incarnation: Option<Incarnation>) -> KnownMember {
    KnownMember {
        incarnation,
        address: String::new(),
        tls_name: None,
    }
}

/// An established connection.
struct OpenConnection {
    side: Side,
    purpose: Purpose,
    peer: NodeId,
    closer: CloseHandle,
    _registration: Registration,
}

struct Node {
    local: LocalNode,
    cluster: Option<ClusterId>,
    members: BTreeMap<NodeId, KnownMember>,
    highest_id: NodeId,
    open_connections: Vec<OpenConnection>,
    limits: Limits,
}

impl Node {
    fn new(flags: u8) -> Self {
        let cluster = (flags & 1 != 0).then_some(CLUSTER);
        let known =
            |id: u64| known_member((flags >> id & 1 != 0).then_some(Incarnation(id.into())));
        let members: BTreeMap<_, _> = (1..=4).map(|id| (NodeId(id), known(id))).collect();
        let held = DiskState {
            term: Term(3),
            last: LogId::new(Term(2), LogIndex(9)),
        };
        let local = LocalNode::new(LOCAL_ID, Incarnation(1), 5, cluster, members.clone(), held);
        Self {
            local,
            cluster,
            members,
            highest_id: NodeId(0),
            open_connections: Vec::new(),
            limits: Limits::default(),
        }
    }

    /// Performs the action that `what` selects. Returns `None` if the fuzzer's input is exhausted.
    fn run_action(&mut self, what: u8, choices: &mut FuzzInput<'_>) -> Option<()> {
        match what {
            0..128 => {
                let kind = HANDSHAKE_KINDS[usize::from(what) % HANDSHAKE_KINDS.len()];
                let lengths = choices.next_bytes()?;
                let body = choices.next_bytes()?;
                self.receive(&encode_frame(kind, body), lengths, what >= 64, choices);
            }
            128..224 => {
                let kind = HANDSHAKE_KINDS[usize::from(what) % 4];
                let introduction = handshake_info(choices)?;
                let frame = introduction
                    .encode(kind, &self.limits)
                    .expect("a short list of members");
                self.receive(frame.as_bytes(), &[], what >= 192, choices);
            }
            224..232 => self.record_peer_claim(choices)?,
            232..236 => self.local.committed(
                Term(choices.next_number()?),
                LogIndex(choices.next_number()?),
            ),
            236..240 => {
                let lost = self.local.take_lost();
                assert!(lost.iter().all(|id| self.is_known_peer(*id)));
            }
            240..244 => {
                let ids = (1..=4).filter(|id| what & 3 != (*id & 3) as u8 || *id == LOCAL_ID.0);
                let members =
                    ids.map(|id| (NodeId(id), known_member(Some(Incarnation(id.into())))));
                self.members = members.collect();
                self.highest_id = NodeId(if what & 1 == 0 { 4 } else { 2 });
                self.local
                    .set_members(self.members.clone(), self.highest_id);

                for open in &self.open_connections {
                    let stays = open.closer.closed().now_or_never().is_none();
                    assert!(!stays || self.is_known_peer(open.peer));
                }
            }
            244..248 => {
                self.cluster = Some(CLUSTER);
                self.local.set_cluster(CLUSTER);
            }
            248.. => {
                let at = usize::from(what - 248) % self.open_connections.len().max(1);
                if at < self.open_connections.len() {
                    self.open_connections.remove(at);
                }
            }
        }
        Some(())
    }

    fn record_peer_claim(&self, choices: &mut FuzzInput<'_>) -> Option<()> {
        let peer = NodeId(choices.next_number()?);
        let starts = choices.next_number()?;
        let claim = Claim {
            term: Term(choices.next_number()?),
            through: LogIndex(choices.next_number()?),
        };
        let counts = self.local.witness(peer, starts, Some(claim));
        assert!(!counts || self.is_known_peer(peer));
        Some(())
    }

    /// Whether `peer` is a member, or a connected node that may be a member that this node does not know yet.
    fn is_known_peer(&self, peer: NodeId) -> bool {
        let is_provisional = self.cluster.is_some() && peer > self.highest_id;
        self.members.contains_key(&peer)
            || is_provisional && self.open_connections.iter().any(|open| open.peer == peer)
    }

    /// Receives `bytes` from a connection, in pieces whose sizes are given by `lengths`.
    fn receive(
        &mut self,
        bytes: &[u8],
        lengths: &[u8],
        dialled: bool,
        choices: &mut FuzzInput<'_>,
    ) {
        let mut decoder = FrameDecoder::for_handshake(&self.limits);
        let mut stream = FragmentedStream::new(bytes, lengths);
        let read = read_frame(&mut stream, &mut decoder).now_or_never();
        let room = decoder.buffer_mut().capacity();
        assert!(room <= 3 * self.limits.handshake_frame_len_max, "{room}");

        match read.expect("bytes are there, or the connection ends") {
            Ok(frame) if frame.kind == FrameKind::Refuse => {
                if let Ok(refusal) = Refusal::decode(&frame) {
                    self.check_refusal_round_trip(&refusal);
                }
            }
            Ok(frame) => {
                let kind = frame.kind;
                let introduction = match HandshakeInfo::decode(&frame) {
                    Ok(introduction) if HANDSHAKE_KINDS.contains(&kind) => introduction,
                    Ok(_) => return,
                    Err(error) => return self.check_refusal(&Refusal::malformed(&error)),
                };

                let again = introduction.encode(kind, &self.limits);
                let again =
                    self.decode_raw_frame(again.expect("it came in such a frame").as_bytes());
                let again = HandshakeInfo::decode(&again);
                assert_eq!(again.ok().as_ref(), Some(&introduction));

                let asked = NodeId(u64::from(choices.next_byte().unwrap_or(2)));
                let side = if dialled {
                    Side::Dialled(asked)
                } else {
                    Side::Accepted
                };
                self.register_connection(side, kind, &introduction);
            }
            Err(DisconnectReason::Malformed(error)) => {
                self.check_refusal(&Refusal::malformed(&error))
            }
            Err(_) => {}
        }
    }

    fn register_connection(&mut self, side: Side, kind: FrameKind, theirs: &HandshakeInfo) {
        let purpose = Purpose::from_hello_kind(kind).unwrap_or(Purpose::Main);
        let closer = CloseHandle::child_of(&CancellationToken::new());
        let registration = match self.local.register(side, purpose, theirs, None, &closer) {
            Ok(registration) => registration,
            Err(refusal) => return self.check_refusal(&refusal),
        };

        let from = theirs.from;
        assert!(from != LOCAL_ID && theirs.to == LOCAL_ID);
        assert!(side == Side::Accepted || side == Side::Dialled(from));
        assert!(theirs.version_min <= MAX_VERSION && theirs.version_max >= MIN_VERSION);
        assert!(theirs.extra.abilities.has(Abilities::REQUIRED));
        assert!(theirs.extra.abilities.library_version >= Abilities::MIN_LIBRARY_VERSION);
        let known = self.members.get(&from).and_then(|its| its.incarnation);
        assert!(known.is_none_or(|known| known == theirs.incarnation));
        if let Some(theirs) = theirs.cluster
            && let Some(ours) = self.cluster
        {
            assert_eq!(theirs, ours);
        }

        if side == Side::Accepted {
            let replaced = |open: &OpenConnection| {
                open.side == side && open.peer == from && open.purpose == purpose
            };
            let mut replaced = self.open_connections.iter().filter(|open| replaced(open));
            assert!(replaced.all(|open| open.closer.closed().now_or_never().is_some()));
        }

        self.open_connections.push(OpenConnection {
            side,
            purpose,
            peer: from,
            closer,
            _registration: registration,
        });

        assert!(self.is_known_peer(from));
        let admitted = self
            .open_connections
            .iter()
            .map(|open| open.peer)
            .filter(|peer| !self.members.contains_key(peer))
            .collect::<BTreeSet<_>>()
            .len();
        // Up to four former members may still be connected, and now count as provisional (not yet known) peers.
        assert!(self.members.contains_key(&from) || admitted <= MAX_PROVISIONAL_PEERS + 4);

        if self.open_connections.len() > MAX_OPEN_CONNECTIONS {
            self.open_connections.remove(0);
        }
    }

    /// Checks that the refusal fits in a handshake frame and can be decoded.
    fn check_refusal(&self, refusal: &Refusal) {
        let frame = refusal.encode(&self.limits).expect("a refusal is short");
        let read = Refusal::decode(&self.decode_raw_frame(frame.as_bytes()));
        self.check_refusal_round_trip(&read.expect("a refusal can be read"));
    }

    /// Checks that a received refusal can be encoded and decoded again. Decoding swaps `ours` and `theirs`, so two
    /// round trips restore the original refusal.
    fn check_refusal_round_trip(&self, refusal: &Refusal) {
        let turned = |refusal: &Refusal| {
            let frame = refusal.encode(&self.limits).expect("a refusal is short");
            Refusal::decode(&self.decode_raw_frame(frame.as_bytes()))
                .expect("a refusal can be read")
        };
        let back = turned(&turned(refusal));
        if matches!(refusal, Refusal::Other { .. }) {
            return; // This program does not know its fields.
        }
        assert_eq!(&back, refusal);
    }

    fn decode_raw_frame(&self, bytes: &[u8]) -> RawFrame {
        let mut decoder = FrameDecoder::for_handshake(&self.limits);
        decoder.feed(bytes);
        let frame = decoder.next_raw().expect("our own frame");
        frame.expect("it is whole")
    }
}

/// Generates handshake contents from the fuzzer's input. They are often valid, but not always.
fn handshake_info(choices: &mut FuzzInput<'_>) -> Option<HandshakeInfo> {
    let incarnation = |number: u64| Incarnation(number.into());
    let flags = choices.next_byte()?;
    let from = choices.next_number()?;
    let listed = choices.next_byte()?;
    let run = choices.next_number()?;

    Some(HandshakeInfo {
        version_min: if flags & 1 != 0 {
            choices.next_byte()?
        } else {
            MIN_VERSION
        },
        version_max: if flags & 2 != 0 {
            choices.next_byte()?
        } else {
            MAX_VERSION
        },
        cluster: match flags & 12 {
            0 => None,
            4 => Some(ClusterId(choices.next_number()?.into())),
            _ => Some(CLUSTER),
        },
        from: NodeId(from),
        to: if flags & 16 != 0 {
            NodeId(choices.next_number()?)
        } else {
            LOCAL_ID
        },
        incarnation: incarnation(if flags & 32 != 0 {
            choices.next_number()?
        } else {
            from
        }),
        start_count: choices.next_number()?,
        process_nonce: run,
        expected_incarnation: match flags & 64 {
            0 => None,
            _ => Some(incarnation(choices.next_number()?)),
        },
        disk_state: DiskState {
            term: Term(choices.next_number()? >> 1),
            last: LogId::new(
                Term(choices.next_number()? >> 1),
                LogIndex(choices.next_number()? >> 1),
            ),
        },
        members: match listed {
            0..200 => [1, 2, 3, 4].map(NodeId).into(),
            200.. => (0..u64::from(listed)).map(|id| NodeId(id % 7)).collect(),
        },
        extra: Extra {
            nonce: run >> 1,
            abilities: Abilities {
                // Most handshakes have the required abilities, so that they reach the later checks.
                features: match listed {
                    192..200 => run & from,
                    _ => run & from | Abilities::REQUIRED,
                },
                machine_version: listed.into(),
                max_command_bytes: run & 0xff_ffff,
                library_version: match listed {
                    184..192 => flags.into(),
                    _ => u32::from(flags) + Abilities::MIN_LIBRARY_VERSION,
                },
                cluster_name_hash: listed.into(),
                ..Abilities::default()
            },
        },
        address: Address(match flags & 128 {
            0 => String::new(),
            _ => format!("host:{}", listed.max(1)),
        }),
    })
}
