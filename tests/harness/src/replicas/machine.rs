//! The replicated state machine: registers, a counter, and bulk data of any size.
//!
//! The bulk data is stored in chunks behind `Arc`, so taking a snapshot copies only pointers, and later writes do not
//! affect the snapshot. A restore drops the old data before it reads the new data, chunk by chunk.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, SnapshotWriter, StateMachine,
};
use serde::{Deserialize, Serialize};

use crate::linear::INITIAL_VALUE;
use crate::random::Random;

/// The size in bytes of one chunk of the bulk data.
pub const CHUNK_BYTES: usize = 1 << 20;

/// A command of the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets a register.
    Write {
        /// The register to set.
        key: u64,
        /// The register's new value.
        value: u64,
    },
    /// Compare-and-swap: sets a register if it has the expected value.
    Cas {
        /// The register to compare and set.
        key: u64,
        /// The expected value.
        from: u64,
        /// The new value.
        to: u64,
    },
    /// Adds this amount to the counter.
    Add(u64),
    /// Replaces the bulk data with pseudo-random chunks.
    Fill {
        /// The number of chunks.
        chunks: u32,
        /// The seed from which the chunks are generated.
        seed: u64,
    },
    /// Leaves the state unchanged. The text only serves to make the log larger.
    Note(String),
    /// Marks this number as seen. The state machine counts how often each number was marked, which reveals lost and
    /// duplicated commands.
    Mark(u64),
    /// Runs this SQL, and ignores its error. It has an effect only if the state is in SQLite.
    SqlIgnoringErrors(String),
}

/// The state machine's response to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The command has no result.
    Done,
    /// Whether the compare-and-swap found the expected value.
    Swapped(bool),
    /// The value of the counter after the addition.
    Sum(u64),
}

/// The state machine that the test replicas run.
#[derive(Debug, Default)]
pub struct Machine {
    registers: BTreeMap<u64, u64>,
    counter: u64,
    bulk_chunks: Vec<Arc<[u8]>>,
    count_by_number: BTreeMap<u64, u64>,
    /// If set, the next response is deliberately wrong, to simulate divergence.
    corrupt_next_response: Arc<AtomicBool>,
}

#[derive(Serialize, Deserialize)]
struct SnapshotHeader {
    registers: BTreeMap<u64, u64>,
    counter: u64,
    chunks: usize,
    marks: BTreeMap<u64, u64>,
}

/// The result of checking that [`Command::Mark`] was applied exactly once for each number below a bound.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExactlyOnceCheck {
    /// The numbers below the checked bound for which no [`Command::Mark`] was applied.
    pub missing: Vec<u64>,
    /// The numbers for which [`Command::Mark`] was applied more than once.
    pub twice: Vec<u64>,
    /// How many different numbers [`Command::Mark`] was applied for, including those above the checked bound.
    pub all: u64,
}

impl ExactlyOnceCheck {
    pub(super) fn new(count_by_number: &BTreeMap<u64, u64>, bound: u64) -> Self {
        let is_missing = |number: &u64| !count_by_number.contains_key(number);
        let twice = count_by_number.iter().filter(|(_, times)| **times > 1);
        Self {
            missing: (0..bound).filter(is_missing).collect(),
            twice: twice.map(|(number, _)| *number).collect(),
            all: count_by_number.len() as u64,
        }
    }
}

impl Machine {
    /// Creates an empty state. Setting `corrupt_next` makes the next response wrong, which clears the flag.
    #[must_use]
    pub fn new(corrupt_next: Arc<AtomicBool>) -> Self {
        Self {
            corrupt_next_response: corrupt_next,
            ..Self::default()
        }
    }

    /// The value of register `key`.
    #[must_use]
    pub fn register_value(&self, key: u64) -> u64 {
        self.registers.get(&key).copied().unwrap_or(INITIAL_VALUE)
    }

    /// The sum of all [`Command::Add`] amounts.
    #[must_use]
    pub fn counter(&self) -> u64 {
        self.counter
    }

