//! Reads the content of a database without modifying it, and checks that no data is missing.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{
    Entry, HardState, LogId, LogIndex, Recovered, SnapshotMeta, membership::Configuration,
};

use super::state::NodeRecords;
use crate::{
    Damage, DurableState, OpenError, StorageError, StoredItem,
    database::Database,
    folder::{Folder, mark::MarkRecord},
    format::{
        records::FolderOwner,
        run::{self, Run},
    },
    outline::LogSummary,
    store::check_store_owner,
};

/// The maximum total size of the newest log entries that are loaded on startup and passed to `raft_core`, so that
/// slightly lagging followers can be served from memory.
const MAX_TAIL_BYTES: usize = 1 << 20;

/// What a node loads from a database on startup: the records, a summary of the log, and the newest entries.
pub(crate) struct DatabaseContent {
    pub(crate) records: NodeRecords,
    pub(crate) outline: LogSummary,
    /// The cluster configurations in the log, each with its index. Includes the configuration that an operator has
    /// forced in a recovery, if any.
    pub(crate) configurations: Vec<(LogIndex, Configuration)>,
    newest_entries: Vec<Entry>,
}

impl DatabaseContent {
    /// Loads the records and scans the whole log once, checking that nothing is damaged or missing.
    pub(crate) fn load(db: &dyn Database) -> Result<Self, StorageError> {
        let state = NodeRecords::load(db)?;
        let mut content = Self::scan_log(db, state)?;

        let outline = &content.outline;
        let configurations = &mut content.configurations;
        if let Some(forced) = &content.records.forced {
            // A configuration that an operator forced in a recovery takes effect at the index where the log ended at
            // that time. It stays in effect even if the log was later truncated below that index.
            let at = forced.through.min(outline.last().index);
            configurations.retain(|(index, _)| *index > forced.through);
            if at > outline.snapshot_last().index {
                configurations.insert(0, (at, forced.configuration.clone()));
            }
        }
        Ok(content)
    }

    /// Reads the log, and checks that nothing is damaged or missing.
    fn scan_log(db: &dyn Database, records: NodeRecords) -> Result<Self, StorageError> {
        let pointer = records.pointer.clone().unwrap_or_default();
        let start = pointer.log_start;
        let covered = pointer.meta.last;
        let mut outline = LogSummary::new(start, covered);
        let mut configurations = Vec::new();
        // The first index and the size of each of the newest stored runs of entries, and the total size of these runs.
        let mut last_runs = VecDeque::new();
        let mut last_bytes = 0;

        // The run that contains the first entry of the log can also contain compacted entries, which are ignored.
        let first = start.index.next();
        db.for_each_run(first, LogIndex::MAX, |run, value| {
            if run.first.index < pointer.first_run_index {
                return Ok(true);
            }

            check_follows(&outline, run, first).map_err(db.run_damage_error(run))?;
            let begins = run.first.index.max(first);
            outline.append(LogId::new(run.first.term, begins), run.last_index());

            let in_run = run::configurations(run, value).map_err(db.run_damage_error(run))?;
            for (index, data) in in_run {
                if index >= first {
                    let configuration = Configuration::decode(data).map_err(|error| {
                        db.damage_error(StoredItem::Entry(index), Damage::Configuration(error))
                    })?;
                    configurations.push((index, configuration));
                }
            }

            last_runs.push_back((begins, value.len()));
            last_bytes += value.len();
            while last_bytes > MAX_TAIL_BYTES {
                last_bytes -= last_runs.pop_front().map_or(0, |(_, bytes)| bytes);
            }
            Ok(true)
        })?;

        if covered.index < start.index || outline.id_at(covered.index) != Some(covered) {
            return Err(db.damage_error(StoredItem::Record("snapshot"), Damage::Outside));
        }

        let mut tail = Vec::new();
        if let Some(&(from, _)) = last_runs.front() {
            for_each_entry(db, from, LogIndex::MAX, |entry| {
                tail.push(entry);
                true
            })?;
        }

        Ok(Self {
            records,
            outline,
            configurations,
            newest_entries: tail,
        })
    }

    pub(crate) fn hard_state(&self) -> HardState {
        self.records.hard_state
    }

    /// Returns the durable state that the mark file should record for this database, given the number of times that the
    /// folder was opened.
    pub(crate) fn durable_state(&self, starts: u64) -> DurableState {
        DurableState {
            starts,
            records: self.records.revision,
            hard_state: self.hard_state(),
            position: self.outline.last(),
        }
    }

    /// Moves out the state with which `raft_core` restarts: the term, the vote, the snapshot, and the log's summary and
    /// newest entries.
    pub(crate) fn take_recovered(&mut self) -> Recovered {
        let snapshot: Option<SnapshotMeta> = self
            .records
            .pointer
            .as_ref()
            .map(|pointer| pointer.meta.clone());
        Recovered {
            hard_state: self.records.hard_state,
            snapshot,
            log_start: self.outline.start(),
            last: self.outline.last(),
            terms: self.outline.term_starts().to_vec(),
            configurations: std::mem::take(&mut self.configurations),
            tail: std::mem::take(&mut self.newest_entries),
            applied: LogIndex::ZERO,
        }
    }

