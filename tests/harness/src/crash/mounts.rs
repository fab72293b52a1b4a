//! Mounts file systems, and makes sure that they are unmounted when the harness exits for any reason.
//!
//! [`start_unmounter`] starts a small process that waits for the harness to exit, then unmounts everything in the
//! harness's working folder.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use processes::CleanupProcess;

use super::platform;
use crate::programs;

/// Describes the permission that this process lacks for mounting, or returns `None` if it can mount.
#[must_use]
pub fn unavailable_reason(with_fuse: bool) -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("root, to mount a file system".to_owned());
    }
    if with_fuse && let Err(error) = fs::File::options().read(true).write(true).open("/dev/fuse") {
        return Some(format!("/dev/fuse: {error}"));
    }
    None
}

/// Mounts a tmpfs of `bytes` in the folder `mount_point`.
pub fn mount_tmpfs(mount_point: &Path, bytes: u64) -> Result<Tmpfs> {
    platform::mount_tmpfs(mount_point, &size_arg(bytes)?)
        .with_context(|| format!("mount a tmpfs on {}", mount_point.display()))?;
    Ok(Tmpfs(mount_point.to_owned()))
}

fn size_arg(bytes: u64) -> Result<std::ffi::CString> {
    Ok(std::ffi::CString::new(format!("size={bytes}"))?)
}

/// A mounted tmpfs. It is unmounted on drop.
#[derive(Debug)]
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    /// Resizes the file system so that exactly `bytes` are free.
    pub fn set_free_bytes(&self, bytes: u64) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.0)?;
        self.resize((disk.f_blocks - disk.f_bfree) * disk.f_frsize + bytes)
    }

    /// Returns the free space of the file system.
    pub fn free_bytes(&self) -> Result<u64> {
        let disk = rustix::fs::statvfs(&self.0)?;
        Ok(disk.f_bfree * disk.f_frsize)
    }

    /// Sets the total size of the file system.
    pub fn resize(&self, bytes: u64) -> Result<()> {
        platform::remount(&self.0, &size_arg(bytes)?)
            .with_context(|| format!("resize the tmpfs on {}", self.0.display()))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        unmount_lazily(&self.0);
    }
}

/// Unmounts immediately, even if the file system is in use. This also ends the connection of a FUSE file system.
pub fn unmount_lazily(mount_point: &Path) {
    // An error means that nothing is mounted here, or that this process may not unmount it.
    let _ = platform::detach(mount_point);
}

/// Unmounts everything below `folder`.
pub fn unmount_all_below(folder: &Path) {
    let Ok(mounts) = fs::read_to_string("/proc/self/mountinfo") else {
        return;
    };
    let mut points: Vec<_> = mounts
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(PathBuf::from)
        .filter(|mount_point| mount_point.starts_with(folder))
        .collect();
    // Unmount nested mounts first.
    points.sort();
    for mount_point in points.iter().rev() {
        unmount_lazily(mount_point);
    }
}

/// The main function of the cleanup process. Waits until its parent exits and thereby closes standard input, then
/// unmounts everything below `folder`.
pub fn unmount_after_parent_exit(folder: &Path) {
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    unmount_all_below(folder);
}

/// Unmounts what earlier runs left below `folder`, and starts a process that does so again when this process exits.
pub fn start_unmounter(folder: &Path) -> Result<CleanupProcess> {
    let folder = fs::canonicalize(folder).with_context(|| format!("find {}", folder.display()))?;
    unmount_all_below(&folder);
    let mut command = Command::new(programs::harness_path());
    command.arg("sweep").arg(folder);
    CleanupProcess::start(command)
}
