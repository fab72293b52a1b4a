//! The variants of a program's command, which let a release add one without a new version.
//!
//! The node that sends or appends a command checks its variant; see `group/commands/proposals/variants.rs`. It then either
//! *marks* the command, or makes it *invalid* for every program. A node that lacks the variant of a marked command is too
//! old, and waits. It refuses any other command that it cannot decode, as all nodes do.
//!
//! The mark is the encoding of the variant's name as `str 32`, which MessagePack otherwise uses only from 64 KiB on. So
//! every release decodes a marked command. A list of variants in the log would instead need a library version, and
//! would keep a program from removing a variant.

use bytes::Bytes;
use serde::de::value::MapDeserializer;
use serde::de::{self, DeserializeOwned, IntoDeserializer, Visitor};

use super::disk::prefix;
use super::{call_catching_panic, codec};

/// A map with one entry, which precedes the name of a variant that has fields.
const MAP_OF_ONE: u8 = 0x81;
const STR_32: u8 = 0xdb;
/// The most that the mark adds to a command.
pub(crate) const MARK_BYTES: usize = 4;
/// MessagePack never uses this byte.
pub(super) const INVALID: u8 = 0xc1;

/// What a program knows about the variants of its command.
#[derive(Clone, Copy, Debug)]
pub struct Variants {
    /// The names, including aliases.
    pub names: &'static [&'static str],
    /// Whether the program can decode a command.
    pub decodes: fn(&[u8]) -> bool,
}

impl Variants {
    /// Returns `None` unless `C` is an enum with serde's default encoding, which rejects unknown names.
    pub(crate) fn of<C: DeserializeOwned>() -> Option<Self> {
        let decodes = |bytes: &[u8]| {
            call_catching_panic(|| codec::decode::<C>(bytes).is_ok()).unwrap_or(false)
        };
        match shape::<C>() {
            Shape::Enum(_, names) if !decodes(b"\xa1\0") => Some(Self { names, decodes }),
            _ => None,
        }
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<&'static str> {
        self.names.iter().copied().find(|it| it.as_bytes() == name)
    }

    /// Returns the variant of `command` if the command is marked, and this program is too old for it.
    pub(crate) fn missing_in<'c>(&self, command: &'c [u8]) -> Option<&'c [u8]> {
        let name = Name::of(command).filter(Name::is_marked)?.text();
        let is_known = self.find(name).is_some() || (self.decodes)(prefix::strip(command));
        if is_known { None } else { Some(name) }
    }
}

/// The name of the variant inside an encoded command.
pub(crate) struct Name<'c> {
    command: &'c [u8],
    /// The offsets of the string's header, of its text, and of its end.
    offsets: [usize; 3],
}

impl<'c> Name<'c> {
    #[inline]
    pub(crate) fn of(command: &'c [u8]) -> Option<Self> {
        let typed = prefix::strip(command);
        let string = typed.strip_prefix(&[MAP_OF_ONE]).unwrap_or(typed);
        let (header_len, len) = match *string {
            [first @ 0xa0..=0xbf, ..] => (1, first & 0x1f),
            [0xd9, len, ..] => (2, len),
            [STR_32, 0, 0, 0, len, ..] => (5, len),
            _ => return None,
        };

        let start = command.len() - string.len();
        let text_start = start + header_len;
        let end = text_start + usize::from(len);
        if end > command.len() {
            return None;
        }

        Some(Self {
            command,
            offsets: [start, text_start, end],
        })
    }

    /// Whether `command` may give its variant as a number, which serde accepts too.
    pub(crate) fn is_number(command: &[u8]) -> bool {
        matches!(
            prefix::strip(command),
            [0..0x80] | [MAP_OF_ONE, 0..0x80, ..]
        )
    }

    pub(crate) fn text(&self) -> &'c [u8] {
        &self.command[self.offsets[1]..self.offsets[2]]
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.command[self.offsets[0]] == STR_32
    }

    pub(crate) fn marked_command(&self) -> Bytes {
        self.with_header(&[STR_32, 0, 0, 0, self.text().len() as u8])
    }

    fn with_header(&self, header: &[u8]) -> Bytes {
        let [start, text_start, _] = self.offsets;
        let before = &self.command[..start];
        let after = &self.command[text_start..];
        [before, header, after].concat().into()
    }
}

/// Returns a command of the log as it was proposed.
#[inline]
pub(crate) fn without_mark(command: Bytes) -> Bytes {
    let Some(name) = Name::of(&command).filter(Name::is_marked) else {
        return command;
    };
    match name.text().len() as u8 {
        len @ ..32 => name.with_header(&[0xa0 | len]),
        len => name.with_header(&[0xd9, len]),
    }
}

