//! Damage in the log or the snapshot of a running node.

use std::fs;
use std::io::{BufRead as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::monitoring::HealthWarning;
use raft_actor::settings::StoreKind;
use raft_actor::{
    Config, LogIndex, NodeId, OnDisk, Position, Propose, Raft, SnapshotPolicy, SubscriptionEnd,
    Update,
};

use crate::support::database::Command::Add;
use crate::support::database::{Account, FileDb};
use crate::support::{Cluster, in_time, wait_until};

const NODE_1: NodeId = NodeId(1);
/// A command that is easy to find in a file. State machines refuse it.
const MARKED: &str = "this entry is damaged later";

fn config(cluster: &Cluster, id: u64, check_rate: Option<u64>) -> Config {
    let config = cluster.config(id).store(StoreKind::Segments);
    config.check_bytes_per_second(check_rate)
}

fn files(dir: &Path, folder: &str) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir.join(folder))
        .unwrap()
        .map(|file| file.unwrap().path())
}

fn flip_bit(path: &Path, at: usize) {
    let byte = fs::read(path).unwrap()[at] ^ 1;
    let mut file = fs::File::options().write(true).open(path).unwrap();
    file.seek(SeekFrom::Start(at as u64)).unwrap();
    file.write_all(&[byte]).unwrap();
    file.sync_data().unwrap();
}

/// Returns the position of [`MARKED`] in a file. Unlike a loop over all bytes, `skip_until` is fast in a debug build.
fn find_marked(path: &Path) -> Option<usize> {
    let bytes = fs::read(path).ok()?;
    let (first, others) = MARKED.as_bytes().split_first()?;
    let mut rest = &bytes[..];
    while rest.skip_until(*first).ok()? > 0 {
        if rest.starts_with(others) {
            return Some(bytes.len() - rest.len() - 1);
        }
    }
    None
}

fn damage_entry(dir: &Path) {
    let find = |path: PathBuf| Some((find_marked(&path)?, path));
    let (at, path) = files(dir, "db").find_map(find).unwrap();
    flip_bit(&path, at);
}

/// Damages the last chunk of the snapshot, and returns the path of the file.
fn damage_snapshot(dir: &Path) -> PathBuf {
    let path = files(dir, "snapshots").max().unwrap();
    flip_bit(&path, fs::metadata(&path).unwrap().len() as usize - 25);
    path
}

/// Proposes so much that the earlier entries are no longer in memory.
async fn push_out_of_memory(raft: &Raft) {
    for _ in 0..40 {
        let _ = raft.propose(vec![0xc1; 512 << 10]).await;
    }
}

async fn wait_until_repaired(raft: &Raft) {
    wait_until("the damage to be repaired", async || {
        let metrics = raft.metrics();
        let has = |name, value| {
            metrics
                .lines()
                .any(|it| it.starts_with(name) && it.ends_with(value))
        };
        has("raft_damage_found_total", " 1")
            && has("raft_damaged{", " 0")
            && raft.health().await.unwrap().warnings.is_empty()
    })
    .await;
}

