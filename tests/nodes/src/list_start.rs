//! Nodes that start from a list of addresses, and the faults that hit them while they found a cluster.
//!
//! Invariant that is checked (`one-cluster`): all nodes that ever learn a cluster id learn the same one. In every run,
//! at least one listed node keeps its disk.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use raft_actor::simulation::joining::{StartStep, StartingNode};

use crate::events::Event;
use crate::simulation::{World, find_host, host_address, trace};

impl World {
    /// Starts the listed nodes, and chooses which of them may lose their disks during the founding.
    pub(crate) fn start_listed_nodes(&mut self) {
        let count = self.initial_peer_count;
        let first = self.random.below(count as u64) as usize;
        let expendable_count = self.random.pick(&[0, 1, 1, 1, count - 1]);
        self.expendable_hosts = (0..expendable_count).map(|n| (first + n) % count).collect();
        for at in 0..count {
            self.start_empty_node(at);
        }
        if self.random.permille(300) {
            self.add_node(None);
        }
        let delay = self.random.between(500, 5_000);
        self.after(delay, Self::disturb_founding);
    }

    fn start_empty_node(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.is_used = true;
        host.supported_version = self.old_version + u32::from(at > 0 && self.random.permille(500));
        let delay = self.random.pick(&[0, 0, 10, 300]);
        self.after_in_process(at, delay, move |world| world.start_process(at));
    }

    /// Starts the program on a host. The program decides from its disk and the list what to do.
    pub(crate) fn start_process(&mut self, at: usize) {
        if !self.starts_from_list {
            return self.start_node(at);
        }
        let list: Vec<_> = (0..self.initial_peer_count).map(host_address).collect();
        match StartingNode::new(&self.node_config(at), &list, &self.hosts[at].disk) {
            Ok(None) => self.start_node(at),
            Ok(starting) => {
                trace!(self, "n{at} starts from the list");
                self.hosts[at].starting = starting;
                self.ask_listed_nodes(at);
            }
            Err(error) => self.fail(format!("starts: n{at} does not start: {error}")),
        }
    }

    /// Runs one round: asks all other listed nodes, and decides when each of them has answered or failed to.
    pub(crate) fn ask_listed_nodes(&mut self, at: usize) {
        let Some(starting) = &self.hosts[at].starting else {
            return;
        };

        let (question, addresses) = starting.question();
        let count = addresses.len();
        let answers = Rc::new(RefCell::new(Vec::new()));
        let process_id = self.hosts[at].process_id;
        for address in addresses {
            let question = question.clone();
            let answers = Rc::clone(&answers);
            let to = find_host(&address);
            let delay = self.random_delay_ms();
            let on_answer = move |world: &mut Self, answer| {
                if world.hosts[at].process_id != process_id {
                    return;
                }
                let delay = world.random_delay_ms();
                world.after_in_process(at, delay, move |world| {
                    answers.borrow_mut().push((address, answer));
                    if answers.borrow().len() == count {
                        world.decide(at, answers.take());
                    }
                });
            };
            self.after_in_process(at, delay, move |world| {
                world.send_inquiry(at, to, question, on_answer);
            });
        }
    }

    /// Returns the delay of a question or an answer. Some are so late that the other node has changed in the meantime.
    fn random_delay_ms(&mut self) -> u64 {
        let is_late = !self.are_faults_healed && self.random.permille(80);
        self.random.below(if is_late { 500 } else { 5 })
    }

    fn decide(&mut self, at: usize, answers: Vec<(String, Option<Bytes>)>) {
        let host = &mut self.hosts[at];
        let Some(starting) = &mut host.starting else {
            return;
        };
        let step = match starting.decide(answers, &host.disk) {
            Ok(step) => step,
            Err(error) => return self.fail(format!("starts: n{at} cannot found: {error}")),
        };
        trace!(self, "n{at} decides: {step:?}");

        let is_progress = matches!(step, StartStep::Recorded | StartStep::Continue(_));
        if self.random.permille(if is_progress { 200 } else { 40 }) {
            let delay = self.random.below(30);
            self.after(delay, Self::disturb_founding);
        }

        match step {
            StartStep::Continue(id) => {
                self.counts.add(Event::Founded);
                let host = &mut self.hosts[at];
                host.node_id = Some(id);
                host.is_initial_peer = true;
                self.start_node(at);
            }
            StartStep::Join(addresses) => {
                let to = find_host(&addresses[self.random.below(addresses.len() as u64) as usize]);
                self.send_join_request(at, to);
            }
            StartStep::Recorded => self.ask_listed_nodes(at),
            StartStep::Wait => self.retry_join(at),
        }
    }

    /// Crashes a listed node, or empties its disk if the run allows that.
    fn disturb_founding(&mut self) {
        if self.are_faults_healed {
            return;
        }
        if self.expendable_hosts.is_empty() || self.random.permille(300) {
            let at = self.random.below(self.initial_peer_count as u64) as usize;
            return self.crash(at);
        }
        let at = self.random.pick(&self.expendable_hosts);
        trace!(self, "the disk of n{at} is emptied");
        self.counts.add(match self.cluster {
            None => Event::EmptiedWhileFounding,
            Some(_) => Event::EmptiedAfterFounding,
        });
        self.wipe_host(at);
        self.start_empty_node(at);
    }

    /// Checks the cluster id of the node on host `at`.
    pub(crate) fn check_cluster_id(&mut self, at: usize) {
        let node = self.hosts[at].node.as_ref();
        if let Some(own) = node.and_then(|node| node.cluster())
            && let first = *self.cluster.get_or_insert(own)
            && first != own
        {
            self.fail(format!(
                "one-cluster: n{at} belongs to cluster {own}, but {first} was founded before"
            ));
        }
    }
}
