//! How many entries stay in the log, for each kind of setting, disk and cursor.

use std::sync::Arc;

use super::*;
use crate::delivery::tests::folder::{command_at, log_of};
use crate::group::snapshots::space::SpaceMonitor;
use crate::group::view::tests::cluster_views;
use crate::simulation::Node;

/// The log has one entry of 1 MiB for each minute, and the snapshot ends ten entries before its end.
const LOG_ENTRIES: u64 = 4000;
const SNAPSHOT: LogIndex = LogIndex(LOG_ENTRIES - 10);
const MINUTE: Duration = Duration::from_secs(60);
const LARGE_DISK_MIB: u64 = 100_000;

fn node(config: Config, is_on_disk: bool, room_mib: u64) -> Node {
    let mut node = Node::from_view(&mut cluster_views()[0]);
    node.set_progress(|it| it.log_time_ms = LOG_ENTRIES * 60_000);
    let group = node.group();
    for entry in log_of(
        1,
        (1..=LOG_ENTRIES).map(|minute| command_at(minute * 60_000)),
    ) {
        group.memory.log_sizes.add_entries(MIB - 1, &[entry]);
    }
    let id = group.view.id;
    let now = group.view.now.instant;
    group.snapshots =
        super::super::SnapshotSchedule::new(id, &config.snapshots, None, Default::default(), now);
    group.view.is_on_disk = is_on_disk;
    group.space = Arc::new(SpaceMonitor::with_log_room(room_mib * MIB));
    group.view.core_config.compaction_margin_entries = config.snapshots.margin_entries;
    group.view.config = config;
    node
}

fn margin(node: &mut Node) -> u64 {
    node.group().compaction_limits(SNAPSHOT, 0).margin_entries
}

fn config_with_margin(margin_entries: u64) -> Config {
    Config::without_id().snapshots(SnapshotPolicy {
        margin_entries,
        ..SnapshotPolicy::default()
    })
}

#[actix::test]
async fn a_small_disk_shortens_only_a_default_margin() {
    for (number, (config, is_on_disk, expected)) in [
        (Config::without_id(), false, [64, 30]),
        (Config::without_id(), true, [1024, 30]),
        (
            Config::without_id().keep_log(DEFAULT_KEEP_LOG),
            false,
            [64, 30],
        ),
        (
            Config::without_id().keep_log(DEFAULT_KEEP_LOG + MINUTE),
            false,
            [64, 64],
        ),
        (
            Config::without_id().snapshot_margin_bytes(100 * MIB),
            false,
            [100, 100],
        ),
        (config_with_margin(50), false, [64, 50]),
        (config_with_margin(5), false, [64, 30]),
        (
            config_with_margin(5).keep_log(Duration::ZERO),
            false,
            [5, 5],
        ),
        (config_with_margin(5).keep_log(50 * MINUTE), false, [41, 41]),
        (
            config_with_margin(45).keep_log(50 * MINUTE),
            false,
            [45, 45],
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let margins =
            [LARGE_DISK_MIB, 90].map(|room| margin(&mut node(config.clone(), is_on_disk, room)));
        assert_eq!(margins, expected, "row {number}");
    }
}

#[actix::test]
async fn the_entries_after_the_last_command_stay_unless_a_setting_limits_them() {
    let large_margin = config_with_margin(5).snapshot_margin_bytes(LOG_ENTRIES * MIB);
    for (config, entries_after_command, expected) in [
        (large_margin.clone(), 3500, 3500),
        // These are the entries of the last two days.
        (large_margin.clone(), 10, 2871),
        (large_margin.keep_log(Duration::ZERO), 3500, 5),
        (config_with_margin(5), 3500, 64),
    ] {
        let mut node = node(config, false, LARGE_DISK_MIB);
        node.set_progress(|it| it.last_command = LogIndex(SNAPSHOT.0 - entries_after_command));
        assert_eq!(margin(&mut node), expected);
    }
}

#[actix::test]
async fn a_cursor_keeps_the_entries_that_it_would_find_on_a_large_disk() {
    let mut few_entries = config_with_margin(5).keep_log(Duration::ZERO);
    few_entries.snapshots.every_entries = 100;
    for (config, is_on_disk, room_mib, lags, expected) in [
        (Config::without_id(), false, 90, &[200][..], 200),
        (Config::without_id(), false, 90, &[100, 200, 50], 200),
        (Config::without_id(), false, 90, &[10], 30),
        // On a large disk, the log has at most the margin and the entries between two snapshots.
        (Config::without_id(), false, 90, &[1000], 64 + 256),
        (few_entries, false, 90, &[1000], 5 + 100),
        (Config::without_id(), false, LARGE_DISK_MIB, &[200], 64),
        // This disk only causes earlier snapshots, and the next one only a shorter margin.
        (Config::without_id(), false, 1200, &[200], 200),
        (Config::without_id(), true, 2400, &[1000], 1000),
    ] {
        let mut node = node(config, is_on_disk, room_mib);
        let cursors = lags.iter().map(|lag| LogIndex(SNAPSHOT.0 - lag));
        *raft_net::lock(&node.group().memory.cursors) =
            cursors.map(|at| (at.to_string(), at)).collect();
        assert_eq!(margin(&mut node), expected, "{room_mib} MiB, {lags:?}");
    }
}

#[actix::test]
async fn a_follower_keeps_entries_in_proportion_to_the_snapshot_and_the_disk() {
    for (snapshot_mib, room_mib, expected) in [
        (1, LARGE_DISK_MIB, 1024),
        (1000, LARGE_DISK_MIB, 3000),
        (1000, 90, 45),
    ] {
        let limits = node(Config::without_id(), false, room_mib)
            .group()
            .compaction_limits(SNAPSHOT, snapshot_mib * MIB);
        assert_eq!(limits.held_entries, expected);
    }
}

#[actix::test]
async fn lack_of_room_never_shortens_a_plain_log() {
    let mut node = node(config_with_margin(500), false, 90);
    node.group().view.has_machine = false;
    let limits = node.group().compaction_limits(SNAPSHOT, 0);
    assert_eq!([limits.margin_entries, limits.held_entries], [500, 1024]);
    assert!(!node.group().is_log_too_large(false));
}

#[actix::test]
async fn lack_of_room_causes_no_snapshot_if_both_thresholds_are_off() {
    let mut on_request = Config::without_id();
    on_request.snapshots.every_entries = 0;
    on_request.snapshots.every_bytes = 0;

    let is_due = [Config::without_id(), on_request]
        .map(|it| node(it, false, 90).group().is_log_too_large(false));
    assert_eq!(is_due, [true, false]);
}
