//! Comparing the replicas, and what the nodes do when their fingerprints differ.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use raft_actor::comparison::{Compare, CompareError, Verdict};
use raft_actor::messages::{GetHealth, TakeSnapshot};
use raft_actor::monitoring::HealthWarning;
use raft_actor::{
    EntryContext, Fatal, FingerprintWriter, NodeFailure, Propose, SimpleStateMachine, WaitForEnd,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::support::sums::*;
use crate::support::{Cluster, Requests, STEADY, in_time, wait_until};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Unordered {
    map: HashMap<u32, f64>,
    set: HashSet<u32>,
}

impl SimpleStateMachine for Unordered {
    type Command = u32;
    type Response = ();

    fn apply(&mut self, _: EntryContext, count: u32) {
        self.set.extend(0..count);
        // The sign of each NaN depends on the order of the set, so it differs between the nodes.
        self.map.extend(
            self.set
                .iter()
                .copied()
                .zip([f64::NAN, -f64::NAN].into_iter().cycle()),
        );
    }
}

#[actix::test]
async fn states_with_hash_maps_hash_sets_and_nan_are_equal() {
    let cluster = sums(3).machine(|_| Unordered::default()).start();
    cluster[1].commit(Propose::of(&100_u32).unwrap()).await;
    assert!(
        compare_until(&cluster[2], Verdict::Equal)
            .await
            .covers_state
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn a_tie_survives_a_restart_and_trust_ends_it() {
    let folder = TempDir::new().unwrap();
    let mut cluster = start_in(&folder).await;
    add(&cluster[1], &[1, 2, 3]).await;
    compare_until(&cluster[3], Verdict::Tie).await;
    cluster.shut_down().await;
    // This node runs alone, so it cannot have compared again.
    cluster.spawn(3);
    wait_for_difference(&cluster[3]).await;
    cluster.spawn(1);
    cluster.spawn(2);
    cluster.make_leader(1).await;
    for id in cluster.ids() {
        assert_eq!(sum(&cluster[id]).await, id as u8);
    }
    cluster.wait_until_healthy().await;
    trust(&cluster[2], 3).await;
    assert_all_reach(&cluster, 3).await;
    assert_eq!(
        [1, 2, 3].map(|id| set_aside(&folder, id)),
        [&[1][..], &[2], &[]]
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn a_node_that_differs_saves_its_state_before_it_installs_a_snapshot() {
    for (amounts, verdict) in [
        (&[1, 2, 3], Verdict::Tie),
        (&[1, 1, 3], Verdict::MinorityDiffers),
    ] {
        let folder = TempDir::new().unwrap();
        let mut cluster = start_in(&folder).await;
        add(&cluster[1], amounts).await;
        let found = compare_until(&cluster[3], verdict).await;
        cluster[3].stop().await;
        compact_without_node_3(&cluster).await;
        // The node has no snapshot, and no leader tells it that the entries in its log are committed.
        cluster.spawn(3);
        cluster[3]
            .wait_for("the snapshot", |it| it.snapshot > found.index)
            .await;
        assert_eq!(set_aside(&folder, 3), [3]);
        assert_eq!(sum(&cluster[3]).await, 1);
        cluster.shut_down().await;
    }
}

#[actix::test]
async fn a_difference_stays_noted_while_the_node_that_differs_is_down() {
    let cluster = sums(3).start_stable(STEADY).await;
    add(&cluster[1], &[1, 1, 9]).await;
    compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    cluster[3].stop().await;
    compare_until(&cluster[1], Verdict::Incomplete).await;
    let is_difference = |it: &_| matches!(it, HealthWarning::ReplicasDiffer { .. });
    assert!(
        cluster[1]
            .ask(GetHealth)
            .await
            .warnings
            .iter()
            .any(is_difference)
    );
}

#[actix::test]
async fn an_operator_can_trust_the_minority_and_each_rebuilt_node_is_a_copy() {
    let folder = TempDir::new().unwrap();
    let cluster = start_in(&folder).await;
    add(&cluster[1], &[9, 9, 1]).await;
    // The wrong leader has a snapshot that it must not send.
    cluster[1].ask_ok(TakeSnapshot).await;
    trust(&cluster[2], 3).await;
    assert_all_reach(&cluster, 1).await;
    assert_eq!(
        [1, 2, 3].map(|id| set_aside(&folder, id)),
        [&[9][..], &[9], &[]]
    );

    // Copies have no vote until all replicas were equal, which a stopped node prevents.
    add(&cluster[1], &[1, 2, 1]).await;
    compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    cluster[3].stop().await;
    trust(&cluster[1], 1).await;
    wait_until("a copy", async || {
        let own = cluster[1]
            .ask_ok(Compare::default())
            .await
            .members
            .remove(1);
        own.missing.is_none() && own.is_copy
    })
    .await;
    assert_eq!(sum(&cluster[2]).await, 2);
    assert_eq!(set_aside(&folder, 2).len(), 2);
}

#[actix::test]
async fn a_leader_that_is_a_copy_stops_after_a_wrong_response() {
    let folder = TempDir::new().unwrap();
    let mut cluster = start_in(&folder).await;
    cluster[3].stop().await;
    compact_without_node_3(&cluster).await;

    // Without a fingerprint, no comparison confirms the copy. So it is during an upgrade to a new version.
    let fingerprint: Option<fn() -> _> = Some(|| Err("on purpose".into()));
    cluster.spawn_with(
        3,
        Sum {
            fingerprint,
            ..Sum::new(3)
        },
    );
    cluster.wait_until_healthy().await;
    cluster.make_leader(3).await;

    add(&cluster[3], &[1, 1, 9]).await;
    // The cluster is never idle, so the other nodes send digests only on request.
    let ended = cluster[3].spawn_send(WaitForEnd);
    wait_until("the end of the leader", async || {
        drop(cluster[1].ask(Propose::new(&[][..])).await);
        ended.is_finished()
    })
    .await;

    let ended = in_time(ended).await.unwrap();
    assert!(
        matches!(ended, Err(NodeFailure::Diverged { .. })),
        "{ended:?}"
    );
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct FirstRelease {
    total: u32,
    writes: u32,
}

/// The same program without the unused field.
#[derive(Clone, Default, Serialize, Deserialize)]
struct SecondRelease {
    total: u32,
}

impl SimpleStateMachine for FirstRelease {
    type Command = u32;
    type Response = ();

    fn apply(&mut self, _: EntryContext, amount: u32) {
        self.total += amount;
        self.writes += 1;
    }
}

impl SimpleStateMachine for SecondRelease {
    type Command = u32;
    type Response = ();

    fn apply(&mut self, _: EntryContext, amount: u32) {
        self.total += amount;
    }
}

#[actix::test]
async fn a_start_pins_no_state_for_the_old_markers_in_the_log() {
    static PINS: AtomicU32 = AtomicU32::new(0);
    fn counting() -> Result<FingerprintWriter, Fatal> {
        PINS.fetch_add(1, SeqCst);
        Ok(Box::new(|_| Ok(())))
    }
    let machine = |id| Sum {
        fingerprint: Some(counting),
        ..Sum::new(id)
    };
    let mut cluster = sums(1).machine(machine).start();
    add(&cluster[1], &[1]).await;
    for _ in 0..3 {
        cluster[1].ask_ok(Compare::default()).await;
    }
    cluster[1].stop().await;
    PINS.store(0, SeqCst);
    cluster.spawn(1);
    assert_eq!(sum(&cluster[1]).await, 1);
    // A start calls the method once, to learn whether there are fingerprints.
    assert_eq!(PINS.load(SeqCst), 1);
    cluster.shut_down().await;
}

#[actix::test]
async fn a_fingerprint_that_fails_or_panics_ends_no_node() {
    let faults: [fn() -> Result<FingerprintWriter, Fatal>; 4] = [
        || Err("on purpose".into()),
        || panic!("on purpose"),
        || Ok(Box::new(|_| Err(io::Error::other("on purpose")))),
        || Ok(Box::new(|_| panic!("on purpose"))),
    ];
    let machine = move |id| Sum {
        fingerprint: faults.get(id as usize - 1).copied(),
        ..Sum::new(id)
    };
    let cluster = sums(5).machine(machine).start();
    cluster.wait_until_healthy().await;
    wait_until("four failures", async || {
        let found = cluster[5].ask_ok(Compare::default()).await;
        assert_eq!(found.verdict, Verdict::Incomplete);
        let reasons = found.members.into_iter().filter_map(|it| it.missing);
        reasons.filter(|why| why.contains("on purpose")).count() == 4
    })
    .await;
    add(&cluster[1], &[1; 5]).await;
    for node in cluster.nodes() {
        assert_eq!(sum(node).await, 1);
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn a_shutdown_cancels_a_fingerprint() {
    static IS_HASHING: AtomicBool = AtomicBool::new(false);
    fn endless() -> Result<FingerprintWriter, Fatal> {
        Ok(Box::new(|to| {
            IS_HASHING.store(true, SeqCst);
            while to.add("sum", &[]).is_ok() {
                std::thread::sleep(Duration::from_millis(1));
            }
            IS_HASHING.store(false, SeqCst);
            Ok(())
        }))
    }
    let cluster = sums(1)
        .machine(|id| Sum {
            fingerprint: Some(endless),
            ..Sum::new(id)
        })
        .start();
    add(&cluster[1], &[1]).await;
    let answer = cluster[1].spawn_send(Compare::default());
    wait_until("the fingerprint", async || IS_HASHING.load(SeqCst)).await;
    cluster.shut_down().await;
    assert_eq!(answer.await.unwrap(), Err(CompareError::NodeEnded));
    wait_until("the cancellation", async || !IS_HASHING.load(SeqCst)).await;
}

mod slow {
    use super::*;

    async fn wait_until_ready(cluster: &Cluster, ids: [u64; 2]) {
        for id in ids {
            wait_until("readiness", async || cluster[id].ask(GetHealth).await.ready).await;
        }
    }

    #[actix::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn a_removed_field_leaves_a_majority_in_service_even_after_trust() {
        let folder = TempDir::new().unwrap();
        let mut cluster = sums_in(&folder)
            .machine(|_| FirstRelease::default())
            .start_stable(STEADY)
            .await;
        cluster[1].commit(Propose::of(&7_u32).unwrap()).await;
        cluster[3].stop().await;
        cluster.spawn_with(3, SecondRelease::default());
        for _ in 0..2 {
            compare_until(&cluster[1], Verdict::MinorityDiffers).await;
        }
        cluster[3].ask_ok(TakeSnapshot).await;

        // The other nodes cannot restore the trusted state, and return to their own.
        trust(&cluster[1], 3).await;
        for id in [1, 2] {
            wait_until("the attempt", async || !set_aside(&folder, id).is_empty()).await;
            let read = raft_actor::Read::new(|it: &FirstRelease| it.total);
            assert_eq!(cluster[id].ask_ok(read).await.value, 7);
        }

        // The next comparison can put the remaining node in the minority.
        cluster.restart(1).await;
        wait_until_ready(&cluster, [1, 2]).await;
        cluster[1].stop().await;
        cluster.spawn_with(1, SecondRelease::default());
        wait_until_ready(&cluster, [1, 3]).await;

        cluster[2].stop().await;
        cluster.spawn_with(2, SecondRelease::default());
        cluster.wait_until_healthy().await;
        for node in cluster.nodes() {
            wait_for_agreement(node).await;
        }
        cluster.shut_down().await;
    }
}
