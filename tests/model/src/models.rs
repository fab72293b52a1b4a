//! The five models. Each consists of one or more scenarios.

use raft_core::NodeId;
use raft_core::membership::{Change, MemberChange};

use crate::action::Action;
use crate::bounds::Budget;
use crate::drop_filter::{self, DropFilter};
use crate::invariant::Event::*;
use crate::node::NodeOptions;
use crate::scene::{DropStale, Scenario};

/// The names of the models.
pub const NAMES: [&str; 5] = ["election", "replication", "snapshot", "membership", "reads"];

/// Options with which writes are durable immediately and every pre-vote is granted.
const SYNC_IMMEDIATELY: NodeOptions = NodeOptions {
    syncs_immediately: true,
    pre_votes_granted: true,
    disks_send_before_sync: false,
    skips_durability_check: false,
};

/// Returns all scenarios, with small bounds if `quick` is set.
#[must_use]
pub fn scenarios(quick: bool) -> Vec<Scenario> {
    let all = [
        election(quick),
        replication(quick),
        snapshot(quick),
        membership(quick),
        reads(quick),
    ];
    let scenarios = all.into_iter().flatten();
    scenarios
        .map(|scenario| Scenario { quick, ..scenario })
        .collect()
}

/// Returns the scenarios that match the given names. `None` matches every name.
#[must_use]
pub fn select(quick: bool, model: Option<&str>, scenario: Option<&str>) -> Vec<Scenario> {
    let mut scenarios = scenarios(quick);
    scenarios.retain(|s| model.is_none_or(|name| s.model == name));
    scenarios.retain(|s| scenario.is_none_or(|name| s.name == name));
    scenarios
}

fn campaign(id: u64) -> Action {
    Action::Campaign(NodeId(id))
}

fn propose(id: u64) -> Action {
    Action::Propose(NodeId(id))
}

/// Returns setup actions that elect node 1 and let all nodes learn that it is the leader.
fn node_1_leads() -> Vec<(Action, DropFilter)> {
    vec![(campaign(1), drop_filter::nothing)]
}

/// Scenarios for votes and pre-votes, with disks that lose unsynced writes.
fn election(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let votes = Scenario {
        max_term: 3,
        candidates: &[1, 2],
        drop_filter: drop_filter::leaders,
        drop_stale: DropStale::Nothing,
        budget: Budget {
            campaigns: pick(2, 3),
            crashes: 1,
            duplicates: 1,
            ..Budget::default()
        },
        allows_partial_sync: true,
        crash_keeps_writes: true,
        expected_events: vec![
            Elected,
            ElectedAgain,
            SplitVote,
            VoteRefused,
            LostVote,
            KeptWrite,
            Duplicated,
            Batched,
        ],
        ..Scenario::new("election", "votes and disks")
    };
    let pre_votes = Scenario {
        options: NodeOptions {
            pre_votes_granted: false,
            ..SYNC_IMMEDIATELY
        },
        drop_stale: if quick {
            DropStale::All
        } else {
            DropStale::Responses
        },
        drop_filter: drop_filter::commits,
        budget: Budget {
            campaigns: 2,
            ..Budget::default()
        },
        expected_events: vec![Elected, ElectedAgain, VoteRefused],
        ..Scenario::new("election", "pre-votes")
    };
    vec![votes, pre_votes]
}

