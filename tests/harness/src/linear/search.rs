//! The search for a valid order of one register's operations.
//!
//! The search processes calls and responses in time order, and keeps every possible **configuration** of the register:
//! its value, and which in-flight operations have taken effect. Operations are applied only when a response arrives
//! (Lowe's just-in-time linearization). Each configuration is then extended, one operation at a time, until that
//! operation has taken effect. Configurations that cannot be extended are dropped. If none remains, there is no valid
//! order.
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
use std::time::Instant;

use super::{INITIAL, Operation};

/// The result of a search.
#[derive(Clone, Debug)]
pub enum SearchResult {
    /// A valid order exists.
    Order,
    /// No valid order exists.
    None(DeadEnd),
    /// A limit was reached first.
    Limit(&'static str),
}

/// The point at which the search ran out of configurations.
#[derive(Clone, Debug)]
pub struct DeadEnd {
    /// The position in the history of the operation whose response is impossible.
    pub operation: usize,
    /// The values that the register could have had between the previous response and this one, sorted.
    pub values: Vec<u64>,
}

/// The maximum number of operations in flight.
const MAX_IN_FLIGHT: usize = 256;

/// A bit set of operations in flight. Each operation has one slot from its call to its response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Slots([u64; MAX_IN_FLIGHT / 64]);

impl Slots {
    fn with(mut self, slot: usize) -> Self {
        self.0[slot / 64] |= 1 << (slot % 64);
        self
    }

    fn without(mut self, slot: usize) -> Self {
        self.0[slot / 64] &= !(1 << (slot % 64));
        self
    }

    fn has(&self, slot: usize) -> bool {
        self.0[slot / 64] & (1 << (slot % 64)) != 0
    }

    fn and(mut self, other: &Self) -> Self {
        self.0.iter_mut().zip(other.0).for_each(|(a, b)| *a &= b);
        self
    }

    fn is_subset(&self, other: &Self) -> bool {
        self.and(other) == *self
    }
}

#[derive(Clone, Copy, Debug)]
struct Configuration {
    value: u64,
    /// The operations in flight that have already taken effect.
    done: Slots,
}

/// A set of configurations in which none dominates another (see the module's second rule).
#[derive(Default)]
struct Configurations {
    /// Maps (value, answered writes applied) to a list of (read-only operations applied, unknown operations applied).
    map: HashMap<(u64, Slots), Vec<(Slots, Slots)>>,
    count: usize,
}

/// The operations that have been called and not yet answered.
#[derive(Default)]
struct InFlight<'h> {
    operations: Vec<(usize, &'h Operation)>,
    free: Vec<usize>,
    taken: usize,
    /// The operations that never change the value.
    read_only: Slots,
    /// The operations whose outcome is unknown.
    unknown: Slots,
    /// The operations that change the value and will be answered.
    writes: Slots,
}

impl Configurations {
    /// Adds a configuration unless an existing one dominates it, and drops those that it dominates. Returns whether it
    /// was added.
    fn add(&mut self, new: Configuration, in_flight: &InFlight<'_>) -> bool {
        let key = (new.value, new.done.and(&in_flight.writes));
        let read_only = new.done.and(&in_flight.read_only);
        let unknown = new.done.and(&in_flight.unknown);
        let alike = self.map.entry(key).or_default();
        if alike
            .iter()
            .any(|(p, u)| read_only.is_subset(p) && u.is_subset(&unknown))
        {
            return false;
        }
        let before = alike.len();
        alike.retain(|(p, u)| !(p.is_subset(&read_only) && unknown.is_subset(u)));
        self.count -= before - alike.len();
        alike.push((read_only, unknown));
        self.count += 1;
        true
    }

    fn list(&self) -> Vec<Configuration> {
        let mut all = Vec::with_capacity(self.count);
        for ((value, writes), others) in &self.map {
            for (read_only, unknown) in others {
                let mut done = *writes;
                for part in [read_only, unknown] {
                    done.0.iter_mut().zip(part.0).for_each(|(a, b)| *a |= b);
                }
                let value = *value;
                all.push(Configuration { value, done });
            }
        }
        all
    }
}

impl<'h> InFlight<'h> {
    fn begin(&mut self, operation: &'h Operation) -> Option<usize> {
        let slot = self.free.pop().or_else(|| {
            self.taken += 1;
            (self.taken <= MAX_IN_FLIGHT).then(|| self.taken - 1)
        })?;
        self.operations.push((slot, operation));
        let kind = match (operation.is_read_only(), operation.answer) {
            (true, _) => &mut self.read_only,
            (false, None) => &mut self.unknown,
            (false, Some(_)) => &mut self.writes,
        };
        *kind = kind.with(slot);
        Some(slot)
    }

