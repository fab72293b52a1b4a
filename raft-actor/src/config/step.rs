//! The steps of joining and leaving a cluster. Crash tests use them to kill a process at each step.
//!
//! The configured function is called at each step, before the next one begins.

/// A step of joining or leaving a cluster. Steps whose names begin with `Host` happen on the leader. Most other steps
/// happen on the node that joins or leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// The joining node is about to ask a member to admit it to the cluster.
    JoinAsked,
    /// The joining node has received its id.
    JoinTold,
    /// The joining node has recorded its id and its cluster on its disk.
    JoinRecorded,
    /// The joining node's own log now lists that node as a member.
    Joined,
    /// The leader has received the request of a node that wants to join.
    HostAsked,
    /// The leader has confirmed that the joining node is reachable at its address.
    HostReached,
    /// The leader has appended the entry that admits the node.
    HostAppended,
    /// The entry that admits the node is committed, but the leader has not answered yet.
    HostCommitted,
    /// The entry that makes the new member a voter is appended.
    Promoting,
    /// A node was asked to leave.
    LeaveAsked,
    /// The leaving node was the leader, and has transferred the leadership.
    LeaveTransferred,
    /// The leader has appended the entry that removes the leaving node.
    LeaveAppended,
    /// The leaving node knows that its removal is committed.
    LeaveCommitted,
    /// The leaving node has recorded its removal on its disk.
    LeaveRecorded,
    /// A node that is not the leader is about to redirect a joining node to the leader.
    Redirecting,
}

impl Step {
    /// All steps, for tests that kill a process at each step.
    pub const ALL: [Self; 15] = [
        Self::JoinAsked,
        Self::JoinTold,
        Self::JoinRecorded,
        Self::Joined,
        Self::HostAsked,
        Self::HostReached,
        Self::HostAppended,
        Self::HostCommitted,
        Self::Promoting,
        Self::LeaveAsked,
        Self::LeaveTransferred,
        Self::LeaveAppended,
        Self::LeaveCommitted,
        Self::LeaveRecorded,
        Self::Redirecting,
    ];

    /// Returns the name by which tests pass this step to a child process.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}")
    }
}

/// An optional function that tests set to be called at each step of joining or leaving a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StepHook(pub(crate) Option<fn(Step)>);

impl StepHook {
    pub(crate) fn reach(self, step: Step) {
        if let Some(hook) = self.0 {
            hook(step);
        }
    }
}
