//! Reads that wait to be confirmed. They are linearizable on every node, and need no log entry (thesis §6.4).
//!
//! A read is passed to Raft repeatedly until it is confirmed or times out. A confirmed read then waits in the
//! [`Applier`](crate::delivery::Applier), or among the [direct reads](crate::shared::direct_reads), until this node has
//! applied the log up to the read index.
//!
//! Leases are a setting of the node, not of a read, because only the operator knows whether the clocks can be trusted.
//!
//! Limit: each node holds at most [`MAX_READS`] pending reads. Further reads fail with `Busy`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{Input, LogIndex, ReadId, ReadReady, Rejection};
use raft_net::{Answer as PeerAnswer, ForwardOutcome, NotApplied};

use crate::config::{MAX_TIMEOUT, TICK};
use crate::error::ReadTimeoutReason;
use crate::errors::UnknownCause;
use crate::group::{Group, Lifecycle, Ports, WakeReason};
use crate::ledger::Lookup;
use crate::machine::call_catching_panic;
use crate::message::reply::{DeferredReply, Reply, deferred_reply};
use crate::message::{Consistency, Read, ReadIndex, ReadValue, Resolve};
use crate::shared::message::ToDelivery;
use crate::shared::proposal::{Budget, Settled, node_ended, to_committed};
use crate::shared::reads::{ConfirmedReads, ReadJob, ReadState, ReadTimeoutHandle};
use crate::shared::stop_failures::StopFailures;
use crate::{Committed, ProposeError, ReadError};

/// The maximum number of pending reads on one node.
const MAX_READS: usize = 10_000;
/// How long a direct stale read waits for the entries that a leader has acknowledged to this node. There is a limit,
/// because such a read must also work on a node that has lost the leader since then.
const MAX_WAIT_FOR_OWN_WRITES: Duration = Duration::from_secs(1);

/// The reply for the caller of a read, and the job to pass to the node. There is no job if the read was refused.
type AcceptedRead<T, E = ReadError> = (DeferredReply<Result<T, E>>, Option<ReadJob>);

/// The reply to a read. It records a failure in [`StopFailures`], also if it is dropped without an answer.
struct ReadReply<T, E> {
    reply: Option<Reply<Result<T, E>>>,
    stop_failures: StopFailures,
}

impl<T, E> ReadReply<T, E> {
    fn send(mut self, result: Result<T, E>) {
        if result.is_err() {
            self.stop_failures.record();
        }
        if let Some(reply) = self.reply.take() {
            reply.send(result);
        }
    }
}

impl<T, E> Drop for ReadReply<T, E> {
    fn drop(&mut self) {
        if self.reply.is_some() {
            self.stop_failures.record();
        }
    }
}

/// Turns read requests into jobs, and limits their number.
pub(crate) struct ReadLimiter {
    budget: Arc<Budget>,
    stop_failures: StopFailures,
    pub(crate) timeout: Duration,
}

impl ReadLimiter {
    pub(crate) fn new(timeout: Duration, stop_failures: StopFailures) -> Self {
        Self {
            budget: Budget::new(MAX_READS, usize::MAX),
            stop_failures,
            timeout,
        }
    }

