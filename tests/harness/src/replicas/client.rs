//! Clients of the replicas. A connection lasts as long as the replica's process, while a session survives restarts.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::lock;
use test_support::{TIMEOUT, wait_for};

use super::machine::{Command, Response};
use super::protocol::{ErrorReply, ProposalKey, Reply, ReplyLine, Request, RequestLine, Status};

/// Why a request to a replica failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The replica is not running, or closed the connection before it answered.
    Disconnected,
    /// The replica did not answer within the timeout.
    TimedOut,
    /// The replica answered with an error.
    Refused(ErrorReply),
}

impl std::fmt::Display for RequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Disconnected => f.write_str("the replica is unreachable"),
            Self::TimedOut => f.write_str("no answer in time"),
            Self::Refused(refused) => f.write_str(&refused.why),
        }
    }
}

impl std::error::Error for RequestError {}

type PendingReplies = Arc<Mutex<HashMap<u64, SyncSender<Result<Reply, ErrorReply>>>>>;

/// The connection over which the harness sends requests to one replica. It reconnects after the replica restarts, and
/// many threads may use it at once.
#[derive(Debug)]
pub struct Link {
    address: SocketAddr,
    connection: Mutex<Option<Connection>>,
    next_request_number: AtomicU64,
}

#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    pending_replies: PendingReplies,
    is_closed: Arc<AtomicBool>,
}

impl Link {
    /// Creates a client for the replica's control port at `address`. The connection is opened by the first request.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            connection: Mutex::new(None),
            next_request_number: AtomicU64::new(1),
        }
    }

    /// Sends a request, and waits up to `timeout` for the reply.
    pub fn call(&self, ask: Request, timeout: Duration) -> Result<Reply, RequestError> {
        let number = self.next_request_number.fetch_add(1, Ordering::Relaxed);
        let line = serde_json::to_string(&RequestLine { number, ask })
            .map_err(|_| RequestError::Disconnected)?;

        let (answer, answered) = sync_channel(1);
        let pending_replies = {
            let mut open = lock(&self.connection);
            if open
                .as_ref()
                .is_none_or(|o| o.is_closed.load(Ordering::Relaxed))
            {
                *open = Some(connect(self.address).ok_or(RequestError::Disconnected)?);
            }

            let connection = open.as_mut().ok_or(RequestError::Disconnected)?;
            lock(&connection.pending_replies).insert(number, answer);
            // The reader may have ended just before the insertion, and would then never report the end.
            if connection.is_closed.load(Ordering::Relaxed) {
                return Err(RequestError::Disconnected);
            }

            let written = connection.stream.write_all((line + "\n").as_bytes());
            if written.is_err() {
                *open = None;
                return Err(RequestError::Disconnected);
            }
            Arc::clone(&connection.pending_replies)
        };

        let answered = answered.recv_timeout(timeout);
        lock(&pending_replies).remove(&number);
        match answered {
            Ok(reply) => reply.map_err(RequestError::Refused),
            Err(RecvTimeoutError::Timeout) => Err(RequestError::TimedOut),
            Err(RecvTimeoutError::Disconnected) => Err(RequestError::Disconnected),
        }
    }

    /// Polls the node's status. The timeout is short, because the node may be paused or still starting.
    pub fn status(&self) -> Result<Status, RequestError> {
        self.status_within(Duration::from_secs(2))
    }

    pub(super) fn status_within(&self, timeout: Duration) -> Result<Status, RequestError> {
        match self.call(Request::Status, timeout)? {
            Reply::Status(status) => Ok(status),
            _ => Err(RequestError::Disconnected),
        }
    }

    /// Requests the node's metrics, keyed by name and labels.
    pub fn metrics(&self) -> Result<BTreeMap<String, u64>, RequestError> {
        match self.call(Request::Metrics, TIMEOUT)? {
            Reply::Metrics(metrics) => Ok(metrics),
            _ => Err(RequestError::Disconnected),
        }
    }

    /// Sends a request whose reply is a number.
    pub fn call_u64(&self, ask: Request, timeout: Duration) -> Result<u64, RequestError> {
        match self.call(ask, timeout)? {
            Reply::Value(value) => Ok(value),
            _ => Err(RequestError::Disconnected),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
    }
}

