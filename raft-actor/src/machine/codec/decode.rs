//! A wrapper around the `rmp-serde` deserializer. It limits the nesting depth, distinguishes `Some(None)` from `None`,
//! and reports [ignored fields](super::ignored).
//!
//! Wherever an `Option` may begin, the wrapper peeks at the next bytes before the wrapped deserializer reads them. The
//! two deserializers therefore share a [`Source`].
//!
//! Invariants:
//! - All other values are read by the wrapped deserializer, with the same result as without the wrapper.
//! - The wrapper peeks only at the beginning of a value, before the wrapped deserializer has read any of that value.

use std::cell::Cell;
use std::marker::PhantomData;

use rmp_serde::MSGPACK_EXT_STRUCT_NAME;
use rmp_serde::decode::Error;
use serde::de::{
    self, Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};
use serde::forward_to_deserialize_any;

use super::ignored::{FieldSearch, is_searching};
use super::retry;
use super::source::Source;
use crate::machine::stack::Depth;

/// How the decoder treats the MessagePack extension that encodes a `Some` around nil.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NestedSomeMode {
    /// The MessagePack extension for `Some(None)` gets no special treatment.
    Ignored,
    /// The target type must accept exactly as many nested `Some`s as were encoded.
    Exact,
    /// If the target type does not accept all `Some`s, the decoder retries with fewer.
    Lenient,
}

/// Reads a value from `source`.
pub(super) fn deserialize<T: DeserializeOwned>(
    source: &Source,
    some_mode: NestedSomeMode,
    depth: &Depth,
    field_search: Option<&FieldSearch>,
) -> Result<T, Error> {
    let context = &DecodeContext {
        source,
        some_mode,
        depth,
        field_search,
        has_skipped: Cell::new(false),
    };
    let attempt = || context.read(&mut rmp_serde::Deserializer::new(source));

    attempt().or_else(|error| {
        let input = source.0.borrow();
        let can_retry = some_mode == NestedSomeMode::Lenient
            && input.has_buffered_nil
            && !input.is_start_discarded;
        if !can_retry {
            return Err(error);
        }
        drop(input);

        retry::with_fewer_somes(source, || attempt().ok()).ok_or(error)
    })
}

/// Decodes a value directly from `bytes`, which avoids the copies that a [`Source`] needs. The value must have no
/// nested `Some`s. Returns `None` if decoding fails, if bytes remain after the value, or if a search must find out
/// what it has skipped.
pub(super) fn from_slice<T: DeserializeOwned>(bytes: &[u8], depth: &Depth) -> Option<T> {
    let context = DecodeContext {
        source: &Source::from_slice(&[]),
        some_mode: NestedSomeMode::Ignored,
        depth,
        field_search: None,
        has_skipped: Cell::new(false),
    };
    let from = &mut rmp_serde::Deserializer::from_read_ref(bytes);
    let value = context.read(&mut *from).ok()?;
    if context.has_skipped.get() && is_searching() {
        return None;
    }

    // Check that no bytes remain. A `bool` is a single byte, so reading its marker fails only at the end of the input.
    match bool::deserialize(from) {
        Err(Error::InvalidMarkerRead(_)) => Some(value),
        _ => None,
    }
}

impl DecodeContext<'_, '_> {
    fn read<'de, T: DeserializeOwned, D: Deserializer<'de>>(&self, from: D) -> Result<T, D::Error> {
        let root = DecodeWrapper {
            inner: (),
            context: self,
            nesting_level: 0,
            position: ReadPosition::Start,
            newtype_position: ReadPosition::Extension,
        };
        TypedSeed(root.wrap(PhantomData)).deserialize(from)
    }
}

struct DecodeContext<'c, 's> {
    source: &'c Source<'s>,
    some_mode: NestedSomeMode,
    depth: &'c Depth,
    field_search: Option<&'c FieldSearch>,
    has_skipped: Cell<bool>,
}

/// How much of the current value has already been read from the input.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadPosition {
    /// The input is at the first byte of the value.
    Start,
    /// The first byte of the value was read, and is not nil.
    AfterFirstByte,
    /// The value is inside a MessagePack extension that the application defines, which contains no options.
    Extension,
}

/// Wraps a serde deserializer, visitor, seed or accessor, so that the depth limit and the decoding of `Some(None)` also
/// apply to nested values. The decoded type cannot borrow strings or bytes from the input, so a slice and a stream give
/// the same result.
struct DecodeWrapper<'c, 's, T> {
    inner: T,
    context: &'c DecodeContext<'c, 's>,
    /// The nesting depth of the value.
    nesting_level: usize,
    position: ReadPosition,
    /// The position of a newtype's inner value. `rmp-serde` reports extensions as newtypes, so a newtype that the
    /// target type did not request is an extension.
    newtype_position: ReadPosition,
}

impl<'c, 's, T> DecodeWrapper<'c, 's, T> {
    fn wrap<U>(&self, inner: U) -> DecodeWrapper<'c, 's, U> {
        DecodeWrapper {
            inner,
            context: self.context,
            nesting_level: self.nesting_level,
            position: self.position,
            newtype_position: ReadPosition::Extension,
        }
    }

