//! Recognizes the encoded values that a program loses nothing by ignoring: those that `Default` usually returns.
//!
//! These are nil, `false`, zero, empty strings and bytes, and tuples, lists and structs that contain nothing else. The
//! encoding does not show the type, so `Some(0)` counts as empty too.

use rmp::Marker;

const MAX_NESTING: usize = 8;

pub(super) fn starts_with_empty_value(mut bytes: &[u8]) -> bool {
    skip_empty_value(&mut bytes, MAX_NESTING).is_some()
}

/// Moves `bytes` past the next value, or returns `None` if that is not empty.
fn skip_empty_value(bytes: &mut &[u8], levels_left: usize) -> Option<()> {
    let levels_left = levels_left.checked_sub(1)?;
    let mut rest = *bytes;
    let zero_count = match rmp::decode::read_marker(&mut rest).ok()? {
        Marker::Null | Marker::False | Marker::FixPos(0) | Marker::FixStr(0) => 0,
        Marker::F32 => 4,
        Marker::F64 => 8,
        // Integers with 128 bits are encoded as bytes.
        Marker::Bin8 => usize::from(*rest.split_off_first()?),
        Marker::FixArray(_) | Marker::Array16 => {
            let count = rmp::decode::read_array_len(bytes).ok()?;
            return (0..count).try_for_each(|_| skip_empty_value(bytes, levels_left));
        }
        Marker::FixMap(_) | Marker::Map16 => {
            let count = rmp::decode::read_map_len(bytes).ok()?;
            return (0..count).try_for_each(|_| {
                let key_length = rmp::decode::read_str_len(bytes).ok()?;
                bytes.split_off(..key_length as usize)?;
                skip_empty_value(bytes, levels_left)
            });
        }
        _ => return None,
    };

    let zeros = rest.split_off(..zero_count)?;
    *bytes = rest;
    zeros.iter().all(|byte| *byte == 0).then_some(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;

    fn is_empty(value: impl serde::Serialize) -> bool {
        starts_with_empty_value(&rmp_serde::to_vec_named(&value).unwrap())
    }

    #[test]
    fn defaults_are_empty() {
        assert!(is_empty((
            None::<u8>, false, 0, 0_u128, 0.0_f32, 0.0_f64, ""
        )));
        assert!(is_empty((Duration::ZERO, [0_u8; 32], Vec::<u8>::new())));
        assert!(is_empty(BTreeMap::<u8, u8>::new()));
    }

    #[test]
    fn anything_else_has_a_value() {
        assert!(
            !is_empty(true)
                && !is_empty(1)
                && !is_empty(1_u128)
                && !is_empty(0.5)
                && !is_empty("a")
        );
        assert!(!is_empty((0, 0, 1)) && !is_empty(Duration::from_nanos(1)));
        assert!(!is_empty(BTreeMap::from([(7, 0)])));
    }
}
