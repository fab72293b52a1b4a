//! Switching the cluster to newer versions of the state machine and of the library's own rules.
//!
//! While a cluster is upgraded node by node, its nodes run different releases, and all of them must compute the same
//! state from the log. So their behavior changes only after a special log entry, the *switch*. The leader writes it
//! when every member is connected and has announced in the handshake that it supports the new versions.
//!
//! Invariants:
//! - A member that is not connected to the leader does not count as supporting newer versions, because it may be
//!   restarting with the older release.
//! - Any voter without `automatic_upgrade` *holds* the switch, and so does one that has not reported since it connected.
//! - The first leader of a new cluster writes the switch before any command. It relies on the last handshakes, because
//!   all members have just answered. With a hold, that switch selects only a library version, because the cluster
//!   needs timers and the time of day, and has no earlier release to roll back to.
//! - Versions never decrease.

use raft_core::{NodeId, Term};

use crate::group::{Group, GroupView, Ports};
use crate::ledger::{ApplyProgress, RECORDS_VERSION, Versions};
use crate::machine::codec::NESTED_OPTIONS_VERSION;
use crate::message::versions::VersionStatus;
use crate::monitoring::{HealthWarning, HistoryKind};
use crate::shared::proposal::Proposed;

/// The state that a node needs to switch the cluster to newer versions of the state machine and the library.
pub(crate) struct UpgradeState {
    is_automatic: bool,
    /// Whether the program has yet to finish its migrations.
    is_held: bool,
    /// Whether this process has led the cluster before its first command.
    has_founded: bool,
    /// What a new cluster uses in spite of a hold.
    first_versions: Versions,
    /// The term and the versions of the last version-switch entry that this node has appended.
    last_switch: Option<(Term, Versions)>,
}

impl UpgradeState {
    pub(crate) fn new(config: &crate::Config) -> Self {
        Self {
            is_automatic: config.automatic_upgrade,
            is_held: config.holds_upgrade,
            has_founded: false,
            first_versions: Versions {
                library: config.first_library_version,
                machine: 0,
            },
            last_switch: None,
        }
    }

    pub(crate) fn allow_upgrade(&mut self) {
        tracing::info!("this node no longer holds the switch to newer versions");
        self.is_automatic = true;
    }

    pub(crate) fn holds_switch(&self) -> bool {
        !self.is_automatic
    }

    /// Returns whether the switch was held back.
    pub(crate) fn release(&mut self) -> bool {
        std::mem::take(&mut self.is_held)
    }

    /// Returns the versions that the cluster should switch to now, if this node is the leader and a switch is due.
    fn next_due<L>(&self, view: &GroupView<L>, progress: &ApplyProgress) -> Option<Versions> {
        let is_behind = progress.supported != progress.versions && !progress.is_waiting_for_upgrade;
        if !is_behind || !view.leads() {
            return None;
        }
        let raft = view.raft()?;
        let is_unused = view.log_clock.is_unused();

        // Until this leader has applied the entries of earlier leaders, it does not know whether they switched
        // versions.
        let is_new = is_unused && progress.term < raft.term();
        if !is_new && (progress.term < raft.term() || raft.change_is_under_way()) {
            return None;
        }

        let is_held_by_voter = !self.holding_voters(view).is_empty();
        let is_founding = is_unused || self.has_founded;
        let may_upgrade = is_unused || (!self.is_held && have_all_voters_reported(view));
        let limit = if !is_held_by_voter && may_upgrade {
            progress.supported
        } else if is_held_by_voter && is_founding {
            self.first_versions.min(progress.supported)
        } else {
            return None;
        };

        let all = raft
            .configuration()
            .members()
            .into_iter()
            .filter(|id| *id != view.id)
            .map(|id| supported_by(id, view, is_new))
            .fold(limit, Versions::min);
        let to = progress.versions.max(all);
        let is_due = to != progress.versions && self.last_switch != Some((raft.term(), to));
        is_due.then_some(to)
    }

