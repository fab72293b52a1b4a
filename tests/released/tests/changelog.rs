//! The table at the top of the changelog agrees with the list of releases.

use harness::releases::Release;

#[test]
fn the_changelog_says_for_each_release_whether_you_can_roll_back() {
    let changelog = include_str!("../../../CHANGELOG.md");
    for release in Release::all() {
        let answer = match release.needs_switch() {
            true => "Only before",
            false => "Yes",
        };
        let row = format!(
            "\n| {} | {} | **{answer}",
            release.name, release.library_version
        );
        assert!(changelog.contains(&row), "CHANGELOG.md lacks the row {row}");
    }
}
