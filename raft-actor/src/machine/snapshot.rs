//! Writes and reads a serializable state as the content of a snapshot.
//!
//! Invariant: an error or a panic in the state's `Serialize` fails only that snapshot, and never the node.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::{self, EncodedState};
use super::{call_catching_panic, check};

/// A function that writes a captured state to the given writer, in any number of pieces.
/// [`StateMachine::snapshot`](crate::StateMachine::snapshot) returns it.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// Encodes `value` as MessagePack at once, and returns a function that writes the result, for
/// [`StateMachine::snapshot`](crate::StateMachine::snapshot). To read the value, use [`read_snapshot`].
///
/// The function fails if the value cannot be encoded, or is nested more than 1,000 levels deep. By default, the node
/// [checks](crate::SnapshotCheck::automatic) that the result can be decoded as `T`.
pub fn write_snapshot<T: Serialize + DeserializeOwned>(value: &T) -> SnapshotWriter {
    write_encoded::<T>(|| EncodedState::new(value))
}

/// Like [`write_snapshot`], but encodes `value` on another thread, while further commands are applied. That shortens the
/// pause for a persistent collection, such as those of the crate `imbl`, whose clone is cheap and never changes.
pub fn write_snapshot_in_background<T>(value: T) -> SnapshotWriter
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    Box::new(move |to| {
        if !check::needs_encoded_values() {
            return codec::write(&value, to);
        }

        let write = write_snapshot(&value);
        drop(value);
        write(to)
    })
}

/// Calls `encode` at once, and returns a function that writes the resulting `T`.
pub(super) fn write_encoded<T: DeserializeOwned>(
    encode: impl FnOnce() -> io::Result<EncodedState>,
) -> SnapshotWriter {
    let encoded = call_catching_panic(encode).unwrap_or_else(|panic| Err(io::Error::other(panic)));
    let decode: check::DecodeFn = |bytes| codec::read_state_from_slice::<T>(bytes).map(drop);

    Box::new(move |to| {
        let bytes = encoded?.into_bytes();
        to.write_all(&bytes)?;
        check::add_encoded_value(bytes, decode);
        Ok(())
    })
}

/// Reads a value that was written with [`write_snapshot`], for [`StateMachine::restore`](crate::StateMachine::restore).
///
/// If `restore` reads a snapshot with a field that `T` ignores, the node logs a warning, because a renamed field would lose
/// its data. Serde hides some fields from this check: all fields of a struct that uses `flatten`, and those of an enum with
/// `tag` or `untagged`. The check also reports what your type writes but never reads, such as the `tag` of a struct.
///
/// # Errors
/// The value cannot be read, or is not of type `T`.
pub fn read_snapshot<T: DeserializeOwned>(from: &mut dyn io::Read) -> io::Result<T> {
    codec::read_state(from)
}
