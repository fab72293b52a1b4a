//! A simulated cluster of one node, in which a test decides when time passes.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::runtime::{EnterGuard, Runtime};

use super::database::Database;
use super::*;
use crate::SnapshotPolicy;
use crate::config::TICK;

pub(super) const ID: NodeId = NodeId(1);

/// Enters the runtime that simulated nodes need. Its timers never fire.
pub(super) fn enter_runtime() -> EnterGuard<'static> {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().build().unwrap()
    });
    RUNTIME.enter()
}

/// Returns settings with which the log stays whole.
pub(super) fn config() -> Config {
    Config::new(ID).peers([(ID, "127.0.0.1:7001")])
}

pub(super) fn config_with_snapshots(every_entries: u64, margin_entries: u64) -> Config {
    config()
        .snapshots(SnapshotPolicy {
            every_entries,
            every_bytes: 0,
            margin_entries,
        })
        .keep_log(Duration::ZERO)
}

pub(super) struct SingleNode {
    pub(super) node: Node,
    pub(super) now: Duration,
    disk: MemoryDisk,
}

impl SingleNode {
    /// Starts a new cluster, and waits until it has switched to the newest versions.
    pub(super) fn new(config: Config, machine: impl BytesStateMachine) -> Self {
        // The disk's id decides when the election begins. With a fixed id, equal commands result in equal logs.
        let disk = MemoryDisk::with_incarnation(raft_core::Incarnation(1));
        let mut single = Self::start(config, disk, machine).unwrap();
        single.run_for(Duration::from_secs(1));
        single
    }

    /// Starts a new cluster with a database, and applies `count` commands.
    pub(super) fn with_database(config: Config, count: usize) -> (Self, Database) {
        let database = Database::default();
        let mut single = Self::new(config, database.clone());
        for _ in 0..count {
            single.commit(b"x");
        }
        (single, database)
    }

    /// Starts a node, which does no work yet.
    pub(super) fn start(
        config: Config,
        disk: MemoryDisk,
        machine: impl BytesStateMachine,
    ) -> Result<Self, StartError> {
        let now = Duration::ZERO;
        let node = Node::start(config, &disk, machine, (Instant::now(), now), 1)?;
        Ok(Self { node, now, disk })
    }

    /// Ends the process without a shutdown, and returns its disk.
    pub(super) fn crash(self) -> MemoryDisk {
        self.disk.crash();
        self.disk
    }

    /// Does all pending work, without a tick.
    pub(super) fn settle(&mut self) {
        for _ in 0..10_000 {
            match Work::ALL.into_iter().find(|work| self.node.has(*work)) {
                Some(work) => self.node.run(work, self.now),
                None => return,
            }
        }

        let pending: Vec<_> = Work::ALL
            .into_iter()
            .filter(|work| self.node.has(*work))
            .collect();
        panic!("the work does not end: {pending:?}");
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        for _ in 0..time.as_millis().div_ceil(TICK.as_millis()) {
            self.now += TICK;
            self.node.tick(self.now, true);
            self.settle();
        }
    }

    pub(super) fn propose(&mut self, command: &[u8]) -> Receiver<Result<Committed, ProposeError>> {
        self.node.propose(self.now, Propose::new(command.to_vec()))
    }

    /// Runs the node until `answer` is ready.
    pub(super) fn wait_for<T>(&mut self, mut answer: Receiver<T>) -> T {
        let poll = |_| {
            self.run_for(TICK);
            answer.try_recv().ok()
        };
        (0..1000).find_map(poll).expect("an answer")
    }

    pub(super) fn commit(&mut self, command: &[u8]) -> LogIndex {
        let answer = self.propose(command);
        self.wait_for(answer).unwrap().index
    }

    /// Takes a full snapshot.
    pub(super) fn take_snapshot(&mut self) -> LogId {
        let answer = self.node.take_snapshot(self.now);
        self.wait_for(answer).unwrap()
    }

    /// Copies the snapshot of `other` to this node's disk, and lets the applier restore it.
    pub(super) fn restore_from(&mut self, other: &Self) {
        let meta = other.node.group.view.raft().unwrap().snapshot().unwrap();
        let source = other.node.snapshots.open(meta.last).unwrap();
        let mut sink = self.node.snapshots.create(meta).unwrap();
        for number in 0..source.info().chunks() {
            sink.write(&source.read_chunk(number).unwrap()).unwrap();
        }
        sink.finish().unwrap();
        let restore = ToDelivery::Apply(Apply::Restore(meta.clone()));
        self.node.applier.handle(restore);
    }
}
