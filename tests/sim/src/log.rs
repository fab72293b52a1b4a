//! The log of a simulated disk, shared by the simulation, the fuzz target `step` and the model check.

use std::collections::VecDeque;

use raft_core::membership::Configuration;
use raft_core::{
    Entry, EntryKind, HardState, LogId, LogIndex, Persist, ReadFailure, Recovered, SnapshotMeta,
};

/// A log in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Log {
    /// The last entry that was compacted.
    pub start: LogId,
    /// The entries after `last_compacted`, without a gap.
    pub entries: VecDeque<Entry>,
}

impl Log {
    /// Returns the id of the last entry, or `last_compacted` if the log is empty.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.entries.back().map_or(self.start, |entry| entry.id)
    }

    /// Returns the entry at `index`, unless it is compacted or beyond the end.
    #[must_use]
    pub fn get(&self, index: LogIndex) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.start.index.0)?.checked_sub(1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Returns the id of the entry at `index`. This also works for the last compacted entry.
    #[must_use]
    pub fn id_at(&self, index: LogIndex) -> Option<LogId> {
        if index == self.start.index {
            return Some(self.start);
        }
        self.get(index).map(|entry| entry.id)
    }

    /// Whether the log contains `entry`, or has compacted its index.
    #[must_use]
    pub fn covers(&self, entry: &Entry) -> bool {
        entry.id.index <= self.start.index || self.get(entry.id.index) == Some(entry)
    }

    /// Returns the log entries that an [`Effect::Read`](raft_core::Effect::Read) requests.
    ///
    /// # Errors
    /// Fails if the entry at `from` is compacted or does not exist.
    pub fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadFailure> {
        if from <= self.start.index {
            return Err(ReadFailure::Compacted);
        }
        let mut bytes = 0;
        let mut index = from;
        let mut entries = Vec::new();
        while index <= through
            && bytes < max_bytes.max(1)
            && let Some(entry) = self.get(index)
        {
            bytes += entry.size_bytes();
            entries.push(entry.clone());
            index = index.next();
        }
        if entries.is_empty() {
            return Err(ReadFailure::Failed(format!("there is no entry {from}")));
        }
        Ok(entries)
    }

    /// Returns the state from which a node with this log starts, with the last `tail` entries in memory.
    #[must_use]
    pub fn recover(
        &self,
        hard_state: HardState,
        snapshot: Option<SnapshotMeta>,
        applied: LogIndex,
        tail: usize,
    ) -> Recovered {
        let mut terms: Vec<LogId> = Vec::new();
        let mut configurations = Vec::new();
        for entry in &self.entries {
            if terms
                .last()
                .is_none_or(|process| process.term < entry.id.term)
            {
                terms.push(entry.id);
            }
            if entry.kind == EntryKind::Configuration {
                let configuration = Configuration::decode(&entry.data).unwrap();
                configurations.push((entry.id.index, configuration));
            }
        }

        let skipped = self.entries.len().saturating_sub(tail);
        Recovered {
            hard_state,
            snapshot,
            log_start: self.start,
            last: self.last(),
            terms,
            configurations,
            tail: self.entries.iter().skip(skipped).cloned().collect(),
            applied,
        }
    }
}

/// Drops each message that reports entries removed by a later write of the same batch, as the real storage does.
pub fn drop_outdated_messages(batch: &mut [Persist]) {
    for i in 0..batch.len() {
        if let Some(cut) = batch[i].removes_log_from() {
            for earlier in &mut batch[..i] {
                earlier.then.drop_claims_from(cut);
            }
        }
    }
}
