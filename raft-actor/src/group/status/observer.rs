//! What a node publishes about itself: its status, its [`NodeView`], its tracing span and its metrics.
//!
//! Invariant: an event that does not change the [`NodeView`] costs only a comparison of a few numbers. The view and the
//! span are created again only when these numbers differ, and gauges are updated ten times a second.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use raft_core::membership::Configuration;
use raft_core::{ClusterId, LogIndex, NodeId, Persist, Raft, Role, Status, Term, WriteId};
use tokio::sync::watch;
use tracing::Span;

use crate::NodeFailure;
use crate::group::view::serving::LeaderState;
use crate::group::{Group, Lifecycle, Ports, Task};
use crate::message::missing_leader::MissingLeader;
use crate::monitoring::{
    Health, HealthWarning, HistoryKind, NodeStatus, NodeView, NotReady, Phase,
};
use crate::shared::link::Link;

/// How often the health is checked, and gauges are updated.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The state that [`RaftActor`](crate::RaftActor) can read without sending a message to the node.
#[derive(Default)]
pub(crate) struct PublishedState {
    view: watch::Sender<NodeView>,
    pub(crate) leader_state: watch::Sender<LeaderState>,
    pub(crate) labels: watch::Sender<crate::members::ClusterLabels>,
    /// Why the node cannot [serve](crate::group::view::serving), if that is so.
    cannot_serve: RefCell<Option<NotReady>>,
    pub(super) missing_leader: RefCell<Option<MissingLeader>>,
    /// All warnings of the node, as [`health`](super::health) has collected them.
    pub(super) warnings: RefCell<Vec<HealthWarning>>,
    /// Whether this node is the only member, and most of the listed nodes belong to another cluster.
    pub(super) is_outnumbered: Cell<bool>,
    /// The members whose priority does not count, for example because of a wrong clock.
    pub(crate) unfit_to_lead: RefCell<Vec<NodeId>>,
}

impl PublishedState {
    /// Returns the state of an ended node with new channels. The present ones close when this value is dropped.
    pub(crate) fn without_watchers(&self) -> Rc<Self> {
        let copy = Rc::<Self>::default();
        copy.view.send_replace(self.view.borrow().clone());
        copy.leader_state.send_replace(*self.leader_state.borrow());
        copy.labels.send_replace(self.labels.borrow().clone());
        copy
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<NodeView> {
        self.view.subscribe()
    }

    pub(crate) fn health(&self) -> Health {
        let cannot_serve = if self.is_outnumbered.get() {
            Some(NotReady::Outnumbered)
        } else {
            self.cannot_serve.borrow().clone()
        };

        let mut health = Health::from_view(&self.view.borrow(), cannot_serve);
        if health.live {
            health.warnings = self.warnings.borrow().clone();
        }
        if health.leader.is_none() {
            health.missing_leader = self.missing_leader.borrow().clone();
        }
        health
    }

    fn publish(&self, view: NodeView) {
        self.view.send_if_modified(|old| {
            let differs = *old != view;
            *old = view;
            differs
        });
    }

    /// Publishes the failure of a node whose actor has stopped and can no longer publish anything.
    pub(crate) fn publish_failure(&self, failure: NodeFailure) {
        self.leader_state.send_replace(LeaderState::Ended);
        self.labels.send_modify(|labels| labels.leader = None);
        self.publish(NodeView {
            phase: Phase::Failed(failure),
            ..NodeView::default()
        });
    }
}

/// A cheap summary of the node's state. If none of its values has changed, the [`NodeView`] has not changed either.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ViewFingerprint {
    phase: std::mem::Discriminant<Lifecycle>,
    role: Role,
    term: Term,
    leader: Option<NodeId>,
    configuration_index: LogIndex,
    cluster: Option<ClusterId>,
    is_leaving: bool,
    /// The number of events that may have changed the connections.
    connection_event_count: u64,
}

/// Updates [`PublishedState`], the tracing span and the metrics of a node.
pub(crate) struct StatusPublisher {
    pub(super) shared: Rc<PublishedState>,
    view_fingerprint: Option<ViewFingerprint>,
    /// A copy of the published state, which can be read without a lock.
    leader_state: LeaderState,
    connection_event_count: u64,
    last_leader: Option<NodeId>,
    span: Span,
    /// The last configuration that was not joint.
    configuration: Configuration,
    next_sample_at: Duration,
    /// The last write of each batch that is not durable yet, and when the batch was passed to the storage.
    pub(super) pending_writes: VecDeque<(WriteId, Instant)>,
}

