//! Finds a list whose order differs between replicas, such as a `Vec` that was collected from a `HashMap`.
//!
//! A fingerprint ignores that order, because serde does not tell a list from a set. But a list keeps its order when its
//! snapshot is restored, and a `HashSet` gets a new one.

use std::collections::BTreeMap;

use rmpv::Value;
use twox_hash::XxHash3_64;

use super::case::Log;
use super::replica::{End, TestReplica};
use super::rules::{Violation, start};
use super::{NewMachine, Rule};

/// A set keeps its order in at most half of all restores.
const RESTORES: usize = 40;

/// Identifies a list by the keys that lead to it, and by a hash of its items in any order.
type ListId = (String, u64);
/// A hash of the order of each list.
type Orders = BTreeMap<ListId, u64>;

/// Fails if two replicas that apply `log` have a list with the same items in different orders.
pub(super) fn test_lists(new_machine: &NewMachine<'_>, log: &Log) -> Result<(), Violation> {
    let mut replicas = [start(new_machine)?, start(new_machine)?];
    if replicas[0].replica.journal.is_some() {
        return Ok(());
    }
    let list = find_reordered_list(&mut replicas, log).map_err(Rule::NoFailure.broken())?;

    match list {
        Some((path, _)) => Err(Rule::Deterministic.broken()(format!(
            "the items of `state{path}` have different orders on two replicas, which a fingerprint does not show. Sort them, or \
             use `check` with a view if their order never matters"
        ))),
        None => Ok(()),
    }
}

fn find_reordered_list(
    replicas: &mut [TestReplica; 2],
    log: &Log,
) -> Result<Option<ListId>, String> {
    let mut states = Vec::new();
    for replica in replicas.iter_mut() {
        replica.apply(&log.entries, End::Commit)?;
        states.push(state_of(replica)?);
    }

    let orders = [orders_in(&states[0]), orders_in(&states[1])];
    let mut differing: Vec<_> = orders[0]
        .iter()
        .filter(|(list, order)| orders[1].get(list).is_some_and(|other| other != *order))
        .map(|(list, _)| list)
        .collect();

    for side in (0..2).cycle().take(RESTORES) {
        if differing.is_empty() {
            break;
        }
        replicas[side].replica.put_back(&states[side])?;
        let restored = orders_in(&state_of(&mut replicas[side])?);
        differing.retain(|list| restored.get(list) == orders[side].get(list));
    }
    Ok(differing.first().copied().cloned())
}

fn state_of(replica: &mut TestReplica) -> Result<Vec<u8>, String> {
    let mut state = Vec::new();
    let written = replica.replica.write_state(&mut state);
    written.map_err(|error| error.to_string())?;
    Ok(state)
}

/// A state in another format than MessagePack has no lists.
fn orders_in(mut state: &[u8]) -> Orders {
    let mut orders = Orders::new();
    if let Ok(value) = rmpv::decode::read_value(&mut state) {
        add_lists(&value, "", &mut orders);
    }
    orders
}

/// Adds the lists in `value` to `orders`. Returns a hash of `value` that ignores all orders.
fn add_lists(value: &Value, path: &str, orders: &mut Orders) -> u64 {
    let hash = |numbers: &[u64]| {
        let bytes: Vec<_> = numbers.iter().flat_map(|it| it.to_le_bytes()).collect();
        XxHash3_64::oneshot(&bytes)
    };
    let hash_sorted = |mut numbers: Vec<u64>| {
        numbers.sort_unstable();
        hash(&numbers)
    };

    match value {
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(|it| add_lists(it, path, orders)).collect();
            let order = hash(&items);
            let content = hash_sorted(items);

            let sum = orders.entry((path.to_owned(), content)).or_default();
            *sum = sum.wrapping_add(order);
            content
        }
        Value::Map(pairs) => {
            let hash_pair = |(key, value): &(Value, Value)| {
                let path = match key.as_str() {
                    Some(name) => format!("{path}.{name}"),
                    None => format!("{path}[{key}]"),
                };
                hash(&[
                    add_lists(key, &path, orders),
                    add_lists(value, &path, orders),
                ])
            };
            hash_sorted(pairs.iter().map(hash_pair).collect())
        }
        other => XxHash3_64::oneshot(other.to_string().as_bytes()),
    }
}
