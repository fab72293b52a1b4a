//! Performs the pending work of a simulated node's disk, applier and tasks.

use std::time::Duration;

use raft_core::{InstallSnapshot, NodeId};
use raft_net::Frame;
use raft_storage::{DurableWrites, StorageError, WriteResult};

use crate::NodeFailure;
use crate::group::event::Event;
use crate::group::ports::Task;
use crate::membership::joining::InquiryRequest;
use crate::simulation::{Node, Output, Reach, Transfer, Work};
use crate::snapshots::file::OutgoingSnapshot;
use crate::view::Now;

impl Node {
    pub(crate) fn run_at(&mut self, work: Work, now: Now) {
        match work {
            Work::Event => {
                let event = self.group.ports.queues.events().pop_front();
                if let Some(event) = event {
                    self.group.handle(now, event);
                }
            }
            Work::Apply | Work::ApplyMore | Work::ApplyRead if self.busy_until().is_some() => {}
            Work::Apply => self.apply(),
            Work::ApplyMore => {
                if std::mem::take(&mut self.applier_ports_mut().has_postponed_work) {
                    self.applier.resume();
                    self.applier_ports_mut().end_turn();
                }
            }
            Work::ApplyRead => {
                if let Some(read) = self.applier_ports_mut().read.take() {
                    let read = self.reader.read(read.from, read.through, read.bytes_max);
                    self.applier.entries_read(read);
                    self.applier_ports_mut().end_turn();
                }
            }
            Work::Applied => {
                self.applier_ports_mut().release();
                if self.applier_ports().must_sweep {
                    self.sweep();
                }
            }
            Work::Sync => self.sync(now),
            Work::Task => self.end_task(),
            Work::Gathered => {
                if self.group.ports.gather.take().is_some() {
                    self.group.handle(now, Event::BatchTimerExpired);
                }
            }
        }
    }

    pub(crate) fn sweep(&mut self) {
        let is_busy = self.busy_until().is_some();
        self.applier_ports_mut().must_sweep = is_busy;
        if is_busy {
            return;
        }
        self.applier.sweep();
        if std::mem::take(&mut self.applier_ports_mut().has_pending_retry) {
            self.applier.apply_committed();
        }
        self.applier_ports_mut().end_turn();
    }

    fn apply(&mut self) {
        let Some(message) = self.group.ports.delivery.pop_front() else {
            return;
        };
        self.applier.handle(message);
        self.applier_ports_mut().end_turn();
    }

    /// Passes all pending writes to the storage, and sends the messages that were waiting for those writes.
    fn sync(&mut self, now: Now) {
        let ports = &mut self.group.ports;
        self.disk.write(std::mem::take(&mut ports.writes));
        while let Some(WriteResult(result)) = self.disk.result() {
            match result {
                Ok(DurableWrites { through, messages }) => {
                    ports.written.durable.push((through, now.instant));
                    for (to, message) in messages {
                        if !ports.is_muted && ports.connected.contains(&to) {
                            let frame = Frame::Raft(message.into());
                            ports.queues.output(Output::Frame { to, frame });
                        }
                    }
                }
                Err(error) => ports.written.failed = Some(error),
            }
            if ports.awaited || ports.written.failed.is_some() {
                ports.queues.push(Event::WriteCompleted);
            }
        }
    }

    /// Completes the oldest task.
    pub(crate) fn end_task(&mut self) {
        let Some(task) = self.group.ports.tasks.pop_front() else {
            return;
        };
        let event = match task {
            Task::Read(request, read) => {
                let result = self.reader.read(read.from, read.through, read.bytes_max);
                Event::EntriesRead(request, result)
            }
            Task::Record { record, then } => Event::MetadataWritten(then, self.disk.record(record)),
            Task::WriteSnapshot { captured, meta } => Event::SnapshotWritten {
                result: captured.write(self.snapshots.as_ref(), &meta),
                meta,
                took: Duration::from_millis(1),
            },
            Task::SendSnapshot { to, message, .. } => match self.transfer(to, message) {
                Ok(transfer) => {
                    return self.group.ports.queues.output(Output::Snapshot(transfer));
                }
                Err(_) => Event::SnapshotNotSent(to),
            },
            Task::RemoveSnapshot(last) => {
                // It does not matter if the snapshot does not exist.
                let _ = self.snapshots.remove(last);
                return;
            }
            Task::Close => {
                self.applier.finish();
                self.applier_ports_mut().release();
                let closed = self.disk.close().map_err(NodeFailure::from);
                Event::PartsClosed(closed)
            }
            Task::Stop => return self.group.ports.queues.output(Output::Ended),
            Task::Reach { request, .. } => {
                return self
                    .group
                    .ports
                    .queues
                    .output(Output::Reach(Reach(request)));
            }
            Task::FindNodes { address, cluster } => {
                let question = InquiryRequest::find_nodes(cluster).encode();
                let find = Output::FindNodes { address, question };
                return self.group.ports.queues.output(find);
            }
            // The simulation invites no nodes, and has no listener.
            Task::Invite { .. } | Task::GetListenerStats => return,
        };
        self.group.ports.queues.push(event);
    }

    fn transfer(&self, to: NodeId, message: InstallSnapshot) -> Result<Transfer, StorageError> {
        let source = self.snapshots.open(message.snapshot.last)?;
        let count = source.info().chunks();
        let chunks = (0..count).map(|number| source.read_chunk(number));
        let chunks = chunks.collect::<Result<_, _>>()?;
        let offer = OutgoingSnapshot(source).offer(message);
        Ok(Transfer { to, offer, chunks })
    }
}
