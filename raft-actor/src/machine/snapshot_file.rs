//! The content of a snapshot file: the ledger (the replicated record of sessions and proposal outcomes), and then the
//! data of the state machine.
//!
//! ```text
//! version (1 byte) │ content (1 byte) │ cluster (16 bytes) │ length of the ledger (8 bytes) │ ledger │ state machine …
//! ```
//!
//! The content is 0 without a state machine, 1 with one, and 2 in a [checkpoint](super::checkpoints), which ends after
//! the ledger. The storage checks each chunk of the file. Numbers are big-endian.
//!
//! Invariant: this module makes no copy of the whole file or the whole state in memory. It does hold the whole ledger,
//! whose size is limited.

use std::io::{self, Read, Write};
use std::ops::Range;

use bytes::{Buf, Bytes};
use raft_core::{ClusterId, LogId, LogIndex, SnapshotMeta, Term};
use raft_net::{ChunkSource, SnapshotOffer};
use raft_storage::{CHUNK_BYTES, SnapshotSink, SnapshotSource, Snapshots, StorageError};

use crate::ledger::{Ledger, Versions};
use crate::machine::call_catching_panic;
use crate::machine::check::VerifyFn;
use crate::machine::disk::damage::{Damage, StateError};
use crate::machine::stack::DropOnLargeStack;
use crate::machine::{
    SnapshotCheck, SnapshotWriter, TaskSpawner, stack, with_versions, write_and_check,
};

/// The version of the snapshot file format.
const FORMAT_VERSION: u8 = 1;
/// The length of the fixed header at the start of a snapshot file, in bytes.
const HEADER_LEN: usize = 26;
/// The value of the header's byte "content" in a checkpoint.
const CHECKPOINT: u8 = 2;
/// The place of the cluster id in the header.
const CLUSTER_BYTES: Range<usize> = 2..18;
/// The maximum size of the ledger (the record of sessions and proposal outcomes) that is read from a snapshot.
/// Sessions, outcomes and responses are limited to an eighth of this size. The rest is for suppressed log entries,
/// which need 16 bytes for each run of consecutive entries.
const MAX_LEDGER_BYTES: u64 = 1 << 30;

/// Whether a snapshot contains the data of the state machine, if the node has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SnapshotKind {
    #[default]
    Full,
    Checkpoint,
}

/// The replicated state as of one log entry, captured so that it can be written to a snapshot file.
pub(crate) struct CapturedState {
    pub(crate) kind: SnapshotKind,
    /// The cluster to which the state belongs, if known.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) ledger: Ledger,
    pub(crate) machine: Option<CapturedMachine>,
    /// Runs the tasks of the state machine that reads the snapshot back.
    pub(crate) tasks: TaskSpawner,
    /// The worst damage in the database despite which the snapshot is kept.
    pub(crate) tolerated_damage: Option<Damage>,
}

/// A snapshot file that is complete.
#[derive(Debug)]
pub(crate) struct WrittenSnapshot {
    pub(crate) bytes: u64,
    /// The tolerated damage that the file contains.
    pub(crate) finding: Option<StateError>,
}

/// The captured state of the state machine.
pub(crate) struct CapturedMachine {
    pub(crate) writer: DropOnLargeStack<SnapshotWriter>,
    /// Checks whether the state machine can read the written snapshot back.
    pub(crate) check: SnapshotCheck,
}

impl CapturedState {
    /// The index of the last entry that the captured state includes.
    pub(crate) fn last_index(&self) -> LogIndex {
        self.ledger.last_applied().index
    }

