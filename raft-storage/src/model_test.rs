//! Runs random sequences of writes, snapshots and restarts. Each store is compared with a simple model that keeps the
//! log in a vector, and so indirectly with the other stores.
//!
//! The environment variable `SEQUENCES` sets the number of sequences (default: 100; the long test run uses 10,000).

use std::{cell::RefCell, collections::BTreeMap, ops::Range, sync::Arc};

use proptest::{prelude::*, sample::Index, test_runner::TestRunner};
use raft_core::{
    Entry, EntryKind, HardState, Incarnation, LogId, LogIndex, NodeId, SnapshotMeta, SnapshotWrite,
    Term, membership::Configuration,
};

use crate::{
    Batch, MemoryDisk, MetadataUpdate, OpenedStore, StorageError, suite::Disk,
    test_stores::SEGMENT_BYTES,
};

const NODE: NodeId = NodeId(1);

#[derive(Clone, Debug)]
enum StoreOperation {
    /// Writes several changes as one batch.
    Write(Vec<RandomWrite>),
    /// Sets or deletes a cursor, the stored position of a named log reader.
    SetCursor {
        name_number: u8,
        position: Option<u64>,
    },
    /// Stores the cluster members and, if `sets_owner` is true, the owner of the store. The owner can only be set once.
    SetMembers { voter_count: u8, sets_owner: bool },
    /// Reopens the store. `closes_cleanly` says whether the store is closed properly first, or only dropped.
    Reopen { closes_cleanly: bool },
    /// Reads up to `bytes_max` bytes, from an index in the log or slightly outside of it.
    Read { from: Index, bytes_max: usize },
}

#[derive(Clone, Debug)]
struct RandomWrite {
    raises_term: bool,
    casts_vote: bool,
    snapshot: Option<SnapshotOperation>,
    /// The index at which to truncate. It can be slightly after the end of the log.
    truncate_at: Option<Index>,
    /// The lengths of the entries to append.
    entry_lengths: Vec<usize>,
}

#[derive(Clone, Debug)]
enum SnapshotOperation {
    /// A snapshot that the node takes itself, and that ends at `last_covered`. The log then starts after `log_start`.
    Taken { last: Index, log_start: Index },
    /// A snapshot that replaces the log, and ends at an entry that the log lacks.
    Installed { last_covered: Index },
}

fn arbitrary_write() -> impl Strategy<Value = RandomWrite> {
    let length = prop_oneof![8 => 0..40_usize, 1 => 1000..5000_usize, 1 => Just(40_000)];
    let entry_lengths = prop_oneof![
        4 => prop::collection::vec(length, 0..5),
        1 => prop::collection::vec(0..9_usize, 60..140),
    ];
    let snapshot = prop_oneof![
        3 => (any::<Index>(), any::<Index>())
            .prop_map(|(last, start)| SnapshotOperation::Taken { last, log_start: start }),
        1 => any::<Index>().prop_map(|at| SnapshotOperation::Installed { last_covered: at }),
    ];

    (
        prop::bool::weighted(0.2),
        any::<bool>(),
        prop::option::weighted(0.15, snapshot),
        prop::option::weighted(0.25, any::<Index>()),
        entry_lengths,
    )
        .prop_map(
            |(raises_term, casts_vote, snapshot, truncate_at, entry_lengths)| RandomWrite {
                raises_term,
                casts_vote,
                snapshot,
                truncate_at,
                entry_lengths,
            },
        )
}

fn arbitrary_operation() -> impl Strategy<Value = StoreOperation> {
    prop_oneof![
        12 => prop::collection::vec(arbitrary_write(), 0..4).prop_map(StoreOperation::Write),
        1 => (0..3_u8, prop::option::of(0..99_u64)).prop_map(|(name, at)| StoreOperation::SetCursor { name_number: name, position: at }),
        1 => (1..9_u8, any::<bool>()).prop_map(|(voters, node)| StoreOperation::SetMembers { voter_count: voters, sets_owner: node }),
        2 => any::<bool>().prop_map(|close| StoreOperation::Reopen { closes_cleanly: close }),
        4 => (any::<Index>(), 0..9000_usize)
            .prop_map(|(from, bytes_max)| StoreOperation::Read { from, bytes_max }),
    ]
}

