//! Connects the simulated nodes with real handshakes, and delivers their frames and snapshots.

use std::time::Duration;

use raft_actor::simulation::{Node, Transfer};
use raft_net::simulation::handshake;
use raft_net::{DialError, DisconnectReason, Frame, PeerEvent};

use crate::events::Event;
use crate::links::{Connection, LinkId};
use crate::simulation::{SimEvent, World, find_host};

impl World {
    /// Whether a network partition separates the two hosts.
    pub(crate) fn is_partitioned(&self, one: usize, other: usize) -> bool {
        self.isolated_host
            .is_some_and(|at| at == one || at == other)
    }

    /// Returns the connection of a link, or `None` if there is none or it is broken.
    fn live_connection(&mut self, link_id: LinkId) -> Option<&mut Connection> {
        let connection = self.links.get_mut(&link_id)?.connection.as_mut();
        connection.filter(|connection| !connection.is_broken)
    }

    /// Returns the links that have a connection from or to this host.
    pub(crate) fn links_of(&self, at: usize) -> Vec<LinkId> {
        let all = self.links.iter().filter_map(|(link_id, link)| {
            Some((*link_id, link.connection.as_ref()?.accepting_host))
        });
        let its = all.filter(|(link_id, to)| link_id.0 == at || *to == at);
        its.map(|(link_id, _)| link_id).collect()
    }

    pub(crate) fn send_frame(&mut self, link_id: LinkId, frame: Frame) {
        let link = self.links.get_mut(&link_id);
        let Some(connection) = link.and_then(|link| link.connection.as_mut()) else {
            return;
        };
        let due = connection.arrival_time(&frame, self.queue.now(), &mut self.random);
        let connection_id = connection.id;

        let is_at_risk = !self.are_faults_healed && matches!(frame, Frame::Raft(_));
        if is_at_risk && self.random.permille(3) {
            // Simulate a full send queue by dropping the frame.
            return self.counts.add(Event::FrameLost);
        }
        if is_at_risk && self.random.permille(5) {
            self.counts.add(Event::FrameRepeated);
            let later = due + Duration::from_micros(self.random.below(50_000));
            let frame = frame.clone();
            self.queue.push(
                later,
                SimEvent::DeliverFrame {
                    link_id,
                    connection_id,
                    frame,
                },
            );
        }

        self.queue.push(
            due,
            SimEvent::DeliverFrame {
                link_id,
                connection_id,
                frame,
            },
        );
    }

    pub(crate) fn deliver_frame(&mut self, link_id: LinkId, connection_id: u64, frame: Frame) {
        let Some(connection) = self
            .live_connection(link_id)
            .filter(|open| open.id == connection_id)
        else {
            return;
        };
        let from = connection.from;
        let to = connection.accepting_host;
        let starts = connection.accepting_end.hello.starts;
        if connection.is_closed() {
            self.break_connection(link_id, true);
        } else if self.is_paused(to) {
            let due = self.hosts[to].paused_until;
            self.queue.push(
                due,
                SimEvent::DeliverFrame {
                    link_id,
                    connection_id,
                    frame,
                },
            );
        } else if !self.is_partitioned(link_id.0, to) {
            self.with_node(to, |node, now| node.receive(now, from, starts, vec![frame]));
        }
    }

    pub(crate) fn send_snapshot(&mut self, at: usize, transfer: Transfer) {
        let host = &self.hosts[at];
        let peer = transfer.to;
        let Some((from, starts)) = host.node.as_ref().map(|node| (node.id(), node.starts())) else {
            return;
        };
        let process_id = host.process_id;

        let to = self.host_of(peer);
        let throttled = to.map_or(Duration::ZERO, |to| self.hosts[to].snapshots_blocked_until);
        let due = self.queue.now() + Duration::from_micros(self.random.between(1_000, 200_000));
        self.run_at(due.max(throttled), move |world| {
            let to = world
                .host_of(peer)
                .filter(|to| !world.is_partitioned(at, *to) && !world.is_paused(*to));
            let receive =
                |node: &mut Node, now| node.receive_snapshot(now, from, starts, &transfer);
            let used = to.and_then(|to| world.with_node(to, receive)) == Some(true);
            world.counts.add_if(used, Event::SnapshotInstalled);
            world.call_when_unpaused(at, process_id, move |node, now| {
                node.snapshot_sent(now, peer, used)
            });
        });
    }

    pub(crate) fn dial(&mut self, link_id: LinkId) {
        self.last_id += 1;
        self.links.entry(link_id).or_default().dial_id = self.last_id;
        self.schedule_redial(link_id, 200, 5_000);
    }

    pub(crate) fn disconnect(&mut self, link_id: LinkId, reset: bool) {
        self.links.entry(link_id).or_default().dial_id = 0;
        self.break_connection(link_id, reset);
    }

