//! The members of the cluster, and how they change.
//!
//! Only the leader changes the membership, one change at a time (`changes`). Every node passes requests to the leader
//! (`requests`), and can join (`joining`) and leave (`leaving`). `formation` creates a cluster, and `connections`
//! connects its members.

pub(crate) mod changes;
pub(crate) mod connections;
pub(crate) mod disk_loss;
pub(crate) mod formation;
pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod member_status;
pub(crate) mod only_voter;
pub(crate) mod ranking;
pub(crate) mod requests;
pub(crate) mod tolerance;

#[cfg(test)]
mod tests;

use crate::group::{Group, Ports};

impl<P: Ports> Group<P> {
    /// Advances this node's attempt to leave the cluster, its requests to the leader, and membership changes. Called
    /// after every event.
    pub(crate) fn continue_membership(&mut self) {
        self.continue_leaving();
        self.continue_requests();
        self.continue_changes();
    }
}
