// The public items of raft_storage that commit fcc1f02 added. See tests/api.rs.

use raft_core::{HardState, LogId, LogIndex, NodeId, membership};
use raft_storage::offline::*;
use raft_storage::*;
use std::io::Write;
use std::path::Path;

// New names of older types.
use {BackupSummary as _, CheckedCounts as _, DatabaseStatus as _, DurableState as _, EntryRange as _, ExportSummary as _, FolderStatus as _, MetadataUpdate as _, OpenedStore as _, VerificationReport as _};

fn write_result(x: WriteResult) { let WriteResult(a) = x; let _: Result<DurableWrites, StorageError> = a; }
fn write_result_result(x: <WriteResult as actix::Message>::Result) -> () { x }
fn log_storage_start_on_current_thread(store: Box<dyn LogStore>, listener: impl WriteListener + 'static) -> LogStorageHandle { LogStorage::start_on_current_thread(store, listener) }
fn stored_item(x: StoredItem) { match x { StoredItem::Run(a) => { let _: LogIndex = a; } StoredItem::Entry(a) => { let _: LogIndex = a; } StoredItem::Record(a) => { let _: &'static str = a; } StoredItem::Snapshot => {} StoredItem::Chunk(a) => { let _: u64 = a; } StoredItem::Database => {} StoredItem::Files => {} StoredItem::Key => {} } }
fn invalid_write(x: InvalidWrite) { match x { InvalidWrite::Gap { found, last } => { let _: LogId = found; let _: LogId = last; } InvalidWrite::HardStateBack { from, to } => { let _: HardState = from; let _: HardState = to; } InvalidWrite::OtherCluster => {} InvalidWrite::OtherNode { is, asked } => { let _: NodeId = is; let _: NodeId = asked; } InvalidWrite::Members(a) => { let _: membership::ChangeError = a; } InvalidWrite::CutOfCovered { from, covered } => { let _: LogIndex = from; let _: LogId = covered; } InvalidWrite::SnapshotBack { last, stored } => { let _: LogId = last; let _: LogId = stored; } InvalidWrite::SnapshotOutside { missing, start, end } => { let _: LogId = missing; let _: LogId = start; let _: LogId = end; } InvalidWrite::SnapshotAbsent { last } => { let _: LogId = last; } InvalidWrite::CursorName { len } => { let _: usize = len; } InvalidWrite::TooManyCursors { max } => { let _: usize = max; } } }
fn call_raise_files_limit() -> u64 { raise_files_limit() }
fn folder_use_variants(x: FolderUse) { match x { FolderUse::Free => {} FolderUse::By(a) => { let _: Option<u32> = a; } } }
fn call_folder_use(dir: &Path) -> Result<FolderUse, StorageError> { folder_use(dir) }
const _: u8 = VERSION_SWITCH;
fn export_format(x: ExportFormat) { match x { ExportFormat::Framed => {} ExportFormat::Raw => {} } }
fn export_target<'t>(x: ExportTarget<'t>) { match x { ExportTarget::File { path, replace } => { let _: &'t Path = path; let _: bool = replace; } ExportTarget::Stream(a) => { let _: &'t mut dyn Write = a; } } }
fn import_effect(x: ImportEffect) { match x { ImportEffect::Begins { keeps } => { let _: u64 = keeps; } ImportEffect::Replaces { last } => { let _: LogId = last; } } }
fn recovery_result(x: RecoveryResult) { match x { RecoveryResult::Now => {} RecoveryResult::Before => {} } }
