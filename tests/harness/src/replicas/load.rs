//! Clients that propose in the background and record the results.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use processes::lock;

use super::client::{Link, Session, propose};
use super::cluster::Replicas;
use super::machine::Command;
use super::protocol::Name;
use crate::workers::Workers;

/// How long a client waits for the outcome of one proposal.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a cluster may commit nothing.
const GAP_MAX: Duration = Duration::from_secs(10);
/// An attempt whose outcome nobody waits for.
const NO_PATIENCE: Duration = Duration::from_millis(2);
/// After a failure.
const PAUSE: Duration = Duration::from_millis(5);

/// How clients propose: each has one proposal under way.
#[derive(Clone, Debug)]
pub struct Pace {
    /// How many they are.
    pub clients: usize,
    /// Between an answer and the next proposal of a client.
    pub pause: Duration,
    /// The bytes of a note that each command carries; 0: it adds one to the counter.
    pub bytes: usize,
    /// Every command is proposed twice in this session, by two nodes, so that most of them are in the log twice.
    pub twice: Option<Arc<Session>>,
}

impl Pace {
    /// So many clients with this pause, who add to the counter.
    #[must_use]
    pub const fn new(clients: usize, pause: Duration) -> Self {
        Self {
            clients,
            pause,
            bytes: 0,
            twice: None,
        }
    }

    /// With commands of so many bytes.
    #[must_use]
    pub const fn bytes(mut self, bytes: usize) -> Self {
        self.bytes = bytes;
        self
    }
}

/// A proposal that was committed.
#[derive(Clone, Copy, Debug)]
pub struct Committed {
    /// When it was made.
    pub begun: Instant,
    /// When the answer came.
    pub answered: Instant,
    /// Its place in the log.
    pub index: u64,
}

/// What clients have seen.
#[derive(Debug, Default)]
pub struct Seen {
    /// All proposals that were committed.
    pub committed: Vec<Committed>,
    /// How many were not answered, or refused.
    pub failed: u64,
}

impl Seen {
    /// The latency that so many of a thousand proposals do not exceed. A failed one counts as the slowest.
    #[must_use]
    pub fn latency(&self, permille: usize) -> Duration {
        let took = self.committed.iter().map(|one| one.answered - one.begun);
        let mut took: Vec<_> = took.collect();
        took.sort_unstable();
        took.resize(took.len() + self.failed as usize, Duration::MAX);
        percentile(&took, permille)
    }

    /// The median latency, in microseconds.
    #[must_use]
    pub fn median_micros(&self) -> u64 {
        u64::try_from(self.latency(500).as_micros()).unwrap_or(u64::MAX)
    }

    /// The longest time without an answer to anybody.
    #[must_use]
    pub fn longest_gap(&self) -> Duration {
        let mut at: Vec<_> = self.committed.iter().map(|one| one.answered).collect();
        at.sort_unstable();
        let gaps = at.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or(Duration::MAX)
    }

    /// Adds what was seen at another time.
    pub fn extend(&mut self, other: Self) {
        self.committed.extend(other.committed);
        self.failed += other.failed;
    }
}

/// The time that so many of a thousand do not exceed.
#[must_use]
pub fn percentile(sorted: &[Duration], permille: usize) -> Duration {
    let place = (sorted.len() * permille / 1000).min(sorted.len().saturating_sub(1));
    sorted.get(place).copied().unwrap_or(Duration::MAX)
}

/// Clients at work. Dropped, they end.
#[derive(Debug)]
pub struct Load {
    seen: Arc<Mutex<Seen>>,
    clients: Workers,
}

impl Load {
    /// Starts clients at `nodes`. Each begins with one of them, and goes to the next after a failure.
    #[must_use]
    pub fn start(replicas: &Replicas, nodes: &[u64], pace: &Pace) -> Self {
        let seen = Arc::<Mutex<Seen>>::default();
        let mut clients = Workers::default();
        let links: Vec<_> = nodes.iter().map(|id| replicas.link(*id)).collect();
        for mut target in 0..pace.clients {
            let (links, pace, seen) = (links.clone(), pace.clone(), Arc::clone(&seen));
            clients.repeat(move || {
                let link = |target: usize| &*links[target % links.len()];
                if once([link(target), link(target + 1)], &pace, &seen) {
                    thread::sleep(pace.pause);
                } else {
                    target += 1;
                    thread::sleep(PAUSE);
                }
                true
            });
        }
        Self { seen, clients }
    }

    /// When the first proposal was answered of those that began at `since` or later. For this, a few more begin now at
    /// `nodes`: every client may be waiting for an outcome.
    pub fn first_since(
        &self,
        since: Instant,
        replicas: &Replicas,
        nodes: &[u64],
    ) -> Result<Instant> {
        for wait in [0, 10, 20] {
            for node in nodes {
                let (link, seen) = (replicas.link(*node), Arc::clone(&self.seen));
                thread::spawn(move || {
                    thread::sleep(Duration::from_millis(wait));
                    once([&link, &link], &Pace::new(1, Duration::ZERO), &seen);
                });
            }
        }
        while since.elapsed() < GAP_MAX {
            let seen = lock(&self.seen);
            let of_these = seen.committed.iter().filter(|one| one.begun >= since);
            if let Some(first) = of_these.map(|one| one.answered).min() {
                return Ok(first);
            }
            drop(seen);
            thread::sleep(Duration::from_millis(1));
        }
        bail!("nothing was committed within {GAP_MAX:?}")
    }

    /// What was seen since the last call.
    #[must_use]
    pub fn take(&self) -> Seen {
        std::mem::take(&mut lock(&self.seen))
    }
}

/// Has clients propose at `nodes` while `work` is done.
pub fn proposing<T>(
    replicas: &Replicas,
    nodes: &[u64],
    pace: &Pace,
    work: impl FnOnce() -> T,
) -> (T, Seen) {
    let Load { seen, clients } = Load::start(replicas, nodes, pace);
    let done = work();
    drop(clients);
    (done, std::mem::take(&mut lock(&seen)))
}

/// Whether a proposal at the first link was committed. If there are to be two attempts, the other one is made at the second.
fn once([link, other]: [&Link; 2], pace: &Pace, seen: &Mutex<Seen>) -> bool {
    let command = match pace.bytes {
        0 => Command::Add(1),
        bytes => Command::Note("x".repeat(bytes)),
    };
    let begun = Instant::now();
    let name = pace.twice.as_ref().map(|session| session.name());
    let name = || name.as_ref().map_or(Name::Node, |name| name.now());
    if pace.twice.is_some() {
        // Whatever comes of it.
        let _ = propose(other, &command, name(), NO_PATIENCE);
    }
    let proposed = propose(link, &command, name(), TIMEOUT);
    let answered = Instant::now();
    let mut seen = lock(seen);
    match &proposed {
        Ok((index, _)) => seen.committed.push(Committed {
            begun,
            answered,
            index: *index,
        }),
        Err(_) => seen.failed += 1,
    }
    proposed.is_ok()
}
