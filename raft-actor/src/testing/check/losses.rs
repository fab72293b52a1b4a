//! Finds what a new release loses although it computes the same results from its own commands.

use bytes::Bytes;
use raft_core::Entry;

use super::case::Log;
use super::replica::TestReplica;
use super::rules::Violation;
use super::{NewMachine, OldRelease, Rule};
use crate::StateMachine;
use crate::ledger::Request;
use crate::machine::codec::{self, FIELD_ADVICE, IgnoredField, find_ignored_fields};

/// Fails if the new release `M` ignores a field of the old release's commands in `log`.
///
/// These commands were converted from new ones, so such a field has only its default here. It has values in a real log.
pub(super) fn test_command_fields<M: StateMachine>(log: &Log) -> Result<(), Violation> {
    let dropped = log
        .entries
        .iter()
        .zip(1..)
        .find_map(|(entry, number)| Some((dropped_field::<M>(entry)?, number)));
    match dropped {
        Some((field, number)) => Err(Rule::UpgradeKeepsFields.broken()(format!(
            "the old release has sent entry {number} with {field}, which the new release ignores. {FIELD_ADVICE}"
        ))),
        None => Ok(()),
    }
}

fn dropped_field<M: StateMachine>(entry: &Entry) -> Option<IgnoredField> {
    let Ok((_, Request::Plain { command })) = Request::decode_borrowed(&entry.data) else {
        return None;
    };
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
