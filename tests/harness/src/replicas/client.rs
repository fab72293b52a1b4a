//! Clients of the replicas: connections that last as long as a replica's process, and sessions that outlive both.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::{lock, wait_for};

use super::machine::{Command, Response};
use super::protocol::{Ask, Name, Refused, ReplyLine, RequestLine, Status, Told};

/// Why a request to a replica failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The replica is not running, or closed the connection before it answered.
    Gone,
    /// The replica did not answer within the timeout.
    Late,
    /// The replica answered with an error.
    Refused(Refused),
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Gone => f.write_str("the replica is unreachable"),
            Self::Late => f.write_str("no answer in time"),
            Self::Refused(refused) => f.write_str(&refused.why),
        }
    }
}

impl std::error::Error for Trouble {}

type PendingReplies = Arc<Mutex<HashMap<u64, SyncSender<Result<Told, Refused>>>>>;

/// The control connection to one replica. It reconnects after a restart, and many threads may use it at once.
#[derive(Debug)]
pub struct Link {
    address: SocketAddr,
    open: Mutex<Option<Connection>>,
    number: AtomicU64,
}

#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    waiting: PendingReplies,
    lost: Arc<AtomicBool>,
}

impl Link {
    /// Creates a link to the control port at `address`. The first request connects.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            open: Mutex::new(None),
            number: AtomicU64::new(1),
        }
    }

    /// Sends a request, and waits up to `timeout` for the reply.
    pub fn ask(&self, ask: Ask, timeout: Duration) -> Result<Told, Trouble> {
        let number = self.number.fetch_add(1, Ordering::Relaxed);
        let line =
            serde_json::to_string(&RequestLine { number, ask }).map_err(|_| Trouble::Gone)?;
        let (answer, answered) = sync_channel(1);
        let waiting = {
            let mut open = lock(&self.open);
            if open.as_ref().is_none_or(|o| o.lost.load(Ordering::Relaxed)) {
                *open = Some(connect(self.address).ok_or(Trouble::Gone)?);
            }
            let connection = open.as_mut().ok_or(Trouble::Gone)?;
            lock(&connection.waiting).insert(number, answer);
            let written = connection.stream.write_all((line + "\n").as_bytes());
            if written.is_err() {
                *open = None;
                return Err(Trouble::Gone);
            }
            Arc::clone(&connection.waiting)
        };
        let answered = answered.recv_timeout(timeout);
        lock(&waiting).remove(&number);
        match answered {
            Ok(reply) => reply.map_err(Trouble::Refused),
            Err(RecvTimeoutError::Timeout) => Err(Trouble::Late),
            Err(RecvTimeoutError::Disconnected) => Err(Trouble::Gone),
        }
    }

    /// Requests the node's status.
    pub fn status(&self) -> Result<Status, Trouble> {
        match self.ask(Ask::Status, Duration::from_secs(2))? {
            Told::Status(status) => Ok(status),
            _ => Err(Trouble::Gone),
        }
    }

    /// Requests the node's metrics, keyed by name and labels.
    pub fn metrics(&self) -> Result<BTreeMap<String, u64>, Trouble> {
        match self.ask(Ask::Metrics, Duration::from_secs(2))? {
            Told::Metrics(metrics) => Ok(metrics),
            _ => Err(Trouble::Gone),
        }
    }

    /// Sends a request whose reply is a number.
    pub fn value(&self, ask: Ask, timeout: Duration) -> Result<u64, Trouble> {
        match self.ask(ask, timeout)? {
            Told::Value(value) => Ok(value),
            _ => Err(Trouble::Gone),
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
    // A paused replica must not block its clients.
    let _ = stream.set_write_timeout(Some(Duration::from_millis(500)));
    let _ = stream.set_nodelay(true);
    let reader = BufReader::new(stream.try_clone().ok()?);
    let waiting = PendingReplies::default();
    let lost = Arc::new(AtomicBool::new(false));
    let (answers, closed) = (Arc::clone(&waiting), Arc::clone(&lost));
    thread::spawn(move || {
        for line in reader.lines() {
            let Ok(Ok(reply)) = line.map(|line| serde_json::from_str::<ReplyLine>(&line)) else {
                break;
            };
            if let Some(answer) = lock(&answers).remove(&reply.number) {
                // The caller may have timed out.
                let _ = answer.try_send(reply.result);
            }
        }
        closed.store(true, Ordering::Relaxed);
        lock(&answers).clear();
    });
    Some(Connection {
        stream,
        waiting,
        lost,
    })
}

/// A session of a client, used by several threads at once.
#[derive(Debug)]
pub struct Session {
    id: u64,
    sequences: Mutex<Sequences>,
}

#[derive(Debug)]
struct Sequences {
    next: u64,
    outstanding: BTreeSet<u64>,
}

/// A sequence number that is reserved for one proposal. All attempts of that proposal use it.
#[derive(Debug)]
pub struct Named<'s> {
    session: &'s Session,
    sequence: u64,
}

impl Session {
    /// Opens a session, trying each replica in turn until `timeout`.
    pub fn open(links: &[Arc<Link>], timeout: Duration) -> Result<Self> {
        let mut last = Trouble::Gone;
        let mut open = |link: &Arc<Link>| Self::open_at(link).map_err(|error| last = error).ok();
        let session = wait_for(timeout, || links.iter().find_map(&mut open));
        session.with_context(|| format!("no session could be opened: {last}"))
    }

    /// Opens a session at this replica, with a single attempt.
    pub fn open_at(link: &Link) -> Result<Self, Trouble> {
        match link.ask(Ask::OpenSession, Duration::from_secs(2))? {
            Told::Session(id) => Ok(Self {
                id,
                sequences: Mutex::new(Sequences {
                    next: 1,
                    outstanding: BTreeSet::new(),
                }),
            }),
            _ => Err(Trouble::Gone),
        }
    }

    /// Reserves the next sequence number.
    pub fn name(&self) -> Named<'_> {
        let mut sequences = lock(&self.sequences);
        let sequence = sequences.next;
        sequences.next += 1;
        sequences.outstanding.insert(sequence);
        Named {
            session: self,
            sequence,
        }
    }
}

impl Named<'_> {
    /// The name to send with an attempt, including the session's current `done_below`.
    #[must_use]
    pub fn now(&self) -> Name {
        let sequences = lock(&self.session.sequences);
        let done_below = sequences.outstanding.first().copied();
        Name::Client {
            session: self.session.id,
            sequence: self.sequence,
            done_below: done_below.unwrap_or(self.sequence),
        }
    }
}

/// Releases the sequence number, which allows the cluster to forget the proposal's response.
impl Drop for Named<'_> {
    fn drop(&mut self) {
        lock(&self.session.sequences)
            .outstanding
            .remove(&self.sequence);
    }
}

/// Proposes `command` at `link` once, and returns its log index and response.
pub fn propose(
    link: &Link,
    command: &Command,
    name: Name,
    timeout: Duration,
) -> Result<(u64, Response), Trouble> {
    let ask = Ask::Propose {
        command: command.clone(),
        name,
        timeout_ms: timeout.as_millis() as u64,
    };
    // Wait a little longer than the node does, so that its own timeout error can arrive.
    match link.ask(ask, timeout + Duration::from_millis(50))? {
        Told::Applied { index, response } => Ok((index, response)),
        _ => Err(Trouble::Gone),
    }
}
