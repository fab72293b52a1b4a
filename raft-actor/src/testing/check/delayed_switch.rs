//! Finds the mistakes that show only while `automatic_upgrade` is off, or in a rollback.
//!
//! Invariant: only a lost write breaks [`Rule::RollbackKeepsWrites`]. Every other violation here is just a warning.

use std::fmt::Debug;

use super::case::{Log, Step};
use super::rules::{Subject, Violation, is_same, start, take_snapshot};
use super::{OldRelease, Rule};
use crate::ledger::Request;
use crate::{ApplyError, StateMachine};

impl<M: StateMachine<Response: Debug>, V: PartialEq + Debug> Subject<'_, M, V> {
    /// Applies `steps` at the versions of a new cluster that has no automatic upgrades.
    pub(super) fn test_without_time(&self, steps: &[Step], log: &mut Log) -> Result<(), Violation> {
        log.delays_switch = true;
        log.lacks_time_of_day = true;

        let mut result = self.record_into(steps, log, &mut Vec::new());
        if let Err(violation) = &mut result {
            violation.details += ". That happens with `automatic_upgrade` off, where the version is 0, and in an \
                                  older cluster `unix_time_ms()` is `None`";
        }
        result
    }

    /// Lets clients use the new variants before any switch, and tests what a rollback to `old` would keep.
    pub(super) fn test_rollback(
        &self,
        old: &OldRelease<'_>,
        steps: &[Step],
        log: &mut Log,
    ) -> Result<(), Violation> {
        let mut trace = Vec::new();
        let incompatible = Rule::CompatibleBeforeSwitch;
        log.delays_switch = true;
        self.record_into(steps, log, &mut trace)?;

        if old.version == self.version {
            // The old release waits at a new variant in the log, but not at one that a snapshot covers.
            let mut replica = start(&self.new_machine)?;
            self.follow(&mut replica, log, &trace, Rule::Deterministic)?;
            for new_machine in [&old.new_machine, &self.new_machine] {
                let snapshot = take_snapshot(&mut replica)?;
                replica = start(new_machine)?;
                replica.restore(&snapshot).map_err(|why| {
                    let would_lose_values = replica.replica.is_waiting_for_upgrade();
                    let rule = if would_lose_values {
                        Rule::RollbackKeepsWrites
                    } else {
                        incompatible
                    };
                    rule.broken()(format!(
                        "a snapshot cannot be restored after a rollback: {why}"
                    ))
                })?;
            }

            let mut result = self.follow(&mut replica, log, &trace, Rule::RollbackKeepsWrites);
            if let Err(violation) = &mut result {
                violation.details += ", once the old release has restored and saved the state. Raise `supported_version`, and \
                                      refuse the new variant with `unknown_command()` until the switch";
            }
            return result;
        }

        let refusal = Some(Err(ApplyError::unknown_command().into()));
        let mut result = Ok(());
        for (entry, seen) in log.entries[1..].iter().zip(trace.windows(2)) {
            if let Ok((_, Request::Plain { command })) = Request::decode_borrowed(&entry.data)
                && let Some(name) = old.missing_variant(command)
                && seen[1].response != refusal
            {
                let details = format!(
                    "the new variant `{name}` is not refused with `unknown_command()` before the switch. After a \
                    rollback, the old release refuses the same entry"
                );
                if !is_same(&seen[0].view, &seen[1].view) {
                    return Err(Rule::RollbackKeepsWrites.broken()(details));
                }
                result = Err(incompatible.broken()(details));
            }
        }
        result
    }
}