/// Scenarios in which logs diverge and converge again.
fn replication(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let disks = Scenario {
        prologue: node_1_leads(),
        candidates: if quick { &[2] } else { &[1, 2] },
        budget: Budget {
            campaigns: 1,
            proposals: 1,
            crashes: 1,
            ..Budget::default()
        },
        allows_partial_sync: true,
        crash_keeps_writes: true,
        expected_events: vec![
            Elected,
            Committed,
            LostEntries,
            KeptWrite,
            Batched,
            Overwritten,
        ],
        ..Scenario::new("replication", "disks")
    };
    // An entry is truncated and replaced before it is durable.
    let rewritten = Scenario {
        prologue: node_1_leads(),
        candidates: &[2],
        drop_filter: drop_filter::commits,
        drop_stale: DropStale::All,
        budget: Budget {
            campaigns: 1,
            proposals: pick(1, 2),
            ..Budget::default()
        },
        allows_partial_sync: true,
        expected_events: vec![Elected, Committed, Batched, Overwritten, DurableOverwritten],
        ..Scenario::new("replication", "writes behind each other")
    };
    let suffixes = Scenario {
        prologue: node_1_leads(),
        options: SYNC_IMMEDIATELY,
        drop_stale: DropStale::Nothing,
        candidates: &[2],
        tail_bytes_max: 0,
        append_entries_max: 1,
        drop_filter: drop_filter::commits,
        budget: Budget {
            campaigns: 1,
            proposals: pick(1, 2),
            duplicates: 0,
            ..Budget::default()
        },
        expected_events: vec![
            Elected,
            DurableOverwritten,
            AppendRefused,
            ReadFromDisk,
            OlderTermCommitted,
        ],
        ..Scenario::new("replication", "conflicting suffixes")
    };
    // Node 1 led term 1 and node 3 led term 2. Neither replicated its first entry.
    let crash = |id| {
        (
            Action::Crash(NodeId(id), 0),
            drop_filter::leaders as DropFilter,
        )
    };
    let mut two_led = vec![(campaign(1), drop_filter::leaders as DropFilter), crash(1)];
    two_led.extend([(campaign(3), drop_filter::leaders as DropFilter), crash(3)]);
    let figure8 = Scenario {
        prologue: two_led,
        options: SYNC_IMMEDIATELY,
        candidates: &[1, 3],
        append_entries_max: 1,
        drop_filter: drop_filter::commits,
        drop_stale: if quick {
            DropStale::Responses
        } else {
            DropStale::Nothing
        },
        budget: Budget {
            campaigns: 2,
            ..Budget::default()
        },
        expected_events: vec![
            Elected,
            ElectedThrice,
            Overwritten,
            DurableOverwritten,
            OlderTermCommitted,
            OlderTermUncommitted,
        ],
        ..Scenario::new("replication", "figure 8")
    };
    let in_turn = Scenario {
        options: SYNC_IMMEDIATELY,
        candidates: &[1, 3],
        append_entries_max: 1,
        drop_stale: DropStale::All,
        drop_filter: drop_filter::commits,
        budget: Budget {
            campaigns: pick(3, 4),
            ..Budget::default()
        },
        expected_events: vec![
            Elected,
            ElectedAgain,
            ElectedThrice,
            Overwritten,
            OlderTermCommitted,
            OlderTermUncommitted,
        ],
        ..Scenario::new("replication", "leaders in turn")
    };
    vec![disks, rewritten, suffixes, figure8, in_turn]
}

/// Scenarios for log compaction and the installation of snapshots.
fn snapshot(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    // Node 3 is missing entries that the other nodes have compacted.
    let mut behind = node_1_leads();
    behind.push((propose(1), drop_filter::node_3));
    behind.push((Action::TakeSnapshot(NodeId(1)), drop_filter::node_3));
    behind.push((propose(1), drop_filter::node_3));
    let install = Scenario {
        prologue: behind.clone(),
        candidates: &[2],
        crashing_nodes: if quick { &[3] } else { &[1, 3] },
        snapshot_nodes: &[2, 3],
        drop_stale: DropStale::All,
        drop_filter: drop_filter::commits,
        budget: Budget {
            proposals: pick(0, 1),
            crashes: 1,
            lost_snapshots: 1,
            heartbeats: 2,
            ..Budget::default()
        },
        crash_keeps_writes: true,
        expected_events: vec![
            SnapshotSent,
            SnapshotLost,
            SnapshotInstalled,
            InstallLost,
            InstallKept,
            AppendedAfterSnapshot,
        ],
        ..Scenario::new("snapshot", "install on a disk")
    };
    // Node 3 was the first leader, and has entries that it never replicated.
    let mut contradicts = vec![(campaign(3), drop_filter::leaders as DropFilter)];
    contradicts.push((propose(3), drop_filter::node_3));
    contradicts.push((propose(3), drop_filter::node_3));
    contradicts.push((campaign(1), drop_filter::node_3));
    contradicts.push((propose(1), drop_filter::node_3));
    let conflict = Scenario {
        prologue: contradicts,
        options: SYNC_IMMEDIATELY,
        candidates: &[2, 3],
        snapshot_nodes: &[1, 2],
        drop_stale: if quick {
            DropStale::All
        } else {
            DropStale::Nothing
        },
        drop_filter: drop_filter::commits,
        budget: Budget {
            campaigns: 1,
            proposals: pick(0, 1),
            snapshots: 1,
            heartbeats: 1,
            ..Budget::default()
        },
        expected_events: vec![Compacted, SnapshotSent, SnapshotInstalled, SnapshotReplaced],
        ..Scenario::new("snapshot", "against a conflicting log")
    };
    // Node 3 is missing an entry that the leader has on disk but no longer in memory.
    let mut on_disk = node_1_leads();
    on_disk.push((propose(1), drop_filter::node_3));
    let under_way = Scenario {
        prologue: on_disk,
        snapshot_nodes: if quick { &[1] } else { &[1, 2] },
        options: SYNC_IMMEDIATELY,
        candidates: &[2],
        tail_bytes_max: 0,
        append_entries_max: 1,
        drop_stale: DropStale::All,
        budget: Budget {
            proposals: pick(0, 1),
            snapshots: 1,
            heartbeats: 2,
            ..Budget::default()
        },
        expected_events: vec![
            Compacted,
            ReadFromDisk,
            ReadCompacted,
            SnapshotSent,
            SnapshotInstalled,
        ],
        ..Scenario::new("snapshot", "compaction under a read")
    };
    vec![install, conflict, under_way]
}

