// The public items of raft_storage. See tests/api.rs.

use actix::{Actor, Addr, Handler};
use bytes::Bytes;
use raft_core::{ClusterId, DurableMessage, Entry, HardState, Incarnation, LogId, LogIndex, NodeId, Persist, SnapshotMeta, SnapshotWrite, Term, WriteId};
use raft_core::membership::{ChangeError, Configuration, DecodeError};
use raft_storage::{Batch, Cause, Claim, Close, Damage, Durable, Identity, Item, LogReader, LogReads, LogStorage, LogStorageHandle, LogStore, MemoryDisk, Misfit, OpenError, Opened, ReadEntries, Record, SnapshotInfo, SnapshotSink, SnapshotSource, Snapshots, StorageError, Write, WriteListener, Written};
use raft_storage::offline::{Checked, Content, Copied, DiskUse, Effect, Export, Exported, ForcedStatus, Form, Import, MarkStatus, OfflineError, Problem, Range, Recovered, Recovery, Report, SnapshotStatus, Status, TermRange, Use};
use raft_storage::suite::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::{Debug, Display};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

// raft_storage::suite::Disk
fn suite_disk(x: Disk) -> Box<dyn Fn(Option<NodeId>) -> Result<Opened, OpenError>> { x }

// raft_storage::suite::check
fn suite_check(new_disk: impl Fn() -> Disk) { raft_storage::suite::check(new_disk) }

