//! Creates the data folder durably, restricts access to it, and locks it.
//!
//! Invariants:
//! - Once a folder is open, it is durable together with all its parent folders, and no other node is using it.
//! - A folder that contains unrelated files is not changed.

pub(crate) mod files;
pub(crate) mod limits;
pub(crate) mod mark;
mod outcomes;
mod reserve;
pub(crate) mod space;
pub(crate) mod state;
pub(crate) mod store;

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use raft_core::LogId;

use crate::{
    OpenError, StorageError, platform,
    snapshot::{
        files::{SnapshotFileId, SnapshotFiles},
        reader::SnapshotReader,
    },
};

/// The lock on this file shows that the folder is in use. The file is never deleted, because a lock on a deleted file
/// has no effect.
const LOCK: &str = "lock";
/// How often the lock is tried while another node holds it, whose process may be ending.
const MIN_LOCK_ATTEMPTS: usize = 5;
/// How often the lock is tried while it is only held by processes that check whether the folder is in use.
const MAX_LOCK_ATTEMPTS: usize = 250;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The name of the database's folder within the data folder.
pub(crate) const DATABASE: &str = "db";

/// A locked data folder. The lock is released when this is dropped, and when the process ends for any reason.
pub(crate) struct Folder {
    dir: PathBuf,
    /// The file that holds the folder's lock, or `None` if the folder is opened read-only.
    lock: Option<File>,
    /// The snapshots of a read-only folder. They are opened up front, because a running node may delete them.
    snapshots: BTreeMap<LogId, Arc<SnapshotReader>>,
}

impl Drop for Folder {
    fn drop(&mut self) {
        // Closing is not enough: a child process that another thread is starting shares the file until it runs its program.
        if let Some(lock) = &self.lock {
            let _ = lock.unlock();
        }
    }
}

impl Folder {
    /// Creates the folder if it is missing, and locks it.
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        if dir.is_empty() {
            return Err(OpenError::EmptyPath);
        }

        create_durably(dir)?;
        check_no_unrelated_file(dir)?;

        let path = dir.join(LOCK);
        let lock = files::private_file_options()
            .open(&path)
            .map_err(StorageError::io("open", &path))?;

        let mut locked = lock.try_lock();
        for attempts in 1..MAX_LOCK_ATTEMPTS {
            let is_blocked = matches!(locked, Err(TryLockError::WouldBlock));
            if !is_blocked || (attempts >= MIN_LOCK_ATTEMPTS && is_in_use(dir)) {
                break;
            }
            thread::sleep(LOCK_RETRY_DELAY);
            locked = lock.try_lock();
        }