/// Returns the configuration that the model uses for the entry at `index`: a single node whose id is that index.
fn configuration_at(index: u64) -> Configuration {
    Configuration::of([NodeId(index)])
}

/// Returns the test content of the snapshot that ends at `last`.
fn snapshot_data(last: LogId) -> Vec<u8> {
    format!("the state as of {last}").into_bytes()
}

#[derive(Default)]
struct StoreModel {
    hard_state: HardState,
    /// The last compacted entry, which directly precedes the first entry of `log`.
    log_start: LogId,
    log: Vec<Entry>,
    snapshot: Option<SnapshotMeta>,
    cursors: BTreeMap<String, LogIndex>,
    owner: Option<NodeId>,
    known_members: Option<Configuration>,
    start_count: u64,
}

impl StoreModel {
    fn last(&self) -> LogId {
        self.log.last().map_or(self.log_start, |entry| entry.id)
    }

    fn snapshot_index(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |meta| meta.last.index.0)
    }

    fn id_at(&self, index: u64) -> LogId {
        let behind = index - self.log_start.index.0;
        behind
            .checked_sub(1)
            .map_or(self.log_start, |at| self.log[at as usize].id)
    }

    /// Applies a snapshot to the model, and returns the write for the stores. Returns `None` if the snapshot is
    /// impossible in the current state.
    fn apply_snapshot(&mut self, snapshot: &SnapshotOperation) -> Option<SnapshotWrite> {
        let pick = |index: &Index, range: Range<u64>| {
            let len = (range.end - range.start) as usize;
            (len > 0).then(|| range.start + index.index(len) as u64)
        };

        let after = self.last().index.0 + 1;
        let (last, log_start) = match snapshot {
            SnapshotOperation::Taken {
                last,
                log_start: start,
            } => {
                let last = pick(last, self.snapshot_index() + 1..after)?;
                let start = pick(start, self.log_start.index.0..last + 1)?;
                (self.id_at(last), self.id_at(start))
            }
            SnapshotOperation::Installed { last_covered: at } => {
                let at = pick(at, self.snapshot_index() + 1..after + 50)?;
                let last = LogId::new(self.hard_state.term, LogIndex(at));
                if at < after && self.id_at(at) == last {
                    return None;
                }
                (last, last)
            }
        };

        let replaces_log = matches!(snapshot, SnapshotOperation::Installed { .. });
        if replaces_log {
            self.log.clear();
        } else {
            let gone = log_start.index.0 - self.log_start.index.0;
            self.log.drain(..gone as usize);
        }
        self.log_start = log_start;

        let meta = SnapshotMeta {
            last,
            configuration: configuration_at(last.index.0).into(),
        };
        self.snapshot = Some(meta.clone());
        Some(SnapshotWrite {
            snapshot: meta,
            log_start,
            replaces_log,
        })
    }

    /// Applies a write to the model, and adds it to `batch`. Returns the snapshot that must exist before the batch is
    /// written, if any.
    fn apply_write(&mut self, push: &RandomWrite, batch: &mut Batch) -> Option<SnapshotMeta> {
        let before = self.hard_state;
        if push.raises_term || self.hard_state.term == Term(0) {
            self.hard_state.term = self.hard_state.term.next();
            self.hard_state.voted_for = None;
        }
        if push.casts_vote {
            self.hard_state.voted_for = Some(NODE);
        }
        let changed = (self.hard_state != before).then_some(self.hard_state);

        let write = push.snapshot.as_ref().and_then(|s| self.apply_snapshot(s));
        let needed = write.as_ref().map(|write| write.snapshot.clone());
        if let Some(write) = write {
            batch.push_snapshot(write);
        }

        let truncate_at = push.truncate_at.map(|truncate_at| {
            let may_go = self.last().index.0 - self.snapshot_index() + 3;
            self.snapshot_index() + 1 + truncate_at.index(may_go as usize) as u64
        });
        if let Some(from) = truncate_at {
            let kept = from - self.log_start.index.0 - 1;
            self.log.truncate(kept as usize);
        }

        let append: Arc<[Entry]> = push
            .entry_lengths
            .iter()
            .zip(self.last().index.0 + 1..)
            .map(|(&length, index)| {
                let command = || vec![(index % 256) as u8; length].into();
                let (kind, data) = match length {
                    0 => (EntryKind::Noop, command()),
                    1 => (EntryKind::Configuration, configuration_at(index).encode()),
                    _ => (EntryKind::Command, command()),
                };
                Entry::new(self.hard_state.term, LogIndex(index), kind, data)
            })
            .collect();
        self.log.extend_from_slice(&append);
        batch.push(changed, truncate_at.map(LogIndex), append);
        needed
    }

    fn check_opened(&self, opened: &OpenedStore) {
        let recovered = &opened.recovered;
        assert_eq!(opened.identity.starts, self.start_count);
        assert_eq!(opened.identity.node, self.owner);
        assert_eq!(opened.identity.known, self.known_members);
        assert_eq!(opened.cursors, self.cursors);
        assert_eq!(recovered.hard_state, self.hard_state);
        assert_eq!(recovered.snapshot, self.snapshot);
        assert_eq!(recovered.log_start, self.log_start);
        assert_eq!(recovered.last, self.last());
        let mut terms = self.log.iter().map(|entry| entry.id).collect::<Vec<_>>();
        terms.dedup_by_key(|id| id.term);
        assert_eq!(recovered.terms, terms);
        let configurations = self
            .log
            .iter()
            .map(|entry| (entry.kind, entry.id.index))
            .filter(|(kind, _)| *kind == EntryKind::Configuration)
            .map(|(_, index)| (index, configuration_at(index.0)));
        assert_eq!(recovered.configurations, configurations.collect::<Vec<_>>());
        assert!(self.log.ends_with(&recovered.tail));
        self.check_read(opened, self.log_start.index.next(), usize::MAX);
        if let Some(meta) = &self.snapshot {
            let source = opened.store.snapshots().open(meta.last).unwrap();
            assert_eq!(source.info().meta, *meta);
            assert_eq!(source.read_chunk(0).unwrap(), snapshot_data(meta.last));
        }
    }

    fn check_read(&self, opened: &OpenedStore, from: LogIndex, bytes_max: usize) {
        let through = LogIndex(u64::MAX);
        match opened.store.reader().read(from, through, bytes_max) {
            Ok(entries) => {
                let at = (from.0 - self.log_start.index.0) as usize - 1;
                assert_eq!(entries, self.log[at..at + entries.len()]);
                let bytes =
                    |entries: &[Entry]| entries.iter().map(Entry::size_bytes).sum::<usize>();
                let all_but_one = &entries[..entries.len() - 1];
                assert!(all_but_one.is_empty() || bytes(all_but_one) < bytes_max);
                let at_end = at + entries.len() == self.log.len();
                assert!(at_end || bytes(&entries) >= bytes_max);
            }
            Err(StorageError::Missing { last, .. }) => {
                assert!(from > last);
                assert_eq!(last, self.last().index);
            }
            Err(StorageError::Compacted { first }) => {
                assert!(from < first);
                assert_eq!(first, self.log_start.index.next());
            }
            Err(error) => panic!("{error}"),
        }
    }
}

