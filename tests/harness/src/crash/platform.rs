//! The system calls for mounts, which only Linux has. On other systems, each of them fails.
//!
//! Invariant: no other module of the harness is compiled differently for different systems.

pub(super) use calls::{detach, mount_tmpfs, remount};

#[cfg(target_os = "linux")]
mod calls {
    use std::ffi::CStr;
    use std::path::Path;

    use rustix::io::Result;
    use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

    pub(crate) fn mount_tmpfs(at: &Path, options: &CStr) -> Result<()> {
        mount("crash", at, "tmpfs", MountFlags::empty(), options)
    }

    pub(crate) fn remount(at: &Path, options: &CStr) -> Result<()> {
        mount_remount(at, MountFlags::empty(), options)
    }

    pub(crate) fn detach(at: &Path) -> Result<()> {
        unmount(at, UnmountFlags::DETACH | UnmountFlags::FORCE)
    }
}

#[cfg(not(target_os = "linux"))]
mod calls {
    use std::ffi::CStr;
    use std::path::Path;

    use rustix::io::{Errno, Result};

    pub(crate) fn mount_tmpfs(_: &Path, _: &CStr) -> Result<()> {
        Err(Errno::NOSYS)
    }

    pub(crate) fn remount(_: &Path, _: &CStr) -> Result<()> {
        Err(Errno::NOSYS)
    }

    pub(crate) fn detach(_: &Path) -> Result<()> {
        Err(Errno::NOSYS)
    }
}
