//! The stream of bytes of a connection: TCP, TLS over TCP, or a pipe within this process.
//!
//! Invariants:
//! - Until the other side has presented its certificate, at most [`MAX_HANDSHAKE_LEN`] bytes are read, and none if the
//!   first byte does not begin a TLS handshake.
//! - Before each read and write, TLS checks that the other side is still trusted.
//! - TLS buffers up to 64 KiB of written data until it is flushed.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::peer::queue::FastPath;
use crate::platform::duplicate;
use crate::tls::{TrustCheck, attach_refusal};
use crate::transport::in_process::Pipe;
use crate::transport::vectored::poll_write_vectored;

/// The maximum size of the other side's TLS handshake, in bytes. A certificate chain takes 1,000 to 6,000 bytes.
pub(crate) const MAX_HANDSHAKE_LEN: usize = 16 << 10;

/// The first byte of a TLS connection: the type of a handshake record.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;
/// The type of a TLS alert record, which is the first byte received if the peer aborts the handshake at once.
const TLS_ALERT_RECORD: u8 = 0x15;

/// The byte stream of a connection.
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsConnection>),
    /// A connection within this process. It never uses TLS.
    InProcess(Pipe),
}

/// A TLS connection to a node with a trusted certificate, or with the cluster secret.
pub(crate) struct TlsConnection {
    stream: TlsStream<HandshakeSocket>,
    trust: TrustCheck,
}

impl Stream {
    /// The certificate of the other side, if the connection uses TLS with certificates.
    pub(crate) fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        match self {
            Self::Tls(tls) if tls.trust.has_certificates() => {
                tls.stream.get_ref().1.peer_certificates()?.first()
            }
            Self::Tls(_) | Self::Plain(_) | Self::InProcess(_) => None,
        }
    }

    /// Returns the fast path of this stream: the way for a sender to write frames directly, without waking the
    /// connection's task.
    pub(crate) fn fast_path(&self) -> FastPath {
        match self {
            // Cloning the socket fails if there are too many open files. In that case, the connection's task writes all
            // frames.
            Self::Plain(socket) => match duplicate(socket.into()) {
                Ok(socket) => FastPath::Socket(Arc::new(socket)),
                Err(_) => FastPath::None,
            },
            Self::InProcess(pipe) => pipe.fast_path(),
            Self::Tls(_) => FastPath::None,
        }
    }

    /// Wraps a TLS connection after its handshake, and lifts the limit on the number of bytes read.
    pub(crate) fn tls(stream: impl Into<TlsStream<HandshakeSocket>>, trust: TrustCheck) -> Self {
        let mut stream = stream.into();
        stream.get_mut().0.remaining = None;
        Self::Tls(Box::new(TlsConnection { stream, trust }))
    }

    /// Removes the stream from the runtime of this thread, so that it can continue on another thread.
    pub(crate) fn detach(self) -> io::Result<DetachedStream> {
        let (socket, tls) = match self {
            Self::Plain(socket) => (Some(socket), None),
            Self::Tls(mut tls) => (tls.stream.get_mut().0.socket.take(), Some(tls)),
            Self::InProcess(pipe) => return Ok(DetachedStream::InProcess(pipe)),
        };
        let socket = socket.ok_or_else(detached_error)?.into_std()?;
        Ok(DetachedStream::Socket(socket, tls))
    }
}

/// A stream that is not registered with any tokio runtime, so that it can move to another thread.
pub(crate) enum DetachedStream {
    Socket(std::net::TcpStream, Option<Box<TlsConnection>>),
    InProcess(Pipe),
}

impl DetachedStream {
    /// Registers the stream with the tokio runtime of the current thread.
    pub(crate) fn attach(self) -> io::Result<Stream> {
        let (socket, tls) = match self {
            Self::Socket(socket, tls) => (TcpStream::from_std(socket)?, tls),
            Self::InProcess(pipe) => return Ok(Stream::InProcess(pipe)),
        };

        Ok(match tls {
            None => Stream::Plain(socket),
            Some(mut tls) => {
                tls.stream.get_mut().0.socket = Some(socket);
                Stream::Tls(tls)
            }
        })
    }
}

