//! Performs the pending work of a simulated node's disk, applier and tasks.

use std::time::Duration;

use raft_core::{InstallSnapshot, NodeId};
use raft_net::Frame;
use raft_storage::{DurableWrites, StorageError, WriteResult};

use crate::NodeFailure;
use crate::group::event_loop::event::Event;
use crate::group::view::messages::inquiry::InquiryRequest;
use crate::group::{Now, Task};
use crate::machine::snapshot_file::OutgoingSnapshot;
use crate::simulation::{Node, Output, Reach, Transfer, Work};

impl Node {
    pub(crate) fn run_work_at(&mut self, work: Work, now: Now) {
        match work {
            Work::Event => {
                let event = self.group.ports.queues.events().pop_front();
                if let Some(event) = event {
                    self.group.handle(now, event);
                }
            }
            Work::Apply | Work::ApplyMore | Work::ApplyRead if self.busy_until().is_some() => {}
            Work::Apply => self.step_applier(),
            Work::ApplyMore => {
                if self.applier_ports().has_postponed_work {
                    self.applier_ports_mut().has_postponed_work = false;
                    self.applier.resume();
                    self.applier_ports_mut().finish_work();
                }
            }
            Work::ApplyRead => {
                if let Some(read) = self.applier_ports_mut().read.take() {
                    let read = self.reader.read(read.from, read.through, read.bytes_max);
                    self.applier.on_entries_read(read);
                    self.applier_ports_mut().finish_work();
                }
            }
            Work::Applied => {
                self.applier_ports_mut().end_busy_period();
                if self.applier_ports().is_deadline_check_due {
                    self.check_deadlines();
                }
            }
            Work::Sync => self.sync_writes(now),
            Work::Task => self.run_next_task(),
            Work::Gathered => {
                if self.group.ports.batch_delay.is_some() {
                    self.group.ports.batch_delay = None;
                    self.group.handle(now, Event::BatchTimerExpired);
                }
            }
        }
    }

    pub(crate) fn check_deadlines(&mut self) {
        let is_busy = self.busy_until().is_some();
        self.applier_ports_mut().is_deadline_check_due = is_busy;
        if is_busy {
            return;
        }

        self.applier.run_periodic_tasks();
        self.save_outcomes();
        if self.applier_ports().has_pending_retry {
            self.applier_ports_mut().has_pending_retry = false;
            self.applier.apply_committed();
        }
        self.applier_ports_mut().finish_work();
    }

    fn save_outcomes(&mut self) {
        if let Some(outcomes) = self.applier_ports_mut().unsaved_outcomes.take() {
            self.disk.save_outcomes(outcomes);
        }
    }

    fn step_applier(&mut self) {
        let Some(message) = self.group.ports.applier_inbox.pop_front() else {
            return;
        };
        self.applier.handle(message);
        self.applier_ports_mut().finish_work();
    }

    /// Passes all pending writes to the storage, and sends the messages that were waiting for those writes.
    fn sync_writes(&mut self, now: Now) {
        // The real storage has one mailbox, so a note is durable before the writes that follow it.
        let is_note =
            |task: &Task| matches!(task, Task::Record { update, .. } if !update.cursors.is_empty());
        while self.group.ports.pending_tasks.iter().any(is_note) {
            self.run_next_task();
        }

        let ports = &mut self.group.ports;
        self.disk.write(std::mem::take(&mut ports.pending_writes));

        while let Some(WriteResult(result)) = self.disk.next_write_result() {
            match result {
                Ok(DurableWrites { through, messages }) => {
                    ports.written.durable.push((through, now.instant));
                    for (to, message) in messages {
                        if !ports.is_muted && ports.connected_peers.contains(&to) {
                            let frame = Frame::Raft(message.into());
                            ports.queues.output(Output::Frame { to, frame });
                        }
                    }
                }
                Err(error) => ports.written.error = Some(error),
            }

            if ports.is_write_awaited || ports.written.error.is_some() {
                ports.queues.push_event(Event::WriteCompleted);
            }
        }
    }

    /// Runs the oldest pending background task, such as a log read or a snapshot write, to completion.
    pub(crate) fn run_next_task(&mut self) {
        let Some(task) = self.group.ports.pending_tasks.pop_front() else {
            return;
        };

        let event = match task {
            Task::ReadLog(request, read) => {
                let result = self.reader.read(read.from, read.through, read.bytes_max);
                Event::EntriesRead(request, result)
            }
            Task::Record { update, then } => {
                Event::MetadataWritten(then, self.disk.write_metadata(update))
            }
            Task::WriteSnapshot { captured, meta } => Event::SnapshotWritten {
                result: captured.write(self.snapshots.as_ref(), &meta),
                meta,
                took: Duration::from_millis(1),
            },
            Task::SendSnapshot {
                to, address: None, ..
            } => Event::SnapshotNotSent(to),
            Task::SendSnapshot {
                to, file, message, ..
            } => match self.transfer(to, file, message) {
                Ok(transfer) => {
                    self.group.ports.queues.output(Output::Snapshot(transfer));
                    return;
                }
                Err(_) => Event::SnapshotNotSent(to),
            },
            Task::Fingerprint {
                index,
                writer,
                requester,
                ..
            } => Event::Fingerprint(
                index,
                crate::comparison::Fingerprint::compute(writer, None, Some(requester)),
            ),
            Task::Check(_) => Event::Checked(0, None),
            Task::RemoveSnapshot(last) => {
                // It does not matter if the snapshot does not exist.
                let _ = self.snapshots.remove(last);
                return;
            }
            Task::CloseComponents(..) => {
                self.applier.shut_down();
                self.save_outcomes();
                self.applier_ports_mut().end_busy_period();
                let closed = self.disk.close().map_err(NodeFailure::from);
                Event::ComponentsClosed(closed)
            }
            Task::StopActor => {
                self.group.ports.queues.output(Output::Ended);
                return;
            }
            Task::CheckReachability { request, .. } => {
                self.group
                    .ports
                    .queues
                    .output(Output::Reach(Reach(request)));
                return;
            }
            Task::FindNodes { address, cluster } => {
                let question = InquiryRequest::find_nodes(cluster).encode();
                let find = Output::FindNodes { address, question };
                self.group.ports.queues.output(find);
                return;
            }
            // Simulated nodes never invite other nodes to join, and have no network listener, so these tasks are
            // ignored.
            Task::Invite { .. } | Task::GetListenerStats | Task::MeasureResources { .. } => return,
        };

        self.group.ports.queues.push_event(event);
    }

    fn transfer(
        &self,
        to: NodeId,
        file: raft_core::LogId,
        message: InstallSnapshot,
    ) -> Result<Transfer, StorageError> {
        let source = self.snapshots.open(file)?;
        let chunks = (0..source.info().chunks())
            .map(|number| source.read_chunk(number))
            .collect::<Result<_, _>>()?;

        let snapshot = OutgoingSnapshot {
            source,
            cluster: None,
        };
        let offer = snapshot.to_offer(message);
        Ok(Transfer { to, offer, chunks })
    }
}
