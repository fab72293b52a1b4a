//! The methods of [`Raft`] with which a member adds a node that waits for an invitation.

use std::time::{Duration, Instant};

use raft_core::NodeId;

use crate::members::{ChangeMembership, Invite, MemberRole};
use crate::{MembershipError, Raft};

/// The maximum time to wait for a new leader to determine which nodes are healthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the list of members is polled while a replacement is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// # Other ways to add a node
/// Usually, a new node [joins by itself](#members-and-the-leader). Use these methods if the new node does not know the
/// address of any member, or if a member should decide when the node joins.
impl Raft {
    /// Adds a new node to the cluster and returns its id. First start the new node with an empty list in
    /// [`Config::join`](crate::Config::join), so that it waits at `address` (`host:port`). You can call `add` on any
    /// member; see [`Invite`].
    ///
    /// A node that starts with [`Config::cluster`](crate::Config::cluster) joins by itself, and does not need this
    /// call.
    ///
    /// The new node starts as a learner; see [when it becomes a voter](crate::members::ChangeMembership::promote).
    ///
    /// # Errors
    /// [`MembershipError`], for example [`Unreachable`](MembershipError::Unreachable) if no node waits at the address,
    /// or [`TimedOut`](MembershipError::TimedOut) if the new node is not a member within a minute. You can repeat the
    /// request.
    pub async fn add(&self, address: impl Into<String>) -> Result<NodeId, MembershipError> {
        self.invite(Invite::new(address)).await
    }

    /// Adds the node that waits at `address` as a permanent learner. It receives the log but does not vote; see
    /// [`add`](Self::add).
    ///
    /// For a node that joins by itself, set [`Config::learner`](crate::Config::learner) instead.
    ///
    /// # Errors
    /// The same errors as [`add`](Self::add).
    pub async fn add_learner(&self, address: impl Into<String>) -> Result<NodeId, MembershipError> {
        self.invite(Invite::new(address).learner(true)).await
    }

    /// Adds a node with the options of [`Invite`], for example a different timeout; see [`add`](Self::add).
    ///
    /// # Errors
    /// The same errors as [`add`](Self::add).
    pub async fn invite(&self, invite: Invite) -> Result<NodeId, MembershipError> {
        self.request(invite, MembershipError::NodeEnded).await
    }

    /// Replaces the member `old` with the node that waits at `address`, and returns the id of the new node; see
    /// [`add`](Self::add).
    ///
    /// Use it to replace a member that may still be running. The usual way to replace a lost member is to start a node
    /// with an empty data folder; see [`Config::replacing`](crate::Config::replacing).
    ///
    /// If `old` has not answered the leader for two election timeouts, a single change removes it and adds the new
    /// node; see [`Invite::replacing`]. Otherwise, the new node first joins and receives the log. Then a single change
    /// makes it a voter and removes `old`, so the cluster never tolerates fewer failures than before. In this case, the
    /// new node becomes a voter even if `old` was a learner. It always gets the priority of `old`.
    ///
    /// # Errors
    /// The same errors as [`add`](Self::add), and [`MembershipError::TimedOut`] if the new node has not received the
    /// log within a minute. You can repeat the call. It then returns [`MembershipError::NotAMember`] if `old` has
    /// already been replaced. After an error, both the new node and `old` may be members.
    pub async fn replace(
        &self,
        old: NodeId,
        address: impl Into<String>,
    ) -> Result<NodeId, MembershipError> {
        let since = Instant::now();
        let members = loop {
            let members = self.members().await?;
            // Poll until the health of the members is known. A newly elected leader does not know it at first.
            if members.tolerance.is_some() || since.elapsed() >= HEALTH_TIMEOUT {
                break members.members;
            }
            self.system.sleep(POLL_INTERVAL).await;
        };
        let Some(found) = members.iter().find(|member| member.id == old) else {
            return Err(MembershipError::NotAMember(old));
        };

        // The leader refuses to replace a member that still responds to it, even if that member is unhealthy.
        let answers = found.progress.as_ref().is_some_and(|peer| peer.active);
        if found.healthy == Some(false) && !answers {
            return self.invite(Invite::new(address).replacing(old)).await;
        }

        let since = Instant::now();
        let invite = Invite::new(address);
        let timeout = invite.timeout;
        let new = self.invite(invite).await?;

        self.finish_replacement(old, new, since, timeout)
            .await
            .map_err(|error| match error {
                // This error promises that nothing was changed, but the new node has joined.
                MembershipError::NoLeader { waited } => MembershipError::TimedOut { waited },
                error => error,
            })
    }

    /// Removes `old` when the member `new` has received the log.
    async fn finish_replacement(
        &self,
        old: NodeId,
        new: NodeId,
        since: Instant,
        timeout: Duration,
    ) -> Result<NodeId, MembershipError> {
        loop {
            let members = self.members().await?.members;
            let Some(found) = members.iter().find(|member| member.id == new) else {
                return Err(MembershipError::IdUsed(new));
            };

            let mut change = ChangeMembership::new().remove(old);
            // If the admission has begun to remove `old`, it has already moved the priority of `old` to the new node.
            if let Some(old) = members
                .iter()
                .find(|member| member.id == old && member.priority > 0)
            {
                change = change.priority(new, old.priority);
            }

            match found.role {
                Some(MemberRole::Voter) => {
                    self.change(change).await?;
                    return Ok(new);
                }
                // The new node has received the log, so a single membership change can make it a voter and remove
                // `old`.
                Some(MemberRole::Learner) => {
                    self.change(change.promote(new)).await?;
                    return Ok(new);
                }
                _ if since.elapsed() < timeout => self.system.sleep(POLL_INTERVAL).await,
                _ => {
                    return Err(MembershipError::TimedOut {
                        waited: since.elapsed(),
                    });
                }
            }
        }
    }
}
