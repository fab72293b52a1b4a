//! The kinds of messages that a scenario always drops.

use raft_core::{DurableMessage, Message, NodeId, OpenMessage};

use crate::packet::{Packet, PacketBody};

/// Returns `true` for a packet that is lost as soon as it is sent.
pub type DropFilter = fn(&Packet) -> bool;

/// Drops no packet.
#[must_use]
pub fn drop_nothing(_: &Packet) -> bool {
    false
}

/// Drops `CommitAdvanced`, so followers learn the commit index only from AppendEntries and heartbeats.
#[must_use]
pub fn drop_commit_advanced(packet: &Packet) -> bool {
    let PacketBody::Message(envelope) = packet.body() else {
        return false;
    };
    matches!(
        envelope.message,
        Message::Open(OpenMessage::CommitAdvanced(_))
    )
}

/// Drops everything except votes and pre-votes, so a leader is elected but replicates nothing.
#[must_use]
pub fn votes_only(packet: &Packet) -> bool {
    !is_vote_message(packet)
}

/// Drops all packets from and to node 3.
#[must_use]
pub fn isolate_node_3(packet: &Packet) -> bool {
    packet.receiver() == NodeId(3) || packet.sender() == NodeId(3)
}

fn is_vote_message(packet: &Packet) -> bool {
    let PacketBody::Message(envelope) = packet.body() else {
        return false;
    };
    matches!(
        envelope.message,
        Message::Durable(DurableMessage::RequestVote(_) | DurableMessage::VoteResponse(_))
            | Message::Open(OpenMessage::PreVote(_) | OpenMessage::PreVoteResponse(_))
    )
}
