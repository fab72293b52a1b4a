//! What differs between Linux, macOS and Windows. This module is public only for the other crates of this library.
//!
//! Invariants:
//! - A sync reaches the medium, or fails. `sync_data` and `sync_all` of the standard library call `F_FULLFSYNC` on
//!   Apple systems and `FlushFileBuffers` on Windows, and never fall back to a weaker call. For RocksDB, see
//!   `rocksdb_syncs_fully`.
//! - Every sync on which durability depends goes through this module, except those of RocksDB.
//! - The name of a deleted file is gone at once, and whoever has the file open can still read it.
//! - Lock files are empty and are never read, because a lock on Windows also prevents reading.

mod background_sync;

use std::{
    fs::File,
    io::{self, ErrorKind},
    path::Path,
    thread,
    time::{Duration, Instant},
};

#[cfg(test)]
use crate::sync_test::record as record_sync;
pub use background_sync::BackgroundSync;
pub use system::*;

/// Files and folders that a system creates by itself, even on an empty disk. The list is the same everywhere, because
/// containers and virtual machines see the folders of their host.
pub(crate) const SYSTEM_FILES: [&str; 11] = [
    "lost+found",
    ".DS_Store",
    ".DocumentRevisions-V100",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".Trashes",
    ".fseventsd",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Thumbs.db",
    "desktop.ini",
];

/// How long [`retry_open`] waits for a free file descriptor.
const DESCRIPTOR_TIMEOUT: Duration = Duration::from_secs(5);

/// Calls `open`, and repeats it for a few seconds while the process or the system has no free file descriptor.
pub(crate) fn retry_open<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let deadline = Instant::now() + DESCRIPTOR_TIMEOUT;
    loop {
        match open() {
            Err(error) if is_shortage(&error) && Instant::now() < deadline => {
                thread::sleep(Duration::from_millis(5));
            }
            opened => return opened,
        }
    }
}

/// Returns whether the error means that there is no free file descriptor.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(code) if SHORTAGE_CODES.contains(&code))
}

/// Removes a file from the page cache, so that the next reads reach the disk. Does nothing on other systems than Linux.
pub(crate) fn drop_cache(_file: &File) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(_file, 0, None, rustix::fs::Advice::DontNeed);
}

/// Makes the list of files in a folder durable.
pub fn sync_folder(dir: &Path) -> io::Result<()> {
    sync_all(&retry_open(|| open_folder(dir))?, dir)
}

/// Makes the content of the file at `path` durable. Tests use the path to check which files an operation syncs.
pub(crate) fn sync_data(file: &File, path: &Path) -> io::Result<()> {
    file.sync_data()?;
    record_sync(path);
    Ok(())
}

/// Like [`sync_data`], but includes all metadata.
pub(crate) fn sync_all(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    record_sync(path);
    Ok(())
}

#[cfg(not(test))]
fn record_sync(_path: &Path) {}

/// Returns whether the error means that the file system does not support the call.
pub(crate) fn is_unsupported(error: &io::Error) -> bool {
    match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::Unsupported => true,
        _ => error
            .raw_os_error()
            .is_some_and(|code| UNSUPPORTED_CODES.contains(&code)),
    }
}

/// Returns whether the syncs of this build's RocksDB reach the medium.
///
/// On Apple systems, they only reach the drive's cache, unless RocksDB is compiled with `-DHAVE_FULLFSYNC`. Its crate
/// does not set this flag, and no other crate can set it. An extra sync after each write would not be enough, because
/// RocksDB also relies on its own syncs when it deletes files. So this looks for the flag in the variables from which
/// the crate `cc` takes flags. `HOST_CXXFLAGS` and `TARGET_CXXFLAGS` do not count, because only a build script can
/// tell which of them applies.
pub(crate) fn rocksdb_syncs_fully() -> bool {
    #[cfg(test)]
    if crate::test_stores::LACKS_FULL_SYNC.get() {
        return false;
    }

    let [underscores, dashes] = match (std::env::consts::OS, std::env::consts::ARCH) {
        ("macos", "aarch64") => [
            option_env!("CXXFLAGS_aarch64_apple_darwin"),
            option_env!("CXXFLAGS_aarch64-apple-darwin"),
        ],
        ("macos", "x86_64") => [
            option_env!("CXXFLAGS_x86_64_apple_darwin"),
            option_env!("CXXFLAGS_x86_64-apple-darwin"),
        ],
        _ => [None, None],
    };
    let variables = [option_env!("CXXFLAGS"), underscores, dashes];
    syncs_fully(cfg!(target_vendor = "apple"), &variables)
}

