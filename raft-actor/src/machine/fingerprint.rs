//! Fingerprints: hashes of a whole state, with which replicas are [compared](crate::group::integrity::compare).
//!
//! Invariants:
//! - A fingerprint does not depend on the order of its rows.
//! - Nodes of different releases compare fingerprints, so the hashes must never change.

use std::collections::BTreeMap;
use std::io;
use std::sync::Weak;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use super::disk::damage::StateError;
use super::pace::{Pace, Pacer};
use super::{call_catching_panic, stack};

#[cfg(test)]
mod tests;
mod value;

pub(crate) use value::with_lost_fields;
pub use value::{fingerprint_in_background, fingerprint_of};

/// The limits that let a fingerprint fit into one frame.
const MAX_PARTS: usize = 400;
const MAX_NAME_BYTES: usize = 100;
/// The part that has the rows of all parts beyond [`MAX_PARTS`].
const OTHER_PARTS: &str = "(other parts)";
/// A row counts as at least this many bytes of work.
const MIN_ROW_BYTES: usize = 64;

pub(crate) type Parts = BTreeMap<String, PartHash>;

/// A function that adds all rows of a pinned state to a [`Fingerprint`]. It runs on a separate thread.
pub type FingerprintWriter = Box<dyn FnOnce(&mut Fingerprint) -> io::Result<()> + Send>;

/// The fingerprint of one part of a state, such as a table or a field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartHash {
    /// The number of rows.
    pub rows: u64,
    /// The sum of the hashes of the rows.
    pub hash: u128,
}

impl PartHash {
    fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// Collects the rows of a state. Two states are equal if each of their parts has the same rows, in any order.
#[derive(Debug, Default)]
pub struct Fingerprint {
    parts: Parts,
    other_parts: PartHash,
    pacer: Pacer,
}

impl Fingerprint {
    /// Adds a row to the named part, such as a table. This method sometimes sleeps, so that hashing does not slow down
    /// the cluster's clients.
    ///
    /// # Errors
    /// The comparison was cancelled. Return this error.
    pub fn add(&mut self, part: &str, row: &[u8]) -> io::Result<()> {
        let hash = XxHash3_128::oneshot(row);
        self.add_rows(part, PartHash { rows: 1, hash });
        self.pacer.pace(row.len().max(MIN_ROW_BYTES))
    }

    /// Does the remaining work at full speed. For internal use only.
    #[doc(hidden)]
    pub fn stop_pausing(&mut self) {
        self.pacer.stop_pausing();
    }

    /// Whether the same rows were added to both fingerprints. For internal use only.
    #[doc(hidden)]
    #[must_use]
    pub fn has_same_rows(&self, other: &Self) -> bool {
        self.parts == other.parts && self.other_parts == other.other_parts
    }

    /// Returns a pacer for work that adds no rows. For internal use only.
    #[doc(hidden)]
    #[must_use]
    pub fn pacer(&self) -> Pacer {
        self.pacer.clone()
    }

    /// Adds the rows of `other`.
    fn merge(&mut self, other: Self) {
        for (part, rows) in other.parts {
            self.add_rows(&part, rows);
        }
        self.other_parts.add(other.other_parts);
    }

    fn add_rows(&mut self, part: &str, rows: PartHash) {
        let name = &part[..part.floor_char_boundary(MAX_NAME_BYTES)];
        match self.parts.get_mut(name) {
            Some(known) => known.add(rows),
            None => {
                self.parts.insert(name.to_owned(), rows);
            }
        }

        if self.parts.len() > MAX_PARTS
            && let Some((_, last)) = self.parts.pop_last()
        {
            self.other_parts.add(last);
        }
    }

    /// Runs `writer` to its end, unless `requester` is dropped. A panic becomes an error. For internal use only.
    #[doc(hidden)]
    pub fn compute(
        writer: FingerprintWriter,
        pace: Option<Pace>,
        requester: Option<Weak<()>>,
    ) -> Result<Parts, StateError> {
        let mut fingerprint = Self {
            pacer: Pacer::new(pace, requester),
            ..Self::default()
        };
        call_catching_panic(|| stack::with_large_stack(|| writer(&mut fingerprint)))??;

        let mut parts = fingerprint.parts;
        if fingerprint.other_parts.rows > 0 {
            parts.insert(OTHER_PARTS.to_owned(), fingerprint.other_parts);
        }
        Ok(parts)
    }
}
