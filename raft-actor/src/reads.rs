//! Reads that wait to be confirmed. They are linearizable on every node, and need no log entry (thesis §6.4).
//!
//! A read is passed to the protocol repeatedly until it is confirmed or its time is up. Then it waits with the
//! [`Applier`](crate::delivery::Applier) until this node has applied enough.
//!
//! Limit: [`READS_MAX`] reads on each node. Further ones fail with `Busy`.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{LogIndex, ReadId, Rejection};

use crate::delivery::{ReadJob, ReadTimeouts, Replica};
use crate::error::ReadTimeoutReason;
use crate::ledger::Lookup;
use crate::machine::guarded;
use crate::message::reply::{DeferredReply, Reply, deferred_reply};
use crate::message::{Consistency, Read, ReadIndex, ReadValue, Resolve};
use crate::proposals::queue::TIMEOUT_MAX;
use crate::proposals::{Budget, Settled, committed};
use crate::{Committed, ProposeError, ReadError, UnknownCause};

/// The most reads that wait on one node.
const READS_MAX: usize = 10_000;

/// Creates reads, and counts them.
pub(crate) struct Reading {
    budget: Arc<Budget>,
    timeout: Duration,
}

impl Reading {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            budget: Budget::new(READS_MAX, usize::MAX),
            timeout,
        }
    }

    fn job(
        &self,
        consistency: Consistency,
        timeout: Option<Duration>,
        run: impl FnOnce(Result<&Replica, ReadError>) + Send + 'static,
        since: Instant,
    ) -> Option<ReadJob> {
        let permit = self.budget.take(0);
        let run = Box::new(run);
        let Some(permit) = permit else {
            run(Err(ReadError::Busy));
            return None;
        };
        Some(ReadJob {
            waits_for_birth: timeout.is_none(),
            consistency,
            since,
            deadline: since + timeout.unwrap_or(self.timeout).min(TIMEOUT_MAX),
            obstacle: ReadTimeoutReason::NoLeader,
            run,
            _permit: permit,
        })
    }

    /// A read of the state machine. Returns the job for the node, if there is room for it.
    pub(crate) fn read<S: 'static, R: Send + 'static>(
        &self,
        message: Read<S, R>,
        now: Instant,
    ) -> (
        DeferredReply<Result<ReadValue<R>, ReadError>>,
        Option<ReadJob>,
    ) {
        let (reply, answer) = deferred_reply(|| Err(ReadError::NodeEnded));
        let Read {
            consistency,
            timeout,
            read,
        } = message;
        let job = self.job(
            consistency,
            timeout,
            move |replica| {
                answer.give(replica.and_then(|replica| {
                    let machine = replica.machine().and_then(<dyn Any>::downcast_ref::<S>);
                    let machine = machine.ok_or(ReadError::NoSuchMachine)?;
                    let value = guarded(|| read(machine)).map_err(ReadError::Panicked)?;
                    let index = replica.applied().index;
                    Ok(ReadValue { value, index })
                }));
            },
            now,
        );
        (reply, job)
    }

    pub(crate) fn read_index(
        &self,
        message: ReadIndex,
        now: Instant,
    ) -> (DeferredReply<Result<LogIndex, ReadError>>, Option<ReadJob>) {
        let (reply, answer) = deferred_reply(|| Err(ReadError::NodeEnded));
        let job = self.job(
            message.consistency,
            message.timeout,
            move |replica| {
                answer.give(replica.map(|replica| replica.applied().index));
            },
            now,
        );
        (reply, job)
    }

    pub(crate) fn resolve(
        &self,
        Resolve(id): Resolve,
        now: Instant,
    ) -> (
        DeferredReply<Result<Option<Committed>, ProposeError>>,
        Option<ReadJob>,
    ) {
        if id.sequence == 0 {
            return (DeferredReply::now(Err(ProposeError::SequenceZero)), None);
        }
        let unknown = || {
            let (cause, id) = (UnknownCause::NodeEnded, None);
            Err(ProposeError::Unknown { cause, id })
        };
        let (reply, answer): (_, Reply<Result<Option<Committed>, ProposeError>>) =
            deferred_reply(unknown);
        let job = self.job(
            Consistency::Linearizable,
            None,
            move |replica| {
                answer.give(match replica {
                    Ok(replica) => match replica.ledger.lookup(id) {
                        Lookup::NotYet => Ok(None),
                        Lookup::Expired => Err(ProposeError::SessionExpired(id.session)),
                        Lookup::Settled(settlement) => {
                            let at = replica.applied();
                            committed(Settled { at, settlement }, Some(id)).map(Some)
                        }
                    },
                    Err(ReadError::Busy) => Err(ProposeError::Busy),
                    Err(ReadError::Failed(failure)) => Err(ProposeError::Failed(failure)),
                    Err(_) => Err(ProposeError::Unknown {
                        cause: UnknownCause::TimedOut,
                        id: Some(id),
                    }),
                });
            },
            now,
        );
        (reply, job)
    }
}

/// The reads that are not answered yet.
#[derive(Default)]
pub(crate) struct PendingReads {
    /// Reads that have arrived since the last question to the protocol. They are confirmed together.
    gathered: Vec<ReadJob>,
    /// Reads that the protocol is confirming. Those that arrived together have one id.
    asked: BTreeMap<ReadId, Vec<ReadJob>>,
    /// Reads that the protocol is asked about again.
    waiting: Vec<ReadJob>,
    /// Reads that were passed to the applier.
    pub(crate) applying: Vec<ReadTimeouts>,
    last: u64,
}

