//! Invitations: a new node waits at an address, and a member sends it the addresses of the cluster to join.

use raft_core::NodeId;

use crate::MembershipError;
use crate::group::view::messages::inquiry::{self, InquiryAnswer, InquiryRequest, MAX_ADDRESSES};
use crate::group::view::messages::invitation::Invitation;
use crate::group::{Group, GroupView, Ports, Task};
use crate::members::Invite;
use crate::message::reply::Reply;

/// The maximum number of invited nodes that this node waits for at the same time.
const MAX_INVITATIONS: usize = 64;

/// The nodes that this node has invited and that are not members yet.
#[derive(Default)]
pub(crate) struct Invitations(Vec<Invitation>);

impl<P: Ports> Group<P> {
    /// Invites the node that is waiting at the given address to join the cluster.
    pub(crate) fn invite(&mut self, invite: Invite, reply: Reply<Result<NodeId, MembershipError>>) {
        if self.view.life.has_ended() {
            reply.send(Err(MembershipError::NodeEnded));
            return;
        }
        if self.invitations.0.len() >= MAX_INVITATIONS {
            reply.send(Err(MembershipError::Busy));
            return;
        }
        let Some(cluster) = self.view.raft().and(self.view.cluster) else {
            reply.send(Err(MembershipError::NotFormed));
            return;
        };

        let mut addresses = vec![self.view.own_address.clone()];
        let address_of = |id: &NodeId| self.view.address_of(*id, self.ports.local());
        addresses.extend(self.view.peers.keys().filter_map(address_of));
        addresses.retain(|address| !address.is_empty());
        addresses.truncate(MAX_ADDRESSES);

        let question = InquiryRequest::Invite {
            cluster: inquiry::encode_id(cluster.0),
            addresses,
            learner: invite.stays_learner,
            replacing: invite.replaced_member.unwrap_or_default().0,
        };
        self.ports.start(Task::Invite {
            encoded_request: question.encode(),
            invitation: Invitation::new(invite.timeout, reply, self.view.now.instant),
            address: invite.address,
        });
    }
}

impl Invitations {
    /// Handles the invited node's answer, or the reason why no node can have received the invitation.
    pub(crate) fn on_answer(
        &mut self,
        address: String,
        answer: Result<InquiryAnswer, String>,
        invitation: Invitation,
    ) {
        let why = match answer {
            Ok(InquiryAnswer::Here(number)) => {
                self.0.push(Invitation {
                    incarnation: inquiry::decode_incarnation(&number),
                    ..invitation
                });
                return;
            }
            Ok(InquiryAnswer::NotHere) => {
                "the node at this address already belongs to a cluster, or is no longer waiting"
                    .to_owned()
            }
            Ok(_) => "its answer does not match the request".to_owned(),
            Err(why) => why,
        };

        let error = MembershipError::Unreachable { address, why };
        invitation.reply.send(Err(error));
    }

    /// Answers the callers whose nodes have become members, or whose invitations have timed out.
    pub(crate) fn answer_finished<L>(&mut self, view: &GroupView<L>) {
        let committed = view.raft().map(|raft| raft.committed_configuration());
        let now = view.now.instant;

        for invitation in std::mem::take(&mut self.0) {
            let folder = invitation.incarnation;
            if let Some(id) = committed.and_then(|members| super::member_with(folder, members)) {
                invitation.reply.send(Ok(id));
            } else if now >= invitation.deadline {
                invitation.time_out(now);
            } else {
                self.0.push(invitation);
            }
        }
    }
}
