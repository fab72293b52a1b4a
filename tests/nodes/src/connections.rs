//! Connects the nodes of a run with real handshakes, and delivers their frames and snapshots.

use std::time::Duration;

use raft_actor::simulation::{Node, Transfer};
use raft_net::simulation::handshake;
use raft_net::{DialError, DisconnectReason, Frame, PeerEvent};

use crate::events::Event;
use crate::links::{Connection, LinkId};
use crate::world::{SimEvent, World, host_at};

impl World {
    /// Whether a network partition separates the two hosts.
    pub(crate) fn is_partitioned(&self, one: usize, other: usize) -> bool {
        self.isolated.is_some_and(|at| at == one || at == other)
    }

    /// Returns the connection of a link, or `None` if there is none or it is broken.
    fn live_connection(&mut self, link_id: LinkId) -> Option<&mut Connection> {
        let connection = self.links.get_mut(&link_id)?.connection.as_mut();
        connection.filter(|connection| !connection.is_broken)
    }

    /// Returns the links that have a connection from or to this host.
    pub(crate) fn links_of(&self, at: usize) -> Vec<LinkId> {
        let links = self.links.iter();
        let all =
            links.filter_map(|(link_id, link)| Some((*link_id, link.connection.as_ref()?.to)));
        let its = all.filter(|(link_id, to)| link_id.0 == at || *to == at);
        its.map(|(link_id, _)| link_id).collect()
    }

    pub(crate) fn send(&mut self, link_id: LinkId, frame: Frame) {
        let link = self.links.get_mut(&link_id);
        let Some(connection) = link.and_then(|link| link.connection.as_mut()) else {
            return;
        };
        let due = connection.arrival_time(&frame, self.queue.now(), &mut self.random);
        let number = connection.number;
        let is_at_risk = !self.is_healed && matches!(frame, Frame::Raft(_));
        if is_at_risk && self.random.permille(3) {
            // The frame is dropped, as if the queue had been full.
            return self.counts.add(Event::FrameLost);
        }
        if is_at_risk && self.random.permille(5) {
            self.counts.add(Event::FrameRepeated);
            let later = due + Duration::from_micros(self.random.below(50_000));
            let frame = frame.clone();
            self.queue.at(
                later,
                SimEvent::Deliver {
                    link_id,
                    number,
                    frame,
                },
            );
        }
        self.queue.at(
            due,
            SimEvent::Deliver {
                link_id,
                number,
                frame,
            },
        );
    }

    pub(crate) fn arrive(&mut self, link_id: LinkId, number: u64, frame: Frame) {
        let Some(connection) = self
            .live_connection(link_id)
            .filter(|open| open.number == number)
        else {
            return;
        };
        let (from, to) = (connection.from, connection.to);
        let starts = connection.accepted.hello.starts;
        if connection.is_closed() {
            self.break_connection(link_id, true);
        } else if self.is_paused(to) {
            let due = self.hosts[to].paused_until;
            self.queue.at(
                due,
                SimEvent::Deliver {
                    link_id,
                    number,
                    frame,
                },
            );
        } else if !self.is_partitioned(link_id.0, to) {
            self.with_node(to, |node, now| node.receive(now, from, starts, vec![frame]));
        }
    }

    pub(crate) fn send_snapshot(&mut self, at: usize, transfer: Transfer) {
        let (host, peer) = (&self.hosts[at], transfer.to);
        let Some((from, starts)) = host.node.as_ref().map(|node| (node.id(), node.starts())) else {
            return;
        };
        let (process_id, to) = (host.process_id, self.host_of(peer));
        let throttled = to.map_or(Duration::ZERO, |to| self.hosts[to].throttled_until);
        let due = self.queue.now() + Duration::from_micros(self.random.between(1_000, 200_000));
        self.at(due.max(throttled), move |world| {
            let to = world.host_of(peer);
            let to = to.filter(|to| !world.is_partitioned(at, *to) && !world.is_paused(*to));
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
        self.at(self.queue.now() + delay, move |world| {
            if dial_id != 0 && world.links[&link_id].dial_id == dial_id && !world.connect(link_id) {
                world.schedule_redial(link_id, 5_000, 100_000);
            }
        });
    }

    /// Dials the next address of the peer. Returns whether the link is now connected.
    fn connect(&mut self, link_id: LinkId) -> bool {
        let (at, peer) = link_id;
        let link = self.links.entry(link_id).or_default();
        link.attempts += 1;
        let (Some(node), None) = (&self.hosts[at].node, &link.connection) else {
            return false;
        };
        let (from, addresses) = (node.id(), node.local().addresses(peer));
        let to = addresses.get(link.attempts % addresses.len().max(1));
        let to = to.map(|address| host_at(address));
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
            self.peer_event(at, event);
            return false;
        };
        let (accepted, dialled) = match handshake(node.local(), peer, other.local()) {
            Ok(ends) => ends,
            Err(reason) => {
                self.counts.add(Event::Refused);
                self.peer_event(at, PeerEvent::Refused { peer, reason });
                return false;
            }
        };
        let hello = accepted.hello.clone();
        let arrived = PeerEvent::Accepted { peer: from, hello };
        let dialled = match dialled {
            Ok(dialled) => dialled,
            Err(reason) => {
                self.peer_event(to, arrived);
                drop(accepted);
                let closed = PeerEvent::Closed {
                    peer: from,
                    reason: DisconnectReason::Refused(reason.clone()),
                };
                self.peer_event(to, closed);
                self.peer_event(at, PeerEvent::Refused { peer, reason });
                return false;
            }
        };
        let hello = dialled.hello.clone();
        self.last_id += 1;
        self.links.entry(link_id).or_default().connection = Some(Connection {
            number: self.last_id,
            from,
            to,
            process_ids: (self.hosts[at].process_id, self.hosts[to].process_id),
            dialled,
            accepted,
            is_broken: false,
            last_arrival: [self.queue.now(); 2],
        });
        self.peer_event(to, arrived);
        self.peer_event(at, PeerEvent::Connected { peer, hello });
        true
    }

    fn peer_event(&mut self, at: usize, event: PeerEvent) {
        self.with_node(at, |node, now| node.peer_event(now, event));
    }

    /// Breaks each connection of host `at` that the node at either end has closed.
    pub(crate) fn break_closed(&mut self, at: usize) {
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
        self.at(self.queue.now() + delay, move |world| {
            world.on_connection_broken(link_id, dial_id, reset);
        });
    }

    fn on_connection_broken(&mut self, link_id: LinkId, dial_id: u64, reset: bool) {
        let link = self.links.entry(link_id).or_default();
        let Some(Connection {
            from,
            to,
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