impl PendingReads {
    /// Adds a read to those that will be confirmed together. Returns whether it is the first of them.
    pub(crate) fn add(&mut self, job: ReadJob) -> bool {
        self.gathered.push(job);
        self.gathered.len() == 1
    }

    pub(crate) fn take_gathered(&mut self) -> Vec<ReadJob> {
        std::mem::take(&mut self.gathered)
    }

    /// The protocol is about to confirm these reads, under one id.
    pub(crate) fn ask(&mut self, jobs: Vec<ReadJob>) -> ReadId {
        self.last += 1;
        let read = ReadId(self.last);
        self.asked.insert(read, jobs);
        read
    }

    /// The protocol is asked about these reads later.
    pub(crate) fn wait(&mut self, mut jobs: Vec<ReadJob>) {
        self.waiting.append(&mut jobs);
    }

    /// Removes reads that the protocol has confirmed. Those whose time was up are gone already.
    pub(crate) fn confirmed(&mut self, reads: Vec<ReadId>) -> Vec<ReadJob> {
        let asked = &mut self.asked;
        reads
            .into_iter()
            .filter_map(|read| asked.remove(&read))
            .flatten()
            .collect()
    }

    /// The protocol cannot confirm these reads at the moment.
    pub(crate) fn failed(&mut self, reads: Vec<ReadId>, reason: &Rejection) {
        for mut job in self.confirmed(reads) {
            job.obstacle = match reason {
                Rejection::ReadTimedOut => ReadTimeoutReason::NotConfirmed,
                _ => ReadTimeoutReason::NoLeader,
            };
            self.waiting.push(job);
        }
    }

    /// Answers the reads whose time is up, and returns those about which the protocol is asked again. While the cluster
    /// forms, reads without a timeout of their own continue to wait.
    pub(crate) fn expire(&mut self, now: Instant, is_forming: bool) -> Vec<ReadJob> {
        let is_late =
            |job: &mut ReadJob| job.deadline <= now && !(is_forming && job.waits_for_birth);
        let mut late: Vec<_> = self.waiting.extract_if(.., is_late).collect();
        self.asked.retain(|_, jobs| {
            late.extend(jobs.extract_if(.., is_late));
            !jobs.is_empty()
        });
        self.applying.retain(|reads| reads.expire(now));
        for job in late {
            job.late(now);
        }
        match is_forming {
            true => Vec::new(),
            false => std::mem::take(&mut self.waiting),
        }
    }

    /// A new cluster has formed. The time before that does not count towards the timeouts of reads.
    pub(crate) fn restart_timeouts(&mut self, now: Instant) {
        let waiting = self.waiting.iter_mut().chain(&mut self.gathered);
        for job in waiting.filter(|job| job.waits_for_birth) {
            let timeout = job.deadline.saturating_duration_since(job.since);
            (job.since, job.deadline) = (now, now + timeout);
        }
    }

    /// Refuses all reads.
    pub(crate) fn end(&mut self, error: &ReadError) {
        let asked = std::mem::take(&mut self.asked).into_values().flatten();
        let waiting = std::mem::take(&mut self.waiting);
        let gathered = std::mem::take(&mut self.gathered);
        for job in asked.chain(waiting).chain(gathered) {
            job.refuse(error.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;
    use crate::NodeFailure;
    use crate::delivery::ReadsReady;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// One read, and the error with which it is answered.
    fn read(now: Instant) -> (Vec<ReadJob>, Receiver<Option<ReadError>>) {
        let (sender, caller) = channel();
        let run = move |replica: Result<&Replica, ReadError>| drop(sender.send(replica.err()));
        let job = Reading::new(TIMEOUT).job(Consistency::Linearizable, None, run, now);
        (vec![job.unwrap()], caller)
    }

    #[test]
    fn a_read_is_not_confirmed_by_a_round_that_began_before_it() {
        let (mut reads, now) = (PendingReads::default(), Instant::now());
        let first = reads.ask(read(now).0);
        reads.ask(read(now + TIMEOUT).0);
        let confirmed = reads.confirmed(vec![first]);
        let since: Vec<_> = confirmed.iter().map(|job| job.since).collect();
        assert_eq!(since, [now]);
    }

    #[test]
    fn reads_are_tried_again_until_their_time_is_up() {
        let (mut reads, now) = (PendingReads::default(), Instant::now());
        let [waiting, failed, asked, applying] = [now; 4].map(read);
        reads.wait(waiting.0);
        let id = reads.ask(failed.0);
        reads.failed(vec![id], &Rejection::ReadTimedOut);
        reads.ask(asked.0);
        let ready = ReadsReady::new(LogIndex(1), None, applying.0);
        reads.applying.push(ready.timeouts());

        let again = reads.expire(now, false);
        assert_eq!(again.len(), 2);
        reads.wait(again);
        assert!(reads.expire(now + TIMEOUT, false).is_empty());
        for (caller, why) in [
            (waiting.1, ReadTimeoutReason::NoLeader),
            (failed.1, ReadTimeoutReason::NotConfirmed),
            (asked.1, ReadTimeoutReason::NoLeader),
            (applying.1, ReadTimeoutReason::Behind),
        ] {
            let waited = TIMEOUT;
            let timed_out = ReadError::TimedOut { waited, why };
            assert_eq!(caller.try_recv(), Ok(Some(timed_out)));
        }
    }

    #[test]
    fn a_failure_ends_the_reads_that_wait() {
        let mut reads = PendingReads::default();
        let (jobs, caller) = read(Instant::now());
        reads.ask(jobs);
        let error = ReadError::Failed(NodeFailure::Storage("the disk is full".to_owned()));
        reads.end(&error);
        assert_eq!(caller.try_recv(), Ok(Some(error)));
    }
}
