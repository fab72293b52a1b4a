//! Writing several buffers to a socket with one system call, without raising `SIGPIPE`.

use std::io::{self, IoSlice};
use std::task::{Context, Poll, ready};

use tokio::net::TcpStream;

use crate::platform::try_write_vectored;

/// Writes several buffers like [`AsyncWrite::poll_write_vectored`](tokio::io::AsyncWrite::poll_write_vectored), but
/// never raises `SIGPIPE`.
pub(crate) fn poll_write_vectored(
    socket: &TcpStream,
    cx: &mut Context<'_>,
    slices: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    loop {
        ready!(socket.poll_write_ready(cx))?;
        match try_write_vectored(socket, slices) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            written => return Poll::Ready(written),
        }
    }
}

// Windows has no signals.
#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::io::IoSlice;
    use std::process::Command;
    use std::time::Duration;

    use actix_rt::signal::unix::{SignalKind, signal};
    use futures_util::FutureExt;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    use crate::transport::socket::write_two_buffers;
    use crate::transport::stream::Stream;

    /// The environment variable that the test sets for its child process.
    const CHILD_ENV_VAR: &str = "RAFT_NET_TEST_SIGPIPE";

    /// This test runs in a child process, because signals affect the whole process. A signal handler counts the signals
    /// that would end the process by default.
    #[actix_rt::test]
    async fn writing_to_a_closed_connection_raises_no_sigpipe() {
        if std::env::var_os(CHILD_ENV_VAR).is_none() {
            let name =
                "transport::vectored::tests::writing_to_a_closed_connection_raises_no_sigpipe";
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["--exact", name]).env(CHILD_ENV_VAR, "1");
            let _running = crate::util::lock(&crate::tests::CHILD_PROCESS_LOCK);
            let output = child.output().unwrap();
            assert!(output.status.success(), "{output:?}");
            return;
        }

        let mut raised = signal(SignalKind::pipe()).unwrap();
        let mut later = signal(SignalKind::user_defined1()).unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for secured in [false, true] {
            let mut socket = TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap();
            // Shut down the socket, so that the next write fails at once, as it would after a connection reset.
            socket.shutdown().await.unwrap();

            let failed = if secured {
                let mut metered = crate::transport::stream::HandshakeSocket::new(socket);
                metered
                    .write_vectored(&[IoSlice::new(b"a"), IoSlice::new(b"b")])
                    .await
                    .is_err()
            } else {
                let mut stream = Stream::Plain(socket);
                write_two_buffers(&mut stream, b"a", b"b", Duration::from_secs(5))
                    .await
                    .is_err()
            };
            assert!(failed);
        }

        // Send `SIGUSR1` to this process. Signals are handled in order, so once it arrives, any earlier `SIGPIPE` has
        // arrived too.
        let own = std::process::id().to_string();
        let sent = Command::new("kill").args(["-USR1", &own]).status().unwrap();
        assert!(sent.success());
        later.recv().await;
        assert!(raised.recv().now_or_never().is_none(), "SIGPIPE was raised");
    }
}
