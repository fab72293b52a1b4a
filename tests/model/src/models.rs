//! Defines the five models: election, replication, snapshot, membership and reads. Each model consists of one or more
//! scenarios.

use raft_core::NodeId;
use raft_core::membership::{Change, MemberChange};

use crate::action::Action;
use crate::bounds::Budget;
use crate::drop_filter::{self, DropFilter};
use crate::invariant::Event::*;
use crate::node::NodeOptions;
use crate::scenario::{Scenario, StaleMessagePolicy};

/// The names of the models.
pub const MODEL_NAMES: [&str; 5] = ["election", "replication", "snapshot", "membership", "reads"];

/// Options with which writes are durable immediately and every pre-vote is granted.
const IMMEDIATE_SYNC_OPTIONS: NodeOptions = NodeOptions {
    syncs_immediately: true,
    grants_all_pre_votes: true,
    disks_send_before_sync: false,
    skips_durability_check: false,
};

/// Returns all scenarios, with small bounds if `quick` is set.
#[must_use]
pub fn all_scenarios(quick: bool) -> Vec<Scenario> {
    let all = [
        election_scenarios(quick),
        replication_scenarios(quick),
        snapshot_scenarios(quick),
        membership_scenarios(quick),
        read_scenarios(quick),
    ];
    let scenarios = all.into_iter().flatten();
    scenarios
        .map(|scenario| Scenario {
            is_quick_run: quick,
            ..scenario
        })
        .collect()
}

/// Returns the scenarios that match the given names. `None` matches every name.
#[must_use]
pub fn select_scenarios(quick: bool, model: Option<&str>, scenario: Option<&str>) -> Vec<Scenario> {
    let mut scenarios = all_scenarios(quick);
    scenarios.retain(|s| model.is_none_or(|name| s.model_name == name));
    scenarios.retain(|s| scenario.is_none_or(|name| s.name == name));
    scenarios
}

fn campaign(id: u64) -> Action {
    Action::Campaign(NodeId(id))
}

fn propose_action(id: u64) -> Action {
    Action::Propose(NodeId(id))
}

/// Returns setup actions that elect node 1 and let all nodes learn that it is the leader.
fn elect_node_1_actions() -> Vec<(Action, DropFilter)> {
    vec![(campaign(1), drop_filter::drop_nothing)]
}

/// Scenarios for votes and pre-votes, with disks that lose unsynced writes.
fn election_scenarios(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };

    let votes = Scenario {
        max_term: 3,
        candidates: &[1, 2],
        drop_filter: drop_filter::votes_only,
        stale_message_policy: StaleMessagePolicy::KeepAll,
        budget: Budget {
            campaigns_left: pick(2, 3),
            crashes_left: 1,
            duplicates_left: 1,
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
            grants_all_pre_votes: false,
            ..IMMEDIATE_SYNC_OPTIONS
        },
        stale_message_policy: if quick {
            StaleMessagePolicy::DropAll
        } else {
            StaleMessagePolicy::DropResponses
        },
        drop_filter: drop_filter::drop_commit_advanced,
        budget: Budget {
            campaigns_left: 2,
            ..Budget::default()
        },
        expected_events: vec![Elected, ElectedAgain, VoteRefused],
        ..Scenario::new("election", "pre-votes")
    };

    vec![votes, pre_votes]
}

