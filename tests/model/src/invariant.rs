//! The invariants that must always hold, and the events that must occur at least once.
//!
//! A violated [`Invariant`] ends the search and reports the steps that lead to it. The run also fails if an expected
//! [`Event`] never occurs: a model that does not reach the behaviour it is meant to test proves nothing.

use std::fmt;

use stateright::Property;

use crate::cluster::{Cluster, State};

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Invariant {
    /// Returns a violation of this invariant.
    pub(crate) fn to_violation(self, detail: impl ToString) -> Violation {
        let detail = detail.to_string();
        Violation {
            invariant: self,
            detail,
        }
    }
}

/// Defines the `Invariant` enum with a report name for each variant, and turns each variant into a property for the
/// model checker.
macro_rules! invariants {
    ($($(#[$doc:meta])* $invariant:ident $name:literal)*) => {
        /// An invariant, which must hold in every state.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Invariant { $($(#[$doc])* $invariant,)* }

        impl Invariant {
            /// Returns the name of the invariant in reports.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$invariant => $name,)* }
            }

            /// Returns all invariants as properties for the model checker.
            pub(crate) fn properties() -> Vec<Property<Cluster>> {
                vec![$(Property::always($name, |_: &Cluster, state: &State| {
                    state.violation().is_none_or(|found| found.invariant != Invariant::$invariant)
                }),)*]
            }
        }
    };
}

invariants! {
    /// A term has at most one leader (paper §5.2).
    ElectionSafety "election-safety"
    /// A node votes for at most one candidate in a term, even across restarts (§5.2).
    OneVote "one-vote"
    /// Two logs that have an entry with the same index and term are equal up to that entry (§5.3).
    LogMatching "log-matching"
    /// A leader has every entry that was committed in an earlier term (§5.4).
    LeaderCompleteness "leader-completeness"
    /// A committed entry never changes, and every node applies exactly that entry at its index (§5.4.3).
    StateMachineSafety "state-machine-safety"
    /// An entry that a leader commits is durable on a majority of the voters (of both sets in a joint
    /// configuration). No node considers an entry committed before a leader does.
    CommittedIsDurable "committed-is-durable"
    /// The state that a message reports is on the sender's disk when the message is sent.
    DurableBeforeSent "durable-before-said"
    /// A node applies entries in order, and only after they are durable on that node.
    DurableBeforeApplied "durable-before-applied"
    /// Entries that a leader considers acknowledged are durable on the peer, unless the peer has a newer term.
    AcknowledgedIsDurable "acknowledged-is-durable"
    /// A snapshot covers only committed entries, and contains the configuration at its last index.
    SnapshotIsCommitted "snapshot-is-committed"
    /// A leader's log has at most one uncommitted configuration (thesis §4.1).
    OneChange "one-change"
    /// A read index includes all entries that were committed when the read started (thesis §6.4).
    ReadsLinearizable "reads-linearizable"
    /// The internal consistency checks of the Raft core (`Raft::invariants`) pass.
    Invariants "invariants"
    /// No node halts, because all disks and peers in the model behave correctly.
    NoHalt "no-halt"
    /// No node panics.
    NoPanic "no-panic"
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.detail)
    }
}

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// A description of the violation.
    pub detail: String,
}

/// Returns a violation of `invariant` unless `holds` is true.
pub(crate) fn ensure(
    holds: bool,
    invariant: Invariant,
    detail: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds {
        Ok(())
    } else {
        Err(Violation {
            invariant,
            detail: detail(),
        })
    }
}

/// A set of events, stored as a bit mask.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Events(u64);

impl Events {
    pub(crate) fn add(&mut self, event: Event) {
        self.0 |= 1 << event as u64;
    }

    pub(crate) fn add_if(&mut self, happened: bool, event: Event) {
        if happened {
            self.add(event);
        }
    }

    /// Whether the set contains `event`.
    #[must_use]
    pub fn contains(self, event: Event) -> bool {
        self.0 & 1 << event as u64 != 0
    }
}

