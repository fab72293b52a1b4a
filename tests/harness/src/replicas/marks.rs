//! Background clients that propose unique numbers (marks), to detect lost and duplicated commands.
//!
//! Each client retries a number on any running node, with the same request id, until it gets a response. At the end,
//! every node must have each number exactly once. The longest wait for a response is recorded for each phase.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use processes::lock;

use super::client::{RequestError, Session, attempt_timeout, propose};
use super::cluster::{Replicas, WAIT_TIMEOUT};
use super::machine::{Command, ExactlyOnceCheck};
use super::protocol::{Reply, Request};
use crate::random::Random;

const CLIENT_COUNT: usize = 8;
/// The pause between a response and the client's next proposal.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(10);
/// The timeout of one attempt, after which the client picks a node again. A failover may take several attempts.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The times of the clients' responses and of the test's phases.
#[derive(Debug, Default)]
pub struct Timeline {
    next_number: AtomicU64,
    should_stop: AtomicBool,
    response_times: Mutex<Vec<Instant>>,
    phase_starts: Mutex<Vec<(Instant, String)>>,
    /// The times at which all nodes were killed.
    outage_times: Mutex<Vec<Instant>>,
}

impl Timeline {
    /// Records that the test enters a new phase, named `what`.
    pub fn start_phase(&self, what: &str) {
        lock(&self.phase_starts).push((Instant::now(), what.to_owned()));
    }

    /// Records that all nodes are being killed. The gap until the next response is not counted.
    pub fn record_outage(&self) {
        lock(&self.outage_times).push(Instant::now());
    }

    /// The number of responses that the clients have received since their start.
    #[must_use]
    pub fn response_count(&self) -> u64 {
        lock(&self.response_times).len() as u64
    }

    /// Waits until the clients have received `count` responses since their start.
    pub fn wait_for_responses(&self, replicas: &Replicas, count: u64) -> Result<()> {
        replicas.wait_until(&format!("{count} responses"), || {
            (self.response_count() >= count).then_some(())
        })
    }

    /// Returns the longest gap between two responses for each phase. A gap belongs to the phase in which it began.
    fn longest_gap_per_phase(&self) -> Vec<(String, Duration)> {
        let phases = lock(&self.phase_starts);
        let outages = lock(&self.outage_times);
        let mut gaps: Vec<_> = phases
            .iter()
            .map(|(_, what)| (what.clone(), Duration::ZERO))
            .collect();
        let mut answers = lock(&self.response_times).clone();
        answers.sort_unstable();
        for pair in answers.windows(2) {
            if outages.iter().any(|at| pair[0] <= *at && *at <= pair[1]) {
                continue;
            }
            let phase = phases.iter().rposition(|(from, _)| *from <= pair[0]);
            if let Some((_, longest)) = phase.map(|phase| &mut gaps[phase]) {
                *longest = (*longest).max(pair[1] - pair[0]);
            }
        }
        gaps
    }
}

/// The result of comparing the unique numbers that the clients proposed with those that the nodes applied.
#[derive(Debug)]
pub struct ExactlyOnceStats {
    /// How many unique numbers the clients proposed.
    pub proposed_count: u64,
    /// How many proposed numbers are missing on the node that misses the most.
    pub lost_count: u64,
    /// How many numbers were applied more than once on the node that has the most duplicates.
    pub twice: u64,
    /// The longest gap between two responses, by phase.
    pub longest_gap_per_phase: Vec<(String, Duration)>,
}

impl ExactlyOnceStats {
    /// The longest gap between two responses in any phase.
    #[must_use]
    pub fn longest_response_gap(&self) -> Duration {
        let gaps = self.longest_gap_per_phase.iter().map(|(_, gap)| *gap);
        gaps.max().unwrap_or(Duration::MAX)
    }
}

impl std::fmt::Display for ExactlyOnceStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let marks = self.proposed_count;
        let lost = self.lost_count;
        let twice = self.twice;
        let describe = |(phase, gap): &(_, Duration)| format!("{phase} {} ms", gap.as_millis());
        let gaps = self
            .longest_gap_per_phase
            .iter()
            .map(describe)
            .collect::<Vec<_>>()
            .join(", ");
        write!(
            f,
            "{marks} marks, {lost} lost, {twice} duplicated; longest wait for a response: {gaps}"
        )
    }
}

