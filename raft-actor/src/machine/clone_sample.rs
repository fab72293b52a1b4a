//! Shows whether a clone of a [`SimpleStateMachine`](super::SimpleStateMachine) changes along with the original.
//!
//! Invariant: a state with a long encoding is neither cloned nor encoded in full. Skipped fields do not count.

use std::io::{self, Write};

use serde::Serialize;

use super::codec;
use super::stack::with_large_stack;

/// The largest encoded state that is cloned.
const MAX_STATE_BYTES: usize = 64 << 10;

/// A clone of a small state, and a summary of its content at the time of cloning.
pub struct CloneSample {
    summarize_clone: Box<dyn Fn() -> Summary>,
    original: Summary,
}

impl CloneSample {
    /// Returns `None` if the state is too large, or cannot be encoded.
    pub(super) fn of<S: Clone + Serialize + 'static>(state: &S) -> Option<Self> {
        if !matches!(Summary::of(state), Summary::ByteCounts(_)) {
            return None;
        }

        let clone = with_large_stack(|| state.clone());
        let original = Summary::of(&clone);
        if original == Summary::NotEncodable {
            return None;
        }
        Some(Self {
            original,
            summarize_clone: Box::new(move || Summary::of(&clone)),
        })
    }

    pub(crate) fn has_changed(&self) -> bool {
        let current = (self.summarize_clone)();
        current != Summary::NotEncodable && current != self.original
    }
}

#[derive(PartialEq)]
enum Summary {
    /// How often each byte occurs in the encoding. The order is left out, because a type can build a new `HashMap` each
    /// time it is serialized.
    ByteCounts(Vec<u32>),
    TooLarge,
    NotEncodable,
}

impl Summary {
    fn of(state: &impl Serialize) -> Self {
        let mut counter = ByteCounter {
            counts: vec![0; 256],
            total: 0,
        };

        match codec::write(state, &mut counter) {
            Ok(()) => Self::ByteCounts(counter.counts),
            Err(_) if counter.total > MAX_STATE_BYTES => Self::TooLarge,
            Err(_) => Self::NotEncodable,
        }
    }
}

/// A writer that fails beyond [`MAX_STATE_BYTES`].
struct ByteCounter {
    counts: Vec<u32>,
    total: usize,
}

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.total += bytes.len();
        if self.total > MAX_STATE_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        for byte in bytes {
            self.counts[usize::from(*byte)] += 1;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
