//! A snapshot and a fingerprint have the state at their index, however that state is shared.

use std::sync::{Arc, RwLock};
use std::thread;
use std::time::Duration;

use raft_actor::comparison::{Fingerprint, Verdict};
use raft_actor::errors::SnapshotError;
use raft_actor::testing::{check, check_by_fingerprint};
use raft_actor::{
    EntryContext, FingerprintWriter, LogIndex, Raft, SimpleStateMachine, StateMachine, Term,
    fingerprint_of,
};
use serde::{Deserialize, Serialize, Serializer};
use test_cluster::Cluster;

use crate::support::wait_until;

#[derive(Default, Serialize, Deserialize)]
struct SharedCounter(Arc<RwLock<u64>>);

impl SharedCounter {
    fn get(&self) -> u64 {
        *self.0.read().unwrap()
    }
}

impl SimpleStateMachine for SharedCounter {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) {
        *self.0.write().unwrap() += 1;
    }
}

/// A counter whose own `Serialize` is slow, and can fail. It records the threads on which it runs.
#[derive(Clone, Default, Deserialize)]
#[serde(from = "SharedCounter")]
struct Probe<const IS_CLONED: bool> {
    count: Arc<RwLock<u64>>,
    threads: Arc<RwLock<Vec<String>>>,
    failure: Option<Failure>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Failure {
    Error,
    Panic,
}

impl<const IS_CLONED: bool> From<SharedCounter> for Probe<IS_CLONED> {
    fn from(SharedCounter(count): SharedCounter) -> Self {
        Self {
            count,
            ..Self::default()
        }
    }
}

impl<const IS_CLONED: bool> Serialize for Probe<IS_CLONED> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let name = thread::current().name().unwrap_or_default().to_owned();
        self.threads.write().unwrap().push(name);
        thread::sleep(Duration::from_millis(300));

        match self.failure {
            None => self.count.serialize(to),
            Some(Failure::Error) => Err(serde::ser::Error::custom("intended error")),
            Some(Failure::Panic) => panic!("intended panic"),
        }
    }
}

impl<const IS_CLONED: bool> SimpleStateMachine for Probe<IS_CLONED> {
    /// How the state fails to be encoded from now on.
    type Command = Option<Failure>;
    type Response = u64;

    fn apply(&mut self, _: EntryContext, failure: Option<Failure>) -> u64 {
        self.failure = failure;
        let mut count = self.count.write().unwrap();
        *count += 1;
        *count
    }

    fn cheap_clone(&self) -> Option<Self> {
        IS_CLONED.then(|| self.clone())
    }
}

async fn start(cluster: &Cluster, machine: impl StateMachine) -> Raft {
    cluster.handle_with(1, machine).await
}

async fn threads_of<const IS_CLONED: bool>(raft: &Raft) -> Arc<RwLock<Vec<String>>> {
    let read = raft.read(|probe: &Probe<IS_CLONED>| Arc::clone(&probe.threads));
    read.await.unwrap().value
}

#[tokio::test]
async fn commands_during_a_snapshot_are_applied_once_after_a_restart() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, Probe::<false>::default()).await;
    let increment = async |times| {
        for _ in 0..times {
            raft.apply::<Probe<false>>(&None).await.unwrap();
        }
    };
    increment(20).await;

    let threads = threads_of::<false>(&raft).await;
    let (snapshot, ()) = tokio::join!(raft.take_snapshot(), async {
        wait_until("the encoding", async || !threads.read().unwrap().is_empty()).await;
        increment(10).await;
    });
    snapshot.unwrap();
    raft.shutdown().await.unwrap();

    let raft = start(&cluster, Probe::<false>::default()).await;
    let count = raft.read(|probe: &Probe<false>| *probe.count.read().unwrap());
    assert_eq!(count.await.unwrap().value, 30);
    raft.shutdown().await.unwrap();
}

#[test]
fn a_fingerprint_has_no_later_commands() {
    let compute = |writer: FingerprintWriter| Fingerprint::compute(writer, None, None).unwrap();
    let mut counter = SharedCounter(Arc::new(RwLock::new(7)));
    let writer = StateMachine::fingerprint(&counter).unwrap().unwrap();

    let at = EntryContext::new(LogIndex(1), Term(1), 0);
    StateMachine::apply(&mut counter, at, ()).unwrap();
    assert_eq!(compute(writer), compute(fingerprint_of(&7)));
}

#[test]
fn a_state_behind_a_lock_follows_the_rules() {
    check(SharedCounter::default, |_| (), SharedCounter::get)
        .seeds(10)
        .strict()
        .run();
    check_by_fingerprint(SharedCounter::default, |_| ())
        .seeds(10)
        .run();
}

#[tokio::test]
async fn a_failure_to_encode_the_state_fails_only_that_snapshot_or_comparison() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, Probe::<false>::default()).await;
    let probe = raft.of::<Probe<false>>();

    for (failure, text) in [
        (Failure::Error, "intended error"),
        (Failure::Panic, "intended panic"),
    ] {
        probe.apply(&Some(failure)).await.unwrap();
        let error = raft.take_snapshot().await.unwrap_err();
        assert!(
            matches!(&error, SnapshotError::Write(why) if why.contains(text)),
            "{error}"
        );
        assert_eq!(raft.compare().await.unwrap().verdict, Verdict::Incomplete);
    }

    assert_eq!(probe.apply(&None).await.unwrap(), 3);
    raft.take_snapshot().await.unwrap();
    assert_eq!(raft.compare().await.unwrap().verdict, Verdict::Equal);
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_cheap_clone_is_encoded_and_hashed_on_other_threads() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster, Probe::<true>::default()).await;
    raft.apply::<Probe<true>>(&None).await.unwrap();
    let threads = threads_of::<true>(&raft).await;

    raft.take_snapshot().await.unwrap();
    assert!(raft.compare().await.unwrap().covers_state);

    let applying = raft.read(|_: &Probe<true>| thread::current().name().unwrap().to_owned());
    let applying = applying.await.unwrap().value;
    let threads = threads.read().unwrap().clone();
    assert!(
        threads.len() == 2 && !threads.contains(&applying),
        "{threads:?}"
    );
    raft.shutdown().await.unwrap();
}