    /// Writes the state to a new file, and reads it back if the state machine has a check. Blocks until that is done.
    ///
    /// # Errors
    /// Returns an error from the storage or the state machine, or the reason why the file cannot be read back. The file
    /// is removed on error.
    pub(crate) fn write(
        self,
        snapshots: &dyn Snapshots,
        meta: &SnapshotMeta,
    ) -> Result<WrittenSnapshot, StateError> {
        let mut sink = self.create_file(snapshots, meta).map_err(error_text)?;

        let versions = self.ledger.versions();
        let written = match self.machine {
            Some(machine) => machine.write(sink.as_mut(), versions, self.tolerated_damage)?,
            None => WrittenMachine::default(),
        };
        let bytes = sink.finish().map_err(error_text)?.bytes;

        // The log is compacted after this call. A snapshot that cannot be read would then be the only copy of the state.
        if let Some(verify) = written.verify
            && let Err(why) = self
                .tasks
                .run(|| read_back(snapshots, meta.last, versions, verify))
        {
            snapshots.remove(meta.last).map_err(error_text)?;
            return Err(format!(
                "{UNREADABLE_SNAPSHOT_ERROR}: {why}. The log keeps its entries. Correct the code that serializes the state"
            ).into());
        }

        Ok(WrittenSnapshot {
            bytes,
            finding: written.finding,
        })
    }

    /// Creates the file, and writes the header and the ledger. Dropping the sink before it is finished removes the file.
    fn create_file(
        &self,
        snapshots: &dyn Snapshots,
        meta: &SnapshotMeta,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        let (mut sink, content) = match self.kind {
            SnapshotKind::Full => (snapshots.create(meta)?, u8::from(self.machine.is_some())),
            SnapshotKind::Checkpoint => (snapshots.create_checkpoint(meta)?, CHECKPOINT),
        };

        let ledger = self.ledger.encode();
        let cluster = self.cluster.map_or(0, |cluster| cluster.0);
        let mut header = vec![FORMAT_VERSION, content];
        header.extend(cluster.to_be_bytes());
        header.extend((ledger.len() as u64).to_be_bytes());

        sink.write(&header)?;
        sink.write(&ledger)?;
        Ok(sink)
    }
}

/// What remains to do and to report after the state machine has written its data.
#[derive(Default)]
struct WrittenMachine {
    /// Reads the data back, if the state machine has a check.
    verify: Option<VerifyFn>,
    /// The tolerated damage that the data contains.
    finding: Option<StateError>,
}

impl CapturedMachine {
    /// Appends the state machine's data to `sink`, in the encoding of these `versions`.
    ///
    /// # Errors
    /// The state machine has failed, or has found worse damage in its database than `tolerated`.
    fn write(
        mut self,
        sink: &mut dyn SnapshotSink,
        versions: Versions,
        tolerated: Option<Damage>,
    ) -> Result<WrittenMachine, StateError> {
        let Some(write_state) = self.writer.0.take() else {
            return Ok(WrittenMachine::default());
        };

        let mut output = SinkWriter {
            sink,
            bytes_written: 0,
        };
        let mut finding = None;
        let result = stack::with_large_stack(|| {
            with_versions(versions, || {
                write_and_check(self.check, || {
                    if let Err(error) = write_state(&mut output) {
                        let error = classify_write_error(error.into(), output.bytes_written);
                        if !is_tolerated(&error, tolerated) {
                            return Err(error);
                        }
                        finding = Some(error);
                    }
                    Ok(())
                })
            })
        });

        let verify = result.map_err(|error: StateError| StateError {
            message: format!("the state machine reported an error: {error}"),
            ..error
        })?;
        Ok(WrittenMachine { verify, finding })
    }
}

/// Treats damage that has prevented a copy as [`Damage::File`], which is never tolerated.
fn classify_write_error(mut error: StateError, bytes_written: u64) -> StateError {
    if bytes_written == 0 && error.damage.is_some() {
        error.damage = Some(Damage::File);
    }
    error
}

/// Whether a snapshot is kept although its writer has returned `error`. That is the case only if the error reports
/// damage that is no worse than `tolerated`.
fn is_tolerated(error: &StateError, tolerated: Option<Damage>) -> bool {
    match (error.damage, tolerated) {
        (Some(damage), Some(tolerated)) => damage <= tolerated,
        _ => false,
    }
}

