//! What [comparisons](crate::group::integrity::compare) and rebuilds need from the state machine.

use std::io;

use raft_core::{LogId, LogIndex};
use raft_storage::Snapshots;

use crate::delivery::replica::{Replica, Stall};
use crate::ledger::ROUND_TRIP_VERSION;
use crate::machine::fingerprint::with_lost_fields;
use crate::machine::snapshot_file;
use crate::machine::stack::{DropOnLargeStack, with_large_stack};
use crate::shared::message::PinnedState;

impl Replica {
    /// Pins the state for its fingerprint.
    pub(crate) fn pin(&mut self) -> PinnedState {
        let lost_fields = if self.ledger.versions().library >= ROUND_TRIP_VERSION {
            self.emptied_fields.clone()
        } else {
            Vec::new()
        };
        let pinned = with_lost_fields(lost_fields, || {
            self.call_machine(|machine| with_large_stack(|| machine.fingerprint()))
        });
        let writer = match pinned {
            Ok(Some(Ok(writer))) => Ok(writer),
            Ok(Some(Err(error))) => Err(self.record_error(&error)),
            Ok(None) => Ok(None),
            Err(panic) => Err(panic),
        };

        PinnedState {
            index: self.last_applied().index,
            log_time_ms: self.ledger.log_time_ms(),
            digest: self.ledger.digest(),
            writer: writer.map(DropOnLargeStack),
        }
    }

    pub(crate) fn has_fingerprints(&mut self) -> bool {
        !matches!(self.pin().writer, Ok(DropOnLargeStack(None)))
    }

    /// Writes the state machine's own snapshot, without the ledger.
    pub(crate) fn write_state(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        if self.upgrade_stall == Stall::StateNotRestored {
            return Err(io::Error::other("this program cannot restore the state"));
        }

        let written = self.call_machine(|machine| with_large_stack(|| machine.snapshot()(to)));
        written.map_err(io::Error::other)?.unwrap_or(Ok(()))
    }

    /// Checks that the state machine can restore a snapshot. A database does that in a folder of its own. A state in
    /// memory is overwritten, and the caller must then [put it back](Self::put_back). Returns the first entry whose
    /// outcome the snapshot knows.
    pub(crate) fn check_restore(
        &mut self,
        snapshots: &dyn Snapshots,
        last: LogId,
    ) -> Result<LogIndex, String> {
        self.retrying_restore(|replica| {
            let opened = snapshot_file::open(snapshots, last)?;
            let versions = opened.ledger.versions();
            if !replica.supported.supports(versions) {
                return Err(format!("this program does not support {versions}"));
            }
            let mut from = opened.machine_reader.ok_or("it has no state")?;

            let first_tracked = opened.ledger.first_tracked();
            let own = std::mem::replace(&mut replica.ledger, opened.ledger);
            let restored = match replica.journal {
                Some(_) => {
                    replica.with_database(|_, disk| disk.check_restore(versions.machine, &mut from))
                }
                None => replica.restore_machine(&mut from),
            };
            replica.ledger = own;
            restored.map(|()| first_tracked)
        })
    }

    /// Restores the output of [`write_state`](Self::write_state).
    pub(crate) fn put_back(&mut self, state: &[u8]) -> Result<(), String> {
        self.retrying_restore(|replica| replica.restore_machine(&mut &*state))
    }
}
