//! A state machine in two forms: in memory, and with a database. The database is one file, which each commit replaces.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use raft_actor::{
    ApplyError, DiskStateMachine, EntryContext, Fatal, OnDisk, Record, SimpleStateMachine,
    SnapshotWriter, read_snapshot, write_snapshot,
};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Refused if the sum would be negative.
    Add(i64),
    /// Adds 1,000 after this many milliseconds.
    AddLater(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) sum: i64,
    pub(crate) deadline: Option<u64>,
    pub(crate) switches: Vec<(u32, u32)>,
}

impl SimpleStateMachine for Account {
    type Command = Command;
    type Response = i64;

    fn check(&self, _: EntryContext, command: &Command) -> Result<(), ApplyError> {
        match command {
            Command::Add(amount) if self.sum + amount < 0 => {
                Err(ApplyError::new(format!("has {}", self.sum)))
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, at: EntryContext, command: Command) -> i64 {
        match command {
            Command::Add(amount) => self.sum += amount,
            Command::AddLater(ms) => self.deadline = Some(at.log_time_ms + ms),
        }
        self.sum
    }
}

/// What the database of one node has done, and in which method it fails.
#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) commands: usize,
    pub(crate) snapshots: usize,
    pub(crate) last_record_bytes: usize,
    pub(crate) fails_in: &'static str,
    /// The method that finds damage.
    pub(crate) damaged_in: &'static str,
}

#[derive(Clone, Default)]
pub(crate) struct Probe(Arc<Mutex<Calls>>);

impl Probe {
    pub(crate) fn calls(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap()
    }

    pub(crate) fn machine<const VERSION: u32>(&self) -> OnDisk<FileDb<VERSION>> {
        let probe = self.clone();
        OnDisk::with(move |folder| {
            probe.enter("open")?;
            let probe = probe.clone();
            Ok(FileDb {
                probe,
                ..FileDb::open(folder)?
            })
        })
    }

    fn enter(&self, method: &str) -> Result<(), Fatal> {
        if self.calls().damaged_in == method {
            return Err(raft_actor::damaged_database("a wrong checksum").into());
        }
        if self.calls().fails_in == method {
            return Err(format!("no space left in {method}").into());
        }
        Ok(())
    }
}

pub(crate) struct FileDb<const VERSION: u32 = 0> {
    pub(crate) account: Account,
    pub(crate) records: BTreeMap<u64, ByteBuf>,
    file: PathBuf,
    probe: Probe,
}

impl<const VERSION: u32> DiskStateMachine for FileDb<VERSION> {
    type Command = Command;
    type Response = i64;
    type Transaction<'a> = (&'a mut Self, Account);

    fn open(folder: &Path) -> Result<Self, Fatal> {
        let file = folder.join("db");
        let probe = Probe::default();
        let (account, records) = match std::fs::read(&file) {
            Ok(bytes) => rmp_serde::from_slice(&bytes)?,
            Err(_) => Default::default(),
        };
        Ok(Self {
            account,
            records,
            file,
            probe,
        })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        Ok(self
            .records
            .range(from..)
            .take(4)
            .map(|(_, value)| value.to_vec())
            .collect())
    }

    fn begin(&mut self, _: bool) -> Result<Self::Transaction<'_>, Fatal> {
        self.probe.enter("begin")?;
        let account = self.account.clone();
        Ok((self, account))
    }

    fn apply(
        (db, account): &mut Self::Transaction<'_>,
        at: EntryContext,
        command: Command,
    ) -> Result<Result<i64, ApplyError>, Fatal> {
        db.probe.enter("apply")?;
        db.probe.calls().commands += 1;

        // `?` wraps a refusal in a `Fatal`, which must not stop the node.
        Ok(Ok(raft_actor::StateMachine::apply(account, at, command)?))
    }

    fn commit((db, account): Self::Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        db.probe.enter("commit")?;
        db.probe.calls().last_record_bytes = record.value.len();
        assert!(db.records.keys().next_back() < Some(&record.key));
        db.records.insert(record.key, record.value.clone().into());
        for key in &record.obsolete {
            db.records.remove(key).unwrap();
        }
        db.account = account;
        let new = db.file.with_extension("new");
        std::fs::write(&new, rmp_serde::to_vec(&(&db.account, &db.records))?)?;
        Ok(std::fs::rename(new, &db.file)?)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        self.probe.enter("snapshot")?;
        self.probe.calls().snapshots += 1;
        Ok(write_snapshot(&self.account))
    }

    fn check_files(&self) -> std::io::Result<()> {
        self.probe
            .enter("check_files")
            .map_err(std::io::Error::other)
    }

    fn fingerprint(&self) -> Result<Option<raft_actor::FingerprintWriter>, Fatal> {
        Ok(None)
    }

    fn restore(empty: &Path, _: u32, from: &mut dyn Read) -> Result<(), Fatal> {
        let content = (
            read_snapshot::<Account>(from)?,
            BTreeMap::<u64, ByteBuf>::new(),
        );
        Ok(std::fs::write(
            empty.join("db"),
            rmp_serde::to_vec(&content)?,
        )?)
    }

    fn next_deadline((_, account): &mut Self::Transaction<'_>) -> Result<Option<u64>, Fatal> {
        Ok(account.deadline)
    }

    fn on_deadline((_, account): &mut Self::Transaction<'_>, _: EntryContext) -> Result<(), Fatal> {
        account.sum += 1000;
        account.deadline = None;
        Ok(())
    }

    fn supported_version() -> u32 {
        VERSION
    }

    fn version_changed(
        (_, account): &mut Self::Transaction<'_>,
        from: u32,
        to: u32,
    ) -> Result<(), Fatal> {
        account.switches.push((from, to));
        Ok(())
    }
}
