//! The table at the top of `docs/upgrade-early.md` agrees with the list of releases.

use harness::releases::Release;

#[test]
fn the_table_says_for_each_release_whether_you_can_roll_back() {
    let page = include_str!("../../../docs/upgrade-early.md");
    for release in Release::all() {
        let answer = match release.needs_switch() {
            true => "Only before",
            false => "Yes",
        };
        let row = format!(
            "\n| {} | {} | **{answer}",
            release.name, release.library_version
        );
        assert!(page.contains(&row), "upgrade-early.md lacks the row {row}");
    }
}
