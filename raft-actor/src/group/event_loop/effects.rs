//! How inputs reach the protocol, and how its effects are carried out.
//!
//! Invariants:
//! - [`Group::step`] is the only caller of [`Raft::step`](raft_core::Raft::step), and the only method that lower layers call.
//! - Effects are carried out at once, so that entries are on their way to the followers before this node's own disk
//!   writes them.
//! - After each event, the order is fixed: writes, committed entries, and then the commit index for idle followers.

use raft_core::{
    AppendEntries, Commit, Effect, Envelope, Input, LogIndex, Message, NodeId, OpenMessage,
    Persist, Role, StepDownReason, Term,
};
use raft_net::Frame;
use raft_storage::ReadEntries;

use crate::NodeFailure;
use crate::group::{Group, Lifecycle, Ports, Task, WakeReason};
use crate::shared::link::Urgency;
use crate::shared::message::{Apply, DigestReport, ToDelivery};
use crate::shared::proposal::Proposed;

impl<P: Ports> Group<P> {
    /// Passes an input to the protocol, and carries out the effects. Returns the protocol's answer if the input is a
    /// proposal, a membership change, a leadership transfer or a campaign.
    pub(crate) fn step(&mut self, input: Input) -> Option<Proposed> {
        let (Lifecycle::Running(raft)
        | Lifecycle::Draining {
            raft: Some(raft), ..
        }) = &mut self.view.life
        else {
            return None;
        };

        let is_request = matches!(
            input,
            Input::Propose(_)
                | Input::TransferLeadership { .. }
                | Input::ChangeMembership(_)
                | Input::Campaign
        );
        let mut accepted_from = match &input {
            Input::Received(envelope) => Some(envelope.from),
            _ => None,
        };
        let mut proposed = None;
        let mut elected = false;

        for effect in raft.step(input) {
            match effect {
                Effect::Persist(persist) => {
                    self.snapshots
                        .track_write(&persist, self.memory.applied_bytes());
                    self.update_view_for_write(&persist);
                    self.outbox.writes.push(persist);
                }
                // A commit index notification can be delayed, because no caller waits for it.
                Effect::Send {
                    to,
                    message: message @ OpenMessage::CommitAdvanced(_),
                } => self.outbox.delayed.push((to, message)),
                Effect::Send { to, message } => {
                    match &message {
                        OpenMessage::AppendEntries(append) => self.drop_redundant(to, append),
                        // A caller waits for this read and may need the latest commit index, so send any delayed commit
                        // index notification first.
                        OpenMessage::ReadIndexResponse(_) => self.send_delayed(to),
                        _ => {}
                    }
                    self.send(to, message.into());
                }
                Effect::Commit(commit) => self.handle_commit(commit),
                Effect::Read {
                    request,
                    from,
                    through,
                    bytes_max,
                } => {
                    let read = ReadEntries {
                        from,
                        through,
                        bytes_max,
                    };
                    self.ports.start(Task::ReadLog(Some(request), read));
                }
                Effect::Appended { first, term, count } if is_request => {
                    proposed = Some(Proposed::Appended {
                        first_index: first,
                        term,
                        entry_count: count,
                    });
                }
                Effect::Rejected(rejection) if is_request => {
                    proposed = Some(Proposed::Rejected(rejection));
                }
                Effect::ConfigurationChanged(configuration) => {
                    if configuration.is_joint() {
                        tracing::debug!("changing the membership in two steps: {configuration}");
                    } else {
                        tracing::info!("the cluster is now: {configuration}");
                    }
                    self.view.known_members.may_have_changed = true;
                }
                Effect::SteppedDown(why) => {
                    self.log_step_down(why);
                    self.record_step_down(why);
                }
                Effect::RoleChanged { role, term, leader } => {
                    elected = role == Role::Leader;
                    self.on_role_changed(role, term, leader);
                }
                // When Raft ignores a message, that step produces no other effects.
                Effect::Ignored { from, reason } => {
                    accepted_from = None;
                    self.refusals
                        .on_invalid(from, reason, self.view.now.instant);
                }
                Effect::Halt(violation) => self.fail(violation.into()),
                Effect::Appended { .. } | Effect::Rejected(_) => {
                    self.fail(NodeFailure::UnexpectedResponse("the outcome of a request"));
                }
                Effect::ReadReady(ready) => self.on_read_ready(ready),
                Effect::ReadFailed { reads, reason } => {
                    self.pending_reads.on_failed(reads, &reason)
                }
                Effect::TransferEnded { to } => self.on_transfer_ended(to),
                Effect::SendSnapshot { to, message } => self.send_snapshot(to, message),
                Effect::Restore(meta) => self.outbox.applies.push(Apply::Restore(meta)),
            }
        }

        if let Some(from) = accepted_from
            && self.view.peers.contains_key(&from)
        {
            self.metrics.count_accepted_message(from);
        }
        if elected {
            self.check_versions();
        }
        proposed
    }

