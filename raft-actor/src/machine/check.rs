//! Checks that a new snapshot can be read back.
//!
//! Some types can be written but not read, such as an enum with `#[serde(tag = "kind")]` around an
//! [`IpAddr`](std::net::IpAddr). A node must not remove log entries if the snapshot that replaces them is unreadable.
//!
//! Invariant: a check never uses the state machine that applies commands.

use std::any::type_name;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Mutex;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BytesStateMachine, codec};

/// A check that reads a new snapshot back, before the node removes the log entries that the snapshot replaces.
/// [`StateMachine::snapshot_check`](crate::StateMachine::snapshot_check) returns it.
///
/// The check runs on the thread that writes snapshots, while further commands are applied. It can need as much memory
/// as the state itself.
///
/// ```
/// use std::collections::BTreeMap;
/// use std::io;
/// use raft_actor::{ApplyError, EntryContext, SnapshotWriter, SnapshotCheck, StateMachine, write_snapshot, read_snapshot};
///
/// #[derive(Default)]
/// struct Store(BTreeMap<String, u64>);
///
/// impl StateMachine for Store {
///     // ...
/// #   type Command = (String, u64);
/// #   type Response = Option<u64>;
/// #   fn apply(&mut self, _: EntryContext, (key, value): (String, u64)) -> Result<Option<u64>, ApplyError> {
/// #       Ok(self.0.insert(key, value))
/// #   }
/// #   fn snapshot(&self) -> SnapshotWriter {
/// #       write_snapshot(self.0.clone())
/// #   }
/// #   fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
/// #       self.0 = read_snapshot(from)?;
/// #       Ok(())
/// #   }
///     fn snapshot_check(&self) -> SnapshotCheck {
///         SnapshotCheck::restores(Store::default())
///     }
/// }
/// ```
pub struct SnapshotCheck(Check);

enum Check {
    Disabled,
    /// Decodes the snapshot as the type that was written, provided that this process has decoded that type before.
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

    /// Checks a snapshot if it is a single value that was written with [`write_snapshot`](crate::write_snapshot), and
    /// this process has already read a value of the same type with [`read_snapshot`](crate::read_snapshot). Other
    /// snapshots are accepted without a check. As a result, a process checks no snapshots until it has restored one.
    #[must_use]
    pub fn automatic() -> Self {
        Self(Check::ByType)
    }

    /// Restores the snapshot into `spare`, a state machine that is used for nothing else. Before that,
    /// [`version_changed`](crate::StateMachine::version_changed) is called with the current version.
    ///
    /// If the state is behind a lock or in an actor, `spare` needs a new lock or actor. With a clone of the running
    /// state machine, the check would reset the live state to the snapshot.
    #[must_use]
    pub fn restores(mut spare: impl BytesStateMachine) -> Self {
        let version = VERSION.get();
        Self::new(move |from| {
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

thread_local! {
    /// The version of the state machine of which a snapshot is being taken.
    static VERSION: Cell<u32> = const { Cell::new(0) };
    /// The values written to the current snapshot so far, or `None` while no snapshot is being written.
    static WRITTEN: Cell<Option<WrittenValues>> = const { Cell::new(None) };
}

/// Returns the snapshot check of `machine`, whose current version is `version`.
pub(crate) fn snapshot_check_of(machine: &dyn BytesStateMachine, version: u32) -> SnapshotCheck {
    VERSION.set(version);
    machine.snapshot_check()
}

/// The values that [`write_snapshot`](crate::write_snapshot) wrote.
#[derive(Clone, Copy)]
enum WrittenValues {
    None,
    One { name: &'static str, bytes: u64 },
    Several,
}

/// A reader function for each type that this process has read from a snapshot, keyed by type name. Type names are not
/// always unique, but this matters only if an application reads one type and writes another type with the same name.
static READERS: Mutex<BTreeMap<&'static str, ReadSnapshotFn>> = Mutex::new(BTreeMap::new());

type ReadSnapshotFn = fn(&mut dyn Read) -> io::Result<()>;

/// Registers a function that decodes `T`, so that later snapshots of this type can be checked.
pub(super) fn register_reader<T: DeserializeOwned>() {
    let reader: ReadSnapshotFn = |from| codec::read_state::<T>(from).map(drop);
    let mut readers = raft_net::lock(&READERS);
    readers.entry(type_name::<T>()).or_insert(reader);
}

/// Writes a value to a snapshot, and records the value's type and length for the later check of the snapshot.
pub(super) fn write<T: Serialize>(value: &T, inner: &mut dyn Write) -> io::Result<()> {
    let mut inner = CountingWriter { inner, bytes: 0 };
    codec::write(value, &mut inner)?;

    let name = type_name::<T>();
    let bytes = inner.bytes;
    WRITTEN.set(match WRITTEN.get() {
        None => None,
        Some(WrittenValues::None) => Some(WrittenValues::One { name, bytes }),
        Some(_) => Some(WrittenValues::Several),
    });
    Ok(())
}

struct CountingWriter<'t> {
    inner: &'t mut dyn Write,
    bytes: u64,
}

impl Write for CountingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Calls `write`, which writes a snapshot and returns its length. Returns a function that reads the snapshot back, if
/// `check` requires it and the type can be read.
pub(crate) fn write_and_check<E>(
    check: SnapshotCheck,
    write: impl FnOnce() -> Result<u64, E>,
) -> Result<Option<VerifyFn>, E> {
    WRITTEN.set(Some(WrittenValues::None));
    let written = write();
    let values = WRITTEN.take();
    let len = written?;

    Ok(match (check.0, values) {
        (Check::Custom(check), _) => Some(check),
        (Check::ByType, Some(WrittenValues::One { name, bytes })) if bytes == len => {
            let readers = raft_net::lock(&READERS);
            readers
                .get(name)
                .map(|reader| Box::new(*reader) as VerifyFn)
        }
        (Check::ByType | Check::Disabled, _) => None,
    })
}
