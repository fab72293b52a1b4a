//! Finds what a new release loses although it computes the same results from its own commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use rmpv::Value;

use super::case::Log;
use super::replica::TestReplica;
use super::rules::Violation;
use super::{NewMachine, OldRelease, Rule};
use crate::StateMachine;
use crate::ledger::Request;
use crate::machine::codec::{
    self, FIELD_ADVICE, IgnoredField, find_ignored_fields, find_omitted_fields,
};

/// Fails if the new release `M` ignores a field of the old release's commands in `log`.
///
/// These commands were converted from new ones, so such a field has only its default here, or is left out. It has values in
/// a real log.
pub(super) fn test_command_fields<M: StateMachine>(
    old: &OldRelease<'_>,
    log: &Log,
) -> Result<(), Violation> {
    let mut tried_omissions = BTreeSet::new();
    for (entry, number) in log.entries.iter().zip(1..) {
        let Ok((_, Request::Plain { command })) = Request::decode_borrowed(&entry.data) else {
            continue;
        };

        let mut forms = vec![command.to_vec()];
        for omitted in find_omitted_fields(|| (old.convert)(command)).1 {
            let key = omitted.key;
            if tried_omissions.insert(omitted) {
                forms.extend(with_omitted_field(old, command, key));
            }
        }

        if let Some(field) = forms.iter().find_map(|form| dropped_field::<M>(form)) {
            return Err(Rule::UpgradeKeepsFields.broken()(format!(
                "the old release can send entry {number} with {field}, which the new release ignores. {FIELD_ADVICE}"
            )));
        }
    }
    Ok(())
}

/// Returns `command` with the field `key`, once for each of its structs in which the old release has that field.
fn with_omitted_field(old: &OldRelease<'_>, mut command: &[u8], key: &str) -> Vec<Vec<u8>> {
    // The field's value is nil, so a field of another type fails to decode. It is known nevertheless.
    let count_unknown_fields = |command: &[u8]| {
        let (_, found) = find_ignored_fields(|| (old.convert)(command));
        found.fields.len() + usize::from(found.field_error.is_some())
    };
    let unknown_count = count_unknown_fields(command);
    let Ok(value) = rmpv::decode::read_value(&mut command) else {
        return Vec::new();
    };

    let encode = |value: &Value| {
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, value)
            .ok()
            .map(|()| bytes)
    };
    add_key_to_each_map(&value, key)
        .iter()
        .filter_map(encode)
        .filter(|extended| count_unknown_fields(extended) <= unknown_count)
        .collect()
}

/// Returns a copy of `value` for each map in it, in which only that map has the additional `key`.
fn add_key_to_each_map(value: &Value, key: &str) -> Vec<Value> {
    let mut copies = Vec::new();
    match value {
        Value::Map(pairs) => {
            copies.push(Value::Map(
                [&pairs[..], &[(key.into(), Value::Nil)]].concat(),
            ));
            for (position, (_, inner)) in pairs.iter().enumerate() {
                for extended in add_key_to_each_map(inner, key) {
                    let mut pairs = pairs.clone();
                    pairs[position].1 = extended;
                    copies.push(Value::Map(pairs));
                }
            }
        }
        Value::Array(items) => {
            for (position, item) in items.iter().enumerate() {
                for extended in add_key_to_each_map(item, key) {
                    let mut items = items.clone();
                    items[position] = extended;
                    copies.push(Value::Array(items));
                }
            }
        }
        _ => {}
    }
    copies
}

fn dropped_field<M: StateMachine>(command: &[u8]) -> Option<IgnoredField> {
    let (own, ignored) = convert::<M>(command)?;

    // A release can also write a field that it never reads, such as a struct's `tag`.
    let (_, unread) = convert::<M>(&own)?;
    ignored
        .into_iter()
        .find(|field| !unread.iter().any(|it| it.is_same_field(field)))
}

/// Returns `command` as `M` would send it, and the fields that `M` has ignored.
fn convert<M: StateMachine>(command: &[u8]) -> Option<(Bytes, Vec<IgnoredField>)> {
    let (decoded, found) = find_ignored_fields(|| codec::decode::<M::Command>(command));
    Some((codec::encode(&decoded.ok()?).ok()?, found.fields))
}

/// Fails if only the old release has a fingerprint.
pub(super) fn test_fingerprint(
    old: &OldRelease<'_>,
    new_machine: &NewMachine<'_>,
) -> Result<(), Violation> {
    let has_fingerprint = |new_machine: &NewMachine<'_>| {
        let started = TestReplica::new(new_machine).map_err(Rule::NoFailure.broken());
        started.map(|mut started| started.replica.has_fingerprints())
    };

    if has_fingerprint(&old.new_machine)? && !has_fingerprint(new_machine)? {
        return Err(Rule::UpgradeKeepsFingerprint.broken()(
            "`fingerprint` returns `None`, so the nodes would no longer compare their states"
                .to_owned(),
        ));
    }
    Ok(())
}
