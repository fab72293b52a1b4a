//! Builds this node's summary, and combines it with those of the peers.
//!
//! Invariant: the leader's view of the members is used only while it is recent and of the current term. It takes
//! precedence, because the leader's connections decide what can be committed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use raft_core::quorum::majority;
use raft_core::{LogIndex, NodeId, Raft};

use super::summary::{MemberView, Summary, clean_text};
use crate::group::Group;
use crate::group::event_loop::ports::Ports;
use crate::group::membership::tolerance::compute_tolerance;
use crate::ledger::Versions;
use crate::message::labels::is_valid_url;
use crate::metrics::duration_limits;
use crate::{
    ClusterReport, MemberDetails, MemberReport, MemberRole, MemberStatus, NodeResources,
    UnhealthyReason,
};

/// An older view of the leader is ignored.
const MAX_VIEW_AGE: Duration = Duration::from_secs(2);

impl<P: Ports> Group<P> {
    pub(super) fn summary(&mut self) -> Summary {
        let view = &self.view;
        let reporter = &mut self.reporter;
        let metrics = &self.observer.metrics;
        let url = reporter
            .labels
            .as_ref()
            .and_then(|it| it.get(crate::message::labels::URL));
        let space = self.view.space.status(self.ports.applied().index);
        Summary {
            url: url.filter(|url| is_valid_url(url)).cloned(),
            starts: view.core_config.start,
            term: view.raft().map(Raft::term).unwrap_or_default(),
            commit: view.raft().map(Raft::commit).unwrap_or_default(),
            applied: self.ports.applied().index,
            serves: view.can_serve(view.id),
            disk_sync: reporter.disk_sync.update(&metrics.node.write_duration),
            snapshot_progress: reporter.snapshot_progress.bytes(),
            latency_counts: metrics.proposal_duration.counts(),
            events: reporter.history.shared(view.id, view.now.instant),
            members: self.view_as_leader().unwrap_or_default(),
            missing_disk_bytes: space.and_then(|(space, _)| space.missing_bytes()),
        }
    }

    /// Returns how this node sees the members, if it leads and knows their health.
    fn view_as_leader(&self) -> Option<BTreeMap<NodeId, MemberView>> {
        let status = self.view.as_leader()?.status();
        self.view.failure_tolerance_from(&status)?;
        let view = |member: MemberStatus| {
            let unhealthy = self.view.unhealthy_reason(member.id, &status);
            let lag = match (&unhealthy, &member.progress) {
                (Some(UnhealthyReason::Behind(entries)), _) => Some(*entries),
                // A new leader does not know the log of a member that has not answered it.
                (_, Some(it)) if !it.active && it.matched == LogIndex::ZERO => None,
                (_, Some(it)) => Some(status.last.index.0.saturating_sub(it.matched.0)),
                (_, None) => Some(0),
            };
            (member.id, self.member_view(&member, unhealthy, lag))
        };
        let members = self.view.member_statuses(Some(&status)).into_iter();
        Some(members.filter(|it| it.role.is_some()).map(view).collect())
    }

    /// Returns why a member is unhealthy, as far as a node that does not lead can tell.
    fn own_opinion(&self, member: &MemberStatus, of: Option<&Summary>) -> Option<UnhealthyReason> {
        let view = &self.view;
        let id = member.id;
        if !member.connected {
            let why = clean_text(&view.disconnect_reason_of(id));
            Some(UnhealthyReason::NotConnected(why))
        } else if of.is_some_and(|it| it.snapshot_progress.is_some()) {
            Some(UnhealthyReason::Snapshot)
        } else {
            let serves = of.map_or_else(|| view.can_serve(id), |it| it.serves);
            (!serves).then(|| UnhealthyReason::Behind(view.unapplied_count(id)))
        }
    }

    fn is_silent(&self, id: NodeId) -> bool {
        let peer = self.view.peers.get(&id);
        peer.is_some_and(|peer| peer.is_silent(self.view.now.instant))
    }