    /// Checks that [`Command::Mark`] was applied for each number below `bound`, and never twice for the same number.
    #[must_use]
    pub fn check_exactly_once(&self, bound: u64) -> ExactlyOnceCheck {
        ExactlyOnceCheck::new(&self.count_by_number, bound)
    }

    /// A hash of the bulk data, for comparing nodes.
    #[must_use]
    pub fn bulk_hash(&self) -> u64 {
        let mut hash = FnvHasher::default();
        self.bulk_chunks.iter().for_each(|chunk| hash.update(chunk));
        hash.0
    }
}

impl StateMachine for Machine {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, _: EntryContext, command: Command) -> Result<Response, ApplyError> {
        let response = match command {
            Command::Write { key, value } => {
                self.registers.insert(key, value);
                Response::Done
            }
            Command::Cas { key, from, to } => {
                let swapped = self.register_value(key) == from;
                if swapped {
                    self.registers.insert(key, to);
                }
                Response::Swapped(swapped)
            }
            Command::Add(by) => {
                let sum = self.counter.checked_add(by);
                self.counter = sum.ok_or_else(|| ApplyError::new("the counter is full"))?;
                Response::Sum(self.counter)
            }
            Command::Fill { chunks, seed } => {
                self.bulk_chunks.clear();
                self.bulk_chunks
                    .extend((0..chunks).map(|n| generate_chunk(seed, n)));
                Response::Done
            }
            Command::Note(_) | Command::SqlIgnoringErrors(_) => Response::Done,
            Command::Mark(number) => {
                *self.count_by_number.entry(number).or_default() += 1;
                Response::Done
            }
        };

        if self.corrupt_next_response.swap(false, Ordering::Relaxed) {
            return Ok(match response {
                Response::Done => Response::Swapped(false),
                Response::Swapped(swapped) => Response::Swapped(!swapped),
                Response::Sum(sum) => Response::Sum(sum ^ 1),
            });
        }
        Ok(response)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let header = SnapshotHeader {
            registers: self.registers.clone(),
            counter: self.counter,
            chunks: self.bulk_chunks.len(),
            marks: self.count_by_number.clone(),
        };
        let bulk = self.bulk_chunks.clone();
        Box::new(move |to: &mut dyn Write| {
            let header = serde_json::to_vec(&header)?;
            to.write_all(&(header.len() as u64).to_be_bytes())?;
            to.write_all(&header)?;
            bulk.iter().try_for_each(|chunk| to.write_all(chunk))
        })
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.bulk_chunks = Vec::new();
        let header = read_header(from)?;
        for _ in 0..header.chunks {
            let mut chunk = vec![0; CHUNK_BYTES];
            from.read_exact(&mut chunk)?;
            self.bulk_chunks.push(chunk.into());
        }
        self.registers = header.registers;
        self.counter = header.counter;
        self.count_by_number = header.marks;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

/// The size limit of a snapshot's header, which holds everything but the bulk data.
const MAX_HEADER_BYTES: u64 = 64 << 20;

fn read_header(from: &mut dyn Read) -> io::Result<SnapshotHeader> {
    let mut len = [0; 8];
    from.read_exact(&mut len)?;
    let len = u64::from_be_bytes(len);
    if len > MAX_HEADER_BYTES {
        return Err(io::Error::other("invalid snapshot header"));
    }
    let mut header = vec![0; len as usize];
    from.read_exact(&mut header)?;
    Ok(serde_json::from_slice(&header)?)
}

/// Reads a snapshot in constant memory, and returns its number of chunks, their hash, and the counter.
pub fn summarize_snapshot(from: &mut dyn Read) -> io::Result<(usize, u64, u64)> {
    let header = read_header(from)?;
    let mut hash = FnvHasher::default();
    let mut piece = vec![0; CHUNK_BYTES];
    for _ in 0..header.chunks {
        from.read_exact(&mut piece)?;
        hash.update(&piece);
    }
    match from.read(&mut piece)? {
        0 => Ok((header.chunks, hash.0, header.counter)),
        _ => Err(io::Error::other("extra bytes after the snapshot")),
    }
}

/// Generates chunk `n` of the bulk data for `seed`. Replicas of released versions must generate the same bytes.
pub(super) fn generate_chunk(seed: u64, n: u32) -> Arc<[u8]> {
    let mut random = Random::from_state(seed ^ u64::from(n) << 32);
    let mut bytes = Vec::with_capacity(CHUNK_BYTES);
    while bytes.len() < CHUNK_BYTES {
        bytes.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    bytes.into()
}

/// A fast, non-cryptographic hash, based on FNV-1a with eight bytes at a time.
#[derive(Debug)]
pub struct FnvHasher(pub u64);

impl Default for FnvHasher {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl FnvHasher {
    /// Feeds `bytes` into the hash. The result depends on how the input is split, unless all pieces but the last are
    /// multiples of 8 bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.mix(*word, 8);
        }
        if !rest.is_empty() {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            self.mix(word, rest.len() as u64);
        }
    }

    fn mix(&mut self, word: [u8; 8], length: u64) {
        let word = u64::from_le_bytes(word) ^ length << 56;
        self.0 = (self.0 ^ word).wrapping_mul(0x0000_0100_0000_01b3);
        self.0 ^= self.0 >> 29;
    }

    /// Hashes `bytes` in one call.
    #[must_use]
    pub fn hash_bytes(bytes: &[u8]) -> u64 {
        let mut hash = Self::default();
        hash.update(bytes);
        hash.0
    }
}

#[cfg(test)]
mod tests {
    use raft_actor::{LogIndex, Term};

