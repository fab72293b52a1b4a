//! Assembles a log from the intact runs of several folders of one cluster.
//!
//! Two entries with the same index and term are equal, and so are all entries before them (§5.3). Each run records the
//! term before it. So a run that contains a proven entry proves its earlier entries and the id of the entry before
//! them. This holds for a run from any folder, even if that folder has truncated the run.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use raft_core::{ClusterId, Entry, LogId, LogIndex, SnapshotMeta};

use super::{RepairReport, index};
use crate::{
    Damage, OpenError, SnapshotSource as _, StorageError,
    database::{Change, Database, Records, ScanItem},
    folder::{
        Folder,
        store::{content::for_each_entry, state},
    },
    format::{
        StoredField,
        records::{self, ForcedConfiguration, SnapshotPointer},
        run::{self, Run},
    },
    notes::OUTVOTED,
    offline::{
        ExportFormat, OfflineError,
        backup::{BATCH_BYTES, create_snapshot_file},
        consistent::{open_unchecked, read_consistently},
        export,
    },
    snapshot::{files::SnapshotFiles, reader::SnapshotReader},
};

pub(super) type Snapshot = (SnapshotMeta, Arc<SnapshotReader>);

/// The readable parts of a data folder.
pub(super) struct Source {
    /// The path that the operator has given.
    pub(super) name: PathBuf,
    pub(super) db: Box<dyn Database>,
    pub(super) records: Records,
    /// The headers of the intact runs, in the order of their indexes.
    runs: Vec<Run>,
    pub(super) ends_with_damage: bool,
    /// The snapshot to which the records refer, followed by any newer snapshots. A lost write may have referred to a
    /// newer snapshot.
    pub(super) snapshots: Vec<Snapshot>,
    has_snapshot_files: bool,
}

impl Source {
    /// Reads the folder `dir`. The inner error says why the folder is too damaged to be read.
    pub(super) fn open(dir: &Path, name: &Path) -> Result<Result<Self, String>, OfflineError> {
        let once = || Self::read(dir, name).map_err(|error| error.in_folder(dir));
        match read_consistently(dir, once, Result::is_ok)? {
            Ok(source) => Ok(source.ok_or_else(|| "its log store is missing".to_owned())),
            Err(OpenError::Damaged { cause, .. }) => Ok(Err(cause.to_string())),
            Err(error) => Err(error.into()),
        }
    }

    fn read(dir: &Path, name: &Path) -> Result<Option<Self>, OpenError> {
        let folder = Folder::unlocked(dir);
        let Some(db) = open_unchecked(dir)? else {
            return Ok(None);
        };

        let mut runs = Vec::new();
        let mut ends_with_damage = false;
        let mut errors = db.damage().to_vec();
        db.scan(LogIndex::ZERO, LogIndex::MAX, &mut |item| {
            ends_with_damage = !matches!(item, ScanItem::Entries(..));
            match item {
                ScanItem::Entries(run, _) => runs.push(run),
                ScanItem::Damaged(cause) | ScanItem::Unreadable { cause, .. } => errors.push(cause),
            }
            true
        });

        for error in errors {
            if let StorageError::Damaged { damage, .. } = error
                && matches!(damage, Damage::NewerVersion { .. })
            {
                return Err(error.into());
            }
        }

        let files = SnapshotFiles::new(dir, None, None).list()?;
        let mut source = Self {
            name: name.to_owned(),
            records: db.records()?,
            db,
            runs,
            ends_with_damage,
            snapshots: Vec::new(),
            has_snapshot_files: !files.is_empty(),
        };

        let pointer = source.pointer();
        if let Ok(file) = folder.snapshot(pointer.file_id()) {
            source.snapshots.push((pointer.meta.clone(), file));
        }
        for last in files.into_iter().filter(|it| *it > pointer.meta.last) {
            if let Ok(file) = SnapshotReader::open(&folder.snapshot_path(last))
                && file.info().cluster == source.cluster()
            {
                let meta = file.info().meta.clone();
                source.snapshots.push((meta, file.into()));
            }
        }
        Ok(Some(source))
    }

    pub(super) fn record<T: StoredField>(&self, name: &str) -> Option<T> {
        records::find(&self.records, name).ok().flatten()
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.record("cluster")
    }

    pub(super) fn note(&self, name: &str) -> Option<LogIndex> {
        self.record(&[records::CURSOR_PREFIX, name].concat())
    }

