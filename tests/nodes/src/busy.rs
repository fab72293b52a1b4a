//! The trials in which state machines are busy: with a lasting backlog on all nodes, or with a slow read on the leader.
//!
//! - `stays-ready`: under a backlog, a node that is at most [`TOLERATED_LAG`] behind the best voter is ready. Transfers
//!   and membership changes succeed, and the leader's task runs.
//! - `not-ready`: a node is not ready if it is [`MAX_APPLY_LAG`] behind the best voter, has not caught up since its
//!   restart, or is blocked in a read.
//! - `hands-over`: a leader that is blocked in a read is replaced, even if the cluster is idle.
//! - `stable`: a backlog causes no election, and a slow read at the start of every leader's task causes at most one.

use std::time::Duration;

use raft_actor::members::ChangeMembership;
use raft_actor::monitoring::NotReady;
use raft_actor::simulation::{Node, spend};
use raft_actor::{LogIndex, NodeId, ProposeError, Read};

use crate::events::Event;
use crate::machine::CountingMachine;
use crate::simulation::{TIMEOUT, World, trace};
use crate::trials::MAX_APPLY_LAG;

/// The time that each command of a backlog takes, in milliseconds.
const APPLY_MS: u64 = 300;
/// How many commands the client keeps in flight. Every node admits this many, and each command waits for 3.3 s.
const IN_FLIGHT: usize = 11;
/// How long a backlog lasts, in milliseconds.
const BACKLOG_MS: u64 = 11_000;
/// A node that is at most this far behind the best voter must be ready. The library's limit is 2 s.
const TOLERATED_LAG: Duration = Duration::from_millis(1_800);

/// What happens to one node during a backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Nothing,
    Slower,
    Faster,
    Restarts,
    TakesOver,
    Demoted,
}

impl World {
    /// Makes commands slow on all nodes, and lets a client keep many of them in flight.
    pub(crate) fn run_backlog(&mut self, at: usize, id: NodeId) {
        use Variant::{Demoted, Faster, Nothing, Restarts, Slower, TakesOver};
        let variants = [Nothing, Slower, Faster, Restarts, TakesOver, Demoted];
        let variant = self.random.pick(&variants);
        let term = self.highest_leader_term;
        trace!(self, "the variant is {variant:?}");

        for host in &self.hosts {
            host.apply_delay.set_per_command(APPLY_MS);
        }
        let client = self.used_hosts().find(|other| *other != at).unwrap_or(at);
        let delay = self.random.between(4_000, 6_000);
        match variant {
            Nothing => {}
            Slower => self.hosts[at].apply_delay.set_per_command(2 * APPLY_MS),
            Faster => self.hosts[at].apply_delay.set_per_command(APPLY_MS / 2),
            Restarts => self.after(delay, move |world| world.crash(at)),
            TakesOver => self.after(delay, move |world| world.request_transfer(client, id)),
            Demoted => self.after(delay, move |world| {
                let change = ChangeMembership::new().demote(id);
                world.change(client, change, Event::Demoted, move |it| !it.votes(id));
            }),
        }

        let until = self.queue.now() + Duration::from_millis(BACKLOG_MS);
        self.keep_commands_in_flight(client, until);
        self.watch_readiness(until);

        self.run_at(until, move |world| {
            let runs_task = world
                .leader_node()
                .and_then(Node::leader_task_term)
                .is_some();
            let wrong = match variant {
                Nothing if world.highest_leader_term != term => {
                    Some("stable: there was an election")
                }
                TakesOver if world.leader != Some(at) => Some("stays-ready: a transfer has failed"),
                Demoted if world.members.votes(id) => Some("stays-ready: a change has failed"),
                Nothing | TakesOver | Demoted if !runs_task => {
                    Some("stays-ready: the leader's task does not run")
                }
                _ => None,
            };
            if let Some(wrong) = wrong {
                world.fail(format!("{wrong} under a backlog"));
            }
            world.end_persistent_fault();
        });
    }

    /// Lets the node on host `at` propose a burst of slow commands, and then replaces the leader. The timeouts end
    /// before the backlog does, so `outcome-known` requires that the callers get the outcome of the first copy of each
    /// command in the log.
    pub(crate) fn change_leader_under_backlog(&mut self, at: usize) {
        for host in &self.hosts {
            host.apply_delay.set_per_command(APPLY_MS);
        }
        let backlog_ms = APPLY_MS * IN_FLIGHT as u64;
        for _ in 0..IN_FLIGHT {
            let timeout = Duration::from_millis(self.random.between(backlog_ms / 2, backlog_ms));
            let (command, message) = self.command(Duration::ZERO);
            self.propose(at, command, (message.timeout(timeout), timeout), |_, _| {});
        }
        let delay = self.random.between(1, 1_000);
        let other = self.random_host();
        self.after(delay, move |world| match world.hosts[other].node_id {
            Some(id) if world.leader == Some(at) => world.request_transfer(at, id),
            _ => world.end_leader(),
        });
        self.after(backlog_ms + 500, Self::end_persistent_fault);
    }

