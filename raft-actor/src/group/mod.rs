//! `Group`: one member of a Raft group, as a state machine without I/O.
//!
//! It takes an [`Event`] and the time at which it happens, passes inputs to [`Raft::step`], and carries out the effects
//! through its [`Ports`]. It has no thread, socket, file or clock of its own, so a simulation can run it, and a process
//! can have several.
//!
//! Read `event` and `ports` first: they describe what can happen to a group, and what it can do. `turn` has the steps
//! around every event, and `effects` carries out the protocol's effects.
//!
//! Each feature, such as [`Changes`] or [`ProposalRouter`], keeps its state in a field of the group. The `Group`
//! methods that implement a feature are in the same module as the feature's state.
//!
//! Invariants:
//! - Every event takes the same path: [`Group::handle`]. No handler has to remember what comes before and after it.
//! - Votes and acknowledgements are not sent here, but after the sync that they depend on (`node/write_report.rs`).
//! - When the node has failed or is ending, nothing reaches the protocol any more. Messages from an earlier process of
//!   a peer, or from a peer that has lost acknowledged entries, never reach it (`disk_loss`).
//! - Everything that is logged while an event is handled is in the tracing span of the node.

pub(crate) mod compare;
mod connections;
pub(crate) mod damage;
pub(crate) mod disk_loss;
pub(crate) mod event_loop;
pub(crate) mod formation;
pub(crate) mod labels;
pub(crate) mod leaderless;
pub(crate) mod membership;
pub(crate) mod notes;
pub(crate) mod observer;
pub(crate) mod only_voter;
pub(crate) mod proposals;
pub(crate) mod reads;
pub(crate) mod refused;
pub(crate) mod report;
pub(crate) mod serving;
pub(crate) mod snapshots;
pub(crate) mod space;
pub(crate) mod timer;
pub(crate) mod upgrade;
pub(crate) mod view;

use std::rc::Rc;
use std::sync::Arc;

use raft_core::{Input, LogIndex, ReadFailure};
use raft_net::{Frame, Inbound};
use raft_storage::StorageError;

use crate::NodeFailure;
use crate::delivery::FromDelivery;
use crate::group::damage::Healing;
use crate::group::disk_loss::DiskLossCheck;
use crate::group::event_loop::clock::TickClock;
use crate::group::event_loop::event::Event;
use crate::group::event_loop::lifecycle::StopWaiters;
use crate::group::event_loop::ports::Ports;
use crate::group::event_loop::turn::PendingOutput;
use crate::group::membership::changes::Changes;
use crate::group::membership::joining::{Admissions, Invitations, MemberSearch};
use crate::group::membership::leaving::LeaveState;
use crate::group::membership::requests::PendingRequests;
use crate::group::observer::StatusPublisher;
use crate::group::proposals::queue::ProposalQueue;
use crate::group::proposals::router::ProposalRouter;
use crate::group::reads::PendingReads;
use crate::group::refused::RefusalTracker;
use crate::group::report::exchange::Reporter;
use crate::group::serving::handover::HandoverState;
use crate::group::snapshots::SnapshotSchedule;
use crate::group::timer::TimerState;
use crate::group::upgrade::UpgradeState;
use crate::group::view::{GroupView, Lifecycle};
use crate::machine::snapshot_file::IncomingSnapshots;
use crate::shared::backlog::Backlog;

/// One member of a Raft group. See the [module documentation](self).
pub(crate) struct Group<P: Ports> {
    pub(crate) ports: P,
    /// The group's state that all of its feature modules can read.
    pub(crate) view: GroupView<P::Link>,
    /// The writes and messages that are collected while an event is handled, and sent afterwards.
    pub(crate) outbox: PendingOutput,
    pub(crate) clock: TickClock,

    // The following fields track proposals and reads.
    pub(crate) queue: Rc<ProposalQueue>,
    pub(crate) router: ProposalRouter,
    pub(crate) backlog: Backlog,
    pub(crate) pending_reads: PendingReads,

    // The following fields manage the membership of the cluster.
    pub(crate) leader_requests: PendingRequests,
    pub(crate) changes: Changes,
    pub(crate) leave_state: LeaveState,
    pub(crate) admissions: Admissions,
    pub(crate) invitations: Invitations,
    pub(crate) search: MemberSearch,