        match locked {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let dir = dir.to_owned();
                return Err(OpenError::Locked { dir });
            }
            Err(error) => return Err(StorageError::io("lock", &path)(error.into()).into()),
        }

        Ok(Self {
            dir: dir.to_owned(),
            lock: Some(lock),
            snapshots: BTreeMap::new(),
        })
    }

    /// Opens a folder read-only, without locking it. A node may be writing to the folder.
    pub(crate) fn unlocked(dir: &Path) -> Self {
        let files = SnapshotFiles::new(dir, None, None);
        // Ignore a snapshot that cannot be opened now. The error is reported when that snapshot is needed.
        let open = |last| {
            let reader = SnapshotReader::open(&files.file(last)).ok()?;
            Some((last, Arc::new(reader)))
        };
        let snapshots = files.list().unwrap_or_default();

        Self {
            dir: dir.to_owned(),
            lock: None,
            snapshots: snapshots.into_iter().filter_map(open).collect(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn database_path(&self) -> PathBuf {
        self.dir.join(DATABASE)
    }

    pub(crate) fn snapshot_path(&self, last: LogId) -> PathBuf {
        SnapshotFiles::new(&self.dir, None, None).file(last)
    }

    /// Opens the snapshot to which the database refers, and checks its header and its trailer.
    pub(crate) fn snapshot(&self, id: SnapshotFileId) -> Result<Arc<SnapshotReader>, StorageError> {
        let source = match self.snapshots.get(&id.last) {
            Some(source) => Arc::clone(source),
            None => SnapshotReader::open(&self.snapshot_path(id.last))?.into(),
        };
        source.check_matches(&id)?;
        Ok(source)
    }

    /// Removes the access of other users to a data folder that was copied, unpacked or mounted with other permissions.
    pub(crate) fn restore_privacy(&self) -> Result<(), StorageError> {
        match restrict_access(&self.dir)? {
            OtherUsersAccess::None => {}
            OtherUsersAccess::Removed(mode) => {
                let dir = self.dir.display();
                tracing::info!(
                    "other users had access to data folder {dir}: changed its mode from {mode:o} to 700"
                );
            }
            // The data folder stays accessible to other users, so restrict the database folder. Earlier versions
            // created that folder with the permissions of its parent.
            OtherUsersAccess::Unchanged(_) => {
                restrict_access(&self.database_path())?;
            }
        }
        Ok(())
    }

    /// Removes the access of other users to a folder that becomes a data folder.
    ///
    /// A process can have write access to a folder that it does not own, like the root of a Kubernetes volume with
    /// `fsGroup`. It cannot change the mode of such a folder. In this case, the folder is used as it is, and a warning
    /// is logged. The files in it are private nevertheless: see [`make_database`](Self::make_database).
    pub(crate) fn make_private(&self) -> Result<(), StorageError> {
        if let OtherUsersAccess::Unchanged(mode) = restrict_access(&self.dir)?
            && mode & 0o022 != 0
        {
            let who = match mode & 0o002 {
                0 => "members of its group",
                _ => "all users",
            };
            tracing::warn!(
                "data folder {} belongs to another user, so its mode stays {mode:o}: {who} can delete the files in it, but \
                 not read them. To prevent this, use a subfolder",
                self.dir.display()
            );
        }
        Ok(())
    }

    /// Creates the folder of the database, which other users cannot access even if they can read the data folder.
    pub(crate) fn make_database(&self) -> Result<(), StorageError> {
        let database = self.database_path();
        create_private_folder(&database).map_err(StorageError::io("create", &database))
    }
}

/// Whether other users have access to a folder. The values are the folder's original permission bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OtherUsersAccess {
    /// Other users had no access.
    None,
    /// Other users had access, which was removed.
    Removed(u32),
    /// Other users still have access, because this process does not own the folder, or the file system does not
    /// support permissions.
    Unchanged(u32),
}

fn restrict_access(dir: &Path) -> Result<OtherUsersAccess, StorageError> {
    let mode = match fs::metadata(dir) {
        Ok(metadata) => platform::mode(&metadata).unwrap_or(0o700),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(OtherUsersAccess::None),
        Err(error) => return Err(StorageError::io("access", dir)(error)),
    };
    if mode & 0o077 == 0 {
        return Ok(OtherUsersAccess::None);
    }

    match platform::set_mode(dir, 0o700) {
        Ok(()) => Ok(OtherUsersAccess::Removed(mode)),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::PermissionDenied | ErrorKind::Unsupported
            ) =>
        {
            Ok(OtherUsersAccess::Unchanged(mode))
        }
        Err(error) => Err(StorageError::io("restrict access to", dir)(error)),
    }
}

/// Returns whether a path exists. Fails if that cannot be determined, for example because access is denied.
pub(crate) fn exists(path: &Path) -> io::Result<bool> {
    match path.try_exists() {
        // One component of the path is a regular file, so the path cannot exist.
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(false),
        found => found,
    }
}

/// Creates a folder that only the current user can access. An existing folder is left unchanged.
pub(crate) fn create_private_folder(dir: &Path) -> io::Result<()> {
    match platform::create_private_folder(dir) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => check_is_folder(dir),
        made => made,
    }
}

/// Checks that an existing path refers to a folder. If not, the error says what is there instead. The operating
/// system's error would only say that the path exists.
fn check_is_folder(dir: &Path) -> io::Result<()> {
    // Remove any trailing slash, which would cause a symbolic link to be followed.
    let dir = dir.components().as_path();
    match fs::metadata(dir) {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(_) => {
            let reason = "a file has this name";
            Err(io::Error::new(ErrorKind::NotADirectory, reason))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let target = fs::read_link(dir)?;
            let reason = format!("it is a link to {}, which does not exist", target.display());
            Err(io::Error::new(ErrorKind::NotFound, reason))
        }
        Err(error) => Err(error),
    }
}

/// Whether a process is using a data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FolderUse {
    /// No process is using the data folder.
    Free,
    /// A process is using the data folder. The value is the process id, if the operating system reports it.
    By(Option<u32>),
}

