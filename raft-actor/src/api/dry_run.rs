//! Predicts what a membership change or a leadership transfer would do.
//!
//! Invariants:
//! - The leader receives only [`GetMembers`], so a dry run cannot change anything, whichever version the leader runs.
//! - Changes are checked by the same functions as on the leader.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use actix::{AsyncContext as _, Handler, Message, ResponseFuture};
use raft_core::NodeId;
use raft_core::membership::{Change, ChangeError, Configuration, Member, MemberChange, apply};

use crate::group::membership::changes::begin::{healthy_majority_error, validate_steps};
use crate::group::membership::tolerance::compute_tolerance;
use crate::members::{ChangeMembership, GetMembers, Invite, MemberStatus};
use crate::message::change::DEFAULT_TIMEOUT;
use crate::messages::GetStatus;
use crate::monitoring::{FailureTolerance, UnhealthyReason};
use crate::{MembershipError, RaftActor};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Asks for a [`DryRun`]. Any node accepts this message. It waits until no change is in progress, the leader knows
/// which members are healthy, and this node has the current configuration. After 10 s, the response is
/// [`MembershipError::NoLeader`] or [`MembershipError::TimedOut`].
#[derive(Clone, Copy, Debug, Default, Message)]
#[rtype(result = "Result<DryRun, MembershipError>")]
#[non_exhaustive]
pub struct BeginDryRun;

/// A copy of the members and their health, on which you can try changes. They do not affect the cluster.
///
/// The results include the promotions that the leader would then make by itself, if no node fails or recovers.
///
/// ```
/// # use raft_actor::members::ChangeMembership;
/// # use raft_actor::{NodeId, Raft};
/// # async fn example(raft: Raft) -> anyhow::Result<()> {
/// let change = ChangeMembership::new().remove(NodeId(3));
/// if raft.dry_run().await?.change(&change)?.tolerance().now > 0 {
///     raft.change(change).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct DryRun {
    leader: NodeId,
    configuration: Configuration,
    members: Vec<MemberStatus>,
    unhealthy: BTreeMap<NodeId, UnhealthyReason>,
    /// The members whose priority does not count, as this node sees them.
    unfit_to_lead: Vec<NodeId>,
}

impl DryRun {
    /// Returns the node that was the leader when the dry run began.
    #[must_use]
    pub fn leader(&self) -> NodeId {
        self.leader
    }

    /// Returns the members and their roles.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Returns the members as the leader saw them when the dry run began. Changes do not affect this list.
    #[must_use]
    pub fn members(&self) -> &[MemberStatus] {
        &self.members
    }

    /// Returns a voter that has a higher [priority](ChangeMembership::priority) than `leader`. That voter takes the
    /// leadership as soon as it is ready. If there are several, returns the voter with the highest priority.
    ///
    /// A voter does not count while it has a wrong clock, damaged data, a failed snapshot or the state of a minority.
    #[must_use]
    pub fn preferred_over(&self, leader: NodeId) -> Option<NodeId> {
        let priority = |id| self.configuration.priority(id);
        self.configuration
            .voters
            .iter()
            .copied()
            .filter(|id| priority(*id) > priority(leader) && self.is_fit(*id))
            .max_by_key(|id| (priority(*id), self.is_healthy(*id)))
    }

    /// Returns how many voters can fail.
    #[must_use]
    pub fn tolerance(&self) -> FailureTolerance {
        compute_tolerance(&self.configuration, &self.unhealthy)
    }

    /// Returns the cluster after `change`.
    ///
    /// # Errors
    /// The error with which the leader would refuse the change.
    pub fn change(&self, change: &ChangeMembership) -> Result<Self, MembershipError> {
        let steps = Change::Auto(validate_steps(&change.steps, &self.configuration)?);
        let mut next = self.clone();

        // The only voter first promotes a learner to replace it.
        if next.configuration.voters.len() == 1
            && apply(&next.configuration, &steps) == Err(ChangeError::NoVoters)
            && let Some(&id) = self
                .configuration
                .joining
                .iter()
                .find(|id| self.is_healthy(**id))
        {
            next.complete(vec![MemberChange::AddVoter(id)])?;
        }

        let target = apply(&next.configuration, &steps)?;
        let refusal =
            healthy_majority_error(&next.configuration, &target, |id| self.is_healthy(id));
        if let Some(refusal) = refusal
            && !change.forced
        {
            return Err(refusal);
        }

        next.complete(change.steps.clone())?;
        next.promote(|id| change.steps.contains(&MemberChange::Join(id)))
    }

