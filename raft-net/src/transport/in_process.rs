//! Connections between nodes in the same process, for tests and for measuring a cluster without its network.
//!
//! A node that listens at `memory/NAME:PORT` can be reached by that address from every thread of the process. Both
//! sides get a pipe for bytes, which carries handshakes, pings and snapshots as TCP would. In addition, the dialling
//! side gets a channel for frames, which are not encoded and share their payloads.
//!
//! Invariants:
//! - An address has one listener at a time. It is free again when the listener is dropped.
//! - A pipe holds at most [`MAX_PIPE_LEN`] bytes in each direction. When it is full, writing waits.
//! - The [queue](crate::peer::queue) to the peer limits the frames in the channel.
//! - When one end is dropped, the other end can still read what was written.

use std::collections::BTreeMap;
use std::io;
use std::mem;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard};

use raft_core::membership::is_address;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

use crate::frame::outgoing::{InProcessReceiver, InProcessSender};
use crate::peer::queue::FastPath;
use crate::transport::partition::RouteEnd;
use crate::util::lock;

/// The prefix of in-process addresses. No host name can begin with this prefix.
const IN_PROCESS_PREFIX: &str = "memory/";
/// The size of a pipe in each direction, in bytes: about as much as the operating system buffers for a connection over
/// loopback.
const MAX_PIPE_LEN: usize = 256 << 10;
/// The maximum number of in-process connections that can wait to be accepted. At the limit, a further connection
/// attempt waits until it times out.
const BACKLOG: usize = 128;

/// The placeholder network address of in-process connections, used for connection limits and log lines.
pub(crate) const IN_PROCESS_ADDRESS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Whether `address` is an address within a process (`memory/NAME:PORT`), which other processes cannot reach.
#[must_use]
pub fn is_within_process(address: &str) -> bool {
    address.starts_with(IN_PROCESS_PREFIX)
}

/// The listeners of this process, by address.
static LISTENERS: Mutex<BTreeMap<String, mpsc::Sender<Pipe>>> = Mutex::new(BTreeMap::new());

fn listeners() -> MutexGuard<'static, BTreeMap<String, mpsc::Sender<Pipe>>> {
    lock(&LISTENERS)
}

/// One end of an in-process connection.
#[derive(Debug)]
pub(crate) struct Pipe {
    pub(crate) bytes: DuplexStream,
    frames: Frames,
    pub(super) route: RouteEnd,
}

#[derive(Debug)]
enum Frames {
    Sender(InProcessSender),
    Receiver(InProcessReceiver),
    /// The receiver has been removed by `take_receiver`.
    Taken,
}

impl Pipe {
    fn new(bytes: DuplexStream, frames: Frames, route: RouteEnd) -> Self {
        Self {
            bytes,
            frames,
            route,
        }
    }

    /// Returns the fast path of this connection: the way to send frames without writing them to the byte stream.
    pub(crate) fn fast_path(&self) -> FastPath {
        match &self.frames {
            Frames::Sender(sender) => FastPath::InProcess(sender.clone()),
            Frames::Receiver(_) | Frames::Taken => FastPath::None,
        }
    }

    /// Takes the channel from which the accepting side receives frames. Later calls return `None`.
    pub(crate) fn take_receiver(&mut self) -> Option<InProcessReceiver> {
        match mem::replace(&mut self.frames, Frames::Taken) {
            Frames::Receiver(receiver) => Some(receiver),
            Frames::Sender(_) | Frames::Taken => None,
        }
    }
}

/// Listens at an in-process address. Dropping the listener frees the address and closes the connections that were not
/// accepted yet.
#[derive(Debug)]
pub(crate) struct InProcessListener {
    address: String,
    incoming: tokio::sync::Mutex<mpsc::Receiver<Pipe>>,
}

impl InProcessListener {
    pub(crate) fn bind(address: &str) -> io::Result<Self> {
        if !is_within_process(address) || !is_address(address) {
            return Err(io::ErrorKind::InvalidInput.into());
        }

        let mut listeners = listeners();
        if listeners.contains_key(address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }

        let (sender, incoming) = mpsc::channel(BACKLOG);
        listeners.insert(address.to_owned(), sender);
        Ok(Self {
            address: address.to_owned(),
            incoming: incoming.into(),
        })
    }