    pub(crate) snapshots: SnapshotSchedule,
    /// The state of incoming snapshot transfers, which is shared with the threads that receive them.
    pub(crate) incoming_snapshots: Arc<IncomingSnapshots>,
    pub(crate) healing: Healing,
    pub(crate) comparer: crate::group::compare::Comparer,
    pub(crate) version_upgrade: UpgradeState,
    pub(crate) timer: TimerState,
    pub(crate) leader_handover: HandoverState,
    pub(crate) slow_disk: crate::group::serving::slow_disk::SlowDisk,
    pub(crate) disk_loss_check: DiskLossCheck,
    pub(crate) observer: StatusPublisher,
    pub(crate) reporter: Reporter,
    pub(crate) refusals: RefusalTracker,
    pub(crate) stop_waiters: StopWaiters,
}

/// The result with which a node has stopped.
pub(crate) type StopResult = Result<(), NodeFailure>;

impl<P: Ports> Group<P> {
    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Started => self.handle_start(),
            Event::Tick => self.tick(),
            Event::FramesReceived(inbound) => self.handle_frames(inbound),
            Event::ConnectionChanged(event) => {
                self.observer.invalidate_view();
                self.handle_peer_event(event);
                self.disconnect_old_peers();
            }
            Event::SnapshotArrived(arrived, reply) => self.on_snapshot_arrived(arrived, reply),
            Event::SnapshotSent(sent) => self.on_snapshot_sent(sent),
            Event::SnapshotNotSent(to) => self.end_transfer(to, false),
            Event::InquiryReceived(inquiry) => self.handle_inquiry(inquiry),
            // Nothing is left to do, because `Group::handle` processes completed writes before it dispatches any event.
            Event::WriteCompleted => {}
            Event::EntriesRead(_, Err(StorageError::Closed)) => {} // The node ends.
            Event::EntriesRead(Some(request), result) => {
                let result = result.map_err(|error| match error {
                    StorageError::Compacted { .. } => ReadFailure::Compacted,
                    error => ReadFailure::Failed(error.to_string()),
                });
                self.step(Input::EntriesRead { request, result });
            }
            Event::EntriesRead(None, result) => self.on_first_entry_read(result),
            Event::EntriesUnreadable(request, read) => {
                self.healing
                    .on_read_failed(request, read, self.view.now.instant)
            }
            Event::DamageFound(part, error) => self.on_damage_found(&part, &error),
            Event::Checked(bytes, next) => self.on_checked(bytes, next),
            Event::MetadataWritten(then, result) => self.on_metadata_written(then, result),
            Event::SnapshotWritten { meta, result, took } => {
                if result.is_ok() {
                    self.record_snapshot_taken(meta.last, took);
                }
                self.on_snapshot_written(meta, result, took);
            }
            Event::FromApplier(message) => self.handle_applier_message(message),
            Event::OwnSessionOpened(opened) => {
                let now = self.view.now.instant;
                if self.router.on_own_session_opened(opened, now) {
                    self.flush_proposals();
                }
            }
            Event::ProposalsQueued => {
                self.queue.on_notification_received();
                self.flush_proposals();
            }
            Event::BatchTimerExpired => {
                self.router.is_hold_timer_set = false;
                self.flush_proposals();
            }
            Event::ReadsQueued => self.confirm_reads(),
            Event::AllowUpgrade => self.version_upgrade.allow_upgrade(),
            Event::TakeSnapshot(answer) => self.take_snapshot(answer),
            Event::PrepareBackup(index, answer) => self.request_full_snapshot(index, Some(answer)),
            Event::LeaderRequest(op, timeout, requester) => self.ask_leader(op, timeout, requester),
            Event::Invite(invite, answer) => self.invite(invite, answer),
            Event::Leave(message, answer) => self.leave(&message, answer),
            Event::Report(request, caller) => self.start_report(request, caller),
            Event::Compare(request, reply) => self.start_comparison(request, reply),
            Event::Fingerprint(index, parts) => {
                let parts = self.check_fingerprint(index, parts);
                self.on_fingerprint(index, parts);
            }
            Event::UrlAdvertised(url) => self.advertise_url(url),
            Event::ResourcesMeasured(resources) => self.on_resources_measured(*resources),
            Event::Shutdown(answer) => {
                self.stop_waiters.components.push(answer);
                self.begin_shutdown();
            }
            Event::WaitForEnd(answer) => match &self.view.life {
                Lifecycle::Failed {
                    why,
                    is_reported: true,
                    ..
                } => answer.send(Err(why.clone())),
                _ => self.stop_waiters.waiting_for_node.push(answer),
            },
            Event::ReachabilityChecked {
                request,
                certificate,
                reachability,
            } => self.admit_if_reached(request, certificate, reachability),
            Event::NodesFound(nodes) => self.on_nodes_found(nodes),
            Event::OtherClusterFound(at) => self.search.on_other_cluster(at, self.view.now.instant),
            Event::InvitationAnswered {
                address,
                answer,
                invitation,
            } => self.invitations.on_answer(address, answer, invitation),
            Event::ListenerStats(stats) => self.refusals.update_listener_counters(&stats),
            Event::ComponentFailed(failure) => self.fail(failure),
            Event::ComponentsClosed(result) => self.on_components_closed(result),
        }
    }

    fn handle_start(&mut self) {
        self.adopt_notes();
        self.start_connecting();
        self.form_cluster();
        self.campaign_if_only_voter();
        self.schedule_check(0, None);
    }

    fn tick(&mut self) {
        self.report_status();
        self.review_leadership();
        self.update_majority_distance();
        self.check_components();
        self.expire_proposals();
        self.expire_and_retry_reads();
        self.watch_damage();
        self.take_due_snapshot();
        self.maintain_members();
        self.check_versions();
        self.write_timer_entry();
        self.compare_replicas();
        self.invitations.answer_finished(&self.view);
        self.finish_reports();
    }

    fn handle_frames(&mut self, inbound: Inbound) {
        let Inbound {
            from,
            starts,
            frames,
        } = inbound;
        if !self.view.peers.contains_key(&from) {
            return; // The peer was removed.
        }
        let accepts = self.admit_frames(from, starts, &frames);
        for frame in frames {
            // The disk loss check applies only to Raft messages, because other frames do not depend on the sender's
            // disk.
            if accepts || !matches!(frame, Frame::Raft(_)) {
                self.handle_frame(from, frame);
            }
        }
        if self.router.has_work() {
            self.flush_proposals();
        }
    }

    fn handle_applier_message(&mut self, message: FromDelivery) {
        match message {
            FromDelivery::Returned(proposals) => {
                self.router.handle_returned(proposals, &self.view);
                self.flush_proposals();
            }
            FromDelivery::CapturedState(captured) => self.on_state_captured(captured),
            FromDelivery::CaptureUnsupported => self.snapshots.on_capture_unsupported(),
            FromDelivery::Restored { cluster, bytes } => {
                self.snapshots.snapshot_bytes = bytes;
                self.on_database_restored();
                if let Some(cluster) = cluster {
                    self.check_snapshot_cluster(cluster);
                }
            }
            FromDelivery::Pinned(state) => self.on_state_pinned(*state),
            FromDelivery::OldMarker(log_time_ms) => self.comparer.record_marker_time(log_time_ms),
            FromDelivery::DigestWithoutVote(index, digest, announced) => {
                self.send_digest_without_vote(index, digest, announced)
            }
            FromDelivery::ResponsesAgree(index) => self.on_responses_agree(index),
            FromDelivery::ResponsesTied { agreed, index } => self.on_responses_tied(agreed, index),
            FromDelivery::SetAside(result) => self.on_state_set_aside(result),
            FromDelivery::Diverged(index) => {
                self.become_outvoted(index, "its responses differ from the majority's")
            }
            FromDelivery::BatchFailed(last) => {
                self.set_note(raft_storage::notes::FAILED_BATCH, Some(last))
            }
            FromDelivery::DatabaseDamaged(damage) => self.on_database_damaged(damage),
            FromDelivery::SnapshotWanted => self.request_full_snapshot(LogIndex::ZERO, None),
            FromDelivery::StaleReads(jobs) => self.reconfirm_reads(jobs),
        }
    }
}
