//! Commands in MessagePack, as the typed API and the chat write them, converted to JSON.

use rmpv::ValueRef;
use rmpv::decode::read_value_ref_with_max_depth;
use serde::{Serialize, Serializer};

/// Deeper commands are shown as bytes, because parsers of JSON refuse more than about 128 levels.
const MAX_DEPTH: usize = 120;
/// The type of the extension with which the library encodes `Some(None)`. Its only byte counts the `Some`s.
const NESTED_NIL: i8 = 0x6e;

/// A command that serializes as the most similar JSON.
pub(crate) struct Command<'a>(ValueRef<'a>);

impl<'a> Command<'a> {
    /// Returns `None` unless all of `data` is one value of MessagePack, and is not text. Short texts can be both: `5` is
    /// also the number 53.
    pub(crate) fn decode(mut data: &'a [u8]) -> Option<Self> {
        if str::from_utf8(data).is_ok_and(|text| !text.starts_with(char::is_control)) {
            return None;
        }
        // The decoder counts each level twice.
        let value = read_value_ref_with_max_depth(&mut data, 2 * MAX_DEPTH).ok()?;
        data.is_empty().then_some(Self(value))
    }
}

impl Serialize for Command<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Json(&self.0).serialize(to)
    }
}

struct Json<'a>(&'a ValueRef<'a>);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            ValueRef::Nil => to.serialize_unit(),
            ValueRef::Boolean(value) => value.serialize(to),
            ValueRef::Integer(number) => match number.as_u64() {
                Some(number) => number.serialize(to),
                None => number.as_i64().serialize(to),
            },
            ValueRef::F32(number) if number.is_finite() => number.serialize(to),
            ValueRef::F64(number) if number.is_finite() => number.serialize(to),
            ValueRef::F32(_) | ValueRef::F64(_) => to.collect_str(self.0),
            ValueRef::String(text) => bytes(text.as_bytes(), to),
            ValueRef::Binary(data) => bytes(data, to),
            ValueRef::Array(items) => to.collect_seq(items.iter().map(Json)),
            ValueRef::Map(pairs) if pairs.iter().all(|(key, _)| is_key(key)) => {
                to.collect_map(pairs.iter().map(|(key, value)| (Json(key), Json(value))))
            }
            ValueRef::Map(pairs) => {
                to.collect_seq(pairs.iter().map(|(key, value)| (Json(key), Json(value))))
            }
            ValueRef::Ext(NESTED_NIL, [count]) => {
                let count = usize::from(*count);
                format!("{}None{}", "Some(".repeat(count), ")".repeat(count)).serialize(to)
            }
            ValueRef::Ext(kind, data) => to.collect_map([(format!("extension {kind}"), data)]),
        }
    }
}

/// Text as a string, and other bytes as an array of numbers.
fn bytes<S: Serializer>(data: &[u8], to: S) -> Result<S::Ok, S::Error> {
    match str::from_utf8(data) {
        Ok(text) => text.serialize(to),
        Err(_) => data.serialize(to),
    }
}

/// Whether the value can be a key in JSON. A map with other keys becomes an array of pairs.
fn is_key(value: &ValueRef<'_>) -> bool {
    match value {
        ValueRef::String(text) => text.is_str(),
        value => matches!(value, ValueRef::Integer(_)),
    }
}
