//! Simulates nodes that join and leave the cluster, and requests from operators.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use raft_actor::NodeId;
use raft_actor::members::{ChangeMembership, Configuration, Leave, MembershipChanged};
use raft_actor::simulation::Node;
use raft_actor::simulation::joining::{Admission, Reach, join_answered, join_request};

use crate::events::Event;
use crate::simulation::{TIMEOUT, World, find_host, trace};

/// The timeout of requests whose API has no timeout parameter.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Starts a node with an empty disk on an unused host, if there is one.
    pub(crate) fn add_node(&mut self, replacing: Option<NodeId>) {
        if let Some(at) = self.hosts.iter().position(|host| !host.is_used) {
            self.join(at, replacing);
        }
    }

    fn join(&mut self, at: usize, replacing: Option<NodeId>) {
        trace!(self, "n{at} asks to join, replacing {replacing:?}");
        let host = &mut self.hosts[at];
        host.is_used = true;
        host.replaced_node = replacing;
        host.is_learner = self.random.permille(150);
        host.supported_version = self.old_version + u32::from(self.random.permille(800));

        if self.starts_from_list {
            self.start_process(at);
        } else {
            self.retry_join(at);
        }
    }

    pub(crate) fn retry_join(&mut self, at: usize) {
        let pause = self.random.between(10, 200);
        let to = self.random_host();
        self.after_in_process(at, pause, move |world| {
            if world.starts_from_list {
                world.ask_listed_nodes(at);
            } else {
                world.send_join_request(at, to);
            }
        });
    }

    pub(crate) fn send_join_request(&mut self, at: usize, to: usize) {
        let is_impatient = !self.are_faults_healed && self.random.permille(300);
        self.repeat_join_request(at, to, if is_impatient { 30 } else { 0 });
    }

    /// Sends a join request, and repeats it `repeats` times without waiting, as a node does whose connections break.
    fn repeat_join_request(&mut self, at: usize, to: usize, repeats: u32) {
        if repeats > 0 {
            self.after_in_process(at, 2, move |world| {
                world.repeat_join_request(at, to, repeats - 1)
            });
        }

        let process_id = self.hosts[at].process_id;
        let folder = self.hosts[at].disk_incarnation();
        let knows = |members: &Configuration| members.folders().values().any(|it| *it == folder);
        let is_appended = self.leader == Some(to)
            && self.hosts[to]
                .node
                .as_ref()
                .is_some_and(|node| knows(&node.status().configuration));
        self.counts.add_if(
            is_appended && !knows(&self.members),
            Event::JoinRepeatedEarly,
        );

        let request = join_request(&self.node_config(at), folder);
        self.send_inquiry(at, to, request, move |world, answer| {
            if world.hosts[at].process_id != process_id {
                return;
            }

            // The answer to the join request may be lost. The node then repeats the request although it is already a
            // member.
            let is_lost = world.is_partitioned(at, to)
                || !world.are_faults_healed && world.random.permille(100);
            let answer = if is_lost {
                Bytes::new()
            } else {
                answer.unwrap_or_default()
            };
            match join_answered(&world.hosts[at].disk, &answer) {
                Ok(Admission::Joined(id)) => world.on_joined(at, id),
                Ok(_) if repeats > 0 => {}
                Ok(Admission::Redirect(to)) => {
                    world.after_in_process(at, 5, move |world| {
                        world.send_join_request(at, find_host(&to))
                    });
                }
                Ok(Admission::Wait) => world.retry_join(at),
                Err(error) => world.fail(format!("starts: n{at} cannot join: {error}")),
            }
        });
    }

    fn on_joined(&mut self, at: usize, id: NodeId) {
        trace!(self, "n{at} has joined as node {id}");
        self.counts.add(Event::Joined);
        self.counts
            .add_if(self.starts_from_list, Event::JoinedFromList);
        let folder = self.members.folders().get(&id).copied();
        if folder != Some(self.hosts[at].disk_incarnation()) && !self.members.has_departed(id) {
            self.fail(format!(
                "joins-committed: n{at} got the id {id}: {}",
                self.members
            ));
        }
        self.hosts[at].node_id = Some(id);
        self.start_node(at);
    }

    /// Sends a request that needs no handshake, such as a join request, from host `at` to host `to`. The callback
    /// `then` receives the answer, or `None` after a refusal or timeout.
    pub(crate) fn send_inquiry(
        &mut self,
        at: usize,
        to: usize,
        request: Bytes,
        then: impl FnOnce(&mut Self, Option<Bytes>) + 'static,
    ) {
        let remote = SocketAddr::from(([127, 0, 0, at as u8 + 1], 7001));
        let is_reached = !self.is_partitioned(at, to) && !self.is_paused(to);
        if is_reached && let Some(starting) = &mut self.hosts[to].starting {
            let answer = starting.answer(&request);
            return self.after(1, |world| then(world, answer));
        }

        let inquire = |node: &mut Node, now| node.inquire(now, remote, request);
        let mut answer = if is_reached {
            self.with_node(to, inquire)
        } else {
            None
        };

        let mut then = Some(then);
        let until = self.queue.now() + Duration::from_secs(4);
        self.every_ms(1, move |world| {
            let answer = match answer.as_mut().map(|answer| answer.try_recv()) {
                Some(Err(tokio::sync::oneshot::error::TryRecvError::Empty))
                    if world.queue.now() < until =>
                {
                    return true;
                }
                Some(Ok(Ok(answer))) => Some(answer),
                _ => None,
            };
            if let Some(then) = then.take() {
                then(world, answer);
            }
            false
        });
    }

    /// Simulates the leader's check that a joining node is reachable at its address.
    pub(crate) fn check_reachable(&mut self, at: usize, reach: Reach) {
        let process_id = self.hosts[at].process_id;
        let to = find_host(reach.address());
        let delay = self.random.between(1, 50);
        self.after(delay, move |world| {
            let folder =
                (!world.is_partitioned(at, to)).then_some(world.hosts[to].disk_incarnation());
            world.call_when_unpaused(at, process_id, move |node, now| {
                node.reached(now, reach, folder)
            });
        });
    }

    /// Checks that the removal of a node is committed when the node stops acting as a member.
    pub(crate) fn check_removal_committed(&mut self, at: usize) {
        if let Some(id) = self.hosts[at].node_id
            && !self.members.has_departed(id)
        {
            self.fail(format!(
                "departs-committed: node {id} departs, but its removal is not committed: {}",
                self.members
            ));
        }
    }

    /// Stops the node of a host permanently, and gives the host an empty disk.
    pub(crate) fn wipe_host(&mut self, at: usize) {
        self.kill_node(at);
        self.last_id += 1;
        self.hosts[at].wipe(self.last_id);
    }

    /// Destroys a member's disk, and replaces the member with a new node at the same or a different address.
    pub(crate) fn lose_disk(&mut self, at: usize) {
        trace!(self, "n{at} loses its disk");
        self.counts.add(Event::DiskLost);
        self.lost_member = self.hosts[at].node_id;

        let other = self.hosts.iter().position(|host| !host.is_used);
        self.wipe_host(at);
        if let Some(other) = other
            && self.random.permille(500)
        {
            self.join(other, self.lost_member);
        } else {
            self.join(at, None);
        }
    }

    /// Whether the cluster is certain to survive the loss of the disk of host `at`.
    fn may_lose_disk(&self, at: usize) -> bool {
        let has_formed = self.used_hosts().all(|at| self.hosts[at].has_formed);
        let has_majority = self.members.voters.len() >= 3 && !self.members.is_joint();
        let is_member = self.hosts[at]
            .node_id
            .is_some_and(|id| self.members.contains(id));
        let is_first_loss = self.lost_member.is_none() && self.expendable_hosts.is_empty();
        is_first_loss && has_formed && has_majority && is_member
    }

    /// Sends a random operator request to a node.
    pub(crate) fn send_operator_request(&mut self, at: usize) {
        let other = self.pick_fault_target();
        let Some(id) = self.hosts[other].node_id else {
            return;
        };

        let change = ChangeMembership::new();
        match self.random.below(9) {
            0 => self.request_transfer(at, id),
            1 => {
                let request = |node: &mut Node, now| node.take_snapshot(now);
                let what = ("a request for a snapshot", DEFAULT_TIMEOUT);
                self.send_request(at, what, request, |world, result| {
                    world.counts.add_if(result.is_ok(), Event::SnapshotTaken);
                });
            }
            2 => self.add_node(None),
            3 => self.change(at, change.promote(id), Event::Promoted, move |members| {
                members.votes(id) || members.joining.contains(&id)
            }),
            4 => {
                let priority = self.random.below(3) as u32;
                let is_done = move |members: &Configuration| members.priority(id) == priority;
                self.change(
                    at,
                    change.priority(id, priority),
                    Event::Prioritised,
                    is_done,
                );
            }
            // With fewer voters, losing a disk could destroy the quorum. So a run either shrinks the cluster or loses a
            // disk, never both.
            _ if !self.removes_voters => {
                if self.may_lose_disk(other) {
                    self.lose_disk(other);
                }
            }
            5 => self.change(at, change.demote(id), Event::Demoted, move |members| {
                !members.votes(id)
            }),
            6 | 7 => self.change(at, change.remove(id), Event::Removed, move |members| {
                members.has_departed(id)
            }),
            _ => self.request_leave(other, id),
        }
    }

    /// Requests a membership change. On success, checks that it is committed and that `is_done` holds.
    pub(crate) fn change(
        &mut self,
        at: usize,
        change: ChangeMembership,
        event: Event,
        is_done: impl FnOnce(&Configuration) -> bool + 'static,
    ) {
        trace!(self, "n{at} is asked: {change:?}");
        let request = |node: &mut Node, now| node.change_membership(now, change.timeout(TIMEOUT));
        self.send_request(at, ("a change", TIMEOUT), request, move |world, result| {
            let Ok(MembershipChanged {
                index,
                configuration,
                ..
            }) = result
            else {
                return;
            };
            world.counts.add(event);
            let is_committed = index.is_none_or(|index| index <= world.commit);
            if !is_committed || configuration.is_joint() || !is_done(&configuration) {
                let what = event.description();
                world.fail(format!(
                    "change-true: told that {what}, at {index:?}: {configuration}"
                ));
            }
        });
    }

    pub(crate) fn request_transfer(&mut self, at: usize, to: NodeId) {
        trace!(
            self,
            "n{at} is asked to transfer the leadership to node {to}"
        );
        let request = |node: &mut Node, now| node.transfer_leadership(now, Some(to));
        self.send_request(
            at,
            ("a transfer", DEFAULT_TIMEOUT),
            request,
            move |world, result| match result {
                Ok(leader) if leader != to || !world.past_leaders.contains(&to) => {
                    world.fail(format!(
                        "change-true: node {leader} leads instead of node {to}"
                    ));
                }
                Ok(_) => world.counts.add(Event::Transferred),
                Err(_) => {}
            },
        );
    }

    fn request_leave(&mut self, at: usize, id: NodeId) {
        trace!(self, "n{at} is asked to leave");
        let timeout = Some(TIMEOUT);
        let request = |node: &mut Node, now| node.leave(now, Leave { timeout });
        self.send_request(
            at,
            ("a request to leave", TIMEOUT),
            request,
            move |world, result| {
                if result.is_ok() {
                    world.counts.add(Event::Left);
                    if !world.members.has_departed(id) {
                        world.fail(format!(
                            "departs-committed: node {id} has left: {}",
                            world.members
                        ));
                    }
                }
            },
        );
    }
}
