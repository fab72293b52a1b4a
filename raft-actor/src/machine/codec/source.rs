//! The bytes from which a value is decoded: a slice or a reader. They can be checked before they are read, and be read
//! again from the start.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashSet;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use super::{FIX_EXT_1, NESTED_NIL};

/// The length of the extension for a `Some` around nil, in bytes.
const EXTENSION_LEN: usize = 3;
/// How many bytes of a stream are read at once.
const STREAM_BYTES: usize = 64 << 10;
/// How many bytes of a key identify its field.
const MAX_KEY_BYTES: usize = 64;

/// Shared by the deserializer of `rmp-serde` and the one that wraps it.
pub(super) struct Source<'a>(pub(super) RefCell<Input<'a>>);

#[derive(Default)]
pub(super) struct Input<'a> {
    from: Option<BufReader<&'a mut dyn Read>>,
    pub(super) bytes: Cow<'a, [u8]>,
    /// The position of the next unread byte in `bytes`.
    pub(super) read: usize,
    /// How many bytes of a stream are kept after they were read.
    max_kept: usize,
    /// Whether the start of the value was discarded, so that it cannot be decoded again.
    pub(super) truncated: bool,
    /// Where the last key of a map begins.
    key: usize,
    /// Whether serde has buffered a `Some` around nil.
    pub(super) has_buffered: bool,
    /// During a retry, the positions of the buffered nils that keep all their `Some`s.
    pub(super) unchanged: Option<HashSet<usize>>,
    /// The nils that serde has buffered during the current retry.
    pub(super) buffered: Vec<BufferedNil>,
}

/// A nil with `Some`s around it, which serde buffers before it knows the type.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BufferedNil {
    /// The nesting level and the map key. Nils that agree in both usually have the same type.
    pub(super) field: (usize, Vec<u8>),
    pub(super) position: usize,
}

impl<'a> Source<'a> {
    pub(super) fn slice(bytes: &'a [u8]) -> Self {
        Self(RefCell::new(Input {
            bytes: bytes.into(),
            ..Input::default()
        }))
    }

    pub(super) fn stream(from: &'a mut dyn Read, max_kept: usize) -> Self {
        Self(RefCell::new(Input {
            from: Some(BufReader::with_capacity(STREAM_BYTES, from)),
            max_kept,
            ..Input::default()
        }))
    }

    /// Returns the number of `Some`s, if a nil with `Some`s around it comes next.
    #[inline]
    pub(super) fn nested_nil(&self) -> Option<u8> {
        // An error can be ignored here, because the next read encounters it again.
        match *self.0.borrow_mut().next(EXTENSION_LEN).ok()? {
            [FIX_EXT_1, kind, somes, ..] if kind == NESTED_NIL as u8 && somes > 0 => Some(somes),
            _ => None,
        }
    }

    /// Consumes the bytes that [`nested_nil`](Self::nested_nil) has found.
    pub(super) fn skip_nil(&self) {
        self.0.borrow_mut().read += EXTENSION_LEN;
    }

    /// Notes that a key of a map comes next.
    #[inline]
    pub(super) fn begin_key(&self) {
        let mut input = self.0.borrow_mut();
        input.key = input.read;
    }

    /// Notes that serde buffers the next nil. Returns whether this attempt omits one of its `Some`s.
    pub(super) fn buffer_nil(&self, level: usize) -> bool {
        let input = &mut *self.0.borrow_mut();
        input.has_buffered = true;
        let Some(unchanged) = &input.unchanged else {
            return false;
        };
        let position = input.read;
        let key = &input.bytes[input.key..position.min(input.key + MAX_KEY_BYTES)];
        let field = (level, key.to_vec());
        input.buffered.push(BufferedNil { field, position });
        !unchanged.contains(&position)
    }

    /// Returns to the first byte, for another decoding attempt.
    pub(super) fn rewind(&self) {
        let input = &mut *self.0.borrow_mut();
        (input.read, input.key, input.max_kept) = (0, 0, usize::MAX);
        input.buffered.clear();
    }
}

impl Input<'_> {
    /// Returns at least the next `count` bytes, or fewer at the end.
    #[inline]
    fn next(&mut self, count: usize) -> io::Result<&[u8]> {
        while self.bytes.len() - self.read < count
            && let Some(from) = &mut self.from
        {
            let bytes = self.bytes.to_mut();
            if self.read > self.max_kept {
                *bytes = bytes.split_off(self.read);
                (self.read, self.max_kept, self.truncated) = (0, 0, true);
            }
            let read = match from.fill_buf() {
                Ok([]) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read?,
            };
            bytes.extend_from_slice(read);
            from.consume(from.buffer().len());
        }
        Ok(&self.bytes[self.read..])
    }
}

impl Read for &Source<'_> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut input = self.0.borrow_mut();
        let read = input.next(1)?.read(buffer)?;
        input.read += read;
        Ok(read)
    }
}
