//! A database in memory, in which a [`CountingMachine`] can keep its state as a `DiskStateMachine` does.
//!
//! It keeps only the promises that the library may rely on: a transaction is atomic, and a power failure loses only the
//! newest transactions. A synced transaction and all earlier transactions survive.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use processes::Random;
use raft_actor::simulation::{DiskHook, DiskTransaction, MachineCall};
use raft_actor::{ApplyError, BytesStateMachine, Fatal, Record};

use crate::events::Event;
use crate::history::SharedHistory;
use crate::machine::{CountingMachine, State, read_numbers};

/// How many records one call returns. The number is small, so that the library needs several calls.
const RECORDS_PER_CALL: usize = 4;

#[derive(Clone, Default)]
struct Contents {
    state: State,
    records: BTreeMap<u64, Vec<u8>>,
}

impl Contents {
    fn write(&mut self, state: State, record: &Record) {
        self.state = state;
        self.records.insert(record.key, record.value.clone());
        for key in &record.obsolete {
            self.records.remove(key);
        }
    }
}

/// The database of one host. It survives the node's process.
pub(crate) struct Database {
    history: SharedHistory,
    random: Random,
    /// `None` before the first start, and after an interrupted restore.
    current: Option<Contents>,
    synced: Contents,
    /// The transactions that lead from `synced` to `current`.
    unsynced: Vec<(State, Record)>,
    pub(crate) ignores_sync: bool,
    /// Whether operations fail at random.
    pub(crate) is_faulty: bool,
    /// Whether an operation has failed in a way that must stop the current process.
    pub(crate) has_failed: bool,
    has_failed_snapshot: bool,
    /// Whether every full snapshot fails.
    pub(crate) is_full: bool,
}

/// A handle to a database, shared by its host and the state machine.
#[derive(Clone)]
pub(crate) struct SharedDatabase(Arc<Mutex<Database>>);

