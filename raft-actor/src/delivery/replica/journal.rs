//! The journal: the records that the library stores in the database of a [`DiskStateMachine`](crate::DiskStateMachine).
//!
//! Each batch of entries is one transaction with one record. The record has all results that the state machine has
//! returned, because they cannot be computed again after the database has changed. So a restart can
//! [rebuild](super::replay) the ledger from the snapshot, the log and the records.
//!
//! Invariants:
//! - One record ends exactly at the snapshot, and the later ones follow without a gap. Earlier ones are deleted.
//! - A batch contains only entries that are synced in this node's log, so the database is never ahead of the log.

use std::path::Path;

use bytes::Bytes;
use raft_core::LogIndex;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::Replica;
use crate::machine::disk::copy_file;
use crate::machine::disk::damage::{Damage, damaged_database};
use crate::machine::disk::hook::{DiskHook, DiskTransaction, MachineCall};
use crate::machine::snapshot_file::{CapturedMachine, CapturedState, SnapshotKind};
use crate::machine::stack::DropOnLargeStack;
use crate::machine::{Machine, call_catching_panic, codec};
use crate::{ApplyError, Fatal, NodeFailure, Record, SnapshotCheck, SnapshotWriter};

/// The first byte of a record. A [`BatchRecord`] follows, as MessagePack.
const RECORD_FORMAT: u8 = 1;
/// A batch ends early when its record reaches this size.
const MAX_RECORD_BYTES: usize = 1 << 20;

/// What a replica knows about the records in its database.
#[derive(Default)]
pub(crate) struct Journal {
    /// The last entry of the durable snapshot. Records that end before it are obsolete.
    pub(crate) snapshot_index: LogIndex,
    /// The kind of the snapshot with which the node has started.
    pub(crate) kind_at_start: SnapshotKind,
    /// The size of the records written since this field was last reset. After a start, it includes the replayed bytes.
    pub(crate) new_bytes: u64,
    /// The last entry and the digest of the snapshot, if the database is rebuilt up to it and may give other responses
    /// than before. The record that ends there gets this digest, because a [replay](super::replay) checks it against the
    /// snapshot's ledger.
    pub(super) rebuilt_snapshot: Option<(LogIndex, u128)>,
    /// No record has a lower key.
    lowest_key: u64,
}

/// Describes the entries from `first` through `last`. The record's key is `last`. The record of a restored snapshot has
/// no entries.
#[derive(Serialize, Deserialize)]
pub(super) struct BatchRecord {
    pub(super) first: u64,
    pub(super) last: u64,
    /// The timer's deadline before the batch.
    pub(super) deadline_ms: Option<u64>,
    /// The ledger's digest after the batch.
    pub(super) digest: u128,
    pub(super) results: Vec<CallResult>,
}

/// What a [`MachineCall`] has returned, and the deadline after it.
#[derive(Serialize, Deserialize)]
pub(crate) struct CallResult {
    is_refusal: bool,
    response: ByteBuf,
    deadline_ms: Option<u64>,
}

/// Returns the next few records whose keys are at least `from`.
pub(super) fn read_records(disk: &dyn DiskHook, from: u64) -> Result<Vec<BatchRecord>, Fatal> {
    let mut lowest = from;
    let decode = |value: Vec<u8>| {
        let record = value
            .strip_prefix(&[RECORD_FORMAT])
            .and_then(|body| rmp_serde::from_slice::<BatchRecord>(body).ok())
            .ok_or_else(|| {
                damaged_database("a record is damaged, or comes from a newer program")
            })?;

        if record.last < lowest {
            return Err(
                "`records` must begin at `from`, and follow the numerical order of the keys".into(),
            );
        }
        lowest = record.last.saturating_add(1);
        Ok(record)
    };

    disk.records(from)?.into_iter().map(decode).collect()
}

