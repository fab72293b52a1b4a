//! Stops applying at an entry for which the program is too old, until the program is upgraded or the state is rebuilt.

use raft_core::{Entry, EntryKind};

use super::{Replica, Stall};
use crate::ledger::{Request, Versions};

impl Replica {
    pub(crate) fn has_variants(&self) -> bool {
        self.variants.is_some()
    }

    /// Whether applying has stopped until the application is upgraded.
    pub(crate) fn is_waiting_for_upgrade(&self) -> bool {
        self.upgrade_stall != Stall::NotStalled
    }

    /// Whether the application is too old for `entry`. If so, `entry` is not applied.
    #[inline]
    pub(crate) fn check_stall(&mut self, entry: &Entry) -> bool {
        self.check_switch(entry) || self.check_variant(entry)
    }

    fn check_variant(&mut self, entry: &Entry) -> bool {
        let Some(variants) = self.variants else {
            return false;
        };
        if entry.kind != EntryKind::Command {
            return false;
        }

        let Ok((_, Request::Plain { command } | Request::InSession { command, .. })) =
            Request::decode_borrowed(&entry.data)
        else {
            return false;
        };
        let Some(name) = variants.missing_in(command).map(String::from_utf8_lossy) else {
            return false;
        };

        let remedy = match self.journal {
            Some(_) => {
                "check with `raftctl compare` that the other replicas are equal. Then run `raftctl compare --trust NODE` \
                 with a healthy voter that has the same program"
            }
            None => "add it again until it has left the logs",
        };
        self.stall(
            Stall::BeforeVariant,
            format_args!(
                "this program does not have the command {name:?} of the next entry. If that command is new, start this \
                 node with the newer program. If you have removed it, {remedy}"
            ),
        );
        true
    }

    /// Whether `entry` switches to versions that the application does not support.
    pub(super) fn check_switch(&mut self, entry: &Entry) -> bool {
        match Versions::from_switch_entry(entry) {
            Some((_, versions)) if !self.supported.supports(versions) => {
                self.stall_until_upgrade(Stall::BeforeSwitch, versions);
                true
            }
            _ => false,
        }
    }

    pub(super) fn stall_until_upgrade(&mut self, stall: Stall, needed: Versions) {
        let supported = self.supported;
        self.stall(
            stall,
            format_args!("the cluster uses {needed}, but this program supports only {supported}. Start this node with the \
                 newer program"),
        );
    }

    fn stall(&mut self, stall: Stall, why: std::fmt::Arguments<'_>) {
        if self.upgrade_stall == Stall::NotStalled {
            tracing::error!(
                index = %self.last_applied().index,
                "stopped applying commands: {why}. Until then, this node stores the log and votes, but answers no reads"
            );
        }
        self.upgrade_stall = stall;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use raft_core::membership::Configuration;
    use raft_core::{LogIndex, NodeId, SnapshotMeta, Term};
    use raft_storage::notes;

    use super::*;
    use crate::MemoryDisk;
    use crate::delivery::replica::Batch;

    #[test]
    fn only_the_snapshot_of_a_rebuild_ends_the_wait_at_a_variant() {
        let mut leader = Replica::new(None);
        let switch = leader.supported.to_switch(0);
        let entry = Entry::new(Term(1), LogIndex(1), EntryKind::Command, switch);
        leader.apply(&entry, &mut Batch::InMemory).unwrap();

        let meta = SnapshotMeta {
            last: leader.last_applied(),
            configuration: Arc::new(Configuration::of([NodeId(1)])),
        };
        let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
        let snapshots = opened.store.snapshots();
        let state = leader.capture_state().unwrap();
        state.write(snapshots.as_ref(), &meta).unwrap();

        for is_rebuilding in [false, true] {
            let mut replica = Replica::new(None);
            replica.upgrade_stall = Stall::BeforeVariant;
            let decided_at = is_rebuilding.then_some(LogIndex(1));
            replica.integrity.set_note(notes::OUTVOTED, decided_at);
            replica.integrity.set_note(notes::REBUILD, decided_at);
            replica.restore(snapshots.as_ref(), meta.last).unwrap();
            assert_eq!(replica.is_waiting_for_upgrade(), !is_rebuilding);
        }
    }
}