fn connect(address: SocketAddr) -> Option<Connection> {
    let stream = TcpStream::connect_timeout(&address, Duration::from_millis(500)).ok()?;
    // Set a write timeout, so that a paused replica does not block its clients.
    let _ = stream.set_write_timeout(Some(Duration::from_millis(500)));
    let _ = stream.set_nodelay(true);

    let reader = BufReader::new(stream.try_clone().ok()?);
    let pending_replies = PendingReplies::default();
    let is_closed = Arc::new(AtomicBool::new(false));
    let answers = Arc::clone(&pending_replies);
    let closed = Arc::clone(&is_closed);
    thread::spawn(move || {
        for line in reader.lines() {
            let Ok(Ok(reply)) = line.map(|line| serde_json::from_str::<ReplyLine>(&line)) else {
                break;
            };
            if let Some(answer) = lock(&answers).remove(&reply.number) {
                // Ignore a send error: the caller may have timed out and dropped its receiver.
                let _ = answer.try_send(reply.result);
            }
        }
        closed.store(true, Ordering::Relaxed);
        lock(&answers).clear();
    });

    Some(Connection {
        stream,
        pending_replies,
        is_closed,
    })
}

/// A client session, which several threads can use at once.
#[derive(Debug)]
pub struct Session {
    id: u64,
    sequences: Mutex<SequenceNumbers>,
}

#[derive(Debug)]
struct SequenceNumbers {
    next_sequence: u64,
    outstanding: BTreeSet<u64>,
}

/// A sequence number that is reserved for one proposal. All attempts of that proposal use it.
#[derive(Debug)]
pub struct ReservedSequence<'s> {
    session: &'s Session,
    sequence: u64,
}

impl Session {
    /// Opens a session, trying each replica in turn until `timeout`.
    pub fn open(links: &[Arc<Link>], timeout: Duration) -> Result<Self> {
        let mut last = RequestError::Disconnected;
        let mut open = |link: &Arc<Link>| Self::open_at(link).map_err(|error| last = error).ok();
        let session = wait_for(timeout, || links.iter().find_map(&mut open));
        session.with_context(|| format!("no session could be opened: {last}"))
    }

    /// Opens a session at this replica, with a single attempt.
    fn open_at(link: &Link) -> Result<Self, RequestError> {
        match link.call(Request::OpenSession, TIMEOUT)? {
            Reply::Session(id) => Ok(Self {
                id,
                sequences: Mutex::new(SequenceNumbers {
                    next_sequence: 1,
                    outstanding: BTreeSet::new(),
                }),
            }),
            _ => Err(RequestError::Disconnected),
        }
    }

    /// Reserves the next sequence number.
    pub fn reserve(&self) -> ReservedSequence<'_> {
        let mut sequences = lock(&self.sequences);
        let sequence = sequences.next_sequence;
        sequences.next_sequence += 1;
        sequences.outstanding.insert(sequence);
        ReservedSequence {
            session: self,
            sequence,
        }
    }
}

impl ReservedSequence<'_> {
    /// Returns the proposal id to send with an attempt. It includes `done_below`, the lowest sequence number that the
    /// session still has reserved.
    #[must_use]
    pub fn to_id(&self) -> ProposalKey {
        let sequences = lock(&self.session.sequences);
        let done_below = sequences.outstanding.first().copied();
        ProposalKey::Client {
            session: self.session.id,
            sequence: self.sequence,
            done_below: done_below.unwrap_or(self.sequence),
        }
    }
}

/// Releases the sequence number, which allows the cluster to forget the proposal's response.
impl Drop for ReservedSequence<'_> {
    fn drop(&mut self) {
        lock(&self.session.sequences)
            .outstanding
            .remove(&self.sequence);
    }
}

/// Returns the timeout for the next attempt of a proposal. It grows beyond `usual` if the attempts keep failing, so that
/// a slow machine also makes progress.
pub(crate) fn attempt_timeout(usual: Duration, first_attempt_at: Instant) -> Duration {
    usual.max(first_attempt_at.elapsed() / 5)
}

/// Sends one proposal of `command` to the replica behind `link`, and returns the command's log index and response.
pub fn propose(
    link: &Link,
    command: &Command,
    name: ProposalKey,
    timeout: Duration,
) -> Result<(u64, Response), RequestError> {
    let ask = Request::Propose {
        command: command.clone(),
        name,
        timeout_ms: timeout.as_millis() as u64,
    };
    // Wait a little longer than the node does, so that its own timeout error can arrive.
    match link.call(ask, timeout + Duration::from_millis(50))? {
        Reply::Applied { index, response } => Ok((index, response)),
        _ => Err(RequestError::Disconnected),
    }
}