    fn end(&mut self, slot: usize) {
        self.operations.retain(|(other, _)| *other != slot);
        for kind in [&mut self.read_only, &mut self.unknown, &mut self.writes] {
            *kind = kind.without(slot);
        }
        self.free.push(slot);
    }

    /// Applies every read-only operation that is consistent with the configuration's value.
    fn apply_reads(&self, mut configuration: Configuration) -> Configuration {
        for (slot, operation) in &self.operations {
            if self.read_only.has(*slot) && operation.effect(configuration.value).is_some() {
                configuration.done = configuration.done.with(*slot);
            }
        }
        configuration
    }

    /// The configurations that result from applying one more write.
    fn successors(&self, from: Configuration) -> impl Iterator<Item = Configuration> + '_ {
        self.operations.iter().filter_map(move |(slot, operation)| {
            if from.done.has(*slot) || self.read_only.has(*slot) {
                return None;
            }
            let value = operation.effect(from.value)?;
            let done = from.done.with(*slot);
            Some(self.apply_reads(Configuration { value, done }))
        })
    }
}

/// A call or a response: its time, whether it is a response, and the operation's position in the history.
type Event = (u64, bool, usize);

/// Searches for a valid order of one register's `operations`, which need not be sorted. Gives up at `deadline`, or when
/// more than `limit` configurations are needed.
#[must_use]
pub fn search(operations: &[Operation], limit: usize, deadline: Instant) -> SearchResult {
    let mut events: Vec<Event> = Vec::new();
    for (position, operation) in operations.iter().enumerate() {
        match operation.answer {
            // A read without a response constrains nothing.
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

    let mut in_flight = InFlight::default();
    let mut slots: HashMap<usize, usize> = HashMap::new();
    let mut now = vec![Configuration {
        value: INITIAL,
        done: Slots::default(),
    }];
    for (_, is_answer, position) in events {
        if Instant::now() > deadline {
            return SearchResult::Limit("timed out");
        }
        if !is_answer {
            let Some(slot) = in_flight.begin(&operations[position]) else {
                return SearchResult::Limit("too many operations were in flight at once");
            };
            slots.insert(position, slot);
            if in_flight.read_only.has(slot) {
                for configuration in &mut now {
                    *configuration = in_flight.apply_reads(*configuration);
                }
            }
            continue;
        }
        let Some(slot) = slots.remove(&position) else {
            continue;
        };
        match extend_until_applied(&now, slot, &in_flight, limit, deadline) {
            Err(why) => return SearchResult::Limit(why),
            Ok(Err(values)) => {
                return SearchResult::None(DeadEnd {
                    operation: position,
                    values,
                });
            }
            Ok(Ok(ready)) => {
                in_flight.end(slot);
                let mut next = Configurations::default();
                for configuration in ready {
                    // Adding the configuration again clears the slot of the finished operation.
                    next.add(configuration, &in_flight);
                }
                now = next.list();
            }
        }
    }
    SearchResult::Order
}

/// Returns all reachable configurations in which the operation in `slot` has taken effect. If there are none, the inner
/// error lists the values that the register could have had.
fn extend_until_applied(
    now: &[Configuration],
    slot: usize,
    in_flight: &InFlight<'_>,
    limit: usize,
    deadline: Instant,
) -> Result<Result<Vec<Configuration>, Vec<u64>>, &'static str> {
    let mut ready = Configurations::default();
    let mut seen = Configurations::default();
    let mut pending = Vec::new();
    let mut consider = |configuration: Configuration, pending: &mut Vec<_>| {
        if configuration.done.has(slot) {
            ready.add(configuration, in_flight);
        } else if seen.add(configuration, in_flight) {
            pending.push(configuration);
        }
        ready.count + seen.count
    };
    for configuration in now {
        consider(*configuration, &mut pending);
    }
    let mut steps = 0_u32;
    while let Some(from) = pending.pop() {
        steps += 1;
        if steps.is_multiple_of(1024) && Instant::now() > deadline {
            return Err("timed out");
        }
        for to in in_flight.successors(from) {
            if consider(to, &mut pending) > limit {
                return Err("too many configurations were possible at once");
            }
        }
    }
    if ready.count > 0 {
        return Ok(Ok(ready.list()));
    }
    let mut values: Vec<_> = seen.map.into_keys().map(|(value, _)| value).collect();
    values.sort_unstable();
    values.dedup();
    Ok(Err(values))
}
