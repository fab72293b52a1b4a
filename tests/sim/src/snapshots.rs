//! Takes snapshots of the applied state, writes them to files, and sends, receives and installs them.
//!
//! Invariants, by name:
//! - `snapshot-file`: a node has the file of every snapshot that it sends or starts from.
//! - `one-transfer-at-a-time`: within a term, a leader sends one snapshot at a time to each receiver.

use raft_core::{Input, InstallSnapshot, NodeId, SnapshotMeta};

use crate::events::Event;
use crate::node::SnapshotFile;
use crate::params::TICK;
use crate::time::{SimEvent, Transfer};
use crate::violation::{Check, ensure, fail};
use crate::world::World;

impl World {
    /// Starts writing a snapshot of a node's applied state.
    pub(crate) fn take_snapshot(&mut self, n: usize) -> Check {
        let node = &mut self.nodes[n];
        let Some(process) = &node.process else {
            return Ok(());
        };
        let machine = process.machine;
        let Some(meta) = process.raft.snapshot_at(machine.applied) else {
            return Ok(());
        };
        self.history.check_snapshot(node.id, &meta)?;
        if node.file(&meta).is_some() {
            return Ok(());
        }
        let durable = false;
        node.files.push(SnapshotFile {
            meta: meta.clone(),
            machine,
            durable,
        });
        let at = self.now + self.random.between(100, 4 * TICK);
        self.schedule(at, n, move |world| world.on_snapshot_written(n, meta));
        Ok(())
    }

    pub(crate) fn on_snapshot_written(&mut self, n: usize, meta: SnapshotMeta) -> Check {
        let node = &mut self.nodes[n];
        let Some(file) = node.files.iter_mut().find(|file| file.meta == meta) else {
            return Ok(());
        };
        file.durable = true;
        self.step_without_context(n, Input::SnapshotTaken(meta.clone()))?;
        self.remove_declined_snapshot(n, &meta);
        Ok(())
    }

    /// Deletes a snapshot file if the core has declined the snapshot.
    fn remove_declined_snapshot(&mut self, n: usize, meta: &SnapshotMeta) {
        let node = &mut self.nodes[n];
        let Some(process) = &node.process else { return };
        let current =
            process.raft.snapshot() == Some(meta) || node.disk.snapshot.as_ref() == Some(meta);
        let pending = node.disk.pending().iter();
        let named = pending
            .filter_map(|p| p.snapshot.as_ref())
            .any(|s| s.snapshot == *meta);
        if !current && !named {
            node.files.retain(|file| file.meta != *meta);
        }
    }

    pub(crate) fn send_snapshot(
        &mut self,
        n: usize,
        to: NodeId,
        message: InstallSnapshot,
    ) -> Check {
        let node = &mut self.nodes[n];
        let process = node.process.as_mut().unwrap();
        let id = node.id;
        let idle = !process.snapshot_receivers.contains(to);
        ensure!(
            idle,
            "one-transfer-at-a-time",
            "node {id} sends two snapshots to {to}"
        );
        process.snapshot_receivers.insert(to);
        let start = node.config.start;
        let file = node.file(&message.snapshot).filter(|file| file.durable);
        let Some(machine) = file.map(|file| file.machine) else {
            let last = message.snapshot.last;
            fail!(
                "snapshot-file",
                "node {id} must send snapshot {last}, but has no file for it"
            );
        };
        let receiver = to.0 as usize - 1;
        let transfer = Box::new(Transfer {
            from: n,
            from_start: start,
            to: receiver,
            to_start: self.nodes[receiver].config.start,
            message,
            machine,
        });
        let longest = self.random.pick(&[2, 10, 40]) * TICK;
        let at = self.now + self.random.between(self.params.message_delay.0, longest);
        self.queue.at(at, SimEvent::SnapshotArrives(transfer));
        Ok(())
    }

    pub(crate) fn on_snapshot_arrived(&mut self, transfer: Box<Transfer>) -> Check {
        let (from, to) = (self.nodes[transfer.from].id, self.nodes[transfer.to].id);
        let violation = self.network.is_cut(from, to)
            || self.in_fault_phase && self.random.permille(self.params.snapshot_loss_permille)
            || !self.is_same_process(transfer.to, transfer.to_start)
            || !self.is_same_process(transfer.from, transfer.from_start);
        if violation {
            self.count(Event::SnapshotFailed);
            self.report_snapshot_result(&transfer, false);
            return Ok(());
        }
        let node = &mut self.nodes[transfer.to];
        if node.file(&transfer.message.snapshot).is_none() {
            node.files.push(SnapshotFile {
                meta: transfer.message.snapshot.clone(),
                machine: transfer.machine,
                durable: false,
            });
        }
        let at = self.now + self.random.between(100, TICK);
        self.queue.at(at, SimEvent::SnapshotStored(transfer));
        Ok(())
    }

    pub(crate) fn on_snapshot_stored(&mut self, transfer: Transfer) -> Check {
        if !self.is_same_process(transfer.to, transfer.to_start) {
            self.count(Event::SnapshotFailed);
            self.report_snapshot_result(&transfer, false);
            return Ok(());
        }
        let meta = transfer.message.snapshot.clone();
        let node = &mut self.nodes[transfer.to];
        if let Some(file) = node.files.iter_mut().find(|file| file.meta == meta) {
            file.durable = true;
        } else {
            node.files.push(SnapshotFile {
                meta: meta.clone(),
                machine: transfer.machine,
                durable: true,
            });
        }
        self.report_snapshot_result(&transfer, true);
        let from = self.nodes[transfer.from].id;
        let message = transfer.message;
        self.step_without_context(transfer.to, Input::SnapshotReceived { from, message })?;
        self.remove_declined_snapshot(transfer.to, &meta);
        Ok(())
    }

    pub(crate) fn report_snapshot_result(&mut self, transfer: &Transfer, arrived: bool) {
        let (node, start) = (transfer.from, transfer.from_start);
        let to = self.nodes[transfer.to].id;
        let at = self.now
            + self
                .random
                .between(self.params.message_delay.0, self.params.message_delay.1);
        let call = Box::new(move |world: &mut Self| world.on_snapshot_sent(node, to, arrived));
        self.queue.at(at, SimEvent::Call { node, start, call });
    }

    pub(crate) fn on_snapshot_sent(&mut self, n: usize, to: NodeId, arrived: bool) -> Check {
        let process = self.nodes[n].process.as_mut().unwrap();
        process.snapshot_receivers.remove(to);
        self.step_without_context(n, Input::SnapshotSent { to, arrived })
    }
}
