//! The encoding of commands, responses and snapshots that have types of the program's own: MessagePack, with structs as
//! maps.
//!
//! `rmp-serde` writes both `None` and `Some(None)` as nil, so a command that clears a field looks like one that leaves
//! it unchanged. From version [`NESTED_OPTIONS_VERSION`] of the library on, a `Some` around nil is written as an extension of one byte
//! that counts the `Some`s (`d4 6e 01` is `Some(None)`, `d4 6e 02` is `Some(Some(None))`). All other values have the
//! same bytes in both versions.
//!
//! A field with `deserialize_with` can add the outer `Some` itself, and then expects one `Some` less. The encoder
//! cannot see that, so the decoder omits the `Some`s that a type does not accept.
//!
//! Invariants:
//! - Each log entry is decoded by the rules of the version that the cluster used at that entry, and each snapshot by
//!   those of the version that it contains. So old data keeps its meaning.
//! - A node writes the extension only when the cluster uses a version that allows it, because older programs cannot
//!   read it.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::decode::SomeRule;
use self::encode::Nils;
use self::source::Source;
use super::stack::{self, Depth, MAX_NESTING, MAX_OLD_NESTING};
use crate::{CodecError, Propose};

mod decode;
mod encode;
mod retry;
mod source;

/// The first version of the library that distinguishes `Some(None)` from `None`.
pub(crate) const NESTED_OPTIONS_VERSION: u32 = 1;
/// The first version of the library that limits the nesting of commands and responses, and accepts commands with fields
/// that add a `Some` themselves.
const NESTING_LIMIT_VERSION: u32 = 2;
/// The first byte of a MessagePack extension with one byte of data. The type of the extension follows, and then the
/// data.
const FIX_EXT_1: u8 = 0xd4;
/// The type number of the MessagePack extension that encodes a `Some` around nil.
const NESTED_NIL: i8 = 0x6e;
/// How many bytes of a snapshot stay in memory, in case it must be [decoded again](retry).
const MAX_RETAINED_BYTES: usize = 16 << 20;

/// Set when a snapshot has exceeded [`MAX_RETAINED_BYTES`]. From then on, all bytes stay in memory until decoded.
static KEEP_SNAPSHOTS: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The version of the library whose rules this thread currently uses, or `None` in code that no node calls.
    static LIBRARY: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Runs `call`, in which values are encoded and decoded by the rules of this version of the library. Outside of such
/// calls, for example in a program's own tests, the newest version applies.
pub(crate) fn with_library_version<R>(library: u32, call: impl FnOnce() -> R) -> R {
    struct RestoreVersion(Option<u32>);
    impl Drop for RestoreVersion {
        fn drop(&mut self) {
            LIBRARY.set(self.0);
        }
    }
    let _before = RestoreVersion(LIBRARY.replace(Some(library)));
    call()
}

/// A value in the encoding of each version of the library.
pub(crate) struct Encoded {
    /// The encoding of the first version.
    pub(crate) first: Bytes,
    /// The encoding from version [`NESTED_OPTIONS_VERSION`] on, if it differs.
    pub(crate) nested: Option<Bytes>,
}

impl Encoded {
    /// # Errors
    /// The value cannot be encoded, or is nested too deeply.
    pub(crate) fn of<T: Serialize>(value: &T) -> Result<Self, CodecError> {
        Self::with_nils(value, MAX_NESTING).map(|(encoded, _)| encoded)
    }

    fn with_nils<T: Serialize>(value: &T, limit: usize) -> Result<(Self, Nils), CodecError> {
        Depth::limited(limit, |depth| {
            let mut bytes = Vec::with_capacity(128);
            let nils = encode::serialize(value, &mut bytes, true, depth)
                .map_err(|error| CodecError::Encode(error.to_string()))?;
            let (first, nested) = match nils.somes {
                0 => (bytes.into(), None),
                _ => (
                    stack::for_machine(|| CodecError::encode(value))?,
                    Some(bytes.into()),
                ),
            };
            Ok((Self { first, nested }, nils))
        })
    }

    /// Returns the encoding of this version of the library.
    pub(crate) fn into_version(self, library: u32) -> Bytes {
        match self.nested {
            Some(nested) if library >= NESTED_OPTIONS_VERSION => nested,
            _ => self.first,
        }
    }
}

