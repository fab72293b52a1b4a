//! What operators see while a node waits for a lock on its database.

use std::io::Read;
use std::path::Path;
use std::sync::Mutex;

use crate::common::told;
use crate::conditions::expect_condition;
use raft_actor::{
    ApplyError, DiskStateMachine, EntryContext, Fatal, OnDisk, Raft, Record, SnapshotWriter,
};
use test_cluster::Cluster;
use test_support::http::exchange;
use test_support::{TIMEOUT, wait_for};

static LOCK: Mutex<()> = Mutex::new(());

/// A database without data, whose transactions wait for [`LOCK`].
struct Empty;

impl DiskStateMachine for Empty {
    type Command = ();
    type Response = ();
    type Transaction<'a> = ();

    fn open(_: &Path) -> Result<Self, Fatal> {
        Ok(Self)
    }

    fn records(&self, _: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        Ok(Vec::new())
    }

    fn begin(&mut self, _: bool) -> Result<(), Fatal> {
        drop(LOCK.lock());
        Ok(())
    }

    fn apply((): &mut (), _: EntryContext, (): ()) -> Result<Result<(), ApplyError>, Fatal> {
        Ok(Ok(()))
    }

    fn commit((): (), _: &Record) -> Result<(), Fatal> {
        Ok(())
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        Err("this test takes no snapshot".into())
    }

    fn fingerprint(&self) -> Result<Option<raft_actor::FingerprintWriter>, Fatal> {
        Ok(None)
    }

    fn restore(_: &Path, _: u32, _: &mut dyn Read) -> Result<(), Fatal> {
        Ok(())
    }
}

#[test]
fn the_status_and_readyz_name_a_locked_database() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let places = Cluster::in_folders(1);
    let config = places.config(1);
    let start = Raft::start_with(config, OnDisk::with(Empty::open));
    let raft = runtime.block_on(start).unwrap();
    let serve = raft_http::serve("127.0.0.1:0", &raft, raft_http::Api::new());
    let server = runtime.block_on(serve).unwrap();
    let apply = |raft: Raft| async move { raft.apply::<OnDisk<Empty>>(&()).await };
    runtime.block_on(apply(raft.clone())).unwrap();
    let texts = || {
        let (_, ready) = exchange(server.addresses()[0].port(), "GET /readyz", &[], "").unwrap();
        [ready, told(&["--node", server.url(), "status"]).1]
    };
    let wait_until = |has_warning| {
        let is_right =
            |text: &String| text.contains("end that program's transaction") == has_warning;
        let found = wait_for(TIMEOUT, || texts().iter().all(is_right).then_some(()));
        assert!(found.is_some(), "{:?}", texts());
    };

    let lock = LOCK.lock();
    runtime.spawn(apply(raft.clone()));
    wait_until(true);
    let warnings = runtime.block_on(raft.health()).unwrap().warnings;
    assert_eq!(warnings[0].kind(), "DatabaseLocked");
    expect_condition(server.url(), 1, "stuck", "database locked");
    drop(lock);
    wait_until(false);
    runtime.block_on(raft.shutdown()).unwrap();
}
