//! The old names of renamed API items. Applications that use them compile with a warning.
//!
//! Invariant: nothing else in this repository uses these names, except for the programs in `tests/released`. The old
//! names for `offline` are defined in that module.

use crate::{
    DurableState, DurableWrites, LogStorage, LogStorageHandle, LogStore, MetadataUpdate,
    OpenedStore, WriteListener,
};

// The following types are re-exported under their old names, without a warning: the variants of an enum cannot be
// imported from a type alias, and a tuple struct cannot be created with one.
pub use crate::{InvalidWrite as Misfit, StoredItem as Item, WriteResult as Written};

/// The old name of [`DurableState`].
#[deprecated(note = "use `DurableState`")]
pub type Claim = DurableState;

/// The old name of [`DurableWrites`].
#[deprecated(note = "use `DurableWrites`")]
pub type Durable = DurableWrites;

/// The old name of [`OpenedStore`].
#[deprecated(note = "use `OpenedStore`")]
pub type Opened = OpenedStore;

/// The old name of [`MetadataUpdate`].
#[deprecated(note = "use `MetadataUpdate`")]
pub type Record = MetadataUpdate;

impl LogStorage {
    /// The old name of [`start_on_current_thread`](Self::start_on_current_thread).
    #[doc(hidden)]
    #[deprecated(note = "use `start_on_current_thread`")]
    #[must_use]
    pub fn start_here(
        store: Box<dyn LogStore>,
        listener: impl WriteListener + 'static,
    ) -> LogStorageHandle {
        Self::start_on_current_thread(store, listener)
    }
}
