//! Moves proposals into the log of the leader, and refuses commands that are too long for a member of the cluster.
//!
//! Each node sends its peers its [`Config::max_command_bytes`](crate::Config::max_command_bytes). A leader refuses
//! commands that exceed its own limit or that of any connected member. So raising the limit takes effect once every
//! member has the new value, and lowering it takes effect as soon as one member does.
//!
//! The limits are for new commands only. Every node accepts the entries that are in the log, whatever their length, so
//! that nodes with different limits can lead and follow each other.

use std::collections::BTreeSet;

use raft_core::{Raft, Rejection};

use super::*;
use crate::shared::message::AppendedProposals;
use crate::shared::proposal::Proposed;

impl<P: Ports> Group<P> {
    /// Appends all queued proposals to the log, or forwards them to the leader, unless they are held back for batching.
    pub(crate) fn flush_proposals(&mut self) {
        let now = self.view.now.instant;
        if self.should_hold_proposals() {
            return;
        }

        // An id that the caller has chosen may already be in the log, from an earlier call. Watch it first, because
        // `assign_ids` can hold the proposal back.
        let mut gathered = self.queue.take_all();
        self.memory
            .watches
            .add(gathered.iter_mut(), self.view.last_entry());

        let library = self.encoding_version();
        self.router.assign_ids(&mut gathered, library, now);
        if self.view.is_outnumbered() {
            for proposal in gathered {
                self.router.wait_for_leader(proposal);
            }
            self.router.refuse_as_outnumbered(now);
            return;
        }

        if matches!(self.view.life, Lifecycle::Running(_)) && self.router.begin_opening_session() {
            let to = ReplyTo::OwnSession(self.ports.own_session_reply());
            if let Some(proposal) = self.queue.own_session_proposal(to, now) {
                gathered.push(proposal);
            }
        }

        // The switch decides whether commands are marked, and a new subscription must begin before the commands.
        // Forwarded proposals stay queued too, and each tick tries again.
        let awaits_switch = self.view.variants.is_some() && self.may_have_unapplied_switch();
        if awaits_switch || self.memory.history_end.holds_proposals() {
            for proposal in gathered {
                self.router.wait_for_leader(proposal);
            }
            return;
        }

        gathered.append(&mut self.router.from_peers);
        if self.view.leads() && !self.router.is_backing_off_from(self.view.id, now) {
            self.router.sort_waiting();
            move_to_front(&mut self.router.waiting, &mut gathered);
            if !gathered.is_empty() {
                self.router.begin_run();
                self.append_proposals(gathered);
            }
            return;
        }

        let leader = self.view.life.running().and_then(Raft::leader);
        let refused = self.router.wait_or_refuse(gathered, leader);
        self.answer_peers(refused);
        if let Some(leader) = leader {
            self.forward_proposals(leader);
        }
    }