/// Passes the state machine's data in the snapshot that ends at `last` to `verify`. A panic becomes an error.
fn read_back(
    snapshots: &dyn Snapshots,
    last: LogId,
    versions: Versions,
    verify: VerifyFn,
) -> Result<(), String> {
    let mut data = open(snapshots, last)?
        .machine_reader
        .ok_or("it has no state machine")?;

    call_catching_panic(|| with_versions(versions, || verify(&mut data)))?
        .map_err(|error| error.to_string())
}

/// The error for a snapshot that was written and cannot be read.
pub(crate) const UNREADABLE_SNAPSHOT_ERROR: &str = "the state machine cannot read its own snapshot";

pub(crate) fn error_text(error: StorageError) -> String {
    error.to_string()
}

struct SinkWriter<'s> {
    sink: &'s mut dyn SnapshotSink,
    bytes_written: u64,
}

impl Write for SinkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sink.write(bytes).map_err(io::Error::other)?;
        self.bytes_written += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the content of a snapshot, chunk by chunk.
pub(crate) struct SnapshotContentReader {
    source: Box<dyn SnapshotSource>,
    next: u64,
    chunk: Bytes,
    /// If the next chunk was partly read and then freed, the number of unread bytes at its end.
    unread_bytes: Option<usize>,
}

impl SnapshotContentReader {
    /// Frees the buffered chunk, which the next read loads again. This saves memory if a subscriber never reads the
    /// snapshot.
    fn without_cached_chunk(mut self) -> Self {
        let unread = self.chunk.len();
        self.chunk = Bytes::new();

        if unread > 0 {
            self.unread_bytes = Some(unread);
            self.next -= 1;
        } else {
            self.unread_bytes = None;
        }
        self
    }
}

impl Read for SnapshotContentReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            if self.next >= self.source.info().chunks() {
                return Ok(0);
            }
            self.chunk = self
                .source
                .read_chunk(self.next)
                .map_err(io::Error::other)?;
            self.next += 1;
            if let Some(unread) = self.unread_bytes.take() {
                self.chunk.advance(self.chunk.len() - unread);
            }
        }

        let len = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}

/// A snapshot file that has been read up to the start of the state machine's data.
pub(crate) struct OpenedSnapshot {
    pub(crate) kind: SnapshotKind,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) ledger: Ledger,
    /// A reader for the data of the state machine, if the snapshot contains any.
    pub(crate) machine_reader: Option<SnapshotContentReader>,
}

/// Reads the header and the ledger. Returns the ledger, the byte "content" and the cluster.
pub(crate) fn read_start(from: &mut dyn Read) -> io::Result<(Ledger, u8, u128)> {
    let mut header = [0; HEADER_LEN];
    from.read_exact(&mut header)?;
    let mut header = header.as_slice();
    let version = header.get_u8();
    let content = header.get_u8();
    let cluster = header.get_u128();
    let len = header.get_u64();
    if version != FORMAT_VERSION || content > CHECKPOINT || len > MAX_LEDGER_BYTES {
        return Err(io::Error::other(
            "this program does not support its version",
        ));
    }

    let mut ledger = Vec::new();
    if from.take(len).read_to_end(&mut ledger)? as u64 != len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let ledger = Ledger::decode(&ledger).map_err(io::Error::other)?;
    Ok((ledger, content, cluster))
}

/// What follows the ledger in a snapshot.
#[derive(Clone, Copy, Debug)]
pub enum SnapshotRest {
    /// The data of the state machine, as of this entry.
    State(LogId),
    /// Nothing, because the program has no state machine.
    NoMachine,
    /// Nothing, because the snapshot is a checkpoint.
    Checkpoint,
}

/// Reads the content of a snapshot up to the data of the state machine.
///
/// # Errors
/// `from` has failed, or its content is incomplete or has an unknown format.
pub fn skip_to_state(from: &mut dyn Read) -> io::Result<SnapshotRest> {
    Ok(match read_start(from)? {
        (_, 0, _) => SnapshotRest::NoMachine,
        (_, CHECKPOINT, _) => SnapshotRest::Checkpoint,
        (ledger, ..) => SnapshotRest::State(ledger.last_applied()),
    })
}

