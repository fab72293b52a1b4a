//! The values of a node's metrics.
//!
//! Invariants:
//! - An update changes atomic integers and never waits. Only creating, removing and reading metrics take a lock.
//! - Every metric is in [`ALL`], and has the label `node`.
//! - The handles of the crate `metrics` are created only once. Without a recorder, an update of one costs a comparison.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ::metrics::Unit;
use raft_core::NodeId;

use super::histogram::Buckets;
use super::{ALL, Kind, Metric, text};

/// The module that a recorder sees as the origin of the metrics.
const METRICS_TARGET: &str = "raft_actor::metrics";

/// The metrics of one node. All clones of a registry share the same metrics.
#[derive(Clone)]
pub(crate) struct Registry(Arc<RegistryState>);

struct RegistryState {
    node: String,
    values: Mutex<SeriesValues>,
}

/// The current values of all series, by name and labels. A clone shares the underlying values with the original.
#[derive(Clone, Default)]
pub(super) struct SeriesValues {
    pub(super) counters: Families<AtomicU64>,
    /// Each value is an `f64`, stored with [`f64::to_bits`].
    pub(super) gauges: Families<AtomicU64>,
    pub(super) histograms: Families<Buckets>,
}

/// All metrics of one kind, keyed by metric name and then by labels, as formatted by [`text::format_labels`].
pub(super) type Families<T> = BTreeMap<&'static str, BTreeMap<Arc<str>, Arc<T>>>;

/// A number that only increases.
pub(crate) struct Counter {
    count: Arc<AtomicU64>,
    recorder: ::metrics::Counter,
}

/// A value that can go up and down.
pub(crate) struct Gauge {
    bits: Arc<AtomicU64>,
    recorder: ::metrics::Gauge,
}

/// A distribution of values.
pub(crate) struct Histogram {
    buckets: Arc<Buckets>,
    recorder: ::metrics::Histogram,
}

/// The names and values of the labels of a series, without `node`.
type Labels<'a> = [(&'static str, &'a str)];

/// The operations that the table of metrics needs for every kind of series.
pub(super) trait Series {
    fn register(registry: &Registry, name: &'static str, labels: &Labels) -> Self;

    /// Marks the value as unknown, if this kind of series can express that.
    fn clear(&self) {}
}

impl Series for Counter {
    fn register(registry: &Registry, name: &'static str, labels: &Labels) -> Self {
        registry.counter(name, labels)
    }
}

impl Series for Gauge {
    fn register(registry: &Registry, name: &'static str, labels: &Labels) -> Self {
        registry.gauge(name, labels)
    }

    fn clear(&self) {
        self.set(f64::NAN);
    }
}

impl Series for Histogram {
    fn register(registry: &Registry, name: &'static str, labels: &Labels) -> Self {
        registry.histogram(name, labels)
    }
}

fn describe_to_recorder(metric: &Metric) {
    match metric.kind {
        Kind::Counter => ::metrics::describe_counter!(metric.name, metric.unit, metric.meaning),
        Kind::Gauge => ::metrics::describe_gauge!(metric.name, metric.unit, metric.meaning),
        Kind::Histogram => ::metrics::describe_histogram!(metric.name, metric.unit, metric.meaning),
    }
}

impl Registry {
    /// Creates an empty registry, and passes the descriptions of the metrics to the installed recorder.
    pub(crate) fn new(node: NodeId) -> Self {
        ALL.iter().for_each(describe_to_recorder);
        Self(Arc::new(RegistryState {
            node: node.to_string(),
            values: Mutex::default(),
        }))
    }

    /// All metrics as Prometheus text.
    pub(crate) fn render(&self) -> String {
        // Clones share the values, so the lock is not held while the text is written.
        let values = self.lock_values().clone();
        values.to_string()
    }

    /// Returns the counter with this name and these labels. It starts at 0 if it is new.
    pub(crate) fn counter(&self, name: &'static str, labels: &Labels) -> Counter {
        let labels = self.with_node_label(labels);
        let count = get_or_create(
            &mut self.lock_values().counters,
            name,
            &labels,
            AtomicU64::default,
        );
        let recorder = ::metrics::counter!(target: METRICS_TARGET, name, &labels);
        let counter = Counter { count, recorder };

        // Some recorders show a counter only after its first update.
        counter.increment(0);
        counter
    }

