//! Takes snapshots of the applied state, writes them to files, and sends, receives and installs them.
//!
//! Invariants, by name:
//! - `snapshot-file`: a node has the file of every snapshot that it sends or starts from.
//! - `one-transfer-at-a-time`: within a term, a leader sends one snapshot at a time to each receiver.

use raft_core::{Input, InstallSnapshot, NodeId, SnapshotMeta};

use crate::events::Event;
use crate::node::SnapshotFile;
use crate::params::TICK;
use crate::simulation::World;
use crate::time::{SimEvent, SnapshotTransfer};
use crate::violation::{Check, ensure, fail};

impl World {
    /// Starts writing a snapshot of a node's applied state.
    pub(crate) fn take_snapshot(&mut self, n: usize) -> Check {
        let node = &mut self.nodes[n];
        let Some(process) = &node.process else {
            return Ok(());
        };
        let machine = process.machine;
        let Some(meta) = process.raft.snapshot_at(machine.applied_index) else {
            return Ok(());
        };
        self.history.check_snapshot(node.id, &meta)?;
        if node.snapshot_file(&meta).is_some() {
            return Ok(());
        }
        node.files.push(SnapshotFile {
            meta: meta.clone(),
            machine,
            is_durable: false,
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
        file.is_durable = true;
        self.step_without_origin(n, Input::SnapshotTaken(meta.clone()))?;
        self.remove_declined_snapshot(n, &meta);
        Ok(())
    }

    /// Deletes a snapshot file if the core has declined the snapshot.
    fn remove_declined_snapshot(&mut self, n: usize, meta: &SnapshotMeta) {
        let node = &mut self.nodes[n];
        let Some(process) = &node.process else { return };
        let current =
            process.raft.snapshot() == Some(meta) || node.disk.snapshot.as_ref() == Some(meta);
        let named = node
            .disk
            .pending_writes()
            .iter()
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
        let file = node
            .snapshot_file(&message.snapshot)
            .filter(|file| file.is_durable);
        let Some(snapshot_state) = file.map(|file| file.machine) else {
            let last = message.snapshot.last;
            fail!(
                "snapshot-file",
                "node {id} must send snapshot {last}, but has no file for it"
            );
        };

        let receiver = to.0 as usize - 1;
        let transfer = Box::new(SnapshotTransfer {
            sender_index: n,
            sender_start_count: start,
            to: receiver,
            receiver_start_count: self.nodes[receiver].config.start,
            message,
            snapshot_state,
        });
        let longest = self.random.pick(&[2, 10, 40]) * TICK;
        let at = self.now
            + self
                .random
                .between(self.params.message_delay_range.0, longest);
        self.queue.push(at, SimEvent::SnapshotArrives(transfer));
        Ok(())
    }

    pub(crate) fn on_snapshot_arrived(&mut self, transfer: Box<SnapshotTransfer>) -> Check {
        let from = self.nodes[transfer.sender_index].id;
        let to = self.nodes[transfer.to].id;
        let violation = self.network.is_cut(from, to)
            || self.in_fault_phase && self.random.permille(self.params.snapshot_loss_permille)
            || !self.is_same_process(transfer.to, transfer.receiver_start_count)
            || !self.is_same_process(transfer.sender_index, transfer.sender_start_count);
        if violation {
            self.count(Event::SnapshotFailed);
            self.report_snapshot_result(&transfer, false);
            return Ok(());
        }
        let node = &mut self.nodes[transfer.to];
        if node.snapshot_file(&transfer.message.snapshot).is_none() {
            node.files.push(SnapshotFile {
                meta: transfer.message.snapshot.clone(),
                machine: transfer.snapshot_state,
                is_durable: false,
            });
        }
        let at = self.now + self.random.between(100, TICK);
        self.queue.push(at, SimEvent::SnapshotStored(transfer));
        Ok(())
    }

    pub(crate) fn on_snapshot_stored(&mut self, transfer: SnapshotTransfer) -> Check {
        if !self.is_same_process(transfer.to, transfer.receiver_start_count) {
            self.count(Event::SnapshotFailed);
            self.report_snapshot_result(&transfer, false);
            return Ok(());
        }
        let meta = transfer.message.snapshot.clone();
        let node = &mut self.nodes[transfer.to];
        if let Some(file) = node.files.iter_mut().find(|file| file.meta == meta) {
            file.is_durable = true;
        } else {
            node.files.push(SnapshotFile {
                meta: meta.clone(),
                machine: transfer.snapshot_state,
                is_durable: true,
            });
        }
        self.report_snapshot_result(&transfer, true);
        let from = self.nodes[transfer.sender_index].id;
        let message = transfer.message;
        self.step_without_origin(transfer.to, Input::SnapshotReceived { from, message })?;
        self.remove_declined_snapshot(transfer.to, &meta);
        Ok(())
    }

    pub(crate) fn report_snapshot_result(&mut self, transfer: &SnapshotTransfer, arrived: bool) {
        let node = transfer.sender_index;
        let start_count = transfer.sender_start_count;
        let to = self.nodes[transfer.to].id;
        let at = self.now
            + self.random.between(
                self.params.message_delay_range.0,
                self.params.message_delay_range.1,
            );
        let callback = Box::new(move |world: &mut Self| world.on_snapshot_sent(node, to, arrived));
        self.queue.push(
            at,
            SimEvent::Call {
                node,
                start_count,
                callback,
            },
        );
    }

    pub(crate) fn on_snapshot_sent(&mut self, n: usize, to: NodeId, arrived: bool) -> Check {
        let process = self.nodes[n].process.as_mut().unwrap();
        process.snapshot_receivers.remove(to);
        self.step_without_origin(n, Input::SnapshotSent { to, arrived })
    }
}