/// Defines the `Event` enum with a report name for each variant, and turns each variant into a property for the model
/// checker.
macro_rules! events {
    ($($(#[$doc:meta])* $event:ident $name:literal)*) => {
        /// An event that a scenario can require to occur in at least one state.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Event { $($(#[$doc])* $event,)* }

        impl Event {
            /// Returns a model checker property that holds if this event occurs in at least one state.
            pub(crate) fn property(self) -> Property<Cluster> {
                match self { $(Self::$event => Property::sometimes($name, |_, state: &State| {
                    state.events().contains(Event::$event)
                }),)* }
            }
        }

        impl fmt::Debug for Events {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let all = [$((Event::$event, $name),)*];
                let names = all.iter().filter(|(event, _)| self.contains(*event)).map(|(_, name)| name);
                f.debug_list().entries(names).finish()
            }
        }
    };
}

events! {
    /// A node became the leader.
    Elected "a leader is elected"
    /// Leaders have been elected in two different terms.
    ElectedAgain "two terms have leaders"
    /// Leaders have been elected in three different terms.
    ElectedThrice "three terms have leaders"
    /// Two candidates voted for themselves in the same term.
    SplitVote "two candidates campaign in one term"
    /// A node refused to vote for a candidate.
    VoteRefused "a vote is refused"
    /// A leader stepped down.
    SteppedDown "a leader steps down"
    /// A crash lost a term or a vote that was not durable.
    LostVote "a crash loses a vote"
    /// A crash lost entries that were not durable.
    LostEntries "a crash loses entries"
    /// A write survived a crash although it had not been acknowledged.
    KeptWrite "a crash keeps an unacknowledged write"
    /// A packet was delivered, and a copy stayed in the network.
    Duplicated "a message arrives twice"
    /// Several writes were synced as one batch.
    Batched "two writes are synced together"
    /// A node truncated entries that conflicted with its leader's log.
    Overwritten "an entry is overwritten"
    /// A durable entry was truncated.
    DurableOverwritten "a durable entry is overwritten"
    /// A follower rejected an AppendEntries request.
    AppendRefused "a follower refuses entries"
    /// A leader committed an entry of an older term by committing one of its own term.
    OlderTermCommitted "an entry of an older term is committed"
    /// An entry of an older term was durable on a majority, but was not committed (Raft paper, figure 8).
    OlderTermUncommitted "an entry of an older term is on a majority, and not committed"
    /// A leader advanced the commit index.
    Committed "an entry is committed"
    /// A leader read entries from its disk to send them to a follower.
    ReadFromDisk "entries are read from the disk for a follower"
    /// A read of the log failed because the entries were compacted.
    ReadCompacted "the entries that a leader reads are compacted"
    /// A node took a snapshot and dropped the log before it.
    Compacted "a log is compacted"
    /// A leader sent a snapshot.
    SnapshotSent "a snapshot is sent"
    /// A snapshot transfer failed, so the follower did not receive the snapshot.
    SnapshotLost "a snapshot is lost"
    /// A node's state was replaced by a snapshot.
    SnapshotInstalled "a snapshot is installed"
    /// An installed snapshot replaced a conflicting log.
    SnapshotReplaced "a snapshot replaces a log that contradicts it"
    /// A node ignored a snapshot that it received.
    SnapshotRefused "a snapshot is declined"
    /// A node crashed while installing a snapshot, and restarted with the old state.
    InstallLost "a crash loses a snapshot that was being installed"
    /// A node crashed while installing a snapshot, and restarted with the new state.
    InstallKept "a crash keeps a snapshot that was being installed"
    /// A follower appended entries directly after its snapshot.
    AppendedAfterSnapshot "entries follow a snapshot"
    /// A joint configuration was committed.
    JointCommitted "a joint configuration is committed"
    /// A leader was elected under a joint configuration.
    JointElected "a leader is elected by two majorities"
    /// The final configuration that follows a joint configuration was committed.
    JointLeft "a joint configuration is left"
    /// An uncommitted configuration was truncated from the log.
    ChangeRolledBack "a change of the configuration is rolled back"
    /// A node became a voter in a committed configuration.
    VoterAdded "a node becomes a voter"
    /// A leader promoted a learner that had caught up.
    LearnerPromoted "a learner is promoted"
    /// A learner voted before it knew that it had been promoted.
    VoteAsLearner "a node votes before it knows that it is a voter"
    /// A leader stepped down because it is no longer a voter.
    LeaderRemoved "a leader removes itself"
    /// A read was answered by the leader.
    ReadByLeader "a read is answered by the leader"
    /// A read was answered by a follower.
    ReadByFollower "a read is answered by a follower"
    /// A linearizable read was answered after a leader change, in a later term than that of the first leader.
    ReadInLaterTerm "a read is answered in a later term"
    /// A linearizable read was rejected at once, or was accepted and failed later.
    ReadFailed "a read fails"
    /// A read was sent to a leader after a newer leader had been elected.
    ReadOnDeposedLeader "a deposed leader receives a read"
    /// A leader sent `TimeoutNow` to transfer its leadership to another node.
    TimeoutNow "a leader transfers leadership"
    /// A node that still has a leader granted a vote for a leadership transfer.
    TransferVote "a node votes despite contact with the leader"
}
