//! A node that is the only voter according to its log.
//!
//! Such a node does not need other nodes. But its data folder may be an old copy from before other nodes joined, and
//! then it would lead a second cluster. Two rules prevent this:
//!
//! - A new member gets its id when the entry that adds it is committed, which only needs the disk of the only voter. So
//!   a member with a higher id than any in this node's log proves that the folder is old, and the node ends.
//! - After a restart, the node waits longer than usual before it leads ([`raft_core::Config::alone_ticks`]), so that
//!   other nodes have time to reach it or ask for its vote.

use std::sync::Arc;
use std::time::Duration;

use raft_core::membership::Configuration;
use raft_core::{Input, LogId, NodeId, Raft, Recovered};
use raft_net::PeerEvent;

use crate::NodeFailure;
use crate::config::Config;
use crate::group::{Group, Lifecycle, Ports};

/// How long a node waits for incoming connections before it creates a new cluster. The members of an existing cluster
/// try to connect at least once a second; the remaining time is a margin for busy machines.
pub(crate) const CLUSTER_DETECTION_WAIT: Duration = Duration::from_millis(1500);

impl<P: Ports> Group<P> {
    /// Starts an election immediately if this node is the only voter of a new cluster.
    pub(crate) fn campaign_if_only_voter(&mut self) {
        if let Lifecycle::Running(raft) = &self.view.life
            && raft.is_only_voter()
            && raft.last() == LogId::ZERO
        {
            self.step(Input::Campaign);
        }
    }
}

/// Fails if `event` proves that this node's data folder is an old copy.
pub(super) fn check_not_old_copy(raft: &Raft, event: &PeerEvent) -> Result<(), NodeFailure> {
    // A `Closed` event also proves that the peer is a member: the peer completed the handshake, even if the connection
    // was then refused.
    if let PeerEvent::Accepted { peer, .. } | PeerEvent::Closed { peer, .. } = *event
        && raft.is_only_voter()
        && peer > raft.configuration().highest_id()
    {
        return Err(NodeFailure::OldCopy { newer: peer });
    }
    Ok(())
}

/// Gives the only member of a cluster the address and the TLS name from its settings, because the member may have been
/// restored on another machine. No other node relies on the old address and name. The new values reach the log with the
/// entry that admits the next member.
pub(crate) fn describe_only_member(
    id: NodeId,
    config: &Config,
    known: Option<&mut Configuration>,
    recovered: &mut Recovered,
) {
    let in_log = recovered.configurations.last_mut().map(|(_, last)| last);
    let in_snapshot = recovered
        .snapshot
        .as_mut()
        .map(|snapshot| Arc::make_mut(&mut snapshot.configuration));
    let newest_first = [in_log, in_snapshot, known].into_iter().flatten();

    for configuration in newest_first {
        if configuration.members() != [id].into() {
            break;
        }
        if let Some(own) = configuration.about.get_mut(&id) {
            if let Some(address) = config.advertised_address() {
                own.address = address;
            }
            if let Some(name) = &config.own_tls_name {
                own.tls_name.clone_from(name);
            }
        }
    }
}
