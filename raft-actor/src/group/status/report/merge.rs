//! Combines this node's summary with those of the peers.
//!
//! Invariant: the leader's view of the members is used only while it is recent and of the current term. It takes
//! precedence, because the leader's connections decide what can be committed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use raft_core::membership::Configuration;
use raft_core::quorum::majority;
use raft_core::{LogIndex, NodeId};

use super::condition::{Evidence, condition_of};
use crate::ClusterReport;
use crate::group::membership::tolerance::compute_tolerance;
use crate::group::view::messages::summary::{MemberView, Summary};
use crate::group::{Group, Ports};
use crate::ledger::{ApplyProgress, Versions};
use crate::members::MemberStatus;
use crate::metrics::duration_limits;
use crate::monitoring::{
    MemberCondition, MemberDetails, MemberReport, NodeResources, NodeStatus, UnhealthyReason,
};

/// In an older summary, the leader's view of the members and the sender's problems are ignored.
const MAX_VIEW_AGE: Duration = Duration::from_secs(2);

/// A node's summary, and when it has arrived.
type Answer = (Instant, Summary);

/// What the reports of all members are made from.
struct Sources<'a> {
    status: &'a NodeStatus,
    own: &'a Answer,
    /// The leader's summary, if it is recent and of the current term.
    leader: Option<&'a Answer>,
    /// The highest index that a member knows to be committed.
    commit: LogIndex,
    progress: ApplyProgress,
}

impl<P: Ports> Group<P> {
    /// Builds the report from what is known now. `time` is the time of day.
    pub(crate) fn merge_report(&mut self, time: SystemTime) -> ClusterReport {
        let now = self.view.now.instant;
        let status = self.status();
        let own = (now, self.summary());

        let sources = self.report_sources(&status, &own);
        let commit = sources.commit;
        let members: Vec<_> = listed_members(&status)
            .map(|member| self.member_report(member, &sources))
            .collect();

        let unhealthy: BTreeMap<_, _> = members
            .iter()
            .filter_map(|member| Some((member.id, member.unhealthy.clone()?)))
            .collect();
        let tolerance = compute_tolerance(&status.configuration, &unhealthy);
        let healthy_voters =
            count_healthy_voters(&status.configuration, tolerance.voters, &unhealthy);

        let resources = self.resources_with_warnings();
        let (comparison, comparison_age) = self.comparer.last(now);
        let name = &self.view.config.cluster_name;
        ClusterReport {
            time,
            cluster_name: (!name.is_empty()).then(|| name.clone()),
            health: self.observer.shared.health(),
            versions: self.version_status(),
            resources,
            commit,
            healthy_voters,
            needed_voters: majority(tolerance.voters),
            tolerance,
            members,
            comparison: comparison.cloned(),
            comparison_age,
            history: self.history.events(now, time),
            status,
        }
    }

