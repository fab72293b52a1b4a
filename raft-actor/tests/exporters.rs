//! Tests that a node's `Raft` handle and the Prometheus exporter return the same metrics. This is a separate test
//! program, because a process has only one metrics recorder.

#![allow(clippy::unwrap_used)]

#[path = "node/support/mod.rs"]
mod support;

use std::collections::{BTreeMap, BTreeSet};

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use raft_actor::messages::GetMetrics;
use raft_actor::metrics::ALL;

use crate::support::{Cluster, Requests, TestCa, wait_for};

/// Metrics parsed from the Prometheus text format. Parsing also checks the rules of that format.
#[derive(Clone, Debug, Default, PartialEq)]
struct MetricsPage {
    /// The type and the help text of each metric, keyed by the metric's name.
    descriptions: BTreeMap<String, (String, String)>,
    /// The value of each series, keyed by its name and its ordered labels.
    values: BTreeMap<(String, Vec<String>), f64>,
}

impl MetricsPage {
    /// Parses the Prometheus text, and keeps the metrics of `node`.
    fn parse(text: &str, node: u64) -> Self {
        let mut page = Self::default();
        let mut last_help = None;
        let mut current = String::new();
        assert!(text.is_empty() || text.ends_with('\n'));
        for line in text.lines().filter(|line| !line.is_empty()) {
            if let Some(help) = line.strip_prefix("# HELP ") {
                last_help = help.split_once(' ');
            } else if let Some(kind) = line.strip_prefix("# TYPE ") {
                let (name, kind) = kind.split_once(' ').unwrap();
                let (described, meaning) = last_help.take().unwrap();
                assert_eq!(described, name);
                let description = (kind.to_owned(), meaning.to_owned());
                let before = page.descriptions.insert(name.to_owned(), description);
                assert_eq!(before, None, "{name} is described twice");
                name.clone_into(&mut current);
            } else {
                page.parse_value(line, &current);
            }
        }
        let node = format!("node=\"{node}\"");
        page.values.retain(|(_, labels), _| labels.contains(&node));
        page.check_histograms();
        page
    }

    fn parse_value(&mut self, line: &str, metric: &str) {
        let (name, rest) = line.split_once('{').unwrap();
        let (labels, value) = rest.split_once("} ").unwrap();
        let suffixes: &[_] = match &*self.descriptions[metric].0 {
            "histogram" => &["_bucket", "_sum", "_count"],
            _ => &[""],
        };
        assert!(
            suffixes.contains(&name.strip_prefix(metric).unwrap()),
            "{line}"
        );
        let mut labels: Vec<_> = labels.split(',').map(str::to_owned).collect();
        for label in &labels {
            let (_, value) = label.split_once("=\"").unwrap();
            let value = value.strip_suffix('"').unwrap();
            assert!(!value.contains(['"', '\\']), "{line}");
        }
        labels.sort();
        let key = (name.to_owned(), labels);
        let before = self.values.insert(key, value.parse().unwrap());
        assert_eq!(before, None, "{line} is there twice");
    }

    /// Checks that the buckets of each histogram are cumulative, and that the last bucket counts all observations.
    fn check_histograms(&self) {
        let histograms = self
            .descriptions
            .iter()
            .filter(|(_, (kind, _))| kind == "histogram");
        for (name, _) in histograms {
            let mut buckets = Vec::new();
            for ((sample, labels), count) in &self.values {
                if *sample == format!("{name}_bucket") {
                    let limit: f64 = labels
                        .iter()
                        .find_map(|label| label.strip_prefix("le=\""))
                        .unwrap()
                        .trim_end_matches('"')
                        .parse()
                        .unwrap();
                    buckets.push((limit, *count));
                }
            }
            if buckets.is_empty() {
                continue;
            }
            buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
            assert!(
                buckets.is_sorted_by(|a, b| a.1 <= b.1),
                "{name}: {buckets:?}"
            );
            let count = self.sum_of(&format!("{name}_count"));
            assert_eq!(buckets.last(), Some(&(f64::INFINITY, count)), "{name}");
        }
    }

    /// Returns the sum over all series of the metric `name`.
    fn sum_of(&self, name: &str) -> f64 {
        self.values
            .iter()
            .filter(|((found, _), _)| found == name)
            .map(|(_, value)| value)
            .sum()
    }

    /// Whether `other` has all values of this page.
    fn is_part_of(&self, other: &Self) -> bool {
        let is_equal = |a: f64, b: f64| {
            // Sums of floats can differ slightly between exporters.
            a == b || a.is_nan() && b.is_nan() || (a - b).abs() <= 1e-9 * a.abs()
        };
        self.values.iter().all(|(key, value)| {
            other
                .values
                .get(key)
                .is_some_and(|other| is_equal(*value, *other))
        })
    }
}

