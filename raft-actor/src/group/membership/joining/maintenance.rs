//! Changes that a leader makes without a request: it records new addresses, and removes admitted nodes that have never
//! connected or have been silent for a long time.

use std::time::{Duration, Instant};

use raft_core::membership::{Member, MemberChange};
use raft_core::{Raft, Role};

use super::admission::{ADMISSION_QUEUE_TIMEOUT, Admissions};
use crate::config::step::Step;
use crate::group::membership::changes::{Action, Origin};
use crate::group::{Group, GroupView, Lifecycle, Ports};
use crate::shared::link::Link;

/// How often a leader checks whether members have new addresses or must be removed.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between two membership changes that record new addresses of members.
const ADDRESS_UPDATE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of catch-up rounds between two warnings about a node that is too slow.
const ROUNDS_PER_WARNING: u32 = 10;
/// The maximum number of silent learners to keep, in case they come back with their data. Without this limit, nodes
/// that are repeatedly started with empty folders would accumulate.
const MAX_SILENT_LEARNERS: usize = 8;

impl<P: Ports> Group<P> {
    /// Once a second, informs members that have missed the formation, searches for unreachable members, and queues the
    /// leader's own changes. If such a change fails, the next check repeats it.
    pub(crate) fn maintain_members(&mut self) {
        if self.view.now.instant - self.admissions.last_member_check < MEMBER_CHECK_INTERVAL {
            return;
        }
        self.admissions.last_member_check = self.view.now.instant;

        self.send_formation();
        self.search_members();
        for (what, steps) in self.admissions.maintenance_changes(&self.view) {
            self.changes.enqueue(
                Origin::Maintenance(what),
                Action::Maintenance(steps),
                ADMISSION_QUEUE_TIMEOUT,
                &self.view,
            );
        }
    }
}

impl Admissions {
    /// Returns the changes that the leader makes without a request, each with a description for the log.
    pub(crate) fn maintenance_changes<L: Link>(
        &mut self,
        view: &GroupView<L>,
    ) -> Vec<(&'static str, Vec<MemberChange>)> {
        let Lifecycle::Running(raft) = &view.life else {
            return Vec::new();
        };
        if raft.role() != Role::Leader {
            self.silent_since.clear();
            self.never_connected.clear();
            return Vec::new();
        }
        if raft.change_is_under_way() {
            return Vec::new();
        }

        let moved = self.address_updates(raft, view);
        let removals = self.check_joining_nodes(raft, view.now.instant);
        let mut changes = vec![
            ("record the new addresses of members", moved),
            ("remove silent members", removals),
        ];
        changes.retain(|(_, steps)| !steps.is_empty());
        changes
    }

    /// Returns the steps that record the new addresses of members that this leader has reached.
    fn address_updates<L: Link>(&mut self, raft: &Raft, view: &GroupView<L>) -> Vec<MemberChange> {
        let now = view.now.instant;
        if self
            .last_address_update
            .is_some_and(|at| now - at < ADDRESS_UPDATE_INTERVAL)
        {
            return Vec::new();
        }

        let mut steps = Vec::new();
        for (id, about) in &raft.configuration().about {
            let address = match view.peers.get(id) {
                _ if *id == view.id => view.own_address.clone(),
                Some(peer) if peer.connected => peer.link.address(),
                _ => continue,
            };

            // An address from this node's own settings may be valid only on this node, so it is not recorded for the
            // cluster.
            let listed = view.known_members.configured_addresses.get(id) == Some(&address);
            if !address.is_empty() && address != about.address && !listed {
                tracing::info!(peer = %id, "node {id} has moved to {address}");
                let about = about.clone();
                steps.push(MemberChange::Describe(*id, Member { address, ..about }));
                self.last_address_update = Some(now);
            }
        }
        steps
    }

    /// Warns about nodes that do not catch up. Removes nodes that have never connected, and silent nodes if there are
    /// too many.
    fn check_joining_nodes(&mut self, raft: &Raft, now: Instant) -> Vec<MemberChange> {
        let joining = raft.configuration().joining.clone();
        self.never_connected.retain(|id| joining.contains(id));
        self.silent_since.retain(|id, _| joining.contains(id));
        self.rounds_at_warning.retain(|id, _| joining.contains(id));
        if joining.is_empty() {
            return Vec::new();
        }

        let timeout = self.pending_member_timeout;
        let mut to_remove = Vec::new();
        let mut silent = Vec::new();
        let peers = raft.status().peers;
        for peer in peers.iter().filter(|peer| joining.contains(&peer.id)) {
            let id = peer.id;
            if peer.active {
                self.silent_since.remove(&id);
                self.never_connected.remove(&id);
            } else {
                let since = *self.silent_since.entry(id).or_insert(now);
                if now - since >= timeout {
                    if self.never_connected.contains(&id) {
                        to_remove.push(id);
                    } else {
                        silent.push(id);
                    }
                }
            }

            let reported = self.rounds_at_warning.entry(id).or_default();
            let rounds = peer.rounds;
            if raft.has_caught_up(id) {
                *reported = rounds;
            } else if rounds >= reported.saturating_add(ROUNDS_PER_WARNING) {
                *reported = rounds;
                tracing::warn!(peer = %id, rounds, "node {id} is too slow to catch up, and cannot vote yet");
            }
        }

        for id in &to_remove {
            tracing::warn!(peer = %id, "removing node {id}: it was admitted {timeout:?} ago and has never connected");
        }

        // Remove the learners with the highest ids. The others are older, and more likely to be former voters with
        // data.
        for id in silent.into_iter().skip(MAX_SILENT_LEARNERS) {
            tracing::warn!(
                peer = %id,
                "removing learner {id}: it has been silent for {timeout:?}, and so have {MAX_SILENT_LEARNERS} \
                 other learners"
            );
            to_remove.push(id);
        }

        to_remove.into_iter().map(MemberChange::Remove).collect()
    }

    /// Calls the test hook for those steps of a join that are visible as configuration changes.
    pub(crate) fn report_join_steps<L>(&mut self, view: &GroupView<L>) {
        if view.config.steps.0.is_none() {
            return;
        }
        let Some(raft) = view.raft() else {
            return;
        };

        let now = raft.configuration();
        let (before, named) = &self.last_configuration;
        if now == before {
            return;
        }

        let is_member = now.contains(view.id);
        let has_joined = is_member && !*named && !now.voters.contains(&view.id);
        let has_new_learner = !now.learners.is_subset(&before.learners);
        let has_new_voter = !now.voters.is_subset(&before.voters);
        let is_first = before.members().is_empty();
        self.last_configuration = (now.clone(), is_member);

        let steps = view.config.steps;
        let leads = raft.role() == Role::Leader;
        if has_joined {
            steps.reach(Step::Joined);
        }
        if leads && !is_first && has_new_learner {
            steps.reach(Step::HostAppended);
        }
        if leads && !is_first && has_new_voter {
            steps.reach(Step::Promoting);
        }
    }
}
