//! The fields of frame bodies: how each type is encoded, and which values are valid.
//!
//! A body is a MessagePack array. [`body!`] generates both the encoder and the decoder from one list of fields.
//!
//! Invariants:
//! - The encoding of a type never changes once a released version sends it.
//! - If `check` accepts a value on the sender, `take` accepts it on the receiver.
//! - Terms, indexes and rounds are below 2^63, so that `raft-core` can add to them without an overflow.
//! - Received payloads are slices of the frame, not copies.
//! - The length of a list is checked against its limit before memory is reserved for it.

use std::fmt::Display;
use std::ops::RangeInclusive;

use bytes::{Buf, BufMut, Bytes};
use raft_core::membership::MEMBERS_MAX;
use raft_core::{ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, Round, Term};
use rmp_serde::Deserializer;
use rmp_serde::decode::Error;
use serde::de::{DeserializeOwned, IntoDeserializer};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use crate::limits::MAX_RESERVED_ITEMS;
use crate::refusal::sanitize_text;
use crate::{DecodeError, EncodeError, FrameKind};

/// The highest valid term, index or round.
pub(crate) const MAX_NUMBER: u64 = (1 << 63) - 1;

/// A field of a frame's body.
pub(crate) trait Field: Sized {
    /// How many elements of the MessagePack array the field occupies. For an enum, this is the minimum.
    const LEN: usize;

    /// Returns the number of array elements that this value occupies. This is always [`LEN`](Self::LEN), except for
    /// enums, where it depends on the variant.
    fn element_count(&self) -> usize {
        Self::LEN
    }

    /// Fails if the receiver would reject the value in a frame of this kind.
    fn check(&self, _kind: FrameKind) -> Result<(), EncodeError> {
        Ok(())
    }

    /// Appends the encoded field to `body`.
    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError>;

    /// Reads the field, and fails if its value is invalid.
    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

/// Implements [`Field`] for a struct that is encoded as its fields, in this order. A struct whose fields are the whole
/// body of a frame is written with [`encode_array`] and read with [`decode_array`].
macro_rules! body {
    ($type:ty { $($field:ident),* $(,)? }) => {
        impl $crate::frame::field::Field for $type {
            const LEN: usize = 0 $(+ $crate::frame::field::field_len(|body: &Self| &body.$field))*;

            fn check(&self, kind: $crate::FrameKind) -> Result<(), $crate::EncodeError> {
                $($crate::frame::field::Field::check(&self.$field, kind)?;)*
                Ok(())
            }

            fn put(&self, body: &mut Vec<u8>) -> Result<(), $crate::EncodeError> {
                $($crate::frame::field::Field::put(&self.$field, body)?;)*
                Ok(())
            }

            fn take(
                body: &mut $crate::frame::field::Reader<'_>,
            ) -> Result<Self, $crate::DecodeError> {
                Ok(Self {
                    $($field: $crate::frame::field::Field::take(body)?,)*
                })
            }
        }
    };
}
pub(crate) use body;

/// Returns [`Field::LEN`] of the field that `_field` selects. It lets [`body!`] infer the types of the fields.
pub(crate) const fn field_len<T, F: Field>(_field: fn(&T) -> &F) -> usize {
    F::LEN
}

/// Encodes `fields` as a MessagePack array, and appends the array to `body`.
pub(crate) fn encode_array<T: Field>(fields: &T, body: &mut Vec<u8>) -> Result<(), EncodeError> {
    write_array_len(T::LEN, body);
    fields.put(body)
}

/// Reads a body that consists of the fields of a `T`.
pub(crate) fn decode_array<T: Field>(kind: FrameKind, body: &Bytes) -> Result<T, DecodeError> {
    Reader::read_all(kind, body, Reader::read_fields)
}

/// The first byte of a MessagePack array with less than 16 elements. The lower four bits are the length.
const FIXED_ARRAY: u8 = 0x90;
/// The first byte of an array whose length follows in 16 bits.
const ARRAY_16: u8 = 0xdc;
/// The first byte of an array whose length follows in 32 bits. This crate reads such arrays, but writes none.
const ARRAY_32: u8 = 0xdd;
const NIL_MARKER: u8 = 0xc0;
/// The first of the MessagePack markers for binary data, whose length follows in 8, 16 or 32 bits.
const BIN_8: u8 = 0xc4;
const BIN_32: u8 = 0xc6;
/// The first of the MessagePack markers for unsigned integers of 8, 16, 32 or 64 bits.
const UINT_8: u8 = 0xcc;
const UINT_64: u8 = 0xcf;

/// Appends the header of an array. The limits of all lists are below 2^16.
pub(crate) fn write_array_len(len: usize, body: &mut Vec<u8>) {
    if len < 16 {
        body.push(FIXED_ARRAY | len as u8);
    } else {
        body.push(ARRAY_16);
        body.put_u16(len as u16);
    }
}

/// Appends an array with one element for each item.
pub(crate) fn write_list<T>(
    items: &[T],
    body: &mut Vec<u8>,
    put: impl Fn(&T, &mut Vec<u8>) -> Result<(), EncodeError>,
) -> Result<(), EncodeError> {
    write_array_len(items.len(), body);
    items.iter().try_for_each(|item| put(item, body))
}

/// Reads the fields of a body, one after the other.
pub(crate) struct Reader<'a> {
    kind: FrameKind,
    body: &'a Bytes,
    /// The unread part of `body`.
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Calls `read`, and fails if it does not consume all of `body`.
    pub(crate) fn read_all<T>(
        kind: FrameKind,
        body: &'a Bytes,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        let rest = &body[..];
        let mut reader = Self { kind, body, rest };
        let value = read(&mut reader)?;

        if !reader.rest.is_empty() {
            return Err(DecodeError::Trailing { kind });
        }
        Ok(value)
    }

