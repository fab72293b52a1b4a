//! A database in memory, which tests can inspect and change.

use std::any::Any;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, Weak};

use serde::{Deserialize, Serialize};

use super::*;
use crate::{Fatal, FingerprintWriter, Record};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Content {
    /// The time of day of each command.
    pub(super) commands: Vec<Option<u64>>,
    /// The time of day of the last version switch.
    pub(super) switched_at: Option<u64>,
    pub(super) deadline_ms: Option<u64>,
    pub(super) timer_count: u32,
    pub(super) records: BTreeMap<u64, Vec<u8>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) current: Content,
    /// What remains after a power loss.
    pub(super) synced: Content,
    /// The response to every command.
    pub(super) response: u8,
    pub(super) fails_to_commit: bool,
    pub(super) lacks_checksums: bool,
    /// The library version in the last call of `next_deadline`.
    pub(super) deadline_library: Option<u32>,
    /// What a snapshot contains instead of the current content.
    pub(super) snapshot: Option<Content>,
    pub(super) on_restore: Option<Box<dyn FnOnce() + Send>>,
}

/// Clones share their state. The command `[0, n]` sets the timer to `n` tenths of a second.
#[derive(Clone, Default)]
pub(super) struct Database(Arc<Mutex<State>>);

impl Database {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn lose_power(&self) {
        let state = &mut *self.lock();
        state.current = state.synced.clone();
    }

    pub(super) fn replace(&self, content: Content) {
        self.lock().synced = content;
        self.lose_power();
    }
}

impl BytesStateMachine for Database {
    fn apply(&mut self, _: EntryContext, _: &Bytes) -> Result<Bytes, ApplyError> {
        unreachable!("commands run in a transaction")
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = self.lock();
        crate::write_snapshot(state.snapshot.as_ref().unwrap_or(&state.current))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let on_restore = self.lock().on_restore.take();
        on_restore.into_iter().for_each(|call| call());
        self.replace(crate::read_snapshot(from)?);
        Ok(())
    }

    fn disk_hook(&mut self) -> Option<&mut dyn DiskHook> {
        Some(self)
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

impl DiskHook for Database {
    fn open(&mut self, _: Option<&Path>) -> Result<bool, Fatal> {
        Ok(true)
    }

    fn clear(&mut self) -> Result<(), Fatal> {
        self.replace(Content::default());
        Ok(())
    }

    fn close(&mut self) {}

    fn read_handle(&self) -> Option<Weak<dyn Any + Send + Sync>> {
        Some(Arc::downgrade(&self.0) as Weak<_>)
    }

    fn lacks_checksums(&self) -> bool {
        self.lock().lacks_checksums
    }

    fn switch_to_converted(&mut self) -> Result<(), Fatal> {
        self.lock().lacks_checksums = false;
        Ok(())
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        let state = self.lock();
        let records = state.current.records.range(from..);
        Ok(records.map(|(_, value)| value.clone()).collect())
    }

    fn begin(&mut self, sync: bool) -> Result<Box<dyn DiskTransaction + '_>, Fatal> {
        let content = self.lock().current.clone();
        Ok(Box::new(Transaction {
            database: self,
            content,
            sync,
        }))
    }
}

struct Transaction<'a> {
    database: &'a Database,
    content: Content,
    sync: bool,
}

impl DiskTransaction for Transaction<'_> {
    fn call(&mut self, call: MachineCall<'_>) -> Result<Bytes, ApplyError> {
        let content = &mut self.content;
        match call {
            MachineCall::Apply(at, command) => {
                content.commands.push(at.unix_time_ms());
                if let [0, tenths] = command[..] {
                    content.deadline_ms = Some(at.log_time_ms + 100 * u64::from(tenths));
                }
                return Ok(vec![self.database.lock().response].into());
            }
            MachineCall::Deadline(_) => {
                content.deadline_ms = None;
                content.timer_count += 1;
            }
            MachineCall::VersionChanged { at, .. } => content.switched_at = at.unix_time_ms(),
        }
        Ok(Bytes::new())
    }

    fn next_deadline(&mut self) -> Result<Option<u64>, Fatal> {
        self.database.lock().deadline_library = Some(crate::current_library_version());
        Ok(self.content.deadline_ms)
    }

    fn commit(mut self: Box<Self>, record: &Record) -> Result<(), Fatal> {
        let mut state = self.database.lock();
        if state.fails_to_commit {
            return Err("the disk is full".into());
        }
        let records = &mut self.content.records;
        records.retain(|key, _| !record.obsolete.contains(key));
        records.insert(record.key, record.value.clone());
        if self.sync {
            state.synced = self.content.clone();
        }
        state.current = self.content;
        Ok(())
    }
}
