//! Clients that propose in the background and record the results.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use processes::lock;

use super::client::{Link, Session, propose};
use super::cluster::{Replicas, WAIT_TIMEOUT};
use super::machine::Command;
use super::protocol::ProposalKey;
use crate::workers::WorkerThreads;

/// The timeout of the duplicate proposal that a client deliberately sends to a second node. Its outcome is ignored.
const DUPLICATE_TIMEOUT: Duration = Duration::from_millis(2);
/// The pause after a failed proposal.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The workload to generate. Each client has one proposal in flight.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The number of concurrent clients.
    pub client_count: usize,
    /// The pause between a response and the client's next proposal.
    pub pause: Duration,
    /// How long a client waits for the outcome of one proposal. The default is 5 s.
    pub timeout: Duration,
    /// The payload size of each command in bytes. If it is 0, each command increments the counter instead.
    pub payload_bytes: usize,
    /// If set, each command is proposed in this session at two nodes, so that most commands are in the log twice.
    pub duplicate_session: Option<Arc<Session>>,
}

impl Workload {
    /// Creates a workload of `clients` clients that increment the counter, with `pause` between proposals.
    #[must_use]
    pub const fn new(clients: usize, pause: Duration) -> Self {
        Self {
            client_count: clients,
            pause,
            timeout: Duration::from_secs(5),
            payload_bytes: 0,
            duplicate_session: None,
        }
    }

    /// Sets the payload size of each command.
    #[must_use]
    pub const fn with_payload(mut self, bytes: usize) -> Self {
        self.payload_bytes = bytes;
        self
    }
}

/// A proposal that was committed.
#[derive(Clone, Copy, Debug)]
pub struct CommittedProposal {
    /// When the client sent the proposal.
    pub sent_at: Instant,
    /// When the client received the response.
    pub answered_at: Instant,
    /// The log index of the command.
    pub index: u64,
}

/// The results of the clients' proposals.
#[derive(Debug, Default)]
pub struct LoadStats {
    /// All proposals that were committed.
    pub committed: Vec<CommittedProposal>,
    /// The number of proposals that were refused or not answered.
    pub failed_count: u64,
}

impl LoadStats {
    /// Returns the latency at the quantile `permille`, such as 990 for p99. Failed proposals count as infinitely slow.
    #[must_use]
    pub fn latency_quantile(&self, permille: usize) -> Duration {
        let mut took: Vec<_> = self
            .committed
            .iter()
            .map(|one| one.answered_at - one.sent_at)
            .collect();
        took.sort_unstable();
        took.resize(took.len() + self.failed_count as usize, Duration::MAX);
        percentile(&took, permille)
    }

    /// The median latency, in microseconds.
    #[must_use]
    pub fn median_micros(&self) -> u64 {
        u64::try_from(self.latency_quantile(500).as_micros()).unwrap_or(u64::MAX)
    }

    /// The longest time in which no client received a response.
    #[must_use]
    pub fn longest_response_gap(&self) -> Duration {
        let mut at: Vec<_> = self.committed.iter().map(|one| one.answered_at).collect();
        at.sort_unstable();
        let gaps = at.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or(Duration::MAX)
    }

    /// Adds the committed and failed proposals of `other` to these statistics.
    pub fn extend(&mut self, other: Self) {
        self.committed.extend(other.committed);
        self.failed_count += other.failed_count;
    }
}

/// Returns the value of `sorted` at the quantile `permille`, such as 990 for p99, or `Duration::MAX` if `sorted` is
/// empty.
#[must_use]
pub fn percentile(sorted: &[Duration], permille: usize) -> Duration {
    let position = (sorted.len() * permille / 1000).min(sorted.len().saturating_sub(1));
    sorted.get(position).copied().unwrap_or(Duration::MAX)
}

/// Clients that propose in background threads. They stop when this value is dropped.
#[derive(Debug)]
pub struct BackgroundLoad {
    stats: Arc<Mutex<LoadStats>>,
    clients: WorkerThreads,
}

impl BackgroundLoad {
    /// Starts clients that are spread over `nodes`. After a failure, a client moves to the next node.
    #[must_use]
    pub fn start(replicas: &Replicas, nodes: &[u64], workload: &Workload) -> Self {
        let stats = Arc::<Mutex<LoadStats>>::default();
        let mut clients = WorkerThreads::default();
        let links: Vec<_> = nodes.iter().map(|id| replicas.client(*id)).collect();
        for mut target in 0..workload.client_count {
            let links = links.clone();
            let workload = workload.clone();
            let stats = Arc::clone(&stats);
            clients.spawn_loop(move || {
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
                let link = replicas.client(*node);
                let stats = Arc::clone(&self.stats);
                thread::spawn(move || {
                    thread::sleep(Duration::from_millis(wait));
                    propose_once([&link, &link], &Workload::new(1, Duration::ZERO), &stats);
                });
            }
        }
        while since.elapsed() < WAIT_TIMEOUT {
            let stats = lock(&self.stats);
            let later = stats.committed.iter().filter(|one| one.sent_at >= since);
            if let Some(first) = later.map(|one| one.answered_at).min() {
                return Ok(first);
            }
            drop(stats);
            thread::sleep(Duration::from_millis(1));
        }
        bail!("nothing was committed within {WAIT_TIMEOUT:?}")
    }

    /// Waits until `count` more proposals are committed.
    pub fn wait_for_commits(&self, replicas: &Replicas, count: usize) -> Result<()> {
        let committed = || lock(&self.stats).committed.len();
        let wanted = committed() + count;
        replicas.wait_until(&format!("{count} commits"), || {
            (committed() >= wanted).then_some(())
        })
    }

    /// Takes the results that were recorded since the last call.
    #[must_use]
    pub fn take_stats(&self) -> LoadStats {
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
    let BackgroundLoad { stats, clients } = BackgroundLoad::start(replicas, nodes, workload);
    let done = work();
    drop(clients);
    (done, std::mem::take(&mut lock(&stats)))
}

/// Proposes one command through `link`, and returns whether it was committed. If [`Workload::duplicate_session`] is
/// set, the same proposal is first sent through `other`.
fn propose_once([link, other]: [&Link; 2], workload: &Workload, stats: &Mutex<LoadStats>) -> bool {
    let command = match workload.payload_bytes {
        0 => Command::Add(1),
        bytes => Command::Note("x".repeat(bytes)),
    };
    let sent_at = Instant::now();
    let name = workload
        .duplicate_session
        .as_ref()
        .map(|session| session.reserve());
    let name = || name.as_ref().map_or(ProposalKey::Node, |name| name.to_id());
    if workload.duplicate_session.is_some() {
        // The duplicate's outcome does not matter.
        let _ = propose(other, &command, name(), DUPLICATE_TIMEOUT);
    }
    let proposed = propose(link, &command, name(), workload.timeout);
    let answered_at = Instant::now();
    let mut stats = lock(stats);
    match &proposed {
        Ok((index, _)) => stats.committed.push(CommittedProposal {
            sent_at,
            answered_at,
            index: *index,
        }),
        Err(_) => stats.failed_count += 1,
    }
    proposed.is_ok()
}
