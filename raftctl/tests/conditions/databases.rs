//! The conditions that only a member with a database can have.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use raft_actor::{
    ApplyError, DiskStateMachine, EntryContext, Fatal, IsCancelled, OnDisk, Record, SnapshotWriter,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::cluster::{Faults, Scenario};

const RECORDS_FILE: &str = "records.json";

/// More space than any disk has.
const PEBIBYTE: u64 = 1 << 50;

#[derive(Serialize, Deserialize)]
enum Command {
    Kept,
    Removed,
}

/// [`Command`] in the next release.
#[derive(Serialize, Deserialize)]
enum ReducedCommand {
    Kept,
}

/// Stores only the library's records. Its commands have the type `C`, and a snapshot needs `SNAPSHOT_BYTES` of disk space.
struct Database<C, const SNAPSHOT_BYTES: u64 = 0> {
    records: BTreeMap<u64, Vec<u8>>,
    folder: PathBuf,
    faults: Arc<Faults>,
    command: PhantomData<C>,
}

impl<C, const SNAPSHOT_BYTES: u64> Database<C, SNAPSHOT_BYTES>
where
    C: Serialize + DeserializeOwned + Send + 'static,
{
    fn machine(faults: Arc<Faults>) -> OnDisk<Self> {
        OnDisk::with(move |folder| {
            Ok(Self {
                faults: Arc::clone(&faults),
                ..Self::open(folder)?
            })
        })
    }

    fn write_to(&self, folder: &Path) -> Result<(), Fatal> {
        let bytes = serde_json::to_vec(&self.records)?;
        Ok(fs::write(folder.join(RECORDS_FILE), bytes)?)
    }
}

impl<C, const SNAPSHOT_BYTES: u64> DiskStateMachine for Database<C, SNAPSHOT_BYTES>
where
    C: Serialize + DeserializeOwned + Send + 'static,
{
    type Command = C;
    type Response = ();
    type Transaction<'a> = &'a mut Self;

    fn open(folder: &Path) -> Result<Self, Fatal> {
        let file = folder.join(RECORDS_FILE);
        let records = if file.exists() {
            serde_json::from_slice(&fs::read(file)?)?
        } else {
            BTreeMap::new()
        };

        Ok(Self {
            records,
            folder: folder.to_owned(),
            faults: Arc::default(),
            command: PhantomData,
        })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        let records = self.records.range(from..);
        Ok(records.map(|(_, value)| value.clone()).collect())
    }

    fn begin(&mut self, _: bool) -> Result<&mut Self, Fatal> {
        Ok(self)
    }

    fn apply(_: &mut &mut Self, _: EntryContext, _: C) -> Result<Result<(), ApplyError>, Fatal> {
        Ok(Ok(()))
    }

    fn commit(database: &mut Self, record: &Record) -> Result<(), Fatal> {
        database.records.insert(record.key, record.value.clone());
        for key in &record.obsolete {
            database.records.remove(key);
        }
        database.write_to(&database.folder)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        Err("these tests take no snapshot".into())
    }

    fn snapshot_space(_: u64) -> u64 {
        SNAPSHOT_BYTES
    }

    fn fingerprint(&self) -> Result<Option<raft_actor::FingerprintWriter>, Fatal> {
        Ok(None)
    }

    fn restore(_: &Path, _: u32, _: &mut dyn Read) -> Result<(), Fatal> {
        Err("these tests restore no snapshot".into())
    }

    fn lacks_checksums(&self) -> bool {
        self.faults.lacks_checksums.load(SeqCst)
    }

    fn convert(&self, empty: &Path, _: &IsCancelled) -> Result<(), Fatal> {
        self.faults.wait();
        self.faults.lacks_checksums.store(false, SeqCst);
        self.write_to(empty)
    }
}

fn start() -> Scenario {
    let cluster = Scenario::start_machines(|config, _| config, Database::<Command>::machine);
    cluster.apply(Command::Kept);
    for id in 1..=3 {
        cluster.wait_until_applied(id);
    }
    cluster
}

/// Returns a cluster in which node 3 is stopped, and has missed a command that the program of the others no longer has.
fn start_with_removed_command() -> Scenario {
    let mut cluster = start();
    cluster.stop(3);
    cluster.apply(Command::Removed);
    for id in [1, 2] {
        cluster.wait_until_applied(id);
    }

    for id in [1, 2] {
        cluster.restart_with(id, |config| config, Database::<ReducedCommand>::machine);
    }
    cluster
}

#[test]
fn a_node_that_waits_at_a_removed_command_needs_a_rebuild() {
    let mut cluster = start_with_removed_command();
    cluster.restart_with(3, |config| config, Database::<ReducedCommand>::machine);

    let (code, status) = cluster.expect("needs_rebuild", "needs a rebuild");
    assert!(code >= 3, "{status}");
    let advice = "no longer has: run `raftctl compare --trust NODE` with the leader";
    assert!(status.contains(advice), "{status}");
}

#[test]
fn a_lack_of_disk_space_is_named_before_the_rebuild_that_it_prevents() {
    let mut cluster = start_with_removed_command();
    let machine = Database::<ReducedCommand, PEBIBYTE>::machine;
    cluster.restart_with(3, |config| config, machine);

    // Until then, the node is only catching up, which also needs disk space.
    super::wait_for_status(cluster.url(2), "(ProgramTooOld");
    let (code, status) = cluster.expect("needs_disk_space", "needs disk space");
    assert!(code >= 3, "{status}");
    assert!(
        status.contains("Node 3 lacks disk space for a snapshot: free "),
        "{status}"
    );
}

#[test]
fn a_conversion_is_named_while_it_runs() {
    let cluster = start();
    cluster.faults(3).hangs.store(true, SeqCst);
    cluster.faults(3).lacks_checksums.store(true, SeqCst);

    let (_, status) = cluster.expect("converting", "adding checksums");
    assert!(status.contains("serves again afterwards"), "{status}");

    cluster.faults(3).hangs.store(false, SeqCst);
    cluster.expect("healthy", "healthy");
}
