//! Switches the cluster to newer versions when every member supports them.

use raft_core::{Input, NodeId};

use crate::VersionStatus;
use crate::group::Group;
use crate::group::ports::Ports;
use crate::ledger::Versions;
use crate::proposals::Proposed;

impl<P: Ports> Group<P> {
    /// Checks whether the cluster can switch to newer versions. Called with every tick, and after an election.
    pub(super) fn check_versions(&mut self) {
        let progress = self.ports.applied();
        if self.upgrade.uses(progress.versions) {
            self.leave_old_peers();
        }
        let Some(to) = self.upgrade.next(&self.view, &progress) else {
            return;
        };
        let switch = to.switch(self.log_time_ms());
        if let Some(Proposed::Appended { first, term, .. }) =
            self.step(Input::Propose(vec![switch]))
        {
            self.upgrade.written(term, to);
            tracing::info!(index = %first, "all members support {to}: switching the cluster to it");
        }
    }

    /// See [`Upgrade::library_of_new_entries`](crate::upgrade::Upgrade::library_of_new_entries).
    pub(super) fn library_of_new_entries(&self) -> Option<u32> {
        let progress = &self.view.serving.progress;
        self.upgrade.library_of_new_entries(&self.view, progress)
    }

    /// Sends nothing more to peers whose program is of the first release, once the cluster has switched.
    pub(super) fn leave_old_peers(&mut self) {
        if !self.upgrade.has_switched() {
            return;
        }
        let peers = self.view.peers.iter();
        let old = peers.filter(|(_, peer)| peer.connected && peer.is_first_release);
        let old: Vec<NodeId> = old.map(|(id, _)| *id).collect();
        for id in old {
            self.leave_old_peer(id);
        }
    }

    /// Whether a peer's program is of the first release, and this node's state is of a later version.
    pub(super) fn is_too_old(&self, id: NodeId) -> bool {
        let peer = self.view.peers.get(&id);
        peer.is_some_and(|peer| peer.is_first_release)
            && self.ports.applied().versions != Versions::default()
    }

    /// Sends nothing more to a peer whose program is of the first release, until it connects again.
    pub(super) fn leave_old_peer(&mut self, id: NodeId) {
        let why = "its program is too old for the version that the cluster uses: start it with the newer program";
        tracing::error!(peer = %id, "sending nothing more to node {id}: {why}");
        if let Some(peer) = self.view.peers.get_mut(&id) {
            (peer.connected, peer.trouble) = (false, Some(why.to_owned()));
        }
        self.observer.event();
    }

    pub(crate) fn version_status(&self) -> VersionStatus {
        self.upgrade.status(&self.view, &self.ports.applied())
    }
}