/// Decides [`rocksdb_syncs_fully`]. `variables` contain the compiler's flags, of which a later one overrides an earlier
/// one.
fn syncs_fully(is_apple: bool, variables: &[Option<&str>]) -> bool {
    let last = variables
        .iter()
        .flatten()
        .flat_map(|flags| flags.split_whitespace())
        .filter_map(|flag| flag.split('=').next()?.strip_suffix("HAVE_FULLFSYNC"))
        .next_back();
    !is_apple || last == Some("-D")
}

/// Returns the process that the system lists as the owner of the lock. Only Linux has such a list.
#[cfg(not(target_os = "linux"))]
pub(crate) fn lock_owner(_lock: &File) -> Option<u32> {
    None
}

/// Returns the process that the system lists as the owner of the lock.
#[cfg(target_os = "linux")]
pub(crate) fn lock_owner(lock: &File) -> Option<u32> {
    use std::os::unix::fs::MetadataExt as _;

    let metadata = lock.metadata().ok()?;
    let device = metadata.dev();
    let inode = metadata.ino();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let file = format!("{major:02x}:{minor:02x}:{inode}");

    let list = std::fs::read_to_string("/proc/locks").ok()?;
    // A line looks like this: `1: FLOCK  ADVISORY  WRITE 4711 08:01:123456 0 EOF`
    list.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let ours = fields.next()? == "FLOCK" && fields.nth(1)? == "WRITE";
        let process = fields.next()?;
        if !ours || fields.next()? != file {
            return None;
        }
        process.parse().ok()
    })
}

/// Creates a file that has no name. On Linux, it is in memory.
#[cfg(feature = "fuzzing")]
pub(crate) fn anonymous_file() -> io::Result<File> {
    #[cfg(target_os = "linux")]
    let file = rustix::fs::memfd_create("fuzz", rustix::fs::MemfdFlags::CLOEXEC)?.into();
    #[cfg(not(target_os = "linux"))]
    let file = {
        let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let path = std::env::temp_dir().join(format!("raft-fuzz-{id}"));
        let file = File::create_new(&path)?;
        remove_file(&path)?;
        file
    };
    Ok(file)
}

