//! Retries decoding when a field adds a `Some` itself (with `deserialize_with`) inside a value that serde buffers.
//!
//! Serde buffers flattened structs and untagged or internally tagged enums, and decodes their fields from its buffer.
//! So the only way to find the fields that expect one `Some` fewer is to decode the value again.
//!
//! Invariant: the attempts depend only on the bytes and the type. They determine the outcomes of commands on every
//! replica, so the algorithm can change only with the library version.

use super::source::{BufferedNil, Source};

/// The maximum number of decoding attempts to find the fields whose `deserialize_with` function adds an outer `Some`.
const MAX_ATTEMPTS: usize = 256;
/// The maximum number of bytes that are decoded again in total to distinguish fields with the same name.
const MAX_RETRY_BYTES: usize = 4 << 20;

/// Decodes the value with as many `Some`s as its type accepts. Called after the first attempt with `decode` has failed.
pub(super) fn with_fewer_somes<T>(source: &Source, decode: impl Fn() -> Option<T>) -> Option<T> {
    let attempt = || {
        source.rewind();
        decode()
    };

    // Tries to decode the value without omitting any `Some` around the given nils. If that succeeds, later attempts
    // also keep those `Some`s.
    let try_unchanged = |nils: &[&[BufferedNil]]| {
        let before = source.0.borrow().unchanged.clone();
        let positions = nils.iter().copied().flatten().map(|nil| nil.position);
        let mut input = source.0.borrow_mut();
        input.unchanged.get_or_insert_default().extend(positions);
        drop(input);

        let accepted = attempt().is_some();
        if !accepted {
            source.0.borrow_mut().unchanged = before;
        }
        accepted
    };

    if !try_unchanged(&[]) {
        return None;
    }

    let mut nils = std::mem::take(&mut source.0.borrow_mut().buffered);
    nils.sort();
    let fields: Vec<_> = nils.chunk_by(|a, b| a.field == b.field).collect();

    let mut untried = vec![&fields[..]];
    let mut refused = Vec::new();
    for _ in 0..MAX_ATTEMPTS {
        match untried.pop() {
            None => break,
            Some(fields) if try_unchanged(fields) => {}
            Some([field]) => {
                if field.len() > 1 {
                    refused.extend(field.chunks(1));
                }
            }
            Some(fields) => untried.extend(fields.chunks(fields.len().div_ceil(2))),
        }
    }

    let max_retries = MAX_RETRY_BYTES / source.0.borrow().offset.max(1);
    if refused.len() <= max_retries {
        for nil in refused {
            try_unchanged(&[nil]);
        }
    }

    if untried.is_empty() { attempt() } else { None }
}