    /// Creates a read job. `run` computes the answer. If the node ends first, the caller receives `on_drop` instead.
    fn new_job<T: Send + 'static, E: Send + 'static>(
        &self,
        consistency: Consistency,
        timeout: Option<Duration>,
        requested_at: Instant,
        on_drop: fn() -> Result<T, E>,
        run: impl FnOnce(Result<Option<ReadState<'_>>, ReadError>) -> Result<T, E> + Send + 'static,
    ) -> AcceptedRead<T, E> {
        let Some(permit) = self.budget.try_reserve(0) else {
            return (DeferredReply::ready(run(Err(ReadError::Busy))), None);
        };

        let (reply, answer) = deferred_reply(on_drop);
        let answer = ReadReply {
            reply: Some(answer),
            stop_failures: self.stop_failures.clone(),
        };
        let job = ReadJob {
            timeout_starts_after_formation: timeout.is_none(),
            consistency,
            is_direct: false,
            is_for_operator: false,
            requested_at,
            deadline: requested_at + timeout.unwrap_or(self.timeout).min(MAX_TIMEOUT),
            timeout_reason: ReadTimeoutReason::NoLeader,
            callback: Box::new(move |replica| answer.send(run(replica))),
            _permit: permit,
        };
        (reply, Some(job))
    }

    pub(crate) fn read<S: 'static, R: Send + 'static>(
        &self,
        message: Read<S, R>,
        now: Instant,
    ) -> AcceptedRead<ReadValue<R>> {
        let read = message.read_fn;
        let ended = || Err(ReadError::NodeEnded);
        let (reply, mut job) = self.new_job(
            message.consistency,
            message.timeout,
            now,
            ended,
            |replica| {
                let replica = replica?.ok_or(ReadError::NoSuchMachine)?;
                let machine = replica.machine::<S>().ok_or(ReadError::NoSuchMachine)?;
                let value = call_catching_panic(|| read(machine, replica.time_ms))
                    .map_err(ReadError::Panicked)?;
                let index = replica.ledger.last_applied().index;
                Ok(ReadValue { value, index })
            },
        );

        if let Some(job) = &mut job {
            job.is_for_operator = message.is_for_operator;
        }
        (reply, job)
    }

    pub(crate) fn read_index(&self, read: ReadIndex, now: Instant) -> AcceptedRead<LogIndex> {
        let ended = || Err(ReadError::NodeEnded);
        let (reply, mut job) =
            self.new_job(read.consistency, read.timeout, now, ended, |replica| {
                let replica = replica?.ok_or(ReadError::NoSuchMachine)?;
                Ok(replica.ledger.last_applied().index)
            });

        if let Some(job) = &mut job {
            job.is_for_operator = read.is_for_operator;
        }
        (reply, job)
    }

    pub(crate) fn direct(&self, consistency: Consistency, now: Instant) -> AcceptedRead<()> {
        let timeout = (consistency == Consistency::Stale).then_some(MAX_WAIT_FOR_OWN_WRITES);
        let ended = || Err(ReadError::NodeEnded);
        let (reply, mut job) = self.new_job(consistency, timeout, now, ended, |replica| {
            replica.map(drop)
        });

        if let Some(job) = &mut job {
            job.is_direct = true;
        }
        (reply, job)
    }

    pub(crate) fn resolve(
        &self,
        Resolve(id): Resolve,
        now: Instant,
    ) -> AcceptedRead<Option<Committed>, ProposeError> {
        if id.sequence == 0 {
            return (DeferredReply::ready(Err(ProposeError::SequenceZero)), None);
        }

        let look_up = move |replica: Result<Option<ReadState<'_>>, ReadError>| match replica {
            Ok(Some(replica)) => match replica.ledger.lookup(id) {
                Lookup::NoOutcomeYet => Ok(None),
                Lookup::Expired => Err(ProposeError::SessionExpired(id.session)),
                Lookup::Found(outcome) => {
                    let at = replica.ledger.last_applied();
                    to_committed(Settled { at, outcome }, Some(id)).map(Some)
                }
            },
            Err(ReadError::Busy) => Err(ProposeError::Busy),
            Err(ReadError::Failed(failure)) => Err(ProposeError::Failed(failure)),
            _ => Err(ProposeError::Unknown {
                cause: UnknownCause::TimedOut,
                id: Some(id),
            }),
        };
        self.new_job(Consistency::Linearizable, None, now, node_ended, look_up)
    }
}

/// The linearizable reads that have not been answered yet.
#[derive(Default)]
pub(crate) struct PendingReads {
    /// Reads that have arrived since the last `ReadIndex` request. They are confirmed together.
    queued: Vec<ReadJob>,
    /// Reads that Raft is confirming. Reads that arrived together share one id.
    confirming: BTreeMap<ReadId, Vec<ReadJob>>,
    /// Reads that Raft could not confirm. They are retried at the next tick.
    awaiting_retry: Vec<ReadJob>,
    /// The timeouts of confirmed reads that wait until the log has been applied up to their read index.
    awaiting_apply: Vec<ReadTimeoutHandle>,
    last_read_id: u64,
}

