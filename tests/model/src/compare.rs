//! Invariants that compare nodes with each other and need no history.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_core::{AppendOutcome, DurableMessage, Envelope, LogIndex, Message, NodeId, Role};
use sim::Log;

use crate::invariant::{Invariant, Violation, ensure};
use crate::node::Node;
use crate::packet::{Packet, PacketBody};

/// Checks that the term, vote or entries that a message reports are on its sender's disk when it is sent.
pub(crate) fn check_message_is_durable(
    nodes: &[Arc<Node>],
    node: &Node,
    packet: &Packet,
) -> Result<(), Violation> {
    let PacketBody::Message(Envelope {
        from,
        to,
        message: Message::Durable(message),
    }) = packet.body()
    else {
        return Ok(());
    };

    let disk = &node.disk;
    let term = message.term();
    let hard_state = disk.hard_state;
    let claims = |holds, what: &str| {
        ensure(holds, Invariant::DurableBeforeSent, || {
            let last = disk.log.last();
            format!(
                "{packet:?} claims {what}, but its sender's disk has {hard_state:?} and a log up to {last}"
            )
        })
    };

    claims(hard_state.term >= term, "a term")?;
    let voted = |candidate| hard_state.term > term || hard_state.voted_for == Some(candidate);
    match message {
        DurableMessage::RequestVote(m) => {
            claims(voted(*from), "its own vote")?;
            claims(disk.log.last() >= m.last, "its last entry")
        }
        DurableMessage::VoteResponse(m) => claims(!m.granted || voted(*to), "its vote"),
        DurableMessage::AppendResponse(m) => {
            let AppendOutcome::Accepted { matched } = m.outcome else {
                return Ok(());
            };
            claims(disk.log.last().index >= matched, "entries")?;
            if hard_state.term != term {
                return Ok(());
            }

            let leader = nodes.iter().find(|node| node.id() == *to);
            let leads =
                |node: &&Arc<Node>| node.view.role == Role::Leader && node.view.term == term;
            let Some(leader) = leader.filter(leads) else {
                return Ok(());
            };
            claims(
                logs_equal_through(&leader.view.log, &disk.log, matched),
                "the leader's entries",
            )
        }
    }
}

/// Whether the predicate `has` is true for more than half of `voters`. Also returns `true` if `voters` is empty.
pub(crate) fn holds_for_majority(voters: &BTreeSet<NodeId>, has: impl Fn(&NodeId) -> bool) -> bool {
    voters.is_empty() || voters.iter().filter(|id| has(id)).count() * 2 > voters.len()
}

/// Whether both logs reach `index` and are equal up to it, ignoring compacted entries.
fn logs_equal_through(a: &Log, b: &Log, index: LogIndex) -> bool {
    let mut entries = a.entries.iter().filter(|entry| entry.id.index <= index);
    a.last().index >= index && b.last().index >= index && entries.all(|entry| b.covers(entry))
}

/// Checks the Log Matching property between `nodes[at]` and every other node.
pub(crate) fn check_log_matching(nodes: &[Arc<Node>], at: usize) -> Result<(), Violation> {
    let own = &nodes[at].view.log;
    for (_, other) in nodes.iter().enumerate().filter(|(i, _)| *i != at) {
        let log = &other.view.log;
        let mut common = false;
        for entry in own.entries.iter().rev() {
            let Some(theirs) = log.get(entry.id.index) else {
                continue;
            };
            common |= theirs.id == entry.id;
            ensure(!common || theirs == entry, Invariant::LogMatching, || {
                let a = nodes[at].id();
                let b = other.id();
                format!(
                    "nodes {a} and {b} share an entry after the differing entries {entry:?} and {theirs:?}"
                )
            })?;
        }
    }
    Ok(())
}

/// Checks that the match index of each leader for each peer agrees with that peer's disk.
pub(crate) fn check_match_indexes(nodes: &[Arc<Node>]) -> Result<(), Violation> {
    for leader in nodes.iter().filter(|node| node.view.role == Role::Leader) {
        for (id, matched) in &leader.view.match_indexes {
            let Some(peer) = nodes.iter().find(|node| node.id() == *id) else {
                continue;
            };
            let newer = peer.disk.hard_state.term > leader.view.term;
            let holds = newer || logs_equal_through(&leader.view.log, &peer.disk.log, *matched);
            ensure(holds, Invariant::AcknowledgedIsDurable, || {
                let disk = &peer.disk.log;
                format!(
                    "leader {} believes that {id} has {matched}, but its disk has {disk:?}",
                    leader.id()
                )
            })?;
        }
    }
    Ok(())
}

/// Whether a leader knows that a majority has an entry of an older term, but cannot commit it yet (Raft paper, figure
/// 8).
pub(crate) fn has_uncommitted_older_entry(nodes: &[Arc<Node>], leader: &Node) -> bool {
    let view = &leader.view;
    let own = leader.disk.log.last().index;
    let Some(entry) = view.log.get(view.commit.next()) else {
        return false;
    };
    let has = |id: &NodeId| {
        let matched = view
            .match_indexes
            .iter()
            .find(|(peer, _)| peer == id)
            .map(|(_, matched)| *matched);
        matched.unwrap_or(if *id == leader.id() {
            own
        } else {
            LogIndex::ZERO
        }) >= entry.id.index
    };
    let leads = view.role == Role::Leader && nodes.len() > 1;
    leads && entry.id.term < view.term && holds_for_majority(&view.configuration.voters, has)
}