impl StatusPublisher {
    pub(crate) fn new(id: NodeId, shared: Rc<PublishedState>) -> Self {
        Self {
            shared,
            view_fingerprint: None,
            leader_state: LeaderState::default(),
            connection_event_count: 0,
            last_leader: None,
            span: raft_net::optional_span(|| tracing::error_span!(parent: None, "node", id = %id)),
            configuration: Configuration::default(),
            next_sample_at: Duration::ZERO,
            pending_writes: VecDeque::new(),
        }
    }

    /// Marks the [`NodeView`] as outdated, because the connections may have changed.
    pub(crate) fn invalidate_view(&mut self) {
        self.connection_event_count += 1;
    }
}

impl<P: Ports> Group<P> {
    /// Returns the tracing span that the handlers of this node enter.
    pub(crate) fn span(&self) -> Span {
        self.observer.span.clone()
    }

    /// Replaces the span, so that later log lines contain this term and role.
    pub(crate) fn renew_span(&mut self, term: Term, role: Role) {
        // Create a new span instead of updating the old one, because many formatters append a recorded value to the
        // previous value. The span has no parent, so that it does not inherit the fields of the current span.
        self.observer.span = raft_net::optional_span(|| {
            tracing::error_span!(
                parent: None,
                "node",
                id = %self.view.id,
                cluster = self.view.cluster.map(tracing::field::display),
                term = term.0,
                role = %role,
            )
        });
    }

    /// Publishes the changes to the node's status and metrics since the last call. It runs after every event, and so at
    /// least once per tick.
    pub(crate) fn publish_status(&mut self) {
        let now = self.view.now.since_boot;
        self.view.set_progress(self.ports.applied());

        let view = &self.view;
        // On a node that is ready, a subscription from now covers every later command of any node.
        let awaits_history_end = self.memory.history_end.get().is_none();
        let cannot_serve = view
            .why_not_serving()
            .or(awaits_history_end.then_some(NotReady::LeaderSilent));
        self.observer.shared.cannot_serve.replace(cannot_serve);

        let raft = view.raft();
        let view_key = ViewFingerprint {
            phase: std::mem::discriminant(&self.view.life),
            role: raft.map_or(Role::Follower, Raft::role),
            term: self.view.term(),
            leader: self.view.leader(),
            configuration_index: raft.map(Raft::configuration_index).unwrap_or_default(),
            cluster: self.view.cluster,
            is_leaving: self.leave_state.is_requested(),
            connection_event_count: self.observer.connection_event_count,
        };
        if self.observer.view_fingerprint != Some(view_key) {
            self.observer.view_fingerprint = Some(view_key);
            self.publish_labels();
            self.observer.shared.publish(self.node_view());
            self.renew_span(view_key.term, view_key.role);
            self.record_members();
            if view_key.leader.is_some() && view_key.leader != self.observer.last_leader {
                self.observer.last_leader = view_key.leader;
                self.metrics.node.leader_changes.increment(1);
            }
        }

        let previous = self.observer.leader_state;
        let state = match self.view.leader_state(previous, view_key.is_leaving) {
            LeaderState::Leading(_) if self.view.is_outnumbered() => LeaderState::Waiting,
            state => state,
        };
        if state != previous {
            self.observer.leader_state = state;
            self.observer.shared.leader_state.send_replace(state);
        }

        if now >= self.observer.next_sample_at {
            self.observer.next_sample_at = now + SAMPLE_INTERVAL;
            self.check_health();
            self.sample_metrics();
            // The listener's statistics are requested only when the metrics are sampled, not after every event.
            self.ports.start(Task::GetListenerStats);
        }
    }

    fn sample_metrics(&mut self) {
        let status = self.view.raft().map(Raft::status);
        let leading = status.as_ref().filter(|status| status.role == Role::Leader);
        let tolerance = leading.and_then(|status| self.view.failure_tolerance_from(status));

        let applied = self.ports.applied().index.0;
        let waiting = self.queue.waiting_count();
        let metrics = &mut self.metrics;
        metrics.update(status.as_ref(), applied, waiting);
        metrics
            .node
            .unapplied_bytes
            .set(self.memory.unapplied_bytes() as f64);
        metrics.update_tls_metrics(self.ports.local().tls_stats());

        if let Some(status) = &status {
            metrics.update_membership(&status.configuration, leading.is_some(), tolerance.as_ref());
        }

        for (id, peer) in &self.view.peers {
            let lag = leading.and_then(|status| {
                let follower = status.peers.iter().find(|follower| follower.id == *id)?;
                Some(status.last.index.0.saturating_sub(follower.matched.0))
            });
            let healthy = leading.map(|status| self.view.unhealthy_reason(*id, status).is_none());
            let stats = peer.link.stats();
            metrics
                .peer_metrics(*id)
                .update(&stats, lag.unwrap_or(0), healthy);
        }
    }

