//! What differs between operating systems.
//!
//! Invariants:
//! - Writing to a connection never raises `SIGPIPE`. If the application uses the default action for this signal,
//!   writing to a peer that has just died would end the process.
//! - No two sockets listen on the same address.

use std::fs::Metadata;
use std::io::{self, IoSlice};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::net::TcpStream;

pub(crate) use system::*;

/// Whether the modes of a file and of its folders let every user read or change it. The access lists of Windows are not checked.
///
/// A file on a separate, read-only mount does not count. That is how a container gets its secrets, and it cannot change
/// their mode. The root file system does count, because systemd can make it read-only for one service.
pub(crate) fn is_open_to_all(_file: &std::path::Path) -> bool {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt as _;

        use rustix::fs::{StatVfsMountFlags, statvfs};

        let Ok(path) = _file.canonicalize() else {
            return false;
        };
        let Ok(file) = path.metadata() else {
            return false;
        };

        let is_separate = std::fs::metadata("/").is_ok_and(|root| root.dev() != file.dev());
        let is_read_only =
            statvfs(&path).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY));
        let can_enter =
            |folder: &std::path::Path| folder.metadata().is_ok_and(|it| it.mode() & 0o001 != 0);

        file.mode() & 0o006 != 0
            && !(is_separate && is_read_only)
            && path.ancestors().skip(1).all(can_enter)
    }
    #[cfg(not(unix))]
    false
}

/// Limits how long sent data may stay unacknowledged. Only Linux offers this. Elsewhere, pings detect a lost peer.
pub(crate) fn set_user_timeout(_socket: &Socket, _timeout: Duration) -> io::Result<()> {
    #[cfg(any(target_os = "android", target_os = "linux"))]
    _socket.set_tcp_user_timeout(Some(_timeout))?;
    Ok(())
}

/// Sets the socket option with which Apple systems suppress `SIGPIPE`. Other systems use a flag in each write.
pub(crate) fn suppress_sigpipe(_socket: &Socket) -> io::Result<()> {
    #[cfg(target_vendor = "apple")]
    _socket.set_nosigpipe(true)?;
    Ok(())
}

/// Returns a second handle of a non-blocking socket. It does not block either, and child processes do not inherit it.
pub(crate) fn duplicate<S: From<Socket>>(socket: SockRef<'_>) -> io::Result<S> {
    let copy = socket.try_clone()?;
    #[cfg(windows)]
    copy.set_nonblocking(true).and(copy.set_no_inherit(true))?;
    Ok(copy.into())
}

#[cfg(unix)]
mod system {
    use std::os::unix::fs::PermissionsExt as _;

    use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
    use tokio::io::Interest;

    use super::*;

    /// The error code if the system does not support IPv6. The standard library has no `ErrorKind` for it.
    pub(crate) const EAFNOSUPPORT: i32 = rustix::io::Errno::AFNOSUPPORT.raw_os_error();

    /// Listens on `address`.
    pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
        TcpListener::bind(address)
    }

    /// Like [`TcpStream::try_write_vectored`], which uses `writev` and so cannot suppress `SIGPIPE`.
    pub(crate) fn try_write_vectored(
        socket: &TcpStream,
        slices: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        #[cfg(not(target_vendor = "apple"))]
        let flags = SendFlags::NOSIGNAL;
        #[cfg(target_vendor = "apple")]
        let flags = SendFlags::empty();

        socket.try_io(Interest::WRITABLE, || {
            let mut nothing = SendAncillaryBuffer::default();
            Ok(sendmsg(socket, slices, &mut nothing, flags)?)
        })
    }

    /// Returns the mode of a file if every user of the host has access to it.
    pub(crate) fn exposed_mode(file: &Metadata) -> Option<u32> {
        let mode = file.permissions().mode() & 0o7777;
        let is_exposed = mode & 0o007 != 0;
        is_exposed.then_some(mode)
    }
}

#[cfg(windows)]
mod system {
    use socket2::{Domain, Type};

    use super::*;

    /// `WSAEAFNOSUPPORT`.
    pub(crate) const EAFNOSUPPORT: i32 = 10047;

    /// Listens on `address`. It does not set `SO_REUSEADDR`, with which Windows lets two sockets use the same address.
    pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if address.is_ipv6() {
            // `[::]` includes the IPv4 addresses, as on Linux and macOS.
            socket.set_only_v6(false)?;
        }

        socket.bind(&address.into())?;
        socket.listen(128)?;
        Ok(socket.into())
    }

    pub(crate) fn try_write_vectored(
        socket: &TcpStream,
        slices: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        socket.try_write_vectored(slices)
    }

    /// Files have access lists instead of modes, and these are not checked.
    pub(crate) fn exposed_mode(_: &Metadata) -> Option<u32> {
        None
    }
}
