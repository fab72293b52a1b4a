//! Requests that return or change the members, the voters or the leader. Any node accepts them.

use std::time::Duration;

use actix::Message;
use raft_core::membership::{Configuration, MemberChange};
use raft_core::{LogIndex, NodeId};

use crate::MembershipError;
use crate::members::Members;

/// The default time to wait for the leader's answer.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Changes the members of the cluster, their voting rights or their priorities. Any node accepts this message and
/// forwards it to the leader. The response comes when the change is committed.
///
/// All changes in one message take effect together, except that a promoted learner becomes a voter only when its log is
/// up to date. If two changes conflict, the later one wins. The request is idempotent, so you can send it again after
/// any error.
///
/// To add a node, start it with [`Config::join`](crate::Config::join), or send [`Invite`](crate::members::Invite).
///
/// ```
/// use raft_actor::members::ChangeMembership;
/// use raft_actor::NodeId;
///
/// let change = ChangeMembership::new().remove(NodeId(3)).promote(NodeId(4));
/// # let _ = change;
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Message)]
#[rtype(result = "Result<MembershipChanged, MembershipError>")]
pub struct ChangeMembership {
    pub(crate) steps: Vec<MemberChange>,
    pub(crate) forced: bool,
    pub(crate) timeout: Option<Duration>,
}

impl ChangeMembership {
    /// Creates a request without any changes. Add changes with methods such as [`remove`](Self::remove) and
    /// [`promote`](Self::promote).
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn with_step(mut self, step: MemberChange) -> Self {
        self.steps.push(step);
        self
    }

    /// Removes a node from the cluster. Its id is never used again. If the node is running, it stops with
    /// [`NodeFailure::Removed`](crate::NodeFailure::Removed). If it is the leader, it transfers its leadership first.
    #[must_use]
    pub fn remove(self, node: NodeId) -> Self {
        self.with_step(MemberChange::Remove(node))
    }

    /// Promotes a learner to a voter as soon as its log is up to date. The response can arrive before then; see
    /// [`MembershipChanged::catching_up`]. If the leader changes before the learner is a voter, send the request again.
    ///
    /// Usually, you do not need this: the leader automatically promotes learners that have joined, as soon as this lets
    /// the cluster tolerate more failures. It promotes the second and third node together, then the fourth and fifth.
    /// It also promotes a learner in place of a failed voter. It never promotes a [demoted](Self::demote) node or a
    /// [permanent learner](crate::Config::learner) by itself.
    ///
    /// This method promotes the node even if that gains nothing: four voters, for example, tolerate no more failures
    /// than three.
    #[must_use]
    pub fn promote(self, node: NodeId) -> Self {
        self.with_step(MemberChange::Join(node))
    }

    /// Demotes a voter to a learner, which receives the log but does not vote. The leader does not promote it again
    /// automatically. If the node is the leader, it transfers its leadership first.
    #[must_use]
    pub fn demote(self, node: NodeId) -> Self {
        self.with_step(MemberChange::AddLearner(node))
    }

    /// Sets the leadership priority of a node. The default is 0. A leader transfers its leadership to a voter with a
    /// higher priority when that voter is at most 2,048 entries behind and [ready](crate::monitoring::Health::ready). After an
    /// interruption, the voter must first be ready for six seconds with the default timeouts, and for up to 192 s if it
    /// has failed as the leader several times. The successor of a leader with a slow disk waits as long.
    ///
    /// A priority does not count while its node has damaged data or a wrong clock, cannot take a snapshot, or differs from the
    /// majority.
    #[must_use]
    pub fn priority(self, node: NodeId, priority: u32) -> Self {
        self.with_step(MemberChange::SetPriority(node, priority))
    }

    /// Makes the change even if too few healthy voters remain for a majority. Without this, such a change is refused
    /// with [`MembershipError::NoHealthyQuorum`]. With it, the cluster can commit nothing, not even another membership
    /// change, until enough voters are healthy again.
    #[must_use]
    pub fn forced(mut self) -> Self {
        self.forced = true;
        self
    }

    /// Sets how long to wait for the result. The default is 10 s, the maximum 1 day. If there is no result in this
    /// time, the response is [`MembershipError::NoLeader`] if no leader was found, and otherwise
    /// [`MembershipError::TimedOut`].
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}

/// The response to [`ChangeMembership`]. The change is committed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MembershipChanged {
    /// The index of the log entry with the change, or `None` if nothing had to be changed.
    pub index: Option<LogIndex>,
    /// The members after the change.
    pub configuration: Configuration,
    /// The [promoted](ChangeMembership::promote) learners that are not voters yet. Each becomes a voter as soon as its
    /// log is up to date.
    pub catching_up: Vec<NodeId>,
}

