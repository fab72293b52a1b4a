//! Files with a secret or a key that every user can read.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use tempfile::TempDir;

use super::NODE_1;
use super::tls::Pki;
use crate::{ClusterSecret, Tls};

fn set_mode(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Returns a folder that every user can enter, wherever `TMPDIR` is.
fn open_folder() -> TempDir {
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    set_mode(&folder, 0o711);
    folder
}

fn load(file: &Path) -> Result<Tls, String> {
    Tls::with_secret(ClusterSecret::File(file.to_owned())).map_err(|error| error.to_string())
}

#[test]
fn a_secret_is_refused_only_if_every_user_can_reach_and_read_it() {
    let outer = open_folder();
    let inner = outer.path().join("inner");
    let file = inner.join("cluster.secret");
    fs::create_dir(&inner).unwrap();
    fs::write(&file, "a".repeat(40)).unwrap();

    // The folder of a link does not protect its target, and does not expose it either.
    let links = [open_folder(), open_folder()];
    set_mode(&links[0], 0o700);
    let mut paths = vec![file.clone()];
    for folder in &links {
        let link = folder.path().join("link");
        symlink(&file, &link).unwrap();
        paths.push(link);
    }

    for (outer_mode, inner_mode, file_mode, is_refused) in [
        (0o711, 0o711, 0o604, true),
        (0o755, 0o755, 0o602, true),
        (0o755, 0o755, 0o640, false),
        (0o755, 0o750, 0o644, false),
        (0o700, 0o755, 0o644, false),
    ] {
        set_mode(&outer, outer_mode);
        set_mode(&inner, inner_mode);
        set_mode(&file, file_mode);

        for path in &paths {
            let error = load(path).err();
            let case = format!("{outer_mode:o} {inner_mode:o} {file_mode:o} {path:?}: {error:?}");
            assert_eq!(error.is_some(), is_refused, "{case}");
            assert!(
                error.is_none_or(|error| error.contains("chmod o-rw")),
                "{case}"
            );
        }
    }
}

#[test]
fn a_running_node_loads_a_secret_that_has_become_readable() {
    let folder = open_folder();
    let file = folder.path().join("cluster.secret");
    fs::write(&file, "a".repeat(40)).unwrap();
    set_mode(&file, 0o600);
    let tls = load(&file).unwrap();
    let first = tls.secret_fingerprints();

    set_mode(&file, 0o644);
    tls.check_files();
    assert_eq!(tls.exposed_file().as_ref(), Some(&file));

    fs::write(&file, "b".repeat(40)).unwrap();
    tls.check_files();
    assert_ne!(tls.secret_fingerprints(), first);

    set_mode(&file, 0o600);
    tls.check_files();
    assert_eq!(tls.exposed_file(), None);
}

#[test]
fn a_running_node_loads_another_ca_although_its_key_has_become_readable() {
    let pki = Pki::new();
    let tls = pki.tls(NODE_1);
    let files = pki.file_paths(NODE_1);

    let other = Pki::new();
    other.tls(NODE_1);
    let replacements = other.file_paths(NODE_1);
    fs::copy(replacements.ca, &files.ca).unwrap();
    fs::copy(replacements.cert, &files.cert).unwrap();
    fs::copy(replacements.key, &files.key).unwrap();
    set_mode(&files.key, 0o644);

    tls.check_files();
    assert_eq!(tls.stats().reloads, 1);
    assert_eq!(tls.exposed_file(), Some(files.key));
}
