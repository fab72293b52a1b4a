//! The [text format] of Prometheus, version 0.0.4.
//!
//! Invariants: each metric has its description once, followed by all of its values. Metrics without values are left
//! out.
//!
//! [text format]: https://prometheus.io/docs/instrumenting/exposition_formats/

use std::fmt::{self, Display, Formatter, Write};
use std::sync::atomic::Ordering;

use super::histogram::{Buckets, HistogramTotals};
use super::registry::SeriesValues;
use super::{ALL, Kind, Metric};

/// Formats labels as the comma-separated list that appears between the braces after a metric's name.
pub(super) fn format_labels(labels: &[(&'static str, String)]) -> String {
    let label = |(key, value): &(&'static str, String)| {
        let value = value
            .replace('\\', r"\\")
            .replace('\n', r"\n")
            .replace('"', "\\\"");
        format!("{key}=\"{value}\"")
    };
    labels.iter().map(label).collect::<Vec<_>>().join(",")
}

impl Display for SeriesValues {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for metric in ALL {
            let name = metric.name;
            match metric.kind {
                Kind::Counter => {
                    for (labels, count) in write_header(f, metric, self.counters.get(name))? {
                        writeln!(f, "{name}{{{labels}}} {}", count.load(Ordering::Relaxed))?;
                    }
                }
                Kind::Gauge => {
                    for (labels, bits) in write_header(f, metric, self.gauges.get(name))? {
                        let value = f64::from_bits(bits.load(Ordering::Relaxed));
                        writeln!(f, "{name}{{{labels}}} {}", PrometheusFloat(value))?;
                    }
                }
                Kind::Histogram => {
                    for (labels, buckets) in write_header(f, metric, self.histograms.get(name))? {
                        write_histogram(f, name, labels, buckets)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Writes the `HELP` and `TYPE` lines if the metric has values, and returns the values.
fn write_header<T: IntoIterator>(
    f: &mut Formatter<'_>,
    metric: &Metric,
    values: Option<T>,
) -> Result<impl Iterator<Item = T::Item> + use<T>, fmt::Error> {
    if values.is_some() {
        let Metric { name, meaning, .. } = metric;
        let meaning = meaning.replace('\\', r"\\").replace('\n', r"\n");
        let kind = match metric.kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        writeln!(f, "# HELP {name} {meaning}\n# TYPE {name} {kind}")?;
    }

    Ok(values.into_iter().flatten())
}

fn write_histogram(f: &mut impl Write, name: &str, labels: &str, buckets: &Buckets) -> fmt::Result {
    let HistogramTotals { buckets, sum } = buckets.totals();
    for (limit, count) in &buckets {
        let limit = PrometheusFloat(*limit);
        writeln!(f, "{name}_bucket{{{labels},le=\"{limit}\"}} {count}")?;
    }

    let count = buckets.last().map_or(0, |(_, count)| *count);
    writeln!(f, "{name}_sum{{{labels}}} {}", PrometheusFloat(sum))?;
    writeln!(f, "{name}_count{{{labels}}} {count}")
}

/// A float that is displayed in the Prometheus text format.
struct PrometheusFloat(f64);

impl Display for PrometheusFloat {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            f64::INFINITY => f.write_str("+Inf"),
            f64::NEG_INFINITY => f.write_str("-Inf"),
            // NaN needs no special case, because Rust formats it as Prometheus expects.
            number => write!(f, "{number}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_core::NodeId;

    use super::super::registry::Registry;
    use super::*;

    #[test]
    fn counters_and_gauges_are_written_in_the_text_format() {
        let registry = Registry::new(NodeId(7));
        let voters = registry.gauge("raft_voters", &[]);
        voters.set(3.0);
        registry.gauge("raft_failure_tolerance", &[]).set(f64::NAN);
        let left = registry.gauge("raft_tls_certificate_left_seconds", &[]);
        left.set(f64::INFINITY);
        for outcome in ["committed", "busy"] {
            registry
                .counter("raft_proposals_total", &[("outcome", outcome)])
                .increment(2);
        }

        let expected = r#"# HELP raft_proposals_total answered proposals
# TYPE raft_proposals_total counter
raft_proposals_total{node="7",outcome="busy"} 2
raft_proposals_total{node="7",outcome="committed"} 2
# HELP raft_tls_certificate_left_seconds remaining validity
# TYPE raft_tls_certificate_left_seconds gauge
raft_tls_certificate_left_seconds{node="7"} +Inf
# HELP raft_failure_tolerance how many
# TYPE raft_failure_tolerance gauge
raft_failure_tolerance{node="7"} NaN
# HELP raft_voters voters in
# TYPE raft_voters gauge
raft_voters{node="7"} 3
"#;

        let text = registry.render();
        assert_eq!(text.lines().count(), expected.lines().count(), "{text}");
        for (line, expected) in text.lines().zip(expected.lines()) {
            // Only the beginning of each description is compared.
            let is_equal = if line.starts_with("# HELP") {
                line.starts_with(expected)
            } else {
                line == expected
            };
            assert!(is_equal, "{line} instead of {expected}");
        }
    }

    #[test]
    fn a_histogram_has_cumulative_buckets() {
        let registry = Registry::new(NodeId(1));
        let durations = registry.histogram("raft_apply_duration_seconds", &[]);
        for millis in [1, 30, 60_000] {
            durations.record(Duration::from_millis(millis));
        }

        let text = registry.render();
        for expected in [
            "_bucket{node=\"1\",le=\"0.0005\"} 0\n",
            "_bucket{node=\"1\",le=\"0.001\"} 1\n",
            "_bucket{node=\"1\",le=\"0.025\"} 1\n",
            "_bucket{node=\"1\",le=\"0.05\"} 2\n",
            "_bucket{node=\"1\",le=\"10\"} 2\n",
            "_bucket{node=\"1\",le=\"+Inf\"} 3\n",
            "_sum{node=\"1\"} 60.031\n",
            "_count{node=\"1\"} 3\n",
        ] {
            let expected = format!("raft_apply_duration_seconds{expected}");
            assert!(text.contains(&expected), "{expected} is not in {text}");
        }
    }

    #[test]
    fn labels_are_escaped() {
        let value = |value: &str| vec![("node", "1".to_owned()), ("reason", value.to_owned())];
        assert_eq!(format_labels(&value("lost")), r#"node="1",reason="lost""#);
        let expected = r#"node="1",reason="C:\\n \"a\"\n""#;
        assert_eq!(format_labels(&value("C:\\n \"a\"\n")), expected);
    }
}
