//! Checks that this program reproduces what the node has applied before.
//!
//! A restart computes the state from the log again, with whatever program now runs. So the node keeps its *outcomes*: how far
//! it has applied the log, which commands it has refused, and which fields it has ignored. Responses are not compared,
//! because a reworded error is harmless.
//!
//! Invariants:
//! - Stored outcomes end at an entry that this node has applied without a failure. If the log has that entry, it is
//!   committed.
//! - They are replaced only when the state has reached their end, and are erased while the node's responses are disputed.
//! - Where no outcomes exist, a field or a command that cannot be read while the node catches up raises a *doubt*, which
//!   the node then [resolves](crate::group::integrity::compare) with a comparison.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use raft_core::{LogId, LogIndex};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::NodeFailure;
use crate::config::wording::SettingSyntax;
use crate::ledger::Ledger;
use crate::machine::codec::{FIELD_ADVICE, Findings, IgnoredField};
use crate::shared::integrity::Integrity;

/// With more ignored fields than this, the node forgets them, and checks only later entries.
const MAX_FIELDS: usize = 1000;

/// Takes the place of a field's hash if a whole command cannot be decoded.
const WHOLE_COMMAND: u64 = 0;

const RULE_ADVICE: &str = "To change a rule or a type, raise `supported_version`, and keep the old behaviour for earlier versions";

/// The fields with a value that were ignored in applied commands.
#[derive(Clone, Default, Serialize, Deserialize)]
struct IgnoredFields {
    /// Nothing is known about earlier entries.
    from: LogIndex,
    /// The hash of each field's name, and the last entry that had it. A type can be renamed, so its name does not count.
    last_seen: BTreeMap<u64, LogIndex>,
}

impl IgnoredFields {
    fn may_have_been_ignored(&self, key_hash: u64, index: LogIndex) -> bool {
        index < self.from
            || self
                .last_seen
                .get(&key_hash)
                .is_some_and(|last| *last >= index)
    }

    /// Returns whether the field is ignored for the first time.
    fn insert(&mut self, key_hash: u64, index: LogIndex) -> bool {
        let is_new = self.last_seen.insert(key_hash, index).is_none();
        if self.last_seen.len() > MAX_FIELDS {
            self.from = index.next();
            self.last_seen.clear();
        }
        is_new
    }
}

/// The outcomes in their stored form. They are a MessagePack map, so later releases can add fields.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredOutcomes {
    /// The first and the last index of each run of refused commands. This can be long, so it comes first. It then keeps its
    /// place from one save to the next, and the store writes only what has changed.
    refused: Vec<(LogIndex, LogIndex)>,
    pub(super) last: LogId,
    /// The version of the state machine that the program has supported.
    supported_version: u32,
    /// The first entry that `refused` covers.
    refused_from: LogIndex,
    /// The entries whose refusals are not binding. The node could not decode them while it caught up without
    /// outcomes, so another program may have applied them.
    #[serde(default)]
    unconfirmed: Option<RangeInclusive<LogIndex>>,
    ignored: IgnoredFields,
    /// Whether there was a doubt that the node had not noted yet. The next start takes the field itself for harmless.
    #[serde(default)]
    pub(super) has_new_doubt: bool,
    /// The hash of the stored form.
    #[serde(skip)]
    hash: u64,
}

impl StoredOutcomes {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            hash: XxHash3_64::oneshot(bytes),
            ..rmp_serde::from_slice(bytes).ok()?
        })
    }

    fn was_refused(&self, index: LogIndex) -> Option<bool> {
        let position = self.refused.partition_point(|(_, last)| *last < index);
        let run = self.refused.get(position);
        (index >= self.refused_from).then(|| run.is_some_and(|(first, _)| *first <= index))
    }

    /// Returns what this program does differently with a command that these outcomes cover, and how to avoid that.
    fn find_change(
        &self,
        command: &AppliedCommand<'_>,
        supported_version: u32,
    ) -> Option<(String, &'static str)> {
        let index = command.index;
        let was_refused = self.was_refused(index);
        let is_unconfirmed = self
            .unconfirmed
            .as_ref()
            .is_some_and(|range| range.contains(&index));
        if was_refused == Some(false) && command.is_refused {
            return Some(command.describe_refusal());
        }
        if was_refused == Some(true) && !command.is_refused && !is_unconfirmed {
            let change =
                format!("applies the command of entry {index}, which this node has refused");
            return Some((change, RULE_ADVICE));
        }

        // Before a switch, a newer program must not use its new fields, so a rollback may ignore them.
        let is_rollback = supported_version.max(command.version) < self.supported_version;
        if is_rollback {
            return None;
        }

        // A rebuild also applies the entries before the snapshot, whose refusals are not stored.
        let is_new = |key_hash| !self.ignored.may_have_been_ignored(key_hash, index);
        if was_refused.is_none() && command.findings.is_undecodable && is_new(WHOLE_COMMAND) {
            return Some(command.describe_refusal());
        }

        let field = command.lost_fields().find(|field| is_new(field.key_hash))?;
        let change = format!("drops the value of {field}, in the command of entry {index}");
        Some((change, FIELD_ADVICE))
    }
}

