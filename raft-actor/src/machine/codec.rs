//! Encodes the application's typed commands, responses and snapshots as MessagePack, with structs as maps.
//!
//! `rmp-serde` writes both `None` and `Some(None)` as nil, so a command that clears a field looks like one that leaves
//! it unchanged. Since library version [`NESTED_OPTIONS_VERSION`], a nil that is wrapped in `Some` is written as a
//! MessagePack extension whose single data byte counts the `Some`s (`d4 6e 01` is `Some(None)`, `d4 6e 02` is
//! `Some(Some(None))`). All other values are encoded as in earlier versions.
//!
//! A field with `deserialize_with` can add the outer `Some` itself, and then expects one `Some` fewer. The encoder
//! cannot detect such fields, so the decoder omits the `Some`s that a type does not accept.
//!
//! Invariants:
//! - Each log entry is decoded with the library version that the cluster used at that entry, and each snapshot with
//!   the version recorded in the snapshot. So old data keeps its meaning.
//! - A node writes the extension only when the cluster uses a version that allows it, because older versions cannot
//!   read the extension.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::compare::have_same_somes;
use self::decode::NestedSomeMode;
use self::encode::Nils;
use self::ignored::FieldSearch;
pub(crate) use self::ignored::{
    FIELD_ADVICE, Findings, IgnoredField, find_ignored_fields, record_undecodable,
};
pub(crate) use self::omitted::find_omitted_fields;
use self::source::Source;
use super::stack::{self, Depth, MAX_LEGACY_NESTING, MAX_NESTING};
use crate::Propose;
use crate::errors::CodecError;

mod compare;
mod decode;
mod empty;
mod encode;
mod ignored;
mod omitted;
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
/// The largest buffer that a thread keeps for encoding.
const MAX_ENCODE_BUFFER_BYTES: usize = 16 << 10;

/// Set when decoding a snapshot could not be retried because it exceeded [`MAX_RETAINED_BYTES`]. From then on, each
/// snapshot stays in memory in full until it is decoded.
static RETAIN_WHOLE_SNAPSHOTS: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The library version whose encoding rules this thread currently uses, or `None` outside of calls made by a node.
    static LIBRARY: Cell<Option<u32>> = const { Cell::new(None) };
    static ENCODE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Runs `call` with the encoding rules of the library version `library`. Outside of such calls, for example in an
/// application's own tests, the newest version applies.
pub(crate) fn with_library_version<R>(library: u32, call: impl FnOnce() -> R) -> R {
    let _restore = DropGuard::new(LIBRARY.replace(Some(library)), |before| LIBRARY.set(before));
    call()
}

/// Returns the library version of the entry that this thread is applying, and otherwise the newest version. For internal
/// use only.
#[must_use]
pub fn current_library_version() -> u32 {
    LIBRARY.get().unwrap_or(crate::ledger::LIBRARY_VERSION)
}

/// A value encoded both as plain MessagePack and with nested options preserved, because the cluster's library version
/// is not always known in advance.
pub(crate) struct Encoded {
    /// The plain MessagePack encoding, which versions before [`NESTED_OPTIONS_VERSION`] use.
    pub(crate) first: Bytes,
    /// The encoding since version [`NESTED_OPTIONS_VERSION`], or `None` if it is the same as the plain encoding.
    pub(crate) nested: Option<Bytes>,
}

impl Encoded {
    /// Encodes `value` both as plain MessagePack and with nested options preserved.
    ///
    /// # Errors
    /// The value cannot be encoded, or is nested too deeply.
    pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Self, CodecError> {
        Self::encode_counting_nils(value, MAX_NESTING).map(|(encoded, _)| encoded)
    }

    fn encode_counting_nils<T: Serialize>(
        value: &T,
        limit: usize,
    ) -> Result<(Self, Nils), CodecError> {
        Depth::run_with_limit(limit, |depth| {
            // Copying the result from a reused buffer takes one allocation. Growing a new `Vec` and converting it to
            // `Bytes` takes several.
            let mut buffer = ENCODE_BUFFER.take();
            let nils = encode::serialize(value, &mut buffer, true, depth)
                .map_err(|error| CodecError::Encode(error.to_string()))?;
            let bytes = if buffer.capacity() <= MAX_ENCODE_BUFFER_BYTES {
                let copy = Bytes::copy_from_slice(&buffer);
                buffer.clear();
                ENCODE_BUFFER.set(buffer);
                copy
            } else {
                buffer.into()
            };

            let (first, nested) = match nils.some_count {
                0 => (bytes, None),
                _ => (
                    stack::with_machine_stack(|| CodecError::encode(value))?,
                    Some(bytes),
                ),
            };
            Ok((Self { first, nested }, nils))
        })
    }

