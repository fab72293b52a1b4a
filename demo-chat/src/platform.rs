//! What differs between operating systems: signals, line ends, private files, and the user's name.
//!
//! Invariant: no signal is lost when a future that waits for it is dropped.

use std::fs::File;
use std::io;
#[cfg(unix)]
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows;

/// The environment variable with the name of the user.
pub(crate) const USER_VARIABLE: &str = if cfg!(windows) { "USERNAME" } else { "USER" };

/// Removes the carriage return with which Windows ends a line, before the newline.
pub(crate) fn trim_line(line: &str) -> &str {
    if cfg!(windows) {
        line.trim_suffix('\r')
    } else {
        line
    }
}

const SIGINT: i32 = 2;
const SIGTERM: i32 = 15;

/// The signals that ask the program to shut down. They no longer end the process by themselves.
#[cfg(unix)]
pub(crate) struct Signals(Signal, Signal);

#[cfg(unix)]
impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self(
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        ))
    }

    /// Waits for a signal, and returns its number.
    pub(crate) async fn recv(&mut self) -> i32 {
        tokio::select! {
            _ = self.0.recv() => SIGINT,
            _ = self.1.recv() => SIGTERM,
        }
    }
}

/// Ctrl-c counts as SIGINT. Ctrl-break, closing the console and a shutdown of Windows count as SIGTERM.
#[cfg(windows)]
pub(crate) struct Signals(
    windows::CtrlC,
    windows::CtrlBreak,
    windows::CtrlClose,
    windows::CtrlShutdown,
);

#[cfg(windows)]
impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        use windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};
        Ok(Self(
            ctrl_c()?,
            ctrl_break()?,
            ctrl_close()?,
            ctrl_shutdown()?,
        ))
    }

    pub(crate) async fn recv(&mut self) -> i32 {
        tokio::select! {
            _ = self.0.recv() => SIGINT,
            _ = self.1.recv() => SIGTERM,
            _ = self.2.recv() => SIGTERM,
            _ = self.3.recv() => SIGTERM,
        }
    }
}

/// A signal that never arrives on Windows.
pub(crate) struct UnixSignal(#[cfg(unix)] Signal);

impl UnixSignal {
    /// Listens for SIGHUP, which a supervisor sends to make a service reload its files.
    pub(crate) fn reload() -> io::Result<Self> {
        Ok(Self(
            #[cfg(unix)]
            signal(SignalKind::hangup())?,
        ))
    }

    /// Listens for SIGCONT, which a shell sends to continue a stopped process.
    pub(crate) fn resume() -> io::Result<Self> {
        Ok(Self(
            #[cfg(unix)]
            signal(SignalKind::from_raw(signal_hook::consts::SIGCONT))?,
        ))
    }

    pub(crate) async fn recv(&mut self) {
        #[cfg(unix)]
        if self.0.recv().await.is_some() {
            return;
        }
        std::future::pending().await
    }
}

/// Waits for SIGHUP. It is caught from the first poll on.
#[cfg(unix)]
pub(crate) async fn hangup() {
    match signal(SignalKind::hangup()) {
        Ok(mut hangup) => hangup.recv().await.unwrap_or_default(),
        Err(_) => std::future::pending().await,
    }
}

/// Never returns, because [`Signals`] reports a closed console.
#[cfg(windows)]
pub(crate) async fn hangup() {
    std::future::pending().await
}

/// Creates or empties a file, which only this user can then read. On Windows, it has the access list of its folder.
pub(crate) fn create_private_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(unix)]
    options.mode(0o600);
    let file = options.write(true).create(true).truncate(true).open(path)?;

    // An existing file has kept its permissions.
    #[cfg(unix)]
    file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
    Ok(file)
}
