//! Checks the health of the node, and collects all its [warnings](crate::message::warning).
//!
//! Invariants:
//! - The handle, the reports and the metrics have the same list of warnings, with at most one of each kind.
//! - Nothing here waits for the state machine or the disk.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use raft_core::WriteId;
use raft_net::CertificateKind;

use super::leaderless::LeaderlessMonitor;
use crate::group::membership::tolerance::{ToleranceMonitor, ToleranceNotice};
use crate::group::{Group, Ports};
use crate::monitoring::HealthWarning;

/// A disk write or the beginning of a transaction causes a warning if it is still pending after this many checks (one
/// second). Checks are counted instead of time, so that a pause of the process causes no warning.
const SLOW_CHECKS: u32 = 10;

#[derive(Default)]
pub(crate) struct HealthMonitor {
    /// The oldest pending disk write, and when it began.
    oldest_write: Pending<(WriteId, Instant)>,
    /// The index of the entry for which the applier is beginning a transaction.
    beginning: Pending<u64>,
    tolerance: ToleranceMonitor,
    leaderless: LeaderlessMonitor,
}

impl HealthMonitor {
    pub(super) fn is_database_locked(&self) -> bool {
        self.beginning
            .is_some_and(|(_, checks)| checks > SLOW_CHECKS)
    }

    /// Returns when the oldest pending disk write began, if it is slow.
    pub(super) fn slow_write_since(&self) -> Option<Instant> {
        let ((_, since), checks) = self.oldest_write?;
        (checks >= SLOW_CHECKS).then_some(since)
    }
}

/// An operation that has not finished, and the number of consecutive checks that have seen it.
type Pending<T> = Option<(T, u32)>;

fn count_check<T: Copy + PartialEq>(pending: &mut Pending<T>, current: Option<T>) {
    let earlier = match *pending {
        Some((operation, checks)) if current == Some(operation) => checks,
        _ => 0,
    };
    *pending = current.map(|operation| (operation, earlier.saturating_add(1)));
}

/// Sorts the certificate that expires first to the front. The expiry of the CA stops nothing, so it comes last.
fn certificate_order(warning: &HealthWarning) -> Option<(bool, SystemTime)> {
    let certificate = warning.certificate()?;
    Some((
        certificate.kind == CertificateKind::Ca,
        certificate.not_after,
    ))
}

/// Logs the warnings that have begun. Those that this function leaves out are logged where they arise.
fn log_changes(previous: &[HealthWarning], current: &[HealthWarning]) {
    for warning in current {
        let is_logged_here =
            warning.certificate().is_some() || matches!(warning, HealthWarning::ExposedFile { .. });
        if is_logged_here && !previous.contains(warning) {
            tracing::warn!("{warning}");
        }
    }

    let is_stuck = |it: &&HealthWarning| matches!(it, HealthWarning::StateMachineStuck { .. });
    match (
        previous.iter().find(is_stuck),
        current.iter().find(is_stuck),
    ) {
        (None, Some(warning)) => tracing::error!("{warning}"),
        (Some(_), None) => tracing::info!("the warning about the stuck state machine has ended"),
        _ => {}
    }
}

impl<P: Ports> Group<P> {
    /// Publishes and logs what is wrong with this node. Called ten times a second.
    pub(super) fn check_health(&mut self) {
        let view = &self.view;
        let health = &mut self.health;
        let shared = &self.observer.shared;

        let index = self.memory.beginning_index();
        count_check(&mut health.beginning, (index > 0).then_some(index));

        let oldest = self.observer.pending_writes.front().copied();
        count_check(&mut health.oldest_write, oldest);
        if let Some(((_, since), SLOW_CHECKS)) = health.oldest_write {
            tracing::warn!(
                pending = ?view.now.instant.saturating_duration_since(since),
                "this node's disk has not finished a write: until it does, the node acknowledges nothing"
            );
        }

        *shared.missing_leader.borrow_mut() = health.leaderless.check(view, self.ports.local());
        shared.is_outnumbered.set(self.view.is_outnumbered());
        self.memory.set_outnumbered(self.view.is_outnumbered());
        shared.unfit_to_lead.replace(self.unfit_to_lead());

        self.publish_warnings();
        self.log_tolerance();
    }

    /// Collects the warnings, publishes them for the handle and in the metrics, and returns them.
    pub(crate) fn publish_warnings(&self) -> Vec<HealthWarning> {
        let space = self.space.status(self.ports.applied().index);
        let tls_error = self.ports.local().tls_reload_error();
        let exposed_file = self.ports.local().exposed_file();
        let own = [
            self.obstacle_warning(),
            self.comparison_warning(),
            self.healing.warning(),
            self.conversion_warning(),
            self.search.warning(),
            self.upgrade_warning(),
            self.clock_warning.get(),
            self.snapshots.warning(self.view.now.instant),
            space.and_then(|(_, warning)| warning),
            self.keep_log_warning(),
            tls_error.as_deref().map(HealthWarning::unusable_file),
            exposed_file.as_deref().map(HealthWarning::exposed_file),
        ];

        let mut warnings: Vec<_> = own
            .into_iter()
            .chain(self.space.log_warnings())
            .flatten()
            .chain(self.certificate_warnings())
            .chain(self.memory.warnings())
            .collect();
        warnings.sort_by_key(|it| (it.urgency(), it.kind(), certificate_order(it)));
        warnings.dedup_by_key(|it| it.kind());

        self.metrics.update_space(space.map(|(space, _)| space));
        self.metrics.update_warnings(&warnings);
        let previous = self.observer.shared.warnings.replace(warnings.clone());

        log_changes(&previous, &warnings);
        warnings
    }

    fn certificate_warnings(&self) -> impl Iterator<Item = HealthWarning> {
        let now = UNIX_EPOCH + Duration::from_millis(self.view.now.unix_time_ms);
        self.ports
            .local()
            .certificates()
            .into_iter()
            .filter_map(move |certificate| HealthWarning::of_certificate(certificate, now))
    }

    fn log_tolerance(&mut self) {
        let tolerance = self.view.failure_tolerance();
        let now = self.view.now.instant;
        match self.health.tolerance.update(tolerance.as_ref(), now) {
            Some(ToleranceNotice::Reduced(tolerance)) => {
                tracing::warn!("the cluster tolerates fewer failures than it could: {tolerance}");
            }
            Some(ToleranceNotice::Restored(tolerance)) => {
                tracing::info!(
                    "the cluster tolerates as many failures as possible again: {tolerance}"
                );
            }
            Some(ToleranceNotice::SingleCopy) => tracing::info!(
                "only this node's disk is guaranteed to contain all acknowledged data: let two more nodes join. They become \
                 voters when both have caught up"
            ),
            Some(ToleranceNotice::MultipleCopies(voters)) => {
                tracing::info!(
                    voters,
                    "acknowledged data is now on the disks of a majority of the {voters} voters"
                );
            }
            None => {}
        }
    }
}
