//! The format of a [`SimpleStateMachine`](crate::SimpleStateMachine)'s snapshots in an earlier version.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::EncodedState;
use super::snapshot::write_encoded;
use super::{SnapshotWriter, read_snapshot};

/// Converts the state `S` to and from the type that it had in an earlier version.
/// [`SimpleStateMachine::old_format`](crate::SimpleStateMachine::old_format) returns it.
#[non_exhaustive]
pub struct OldFormat<S> {
    pub(super) write: Box<WriteFn<S>>,
    pub(super) read: Box<ReadFn<S>>,
}

type WriteFn<S> = dyn FnOnce(&S) -> SnapshotWriter + Send;
type ReadFn<S> = dyn FnOnce(&mut dyn io::Read) -> io::Result<S> + Send;

impl<S: 'static> OldFormat<S> {
    /// Creates the format of the old type `O`. Until the cluster switches versions, a snapshot contains the result of
    /// `to_old`, and a restore passes it to `from_old`. So the two functions together must give back the same state.
    #[must_use]
    pub fn new<O>(to_old: fn(&S) -> O, from_old: fn(O) -> S) -> Self
    where
        O: Serialize + DeserializeOwned + 'static,
    {
        Self {
            write: Box::new(move |state| write_encoded::<O>(|| EncodedState::new(&to_old(state)))),
            read: Box::new(move |from| read_snapshot(from).map(from_old)),
        }
    }
}

impl<S> std::fmt::Debug for OldFormat<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OldFormat").finish_non_exhaustive()
    }
}
