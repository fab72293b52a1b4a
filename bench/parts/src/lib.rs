//! Runs each component of raft-actor in isolation, in one process, so that `instructions` can count its instructions.
//!
//! - [`protocol`] three Raft instances on one thread
//! - [`codec`] encoding and decoding the frames of a batch
//! - [`storage`] writing a batch to memory, RocksDB or segments
//! - [`node`] whole nodes (proposal queue, protocol, storage, deduplication, delivery)
//!
//! A component is created, warmed up with one run, and then run for a given number of batches of [`BATCH_SIZE`]
//! commands of [`PAYLOAD_BYTES`] random bytes.

pub mod codec;
pub mod node;
pub mod protocol;
pub mod storage;

use processes::CommandGenerator;
use raft_core::{Entry, EntryKind, LogIndex, Term};

/// The size of one command in bytes.
pub const PAYLOAD_BYTES: usize = 256;
/// The default number of commands per batch.
pub const BATCH_SIZE: usize = 64;

/// Generates consecutive entries as a leader does, with commands that are slices of one buffer.
struct EntryGenerator(CommandGenerator);

impl EntryGenerator {
    fn new() -> Self {
        Self(CommandGenerator::new(PAYLOAD_BYTES, false))
    }

    /// Returns `count` entries starting at index `first`.
    fn generate(&self, first: LogIndex, count: usize) -> Vec<Entry> {
        let entry = |index| Entry::new(Term(1), LogIndex(index), EntryKind::Command, self.0.next());
        (first.0..first.0 + count as u64).map(entry).collect()
    }
}
