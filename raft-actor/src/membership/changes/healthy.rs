//! Which voters must be healthy before a change begins.

use raft_core::membership::Configuration;
use raft_core::quorum::majority;
use raft_core::{NodeId, Raft};

use crate::MembershipError;
use crate::view::GroupView;
use crate::view::Link;

/// The result of the check for healthy voters.
pub(super) enum Guard {
    Pass,
    /// This leader is too new to know which nodes are healthy.
    Wait,
    Refuse(MembershipError),
}

/// Whether enough of the future voters are healthy.
pub(super) fn guard<L: Link>(view: &GroupView<L>, raft: &Raft, target: &Configuration) -> Guard {
    let now = raft.configuration();
    if target.voters == now.voters && target.voters_outgoing == now.voters_outgoing {
        return Guard::Pass; // The voters remain the same.
    }
    let status = raft.status();
    for voters in [&target.voters, &target.voters_outgoing] {
        let healthy = voters
            .iter()
            .filter(|id| view.unhealthy_reason(**id, &status).is_none());
        let healthy: Vec<NodeId> = healthy.copied().collect();
        if voters.is_empty() || healthy.len() >= majority(voters.len()) {
            continue;
        }
        if !view.knows_its_peers() {
            return Guard::Wait;
        }
        return Guard::Refuse(MembershipError::NoHealthyQuorum {
            voters: voters.iter().copied().collect(),
            healthy,
        });
    }
    Guard::Pass
}
