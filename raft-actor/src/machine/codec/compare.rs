//! Compares where two encodings have a `Some` around nil. Their bytes can differ even for equal values, because the
//! order of a `HashMap` or a `HashSet` changes when it is decoded.

use rmpv::Value;

use super::NESTED_NIL;

/// Limits the stack that `rmpv` uses. `rmpv` counts each level of nesting twice.
const MAX_DEPTH: usize = 256;

/// The parts of a value that contain a `Some` around nil, sorted by their keys or indexes.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Somes(Vec<(String, Somes)>);

impl Somes {
    fn of(value: &Value) -> Self {
        let part = |key: &Value, value: &Value| {
            let somes = Self::of(value);
            if somes.0.is_empty() && Self::of(key).0.is_empty() {
                return None;
            }
            Some((key.to_string(), somes))
        };

        let mut parts: Vec<_> = match value {
            Value::Ext(NESTED_NIL, _) => vec![(value.to_string(), Self::default())],
            Value::Array(items) => items
                .iter()
                .enumerate()
                .filter_map(|(index, item)| part(&index.into(), item))
                .collect(),
            Value::Map(entries) => entries
                .iter()
                .filter_map(|(key, value)| part(key, value))
                .collect(),
            _ => Vec::new(),
        };
        parts.sort();
        Self(parts)
    }
}

/// Whether both encodings have the same `Some`s around the same nils. Very deep values must have the same bytes.
pub(super) fn have_same_somes(first: &[u8], second: &[u8]) -> bool {
    let somes = |mut bytes: &[u8]| {
        let value = rmpv::decode::read_value_with_max_depth(&mut bytes, MAX_DEPTH);
        value.ok().map(|value| Somes::of(&value))
    };
    first == second || somes(first).is_some_and(|first| Some(first) == somes(second))
}
