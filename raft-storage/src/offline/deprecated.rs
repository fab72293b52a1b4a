//! The old names of renamed items in this module. Applications that use them compile with a warning.

use super::{
    BackupSummary, CheckedCounts, DatabaseStatus, EntryRange, ExportSummary, FolderStatus,
    VerificationReport,
};

// Enums are re-exported under their old names, without a warning: their variants cannot be imported from a type alias.
pub use super::{
    ExportFormat as Form, ExportTarget as Export, FolderUse as Use, ImportEffect as Effect,
    RecoveryResult as Recovered,
};

/// The old name of [`BackupSummary`].
#[deprecated(note = "use `BackupSummary`")]
pub type Copied = BackupSummary;

/// The old name of [`CheckedCounts`].
#[deprecated(note = "use `CheckedCounts`")]
pub type Checked = CheckedCounts;

/// The old name of [`DatabaseStatus`].
#[deprecated(note = "use `DatabaseStatus`")]
pub type Content = DatabaseStatus;

/// The old name of [`EntryRange`].
#[deprecated(note = "use `EntryRange`")]
pub type Range = EntryRange;

/// The old name of [`ExportSummary`].
#[deprecated(note = "use `ExportSummary`")]
pub type Exported = ExportSummary;

/// The old name of [`FolderStatus`].
#[deprecated(note = "use `FolderStatus`")]
pub type Status = FolderStatus;

/// The old name of [`VerificationReport`].
#[deprecated(note = "use `VerificationReport`")]
pub type Report = VerificationReport;