fn install_exporter() -> PrometheusHandle {
    let seconds = Matcher::Suffix("_seconds".to_owned());
    let size = Matcher::Suffix("_size".to_owned());

    // The exporter uses a subset of the nodes' own histogram buckets, so that the bucket values can be compared.
    PrometheusBuilder::new()
        .set_buckets_for_metric(seconds, &[0.000_1, 0.001, 0.01, 0.1, 1.0, 10.0])
        .unwrap()
        .set_buckets_for_metric(size, &[1.0, 2.0, 8.0])
        .unwrap()
        .install_recorder()
        .unwrap()
}

#[actix::test]
async fn the_handle_and_the_exporter_have_the_same_metrics() {
    let exporter = install_exporter();
    let ca = TestCa::new();
    let nodes = Cluster::plain(2)
        .configure(|config| ca.enable_tls(config))
        .handles()
        .await;
    for node in &nodes {
        for _ in 0..10 {
            node.propose("x").await.unwrap();
        }
    }
    nodes[0].take_snapshot().await.unwrap();

    // Every metric is documented, and every documented metric exists.
    let documented: BTreeSet<_> = ALL
        .iter()
        .map(|metric| metric.name)
        .filter(|name| !name.starts_with("raft_http"))
        .collect();
    wait_for("all metrics", async || {
        let pages = [nodes[0].metrics(), exporter.render()];
        let has_all = |text: &String| {
            let page = MetricsPage::parse(text, 1);
            let names: BTreeSet<_> = page.descriptions.keys().map(String::as_str).collect();
            assert!(names.is_subset(&documented), "{names:?}");
            names == documented
        };
        pages.iter().all(has_all).then_some(())
    })
    .await;
    for (node, id) in nodes.iter().zip(1..) {
        let (text, page) = wait_for("a leader", async || {
            let text = node.addr().ask(GetMetrics).await;
            let page = MetricsPage::parse(&text, id);
            (page.sum_of("raft_has_leader") == 1.0).then_some((text, page))
        })
        .await;
        assert_eq!(page.sum_of("raft_proposal_duration_seconds_count"), 10.0);
        assert_eq!(
            page.sum_of("raft_tls_certificate_expiry_timestamp_seconds"),
            4_102_444_800.0
        );
        // The metrics of one node contain no series of the other node.
        assert!(MetricsPage::parse(&text, 3 - id).values.is_empty());
    }

    // Stop the nodes, so that the metrics no longer change while they are compared.
    for node in &nodes {
        node.shutdown().await.unwrap();
    }
    for (node, id) in nodes.iter().zip(1..) {
        // The last of the node's actors may stop a moment later.
        let own = wait_for("equal values", async || {
            let own = MetricsPage::parse(&node.metrics(), id);
            let is_equal = MetricsPage::parse(&exporter.render(), id).is_part_of(&own);
            let has_stopped =
                own.sum_of("raft_is_leader") + own.sum_of("raft_peer_connected") == 0.0;
            (has_stopped && is_equal).then_some(own)
        })
        .await;
        let exported = MetricsPage::parse(&exporter.render(), id);
        assert_eq!(exported.descriptions, own.descriptions);
        assert!(!exported.values.is_empty());
        assert_eq!(own.sum_of("raft_proposals_total"), 10.0);
    }
    assert_removed_member_gauges_are_nan(&exporter).await;
}

/// Exporters cannot delete a series, so the gauges of a removed member become NaN, for which no alert fires.
async fn assert_removed_member_gauges_are_nan(exporter: &PrometheusHandle) {
    let mut nodes = Cluster::plain(3).handles().await;
    let wait_for_gauges = async |expected: fn(&[f64]) -> bool| {
        wait_for("the gauges of node 3", async || {
            let page = MetricsPage::parse(&exporter.render(), 1);
            let gauges: Vec<_> = page
                .values
                .iter()
                .filter(|((name, labels), _)| {
                    labels.contains(&"peer=\"3\"".to_owned()) && !name.ends_with("_total")
                })
                .map(|(_, value)| *value)
                .collect();
            (!gauges.is_empty() && expected(&gauges)).then_some(())
        })
        .await;
    };
    nodes[2].propose("x").await.unwrap();
    wait_for_gauges(|gauges| gauges.contains(&1.0)).await;
    nodes.remove(2).leave().await.unwrap();
    wait_for_gauges(|gauges| gauges.iter().all(|value| value.is_nan())).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}