    /// Returns the voters that are known to hold the switch.
    fn holding_voters<L>(&self, view: &GroupView<L>) -> Vec<NodeId> {
        let holds = |id: &NodeId| match view.peers.get(id) {
            Some(peer) => peer.record.holds_switch == Some(true),
            None => *id == view.id && !self.is_automatic,
        };
        voters(view).filter(holds).collect()
    }

    /// Returns the library version for which to encode a command that is proposed now. Returns `None` while the log may
    /// contain an unapplied version switch that changes the encoding.
    pub(crate) fn encoding_version<L>(
        &self,
        view: &GroupView<L>,
        progress: &ApplyProgress,
    ) -> Option<u32> {
        let applied = progress.versions.library;
        // All library versions from `NESTED_OPTIONS_VERSION` on encode commands in the same way.
        if applied >= NESTED_OPTIONS_VERSION {
            return Some(applied);
        }

        let term = view.raft()?.term();
        let leader = view.leader()?;
        if let Some(peer) = view.peers.get(&leader).filter(|peer| peer.is_introduced()) {
            return Some(applied.max(peer.report()?.library?));
        }

        let switches = self
            .last_switch
            .is_some_and(|(of, to)| of == term && to.library > applied);
        let is_final =
            progress.term == term && !switches && self.next_due(view, progress).is_none();
        is_final.then_some(applied)
    }
}

impl<P: Ports> Group<P> {
    /// Checks whether the cluster can switch to newer versions. Called with every tick, and after an election.
    pub(crate) fn check_versions(&mut self) {
        let progress = self.ports.applied();
        let is_new_cluster = self.view.log_clock.is_unused();
        if self.view.leads() && is_new_cluster {
            self.version_upgrade.has_founded = true;
        }

        let Some(to) = self.version_upgrade.next_due(&self.view, &progress) else {
            return;
        };
        if let Some(Proposed::Appended {
            first_index: first,
            term,
            ..
        }) = self.append_switch(to)
        {
            self.version_upgrade.last_switch = Some((term, to));
            let cause = format!("all members support {to}");
            self.record(HistoryKind::VersionSwitched, self.view.id, &cause, None);
            if is_new_cluster {
                tracing::debug!(index = %first, "{cause}: switching the cluster to it");
            } else {
                tracing::info!(index = %first, "{cause}: switching the cluster to it");
            }
        }
    }

    /// Returns the library version for which to encode new commands; see [`UpgradeState::encoding_version`].
    pub(crate) fn encoding_version(&self) -> Option<u32> {
        let progress = &self.view.serving.progress;
        self.version_upgrade.encoding_version(&self.view, progress)
    }

    /// Whether this node leads, and its log may have an unapplied switch to a newer version of the state machine.
    pub(super) fn may_have_unapplied_switch(&self) -> bool {
        let view = &self.view;
        if !view.is_switch_pending() || !view.leads() {
            return false;
        }

        let applied = &view.serving.progress;
        let is_unapplied = |(term, to): (Term, Versions)| {
            term == applied.term && to.machine > applied.versions.machine
        };
        let may_have_earlier_entries = applied.term < view.term();
        may_have_earlier_entries || self.version_upgrade.last_switch.is_some_and(is_unapplied)
    }

    /// Returns a warning if this program is too old, if a version switch waits only for an operator to allow it, or if
    /// a timer cannot fire before the switch.
    pub(crate) fn upgrade_warning(&self) -> Option<HealthWarning> {
        let progress = &self.view.serving.progress;
        if progress.is_waiting_for_upgrade {
            return Some(HealthWarning::ProgramTooOld);
        }

        let is_behind = progress.supported != progress.versions;
        // A node that replays its log may not have reached the switch yet.
        let is_current = self.view.raft()?.term() == progress.term && self.view.leader().is_some();
        if self.version_upgrade.is_automatic || !is_behind || !is_current {
            return None;
        }

        let fires_timers = progress.versions.library >= RECORDS_VERSION;
        let has_waiting_timer = !fires_timers && progress.timer_due_ms.is_some();
        let should_warn = has_waiting_timer || self.version_status().missing.is_empty();
        should_warn.then_some(HealthWarning::UpgradeNotAllowed { fires_timers })
    }

