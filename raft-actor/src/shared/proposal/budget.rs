//! Limits the number and size of pending proposals and reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::shared::stop_failures::StopFailures;
use crate::{ProposeError, metrics};

/// Limits the number of pending proposals, and their total size in bytes.
pub(crate) struct Budget {
    count: AtomicUsize,
    bytes: AtomicUsize,
    max_count: usize,
    max_bytes: usize,
    /// Counts the outcomes of the proposals of this process.
    pub(crate) metrics: Option<metrics::ProposalMetrics>,
    pub(crate) stop_failures: StopFailures,
}

/// A reservation for one item in a [`Budget`]. Dropping the permit releases the reservation.
pub(crate) struct Permit {
    pub(crate) budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(max_count: usize, max_bytes: usize) -> Arc<Self> {
        Self::recording(max_count, max_bytes, None, StopFailures::default())
    }

    /// Creates a budget that also records the outcomes of its proposals in `metrics` and `stop_failures`.
    pub(crate) fn recording(
        max_count: usize,
        max_bytes: usize,
        metrics: Option<metrics::ProposalMetrics>,
        stop_failures: StopFailures,
    ) -> Arc<Self> {
        Arc::new(Self {
            metrics,
            stop_failures,
            count: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            max_count,
            max_bytes,
        })
    }

    /// The number of permits currently held.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// The total number of bytes reserved by all permits.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Acquire)
    }

    /// Records that a proposal was refused immediately.
    pub(crate) fn record_refusal(&self, error: &ProposeError) {
        self.stop_failures.record();
        if let Some(metrics) = &self.metrics {
            metrics.record_error(error);
        }
    }

    /// Whether there is room for `count` more permits with `bytes` in total.
    pub(crate) fn has_room(&self, count: usize, bytes: usize) -> bool {
        self.count.load(Ordering::Acquire).saturating_add(count) <= self.max_count
            && self.bytes.load(Ordering::Acquire).saturating_add(bytes) <= self.max_bytes
    }

    /// Reserves room for a command of `bytes` bytes, or returns `None` if the budget is used up. Only one thread may
    /// reserve, but any thread may release.
    pub(crate) fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<Permit> {
        if !self.has_room(1, bytes) {
            return None;
        }

        self.count.fetch_add(1, Ordering::AcqRel);
        self.bytes.fetch_add(bytes, Ordering::AcqRel);
        Some(Permit {
            budget: Arc::clone(self),
            bytes,
        })
    }
}

impl Permit {
    /// Changes the number of bytes that the permit reserves. The new size may exceed the budget's limit.
    pub(crate) fn resize(mut self, bytes: usize) -> Self {
        self.budget.bytes.fetch_add(bytes, Ordering::AcqRel);
        self.budget.bytes.fetch_sub(self.bytes, Ordering::AcqRel);
        self.bytes = bytes;
        self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.count.fetch_sub(1, Ordering::AcqRel);
        self.budget.bytes.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}