    /// Wraps `inner` one nesting level deeper. Its position is `at`, unless it is inside an extension.
    fn wrap_child<U>(&self, inner: U, at: ReadPosition) -> DecodeWrapper<'c, 's, U> {
        let mut child = self.wrap(inner);
        child.nesting_level += 1;
        if child.position != ReadPosition::Extension {
            child.position = at;
        }
        child
    }

    fn enter<R, E: de::Error>(self, call: impl FnOnce(Self) -> Result<R, E>) -> Result<R, E> {
        let depth = self.context.depth;
        depth.run_at_level(self.nesting_level, E::custom, || call(self))
    }

    /// Calls `decode`, which decodes a struct with these fields.
    fn in_struct<R>(
        self,
        type_name: &'static str,
        fields: &'static [&'static str],
        decode: impl FnOnce(T) -> R,
    ) -> R {
        let search = self.context.field_search;
        let outer =
            search.and_then(|search| search.enter_struct(type_name, fields, self.nesting_level));

        let result = decode(self.inner);
        if let Some(search) = search {
            search.leave_struct(outer);
        }
        result
    }

    fn peek_nested_nil(&self) -> Option<u8> {
        if self.position != ReadPosition::Start || self.context.some_mode == NestedSomeMode::Ignored
        {
            return None;
        }
        self.context.source.peek_nested_nil()
    }
}

macro_rules! forward_deserialize {
    ($($method:ident $(($($name:ident: $type:ty),*))?)*) => {
        $(fn $method<V: Visitor<'de>>(self, $($($name: $type,)*)? visitor: V) -> Result<V::Value, D::Error> {
            let visitor = self.wrap(visitor);
            self.inner.$method($($($name,)*)? visitor)
        })*
    };
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for DecodeWrapper<'_, '_, D> {
    type Error = D::Error;

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }

    /// Serde buffers the values of untagged enums and flattened structs until it has found their type. The buffered
    /// values keep their `Some`s.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        if let Some(somes) = self.peek_nested_nil() {
            let omitted = self.context.source.record_buffered_nil(self.nesting_level);
            self.context.source.skip_nil();
            let kept = if omitted { somes - 1 } else { somes };
            return NilDeserializer::with_somes(kept).deserialize_any(visitor);
        }

        let visitor = self.wrap(visitor);
        self.inner.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        if let Some(somes) = self.peek_nested_nil() {
            self.context.source.skip_nil();
            return NilDeserializer::with_somes(somes).deserialize_option(visitor);
        }

        let visitor = self.wrap(visitor);
        self.inner.deserialize_option(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let mut visitor = self.wrap(visitor);
        if name != MSGPACK_EXT_STRUCT_NAME {
            // A newtype is encoded exactly like the value that it wraps.
            visitor.newtype_position = self.position;
        }
        self.inner.deserialize_newtype_struct(name, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let visitor = self.wrap(visitor);
        self.in_struct(name, fields, |inner| {
            inner.deserialize_struct(name, fields, visitor)
        })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        if let Some(search) = self.context.field_search {
            search.enum_name.set(name);
        }

        let visitor = self.wrap(visitor);
        self.inner.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.context.has_skipped.set(true);
        if let Some(search) = self.context.field_search {
            search.record_skipped_value(self.context.source, self.nesting_level);
        }

        let visitor = self.wrap(visitor);
        self.inner.deserialize_ignored_any(visitor)
    }

    forward_deserialize! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32
        deserialize_f64 deserialize_char deserialize_str deserialize_string deserialize_bytes
        deserialize_byte_buf deserialize_unit deserialize_seq deserialize_map deserialize_identifier
        deserialize_unit_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
    }
}

macro_rules! forward_visit {
    ($($method:ident: $type:ty,)*) => {
        $(fn $method<E: de::Error>(self, value: $type) -> Result<V::Value, E> {
            self.inner.$method(value)
        })*
    };
}

impl<'de, V: Visitor<'de>> Visitor<'de> for DecodeWrapper<'_, '_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.expecting(f)
    }

    forward_visit! {
        visit_bool: bool,
        visit_i8: i8,
        visit_i16: i16,
        visit_i32: i32,
        visit_i64: i64,
        visit_i128: i128,
        visit_u8: u8,
        visit_u16: u16,
        visit_u32: u32,
        visit_u64: u64,
        visit_u128: u128,
        visit_f32: f32,
        visit_f64: f64,
        visit_char: char,
        visit_str: &str,
        visit_string: String,
        visit_bytes: &[u8],
        visit_byte_buf: Vec<u8>,
    }

    fn visit_none<E: de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_unit<E: de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    /// The wrapped deserializer has already read the first byte, to check that it is not nil.
    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        let value = self.wrap_child(value, ReadPosition::AfterFirstByte);
        value.enter(|value| self.inner.visit_some(value))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        let value = self.wrap_child(value, self.newtype_position);
        value.enter(|value| self.inner.visit_newtype_struct(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
        let parts = self.wrap_child(parts, ReadPosition::Start);
        self.inner.visit_seq(parts)
    }

    fn visit_map<A: MapAccess<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
        let parts = self.wrap_child(parts, ReadPosition::Start);
        if let Some(search) = self.context.field_search {
            search.record_key_count(parts.nesting_level, parts.size_hint().unwrap_or_default());
        }
        self.inner.visit_map(parts)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
        let parts = self.wrap_child(parts, ReadPosition::Start);
        self.inner.visit_enum(parts)
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for DecodeWrapper<'_, '_, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<T::Value, D::Error> {
        let value = self.wrap(value);
        value.enter(|value| self.inner.deserialize(value))
    }
}

