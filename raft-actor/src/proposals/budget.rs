//! The limits for proposals and reads that wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::{ProposeError, metrics};

/// Limits the number of proposals that wait, and their bytes.
pub(crate) struct Budget {
    count: AtomicUsize,
    bytes: AtomicUsize,
    count_max: usize,
    bytes_max: usize,
    /// Counts the outcomes of the proposals of this process.
    pub(crate) metrics: Option<metrics::Proposals>,
}

/// Room for one proposal in a [`Budget`]. It is free again when the permit is dropped.
pub(crate) struct Permit {
    pub(crate) budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(count_max: usize, bytes_max: usize) -> Arc<Self> {
        Self::counted(count_max, bytes_max, None)
    }

    /// A budget whose outcomes are counted.
    pub(crate) fn counted(
        count_max: usize,
        bytes_max: usize,
        metrics: Option<metrics::Proposals>,
    ) -> Arc<Self> {
        Arc::new(Self {
            metrics,
            count: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            count_max,
            bytes_max,
        })
    }

    /// The number of proposals that wait.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// The bytes of their commands.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Acquire)
    }

    /// Counts a proposal that is refused at once.
    pub(crate) fn refused(&self, error: &ProposeError) {
        if let Some(metrics) = &self.metrics {
            metrics.refused(error);
        }
    }

    /// Whether there is room for so many more, with so many bytes in total.
    pub(crate) fn has_room(&self, count: usize, bytes: usize) -> bool {
        self.count.load(Ordering::Acquire).saturating_add(count) <= self.count_max
            && self.bytes.load(Ordering::Acquire).saturating_add(bytes) <= self.bytes_max
    }

    /// Reserves room for a command of `bytes`, if there is any. Only one thread reserves, and any thread may release.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<Permit> {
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
    /// Changes the bytes that the permit covers, even beyond the limit.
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
