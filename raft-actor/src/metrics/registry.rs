//! The values of a node's metrics.
//!
//! Invariants:
//! - An update changes atomic numbers and never waits. Only creating, removing and reading metrics take a lock.
//! - Every metric is in [`ALL`], and has the label `node`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::metrics::Unit;
use raft_core::NodeId;

use super::histogram::Buckets;
use super::{ALL, recorders, text};

/// The metrics of one node. Clones share them.
#[derive(Clone)]
pub(crate) struct Registry(Arc<Inner>);

struct Inner {
    node: String,
    numbers: Mutex<Numbers>,
}

/// All numbers, by name and labels. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Numbers {
    pub(super) counters: Families<AtomicU64>,
    /// The bits of floats.
    pub(super) gauges: Families<AtomicU64>,
    pub(super) histograms: Families<Buckets>,
}

/// Metrics of one kind: for each name, the numbers by their labels as [`text`] writes them.
pub(super) type Families<T> = BTreeMap<&'static str, BTreeMap<Arc<str>, Arc<T>>>;

/// A number that only increases.
pub(crate) struct Counter {
    count: Arc<AtomicU64>,
    recorded: recorders::Counter,
}

/// The current value of something.
pub(crate) struct Gauge {
    bits: Arc<AtomicU64>,
    recorded: recorders::Gauge,
}

/// A distribution of values.
pub(crate) struct Histogram {
    buckets: Arc<Buckets>,
    recorded: recorders::Histogram,
}

impl Registry {
    /// Creates an empty registry, and passes the descriptions of the metrics to the installed recorders.
    pub(crate) fn new(node: NodeId) -> Self {
        ALL.iter().for_each(recorders::describe);
        let (node, numbers) = (node.to_string(), Mutex::default());
        Self(Arc::new(Inner { node, numbers }))
    }

    /// All metrics as Prometheus text.
    pub(crate) fn render(&self) -> String {
        // Clones share the values, so recorders do not wait while the text is written.
        let numbers = self.numbers().clone();
        numbers.to_string()
    }

    /// Returns the counter with this name and these labels. It starts at 0 if it is new.
    pub(crate) fn counter(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Counter {
        let labels = self.labels(labels);
        let count = share(
            &mut self.numbers().counters,
            name,
            &labels,
            AtomicU64::default,
        );
        let recorded = recorders::Counter::new(name, &labels);
        let counter = Counter { count, recorded };
        // Some recorders show a counter only after its first update.
        counter.increment(0);
        counter
    }

    /// Returns the gauge with this name and these labels. It starts at 0 if it is new.
    pub(crate) fn gauge(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
        let labels = self.labels(labels);
        let bits = share(
            &mut self.numbers().gauges,
            name,
            &labels,
            AtomicU64::default,
        );
        let recorded = recorders::Gauge::new(name, &labels);
        Gauge { bits, recorded }
    }

    /// Returns the histogram with this name.
    pub(crate) fn histogram(&self, name: &'static str) -> Histogram {
        let labels = self.labels(&[]);
        let metric = ALL.iter().find(|metric| metric.name == name);
        let unit = metric.map_or(Unit::Count, |metric| metric.unit);
        let new = || Buckets::new(unit);
        let buckets = share(&mut self.numbers().histograms, name, &labels, new);
        let recorded = recorders::Histogram::new(name, &labels);
        Histogram { buckets, recorded }
    }

    /// Removes the counters and gauges that have this label from the text. Recorders keep them.
    pub(crate) fn remove(&self, key: &'static str, value: &str) {
        let label = text::labels(&[(key, value.to_owned())]);
        let numbers = &mut *self.numbers();
        for families in [&mut numbers.counters, &mut numbers.gauges] {
            families.retain(|_, family| {
                family.retain(|labels, _| !labels.split(',').any(|other| other == label));
                !family.is_empty()
            });
        }
    }

    fn labels(&self, labels: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
        let node = [("node", self.0.node.clone())].into_iter();
        let others = labels
            .iter()
            .map(|(key, value)| (*key, (*value).to_owned()));
        node.chain(others).collect()
    }

    fn numbers(&self) -> MutexGuard<'_, Numbers> {
        // Nothing panics while it holds the lock.
        self.0
            .numbers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the number with this name and these labels, which is created if it does not exist.
fn share<T>(
    families: &mut Families<T>,
    name: &'static str,
    labels: &[(&'static str, String)],
    new: impl FnOnce() -> T,
) -> Arc<T> {
    debug_assert!(
        ALL.iter().any(|metric| metric.name == name),
        "{name} is not documented"
    );
    let family = families.entry(name).or_default();
    let number = family.entry(text::labels(labels).into());
    Arc::clone(number.or_insert_with(|| Arc::new(new())))
}

impl Counter {
    pub(crate) fn increment(&self, by: u64) {
        self.count.fetch_add(by, Ordering::Relaxed);
        self.recorded.increment(by);
    }

    /// Raises the counter to a number that was counted elsewhere.
    pub(crate) fn absolute(&self, to: u64) {
        self.count.fetch_max(to, Ordering::Relaxed);
        self.recorded.absolute(to);
    }
}

impl Gauge {
    pub(crate) fn set(&self, to: f64) {
        self.bits.store(to.to_bits(), Ordering::Relaxed);
        self.recorded.set(to);
    }
}

impl Histogram {
    /// Adds a duration to a histogram in seconds.
    pub(crate) fn record(&self, duration: Duration) {
        self.buckets.add_duration(duration);
        self.recorded.record(duration.as_secs_f64());
    }

    /// Adds a number of things to a histogram without a unit.
    pub(crate) fn record_size(&self, size: u32) {
        self.buckets.add_size(size);
        self.recorded.record(size.into());
    }
}
