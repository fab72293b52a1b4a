//! Injects faults into nodes, disks and links.
//!
//! Permanent loss is limited: a disk is wiped only if the remaining nodes form a quorum in every configuration that may
//! take effect.

use raft_core::{NodeId, Role};

use crate::events::Event;
use crate::machine::Machine;
use crate::node::Lifecycle;
use crate::params::TICK;
use crate::simulation::World;
use crate::time::SimEvent;
use crate::violation::Check;

impl World {
    /// Injects the random faults and operator requests of one tick.
    pub(crate) fn inject_faults(&mut self) -> Check {
        if !self.in_fault_phase {
            return self.repair_cluster();
        }
        for n in 0..self.nodes.len() {
            if self.nodes[n].is_up() {
                self.inject_node_faults(n)?;
            }
        }
        self.inject_network_faults()?;
        self.send_operator_requests()
    }

    fn inject_node_faults(&mut self, n: usize) -> Check {
        let timeout = u64::from(self.params.election_tick_range.0) * TICK;
        let process = self.nodes[n].process.as_ref().unwrap();
        // Faults are more likely where they are most dangerous: during snapshot installs and joint configurations, and
        // on leaders.
        let joint = process.raft.configuration().is_joint();
        let weight = match process.raft.role() {
            _ if process.pending_install.is_some() => 50,
            _ if joint => 6,
            Role::Leader => 3,
            _ => 1,
        };

        if self.random.per_100k(self.params.crash_rate * weight) {
            return self.crash(n);
        }
        if self.random.per_100k(self.params.pause_rate * weight) {
            let until = self.now
                + self
                    .random
                    .between(timeout, 20 * timeout)
                    .min(self.random.between(timeout, 20 * timeout));
            self.pause(n, until);
        }

        if self.random.per_100k(self.params.disk_stall_rate * weight) {
            self.count(Event::DiskStalled);
            self.nodes[n].disk_stalled_until =
                self.now + self.random.between(timeout, 10 * timeout);
        }
        self.nodes[n].will_fsync_fail |= self.random.per_100k(self.params.fsync_failure_rate);
        self.nodes[n].is_disk_full |= self.random.per_100k(self.params.disk_full_rate);
        if self.random.per_100k(self.params.wipe_rate) {
            return self.wipe_disk(n);
        }

        if self.random.per_100k(self.params.link_reset_rate) {
            self.reset_link(n);
        }
        if self.random.per_100k(self.params.snapshot_rate) {
            self.take_snapshot(n)?;
        }
        if self.random.per_100k(self.params.background_proposal_rate) {
            self.propose_bulk(n)?;
        }
        Ok(())
    }

    /// Whether the node may crash partway through carrying out the effects of a step. Always `false` once fault
    /// injection has ended.
    pub(crate) fn may_crash(&self, n: usize) -> bool {
        self.in_fault_phase && self.nodes[n].is_up()
    }

    /// Crashes a node and schedules its restart. Its memory and some of its pending writes are lost.
    pub(crate) fn crash(&mut self, n: usize) -> Check {
        self.end_process(n)?;
        let timeout = u64::from(self.params.election_tick_range.0) * TICK;
        let longest = self.random.pick(&[TICK, timeout, 5 * timeout]);
        let at = self.now + self.random.between(TICK / 10, longest);
        self.queue.push(at, SimEvent::StartNode { node: n });
        Ok(())
    }

    fn end_process(&mut self, n: usize) -> Check {
        let node = &self.nodes[n];
        let id = node.id;
        let process = node.process.as_ref().unwrap();
        self.trace_line(format_args!("n{id} CRASHES"));
        let joint = process.raft.configuration().is_joint();
        let leads = process.raft.role() == Role::Leader;
        let installs = process.pending_install.is_some();

        let pending = node.disk.pending_writes().len();
        let keep = self.random.below(pending as u64 + 1) as usize;
        let tear = keep < pending && self.random.permille(400);
        let loses = self.random.permille(self.params.machine_disk_loss_permille);

        let node = &mut self.nodes[n];
        node.process = None;
        node.paused_until = None;
        let deferred_events = std::mem::take(&mut node.deferred_events);
        node.disk_stalled_until = self.now;
        // Assume that an operator repairs the disk before the restart.
        node.will_fsync_fail = false;
        node.is_disk_full = false;

        node.disk.crash(keep, tear)?;
        let files = node.files.len();
        node.files.retain(|file| file.is_durable);
        let torn = node.files.len() < files;
        let lost = loses
            && node
                .persisted_machine
                .is_some_and(|own| own != Machine::default());
        if lost {
            node.persisted_machine = Some(Machine::default());
        }

        // Snapshot transfers to this node fail, and their senders are notified.
        for what in deferred_events {
            if let SimEvent::SnapshotArrives(transfer) | SimEvent::SnapshotStored(transfer) = &what
            {
                self.count(Event::SnapshotFailed);
                self.report_snapshot_result(transfer, false);
            }
        }

        self.record_durable_vote(n)?;
        self.count_event_if(joint, Event::CrashInJointConfiguration);
        self.count_event_if(leads, Event::LeaderCrashed);
        self.count_event_if(installs, Event::CrashDuringInstall);
        self.count_event_if(keep < pending, Event::CrashLostWrites);
        self.count_event_if(keep > 0, Event::CrashKeptWrites);
        self.count_event_if(torn, Event::SnapshotTorn);
        self.count_event_if(lost, Event::MachineLost);
        self.notify_peers_of_crash(n);
        Ok(())
    }

