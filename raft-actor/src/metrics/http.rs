//! The series that raft-http updates. They are in the node's registry, so that every exporter has them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use super::registry::{Counter, Histogram, Registry};

type RouteSeries = BTreeMap<(&'static str, u16), (Counter, Histogram)>;

/// The metrics of an HTTP server.
pub struct HttpMetrics {
    registry: Registry,
    /// The series of each route, by method and status. Looking them up in the registry would be slow.
    routes: Mutex<BTreeMap<String, RouteSeries>>,
}

impl HttpMetrics {
    pub(crate) fn new(registry: Registry) -> Self {
        Self {
            registry,
            routes: Mutex::default(),
        }
    }

    /// Counts a request. The caller must limit the number of different methods and routes.
    pub fn record_request(&self, method: &'static str, route: &str, status: u16, took: Duration) {
        let register = || {
            let labels = [
                ("method", method),
                ("route", route),
                ("status", &status.to_string()),
            ];
            let count = self.registry.counter("raft_http_requests_total", &labels);
            let durations = self
                .registry
                .histogram("raft_http_request_duration_seconds", &labels[..2]);
            (count, durations)
        };

        let mut routes = raft_net::lock(&self.routes);
        let series = match routes.get_mut(route) {
            Some(series) => series,
            None => routes.entry(route.to_owned()).or_default(),
        };
        let (count, durations) = series.entry((method, status)).or_insert_with(register);

        count.increment(1);
        durations.record(took);
    }

    /// Sets the gauge `name`.
    pub fn set(&self, name: &'static str, value: u64) {
        self.registry.gauge(name, &[]).set_count(value);
    }
}