    /// Appends `proposals` to this node's log. The node must be the leader.
    fn append_proposals(&mut self, proposals: Vec<Proposal>) {
        let (max_bytes, _) = self.cluster_max_command_bytes();
        let mut proposals = self.refuse_too_large(proposals);
        let max_bytes = max_bytes + crate::machine::variants::MARK_BYTES;
        self.view.check_variants(proposals.iter_mut(), max_bytes);
        if proposals.is_empty() {
            return;
        }

        // The queue accepts proposals that wait even while too many committed entries are not applied.
        let waits = |proposal: &Proposal| proposal.on_busy != OnBusy::Fail;
        let proposed = if self.queue.is_lagging() && proposals.iter().any(waits) {
            Some(Proposed::Rejected(Rejection::Busy))
        } else {
            let commands = encode_proposals(proposals.iter_mut(), [self.log_time_ms(); 2]);
            self.append_requests(commands)
        };
        self.view.last_client_command = self.view.last_entry().index;

        match proposed {
            Some(Proposed::Appended {
                first_index,
                term,
                entry_count,
            }) => {
                debug_assert_eq!(entry_count, proposals.len());
                for proposal in &mut proposals {
                    proposal.copy_count += 1;
                }
                self.memory.proposals.add(AppendedProposals {
                    first_index,
                    term,
                    proposals,
                });
            }
            Some(Proposed::Rejected(Rejection::Busy)) => {
                let now = self.view.now.instant;
                let answers = proposals
                    .into_iter()
                    .filter_map(|proposal| self.router.refuse_as_busy(proposal, self.view.id, now))
                    .collect();
                self.answer_peers(answers);
            }
            // The proposals are not in the log. They wait until the leadership transfer has ended.
            Some(Proposed::Rejected(Rejection::Transferring { .. })) => {
                self.router
                    .back_off_from(self.view.id, self.view.now.instant);
                let refused = self.router.wait_or_refuse(proposals, None);
                self.answer_peers(refused);
            }
            // `None` means that the node failed in this step, so nothing that it appended was sent. Other
            // rejections cannot occur: `flush_proposals` calls this function only on a leader, and the remaining ones
            // do not apply to proposals.
            Some(Proposed::Rejected(_)) | None => {
                for proposal in proposals {
                    proposal.answer_unknown(UnknownCause::NodeEnded, self.view.now.instant);
                }
            }
        }
    }

    /// Answers the proposals in this node's log that are [due](Proposal::is_due).
    fn answer_due_appended(&mut self, has_outcomes: bool) {
        let now = self.view.now.instant;
        let Some(mut waiting) = self.memory.proposals.try_lock() else {
            return;
        };
        let late = waiting.take_due(now, has_outcomes);
        drop(waiting);

        let answers = late
            .into_iter()
            .filter_map(|proposal| proposal.answer_unknown(UnknownCause::TimedOut, now))
            .collect();
        // Call this even without any answers, because it also notifies peers of earlier answers that were dropped.
        self.answer_peers(answers);
    }

    /// Answers the proposals that are [due](Proposal::is_due), and retries sending those that still wait.
    pub(crate) fn expire_proposals(&mut self) {
        let is_forming = matches!(self.view.life, Lifecycle::Forming { .. });
        let now = self.view.now.instant;
        let has_outcomes = self.memory.watches.has_outcomes();
        self.router.answer_due(now, is_forming, has_outcomes);
        self.answer_due_appended(has_outcomes);

        // The flush also releases proposals that were held back for batching, if no other event has released them.
        if self.queued_count() > 0 {
            self.flush_proposals();
        }
    }

    /// Refuses commands that are too long for a member, and returns the others.
    fn refuse_too_large(&mut self, proposals: Vec<Proposal>) -> Vec<Proposal> {
        let (max, member) = self.cluster_max_command_bytes();
        let fits = |proposal: &Proposal| proposal.command_len() <= max;
        if proposals.iter().all(fits) {
            return proposals;
        }

        if let Some(member) = member
            && let Some(suppressed) = self.refusals.allow_log_line(self.view.now.instant)
        {
            tracing::warn!(
                suppressed,
                "refused a command: node {member} accepts at most {max} bytes. Set the same max_command_bytes on all nodes"
            );
        }

        let mut fitting = Vec::new();
        let mut answers = Vec::new();
        let mut refused_peers = BTreeSet::new();
        for proposal in proposals {
            let len = proposal.command_len();
            match proposal.waiter.to {
                // If the answer is lost, the peer repeats the command, and it may fit then. So its successors must
                // wait.
                ReplyTo::Peer { node, request } if len > max || refused_peers.contains(&node) => {
                    refused_peers.insert(node);
                    let outcome = if len > max {
                        ForwardOutcome::TooLarge { max: max as u64 }
                    } else {
                        ForwardOutcome::NotLeader { leader: None }
                    };
                    answers.push(self.router.refuse_peer(node, request, outcome));
                }
                _ if len > max => {
                    let error = ProposeError::TooLarge { len, max };
                    proposal.refuse(error, UnknownCause::OtherCopy, self.view.now.instant);
                }
                _ => fitting.push(proposal),
            }
        }

        self.answer_peers(answers);
        fitting
    }

