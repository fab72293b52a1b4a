//! Mounts that do not outlive the program, however it exits.
//!
//! A [`sweeper`] is a small process that waits for this one to exit, then unmounts everything under the working folder.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use processes::Watcher;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

use crate::programs;

/// What a part that mounts needs and this machine lacks, in words; none if nothing is missing.
#[must_use]
pub fn missing(with_fuse: bool) -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("root, to mount a file system".to_owned());
    }
    if with_fuse && let Err(error) = fs::File::options().read(true).write(true).open("/dev/fuse") {
        return Some(format!("/dev/fuse: {error}"));
    }
    None
}

/// Mounts a tmpfs of `bytes` in the folder `point`.
pub fn tmpfs(point: &Path, bytes: u64) -> Result<Tmpfs> {
    let data = size(bytes)?;
    mount(
        "crash",
        point,
        "tmpfs",
        MountFlags::empty(),
        data.as_c_str(),
    )
    .with_context(|| format!("mount a tmpfs on {}", point.display()))?;
    Ok(Tmpfs(point.to_owned()))
}

fn size(bytes: u64) -> Result<std::ffi::CString> {
    Ok(std::ffi::CString::new(format!("size={bytes}"))?)
}

/// A mounted tmpfs. Dropped, it is unmounted.
#[derive(Debug)]
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    /// Resizes it so that exactly `bytes` are free.
    pub fn leave_free(&self, bytes: u64) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.0)?;
        self.resize((disk.f_blocks - disk.f_bfree) * disk.f_frsize + bytes)
    }

    /// Gives it another size.
    pub fn resize(&self, bytes: u64) -> Result<()> {
        mount_remount(&self.0, MountFlags::empty(), size(bytes)?.as_c_str())
            .with_context(|| format!("resize the tmpfs on {}", self.0.display()))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        detach(&self.0);
    }
}

/// Unmounts at once, whoever still uses it.
pub fn detach(point: &Path) {
    // Not mounted, or not ours to unmount: both are as it was.
    let _ = unmount(point, UnmountFlags::DETACH);
}

/// Unmounts all that is mounted below `folder`.
pub fn sweep(folder: &Path) {
    let Ok(mounts) = fs::read_to_string("/proc/self/mountinfo") else {
        return;
    };
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    let mut points: Vec<_> = points
        .map(PathBuf::from)
        .filter(|point| point.starts_with(folder))
        .collect();
    // The innermost first.
    points.sort();
    for point in points.iter().rev() {
        detach(point);
    }
}

/// What the hidden subcommand does: waits for the end of who started it, and sweeps behind.
pub fn wait_and_sweep(folder: &Path) {
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    sweep(folder);
}

/// Unmounts what an earlier run left below `folder`, and what this one leaves, when it has ended.
pub fn sweeper(folder: &Path) -> Result<Watcher> {
    let folder = fs::canonicalize(folder).with_context(|| format!("find {}", folder.display()))?;
    sweep(&folder);
    let mut command = Command::new(programs::harness()?);
    command.arg("sweep").arg(folder);
    Watcher::start(command)
}