fn check_against_model(disks: &[Disk], ops: &[StoreOperation]) {
    let mut model = StoreModel {
        start_count: 1,
        ..StoreModel::default()
    };
    let open = || -> Vec<OpenedStore> { disks.iter().map(|disk| disk(None).unwrap()).collect() };
    let mut opened = open();
    for opened in &opened {
        model.check_opened(opened);
    }

    for op in ops {
        match op {
            StoreOperation::Write(pushes) => {
                let mut batch = Batch::new();
                for push in pushes {
                    let Some(meta) = model.apply_write(push, &mut batch) else {
                        continue;
                    };
                    for opened in &opened {
                        let mut sink = opened.store.snapshots().create(&meta).unwrap();
                        sink.write(&snapshot_data(meta.last)).unwrap();
                        sink.finish().unwrap();
                    }
                }

                for opened in &mut opened {
                    opened.store.write(&batch).unwrap();
                }
            }
            StoreOperation::SetCursor {
                name_number: name,
                position,
            } => {
                let name = format!("reader {name}");
                let position = position.map(LogIndex);
                match position {
                    Some(position) => model.cursors.insert(name.clone(), position),
                    None => model.cursors.remove(&name),
                };

                let record = MetadataUpdate {
                    cursors: [(name, position)].into(),
                    ..MetadataUpdate::default()
                };
                for opened in &mut opened {
                    opened.store.record(&record).unwrap();
                }
            }
            StoreOperation::SetMembers {
                voter_count,
                sets_owner,
            } => {
                let folder = |id: u64| (NodeId(id), Incarnation(id.into()));
                let known = Configuration::of_folders((1..=u64::from(*voter_count)).map(folder));
                model.known_members = Some(known);
                let record = MetadataUpdate {
                    node: sets_owner.then_some(NODE),
                    known: model.known_members.clone(),
                    ..MetadataUpdate::default()
                };
                model.owner = model.owner.or(record.node);
                for opened in &mut opened {
                    opened.store.record(&record).unwrap();
                }
            }
            StoreOperation::Reopen { closes_cleanly } => {
                if *closes_cleanly {
                    for opened in &mut opened {
                        opened.store.close().unwrap();
                    }
                }
                drop(opened);

                opened = open();
                model.start_count += 1;
                for opened in &opened {
                    model.check_opened(opened);
                }
            }
            StoreOperation::Read { from, bytes_max } => {
                let from = from.index(model.last().index.0 as usize + 3) as u64;
                for opened in &opened {
                    model.check_read(opened, LogIndex(from), *bytes_max);
                }
            }
        }
    }

    drop(opened);
    model.start_count += 1;
    for opened in open() {
        model.check_opened(&opened);
    }
}