impl PendingReads {
    /// Assigns one id to `jobs`, under which Raft confirms them.
    fn begin_confirming(&mut self, jobs: Vec<ReadJob>) -> ReadId {
        self.last_read_id += 1;
        let read = ReadId(self.last_read_id);
        self.confirming.insert(read, jobs);
        read
    }

    /// Removes and returns the reads with the given ids. Reads that have already timed out are skipped.
    fn take_confirmed(&mut self, reads: Vec<ReadId>) -> Vec<ReadJob> {
        reads
            .into_iter()
            .filter_map(|read| self.confirming.remove(&read))
            .flatten()
            .collect()
    }

    /// Schedules a retry for reads that Raft cannot confirm at the moment.
    pub(crate) fn on_failed(&mut self, reads: Vec<ReadId>, reason: &Rejection) {
        for mut job in self.take_confirmed(reads) {
            job.timeout_reason = match reason {
                Rejection::ReadTimedOut => ReadTimeoutReason::NotConfirmed,
                _ => ReadTimeoutReason::NoLeader,
            };
            self.awaiting_retry.push(job);
        }
    }

    /// Fails the reads whose deadline has passed, and returns those to retry. While the cluster forms, reads without a
    /// timeout of their own continue to wait.
    fn fail_expired(&mut self, now: Instant, is_forming: bool, may_be_wrong: bool) -> Vec<ReadJob> {
        let is_late = |job: &mut ReadJob| {
            let awaits_formation = is_forming && job.timeout_starts_after_formation;
            job.deadline <= now && !awaits_formation
        };
        let mut late: Vec<_> = self.awaiting_retry.extract_if(.., is_late).collect();
        self.confirming.retain(|_, jobs| {
            late.extend(jobs.extract_if(.., is_late));
            !jobs.is_empty()
        });

        self.awaiting_apply
            .retain(|reads| reads.expire(now, may_be_wrong));
        for job in late {
            job.time_out(now);
        }

        if is_forming {
            Vec::new()
        } else {
            std::mem::take(&mut self.awaiting_retry)
        }
    }

    /// Restarts the default timeouts, because the time until a new cluster has formed does not count.
    pub(crate) fn restart_timeouts(&mut self, now: Instant) {
        let waiting = self.awaiting_retry.iter_mut().chain(&mut self.queued);
        for job in waiting.filter(|job| job.timeout_starts_after_formation) {
            let timeout = job.deadline.saturating_duration_since(job.requested_at);
            job.requested_at = now;
            job.deadline = now + timeout;
        }
    }

    /// Refuses all reads.
    pub(crate) fn fail_all(&mut self, error: &ReadError) {
        let confirming = std::mem::take(&mut self.confirming).into_values().flatten();
        let waiting = std::mem::take(&mut self.awaiting_retry);
        let queued = std::mem::take(&mut self.queued);
        for job in confirming.chain(waiting).chain(queued) {
            job.refuse(error.clone());
        }
    }
}

impl<P: Ports> Group<P> {
    /// Queues a read without processing it yet, so that reads that arrive together are confirmed together.
    pub(crate) fn queue_read(&mut self, job: ReadJob) {
        if !job.is_for_operator {
            self.memory.record_client_read();
        }

        self.pending_reads.queued.push(job);
        if self.pending_reads.queued.len() == 1 {
            self.ports.wake(WakeReason::Reads);
        }
    }

