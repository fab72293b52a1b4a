//! Refuses a snapshot with a field whose value this program would lose.

use std::collections::BTreeSet;
use std::io::Read;

use super::{Replica, Stall};
use crate::machine::codec::{FIELD_ADVICE, IgnoredField, find_ignored_fields, find_omitted_fields};

const WAYS_OUT: &str = "The snapshot is unchanged, so you can return to the previous program. If a newer program has written \
                        it, upgrade this node";

impl Replica {
    /// Restores the state machine from `from`.
    ///
    /// # Errors
    /// The state machine has failed. Or it lacks a field, and the replica then waits for another program.
    pub(super) fn restore_without_loss(&mut self, from: &mut dyn Read) -> Result<(), String> {
        let (restored, found) = find_ignored_fields(|| self.restore_machine(from));
        restored.map_err(|why| match found.field_error {
            Some(_) => format!("{why}. {WAYS_OUT}. {FIELD_ADVICE}"),
            None => why,
        })?;

        let mut lost = found.fields;
        lost.retain(|field| field.has_value);
        if !lost.is_empty() && self.journal.is_none() {
            self.excuse_unread_fields(&mut lost)?;
        }
        if lost.is_empty() {
            return Ok(());
        }

        let mut fields: Vec<_> = lost.iter().map(ToString::to_string).collect();
        fields.dedup();
        let fields = fields.join(", and of ");

        // The code names the fields, so it also holds for later snapshots that have only these.
        let names: BTreeSet<_> = lost
            .iter()
            .map(|field| (field.type_name, field.key_hash))
            .collect();
        let Err(acceptance) = self.outcomes.check_accepted(&format!("{names:?}")) else {
            tracing::warn!(
                "as accepted, this program loses the value of {fields}. Keep `accept_changed_history` until this node's next \
                 snapshot"
            );
            return Ok(());
        };

        self.upgrade_stall = Stall::StateNotRestored;
        Err(format!(
            "this program would lose the value of {fields}. {WAYS_OUT}. {FIELD_ADVICE}. {acceptance}"
        ))
    }

    /// Removes the fields from `lost` that this program writes but never reads, such as a struct's `tag`. It ignores them
    /// in its own snapshot too, or leaves them out of it.
    fn excuse_unread_fields(&mut self, lost: &mut Vec<IgnoredField>) -> Result<(), String> {
        let mut own = Vec::new();
        let (written, mut omitted) = find_omitted_fields(|| self.write_state(&mut own));
        written.map_err(|error| error.to_string())?;

        let (restored, found) = find_ignored_fields(|| self.restore_machine(&mut own.as_slice()));
        restored?;

        // Another variant, or another type of the same name, can have a field with the lost one's name.
        omitted.retain(|field| !found.is_read(field));
        let in_own_snapshot =
            |field: &IgnoredField| found.fields.iter().find(|it| field.is_same_field(it));
        let is_unread = |field: &mut IgnoredField| {
            in_own_snapshot(field).is_some() || omitted.iter().any(|it| field.is_omitted_field(it))
        };

        // A tag still has its value, and so has a field that `restore` computes.
        self.emptied_fields = lost
            .extract_if(.., is_unread)
            .filter(|field| in_own_snapshot(field).is_none_or(|own| !own.has_value))
            .collect();
        Ok(())
    }
}