fn detached_error() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

macro_rules! on_stream {
    ($self:ident, $cx:ident, $stream:ident => $call:expr) => {
        match $self.get_mut() {
            Stream::Plain($stream) => {
                let $stream = Pin::new($stream);
                $call
            }
            Stream::Tls(tls) => {
                let TlsConnection { stream, trust } = &mut **tls;
                trust.check(stream.get_ref().1.peer_certificates())?;
                let $stream = Pin::new(stream);
                $call.map_err(|error| attach_refusal(error, &trust.files))
            }
            Stream::InProcess(pipe) => {
                pipe.route.check($cx)?;
                let $stream = Pin::new(&mut pipe.bytes);
                $call
            }
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        on_stream!(self, cx, stream => stream.poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        on_stream!(self, cx, stream => stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Self::Plain(socket) = &*self {
            return poll_write_vectored(socket, cx, slices);
        }
        on_stream!(self, cx, stream => stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_stream!(self, cx, stream => stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_stream!(self, cx, stream => stream.poll_shutdown(cx))
    }
}

/// A socket that reads a limited number of bytes during the TLS handshake.
pub(crate) struct HandshakeSocket {
    /// The TCP socket, or `None` while the stream is a [`DetachedStream`].
    socket: Option<TcpStream>,
    /// How many more bytes the peer may send during the TLS handshake. `None` after the handshake.
    remaining: Option<usize>,
}

/// The first received byte does not begin a TLS handshake. The byte has not been consumed.
#[derive(Debug, thiserror::Error)]
#[error("the other side does not speak TLS")]
pub(crate) struct NotTls;

/// The TLS handshake exceeds [`MAX_HANDSHAKE_LEN`].
#[derive(Debug, thiserror::Error)]
#[error("the TLS handshake is longer than {MAX_HANDSHAKE_LEN} bytes")]
pub(crate) struct HandshakeTooLong;

impl HandshakeSocket {
    pub(crate) fn new(socket: TcpStream) -> Self {
        Self {
            socket: Some(socket),
            remaining: Some(MAX_HANDSHAKE_LEN),
        }
    }

    pub(crate) fn into_inner(self) -> Option<TcpStream> {
        self.socket
    }

    fn socket(self: Pin<&mut Self>) -> io::Result<Pin<&mut TcpStream>> {
        let socket = self.get_mut().socket.as_mut().ok_or_else(detached_error)?;
        Ok(Pin::new(socket))
    }

    /// Reads at most `remaining` bytes, and fails if the peer's first byte does not begin a TLS handshake.
    fn poll_read_limited(
        &mut self,
        remaining: usize,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let socket = self.socket.as_mut().ok_or_else(detached_error)?;
        if remaining == 0 {
            return Poll::Ready(Err(io::Error::other(HandshakeTooLong)));
        }

        if remaining == MAX_HANDSHAKE_LEN {
            let mut first = [0];
            let peeked = ready!(socket.poll_peek(cx, &mut ReadBuf::new(&mut first)))?;
            if peeked > 0 && !matches!(first[0], TLS_HANDSHAKE_RECORD | TLS_ALERT_RECORD) {
                return Poll::Ready(Err(io::Error::other(NotTls)));
            }
        }

        let mut piece = buf.take(remaining);
        ready!(Pin::new(socket).poll_read(cx, &mut piece))?;
        let read = piece.filled().len();
        buf.advance(read);
        self.remaining = Some(remaining - read);
        Poll::Ready(Ok(()))
    }
}

/// Whether the other side begins with a TLS handshake. This peeks at the first byte without consuming it.
pub(crate) async fn begins_with_tls(socket: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    let peeked = socket.peek(&mut first).await?;
    Ok(peeked > 0 && first[0] == TLS_HANDSHAKE_RECORD)
}

impl AsyncRead for HandshakeSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.remaining {
            None => self.socket()?.poll_read(cx, buf),
            Some(remaining) => self.poll_read_limited(remaining, cx, buf),
        }
    }
}

impl AsyncWrite for HandshakeSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.socket()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let socket = self.socket()?;
        poll_write_vectored(&socket, cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket()?.poll_shutdown(cx)
    }
}
