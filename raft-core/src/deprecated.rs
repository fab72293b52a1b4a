//! Former names of renamed API items. Applications that use them still compile, with a warning.
//!
//! Invariant: nothing else in this repository uses these names, except for the programs in `tests/released`.

use std::collections::BTreeSet;

use crate::membership::Member;
use crate::{Envelope, InstallSnapshot, LogIndex, NodeId, Persist, Raft, WithheldMessages};

// Enums are re-exported under their old names, without a warning: with a type alias, `use raft_core::Unsound::Run`
// would not compile. The old name `membership::Step` is in that module.
pub use crate::{InvalidMessage as Unsound, StepDownReason as StepDown};

/// The old name of [`WithheldMessages`].
#[deprecated(note = "use `WithheldMessages`")]
pub type Withheld = WithheldMessages;

impl Raft {
    /// The old name of [`validate`](Self::validate).
    ///
    /// # Errors
    /// The reason why the message is invalid.
    #[deprecated(note = "use `validate`")]
    pub fn judge(&self, envelope: &Envelope) -> Result<(), Unsound> {
        self.validate(envelope)
    }

    /// The old name of [`participants`](Self::participants).
    #[deprecated(note = "use `participants`")]
    #[must_use]
    pub fn acquaintances(&self) -> BTreeSet<NodeId> {
        self.participants()
    }

    /// The old name of [`is_only_voter`](Self::is_only_voter).
    #[deprecated(note = "use `is_only_voter`")]
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.is_only_voter()
    }

    /// The old name of [`is_promotion_pending`](Self::is_promotion_pending).
    #[deprecated(note = "use `is_promotion_pending`")]
    #[must_use]
    pub fn is_wanted_voter(&self, id: NodeId) -> bool {
        self.is_promotion_pending(id)
    }
}

impl Persist {
    /// The old name of [`removes_log_from`](Self::removes_log_from).
    #[deprecated(note = "use `removes_log_from`")]
    #[must_use]
    pub fn takes_back_from(&self) -> Option<LogIndex> {
        self.removes_log_from()
    }
}

impl InstallSnapshot {
    /// The old name of [`is_valid`](Self::is_valid).
    #[deprecated(note = "use `is_valid`")]
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.is_valid()
    }
}

impl Member {
    /// The old name of [`is_valid`](Self::is_valid).
    #[deprecated(note = "use `is_valid`")]
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.is_valid()
    }
}
