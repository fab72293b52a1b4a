//! State machines whose snapshots the library writes, checks and restores.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};

use raft_actor::comparison::Verdict;
use raft_actor::errors::SnapshotError;
use raft_actor::{
    EntryContext, Fatal, FingerprintWriter, Raft, SimpleStateMachine, fingerprint_of,
};
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;
use test_support::asynchronous::{in_time, wait_for, wait_until};

/// `Address` can be written, but not read back: Serde expects the address as text inside a tagged enum.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Rule {
    All,
    Address { ip: IpAddr },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Rules(Vec<Rule>);

impl SimpleStateMachine for Rules {
    /// Whether the rule to add is an address.
    type Command = bool;
    type Response = ();

    fn apply(&mut self, _: EntryContext, is_address: bool) {
        let ip = Ipv4Addr::LOCALHOST.into();
        self.0.push(if is_address {
            Rule::Address { ip }
        } else {
            Rule::All
        });
    }
}

async fn start(cluster: &Cluster) -> Raft {
    cluster.handle_with(1, Rules::default()).await
}

#[tokio::test]
async fn the_state_is_restored_from_a_snapshot() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster).await;
    raft.apply::<Rules>(&false).await.unwrap();
    let last = raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();
    let raft = start(&cluster).await;
    let read = raft
        .read_stale(|rules: &Rules| rules.0.clone())
        .await
        .unwrap();
    assert_eq!(read.value, [Rule::All]);
    assert!(read.index >= last.index);
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn even_the_first_snapshot_is_checked() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster).await;
    raft.apply::<Rules>(&true).await.unwrap();
    let error = raft.take_snapshot().await.unwrap_err();
    assert!(
        matches!(&error, SnapshotError::Write(why) if why.contains("cannot read its own snapshot")),
        "{error}"
    );
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_first_value_that_cannot_be_restored_stops_the_first_run() {
    let cluster = Cluster::in_folders(1);
    let ip = Ipv4Addr::LOCALHOST.into();
    let raft = cluster
        .handle_with(1, Rules(vec![Rule::Address { ip }]))
        .await;
    let failure = in_time(raft.ended()).await.unwrap_err().to_string();
    assert!(
        failure.contains("cannot restore a snapshot of its first state"),
        "{failure}"
    );
}

#[derive(Default, Serialize, Deserialize)]
struct Configured {
    shared: Arc<Mutex<Vec<u8>>>,
    #[serde(skip)]
    step: u8,
    total: u8,
}

impl SimpleStateMachine for Configured {
    type Command = ();
    type Response = u8;

    fn apply(&mut self, _: EntryContext, (): ()) -> u8 {
        self.total += 1 + self.step;
        self.shared.lock().unwrap().push(self.total);
        self.total
    }
}

#[tokio::test]
async fn a_new_cluster_behaves_from_its_first_command_as_it_will_after_a_snapshot() {
    // An older cluster keeps its rules, also when it replays its log after a switch.
    for (first_version, expected, shared_count) in
        [(5, [101, 102, 103], 0), (4, [110, 120, 121], 3)]
    {
        let cluster = Cluster::in_folders(1);
        let shared = Arc::<Mutex<Vec<u8>>>::default();
        let mut responses = Vec::new();

        for run in 0..3 {
            let machine = Configured {
                shared: Arc::clone(&shared),
                step: 9,
                total: 100,
            };
            let config = cluster.config(1).at_library_version(first_version);
            let raft = Raft::start_with(config, machine).await.unwrap();
            responses.push(raft.apply::<Configured>(&()).await.unwrap());

            raft.allow_upgrade().await.unwrap();
            wait_until("the switch", async || {
                raft.versions().await.unwrap().library == 5
            })
            .await;
            if run == 1 {
                raft.take_snapshot().await.unwrap();
            }
            raft.shutdown().await.unwrap();
        }
        assert_eq!(responses, expected);
        assert_eq!(shared.lock().unwrap().len(), shared_count);
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Visits {
    #[serde(skip_deserializing)]
    since_start: u64,
    total: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Pages<const IS_CHEAP: bool> {
    #[serde(skip_deserializing)]
    last_page: u8,
    visits: BTreeMap<u8, Visits>,
}

impl<const IS_CHEAP: bool> SimpleStateMachine for Pages<IS_CHEAP> {
    type Command = u8;
    type Response = ();

    fn apply(&mut self, _: EntryContext, page: u8) {
        self.last_page = page;
        let visits = self.visits.entry(page).or_default();
        visits.since_start += 1;
        visits.total += 1;
    }

    fn cheap_clone(&self) -> Option<Self> {
        IS_CHEAP.then(|| self.clone())
    }
}

/// Restores one of three nodes from its snapshot, and compares them.
async fn verdict_after_restore<const IS_CHEAP: bool>(library_version: u32) -> Verdict {
    let cluster =
        Cluster::in_folders(3).configure(|config| config.at_library_version(library_version));
    let mut nodes = cluster.handles_with(Pages::<IS_CHEAP>::default).await;
    nodes[2].apply::<Pages<IS_CHEAP>>(&7).await.unwrap();
    nodes[2].read(|_: &Pages<IS_CHEAP>| ()).await.unwrap();
    nodes[2].take_snapshot().await.unwrap();
    nodes[2].shutdown().await.unwrap();
    nodes[2] = cluster.handle_with(3, Pages::<IS_CHEAP>::default()).await;

    wait_for("a complete comparison", async || {
        let verdict = nodes[0].compare().await.ok()?.verdict;
        (verdict != Verdict::Incomplete).then_some(verdict)
    })
    .await
}

#[tokio::test]
async fn a_field_that_a_restore_does_not_give_back_is_not_compared() {
    assert_eq!(verdict_after_restore::<false>(5).await, Verdict::Equal);
    assert_eq!(verdict_after_restore::<true>(5).await, Verdict::Equal);
}

/// The previous release hashes such a field, and a mixed cluster must compare as equal.
#[tokio::test]
async fn the_hash_does_not_change_before_version_5() {
    assert_eq!(
        verdict_after_restore::<true>(4).await,
        Verdict::MinorityDiffers
    );
}

/// Hashes its fields as they are, as a `StateMachine` does.
#[derive(Default, Serialize, Deserialize)]
struct OwnHash(Visits);

impl SimpleStateMachine for OwnHash {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) {
        self.0.since_start += 1;
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(Some(fingerprint_of(self)))
    }
}

#[tokio::test]
async fn a_node_that_has_lost_a_hashed_field_names_it_and_keeps_serving() {
    let cluster = Cluster::in_folders(3);
    let mut nodes = cluster.handles_with(OwnHash::default).await;
    nodes[2].apply::<OwnHash>(&()).await.unwrap();
    nodes[2].read(|_: &OwnHash| ()).await.unwrap();
    nodes[2].take_snapshot().await.unwrap();
    nodes[2].shutdown().await.unwrap();
    nodes[2] = cluster.handle_with(3, OwnHash::default()).await;

    let comparison = wait_for("a comparison", async || nodes[2].compare().await.ok()).await;
    assert_eq!(comparison.verdict, Verdict::Incomplete);
    let why = comparison.members[2].missing.as_ref().unwrap();
    assert!(
        why.contains("`since_start`") && why.contains("serde(skip)"),
        "{why}"
    );
    nodes[2].read(|_: &OwnHash| ()).await.unwrap();
}