    /// Reads the header of an array, and returns its length.
    pub(crate) fn read_array_len(&mut self) -> Result<usize, DecodeError> {
        let len = match self.rest.try_get_u8() {
            Ok(first @ FIXED_ARRAY..=0x9f) => Some(usize::from(first & 0x0f)),
            Ok(ARRAY_16) => self.rest.try_get_u16().ok().map(usize::from),
            Ok(ARRAY_32) => self.rest.try_get_u32().ok().map(|len| len as usize),
            _ => None,
        };
        len.ok_or_else(|| self.body_error("expected an array"))
    }

    /// Fails if an array that should have `len` elements has another length.
    pub(crate) fn check_field_count(&self, len: usize, found: usize) -> Result<(), DecodeError> {
        if found != len {
            return Err(self.body_error(format_args!("expected {len} fields, found {found}")));
        }
        Ok(())
    }

    /// Reads the header of an array that must have `len` elements.
    pub(crate) fn expect_array_len(&mut self, len: usize) -> Result<(), DecodeError> {
        let found = self.read_array_len()?;
        self.check_field_count(len, found)
    }

    /// Reads an array that consists of the fields of a `T`.
    pub(crate) fn read_fields<T: Field>(&mut self) -> Result<T, DecodeError> {
        self.expect_array_len(T::LEN)?;
        T::take(self)
    }

    /// Reads an array of at most `max` items.
    pub(crate) fn read_list<T>(
        &mut self,
        max: usize,
        mut take: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let len = self.read_array_len()?;
        if len > max {
            return Err(self.body_error(format_args!("expected at most {max} items, found {len}")));
        }

        let mut items = Vec::with_capacity(len.min(MAX_RESERVED_ITEMS));
        for _ in 0..len {
            items.push(take(self)?);
        }
        Ok(items)
    }

