//! Checks a history of register operations for linearizability (Herlihy and Wing, 1990): whether the operations could
//! have happened one at a time. Each key is checked separately.
//!
//! Read in this order:
//!
//! - this file defines histories and the outcomes of a check;
//! - [`search`] checks one register: Wing and Gong's search, with Lowe's just-in-time linearization and
//!   memoized configurations;
//! - [`explain`] finds the smallest part of a history that is still not linearizable.
//!
//! Invariants:
//!
//! - an operation takes effect once, at one moment between its call and its answer; an operation without an answer
//!   takes effect at any moment after its call, or never;
//! - an operation that certainly failed is not part of a history, and neither is a read without an answer;
//! - calls and answers at the same nanosecond are concurrent: the checker never invents an order;
//! - memory and work are limited; exceeding a limit yields [`Outcome::Undecided`], which is a failure.
//!
//! Registers are independent of each other, and linearizability is local: a history is linearizable if and only if
//! each register's own part of it is. So each register is checked separately.

pub mod explain;
pub mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use explain::Violation;
use search::SearchResult;

/// The value of a register before its first write.
pub const INITIAL_VALUE: u64 = 0;

/// An operation that a client requested on a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Reads the register's value.
    Read,
    /// Writes this value to the register.
    Write(u64),
    /// Compare-and-swap, `Cas(from, to)`: writes `to` if the value is `from`.
    Cas(u64, u64),
}

/// The response to a [`Call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The value that a [`Call::Read`] returned.
    Value(u64),
    /// A [`Call::Write`] succeeded.
    Written,
    /// Whether a [`Call::Cas`] found the expected value.
    Swapped(bool),
}

/// One call that a client made on a register, with its response and the times of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The id of the calling client.
    pub client_id: u64,
    /// The key of the register.
    pub key: u64,
    /// The requested operation.
    pub call: Call,
    /// The time of the call, in nanoseconds on a clock that all clients share.
    pub called: u64,
    /// The time and content of the response, or `None` if the outcome is unknown.
    pub answer: Option<(u64, Answer)>,
}

impl Operation {
    /// The register's value after applying this operation to `value`, or `None` if the response rules out `value`.
    #[must_use]
    pub fn value_after(&self, value: u64) -> Option<u64> {
        let answer = self.answer.map(|(_, answer)| answer);
        match (self.call, answer) {
            (Call::Read, Some(Answer::Value(read))) => (read == value).then_some(value),
            (Call::Write(new), Some(Answer::Written) | None) => Some(new),
            (Call::Cas(from, to), Some(Answer::Swapped(true)) | None) => {
                (from == value).then_some(to)
            }
            (Call::Cas(from, _), Some(Answer::Swapped(false))) => (from != value).then_some(value),
            // The response does not match the kind of call.
            _ => None,
        }
    }

    /// Whether the operation never changes the register. Such an operation can be linearized as early as possible.
    fn is_read_only(&self) -> bool {
        matches!(
            (self.call, self.answer),
            (Call::Read, _) | (Call::Cas(..), Some((_, Answer::Swapped(false))))
        )
    }

    /// The value that the register must have had when this operation took effect, if that is known.
    fn observed(&self) -> Option<u64> {
        match (self.call, self.answer) {
            (_, Some((_, Answer::Value(value)))) => Some(value),
            (Call::Cas(from, _), Some((_, Answer::Swapped(true))) | None) => Some(from),
            _ => None,
        }
    }

    /// The value that this operation writes, if it may write one.
    fn written_value(&self) -> Option<u64> {
        match self.call {
            Call::Write(value) | Call::Cas(_, value) if !self.is_read_only() => Some(value),
            _ => None,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answer = self.answer.map(|(_, answer)| answer);
        match (self.call, answer) {
            (Call::Read, Some(Answer::Value(value))) => write!(f, "read -> {value}"),
            (Call::Write(value), Some(Answer::Written)) => write!(f, "write {value}"),
            (Call::Cas(from, to), Some(Answer::Swapped(true))) => write!(f, "cas {from} -> {to}"),
            (Call::Cas(from, to), Some(Answer::Swapped(false))) => {
                write!(f, "cas {from} -> {to}: mismatch")
            }
            (call, answer) => write!(f, "{call:?}: {answer:?}"),
        }
    }
}

/// The limits on the memory and work for checking a history.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of search states (configurations) that are kept at a time. Each takes less than 200 bytes.
    pub max_configurations: usize,
    /// The maximum number of comparisons between search states, for all keys together.
    pub max_comparisons: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_configurations: 200_000,
            max_comparisons: 200_000_000,
        }
    }
}

/// The result of checking a history.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The history has a valid sequential order.
    Linearizable,
    /// The history is not linearizable. The value explains why.
    Violated(Box<Violation>),
    /// The check exceeded one of its [`Limits`]. The fields are the register's key and a description of the limit.
    Undecided(u64, &'static str),
}

/// Checks the registers of a history in key order, and stops at the first that is not linearizable.
#[must_use]
pub fn check(history: &[Operation], mut limits: Limits) -> Outcome {
    let mut keys: BTreeMap<u64, Vec<Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(operation.key).or_default().push(*operation);
    }
    let mut undecided = None;
    for (key, operations) in keys {
        match search::search(&operations, &mut limits) {
            SearchResult::OrderFound => {}
            SearchResult::NoOrder(dead_end) => {
                let violation = explain::explain(key, &operations, &dead_end);
                return Outcome::Violated(Box::new(violation));
            }
            SearchResult::LimitReached(why) => undecided = Some((key, why)),
        }
    }
    undecided.map_or(Outcome::Linearizable, |(key, why)| {
        Outcome::Undecided(key, why)
    })
}