/// Returns a command of at most `max_bytes` that every program refuses, also in a later replay.
pub(crate) fn invalid(command: &[u8], max_bytes: usize) -> Bytes {
    let mut bytes = [&[INVALID], prefix::strip(command)].concat();
    bytes.truncate(max_bytes);
    bytes.into()
}

/// Whether `C` may be an enum whose variants serde does not tell, because of `tag` or `untagged`.
pub(crate) fn hides_variants<C: DeserializeOwned>() -> bool {
    matches!(shape::<C>(), Shape::Hidden)
}

/// Returns the names of the variants or the fields of `C`, with their aliases. Other types have none.
pub(crate) fn stored_names<C: DeserializeOwned>() -> &'static [&'static str] {
    match shape::<C>() {
        Shape::Enum(_, names) | Shape::Struct(names) => names,
        Shape::Hidden | Shape::Other => &[],
    }
}

fn shape<C: DeserializeOwned>() -> Shape {
    match call_catching_panic(|| C::deserialize(Probe).err()) {
        Ok(Some(shape)) => shape,
        _ => Shape::Other,
    }
}

/// What a type has asked of the [`Probe`]. It is an error, because the probe has no value to give.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
enum Shape {
    Enum(&'static str, &'static [&'static str]),
    Struct(&'static [&'static str]),
    Hidden,
    Other,
}

impl de::Error for Shape {
    fn custom<T: std::fmt::Display>(_: T) -> Self {
        Self::Other
    }
}

struct Probe;

impl IntoDeserializer<'_, Shape> for Probe {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Defines methods of the probe that report [`Shape::Other`].
macro_rules! other_shapes {
    ($($method:ident($($parameter:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $parameter,)* _: V) -> Result<V::Value, Shape> {
            Err(Shape::Other)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Probe {
    type Error = Shape;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Hidden)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Shape> {
        Err(Shape::Enum(name, names))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Shape> {
        visitor.visit_newtype_struct(self)
    }

    /// An enum with `tag` and `content` is a struct whose first field is an enum of the same name.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Shape> {
        let first = fields.iter().take(1).map(|field| (*field, Self));
        match visitor.visit_map(MapDeserializer::new(first)) {
            Err(Shape::Enum(inner, _)) if inner == name => Err(Shape::Hidden),
            _ => Err(Shape::Struct(fields)),
        }
    }

    other_shapes! {
        deserialize_bool() deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_u8()
        deserialize_u16() deserialize_u32() deserialize_u64() deserialize_f32() deserialize_f64() deserialize_char()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf() deserialize_option()
        deserialize_unit() deserialize_seq() deserialize_map() deserialize_identifier() deserialize_ignored_any()
        deserialize_unit_struct(&'static str) deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize)
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Plain {
        #[serde(alias = "Old")]
        Unit,
        AVariantWhoseNameHasMoreThan31Bytes(u8),
    }

    #[test]
    fn only_an_ordinary_enum_has_variants() {
        macro_rules! assert_shape {
            ($has_variants:literal, $is_hidden:literal, $($definition:tt)*) => {{
                #[allow(dead_code)]
                #[derive(Deserialize)]
                $($definition)*
                assert_eq!((Variants::of::<C>().is_some(), hides_variants::<C>()), ($has_variants, $is_hidden));
            }};
        }

        assert_shape!(true, false, struct C(Box<Plain>););
        assert_shape!(
            false,
            false,
            struct C {
                kind: Plain,
                amount: u8,
            }
        );
        assert_shape!(
            false,
            false,
            enum C {
                A,
                #[serde(other)]
                Unknown,
            }
        );
        assert_shape!(
            false,
            true,
            #[serde(tag = "t")]
            enum C {
                A,
            }
        );
        assert_shape!(
            false,
            true,
            #[serde(tag = "t", content = "c")]
            enum C {
                A(u8),
            }
        );
        assert_shape!(
            false,
            true,
            #[serde(untagged)]
            enum C {
                A(u8),
            }
        );

        assert_eq!(Variants::of::<Plain>().unwrap().find(b"Old"), Some("Old"));
    }

    #[test]
    fn a_mark_changes_no_value_and_can_be_removed() {
        for value in [Plain::Unit, Plain::AVariantWhoseNameHasMoreThan31Bytes(7)] {
            let command = codec::encode(&value).unwrap();
            let marked = Name::of(&command).unwrap().marked_command();
            assert!(Name::of(&marked).unwrap().is_marked());
            assert_eq!(codec::decode::<Plain>(&marked).unwrap(), value);
            assert_eq!(without_mark(marked), command);
            assert!(codec::decode::<Plain>(&invalid(&command, 100)).is_err());
        }
    }
}
