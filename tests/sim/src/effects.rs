//! Carries out the effects of a step one by one.

use raft_core::{Commit, Effect, Input, LogIndex, Persist, Rejection, Role, StepDownReason};

use crate::events::Event;
use crate::node::{ApplyTask, ReadyRead};
use crate::step::{Origin, StepInfo};
use crate::violation::{Check, ensure, fail};
use crate::world::World;

impl World {
    pub(crate) fn carry_out(&mut self, n: usize, info: &StepInfo, effect: Effect) -> Check {
        match effect {
            Effect::Persist(persist) => self.write(n, persist)?,
            Effect::Send { to, message } => {
                let from = self.nodes[n].id;
                if to.0 as usize <= self.nodes.len() {
                    self.transmit(from, to, message.into());
                }
            }
            Effect::SendSnapshot { to, message } => self.send_snapshot(n, to, message)?,
            Effect::Commit(commit) => self.deliver_committed(n, info.before.handed_out, &commit)?,
            Effect::Restore(meta) => {
                self.count(Event::SnapshotInstalled);
                let process = self.nodes[n].process.as_mut().unwrap();
                process.work.push_back(ApplyTask::Restore(meta));
                self.schedule_apply(n);
            }
            Effect::Read {
                request,
                from,
                through,
                bytes_max,
            } => {
                let at = self.now
                    + self
                        .random
                        .between(self.params.read_duration.0, self.params.read_duration.1);
                self.schedule(at, n, move |world| {
                    let result = world.nodes[n].disk.log.read(from, through, bytes_max);
                    world.on_entries_read(n, request, result)
                });
            }
            Effect::Appended { first, term, .. } => {
                self.check_uncommitted(n, info, first)?;
                self.appended(n, info, first, term);
            }
            Effect::Rejected(rejection) => self.rejected(n, info, rejection),
            Effect::ReadReady(ready) => {
                let on_leader = self.nodes[n].is_leader();
                self.on_reads_ready(n, &ready, on_leader)?;
            }
            Effect::ReadFailed { reads, reason } => self.on_reads_failed(n, &reads, reason)?,
            Effect::TransferEnded { to } => {
                let process = self.nodes[n].process.as_mut().unwrap();
                let ended = process.transfer.take();
                let leads = process.raft.role() == Role::Leader;
                match (leads, ended) {
                    (true, _) => self.count(Event::TransferTimedOut),
                    (false, Some((wanted, _, requested))) if wanted == to => {
                        let target = self.nodes[to.0 as usize - 1].process.as_ref();
                        let took = target.is_some_and(|process| {
                            process.raft.role() == Role::Leader
                                || process.raft.role() == Role::Candidate
                        });
                        self.count_if(took, Event::TransferCompleted);
                        self.count_if(took && !requested, Event::PriorityTakeover);
                    }
                    _ => {}
                }
            }
            Effect::SteppedDown(why) => {
                self.nodes[n].process.as_mut().unwrap().transfer = None;
                self.count(match why {
                    StepDownReason::HigherTerm => Event::HigherTermStepDown,
                    StepDownReason::NoQuorum => Event::CheckQuorumStepDown,
                    StepDownReason::StuckDisk => Event::StuckDiskStepDown,
                    StepDownReason::Removed => Event::RemovedStepDown,
                });
            }
            Effect::ConfigurationChanged(_)
            | Effect::RoleChanged { .. }
            | Effect::Ignored { .. }
            | Effect::Halt(_) => {}
        }
        self.track_transfer(n, info);
        Ok(())
    }

    /// Records the start and end of a leadership transfer, whether an operator or an election priority caused it.
    fn track_transfer(&mut self, n: usize, info: &StepInfo) {
        let Some(process) = &mut self.nodes[n].process else {
            return;
        };
        if process.raft.role() != Role::Leader {
            return;
        }
        let requested = info.context == Origin::Transfer;
        match process.raft.status().transfer {
            Some(to) if process.transfer.is_none() => {
                process.transfer = Some((to, process.ticks, requested));
            }
            None => process.transfer = None,
            Some(_) => {}
        }
    }

