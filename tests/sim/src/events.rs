//! The events that must occur. A simulation that never tears a record or splits a vote proves nothing about those
//! cases. So each run counts events, and the simulation fails if an event was too rare across all seeds.

/// Defines the enum `Event` from rows of `Name = "description",`, and `Counts`, which counts those events.
#[macro_export]
macro_rules! events {
    ($($name:ident = $words:literal,)*) => {
        /// An event that must occur often enough across all seeds.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Event {
            $(#[doc = $words] $name,)*
        }

        impl Event {
            /// All events, in the order of their definition.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the description of the event for traces and reports.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$name => $words,)*
                }
            }
        }

        /// How often each event happened, in the order of [`Event::ALL`].
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Counts(pub(crate) [u64; Event::ALL.len()]);

        impl Default for Counts {
            fn default() -> Self {
                Self([0; Event::ALL.len()])
            }
        }

        impl Counts {
            pub(crate) fn add(&mut self, event: Event) {
                self.0[event as usize] += 1;
            }

            pub(crate) fn add_if(&mut self, happened: bool, event: Event) {
                self.0[event as usize] += u64::from(happened);
            }

            /// Returns how often `event` happened.
            #[must_use]
            pub fn of(&self, event: Event) -> u64 {
                self.0[event as usize]
            }

            /// Adds the counts of another run.
            pub fn merge(&mut self, other: &Self) {
                for (sum, more) in self.0.iter_mut().zip(&other.0) {
                    *sum += more;
                }
            }

            /// Whether every event has happened at least `min` times.
            #[must_use]
            pub fn all_reach(&self, min: u64) -> bool {
                self.0.iter().all(|count| *count >= min)
            }

            /// Prints all counts. Returns the number of events that happened fewer than `min` times.
            pub fn print(&self, min: u64) -> u64 {
                for (event, count) in Event::ALL.iter().zip(self.0) {
                    let mark = if count < min { "  TOO RARE" } else { "" };
                    println!("{count:10}  {}{mark}", event.description());
                }
                self.0.iter().filter(|count| **count < min).count() as u64
            }
        }
    };
}

events! {
    Elected = "a leader was elected",
    VoteSplit = "a term had several candidates and no leader",
    PreVoteRefused = "a pre-vote was refused",
    CandidateSawLeader = "a candidate heard from the leader of its own term",
    OldTermMessage = "a message of an old term came in",
    TwoLeaders = "two nodes led at once, in different terms",
    SingleVoterElected = "a single voter elected itself",
    VoteByUnawareLearner = "a node voted before it knew that it was a voter",
    OperatorCampaign = "an operator's campaign began an election",
    EarlyCampaign = "a follower campaigned early because its leader's process was gone",
    FalsePeerGone = "a follower was wrongly told that its leader's process was gone",
    CheckQuorumStepDown = "a leader stepped down because it lost contact with the majority",
    StuckDiskStepDown = "a leader stepped down because its disk was stuck",
    HigherTermStepDown = "a leader stepped down because of a higher term",
    RemovedStepDown = "a leader that was removed stepped down",
    SuffixTruncated = "a conflicting suffix was truncated",
    OldTermCommitted = "an entry of an earlier term was committed by a later leader",
    ReplicatedFromDisk = "a follower received entries from the leader's disk",
    ReadCompacted = "entries were compacted while a read of them was pending",
    AppliedFromDisk = "committed entries were read from the disk to be applied",
    OutdatedMessageDropped = "a message was dropped because its batch truncated the entries it reports",
    AppendRefused = "a follower refused entries that did not match",
    ProposalBusy = "a proposal was refused because too much was in flight",
    SnapshotTaken = "a node took a snapshot",
    SnapshotDeclined = "a snapshot was declined",
    SnapshotInstalled = "a snapshot was installed",
    SnapshotFailed = "the transfer of a snapshot failed",
    LogCompacted = "the log was compacted",
    SnapshotOrphan = "an unreferenced snapshot file was removed at startup",
    SnapshotTorn = "a crash lost a snapshot file that was not durable",
    CrashLostWrites = "a crash lost writes",
    CrashKeptWrites = "a crash kept unacknowledged writes",
    TornRecord = "a crash tore a record, which was dropped at startup",
    CrashBetweenEffects = "a node crashed between two effects of one step",
    CrashInJointConfiguration = "a node crashed inside a joint configuration",
    LeaderCrashed = "a leader crashed",
    CrashDuringInstall = "a node crashed while a received snapshot was not durable",
    FsyncFailed = "an fsync failed",
    DiskFull = "a disk was full",
    DiskStalled = "a disk stalled",
    DiskWiped = "a disk was wiped",
    MachineBehind = "a persistent state machine restarted behind the log",
    MachineLost = "a state machine lost its own disk",
    MessageLost = "a message was lost",
    MessageDuplicated = "a message arrived twice",
    MessageOvertaken = "a message overtook another",
    MessageFromBeforeRestart = "a message of an earlier run of its sender arrived",
    MessageAfterReceiverRestart = "a message reached a later run of its receiver",
    LinkReset = "a connection was reset",
    OneWayCut = "a link was cut in one direction",
    BridgePartition = "two partitions were connected through one node only",
    RingPartition = "each node could reach only its neighbours",
    LeaderIsolated = "a leader was cut off from all other nodes",
    LeaderPaused = "a leader's process was paused and resumed",
    FollowerPaused = "a follower's process was paused and resumed",
    JointEntered = "a joint configuration was entered",
    JointLeftAutomatically = "a joint configuration was left automatically",
    JointLeftByOperator = "a joint configuration was left by an operator",
    LearnerPromoted = "a learner that had caught up was made a voter by its leader",
    FreshNodeAdded = "a node with an empty disk was added",
    RemovedNodeAddedAgain = "a node that had been removed was added again",
    LeaderRemoved = "a leader was asked to remove itself",
    ChangeNotReady = "a change was refused because no entry of the term was committed",
    ChangeUnderWay = "a change was refused because another was under way",
    ChangeImpossible = "a change was refused because it was invalid",
    ConfigurationRolledBack = "a configuration was rolled back by truncation",
    TransferCompleted = "leadership was transferred",
    TransferRefused = "a transfer was refused",
    TransferTimedOut = "a transfer timed out",
    ProposalRefusedInTransfer = "a proposal was refused during a transfer",
    ReadRefusedInTransfer = "a read was refused during a transfer",
    PriorityTakeover = "leadership was transferred to a voter with higher priority",
    WriteRetried = "a write with an unknown outcome was sent again",
    DuplicateSuppressed = "a write that had run already was suppressed",
    WriteLost = "a client was told that its write is certainly not in the log",
    ReadByQuorum = "a leader's read was confirmed by a majority",
    ReadOnFollower = "a follower's read was answered",
    ReadByLease = "a read was answered under a lease",
    LeaseExpired = "a lease expired before its read was answered",
    ReadRetried = "a read was retried",
    ReadTimedOut = "a read was not confirmed in time",
}
