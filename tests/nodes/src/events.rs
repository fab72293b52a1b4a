//! The events that must happen often enough. A simulation without a change of the leader proves nothing about such
//! changes, so every run counts these events, and `make nodes` fails if one of them was too rare.

macro_rules! events {
    ($($name:ident = $words:literal,)*) => {
        /// An event that must happen often enough.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Event {
            $(#[doc = $words] $name,)*
        }

        impl Event {
            /// All events.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The event in words.
            #[must_use]
            pub fn words(self) -> &'static str {
                match self {
                    $(Self::$name => $words,)*
                }
            }
        }
    };
}

events! {
    Elected = "a leader was elected",
    LeaderChanged = "a leader was elected while callers waited",
    Committed = "a proposal was committed",
    CommittedByFollower = "a proposal of a follower was committed",
    CommittedAcrossLeaders = "a proposal was committed by a later leader than the one that appended it",
    NotApplied = "a caller was told that its command is certainly not applied",
    Busy = "a proposal was refused because too many waited",
    Unknown = "a caller was told that the outcome is unknown",
    UnknownApplied = "a command with an unknown outcome was applied",
    ReadOnLeader = "a read was answered by the leader",
    ReadOnFollower = "a read was answered by a follower",
    ReadFailed = "a read was not answered in time",
    Crashed = "a node crashed",
    LeaderCrashed = "a leader crashed",
    WritesLost = "a crash lost writes that waited for the disk",
    DiskStalled = "a disk hung for longer than an election timeout",
    DiskFailed = "a write failed, and the node ended",
    ConnectionBroken = "a connection broke while frames were on it",
    FrameLost = "a frame was lost",
    FrameRepeated = "a frame arrived twice",
    Isolated = "a node was cut off from all others",
    LeaderIsolated = "a leader was cut off from all others",
    Paused = "a process was paused",
    Transferred = "a leadership was transferred on request",
    SnapshotTaken = "a snapshot was taken on request",
    SnapshotInstalled = "a snapshot of another node was installed",
    Demoted = "a voter became a learner",
    Promoted = "a learner became a voter",
    ShutDown = "a node was shut down in order",
    AllCrashed = "all nodes crashed at once",
    Refused = "a handshake was refused",
    Prioritised = "a member got a priority",
    Joined = "a node joined",
    Removed = "a member was removed",
    Left = "a member left",
    DiskLost = "a member lost its disk, and had to be replaced",
    LossNoticed = "a node ended, because it had lost entries that it had acknowledged",
    Switched = "the cluster switched to a newer version of the state machine",
    RolledBack = "a node got the older program after the switch",
    Repeated = "a client proposed a command again that was applied already",
    Resolved = "a client resolved a command",
    Cancelled = "a client cancelled a command",
    SessionExpired = "the session of a client expired",
    Delivered = "a subscriber received a command",
    SnapshotDelivered = "a subscriber received a snapshot",
    TrialBlocked = "trial: a state machine blocks",
    TrialSlow = "trial: a state machine is too slow",
    TrialReplay = "trial: a node restarts, and replays its log slowly",
    TrialOutdated = "trial: a node is rolled back after the switch",
    TrialSnapshot = "trial: a node waits for a throttled snapshot",
    TrialPauses = "trial: a node with a priority is paused repeatedly",
    TrialLostEntries = "trial: a disk loses entries that were synced",
    TrialSlowCommand = "trial: a command is slow on all nodes",
    TrialIdle = "trial: the leader of an idle cluster ends",
    CannotServe = "the node with the fault of a trial could not serve",
}

/// How often each event happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counts(Vec<u64>);

impl Default for Counts {
    fn default() -> Self {
        Self(vec![0; Event::ALL.len()])
    }
}

impl Counts {
    pub(crate) fn add(&mut self, event: Event) {
        self.0[event as usize] += 1;
    }

    /// Returns how often this event happened.
    #[must_use]
    pub fn of(&self, event: Event) -> u64 {
        self.0[event as usize]
    }

    /// Adds the counts of another run.
    pub fn absorb(&mut self, other: &Self) {
        for (sum, more) in self.0.iter_mut().zip(&other.0) {
            *sum += more;
        }
    }
}
