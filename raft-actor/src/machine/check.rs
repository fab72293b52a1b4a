//! Checks that a new snapshot can be read back.
//!
//! Some types can be written but not read, such as an enum with `#[serde(tag = "kind")]` around an
//! [`IpAddr`](std::net::IpAddr). A node must not remove log entries if the snapshot that replaces them is unreadable.
//!
//! Invariant: a check never uses the state machine that applies commands.

use std::cell::RefCell;
use std::io::{self, Read};

use super::{BytesStateMachine, version};

/// A check that reads a new snapshot back, before the node removes the log entries that the snapshot replaces.
/// [`StateMachine::snapshot_check`](crate::StateMachine::snapshot_check) returns it.
///
/// The check runs on the thread that writes snapshots, while further commands are applied. It can need as much memory
/// as the state itself.
pub struct SnapshotCheck(Check);

enum Check {
    Disabled,
    /// Decodes each value in the snapshot as the type that was written.
    ByType,
    Custom(VerifyFn),
}

pub(super) type VerifyFn = Box<dyn FnOnce(&mut dyn Read) -> io::Result<()> + Send>;

impl SnapshotCheck {
    /// Accepts every snapshot without a check.
    #[must_use]
    pub fn none() -> Self {
        Self(Check::Disabled)
    }

    /// Checks that each value from [`write_snapshot`](crate::write_snapshot) or
    /// [`write_snapshot_in_background`](crate::write_snapshot_in_background) can be decoded as the type that was passed. The
    /// encoded value stays in memory until then. Data that the state machine writes in another way is not checked.
    #[must_use]
    pub fn automatic() -> Self {
        Self(Check::ByType)
    }

    /// Restores the snapshot into `spare`, a state machine that is used for nothing else. Before that,
    /// [`version_changed`](crate::StateMachine::version_changed) is called with the current version.
    ///
    /// Use this for an encoding of your own. If the state is behind a lock or in an actor, `spare` needs a new lock or actor.
    #[must_use]
    pub fn restores(mut spare: impl BytesStateMachine) -> Self {
        Self::new(move |from| {
            let version = version::current().unwrap_or_default();
            spare.version_changed(version, version);
            spare.restore(from)
        })
    }

    /// Calls `check` with a reader for the bytes that the state machine has written. If `check` returns an error, the
    /// snapshot is not accepted.
    #[must_use]
    pub fn new(check: impl FnOnce(&mut dyn Read) -> io::Result<()> + Send + 'static) -> Self {
        Self(Check::Custom(Box::new(check)))
    }
}

impl std::fmt::Debug for SnapshotCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            Check::Disabled => "SnapshotCheck::none()",
            Check::ByType => "SnapshotCheck::automatic()",
            Check::Custom(_) => "SnapshotCheck::new(..)",
        })
    }
}

/// Decodes a value of one type, and drops it.
pub(super) type DecodeFn = fn(&[u8]) -> io::Result<()>;

struct EncodedValue {
    bytes: Vec<u8>,
    decode: DecodeFn,
}

thread_local! {
    /// The values of the snapshot that this thread is writing, if that snapshot has the automatic check. The check cannot
    /// take them from the file, because a state machine can add a header or compress them.
    static ENCODED_VALUES: RefCell<Option<Vec<EncodedValue>>> = const { RefCell::new(None) };
}

/// Whether this thread is writing a snapshot whose check needs [its values](add_encoded_value).
pub(super) fn needs_encoded_values() -> bool {
    ENCODED_VALUES.with_borrow(Option::is_some)
}

/// Keeps a value that was written to the current snapshot, if the check needs it.
pub(super) fn add_encoded_value(bytes: Vec<u8>, decode: DecodeFn) {
    ENCODED_VALUES.with_borrow_mut(|values| {
        if let Some(values) = values {
            values.push(EncodedValue { bytes, decode });
        }
    });
}

/// Calls `write`, which writes a snapshot. Returns a function that reads the snapshot back, if `check` requires it.
pub(crate) fn write_and_check<E>(
    check: SnapshotCheck,
    write: impl FnOnce() -> Result<(), E>,
) -> Result<Option<VerifyFn>, E> {
    ENCODED_VALUES.set(matches!(check.0, Check::ByType).then(Vec::new));
    let written = write();
    let values = ENCODED_VALUES.take().unwrap_or_default();
    written?;

    Ok(match check.0 {
        Check::Custom(verify) => Some(verify),
        _ if values.is_empty() => None,
        _ => Some(Box::new(move |_| {
            values
                .into_iter()
                .try_for_each(|value| (value.decode)(&value.bytes))
        })),
    })
}
