//! Copies and deletes data folders, and writes private files.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result};

use crate::wait_until;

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
            let source = from.join(&name);
            let copied = copy(&source, &to.join(&name), links_tables);

            // A running node can delete a file after it was listed.
            if source.exists() {
                copied?;
            }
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

/// Deletes a folder in which a running node can still create or delete files.
#[track_caller]
pub fn remove_folder_in_use(folder: &Path) {
    let what = format!("the deletion of {}", folder.display());
    wait_until(what, || match fs::remove_dir_all(folder) {
        Ok(()) => true,
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => false,
        Err(error) => panic!("cannot delete {}: {error}", folder.display()),
    });
}

/// Writes a file that only its owner can read, as a node requires for secrets, keys and tokens.
///
/// # Panics
/// The file cannot be written.
pub fn write_private(path: impl AsRef<Path>, content: impl AsRef<[u8]>) {
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);

    let mut file = options.open(path).expect("cannot create a private file");
    file.write_all(content.as_ref())
        .expect("cannot write a private file");
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    const FILES: usize = 2000;

    #[test]
    fn a_folder_is_deleted_although_files_appear_in_it() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("data");
        let file = |number: usize| folder.join(number.to_string());
        fs::create_dir(&folder).unwrap();

        thread::scope(|scope| {
            scope.spawn(|| (0..FILES).try_for_each(|number| fs::write(file(number), [])));
            wait_until("the first files", || file(100).exists());
            remove_folder_in_use(&folder);
        });
        assert!(!folder.exists());
    }

    #[test]
    fn a_folder_is_copied_although_files_disappear_from_it() {
        let original = tempfile::tempdir().unwrap();
        let copy = tempfile::tempdir().unwrap();
        let file = |number: usize| original.path().join(number.to_string());
        for number in 0..=FILES {
            fs::write(file(number), "data").unwrap();
        }

        thread::scope(|scope| {
            scope.spawn(|| (1..=FILES).for_each(|number| fs::remove_file(file(number)).unwrap()));
            copy_folder(original.path(), copy.path()).unwrap();
        });
        assert_eq!(fs::read_to_string(copy.path().join("0")).unwrap(), "data");
    }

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