    /// Asks Raft for the read index of the queued reads. They share one round of heartbeats.
    pub(crate) fn confirm_reads(&mut self) {
        let mut jobs = std::mem::take(&mut self.pending_reads.queued);
        if self.queue.is_open() {
            let is_stale = |job: &mut ReadJob| job.consistency == Consistency::Stale;
            let stale: Vec<_> = jobs.extract_if(.., is_stale).collect();
            let stale = self.deliver_direct_reads(self.memory.direct_reads.acknowledged(), stale);
            self.deliver_reads(LogIndex::ZERO, None, stale);
        }
        if self.view.is_outnumbered() {
            for job in jobs.extract_if(.., |job| !job.is_for_operator) {
                job.refuse(ReadError::Outnumbered);
            }
        }
        if jobs.is_empty() {
            return;
        }

        let error = match &self.view.life {
            Lifecycle::Running(_) => {
                let read = self.pending_reads.begin_confirming(jobs);
                self.step(Input::ReadIndex(read));
                return;
            }
            Lifecycle::Forming { .. } => {
                self.pending_reads.awaiting_retry.extend(jobs);
                return;
            }
            Lifecycle::Draining { .. } | Lifecycle::Closing => ReadError::NodeEnded,
            Lifecycle::Failed { why, .. } => ReadError::Failed(why.clone()),
        };
        for job in jobs {
            job.refuse(error.clone());
        }
    }

    /// Asks for a read index until the node has [its first one](crate::shared::history_end). Called on every tick.
    pub(crate) fn request_first_read_index(&mut self) {
        if self.view.leader().is_some() && self.memory.history_end.get().is_none() {
            let read = self.pending_reads.begin_confirming(Vec::new());
            self.step(Input::ReadIndex(read));
        }
    }

    /// Passes reads that Raft has confirmed to the actor that applies commands.
    pub(crate) fn on_read_ready(&mut self, ready: ReadReady) {
        let index = self.memory.history_end.record_read_index(ready.index);
        let mut jobs = self.pending_reads.take_confirmed(ready.reads);
        let until = ready
            .lease_until_ticks
            .map(|ticks| self.clock.began().saturating_add(ticks_to_duration(ticks)));

        // The clock was read after these reads had arrived, so this check covers a pause of the process.
        if until.is_none_or(|until| self.view.now.since_boot < until) {
            jobs = self.deliver_direct_reads(index, jobs);
        } else {
            let direct = jobs.extract_if(.., |job| job.is_direct);
            self.pending_reads.awaiting_retry.extend(direct);
        }

        self.deliver_reads(index, until, jobs);
    }

    /// Lets the direct reads among `jobs` wait for `index`, and returns the others.
    fn deliver_direct_reads(&mut self, index: LogIndex, mut jobs: Vec<ReadJob>) -> Vec<ReadJob> {
        let direct: Vec<_> = jobs.extract_if(.., |job| job.is_direct).collect();
        if !direct.is_empty() {
            let ready = ConfirmedReads::new(index, None, direct);
            self.pending_reads
                .awaiting_apply
                .push(ready.timeout_handle());
            self.memory.direct_reads.wait(ready);
        }
        jobs
    }

    fn deliver_reads(&mut self, index: LogIndex, until: Option<Duration>, mut jobs: Vec<ReadJob>) {
        // In the minority, an operator's reads must not wait behind the others.
        let for_operator = jobs.extract_if(.., |job| job.is_for_operator).collect();
        self.deliver_together(index, until, jobs);
        self.deliver_together(index, until, for_operator);
    }

    fn deliver_together(&mut self, index: LogIndex, until: Option<Duration>, jobs: Vec<ReadJob>) {
        if jobs.is_empty() {
            return;
        }

        let mut ready = ConfirmedReads::new(index, until, jobs);
        ready.log_time_ms = self.view.log_clock.read(self.view.now.instant).ms;
        self.pending_reads
            .awaiting_apply
            .push(ready.timeout_handle());
        self.ports.deliver(ToDelivery::Reads(ready));
    }

    /// Notes the entries that the leader acknowledges with `answers`, before their callers can read.
    pub(crate) fn note_acknowledged(&self, answers: &[PeerAnswer]) {
        for answer in answers {
            if let ForwardOutcome::Committed { index, .. }
            | ForwardOutcome::Refused { index, .. }
            | ForwardOutcome::NotApplied {
                why: NotApplied::AnswerForgotten { index, .. },
            } = answer.outcome
            {
                self.memory.direct_reads.acknowledge(index);
            }
        }
    }