/// Decodes a nested value whose type is known. Unlike a serde seed, which can be used only once, a type can be tried
/// with different numbers of `Some`s.
struct TypedSeed<'c, 's, T>(DecodeWrapper<'c, 's, PhantomData<T>>);

impl<'de, T: Deserialize<'de>> DeserializeSeed<'de> for TypedSeed<'_, '_, T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<T, D::Error> {
        let with_somes =
            |somes| T::deserialize(NilDeserializer::<D::Error>::with_somes(somes)).ok();
        if self.0.context.some_mode == NestedSomeMode::Lenient
            && let Some(somes) = self.0.peek_nested_nil()
            && with_somes(somes).is_none()
            && let Some(value) = (0..somes).rev().find_map(with_somes)
        {
            self.0.context.source.skip_nil();
            return Ok(value);
        }

        self.0.deserialize(value)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for DecodeWrapper<'_, '_, A> {
    type Error = A::Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, A::Error> {
        self.inner.next_element_seed(self.wrap(seed))
    }

    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>, A::Error> {
        self.inner
            .next_element_seed(TypedSeed(self.wrap(PhantomData)))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for DecodeWrapper<'_, '_, A> {
    type Error = A::Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, A::Error> {
        self.context.source.record_key_start();
        self.inner.next_key_seed(self.wrap(seed))
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, A::Error> {
        self.inner.next_value_seed(self.wrap(seed))
    }

    fn next_value<T: Deserialize<'de>>(&mut self) -> Result<T, A::Error> {
        self.inner
            .next_value_seed(TypedSeed(self.wrap(PhantomData)))
    }

    fn next_entry<K: Deserialize<'de>, V: Deserialize<'de>>(
        &mut self,
    ) -> Result<Option<(K, V)>, A::Error> {
        match self.next_key()? {
            Some(key) => Ok(Some((key, self.next_value()?))),
            None => Ok(None),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, 'c, 's, A: EnumAccess<'de>> EnumAccess<'de> for DecodeWrapper<'c, 's, A> {
    type Error = A::Error;
    type Variant = DecodeWrapper<'c, 's, A::Variant>;

    /// The name of a variant contains no `Option`, and does not count as a level of nesting. The seed is wrapped only
    /// to keep it from borrowing the name from the input.
    fn variant_seed<T: DeserializeSeed<'de>>(
        self,
        seed: T,
    ) -> Result<(T::Value, Self::Variant), A::Error> {
        let position = self.wrap(());
        let mut seed = self.wrap(seed);
        seed.position = ReadPosition::Extension;
        seed.nesting_level = 0;

        let (name, variant) = self.inner.variant_seed(seed)?;
        Ok((name, position.wrap(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for DecodeWrapper<'_, '_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, A::Error> {
        let seed = self.wrap(seed);
        self.inner.newtype_variant_seed(seed)
    }

    fn newtype_variant<T: Deserialize<'de>>(self) -> Result<T, A::Error> {
        let seed = TypedSeed(self.wrap(PhantomData));
        self.inner.newtype_variant_seed(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        let visitor = self.wrap(visitor);
        self.inner.tuple_variant(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let visitor = self.wrap(visitor);
        let name = self
            .context
            .field_search
            .map_or("", |search| search.enum_name.get());
        self.in_struct(name, fields, |inner| inner.struct_variant(fields, visitor))
    }
}

/// A deserializer for a MessagePack nil that was already read, together with the number of `Some`s around the nil.
struct NilDeserializer<E> {
    somes: u8,
    error: PhantomData<E>,
}

impl<E> NilDeserializer<E> {
    fn with_somes(somes: u8) -> Self {
        Self {
            somes,
            error: PhantomData,
        }
    }
}

impl<'de, E: de::Error> Deserializer<'de> for NilDeserializer<E> {
    type Error = E;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        match self.somes.checked_sub(1) {
            None => visitor.visit_unit(),
            Some(somes) => visitor.visit_some(Self::with_somes(somes)),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        match self.somes.checked_sub(1) {
            None => visitor.visit_none(),
            Some(somes) => visitor.visit_some(Self::with_somes(somes)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, E> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq
        tuple tuple_struct map struct enum identifier ignored_any
    }
}
