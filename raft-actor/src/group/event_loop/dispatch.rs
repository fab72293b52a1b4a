//! Passes each event, tick and message of the applier to the feature that handles it.

use raft_core::{Input, LogIndex, ReadFailure};
use raft_net::{Frame, Inbound, PeerEvent};
use raft_storage::StorageError;

use super::event::Event;
use crate::group::{Group, Lifecycle, Ports};
use crate::shared::integrity::Finding;
use crate::shared::message::FromDelivery;

impl<P: Ports> Group<P> {
    pub(super) fn dispatch(&mut self, event: Event) {
        match event {
            Event::Started => self.handle_start(),
            Event::Tick => self.tick(),
            Event::FramesReceived(inbound) => self.handle_frames(inbound),
            Event::ConnectionChanged(event) => self.on_connection_changed(event),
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
            Event::EntriesRead(None, result) => {
                let result = self.on_first_entry_read(result);
                self.fail_on_error(result);
            }
            Event::EntriesUnreadable(request, read) => {
                self.healing
                    .on_read_failed(request, read, self.view.now.instant)
            }
            Event::DamageFound(part, error) => self.on_damage_found(&part, &error),
            Event::Checked(bytes, next) => self.on_checked(bytes, next),
            Event::MetadataWritten(then, result) => self.on_metadata_written(then, result),
            Event::SnapshotWritten { meta, result, took } => {
                self.on_snapshot_written(meta, result, took)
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
            Event::BatchTimerExpired => self.on_batch_timer_expired(),
            Event::ReadsQueued => self.confirm_reads(),
            Event::AllowUpgrade => self.version_upgrade.allow_upgrade(),
            Event::TakeSnapshot(answer) => self.take_snapshot(answer),
            Event::ShortenLog(request, reply) => self.shorten_log(request, reply),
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
            Event::OtherClusterFound(at) => self.search.on_other_cluster(at, &mut self.view),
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
        self.search_if_only_member();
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
        self.request_first_read_index();
        self.continue_check();
        self.review_failed_reads();
        self.update_damage_warning();
        self.take_due_snapshot();
        self.maintain_members();
        self.check_versions();
        self.write_timer_entry();
        self.clock_warning.update(&self.view);
        self.record_finding(Finding::Applied(self.ports.applied().index));
        self.compare_replicas();
        self.convert_in_turn();
        self.update_pace();
        self.invitations.answer_finished(&self.view);
        self.finish_reports();
    }

    fn on_connection_changed(&mut self, event: PeerEvent) {
        let connected = match event {
            PeerEvent::Connected { peer, .. } => Some(peer),
            _ => None,
        };

        self.observer.invalidate_view();
        let result = self.handle_peer_event(event);
        self.fail_on_error(result);

        if let Some(id) = connected {
            self.send_report(id);
            self.send_replica_status_to(id);
        }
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
                self.on_snapshot_restored(bytes);
                if let Some(cluster) = cluster {
                    let result = self.check_snapshot_cluster(cluster);
                    self.fail_on_error(result);
                }
            }
            FromDelivery::Pinned(state) => self.on_state_pinned(*state),
            FromDelivery::OldMarker(log_time_ms) => self.comparer.record_marker_time(log_time_ms),
            FromDelivery::DigestWithoutVote(index, digest, announced) => {
                self.send_digest_without_vote(index, digest, announced)
            }
            FromDelivery::ResponsesAgree(index) => self.on_responses_agree(index),
            FromDelivery::ResponsesTied {
                agreed,
                index,
                is_disputed,
            } => self.on_responses_tied(agreed, index, is_disputed),
            FromDelivery::SetAside(result) => self.on_state_set_aside(result),
            FromDelivery::Diverged(index) => self.on_diverged(index),
            FromDelivery::BatchFailed(last) => {
                self.record_finding(Finding::BatchFailed(last));
            }
            FromDelivery::DatabaseDamaged(damage) => self.on_database_damaged(damage),
            FromDelivery::ConversionEnded => self.end_conversion(),
            FromDelivery::SnapshotWanted => self.request_full_snapshot(LogIndex::ZERO, None),
            FromDelivery::StaleReads(jobs) => self.reconfirm_reads(jobs),
        }
    }
}
