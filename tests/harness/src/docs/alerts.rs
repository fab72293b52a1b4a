//! Checks that `docs/alerts.md` has an entry for every health warning and every alert, that no urgent warning lacks
//! an alert, and that the severity of each alert matches its urgency.

use raft_actor::monitoring::{HealthWarning, WarningUrgency};

const PAGE: &str = include_str!("../../../../docs/alerts.md");
const RULES: &str = include_str!("../../../../deploy/alerts.yaml");

/// Whether the first column of a table in `text` has `name`.
fn has_entry(text: &str, name: &str) -> bool {
    let mut cells = text.lines().filter_map(|line| line.split('|').nth(1));
    cells.any(|cell| cell.contains(&format!("`{name}`")))
}

#[test]
fn every_health_warning_has_an_entry_and_an_urgent_one_has_exactly_one_alert() {
    for (kind, urgency) in HealthWarning::KINDS {
        let row = PAGE
            .lines()
            .find(|line| has_entry(line, kind))
            .unwrap_or_else(|| panic!("add {kind} to docs/alerts.md"));
        assert_eq!(row.split(" | ").nth(2), Some(urgency.as_str()), "{kind}");
        let selector = format!(
            "raft_health_warning{{urgency=\"{}\", kind!~\"",
            urgency.as_str()
        );
        let alerts = RULES.split("- alert: ").skip(1).filter(|rule| {
            let excluded = rule
                .split_once(&selector)
                .and_then(|(_, it)| it.split_once("\"} == 1"));
            has_entry(row, rule.lines().next().unwrap())
                || excluded.is_some_and(|(kinds, _)| kinds.split('|').all(|it| it != *kind))
        });
        let expected = usize::from(*urgency <= WarningUrgency::Today);
        assert_eq!(alerts.count(), expected, "the alerts for {kind}");
    }
}

#[test]
fn every_alert_points_to_its_entry() {
    let rules: Vec<_> = RULES.split("- alert: ").skip(1).collect();
    assert!(rules.len() >= 24);
    for rule in rules {
        let name = rule.lines().next().unwrap();
        let section = PAGE.split("\n## ").find(|it| has_entry(it, name));
        let heading = section.expect(name).lines().next().unwrap();
        let link = format!(
            "runbook: docs/alerts.md#{}",
            heading.to_lowercase().replace(' ', "-")
        );
        assert!(rule.contains(&link), "{name} needs `{link}`");
    }
}

#[test]
fn an_alert_is_critical_exactly_if_its_urgency_is_now() {
    for rule in RULES.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        for row in PAGE.lines().filter(|line| has_entry(line, name)) {
            let severity = match row.split(" | ").nth(2) {
                Some("now") => "critical",
                Some("today" | "wait") => "warning",
                other => panic!("{name} has the unknown urgency {other:?}"),
            };

            let label = format!("labels: {{ severity: {severity} }}");
            assert!(rule.contains(&label), "{name} needs `{label}`");
        }
    }
}