    /// Checks that the database and the mark file belong to the same folder.
    pub(crate) fn check_owner(
        &self,
        folder: &Folder,
        db: &dyn Database,
        record: MarkRecord,
    ) -> Result<FolderOwner, OpenError> {
        let Some(owner) = self.records.owner else {
            if self.outline != LogSummary::default() {
                let error = db.damage_error(StoredItem::Record("identity"), Damage::Absent);
                return Err(error.into());
            }

            // The database was created, but its identity was not written. If the mark file requires more than an empty
            // database, the next check reports that.
            return Ok(FolderOwner {
                node: record.owner,
                incarnation: record.incarnation,
                start_count: 0,
            });
        };

        check_store_owner(folder.path(), owner.node, record.owner)?;
        if owner.incarnation != record.incarnation {
            return Err(OpenError::Mixed {
                dir: folder.path().to_owned(),
                marked: record.incarnation,
                found: owner.incarnation,
            });
        }
        Ok(owner)
    }

    /// Checks that the database contains everything that the mark file records as synced. The database can contain
    /// more, because it is written first.
    ///
    /// If only the mark file contains a term or a vote, the value is not restored from there. The database is synced
    /// before the mark file, so the database must have lost a synced write, and with it everything that the node
    /// acknowledged later.
    pub(crate) fn check_no_data_lost(
        &self,
        folder: &Folder,
        record: MarkRecord,
        owner: FolderOwner,
    ) -> Result<(), OpenError> {
        let dir = folder.path().to_owned();
        let marked = record.required;
        let starts = owner.start_count;

        let ours = marked.hard_state;
        let theirs = self.records.hard_state;
        if ours.term == theirs.term
            && let Some(marked) = ours.voted_for
            && let Some(found) = theirs.voted_for
            && marked != found
        {
            return Err(OpenError::VotesConflict {
                dir,
                term: ours.term,
                marked,
                found,
            });
        }

        let lost_owner = owner.node.is_none() && record.owner.is_some();
        let lost_vote =
            theirs.term == ours.term && theirs.voted_for.is_none() && ours.voted_for.is_some();
        let lost = starts < marked.starts
            || lost_owner
            || self.records.revision < marked.records
            || theirs.term < ours.term
            || lost_vote
            || !self.outline.contains_or_compacted(marked.position);
        if lost {
            let found = DurableState {
                position: self.entry_at_or_last(marked.position.index),
                ..self.durable_state(starts)
            };
            return Err(OpenError::LogLost {
                dir,
                marked: marked.into(),
                found: found.into(),
            });
        }
        Ok(())
    }

    /// Returns the id of the entry at `index`, or of the last log entry if the log does not contain that index.
    fn entry_at_or_last(&self, index: LogIndex) -> LogId {
        self.outline.id_at(index).unwrap_or(self.outline.last())
    }
}

/// Checks that a stored run of entries directly follows the entries that were already read. `first` is the index of the
/// first entry in the log.
fn check_follows(outline: &LogSummary, run: Run, first: LogIndex) -> Result<(), Damage> {
    let expected = outline.last().index.next();
    let holds_first = expected == first && run.first.index <= first;
    if run.first.index != expected && !holds_first {
        return Err(Damage::Hole { expected });
    }

    let starts_before = run.first.index < first;
    if !starts_before && run.term_before != outline.last().term {
        return Err(Damage::Unchained);
    }

    let back = run.first.term < outline.last().term;
    let contradicts_start = starts_before && run.first.term != outline.start().term;
    if back || contradicts_start {
        return Err(Damage::TermBack);
    }
    Ok(())
}

/// Calls `each` with the entries in `from..=through` until `each` returns false, and checks that the entries are
/// consecutive. If the database lacks the entry at `from`, `each` is never called.
pub(crate) fn for_each_entry(
    db: &dyn Database,
    from: LogIndex,
    through: LogIndex,
    mut each: impl FnMut(Entry) -> bool,
) -> Result<(), StorageError> {
    let mut previous: Option<Run> = None;
    db.for_each_run(from, through, |run, value| {
        match previous {
            None if run.first.index > from => return Ok(false),
            Some(previous) if run.first.index != previous.last_index().next() => {
                let expected = previous.last_index().next();
                return Err(db.run_damage_error(run)(Damage::Hole { expected }));
            }
            Some(previous) if run.term_before != previous.first.term => {
                return Err(db.run_damage_error(run)(Damage::Unchained));
            }
            _ => {}
        }
        previous = Some(run);

        let mut should_continue = true;
        // Copy the stored value once. All entries that are decoded from it share the copy.
        run::decode(run, &Bytes::copy_from_slice(value), from, |entry| {
            let is_last = entry.id.index >= through;
            should_continue = each(entry) && !is_last;
            should_continue
        })
        .map_err(db.run_damage_error(run))?;
        Ok(should_continue)
    })
}
