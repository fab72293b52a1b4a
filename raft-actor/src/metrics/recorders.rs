//! Passes the metrics of a node to the recorders of the crate `metrics`.
//!
//! Each version of that crate has a recorder of its own, and an exporter installs only one of them. A node therefore
//! reports to both versions that exporters use.
//!
//! Invariant: metric handles are created only once. If no recorder is installed, they do nothing, and an update costs
//! one comparison per handle.

#[cfg(feature = "metrics-0-25")]
use ::metrics_0_25 as v0_25;

use super::{Kind, Metric};

/// The module that recorders see as the origin of the metrics.
const METRICS_TARGET: &str = "raft_actor::metrics";

/// Defines a handle that updates the same metric in the recorders of both supported versions of the crate `metrics`.
macro_rules! define_handle {
    ($name:ident, $register:ident, $($update:ident($value:ty)),+) => {
        pub(super) struct $name {
            v0_24: ::metrics::$name,
            #[cfg(feature = "metrics-0-25")]
            v0_25: v0_25::$name,
        }

        impl $name {
            pub(super) fn new(name: &'static str, labels: &[(&'static str, String)]) -> Self {
                Self {
                    v0_24: ::metrics::$register!(target: METRICS_TARGET, name, labels),
                    #[cfg(feature = "metrics-0-25")]
                    v0_25: v0_25::$register!(target: METRICS_TARGET, name, labels),
                }
            }

            $(pub(super) fn $update(&self, value: $value) {
                self.v0_24.$update(value);
                #[cfg(feature = "metrics-0-25")]
                self.v0_25.$update(value);
            })+
        }
    };
}

define_handle!(Counter, counter, increment(u64), absolute(u64));
define_handle!(Gauge, gauge, set(f64));
define_handle!(Histogram, histogram, record(f64));

/// Passes the description of a metric to the recorders.
pub(super) fn describe_metric(metric: &Metric) {
    let Metric {
        name,
        kind,
        unit,
        meaning,
        ..
    } = *metric;

    match kind {
        Kind::Counter => ::metrics::describe_counter!(name, unit, meaning),
        Kind::Gauge => ::metrics::describe_gauge!(name, unit, meaning),
        Kind::Histogram => ::metrics::describe_histogram!(name, unit, meaning),
    }

    #[cfg(feature = "metrics-0-25")]
    {
        let unit = v0_25::Unit::from_string(unit.as_str()).unwrap_or(v0_25::Unit::Count);
        match kind {
            Kind::Counter => v0_25::describe_counter!(name, unit, meaning),
            Kind::Gauge => v0_25::describe_gauge!(name, unit, meaning),
            Kind::Histogram => v0_25::describe_histogram!(name, unit, meaning),
        }
    }
}