    /// Waits for the next connection. If the future is dropped, no connection is lost.
    pub(crate) async fn accept(&self) -> io::Result<Pipe> {
        let next = self.incoming.lock().await.recv().await;
        next.ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl Drop for InProcessListener {
    fn drop(&mut self) {
        listeners().remove(&self.address);
    }
}

/// Connects to the listener at `address`.
pub(crate) async fn connect(address: &str) -> io::Result<Pipe> {
    let [near_route, far_route] = RouteEnd::pair(address)?;
    let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
    let listener = listeners().get(address).cloned().ok_or_else(refused)?;

    let (near, far) = duplex(MAX_PIPE_LEN);
    let (sender, receiver) = mpsc::unbounded_channel();
    let near = Pipe::new(near, Frames::Sender(sender), near_route);
    let far = Pipe::new(far, Frames::Receiver(receiver), far_route);

    listener.send(far).await.map_err(|_| refused())?;
    Ok(near)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn connected_pair(address: &str) -> (DuplexStream, DuplexStream) {
        let listener = InProcessListener::bind(address).unwrap();
        let near = connect(address).await.unwrap();
        (near.bytes, listener.accept().await.unwrap().bytes)
    }

    fn error_kind<T: std::fmt::Debug>(result: io::Result<T>) -> io::ErrorKind {
        result.unwrap_err().kind()
    }

    #[actix_rt::test]
    async fn an_address_has_one_listener_at_a_time() {
        const ADDRESS: &str = "memory/one-at-a-time:1";
        let refused = connect(ADDRESS).await;
        assert_eq!(error_kind(refused), io::ErrorKind::ConnectionRefused);

        let listener = InProcessListener::bind(ADDRESS).unwrap();
        assert_eq!(
            error_kind(InProcessListener::bind(ADDRESS)),
            io::ErrorKind::AddrInUse
        );

        let mut waiting = connect(ADDRESS).await.unwrap();
        drop(listener);
        assert_eq!(
            waiting.bytes.read(&mut [0]).await.unwrap(),
            0,
            "it was not accepted"
        );

        let refused = connect(ADDRESS).await;
        assert_eq!(error_kind(refused), io::ErrorKind::ConnectionRefused);
        drop(InProcessListener::bind(ADDRESS).unwrap());

        for nonsense in ["memory/x", "memory/x:0", "memory/a b:1", "x:1"] {
            assert_eq!(
                error_kind(InProcessListener::bind(nonsense)),
                io::ErrorKind::InvalidInput
            );
        }
    }

    #[actix_rt::test]
    async fn connecting_waits_while_the_backlog_is_full() {
        const ADDRESS: &str = "memory/full:1";
        let listener = InProcessListener::bind(ADDRESS).unwrap();
        let mut accepted = Vec::new();
        for _ in 0..BACKLOG {
            accepted.push(connect(ADDRESS).await.unwrap());
        }

        let mut next = Box::pin(connect(ADDRESS));
        assert!(next.as_mut().now_or_never().is_none());
        listener.accept().await.unwrap();
        next.await.unwrap();

        let mut never = Box::pin(connect(ADDRESS));
        assert!(never.as_mut().now_or_never().is_none());
        drop(listener);
        assert_eq!(error_kind(never.await), io::ErrorKind::ConnectionRefused);
    }

    #[actix_rt::test]
    async fn writing_waits_while_the_pipe_is_full() {
        let (mut near, mut far) = connected_pair("memory/waits:1").await;
        let more = vec![7; MAX_PIPE_LEN + 1];
        let mut write = Box::pin(near.write_all(&more));
        assert!(write.as_mut().now_or_never().is_none());
        let mut read = vec![0; MAX_PIPE_LEN];
        far.read_exact(&mut read).await.unwrap();
        assert!(
            far.read(&mut [0]).now_or_never().is_none(),
            "the pipe was full"
        );
        write.await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), 7);
    }

    #[actix_rt::test]
    async fn a_closed_pipe_can_be_read_to_its_end() {
        let (mut near, mut far) = connected_pair("memory/ends:1").await;
        near.write_all(b"rest").await.unwrap();
        drop(near);
        let mut read = Vec::new();
        far.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, b"rest");
        assert_eq!(error_kind(far.write(b"?").await), io::ErrorKind::BrokenPipe);
    }
}