    fn schedule_redial(&mut self, link_id: LinkId, min_micros: u64, max_micros: u64) {
        let dial_id = self.links[&link_id].dial_id;
        let delay = Duration::from_micros(self.random.between(min_micros, max_micros));
        self.run_at(self.queue.now() + delay, move |world| {
            if dial_id != 0
                && world.links[&link_id].dial_id == dial_id
                && !world.try_connect(link_id)
            {
                world.schedule_redial(link_id, 5_000, 100_000);
            }
        });
    }

    /// Dials the next address of the peer. Returns whether the link is now connected.
    fn try_connect(&mut self, link_id: LinkId) -> bool {
        let (at, peer) = link_id;
        let link = self.links.entry(link_id).or_default();
        link.dial_attempt_count += 1;
        let Some(node) = &self.hosts[at].node else {
            return false;
        };
        if link.connection.is_some() {
            return false;
        }

        let from = node.id();
        let addresses = node.local().addresses(peer);
        let to = addresses
            .get(link.dial_attempt_count % addresses.len().max(1))
            .map(|address| find_host(address));
        if self.is_paused(at) || to.is_some_and(|to| self.is_paused(to)) {
            return false;
        }

        let to = to.filter(|to| !self.is_partitioned(at, *to));
        let Some((to, other)) = to.and_then(|to| Some((to, self.hosts[to].node.as_ref()?))) else {
            let event = PeerEvent::Unreachable {
                peer,
                refused: to.is_some(),
                reason: DialError::NoAddress,
            };
            self.deliver_peer_event(at, event);
            return false;
        };

        let (accepting_end, dialling_end) = match handshake(node.local(), peer, other.local()) {
            Ok(ends) => ends,
            Err(reason) => {
                self.counts.add(Event::Refused);
                self.deliver_peer_event(at, PeerEvent::Refused { peer, reason });
                return false;
            }
        };

        let hello = accepting_end.hello.clone();
        let arrived = PeerEvent::Accepted { peer: from, hello };
        let dialling_end = match dialling_end {
            Ok(dialling_end) => dialling_end,
            Err(reason) => {
                self.deliver_peer_event(to, arrived);
                drop(accepting_end);
                let closed = PeerEvent::Closed {
                    peer: from,
                    reason: DisconnectReason::Refused(reason.clone()),
                };
                self.deliver_peer_event(to, closed);
                self.deliver_peer_event(at, PeerEvent::Refused { peer, reason });
                return false;
            }
        };

        let hello = dialling_end.hello.clone();
        self.last_id += 1;
        self.links.entry(link_id).or_default().connection = Some(Connection {
            id: self.last_id,
            from,
            accepting_host: to,
            process_ids: (self.hosts[at].process_id, self.hosts[to].process_id),
            dialling_end,
            accepting_end,
            is_broken: false,
            last_arrival_times: [self.queue.now(); 2],
        });
        self.deliver_peer_event(to, arrived);
        self.deliver_peer_event(at, PeerEvent::Connected { peer, hello });
        true
    }

    fn deliver_peer_event(&mut self, at: usize, event: PeerEvent) {
        self.with_node(at, |node, now| node.peer_event(now, event));
    }

    /// Finds the connections of host `at` that one end has closed, and breaks them so that both ends notice.
    pub(crate) fn break_closed_connections(&mut self, at: usize) {
        for link_id in self.links_of(at) {
            if self
                .live_connection(link_id)
                .is_some_and(|open| open.is_closed())
            {
                self.break_connection(link_id, true);
            }
        }
    }

    /// Breaks a connection. The nodes at both ends notice it after a short delay.
    pub(crate) fn break_connection(&mut self, link_id: LinkId, reset: bool) {
        let Some(connection) = self.live_connection(link_id) else {
            return;
        };
        connection.is_broken = true;
        self.counts.add(Event::ConnectionBroken);
        let dial_id = self.links[&link_id].dial_id;
        let delay = Duration::from_micros(self.random.between(50, 2_000));
        self.run_at(self.queue.now() + delay, move |world| {
            world.on_connection_broken(link_id, dial_id, reset);
        });
    }

    fn on_connection_broken(&mut self, link_id: LinkId, dial_id: u64, reset: bool) {
        let link = self.links.entry(link_id).or_default();
        let Some(Connection {
            from,
            accepting_host: to,
            process_ids,
            ..
        }) = link.connection.take()
        else {
            return;
        };
        let is_wanted = dial_id != 0 && link.dial_id == dial_id;

        let closed = PeerEvent::Closed {
            peer: from,
            reason: DisconnectReason::Closed,
        };
        self.call_when_unpaused(to, process_ids.1, |node, now| node.peer_event(now, closed));

        if is_wanted {
            let lost = PeerEvent::Lost {
                peer: link_id.1,
                reset,
                reason: DisconnectReason::Reset,
            };
            self.call_when_unpaused(link_id.0, process_ids.0, |node, now| {
                node.peer_event(now, lost)
            });
            self.schedule_redial(link_id, 200, 50_000);
        }
    }
}
