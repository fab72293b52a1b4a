//! Configuring, writing to and closing sockets.
//!
//! Invariant: if the other host is gone, or does not read, this is noticed within [`Limits::stall_timeout`].

use std::io::{self, IoSlice};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::handshake::write_frame;
use crate::transport::stream::Stream;
use crate::{DisconnectReason, EncodeError, EncodedFrame, Limits, platform};

/// Configures the socket of a new connection. Small frames are sent at once (`TCP_NODELAY`).
pub(crate) fn configure_socket(stream: &Stream, limits: &Limits) -> io::Result<()> {
    let Stream::Plain(stream) = stream else {
        return Ok(());
    };
    let socket = SockRef::from(stream);

    // Space the keepalive probes so that three unanswered probes take the second half of `stall_timeout`.
    let probe = (limits.stall_timeout / 6).max(Duration::from_secs(1));
    let keepalive = TcpKeepalive::new()
        .with_time((limits.stall_timeout / 2).max(Duration::from_secs(1)))
        .with_interval(probe)
        .with_retries(3);

    let results = [
        stream.set_nodelay(true),
        socket.set_tcp_keepalive(&keepalive),
        platform::set_user_timeout(&socket, limits.stall_timeout),
    ];
    // The connection also works without these options, and some systems reject them.
    for error in results.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "cannot set a socket option");
    }

    platform::suppress_sigpipe(&socket)?;
    #[cfg(test)]
    crate::tests::record_configured(stream);
    Ok(())
}

/// How long a connection stays open after the last frame, so that the other side can read it. Closing a socket with
/// unread bytes resets the connection, and the frame would be lost.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of bytes to read and discard from a refused connection before closing it.
pub(crate) const MAX_DRAIN_LEN: usize = 64 << 10;

/// Closes this side of the connection, and waits until the other side has read everything.
pub(crate) async fn close_gracefully(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let _ = timeout(DRAIN_TIMEOUT, shutdown_and_drain(stream, MAX_DRAIN_LEN)).await;
}

/// Writes the last frame of a connection, and waits until the other side has read it and closes the connection. Until
/// then, up to `len_max` bytes are read and ignored. Errors are ignored, too, because the connection ends anyway.
pub(crate) async fn write_final_frame(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    frame: Result<EncodedFrame, EncodeError>,
    len_max: usize,
) {
    let last = async {
        write_frame(stream, frame).await?;
        Ok::<_, DisconnectReason>(shutdown_and_drain(stream, len_max).await?)
    };
    let _ = timeout(DRAIN_TIMEOUT, last).await;
}

/// Closes this side of the connection. Then reads until the other side does the same, or has sent `len_max` bytes.
async fn shutdown_and_drain(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    len_max: usize,
) -> io::Result<()> {
    stream.shutdown().await?;
    let mut rest = stream.take(len_max as u64);
    tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
    Ok(())
}

/// Writes `first` and then `second` completely, and returns the number of system calls. Fails if there is no progress
/// for `stall_timeout`.
pub(crate) async fn write_two_buffers(
    stream: &mut (impl AsyncWrite + Unpin),
    mut first: &[u8],
    mut second: &[u8],
    stall_timeout: Duration,
) -> Result<u64, DisconnectReason> {
    let mut writes = 0;
    while !first.is_empty() || !second.is_empty() {
        let slices = [IoSlice::new(first), IoSlice::new(second)];
        let slices = if first.is_empty() {
            &slices[1..]
        } else {
            &slices[..]
        };
        let written = timeout(stall_timeout, stream.write_vectored(slices))
            .await
            .map_err(|_| DisconnectReason::Stalled(stall_timeout))??;
        if written == 0 {
            return Err(DisconnectReason::Closed);
        }
        writes += 1;

        let of_first = written.min(first.len());
        first = &first[of_first..];
        second = &second[written - of_first..];
    }

    timeout(stall_timeout, stream.flush())
        .await
        .map_err(|_| DisconnectReason::Stalled(stall_timeout))??;
    Ok(writes)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[actix_rt::test]
    async fn two_buffers_are_written_completely() {
        let (mut near, mut far) = tokio::io::duplex(7);
        let first: Vec<u8> = (0..50).collect();
        let second: Vec<u8> = (50..151).collect();
        let write = async {
            write_two_buffers(&mut near, &first, &second, Duration::from_secs(5))
                .await
                .unwrap();
            drop(near);
        };
        let mut read = Vec::new();
        let (_, result) = tokio::join!(write, far.read_to_end(&mut read));
        result.unwrap();
        assert_eq!(read, (0..151).collect::<Vec<u8>>());
    }

    #[actix_rt::test]
    async fn writing_fails_when_the_other_side_does_not_read() {
        let (mut near, _far) = tokio::io::duplex(7);
        let limit = Duration::from_millis(10);
        let result = write_two_buffers(&mut near, &[0; 50], &[], limit).await;
        assert!(matches!(result, Err(DisconnectReason::Stalled(_))));
    }
}
