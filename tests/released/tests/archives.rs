//! Finds and unpacks the archives that `record` and `record-replay` have written. `archives.txt` lists them, so that a
//! missing one fails its test.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::run;

const ARCHIVES: &str = include_str!("../archives.txt");
const RELEASES: &str = include_str!("../releases.txt");
const PACKAGE_FOLDER: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the archives of one kind, with either store, oldest first. Panics if there is none.
pub(crate) fn archives(kind: &str) -> Vec<PathBuf> {
    let names = [format!("{kind}.tar.gz"), format!("{kind}-segments.tar.gz")];
    let found: Vec<_> = listed_archives()
        .filter(|path| names.iter().any(|name| path.ends_with(name)))
        .collect();
    assert!(!found.is_empty(), "archives.txt has no archive {kind}");
    found
}

/// Returns the oldest archive of a kind.
pub(crate) fn archive_of_first_release(kind: &str) -> PathBuf {
    archives(kind).remove(0)
}

/// Unpacks the data folders of one cluster (`node1` and so on), and the output that was recorded for them.
pub(crate) fn unpack(archive: &Path) -> TempDir {
    println!("unpacking {}", archive.display());
    let folder = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    let (code, _, error) = run(tar.arg("-xzf").arg(archive).arg("-C").arg(folder.path()));
    assert_eq!(code, Some(0), "{error}");
    folder
}

fn listed_archives() -> impl Iterator<Item = PathBuf> {
    without_comments(ARCHIVES).map(|line| Path::new(PACKAGE_FOLDER).join(line))
}

/// Returns the folder with the archives of each commit in `releases.txt`, oldest first.
fn archive_folders() -> impl Iterator<Item = PathBuf> {
    without_comments(RELEASES).map(|line| {
        let name = line.split_whitespace().next().unwrap();
        Path::new(PACKAGE_FOLDER).join(name).join("folders")
    })
}

fn without_comments(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.starts_with('#'))
}

#[test]
fn the_list_has_exactly_the_recorded_archives() {
    let mut recorded = BTreeSet::new();
    for folder in archive_folders() {
        let files = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{folder:?}: {error}"));
        recorded.extend(files.map(|file| file.unwrap().path()));
    }

    let listed: BTreeSet<_> = listed_archives().collect();
    let differences: Vec<_> = recorded.symmetric_difference(&listed).collect();
    assert!(
        differences.is_empty(),
        "not recorded, or not in archives.txt: {differences:#?}"
    );
}

#[test]
fn the_current_release_has_every_kind_of_archive() {
    let folder = archive_folders().last().unwrap();
    for kind in [
        "backup",
        "bank",
        "documents",
        "documents-segments",
        "killed",
        "killed-segments",
        "members",
        "replay-database",
        "replay-memory",
        "snapshot",
    ] {
        let archive = folder.join(format!("{kind}.tar.gz"));
        assert!(archive.exists(), "{archive:?} is not recorded");
    }
}
