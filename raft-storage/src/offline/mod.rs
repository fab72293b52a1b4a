//! Operations on data folders without their nodes: reading, checking, copying and repairing them.
//!
//! `raftctl` only reads its arguments, calls these functions, and prints the results.
//!
//! | call | can the node be running | changes the folder |
//! |---|---|---|
//! | [`status`], [`entries`], [`verify`], [`export`], [`BackupStream`] | yes | no |
//! | [`backup`], [`restore`], [`restore_before`] | yes | no; it creates another one |
//! | [`Import::plan`], [`Recovery::plan`] | yes | no |
//! | [`Import::carry_out`], [`Recovery::carry_out`] | no | yes; the log, the snapshot and the members change in a single synced write |
//! | [`repair`] | no | no; it creates another one |
//! | [`convert`] | no | disables it, and creates another one |
//!
//! All of them work with both [kinds of store](crate::StoreKind).
//!
//! Invariants:
//! - Operations that only read open the database read-only and without a lock. So they neither stop a node nor prevent
//!   it from starting.
//! - Operations on the folder of a running node see the state of a single moment. If the node has deleted a log file
//!   during the operation, it is repeated, a limited number of times.
//! - Only [`Recovery`] and operations that read accept a folder that was converted, or repaired incompletely.
//! - The state of an outvoted node is never backed up, exported or given to another node.
//! - Operations that create a file or a folder also create its missing parents.
//! - Operations that write lock the folder, and first check it like [`open_folder`](crate::open_folder).

mod backup;
mod backup_file;
mod consistent;
mod convert;
mod error;
mod export;
mod extract;
mod file_kind;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod import;
mod log_source;
mod recover;
mod repair;
mod status;
mod verify;

pub use crate::folder::{FolderUse, create_parents, folder_use, limits::raise_files_limit};
pub use backup::{BackupSummary, backup, remove_unfinished, restore};
pub use backup_file::{BackupStream, check_backup_file};
pub use consistent::{EntryRange, entries};
pub use convert::convert;
pub use error::OfflineError;
pub use export::{ExportFormat, ExportSummary, ExportTarget, export};
#[doc(hidden)]
pub use extract::{extract, extract_with_folder};
#[doc(hidden)]
pub use file_kind::{FileKind, SqliteLeftover};
pub use import::{Import, ImportEffect};
#[doc(hidden)]
pub use log_source::LogSource;
pub use recover::{Recovery, RecoveryResult, cluster_after};
pub use repair::{RepairReport, RestoreReport, repair, restore_before};
pub use status::{
    DatabaseStatus, DiskUse, FolderStatus, ForcedStatus, MarkStatus, SnapshotStatus, TermRange,
    status, store_kind,
};
pub use verify::{CheckedCounts, Problem, VerificationReport, verify};
#[doc(hidden)]
pub use {backup::restore_with, recover::RestoredCursors, repair::restore_before_with};

#[cfg(test)]
mod tests;
