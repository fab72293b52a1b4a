//! Shows whether a clone of a [`SimpleStateMachine`](super::SimpleStateMachine) changes along with the original.
//!
//! Invariants:
//! - A state is cloned only if it serializes a lock or an atomic. A program can notice a clone, for example through
//!   `Arc::get_mut`, or because the clone keeps a channel open.
//! - A state with a long encoding is neither cloned nor encoded in full. Skipped fields do not count.

use std::cell::RefCell;
use std::collections::HashSet;
use std::io::{self, Write};

use serde::Serialize;

use super::codec;
use super::stack::with_large_stack;

/// The largest encoded state that is cloned.
const MAX_STATE_BYTES: usize = 64 << 10;

/// Parts of the names of types that can change behind a shared reference. They are specific enough not to match a
/// program's own type, such as the `Mutex` of a lock service.
const MUTABLE_TYPES: [&str; 6] = [
    "::Mutex<",
    "::ReentrantMutex<",
    "::RwLock<",
    "::atomic::Atomic",
    "::ArcSwapAny<",
    "dashmap::",
];

/// A clone of a small state, and a summary of its content at the time of cloning.
pub struct CloneSample {
    summarize_clone: Box<dyn Fn() -> Summary>,
    original: Summary,
}

impl CloneSample {
    /// Returns `None` if the state has neither a lock nor an atomic, is too large, or cannot be encoded.
    pub(super) fn of<S: Clone + Serialize + 'static>(state: &S) -> Option<Self> {
        if !is_small_and_has_mutable_type(state) {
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

fn is_small_and_has_mutable_type(state: &impl Serialize) -> bool {
    let type_names = RefCell::new(HashSet::new());
    let written = codec::write_observing_types(state, &mut ByteCounter::new(), |name| {
        type_names.borrow_mut().insert(name);
    });

    let is_mutable = |name: &str| MUTABLE_TYPES.iter().any(|part| name.contains(part));
    written.is_ok() && type_names.into_inner().into_iter().any(is_mutable)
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
        let mut counter = ByteCounter::new();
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

impl ByteCounter {
    fn new() -> Self {
        Self {
            counts: vec![0; 256],
            total: 0,
        }
    }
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