/// What answers the calls to the state machine while a batch of entries is applied.
pub(crate) enum Batch<'t> {
    /// The state machine itself.
    InMemory,
    /// A transaction, whose results are collected for its record.
    Recording {
        transaction: &'t mut dyn DiskTransaction,
        results: &'t mut Vec<CallResult>,
        bytes: usize,
    },
    /// The record of a batch that the database already contains.
    Replaying(std::vec::IntoIter<CallResult>),
}

impl Batch<'_> {
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Recording { bytes, .. } if *bytes >= MAX_RECORD_BYTES)
    }

    /// Makes a call, and sets `deadline_ms` to the deadline after it.
    #[inline]
    pub(super) fn call(
        &mut self,
        machine: Option<&mut dyn Machine>,
        call: MachineCall<'_>,
        deadline_ms: &mut Option<u64>,
    ) -> Result<Bytes, ApplyError> {
        match self {
            Self::InMemory => {
                let Some(machine) = machine else {
                    return Ok(Bytes::new());
                };

                let mut answer = Ok(Bytes::new());
                match call {
                    MachineCall::Apply(at, command) => answer = machine.apply(at, command),
                    MachineCall::Deadline(at) => machine.on_deadline(at),
                    MachineCall::VersionChanged { from, to, .. } => {
                        machine.version_changed(from, to)
                    }
                }
                *deadline_ms = machine.next_deadline();
                answer
            }
            Self::Recording {
                transaction,
                results,
                bytes,
            } => {
                let answer = transaction.call(call);
                let response = match &answer {
                    Ok(response) => response.to_vec(),
                    Err(error) if error.is_fatal => return answer,
                    Err(refusal) => refusal.reason().into(),
                };
                *deadline_ms = transaction
                    .next_deadline()
                    .map_err(ApplyError::of_database)?;

                *bytes += response.len() + size_of::<CallResult>();
                results.push(CallResult {
                    is_refusal: answer.is_err(),
                    response: ByteBuf::from(response),
                    deadline_ms: *deadline_ms,
                });
                answer
            }
            Self::Replaying(results) => {
                let result = results
                    .next()
                    .ok_or_else(|| ApplyError::fatal("no record"))?;
                *deadline_ms = result.deadline_ms;
                if result.is_refusal {
                    Err(ApplyError::new(String::from_utf8_lossy(&result.response)))
                } else {
                    Ok(result.response.into_vec().into())
                }
            }
        }
    }
}

/// How the transaction of a batch has ended, if the database itself has not failed.
enum TransactionOutcome {
    /// All entries of the batch are committed. The batch can be empty.
    Applied,
    /// The state machine has failed at one entry, and the whole batch is rolled back.
    EntryFailed(NodeFailure),
}

impl Replica {
    /// Calls `call` with the database. A panic becomes an error.
    pub(crate) fn with_database<T>(
        &mut self,
        call: impl FnOnce(&mut Self, &mut dyn DiskHook) -> Result<T, Fatal>,
    ) -> Result<T, String> {
        let mut machine = self.machine.take();
        let library = self.ledger.versions().library;
        let disk = machine.as_mut().and_then(|machine| machine.disk_hook());

        let run = || call(self, disk.ok_or("the state machine has no database")?);
        let result = call_catching_panic(|| codec::with_library_version(library, run));
        self.machine = machine;

        result?.map_err(|error| self.record_error(&error))
    }

    /// Remembers the damage that an error of the database reports, and returns the error's text.
    pub(crate) fn record_error(&mut self, error: &Fatal) -> String {
        self.found_damage = self.found_damage.max(Damage::of(&**error));
        error.to_string()
    }

    /// Returns the damage that commands, reads and checks of the files have found since the last call.
    pub(crate) fn take_damage(&mut self) -> Option<Damage> {
        self.journal.as_ref()?;
        let disk = self.machine.as_mut()?.disk_hook()?;
        self.found_damage.take().or(disk.take_damage())
    }

