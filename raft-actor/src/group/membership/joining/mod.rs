//! How a node becomes a member: it creates a cluster, or asks a member to let it join.
//!
//! A node that joins has no id yet, so its requests do not use the connections between peers (`raft-net/src/inquiry.rs`).
//! When it has an id, and has recorded it, it becomes a [`Node`](crate::node::Node). This folder contains the leader's
//! side, `node/join.rs` contains that of the new node, and `view/messages/inquiry.rs` defines the messages.
//!
//! Invariants:
//! - A node that joins is identified by its data folder. If it asks again, it gets the same id, so a join can be
//!   interrupted anywhere and repeated.
//! - The leader reveals an id only when the entry that assigns it is committed. So if the entry is truncated, no node
//!   has ever used the id.
//! - The leader adds only nodes that it has just reached at their addresses.
//! - Nothing from a node that is not a peer reaches the protocol.

mod admission;
mod invite;
pub(crate) mod list_start;
mod maintenance;
mod replacements;
mod rules;
mod search;

use raft_core::membership::Configuration;
use raft_core::{Incarnation, NodeId};

pub(crate) use admission::{Admissions, Reachability};
pub(crate) use invite::Invitations;
pub(crate) use search::MemberSearch;

/// Returns the member whose data folder has the id `folder`.
fn member_with(folder: Incarnation, configuration: &Configuration) -> Option<NodeId> {
    configuration
        .folders()
        .into_iter()
        .find(|(_, other)| *other == folder)
        .map(|(id, _)| id)
}