/// What the state machine has done with one command.
pub(super) struct AppliedCommand<'a> {
    pub(super) index: LogIndex,
    /// The version of the state machine at this entry.
    pub(super) version: u32,
    pub(super) is_refused: bool,
    pub(super) findings: &'a Findings,
}

impl AppliedCommand<'_> {
    fn lost_fields(&self) -> impl Iterator<Item = &IgnoredField> {
        let fields = self.findings.fields.iter();
        fields.filter(|field| field.has_value && !self.is_refused)
    }

    /// Describes the refusal of a command that was applied before, and how to avoid it.
    fn describe_refusal(&self) -> (String, &'static str) {
        let (cause, advice) = match &self.findings.field_error {
            Some(error) => (format!(" ({})", error.escape_debug()), FIELD_ADVICE),
            None => (String::new(), RULE_ADVICE),
        };
        let change = format!(
            "refuses the command of entry {}{cause}, which this node has applied",
            self.index
        );
        (change, advice)
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Outcomes {
    /// What the node had stored before this start.
    earlier: Option<StoredOutcomes>,
    /// The setting [`accept_changed_history`](crate::Config::accept_changed_history).
    accepted_codes: String,
    /// Whether an operator has accepted the first change of `earlier`, and so also the later ones.
    is_change_accepted: bool,
    supported_version: u32,
    unconfirmed: Option<RangeInclusive<LogIndex>>,
    ignored: IgnoredFields,
    /// The end of the stored outcomes, if they need no update at that entry.
    saved_index: LogIndex,
    /// No later entry is [history](crate::shared::history_end). Until this is known, every entry can be.
    pub(crate) history_end: Option<LogIndex>,
}

impl Outcomes {
    pub(super) fn new(
        earlier: Option<StoredOutcomes>,
        supported_version: u32,
        accepted_codes: &str,
    ) -> Self {
        Self {
            saved_index: earlier
                .as_ref()
                .map_or(LogIndex::ZERO, |earlier| earlier.last.index),
            unconfirmed: earlier
                .as_ref()
                .and_then(|earlier| earlier.unconfirmed.clone()),
            earlier,
            accepted_codes: accepted_codes.to_owned(),
            supported_version,
            ..Self::default()
        }
    }

    /// Succeeds if an operator has accepted the change that `identity` describes.
    ///
    /// # Errors
    /// Returns the last sentence for the error about that change, with its code.
    pub(super) fn check_accepted(&self, identity: &str) -> Result<(), String> {
        let code = format!("{:08x}", XxHash3_64::oneshot(identity.as_bytes()) >> 32);
        if self.accepted_codes.split(',').any(|it| it.trim() == code) {
            return Ok(());
        }

        // A release can need one code for the snapshot and another for the log.
        let given = self
            .accepted_codes
            .split(',')
            .map(str::trim)
            .filter(|it| !it.is_empty());
        let codes: Vec<_> = [code.as_str()].into_iter().chain(given).collect();
        let setting =
            SettingSyntax::current().format_assignment("accept_changed_history", &codes.join(","));
        Err(format!(
            "To accept the changed data instead, stop all nodes, and start this one with {setting}"
        ))
    }

    /// The last entry that the node is known to have applied before this start.
    pub(super) fn earlier_end(&self) -> Option<LogIndex> {
        self.earlier.as_ref().map(|earlier| earlier.last.index)
    }

    /// Called when a snapshot or a database has provided the state up to `applied`. Adopts what is known about those entries.
    pub(super) fn resume_after(&mut self, applied: LogIndex) {
        // A newer program has read fields that this one would ignore.
        let is_usable = |it: &&StoredOutcomes| {
            it.last.index >= applied && it.supported_version <= self.supported_version
        };
        let Some(earlier) = self.earlier.as_ref().filter(is_usable) else {
            self.ignored.from = applied.next();
            return;
        };

        self.ignored.from = earlier.ignored.from.min(applied.next());
        for (&field, &last) in &earlier.ignored.last_seen {
            self.ignored
                .last_seen
                .entry(field)
                .or_insert(last.min(applied));
        }
    }

    /// Compares the outcome of `command` with the earlier one, and records it.
    ///
    /// # Errors
    /// The outcomes differ.
    #[inline]
    pub(super) fn check(
        &mut self,
        command: &AppliedCommand<'_>,
        integrity: &mut Integrity,
    ) -> Result<(), NodeFailure> {
        let earlier = self
            .earlier
            .as_ref()
            .filter(|it| command.index <= it.last.index);
        if let Some(earlier) = earlier
            && !self.is_change_accepted
            && let Some((change, advice)) = earlier.find_change(command, self.supported_version)
        {
            self.check_accepted(&format!("{} {change}", earlier.hash))
                .map_err(|acceptance| {
                    changed_history(command.index, &change, advice, &acceptance)
                })?;
            tracing::warn!("as accepted, this program {change}, and may change later commands too");
            self.is_change_accepted = true;
            self.saved_index = LogIndex::ZERO;
        }

        let is_checked = earlier.is_some_and(|earlier| command.index >= earlier.ignored.from);
        for field in command.lost_fields() {
            if self.ignored.insert(field.key_hash, command.index) && !is_checked {
                self.report_lost_field(field, command.index, integrity);
            }
        }
        if command.findings.is_undecodable {
            self.record_undecodable(command.index, is_checked, integrity);
        }
        Ok(())
    }

    fn is_history(&self, index: LogIndex) -> bool {
        self.history_end.is_none_or(|end| index <= end)
    }

    #[cold]
    fn report_lost_field(&self, field: &IgnoredField, index: LogIndex, integrity: &mut Integrity) {
        if self.is_history(index) {
            let cause = format!("ignores {field}, which has a value in the log");
            raise_doubt(integrity, index, &cause);
        } else {
            tracing::warn!(
                %index,
                "this program ignores {field}, which has a value. If other nodes read it, their states differ from this one: \
                 give this node their program before its next snapshot"
            );
        }
    }

    #[cold]
    fn record_undecodable(&mut self, index: LogIndex, is_checked: bool, integrity: &mut Integrity) {
        let is_new = self.ignored.insert(WHOLE_COMMAND, index);
        if is_checked || !self.is_history(index) {
            return;
        }

        let known = self.unconfirmed.take().unwrap_or(index..=index);
        self.unconfirmed = Some(index.min(*known.start())..=index.max(*known.end()));
        if is_new {
            raise_doubt(integrity, index, "cannot decode a command in the log");
        }
    }

    /// Returns the stored form of no outcomes, unless that is stored already.
    pub(super) fn erase(&mut self) -> Option<Vec<u8>> {
        self.earlier = None;
        let is_stored = std::mem::take(&mut self.saved_index) != LogIndex::ZERO;
        is_stored.then(Vec::new)
    }

    /// Returns the outcomes up to the end of `ledger`, if the stored ones should be replaced. The log begins at `log_start`,
    /// and a restart applies the entries after `snapshot`.
    pub(super) fn encode_if_changed(
        &mut self,
        ledger: &Ledger,
        integrity: &Integrity,
        log_start: LogIndex,
        snapshot: LogIndex,
    ) -> Option<Vec<u8>> {
        let last = ledger.last_applied();
        let is_behind = self.earlier_end().is_some_and(|end| last.index < end);
        if last.index == self.saved_index || is_behind {
            return None;
        }

        self.saved_index = last.index;
        self.earlier = None;
        self.ignored.last_seen.retain(|_, last| *last >= log_start);

        let (refused_from, refused) = ledger.refusals_after(snapshot);
        let outcomes = StoredOutcomes {
            last,
            supported_version: self.supported_version,
            refused_from,
            refused,
            unconfirmed: self.unconfirmed.clone(),
            ignored: self.ignored.clone(),
            has_new_doubt: integrity.has_new_doubt(),
            hash: 0,
        };
        rmp_serde::to_vec_named(&outcomes).ok()
    }
}

fn raise_doubt(integrity: &mut Integrity, index: LogIndex, cause: &str) {
    tracing::warn!(%index, "this program {cause}, so this node compares its state with the others before it serves");
    integrity.set_new_doubt(true);
}

fn changed_history(index: LogIndex, change: &str, advice: &str, acceptance: &str) -> NodeFailure {
    let message = format!(
        "this program would change the stored data, because it {change}. Later commands may change too. Nothing was changed, \
         so you can return to the previous program. {advice}. A folder with only test data can be deleted. {acceptance}"
    );
    NodeFailure::ChangedHistory { index, message }
}

#[cfg(test)]
mod tests {
    use raft_core::{Entry, EntryKind, Term};

    use super::*;

    /// The outcomes of a program at version 1 that has read everything, and has a snapshot at their last entry.
    fn stored_through_entry_5() -> StoredOutcomes {
        StoredOutcomes {
            last: LogId::new(Term(1), LogIndex(5)),
            supported_version: 1,
            refused_from: LogIndex(6),
            refused: Vec::new(),
            unconfirmed: None,
            ignored: IgnoredFields {
                from: LogIndex(1),
                last_seen: BTreeMap::new(),
            },
            has_new_doubt: false,
            hash: 0,
        }
    }

    #[test]
    fn a_rebuild_finds_a_command_before_the_snapshot_that_can_no_longer_be_decoded() {
        let mut findings = Findings::default();
        findings.is_undecodable = true;
        let command = AppliedCommand {
            index: LogIndex(3),
            version: 1,
            is_refused: true,
            findings: &findings,
        };

        let mut earlier = stored_through_entry_5();
        assert!(earlier.find_change(&command, 1).is_some());
        earlier.ignored.insert(WHOLE_COMMAND, LogIndex(3));
        assert_eq!(earlier.find_change(&command, 1), None);
    }

    /// The node may be stopped before it has compared its state.
    #[test]
    fn a_command_that_cannot_be_decoded_stays_refused_only_if_it_was_not_history() {
        for (history_end, may_be_applied) in [(None, true), (Some(3), true), (Some(2), false)] {
            let mut outcomes = Outcomes {
                history_end: history_end.map(LogIndex),
                ..Outcomes::default()
            };
            outcomes.record_undecodable(LogIndex(3), false, &mut Integrity::default());

            let earlier = StoredOutcomes {
                refused_from: LogIndex(1),
                refused: vec![(LogIndex(3), LogIndex(3))],
                unconfirmed: outcomes.unconfirmed,
                ..stored_through_entry_5()
            };
            let applied = AppliedCommand {
                index: LogIndex(3),
                version: 1,
                is_refused: false,
                findings: &Findings::default(),
            };
            assert_eq!(earlier.find_change(&applied, 1).is_none(), may_be_applied);
        }
    }

    #[test]
    fn after_a_rollback_nothing_is_known_about_the_fields_that_the_newer_program_has_read() {
        for (supported_version, known_from) in [(1, 1), (0, 6)] {
            let earlier = stored_through_entry_5();
            let mut outcomes = Outcomes::new(Some(earlier), supported_version, "");
            outcomes.resume_after(LogIndex(5));
            assert_eq!(outcomes.ignored.from, LogIndex(known_from));
        }
    }

    #[test]
    fn a_doubt_that_is_not_noted_yet_survives_a_restart() {
        for has_new_doubt in [false, true] {
            let mut ledger = Ledger::new();
            let entry = Entry {
                id: LogId::new(Term(1), LogIndex(1)),
                kind: EntryKind::Noop,
                data: bytes::Bytes::new(),
            };
            ledger.begin_entry(&entry).unwrap();

            let mut integrity = Integrity::default();
            integrity.set_new_doubt(has_new_doubt);
            let stored = Outcomes::default()
                .encode_if_changed(&ledger, &integrity, LogIndex(1), LogIndex::ZERO)
                .unwrap();
            let restarted = StoredOutcomes::decode(&stored).unwrap();
            assert_eq!(restarted.has_new_doubt, has_new_doubt);
        }
    }
}
