//! What differs between operating systems.
//!
//! Invariant: no two servers listen on the same address.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::time::SystemTime;

use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Returns a socket that is bound to `address`.
pub(super) fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };

    // On Windows, this option would let two servers use the same address.
    socket.set_reuseaddr(cfg!(unix))?;
    if cfg!(windows) && address.is_ipv6() {
        // `[::]` includes the IPv4 addresses, as on Linux and macOS.
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }

    socket.bind(address)?;
    Ok(socket)
}

/// Frees the address of `listener`. Dropping it is not enough, because a process that another thread is starting shares
/// all sockets until it runs its program.
pub(super) fn close_listener(listener: TcpListener) {
    // Only Linux is known to support this for a listening socket. Other systems can return an error.
    let _ = socket2::SockRef::from(&listener).shutdown(Shutdown::Read);
}

/// Returns the number of files that this process may have open, if there is a limit.
pub(super) fn open_files_limit() -> Option<u64> {
    #[cfg(unix)]
    return rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    #[cfg(not(unix))]
    None
}

/// Keeps Linux from holding megabytes for each stalled reader, which would use up the memory for all sockets.
pub(super) fn limit_unsent_bytes(_stream: &TcpStream) {
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(_stream).set_tcp_notsent_lowat(64 << 10);
}

/// Changes whenever a file is written or replaced. On Unix, it also changes with the file's owner and permissions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct FileVersion {
    pub(super) modified: SystemTime,
    pub(super) len: u64,
    #[cfg(unix)]
    status_changed: (i64, i64),
}

impl FileVersion {
    pub(super) fn of(file: &std::path::Path) -> Option<Self> {
        #[cfg(unix)]
        use std::os::unix::fs::MetadataExt as _;

        let metadata = file.metadata().ok()?;
        Some(Self {
            modified: metadata.modified().ok()?,
            len: metadata.len(),
            #[cfg(unix)]
            status_changed: (metadata.ctime(), metadata.ctime_nsec()),
        })
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_listener_frees_its_address_although_another_process_shares_it() {
        let address = test_support::free_address().parse().unwrap();
        let listener = bind(address).unwrap().listen(1).unwrap();
        let _inherited = socket2::SockRef::from(&listener).try_clone().unwrap();

        close_listener(listener);
        bind(address).unwrap().listen(1).unwrap();
    }
}