    fn report_sources<'a>(&'a self, status: &'a NodeStatus, own: &'a Answer) -> Sources<'a> {
        let commit = listed_members(status)
            .filter_map(|member| self.answer_of(member.id, status, own))
            .map(|(_, summary)| summary.commit)
            .fold(status.commit, Ord::max);

        Sources {
            status,
            own,
            leader: self.answer_of_leader(status, own),
            commit,
            progress: self.ports.applied(),
        }
    }

    /// Returns the latest summary of node `id`. `own` is the summary of this node.
    fn answer_of<'a>(
        &'a self,
        id: NodeId,
        status: &NodeStatus,
        own: &'a Answer,
    ) -> Option<&'a Answer> {
        match self.view.peers.get(&id) {
            Some(peer) => peer.record.answer.as_ref(),
            None => (id == status.id).then_some(own),
        }
    }

    /// Returns the leader's summary, unless the leader may have been replaced since.
    fn answer_of_leader<'a>(&'a self, status: &NodeStatus, own: &'a Answer) -> Option<&'a Answer> {
        let leader = status.leader?;
        let is_connected = self
            .view
            .peers
            .get(&leader)
            .is_none_or(|peer| peer.connected);
        if !is_connected || self.is_silent(leader) {
            return None;
        }

        let answer = self.answer_of(leader, status, own)?;
        let (at, summary) = answer;
        let is_current = summary.term == status.term && self.view.now.instant < *at + MAX_VIEW_AGE;
        is_current.then_some(answer)
    }

    fn member_report(&self, member: &MemberStatus, sources: &Sources<'_>) -> MemberReport {
        let id = member.id;
        let status = sources.status;
        let peer = self.view.peers.get(&id);
        let answer = self.answer_of(id, status, sources.own);
        let view = self.merged_view(member, answer, sources);

        let versions = match peer {
            Some(peer) if peer.record.has_connected => Some(Versions::of(peer.abilities)),
            None if id == status.id => Some(sources.progress.supported),
            _ => None,
        };
        let is_too_old =
            versions.is_some_and(|versions| self.is_too_old(id, versions, &view, sources));
        let is_damaged = match peer {
            Some(peer) => peer.report().is_some_and(|report| report.is_damaged),
            None => id == status.id && self.is_damaged(),
        };

        // Between nodes, these reasons travel as `Behind`, which every release can decode.
        let unhealthy = view.unhealthy.map(|reason| match reason {
            reason if reason.missing_entries().is_none() => reason,
            _ if self.view.is_outvoted_or_halted(id) => UnhealthyReason::Outvoted,
            _ if is_too_old => UnhealthyReason::ProgramTooOld,
            _ if self.view.is_in_minority(id) => UnhealthyReason::Outvoted,
            reason => reason,
        });

        // An outnumbered node is the only member, so no other node reports on it. As in its condition, this comes first.
        let is_outnumbered = id == status.id && self.view.is_outnumbered();
        let unhealthy = if is_outnumbered {
            Some(UnhealthyReason::Outnumbered)
        } else {
            unhealthy
        };

        let now = self.view.now.instant;
        let recent = answer
            .filter(|(at, _)| now < *at + MAX_VIEW_AGE && member.connected)
            .map(|(_, summary)| summary);

        let mut report = MemberReport {
            id,
            condition: MemberCondition::default(),
            warnings: recent.map(|summary| summary.warnings.clone()),
            address: member.address.clone(),
            labels: self.labels_of(id).unwrap_or_default(),
            role: view.role,
            priority: member.priority,
            unhealthy,
            is_damaged,
            has_damaged_database: self.view.has_damaged_database(id),
            is_outvoted: self.view.is_outvoted_or_halted(id),
            is_in_minority: self.view.is_in_minority(id),
            is_outnumbered,
            is_too_old,
            missing_variants: self.view.missing_variants(id),
            waits_at_removed_variant: status
                .leader
                .is_some_and(|leader| self.view.waits_at_removed_variant(id, leader)),
            unreachable_for: view.unreachable_for,
            lag: view.lag,
            round_trip: view.round_trip,
            library_version: versions.map(|versions| versions.library),
            machine_version: versions.map(|versions| versions.machine),
            details: answer.map(|answer| details(answer, &member.address, now)),
        };
        report.condition = condition_of(&report, &self.evidence(member, recent));
        report
    }

    /// Returns what else the condition of `member` depends on. `recent` is the member's summary, unless that is outdated.
    fn evidence(&self, member: &MemberStatus, recent: Option<&Summary>) -> Evidence<'_> {
        let peer = self.view.peers.get(&member.id);
        let replication = peer.and_then(|peer| peer.record.replication);

        Evidence {
            observer: self.view.id,
            has_leader: self.view.leader().is_some(),
            is_connected: member.connected,
            refusal: peer.and_then(|peer| peer.refusal.as_ref()),
            is_port_closed: peer.is_some_and(|peer| peer.is_port_closed),
            idle_for: replication.map(|it| it.idle_for(self.view.now.instant)),
            obstacle: recent.and_then(|summary| summary.obstacle),
        }
    }

    /// Returns the leader's view of a member, brought up to date, or else this node's own view. `answer` is the member's
    /// summary.
    fn merged_view(
        &self,
        member: &MemberStatus,
        answer: Option<&Answer>,
        sources: &Sources<'_>,
    ) -> MemberView {
        let now = self.view.now.instant;
        let summary = answer.map(|(_, summary)| summary);
        let lag = summary.map(|summary| sources.commit.0.saturating_sub(summary.applied.0));

        let of_leader = sources
            .leader
            .and_then(|(at, leader)| Some((now - *at, leader.members.get(&member.id)?)));
        let Some((age, view)) = of_leader else {
            return self.member_view(member, self.own_opinion(member, summary), lag);
        };

        // The leader needs two election timeouts to notice that a member is silent.
        if view.unreachable_for.is_none() && self.is_silent(member.id) {
            return self.member_view(member, None, view.lag);
        }

        // A leader that has just started does not know how long a member was missing before.
        let peer = self.view.peers.get(&member.id);
        let lost_at = peer.and_then(|peer| peer.record.lost_at);
        let unreachable_for = view.unreachable_for.map(|reported| {
            let observed = lost_at.map_or(Duration::ZERO, |at| now - at);
            reported.saturating_add(age).max(observed)
        });

        MemberView {
            unreachable_for,
            lag: view.lag.or(lag),
            ..view.clone()
        }
    }

    /// Whether the program of member `id`, which supports `versions`, cannot apply the log.
    fn is_too_old(
        &self,
        id: NodeId,
        versions: Versions,
        view: &MemberView,
        sources: &Sources<'_>,
    ) -> bool {
        let progress = &sources.progress;
        if !versions.supports(progress.versions) {
            return true;
        }

        // If this node waits at a switch, it has not applied the new versions. A member that is behind, and supports no
        // more than this node, waits there too.
        let is_behind = matches!(
            view.unhealthy,
            Some(UnhealthyReason::Behind(_) | UnhealthyReason::NotReady)
        );
        let is_as_old =
            progress.supported.supports(versions) && (id == sources.status.id || is_behind);
        if progress.is_waiting_for_upgrade && is_as_old {
            return true;
        }

        is_behind && !self.view.missing_variants(id).is_empty()
    }

    /// Returns the last measurement of the resources, with the current warnings.
    fn resources_with_warnings(&mut self) -> Option<NodeResources> {
        let now = self.view.now.instant;
        let warnings = self.publish_warnings();

        let (measured_at, resources) = match self.reporter.resources.clone() {
            Some(measurement) => measurement,
            // A measurement waits for the applier, so the warnings must not depend on it.
            None if !warnings.is_empty() => (now, NodeResources::default()),
            None => return None,
        };
        Some(NodeResources {
            age: now - measured_at,
            warnings,
            ..resources
        })
    }
}

