//! Explains why a history is not linearizable, using as few operations as possible.
//!
//! Operations are removed only where that cannot make a linearizable history non-linearizable:
//!
//! - operations called after the response at which the search got stuck (operations that were only answered after it
//!   are kept, but treated as unanswered);
//! - an operation that changes nothing;
//! - a write whose value no remaining operation saw, once no failed comparison remains (any write could have caused
//!   such a failure).
//!
//! So if the remainder is not linearizable, it explains why the whole history is not.

use std::fmt;

use super::search::{DeadEnd, SearchResult, search};
use super::{Answer, Limits, Operation};

/// The limit on the work for minimizing a history.
const MAX_COMPARISONS: usize = 10_000_000;

/// A history that is not linearizable.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The key of the register whose history is invalid.
    pub key: u64,
    /// The operation whose response no valid order of the history can explain.
    pub impossible_operation: Operation,
    /// The values that the register could have had before the impossible response.
    pub possible_values: Vec<u64>,
    /// The smallest non-linearizable subset of the history that was found, sorted by call time.
    pub minimal_history: Vec<Operation>,
    /// How many operations the register's history has.
    pub history_len: usize,
}

/// Minimizes the `operations` of register `key`, for which the search failed at `dead_end`.
#[must_use]
pub fn explain(key: u64, operations: &[Operation], dead_end: &DeadEnd) -> Violation {
    let mut limits = Limits {
        max_comparisons: MAX_COMPARISONS,
        ..Limits::default()
    };

    let culprit = operations[dead_end.operation_index];
    let end = culprit.answer.map_or(u64::MAX, |(at, _)| at);
    let mut minimal_history: Vec<_> = operations.to_vec();
    let is_later = |operation: &Operation| operation.answer.is_none_or(|(at, _)| at > end);
    minimal_history.retain(|o| o.called <= end && !(o.is_read_only() && is_later(o)));
    for operation in minimal_history.iter_mut().filter(|o| is_later(o)) {
        operation.answer = None;
    }
    minimal_history.sort_by_key(|operation| operation.called);

    let mut rounds = 0;
    loop {
        let before = minimal_history.len();
        minimal_history = minimize_history(minimal_history, &mut limits);
        rounds += 1;
        // One round may remove the last read of a value, which lets the next round remove the write of that value.
        if minimal_history.len() == before || rounds == 20 {
            break;
        }
    }

    Violation {
        key,
        impossible_operation: culprit,
        possible_values: dead_end.possible_values.clone(),
        minimal_history,
        history_len: operations.len(),
    }
}

/// Shrinks a non-linearizable history by removing ranges of operations, longest first, as long as the rest is still not
/// linearizable.
fn minimize_history(mut minimal_history: Vec<Operation>, limits: &mut Limits) -> Vec<Operation> {
    let mut length = minimal_history.len().next_power_of_two();
    while length > 0 {
        let mut from = 0;
        while from < minimal_history.len() {
            if limits.max_comparisons == 0 {
                return minimal_history;
            }
            let run = from..(from + length).min(minimal_history.len());
            let rest = remove_ops(&minimal_history, &run);
            let less = rest.len() < minimal_history.len();
            if less && matches!(search(&rest, limits), SearchResult::NoOrder(_)) {
                // Skip the operations of this range that could not be removed.
                from += length - (minimal_history.len() - rest.len()).min(length);
                minimal_history = rest;
            } else {
                from += length;
            }
        }
        length /= 2;
    }
    minimal_history
}

/// Returns `minimal_history` without those operations in `run` that can safely be removed.
fn remove_ops(minimal_history: &[Operation], run: &std::ops::Range<usize>) -> Vec<Operation> {
    let is_failure = |o: &Operation| matches!(o.answer, Some((_, Answer::Swapped(false))));
    let mut rest: Vec<_> = (0..)
        .zip(minimal_history)
        .filter(|(position, operation)| !(run.contains(position) && operation.is_read_only()))
        .collect();
    if !rest.iter().any(|(_, operation)| is_failure(operation)) {
        let mut seen: Vec<_> = rest.iter().filter_map(|(_, o)| o.observed()).collect();
        seen.sort_unstable();
        rest.retain(|(position, operation)| {
            let unseen = |value: &u64| seen.binary_search(value).is_err();
            !(run.contains(position) && operation.written_value().as_ref().is_some_and(unseen))
        });
    }
    rest.into_iter().map(|(_, operation)| *operation).collect()
}

/// The maximum number of operations that are printed.
const MAX_PRINTED_OPERATIONS: usize = 40;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            key,
            impossible_operation: operation,
            possible_values,
            minimal_history,
            history_len: of,
        } = self;

        let some: Vec<_> = possible_values.iter().take(8).map(u64::to_string).collect();
        writeln!(
            f,
            "register {key}: client {} observed \"{operation}\", but until then the register can only have held {}{}",
            operation.client_id,
            some.join(" or "),
            if possible_values.len() > some.len() {
                " or others"
            } else {
                ""
            },
        )?;

        writeln!(
            f,
            "of its {of} operations, these {} have no valid order (microseconds since the first call):",
            minimal_history.len()
        )?;
        let zero = minimal_history.iter().map(|o| o.called).min().unwrap_or(0);
        let skipped = minimal_history.len().saturating_sub(MAX_PRINTED_OPERATIONS);
        for operation in minimal_history.iter().skip(skipped) {
            let micros = |at: u64| (at - zero) as f64 / 1000.0;
            let answered = operation.answer.map_or_else(
                || "not answered".to_owned(),
                |(at, _)| format!("{:12.1}", micros(at)),
            );
            writeln!(
                f,
                "  {:12.1} to {answered}  client {:3}  {operation}",
                micros(operation.called),
                operation.client_id,
            )?;
        }
        Ok(())
    }
}