    /// Reads a number, a flag or an id. Unsigned numbers avoid the general deserializer, which allocates a buffer.
    #[inline]
    fn read_value<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        let unsigned = self
            .read_marked_number(UINT_8..=UINT_64)
            .or_else(|| self.read_fixint());
        let value = match unsigned {
            Some(number) => T::deserialize(number.into_deserializer()),
            None => T::deserialize(&mut Deserializer::new(&mut self.rest)),
        };
        value.map_err(|error| self.body_error(error))
    }

    /// Reads the next byte if it is a MessagePack positive fixint (a number encoded in a single byte).
    #[inline]
    fn read_fixint(&mut self) -> Option<u64> {
        if *self.rest.first()? >= 0x80 {
            return None;
        }
        Some(self.rest.get_u8().into())
    }

    /// Reads the next byte if it is one of `markers`, and the number after it, which has 1, 2, 4 or 8 bytes.
    #[inline]
    fn read_marked_number(&mut self, markers: RangeInclusive<u8>) -> Option<u64> {
        let (marker, rest) = self.rest.split_first()?;
        if !markers.contains(marker) {
            return None;
        }

        let (bytes, rest) = rest.split_at_checked(1 << (marker - markers.start()))?;
        self.rest = rest;

        let number = bytes
            .iter()
            .fold(0, |number, byte| number << 8 | u64::from(*byte));
        Some(number)
    }

    /// Reads binary data, without copying it.
    #[inline]
    fn read_binary(&mut self) -> Result<&'a [u8], DecodeError> {
        let Some(len) = self.read_marked_number(BIN_8..=BIN_32) else {
            return self
                .read_borrowed()
                .map(|data: &serde_bytes::Bytes| &**data);
        };

        self.rest
            .split_off(..len as usize)
            .ok_or_else(|| self.body_error("the data is incomplete"))
    }

    /// Reads a string or binary data, without copying it.
    pub(crate) fn read_borrowed<T: Deserialize<'a> + AsRef<[u8]>>(
        &mut self,
    ) -> Result<T, DecodeError> {
        let value: T = rmp_serde::from_slice(self.rest).map_err(|error| self.body_error(error))?;

        // The deserializer does not report its position, but the value is a slice of `rest`, so its end gives the
        // position.
        let end = value.as_ref().as_ptr_range().end.addr() - self.rest.as_ptr().addr();
        self.rest.advance(end);
        Ok(value)
    }

    /// Returns the error for an invalid body. `why` may quote received data, so it is truncated to fit a log line.
    #[cold]
    pub(crate) fn body_error(&self, why: impl Display) -> DecodeError {
        DecodeError::Body {
            kind: self.kind,
            source: Error::Syntax(sanitize_text(&why.to_string())),
        }
    }
}

/// Appends a MessagePack value to `body`.
pub(crate) fn write_value(
    value: &(impl Serialize + ?Sized),
    body: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    Ok(rmp_serde::encode::write(body, value)?)
}

/// A field that is a single number or id, and can be optional.
pub(crate) trait Scalar: Copy {
    /// The type that represents this value on the wire.
    type Encoded: Serialize + DeserializeOwned;

    fn encode(self) -> Self::Encoded;

    /// Fails if the value is invalid.
    fn decode(encoded: Self::Encoded) -> Result<Self, DecodeError>;
}

impl<T: Scalar> Field for T {
    const LEN: usize = 1;

    fn check(&self, _: FrameKind) -> Result<(), EncodeError> {
        match T::decode(self.encode()) {
            Err(DecodeError::Number { number, .. }) => Err(EncodeError::Number { number }),
            _ => Ok(()),
        }
    }

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_value(&self.encode(), body)
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        T::decode(body.read_value()?)
    }
}

/// `None` is encoded as MessagePack nil.
impl<T: Scalar> Field for Option<T> {
    const LEN: usize = 1;

    fn check(&self, kind: FrameKind) -> Result<(), EncodeError> {
        self.as_ref().map_or(Ok(()), |value| value.check(kind))
    }

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_value(&self.map(T::encode), body)
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if let Some(rest) = body.rest.strip_prefix(&[NIL_MARKER]) {
            body.rest = rest;
            return Ok(None);
        }
        T::take(body).map(Some)
    }
}

macro_rules! scalars {
    ($($type:ty as $encoded:ty: $encode:expr, $decode:expr;)*) => {$(
        impl Scalar for $type {
            type Encoded = $encoded;

            fn encode(self) -> $encoded {
                let encode: fn(Self) -> $encoded = $encode;
                encode(self)
            }

            fn decode(encoded: $encoded) -> Result<Self, DecodeError> {
                let decode: fn($encoded) -> Result<Self, DecodeError> = $decode;
                decode(encoded)
            }
        }
    )*};
}