    /// Returns the cluster after the node of `invite` has joined and caught up. The node is not contacted, so this does
    /// not check whether it is waiting and would be admitted.
    ///
    /// # Errors
    /// [`MembershipError::Change`] if the address is invalid, or the cluster cannot have another member.
    pub fn invite(&self, invite: &Invite) -> Result<Self, MembershipError> {
        let mut next = self.clone();
        let id = self.configuration.next_id();

        // A member that runs at this address is the invited node. One that does not is replaced by it.
        let same = self
            .members
            .iter()
            .find(|member| member.address == invite.address);
        if same.is_some_and(|member| member.connected) {
            return Ok(next);
        }

        let join = if invite.stays_learner {
            MemberChange::AddLearner(id)
        } else {
            MemberChange::Join(id)
        };
        let member = Member {
            address: invite.address.clone(),
            ..Member::default()
        };
        let mut steps = vec![join, MemberChange::Describe(id, member)];
        if let Some(replaced) = invite.replaced_member.or(same.map(|member| member.id)) {
            steps.push(MemberChange::Remove(replaced));
        }

        next.complete(steps)?;
        next.promote(|_| false)
    }

    /// Returns the leader after a transfer to `to`, or to the most suitable voter.
    ///
    /// # Errors
    /// [`MembershipError::NoCandidate`], or [`MembershipError::NotTransferred`] if `to` is not healthy.
    pub fn transfer_leadership(
        &self,
        to: impl Into<Option<NodeId>>,
    ) -> Result<NodeId, MembershipError> {
        let votes = |id| self.configuration.voters.contains(&id);
        let rank = |member: &MemberStatus| {
            let matched = member.progress.as_ref().map(|progress| progress.matched);
            let is_fit = self.is_fit(member.id);
            (is_fit, member.priority, matched, Reverse(member.id))
        };

        let best = self
            .members
            .iter()
            .filter(|member| member.progress.is_some())
            .filter(|member| votes(member.id) && self.is_healthy(member.id))
            .max_by_key(|member| rank(member))
            .map(|member| member.id);

        match to.into().or(best).filter(|to| votes(*to)) {
            Some(to) if to == self.leader || self.is_healthy(to) => Ok(to),
            Some(to) => Err(MembershipError::NotTransferred { to }),
            None => Err(MembershipError::NoCandidate),
        }
    }

    fn is_healthy(&self, id: NodeId) -> bool {
        !self.unhealthy.contains_key(&id)
    }

    fn is_fit(&self, id: NodeId) -> bool {
        !self.unfit_to_lead.contains(&id)
    }

    /// Applies `steps`, and leaves the joint configuration if they need one.
    fn complete(&mut self, steps: Vec<MemberChange>) -> Result<(), ChangeError> {
        let next = apply(&self.configuration, &Change::Auto(steps))?;
        self.configuration = apply(&next, &Change::LeaveJoint).unwrap_or(next);
        Ok(())
    }

    /// Makes the leader's automatic promotions. This ends, because each one uses up a healthy learner.
    fn promote(mut self, is_requested: impl Fn(NodeId) -> bool) -> Result<Self, MembershipError> {
        loop {
            let is_ready = |id| self.is_healthy(id);
            let failed = || {
                self.configuration
                    .voters
                    .iter()
                    .copied()
                    .find(|id| !is_ready(*id))
            };

            match self
                .configuration
                .next_promotion(is_ready, &is_requested, failed)
            {
                Some(steps) => self.complete(steps)?,
                None => return Ok(self),
            }
        }
    }
}

impl Handler<BeginDryRun> for RaftActor {
    type Result = ResponseFuture<Result<DryRun, MembershipError>>;

    fn handle(&mut self, _: BeginDryRun, ctx: &mut Self::Context) -> Self::Result {
        let node = ctx.address();
        let since = Instant::now();
        let unfit_to_lead = self.published_state.unfit_to_lead.borrow().clone();

        Box::pin(async move {
            while since.elapsed() < DEFAULT_TIMEOUT {
                let ended = |_| MembershipError::NodeEnded;
                let members = node.send(GetMembers).await.map_err(ended)??;
                // The leader's answer lacks a part of the configuration, such as which learners are permanent.
                let own = node.send(GetStatus).await.map_err(ended)?;

                let is_settled =
                    members.committed && !members.joint && !own.configuration.is_joint();
                if is_settled
                    && own.commit >= members.index
                    && let Some(tolerance) = members.tolerance
                {
                    // The leader gives reasons only for voters.
                    let unhealthy = members
                        .members
                        .iter()
                        .filter(|member| member.healthy != Some(true))
                        .map(|member| (member.id, UnhealthyReason::Silent))
                        .chain(tolerance.why)
                        .collect();
                    return Ok(DryRun {
                        leader: members.leader,
                        configuration: own.configuration,
                        unhealthy,
                        members: members.members,
                        unfit_to_lead,
                    });
                }

                tokio::time::sleep(POLL_INTERVAL).await;
            }

            Err(MembershipError::TimedOut {
                waited: since.elapsed(),
            })
        })
    }
}