/// Runs `work` while clients propose unique numbers, and then counts the lost and duplicated numbers on all nodes.
pub fn with_exactly_once_load(
    replicas: &Replicas,
    random: &mut Random,
    work: impl FnOnce(&Timeline, &mut Random) -> Result<()>,
) -> Result<ExactlyOnceStats> {
    let timeline = Timeline::default();
    timeline.start_phase("start");
    let leader = replicas.wait_leader()?;
    let sessions = (0..CLIENT_COUNT)
        .map(|_| Session::open(std::slice::from_ref(&leader.link), WAIT_TIMEOUT))
        .collect::<Result<Vec<_>, _>>()
        .context("open a session")?;

    thread::scope(|scope| {
        let mut clients = Vec::new();
        for session in &sessions {
            let timeline = &timeline;
            let random = Random::new(random.next_u64());
            clients.push(scope.spawn(move || run_client(replicas, timeline, session, random)));
        }

        // The clients must stop even if `work` panics, or the scope would never end.
        let result = catch_unwind(AssertUnwindSafe(|| work(&timeline, random)));
        timeline.should_stop.store(true, Ordering::Relaxed);
        [result]
            .into_iter()
            .chain(clients.into_iter().map(|client| client.join()))
            .try_for_each(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))
    })?;

    let proposed_count = timeline.next_number.load(Ordering::Relaxed);
    replicas.wait_all_applied(WAIT_TIMEOUT)?;
    let mut lost_count = 0;
    let mut twice = 0;
    let mut first: Option<ExactlyOnceCheck> = None;
    for slot in replicas.running() {
        let found = match slot.link.call(
            Request::Marks {
                below: proposed_count,
            },
            WAIT_TIMEOUT,
        ) {
            Ok(Reply::Marks(found)) => found,
            other => bail!("{slot}: {other:?}"),
        };
        lost_count = lost_count.max(found.missing.len() as u64);
        twice = twice.max(found.twice.len() as u64);
        ensure!(
            first.as_ref().is_none_or(|first| *first == found),
            "{slot} and the first node have different marks: {found:?}"
        );
        first.get_or_insert(found);
    }

    Ok(ExactlyOnceStats {
        proposed_count,
        lost_count,
        twice,
        longest_gap_per_phase: timeline.longest_gap_per_phase(),
    })
}

/// Runs one client, which proposes one new number after another until `timeline.should_stop` is set.
fn run_client(
    replicas: &Replicas,
    timeline: &Timeline,
    session: &Session,
    mut random: Random,
) -> Result<()> {
    while !timeline.should_stop.load(Ordering::Relaxed) {
        let number = timeline.next_number.fetch_add(1, Ordering::Relaxed);
        let named = session.reserve();
        let started = Instant::now();
        loop {
            let running = replicas.running();
            let error = match running.len() {
                0 => RequestError::Disconnected,
                count => {
                    let slot = &running[random.below(count as u64) as usize];
                    match propose(
                        &slot.link,
                        &Command::Mark(number),
                        named.to_id(),
                        attempt_timeout(ATTEMPT_TIMEOUT, started),
                    ) {
                        Ok(_) => break,
                        Err(error) => error,
                    }
                }
            };

            if let RequestError::Refused(refused) = &error {
                ensure!(!refused.for_good, "mark refused for good: {}", refused.why);
            }
            ensure!(
                started.elapsed() < WAIT_TIMEOUT,
                "mark {number} was not answered in {WAIT_TIMEOUT:?}: {error}"
            );
            thread::sleep(Duration::from_millis(5));
        }

        lock(&timeline.response_times).push(Instant::now());
        thread::sleep(PROPOSAL_PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_gap_counts_for_the_phase_in_which_it_begins_unless_it_spans_an_outage() {
        let timeline = Timeline::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        *lock(&timeline.response_times) = [0, 10, 300, 2000, 2010, 2500].map(at).into();
        *lock(&timeline.phase_starts) = vec![
            (at(0), "a".into()),
            (at(200), "b".into()),
            (at(2005), "c".into()),
        ];
        *lock(&timeline.outage_times) = vec![at(1000)];
        let gaps = timeline.longest_gap_per_phase();
        let gaps: Vec<_> = gaps
            .iter()
            .map(|(what, gap)| (what.as_str(), gap.as_millis()))
            .collect();
        assert_eq!(gaps, [("a", 290), ("b", 10), ("c", 490)]);
    }
}