    pub(super) fn is_outvoted(&self) -> bool {
        self.note(OUTVOTED).is_some()
    }

    pub(super) fn is_tied(&self) -> bool {
        self.note(crate::notes::TIE).is_some()
    }

    /// Reads the entry `id`, if this source has it.
    pub(super) fn entry(&self, id: LogId) -> Option<Entry> {
        self.run_with(id)?;

        let mut found = None;
        for_each_entry(&*self.db, id.index, id.index, |entry| {
            let is_first = found.is_none();
            found = Some(entry);
            is_first
        })
        .ok()?;
        found
    }

    pub(super) fn pointer(&self) -> SnapshotPointer {
        self.record("snapshot").unwrap_or_default()
    }

    /// Returns the last entry of an intact run or of a snapshot that is before `limit`.
    pub(super) fn last_before(&self, limit: LogIndex) -> Option<LogId> {
        self.runs
            .iter()
            .map(|run| LogId::new(run.first.term, run.last_index()))
            .chain([self.pointer().meta.last])
            .filter(|id| id.index < limit)
            .max_by_key(index)
    }

    pub(super) fn last(&self) -> LogId {
        self.last_before(LogIndex::MAX).unwrap_or_default()
    }

    /// Returns whether an intact run contains `id`, or the snapshot covers it.
    pub(super) fn has(&self, id: LogId) -> bool {
        id.index <= self.pointer().meta.last.index || self.run_with(id).is_some()
    }

    /// Whether another node, whose own snapshot is described by `replaced`, can use this source's `snapshot`.
    fn can_donate(&self, (meta, file): &Snapshot, replaced: &SnapshotPointer) -> bool {
        // An older snapshot can be followed by configurations that a recovery has overridden. Only the source's own
        // records say so.
        let is_overridden = meta.last.index < replaced.meta.last.index
            && self.record::<ForcedConfiguration>("forced").is_some();

        // A checkpoint is useless without its own node's database.
        !file.is_checkpoint && !is_overridden
    }

    fn run_with(&self, id: LogId) -> Option<Run> {
        let before = self.runs.partition_point(|run| run.last_index() < id.index);
        let run = *self.runs.get(before)?;
        contains(run.first, run.last_index(), id).then_some(run)
    }
}

/// Returns whether `id` is one of the entries of a single term from `first` through `last`.
fn contains(first: LogId, last: LogIndex, id: LogId) -> bool {
    first.term == id.term && (first.index..=last).contains(&id.index)
}

/// The entries of a run up to `through`, in the source with the number `source`.
struct Piece {
    source: usize,
    run: Run,
    through: LogIndex,
}

/// A log without gaps, with the snapshot that covers its start. The first source is the node's own folder.
pub(super) struct ProvenLog<'s> {
    sources: &'s [Source],
    pub(super) snapshot: Option<&'s Snapshot>,
    /// The source of the snapshot, unless it is the first source.
    pub(super) donor: Option<&'s Source>,
    pub(super) start: LogId,
    pub(super) last: LogId,
    pieces: Vec<Piece>,
}

impl<'s> ProvenLog<'s> {
    /// Returns the log that ends at `last`. If the log has gaps, they are reported, and the log ends before the first
    /// gap.
    pub(super) fn longest(
        sources: &'s [Source],
        mut last: LogId,
        report: &mut RepairReport,
    ) -> Option<Self> {
        let covered = sources[0].pointer().meta.last;
        while last.index >= covered.index {
            let mut log = Self::prove(sources, last);
            if log.choose_snapshot(&mut report.notes) {
                return Some(log);
            }

            let gap_end = log.start.index;
            let earlier = match sources[0].last_before(gap_end) {
                Some(earlier) if earlier.index >= covered.index => earlier,
                _ => break,
            };

            let first = earlier.index.next();
            report
                .missing
                .push(format!("the entries from {first} through {gap_end}"));
            if gap_end < last.index {
                let first = gap_end.next();
                let through = last.index;
                report.notes.push(format!(
                    "left out the intact entries from {first} through {through}, which follow a gap"
                ));
            }
            last = earlier;
        }

        report
            .missing
            .push("an intact snapshot that fits the log, or the entries before it".to_owned());
        None
    }