scalars! {
    bool as bool: |flag| flag, Ok;
    u8 as u8: |number| number, Ok;
    u32 as u32: |number| number, Ok;
    u64 as u64: |number| number, Ok;
    u128 as ByteArray<16>: u128_to_bytes, |bytes| Ok(u128_from_bytes(bytes));
    NodeId as u64: |id: Self| id.0, |id| Ok(Self(id));
    ClusterId as ByteArray<16>: |id: Self| u128_to_bytes(id.0), |id| Ok(Self(u128_from_bytes(id)));
    Incarnation as ByteArray<16>: |id: Self| u128_to_bytes(id.0), |id| Ok(Self(u128_from_bytes(id)));
    Term as u64: |term: Self| term.0, |term| check_range("term", term).map(Self);
    LogIndex as u64: |index: Self| index.0, |index| check_range("index", index).map(Self);
    Round as u64: |round: Self| round.0, |round| check_range("round", round).map(Self);
}

body!(LogId { term, index });
body!(ReadBatch { start, number });

fn u128_to_bytes(number: u128) -> ByteArray<16> {
    ByteArray::new(number.to_be_bytes())
}

fn u128_from_bytes(bytes: ByteArray<16>) -> u128 {
    u128::from_be_bytes(bytes.into_array())
}

fn check_range(what: &'static str, number: u64) -> Result<u64, DecodeError> {
    if number > MAX_NUMBER {
        return Err(DecodeError::Number { what, number });
    }
    Ok(number)
}

/// A payload that this crate does not interpret. Some frame kinds have their own limit for its length.
impl Field for Bytes {
    const LEN: usize = 1;

    fn check(&self, kind: FrameKind) -> Result<(), EncodeError> {
        let len = self.len();
        let max = kind.data_len_max();
        if len > max {
            return Err(EncodeError::Payload { kind, len, max });
        }
        Ok(())
    }

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_value(serde_bytes::Bytes::new(self), body)
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let data = body.read_binary()?;

        let kind = body.kind;
        let len = data.len();
        let max = kind.data_len_max();
        if len > max {
            return Err(DecodeError::Payload { kind, len, max });
        }

        Ok(body.body.slice_ref(data))
    }
}

/// Tuples are encoded like the structs of [`body!`].
macro_rules! tuples {
    ($(($($field:ident,)*))*) => {$(
        #[allow(non_snake_case, reason = "a type and its value have the same name")]
        #[allow(unused_variables, reason = "there is an empty tuple")]
        impl<$($field: Field),*> Field for ($($field,)*) {
            const LEN: usize = 0 $(+ $field::LEN)*;

            fn check(&self, kind: FrameKind) -> Result<(), EncodeError> {
                let ($($field,)*) = self;
                $($field.check(kind)?;)*
                Ok(())
            }

            fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
                let ($($field,)*) = self;
                $($field.put(body)?;)*
                Ok(())
            }

            fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Ok(($($field::take(body)?,)*))
            }
        }
    )*};
}

tuples! {
    ()
    (A,)
    (A, B,)
    (A, B, C,)
    (A, B, C, D,)
    (A, B, C, D, E,)
}

/// A list of member ids is encoded as a single field.
impl Field for Vec<NodeId> {
    const LEN: usize = 1;

    fn check(&self, _: FrameKind) -> Result<(), EncodeError> {
        let members = self.len();
        if members > MEMBERS_MAX {
            return Err(EncodeError::TooManyMembers { members });
        }
        Ok(())
    }

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_list(self, body, NodeId::put)
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        body.read_list(MEMBERS_MAX, NodeId::take)
    }
}

/// Human-readable text. Received text is truncated to fit a log line.
impl Field for String {
    const LEN: usize = 1;

    fn put(&self, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_value(self.as_str(), body)
    }

    fn take(body: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(sanitize_text(body.read_borrowed()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_array_header_format_is_decoded() {
        for header in [&[0x91][..], &[0xdc, 0, 1], &[0xdd, 0, 0, 0, 1]] {
            let array = [header, &[7]].concat().into();
            assert_eq!(decode_array(FrameKind::Ping, &array).ok(), Some((7_u64,)));
        }
        let map = Bytes::from_static(&[0x81, 1, 2]);
        assert!(decode_array::<(u64,)>(FrameKind::Ping, &map).is_err());
    }
}