    pub(crate) fn version_status(&self) -> VersionStatus {
        let view = &self.view;
        let progress = self.ports.applied();
        let missing = view
            .members()
            .into_iter()
            .filter(|id| *id != view.id)
            .filter(|id| !supported_by(*id, view, false).supports(progress.supported))
            .collect();

        VersionStatus {
            machine: progress.versions.machine,
            library: progress.versions.library,
            supported_machine: progress.supported.machine,
            supported_library: progress.supported.library,
            missing,
            held_by: self.version_upgrade.holding_voters(view),
            automatic: self.version_upgrade.is_automatic,
            waits_for_program: progress.is_waiting_for_upgrade,
        }
    }
}

fn voters<L>(view: &GroupView<L>) -> impl Iterator<Item = NodeId> {
    view.configuration()
        .into_iter()
        .flat_map(|it| it.voters.union(&it.voters_outgoing).copied())
}

fn have_all_voters_reported<L>(view: &GroupView<L>) -> bool {
    voters(view)
        .filter_map(|id| view.peers.get(&id))
        .all(|peer| peer.record.holds_switch.is_some())
}

/// Returns the versions that a peer supports. A disconnected peer may come back with an older release, so it counts as
/// supporting only the initial versions, unless `even_offline` is set.
fn supported_by<L>(id: NodeId, view: &GroupView<L>, even_offline: bool) -> Versions {
    match view.peers.get(&id) {
        Some(peer) if peer.connected || even_offline => Versions::of(peer.abilities),
        _ => Versions::default(),
    }
}

#[cfg(test)]
mod tests {
    use raft_core::membership::{Change, MemberChange};
    use raft_core::{Input, LogIndex};

    use super::*;
    use crate::group::view::log_clock::LogClock;
    use crate::group::view::tests::View;

    const NEWER_VERSIONS: Versions = Versions {
        library: 2,
        machine: 5,
    };

    /// Returns the leader of a cluster that has already committed commands, and whose members are connected and support
    /// [`NEWER_VERSIONS`]. The leader has applied an entry of its own term.
    fn leader_ready_to_upgrade() -> (View, ApplyProgress, UpgradeState) {
        let [mut leader, ..] = crate::group::view::tests::cluster_views();
        for peer in leader.peers.values_mut() {
            NEWER_VERSIONS.add_to_abilities(&mut peer.abilities);
        }
        set_connected(&mut leader, true);

        let progress = ApplyProgress {
            index: LogIndex(1),
            log_time_ms: 1,
            term: leader.raft().unwrap().term(),
            supported: NEWER_VERSIONS,
            ..ApplyProgress::default()
        };
        let opened = crate::MemoryDisk::new().open(Some(leader.id)).unwrap();
        let log = opened.store.reader();
        leader.log_clock = LogClock::recover(&*log, &progress, progress.index).unwrap();

        let upgrade = UpgradeState::new(&crate::Config::new(leader.id));
        assert_eq!(upgrade.next_due(&leader, &progress), Some(NEWER_VERSIONS));
        (leader, progress, upgrade)
    }

    fn set_connected(view: &mut View, connected: bool) {
        for peer in view.peers.values_mut() {
            peer.connected = connected;
            peer.record.holds_switch = Some(false);
        }
    }

    #[test]
    fn a_voter_that_has_not_reported_since_it_connected_delays_the_switch() {
        for holds in [None, Some(true)] {
            let (mut leader, progress, upgrade) = leader_ready_to_upgrade();
            leader
                .peers
                .values_mut()
                .next()
                .unwrap()
                .record
                .holds_switch = holds;
            assert_eq!(upgrade.next_due(&leader, &progress), None);
        }
    }

    #[test]
    fn a_new_leader_applies_earlier_entries_before_it_switches_or_encodes() {
        let (leader, mut progress, upgrade) = leader_ready_to_upgrade();
        progress.term = Term(0);
        assert_eq!(upgrade.next_due(&leader, &progress), None);
        assert_eq!(upgrade.encoding_version(&leader, &progress), None);
    }