// raft_storage::suite::CASES
const SUITE_CASES: &[(&'static str, fn(&Disk))] = raft_storage::suite::CASES;

// raft_storage::suite::batch_of
fn suite_batch_of(term: u64, indexes: RangeInclusive<u64>) -> Batch { raft_storage::suite::batch_of(term, indexes) }

// raft_storage::Close
fn close(x: Close) -> Close { let Close = x; Close }
fn close_result(x: <Close as actix::Message>::Result) -> Result<(), StorageError> { x }

// raft_storage::Durable
fn durable(x: Durable) -> Durable { let Durable { through, messages } = x; let through: WriteId = through; let messages: Vec<(NodeId, DurableMessage)> = messages; Durable { through, messages } }

// raft_storage::LogStorage
fn log_storage(x: LogStorage) -> LogStorage { x }
fn log_storage_start(store: Box<dyn LogStore>, listener: impl WriteListener + 'static) -> LogStorageHandle { LogStorage::start(store, listener) }
fn log_storage_start_here(store: Box<dyn LogStore>, listener: impl WriteListener + 'static) -> LogStorageHandle { LogStorage::start_here(store, listener) }

// raft_storage::LogStorageHandle
fn log_storage_handle(x: LogStorageHandle) -> LogStorageHandle { let LogStorageHandle { addr } = x; let addr: Addr<LogStorage> = addr; LogStorageHandle { addr } }

// raft_storage::Write
fn write(x: Write) -> Write { let Write(a) = x; let a: Vec<Persist> = a; Write(a) }
fn write_result(x: <Write as actix::Message>::Result) -> () { x }

// raft_storage::WriteListener
fn write_listener() { struct Own; impl WriteListener for Own { fn hear(&mut self, _: Written) { panic!() } fn is_there(&self) -> bool { panic!() } } fn is<T: WriteListener>(_: T) {} is(Own); }

// raft_storage::Written
fn written(x: Written) -> Written { let Written(a) = x; let a: Result<Durable, StorageError> = a; Written(a) }
fn written_result(x: <Written as actix::Message>::Result) -> () { x }

// raft_storage::Batch
fn batch(x: Batch) -> Batch { x }
fn batch_new() -> Batch { Batch::new() }
fn batch_push_snapshot(this: &mut Batch, write: SnapshotWrite) { Batch::push_snapshot(this, write) }
fn batch_push(this: &mut Batch, hard_state: Option<HardState>, truncate_from: Option<LogIndex>, append: Arc<[Entry]>) { Batch::push(this, hard_state, truncate_from, append) }
fn batch_hard_state(this: &Batch) -> Option<HardState> { Batch::hard_state(this) }
fn batch_replaced(this: &Batch) -> Option<LogId> { Batch::replaced(this) }
fn batch_truncate_from(this: &Batch) -> Option<LogIndex> { Batch::truncate_from(this) }
fn batch_entries(this: &Batch) -> impl Iterator<Item = &Entry> { Batch::entries(this) }
fn batch_snapshot(this: &Batch) -> Option<(&SnapshotMeta, LogId)> { Batch::snapshot(this) }
fn batch_is_empty(this: &Batch) -> bool { Batch::is_empty(this) }

// raft_storage::Cause
fn cause(x: Cause) -> Arc<dyn Error + Send + Sync> { x }

// raft_storage::Claim
fn claim(x: Claim) -> Claim { let Claim { starts, records, hard_state, position } = x; let starts: u64 = starts; let records: u64 = records; let hard_state: HardState = hard_state; let position: LogId = position; Claim { starts, records, hard_state, position } }

// raft_storage::Damage
fn damage(x: Damage) -> Damage { match x { Damage::Length => { Damage::Length }, Damage::Checksum => { Damage::Checksum }, Damage::NewerVersion { found, known } => { let found: u8 = found; let known: u8 = known; Damage::NewerVersion { found, known } }, Damage::Kind(a) => { let a: u8 = a; Damage::Kind(a) }, Damage::Configuration(a) => { let a: DecodeError = a; Damage::Configuration(a) }, Damage::Hole { expected } => { let expected: LogIndex = expected; Damage::Hole { expected } }, Damage::Unchained => { Damage::Unchained }, Damage::TermBack => { Damage::TermBack }, Damage::Changed => { Damage::Changed }, Damage::NotTogether => { Damage::NotTogether }, Damage::Outside => { Damage::Outside }, Damage::Absent => { Damage::Absent }, Damage::Unfinished => { Damage::Unfinished }, Damage::Unknown => { Damage::Unknown }, Damage::NoRecord { at } => { let at: u64 = at; Damage::NoRecord { at } }, Damage::OtherName => { Damage::OtherName } } }

// raft_storage::Item
fn item(x: Item) -> Item { match x { Item::Run(a) => { let a: LogIndex = a; Item::Run(a) }, Item::Entry(a) => { let a: LogIndex = a; Item::Entry(a) }, Item::Record(a) => { let a: &'static str = a; Item::Record(a) }, Item::Snapshot => { Item::Snapshot }, Item::Chunk(a) => { let a: u64 = a; Item::Chunk(a) }, Item::Database => { Item::Database }, Item::Files => { Item::Files }, Item::Key => { Item::Key } } }

// raft_storage::Misfit
fn misfit(x: Misfit) -> Misfit { match x { Misfit::Gap { found, last } => { let found: LogId = found; let last: LogId = last; Misfit::Gap { found, last } }, Misfit::HardStateBack { from, to } => { let from: HardState = from; let to: HardState = to; Misfit::HardStateBack { from, to } }, Misfit::OtherCluster => { Misfit::OtherCluster }, Misfit::OtherNode { is, asked } => { let is: NodeId = is; let asked: NodeId = asked; Misfit::OtherNode { is, asked } }, Misfit::Members(a) => { let a: ChangeError = a; Misfit::Members(a) }, Misfit::CutOfCovered { from, covered } => { let from: LogIndex = from; let covered: LogId = covered; Misfit::CutOfCovered { from, covered } }, Misfit::SnapshotBack { last, stored } => { let last: LogId = last; let stored: LogId = stored; Misfit::SnapshotBack { last, stored } }, Misfit::SnapshotOutside { missing, start, end } => { let missing: LogId = missing; let start: LogId = start; let end: LogId = end; Misfit::SnapshotOutside { missing, start, end } }, Misfit::SnapshotAbsent { last } => { let last: LogId = last; Misfit::SnapshotAbsent { last } }, Misfit::CursorName { len } => { let len: usize = len; Misfit::CursorName { len } }, Misfit::TooManyCursors { max } => { let max: usize = max; Misfit::TooManyCursors { max } } } }

// raft_storage::OpenError
fn open_error(x: OpenError) -> OpenError { match x { OpenError::Locked { dir } => { let dir: PathBuf = dir; OpenError::Locked { dir } }, OpenError::WrongNode { dir, belongs_to, asked } => { let dir: PathBuf = dir; let belongs_to: NodeId = belongs_to; let asked: NodeId = asked; OpenError::WrongNode { dir, belongs_to, asked } }, OpenError::NotEmpty { dir, found } => { let dir: PathBuf = dir; let found: String = found; OpenError::NotEmpty { dir, found } }, OpenError::LogLost { dir, marked, found } => { let dir: PathBuf = dir; let marked: Box<Claim> = marked; let found: Box<Claim> = found; OpenError::LogLost { dir, marked, found } }, OpenError::VotesConflict { dir, term, marked, found } => { let dir: PathBuf = dir; let term: Term = term; let marked: NodeId = marked; let found: NodeId = found; OpenError::VotesConflict { dir, term, marked, found } }, OpenError::MarkMissing { mark } => { let mark: PathBuf = mark; OpenError::MarkMissing { mark } }, OpenError::MarkDamaged { mark } => { let mark: PathBuf = mark; OpenError::MarkDamaged { mark } }, OpenError::DatabaseMissing { dir, marked } => { let dir: PathBuf = dir; let marked: Claim = marked; OpenError::DatabaseMissing { dir, marked } }, OpenError::Mixed { dir, marked, found } => { let dir: PathBuf = dir; let marked: Incarnation = marked; let found: Incarnation = found; OpenError::Mixed { dir, marked, found } }, OpenError::NewerFormat { path, found, known } => { let path: PathBuf = path; let found: u8 = found; let known: u8 = known; OpenError::NewerFormat { path, found, known } }, OpenError::SnapshotMissing { file } => { let file: PathBuf = file; OpenError::SnapshotMissing { file } }, OpenError::Damaged { dir, cause } => { let dir: PathBuf = dir; let cause: StorageError = cause; OpenError::Damaged { dir, cause } }, OpenError::Refused { cause } => { let cause: StorageError = cause; OpenError::Refused { cause } }, OpenError::NoRandomness(a) => { let a: getrandom::Error = a; OpenError::NoRandomness(a) }, OpenError::Storage(a) => { let a: StorageError = a; OpenError::Storage(a) }, other => other } }

// raft_storage::StorageError
fn storage_error(x: StorageError) -> StorageError { match x { StorageError::Io { action, path, cause } => { let action: &'static str = action; let path: PathBuf = path; let cause: Arc<std::io::Error> = cause; StorageError::Io { action, path, cause } }, StorageError::Database { action, path, cause } => { let action: &'static str = action; let path: PathBuf = path; let cause: Cause = cause; StorageError::Database { action, path, cause } }, StorageError::Damaged { path, item, damage } => { let path: PathBuf = path; let item: Item = item; let damage: Damage = damage; StorageError::Damaged { path, item, damage } }, StorageError::Compacted { first } => { let first: LogIndex = first; StorageError::Compacted { first } }, StorageError::Missing { index, last } => { let index: LogIndex = index; let last: LogIndex = last; StorageError::Missing { index, last } }, StorageError::EmptyRange { from, through } => { let from: LogIndex = from; let through: LogIndex = through; StorageError::EmptyRange { from, through } }, StorageError::NoSnapshot { last } => { let last: LogId = last; StorageError::NoSnapshot { last } }, StorageError::NoRandomness(a) => { let a: getrandom::Error = a; StorageError::NoRandomness(a) }, StorageError::Refused(a) => { let a: Misfit = a; StorageError::Refused(a) }, StorageError::Closed => { StorageError::Closed }, StorageError::Panicked(a) => { let a: String = a; StorageError::Panicked(a) }, StorageError::Ended => { StorageError::Ended }, StorageError::Crashed => { StorageError::Crashed }, StorageError::Injected => { StorageError::Injected }, other => other } }

// raft_storage::MemoryDisk
fn memory_disk(x: MemoryDisk) -> MemoryDisk { x }
fn memory_disk_new() -> MemoryDisk { MemoryDisk::new() }
fn memory_disk_with_incarnation(incarnation: Incarnation) -> MemoryDisk { MemoryDisk::with_incarnation(incarnation) }
fn memory_disk_open(this: &MemoryDisk, node: Option<NodeId>) -> Result<Opened, OpenError> { MemoryDisk::open(this, node) }
fn memory_disk_crash(this: &MemoryDisk) { MemoryDisk::crash(this) }
fn memory_disk_lose_from(this: &MemoryDisk, from: LogIndex) { MemoryDisk::lose_from(this, from) }
fn memory_disk_hold(this: &MemoryDisk) { MemoryDisk::hold(this) }
fn memory_disk_release(this: &MemoryDisk) { MemoryDisk::release(this) }
fn memory_disk_wait_until_held(this: &MemoryDisk) { MemoryDisk::wait_until_held(this) }
fn memory_disk_fail_write(this: &MemoryDisk, nth: u64) { MemoryDisk::fail_write(this, nth) }
fn memory_disk_syncs(this: &MemoryDisk) -> u64 { MemoryDisk::syncs(this) }

// raft_storage::LogReads
fn log_reads(x: LogReads) -> LogReads { x }
fn log_reads_start(reader: Arc<dyn LogReader>) -> Addr<LogReads> { LogReads::start(reader) }

// raft_storage::ReadEntries
fn read_entries(x: ReadEntries) -> ReadEntries { let ReadEntries { from, through, bytes_max } = x; let from: LogIndex = from; let through: LogIndex = through; let bytes_max: usize = bytes_max; ReadEntries { from, through, bytes_max } }
fn read_entries_result(x: <ReadEntries as actix::Message>::Result) -> Result<Vec<Entry>, StorageError> { x }

// raft_storage::offline::Use
fn offline_use(x: Use) -> Use { match x { Use::Free => { Use::Free }, Use::By(a) => { let a: Option<u32> = a; Use::By(a) } } }

// raft_storage::offline::Copied
fn offline_copied(x: Copied) -> Copied { let Copied { node, cluster, entries, last, snapshot } = x; let node: Option<NodeId> = node; let cluster: Option<ClusterId> = cluster; let entries: u64 = entries; let last: LogId = last; let snapshot: Option<LogId> = snapshot; Copied { node, cluster, entries, last, snapshot } }

// raft_storage::offline::backup
fn offline_backup(dir: &Path, to: &Path) -> Result<Copied, OfflineError> { raft_storage::offline::backup(dir, to) }

// raft_storage::offline::Range
fn offline_range(x: Range) -> Range { let Range { from, through } = x; let from: LogIndex = from; let through: LogIndex = through; Range { from, through } }

// raft_storage::offline::entries
fn offline_entries(dir: &Path, range: Range, each: impl FnMut(Entry) -> bool) -> Result<(), OfflineError> { raft_storage::offline::entries(dir, range, each) }

// raft_storage::offline::OfflineError
fn offline_offline_error(x: OfflineError) -> OfflineError { match x { OfflineError::NotADataFolder { dir } => { let dir: PathBuf = dir; OfflineError::NotADataFolder { dir } }, OfflineError::Open(a) => { let a: Box<OpenError> = a; OfflineError::Open(a) }, OfflineError::Moving { dir, tries } => { let dir: PathBuf = dir; let tries: usize = tries; OfflineError::Moving { dir, tries } }, OfflineError::Empty { dir } => { let dir: PathBuf = dir; OfflineError::Empty { dir } }, OfflineError::NoSnapshot { dir } => { let dir: PathBuf = dir; OfflineError::NoSnapshot { dir } }, OfflineError::Exists { path } => { let path: PathBuf = path; OfflineError::Exists { path } }, OfflineError::NotEmpty { path } => { let path: PathBuf = path; OfflineError::NotEmpty { path } }, OfflineError::Inside { path } => { let path: PathBuf = path; OfflineError::Inside { path } }, OfflineError::SnapshotOfNone { file } => { let file: PathBuf = file; OfflineError::SnapshotOfNone { file } }, OfflineError::OtherCluster { file, theirs, dir, ours } => { let file: PathBuf = file; let theirs: ClusterId = theirs; let dir: PathBuf = dir; let ours: ClusterId = ours; OfflineError::OtherCluster { file, theirs, dir, ours } }, OfflineError::NoCluster { dir } => { let dir: PathBuf = dir; OfflineError::NoCluster { dir } }, OfflineError::NotNewer { file, theirs, dir, ours } => { let file: PathBuf = file; let theirs: LogId = theirs; let dir: PathBuf = dir; let ours: LogId = ours; OfflineError::NotNewer { file, theirs, dir, ours } }, OfflineError::NoVoters => { OfflineError::NoVoters }, OfflineError::NotAMember { node, members } => { let node: NodeId = node; let members: BTreeSet<NodeId> = members; OfflineError::NotAMember { node, members } }, OfflineError::NotAVoter { dir, node, voters } => { let dir: PathBuf = dir; let node: NodeId = node; let voters: BTreeSet<NodeId> = voters; OfflineError::NotAVoter { dir, node, voters } }, OfflineError::Departed { dir, node } => { let dir: PathBuf = dir; let node: NodeId = node; OfflineError::Departed { dir, node } }, OfflineError::Storage(a) => { let a: StorageError = a; OfflineError::Storage(a) }, other => other } }

// raft_storage::offline::Export
fn offline_export<'t>(x: Export<'t>) -> Export<'t> { match x { Export::File { path, replace } => { let path: &'t Path = path; let replace: bool = replace; Export::File { path, replace } }, Export::Stream(a) => { let a: &'t mut dyn std::io::Write = a; Export::Stream(a) } } }

// raft_storage::offline::Exported
fn offline_exported(x: Exported) -> Exported { let Exported { info, bytes } = x; let info: SnapshotInfo = info; let bytes: u64 = bytes; Exported { info, bytes } }

// raft_storage::offline::Form
fn offline_form(x: Form) -> Form { match x { Form::Framed => { Form::Framed }, Form::Raw => { Form::Raw } } }

// raft_storage::offline::export
fn offline_export_2(dir: &Path, form: Form, to: Export<'_>) -> Result<Exported, OfflineError> { raft_storage::offline::export(dir, form, to) }

// raft_storage::offline::Effect
fn offline_effect(x: Effect) -> Effect { match x { Effect::Begins { keeps } => { let keeps: u64 = keeps; Effect::Begins { keeps } }, Effect::Replaces { last } => { let last: LogId = last; Effect::Replaces { last } } } }

// raft_storage::offline::Import
fn offline_import(x: Import) { let Import { info, effect, raises_term, .. } = x; let _: SnapshotInfo = info; let _: Effect = effect; let _: Option<Term> = raises_term; }
fn offline_import_plan(dir: &Path, file: &Path) -> Result<Import, OfflineError> { Import::plan(dir, file) }
fn offline_import_carry_out(this: &Import) -> Result<(), OfflineError> { Import::carry_out(this) }

// raft_storage::offline::Recovered
fn offline_recovered(x: Recovered) -> Recovered { match x { Recovered::Now => { Recovered::Now }, Recovered::Before => { Recovered::Before } } }

// raft_storage::offline::Recovery
fn offline_recovery(x: Recovery) { let Recovery { node, voters, voters_before, last, covered, changes, cluster_before, cluster, done, .. } = x; let _: NodeId = node; let _: BTreeSet<NodeId> = voters; let _: BTreeSet<NodeId> = voters_before; let _: LogId = last; let _: LogId = covered; let _: Vec<LogIndex> = changes; let _: ClusterId = cluster_before; let _: ClusterId = cluster; let _: bool = done; }
fn offline_recovery_plan(dir: &Path, voters: &BTreeSet<NodeId>) -> Result<Recovery, OfflineError> { Recovery::plan(dir, voters) }
fn offline_recovery_carry_out(this: &Recovery) -> Result<Recovered, OfflineError> { Recovery::carry_out(this) }

// raft_storage::offline::cluster_after
fn offline_cluster_after(before: ClusterId, voters: &BTreeSet<NodeId>) -> ClusterId { raft_storage::offline::cluster_after(before, voters) }

// raft_storage::offline::Content
fn offline_content(x: Content) -> Content { let Content { owner, hard_state, cluster, known, log_start, last, entries, bytes, terms, configuration, forced, cursors, records } = x; let owner: Option<(Option<NodeId>, Incarnation, u64)> = owner; let hard_state: HardState = hard_state; let cluster: Option<ClusterId> = cluster; let known: Option<Configuration> = known; let log_start: LogId = log_start; let last: LogId = last; let entries: u64 = entries; let bytes: u64 = bytes; let terms: Vec<TermRange> = terms; let configuration: Option<(LogIndex, Configuration)> = configuration; let forced: Option<ForcedStatus> = forced; let cursors: BTreeMap<String, LogIndex> = cursors; let records: u64 = records; Content { owner, hard_state, cluster, known, log_start, last, entries, bytes, terms, configuration, forced, cursors, records } }
fn offline_content_has_departed(this: &Content) -> bool { Content::has_departed(this) }

// raft_storage::offline::DiskUse
fn offline_disk_use(x: DiskUse) -> DiskUse { let DiskUse { total, database, snapshots } = x; let total: u64 = total; let database: u64 = database; let snapshots: u64 = snapshots; DiskUse { total, database, snapshots } }

// raft_storage::offline::ForcedStatus
fn offline_forced_status(x: ForcedStatus) -> ForcedStatus { let ForcedStatus { through, configuration } = x; let through: LogIndex = through; let configuration: Configuration = configuration; ForcedStatus { through, configuration } }

// raft_storage::offline::MarkStatus
fn offline_mark_status(x: MarkStatus) -> MarkStatus { let MarkStatus { node, incarnation, claim } = x; let node: Option<NodeId> = node; let incarnation: Incarnation = incarnation; let claim: Claim = claim; MarkStatus { node, incarnation, claim } }

// raft_storage::offline::SnapshotStatus
fn offline_snapshot_status(x: SnapshotStatus) -> SnapshotStatus { let SnapshotStatus { file, last, bytes, cluster, wrong } = x; let file: PathBuf = file; let last: LogId = last; let bytes: Option<u64> = bytes; let cluster: Option<ClusterId> = cluster; let wrong: Option<StorageError> = wrong; SnapshotStatus { file, last, bytes, cluster, wrong } }

// raft_storage::offline::Status
fn offline_status(x: Status) -> Status { let Status { dir, used, mark, content, snapshot, disk, refusal } = x; let dir: PathBuf = dir; let used: Use = used; let mark: Option<MarkStatus> = mark; let content: Option<Content> = content; let snapshot: Option<SnapshotStatus> = snapshot; let disk: DiskUse = disk; let refusal: Option<OpenError> = refusal; Status { dir, used, mark, content, snapshot, disk, refusal } }

// raft_storage::offline::TermRange
fn offline_term_range(x: TermRange) -> TermRange { let TermRange { term, first, last } = x; let term: Term = term; let first: LogIndex = first; let last: LogIndex = last; TermRange { term, first, last } }

// raft_storage::offline::status
fn offline_status_2(dir: &Path) -> Result<Status, OfflineError> { raft_storage::offline::status(dir) }

// raft_storage::offline::Checked
fn offline_checked(x: Checked) -> Checked { let Checked { entries, records, chunks } = x; let entries: u64 = entries; let records: u64 = records; let chunks: u64 = chunks; Checked { entries, records, chunks } }

// raft_storage::offline::Problem
fn offline_problem(x: Problem) -> Problem { let Problem { file, item, reason } = x; let file: PathBuf = file; let item: String = item; let reason: String = reason; Problem { file, item, reason } }

// raft_storage::offline::Report
fn offline_report(x: Report) -> Report { let Report { checked, problems, notes } = x; let checked: Checked = checked; let problems: Vec<Problem> = problems; let notes: Vec<Problem> = notes; Report { checked, problems, notes } }

// raft_storage::offline::verify
fn offline_verify(dir: &Path) -> Result<Report, OfflineError> { raft_storage::offline::verify(dir) }

// raft_storage::open_rocksdb
fn open_rocksdb(dir: impl AsRef<Path>, node: Option<NodeId>) -> Result<Opened, OpenError> { raft_storage::open_rocksdb(dir, node) }

// raft_storage::CHUNK_BYTES
const CHUNK_BYTES: usize = raft_storage::CHUNK_BYTES;

// raft_storage::SnapshotInfo
fn snapshot_info(x: SnapshotInfo) -> SnapshotInfo { let SnapshotInfo { meta, cluster, id, bytes } = x; let meta: SnapshotMeta = meta; let cluster: Option<ClusterId> = cluster; let id: u128 = id; let bytes: u64 = bytes; SnapshotInfo { meta, cluster, id, bytes } }
fn snapshot_info_chunks(this: &SnapshotInfo) -> u64 { SnapshotInfo::chunks(this) }

// raft_storage::SnapshotSink
fn snapshot_sink() { struct Own; impl SnapshotSink for Own { fn write(&mut self, _: &[u8]) -> Result<(), StorageError> { panic!() } fn finish(self: Box<Own>) -> Result<SnapshotInfo, StorageError> { panic!() } } fn is<T: SnapshotSink>(_: T) {} is(Own); }

// raft_storage::SnapshotSource
fn snapshot_source() { struct Own; impl SnapshotSource for Own { fn info(&self) -> &SnapshotInfo { panic!() } fn read_chunk(&self, _: u64) -> Result<Bytes, StorageError> { panic!() } } fn is<T: SnapshotSource>(_: T) {} is(Own); }

// raft_storage::Snapshots
fn snapshots() { struct Own; impl Snapshots for Own { fn create(&self, _: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> { panic!() } fn open(&self, _: LogId) -> Result<Box<dyn SnapshotSource>, StorageError> { panic!() } fn remove(&self, _: LogId) -> Result<(), StorageError> { panic!() } } fn is<T: Snapshots>(_: T) {} is(Own); }

// raft_storage::Identity
fn identity(x: Identity) -> Identity { let Identity { node, incarnation, starts, cluster, known } = x; let node: Option<NodeId> = node; let incarnation: Incarnation = incarnation; let starts: u64 = starts; let cluster: Option<ClusterId> = cluster; let known: Option<Configuration> = known; Identity { node, incarnation, starts, cluster, known } }
fn identity_has_departed(this: &Identity) -> bool { Identity::has_departed(this) }

// raft_storage::LogReader
fn log_reader() { struct Own; impl LogReader for Own { fn read(&self, _: LogIndex, _: LogIndex, _: usize) -> Result<Vec<Entry>, StorageError> { panic!() } } fn is<T: LogReader>(_: T) {} is(Own); }

// raft_storage::LogStore
fn log_store() { struct Own; impl LogStore for Own { fn write(&mut self, _: &Batch) -> Result<(), StorageError> { panic!() } fn record(&mut self, _: &Record) -> Result<(), StorageError> { panic!() } fn settle(&mut self) -> Result<(), StorageError> { panic!() } fn reader(&self) -> Arc<dyn LogReader> { panic!() } fn snapshots(&self) -> Arc<dyn Snapshots> { panic!() } fn close(&mut self) -> Result<(), StorageError> { panic!() } } fn is<T: LogStore>(_: T) {} is(Own); }

// raft_storage::Opened
fn opened(x: Opened) -> Opened { let Opened { store, recovered, identity, cursors } = x; let store: Box<dyn LogStore> = store; let recovered: raft_core::Recovered = recovered; let identity: Identity = identity; let cursors: BTreeMap<String, LogIndex> = cursors; Opened { store, recovered, identity, cursors } }

// raft_storage::Record
fn record(x: Record) -> Record { let Record { node, known, cluster, cursors } = x; let node: Option<NodeId> = node; let known: Option<Configuration> = known; let cluster: Option<ClusterId> = cluster; let cursors: BTreeMap<String, Option<LogIndex>> = cursors; Record { node, known, cluster, cursors } }
fn record_result(x: <Record as actix::Message>::Result) -> Result<(), StorageError> { x }

// What implements which trait.
implement!([Actor] LogStorage, LogReads);
implement!([Clone] Close, Durable, LogStorageHandle, Written, Batch, Claim, Damage, Item, Misfit, OpenError, StorageError, MemoryDisk, ReadEntries, Use, Copied, Range, OfflineError, Exported, Form, Effect, Import, Recovered, Recovery, Content, DiskUse, ForcedStatus, MarkStatus, SnapshotStatus, Status, TermRange, Checked, Problem, Report, SnapshotInfo, Identity, Record);
implement!([Copy] Close, Claim, Damage, Item, Misfit, ReadEntries, Use, Range, Form, Effect, Recovered, DiskUse, MarkStatus, TermRange, Checked);
implement!([Debug] Close, Durable, LogStorageHandle, Write, Written, Batch, Claim, Damage, Item, Misfit, OpenError, StorageError, ReadEntries, Use, Copied, Range, OfflineError, Exported, Form, Effect, Import, Recovered, Recovery, Content, DiskUse, ForcedStatus, MarkStatus, SnapshotStatus, Status, TermRange, Checked, Problem, Report, SnapshotInfo, Identity, Opened, Record);
implement!([Default] Batch, Claim, MemoryDisk, DiskUse, Checked, Report, Record);
implement!([Display] Claim, Damage, Item, Misfit, OpenError, StorageError, OfflineError, Problem);
implement!([Eq] Claim, Damage, Item, Misfit, Use, Copied, Range, Exported, Form, Effect, Recovered, Recovery, Content, DiskUse, ForcedStatus, MarkStatus, TermRange, Checked, Problem, Report, SnapshotInfo, Identity, Record);
implement!([Error] Damage, Misfit, OpenError, StorageError, OfflineError);
implement!([From<ChangeError>] Misfit);
implement!([From<DecodeError>] Damage);
implement!([From<OpenError>] OfflineError);
implement!([From<StorageError>] OpenError, OfflineError);
implement!([Handler<Close>] LogStorage);
implement!([Handler<ReadEntries>] LogReads);
implement!([Handler<Record>] LogStorage);
implement!([Handler<Write>] LogStorage);
implement!([PartialEq] Claim, Damage, Item, Misfit, Use, Copied, Range, Exported, Form, Effect, Recovered, Recovery, Content, DiskUse, ForcedStatus, MarkStatus, TermRange, Checked, Problem, Report, SnapshotInfo, Identity, Record);