    /// Handles a frame from a peer.
    pub(super) fn handle_frame(&mut self, from: NodeId, frame: Frame) {
        match frame {
            Frame::Raft(Message::Open(OpenMessage::PreVote(vote)))
                if self.ignores_pre_vote(from, &vote) => {}
            Frame::Raft(message) => {
                self.history.note_transfer(&message);
                let envelope = Envelope {
                    from,
                    to: self.view.id,
                    message,
                };
                self.step(Input::Received(envelope));
            }
            Frame::Forward(proposals) => self.receive_forwarded(from, proposals),
            Frame::Answers(answers) => {
                self.note_acknowledged(&answers);
                self.router.on_leader_answers(from, answers, &self.view);
            }
            Frame::Digest {
                index,
                digest,
                announced,
            } => {
                let is_vote = !self.view.has_damaged_database(from);
                self.forward_digest(from, index, DigestReport { digest, is_vote }, announced);
            }
            Frame::Manage { request, data } => self.handle_manage(from, request, &data),
            Frame::Managed { request, data } => self.handle_managed(from, request, &data),
        }
    }

    /// Drops the delayed commit index notification for `peer` if `append` carries the same commit index or a higher
    /// one.
    fn drop_redundant(&mut self, peer: NodeId, append: &AppendEntries) {
        self.outbox.delayed.retain(|(to, message)| {
            let covered = matches!(message, OpenMessage::CommitAdvanced(notice)
                if (notice.term, notice.commit) <= (append.term, append.commit));
            *to != peer || !covered
        });
    }

    /// Sends the commit index notifications for `peer` that were delayed.
    fn send_delayed(&mut self, peer: NodeId) {
        let left: Vec<_> = self
            .outbox
            .delayed
            .extract_if(.., |(to, _)| *to == peer)
            .collect();
        for (to, message) in left {
            self.send(to, message.into());
        }
    }

    /// Sends a Raft message. The message may be lost, which Raft tolerates.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        let Some(peer) = self.view.peers.get(&to).filter(|peer| peer.connected) else {
            return;
        };

        // Replicating entries to a follower takes more work than writing them locally, so the first entries that an
        // event produces are sent immediately. Later entries from the same event are batched.
        let is_first = matches!(message, Message::Open(OpenMessage::AppendEntries(_)))
            && !self.outbox.sent_entries_to.contains(&to);
        let urgency = if is_first {
            self.outbox.sent_entries_to.push(to);
            Urgency::Immediate
        } else {
            Urgency::Batched
        };

        // A send error is ignored here, because the connection itself counts the frames that it drops.
        let _ = self.ports.send(&peer.link, Frame::Raft(message), urgency);
    }

    /// Updates the group's shared state for a log write: records a truncation, and adjusts the log clock to the
    /// timestamps of the new entries.
    fn update_view_for_write(&mut self, write: &Persist) {
        let view = &mut self.view;
        let replaced = write
            .snapshot
            .as_ref()
            .filter(|new| new.replaces_log)
            .map(|new| new.log_start.index.next());
        if let Some(first) = write.truncate_from.or(replaced) {
            view.serving.on_truncated(first);
        }

        // The timestamps of the entries may be old, so they never move a follower's log clock backwards.
        if let Some(time) = view.log_clock.track_write(write)
            && view.leader().is_some_and(|id| view.peers.contains_key(&id))
        {
            view.log_clock.adjust(time, false, view.now.instant);
        }
    }

    fn handle_commit(&mut self, mut commit: Commit) {
        if self.view.cluster.is_none() {
            match commit.entries.first() {
                Some(entry) if entry.id.index == LogIndex(1) => {
                    let result = self.on_first_entry_committed(entry);
                    self.fail_on_error(result);
                }
                _ => self.read_first_entry(),
            }
        }

        self.memory.add_commit(&mut commit);
        self.outbox.add_commit(commit);
    }

    /// Logs why this node is no longer the leader. An election or a removal is normal; other reasons need an operator's
    /// attention.
    fn log_step_down(&self, why: StepDownReason) {
        match why {
            StepDownReason::HigherTerm | StepDownReason::Removed => {
                tracing::info!("stepping down: {why}")
            }
            StepDownReason::NoQuorum | StepDownReason::StuckDisk => {
                tracing::warn!("stepping down: {why}")
            }
        }
    }

    fn on_role_changed(&mut self, role: Role, term: Term, leader: Option<NodeId>) {
        // Replace the tracing span first, because the current one still has the old term and role.
        self.renew_span(term, role);
        self.span().in_scope(|| match leader {
            Some(leader) if leader == self.view.id => tracing::info!("this node leads"),
            Some(leader) => tracing::info!("following node {leader}"),
            // A new cluster has had no leader that it could have lost.
            None if self.view.cluster.is_none() => tracing::debug!("no leader is known"),
            None => tracing::info!("no leader is known"),
        });

        self.record_leader(term, leader);
        if leader.is_some() {
            self.view.has_known_leader = true;
        }

        let is_leader = leader == Some(self.view.id);
        let now = self.view.now.instant;
        self.view.leader_since = is_leader.then_some(now);
        self.view
            .log_clock
            .on_leader_changed(leader.is_some(), is_leader.then_some(term), now);

        if let Some(raft) = self.view.life.running() {
            let last_index = raft.last().index;
            self.ports.deliver(ToDelivery::LeadershipChanged {
                is_leader,
                last_index,
            });
        }
        self.reroute_proposals(leader, term);
        if leader.is_some() {
            self.ports.wake(WakeReason::Proposals);
        }
    }
}