fn memory_disk() -> Disk {
    let disk = MemoryDisk::new();
    Box::new(move |node| disk.open(node))
}

/// Returns a segment store whose segment size changes with each restart, so that the segment boundaries vary.
fn segment_disk() -> Disk {
    let dir = tempfile::tempdir().unwrap();
    let sizes = RefCell::new([SEGMENT_BYTES, 64 << 10, 512].into_iter().cycle());
    Box::new(move |node| {
        let bytes = sizes.borrow_mut().next().unwrap();
        crate::open_small_segments(dir.path(), node, bytes)
    })
}

#[cfg(feature = "rocksdb")]
fn rocksdb_disk() -> Disk {
    let dir = tempfile::tempdir().unwrap();
    Box::new(move |node| crate::open_rocksdb(dir.path(), node))
}

/// Runs `count` random sequences of operations, or as many as `SEQUENCES` says.
fn run_sequences(count: u32, disks: impl Fn() -> Vec<Disk>) {
    let cases = std::env::var("SEQUENCES").map_or(count, |text| text.parse().unwrap());
    let config = ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let ops = prop::collection::vec(arbitrary_operation(), 0..30);
    let tested = TestRunner::new(config).run(&ops, |ops| {
        check_against_model(&disks(), &ops);
        Ok(())
    });
    if let Err(failure) = tested {
        panic!("{failure}");
    }
}

#[test]
fn the_memory_disk_behaves_like_the_model() {
    run_sequences(10, || vec![memory_disk()]);
}

#[test]
fn the_segment_store_behaves_like_the_model() {
    run_sequences(10, || vec![segment_disk()]);
}

#[cfg(feature = "rocksdb")]
#[test]
fn rocksdb_and_the_memory_disk_equal_the_model() {
    run_sequences(10, || vec![memory_disk(), rocksdb_disk()]);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_memory_disk_behaves_like_the_model() {
        run_sequences(100, || vec![memory_disk()]);
    }

    #[test]
    #[ignore = "slow"]
    fn the_segment_store_behaves_like_the_model() {
        run_sequences(100, || vec![segment_disk()]);
    }

    #[cfg(feature = "rocksdb")]
    #[test]
    #[ignore = "slow"]
    fn rocksdb_and_the_memory_disk_equal_the_model() {
        run_sequences(100, || vec![memory_disk(), rocksdb_disk()]);
    }
}
