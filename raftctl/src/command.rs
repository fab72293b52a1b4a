//! Converts MessagePack commands, as written by the typed API and the chat example, to JSON.

use rmpv::ValueRef;
use rmpv::decode::read_value_ref_with_max_depth;
use serde::{Serialize, Serializer};

/// The nesting limit. Deeper commands are shown as bytes, because JSON parsers reject more than about 128 levels.
const MAX_DEPTH: usize = 120;
/// The MessagePack extension type that the library uses for `Some(None)`. Its only byte is the number of `Some`s.
const NESTED_NIL: i8 = 0x6e;

/// A decoded command, which serializes to its closest JSON equivalent.
pub(crate) struct Command<'a>(ValueRef<'a>);

impl<'a> Command<'a> {
    /// Returns `None` if `data` is text, or is not exactly one MessagePack value. Text takes precedence because short
    /// input is ambiguous: the text `5` is also the MessagePack number 53.
    pub(crate) fn decode(data: &'a [u8]) -> Option<Self> {
        if let Some((prefix, typed)) = raft_actor::split_prefix(data) {
            // The prefix of raft-actor-sqlite contains a time stamp. It also contains the SQL, unless a typed command
            // follows.
            return match Self::decode_value(prefix)? {
                Self(ValueRef::Array(mut fields)) if typed.is_empty() => fields.pop().map(Self),
                _ => Self::decode_value(typed),
            };
        }

        if str::from_utf8(data).is_ok_and(|text| !text.starts_with(char::is_control)) {
            return None;
        }
        Self::decode_value(data)
    }

    fn decode_value(mut data: &'a [u8]) -> Option<Self> {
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

/// Serializes valid UTF-8 as a string, and other bytes as an array of numbers.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_with_a_prefix_shows_its_sql_or_its_typed_command() {
        let json = |data: &[u8]| serde_json::to_string(&Command::decode(data)).unwrap();
        assert_eq!(json(b"\xc1p\0\0\0\x05\x92\x07\xa2ab"), r#""ab""#);
        assert_eq!(json(b"\xc1p\0\0\0\x03\x92\x07\xc0\x35"), "53");
        assert_eq!(json(b"\xc1p\0\0\0\x09\x92"), "null");
    }
}
