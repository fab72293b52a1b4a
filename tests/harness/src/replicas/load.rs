//! Clients that propose in the background and record the results.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use processes::lock;

use super::client::{Link, Session, propose};
use super::cluster::Replicas;
use super::machine::Command;
use super::protocol::ProposalName;
use crate::workers::Workers;

/// How long a client waits for the outcome of one proposal.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a cluster may go without a commit.
const MAX_GAP: Duration = Duration::from_secs(10);
/// The timeout of a duplicate attempt, whose outcome is ignored.
const DUPLICATE_TIMEOUT: Duration = Duration::from_millis(2);
/// The pause after a failed proposal.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The workload to generate. Each client has one proposal in flight.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The number of concurrent clients.
    pub clients: usize,
    /// The pause between a response and the client's next proposal.
    pub pause: Duration,
    /// The payload size of each command in bytes. If it is 0, each command increments the counter instead.
    pub bytes: usize,
    /// If set, each command is proposed in this session at two nodes, so that most commands are in the log twice.
    pub duplicate_session: Option<Arc<Session>>,
}

impl Workload {
    /// Creates a workload of `clients` clients that increment the counter, with `pause` between proposals.
    #[must_use]
    pub const fn new(clients: usize, pause: Duration) -> Self {
        Self {
            clients,
            pause,
            bytes: 0,
            duplicate_session: None,
        }
    }

    /// Sets the payload size of each command.
    #[must_use]
    pub const fn bytes(mut self, bytes: usize) -> Self {
        self.bytes = bytes;
        self
    }
}

/// A proposal that was committed.
#[derive(Clone, Copy, Debug)]
pub struct Committed {
    /// When the client sent the proposal.
    pub begun: Instant,
    /// When the client received the response.
    pub answered: Instant,
    /// The log index of the command.
    pub index: u64,
}

/// The results of the clients' proposals.
#[derive(Debug, Default)]
pub struct LoadStats {
    /// All proposals that were committed.
    pub committed: Vec<Committed>,
    /// The number of proposals that were refused or not answered.
    pub failed: u64,
}

impl LoadStats {
    /// The latency quantile, such as 990 for p99. Failed proposals count as infinitely slow.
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

    /// The longest time in which no client received a response.
    #[must_use]
    pub fn longest_gap(&self) -> Duration {
        let mut at: Vec<_> = self.committed.iter().map(|one| one.answered).collect();
        at.sort_unstable();
        let gaps = at.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or(Duration::MAX)
    }

    /// Adds the results of another period.
    pub fn extend(&mut self, other: Self) {
        self.committed.extend(other.committed);
        self.failed += other.failed;
    }
}

/// The quantile of `sorted`, such as 990 for p99, or `Duration::MAX` if it is empty.
#[must_use]
pub fn percentile(sorted: &[Duration], permille: usize) -> Duration {
    let position = (sorted.len() * permille / 1000).min(sorted.len().saturating_sub(1));
    sorted.get(position).copied().unwrap_or(Duration::MAX)
}

/// Running clients, which stop on drop.
#[derive(Debug)]
pub struct Load {
    stats: Arc<Mutex<LoadStats>>,
    clients: Workers,
}

impl Load {
    /// Starts clients that are spread over `nodes`. After a failure, a client moves to the next node.
    #[must_use]
    pub fn start(replicas: &Replicas, nodes: &[u64], workload: &Workload) -> Self {
        let stats = Arc::<Mutex<LoadStats>>::default();
        let mut clients = Workers::default();
        let links: Vec<_> = nodes.iter().map(|id| replicas.link(*id)).collect();
        for mut target in 0..workload.clients {
            let (links, workload, stats) = (links.clone(), workload.clone(), Arc::clone(&stats));
            clients.repeat(move || {
                let link = |target: usize| &*links[target % links.len()];
                if propose_once([link(target), link(target + 1)], &workload, &stats) {
                    thread::sleep(workload.pause);
                } else {
                    target += 1;
                    thread::sleep(RETRY_PAUSE);
                }
                true
            });
        }
        Self { stats, clients }
    }

    /// Returns the time of the first response to a proposal that was sent at or after `since`. Sends a few extra
    /// proposals to `nodes`, because all regular clients may still be waiting for older proposals.
    pub fn first_response_since(
        &self,
        since: Instant,
        replicas: &Replicas,
        nodes: &[u64],
    ) -> Result<Instant> {
        for wait in [0, 10, 20] {
            for node in nodes {
                let (link, stats) = (replicas.link(*node), Arc::clone(&self.stats));
                thread::spawn(move || {
                    thread::sleep(Duration::from_millis(wait));
                    propose_once([&link, &link], &Workload::new(1, Duration::ZERO), &stats);
                });
            }
        }
        while since.elapsed() < MAX_GAP {
            let stats = lock(&self.stats);
            let later = stats.committed.iter().filter(|one| one.begun >= since);
            if let Some(first) = later.map(|one| one.answered).min() {
                return Ok(first);
            }
            drop(stats);
            thread::sleep(Duration::from_millis(1));
        }
        bail!("nothing was committed within {MAX_GAP:?}")
    }

    /// Takes the results that were recorded since the last call.
    #[must_use]
    pub fn take(&self) -> LoadStats {
        std::mem::take(&mut lock(&self.stats))
    }
}

/// Runs `work` while clients propose to `nodes`. Returns the result of `work` and the clients' statistics.
pub fn with_load<T>(
    replicas: &Replicas,
    nodes: &[u64],
    workload: &Workload,
    work: impl FnOnce() -> T,
) -> (T, LoadStats) {
    let Load { stats, clients } = Load::start(replicas, nodes, workload);
    let done = work();
    drop(clients);
    (done, std::mem::take(&mut lock(&stats)))
}

/// Proposes one command at `link`, and returns whether it was committed. With [`Workload::duplicate_session`], a
/// duplicate goes to `other` first.
fn propose_once([link, other]: [&Link; 2], workload: &Workload, stats: &Mutex<LoadStats>) -> bool {
    let command = match workload.bytes {
        0 => Command::Add(1),
        bytes => Command::Note("x".repeat(bytes)),
    };
    let begun = Instant::now();
    let name = workload
        .duplicate_session
        .as_ref()
        .map(|session| session.name());
    let name = || name.as_ref().map_or(ProposalName::Node, |name| name.now());
    if workload.duplicate_session.is_some() {
        // The duplicate's outcome does not matter.
        let _ = propose(other, &command, name(), DUPLICATE_TIMEOUT);
    }
    let proposed = propose(link, &command, name(), PROPOSAL_TIMEOUT);
    let answered = Instant::now();
    let mut stats = lock(stats);
    match &proposed {
        Ok((index, _)) => stats.committed.push(Committed {
            begun,
            answered,
            index: *index,
        }),
        Err(_) => stats.failed += 1,
    }
    proposed.is_ok()
}