    /// Adds what this node's connection shows to an opinion about a member.
    fn member_view(
        &self,
        member: &MemberStatus,
        unhealthy: Option<UnhealthyReason>,
        lag: Option<u64>,
    ) -> MemberView {
        use UnhealthyReason::{NotConnected, Refuses, Silent};
        let now = self.view.now.instant;
        let unhealthy = self.is_silent(member.id).then_some(Silent).or(unhealthy);
        let is_unreachable = matches!(unhealthy, Some(NotConnected(_) | Refuses(_) | Silent));
        let record = self.view.peers.get(&member.id).map(|peer| &peer.record);
        let since = record.and_then(|it| it.lost_at.or(it.progress_at).or(it.asked_at));
        let ping = member.queue.and_then(|stats| stats.round_trip);
        let waited = since.map(|at| now - at).or(ping.map(|ping| ping.last));
        MemberView {
            // While the cluster forms, the listed nodes have no role yet.
            role: member.role.unwrap_or(MemberRole::Voter),
            unhealthy,
            unreachable_for: is_unreachable.then(|| waited.unwrap_or_default()),
            lag,
            round_trip: ping.filter(|_| !is_unreachable).map(|ping| ping.smoothed),
        }
    }

    /// Builds the report from what is known now. `time` is the time of day.
    pub(super) fn merge_report(&mut self, time: SystemTime) -> ClusterReport {
        let now = self.view.now.instant;
        let status = self.status();
        let own = (now, self.summary());
        let answer_of = |id: NodeId| match self.view.peers.get(&id) {
            Some(peer) => peer.record.answer.as_ref(),
            None => (id == status.id).then_some(&own),
        };
        let is_there = |id: &NodeId| {
            !self.is_silent(*id) && self.view.peers.get(id).is_none_or(|peer| peer.connected)
        };
        let leader = status.leader.filter(is_there).and_then(answer_of);
        let leader = leader.filter(|(at, it)| it.term == status.term && now < *at + MAX_VIEW_AGE);
        let configuration = &status.configuration;
        let is_listed = |it: &&MemberStatus| it.role.is_some() || configuration.voters.is_empty();
        let listed = status.members.iter().filter(is_listed);
        let commits = listed.clone().filter_map(|it| answer_of(it.id));
        let commit = commits.fold(status.commit, |max, (_, it)| max.max(it.commit));
        let progress = self.ports.applied();
        let report = |member: &MemberStatus| {
            let id = member.id;
            let answer = answer_of(member.id);
            let summary = answer.map(|(_, summary)| summary);
            let lag = summary.map(|it| commit.0.saturating_sub(it.applied.0));
            let of_leader = leader.and_then(|(at, it)| Some((now - *at, it.members.get(&id)?)));
            let view = match of_leader {
                // The leader needs two election timeouts to notice that a member is silent.
                Some((_, view)) if view.unreachable_for.is_none() && self.is_silent(id) => {
                    self.member_view(member, None, view.lag)
                }
                Some((age, view)) => MemberView {
                    // A leader that has just started does not know how long a member was missing before.
                    unreachable_for: view.unreachable_for.map(|it| {
                        let lost_at = self.view.peers.get(&id).and_then(|it| it.record.lost_at);
                        it.saturating_add(age)
                            .max(lost_at.map_or(Duration::ZERO, |at| now - at))
                    }),
                    lag: view.lag.or(lag),
                    ..view.clone()
                },
                None => self.member_view(member, self.own_opinion(member, summary), lag),
            };
            let versions = match self.view.peers.get(&id) {
                Some(peer) => peer
                    .record
                    .has_connected
                    .then(|| Versions::of(peer.abilities)),
                None => (id == status.id).then_some(progress.supported),
            };
            let is_behind = matches!(view.unhealthy, Some(UnhealthyReason::Behind(_)));
            let missing_variants = self.view.missing_variants(id);
            MemberReport {
                id,
                address: member.address.clone(),
                labels: self.labels_of(id).unwrap_or_default(),
                role: view.role,
                priority: member.priority,
                unhealthy: view.unhealthy,
                is_damaged: match self.view.peers.get(&id) {
                    Some(peer) => peer.report().is_some_and(|it| it.is_damaged),
                    None => id == status.id && self.is_damaged(),
                },
                has_damaged_database: self.has_damaged_database(id),
                is_outvoted: self.is_outvoted(id),
                is_in_minority: self.is_in_minority(id),
                is_too_old: versions.is_some_and(|it| {
                    let is_as_old =
                        progress.supported.supports(it) && (id == status.id || is_behind);
                    !it.supports(progress.versions)
                        || progress.is_waiting_for_upgrade && is_as_old
                        || is_behind && !missing_variants.is_empty()
                }),
                missing_variants,
                waits_at_removed_variant: (status.leader)
                    .is_some_and(|it| self.waits_at_removed_variant(id, it)),
                unreachable_for: view.unreachable_for,
                lag: view.lag,
                round_trip: view.round_trip,
                library_version: versions.map(|it| it.library),
                machine_version: versions.map(|it| it.machine),
                details: answer.map(|answer| details(answer, &member.address, now)),
            }
        };
        let members: Vec<_> = listed.map(report).collect();
        let unhealthy = members.iter();
        let unhealthy = unhealthy.filter_map(|it| Some((it.id, it.unhealthy.clone()?)));
        let unhealthy: BTreeMap<_, _> = unhealthy.collect();
        let tolerance = compute_tolerance(configuration, &unhealthy);
        let groups = [&configuration.voters, &configuration.voters_outgoing].into_iter();
        let groups = groups.filter(|voters| voters.len() == tolerance.voters);
        let healthy = groups.map(|it| it.iter().filter(|id| !unhealthy.contains_key(id)).count());
        // A measurement waits for the applier, so the warnings must not depend on it.
        let warnings = self.publish_warnings();
        let unmeasured = (!warnings.is_empty()).then(|| (now, NodeResources::default()));
        let resources = self.reporter.resources.clone().or(unmeasured);
        ClusterReport {
            time,
            cluster_name: Some(self.view.config.cluster_name.clone())
                .filter(|name| !name.is_empty()),
            health: self.observer.shared.health(),
            missing_leader: self.observer.shared.missing_leader(),
            versions: self.version_status(),
            resources: resources.map(|(at, it)| NodeResources {
                age: now - at,
                warnings,
                ..it
            }),
            commit,
            healthy_voters: healthy.min().unwrap_or(0),
            needed_voters: majority(tolerance.voters),
            tolerance,
            members,
            comparison: self.comparer.last.clone(),
            comparison_age: self.comparer.last_at.map(|at| now - at),
            history: self.reporter.history.events(now, time),
            status,
        }
    }
}

fn details((at, summary): &(Instant, Summary), address: &str, now: Instant) -> MemberDetails {
    let counts = summary.latency_counts.iter().copied();
    MemberDetails {
        age: now - *at,
        url: summary.url.as_ref().map(|url| with_host(url, address)),
        applied: summary.applied,
        disk_sync: summary.disk_sync,
        snapshot_progress: summary.snapshot_progress,
        missing_disk_bytes: summary.missing_disk_bytes,
        latency: duration_limits().zip(counts).collect(),
    }
}

/// Replaces an unspecified host in `url` by the host of `address`.
pub(crate) fn with_host(url: &str, address: &str) -> String {
    let Some((host, _)) = address.rsplit_once(':') else {
        return url.to_owned();
    };
    let host = format!("://{host}:");
    url.replacen("://0.0.0.0:", &host, 1)
        .replacen("://[::]:", &host, 1)
}