impl SharedDatabase {
    pub(crate) fn new(history: SharedHistory, seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Database {
            history,
            random: Random::new(seed),
            current: None,
            synced: Contents::default(),
            unsynced: Vec::new(),
            ignores_sync: false,
            is_faulty: false,
            has_failed: false,
            has_failed_snapshot: false,
            is_full: false,
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Database> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Database {
    /// Returns the last entry that the database contains.
    pub(crate) fn last_key(&self) -> Option<u64> {
        self.current.as_ref()?.records.keys().next_back().copied()
    }

    /// Returns the state after the last committed transaction.
    pub(crate) fn stored_state(&self) -> Option<State> {
        Some(self.current.as_ref()?.state)
    }

    /// Simulates the end of the process. Half of the time, the power fails as well.
    pub(crate) fn end_process(&mut self) {
        if !self.unsynced.is_empty() && self.random.permille(500) {
            let count = self.unsynced.len() as u64;
            let any = self.random.below(count);
            let kept = self.random.pick(&[0, any, count - 1]);
            self.unsynced.truncate(kept as usize);
            self.sync();
            self.current = Some(self.synced.clone());
            self.count(Event::TransactionsLost);
        }
    }

    /// Returns the records in the encoding of a snapshot, where they follow the state.
    pub(crate) fn snapshot(&mut self) -> io::Result<Vec<u8>> {
        // After a second failure, the library would wait for longer than a cluster may take to recover.
        if self.is_full || self.is_faulty && !self.has_failed_snapshot && self.random.permille(30) {
            self.has_failed_snapshot = true;
            self.count(Event::FullSnapshotFailed);
            return Err(io::Error::other("the disk is full"));
        }
        self.count(Event::FullSnapshotTaken);
        let mut bytes = Vec::new();
        for (key, value) in self.current.iter().flat_map(|it| &it.records) {
            bytes.extend(
                [*key, value.len() as u64]
                    .map(u64::to_be_bytes)
                    .as_flattened(),
            );
            bytes.extend(value);
        }
        Ok(bytes)
    }

    /// Replaces the contents with `state` and the records in `from`. The snapshot of a state in memory has no records.
    pub(crate) fn restore(&mut self, state: State, from: &mut dyn Read) -> io::Result<()> {
        self.replace(None);
        self.fail_at_random(15_000, Event::RestoreInterrupted)?;
        let mut records = BTreeMap::new();
        while let Ok([key, len]) = read_numbers(from) {
            from.read_exact(records.entry(key).or_insert(vec![0; len as usize]))?;
        }
        self.replace(Some(Contents { state, records }));
        // The process can also end before the library has added its record.
        self.fail_at_random(10_000, Event::RestoreInterrupted)?;
        self.count(Event::DatabaseRestored);
        Ok(())
    }

    fn replace(&mut self, contents: Option<Contents>) {
        self.unsynced.clear();
        self.synced = contents.clone().unwrap_or_default();
        self.current = contents;
    }

    fn commit(&mut self, state: State, record: &Record, sync: bool) -> Result<(), Fatal> {
        if self.last_key().is_some_and(|last| last >= record.key) {
            return Err(format!("the key {} is not the highest", record.key).into());
        }

        self.fail_at_random(25, Event::CommitFailed)?;
        self.current
            .as_mut()
            .ok_or("there is no database")?
            .write(state, record);
        self.unsynced.push((state, record.clone()));
        if sync && !self.ignores_sync {
            self.sync();
        }
        if !record.obsolete.is_empty() {
            self.count(Event::RecordsDeleted);
        }

        // A commit that reports an error may still have taken effect.
        Ok(self.fail_at_random(25, Event::CommitFailed)?)
    }

    fn sync(&mut self) {
        for (state, record) in self.unsynced.drain(..) {
            self.synced.write(state, &record);
        }
    }

    fn fail_at_random(&mut self, per_100k: u64, event: Event) -> io::Result<()> {
        if self.is_faulty && self.random.per_100k(per_100k) {
            self.has_failed = true;
            self.count(event);
            return Err(io::Error::other(event.description()));
        }
        Ok(())
    }

    fn count(&self, event: Event) {
        self.history.lock().counts.add(event);
    }
}

impl CountingMachine {
    fn database(&self) -> Result<MutexGuard<'_, Database>, Fatal> {
        Ok(self
            .database
            .as_ref()
            .ok_or("the state is in memory")?
            .lock())
    }

    /// Sets the state to that of the last committed transaction. Returns `false` if there is no database.
    fn load_state(&mut self) -> bool {
        let stored = self
            .database()
            .ok()
            .and_then(|database| database.stored_state());
        self.state = stored.unwrap_or_default();
        stored.is_some()
    }
}

impl DiskHook for CountingMachine {
    fn open(&mut self, _: Option<&Path>) -> Result<bool, Fatal> {
        Ok(self.load_state())
    }

    fn clear(&mut self) -> Result<(), Fatal> {
        self.database()?.replace(Some(Contents::default()));
        self.load_state();
        Ok(())
    }

    fn close(&mut self) {}

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        let database = self.database()?;
        let contents = database.current.as_ref().ok_or("there is no database")?;
        let next = contents.records.range(from..).take(RECORDS_PER_CALL);
        Ok(next.map(|(_, value)| value.clone()).collect())
    }

    fn begin(&mut self, sync: bool) -> Result<Box<dyn DiskTransaction + '_>, Fatal> {
        Ok(Box::new(Transaction {
            machine: self,
            sync,
        }))
    }
}

/// Changes the machine's state in place. Dropping the transaction loads the committed state again.
struct Transaction<'a> {
    machine: &'a mut CountingMachine,
    sync: bool,
}

impl DiskTransaction for Transaction<'_> {
    fn call(&mut self, call: MachineCall<'_>) -> Result<Bytes, ApplyError> {
        let mut answer = Ok(Bytes::new());
        match call {
            MachineCall::Apply(at, command) => answer = self.machine.apply(at, command),
            MachineCall::Deadline(at) => self.machine.on_deadline(at),
            MachineCall::VersionChanged { from, to, .. } => self.machine.version_changed(from, to),
        }
        let mut database = self.machine.database().map_err(ApplyError::fatal)?;
        let written = database.fail_at_random(25, Event::CallFailed);
        written.map_err(ApplyError::fatal).and(answer)
    }

    fn next_deadline(&mut self) -> Result<Option<u64>, Fatal> {
        Ok(self.machine.state.deadlines.next())
    }

    fn commit(self: Box<Self>, record: &Record) -> Result<(), Fatal> {
        self.machine
            .database()?
            .commit(self.machine.state, record, self.sync)
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        self.machine.load_state();
    }
}
