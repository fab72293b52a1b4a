//! The rules that decide whether a leader admits a node, and which member the node replaces.

use std::time::Instant;

use raft_core::membership::{Configuration, MEMBERS_MAX};
use raft_core::{NodeId, Raft};
use raft_net::{PeerCertificate, Refusal, Tls, TlsName};

use super::admission::Admissions;
use crate::MembershipError;
use crate::group::GroupView;
use crate::group::membership::changes::RequestFailure;
use crate::group::view::messages::inquiry::JoinRequest;
use crate::shared::link::Link;

/// The result of checking a valid request to join.
pub(super) enum JoinDecision {
    /// The node is a member already.
    AlreadyMember(NodeId),
    /// The node may join. If `replaced_member` is set, the node replaces that member.
    Admit { replaces: Option<NodeId> },
}

/// Why a node cannot join at the moment.
pub(super) enum JoinObstacle {
    /// The node cannot be admitted yet, for this reason, and must ask again.
    Wait(&'static str),
    Refused(Refusal),
}

impl From<JoinObstacle> for RequestFailure {
    fn from(unfit: JoinObstacle) -> Self {
        match unfit {
            JoinObstacle::Wait(_) => MembershipError::Busy.into(),
            JoinObstacle::Refused(refusal) => Self::JoinRefused(Box::new(refusal)),
        }
    }
}

impl Admissions {
    /// Checks a join request against the current state of the cluster. The check is repeated when the change begins.
    pub(super) fn check_request<L: Link>(
        &self,
        request: &JoinRequest,
        certificate: Option<&PeerCertificate>,
        view: &GroupView<L>,
    ) -> Result<JoinDecision, JoinObstacle> {
        let Some(raft) = view.as_leader() else {
            return Err(JoinObstacle::Wait("it is no longer the leader"));
        };

        let of_folder = |configuration| super::member_with(request.incarnation(), configuration);
        if let Some(id) = of_folder(raft.committed_configuration()) {
            return Ok(JoinDecision::AlreadyMember(id));
        }
        let configuration = raft.configuration();
        if of_folder(configuration).is_some() {
            return Err(JoinObstacle::Wait(
                "the admission of this node is not committed yet",
            ));
        }

        if !self.accepts_joins {
            return Err(JoinObstacle::Refused(Refusal::NoJoins));
        }
        let replaces = self.replaced_member(raft, request, view)?;
        let mut remaining = configuration.members().len();
        if replaces.is_some() {
            remaining -= 1;
        }
        if remaining >= MEMBERS_MAX {
            return Err(JoinObstacle::Refused(Refusal::TooManyMembers));
        }

        self.check_tls_name(configuration, request, certificate, replaces, view)?;
        let member = request.member();
        if !member.is_valid() || member.address.is_empty() {
            let address = request
                .address
                .chars()
                .filter(char::is_ascii_graphic)
                .take(80)
                .collect();
            return Err(JoinObstacle::Refused(Refusal::Unreachable { address }));
        }

        Ok(JoinDecision::Admit { replaces })
    }

    /// Returns the member that the new node replaces: the member named in the request, or else an offline member with
    /// the same address or name. The latter lets a container that has lost its volume return.
    fn replaced_member<L: Link>(
        &self,
        raft: &Raft,
        request: &JoinRequest,
        view: &GroupView<L>,
    ) -> Result<Option<NodeId>, JoinObstacle> {
        let configuration = raft.configuration();
        let old = match request.replaced_member() {
            // The member that the request names was removed already, so the new node replaces no member.
            Some(old) if configuration.has_departed(old) => return Ok(None),
            Some(old) if !configuration.contains(old) => {
                return Err(JoinObstacle::Refused(Refusal::UnknownNode { node: old }));
            }
            Some(old) => Some(old),
            None => configuration.members().into_iter().find(|id| {
                let same = configuration.about.get(id).is_some_and(|about| {
                    if self.has_certificates {
                        // A member from before the cluster used TLS has its name only in the settings.
                        let name = view.known_members.tls_name_of(configuration, *id);
                        TlsName::new(&request.tls_name) == Ok(name)
                    } else {
                        about.address == request.address
                    }
                });
                same && *id != view.id
            }),
        };
        let Some(old) = old else {
            return Ok(None);
        };

        let peers = raft.status().peers;
        let is_active = old == view.id || peers.iter().any(|peer| peer.id == old && peer.active);
        let peer = view.peers.get(&old).filter(|peer| peer.connected);
        let is_recent = |at: &Instant| view.now.instant < *at + view.offline_timeout();

        match (is_active, request.replaced_member()) {
            (true, Some(_)) => Err(JoinObstacle::Refused(Refusal::Alive { node: old })),
            (true, None) if peer.is_some_and(|peer| peer.link.address() != request.address) => {
                Ok(None)
            }
            (true, None) => Err(JoinObstacle::Wait(
                "another member was connected at this address until a moment ago",
            )),
            (false, _) if !view.knows_peer_health() => Err(JoinObstacle::Wait(
                "the leader was elected a moment ago and does not know yet which members are offline",
            )),
            // A node that was just admitted has not had the time to connect.
            (false, _) if self.admitted_at.get(&old).is_some_and(is_recent) => {
                Err(JoinObstacle::Wait(
                    "another node with this address or name was admitted a moment ago",
                ))
            }
            (false, _) => Ok(Some(old)),
        }
    }

    /// If the nodes have certificates, checks that the joining node has presented one with a name that no other node has.
    fn check_tls_name<L>(
        &self,
        configuration: &Configuration,
        request: &JoinRequest,
        certificate: Option<&PeerCertificate>,
        old: Option<NodeId>,
        view: &GroupView<L>,
    ) -> Result<(), JoinObstacle> {
        if !self.has_certificates {
            return Ok(());
        }

        let default_name = TlsName::of(configuration.next_id());
        let (name, text) = match request.tls_name.as_str() {
            "" => (
                Ok(default_name.clone()),
                Tls::default_name(configuration.next_id()),
            ),
            text => (TlsName::new(text.to_owned()), text.to_owned()),
        };

        let refusal = || JoinObstacle::Refused(Refusal::TlsName { name: text.clone() });
        let name = name.map_err(|_| refusal())?;
        if !certificate.is_some_and(|certificate| certificate.holds(&name)) {
            return Err(refusal());
        }

        let is_taken = configuration
            .members()
            .into_iter()
            .filter(|id| Some(*id) != old)
            .any(|id| view.known_members.tls_name_of(configuration, id) == name);
        // A default name, such as `node-7`, is reserved for the node with this id, even if that node joins later.
        let numbered = text
            .strip_prefix("node-")
            .is_some_and(|id| id.parse::<u64>().is_ok());
        let is_others = numbered && name != default_name;
        if is_taken || is_others {
            return Err(refusal());
        }
        Ok(())
    }
}
