//! What a batch needs in addition to its commands, so that it can be delivered as [`Update`]s.
//!
//! Invariant: the records of a batch are in log order, and the nth record of a command belongs to the nth command.

use std::sync::Arc;

use raft_core::{Entry, EntryKind};

use super::Replica;
use crate::ledger::Request;
use crate::machine::variants::without_mark;
use crate::members::VersionSwitch;
use crate::{CommandOutcome, Delivered, EntryContext, Update, UpdateBatch};

/// An [`Update`] without its command.
#[derive(Clone, Copy)]
pub(super) struct UpdateRecord {
    pub(super) at: EntryContext,
    replay: bool,
    kind: UpdateKind,
}

#[derive(Clone, Copy)]
enum UpdateKind {
    Timer,
    Command(CommandOutcome),
    VersionSwitch(VersionSwitch),
}

/// Returns the command of the applied entry `entry`, unless it has none or the ledger has suppressed it. The
/// state machine may have refused the command.
#[inline]
pub(super) fn to_command(replica: &Replica, entry: &Entry, replay: bool) -> Option<Delivered> {
    let index = entry.id.index;
    if entry.kind != EntryKind::Command || replica.ledger.is_suppressed(index) {
        return None;
    }

    let (_, request) = Request::decode_borrowed(&entry.data).ok()?;
    let (Request::Plain { command } | Request::InSession { command, .. }) = request else {
        return None;
    };

    Some(Delivered {
        index,
        term: entry.id.term,
        replay,
        command: if replica.has_variants() {
            without_mark(entry.data.slice_ref(command))
        } else {
            entry.data.slice_ref(command)
        },
    })
}

/// Like [`to_command`], but leaves out a command that the state machine is known to have refused.
#[inline]
pub(super) fn to_delivered(replica: &Replica, entry: &Entry, replay: bool) -> Option<Delivered> {
    if replica.ledger.is_refused(entry.id.index) == Some(true) {
        return None;
    }
    to_command(replica, entry, replay)
}

/// Appends the records of the applied entry `entry`. `has_command` says whether the batch contains its command.
pub(super) fn record_updates(
    records: &mut Vec<UpdateRecord>,
    replica: &Replica,
    entry: &Entry,
    has_command: bool,
    replay: bool,
) {
    if entry.kind != EntryKind::Command {
        return;
    }

    let ledger = &replica.ledger;
    let index = entry.id.index;
    let mut push = |timestamp_ms, kind| {
        let log_time_ms = ledger.log_time_at(index, timestamp_ms);
        let at = EntryContext::new(index, entry.id.term, log_time_ms)
            .with_unix_time(ledger.unix_time_at(index, log_time_ms))
            .with_version(ledger.machine_version_at(index));
        records.push(UpdateRecord { at, replay, kind });
    };

    if let Some((timestamp_ms, to)) = VersionSwitch::decode(&entry.data) {
        push(timestamp_ms, UpdateKind::VersionSwitch(to));
    } else if let Ok((timestamp_ms, _)) = Request::decode_borrowed(&entry.data) {
        if ledger.has_timer_fired(index) {
            push(timestamp_ms, UpdateKind::Timer);
        }
        if has_command {
            let outcome = match ledger.is_refused(index) {
                Some(true) => CommandOutcome::Refused,
                None if replica.has_machine() => CommandOutcome::Unknown,
                Some(false) | None => CommandOutcome::Applied,
            };
            push(timestamp_ms, UpdateKind::Command(outcome));
        }
    }
}

/// Adds the versions that the ledger no longer knows. `version` is the version before the records, if the subscription
/// knows it, and becomes the version after them.
pub(super) fn track_version(records: &mut Arc<[UpdateRecord]>, version: &mut Option<u32>) {
    // The ledger knows the versions from some entry on, so the other records come first.
    let unknown = records.partition_point(|record| record.at.version().is_none());
    if unknown > 0
        && let Some(version) = version
    {
        for record in &mut Arc::make_mut(records)[..unknown] {
            if let UpdateKind::VersionSwitch(to) = record.kind {
                *version = to.machine.max(*version);
            }
            record.at = record.at.with_version(*version);
        }
    }

    if let Some(last) = records.last() {
        *version = last.at.version();
    }
}

/// Combines records and commands while the subscriber iterates, so that subscribers can share both lists.
pub(super) fn to_update_batch(
    records: Arc<[UpdateRecord]>,
    commands: Arc<Vec<Delivered>>,
) -> UpdateBatch {
    let mut next_command = 0;
    UpdateBatch(Box::new((0..records.len()).map(move |position| {
        let UpdateRecord { at, replay, kind } = records[position];
        match kind {
            UpdateKind::Timer => Update::Timer { at, replay },
            UpdateKind::VersionSwitch(to) => Update::VersionSwitch { at, replay, to },
            UpdateKind::Command(outcome) => {
                let command = commands[next_command].command.clone();
                next_command += 1;
                Update::Command {
                    at,
                    replay,
                    outcome,
                    command,
                }
            }
        }
    })))
}
