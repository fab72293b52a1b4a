//! State machines that wait for async code.

use std::io;
use std::time::Duration;

use raft_actor::*;

use crate::support::{Cluster, LIMIT};

/// A counter that calls `wait` in each of its methods and writers.
struct Waiting {
    count: u64,
    wait: fn(),
}

impl Waiting {
    fn new(wait: fn()) -> Self {
        Self { count: 0, wait }
    }
}

impl StateMachine for Waiting {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, _: EntryContext, (): ()) -> Result<u64, ApplyError> {
        (self.wait)();
        self.count += 1;
        Ok(self.count)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let Self { count, wait } = *self;
        wait();
        Box::new(move |to| {
            wait();
            write_snapshot(&count)(to)
        })
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        (self.wait)();
        self.count = read_snapshot(from)?;
        Ok(())
    }

    fn snapshot_check(&self) -> SnapshotCheck {
        SnapshotCheck::restores(Self::new(self.wait))
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        let Self { count, wait } = *self;
        wait();
        Ok(Some(Box::new(move |fingerprint| {
            wait();
            fingerprint_of(&count)(fingerprint)
        })))
    }
}

/// Makes more operations than tokio allows a task before it must yield.
async fn exhaust_budget() {
    let lock = tokio::sync::Mutex::new(());
    for _ in 0..200 {
        drop(lock.lock().await);
    }
}

fn use_runtime() {
    block_on(async {
        tokio::time::sleep(Duration::ZERO).await;
        tokio::task::yield_now().await;
        block_on(tokio::spawn(async {})).unwrap();
    });
}

/// Applies commands, takes a snapshot, and restarts.
async fn run_node(wait: fn()) {
    let cluster = Cluster::without_sockets(1);
    for count in [1, 2] {
        let raft = cluster.handle_with(1, Waiting::new(wait)).await;
        assert_eq!(raft.apply::<Waiting>(&()).await, Ok(count));
        raft.read(move |_: &Waiting| wait()).await.unwrap();
        raft.take_snapshot().await.unwrap();
        raft.shutdown().await.unwrap();
    }
}

/// Fails if `test` blocks its thread for too long.
fn run_in_time(test: impl FnOnce() + Send + 'static) {
    let (sender, finished) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        test();
        sender.send(())
    });
    finished.recv_timeout(LIMIT).unwrap();
}

#[test]
fn block_on_works_in_every_call_of_a_node() {
    run_in_time(|| block_on(run_node(use_runtime)));
}

/// Without the task, these futures would hang.
#[test]
fn many_futures_that_yield_finish_in_a_spawned_task() {
    fn wait() {
        let futures = (0..31).map(|_| tokio::task::yield_now());
        let all = futures_util::future::join_all(futures);
        assert_eq!(
            block_on(async { tokio::spawn(all).await }).unwrap().len(),
            31
        );
    }
    run_in_time(|| block_on(run_node(wait)));
}

#[test]
fn the_warning_about_a_blocked_state_machine_names_yield_now() {
    crate::support::process::in_own_process(async {
        fn hang() {
            let futures = (0..31).map(|_| tokio::task::yield_now());
            block_on(futures_util::future::join_all(futures));
        }

        let logs = crate::support::CapturedLogs::capture_process("warn");
        let cluster = Cluster::without_sockets(1);
        let raft = cluster.handle_with(1, Waiting::new(|| ())).await;
        raft.read_index().await.unwrap();

        let reader = raft.clone();
        actix::spawn(async move { reader.read(|_: &Waiting| hang()).await });
        crate::support::wait_until("the warning", async || {
            logs.lines().iter().any(|line| line.contains("`yield_now`"))
        })
        .await;

        // The blocked thread would delay the end of the node.
        std::mem::forget(raft);
    });
}

#[test]
fn the_budget_of_tokio_does_not_hang_another_executor() {
    run_in_time(|| block_on(run_node(|| futures_executor::block_on(exhaust_budget()))));
}

#[test]
fn block_on_works_in_the_check_with_and_without_a_runtime() {
    fn check() {
        testing::check_by_fingerprint(|| Waiting::new(use_runtime), |_| ())
            .seed(1)
            .run();
    }

    run_in_time(check);
    run_in_time(|| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(async { check() });
    });
}

#[tokio::test]
async fn the_panics_of_tokios_blocking_functions_name_ours() {
    let mistakes: [fn(); 3] = [
        || tokio::runtime::Handle::current().block_on(async {}),
        || drop(tokio::sync::Mutex::new(()).blocking_lock()),
        || tokio::task::block_in_place(|| ()),
    ];

    for wait in mistakes {
        let raft = Cluster::without_sockets(1)
            .handle_with(1, Waiting::new(wait))
            .await;
        raft.apply::<Waiting>(&()).await.unwrap_err();
        let failure = raft.shutdown().await.unwrap_err().to_string();
        assert!(failure.contains("`raft_actor::block_on`"), "{failure}");
    }
}