    fn phase(&self) -> Phase {
        match &self.view.life {
            Lifecycle::Forming { forming, .. } => Phase::Forming {
                waiting_for: forming
                    .missing_peers()
                    .map(|id| (id, self.view.disconnect_reason_of(id)))
                    .collect(),
            },
            Lifecycle::Running(_) if self.leave_state.is_requested() => Phase::Leaving,
            Lifecycle::Running(_) => Phase::Running,
            Lifecycle::Draining { .. } | Lifecycle::Closing => Phase::ShuttingDown,
            Lifecycle::Failed { why, .. } => Phase::Failed(why.clone()),
        }
    }

    fn node_view(&self) -> NodeView {
        let raft = self.view.raft();
        let connected = self.view.peers.iter().filter(|(_, peer)| peer.connected);
        NodeView {
            phase: self.phase(),
            role: raft.map_or(Role::Follower, Raft::role),
            term: self.view.term(),
            leader: self.view.leader(),
            configuration: self.view.configuration().cloned().unwrap_or_default(),
            connected: connected.map(|(id, _)| *id).collect(),
        }
    }

    pub(crate) fn status(&self) -> NodeStatus {
        let core = self.view.raft().map(Raft::status);
        let members = self.view.member_statuses(core.as_ref());
        let view = self.node_view();
        let applied = self.ports.applied().index;
        let index = |field: fn(&Status) -> LogIndex| core.as_ref().map_or(LogIndex::ZERO, field);
        let commit = index(|core| core.commit);

        NodeStatus {
            id: self.view.id,
            incarnation: self.view.incarnation,
            cluster: self.view.cluster,
            phase: view.phase,
            role: view.role,
            term: view.term,
            leader: view.leader,
            commit,
            applied,
            unapplied: commit.0.saturating_sub(applied.0),
            durable: index(|core| core.durable),
            last: core.as_ref().map(|core| core.last).unwrap_or_default(),
            log_start: index(|core| core.log_start.index),
            snapshot: index(|core| core.snapshot.index),
            configuration: view.configuration,
            members,
            tolerance: self.view.failure_tolerance(),
            proposals_waiting: self.queue.waiting_count(),
        }
    }

    /// Records how the members have changed. A node that joins skips the changes from before it was added.
    fn record_members(&mut self) {
        let known = &mut self.observer.configuration;
        let new = match self.view.configuration() {
            Some(new) if !new.is_joint() && *new != *known => new.clone(),
            _ => return,
        };
        let old = std::mem::replace(known, new.clone());

        // Two nodes that have become learners no longer send each other progress reports.
        for peer in self.view.peers.values_mut() {
            peer.record.progress_at = None;
            peer.record.replication = None;
        }

        if !old.contains(self.view.id) {
            return;
        }

        self.report_replacements(&old, &new);
        for id in &old.members() | &new.members() {
            let priority = new.priority(id);
            let change = match (old.votes(id), new.votes(id)) {
                _ if !new.contains(id) => "was removed",
                (_, false) if !old.contains(id) => "joined as a learner",
                (false, true) => "became a voter",
                (true, false) => "became a learner",
                _ if old.priority(id) != priority => &format!("has the priority {priority}"),
                _ => continue,
            };
            let cause = format!("node {id} {change}");
            self.record(HistoryKind::MemberChanged, id, &cause, None);
        }
    }

    /// Starts timing writes that are about to be passed to the storage, and counts their bytes.
    pub(crate) fn on_writes_started(&mut self, persists: &[Persist]) {
        let Some(last) = persists.last() else { return };
        let now = self.view.now.instant;
        self.observer.pending_writes.push_back((last.write, now));

        let bytes = persists
            .iter()
            .flat_map(|persist| persist.append.iter())
            .map(|entry| entry.size_bytes() as u64)
            .sum();
        self.metrics.node.appended_bytes.increment(bytes);
    }

    /// Records the latency of the writes up to `through`, which became durable at `since`.
    pub(crate) fn on_writes_durable(&mut self, through: WriteId, since: Instant) {
        let pending = &mut self.observer.pending_writes;
        let done = pending.partition_point(|(write, _)| *write <= through);
        if done == 0 {
            return;
        }

        let (_, oldest) = pending[0];
        pending.drain(..done);

        let took = since.saturating_duration_since(oldest);
        let writes = u32::try_from(done).unwrap_or(u32::MAX);
        self.metrics.node.write_batch_size.record_size(writes);
        self.metrics.node.write_duration.record(took);
    }
}
