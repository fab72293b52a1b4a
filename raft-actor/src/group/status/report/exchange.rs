//! Asks the peers for their summaries, and answers the callers when all have arrived or the time is up.
//!
//! Invariants:
//! - Only a peer that was asked can answer.
//! - A peer that has missed one report is still asked, but later reports do not wait for it.
//! - At most one measurement of this node's resources runs, so a hanging disk or command does not pile up work.

use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::Frame;

use crate::ClusterReport;
use crate::errors::NodeEnded;
use crate::group::view::messages::SUMMARY_TAG;
use crate::group::view::messages::summary::Summary;
use crate::group::view::replication::Replication;
use crate::group::{Group, Peer, Ports, StatusReport, Task};
use crate::message::reply::Reply;
use crate::message::report::NodeResources;
use crate::messages::GetReport;
use crate::metrics::RecentMean;
use crate::shared::link::Link;

/// How long a report waits for the peers and for this node's resources.
const MAX_WAIT: Duration = Duration::from_millis(400);
/// How long answers are reused. It is just below a second, so that a caller that asks each second gets new values.
const REUSE_TIME: Duration = Duration::from_millis(900);
/// Even a peer that was not asked counts as silent when a ping has waited for this long.
const MAX_PING_WAIT: Duration = Duration::from_secs(1);

/// A caller that waits for a report.
pub(crate) struct ReportCaller {
    /// The time of day of the request, which the group cannot read itself.
    pub(crate) time: SystemTime,
    pub(crate) reply: Reply<Result<ClusterReport, NodeEnded>>,
}

/// The state that a node keeps for reports.
#[derive(Default)]
pub(crate) struct Reporter {
    pub(super) disk_sync: RecentMean,
    /// The last measurement, and when it ended.
    pub(super) resources: Option<(Instant, NodeResources)>,
    /// When the running measurement began.
    measuring_since: Option<Instant>,
    /// When the peers were last asked.
    last_round: Option<Instant>,
    /// The callers, each with its request and the time of the request.
    waiting: Vec<(GetReport, Instant, ReportCaller)>,
}

impl<L: Link> Peer<L> {
    /// Whether the peer is connected but does not answer, for example because its process is paused.
    pub(super) fn is_silent(&self, now: Instant) -> bool {
        let record = &self.record;
        let ping = self.link.stats().round_trip;
        let is_overdue = record.asked_at.is_some_and(|at| now >= at + MAX_WAIT)
            || ping.is_some_and(|ping| ping.last >= MAX_PING_WAIT);
        let is_quiet = record.progress_at.is_none() || record.quiet_since(now).is_some();
        self.connected && is_overdue && is_quiet
    }
}

impl<P: Ports> Group<P> {
    /// Handles a request of the application.
    pub(crate) fn start_report(&mut self, request: GetReport, caller: ReportCaller) {
        let now = self.view.now.instant;
        let reporter = &mut self.reporter;
        let is_recent = |at: Instant| now < at + REUSE_TIME;

        let measured_at = reporter.resources.as_ref().map(|(at, _)| *at);
        if reporter.measuring_since.is_none() && !measured_at.is_some_and(is_recent) {
            reporter.measuring_since = Some(now);
            let snapshot = self.view.raft().and_then(|raft| raft.snapshot());
            self.ports.start(Task::MeasureResources {
                folder: self.view.config.data_folder().map(Into::into),
                snapshot: snapshot.map(|snapshot| snapshot.last),
                first: self.view.log_start().next(),
                log_time_ms: self.view.log_clock.read(now).ms,
            });
        }

        reporter.waiting.push((request, now, caller));
        let is_outdated = self.history.has_news || !reporter.last_round.is_some_and(is_recent);
        if request.asks_peers && is_outdated {
            self.history.has_news = false;
            reporter.last_round = Some(now);
            self.ask_peers();
        }

        self.finish_reports();
    }

    /// Records that a peer has sent a progress report.
    pub(crate) fn record_progress(&mut self, from: NodeId, report: &StatusReport) {
        let now = self.view.now.instant;
        let raft = self.view.life.raft();
        if let Some(Peer { record, .. }) = self.view.peers.get_mut(&from) {
            record.progress_at = Some(now);
            record.replication = Some(Replication::after(record.replication, report, raft, now));
        }
    }

    fn ask_peers(&mut self) {
        for id in self.view.peers.keys().copied().collect::<Vec<_>>() {
            if self.send_tagged(id, Bytes::from_static(&SUMMARY_TAG))
                && let Some(peer) = self.view.peers.get_mut(&id)
            {
                peer.record.asked_at.get_or_insert(self.view.now.instant);
            }
        }
    }

    pub(crate) fn send_summary(&mut self, to: NodeId) {
        let data = self.summary().encode();
        self.send_frame(to, Frame::Managed { request: 0, data });
    }

    /// Handles a peer's answer. If it cannot be decoded, the previous answer stays.
    pub(crate) fn on_summary(&mut self, from: NodeId, data: &[u8]) {
        let now = self.view.now.instant;
        if let Some(Peer { record, .. }) = self.view.peers.get_mut(&from)
            && record.asked_at.is_some()
        {
            record.asked_at = None;
            if let Some(mut summary) = Summary::decode(data) {
                for event in std::mem::take(&mut summary.events) {
                    if (summary.starts, event.sequence) > record.last_event {
                        record.last_event = (summary.starts, event.sequence);
                        self.history.copy(from, event, now);
                    }
                }
                record.answer = Some((now, summary));
            }
        }

        self.finish_reports();
    }

    pub(crate) fn on_resources_measured(&mut self, mut resources: NodeResources) {
        resources.checked_ago = self
            .healing
            .checked_at()
            .map(|at| self.view.now.instant - at);
        resources.is_checkpoint = self.snapshots.has_checkpoint();
        self.reporter.measuring_since = None;
        self.reporter.resources = Some((self.view.now.instant, resources));
        self.finish_reports();
    }

    /// Answers the callers that have nothing more to wait for. They share one report.
    pub(crate) fn finish_reports(&mut self) {
        if self.reporter.waiting.is_empty() {
            return;
        }

        let now = self.view.now.instant;
        let is_awaited = |since: Option<Instant>| since.is_some_and(|at| now < at + MAX_WAIT);
        let awaits_peer = self
            .view
            .peers
            .values()
            .any(|peer| is_awaited(peer.record.asked_at));
        let awaits_resources = is_awaited(self.reporter.measuring_since);
        let done: Vec<_> = self
            .reporter
            .waiting
            .extract_if(.., |(request, at, ..)| {
                let is_incomplete = awaits_resources || (awaits_peer && request.asks_peers);
                !is_incomplete || !is_awaited(Some(*at))
            })
            .collect();

        let mut report = None;
        for (_, at, ReportCaller { time, reply }) in done {
            let report = report.get_or_insert_with(|| self.merge_report(time + (now - at)));
            reply.send(Ok(report.clone()));
        }
    }
}
