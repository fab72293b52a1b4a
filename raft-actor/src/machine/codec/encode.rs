//! A wrapper around the `rmp-serde` serializer. It limits the nesting depth, and writes `Some(None)` differently from
//! `None`.
//!
//! Invariant: all other values are written by the wrapped serializer, with the same result as without the wrapper.

use std::cell::Cell;
use std::io::Write;

use rmp_serde::MSGPACK_EXT_STRUCT_NAME;
use serde::Serialize;
use serde::ser::{
    Error, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::NESTED_NIL;
use super::omitted::FieldWriter;
use crate::machine::stack::Depth;

/// Counts the `None`s and units in a value, and the `Some`s that wrap them. Plain MessagePack writes all these as nil.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Nils {
    pub(super) none_count: usize,
    pub(super) unit_count: usize,
    /// The total number of `Some`s that directly wrap a `None` or a unit.
    pub(super) some_count: usize,
}

/// Writes `value`. A `Some` around nil is written as the extension if `extension` is set, and otherwise as nil.
pub(super) fn serialize<T: Serialize>(
    value: &T,
    to: impl Write,
    extension: bool,
    depth: &Depth,
) -> Result<Nils, rmp_serde::encode::Error> {
    let context = &EncodeContext {
        uses_nil_extension: extension,
        depth,
        nil_counts: Cell::default(),
    };

    value.serialize(EncodeWrapper {
        inner: &mut rmp_serde::Serializer::new(to).with_struct_map(),
        context,
        nesting_level: 0,
        enclosing_somes: 0,
    })?;
    Ok(context.nil_counts.get())
}

struct EncodeContext<'c> {
    uses_nil_extension: bool,
    depth: &'c Depth,
    nil_counts: Cell<Nils>,
}

/// Wraps a serializer or a value, so that the depth limit and the encoding of `Some(None)` also apply to nested values.
struct EncodeWrapper<'c, T> {
    inner: T,
    context: &'c EncodeContext<'c>,
    /// The nesting depth of the value.
    nesting_level: usize,
    /// The number of `Some`s directly around the value.
    enclosing_somes: u8,
}

impl<'c, T> EncodeWrapper<'c, T> {
    fn wrap<U>(&self, inner: U, levels: usize, somes: u8) -> EncodeWrapper<'c, U> {
        EncodeWrapper {
            inner,
            context: self.context,
            nesting_level: self.nesting_level + levels,
            enclosing_somes: somes,
        }
    }

    fn wrap_child<U>(&self, value: U, somes: u8) -> EncodeWrapper<'c, U> {
        self.wrap(value, 1, somes)
    }
}

impl<T: Serialize + ?Sized> Serialize for EncodeWrapper<'_, &T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let serializer = self.wrap(serializer, 0, self.enclosing_somes);
        let serialize = || self.inner.serialize(serializer);
        self.context
            .depth
            .run_at_level(self.nesting_level, S::Error::custom, serialize)
    }
}

impl<S: Serializer> EncodeWrapper<'_, S> {
    fn write_nil(self, count: fn(&mut Nils)) -> Result<S::Ok, S::Error> {
        let mut nils = self.context.nil_counts.get();
        count(&mut nils);
        nils.some_count += usize::from(self.enclosing_somes);
        self.context.nil_counts.set(nils);

        if self.enclosing_somes == 0 || !self.context.uses_nil_extension {
            return self.inner.serialize_unit();
        }

        let count = [self.enclosing_somes];
        let extension = (NESTED_NIL, serde_bytes::Bytes::new(&count));
        self.inner
            .serialize_newtype_struct(MSGPACK_EXT_STRUCT_NAME, &extension)
    }
}

macro_rules! forward {
    ($($method:ident($($name:ident: $type:ty),*),)*) => {
        $(fn $method(self, $($name: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($name),*)
        })*
    };
}