/// Opens the snapshot whose last entry is `last`, and reads its ledger of sessions and proposal outcomes.
///
/// # Errors
/// Fails if the file is damaged or has an unknown format.
pub(crate) fn open(snapshots: &dyn Snapshots, last: LogId) -> Result<OpenedSnapshot, String> {
    let source = snapshots.open(last).map_err(error_text)?;
    let mut reading = SnapshotContentReader {
        source,
        next: 0,
        chunk: Bytes::new(),
        unread_bytes: None,
    };

    let (ledger, content, cluster) = read_start(&mut reading).map_err(|error| error.to_string())?;
    let applied = ledger.last_applied();
    if applied != last && substitute_id(applied.index) != last {
        return Err(format!("its bookkeeping ends at another entry, {applied}"));
    }

    Ok(OpenedSnapshot {
        kind: match content {
            CHECKPOINT => SnapshotKind::Checkpoint,
            _ => SnapshotKind::Full,
        },
        cluster: (cluster != 0).then_some(ClusterId(cluster)),
        ledger,
        machine_reader: (content == 1).then(|| reading.without_cached_chunk()),
    })
}

/// Reads the whole snapshot whose last entry is `last`, and returns the damage in it, if there is any.
pub(crate) fn find_damage(snapshots: &dyn Snapshots, last: LogId) -> Option<StorageError> {
    let read = snapshots.open(last).and_then(|source| {
        (0..source.info().chunks()).try_for_each(|number| source.read_chunk(number).map(drop))
    });
    read.err()
        .filter(|error| matches!(error, StorageError::Damaged { .. }))
}

/// Returns the size in bytes of the snapshot whose last entry is `last`, or 0 if it cannot be opened.
pub(crate) fn size_bytes(snapshots: &dyn Snapshots, last: LogId) -> u64 {
    snapshots.open(last).map_or(0, |source| source.info().bytes)
}

/// A snapshot file that is being sent to a peer.
pub(crate) struct OutgoingSnapshot {
    pub(crate) source: Box<dyn SnapshotSource>,
    /// The current id of the cluster, which is sent instead of the id in the file. The two ids differ after a recovery.
    /// The node cannot just take a new snapshot with the new id: that needs a new commit, and the commit may need the
    /// follower that waits for the snapshot.
    pub(crate) cluster: Option<ClusterId>,
}

impl OutgoingSnapshot {
    /// Returns the description of the snapshot that is sent to the receiver before the transfer.
    pub(crate) fn to_offer(&self, message: raft_core::InstallSnapshot) -> SnapshotOffer {
        let info = self.source.info();
        SnapshotOffer {
            message,
            id: info.id,
            bytes: info.bytes,
            chunk_bytes: CHUNK_BYTES as u32,
        }
    }
}

impl ChunkSource for OutgoingSnapshot {
    fn chunk(&mut self, number: u64) -> Result<Bytes, String> {
        let chunk = self.source.read_chunk(number).map_err(error_text)?;
        let has_header = number == 0 && chunk.len() >= HEADER_LEN;
        let cluster = match self.cluster {
            Some(cluster) if has_header => cluster,
            _ => return Ok(chunk),
        };

        let mut chunk = Vec::from(chunk);
        chunk[CLUSTER_BYTES].copy_from_slice(&cluster.0.to_be_bytes());
        Ok(chunk.into())
    }
}

/// The entry at which the snapshot with a cluster's first state ends.
pub(crate) const FIRST_ENTRY: LogId = LogId {
    term: Term(1),
    index: LogIndex(1),
};

/// Returns the id under which the substitute for the snapshot at `index` is stored. No entry has the term 0.
pub(crate) fn substitute_id(index: LogIndex) -> LogId {
    LogId::new(Term(0), index)
}
