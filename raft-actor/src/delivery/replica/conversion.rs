//! The replica's part in [converting](crate::group::integrity::conversion) a database to pages with checksums.

use std::sync::Arc;

use raft_storage::OpenedStore;

use super::Replica;
use crate::NodeFailure;
use crate::ledger::CHECKSUMS_VERSION;
use crate::machine::disk::conversion::IsCancelled;

/// A database of at most this size is converted at once, because that takes only a moment.
const MAX_SMALL_DATABASE_BYTES: u64 = 4 << 20;

fn has_one_voter(store: &OpenedStore) -> bool {
    let recovered = &store.recovered;
    let in_log = recovered.configurations.last().map(|(_, last)| last);
    let in_snapshot = recovered.snapshot.as_ref().map(|it| &*it.configuration);
    let configuration = in_log.or(in_snapshot).or(store.identity.known.as_ref());
    configuration.is_some_and(|it| it.voters.len() == 1)
}

impl Replica {
    /// Whether the database could have checksums, but has none. The cluster's version may not allow them yet.
    pub(crate) fn lacks_checksums(&mut self) -> bool {
        let disk = self.machine.as_mut().and_then(|it| it.disk_hook());
        disk.is_some_and(|disk| disk.lacks_checksums())
    }

    pub(crate) fn needs_conversion(&mut self) -> bool {
        self.ledger.versions().library >= CHECKSUMS_VERSION
            && self.lacks_checksums()
            && self.integrity.serves()
            && !self.is_waiting_for_upgrade()
    }

    pub(crate) fn has_small_database(&mut self) -> bool {
        let bytes = self.with_database(|_, disk| Ok(disk.content_bytes()));
        matches!(bytes, Ok(Some(..=MAX_SMALL_DATABASE_BYTES)))
    }

    /// Fails if the disk has too little space for the conversion.
    pub(crate) fn check_conversion_space(&mut self) -> Result<(), String> {
        self.with_database(|_, disk| disk.check_conversion_space())
    }

    /// Writes a copy with checksums. After an error, the database is unchanged.
    pub(crate) fn write_converted(&mut self, is_cancelled: IsCancelled) -> Result<(), String> {
        self.with_database(|_, disk| disk.write_converted(is_cancelled))
    }

    /// Replaces the database with that copy.
    pub(crate) fn switch_to_converted(&mut self) -> Result<(), NodeFailure> {
        self.with_database(|_, disk| disk.switch_to_converted())
            .map_err(|why| NodeFailure::StateMachine {
                index: self.last_applied().index,
                message: format!(
                    "cannot open the database after adding checksums: {why}. Correct the cause, and start the node again"
                ),
            })
    }

    /// Converts the database before the node starts, if no other voter could serve during a later conversion.
    pub(crate) fn convert_if_only_voter(&mut self, store: &OpenedStore) -> Result<(), NodeFailure> {
        if !has_one_voter(store) || !self.needs_conversion() {
            return Ok(());
        }

        tracing::info!("adding checksums to the database before the start");
        match self.write_converted(Arc::new(|| false)) {
            Ok(()) => self.switch_to_converted(),
            Err(why) => {
                tracing::warn!("this node continues without checksums: {why}");
                Ok(())
            }
        }
    }
}