    use super::*;

    const ENTRY_CONTEXT: EntryContext = EntryContext::new(LogIndex(1), Term(1), 0);

    #[test]
    fn restoring_a_snapshot_yields_the_state_at_its_capture() {
        let mut machine = Machine::default();
        let mut apply =
            |command| StateMachine::apply(&mut machine, ENTRY_CONTEXT, command).unwrap();
        assert_eq!(apply(Command::Add(3)), Response::Sum(3));
        apply(Command::Write { key: 1, value: 7 });
        let cas = |from| Command::Cas {
            key: 1,
            from,
            to: 9,
        };
        assert_eq!(apply(cas(8)), Response::Swapped(false));
        assert_eq!(apply(cas(7)), Response::Swapped(true));
        apply(Command::Fill { chunks: 3, seed: 5 });
        for number in [1, 1, 3] {
            assert_eq!(apply(Command::Mark(number)), Response::Done);
        }

        let captured = StateMachine::snapshot(&machine);
        let hash = machine.bulk_hash();
        // A command applied after the capture must not appear in the snapshot.
        StateMachine::apply(&mut machine, ENTRY_CONTEXT, Command::Add(1)).unwrap();
        let mut written = Vec::new();
        captured(&mut written).unwrap();
        assert_eq!(
            summarize_snapshot(&mut written.as_slice()).unwrap(),
            (3, hash, 3)
        );

        let mut other = Machine::default();
        StateMachine::restore(&mut other, &mut written.as_slice()).unwrap();
        assert_eq!((other.register_value(1), other.counter()), (9, 3));
        assert_eq!(other.bulk_hash(), hash);
        let marks = ExactlyOnceCheck {
            missing: vec![0, 2],
            twice: vec![1],
            all: 2,
        };
        assert_eq!(other.check_exactly_once(3), marks);
        assert!(StateMachine::restore(&mut other, &mut &written[..CHUNK_BYTES]).is_err());
    }

    #[test]
    fn exactly_one_response_is_corrupted() {
        let corrupt_next = Arc::new(AtomicBool::new(true));
        let mut machine = Machine::new(Arc::clone(&corrupt_next));
        let mut add = || StateMachine::apply(&mut machine, ENTRY_CONTEXT, Command::Add(2)).unwrap();
        assert_eq!([add(), add()], [Response::Sum(3), Response::Sum(4)]);
    }
}