#[cfg(unix)]
mod system {
    use std::{
        fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions},
        io,
        os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt},
        path::Path,
    };

    use rustix::{
        fs::{Access, CWD, RenameFlags},
        io::Errno,
        process::{Resource, Rlimit, getrlimit, setrlimit},
    };

    pub use std::fs::{remove_file, rename};
    pub(crate) use std::{fs::rename as rename_folder, os::unix::fs::FileExt};

    /// The errors with which file systems of macOS reject `F_FULLFSYNC` or the flags of a rename.
    pub(super) const UNSUPPORTED_CODES: [i32; 2] =
        [Errno::NOTSUP.raw_os_error(), Errno::NOTTY.raw_os_error()];
    pub(super) const SHORTAGE_CODES: [i32; 2] =
        [Errno::MFILE.raw_os_error(), Errno::NFILE.raw_os_error()];
    /// The limit of open files that macOS always accepts (`OPEN_MAX`). It can reject an infinite limit.
    const FINITE_FILES_LIMIT: u64 = 10_240;

    /// Returns the options to write to a file without truncating it. A missing file gets these permission bits.
    pub fn file_options(mode: u32) -> OpenOptions {
        let mut options = OpenOptions::new();
        options.write(true).create(true).mode(mode);
        options
    }

    /// Creates a folder that only the current user can access. Fails if the path exists.
    pub fn create_private_folder(dir: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(dir)
    }

    /// Returns the permission bits of a file or folder, if the system has them.
    pub fn mode(metadata: &Metadata) -> Option<u32> {
        Some(metadata.permissions().mode() & 0o7777)
    }

    pub(crate) fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
        fs::set_permissions(path, Permissions::from_mode(mode))
    }

    /// Opens a folder so that it can be synced.
    pub(crate) fn open_folder(dir: &Path) -> io::Result<File> {
        File::open(dir)
    }

    /// Identifies a file or folder by keeping it open, because a FUSE file system can change its inode number.
    /// Dropping this releases the `fcntl` locks that the process holds on the file.
    pub(crate) struct FileIdentity(File);

    impl FileIdentity {
        pub(crate) fn of(path: &Path) -> io::Result<Self> {
            super::retry_open(|| File::open(path)).map(Self)
        }

        /// Returns whether `path` leads to this file.
        pub(crate) fn is_at(&self, path: &Path) -> io::Result<bool> {
            let id = |found: Metadata| (found.dev(), found.ino());
            let compare =
                || -> io::Result<bool> { Ok(id(fs::metadata(path)?) == id(self.0.metadata()?)) };

            // Compare twice, because the inode number can change between the two calls.
            if compare()? {
                return Ok(true);
            }
            compare()
        }
    }

    /// Renames a file, and fails if the target exists.
    pub(crate) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
        rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?;
        Ok(())
    }

    /// Makes the content of `file` readable under the path `link`.
    #[cfg(any(feature = "rocksdb", feature = "fuzzing"))]
    pub(crate) fn link_for_reading(file: &Path, link: &Path) -> io::Result<()> {
        std::os::unix::fs::symlink(fs::canonicalize(file)?, link)
    }

    /// Returns the space that this user can still use on the disk of `dir`.
    pub fn free_bytes(dir: &Path) -> Option<u64> {
        let disk = rustix::fs::statvfs(dir).ok()?;
        // A FUSE file system that does not know its size reports zeros.
        (disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Returns the length of a file without its holes.
    pub(crate) fn stored_bytes(file: &Metadata) -> u64 {
        file.len().min(file.blocks().saturating_mul(512))
    }

    /// Returns the error of a write to `dir` if its file system is known to be read-only.
    pub(crate) fn read_only_error(dir: &Path) -> Option<io::Error> {
        let error = rustix::fs::access(dir, Access::WRITE_OK).err()?;
        (error == Errno::ROFS).then(|| error.into())
    }

    /// Returns how many files this process can have open, or `u64::MAX` if there is no limit.
    pub fn open_files_limit() -> u64 {
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
    }

    /// Raises the limit of open files as far as this user may. If that fails, the limit stays unchanged.
    pub(crate) fn raise_files_limit() {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let current = maximum.or(current.map(|limit| limit.max(FINITE_FILES_LIMIT)));
        let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
    }
}

#[cfg(windows)]
mod system {
    use std::{
        fs::{self, File, Metadata, OpenOptions},
        io::{self, ErrorKind},
        os::windows::fs::{FileExt as _, OpenOptionsExt},
        path::Path,
        thread,
        time::Duration,
    };

    /// `ERROR_INVALID_FUNCTION` and `ERROR_NOT_SUPPORTED`.
    pub(super) const UNSUPPORTED_CODES: [i32; 2] = [1, 50];
    /// `ERROR_TOO_MANY_OPEN_FILES`.
    pub(super) const SHORTAGE_CODES: [i32; 1] = [4];
    /// `ERROR_ACCESS_DENIED` and `ERROR_SHARING_VIOLATION`.
    const IN_USE_CODES: [i32; 2] = [5, 32];
    /// The extension of a file that is being deleted.
    const DELETED: &str = "raft-deleted";
    /// For a folder, this is the right to create subfolders.
    const FILE_APPEND_DATA: u32 = 4;
    /// Without this flag, a folder cannot be opened.
    const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

    /// The positional reads and writes of Unix. Unlike those, these move the cursor, so do not rely on it afterwards.
    pub(crate) trait FileExt {
        fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;
        fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()>;
    }

    impl FileExt for File {
        fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
            io::Read::read_exact(&mut FileAt(self, at), bytes)
        }

        fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
            io::Write::write_all(&mut FileAt(self, at), bytes)
        }
    }

    /// A file with a position of its own, which other threads cannot move.
    struct FileAt<'f>(&'f File, u64);

    impl io::Read for FileAt<'_> {
        fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
            let count = self.0.seek_read(bytes, self.1)?;
            self.1 += count as u64;
            Ok(count)
        }
    }

    impl io::Write for FileAt<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = self.0.seek_write(bytes, self.1)?;
            self.1 += count as u64;
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns the options to open a file for writing. A missing file inherits the access list of its folder.
    pub fn file_options(_mode: u32) -> OpenOptions {
        let mut options = OpenOptions::new();
        options.write(true).create(true);
        options
    }

    /// Creates a folder, which inherits the access list of its parent. Fails if the path exists.
    pub fn create_private_folder(dir: &Path) -> io::Result<()> {
        fs::create_dir(dir)
    }

    /// Returns `None`, because Windows has no permission bits.
    pub fn mode(_metadata: &Metadata) -> Option<u32> {
        None
    }

    pub(crate) fn set_mode(_path: &Path, _mode: u32) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    /// A sync needs the right to write or to append, even for a folder. In `C:\`, users have only the second.
    pub(crate) fn open_folder(dir: &Path) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
        options
            .open(dir)
            .or_else(|_| options.access_mode(FILE_APPEND_DATA).open(dir))
    }

    /// Identifies a file or folder by the numbers of its volume and its file.
    pub(crate) struct FileIdentity((u64, u64));

    impl FileIdentity {
        pub(crate) fn of(path: &Path) -> io::Result<Self> {
            file_id(path).map(Self)
        }

        pub(crate) fn is_at(&self, path: &Path) -> io::Result<bool> {
            Ok(file_id(path)? == self.0)
        }
    }

    fn file_id(path: &Path) -> io::Result<(u64, u64)> {
        // Ask for no access, because RocksDB does not share its lock file.
        let mut options = OpenOptions::new();
        options.access_mode(0);
        let file = match options.custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path) {
            // This is the error for a file that was deleted while it is open, and whose name still exists.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                return Err(io::Error::new(ErrorKind::NotFound, error));
            }
            file => file?,
        };

        let found = winapi_util::file::information(file)?;
        Ok((found.volume_serial_number(), found.file_index()))
    }

    /// Repeats `call` for about a second while a virus scanner or a backup program has the file open.
    fn retry(call: impl Fn() -> io::Result<()>) -> io::Result<()> {
        for attempt in 0..10 {
            match call() {
                Err(error) if IN_USE_CODES.contains(&error.raw_os_error().unwrap_or(0)) => {
                    thread::sleep(Duration::from_millis(1 << attempt));
                }
                result => return result,
            }
        }
        call()
    }

    /// Renames a file, and replaces the target if it exists.
    pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        retry(|| fs::rename(&from, &to))
    }

    /// Deletes a file. It is renamed first, because some versions of Windows keep the name of a deleted file until its
    /// last reader closes it. Until then, the file would be listed, but could be neither opened nor deleted.
    pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
        let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let renamed = path.as_ref().with_file_name(format!("{id:016x}.{DELETED}"));
        rename(path, &renamed)?;

        // This includes the files that earlier calls could not delete, because of a crash or a virus scanner.
        for file in fs::read_dir(renamed.with_file_name("."))?.flatten() {
            if file.path().extension() == Some(DELETED.as_ref()) {
                let _ = fs::remove_file(file.path());
            }
        }
        Ok(())
    }

    /// Renames a folder in which no file is open. As on Unix, the target must be missing or an empty folder.
    pub(crate) fn rename_folder(from: &Path, to: &Path) -> io::Result<()> {
        if to.is_symlink() {
            // Removing a link or a mount point would put the folder on another disk.
            return Err(ErrorKind::NotADirectory.into());
        }

        match retry(|| fs::remove_dir(to)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => rename(from, to),
        }
    }

    pub(crate) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)?;
        remove_file(from)
    }

    /// A symbolic link needs a privilege, and a hard link cannot lead to another disk.
    #[cfg(any(feature = "rocksdb", feature = "fuzzing"))]
    pub(crate) fn link_for_reading(file: &Path, link: &Path) -> io::Result<()> {
        fs::hard_link(file, link).or_else(|_| fs::copy(file, link).map(drop))
    }

    /// Returns the space that this user can still use on the disk of `dir`.
    pub fn free_bytes(dir: &Path) -> Option<u64> {
        fs4::available_space(dir).ok()
    }

    /// Returns the full length of a file, including any holes, because the standard library does not report holes.
    pub(crate) fn stored_bytes(file: &Metadata) -> u64 {
        file.len()
    }

    pub(crate) fn read_only_error(_dir: &Path) -> Option<io::Error> {
        None
    }

    /// Returns `u64::MAX`, because Windows has no limit of open files that a node could reach.
    pub fn open_files_limit() -> u64 {
        u64::MAX
    }

    pub(crate) fn raise_files_limit() {}
}

#[cfg(test)]
mod tests;
