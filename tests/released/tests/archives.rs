//! Finds and unpacks what `record` has written for each release.

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::releases::Release;
use tempfile::TempDir;

use crate::run;

/// The folder with the recordings of a release.
pub(crate) fn folder_of(release: Release) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(release.name)
}

/// Returns the archives of one kind, with either store, of every release that `has_kind`. Panics if one of these
/// releases has none.
pub(crate) fn archives(kind: &str, has_kind: fn(Release) -> bool) -> Vec<(Release, PathBuf)> {
    let mut all = Vec::new();
    for release in Release::all().filter(|release| has_kind(*release)) {
        let paths = ["", "-segments"]
            .map(|store| folder_of(release).join(format!("folders/{kind}{store}.tar.gz")));
        let found = Vec::from_iter(paths.into_iter().filter(|path| path.exists()));
        assert!(
            !found.is_empty(),
            "a recording is missing: run tests/released/record {} {kind}",
            release.name
        );
        all.extend(found.into_iter().map(|path| (release, path)));
    }
    all
}

/// Returns the archive of a kind that was recorded only once.
pub(crate) fn archive_of_first_release(kind: &str) -> PathBuf {
    archives(kind, |release| Release::all().next() == Some(release))
        .remove(0)
        .1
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