    /// Notifies most running peers of a crashed node that their connection to it was reset.
    fn notify_peers_of_crash(&mut self, n: usize) {
        let peer = self.nodes[n].id;
        for other in 0..self.nodes.len() {
            if other == n || !self.nodes[other].is_up() || self.random.permille(300) {
                continue;
            }
            let at = self.now + self.random.between(100, 2 * TICK);
            self.schedule(at, other, move |world| {
                world.on_disconnect(other, peer, false)
            });
        }
    }

    /// Wipes a node's disk permanently, unless that would destroy a quorum. Its id is never used again.
    fn wipe_disk(&mut self, n: usize) -> Check {
        let mut rest = self.available_nodes();
        rest.remove(self.nodes[n].id);
        if !self.keeps_quorum(rest) {
            return Ok(());
        }
        self.end_process(n)?;
        self.nodes[n].lifecycle = Lifecycle::Wiped;
        self.count(Event::DiskWiped);
        Ok(())
    }

    /// Resets a connection, which loses the messages in flight. Sometimes a simulated firewall also refuses the attempt
    /// to reconnect, so that one node wrongly concludes that its peer's process has exited.
    fn reset_link(&mut self, n: usize) {
        let other = self.random.below(self.nodes.len() as u64) as usize;
        if other == n {
            return;
        }
        let one = self.nodes[n].id;
        let two = self.nodes[other].id;
        self.network.link(one, two).reset_count += 1;
        self.network.link(two, one).reset_count += 1;
        self.count(Event::LinkReset);
        let misled = self.random.permille(200).then_some(n);
        for (node, peer) in [(n, two), (other, one)] {
            if self.nodes[node].is_up() {
                let at = self.now + self.random.between(10, TICK);
                let refused = misled == Some(node);
                self.schedule(at, node, move |world| {
                    world.on_disconnect(node, peer, refused)
                });
            }
        }
    }

    fn inject_network_faults(&mut self) -> Check {
        let ids: Vec<NodeId> = self
            .nodes
            .iter()
            .filter(|n| n.is_up())
            .map(|n| n.id)
            .collect();
        if ids.len() < 2 {
            return Ok(());
        }
        if self.random.per_100k(self.params.link_cut_rate) {
            let one = self.random.pick(&ids);
            let two = self.random.pick(&ids);
            if one != two {
                self.count(Event::OneWayCut);
                self.network.cut_link(one, two);
            }
        }
        if self.random.per_100k(self.params.partition_rate) {
            self.inject_partition(&ids)?;
        }
        if self.random.per_100k(self.params.network_heal_rate) {
            self.network.restore_all_links();
        }
        Ok(())
    }

    fn inject_partition(&mut self, ids: &[NodeId]) -> Check {
        let kind = if self.params.provokes_stale_reads && self.random.permille(800) {
            4
        } else {
            self.random.below(5)
        };

        match kind {
            0 => {
                self.count(Event::BridgePartition);
                let bridge = self.random.pick(ids);
                self.split_network(ids, Some(bridge));
            }
            1 => {
                self.count(Event::RingPartition);
                let count = ids.len();
                for (i, one) in ids.iter().enumerate() {
                    for (j, two) in ids.iter().enumerate() {
                        if j != (i + 1) % count && i != (j + 1) % count {
                            self.network.cut_link(*one, *two);
                        }
                    }
                }
            }
            2 => self.split_network(ids, None),
            _ => self.isolate_leader(ids)?,
        }
        Ok(())
    }

    /// Splits the nodes into two random groups. Only `bridge`, if given, stays connected to both.
    fn split_network(&mut self, ids: &[NodeId], bridge: Option<NodeId>) {
        let side: Vec<bool> = ids.iter().map(|_| self.random.permille(500)).collect();
        for (one, left) in ids.iter().zip(&side) {
            for (two, right) in ids.iter().zip(&side) {
                if left != right && Some(*one) != bridge && Some(*two) != bridge {
                    self.network.cut_link(*one, *two);
                }
            }
        }
    }

    /// Isolates a node that considers itself leader, and makes it append entries that will be overwritten.
    fn isolate_leader(&mut self, ids: &[NodeId]) -> Check {
        let leads = |id: &&NodeId| self.nodes[id.0 as usize - 1].is_leader();
        let leaders: Vec<NodeId> = ids.iter().filter(leads).copied().collect();
        if leaders.is_empty() {
            return Ok(());
        }
        self.count(Event::LeaderIsolated);
        let leader = self.random.pick(&leaders);
        for id in ids {
            self.network.cut_both_directions(leader, *id);
        }
        let n = leader.0 as usize - 1;
        self.propose_bulk(n)?;
        if self.random.per_100k(self.params.member_change_rate * 20) {
            self.request_membership_change(n)?;
        }
        Ok(())
    }
}
