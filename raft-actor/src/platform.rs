//! What differs between operating systems. For files, see `raft_storage::platform`.
//!
//! Invariant: the clock of [`time_since_boot`] keeps running while the machine is suspended.

use std::time::Duration;

/// The time since the machine booted, including time spent suspended. Lease expiry is measured with this clock.
#[cfg(unix)]
pub(crate) fn time_since_boot() -> Duration {
    use rustix::time::{ClockId, clock_gettime};

    // On these systems, the monotonic clock stops while the machine is suspended. On Apple systems, it keeps running.
    #[cfg(any(
        target_os = "linux",
        target_os = "android",
        target_os = "fuchsia",
        target_os = "openbsd"
    ))]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(any(
        target_os = "linux",
        target_os = "android",
        target_os = "fuchsia",
        target_os = "openbsd"
    )))]
    let time = clock_gettime(ClockId::Monotonic);

    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// On Windows, `Instant` includes time spent suspended. Only differences matter, so the clock starts at the first call.
#[cfg(windows)]
pub(crate) fn time_since_boot() -> Duration {
    use std::sync::LazyLock;
    use std::time::Instant;

    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Returns a future that waits for ctrl-c, or for SIGTERM, which `kill`, systemd and container runtimes send. Further
/// signals are ignored, so they cannot interrupt the shutdown.
#[cfg(all(unix, feature = "cli"))]
pub fn shutdown_signal() -> std::io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Returns a future that waits for ctrl-c or ctrl-break, or until the console is closed or Windows shuts down.
#[cfg(all(windows, feature = "cli"))]
pub fn shutdown_signal() -> std::io::Result<impl Future<Output = ()>> {
    use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};

    let mut interrupt = ctrl_c()?;
    let mut break_key = ctrl_break()?;
    let mut close = ctrl_close()?;
    let mut shutdown = ctrl_shutdown()?;

    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = break_key.recv() => {}
            _ = close.recv() => {}
            _ = shutdown.recv() => {}
        }
        // Without a listener, a further signal would end the process.
        std::mem::forget((interrupt, break_key, close, shutdown));
    })
}

/// SIGHUP, which asks a service to reload its files. Windows has no such signal.
#[cfg(feature = "cli")]
pub(crate) struct ReloadSignal(#[cfg(unix)] tokio::signal::unix::Signal);

#[cfg(feature = "cli")]
impl ReloadSignal {
    pub(crate) fn listen() -> std::io::Result<Self> {
        Ok(Self(
            #[cfg(unix)]
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?,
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
