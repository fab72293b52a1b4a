//! Finds a list whose order differs between replicas, such as a `Vec` that was collected from a `HashMap`.
//!
//! A fingerprint ignores that order, because serde does not tell a list from a set. But a list keeps its order when its
//! snapshot is restored, and a `HashSet` gets a new one.

use std::collections::BTreeMap;

use rmpv::Value;
use twox_hash::XxHash3_64;

use super::case::Log;
use super::replica::{End, TestReplica};
use super::rules::{Violation, start, take_snapshot};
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

    for replica in &mut replicas {
        let applied = replica.apply(&log.entries, End::Commit);
        applied.map_err(Rule::NoFailure.broken())?;
    }
    let list = find_reordered_list(new_machine, &mut replicas)?;

    match list {
        Some((path, _)) => Err(Rule::Deterministic.broken()(format!(
            "the items of `state{path}` have different orders on two replicas, which a fingerprint does not show. Sort them, or \
             use `check` with a view if their order never matters"
        ))),
        None => Ok(()),
    }
}

fn find_reordered_list(
    new_machine: &NewMachine<'_>,
    replicas: &mut [TestReplica; 2],
) -> Result<Option<ListId>, Violation> {
    let orders = [orders_of(&mut replicas[0])?, orders_of(&mut replicas[1])?];
    let mut differing: Vec<_> = orders[0]
        .iter()
        .filter(|(list, order)| orders[1].get(list).is_some_and(|other| other != *order))
        .map(|(list, _)| list)
        .collect();

    for side in (0..2).cycle().take(RESTORES) {
        if differing.is_empty() {
            break;
        }

        // A `restore` that works in place would keep the hasher of an old replica's set.
        let mut replica = start(new_machine)?;
        let snapshot = take_snapshot(&mut replicas[side])?;
        replica
            .restore(&snapshot)
            .map_err(Rule::SnapshotIsComplete.broken())?;

        let restored = orders_of(&mut replica)?;
        differing.retain(|list| restored.get(list) == orders[side].get(list));
    }
    Ok(differing.first().copied().cloned())
}

/// A state in another format than MessagePack has no lists.
fn orders_of(replica: &mut TestReplica) -> Result<Orders, Violation> {
    let mut state = Vec::new();
    let written = replica.replica.write_state(&mut state);
    written.map_err(|error| Rule::NoFailure.broken()(error.to_string()))?;

    let mut orders = Orders::new();
    if let Ok(value) = rmpv::decode::read_value(&mut state.as_slice()) {
        add_lists(&value, "", &mut orders);
    }
    Ok(orders)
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