/// Returns which process is using a data folder. This call does not prevent a node from starting: it holds the lock
/// only for a moment, and a starting node retries.
///
/// # Errors
/// [`StorageError::Io`] if the current user has no access to the lock file.
pub fn folder_use(dir: &Path) -> Result<FolderUse, StorageError> {
    let path = dir.join(LOCK);
    let lock = match File::open(&path) {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(FolderUse::Free),
        Err(error) => return Err(StorageError::io("open", &path)(error)),
    };

    if let Some(process) = platform::lock_owner(&lock) {
        return Ok(FolderUse::By(Some(process)));
    }

    // The system's list of locks omits processes in other containers, and does not help on file systems that span
    // several devices. So test the lock itself.
    match lock.try_lock_shared() {
        Ok(()) => Ok(FolderUse::Free),
        Err(TryLockError::WouldBlock) => Ok(FolderUse::By(None)),
        Err(error) => Err(StorageError::io("access", &path)(error.into())),
    }
}

/// Returns true if a process is using the data folder, or if that cannot be determined.
pub(crate) fn is_in_use(dir: &Path) -> bool {
    !matches!(folder_use(dir), Ok(FolderUse::Free))
}

/// If the file system is read-only, returns the error that a node would get when it locks the folder.
///
/// Missing permissions are not reported, because the node may run as another user than this process.
pub(crate) fn read_only_error(dir: &Path) -> Option<StorageError> {
    platform::read_only_error(dir).map(StorageError::io("open", dir.join(LOCK)))
}

/// Creates the folder and its missing parents. Each of them is synced before anything is created in it.
fn create_durably(dir: &Path) -> Result<(), StorageError> {
    if dir.is_dir() {
        return sync_parent(dir);
    }

    if let Some(parent) = parent(dir) {
        create_durably(parent)?;
    }
    create_private_folder(dir).map_err(StorageError::io("create", dir))?;
    sync_folder(parent(dir).unwrap_or(Path::new("/")))
}

/// Creates the missing folders above `path`, durably.
#[doc(hidden)]
pub fn create_parents(path: &Path) -> Result<(), StorageError> {
    match parent(path) {
        Some(above) if !above.is_dir() => create_durably(above),
        _ => Ok(()),
    }
}

/// Syncs the parent of an existing folder, because the process that created the folder may have been killed before it
/// did so.
///
/// If this process cannot open the parent folder, it has not created anything in it. The same applies if the parent
/// folder cannot be synced, as on a read-only file system (squashfs, erofs) on which the data folder is the root of a
/// volume.
fn sync_parent(dir: &Path) -> Result<(), StorageError> {
    let above = parent(dir).unwrap_or(Path::new("/"));
    let synced = match platform::open_folder(above) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(()),
        opened => opened.and_then(|folder| platform::sync_all(&folder, above)),
    };
    match synced {
        Err(error) if !cannot_be_synced(&error) => {
            Err(StorageError::io("sync the parent folder of", dir)(error))
        }
        _ => Ok(()),
    }
}

/// Returns whether the file system does not support syncing folders, or does not need it.
fn cannot_be_synced(error: &io::Error) -> bool {
    platform::is_unsupported(error) || error.kind() == ErrorKind::ReadOnlyFilesystem
}

/// Returns the parent folder. The parent of a relative path like `a` is `.`.
pub(crate) fn parent(dir: &Path) -> Option<&Path> {
    let parent = dir.parent()?;
    Some(if parent.is_empty() {
        Path::new(".")
    } else {
        parent
    })
}

/// Makes the list of files in a folder durable.
pub(crate) fn sync_folder(dir: &Path) -> Result<(), StorageError> {
    platform::sync_folder(dir).map_err(StorageError::io("sync", dir))
}

/// Fails unless the folder is empty or a data folder.
pub(crate) fn check_no_unrelated_file(dir: &Path) -> Result<(), OpenError> {
    match find_unrelated_file(dir).map_err(StorageError::io("list", dir))? {
        Some(found) => Err(OpenError::NotEmpty {
            dir: dir.to_owned(),
            found,
        }),
        None => Ok(()),
    }
}

