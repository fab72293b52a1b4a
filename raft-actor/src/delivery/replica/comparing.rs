//! What [comparisons](crate::compare) need from the state machine.

use std::io;

use super::{Replica, Stall};
use crate::compare::PinnedState;
use crate::machine::stack::{DropOnLargeStack, with_large_stack};

impl Replica {
    /// Pins the state for its fingerprint.
    pub(crate) fn pin(&mut self) -> PinnedState {
        let pinned = self.call_machine(|machine| with_large_stack(|| machine.fingerprint()));
        let writer =
            pinned.and_then(|it| it.transpose().map_err(|error| self.record_error(&error)));
        PinnedState {
            index: self.last_applied().index,
            log_time_ms: self.ledger.log_time_ms(),
            digest: self.ledger.digest(),
            writer: writer.map(|writer| DropOnLargeStack(writer.flatten())),
        }
    }

    pub(crate) fn has_fingerprints(&mut self) -> bool {
        !self.pin().writer.is_ok_and(|writer| writer.0.is_none())
    }

    /// Writes the state machine's own snapshot, without the ledger.
    pub(crate) fn write_state(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        if self.upgrade_stall == Stall::StateNotRestored {
            return Err(io::Error::other(
                "this program does not support the cluster's version",
            ));
        }
        let written = self.call_machine(|machine| with_large_stack(|| machine.snapshot()(to)));
        written.map_err(io::Error::other)?.unwrap_or(Ok(()))
    }
}
