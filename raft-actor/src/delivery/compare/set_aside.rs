//! Saves a disputed state before it is replaced: as `set-aside/entry-N` in the data folder, in the format of the state
//! machine's snapshots. `N` is the last entry that the state includes. A damaged database cannot write a snapshot, so
//! its `entry-N` is a folder with the database's files.
//!
//! Invariant: what was saved is never changed or deleted.

use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use raft_core::LogIndex;
use raft_storage::{StateFolders, platform};

const FOLDER: &str = "set-aside";
const PARTIAL_NAME: &str = "unfinished";

/// The state to be saved.
pub(crate) enum SavedState<'a> {
    Snapshot(&'a mut dyn FnMut(&mut dyn Write) -> io::Result<()>),
    /// The files of the database, which is closed.
    Files,
}

/// Whether a state was set aside in this data folder.
pub(crate) fn exists(data_dir: &Path) -> bool {
    let Ok(files) = data_dir.join(FOLDER).read_dir() else {
        return false;
    };
    files.flatten().any(|file| file.file_name() != PARTIAL_NAME)
}

/// Saves the state after the entry at `index`. Blocks until it is durable.
pub(crate) fn save(data_dir: &Path, index: LogIndex, state: SavedState<'_>) -> io::Result<()> {
    let folder = data_dir.join(FOLDER);
    let partial = folder.join(PARTIAL_NAME);
    let remove_partial = || {
        if fs::remove_file(&partial).is_err() {
            let _ = fs::remove_dir_all(&partial);
        }
    };
    fs::create_dir_all(&folder)?;
    remove_partial();

    let written = match state {
        SavedState::Snapshot(write) => platform::file_options(0o600)
            .write(true)
            .create_new(true)
            .open(&partial)
            .and_then(|file| write_and_sync(file, write)),
        SavedState::Files => StateFolders::new(data_dir)
            .copy_current(&partial)
            .map_err(io::Error::other),
    };
    if let Err(error) = written {
        remove_partial();
        return Err(error);
    }

    // An earlier attempt or an older release may have saved another state under the same index.
    let mut path = folder.join(format!("entry-{index}"));
    for number in 2.. {
        if !path.try_exists()? {
            break;
        }
        path.set_extension(u32::to_string(&number));
    }

    fs::rename(&partial, &path)?;
    platform::sync_folder(&folder)?;
    platform::sync_folder(data_dir)?;
    tracing::warn!("saved this node's state as {}", path.display());
    Ok(())
}

fn write_and_sync(
    file: fs::File,
    write: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = BufWriter::new(file);
    write(&mut file)?;
    file.into_inner()?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_state_is_never_overwritten_and_an_incomplete_one_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join(FOLDER);
        fs::create_dir_all(folder.join(PARTIAL_NAME)).unwrap();
        assert!(!exists(dir.path()));

        for state in ["first", "second"] {
            let write = &mut |to: &mut dyn Write| to.write_all(state.as_bytes());
            save(dir.path(), LogIndex(7), SavedState::Snapshot(write)).unwrap();
        }
        let saved =
            ["entry-7", "entry-7.2"].map(|name| fs::read_to_string(folder.join(name)).unwrap());
        assert!(exists(dir.path()) && saved == ["first", "second"]);
    }

    /// Linux accepts writes to `/dev/null`, but no sync.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_state_that_cannot_be_synced_is_not_saved() {
        let file = fs::File::create("/dev/null").unwrap();
        let error = write_and_sync(file, &mut |to| to.write_all(b"state")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