    /// Implements [`apply_batch`](Self::apply_batch) for a database, and adds advice for the operator to its errors.
    pub(super) fn apply_in_transaction(
        &mut self,
        sync: bool,
        apply: impl FnOnce(&mut Self, &mut Batch<'_>) -> Result<(), NodeFailure>,
    ) -> Result<(), NodeFailure> {
        let first = self.last_applied().index.next();
        let ended = self.with_database(|replica, disk| replica.run_transaction(disk, sync, apply));

        let mut failure = match ended {
            Ok(TransactionOutcome::Applied) => return Ok(()),
            Ok(TransactionOutcome::EntryFailed(failure)) => failure,
            Err(message) => self.database_failure(first, message),
        };
        if let NodeFailure::StateMachine { message, .. } = &mut failure {
            message.push_str(
                ". Correct the cause, and start the node again. Only if its database is damaged, first move `state` out \
                 of its data folder: the node then rebuilds the database, or says what else to do",
            );
        }
        Err(failure)
    }

    /// Commits the effects of the entries that `apply` applies together with their record, or commits nothing.
    ///
    /// # Errors
    /// The database has failed outside of any entry, for example during the commit.
    fn run_transaction(
        &mut self,
        disk: &mut dyn DiskHook,
        sync: bool,
        apply: impl FnOnce(&mut Self, &mut Batch<'_>) -> Result<(), NodeFailure>,
    ) -> Result<TransactionOutcome, Fatal> {
        let mut record = self.empty_record();
        let obsolete = self.find_obsolete_records(disk)?;
        disk.set_version(self.ledger.versions().machine);

        let mut transaction = disk.begin(sync)?;
        let mut batch = Batch::Recording {
            transaction: transaction.as_mut(),
            results: &mut record.results,
            bytes: 0,
        };
        if let Err(failure) = apply(self, &mut batch) {
            // The entry may have made only some of its changes. Dropping the transaction rolls them back.
            return Ok(TransactionOutcome::EntryFailed(failure));
        }

        record.last = self.last_applied().index.0;
        record.digest = self.digest_for_record();
        if record.last < record.first {
            // A record without entries would have the key of the previous record, and would overwrite it.
            return Ok(TransactionOutcome::Applied);
        }
        self.commit(transaction, &record, obsolete)?;

        // Check now that the record can be read. The log is about to be compacted, and then it is too late.
        if sync && read_records(disk, record.last)?.is_empty() {
            return Err(
                "`records` does not return the record that `commit` has just received".into(),
            );
        }
        Ok(TransactionOutcome::Applied)
    }

    /// Returns the digest for a record that ends at the last applied entry.
    fn digest_for_record(&self) -> u128 {
        let rebuilt = self.journal.as_ref().and_then(|it| it.rebuilt_snapshot);
        match rebuilt {
            Some((index, digest)) if index == self.last_applied().index => digest,
            _ => self.ledger.digest(),
        }
    }

    /// Returns the failure of a transaction that began at the entry `first`, if no single entry has caused it.
    fn database_failure(&self, first: LogIndex, mut message: String) -> NodeFailure {
        let last = self.last_applied().index;
        if last > first {
            message += &format!(
                ". The cause can be any of the entries {first} to {last}: after a restart, the node applies them one at \
                 a time, and names the entry that fails"
            );
        }
        NodeFailure::StateMachine {
            index: first,
            message,
        }
    }

    /// Makes the writing of `checkpoint` fail if the database has lost files, because the log must then keep its entries.
    pub(crate) fn check_files(&mut self, mut checkpoint: CapturedState) -> CapturedState {
        if let Err(why) = self.with_database(|_, disk| Ok(disk.check_files()?)) {
            let fail: SnapshotWriter = Box::new(|_| Err(std::io::Error::other(why)));
            checkpoint.machine = Some(CapturedMachine {
                writer: DropOnLargeStack(Some(fail)),
                check: SnapshotCheck::none(),
            });
        }
        checkpoint
    }

    /// Returns a function that writes the first state in `file` as a snapshot.
    pub(crate) fn first_state(&mut self, file: &Path) -> Result<SnapshotWriter, String> {
        match self.journal {
            Some(_) => self.with_database(|_, disk| disk.first_state(file)),
            None => copy_file(file).map_err(|error| error.to_string()),
        }
    }

    fn empty_record(&self) -> BatchRecord {
        let last = self.last_applied().index.0;
        BatchRecord {
            first: last + 1,
            last,
            deadline_ms: self.deadline_ms,
            digest: self.ledger.digest(),
            results: Vec::new(),
        }
    }

    /// Returns the keys of a few records that end before the snapshot.
    fn find_obsolete_records(&mut self, disk: &dyn DiskHook) -> Result<Vec<u64>, Fatal> {
        let journal = match &mut self.journal {
            Some(journal) if journal.lowest_key < journal.snapshot_index.0 => journal,
            _ => return Ok(Vec::new()),
        };

        let keys: Vec<_> = read_records(disk, journal.lowest_key)?
            .into_iter()
            .map(|record| record.last)
            .filter(|key| *key < journal.snapshot_index.0)
            .collect();
        if keys.is_empty() {
            journal.lowest_key = journal.snapshot_index.0;
        }
        Ok(keys)
    }

    fn commit(
        &mut self,
        transaction: Box<dyn DiskTransaction + '_>,
        record: &BatchRecord,
        obsolete: Vec<u64>,
    ) -> Result<(), Fatal> {
        let mut value = vec![RECORD_FORMAT];
        rmp_serde::encode::write(&mut value, record)?;

        if let Some(journal) = &mut self.journal {
            journal.new_bytes += value.len() as u64;
            if let Some(key) = obsolete.last() {
                journal.lowest_key = key + 1;
            }
        }

        transaction.commit(&Record {
            key: record.last,
            value,
            obsolete,
        })
    }

    /// Checks the records of a database that was just restored, and makes one of them end at the snapshot.
    pub(super) fn adopt_restored_database(&mut self) -> Result<(), String> {
        let empty = self.empty_record();
        if let Some(journal) = &mut self.journal {
            journal.snapshot_index = LogIndex(empty.last);
            journal.lowest_key = 0;
        }

        let is_first_state = empty.last == 1;
        self.with_database(|replica, disk| {
            match read_records(disk, empty.last)?.as_slice() {
                [] => replica.commit(disk.begin(true)?, &empty, Vec::new())?,
                [own] if own.last == empty.last && own.digest == empty.digest => {}
                _ if is_first_state => replica.replace_records(disk, &empty)?,
                _ => {
                    // The next start must not continue with this database.
                    disk.clear()?;
                    return Err("it contains later transactions: `snapshot` must pin the state before it returns".into());
                }
            }
            replica.read_deadline(disk)
        })
    }

    /// Deletes the records that an earlier cluster has left in a first state, and stores the record `own`.
    fn replace_records(&mut self, disk: &mut dyn DiskHook, own: &BatchRecord) -> Result<(), Fatal> {
        let mut keys = Vec::new();
        let mut next = 0;
        loop {
            let records = read_records(disk, next)?;
            let Some(newest) = records.last() else {
                break;
            };
            next = newest.last + 1;
            keys.extend(records.iter().map(|record| record.last));
        }

        // Each commit must store a record, but an old record may have the key of `own`. So the commit that deletes the
        // old records stores a temporary record.
        let temporary = BatchRecord {
            last: next,
            ..self.empty_record()
        };
        self.commit(disk.begin(false)?, &temporary, keys)?;
        self.commit(disk.begin(true)?, own, vec![next])?;
        self.journal.get_or_insert_default().lowest_key = 0;
        Ok(())
    }

    /// Asks the database for its deadline, without which an idle cluster would fire no timer.
    pub(super) fn read_deadline(&mut self, disk: &mut dyn DiskHook) -> Result<(), Fatal> {
        // A replay may have passed a switch since `with_database` has selected the version.
        let library = self.ledger.versions().library;
        let read = || disk.begin(false)?.next_deadline();
        self.deadline_ms = codec::with_library_version(library, read)?;
        Ok(())
    }
}
