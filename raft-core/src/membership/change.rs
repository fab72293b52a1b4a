//! Changes to a [`Configuration`]. The [parent module](super) explains which changes are safe in one step.

use serde::{Deserialize, Serialize};

use super::{ADDRESS_LEN_MAX, Configuration, MEMBERS_MAX, Member, TLS_NAME_LEN_MAX};
use crate::NodeId;

/// A change that concerns one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MemberChange {
    /// Makes the node a voter immediately, even if it does not have the log yet. [`MemberChange::Join`] is safer.
    AddVoter(NodeId),
    /// Makes the node a learner, which receives the log but does not vote. If it is a voter, it is demoted.
    AddLearner(NodeId),
    /// Makes the node a voter once it is up to date. A new member starts as a learner, which the leader promotes only
    /// if the cluster then tolerates more failures. An existing learner is promoted regardless of the number of voters.
    /// An existing voter is unaffected, unless an earlier part of the same change demoted it. In that case, it becomes
    /// a learner that the leader can promote again.
    Join(NodeId),
    /// Removes the node from the cluster.
    Remove(NodeId),
    /// Sets the leadership priority of the node. The default is 0.
    SetPriority(NodeId, u32),
    /// Sets the address, the TLS name and the data folder id of the node. The new values replace all previous values,
    /// except that a known data folder id cannot be changed or removed.
    Describe(NodeId, Member),
}

/// A change to a [`Configuration`]. If two of its steps conflict, the later step wins.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// Applies the changes in one step if that is safe, or else via a joint configuration that is left automatically.
    Auto(Vec<MemberChange>),
    /// Applies the changes in one step. At most one voter can be added or removed.
    Simple(Vec<MemberChange>),
    /// Enters a joint configuration.
    EnterJoint {
        /// The changes to apply, in order.
        steps: Vec<MemberChange>,
        /// Whether the leader leaves the joint configuration automatically. If not, [`Change::LeaveJoint`] has to
        /// follow.
        auto_leave: bool,
    },
    /// Leaves a joint configuration. From now on, only the incoming voters count.
    LeaveJoint,
}

/// Why a membership change is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChangeError {
    /// The change contains the id 0. Ids start at 1.
    #[error("0 is not a valid node id: ids start at 1")]
    NodeIdZero,
    /// The cluster is in a joint configuration. The current change must be completed before the next one can start.
    #[error("the cluster is still in a joint configuration, which it must leave first")]
    AlreadyJoint,
    /// The cluster is not in a joint configuration, so there is no change to complete.
    #[error("the cluster is not in a joint configuration")]
    NotJoint,
    /// The change affects more than one voter; the value says how many. Without a joint configuration, only one voter
    /// can change at a time, because two majorities might not overlap otherwise.
    #[error("changing {0} voters at once requires a joint configuration")]
    TooManyVoters(usize),
    /// The cluster would have no voter left.
    #[error("no voter would be left")]
    NoVoters,
    /// The change sets the priority or the address of a node that is not a member.
    #[error("node {0} is not a member")]
    NotAMember(NodeId),
    /// The cluster would have more than 256 members; the value says how many.
    #[error("the cluster would have {0} members, but the limit is {MEMBERS_MAX}")]
    TooManyMembers(usize),
    /// The address or the TLS name of the given node is invalid. An address has the form `host:port`; see [`Member`].
    #[error(
        "the address or the TLS name of node {0} is invalid: an address is host:port with at most {ADDRESS_LEN_MAX} bytes, \
         and a TLS name has at most {TLS_NAME_LEN_MAX} bytes"
    )]
    BadAddress(NodeId),
    /// A different data folder is already recorded for the given node. The data folder of a member cannot change; a
    /// node with a new folder needs a new id.
    #[error("node {0} is already known with another data folder")]
    OtherFolder(NodeId),
}