    /// Proves the entries from `last` backwards, until no source has the preceding entry.
    pub(super) fn prove(sources: &'s [Source], last: LogId) -> Self {
        let find = |id| {
            sources
                .iter()
                .enumerate()
                .find_map(|(number, source)| Some((number, source.run_with(id)?)))
        };

        let mut start = last;
        let mut pieces = Vec::new();
        while let Some((source, run)) = find(start) {
            let through = start.index;
            start = LogId::new(run.term_before, run.first.index.prev());
            pieces.push(Piece {
                source,
                run,
                through,
            });
        }
        pieces.reverse();

        Self {
            sources,
            snapshot: None,
            donor: None,
            start,
            last,
            pieces,
        }
    }

    /// Returns the id of the entry at `index`, or `None` if `index` is before the start or after the last entry.
    pub(super) fn id_at(&self, index: LogIndex) -> Option<LogId> {
        if index <= self.start.index {
            let is_start = index == self.start.index && index <= self.last.index;
            return is_start.then_some(self.start);
        }

        let piece = self.pieces.iter().find(|piece| piece.through >= index)?;
        Some(LogId::new(piece.run.first.term, index))
    }

    /// Drops the entries through `start`.
    pub(super) fn start_after(&mut self, start: LogId) {
        self.start = std::cmp::max_by_key(self.start, start, index);
        self.pieces.retain(|piece| piece.through > start.index);
    }

    /// Chooses an intact snapshot that ends at a proven entry, and the start of the log. Returns false if the log needs
    /// a snapshot, and no snapshot is usable.
    fn choose_snapshot(&mut self, notes: &mut Vec<String>) -> bool {
        let own = &self.sources[0];
        let pointer = own.pointer();

        // A node that has never had a snapshot needs none as long as its log is whole.
        let had_snapshot = pointer.meta.last != LogId::ZERO || own.has_snapshot_files;
        if self.start == LogId::ZERO && !had_snapshot {
            return true;
        }

        // The node's own snapshot comes first, because another node's state has no vote in comparisons.
        for (number, source) in self.sources.iter().enumerate() {
            let donor = (number > 0).then_some(source);
            if donor.is_some_and(Source::is_outvoted) {
                notes.push(format!(
                    "ignored the state of {}, which was outvoted",
                    source.name.display()
                ));
                continue;
            }

            for snapshot in &source.snapshots {
                // If possible, the copy begins where the damaged log began. It must not begin after its snapshot.
                let wanted_start = std::cmp::min_by_key(pointer.log_start, snapshot.0.last, index);
                let may_use = donor.is_none_or(|donor| donor.can_donate(snapshot, &pointer));
                if may_use && self.can_begin_with(snapshot, wanted_start) {
                    self.begin_with(snapshot, donor, wanted_start, notes);
                    return true;
                }
            }
        }

        // Without a usable snapshot, the node can apply the log from entry 1. The rule is the same as at a node's start:
        // its own log must never have been compacted.
        let is_whole = self.start == LogId::ZERO && pointer.log_start == LogId::ZERO;
        if is_whole {
            notes.push("dropped the snapshot, because the log has all its entries".to_owned());
        }
        is_whole
    }

    /// Whether `snapshot` is intact and belongs to this log, which should begin after `wanted_start`.
    fn can_begin_with(&self, (meta, file): &Snapshot, wanted_start: LogId) -> bool {
        // A snapshot that ends at no proven entry could belong to a log with other entries, or leave a gap.
        let ends_at_proven_entry = meta.last == self.start
            || self
                .pieces
                .iter()
                .any(|piece| contains(piece.run.first, piece.through, meta.last));
        if !ends_at_proven_entry {
            return false;
        }

        // Without a state machine, the entries are the application's data, so no snapshot can replace them.
        let lacks_entries = self.start.index > wanted_start.index;
        if lacks_entries && !has_state_machine(file) {
            return false;
        }

        (0..file.info().chunks()).all(|chunk| file.read_chunk(chunk).is_ok())
    }

    /// Adopts `snapshot`, and lets the log begin after `wanted_start`, or as early as its proven entries allow.
    fn begin_with(
        &mut self,
        snapshot: &'s Snapshot,
        donor: Option<&'s Source>,
        wanted_start: LogId,
        notes: &mut Vec<String>,
    ) {
        if let Some(donor) = donor {
            let name = donor.name.display();
            if donor.is_tied() {
                notes.push(format!(
                    "the replicas differed when {name} last ran, so its state may be wrong"
                ));
            }
            notes.push(format!("took the snapshot from {name}"));
        }
        if self.start.index > wanted_start.index {
            let first = wanted_start.index.next();
            let through = self.start.index;
            notes.push(format!(
                "dropped the entries from {first} through {through}, which the snapshot covers"
            ));
        }

        self.start_after(wanted_start);
        self.snapshot = Some(snapshot);
        self.donor = donor;
    }