    /// Queues a write on the disk. If the disk is full, the node crashes instead.
    fn write(&mut self, n: usize, persist: Persist) -> Check {
        if self.nodes[n].is_disk_full {
            self.count(Event::DiskFull);
            return self.crash(n);
        }
        self.nodes[n].disk.write(persist);
        self.schedule_sync(n);
        Ok(())
    }

    /// Queues committed entries for the state machine. Entries that `commit` does not contain are read from the disk.
    fn deliver_committed(&mut self, n: usize, before: LogIndex, commit: &Commit) -> Check {
        let node = &mut self.nodes[n];
        let process = node.process.as_mut().unwrap();
        let mut queued = process.work.iter().rev().map(|work| match work {
            ApplyTask::Apply(entry) => entry.id.index,
            ApplyTask::Restore(meta) => meta.last.index,
        });
        let queued = queued.next();
        let after = queued.unwrap_or(process.machine.applied).max(before);
        let in_memory = commit.through.0 - commit.entries.len() as u64;
        for index in (after.0 + 1..=in_memory).map(LogIndex) {
            let Some(entry) = node.disk.log.get(index) else {
                let id = node.id;
                fail!(
                    "handed-out",
                    "node {id} cannot read {index}, which it delivers"
                );
            };
            process.work.push_back(ApplyTask::Apply(entry.clone()));
        }
        for entry in commit.entries.iter().filter(|entry| entry.id.index > after) {
            process.work.push_back(ApplyTask::Apply(entry.clone()));
        }
        self.count_if(in_memory > after.0, Event::AppliedFromDisk);
        self.schedule_apply(n);
        Ok(())
    }

    /// Checks that a leader accepts no proposal while its uncommitted bytes are at the limit. Entries from before the
    /// election are not counted: the core counts them only if they are in memory, which the simulation cannot see.
    fn check_uncommitted(&self, n: usize, info: &StepInfo, first: LogIndex) -> Check {
        if !matches!(info.context, Origin::Bulk | Origin::Write { .. }) {
            return Ok(());
        }
        let (id, process) = (self.nodes[n].id, self.nodes[n].process.as_ref().unwrap());
        let before = process
            .shadow
            .bytes_in_term(process.raft.term(), info.before.commit, first);
        let most = self.params.limits.uncommitted_bytes;
        ensure!(
            before < most,
            "limits",
            "leader {id} accepts more proposals with {before} uncommitted bytes (limit: {most})"
        );
        Ok(())
    }

    fn rejected(&mut self, n: usize, info: &StepInfo, rejection: Rejection) {
        match (info.context, rejection) {
            (Origin::Transfer, _) => self.count(Event::TransferRefused),
            (Origin::Change, Rejection::NotReady) => self.count(Event::ChangeNotReady),
            (Origin::Change, Rejection::ChangeUnderWay) => self.count(Event::ChangeUnderWay),
            (Origin::Change, Rejection::Change(_)) => self.count(Event::ChangeImpossible),
            (Origin::Bulk | Origin::Write { .. }, Rejection::Busy) => {
                self.count(Event::ProposalBusy);
            }
            (Origin::Bulk | Origin::Write { .. }, Rejection::Transferring { .. }) => {
                self.count(Event::ProposalRefusedInTransfer);
            }
            _ => {}
        }
        if let Origin::Write { client, attempt } = info.context {
            self.on_rejection(client, attempt, n, rejection);
        }
    }

    /// Schedules the answers to reads whose index has been applied. The delay gives a lease the chance to expire.
    pub(crate) fn answer_ready_reads(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let Some(process) = &mut node.process else {
            return;
        };
        let applied = process.machine.applied;
        let (due, later): (Vec<ReadyRead>, Vec<ReadyRead>) = std::mem::take(&mut process.ready)
            .into_iter()
            .partition(|ready| ready.index <= applied);
        process.ready = later;
        for ready in due {
            let at = self.now + self.random.pick(&[10, 500, 3_000]);
            self.schedule(at, n, move |world| world.answer_read(n, ready));
        }
    }

    /// Steps a node with an input that belongs to no client or operator request.
    pub(crate) fn step_without_context(&mut self, n: usize, input: Input) -> Check {
        self.step(n, input, Origin::None)
    }
}