async fn lead(raft: &Raft) {
    wait_until("node 1 to lead", async || {
        raft.transfer_leadership(NODE_1).await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn an_idle_node_finds_and_repairs_damage_and_can_restart() {
    for (is_on_disk, is_in_log) in [(false, false), (false, true), (true, false), (true, true)] {
        let cluster = Cluster::in_folders(1);
        let dir = cluster.data_dir(1);
        let config = config(&cluster, 1, Some(1 << 30));
        let start = async || {
            if is_on_disk {
                Raft::start_with(config.clone(), OnDisk::<FileDb>::new())
                    .await
                    .unwrap()
            } else {
                Raft::start_with(config.clone(), Account::default())
                    .await
                    .unwrap()
            }
        };

        let raft = start().await;
        raft.apply::<Account>(&Add(7)).await.unwrap();
        raft.propose(MARKED).await.unwrap_err();
        let snapshot = raft.take_snapshot().await.unwrap().index;

        if is_in_log {
            damage_entry(&dir);
        } else {
            damage_snapshot(&dir);
        }
        wait_until("a new snapshot", async || {
            raft.status().await.unwrap().snapshot > snapshot
        })
        .await;
        wait_until_repaired(&raft).await;
        assert_eq!(
            raft.status().await.unwrap().log_start >= snapshot,
            is_in_log
        );

        raft.shutdown().await.unwrap();
        assert_eq!(start().await.apply::<Account>(&Add(1)).await.unwrap(), 8);
    }
}

#[tokio::test]
async fn a_subscriber_gets_a_snapshot_instead_of_a_damaged_entry() {
    let cluster = Cluster::in_folders(1);
    let raft = Raft::start_with(config(&cluster, 1, None), Account::default())
        .await
        .unwrap();
    raft.apply::<Account>(&Add(7)).await.unwrap();
    raft.propose(MARKED).await.unwrap_err();
    push_out_of_memory(&raft).await;
    damage_entry(&cluster.data_dir(1));
    let mut events = raft.updates(Position::Start).await.unwrap();
    in_time(events.recv_applied()).await.unwrap();
    assert!(matches!(
        in_time(events.recv()).await,
        Ok(Update::Snapshot(_))
    ));
    wait_until_repaired(&raft).await;
}

#[tokio::test]
async fn a_leader_replaces_the_damaged_snapshot_that_a_follower_needs() {
    let cluster = Cluster::in_folders(3);
    let policy = SnapshotPolicy {
        margin_entries: 0,
        ..SnapshotPolicy::default()
    };
    let start = async |id| {
        Raft::start_with(
            config(&cluster, id, None)
                .snapshots(policy)
                .keep_log(Duration::ZERO),
            Account::default(),
        )
        .await
        .unwrap()
    };
    let nodes = join_all([1, 2, 3].map(&start)).await;
    lead(&nodes[0]).await;

    nodes[2].shutdown().await.unwrap();
    let missed = nodes[0].read_index().await.unwrap().next();
    let mut sum = 0;
    wait_until("a compaction", async || {
        sum = nodes[0].apply::<Account>(&Add(1)).await.unwrap();
        nodes[0].take_snapshot().await.unwrap();
        nodes[0].status().await.unwrap().log_start > missed
    })
    .await;

    damage_snapshot(&cluster.data_dir(1));
    let late = start(3).await;
    wait_until("the follower", async || {
        late.read_stale(|it: &Account| it.sum).await.unwrap().value == sum
    })
    .await;
    wait_until_repaired(&nodes[0]).await;
}

/// What is damaged on a leader whose majority depends on a follower that is far behind.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Needed {
    Entry,
    EntryInSnapshot,
    Snapshot,
    SnapshotOfLastEntry,
}

async fn start_account(config: Config, is_on_disk: bool) -> Raft {
    let started = if is_on_disk {
        Raft::start_with(config, OnDisk::<FileDb>::new()).await
    } else {
        Raft::start_with(config, Account::default()).await
    };
    started.unwrap()
}

async fn commits_again_with_the_follower_that_is_behind(needed: Needed, is_on_disk: bool) {
    let cluster = Cluster::in_folders(3);
    let is_in_log = matches!(needed, Needed::Entry | Needed::EntryInSnapshot);
    let policy = SnapshotPolicy {
        margin_entries: if is_in_log { 1000 } else { 0 },
        ..SnapshotPolicy::default()
    };
    let start = async |id| {
        start_account(
            config(&cluster, id, None)
                .snapshots(policy)
                .keep_log(Duration::ZERO),
            is_on_disk,
        )
        .await
    };
    let nodes = join_all([1, 2, 3].map(&start)).await;
    lead(&nodes[0]).await;

    nodes[2].shutdown().await.unwrap();
    let missed = nodes[0].read_index().await.unwrap().next();
    nodes[0].apply::<Account>(&Add(7)).await.unwrap();
    nodes[0].propose(MARKED).await.unwrap_err();
    if is_in_log {
        push_out_of_memory(&nodes[0]).await;
    } else {
        wait_until("a compaction", async || {
            nodes[0].apply::<Account>(&Add(0)).await.unwrap();
            nodes[0].take_snapshot().await.unwrap();
            nodes[0].status().await.unwrap().log_start > missed
        })
        .await;
    }

    nodes[0].apply::<Account>(&Add(0)).await.unwrap();
    nodes[1].shutdown().await.unwrap();
    if matches!(
        needed,
        Needed::EntryInSnapshot | Needed::SnapshotOfLastEntry
    ) {
        nodes[0].take_snapshot().await.unwrap();
    }

    if is_in_log {
        damage_entry(&cluster.data_dir(1));
    } else {
        damage_snapshot(&cluster.data_dir(1));
    }

    let late = start(3).await;
    wait_until(
        &format!("a commit after damage in {needed:?}"),
        async || {
            let sum = late.apply::<Account>(&Add(0)).await;
            sum.is_ok_and(|sum| sum == 7)
        },
    )
    .await;

    wait_until("the repair", async || {
        nodes[0].health().await.unwrap().warnings.is_empty()
    })
    .await;
    // The substitute is deleted together with the damaged snapshot.
    wait_until("one snapshot file", async || {
        files(&cluster.data_dir(1), "snapshots").count() == 1
    })
    .await;
}

#[tokio::test]
async fn a_database_heals_its_snapshot_without_a_commit() {
    commits_again_with_the_follower_that_is_behind(Needed::Snapshot, true).await;
}

#[tokio::test]
async fn a_node_with_a_damaged_snapshot_starts_from_its_whole_log() {
    // The header, the content and the trailer of the file.
    let places: [fn(usize) -> usize; 3] = [|_| 20, |len| len - 25, |len| len - 1];
    for (place, is_on_disk) in places.iter().flat_map(|it| [(it, false), (it, true)]) {
        let cluster = Cluster::in_folders(1);
        let start = async |rate| start_account(config(&cluster, 1, rate), is_on_disk).await;
        let raft = start(None).await;
        raft.apply::<Account>(&Add(7)).await.unwrap();
        raft.take_snapshot().await.unwrap();
        raft.apply::<Account>(&Add(2)).await.unwrap();
        raft.shutdown().await.unwrap();
        let path = files(&cluster.data_dir(1), "snapshots").max().unwrap();
        flip_bit(&path, place(fs::metadata(&path).unwrap().len() as usize));

        let raft = start(Some(1 << 30)).await;
        assert_eq!(raft.apply::<Account>(&Add(1)).await.unwrap(), 10);
        wait_until_repaired(&raft).await;
        raft.shutdown().await.unwrap();
        assert_eq!(
            start(None).await.apply::<Account>(&Add(1)).await.unwrap(),
            11
        );
    }
}

#[tokio::test]
async fn a_node_that_cannot_commit_a_later_entry_does_not_claim_to_heal_its_snapshot() {
    let cluster = Cluster::in_folders(2);
    let start = async |id| {
        let config = config(&cluster, id, Some(1 << 30));
        Raft::start_with(config, Account::default()).await.unwrap()
    };
    let nodes = join_all([1, 2].map(&start)).await;
    lead(&nodes[0]).await;
    nodes[0].apply::<Account>(&Add(7)).await.unwrap();

    nodes[1].shutdown().await.unwrap();
    nodes[0].take_snapshot().await.unwrap();
    damage_snapshot(&cluster.data_dir(1));

    wait_until("a warning", async || {
        let warnings = nodes[0].health().await.unwrap().warnings;
        let is_stalled = |it: &_| {
            matches!(
                it,
                HealthWarning::Damaged {
                    can_heal: false,
                    ..
                }
            )
        };
        warnings.iter().any(is_stalled)
    })
    .await;

    let _second = start(2).await;
    wait_until_repaired(&nodes[0]).await;
}

#[tokio::test]
async fn a_log_without_a_state_machine_is_kept_and_another_node_leads() {
    let cluster = Cluster::in_folders(3);
    let start = async |id| Raft::start(config(&cluster, id, None)).await.unwrap();
    let nodes = join_all([1, 2, 3].map(&start)).await;
    lead(&nodes[0]).await;
    nodes[2].shutdown().await.unwrap();
    let index = nodes[0].propose(MARKED).await.unwrap().index;
    push_out_of_memory(&nodes[0]).await;
    damage_entry(&cluster.data_dir(1));
    let first_event = async |raft: &Raft| {
        in_time(raft.updates(Position::Index(index)).await.unwrap().recv()).await
    };
    let is_safe = async |safe| {
        let warnings = nodes[0].health().await.unwrap().warnings;
        matches!(warnings[..], [HealthWarning::Damaged { can_heal: false, can_be_replaced, .. }] if can_be_replaced == safe)
    };
    let end = first_event(&nodes[0]).await.unwrap_err();
    assert!(
        matches!(end, SubscriptionEnd::Damaged { next, .. } if next == index),
        "{end}"
    );
    wait_until("a warning", async || is_safe(false).await).await;

    let late = start(3).await;
    assert!(
        matches!(first_event(&late).await, Ok(Update::Command { command, .. }) if command == MARKED)
    );
    wait_until("a healthy majority", async || is_safe(true).await).await;
    wait_until("the report of another node", async || {
        let members = late.report().await.unwrap().members;
        members
            .iter()
            .map(|it| it.is_damaged)
            .eq([true, false, false])
    })
    .await;
    let status = nodes[0].status().await.unwrap();
    assert_eq!(status.log_start, LogIndex::ZERO);
    nodes[1].shutdown().await.unwrap();
    wait_until("a commit with the damaged node", async || {
        late.propose("more").await.is_ok()
    })
    .await;
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "much data"]
    async fn a_follower_gets_the_snapshot_that_covers_a_damaged_entry() {
        for is_on_disk in [false, true] {
            commits_again_with_the_follower_that_is_behind(Needed::EntryInSnapshot, is_on_disk)
                .await;
        }
    }

    #[tokio::test]
    #[ignore = "much data"]
    async fn a_leader_heals_although_its_last_entry_needs_the_follower_that_is_behind() {
        let cluster = Cluster::in_folders(3);
        let start = async |id| {
            Raft::start_with(config(&cluster, id, None), Account::default())
                .await
                .unwrap()
        };
        let nodes = join_all([1, 2, 3].map(&start)).await;
        lead(&nodes[0]).await;

        // Segments grow with the log. After 32 MiB, a single segment has room for both the damaged entry and the last
        // entry.
        for _ in 0..64 {
            nodes[0].propose(vec![0xc1; 512 << 10]).await.unwrap_err();
        }

        nodes[2].shutdown().await.unwrap();
        nodes[0].apply::<Account>(&Add(7)).await.unwrap();
        nodes[0].propose(MARKED).await.unwrap_err();
        push_out_of_memory(&nodes[0]).await;

        nodes[1].shutdown().await.unwrap();
        let uncommitted = Propose::new("uncommitted").timeout(Duration::from_millis(50));
        nodes[0].propose(uncommitted).await.unwrap_err();
        damage_entry(&cluster.data_dir(1));

        let late = start(3).await;
        wait_until("a commit", async || {
            late.apply::<Account>(&Add(0))
                .await
                .is_ok_and(|sum| sum == 7)
        })
        .await;
    }

    #[tokio::test]
    #[ignore = "much data"]
    async fn a_database_heals_its_log_without_a_commit() {
        commits_again_with_the_follower_that_is_behind(Needed::Entry, true).await;
    }

    #[tokio::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn a_follower_gets_a_substitute_for_a_damaged_snapshot_of_the_last_entry() {
        for is_on_disk in [false, true] {
            commits_again_with_the_follower_that_is_behind(Needed::SnapshotOfLastEntry, is_on_disk)
                .await;
        }
    }
}
