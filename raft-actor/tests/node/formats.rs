//! A `SimpleStateMachine` whose second release has renamed a field of its state, and added another one.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_actor::comparison::Verdict;
use raft_actor::errors::SnapshotError;
use raft_actor::subscriptions::SnapshotReader;
use raft_actor::testing::check;
use raft_actor::{Config, EntryContext, OldFormat, Position, Raft, SimpleStateMachine, Update};
use serde::{Deserialize, Serialize};

use crate::support::{Cluster, MANUAL_SNAPSHOTS, wait_for, wait_until};

#[derive(Default, Serialize, Deserialize)]
struct OldBank {
    balances: BTreeMap<u8, u64>,
}

impl SimpleStateMachine for OldBank {
    /// The account that receives one unit.
    type Command = u8;
    type Response = u64;

    fn apply(&mut self, _: EntryContext, account: u8) -> u64 {
        let balance = self.balances.entry(account).or_default();
        *balance += 1;
        *balance
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Bank<const IS_CLONED: bool = false> {
    accounts: BTreeMap<u8, u64>,
    total: u64,
}

impl<const IS_CLONED: bool> SimpleStateMachine for Bank<IS_CLONED> {
    type Command = u8;
    type Response = u64;

    fn apply(&mut self, at: EntryContext, account: u8) -> u64 {
        if at.version() == Some(1) {
            self.total += 1;
        }
        let balance = self.accounts.entry(account).or_default();
        *balance += 1;
        *balance
    }

    fn supported_version(&self) -> u32 {
        1
    }

    fn version_changed(&mut self, from: u32, to: u32) {
        if from < 1 && to >= 1 {
            self.total = self.accounts.values().sum();
        }
    }

    fn old_format(version: u32) -> Option<OldFormat<Self>> {
        let to_old = |bank: &Self| OldBank {
            balances: bank.accounts.clone(),
        };
        let from_old = |old: OldBank| Self {
            accounts: old.balances,
            total: 0,
        };
        (version < 1).then(|| OldFormat::new(to_old, from_old))
    }

    fn cheap_clone(&self) -> Option<Self> {
        IS_CLONED.then(|| self.clone())
    }
}

fn bank_with(balance: u64, total: u64) -> Bank {
    Bank {
        accounts: [(1, balance)].into(),
        total,
    }
}

/// Returns the settings of a single node that switches only on request, and whose snapshots replace its whole log.
fn config() -> Config {
    Cluster::without_sockets(1)
        .config(1)
        .snapshots(MANUAL_SNAPSHOTS)
        .keep_log(Duration::ZERO)
        .automatic_upgrade(false)
}

async fn deposit_and_compact(raft: &Raft) {
    raft.apply::<OldBank>(&1).await.unwrap();
    let last = raft.take_snapshot().await.unwrap();
    wait_until("the compaction", async || {
        raft.status().await.unwrap().log_start >= last.index
    })
    .await;
}

/// Returns the snapshot with which a new subscription begins.
async fn first_snapshot(raft: &Raft) -> SnapshotReader {
    let mut updates = raft.updates(Position::Start).await.unwrap();
    match updates.recv().await.unwrap() {
        Update::Snapshot(snapshot) => snapshot,
        other => panic!("{other:?}"),
    }
}

async fn receive_snapshot(raft: &Raft) -> (u32, Bank) {
    let snapshot = first_snapshot(raft).await;
    (snapshot.machine_version(), snapshot.into_state().unwrap())
}

async fn switch(raft: &Raft) {
    raft.allow_upgrade().await.unwrap();
    wait_until("the switch", async || {
        raft.versions().await.unwrap().machine == 1
    })
    .await;
}

async fn read_bank(raft: &Raft) -> Bank {
    raft.read(Bank::clone).await.unwrap().value
}

#[tokio::test]
async fn both_releases_read_each_others_snapshots_until_the_switch() {
    let config = config();
    let old = Raft::start_with(config.clone(), OldBank::default())
        .await
        .unwrap();
    deposit_and_compact(&old).await;
    old.shutdown().await.unwrap();

    let new = Raft::start_with(config.clone(), <Bank>::default())
        .await
        .unwrap();
    assert_eq!(read_bank(&new).await, bank_with(1, 0));
    deposit_and_compact(&new).await;
    new.shutdown().await.unwrap();

    let old = Raft::start_with(config.clone(), OldBank::default())
        .await
        .unwrap();
    assert_eq!(old.apply::<OldBank>(&1).await.unwrap(), 3);
    old.shutdown().await.unwrap();

    let new = Raft::start_with(config.clone(), <Bank>::default())
        .await
        .unwrap();
    switch(&new).await;
    deposit_and_compact(&new).await;
    new.shutdown().await.unwrap();

    let new = Raft::start_with(config, <Bank>::default()).await.unwrap();
    assert_eq!(read_bank(&new).await, bank_with(4, 4));
    let comparison = new.compare().await.unwrap();
    assert!(
        comparison.covers_state && comparison.verdict == Verdict::Equal,
        "{comparison:?}"
    );
    new.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_subscriber_gets_the_current_type_from_a_snapshot_of_either_version() {
    let raft = Raft::start_with(config(), <Bank>::default()).await.unwrap();
    deposit_and_compact(&raft).await;
    switch(&raft).await;
    assert_eq!(receive_snapshot(&raft).await, (0, bank_with(1, 0)));

    deposit_and_compact(&raft).await;
    assert_eq!(receive_snapshot(&raft).await, (1, bank_with(2, 2)));

    let error = first_snapshot(&raft)
        .await
        .into_state::<OldBank>()
        .err()
        .unwrap();
    assert!(
        error.to_string().contains("supports only version 0"),
        "{error}"
    );
    raft.shutdown().await.unwrap();
}

#[test]
fn the_upgrade_follows_the_rules_with_and_without_cheap_clones() {
    check(Bank::<false>::default, |rng| rng.u8(..3), Bank::clone)
        .upgrade_from(OldBank::default)
        .seeds(20)
        .strict()
        .run();
    check(Bank::<true>::default, |rng| rng.u8(..3), Bank::clone)
        .upgrade_from(OldBank::default)
        .seeds(20)
        .strict()
        .run();
}

#[test]
fn the_check_names_the_remedy_for_a_renamed_field() {
    #[derive(Default, Serialize, Deserialize)]
    struct Renamed {
        accounts: BTreeMap<u8, u64>,
    }

    impl SimpleStateMachine for Renamed {
        type Command = u8;
        type Response = u64;

        fn apply(&mut self, _: EntryContext, account: u8) -> u64 {
            let balance = self.accounts.entry(account).or_default();
            *balance += 1;
            *balance
        }
    }

    let check = check(
        Renamed::default,
        |rng| rng.u8(..3),
        |bank| bank.accounts.clone(),
    );
    let failure = check
        .upgrade_from(OldBank::default)
        .try_run()
        .unwrap_err()
        .to_string();
    assert!(
        failure.contains("old_format") && !failure.contains("steps:"),
        "{failure}"
    );
}

#[tokio::test]
async fn a_snapshot_in_the_old_format_is_checked() {
    #[derive(Serialize, Deserialize)]
    struct Unreadable {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        names: Vec<String>,
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Names(Vec<String>);

    impl SimpleStateMachine for Names {
        type Command = ();
        type Response = ();

        fn apply(&mut self, _: EntryContext, (): ()) {}

        fn supported_version(&self) -> u32 {
            1
        }

        fn old_format(version: u32) -> Option<OldFormat<Self>> {
            let to_old = |state: &Self| Unreadable {
                names: state.0.clone(),
            };
            (version < 1).then(|| OldFormat::new(to_old, |old| Self(old.names)))
        }
    }

    // A newer cluster would already stop at its first entry.
    let raft = Raft::start_with(config().at_library_version(4), Names::default())
        .await
        .unwrap();
    raft.apply::<Names>(&()).await.unwrap();
    let error = raft.take_snapshot().await.unwrap_err();
    assert!(
        matches!(&error, SnapshotError::Write(why) if why.contains("missing field `names`")),
        "{error}"
    );

    switch(&raft).await;
    wait_for("a snapshot", async || raft.take_snapshot().await.ok()).await;
    raft.shutdown().await.unwrap();
}
