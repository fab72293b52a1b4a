//! The search for a valid order of one register's operations.
//!
//! The search processes calls and responses in time order, and keeps every possible **configuration** ([`SearchState`])
//! of the register: its value, and which in-flight operations have taken effect. Operations are applied only when a
//! response arrives (Lowe's just-in-time linearization). Each configuration is then extended, one operation at a time,
//! until that operation has taken effect. Configurations that cannot be extended are dropped. If none remains, there is
//! no valid order.
//!
//! Two rules keep the number of configurations small without losing a valid order:
//!
//! - an operation that changes nothing takes effect as soon as it can, which is never worse than later;
//! - if two configurations have the same value and have applied the same answered writes, the one that has applied more
//!   reads and fewer operations of unknown outcome is at least as good, and the other is dropped.
//!
//! Memory use depends on the number of operations in flight, not on the length of the history. An operation of unknown
//! outcome stays in flight forever.

use std::collections::HashMap;

use super::{INITIAL_VALUE, Limits, Operation};

/// The result of searching for a valid sequential order of one register's operations.
#[derive(Clone, Debug)]
pub enum SearchResult {
    /// A valid order exists.
    OrderFound,
    /// No valid order exists.
    NoOrder(DeadEnd),
    /// The search reached a limit, which the text describes, before it had a result.
    LimitReached(&'static str),
}

/// The point at which the search failed: no order of the earlier operations can explain one response.
#[derive(Clone, Debug)]
pub struct DeadEnd {
    /// The position in the history of the operation whose response is impossible.
    pub operation_index: usize,
    /// The values that the register could have had between the previous response and the impossible one, sorted.
    pub possible_values: Vec<u64>,
}

/// The maximum number of operations in flight.
const MAX_IN_FLIGHT: usize = 256;

/// A bit set of operations in flight. Each operation is assigned one bit (its slot) from its call until its response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct OperationSet([u64; MAX_IN_FLIGHT / 64]);

impl OperationSet {
    fn with_bit(mut self, slot: usize) -> Self {
        self.0[slot / 64] |= 1 << (slot % 64);
        self
    }

    fn without_bit(mut self, slot: usize) -> Self {
        self.0[slot / 64] &= !(1 << (slot % 64));
        self
    }

    fn contains(&self, slot: usize) -> bool {
        self.0[slot / 64] & (1 << (slot % 64)) != 0
    }

    fn intersection(mut self, other: &Self) -> Self {
        self.0.iter_mut().zip(other.0).for_each(|(a, b)| *a &= b);
        self
    }

    fn is_subset(&self, other: &Self) -> bool {
        self.intersection(other) == *self
    }
}

#[derive(Clone, Copy, Debug)]
struct SearchState {
    value: u64,
    /// The operations in flight that have already taken effect.
    applied: OperationSet,
}

/// A set of search states in which none dominates another. Among states with the same value and answered writes, one
/// dominates if it has applied more reads and fewer operations of unknown outcome.
#[derive(Default)]
struct SearchStateSet {
    /// The search states, grouped by the register's value and the answered writes that were applied. Each list item
    /// holds the applied read-only operations and the applied operations of unknown outcome.
    map: HashMap<(u64, OperationSet), Vec<(OperationSet, OperationSet)>>,
    state_count: usize,
}

/// The operations that have been called and not yet answered.
#[derive(Default)]
struct InFlightOperations<'h> {
    operations: Vec<(usize, &'h Operation)>,
    free_bits: Vec<usize>,
    allocated_bit_count: usize,
    /// The operations that never change the value.
    read_only: OperationSet,
    /// The operations whose outcome is unknown.
    unknown_outcome: OperationSet,
    /// The operations that change the value and will be answered.
    writes: OperationSet,
}

impl SearchStateSet {
    /// Adds a search state unless an existing state dominates it (is at least as good), and drops the states that it
    /// dominates. Returns whether the state was added.
    fn add_unless_dominated(
        &mut self,
        new: SearchState,
        in_flight: &InFlightOperations<'_>,
        limits: &mut Limits,
    ) -> bool {
        let key = (new.value, new.applied.intersection(&in_flight.writes));
        let read_only = new.applied.intersection(&in_flight.read_only);
        let unknown = new.applied.intersection(&in_flight.unknown_outcome);
        let alike = self.map.entry(key).or_default();
        limits.max_comparisons = limits.max_comparisons.saturating_sub(1 + alike.len());
        if alike
            .iter()
            .any(|(p, u)| read_only.is_subset(p) && u.is_subset(&unknown))
        {
            return false;
        }
        let before = alike.len();
        alike.retain(|(p, u)| !(p.is_subset(&read_only) && unknown.is_subset(u)));
        self.state_count -= before - alike.len();
        alike.push((read_only, unknown));
        self.state_count += 1;
        true
    }

    fn to_vec(&self) -> Vec<SearchState> {
        let mut all = Vec::with_capacity(self.state_count);
        for ((value, writes), others) in &self.map {
            for (read_only, unknown) in others {
                let mut applied = *writes;
                for part in [read_only, unknown] {
                    applied.0.iter_mut().zip(part.0).for_each(|(a, b)| *a |= b);
                }
                let value = *value;
                all.push(SearchState { value, applied });
            }
        }
        all
    }
}

impl<'h> InFlightOperations<'h> {
    fn start_operation(&mut self, operation: &'h Operation) -> Option<usize> {
        let slot = self.free_bits.pop().or_else(|| {
            self.allocated_bit_count += 1;
            (self.allocated_bit_count <= MAX_IN_FLIGHT).then(|| self.allocated_bit_count - 1)
        })?;
        self.operations.push((slot, operation));
        let kind = match (operation.is_read_only(), operation.answer) {
            (true, _) => &mut self.read_only,
            (false, None) => &mut self.unknown_outcome,
            (false, Some(_)) => &mut self.writes,
        };
        *kind = kind.with_bit(slot);
        Some(slot)
    }