    fn leader_node(&self) -> Option<&Node> {
        self.hosts[self.leader?].node.as_ref()
    }

    fn keep_commands_in_flight(&mut self, at: usize, until: Duration) {
        let timeout = Duration::from_millis(BACKLOG_MS);
        self.every_ms(20, move |world| {
            if world.hosts[at].pending_requests.len() < IN_FLIGHT {
                let (command, message) = world.command(Duration::ZERO);
                let message = (message.timeout(timeout), timeout);
                world.propose(at, command, message, move |world, result| match result {
                    // The entries that wait on a slow leader can reach the memory limit.
                    Ok(()) | Err(ProposeError::Busy) => {}
                    Err(error) => {
                        world.fail(format!("progress: a proposal on n{at} has failed: {error}"));
                    }
                });
            }
            world.queue.now() < until
        });
    }

    /// Checks repeatedly, up to time `until`, that exactly those nodes are ready that keep up with the best voter.
    fn watch_readiness(&mut self, until: Duration) {
        // The time, the highest applied index, and the commit index.
        let mut samples = Vec::<(Duration, LogIndex, LogIndex)>::new();
        // For each host, its first process, and the highest applied index when that process was last seen running.
        let mut processes: Vec<_> = self
            .hosts
            .iter()
            .map(|host| (host.process_id, LogIndex::ZERO))
            .collect();

        self.every_ms(100, move |world| {
            let now = world.queue.now();
            let nodes: Vec<_> = world.used_hosts().filter_map(|at| {
                let node = world.hosts[at].node.as_ref()?;
                Some((at, node.status().applied, node.health().why))
            }).collect();

            let best = nodes.iter().map(|(_, applied, _)| *applied).max().unwrap_or_default();
            samples.push((now, best, world.commit));
            let ago = |age| samples.iter().rfind(|it| it.0 + age <= now).copied();
            let (_, required, committed) = ago(MAX_APPLY_LAG).unwrap_or_default();
            let (_, sufficient, _) = ago(TOLERATED_LAG).unwrap_or_default();

            for (at, applied, why) in &nodes {
                let (process_id, before_restart) = &mut processes[*at];
                let has_restarted = world.hosts[*at].process_id != *process_id;
                let required = if has_restarted {
                    required.max(*before_restart)
                } else {
                    required
                };
                if !has_restarted {
                    *before_restart = best;
                }

                match why {
                    None if *applied < required => world.fail(format!(
                        "not-ready: n{at} calls itself ready, but has applied {applied} instead of {required}"
                    )),
                    Some(NotReady::Lagging { .. } | NotReady::Blocked | NotReady::LeaderSilent) if *applied >= sufficient && !has_restarted => {
                        world.fail(format!(
                            "stays-ready: n{at} is not ready, but has applied {applied}, and the best voter {best}"
                        ));
                    }
                    _ => {}
                }
            }

            let is_busy = best < committed && nodes.iter().all(|(_, _, why)| why.is_none());
            world.counts.add_if(is_busy, Event::ReadyUnderBacklog);
            now < until
        });
    }

    /// Sends a read whose closure takes `seconds`.
    fn read_slowly(&mut self, at: usize, seconds: u64) {
        trace!(self, "a read on n{at} takes {seconds} s");
        let read = Read::new(move |_: &CountingMachine| spend(Duration::from_secs(seconds)));
        let request = |node: &mut Node, now| node.read(now, read);
        self.send_request(at, ("a slow read", TIMEOUT), request, |_, _| {});
    }

    /// Blocks the leader's state machine in a read, while there is nothing to apply.
    pub(crate) fn block_idle_leader(&mut self) {
        let at = self.leader.unwrap_or_default();
        self.read_slowly(at, 6);
        // The leader notices the block after 2 s, and waits 1 s for a successor. If a marker is committed meanwhile, that
        // wait begins again when the successor has reported the marker.
        self.after(4_500, move |world| {
            let node = world.hosts[at].node.as_ref();
            if node.is_some_and(|node| node.health().ready) {
                world.fail(format!("not-ready: n{at} is ready, but blocked in a read"));
            } else if world.leader == Some(at) {
                world.fail(format!("hands-over: n{at} leads, but is blocked in a read"));
            }
            world.end_persistent_fault();
        });
    }

    /// Lets the task of every leader begin with a read of 4 s.
    pub(crate) fn run_slow_leader_tasks(&mut self) {
        let until = self.queue.now() + Duration::from_secs(9);
        let before = self.past_leaders.len();
        let mut last_term = None;
        self.every_ms(50, move |world| {
            let term = world.leader_node().and_then(Node::leader_task_term);
            if let Some(at) = world.leader
                && term > last_term
            {
                last_term = term;
                world.read_slowly(at, 4);
            }
            if world.past_leaders.len() > before + 1 {
                world.fail("stable: a slow task of the leader caused two elections".to_owned());
            }
            world.queue.now() < until
        });
        self.run_at(until, Self::end_persistent_fault);
    }
}
