//! Reports that a node with an empty data folder has taken the address or the TLS name of a member.
//!
//! A replacement is the normal repair after the loss of a disk. But replacements also hide that a data folder does not
//! survive restarts, until all nodes restart at once and lose their data. All remaining members report a replacement,
//! because the leader may be the next node to be replaced.

use raft_core::membership::{Configuration, Member};

use crate::group::{Group, Ports};

impl<P: Ports> Group<P> {
    /// Logs and counts the members that were replaced between the configurations `old` and `new`.
    pub(crate) fn report_replacements(&self, old: &Configuration, new: &Configuration) {
        for (id, member) in new.about.range(old.next_id()..) {
            let is_same = |other: &Member| {
                other.address == member.address
                    || (!other.tls_name.is_empty() && other.tls_name == member.tls_name)
            };
            let removed = old
                .about
                .iter()
                .find(|(id, other)| !new.contains(**id) && is_same(other));

            if let Some((replaced, _)) = removed {
                self.metrics.node.members_replaced.increment(1);
                tracing::warn!(
                    peer = %id,
                    "node {id} has replaced node {replaced}, because it started at {} with an empty data folder: if \
                     you did not expect this, check that the data folder is on a volume that survives restarts. \
                     Otherwise, a restart of all nodes loses all data",
                    member.address
                );
            }
        }
    }
}
