//! Copies data folders.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

/// Copies a folder with its permissions. `to` may exist, and `from` may be in use.
pub fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    copy(from, to, false)
}

/// Like [`copy_folder`], but faster: the table files of RocksDB become hard links. RocksDB never changes them, and the
/// caller must not either.
pub fn copy_folder_linking_tables(from: &Path, to: &Path) -> Result<()> {
    copy(from, to, true)
}

fn copy(from: &Path, to: &Path, links_tables: bool) -> Result<()> {
    let failed = || format!("copy {} to {}", from.display(), to.display());
    let metadata = fs::metadata(from).with_context(failed)?;
    if metadata.is_dir() {
        fs::create_dir_all(to).with_context(failed)?;
        for entry in fs::read_dir(from).with_context(failed)? {
            let name = entry.with_context(failed)?.file_name();
            copy(&from.join(&name), &to.join(&name), links_tables)?;
        }
    } else if links_tables && from.extension().is_some_and(|it| it == "sst") {
        fs::hard_link(from, to).with_context(failed)?;
    } else if metadata.len() == 0 {
        // Windows does not allow reading a lock file that is in use.
        fs::write(to, []).with_context(failed)?;
    } else {
        fs::copy(from, to).with_context(failed)?;
    }
    fs::set_permissions(to, metadata.permissions()).with_context(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_linked_tables_are_shared_with_the_original() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::create_dir_all(path("original/db")).unwrap();
        fs::write(path("original/lock"), "").unwrap();
        let write = |text| {
            for file in ["original/db/1.sst", "original/db/2.log"] {
                fs::write(path(file), text).unwrap();
            }
        };
        write("old");
        copy_folder(&path("original"), &path("copy")).unwrap();
        copy_folder_linking_tables(&path("original"), &path("linked")).unwrap();
        write("new");
        for (file, text) in [
            ("copy/lock", ""),
            ("copy/db/1.sst", "old"),
            ("copy/db/2.log", "old"),
            ("linked/db/1.sst", "new"),
            ("linked/db/2.log", "old"),
        ] {
            assert_eq!(fs::read_to_string(path(file)).unwrap(), text, "{file}");
        }
    }
}
