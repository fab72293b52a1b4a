//! Saves a disputed state before it is replaced: as `set-aside/entry-N` in the data folder, in the format of the state
//! machine's snapshots. `N` is the entry at which the difference was found.
//!
//! Invariants:
//! - A complete file is never changed or deleted.
//! - While `set-aside` holds the file of an earlier dispute, a node does not rebuild its state without an operator. So
//!   a state machine that is not deterministic causes no endless rebuilds, and cannot fill the disk.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use raft_core::LogIndex;
use raft_storage::platform;

const FOLDER: &str = "set-aside";
const PARTIAL_FILE: &str = "unfinished";

/// Asks the applier to save the state.
pub(crate) struct SetAside {
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) index: LogIndex,
    /// Whether the state is replaced even if an earlier one was set aside, or if there is no data folder.
    pub(crate) is_required: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SetAsideError {
    #[error(
        "this node has no data folder. To discard the state, run `raftctl compare --trust` with a correct node"
    )]
    NoFolder,
    #[error(
        "`{FOLDER}` in its data folder has an earlier state, so this node has differed before. Correct the cause, and \
         then move that folder away"
    )]
    Occupied,
    #[error("{0}. Correct that and restart this node, or replace it")]
    Write(#[from] io::Error),
}

/// Whether a state was set aside in this data folder.
pub(crate) fn exists(data_dir: &Path) -> bool {
    let mut files = data_dir
        .join(FOLDER)
        .read_dir()
        .into_iter()
        .flatten()
        .flatten();
    files.any(|file| file.file_name() != PARTIAL_FILE)
}

impl SetAside {
    /// Saves the output of `write`, unless the file already exists from before a restart. Blocks until the file is
    /// durable.
    pub(crate) fn run(
        &self,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), SetAsideError> {
        let Some(data_dir) = &self.data_dir else {
            return self
                .is_required
                .then_some(())
                .ok_or(SetAsideError::NoFolder);
        };
        let folder = data_dir.join(FOLDER);
        let (partial, path) = (
            folder.join(PARTIAL_FILE),
            folder.join(format!("entry-{}", self.index)),
        );
        if !path.try_exists()? {
            if !self.is_required && exists(data_dir) {
                return Err(SetAsideError::Occupied);
            }
            std::fs::create_dir_all(&folder)?;
            let written = platform::file_options(0o600)
                .write(true)
                .create(true)
                .truncate(true)
                .open(&partial)
                .and_then(|file| {
                    let mut file = BufWriter::new(file);
                    write(&mut file)?;
                    file.into_inner()?.sync_all()
                });
            written.inspect_err(|_| drop(std::fs::remove_file(&partial)))?;
            std::fs::rename(partial, &path)?;
            tracing::warn!("saved this node's state as {}", path.display());
        }
        platform::sync_folder(&folder)?;
        Ok(platform::sync_folder(data_dir)?)
    }
}
