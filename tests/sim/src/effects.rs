//! Carries out the effects of a step one by one.

use raft_core::{Commit, Effect, Input, LogIndex, Persist, Rejection, Role, StepDownReason};

use crate::events::Event;
use crate::node::{ApplyTask, ReadyRead};
use crate::simulation::World;
use crate::step::{Origin, StepInfo};
use crate::violation::{Check, ensure, fail};

impl World {
    pub(crate) fn execute_effect(&mut self, n: usize, info: &StepInfo, effect: Effect) -> Check {
        match effect {
            Effect::Persist(persist) => self.queue_write(n, persist)?,
            Effect::Send { to, message } => {
                let from = self.nodes[n].id;
                if to.0 as usize <= self.nodes.len() {
                    self.send_message(from, to, message.into());
                }
            }
            Effect::SendSnapshot { to, message } => self.send_snapshot(n, to, message)?,
            Effect::Commit(commit) => {
                self.deliver_committed(n, info.before.delivered_index, &commit)?
            }
            Effect::Restore(meta) => {
                self.count(Event::SnapshotInstalled);
                let process = self.nodes[n].process.as_mut().unwrap();
                process.tasks.push_back(ApplyTask::Restore(meta));
                self.schedule_apply(n);
            }
            Effect::Read {
                request,
                from,
                through,
                bytes_max,
            } => {
                let at = self.now
                    + self.random.between(
                        self.params.log_read_duration_range.0,
                        self.params.log_read_duration_range.1,
                    );
                self.schedule(at, n, move |world| {
                    let result = world.nodes[n].disk.log.read(from, through, bytes_max);
                    world.on_entries_read(n, request, result)
                });
            }
            Effect::Appended { first, term, .. } => {
                self.check_uncommitted_limit(n, info, first)?;
                self.track_write(n, info, first, term);
            }
            Effect::Rejected(rejection) => self.handle_rejection(n, info, rejection),
            Effect::ReadReady(ready) => {
                let on_leader = self.nodes[n].is_leader();
                self.on_reads_ready(n, &ready, on_leader)?;
            }
            Effect::ReadFailed { reads, reason } => self.on_reads_failed(n, &reads, reason)?,
            Effect::TransferEnded { to } => {
                let process = self.nodes[n].process.as_mut().unwrap();
                let ended = process.leader_transfer.take();
                let leads = process.raft.role() == Role::Leader;
                match (leads, ended) {
                    (true, _) => self.count(Event::TransferTimedOut),
                    (false, Some((wanted, _, requested))) if wanted == to => {
                        let target = self.nodes[to.0 as usize - 1].process.as_ref();
                        let took = target.is_some_and(|process| {
                            process.raft.role() == Role::Leader
                                || process.raft.role() == Role::Candidate
                        });
                        self.count_event_if(took, Event::TransferCompleted);
                        self.count_event_if(took && !requested, Event::PriorityTakeover);
                    }
                    _ => {}
                }
            }
            Effect::SteppedDown(why) => {
                self.nodes[n].process.as_mut().unwrap().leader_transfer = None;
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
        let requested = info.origin == Origin::LeaderTransfer;
        match process.raft.status().transfer {
            Some(to) if process.leader_transfer.is_none() => {
                process.leader_transfer = Some((to, process.ticks, requested));
            }
            None => process.leader_transfer = None,
            Some(_) => {}
        }
    }

    /// Queues a write on the disk. If the disk is full, the node crashes instead.
    fn queue_write(&mut self, n: usize, persist: Persist) -> Check {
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
        let queued = process.tasks.back().map(|work| match work {
            ApplyTask::Apply(entry) => entry.id.index,
            ApplyTask::Restore(meta) => meta.last.index,
        });
        let after = queued.unwrap_or(process.machine.applied_index).max(before);

        let in_memory = commit.through.0 - commit.entries.len() as u64;
        for index in (after.0 + 1..=in_memory).map(LogIndex) {
            let Some(entry) = node.disk.log.get(index) else {
                let id = node.id;
                fail!(
                    "handed-out",
                    "node {id} cannot read {index}, which it delivers"
                );
            };
            process.tasks.push_back(ApplyTask::Apply(entry.clone()));
        }
        for entry in commit.entries.iter().filter(|entry| entry.id.index > after) {
            process.tasks.push_back(ApplyTask::Apply(entry.clone()));
        }

        self.count_event_if(in_memory > after.0, Event::AppliedFromDisk);
        self.schedule_apply(n);
        Ok(())
    }

    /// Checks that a leader accepts no proposal while its uncommitted bytes are at the limit. Entries from before the
    /// election are not counted: the core counts them only if they are in memory, which the simulation cannot see.
    fn check_uncommitted_limit(&self, n: usize, info: &StepInfo, first: LogIndex) -> Check {
        if !matches!(info.origin, Origin::Bulk | Origin::Write { .. }) {
            return Ok(());
        }
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let before = process
            .shadow
            .bytes_in_term(process.raft.term(), info.before.commit, first);
        let most = self.params.limits.max_uncommitted_bytes;
        ensure!(
            before < most,
            "limits",
            "leader {id} accepts more proposals with {before} uncommitted bytes (limit: {most})"
        );
        Ok(())
    }

    fn handle_rejection(&mut self, n: usize, info: &StepInfo, rejection: Rejection) {
        match (info.origin, rejection) {
            (Origin::LeaderTransfer, _) => self.count(Event::TransferRefused),
            (Origin::MembershipChange, Rejection::NotReady) => self.count(Event::ChangeNotReady),
            (Origin::MembershipChange, Rejection::ChangeUnderWay) => {
                self.count(Event::ChangeUnderWay)
            }
            (Origin::MembershipChange, Rejection::Change(_)) => self.count(Event::ChangeImpossible),
            (Origin::Bulk | Origin::Write { .. }, Rejection::Busy) => {
                self.count(Event::ProposalBusy);
            }
            (Origin::Bulk | Origin::Write { .. }, Rejection::Transferring { .. }) => {
                self.count(Event::ProposalRefusedInTransfer);
            }
            _ => {}
        }
        if let Origin::Write {
            client_index,
            attempt_id,
        } = info.origin
        {
            self.on_rejection(client_index, attempt_id, n, rejection);
        }
    }

    /// Schedules the answers to reads whose read index has been applied. Each answer is delayed, so that a lease can
    /// expire in the meantime.
    pub(crate) fn answer_ready_reads(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let Some(process) = &mut node.process else {
            return;
        };
        let applied = process.machine.applied_index;
        let (due, later): (Vec<ReadyRead>, Vec<ReadyRead>) =
            std::mem::take(&mut process.ready_reads)
                .into_iter()
                .partition(|ready| ready.read_index <= applied);
        process.ready_reads = later;
        for ready in due {
            let at = self.now + self.random.pick(&[10, 500, 3_000]);
            self.schedule(at, n, move |world| world.answer_read(n, ready));
        }
    }

    /// Passes the Raft core of node `n` an input that no client or operator request caused.
    pub(crate) fn step_without_origin(&mut self, n: usize, input: Input) -> Check {
        self.step(n, input, Origin::None)
    }
}
