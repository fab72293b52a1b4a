//! The warnings in the status: those of all members, and why a listed node has no leader.

use std::collections::BTreeMap;

use clap::ValueEnum as _;
use raft_http::wire::{MemberState, WarningDetails};
use serde_json::{Value, json};

use super::args::Urgency;
use super::nodes::Cluster;

/// What the listed nodes know about the warnings in their cluster.
pub(super) struct Warnings<'a> {
    /// Each warning with the ids of the nodes that have it, in the order of the texts.
    known: Vec<(&'a WarningDetails, Vec<&'a str>)>,
    /// The members that can be reached, but whose warnings no listed node knows.
    unknown: Vec<&'a str>,
}

impl<'a> Warnings<'a> {
    pub(super) fn of(cluster: &'a Cluster<'_>) -> Self {
        let reports = cluster.0.iter().map(|(_, report)| report);

        // A node's own report is newer than what the others know about it, so it comes last.
        let mut by_node = BTreeMap::new();
        for member in reports.clone().flat_map(|report| &report.members) {
            if let Some(warnings) = &member.warnings {
                by_node.insert(member.id.as_str(), warnings);
            }
        }
        for report in reports {
            by_node.insert(report.node.id.as_str(), &report.node.warning_details);
        }

        let unknown = cluster
            .report()
            .members
            .iter()
            .filter(|member| member.state != MemberState::Unreachable)
            .map(|member| member.id.as_str())
            .filter(|id| !by_node.contains_key(id))
            .collect();

        let mut by_text = BTreeMap::new();
        for (id, warnings) in by_node {
            for warning in warnings {
                let (_, ids) = by_text
                    .entry(&warning.text)
                    .or_insert((warning, Vec::new()));
                ids.push(id);
            }
        }

        let mut known: Vec<_> = by_text.into_values().collect();
        for (_, ids) in &mut known {
            ids.sort_by_key(|id| (id.len(), *id));
        }
        Self { known, unknown }
    }

    /// Whether a warning is at least as urgent as `threshold`. An unknown urgency counts as the highest.
    pub(super) fn reach(&self, threshold: Urgency) -> bool {
        self.known.iter().any(|(warning, _)| {
            Urgency::from_str(&warning.urgency, false).unwrap_or(Urgency::Now) <= threshold
        })
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let describe = |(warning, ids): &(&WarningDetails, Vec<&str>)| {
            format!(
                "Warning from {}: {} ({}, urgency: {})",
                name_nodes(ids),
                warning.text,
                warning.kind,
                warning.urgency
            )
        };

        let mut lines: Vec<_> = self.known.iter().map(describe).collect();
        if !self.unknown.is_empty() {
            lines.push(format!(
                "The warnings of {} are unknown. A node tells them if you list its URL.",
                name_nodes(&self.unknown)
            ));
        }
        lines
    }

    /// Adds the fields about warnings to the JSON of the status.
    pub(super) fn add_to(&self, status: &mut Value) {
        let details = self.known.iter().map(|(warning, ids)| {
            json!({ "kind": warning.kind, "urgency": warning.urgency, "text": warning.text, "nodes": ids })
        });
        let by_text = self
            .known
            .iter()
            .map(|(warning, ids)| (warning.text.as_str(), ids.clone()));

        status["warnings"] = by_text.collect();
        status["warning_details"] = details.collect();
        status["warnings_unknown"] = json!(self.unknown);
    }

    /// Returns which node has which kind of warning. Unlike the texts, this does not change with each second.
    pub(super) fn kinds(&self) -> Value {
        let mut kinds: Vec<_> = self
            .known
            .iter()
            .flat_map(|(warning, ids)| ids.iter().map(|id| (*id, warning.kind.as_str())))
            .collect();
        kinds.sort_unstable();
        json!([kinds, self.unknown])
    }
}

/// Returns a line for each listed node that has no leader, with that node's reason and advice.
pub(super) fn describe_missing_leaders(cluster: &Cluster<'_>) -> Vec<String> {
    let lines = cluster.0.iter().filter_map(|(_, report)| {
        let why = report.node.missing_leader.as_ref()?;
        Some(format!("Node {} reports: {why}", report.node.id))
    });
    lines.collect()
}

fn name_nodes(ids: &[&str]) -> String {
    let plural = if ids.len() == 1 { "" } else { "s" };
    format!("node{plural} {}", ids.join(", "))
}