    #[actix::test]
    async fn a_leader_holds_commands_until_it_has_applied_its_own_switch() {
        let (mut leader, progress, _) = leader_ready_to_upgrade();
        let mut node = crate::simulation::Node::from_view(&mut leader);
        let group = node.group();
        group.view.serving.progress = progress;

        // A switch of an earlier term was lost, or it would be applied by now.
        for (term, holds) in [(Term(0), false), (progress.term, true)] {
            group.version_upgrade.last_switch = Some((term, NEWER_VERSIONS));
            assert_eq!(group.may_have_unapplied_switch(), holds);
        }

        // An earlier leader may have appended a switch.
        group.version_upgrade.last_switch = None;
        group.view.serving.progress.term = Term(0);
        assert!(group.may_have_unapplied_switch());
        group.view.serving.progress.versions = NEWER_VERSIONS;
        assert!(!group.may_have_unapplied_switch());
    }

    #[actix::test]
    async fn nothing_is_appended_while_a_switch_may_be_unapplied() {
        let is_appended = [true, false].map(|is_switching| {
            let (mut leader, progress, _) = leader_ready_to_upgrade();
            let mut node = crate::simulation::Node::from_view(&mut leader);
            node.set_progress(|it| *it = progress);
            let _caller = node.propose(std::time::Duration::ZERO, crate::Propose::new("a"));

            let group = node.group();
            group.view.serving.progress = progress;
            group.view.variants = Some(crate::simulation::Variants {
                names: &[],
                decodes: |_| true,
            });
            group.version_upgrade.last_switch =
                is_switching.then_some((progress.term, NEWER_VERSIONS));

            let last = group.view.last_entry();
            group.flush_proposals();
            group.view.last_entry() > last
        });
        assert_eq!(is_appended, [false, true]);
    }

    #[test]
    fn versions_do_not_switch_until_a_removal_is_committed() {
        let (mut leader, progress, upgrade) = leader_ready_to_upgrade();
        let removed = MemberChange::Remove(*leader.peers.keys().next().unwrap());
        leader.step(Input::ChangeMembership(Change::Simple(vec![removed])));
        assert_eq!(upgrade.next_due(&leader, &progress), None);
    }

    #[test]
    fn commands_are_not_encoded_while_a_version_switch_is_pending() {
        let (mut leader, mut progress, mut upgrade) = leader_ready_to_upgrade();
        assert_eq!(upgrade.encoding_version(&leader, &progress), None);

        // The version switch that this node appended in an earlier term was lost, and now a member is missing.
        upgrade.last_switch = Some((Term(0), NEWER_VERSIONS));
        set_connected(&mut leader, false);
        assert_eq!(upgrade.encoding_version(&leader, &progress), Some(0));

        set_connected(&mut leader, true);
        upgrade.last_switch = Some((progress.term, NEWER_VERSIONS));
        assert_eq!(upgrade.next_due(&leader, &progress), None);
        assert_eq!(upgrade.encoding_version(&leader, &progress), None);
        progress.versions = NEWER_VERSIONS;
        assert_eq!(upgrade.encoding_version(&leader, &progress), Some(2));
    }

    #[test]
    fn an_offline_member_blocks_all_version_switches_but_the_first() {
        let [mut leader, ..] = crate::group::view::tests::cluster_views();
        let supported = Versions {
            library: 2,
            machine: 5,
        };
        for peer in leader.peers.values_mut() {
            supported.add_to_abilities(&mut peer.abilities);
        }
        let mut progress = ApplyProgress {
            supported,
            ..ApplyProgress::default()
        };
        let upgrade = UpgradeState::new(&crate::Config::new(leader.id));
        assert_eq!(upgrade.next_due(&leader, &progress), Some(supported));

        // Once the leader has applied an entry of its term, commands may precede the version switch in the log.
        progress.term = leader.raft().unwrap().term();
        assert_eq!(upgrade.next_due(&leader, &progress), None);

        set_connected(&mut leader, true);
        assert_eq!(upgrade.next_due(&leader, &progress), Some(supported));
    }
}
