//! The applier's part in [converting](crate::group::integrity::conversion) a database: it says whether a conversion can
//! begin, and carries it out between two batches.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::{Applier, ApplierPorts};
use crate::machine::disk::conversion::IsCancelled;
use crate::monitoring::HealthWarning;
use crate::shared::message::FromDelivery;

/// How often the disk space is measured while the database has no checksums.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failed conversion. Each attempt takes the node out of service.
const RETRY_DELAY: Duration = Duration::from_hours(1);

/// What the applier knows about the conversion of the current database.
#[derive(Default)]
pub(super) struct Conversion {
    /// Whether the database was converted at once if it was small enough.
    has_checked_size: bool,
    next_check_at: Option<Instant>,
    /// Why no conversion can begin.
    obstacle: Option<String>,
}

impl<P: ApplierPorts> Applier<P> {
    /// Tells the node whether the database is ready for a conversion. Returns a warning if it needs one that cannot begin.
    pub(super) fn check_conversion(&mut self, now: Instant) -> Option<HealthWarning> {
        let mut replica = self.replica.borrow_mut();
        let conversion = &mut self.conversion;
        let lacks_checksums = replica.lacks_checksums();
        if lacks_checksums && conversion.next_check_at.is_none_or(|at| at <= now) {
            conversion.next_check_at = Some(now + CHECK_INTERVAL);
            conversion.obstacle = replica.check_conversion_space().err();
        }

        self.memory
            .set_wants_conversion(lacks_checksums && conversion.obstacle.is_none());
        let obstacle = conversion.obstacle.as_deref()?;
        replica
            .needs_conversion()
            .then(|| HealthWarning::no_checksums(obstacle))
    }

    /// Converts a small database as soon as the cluster's version allows it. So a new cluster has checksums before it
    /// answers its first command.
    pub(super) fn convert_if_small(&mut self) {
        if self.conversion.has_checked_size || !self.replica.borrow_mut().needs_conversion() {
            return;
        }

        self.conversion.has_checked_size = true;
        if self.replica.borrow_mut().has_small_database() {
            self.convert(Arc::new(|| false));
        }
    }

    /// Converts the database because it is this node's turn, unless the node drops `requester` meanwhile.
    pub(super) fn convert_in_turn(&mut self, requester: Weak<()>) {
        if self.replica.borrow_mut().needs_conversion() {
            tracing::info!("adding checksums to the database: this node does not serve meanwhile");
            let began = self.ports.now();
            self.convert(Arc::new(move || requester.strong_count() == 0));

            if !self.replica.borrow_mut().lacks_checksums() {
                let took = self.ports.now().saturating_duration_since(began);
                tracing::info!("added checksums to the database in {took:?}");
            }
        }

        // Otherwise, the time of the conversion would look like a stuck state machine.
        self.memory.record_activity();
        self.ports.send_to_node(FromDelivery::ConversionEnded);
    }

    fn convert(&mut self, is_cancelled: IsCancelled) {
        let written = self
            .replica
            .borrow_mut()
            .write_converted(Arc::clone(&is_cancelled));

        match written {
            Ok(()) => self.switch_to_converted(),
            Err(_) if is_cancelled() => {}
            Err(why) => {
                tracing::warn!(
                    "this node continues without checksums, and tries again in an hour or after a restart: {why}"
                );
                self.conversion.next_check_at = Some(self.ports.now() + RETRY_DELAY);
                self.conversion.obstacle = Some(why);
            }
        }
        self.check_conversion(self.ports.now());
    }

    fn switch_to_converted(&mut self) {
        self.memory.direct_reads.publish(None, None);
        let switched = self.replica.borrow_mut().switch_to_converted();
        match switched {
            Ok(()) => self.publish_database(),
            Err(failure) => self.fail(failure),
        }
    }
}