    fn finish_operation(&mut self, slot: usize) {
        self.operations.retain(|(other, _)| *other != slot);
        for kind in [
            &mut self.read_only,
            &mut self.unknown_outcome,
            &mut self.writes,
        ] {
            *kind = kind.without_bit(slot);
        }
        self.free_bits.push(slot);
    }

    /// Applies every read-only operation in flight that is consistent with the register's value in `configuration`.
    fn apply_reads(&self, mut configuration: SearchState) -> SearchState {
        for (slot, operation) in &self.operations {
            if self.read_only.contains(*slot)
                && operation.value_after(configuration.value).is_some()
            {
                configuration.applied = configuration.applied.with_bit(*slot);
            }
        }
        configuration
    }

    /// The search states that result from applying one more write to `from`.
    fn successors(&self, from: SearchState) -> impl Iterator<Item = SearchState> + '_ {
        self.operations.iter().filter_map(move |(slot, operation)| {
            if from.applied.contains(*slot) || self.read_only.contains(*slot) {
                return None;
            }
            let value = operation.value_after(from.value)?;
            let applied = from.applied.with_bit(*slot);
            Some(self.apply_reads(SearchState { value, applied }))
        })
    }
}

/// A call or a response: its time, whether it is a response, and the operation's position in the history.
type HistoryEvent = (u64, bool, usize);

/// Searches for a valid order of one register's `operations`, which need not be sorted. Subtracts its comparisons
/// from `limits`, and gives up when it reaches a limit.
#[must_use]
pub fn search(operations: &[Operation], limits: &mut Limits) -> SearchResult {
    let mut events: Vec<HistoryEvent> = Vec::new();
    for (position, operation) in operations.iter().enumerate() {
        match operation.answer {
            // A read without a response does not restrict the order, so it is skipped.
            None if operation.is_read_only() => {}
            None => events.push((operation.called, false, position)),
            Some((at, _)) => {
                events.push((operation.called, false, position));
                events.push((at.max(operation.called), true, position));
            }
        }
    }
    // At equal times, calls sort before responses, so the operations count as concurrent.
    events.sort_unstable();

    let mut in_flight = InFlightOperations::default();
    let mut slots: HashMap<usize, usize> = HashMap::new();
    let mut now = vec![SearchState {
        value: INITIAL_VALUE,
        applied: OperationSet::default(),
    }];
    for (_, is_answer, position) in events {
        if !is_answer {
            let Some(slot) = in_flight.start_operation(&operations[position]) else {
                return SearchResult::LimitReached("too many operations were in flight at once");
            };
            slots.insert(position, slot);
            if in_flight.read_only.contains(slot) {
                for configuration in &mut now {
                    *configuration = in_flight.apply_reads(*configuration);
                }
            }
            continue;
        }
        let Some(slot) = slots.remove(&position) else {
            continue;
        };
        match extend_until_applied(&now, slot, &in_flight, limits) {
            Err(why) => return SearchResult::LimitReached(why),
            Ok(Err(possible_values)) => {
                return SearchResult::NoOrder(DeadEnd {
                    operation_index: position,
                    possible_values,
                });
            }
            Ok(Ok(ready)) => {
                in_flight.finish_operation(slot);
                let mut next = SearchStateSet::default();
                for configuration in ready {
                    // Adding the state to a new set clears the bit of the finished operation.
                    next.add_unless_dominated(configuration, &in_flight, limits);
                }
                now = next.to_vec();
            }
        }
    }
    SearchResult::OrderFound
}

/// Returns all reachable search states in which the operation in `slot` has taken effect. If there are none, the inner
/// error lists the values that the register could have had.
fn extend_until_applied(
    now: &[SearchState],
    slot: usize,
    in_flight: &InFlightOperations<'_>,
    limits: &mut Limits,
) -> Result<Result<Vec<SearchState>, Vec<u64>>, &'static str> {
    let mut ready = SearchStateSet::default();
    let mut seen = SearchStateSet::default();
    let mut pending = Vec::new();
    let mut consider = |configuration: SearchState, pending: &mut Vec<_>| {
        if configuration.applied.contains(slot) {
            ready.add_unless_dominated(configuration, in_flight, limits);
        } else if seen.add_unless_dominated(configuration, in_flight, limits) {
            pending.push(configuration);
        }
        if ready.state_count + seen.state_count > limits.max_configurations {
            Err("too many configurations were possible at once")
        } else if limits.max_comparisons == 0 {
            Err("the search needed too many comparisons")
        } else {
            Ok(())
        }
    };

    for configuration in now {
        consider(*configuration, &mut pending)?;
    }
    while let Some(from) = pending.pop() {
        for to in in_flight.successors(from) {
            consider(to, &mut pending)?;
        }
    }

    if ready.state_count > 0 {
        return Ok(Ok(ready.to_vec()));
    }
    let mut values: Vec<_> = seen.map.into_keys().map(|(value, _)| value).collect();
    values.sort_unstable();
    values.dedup();
    Ok(Err(values))
}
