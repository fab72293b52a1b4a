//! Exposes the simulated disk as a FUSE file system that this process serves.
//!
//! The kernel keeps no dirty pages for this file system (no write-back cache). Every write, sync and rename reaches the
//! [`Disk`] immediately and in order, so a single lock on the disk serializes them.
//!
//! Invariant: the disk is unmounted on drop. If this process dies, a [cleanup process](crate::crash::mounts) unmounts
//! it.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyStatfs, ReplyWrite,
    Request, SecurityContext, SetAttr, WriteFlags,
};
use processes::lock;

use crate::crash::disk::{Attributes, Disk, PAGE_BYTES};
use crate::crash::mounts;

/// How long the kernel may cache names and attributes. All changes pass through the kernel, so the cache stays valid.
const KERNEL_CACHE_TTL: Duration = Duration::from_secs(600);

/// A simulated disk that is mounted as a FUSE file system. It is unmounted on drop.
pub struct MountedDisk {
    disk: Arc<Mutex<Disk>>,
    mount_point: PathBuf,
    session: Option<BackgroundSession>,
}

impl MountedDisk {
    /// Mounts `disk` in the folder `mount_point`.
    pub fn mount(disk: Arc<Mutex<Disk>>, mount_point: &Path) -> Result<Self> {
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("forgetful".to_owned())];
        let served = FuseDisk(Arc::clone(&disk));
        let session = fuser::spawn_mount(served, mount_point, &config)
            .with_context(|| format!("mount a FUSE file system on {}", mount_point.display()))?;
        Ok(Self {
            disk,
            mount_point: mount_point.to_owned(),
            session: Some(session),
        })
    }

    /// Locks the disk. File system calls block while the lock is held.
    pub fn lock_disk(&self) -> MutexGuard<'_, Disk> {
        lock(&self.disk)
    }

    /// Unmounts the disk, and waits for the FUSE thread to exit.
    pub fn unmount(mut self) -> Result<()> {
        let session = self.session.take().context("mounted")?;
        // Another test may have created a mount namespace, whose copy of this mount would keep the connection open.
        mounts::unmount_lazily(&self.mount_point);
        match session.umount_and_join() {
            // The kernel returns this error if the unmount races with a request, such as the release of a closed file.
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => Ok(()),
            ended => ended.with_context(|| format!("unmount {}", self.mount_point.display())),
        }
    }
}

impl Drop for MountedDisk {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            // Processes that still have a file open get errors from now on.
            mounts::unmount_lazily(&self.mount_point);
            drop(session);
        }
    }
}

struct FuseDisk(Arc<Mutex<Disk>>);

type DiskError = rustix::io::Errno;

fn to_fuse_errno(errno: DiskError) -> Errno {
    Errno::from_i32(errno.raw_os_error())
}

impl FuseDisk {
    fn lock_disk(&self) -> MutexGuard<'_, Disk> {
        lock(&self.0)
    }

    /// Calls `make` on the locked disk to get an inode number, and returns the attributes of that inode.
    fn inode_attributes(
        &self,
        make: impl FnOnce(&mut Disk) -> Result<u64, DiskError>,
    ) -> Result<FileAttr, Errno> {
        let mut disk = self.lock_disk();
        let number = make(&mut disk).map_err(to_fuse_errno)?;
        disk.attributes(number)
            .map(|found| to_file_attr(number, found))
            .map_err(to_fuse_errno)
    }

    fn call_and_reply(
        &self,
        reply: ReplyEmpty,
        call: impl FnOnce(&mut Disk) -> Result<(), DiskError>,
    ) {
        let answer = call(&mut self.lock_disk());
        match answer {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(to_fuse_errno(errno)),
        }
    }
}

fn name_as_str(name: &OsStr) -> Result<&str, DiskError> {
    name.to_str().ok_or(DiskError::NOENT)
}

fn to_file_attr(number: u64, found: Attributes) -> FileAttr {
    FileAttr {
        ino: INodeNo(number),
        size: found.size,
        blocks: found.size.div_ceil(512),
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: file_type(found.is_folder),
        perm: found.mode,
        nlink: found.link_count,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: PAGE_BYTES as u32,
        flags: 0,
    }
}

fn file_type(is_folder: bool) -> FileType {
    if is_folder {
        FileType::Directory
    } else {
        FileType::RegularFile
    }
}

fn reply_entry(reply: ReplyEntry, answer: Result<FileAttr, Errno>) {
    match answer {
        Ok(found) => reply.entry(&KERNEL_CACHE_TTL, &found, Generation(0)),
        Err(error) => reply.error(error),
    }
}

impl Filesystem for FuseDisk {
    fn lookup(&self, _: &Request, parent: INodeNo, of: &OsStr, reply: ReplyEntry) {
        let answer = self.inode_attributes(|disk| disk.lookup(parent.0, name_as_str(of)?));
        reply_entry(reply, answer);
    }