/// Scenarios in which members are added, promoted and removed.
fn membership(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let (add, remove) = (MemberChange::AddVoter, MemberChange::Remove);
    let simple = Scenario {
        nodes: 4,
        prologue: node_1_leads(),
        candidates: &[2],
        crashing_nodes: &[1],
        drop_filter: drop_filter::commits,
        options: SYNC_IMMEDIATELY,
        drop_stale: DropStale::All,
        budget: Budget {
            campaigns: 1,
            changes: pick(1, 2),
            crashes: pick(0, 1),
            ..Budget::default()
        },
        changes: vec![
            Change::Simple(vec![add(NodeId(4))]),
            Change::Simple(vec![remove(NodeId(1))]),
        ],
        expected_events: vec![VoterAdded, ChangeRolledBack, LeaderRemoved, ElectedAgain],
        ..Scenario::new("membership", "one at a time")
    };
    let joint = Scenario {
        nodes: 4,
        prologue: node_1_leads(),
        candidates: &[2],
        options: SYNC_IMMEDIATELY,
        drop_stale: DropStale::All,
        drop_filter: drop_filter::commits,
        budget: Budget {
            campaigns: 1,
            changes: pick(1, 2),
            ..Budget::default()
        },
        changes: vec![
            Change::Auto(vec![remove(NodeId(1)), add(NodeId(4))]),
            Change::EnterJoint {
                steps: vec![MemberChange::AddLearner(NodeId(3)), add(NodeId(4))],
                auto_leave: false,
            },
            Change::LeaveJoint,
        ],
        expected_events: vec![
            JointCommitted,
            JointElected,
            JointLeft,
            VoterAdded,
            ChangeRolledBack,
        ],
        ..Scenario::new("membership", "joint")
    };
    let learner = Scenario {
        voters: &[1, 2],
        prologue: node_1_leads(),
        candidates: if quick { &[2] } else { &[2, 3] },
        crashing_nodes: &[1, 2],
        options: SYNC_IMMEDIATELY,
        drop_stale: DropStale::All,
        budget: Budget {
            campaigns: 1,
            changes: 1,
            heartbeats: 1,
            crashes: pick(0, 1),
            proposals: 0,
            ..Budget::default()
        },
        changes: vec![Change::Simple(vec![MemberChange::Join(NodeId(3))])],
        expected_events: vec![LearnerPromoted, VoteAsLearner, VoterAdded, ElectedAgain],
        ..Scenario::new("membership", "learner")
    };
    vec![simple, joint, learner]
}

/// Scenarios for linearizable reads and leadership transfers.
fn reads(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let mut begun = node_1_leads();
    begun.push((propose(1), drop_filter::nothing));
    let index = Scenario {
        prologue: begun.clone(),
        options: SYNC_IMMEDIATELY,
        candidates: &[2],
        readers: &[1, 3],
        drop_stale: DropStale::All,
        drop_filter: drop_filter::commits,
        budget: Budget {
            campaigns: 1,
            proposals: 1,
            reads: pick(1, 2),
            ..Budget::default()
        },
        expected_events: vec![
            ReadByLeader,
            ReadByFollower,
            ReadInLaterTerm,
            ReadOnDeposedLeader,
        ],
        ..Scenario::new("reads", "read index")
    };
    let crash = Scenario {
        prologue: begun.clone(),
        options: SYNC_IMMEDIATELY,
        readers: if quick { &[3] } else { &[2, 3] },
        crashing_nodes: &[3],
        budget: Budget {
            proposals: pick(1, 0),
            reads: 2,
            crashes: pick(1, 2),
            duplicates: pick(0, 1),
            ..Budget::default()
        },
        drop_filter: drop_filter::commits,
        expected_events: vec![ReadByFollower],
        ..Scenario::new("reads", "a reader that crashes")
    };
    let transfer = Scenario {
        prologue: begun,
        options: SYNC_IMMEDIATELY,
        candidates: &[],
        readers: &[1, 2],
        drop_stale: DropStale::All,
        drop_filter: if quick {
            drop_filter::commits
        } else {
            drop_filter::nothing
        },
        budget: Budget {
            proposals: 1,
            transfers: 1,
            reads: 1,
            ..Budget::default()
        },
        expected_events: vec![
            TimeoutNow,
            TransferVote,
            ElectedAgain,
            ReadByLeader,
            ReadByFollower,
        ],
        ..Scenario::new("reads", "transfer")
    };
    vec![index, crash, transfer]
}
