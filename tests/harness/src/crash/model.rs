//! The expected contents of a store: the model shared by the writer and the checker.
//!
//! A writer prints each step before it starts the step, and again once the step is durable. Writes are atomic, so the
//! store is always in one of two states: the acknowledged state, or that state plus the one step in progress.
//!
//! Invariant: an entry's bytes are a function of its term and index, so the model does not need to store them.

use std::collections::BTreeMap;

use raft_core::membership::Configuration;
use raft_core::{
    Entry, EntryKind, HardState, Incarnation, LogId, LogIndex, NodeId, SnapshotMeta, Term,
};
use raft_storage::OpenedStore;
use serde::{Deserialize, Serialize};

use crate::random::Random;

/// A range of consecutive log entries that have the same term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermRun {
    /// The term of all entries in the range.
    pub term: u64,
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry.
    pub last: u64,
}

/// The term and the index of an entry.
pub type Id = (u64, u64);

/// The contents of a store, without the bytes of its entries and its snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreContents {
    /// The current term.
    pub term: u64,
    /// The node that received the vote in the current term.
    pub vote: Option<u64>,
    /// The last entry that the snapshot covers, if there is one.
    pub snapshot: Option<Id>,
    /// The last entry that was removed from the start of the log.
    pub start: Id,
    /// The log entries after `start`, as one index range per term.
    pub runs: Vec<TermRun>,
    /// The number from which [`generate_members`] generated the stored member list, if one is stored.
    pub members: Option<u64>,
    /// The cluster id, once it is recorded.
    pub cluster: Option<u64>,
    /// The log position of each named subscriber.
    pub cursors: BTreeMap<String, u64>,
}

/// One operation that a writer performs on its store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Writes a vote, a truncation and entries in one batch.
    Write {
        /// The new term and vote to persist, if they change.
        hard_state: Option<(u64, Option<u64>)>,
        /// Truncates the log from this index on.
        cut: Option<u64>,
        /// The number of entries to append. They have the term that is current after `hard_state` is applied.
        append: u64,
    },
    /// Combines several `Write` operations in one atomic batch.
    Writes(Vec<Step>),
    /// Updates the metadata of the store.
    Record {
        /// If set, stores the member list that is generated from this number.
        members: Option<u64>,
        /// The cluster id, which is recorded only once.
        cluster: Option<u64>,
        /// The new position of a named subscriber; `None` as the position deletes its cursor.
        cursor: Option<(String, Option<u64>)>,
    },
    /// Takes a snapshot, and removes entries from the start of the log.
    Compact {
        /// The last entry that the snapshot covers.
        last: Id,
        /// The last entry to remove.
        start: Id,
    },
    /// Replaces the whole log with a snapshot, as when one arrives from the leader.
    Install {
        /// The last entry that the snapshot covers.
        last: Id,
    },
}

impl StoreContents {
    /// The last entry's index; 0 for an empty log.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.runs.last().map_or(self.start.1, |run| run.last)
    }

    /// The term of entry `index`, if there is one.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        let contains = |run: &&TermRun| (run.first..=run.last).contains(&index);
        self.runs.iter().find(contains).map(|run| run.term)
    }

    /// Returns the contents that result from `step`.
    #[must_use]
    pub fn after_applying(&self, step: &Step) -> Self {
        let mut state = self.clone();
        match *step {
            Step::Write {
                hard_state,
                cut,
                append,
            } => {
                if let Some((term, vote)) = hard_state {
                    state.term = term;
                    state.vote = vote;
                }
                if let Some(from) = cut {
                    state.truncate_from(from);
                }
                for index in state.last_index() + 1..=state.last_index() + append {
                    state.push_entry(state.term, index);
                }
            }
            Step::Writes(ref steps) => {
                return steps
                    .iter()
                    .fold(state, |state, step| state.after_applying(step));
            }
            Step::Record {
                members,
                cluster,
                ref cursor,
            } => {
                state.members = members.or(state.members);
                state.cluster = cluster.or(state.cluster);
                match cursor.clone() {
                    Some((name, Some(at))) => state.cursors.insert(name, at),
                    Some((name, None)) => state.cursors.remove(&name),
                    None => None,
                };
            }
            Step::Compact { last, start } => {
                state.snapshot = Some(last);
                state.start = start;
                state.runs.retain(|run| run.last > start.1);
                if let Some(run) = state.runs.first_mut() {
                    run.first = run.first.max(start.1 + 1);
                }
            }
            Step::Install { last } => {
                state.snapshot = Some(last);
                state.start = last;
                state.runs.clear();
            }
        }
        state
    }

    fn truncate_from(&mut self, from: u64) {
        self.runs.retain(|run| run.first < from);
        if let Some(run) = self.runs.last_mut() {
            run.last = run.last.min(from - 1);
        }
    }

    /// Appends one entry to the log.
    pub fn push_entry(&mut self, term: u64, index: u64) {
        match self.runs.last_mut() {
            Some(run) if run.term == term && run.last + 1 == index => run.last = index,
            _ => self.runs.push(TermRun {
                term,
                first: index,
                last: index,
            }),
        }
    }

    /// Builds the contents from the metadata that a store reports when it is opened. No entries are read.
    #[must_use]
    pub fn from_opened_store(opened: &OpenedStore) -> Self {
        let OpenedStore {
            recovered,
            identity,
            cursors,
            ..
        } = opened;
        let HardState { term, voted_for } = recovered.hard_state;

        let ends = recovered
            .terms
            .iter()
            .skip(1)
            .map(|id| id.index.0 - 1)
            .chain([recovered.last.index.0]);
        let runs = recovered.terms.iter().zip(ends).map(|(id, last)| TermRun {
            term: id.term.0,
            first: id.index.0,
            last,
        });

        let id = |id: LogId| (id.term.0, id.index.0);
        let cursors = cursors.iter().map(|(name, at)| (name.clone(), at.0));
        Self {
            term: term.0,
            vote: voted_for.map(|node| node.0),
            snapshot: recovered.snapshot.as_ref().map(|meta| id(meta.last)),
            start: id(recovered.log_start),
            runs: runs.collect(),
            members: identity.known.as_ref().map(member_list_version),
            cluster: identity.cluster.map(|cluster| cluster.0 as u64),
            cursors: cursors.collect(),
        }
    }
}

