//! What this node knows without its peers' answers: its own summary, and its view of the members.

use std::collections::BTreeMap;

use raft_core::{LogIndex, NodeId, Raft};

use crate::group::view::messages::clean_text;
use crate::group::view::messages::summary::{MemberView, Summary};
use crate::group::{Group, Ports};
use crate::members::{MemberRole, MemberStatus};
use crate::message::labels::{URL, is_valid_url};
use crate::monitoring::{MemberWarning, UnhealthyReason};

impl<P: Ports> Group<P> {
    pub(super) fn summary(&mut self) -> Summary {
        let warnings = self.publish_warnings();
        let obstacle = self.obstacle();

        let view = &self.view;
        let reporter = &mut self.reporter;
        let metrics = &self.metrics;
        let url = view.labels.as_ref().and_then(|it| it.get(URL));
        let space = self.space.status(self.ports.applied().index);

        Summary {
            url: url.filter(|url| is_valid_url(url)).cloned(),
            starts: view.core_config.start,
            term: view.term(),
            commit: view.raft().map(Raft::commit).unwrap_or_default(),
            applied: self.ports.applied().index,
            serves: view.can_serve(view.id),
            disk_sync: reporter.disk_sync.update(&metrics.node.write_duration),
            snapshot_progress: self.snapshot_progress.bytes(),
            latency_counts: metrics.proposal_duration.counts(),
            events: self.history.shared(view.id, view.now.instant),
            members: self.view_as_leader().unwrap_or_default(),
            missing_disk_bytes: space.and_then(|(space, _)| space.missing_bytes()),
            secret_fingerprints: self.ports.local().secret_fingerprints(),
            warnings: warnings.iter().map(MemberWarning::from).collect(),
            obstacle,
        }
    }

    /// Returns how this node sees the members, if it leads and knows their health.
    fn view_as_leader(&self) -> Option<BTreeMap<NodeId, MemberView>> {
        let status = self.view.as_leader()?.status();
        self.view.failure_tolerance_from(&status)?;

        let view = |member: MemberStatus| {
            let unhealthy = self.view.unhealthy_reason(member.id, &status);
            let missing = unhealthy
                .as_ref()
                .and_then(UnhealthyReason::missing_entries);
            let lag = match (missing, &member.progress) {
                (Some(entries), _) => Some(entries),
                // A new leader does not know the log of a member that has not answered it.
                (_, Some(it)) if !it.active && it.matched == LogIndex::ZERO => None,
                (_, Some(it)) => Some(status.last.index.0.saturating_sub(it.matched.0)),
                (_, None) => Some(0),
            };
            (member.id, self.member_view(&member, unhealthy, lag))
        };

        let members = self
            .view
            .member_statuses(Some(&status))
            .into_iter()
            .filter(|member| member.role.is_some())
            .map(view)
            .collect();
        Some(members)
    }

    /// Returns why a member is unhealthy, as far as a node that does not lead can tell.
    pub(super) fn own_opinion(
        &self,
        member: &MemberStatus,
        of: Option<&Summary>,
    ) -> Option<UnhealthyReason> {
        let view = &self.view;
        let id = member.id;
        if !member.connected {
            let why = clean_text(&view.disconnect_reason_of(id));
            Some(UnhealthyReason::NotConnected(why))
        } else if of.is_some_and(|it| it.snapshot_progress.is_some()) {
            Some(UnhealthyReason::Snapshot)
        } else {
            let serves = match of {
                Some(summary) => summary.serves,
                None => view.can_serve(id),
            };
            (!serves).then(|| UnhealthyReason::not_serving(view.unapplied_count(id)))
        }
    }

    pub(super) fn is_silent(&self, id: NodeId) -> bool {
        self.view
            .peers
            .get(&id)
            .is_some_and(|peer| peer.is_silent(self.view.now.instant))
    }

    /// Adds what this node's connection shows to an opinion about a member.
    pub(super) fn member_view(
        &self,
        member: &MemberStatus,
        unhealthy: Option<UnhealthyReason>,
        lag: Option<u64>,
    ) -> MemberView {
        use UnhealthyReason::{NotConnected, Refuses, Silent};
        let now = self.view.now.instant;
        let unhealthy = if self.is_silent(member.id) {
            Some(Silent)
        } else {
            unhealthy
        };
        let is_unreachable = matches!(unhealthy, Some(NotConnected(_) | Refuses(_) | Silent));

        let record = self.view.peers.get(&member.id).map(|peer| &peer.record);
        let since = record.and_then(|it| it.lost_at.or(it.progress_at).or(it.asked_at));
        let ping = member.queue.and_then(|stats| stats.round_trip);
        let waited = since.map(|at| now - at).or(ping.map(|ping| ping.last));
        let idle_for = record.and_then(|it| Some(it.replication?.idle_for(now)));
        let unreachable_for = waited.unwrap_or_default().max(idle_for.unwrap_or_default());

        MemberView {
            // While the cluster forms, the listed nodes have no role yet.
            role: member.role.unwrap_or(MemberRole::Voter),
            unhealthy,
            unreachable_for: is_unreachable.then_some(unreachable_for),
            lag,
            round_trip: if is_unreachable {
                None
            } else {
                ping.map(|ping| ping.smoothed)
            },
        }
    }
}