    /// Whether the snapshot is a checkpoint, so that only the state machine's database has the state.
    pub(super) fn has_checkpoint(&self) -> bool {
        self.snapshot.is_some_and(|(_, file)| file.is_checkpoint)
    }

    /// Whether the node had a snapshot, but this log has none, so that the node must apply it from entry 1.
    pub(super) fn has_dropped_snapshot(&self) -> bool {
        let had_snapshot = self.sources[0].pointer().meta.last != LogId::ZERO;
        had_snapshot && self.snapshot.is_none()
    }

    /// Returns the last index of the snapshot, if it comes from another source.
    pub(super) fn copied_snapshot_index(&self) -> Option<LogIndex> {
        let (meta, _) = self.snapshot?;
        self.donor.map(|_| meta.last.index)
    }

    /// Writes the snapshot into the data folder `to`, and adds its record to `change`.
    pub(super) fn copy_snapshot(&self, to: &Path, change: &mut Change) -> Result<(), StorageError> {
        if let Some((meta, file)) = self.snapshot {
            let pointer = SnapshotPointer {
                meta: meta.clone(),
                log_start: self.start,
                snapshot_id: file.info().id,
                size_bytes: file.info().bytes,
                first_run_index: self.start.index.next(),
            };
            state::put(change, "snapshot", &pointer);
            create_snapshot_file(to, meta.last, |out, path| {
                export::write(file, file.info(), ExportFormat::Framed, out, path)
            })?;
        }
        Ok(())
    }

    /// Adds the entries to `change`. Whenever `change` has become large, it is written to `to`.
    pub(super) fn copy_entries(
        &self,
        to: &dyn Database,
        change: &mut Change,
        notes: &mut Vec<String>,
    ) -> Result<(), StorageError> {
        for pieces in self.pieces.chunk_by(|a, b| a.source == b.source) {
            let source = &self.sources[pieces[0].source];
            let first = pieces[0].run.first.index;
            let through = pieces[pieces.len() - 1].through;

            let mut rest = pieces;
            let mut result = Ok(());
            source.db.scan(first, through, &mut |item| {
                if let ScanItem::Entries(run, value) = item
                    && let Some(piece) = rest.first()
                    && piece.run == run
                {
                    result = self.copy_piece(piece, value, to, change);
                    rest = &rest[1..];
                }
                result.is_ok() && !rest.is_empty()
            });
            result?;
            if let Some(piece) = rest.first() {
                return Err(source.db.run_damage_error(piece.run)(Damage::Changed));
            }

            if pieces[0].source > 0 {
                let first = first.max(self.start.index.next());
                let name = source.name.display();
                notes.push(format!(
                    "took the entries from {first} through {through} from {name}"
                ));
            }
        }
        Ok(())
    }

    fn copy_piece(
        &self,
        &Piece {
            source,
            run,
            through,
        }: &Piece,
        value: &[u8],
        to: &dyn Database,
        change: &mut Change,
    ) -> Result<(), StorageError> {
        let first = self.start.index.next();
        let mut entries = Vec::new();
        run::decode(run, &Bytes::copy_from_slice(value), first, |entry| {
            let is_last = entry.id.index == through;
            entries.push(entry);
            !is_last
        })
        .map_err(self.sources[source].db.run_damage_error(run))?;

        if change.size_bytes() >= BATCH_BYTES {
            to.write(change)?;
            change.clear();
        }

        let before = if run.first.index < first {
            run.first.term
        } else {
            run.term_before
        };
        change.put_entries(before, &entries.iter().collect::<Vec<_>>());
        Ok(())
    }
}

/// Returns whether a snapshot replaces the commands that it covers. `raft-actor` records this in the second byte of the
/// snapshot: 1 for the state of a state machine, and 2 for a checkpoint.
fn has_state_machine(file: &SnapshotReader) -> bool {
    file.read_chunk(0)
        .is_ok_and(|data| matches!(data.get(1), Some(1 | 2)))
}