    /// Returns the encoding for the library version `library`.
    pub(crate) fn into_version(self, library: u32) -> Bytes {
        match self.nested {
            Some(nested) if library >= NESTED_OPTIONS_VERSION => nested,
            _ => self.first,
        }
    }
}

/// Creates a proposal like [`Propose::of`], and checks that every `Option` in the command survives a round trip.
///
/// # Errors
/// The command cannot be encoded, or would be decoded as a different command.
pub(crate) fn proposal<C: Serialize + DeserializeOwned>(
    command: &C,
) -> Result<Propose, CodecError> {
    let (Encoded { first, nested }, nils) = Encoded::encode_counting_nils(command, MAX_NESTING)?;
    if nils == Nils::default() {
        return Ok(Propose::new(first));
    }

    let round_trip =
        |bytes| Encoded::encode_counting_nils(&decode::<C>(bytes).ok()?, MAX_NESTING).ok();
    let is_unchanged = |(decoded, found): (Encoded, Nils)| {
        if found != nils {
            return false;
        }
        match (&decoded.nested, &nested) {
            (Some(decoded), Some(original)) => have_same_somes(decoded, original),
            _ => true,
        }
    };

    // If all fields add their outer `Some` themselves, the plain encoding is correct in every version.
    if round_trip(&first).is_some_and(is_unchanged) {
        return Ok(Propose::new(first));
    }

    // Compare only how many nils (`None`s and units) the values contain, not their bytes, because the order of a
    // `HashMap` can differ.
    if round_trip(nested.as_ref().unwrap_or(&first)).is_some_and(|(_, found)| found != nils) {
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
        Some(..NESTING_LIMIT_VERSION) => MAX_LEGACY_NESTING,
        Some(_) => MAX_NESTING,
        None => stack::max_nesting_for_caller(),
    }
}

fn lib_version() -> u32 {
    LIBRARY.get().unwrap_or(NESTING_LIMIT_VERSION)
}

/// Encodes a value by the rules that this thread [currently uses](with_library_version).
///
/// # Errors
/// The value cannot be encoded, or is nested too deeply.
pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Bytes, CodecError> {
    let (encoded, _) = Encoded::encode_counting_nils(value, max_nesting())?;
    Ok(encoded.into_version(lib_version()))
}

/// Decodes all of `bytes` by the rules that this thread [currently uses](with_library_version).
///
/// # Errors
/// The bytes contain another type, are nested too deeply, or do not end after the value.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    // Unlike `contains`, this loop is compiled to vector instructions.
    let may_have_extension = bytes
        .iter()
        .fold(false, |found, byte| found | (*byte == FIX_EXT_1));
    let somes = match lib_version() {
        _ if !may_have_extension => NestedSomeMode::Ignored,
        ..NESTED_OPTIONS_VERSION => NestedSomeMode::Ignored,
        NESTED_OPTIONS_VERSION => NestedSomeMode::Exact,
        _ => NestedSomeMode::Lenient,
    };

    Depth::run_with_limit(max_nesting(), |depth| {
        if somes == NestedSomeMode::Ignored
            && let Some(value) = decode::from_slice(bytes, depth)
        {
            return Ok(value);
        }

        let source = Source::from_slice(bytes);
        let field_search = FieldSearch::begin();
        let value = decode::deserialize(&source, somes, depth, field_search.as_ref())
            .map_err(|error| error.to_string())
            .inspect_err(|error| ignored::record_decode_error(error))
            .map_err(CodecError::Decode)?;
        if let Some(search) = field_search {
            search.finish();
        }

        match bytes.len() - source.0.into_inner().offset {
            0 => Ok(value),
            more => Err(CodecError::Decode(format!("{more} bytes follow it"))),
        }
    })
}

