//! The information about itself that a node sends in a hello or a `Welcome` frame.
//!
//! Invariant: the format is the same in all protocol versions. Later versions can add data at the end of [`Extra`],
//! which older ones ignore.

use bytes::{BufMut, Bytes};
use raft_core::membership::is_address;
use raft_core::{ClusterId, Incarnation, NodeId};

use super::Abilities;
use crate::frame::RawFrame;
use crate::frame::field::{Field, Reader, body, decode_array, write_value};
use crate::{
    DecodeError, DiskState, EncodeError, EncodedFrame, FrameEncoder, FrameKind, Limits, PeerHello,
    Refusal,
};

/// The information about itself that a node sends in a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HandshakeInfo {
    pub(crate) version_min: u8,
    pub(crate) version_max: u8,
    /// The id of the sender's cluster, or `None` until the cluster has formed.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) from: NodeId,
    /// The intended receiver.
    pub(crate) to: NodeId,
    pub(crate) incarnation: Incarnation,
    /// The number of times the sender has started with its data folder.
    pub(crate) start_count: u64,
    /// A random number that identifies the sender's process.
    pub(crate) process_nonce: u64,
    /// The data folder id that the sender expects the receiver to have.
    pub(crate) expected_incarnation: Option<Incarnation>,
    /// What the sender's disk contained when its process started.
    pub(crate) disk_state: DiskState,
    /// The members that the sender knows, including itself, in ascending order.
    pub(crate) members: Vec<NodeId>,
    /// The address at which other nodes can reach the sender. It can be empty.
    pub(crate) address: Address,
    pub(crate) extra: Extra,
}

body!(HandshakeInfo {
    version_min,
    version_max,
    cluster,
    from,
    to,
    incarnation,
    start_count,
    process_nonce,
    expected_incarnation,
    disk_state,
    members,
    address,
    extra,
});
body!(DiskState { term, last });

/// An address that is valid (`host:port`) or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Address(pub(crate) String);

impl Field for Address {
    const LEN: usize = 1;

    fn check(&self, _: FrameKind) -> Result<(), EncodeError> {
        if !is_address(&self.0) {
            return Err(EncodeError::Address {
                address: self.0.clone(),
            });
        }
        Ok(())
    }

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_value(&self.0, body)
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let address: &str = body.read_borrowed()?;
        if !is_address(address) {
            return Err(DecodeError::Address { len: address.len() });
        }
        Ok(Self(address.to_owned()))
    }
}

/// The last field of a [`HandshakeInfo`]. It does not use MessagePack inside, so that later versions can append to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extra {
    /// In a `Welcome`, the random number that the other side must echo. In a hello, it is 0.
    pub(crate) nonce: u64,
    pub(crate) abilities: Abilities,
}

impl Extra {
    /// Encodes the nonce and the abilities. Trailing fields that have their default value are omitted.
    fn encode(&self) -> Vec<u8> {
        let mut extra = Vec::new();
        if *self != Self::default() {
            extra.put_u64(self.nonce);
        }
        if self.abilities != Abilities::default() {
            self.abilities.encode(&mut extra);
        }
        extra
    }
}

impl Field for Extra {
    const LEN: usize = 1;

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        Bytes::from(self.encode()).put(body)
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let extra = Bytes::take(body)?;
        Ok(match extra.split_first_chunk() {
            Some((nonce, abilities)) => Self {
                nonce: u64::from_be_bytes(*nonce),
                abilities: Abilities::decode(abilities),
            },
            None => Self::default(),
        })
    }
}

impl HandshakeInfo {
    /// Checks that the sender's release is new enough to run beside this one.
    pub(crate) fn check_release(&self) -> Result<(), Refusal> {
        let abilities = &self.extra.abilities;
        if !abilities.has(Abilities::REQUIRED)
            || abilities.library_version < Abilities::MIN_LIBRARY_VERSION
        {
            return Err(Refusal::program_too_old(format_args!("node {}", self.from)));
        }
        Ok(())
    }

    pub(crate) fn to_peer_hello(&self) -> PeerHello {
        PeerHello {
            incarnation: self.incarnation,
            starts: self.start_count,
            cluster: self.cluster,
            held: self.disk_state,
            address: self.address.0.clone(),
        }
    }

    /// Encodes `self` as a frame of `kind`, which is `Welcome` or one of the hello kinds.
    pub(crate) fn encode(
        &self,
        kind: FrameKind,
        limits: &Limits,
    ) -> Result<EncodedFrame, EncodeError> {
        let frame = FrameEncoder::new(limits).encode_body(kind, self, 0)?;

        let len = frame.len();
        let max = limits.handshake_frame_len_max;
        if len > max {
            let members = self.members.len();
            return Err(EncodeError::IntroductionTooLong { members, len, max });
        }
        Ok(frame)
    }

    pub(crate) fn decode(frame: &RawFrame) -> Result<Self, DecodeError> {
        decode_array(frame.kind, &frame.body)
    }
}
