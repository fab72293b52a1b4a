//! The error with which a state machine refuses a command, or stops its node.

use std::sync::Arc;

use super::disk::Fatal;
use super::disk::damage::Damage;

/// Why a state machine refuses a command, or stops its node.
///
/// | the cause | constructor | effect |
/// |---|---|---|
/// | is the same on every node, such as invalid input | [`new`](Self::new), [`refuse`](Self::refuse) | All nodes refuse the command. They compare the text, so it must be the same too. |
/// | is on this node only, such as a full disk, a closed mailbox or a timeout | [`fatal`](Self::fatal) | This node stops, and the others apply the command. |
///
/// ```
/// # use raft_actor::ApplyError;
/// fn save(amount: &str) -> Result<(), ApplyError> {
///     let amount: u64 = amount.parse().map_err(ApplyError::refuse)?;
///     std::fs::write("amount", amount.to_be_bytes()).map_err(ApplyError::fatal)
/// }
/// ```
///
/// Without that choice, `?` does not compile:
///
/// ```compile_fail,E0277
/// # use raft_actor::ApplyError;
/// fn save(amount: u64) -> Result<(), ApplyError> {
///     Ok(std::fs::write("amount", amount.to_be_bytes())?)
/// }
/// ```
#[derive(Clone, Eq)]
pub struct ApplyError {
    reason: Arc<str>,
    pub(crate) is_fatal: bool,
    /// Set if a fatal error is caused by damage in the database.
    pub(crate) damage: Option<Damage>,
    /// The member whose program lacks the command. Only the proposer knows it, so it is not part of the reason.
    pub(crate) lacked_by: Option<raft_core::NodeId>,
}

/// The maximum length of an [`ApplyError`] message, in bytes. Longer messages are truncated.
const MAX_APPLY_ERROR_BYTES: usize = 1024;

/// The start of the error for a command that was applied, but whose response cannot be encoded. Snapshots and frames
/// contain only the text of an error, so the text must identify this case.
pub(super) const RESPONSE_NOT_ENCODED_PREFIX: &str = "its response cannot be encoded: ";

/// If `reason` belongs to a command that was applied, returns why its response cannot be encoded.
pub(crate) fn encoding_failure(reason: &str) -> Option<&str> {
    reason.strip_prefix(RESPONSE_NOT_ENCODED_PREFIX)
}

impl ApplyError {
    /// Creates a refusal with this reason. Only the first 1,024 bytes are kept.
    #[must_use]
    pub fn new(reason: impl Into<String>) -> Self {
        let mut reason = reason.into();
        reason.truncate(reason.floor_char_boundary(MAX_APPLY_ERROR_BYTES));

        Self {
            reason: reason.into(),
            is_fatal: false,
            damage: None,
            lacked_by: None,
        }
    }

    /// Creates a refusal whose reason is the text of `error`: `text.parse().map_err(ApplyError::refuse)?`.
    #[must_use]
    pub fn refuse(error: impl std::fmt::Display) -> Self {
        Self::new(error.to_string())
    }

    /// Creates an error that stops this node with [`NodeFailure::StateMachine`](crate::NodeFailure::StateMachine),
    /// instead of refusing the command: `write().map_err(ApplyError::fatal)?`. The other nodes still apply the command,
    /// so the proposer gets either their response or an unknown outcome. After a restart, this node applies the command
    /// again.
    #[must_use]
    pub fn fatal(reason: impl std::fmt::Display) -> Self {
        Self {
            is_fatal: true,
            ..Self::refuse(reason)
        }
    }

    /// Like [`fatal`](Self::fatal), but keeps the damage that `error` reports.
    pub(crate) fn of_database(error: Fatal) -> Self {
        Self {
            damage: Damage::of(&*error),
            ..Self::fatal(error)
        }
    }

    /// Converts the outer error of [`DiskStateMachine::apply`](crate::DiskStateMachine::apply). `?` also turns a refusal
    /// into such an error, which would then stop every node.
    pub(crate) fn of_database_command(error: Fatal) -> Self {
        error
            .downcast()
            .map_or_else(Self::of_database, |error| *error)
    }

    /// Creates the error that nodes return for a command that they cannot decode.
    ///
    /// Return it for commands of a version that the cluster does not use yet: nodes that run the old version cannot
    /// decode them, and all nodes must return the same error. See
    /// [`StateMachine::supported_version`](crate::StateMachine::supported_version).
    #[must_use]
    pub fn unknown_command() -> Self {
        Self::new("it is no command of this program")
    }

    /// Returns the error message, which is at most 1,024 bytes long.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl From<ApplyError> for Arc<str> {
    fn from(error: ApplyError) -> Self {
        error.reason
    }
}

impl std::fmt::Debug for ApplyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ApplyError").field(&self.reason).finish()
    }
}

impl std::fmt::Display for ApplyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.lacked_by {
            Some(member) => write!(
                f,
                "the program of node {member} does not have this command yet: upgrade or remove that node first"
            ),
            None => f.write_str(&self.reason),
        }
    }
}

impl PartialEq for ApplyError {
    fn eq(&self, other: &Self) -> bool {
        self.reason == other.reason
            && self.is_fatal == other.is_fatal
            && self.damage == other.damage
    }
}

impl std::error::Error for ApplyError {}

/// An error whose type determines whether it refuses a command or stops the node. The trait exists for its message.
#[diagnostic::on_unimplemented(
    label = "if every node gets this error, refuse the command with `.map_err(ApplyError::refuse)?`; otherwise, stop this node with `.map_err(ApplyError::fatal)?`",
    note = "`ApplyError::new(reason)` refuses a command with your own text"
)]
pub trait RefusalOrFatal {
    fn into_apply_error(self) -> ApplyError;
}

impl<E: RefusalOrFatal> From<E> for ApplyError {
    fn from(error: E) -> Self {
        error.into_apply_error()
    }
}