/// Returns a file which shows that the folder has another purpose, or `None` if the folder is empty or a data folder.
fn find_unrelated_file(dir: &Path) -> io::Result<Option<String>> {
    let mut unrelated = None;
    for file in fs::read_dir(dir)? {
        let name = file?.file_name().to_string_lossy().into_owned();
        if [LOCK, DATABASE, mark::FILE, mark::NEW_FILE].contains(&name.as_str()) {
            return Ok(None);
        }
        if !platform::SYSTEM_FILES.contains(&name.as_str()) {
            unrelated.get_or_insert(name);
        }
    }
    Ok(unrelated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_folder_is_created_privately_with_its_parents() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("a/b/c");
        let folder = Folder::open(&dir).unwrap();
        assert_eq!(folder.path(), dir);
        let mode = platform::mode(&fs::metadata(&dir).unwrap());
        assert_eq!(mode.map(|mode| mode & 0o777), cfg!(unix).then_some(0o700));
    }

    #[test]
    #[cfg(unix)]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn the_parent_folder_may_not_support_syncing() {
        use std::os::fd::AsRawFd;

        let temp = tempfile::tempdir().unwrap();
        let opened = File::open(temp.path()).unwrap();
        // Like folders on squashfs and erofs, those on procfs cannot be synced.
        let above = Path::new("/proc/self/fd");
        let error = sync_folder(above).unwrap_err();
        assert!(error.to_string().contains("Invalid argument"), "{error}");

        let dir = above.join(opened.as_raw_fd().to_string());
        drop(Folder::open(&dir).unwrap());
        assert!(temp.path().join(LOCK).exists());
    }

    #[test]
    fn a_folder_can_only_be_locked_once_at_a_time() {
        let temp = tempfile::tempdir().unwrap();
        let first = Folder::open(temp.path()).unwrap();
        let error = Folder::open(temp.path()).err().unwrap();
        assert!(
            matches!(&error, OpenError::Locked { dir } if dir == temp.path()),
            "{error}"
        );
        drop(first);
        Folder::open(temp.path()).unwrap();
    }

    #[test]
    fn a_starting_child_process_does_not_keep_the_lock() {
        let temp = tempfile::tempdir().unwrap();
        let folder = Folder::open(temp.path()).unwrap();
        // A child inherits such a duplicate.
        let _inherited = folder.lock.as_ref().unwrap().try_clone().unwrap();

        drop(folder);
        Folder::open(temp.path()).unwrap();
    }

    #[test]
    fn the_process_using_a_folder_is_found_without_blocking_a_node() {
        let temp = tempfile::tempdir().unwrap();
        assert_eq!(folder_use(temp.path()).unwrap(), FolderUse::Free);

        let held = Folder::open(temp.path()).unwrap();
        let user = folder_use(temp.path()).unwrap();
        assert!(
            user == FolderUse::By(Some(std::process::id())) || user == FolderUse::By(None),
            "{user:?}"
        );

        drop(held);
        assert_eq!(folder_use(temp.path()).unwrap(), FolderUse::Free);

        // A check can be slow, because its process can be paused while it holds the lock.
        let check = File::open(temp.path().join(LOCK)).unwrap();
        check.lock_shared().unwrap();
        thread::spawn(move || {
            thread::sleep(Duration::from_millis(500));
            drop(check);
        });
        drop(Folder::open(temp.path()).unwrap());

        // A node can start even while another thread checks continuously whether the folder is in use.
        let dir = temp.path().to_owned();
        let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let asked = stop.clone();
        let asking = thread::spawn(move || {
            while !asked.load(std::sync::atomic::Ordering::Relaxed) {
                folder_use(&dir).unwrap();
                thread::yield_now();
            }
        });

        for _ in 0..200 {
            drop(Folder::open(temp.path()).unwrap());
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        asking.join().unwrap();
    }

    #[test]
    fn a_folder_with_unrelated_files_is_not_changed() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join("thesis.tex"), "x").unwrap();
        let error = Folder::open(temp.path()).err().unwrap();
        assert!(
            matches!(&error, OpenError::NotEmpty { found, .. } if found == "thesis.tex"),
            "{error}"
        );
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }

    #[test]
    fn the_files_of_the_system_do_not_count_as_unrelated() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join(".DS_Store"), "x").unwrap();
        for name in ["lost+found", "System Volume Information"] {
            fs::create_dir(temp.path().join(name)).unwrap();
        }
        Folder::open(temp.path()).unwrap();
    }

    #[test]
    fn a_file_instead_of_the_folder_is_reported_with_its_path() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("file");
        fs::write(&dir, "x").unwrap();
        let error = Folder::open(&dir).err().unwrap().to_string();
        assert!(error.contains(dir.to_str().unwrap()), "{error}");
    }
}
