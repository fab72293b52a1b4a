//! The five models. Each consists of one or more scenes.

use raft_core::NodeId;
use raft_core::membership::{Change, MemberChange};

use crate::action::Action;
use crate::bounds::Budget;
use crate::drop_filter::{self, DropFilter};
use crate::invariant::Event::*;
use crate::node::NodeOptions;
use crate::scene::{DropStale, Scene};

/// The names of the models.
pub const NAMES: [&str; 5] = ["election", "replication", "snapshot", "membership", "reads"];

/// Writes are durable at once, and pre-votes are granted.
const SYNC_IMMEDIATELY: NodeOptions = NodeOptions {
    syncs_immediately: true,
    pre_votes_granted: true,
    disks_send_before_sync: false,
    skips_durability_check: false,
};

/// All scenes, with small bounds if `quick`.
#[must_use]
pub fn scenes(quick: bool) -> Vec<Scene> {
    let all = [
        election(quick),
        replication(quick),
        snapshot(quick),
        membership(quick),
        reads(quick),
    ];
    let scenes = all.into_iter().flatten();
    scenes.map(|scene| Scene { quick, ..scene }).collect()
}

/// Returns the scenes that match the given names. `None` matches every name.
#[must_use]
pub fn select(quick: bool, model: Option<&str>, scene: Option<&str>) -> Vec<Scene> {
    let mut scenes = scenes(quick);
    scenes.retain(|s| model.is_none_or(|name| s.model == name));
    scenes.retain(|s| scene.is_none_or(|name| s.name == name));
    scenes
}

fn campaign(id: u64) -> Action {
    Action::Campaign(NodeId(id))
}

fn propose(id: u64) -> Action {
    Action::Propose(NodeId(id))
}

/// A prologue in which node 1 is elected and all nodes learn of it.
fn node_1_leads() -> Vec<(Action, DropFilter)> {
    vec![(campaign(1), drop_filter::nothing)]
}

/// Scenes for votes and pre-votes, with disks that lose unsynced writes.
fn election(quick: bool) -> Vec<Scene> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let votes = Scene {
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
        ..Scene::new("election", "votes and disks")
    };
    let pre_votes = Scene {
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
        ..Scene::new("election", "pre-votes")
    };
    vec![votes, pre_votes]
}

/// Scenes in which logs diverge and converge again.
fn replication(quick: bool) -> Vec<Scene> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let disks = Scene {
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
        ..Scene::new("replication", "disks")
    };
    // An entry is truncated and replaced before it is durable.
    let rewritten = Scene {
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
        ..Scene::new("replication", "writes behind each other")
    };
    let suffixes = Scene {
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
        ..Scene::new("replication", "conflicting suffixes")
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
    let figure8 = Scene {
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
        ..Scene::new("replication", "figure 8")
    };
    let in_turn = Scene {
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
        ..Scene::new("replication", "leaders in turn")
    };
    vec![disks, rewritten, suffixes, figure8, in_turn]
}

/// Scenes for log compaction and the installation of snapshots.
fn snapshot(quick: bool) -> Vec<Scene> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    // Node 3 lacks what the others have compacted.
    let mut behind = node_1_leads();
    behind.push((propose(1), drop_filter::node_3));
    behind.push((Action::TakeSnapshot(NodeId(1)), drop_filter::node_3));
    behind.push((propose(1), drop_filter::node_3));
    let install = Scene {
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
        ..Scene::new("snapshot", "install on a disk")
    };
    // Node 3 was the first leader, and has entries that it never replicated.
    let mut contradicts = vec![(campaign(3), drop_filter::leaders as DropFilter)];
    contradicts.push((propose(3), drop_filter::node_3));
    contradicts.push((propose(3), drop_filter::node_3));
    contradicts.push((campaign(1), drop_filter::node_3));
    contradicts.push((propose(1), drop_filter::node_3));
    let conflict = Scene {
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
        ..Scene::new("snapshot", "against a conflicting log")
    };
    // Node 3 lacks an entry that the leader no longer has in memory, but on its disk.
    let mut on_disk = node_1_leads();
    on_disk.push((propose(1), drop_filter::node_3));
    let under_way = Scene {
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
        ..Scene::new("snapshot", "compaction under a read")
    };
    vec![install, conflict, under_way]
}

/// Scenes in which members are added, promoted and removed.
fn membership(quick: bool) -> Vec<Scene> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let (add, remove) = (MemberChange::AddVoter, MemberChange::Remove);
    let simple = Scene {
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
        ..Scene::new("membership", "one at a time")
    };
    let joint = Scene {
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
        ..Scene::new("membership", "joint")
    };
    let learner = Scene {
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
        ..Scene::new("membership", "learner")
    };
    vec![simple, joint, learner]
}

/// Scenes for linearizable reads and leadership transfers.
fn reads(quick: bool) -> Vec<Scene> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let mut begun = node_1_leads();
    begun.push((propose(1), drop_filter::nothing));
    let index = Scene {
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
        ..Scene::new("reads", "read index")
    };
    let crash = Scene {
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
        ..Scene::new("reads", "a reader that crashes")
    };
    let transfer = Scene {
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
        ..Scene::new("reads", "transfer")
    };
    vec![index, crash, transfer]
}
