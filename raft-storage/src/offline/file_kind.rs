//! Recognises the files that are easily confused, so that an error can name the command that accepts the file.

use std::{fs::File, io::Read as _, path::Path};

/// What a file is, according to its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A file that a [`BackupStream`](super::BackupStream) has written.
    Backup,
    /// A snapshot from a data folder, or an export with checksums.
    Snapshot,
    /// An ordinary SQLite file.
    Sqlite,
}

impl FileKind {
    /// Returns the kind of the file at `path`, or `None` if the kind is unknown or the file cannot be read.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        // Opening a named pipe would block.
        if !path.is_file() {
            return None;
        }

        let mut file = File::open(path).ok()?;
        let mut start = [0; 8];
        file.read_exact(&mut start).ok()?;
        match &start {
            super::backup_file::MAGIC => Some(Self::Backup),
            crate::snapshot::format::MAGIC => Some(Self::Snapshot),
            b"SQLite f" => Some(Self::Sqlite),
            _ => None,
        }
    }

    /// Says what the file is and which commands accept it. The text is meant to end a sentence.
    #[must_use]
    pub fn advice(self) -> &'static str {
        match self {
            Self::Backup => {
                "it is a backup file. `raftctl backup FILE DIR` unpacks it into a data folder, from which you can read or \
                 export. `raftctl restore FILE DIR` creates a new cluster from it"
            }
            Self::Snapshot => {
                "it is a snapshot. To create a new cluster from it, run `raftctl extract FILE STATE`, and start a node \
                 with an empty data folder and `--cluster-start lead --first-state STATE`. To install it on a stopped \
                 member of its own cluster, run `raftctl snapshot import DIR FILE`"
            }
            Self::Sqlite => {
                "it is a SQLite database. To create a new cluster from it, start a node with an empty data folder and \
                 `--cluster-start lead --first-state FILE`, or with `Config::lead` and `Config::first_state`"
            }
        }
    }
}

/// A file that an earlier SQLite database has left behind. SQLite would combine it with a new database of that name.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} belongs to an earlier SQLite database of this name, and would corrupt a new one: use another file name",
    .0.display()
)]
pub struct SqliteLeftover(std::path::PathBuf);

impl SqliteLeftover {
    /// Checks that a new SQLite database can get the path `database`.
    ///
    /// # Errors
    /// A WAL, its index or a journal exists for this path.
    pub fn check(database: &Path) -> Result<(), Self> {
        for suffix in ["-wal", "-journal", "-shm"] {
            let mut path = database.as_os_str().to_owned();
            path.push(suffix);
            if Path::new(&path).symlink_metadata().is_ok() {
                return Err(Self(path.into()));
            }
        }
        Ok(())
    }
}