/// Scenarios in which logs diverge and converge again.
fn replication_scenarios(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };

    let disks = Scenario {
        setup_actions: elect_node_1_actions(),
        candidates: if quick { &[2] } else { &[1, 2] },
        budget: Budget {
            campaigns_left: 1,
            proposals_left: 1,
            crashes_left: 1,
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
        setup_actions: elect_node_1_actions(),
        candidates: &[2],
        drop_filter: drop_filter::drop_commit_advanced,
        stale_message_policy: StaleMessagePolicy::DropAll,
        budget: Budget {
            campaigns_left: 1,
            proposals_left: pick(1, 2),
            ..Budget::default()
        },
        allows_partial_sync: true,
        expected_events: vec![Elected, Committed, Batched, Overwritten, DurableOverwritten],
        ..Scenario::new("replication", "writes behind each other")
    };

    let suffixes = Scenario {
        setup_actions: elect_node_1_actions(),
        options: IMMEDIATE_SYNC_OPTIONS,
        stale_message_policy: StaleMessagePolicy::KeepAll,
        candidates: &[2],
        max_cached_entry_bytes: 0,
        max_entries_per_append: 1,
        drop_filter: drop_filter::drop_commit_advanced,
        budget: Budget {
            campaigns_left: 1,
            proposals_left: pick(1, 2),
            duplicates_left: 0,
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
            drop_filter::votes_only as DropFilter,
        )
    };
    let mut two_led = vec![
        (campaign(1), drop_filter::votes_only as DropFilter),
        crash(1),
    ];
    two_led.extend([
        (campaign(3), drop_filter::votes_only as DropFilter),
        crash(3),
    ]);
    let figure8 = Scenario {
        setup_actions: two_led,
        options: IMMEDIATE_SYNC_OPTIONS,
        candidates: &[1, 3],
        max_entries_per_append: 1,
        drop_filter: drop_filter::drop_commit_advanced,
        stale_message_policy: if quick {
            StaleMessagePolicy::DropResponses
        } else {
            StaleMessagePolicy::KeepAll
        },
        budget: Budget {
            campaigns_left: 2,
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
        options: IMMEDIATE_SYNC_OPTIONS,
        candidates: &[1, 3],
        max_entries_per_append: 1,
        stale_message_policy: StaleMessagePolicy::DropAll,
        drop_filter: drop_filter::drop_commit_advanced,
        budget: Budget {
            campaigns_left: pick(3, 4),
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
fn snapshot_scenarios(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };

    // Node 3 is missing entries that the other nodes have compacted.
    let mut behind = elect_node_1_actions();
    behind.push((propose_action(1), drop_filter::isolate_node_3));
    behind.push((Action::TakeSnapshot(NodeId(1)), drop_filter::isolate_node_3));
    behind.push((propose_action(1), drop_filter::isolate_node_3));
    let install = Scenario {
        setup_actions: behind.clone(),
        candidates: &[2],
        crashing_nodes: if quick { &[3] } else { &[1, 3] },
        snapshot_nodes: &[2, 3],
        stale_message_policy: StaleMessagePolicy::DropAll,
        drop_filter: drop_filter::drop_commit_advanced,
        budget: Budget {
            proposals_left: pick(0, 1),
            crashes_left: 1,
            snapshot_losses_left: 1,
            heartbeats_left: 2,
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
    let mut contradicts = vec![(campaign(3), drop_filter::votes_only as DropFilter)];
    contradicts.push((propose_action(3), drop_filter::isolate_node_3));
    contradicts.push((propose_action(3), drop_filter::isolate_node_3));
    contradicts.push((campaign(1), drop_filter::isolate_node_3));
    contradicts.push((propose_action(1), drop_filter::isolate_node_3));
    let conflict = Scenario {
        setup_actions: contradicts,
        options: IMMEDIATE_SYNC_OPTIONS,
        candidates: &[2, 3],
        snapshot_nodes: &[1, 2],
        stale_message_policy: if quick {
            StaleMessagePolicy::DropAll
        } else {
            StaleMessagePolicy::KeepAll
        },
        drop_filter: drop_filter::drop_commit_advanced,
        budget: Budget {
            campaigns_left: 1,
            proposals_left: pick(0, 1),
            snapshots_left: 1,
            heartbeats_left: 1,
            ..Budget::default()
        },
        expected_events: vec![Compacted, SnapshotSent, SnapshotInstalled, SnapshotReplaced],
        ..Scenario::new("snapshot", "against a conflicting log")
    };

    // Node 3 is missing an entry that the leader has on disk but no longer in memory.
    let mut on_disk = elect_node_1_actions();
    on_disk.push((propose_action(1), drop_filter::isolate_node_3));
    let under_way = Scenario {
        setup_actions: on_disk,
        snapshot_nodes: if quick { &[1] } else { &[1, 2] },
        options: IMMEDIATE_SYNC_OPTIONS,
        candidates: &[2],
        max_cached_entry_bytes: 0,
        max_entries_per_append: 1,
        stale_message_policy: StaleMessagePolicy::DropAll,
        budget: Budget {
            proposals_left: pick(0, 1),
            snapshots_left: 1,
            heartbeats_left: 2,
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
fn membership_scenarios(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let add = MemberChange::AddVoter;
    let remove = MemberChange::Remove;

    let simple = Scenario {
        node_count: 4,
        setup_actions: elect_node_1_actions(),
        candidates: &[2],
        crashing_nodes: &[1],
        drop_filter: drop_filter::drop_commit_advanced,
        options: IMMEDIATE_SYNC_OPTIONS,
        stale_message_policy: StaleMessagePolicy::DropAll,
        budget: Budget {
            campaigns_left: 1,
            member_changes_left: pick(1, 2),
            crashes_left: pick(0, 1),
            ..Budget::default()
        },
        membership_changes: vec![
            Change::Simple(vec![add(NodeId(4))]),
            Change::Simple(vec![remove(NodeId(1))]),
        ],
        expected_events: vec![VoterAdded, ChangeRolledBack, LeaderRemoved, ElectedAgain],
        ..Scenario::new("membership", "one at a time")
    };

    let joint = Scenario {
        node_count: 4,
        setup_actions: elect_node_1_actions(),
        candidates: &[2],
        options: IMMEDIATE_SYNC_OPTIONS,
        stale_message_policy: StaleMessagePolicy::DropAll,
        drop_filter: drop_filter::drop_commit_advanced,
        budget: Budget {
            campaigns_left: 1,
            member_changes_left: pick(1, 2),
            ..Budget::default()
        },
        membership_changes: vec![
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
        setup_actions: elect_node_1_actions(),
        candidates: if quick { &[2] } else { &[2, 3] },
        crashing_nodes: &[1, 2],
        options: IMMEDIATE_SYNC_OPTIONS,
        stale_message_policy: StaleMessagePolicy::DropAll,
        budget: Budget {
            campaigns_left: 1,
            member_changes_left: 1,
            heartbeats_left: 1,
            crashes_left: pick(0, 1),
            proposals_left: 0,
            ..Budget::default()
        },
        membership_changes: vec![Change::Simple(vec![MemberChange::Join(NodeId(3))])],
        expected_events: vec![LearnerPromoted, VoteAsLearner, VoterAdded, ElectedAgain],
        ..Scenario::new("membership", "learner")
    };

    vec![simple, joint, learner]
}

/// Scenarios for linearizable reads and leadership transfers.
fn read_scenarios(quick: bool) -> Vec<Scenario> {
    let pick = |small: u8, large: u8| if quick { small } else { large };
    let mut begun = elect_node_1_actions();
    begun.push((propose_action(1), drop_filter::drop_nothing));

    let index = Scenario {
        setup_actions: begun.clone(),
        options: IMMEDIATE_SYNC_OPTIONS,
        candidates: &[2],
        reading_nodes: &[1, 3],
        stale_message_policy: StaleMessagePolicy::DropAll,
        drop_filter: drop_filter::drop_commit_advanced,
        budget: Budget {
            campaigns_left: 1,
            proposals_left: 1,
            reads_left: pick(1, 2),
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
        setup_actions: begun.clone(),
        options: IMMEDIATE_SYNC_OPTIONS,
        reading_nodes: if quick { &[3] } else { &[2, 3] },
        crashing_nodes: &[3],
        budget: Budget {
            proposals_left: pick(1, 0),
            reads_left: 2,
            crashes_left: pick(1, 2),
            duplicates_left: pick(0, 1),
            ..Budget::default()
        },
        drop_filter: drop_filter::drop_commit_advanced,
        expected_events: vec![ReadByFollower],
        ..Scenario::new("reads", "a reader that crashes")
    };

    let transfer = Scenario {
        setup_actions: begun,
        options: IMMEDIATE_SYNC_OPTIONS,
        candidates: &[],
        reading_nodes: &[1, 2],
        stale_message_policy: StaleMessagePolicy::DropAll,
        drop_filter: if quick {
            drop_filter::drop_commit_advanced
        } else {
            drop_filter::drop_nothing
        },
        budget: Budget {
            proposals_left: 1,
            leader_transfers_left: 1,
            reads_left: 1,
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