/// Generates the metadata and bytes of the snapshot that ends at entry `last`.
#[must_use]
pub fn generate_snapshot(last: Id) -> (SnapshotMeta, Vec<u8>) {
    let mut random = Random::new(last.0 << 40 ^ last.1 ^ 1 << 63);
    let voters = 1..=1 + random.below(5);
    let meta = SnapshotMeta {
        last: LogId::new(Term(last.0), LogIndex(last.1)),
        configuration: Configuration::of(voters.map(NodeId)).into(),
    };
    let length_max = [100, 30_000, 900_000][random.below(3) as usize];
    let length = random.below(length_max) as usize;
    (meta, bytes(&mut random, length))
}

/// Generates a member list from the number `version`. The same number always yields the same list.
#[must_use]
pub fn generate_members(version: u64) -> Configuration {
    let others = (2..=1 + version % 5).map(|node| (NodeId(node), Incarnation(node.into())));
    let first = (NodeId(1), Incarnation(version.into()));
    Configuration::of_folders([first].into_iter().chain(others))
}

/// Returns the number from which [`generate_members`] generates `found`, or `u64::MAX` if there is no such number.
fn member_list_version(found: &Configuration) -> u64 {
    let first = found.folders().get(&NodeId(1)).copied();
    let version = first.map(|incarnation| incarnation.0 as u64);
    version
        .filter(|version| generate_members(*version) == *found)
        .unwrap_or(u64::MAX)
}

/// Generates the entry for a term and index. Most entries are small commands; a few are large commands,
/// configurations or no-ops.
///
/// The bytes of a command look random and are never zero, so that zeros in a file are always damage.
#[must_use]
pub fn generate_entry(term: u64, index: u64) -> Entry {
    let mut random = Random::new(term << 40 ^ index);
    let (kind, data) = match random.below(128) {
        0 => (EntryKind::Noop, Vec::new()),
        1 => {
            let voters = 1..=1 + random.below(5);
            let encoded = Configuration::of(voters.map(NodeId)).encode();
            (EntryKind::Configuration, encoded.to_vec())
        }
        dice => {
            let length = match dice {
                2 => random.below(60_000),
                3..14 => random.below(3_000),
                _ => random.below(300),
            };
            (EntryKind::Command, bytes(&mut random, length as usize))
        }
    };
    Entry::new(Term(term), LogIndex(index), kind, data.into())
}

fn bytes(random: &mut Random, length: usize) -> Vec<u8> {
    // An iterator over single bytes would take most of the tests' time without optimisation.
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        let word = random.next_u64() | 0x0101_0101_0101_0101;
        bytes.extend_from_slice(&word.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_truncates_and_appends_in_the_new_term() {
        let write = |hard_state, cut, append| Step::Write {
            hard_state,
            cut,
            append,
        };

        let state = StoreContents::default()
            .after_applying(&write(Some((1, Some(1))), None, 5))
            .after_applying(&write(Some((3, None)), Some(4), 2));
        let run = |term, first, last| TermRun { term, first, last };
        assert_eq!(state.runs, [run(1, 1, 3), run(3, 4, 5)]);
        assert_eq!((state.term, state.vote, state.last_index()), (3, None, 5));
        assert_eq!((state.term_at(3), state.term_at(6)), (Some(1), None));

        let record = Step::Record {
            members: Some(7),
            cluster: None,
            cursor: None,
        };
        assert_eq!(state.after_applying(&record).members, Some(7));
        let state = state.after_applying(&Step::Compact {
            last: (3, 4),
            start: (1, 2),
        });
        assert_eq!(state.runs, [run(1, 3, 3), run(3, 4, 5)]);
        let state = state.after_applying(&Step::Install { last: (3, 9) });
        assert_eq!((state.last_index(), state.runs), (9, vec![]));
    }

    #[test]
    fn the_version_of_a_member_list_can_be_recovered() {
        for version in 0..20 {
            assert_eq!(member_list_version(&generate_members(version)), version);
        }
        assert_eq!(member_list_version(&Configuration::default()), u64::MAX);
    }

    #[test]
    fn no_byte_of_a_command_is_zero() {
        for index in 1..500 {
            let entry = generate_entry(2, index);
            assert!(entry.kind != EntryKind::Command || !entry.data.contains(&0));
        }
    }
}
