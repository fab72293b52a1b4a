//! The thread on which a start calls the state machine, and starts that are interrupted.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use actix::{Arbiter, System};
use futures_util::FutureExt as _;
use raft_actor::*;
use tokio::time::timeout;

use crate::support::{Cluster, Gate, Host, Requests, in_time, patient, wait_until};

/// A counter that records the threads on which it is called.
#[derive(Clone, Default)]
struct Recorder {
    count: u64,
    threads: Arc<Mutex<Vec<ThreadId>>>,
    restore_gate: Gate,
}

impl Recorder {
    fn record(&self) {
        self.threads.lock().unwrap().push(thread::current().id());
    }

    /// Returns the thread of all calls so far.
    #[track_caller]
    fn only_thread(&self) -> ThreadId {
        let mut threads = self.threads.lock().unwrap().clone();
        threads.dedup();
        assert_eq!(threads.len(), 1, "{threads:?}");
        threads[0]
    }

    fn with_blocked_restore() -> Self {
        let recorder = Self::default();
        recorder.restore_gate.set_blocked(true);
        recorder
    }

    /// Polls `start` until it calls `restore`.
    async fn run_until_restore(&self, start: impl Future) {
        tokio::select! {
            _ = start => panic!("the start has ended"),
            () = wait_until("the restore", async || self.restore_gate.calls() == 1) => {}
        }
    }
}

impl StateMachine for Recorder {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, _: EntryContext, (): ()) -> Result<u64, ApplyError> {
        self.record();
        self.count += 1;
        Ok(self.count)
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.record();
        write_snapshot(&self.count)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.record();
        self.restore_gate.pass();
        self.count = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        self.record();
        Ok(None)
    }

    fn supported_version(&self) -> u32 {
        self.record();
        0
    }
}

async fn increment(node: &impl Requests) -> u64 {
    let committed = node.commit(Propose::of(&()).unwrap()).await;
    committed.response_as().unwrap()
}

/// Leaves a snapshot with the count 1 in the store of `config`.
async fn store_snapshot(config: &Config) {
    let raft = Raft::start_with(config.clone(), Recorder::default())
        .await
        .unwrap();
    increment(raft.addr()).await;
    raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();
}

#[actix::test]
async fn no_async_start_calls_the_state_machine_on_the_callers_thread() {
    let host = Host::without_socket();
    let addresses = [&host.address];
    store_snapshot(&host.config().lead()).await;

    for way in 0..5 {
        let recorder = Recorder::default();
        let machine = recorder.clone();
        let config = host.config();
        let started = match way {
            0 => RaftActor::start_with(config, machine).await,
            1 => RaftActor::start_with(config.cluster(addresses), machine).await,
            2 => RaftActor::start_with(config.current_thread(), machine).await,
            3 => RaftActor::start_with(config.lead(), machine).await,
            _ => RaftActor::start_with(config.join(addresses), machine).await,
        };

        assert_eq!(recorder.restore_gate.calls(), 1);
        assert_ne!(recorder.only_thread(), thread::current().id(), "{way}");
        started.unwrap().stop().await;
    }
}

#[actix::test]
async fn a_first_state_is_restored_on_the_thread_that_applies_commands() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write_snapshot(&7)(&mut file).unwrap();

    let recorder = Recorder::default();
    let config = Host::without_socket().config().first_state(file.path());
    let node = RaftActor::start_with(config.lead(), recorder.clone())
        .await
        .unwrap();

    assert_eq!(increment(&node).await, 8);
    assert_ne!(recorder.only_thread(), thread::current().id());
    node.stop().await;
}

#[actix::test]
async fn the_configuration_can_ask_for_the_callers_thread() {
    let recorder = Recorder::default();
    let config = Cluster::without_sockets(1)
        .config(1)
        .delivery_arbiter(Arbiter::current());
    let node = RaftActor::start_with(config, recorder.clone())
        .await
        .unwrap();

    increment(&node).await;
    assert_eq!(recorder.only_thread(), thread::current().id());
    node.stop().await;
}

#[actix::test]
async fn a_start_that_is_dropped_during_the_restore_can_be_repeated_at_once() {
    for uses_handle in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let config = Cluster::new(1).config(1).data_dir(folder.path());
        store_snapshot(&config).await;

        let recorder = Recorder::with_blocked_restore();
        let start = async || {
            if uses_handle {
                return Raft::start_with(config.clone(), recorder.clone()).await;
            }
            let node = RaftActor::start_with(config.clone(), recorder.clone()).await?;
            Raft::from_addr(node).await
        };
        recorder.run_until_restore(start()).await;

        // Only the same node waits for the interrupted start.
        let mut repeated = pin!(start());
        timeout(Duration::from_millis(300), &mut repeated)
            .await
            .unwrap_err();
        in_time(Cluster::new(1).handle(1)).await;
        assert_eq!(recorder.restore_gate.calls(), 1);

        recorder.restore_gate.set_blocked(false);
        let raft = in_time(repeated).await.unwrap();
        assert_eq!(increment(raft.addr()).await, 2);

        let second_node = in_time(start()).await;
        assert!(matches!(second_node, Err(StartError::Open(_))));
        raft.shutdown().await.unwrap();
    }
}

#[actix::test]
async fn a_start_that_is_dropped_while_it_waits_for_peers_can_be_repeated_at_once() {
    let hosts = [Host::new(), Host::new()];
    let config = hosts[0]
        .config()
        .cluster(hosts.iter().map(|host| &host.address));

    for milliseconds in [0, 1, 50, 50, 0, 50] {
        let start = RaftActor::start_with(config.clone(), Recorder::default());
        timeout(Duration::from_millis(milliseconds), start)
            .await
            .unwrap_err();
    }
}

#[actix::test]
async fn a_node_whose_system_stops_during_the_restore_shuts_down_cleanly() {
    let config = Cluster::without_sockets(1).config(1);
    store_snapshot(&config).await;

    let recorder = Recorder::with_blocked_restore();
    let mut start = pin!(RaftActor::start_with(patient(config), recorder.clone()));
    recorder.run_until_restore(&mut start).await;
    System::current().stop();
    wait_until("the stop", async || !Arbiter::current().alive()).await;

    recorder.restore_gate.set_blocked(false);
    let node = in_time(start).await.unwrap();
    node.ask_ok(WaitForEnd).await;
}

#[test]
fn a_start_needs_a_system() {
    let start = RaftActor::start_with(Host::without_socket().config(), Recorder::default());
    assert!(matches!(
        start.now_or_never(),
        Some(Err(StartError::NoSystem))
    ));
}
