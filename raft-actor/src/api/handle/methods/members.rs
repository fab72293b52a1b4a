//! The methods of [`Raft`] for the members, their labels and the leader.

use raft_core::{NodeId, Term};
use tokio::sync::oneshot;
use tokio::sync::watch::Receiver;

use crate::errors::NodeEnded;
use crate::members::{
    BeginDryRun, ChangeMembership, ClusterLabels, DryRun, GetMembers, LabelError, Members,
    MembershipChanged, SetLabel, TaskResult, TransferLeadership, WatchLabels,
};
use crate::messages::AdvertiseUrl;
use crate::node::LeaveWithChannel;
use crate::{MembershipError, NodeFailure, Raft, WatchLeadership};

/// # Members and the leader
/// To add a node, [start](Self::start_with) it with an empty data folder and the same
/// [`Config::cluster`](crate::Config::cluster) list as the other nodes. Its own address need not be in that list.
impl Raft {
    /// Returns the members of the cluster, as the leader sees them, and how many of them can fail; see [`GetMembers`].
    ///
    /// # Errors
    /// [`MembershipError::NoLeader`] if no leader is found within 10 s, and [`MembershipError::TimedOut`] if the leader
    /// does not answer within this time.
    pub async fn members(&self) -> Result<Members, MembershipError> {
        self.request(GetMembers, MembershipError::NodeEnded).await
    }

    /// Removes another node from the cluster permanently; see [`ChangeMembership::remove`]. You can call this on any
    /// node. To remove the local node, use [`leave`](Self::leave).
    ///
    /// # Errors
    /// [`MembershipError`]. You can repeat the request.
    pub async fn remove(&self, node: NodeId) -> Result<MembershipChanged, MembershipError> {
        self.change(ChangeMembership::new().remove(node)).await
    }

    /// Removes this node from the cluster permanently and stops it; see [`Leave`](crate::members::Leave).
    ///
    /// # Errors
    /// [`MembershipError`]. The node has stopped after [`MembershipError::Failed`] and [`MembershipError::NodeEnded`].
    /// After any other error, it continues as before, and you can repeat the request.
    pub async fn leave(&self) -> Result<(), MembershipError> {
        // The response uses a separate channel, because the actix system stops together with the node, possibly before
        // it has delivered the actor's response.
        let (sender, result) = oneshot::channel();
        self.addr().do_send(LeaveWithChannel(sender));

        result
            .await
            .unwrap_or(Err(MembershipError::NodeEnded))
            .inspect_err(|error| self.shared.unconfirmed.reopen_after_failed_leave(error))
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

    /// Makes one or more membership changes in a single step; see [`ChangeMembership`].
    ///
    /// ```
    /// # use raft_actor::members::{ChangeMembership, MemberRole};
    /// # use raft_actor::{Config, MemoryDisk, MembershipError, NodeId, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::at("memory/change:1").cluster(["memory/change:1"]).memory(MemoryDisk::new());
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
        self.request(change, MembershipError::NodeEnded).await
    }

    /// Returns a copy of the members and their health, on which you can try changes; see [`DryRun`].
    ///
    /// # Errors
    /// [`MembershipError::NoLeader`] or [`MembershipError::TimedOut`]; see [`BeginDryRun`].
    pub async fn dry_run(&self) -> Result<DryRun, MembershipError> {
        self.request(BeginDryRun, MembershipError::NodeEnded).await
    }

    /// Runs `task` whenever this node is the leader, and returns when the node has ended. Call it on every node. The
    /// task runs inside the returned future, so any executor works, and dropping that future cancels the task.
    ///
    /// - The task starts when this node leads and is [ready](crate::monitoring::Health::ready), and its state includes all commands
    ///   of earlier terms.
    /// - It is dropped, at whichever `await` it has reached, when the node stops leading, begins to shut down or fails.
    ///   It starts again in the next term that the node leads.
    /// - It is also dropped while most listed nodes belong to [another cluster](crate::monitoring::HealthWarning::OtherCluster),
    ///   and then starts again in the same term.
    /// - If it returns an error, the node logs that error, and counts it in `raft_leader_task_failures_total`. The task
    ///   then starts again while the node leads, after a delay that doubles from 100 ms to 5 s. A run of 5 s resets it.
    /// - If it returns `()` or `Ok(())`, it does not run again in that term.
    ///
    /// **The tasks of two nodes can overlap.** A leader that is cut off steps down only after an election timeout or
    /// two, and a paused process only when it continues. By then, another node may lead. So the task receives the term
    /// as a *fencing token*: every new leader has a higher one. Send it along with requests to other systems, and let
    /// them refuse a lower token than the highest that they have seen. The same applies to commands: a former leader
    /// forwards them to the new one, and the state machine can compare their token with [`EntryContext::term`].
    ///
    /// A restore from a backup raises the term by a million, so tokens stay above those of the lost cluster. But two
    /// restores from backups of the same cluster repeat the same terms.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(raft: raft_actor::Raft) -> anyhow::Result<()> {
    /// raft.while_leader(|term| async move {
    ///     loop {
    ///         println!("cleaning up, with the fencing token {term}");
    ///         tokio::time::sleep(Duration::from_secs(60)).await;
    ///     }
    /// })
    /// .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The reason, if the node failed; see [`ended`](Self::ended).
    ///
    /// [`EntryContext::term`]: crate::EntryContext::term
    pub async fn while_leader<F: Future<Output: TaskResult>>(
        &self,
        task: impl FnMut(Term) -> F,
    ) -> Result<(), NodeFailure> {
        if let Ok(leadership) = self.addr().send(WatchLeadership).await {
            leadership.while_leader(task).await;
        }
        self.ended().await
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
        self.request(transfer, MembershipError::NodeEnded).await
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

    /// Publishes a label of this node, such as the address of your own service. An empty value removes the label.
    /// Connected members receive the change within about 100 ms. Labels are not stored, so set them after each start,
    /// or with [`Config::label`](crate::Config::label). The other nodes keep the labels of an offline member until they
    /// restart. The HTTP server sets the label `url`, so do not use that name.
    ///
    /// # Errors
    /// All names and values of the node would have more than 1,024 bytes, or the node was shut down.
    pub async fn set_label(
        &self,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), LabelError> {
        self.request(SetLabel::new(name, value), LabelError::NodeEnded)
            .await
    }

    /// Returns a receiver that always holds the leader and the labels of all members, and can wait for changes. Every
    /// node has the labels of all connected members, so you can look up the labels of a new leader at once.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::at("memory/labels:1").cluster(["memory/labels:1"]).memory(MemoryDisk::new());
    /// let raft = Raft::start(config.label("grpc", "node-1:50051")).await?;
    /// let mut labels = raft.watch_labels().await?;
    /// let labels = labels.wait_for(|labels| labels.leader.is_some()).await?.clone();
    /// assert_eq!(labels.of_leader("grpc"), Some("node-1:50051"));
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn watch_labels(&self) -> Result<Receiver<ClusterLabels>, NodeEnded> {
        self.addr().send(WatchLabels).await.map_err(|_| NodeEnded)
    }

    /// Sets the [label](Self::set_label) `url`, which the reports of all members also show in this node's details. A
    /// server of raft-http does this itself.
    ///
    /// Reports replace the hosts `0.0.0.0` and `[::]` by the host of the node's address. They omit a URL that does not
    /// begin with `http://` or `https://`, is longer than 300 bytes, or contains anything but visible ASCII.
    pub fn advertise_url(&self, url: impl Into<String>) {
        self.addr().do_send(AdvertiseUrl(url.into()));
    }
}