/// Returns the members that a report lists. While the cluster forms, those are all listed nodes, which have no role yet.
fn listed_members(status: &NodeStatus) -> impl Iterator<Item = &MemberStatus> {
    let is_forming = status.configuration.voters.is_empty();
    status
        .members
        .iter()
        .filter(move |member| member.role.is_some() || is_forming)
}

/// Counts the healthy voters in the set that has `size` voters. During a change, there are two sets. If both have that
/// size, the one with fewer healthy voters counts.
fn count_healthy_voters(
    configuration: &Configuration,
    size: usize,
    unhealthy: &BTreeMap<NodeId, UnhealthyReason>,
) -> usize {
    [&configuration.voters, &configuration.voters_outgoing]
        .into_iter()
        .filter(|voters| voters.len() == size)
        .map(|voters| {
            voters
                .iter()
                .filter(|id| !unhealthy.contains_key(id))
                .count()
        })
        .min()
        .unwrap_or(0)
}

fn details((at, summary): &Answer, address: &str, now: Instant) -> MemberDetails {
    let counts = summary.latency_counts.iter().copied();
    MemberDetails {
        age: now - *at,
        url: summary.url.as_ref().map(|url| with_host(url, address)),
        applied: summary.applied,
        disk_sync: summary.disk_sync,
        snapshot_progress: summary.snapshot_progress,
        missing_disk_bytes: summary.missing_disk_bytes,
        secret_fingerprints: summary.secret_fingerprints.clone(),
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