    /// Confirms reads again, because the lease that they relied on has expired.
    pub(crate) fn reconfirm_reads(&mut self, jobs: Vec<ReadJob>) {
        self.pending_reads.awaiting_retry.extend(jobs);
        self.expire_and_retry_reads();
    }

    /// Fails the reads whose deadline has passed, and retries the unconfirmed ones.
    pub(crate) fn expire_and_retry_reads(&mut self) {
        let is_forming = matches!(self.view.life, Lifecycle::Forming { .. });
        let now = self.view.now.instant;
        let may_be_wrong = !self.view.integrity.serves();
        for job in self
            .pending_reads
            .fail_expired(now, is_forming, may_be_wrong)
        {
            self.queue_read(job);
        }
    }
}

/// Converts ticks to a duration, without overflowing even if the node has run for years.
fn ticks_to_duration(ticks: u64) -> Duration {
    Duration::from_millis(ticks.saturating_mul(TICK.as_millis() as u64))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;
    use crate::NodeFailure;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Creates one read, and the channel that receives its error.
    fn new_read(now: Instant) -> (Vec<ReadJob>, Receiver<Option<ReadError>>) {
        let (sender, caller) = channel();
        let run =
            move |replica: Result<Option<ReadState<'_>>, ReadError>| sender.send(replica.err());
        let reading = ReadLimiter::new(TIMEOUT, StopFailures::default());
        let (_, job) = reading.new_job(Consistency::Linearizable, None, now, || Ok(()), run);
        (vec![job.unwrap()], caller)
    }

    #[test]
    fn a_read_is_not_confirmed_by_a_round_that_began_before_it() {
        let mut reads = PendingReads::default();
        let now = Instant::now();
        let first = reads.begin_confirming(new_read(now).0);
        reads.begin_confirming(new_read(now + TIMEOUT).0);
        let take_confirmed = reads.take_confirmed(vec![first]);
        let since: Vec<_> = take_confirmed.iter().map(|job| job.requested_at).collect();
        assert_eq!(since, [now]);
    }

    #[test]
    fn reads_are_retried_until_they_time_out() {
        let mut reads = PendingReads::default();
        let now = Instant::now();
        let [waiting, failed, confirming, applying] = [now; 4].map(new_read);
        reads.awaiting_retry.extend(waiting.0);
        let id = reads.begin_confirming(failed.0);
        reads.on_failed(vec![id], &Rejection::ReadTimedOut);
        reads.begin_confirming(confirming.0);
        let ready = ConfirmedReads::new(LogIndex(1), None, applying.0);
        reads.awaiting_apply.push(ready.timeout_handle());

        let again = reads.fail_expired(now, false, false);
        assert_eq!(again.len(), 2);
        reads.awaiting_retry.extend(again);
        assert!(reads.fail_expired(now + TIMEOUT, false, false).is_empty());
        for (caller, why) in [
            (waiting.1, ReadTimeoutReason::NoLeader),
            (failed.1, ReadTimeoutReason::NotConfirmed),
            (confirming.1, ReadTimeoutReason::NoLeader),
            (applying.1, ReadTimeoutReason::Behind),
        ] {
            let timed_out = ReadError::TimedOut {
                waited: TIMEOUT,
                why,
            };
            assert_eq!(caller.try_recv(), Ok(Some(timed_out)));
        }
    }

    #[test]
    fn a_node_failure_fails_pending_reads() {
        let mut reads = PendingReads::default();
        let (jobs, caller) = new_read(Instant::now());
        reads.begin_confirming(jobs);
        let error = ReadError::Failed(NodeFailure::Storage("the disk is full".to_owned()));
        reads.fail_all(&error);
        assert_eq!(caller.try_recv(), Ok(Some(error)));
    }

    #[test]
    fn lease_expiry_is_correct_after_years_of_uptime() {
        let years = 20 * 365 * 24 * 60 * 60;
        assert_eq!(ticks_to_duration(years * 100), Duration::from_secs(years));
    }
}