/// Transfers the leadership to another voter. Any node accepts this message and forwards it to the leader.
///
/// The response is the new leader, and comes as soon as this node knows it. If no other voter is suitable, or the given
/// node is not a voter, the response is [`MembershipError::NoCandidate`].
///
/// Proposals and reads wait during the transfer, which usually takes one or two round trips. If the other node does not
/// take over within an election timeout, the old leader continues, and the response is
/// [`MembershipError::NotTransferred`]. A voter with a higher [priority](ChangeMembership::priority) takes the leadership
/// back; [`DryRun::preferred_over`](crate::members::DryRun::preferred_over) names it.
///
/// A leader transfers the leadership by itself in these cases:
///
/// | reason | successor |
/// |---|---|
/// | The leader shuts down, or stops being a voter. | any healthy voter |
/// | The leader's state machine is blocked or far behind. | a voter that has applied more entries |
/// | A follower needs a snapshot that the leader cannot take. | a voter whose own snapshot has not failed. If there is no such voter, the leader stays. |
/// | A follower needs entries that are damaged on the leader. | a healthy voter that can send these entries or a snapshot |
/// | The leader's clock differs from the clocks of a majority. | a voter of that majority, without damaged data or a failed snapshot |
/// | The leader's disk is much slower than the disks of most voters. | a voter with a fast disk, and with the same or a higher priority |
/// | Another voter has a higher priority. | that voter |
///
/// The reasons in the last two rows are not urgent. So such a transfer waits while a follower receives a snapshot, and its
/// successor must have no wrong clock, no damaged data and no recently failed snapshot. A node that is shutting down or
/// leaving is never the successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Message)]
#[rtype(result = "Result<NodeId, MembershipError>")]
pub struct TransferLeadership {
    /// The node that should lead, or `None` for the most suitable voter. If the given node is already the leader,
    /// nothing changes.
    pub to: Option<NodeId>,
}

/// Removes this node from the cluster permanently and stops it. A node that is only [shut down](crate::Shutdown)
/// remains a member, and counts as a failed voter.
///
/// The node refuses new proposals, and waits up to one second for those that are being committed. If it is the leader,
/// it transfers its leadership first. The response comes when the removal is committed and recorded on this node's
/// disk, and the address can be used again. The data folder is then useless: to take part again, the node must join
/// with an empty one.
///
/// If this node is the only voter, it first promotes a learner to replace it. It never chooses a permanent or demoted
/// learner. If no learner can replace it, the error is [`MembershipError::LastVoter`].
///
/// After any error except [`MembershipError::Failed`] and [`MembershipError::NodeEnded`], the node keeps running. You
/// can repeat the request, even after a restart. After [`MembershipError::TimedOut`], the removal may still take
/// effect; the node then stops with [`NodeFailure::Removed`](crate::NodeFailure::Removed).
///
/// Once a leaving node has refused a request, it saves no cursors, as during a [`Shutdown`](crate::Shutdown). If the
/// node keeps running, it saves them again from the next commit on. They then pass the events whose requests were
/// refused, as after any other error that a handler ignores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Message)]
#[rtype(result = "Result<(), MembershipError>")]
pub struct Leave {
    /// How long to wait for the removal, or `None` for 10 s. The maximum is 1 day.
    pub timeout: Option<Duration>,
}

/// Asks the leader for the [`Members`] of the cluster, their progress, and how many of them can fail. Any node accepts
/// this message and forwards it to the leader. If there is no response within 10 s, the result is
/// [`MembershipError::NoLeader`] or [`MembershipError::TimedOut`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Message)]
#[rtype(result = "Result<Members, MembershipError>")]
pub struct GetMembers;

/// Adds a waiting node to the cluster. First start the new node with [`Config::join`](crate::Config::join) and no
/// addresses. It then waits for up to [`Config::join_timeout`](crate::Config::join_timeout). Any member accepts this
/// message.
///
/// The response is the id of the new node, and comes when the new membership is committed. The node starts as a
/// learner; see [when it becomes a voter](ChangeMembership::promote).
///
/// If no node listens at the address, or the node is no longer waiting or belongs to another cluster, the response is
/// [`MembershipError::Unreachable`]. If the node does not answer, the response is [`MembershipError::TimedOut`], and the
/// node may still join. That is also the response if the leader refuses the node; `join` then returns the reason on the
/// new node. You can repeat the request: if the node is already a member, the response is its id.
///
/// ```
/// # use raft_actor::members::Invite;
/// # use raft_actor::NodeId;
/// let invite = Invite::new("10.0.0.4:7001").replacing(NodeId(2));
/// # let _ = invite;
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Message)]
#[rtype(result = "Result<NodeId, MembershipError>")]
pub struct Invite {
    pub(crate) address: String,
    pub(crate) stays_learner: bool,
    pub(crate) replaced_member: Option<NodeId>,
    pub(crate) timeout: Duration,
}

impl Invite {
    /// Creates a request to add the node at `address` (`host:port`).
    #[must_use]
    pub fn new(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            stays_learner: false,
            replaced_member: None,
            timeout: Duration::from_secs(60),
        }
    }

    /// Sets whether the node remains a learner and is never promoted automatically. Off by default. This overrides the
    /// setting [`Config::learner`](crate::Config::learner) of the new node.
    #[must_use]
    pub fn learner(mut self, on: bool) -> Self {
        self.stays_learner = on;
        self
    }

    /// Removes the member `node` in the same step in which the new node is added. If `node` is still running, the
    /// leader refuses this, and `join` returns [`Refusal::Alive`](crate::errors::Refusal::Alive) on the new node.
    #[must_use]
    pub fn replacing(mut self, node: NodeId) -> Self {
        self.replaced_member = Some(node);
        self
    }

    /// Sets how long to wait until the node is a member. The default is 1 minute, the maximum 1 day. After this time,
    /// the response is [`MembershipError::TimedOut`], but the node may still join.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}