    /// The smallest limit for commands among this node and the connected members, in bytes. Also returns the member
    /// that has this limit, if it is lower than this node's.
    pub(super) fn cluster_max_command_bytes(&self) -> (usize, Option<NodeId>) {
        let limits = self
            .view
            .peers
            .iter()
            .filter(|(_, peer)| peer.connected && !peer.is_provisional)
            .filter_map(|(id, _)| {
                let limit = self.ports.abilities_of(*id)?.max_command_bytes;
                Some((usize::try_from(limit).unwrap_or(usize::MAX), Some(*id)))
            });

        let own = (self.router.max_command_bytes, None);
        // `None` sorts first, so a member with the same limit as this node is not returned.
        limits.fold(own, Ord::min)
    }
}

#[cfg(test)]
mod tests {
    use raft_net::Limits;

    use super::*;
    use crate::Config;

    /// Lets the leader receive commands that `peer` has forwarded.
    fn receive_run(leader: &mut Group<impl Ports>, peer: NodeId, commands: &[&'static str]) {
        let term = leader.view.raft().unwrap().term();
        let run = (1..).zip(commands).map(|(request, text)| {
            let command = Bytes::from(*text);
            let mark = order::RunMark::new(term, request == 1);
            let mut data = Vec::new();
            crate::ledger::Request::Plain { command }.encode_into(mark.0, &mut data);
            Forwarded {
                request,
                data: data.into(),
            }
        });

        leader.router.add_peer(peer);
        leader.receive_forwarded(peer, run.collect());
    }

    #[actix::test]
    async fn a_forwarded_command_is_held_until_the_switch_is_applied() {
        let [mut leader, peer, _] = crate::group::view::tests::cluster_views();
        let mut node = crate::simulation::Node::from_view(&mut leader);
        let group = node.group();
        group.view.variants = Some(crate::simulation::Variants {
            names: &[],
            decodes: |_| true,
        });
        group.view.serving.progress.supported.machine = 1;
        assert!(group.may_have_unapplied_switch());

        let last = group.view.last_entry();
        receive_run(group, peer.id, &["a"]);
        group.flush_proposals();
        assert_eq!(group.view.last_entry(), last);

        group.view.serving.progress.versions.machine = 1;
        group.expire_proposals();
        assert!(group.view.last_entry() > last);
    }

    /// The peer may repeat the refused command, and it may fit then.
    #[actix::test]
    async fn a_forwarded_command_does_not_overtake_one_that_is_too_large() {
        let [mut leader, peer, _] = crate::group::view::tests::cluster_views();
        let mut node = crate::simulation::Node::from_view(&mut leader);
        let group = node.group();
        receive_run(group, peer.id, &["a", "too long", "b"]);
        let accepted = std::mem::take(&mut group.router.from_peers);
        assert_eq!(accepted.len(), 3);

        group.router.max_command_bytes = 1;
        let fitting = group.refuse_too_large(accepted);
        let [first] = &fitting[..] else {
            panic!("{} commands would be appended", fitting.len());
        };
        assert!(matches!(first.waiter.to, ReplyTo::Peer { request: 1, .. }));
    }

    #[test]
    fn every_entry_fits_a_frame() {
        let longest = Config::new(NodeId(1))
            .peers([(NodeId(1), "127.0.0.1:7001")])
            .memory(crate::MemoryDisk::new())
            .max_command_bytes(4 << 20);
        let append_bytes_max = longest.to_core_config(NodeId(1), []).append_bytes_max;

        // A batch of entries can exceed its limit by one command.
        let header_bytes = 1 << 20;
        let frame_bytes = append_bytes_max + longest.max_command_bytes + header_bytes;
        assert!(frame_bytes <= Limits::default().frame_len_max);
        assert!(longest.validate().is_ok());
        assert!(longest.max_command_bytes((4 << 20) + 1).validate().is_err());
    }
}