/// Creates a proposal like [`Propose::of`], and checks that the options in the command arrive as they are sent.
///
/// # Errors
/// The command cannot be encoded, or would be decoded as another one.
pub(crate) fn proposal<C: Serialize + DeserializeOwned>(
    command: &C,
) -> Result<Propose, CodecError> {
    let (Encoded { first, nested }, nils) = Encoded::with_nils(command, MAX_NESTING)?;
    if nils == Nils::default() {
        return Ok(Propose::new(first));
    }
    let arriving = |bytes| Encoded::with_nils(&decode::<C>(bytes).ok()?, MAX_NESTING).ok();
    let arrived = arriving(&first);
    // If all fields add their outer `Some` themselves, the first encoding is right in every version.
    if arrived.is_some_and(|(encoded, found)| found == nils && encoded.nested == nested) {
        return Ok(Propose::new(first));
    }
    // This compares only the counts of nils, because the order of a `HashMap` can differ.
    if arriving(nested.as_ref().unwrap_or(&first)).is_some_and(|(_, found)| found != nils) {
        return Err(CodecError::Encode(
            "an `Option` in it would be decoded as another value. Use a plain `Option<Option<T>>`, or add \
             `skip_serializing_if = \"Option::is_none\"` to fields that have `deserialize_with` or `with`"
                .to_owned(),
        ));
    }
    Propose::of(command)
}

/// The nesting limit of the library version that this thread [currently uses](with_library_version).
fn max_nesting() -> usize {
    match LIBRARY.get() {
        Some(..NESTING_LIMIT_VERSION) => MAX_OLD_NESTING,
        Some(_) => MAX_NESTING,
        None => stack::caller_limit(),
    }
}

fn library() -> u32 {
    LIBRARY.get().unwrap_or(NESTING_LIMIT_VERSION)
}

/// Encodes a value by the rules that this thread [currently uses](with_library_version).
///
/// # Errors
/// The value cannot be encoded, or is nested too deeply.
pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Bytes, CodecError> {
    let (encoded, _) = Encoded::with_nils(value, max_nesting())?;
    Ok(encoded.into_version(library()))
}

/// Decodes all of `bytes` by the rules that this thread [currently uses](with_library_version).
///
/// # Errors
/// The bytes contain another type, are nested too deeply, or do not end after the value.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let somes = match library() {
        _ if !bytes.contains(&FIX_EXT_1) => SomeRule::Ignored,
        ..NESTED_OPTIONS_VERSION => SomeRule::Ignored,
        NESTED_OPTIONS_VERSION => SomeRule::Exact,
        _ => SomeRule::Lenient,
    };
    Depth::limited(max_nesting(), |depth| {
        let source = Source::slice(bytes);
        let value = decode::deserialize(&source, somes, depth)
            .map_err(|error| CodecError::Decode(error.to_string()))?;
        match bytes.len() - source.0.into_inner().read {
            0 => Ok(value),
            more => Err(CodecError::Decode(format!("{more} bytes follow it"))),
        }
    })
}

/// Streams a state to `to`. The nesting limit applies in all versions, because it changes no command's outcome.
///
/// # Errors
/// The value cannot be encoded or written, or is nested too deeply.
pub(crate) fn write<T: Serialize>(value: &T, to: &mut dyn Write) -> io::Result<()> {
    let write =
        |depth: &Depth| encode::serialize(value, to, library() >= NESTED_OPTIONS_VERSION, depth);
    let written = Depth::limited_once(MAX_NESTING, write);
    written.map(drop).map_err(io::Error::other)
}

/// Streams a state from `from`. This may also consume bytes after the value.
///
/// # Errors
/// The value cannot be read, or has another type.
pub(crate) fn read<T: DeserializeOwned>(from: &mut dyn Read) -> io::Result<T> {
    let (somes, max_kept) = match library() {
        ..NESTED_OPTIONS_VERSION => (SomeRule::Ignored, 0),
        _ if keeps_snapshots() => (SomeRule::Lenient, usize::MAX),
        _ => (SomeRule::Lenient, MAX_RETAINED_BYTES),
    };
    let limit = LIBRARY.get().map_or(max_nesting(), |_| MAX_OLD_NESTING);
    let source = Source::stream(from, max_kept);
    let read = Depth::limited_once(limit, |depth| decode::deserialize(&source, somes, depth));
    let input = source.0.into_inner();
    if read.is_err() && input.has_buffered && input.truncated {
        KEEP_SNAPSHOTS.store(true, Ordering::Relaxed);
    }
    read.map_err(io::Error::other)
}

/// Whether [`read`] keeps all bytes in memory. If a failed call has turned this on, another call can succeed.
pub(crate) fn keeps_snapshots() -> bool {
    KEEP_SNAPSHOTS.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests;
