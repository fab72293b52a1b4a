//! The input of the decoder: a slice or a reader. It supports peeking at the next bytes and rewinding to the start.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashSet;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use super::{FIX_EXT_1, NESTED_NIL};

/// The length in bytes of the MessagePack extension that encodes a `Some` around nil, such as `Some(None)`.
const EXTENSION_LEN: usize = 3;
/// The first bytes of MessagePack's short strings. They include the length, from 0 to 31.
const FIX_STR: u8 = 0xa0;
const LAST_FIX_STR: u8 = 0xbf;
/// The first byte of a MessagePack string whose length follows in one byte.
const STR_8: u8 = 0xd9;
/// How many bytes of a stream are read at once.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// How many leading bytes of a map key are used to identify a field.
const MAX_KEY_BYTES: usize = 64;
/// The longest encoded key that can be reported as an [ignored field](super::ignored).
const MAX_FIELD_NAME_BYTES: usize = 256;

/// The input that the `rmp-serde` deserializer shares with its wrapper.
pub(super) struct Source<'a>(pub(super) RefCell<Input<'a>>);

#[derive(Default)]
pub(super) struct Input<'a> {
    reader: Option<BufReader<&'a mut dyn Read>>,
    pub(super) bytes: Cow<'a, [u8]>,
    /// The position of the next unread byte in `bytes`.
    pub(super) offset: usize,
    /// How many already consumed bytes of a stream stay in memory, so that decoding can be retried.
    max_kept: usize,
    /// Whether the start of the value was discarded, so that it cannot be decoded again.
    pub(super) is_start_discarded: bool,
    /// The position in `bytes` of the most recent map key.
    key_start: usize,
    /// Whether serde has buffered a value such as `Some(None)` before knowing its type, as it does for untagged enums.
    pub(super) has_buffered_nil: bool,
    /// During a decoding retry, the input positions of the buffered nils from which no enclosing `Some` is omitted.
    pub(super) unchanged: Option<HashSet<usize>>,
    /// The values such as `Some(None)` that serde has buffered during the current decoding retry.
    pub(super) buffered: Vec<BufferedNil>,
}

/// A nil with `Some`s around it, which serde buffers before it knows the type.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BufferedNil {
    /// The nesting level and the map key. Nils with the same level and key usually have the same type.
    pub(super) field: (usize, Vec<u8>),
    pub(super) position: usize,
}

impl<'a> Source<'a> {
    pub(super) fn from_slice(bytes: &'a [u8]) -> Self {
        Self(RefCell::new(Input {
            bytes: bytes.into(),
            ..Input::default()
        }))
    }

    pub(super) fn from_reader(from: &'a mut dyn Read, max_kept: usize) -> Self {
        Self(RefCell::new(Input {
            reader: Some(BufReader::with_capacity(READ_BUFFER_BYTES, from)),
            max_kept,
            ..Input::default()
        }))
    }

    /// Returns the number of `Some`s, if a nil with `Some`s around it comes next.
    #[inline]
    pub(super) fn peek_nested_nil(&self) -> Option<u8> {
        // An error can be ignored here, because the next read encounters it again.
        match *self.0.borrow_mut().peek(EXTENSION_LEN).ok()? {
            [FIX_EXT_1, kind, somes, ..] if kind == NESTED_NIL as u8 && somes > 0 => Some(somes),
            _ => None,
        }
    }

    /// Consumes the bytes that [`peek_nested_nil`](Self::peek_nested_nil) has found.
    pub(super) fn skip_nil(&self) {
        self.0.borrow_mut().offset += EXTENSION_LEN;
    }

    /// Records the current position as the start of a map key.
    #[inline]
    pub(super) fn record_key_start(&self) {
        let mut input = self.0.borrow_mut();
        input.key_start = input.offset;
    }

    /// Records that serde is about to buffer the next nil. Returns whether this attempt omits one of that nil's
    /// `Some`s.
    pub(super) fn record_buffered_nil(&self, level: usize) -> bool {
        let input = &mut *self.0.borrow_mut();
        input.has_buffered_nil = true;
        let Some(unchanged) = &input.unchanged else {
            return false;
        };

        let position = input.offset;
        let key = &input.bytes[input.key_start..position.min(input.key_start + MAX_KEY_BYTES)];
        let field = (level, key.to_vec());
        input.buffered.push(BufferedNil { field, position });
        !unchanged.contains(&position)
    }

    /// Returns to the first byte, for another decoding attempt.
    pub(super) fn rewind(&self) {
        let input = &mut *self.0.borrow_mut();
        input.offset = 0;
        input.key_start = 0;
        input.max_kept = usize::MAX;
        input.buffered.clear();
    }
}

impl Input<'_> {
    /// Returns the most recent map key, if it is a string, and its value comes next.
    #[inline]
    pub(super) fn preceding_key(&self) -> Option<&[u8]> {
        let encoded = self.bytes.get(self.key_start..self.offset)?;
        if encoded.len() > MAX_FIELD_NAME_BYTES {
            return None;
        }

        let text = match encoded {
            [marker @ FIX_STR..=LAST_FIX_STR, text @ ..]
                if text.len() == usize::from(marker - FIX_STR) =>
            {
                text
            }
            [STR_8, length, text @ ..] if text.len() == usize::from(*length) => text,
            _ => return None,
        };
        Some(text)
    }

    /// Returns at least the next `count` bytes without consuming them, or fewer at the end of the input.
    #[inline]
    pub(super) fn peek(&mut self, count: usize) -> io::Result<&[u8]> {
        while self.bytes.len() - self.offset < count
            && let Some(from) = &mut self.reader
        {
            let bytes = self.bytes.to_mut();
            if self.offset > self.max_kept {
                // The last bytes stay, because they may be the key of the next value.
                let discarded = self.offset.saturating_sub(MAX_FIELD_NAME_BYTES + 1);
                *bytes = bytes.split_off(discarded);
                self.offset -= discarded;
                self.key_start = self.key_start.saturating_sub(discarded);
                self.max_kept = 0;
                self.is_start_discarded = true;
            }

            let read = match from.fill_buf() {
                Ok([]) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read?,
            };
            bytes.extend_from_slice(read);
            from.consume(from.buffer().len());
        }

        Ok(&self.bytes[self.offset..])
    }
}

impl Read for &Source<'_> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut input = self.0.borrow_mut();
        let read = input.peek(1)?.read(buffer)?;
        input.offset += read;
        Ok(read)
    }
}