/// Implements the methods that begin a compound value. `$levels` is 1 for an enum variant, which adds a nesting level.
macro_rules! compound {
    ($($method:ident($($name:ident: $type:ty),*) -> $compound:ident + $levels:literal,)*) => {
        $(type $compound = EncodeWrapper<'c, S::$compound>;

        fn $method(self, $($name: $type),*) -> Result<Self::$compound, S::Error> {
            let position = self.wrap((), $levels, 0);
            Ok(position.wrap(self.inner.$method($($name),*)?, 0, 0))
        })*
    };
}

impl<'c, S: Serializer> Serializer for EncodeWrapper<'c, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }

    forward! {
        serialize_bool(value: bool),
        serialize_i8(value: i8),
        serialize_i16(value: i16),
        serialize_i32(value: i32),
        serialize_i64(value: i64),
        serialize_i128(value: i128),
        serialize_u8(value: u8),
        serialize_u16(value: u16),
        serialize_u32(value: u32),
        serialize_u64(value: u64),
        serialize_u128(value: u128),
        serialize_f32(value: f32),
        serialize_f64(value: f64),
        serialize_char(value: char),
        serialize_str(value: &str),
        serialize_bytes(value: &[u8]),
        serialize_unit_struct(name: &'static str),
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str),
    }

    compound! {
        serialize_seq(len: Option<usize>) -> SerializeSeq + 0,
        serialize_tuple(len: usize) -> SerializeTuple + 0,
        serialize_tuple_struct(name: &'static str, len: usize) -> SerializeTupleStruct + 0,
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, len: usize) -> SerializeTupleVariant + 1,
        serialize_map(len: Option<usize>) -> SerializeMap + 0,
    }

    type SerializeStruct = FieldWriter<EncodeWrapper<'c, S::SerializeStruct>>;
    type SerializeStructVariant = FieldWriter<EncodeWrapper<'c, S::SerializeStructVariant>>;

    fn serialize_struct(
        self,
        name: &'static str,
        len: usize,
    ) -> Result<Self::SerializeStruct, S::Error> {
        let position = self.wrap((), 0, 0);
        let fields = self.inner.serialize_struct(name, len)?;
        Ok(FieldWriter {
            type_name: name,
            inner: position.wrap(fields, 0, 0),
        })
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Self::SerializeStructVariant, S::Error> {
        let position = self.wrap((), 1, 0);
        let fields = self
            .inner
            .serialize_struct_variant(name, index, variant, len)?;
        Ok(FieldWriter {
            type_name: name,
            inner: position.wrap(fields, 0, 0),
        })
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.write_nil(|nils| nils.none_count += 1)
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.write_nil(|nils| nils.unit_count += 1)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let somes = self
            .enclosing_somes
            .checked_add(1)
            .ok_or_else(|| S::Error::custom("more than 255 nested options"))?;
        let child = self.wrap_child(value, somes);
        self.inner.serialize_some(&child)
    }

    /// A newtype is encoded like its inner value, so the count of enclosing `Some`s is passed on to that value.
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        if name == MSGPACK_EXT_STRUCT_NAME {
            return self.inner.serialize_newtype_struct(name, value);
        }
        let child = self.wrap_child(value, self.enclosing_somes);
        self.inner.serialize_newtype_struct(name, &child)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let child = self.wrap_child(value, 0);
        self.inner
            .serialize_newtype_variant(name, index, variant, &child)
    }
}

/// Implements the serde traits that write the elements of a compound value. Each element is one nesting level deeper
/// than the compound value.
macro_rules! forward_parts {
    ($($compound:ident: $($method:ident($($key:ident)?))+,)*) => {
        $(impl<C: $compound> $compound for EncodeWrapper<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: &'static str,)? value: &T) -> Result<(), C::Error> {
                self.inner.$method($($key,)? &self.wrap_child(value, 0))
            })+

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        })*
    };
}

forward_parts! {
    SerializeSeq: serialize_element(),
    SerializeTuple: serialize_element(),
    SerializeTupleStruct: serialize_field(),
    SerializeTupleVariant: serialize_field(),
    SerializeStruct: serialize_field(key),
    SerializeStructVariant: serialize_field(key),
    SerializeMap: serialize_key() serialize_value(),
}
