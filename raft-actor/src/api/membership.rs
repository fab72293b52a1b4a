//! The methods of [`Raft`] that return or change the members, the voters or the leader.

use actix::{Handler, Message, ResponseFuture};
use raft_core::NodeId;

use super::actor::forward;
use crate::{
    ChangeMembership, GetMembers, Members, MembershipChanged, MembershipError, Raft, RaftActor,
    TransferLeadership,
};

forward! {
    ChangeMembership => node, Err(MembershipError::NodeEnded);
    TransferLeadership => node, Err(MembershipError::NodeEnded);
    GetMembers => node, Err(MembershipError::NodeEnded);
}

impl Raft {
    /// Removes another node from the cluster permanently; see [`ChangeMembership::remove`]. You can call this on any
    /// node. To remove the local node, use [`leave`](Self::leave).
    ///
    /// # Errors
    /// [`MembershipError`]. You can repeat the request.
    pub async fn remove(&self, node: NodeId) -> Result<MembershipChanged, MembershipError> {
        self.change(ChangeMembership::new().remove(node)).await
    }

    /// Promotes a learner to a voter as soon as its log is up to date. The call does not wait for the learner to catch
    /// up; see [`ChangeMembership::promote`].
    ///
    /// # Errors
    /// The same errors as [`remove`](Self::remove).
    pub async fn promote(&self, node: NodeId) -> Result<MembershipChanged, MembershipError> {
        self.change(ChangeMembership::new().promote(node)).await
    }

    /// Demotes a voter to a learner, which receives the log but does not vote; see [`ChangeMembership::demote`].
    ///
    /// # Errors
    /// The same errors as [`remove`](Self::remove).
    pub async fn demote(&self, node: NodeId) -> Result<MembershipChanged, MembershipError> {
        self.change(ChangeMembership::new().demote(node)).await
    }

    /// Sets the leadership priority of a node. The default is 0, and the voter with the highest priority leads when it
    /// is up to date; see [`ChangeMembership::priority`].
    ///
    /// # Errors
    /// The same errors as [`remove`](Self::remove).
    pub async fn set_priority(
        &self,
        node: NodeId,
        priority: u32,
    ) -> Result<MembershipChanged, MembershipError> {
        self.change(ChangeMembership::new().priority(node, priority))
            .await
    }

    /// Makes one or more membership changes in a single step; see [`ChangeMembership`].
    ///
    /// ```
    /// # use raft_actor::{ChangeMembership, Config, MemberRole, MemoryDisk, MembershipError, NodeId, Raft};
    /// # futures_executor::block_on(async {
    /// # let peers = [(NodeId(1), "127.0.0.1:7001")];
    /// # let config = Config::new(NodeId(1)).peers(peers).listen("127.0.0.1:0").memory(MemoryDisk::new());
    /// let raft = Raft::start(config).await?;
    /// let change = ChangeMembership::new().priority(NodeId(1), 7);
    /// assert!(raft.change(change.clone()).await?.index.is_some());
    /// // A repeated change has no effect.
    /// assert_eq!(raft.change(change).await?.index, None);
    ///
    /// let members = raft.members().await?;
    /// assert_eq!((members.members[0].role, members.members[0].priority), (Some(MemberRole::Voter), 7));
    /// assert_eq!(raft.remove(NodeId(1)).await, Err(MembershipError::LastVoter));
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The same errors as [`remove`](Self::remove).
    pub async fn change(
        &self,
        change: ChangeMembership,
    ) -> Result<MembershipChanged, MembershipError> {
        self.addr()
            .send(change)
            .await
            .unwrap_or(Err(MembershipError::NodeEnded))
    }

    /// Transfers the leadership to `to`, or to the most suitable voter if `to` is `None`, and returns the new leader;
    /// see [`TransferLeadership`].
    ///
    /// # Errors
    /// [`MembershipError::NoCandidate`] if `to` is not a voter or there is no other voter,
    /// [`MembershipError::NotTransferred`] if the other node did not take over, and [`MembershipError::NoLeader`] if
    /// there is no leader.
    pub async fn transfer_leadership(
        &self,
        to: impl Into<Option<NodeId>>,
    ) -> Result<NodeId, MembershipError> {
        let transfer = TransferLeadership { to: to.into() };
        self.addr()
            .send(transfer)
            .await
            .unwrap_or(Err(MembershipError::NodeEnded))
    }

    /// Returns the members of the cluster, as the leader sees them, and how many of them can fail; see [`GetMembers`].
    ///
    /// # Errors
    /// [`MembershipError::NoLeader`] if no leader is found within 10 s, and [`MembershipError::TimedOut`] if the leader
    /// does not answer within this time.
    pub async fn members(&self) -> Result<Members, MembershipError> {
        self.addr()
            .send(GetMembers)
            .await
            .unwrap_or(Err(MembershipError::NodeEnded))
    }
}