/// Applies `change` to `configuration`, and returns the result.
///
/// # Errors
/// [`ChangeError`] if the change is invalid.
pub fn apply(configuration: &Configuration, change: &Change) -> Result<Configuration, ChangeError> {
    let joint = configuration.is_joint();
    let mut next = configuration.clone();
    match change {
        Change::LeaveJoint if !joint => return Err(ChangeError::NotJoint),
        Change::LeaveJoint => next.leave_joint(),
        _ if joint => return Err(ChangeError::AlreadyJoint),
        Change::Auto(steps) => {
            return match apply(configuration, &Change::Simple(steps.clone())) {
                Err(ChangeError::TooManyVoters(_)) => {
                    let enter_joint = Change::EnterJoint {
                        steps: steps.clone(),
                        auto_leave: true,
                    };
                    apply(configuration, &enter_joint)
                }
                simple => simple,
            };
        }
        Change::Simple(steps) => {
            next.apply_changes(steps)?;
            let changed = configuration
                .voters
                .symmetric_difference(&next.voters)
                .count();
            if changed > 1 {
                return Err(ChangeError::TooManyVoters(changed));
            }
        }
        Change::EnterJoint { steps, auto_leave } => {
            next.voters_outgoing = next.voters.clone();
            next.auto_leave = *auto_leave;
            if next.voters.is_empty() {
                return Err(ChangeError::NoVoters);
            }
            next.apply_changes(steps)?;
        }
    }

    next.record_removed(configuration);
    match next.validate() {
        Some(error) => Err(error),
        None => Ok(next),
    }
}

impl Configuration {
    fn apply_changes(&mut self, changes: &[MemberChange]) -> Result<(), ChangeError> {
        for change in changes {
            let (MemberChange::AddVoter(id)
            | MemberChange::AddLearner(id)
            | MemberChange::Join(id)
            | MemberChange::Remove(id)
            | MemberChange::SetPriority(id, _)
            | MemberChange::Describe(id, _)) = *change;
            if id == NodeId(0) {
                return Err(ChangeError::NodeIdZero);
            }

            match change {
                MemberChange::AddVoter(_) => {
                    self.clear_roles(id);
                    self.voters.insert(id);
                }
                MemberChange::AddLearner(_) => {
                    self.clear_roles(id);
                    self.add_learner(id);
                }
                MemberChange::Join(_) if self.voters.contains(&id) => {}
                MemberChange::Join(_) => {
                    self.add_learner(id);
                    self.joining.insert(id);
                }
                MemberChange::Remove(_) => {
                    self.clear_roles(id);
                    self.priorities.remove(&id);
                }
                MemberChange::SetPriority(_, _) | MemberChange::Describe(_, _)
                    if !self.contains(id) =>
                {
                    return Err(ChangeError::NotAMember(id));
                }
                MemberChange::SetPriority(_, 0) => {
                    self.priorities.remove(&id);
                }
                MemberChange::SetPriority(_, priority) => {
                    self.priorities.insert(id, *priority);
                }
                MemberChange::Describe(_, member) => self.describe(id, member)?,
            }
        }

        if self.voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        Ok(())
    }

    fn describe(&mut self, id: NodeId, member: &Member) -> Result<(), ChangeError> {
        let known = self.about.get(&id).and_then(|member| member.incarnation);
        if known.is_some() && known != member.incarnation {
            return Err(ChangeError::OtherFolder(id));
        }

        if *member == Member::default() {
            self.about.remove(&id);
        } else {
            self.about.insert(id, member.clone());
        }
        Ok(())
    }

    /// Makes the node a learner. For an outgoing voter, this takes effect when the joint configuration is left.
    fn add_learner(&mut self, id: NodeId) {
        if self.voters_outgoing.contains(&id) {
            self.learners_next.insert(id);
        } else {
            self.learners.insert(id);
        }
    }

    /// Removes the node from all roles. An outgoing voter keeps its vote until the joint configuration is left.
    fn clear_roles(&mut self, id: NodeId) {
        self.voters.remove(&id);
        self.learners.remove(&id);
        self.learners_next.remove(&id);
        self.joining.remove(&id);
    }

    fn leave_joint(&mut self) {
        self.voters_outgoing.clear();
        self.learners.append(&mut self.learners_next);
        self.auto_leave = false;

        let members = self.members();
        self.priorities.retain(|id, _| members.contains(id));
    }
}
