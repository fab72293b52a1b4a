//! Checks that `docs/alerts.md` has an entry for every health warning and every alert.

const PAGE: &str = include_str!("../../../../docs/alerts.md");

/// Whether the first column of a table in `text` has `name`.
fn has_entry(text: &str, name: &str) -> bool {
    let mut cells = text.lines().filter_map(|line| line.split('|').nth(1));
    cells.any(|cell| cell.contains(&format!("`{name}`")))
}

#[test]
fn every_health_warning_has_an_entry() {
    let source = include_str!("../../../../raft-actor/src/message/health.rs");
    let variants = source.split("pub enum HealthWarning {").nth(1).unwrap();
    let lines = variants.lines().take_while(|line| *line != "}");
    let names = lines.filter_map(|line| line.strip_prefix("    ")?.split([' ', ',', '(']).next());
    let names = Vec::from_iter(names.filter(|name| name.starts_with(char::is_uppercase)));
    assert!(names.len() >= 16, "{names:?}");
    for name in names {
        assert!(has_entry(PAGE, name), "add {name} to docs/alerts.md");
    }
}

#[test]
fn every_alert_points_to_its_entry() {
    let rules = include_str!("../../../../deploy/alerts.yaml");
    let rules = Vec::from_iter(rules.split("- alert: ").skip(1));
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