/// Writes a state machine's state to `to`. The nesting limit applies in all library versions here, because it cannot
/// affect a command's outcome.
///
/// # Errors
/// The value cannot be encoded or written, or is nested too deeply.
pub(crate) fn write<T: Serialize>(value: &T, to: &mut dyn Write) -> io::Result<()> {
    write_state(value, to, lib_version() >= NESTED_OPTIONS_VERSION).map(drop)
}

fn write_state<T: Serialize>(value: &T, to: impl Write, uses_extension: bool) -> io::Result<Nils> {
    let write = |depth: &Depth| encode::serialize(value, to, uses_extension, depth);

    Depth::run_on_large_stack(MAX_NESTING, write).map_err(|error| match error {
        // The text of this variant leaves out the cause, such as a full disk.
        rmp_serde::encode::Error::InvalidValueWrite(error) => error.into(),
        error => io::Error::other(error),
    })
}

/// A state that was encoded before it is written to a snapshot.
pub(crate) struct EncodedState {
    bytes: Vec<u8>,
    /// The encoding for the versions before [`NESTED_OPTIONS_VERSION`], if it differs and may be needed.
    plain: Option<Vec<u8>>,
}

impl EncodedState {
    /// Encodes a state as [`write()`] does.
    ///
    /// # Errors
    /// The value cannot be encoded, or is nested too deeply.
    pub(crate) fn new<T: Serialize>(value: &T) -> io::Result<Self> {
        let mut bytes = Vec::new();
        let nils = write_state(value, &mut bytes, lib_version() >= NESTED_OPTIONS_VERSION)?;

        // An actor can encode its state on its own thread, which does not know the cluster's version.
        let mut plain = None;
        if LIBRARY.get().is_none() && nils.some_count > 0 {
            write_state(value, plain.insert(Vec::new()), false)?;
        }
        Ok(Self { bytes, plain })
    }

    /// Returns the encoding for the rules that this thread [currently uses](with_library_version).
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        match self.plain {
            Some(plain) if lib_version() < NESTED_OPTIONS_VERSION => plain,
            _ => self.bytes,
        }
    }
}

/// Reads a state machine's state from `from`. This may also consume bytes after the value.
///
/// # Errors
/// The value cannot be read, or has another type.
pub(crate) fn read_state<T: DeserializeOwned>(from: &mut dyn Read) -> io::Result<T> {
    let max_kept = match lib_version() {
        ..NESTED_OPTIONS_VERSION => 0,
        _ if retains_whole_snapshots() => usize::MAX,
        _ => MAX_RETAINED_BYTES,
    };
    decode_state(Source::from_reader(from, max_kept))
}

/// Like [`read_state`], for a state that is already in memory.
///
/// # Errors
/// The bytes are incomplete, or have another type.
pub(crate) fn read_state_from_slice<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    decode_state(Source::from_slice(bytes))
}

fn decode_state<T: DeserializeOwned>(source: Source<'_>) -> io::Result<T> {
    let somes = match lib_version() {
        ..NESTED_OPTIONS_VERSION => NestedSomeMode::Ignored,
        _ => NestedSomeMode::Lenient,
    };
    let limit = match LIBRARY.get() {
        Some(_) => MAX_LEGACY_NESTING,
        None => max_nesting(),
    };

    let field_search = FieldSearch::begin();
    let read = Depth::run_on_large_stack(limit, |depth| {
        decode::deserialize(&source, somes, depth, field_search.as_ref())
    });
    if let Err(error) = &read {
        ignored::record_decode_error(&error.to_string());
    } else if let Some(search) = field_search {
        search.finish();
    }

    let input = source.0.into_inner();
    if read.is_err() && input.has_buffered_nil && input.is_start_discarded {
        RETAIN_WHOLE_SNAPSHOTS.store(true, Ordering::Relaxed);
    }
    read.map_err(io::Error::other)
}

/// Whether [`read_state`] keeps whole snapshots in memory. A failed call can turn this on, and a retry may then
/// succeed.
pub(crate) fn retains_whole_snapshots() -> bool {
    RETAIN_WHOLE_SNAPSHOTS.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests;