    fn getattr(&self, _: &Request, number: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.inode_attributes(|_| Ok(number.0)) {
            Ok(found) => reply.attr(&KERNEL_CACHE_TTL, &found),
            Err(error) => reply.error(error),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        number: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let answer = self.inode_attributes(|disk| {
            if let Some(mode) = changes.mode {
                disk.set_mode(number.0, mode.bits())?;
            }
            if let Some(size) = changes.size {
                disk.resize(number.0, size)?;
            }
            Ok(number.0)
        });
        match answer {
            Ok(found) => reply.attr(&KERNEL_CACHE_TTL, &found),
            Err(error) => reply.error(error),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        of: &OsStr,
        mode: Mode,
        umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mode = mode.difference(umask).bits();
        let answer =
            self.inode_attributes(|disk| disk.create(parent.0, name_as_str(of)?, true, mode));
        reply_entry(reply, answer);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        of: &OsStr,
        mode: Mode,
        umask: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mode = mode.difference(umask).bits();
        let answer =
            self.inode_attributes(|disk| disk.create(parent.0, name_as_str(of)?, false, mode));
        match answer {
            Ok(found) => reply.created(
                &KERNEL_CACHE_TTL,
                &found,
                Generation(0),
                FileHandle(0),
                FopenFlags::empty(),
            ),
            Err(error) => reply.error(error),
        }
    }

    fn link(
        &self,
        _: &Request,
        number: INodeNo,
        new_parent: INodeNo,
        new: &OsStr,
        reply: ReplyEntry,
    ) {
        let answer =
            self.inode_attributes(|disk| disk.link(number.0, new_parent.0, name_as_str(new)?));
        reply_entry(reply, answer);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, of: &OsStr, reply: ReplyEmpty) {
        self.call_and_reply(reply, |disk| disk.remove(parent.0, name_as_str(of)?, false));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, of: &OsStr, reply: ReplyEmpty) {
        self.call_and_reply(reply, |disk| disk.remove(parent.0, name_as_str(of)?, true));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        of: &OsStr,
        new_parent: INodeNo,
        new: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(Errno::EINVAL);
        }
        self.call_and_reply(reply, |disk| {
            disk.rename(parent.0, name_as_str(of)?, new_parent.0, name_as_str(new)?)
        });
    }

    fn read(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let answer = self.lock_disk().read(number.0, offset, size as usize);
        match answer {
            Ok(bytes) => reply.data(&bytes),
            Err(errno) => reply.error(to_fuse_errno(errno)),
        }
    }

    fn write(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let answer = self.lock_disk().write(number.0, offset, data);
        match answer {
            Ok(()) => reply.written(data.len() as u32),
            Err(errno) => reply.error(to_fuse_errno(errno)),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(&self, _: &Request, number: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let delay = self.lock_disk().sync_delay;
        std::thread::sleep(delay);
        self.call_and_reply(reply, |disk| disk.sync(number.0));
    }

    fn fsyncdir(&self, _: &Request, number: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.call_and_reply(reply, |disk| disk.sync(number.0));
    }

    fn readdir(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let disk = self.lock_disk();
        let names = match disk.list_folder(number.0) {
            Ok(names) => names,
            Err(errno) => return reply.error(to_fuse_errno(errno)),
        };
        let dots = [".", ".."].map(|dots| (dots.to_owned(), number.0));
        let all = dots.into_iter().chain(names).zip(1..);
        for ((name, number), next) in all.skip(offset as usize) {
            let found = disk.attributes(number);
            let is_folder = found.is_ok_and(|found| found.is_folder);
            if reply.add(INodeNo(number), next, file_type(is_folder), name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        // Report an arbitrary large size, because the simulated disk is limited only by memory.
        let blocks = 1 << 22;
        reply.statfs(
            blocks,
            blocks,
            blocks,
            1 << 20,
            1 << 20,
            PAGE_BYTES as u32,
            255,
            PAGE_BYTES as u32,
        );
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use processes::{Process, command};
    use test_support::wait_until;

    use super::*;

    #[test]
    fn a_copy_of_the_mount_in_another_namespace_does_not_prevent_unmounting() {
        if let Some(missing) = mounts::unavailable_reason(true) {
            eprintln!("SKIPPED: unmounting a simulated disk needs {missing}");
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let mounted = MountedDisk::mount(Arc::default(), folder.path()).unwrap();

        let mut sleep = command("unshare");
        sleep.args(["--mount", "sleep", "600"]);
        let other = Process::start("unshare", sleep, None).unwrap();
        wait_until("the other namespace", || {
            fs::read_to_string(format!("/proc/{}/comm", other.pid())).unwrap() == "sleep\n"
        });

        mounted.unmount().unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
