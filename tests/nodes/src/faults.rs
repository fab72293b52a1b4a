//! Injects the random faults of the first phase of a simulation run.

use std::time::Duration;

use raft_actor::simulation::Work;

use crate::events::Event;
use crate::simulation::{World, trace};

impl World {
    /// Chooses the target of a fault: often the leader, otherwise a random node.
    pub(crate) fn pick_fault_target(&mut self) -> usize {
        let any = self.random_host();
        if self.random.permille(500) {
            self.leader.unwrap_or(any)
        } else {
            any
        }
    }

    pub(crate) fn inject_fault(&mut self) {
        let at = self.pick_fault_target();
        let now = self.queue.now();
        match self.random.below(21) {
            0 | 1 => self.crash(at),
            2 => {
                let stall = Duration::from_millis(self.random.between(20, 1_200));
                trace!(self, "the disk of n{at} hangs for {stall:?}");
                if stall > Duration::from_millis(400) {
                    self.counts.add(Event::DiskStalled);
                }
                self.hosts[at].disk_stalled_until = now + stall;
            }
            3 if self.random.permille(300) => {
                trace!(self, "a write of n{at} is going to fail");
                let host = &mut self.hosts[at];
                host.expects_disk_failure = host.node.is_some();
                if host.expects_disk_failure {
                    host.disk.fail_write(self.random.between(1, 5));
                }
            }
            3 | 4 => {
                let link_ids = self.links_of(at);
                if !link_ids.is_empty() {
                    let link_id = self.random.pick(&link_ids);
                    let reset = self.random.permille(500);
                    trace!(
                        self,
                        "the connection from n{} to node {} breaks", link_id.0, link_id.1
                    );
                    self.break_connection(link_id, reset);
                }
            }
            5 | 6 => self.isolate_host(at),
            7 | 8 => {
                let pause = self.random.between(20, 1_200);
                self.pause(at, pause);
            }
            9 => {
                let per_command_ms = self.random.pick(&[0, 1, 5, 30]);
                trace!(
                    self,
                    "the state machine of n{at} takes {per_command_ms} ms for each command"
                );
                self.hosts[at].apply_delay.set_per_command(per_command_ms);
            }
            10 if self.random.permille(500) => {
                let time = self.random.between(100, 3_500);
                trace!(
                    self,
                    "the state machine of n{at} is going to block for {time} ms"
                );
                self.hosts[at].apply_delay.delay_next_command(time);
            }
            10 if self.random.permille(400) => {
                self.counts.add(Event::AllCrashed);
                for at in 0..self.hosts.len() {
                    self.crash(at);
                }
            }
            10 | 11 => self.shut_down(at),
            12 | 13 if self.history.lock().len() > 0 => self.change_app_version(at),
            14 => {
                let stall = Duration::from_millis(self.random.between(100, 1_500));
                trace!(self, "the subscribers of n{at} stall for {stall:?}");
                self.hosts[at].subscribers_stalled_until = now + stall;
            }
            _ => self.send_operator_request(at),
        }
    }

    pub(crate) fn crash(&mut self, at: usize) {
        if self.hosts[at].starting.is_some() {
            trace!(self, "n{at} crashes while it starts");
            self.counts.add(Event::StartCrashed);
            return self.kill_node(at);
        }
        let Some(node) = &self.hosts[at].node else {
            return;
        };
        trace!(self, "n{at} crashes");
        self.counts.add(Event::Crashed);
        self.counts
            .add_if(self.leader == Some(at), Event::LeaderCrashed);
        self.counts.add_if(node.has(Work::Sync), Event::WritesLost);
        self.kill_node(at);
    }

    pub(crate) fn shut_down(&mut self, at: usize) {
        trace!(self, "n{at} is shut down");
        self.hosts[at].is_stopping = true;
        let process_id = self.hosts[at].process_id;
        self.call_when_unpaused(at, process_id, |node, now| drop(node.shutdown(now)));
    }

    pub(crate) fn pause(&mut self, at: usize, ms: u64) {
        trace!(self, "n{at} is paused for {ms} ms");
        self.counts.add(Event::Paused);
        let until = self.queue.now() + Duration::from_millis(ms);
        let host = &mut self.hosts[at];
        host.paused_until = host.paused_until.max(until);
        host.deadlines_suspended_until = host.deadlines_suspended_until.max(until);
        // After the pause, the node may handle a read before it notices how much time has passed.
        let leads = self.leader == Some(at);
        self.run_at(until, move |world| {
            if leads {
                world.history.lock().log_time.record_leader_pause(ms);
            }
            if !world.is_paused(at) {
                world.send_read(at);
                world.with_node(at, |node, now| node.run(Work::Event, now));
            }
        });
    }

    fn isolate_host(&mut self, at: usize) {
        trace!(self, "n{at} is cut off");
        self.counts.add(Event::Isolated);
        self.counts
            .add_if(self.leader == Some(at), Event::LeaderIsolated);
        self.isolated_host = Some(at);
        for link_id in self.links_of(at) {
            let delay = self.random.between(1, 800);
            self.after(delay, move |world| world.break_connection(link_id, false));
        }
        let delay = self.random.between(50, 1_500);
        self.after(delay, |world| world.isolated_host = None);
    }

    /// Changes the application version: upgrades one node or all nodes, or downgrades one node, even if the cluster
    /// already uses the new version.
    fn change_app_version(&mut self, at: usize) {
        if self.hosts[at].supported_version > self.old_version {
            if self.history.lock().highest_version > self.old_version {
                self.counts.add(Event::RolledBack);
            }
            return self.restart_with_version(at, self.old_version);
        }
        for at in self.used_hosts().collect::<Vec<_>>() {
            let delay = self.random.between(1, 1_500);
            self.after(delay, move |world| {
                if !world.are_faults_healed {
                    world.restart_with_version(at, world.old_version + 1);
                }
            });
        }
    }

    /// Restarts a node with support for state machine version `version`, unless that is already its version.
    pub(crate) fn restart_with_version(&mut self, at: usize, version: u32) {
        if self.hosts[at].supported_version != version {
            self.hosts[at].supported_version = version;
            trace!(self, "n{at} gets a program of version {version}");
            self.shut_down(at);
        }
    }
}