    /// Returns the gauge with this name and these labels. It starts at 0 if it is new.
    pub(crate) fn gauge(&self, name: &'static str, labels: &Labels) -> Gauge {
        let labels = self.with_node_label(labels);
        let bits = get_or_create(
            &mut self.lock_values().gauges,
            name,
            &labels,
            AtomicU64::default,
        );
        let recorder = ::metrics::gauge!(target: METRICS_TARGET, name, &labels);
        Gauge { bits, recorder }
    }

    /// Returns the histogram with this name and these labels. It is empty if it is new.
    pub(crate) fn histogram(&self, name: &'static str, labels: &Labels) -> Histogram {
        let labels = self.with_node_label(labels);
        let metric = ALL.iter().find(|metric| metric.name == name);
        let unit = metric.map_or(Unit::Count, |metric| metric.unit);

        let new = || Buckets::new(unit);
        let buckets = get_or_create(&mut self.lock_values().histograms, name, &labels, new);
        let recorder = ::metrics::histogram!(target: METRICS_TARGET, name, &labels);
        Histogram { buckets, recorder }
    }

    /// Removes all series with this label from the Prometheus text. Recorders keep these series.
    pub(crate) fn remove_by_label(&self, key: &'static str, value: &str) {
        let label = text::format_labels(&[(key, value.to_owned())]);
        let values = &mut *self.lock_values();
        remove_series(&mut values.counters, &label);
        remove_series(&mut values.gauges, &label);
        remove_series(&mut values.histograms, &label);
    }

    fn with_node_label(&self, labels: &Labels) -> Vec<(&'static str, String)> {
        let node = [("node", self.0.node.clone())].into_iter();
        let others = labels
            .iter()
            .map(|(key, value)| (*key, (*value).to_owned()));
        node.chain(others).collect()
    }

    fn lock_values(&self) -> MutexGuard<'_, SeriesValues> {
        raft_net::lock(&self.0.values)
    }
}

fn remove_series<T>(families: &mut Families<T>, label: &str) {
    families.retain(|_, family| {
        family.retain(|labels, _| !labels.split(',').any(|other| other == label));
        !family.is_empty()
    });
}

/// Returns the value of the series with this name and these labels, and creates it if necessary.
fn get_or_create<T>(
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
    let value = family
        .entry(text::format_labels(labels).into())
        .or_insert_with(|| Arc::new(new()));
    Arc::clone(value)
}

impl Counter {
    pub(crate) fn increment(&self, by: u64) {
        self.count.fetch_add(by, Ordering::Relaxed);
        self.recorder.increment(by);
    }

    /// Raises the counter to the total `to`, for events that are counted elsewhere.
    pub(crate) fn raise_to(&self, to: u64) {
        self.count.fetch_max(to, Ordering::Relaxed);
        self.recorder.absolute(to);
    }
}

impl Gauge {
    pub(crate) fn set_to_current_time(&self) {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.set_count(now.as_secs());
    }

    pub(crate) fn set(&self, to: f64) {
        self.bits.store(to.to_bits(), Ordering::Relaxed);
        self.recorder.set(to);
    }

    /// Sets the gauge to an integer. The value is exact up to 2^53, which no log index reaches.
    pub(crate) fn set_count(&self, to: u64) {
        self.set(to as f64);
    }
}

impl Histogram {
    /// Adds a duration to a histogram in seconds.
    pub(crate) fn record(&self, duration: Duration) {
        self.buckets.add_duration(duration);
        self.recorder.record(duration.as_secs_f64());
    }

    /// Returns the number of values at or below the limit of each bucket.
    pub(crate) fn counts(&self) -> Vec<u64> {
        let totals = self.buckets.totals();
        totals.buckets.into_iter().map(|(_, count)| count).collect()
    }

    /// Adds a count, such as a batch size, to a histogram without a unit.
    pub(crate) fn record_size(&self, size: u32) {
        self.buckets.add_size(size);
        self.recorder.record(size);
    }
}

/// The mean of the durations that a histogram has received between two updates.
#[derive(Default)]
pub(crate) struct RecentMean {
    count: u64,
    sum: f64,
    mean: Option<Duration>,
}

impl RecentMean {
    /// Returns the mean of the values since the last call, or the previous mean if there are none.
    pub(crate) fn update(&mut self, histogram: &Histogram) -> Option<Duration> {
        let totals = histogram.buckets.totals();
        let count = totals.buckets.last().map_or(0, |(_, count)| *count);
        if count > self.count {
            let mean = (totals.sum - self.sum) / (count - self.count) as f64;
            self.mean = Duration::try_from_secs_f64(mean).ok();
            self.count = count;
            self.sum = totals.sum;
        }
        self.mean
    }
}
