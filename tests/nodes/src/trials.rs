//! The second phase of a simulation run, called a trial. One node of a healthy cluster has a persistent fault, and the
//! other nodes must keep working.
//!
//! - `progress`: every proposal on another node succeeds within [`PROPOSAL_TIMEOUT`].
//! - `not-ready`, `not-healthy`, `not-elected`: a node that has not applied the entries committed [`MAX_APPLY_LAG`] ago
//!   does not report itself as ready, is not reported as healthy by the leader, and is not elected if a better voter
//!   could win.
//! - `hands-over`: such a node leads for at most [`MAX_STALE_LEADERSHIP`].
//! - `stable`: a command that is slow on all nodes causes no election, and a node that is paused repeatedly does not
//!   take the leadership back every time.
//! - `timer-in-time`: a deadline in an idle cluster fires within [`MAX_TIMER_DELAY_MS`], also if the leader ends.
//! - `loss-noticed`: a node stops if its disk has lost entries that the node had acknowledged.

use std::collections::VecDeque;
use std::time::Duration;

use raft_actor::members::ChangeMembership;
use raft_actor::simulation::Node;
use raft_actor::{NodeId, ProposeError};

use crate::events::Event;
use crate::machine::Command;
use crate::simulation::{TIMEOUT, World, trace};
use crate::timers::{DeadlineChange, RETRY_MS};

/// The time within which a proposal must succeed.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that lags this far behind in applying committed entries must be considered stale. The value is the library's
/// limit plus the time to detect the lag.
pub(crate) const MAX_APPLY_LAG: Duration = Duration::from_secs(3);
/// How long a stale node may lead.
const MAX_STALE_LEADERSHIP: Duration = Duration::from_secs(2);
/// The time after which nodes have forgotten that leaders have stalled, in milliseconds.
const STALL_EXPIRY_MS: u64 = 30_100;
/// How long a voter counts as unreliable after one interruption. Each further failure as the leader doubles this time.
const FIRST_BACKOFF: Duration = Duration::from_secs(6);
/// The backoff doubles at most five times.
const MAX_BACKOFF: Duration = Duration::from_secs(192);
/// How late a timer may fire, in milliseconds: without a fault, and if the leader ends.
const MAX_TIMER_DELAY_MS: [u64; 2] = [300, 3_000];
/// How long the persistent fault on one node lasts, in milliseconds.
const PERSISTENT_FAULT_MS: u64 = 8_000;

const PERSISTENT_FAULTS: [Event; 20] = [
    Event::TrialBlocked,
    Event::TrialSlow,
    Event::TrialReplay,
    Event::TrialOutdated,
    Event::TrialSnapshot,
    Event::TrialPauses,
    Event::TrialLostEntries,
    Event::TrialSlowCommand,
    Event::TrialIdle,
    Event::TrialTimer,
    // This trial has several variants.
    Event::TrialBacklog,
    Event::TrialBacklog,
    Event::TrialBlockedRead,
    Event::TrialSlowTask,
    Event::TrialSlowDisk,
    Event::TrialChangeUnderBacklog,
    // This trial has many variants, most of which need databases or five voters.
    Event::TrialHandovers,
    Event::TrialHandovers,
    Event::TrialHandovers,
    Event::TrialHandovers,
];

impl World {
    /// Injects a random persistent fault into one node, and checks that the other nodes keep working. Afterwards, the
    /// cluster must recover again.
    pub(crate) fn run_persistent_fault(&mut self) {
        // The time limits of the trials apply only if no leader has stalled recently.
        if !self.delays_handover() {
            return self.begin_trial();
        }
        self.after(STALL_EXPIRY_MS, |world| {
            if world.delays_handover() {
                world.fail("hands-over: a node still counts old stalls".to_owned());
            } else {
                world.heal_faults(Self::begin_trial);
            }
        });
    }

    fn delays_handover(&self) -> bool {
        let mut nodes = self.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes.any(Node::delays_handover)
    }

    fn begin_trial(&mut self) {
        let trial = self.random.pick(&PERSISTENT_FAULTS);
        let mut faulty = self.pick_fault_target();
        // Without a new version, a rollback is no fault for most commands.
        let trial = if !self.raises_version && trial == Event::TrialOutdated {
            Event::TrialBlocked
        } else {
            trial
        };
        if trial == Event::TrialLostEntries {
            faulty = self
                .used_hosts()
                .find(|at| self.leader != Some(*at))
                .unwrap_or(faulty);
        }

        trace!(self, "=== n{faulty}: {}", trial.description());
        self.counts.add(trial);
        self.history.lock().log_time.begin_single_fault_phase();

        let id = self.hosts[faulty].node_id.unwrap_or_default();
        let mut lasts = PERSISTENT_FAULT_MS;
        match trial {
            Event::TrialBlocked => self.hosts[faulty]
                .apply_delay
                .delay_next_command(PERSISTENT_FAULT_MS),
            Event::TrialSlow => self.hosts[faulty].apply_delay.set_per_command(500),
            Event::TrialReplay => {
                self.hosts[faulty].apply_delay.set_per_command(1_000);
                self.shut_down(faulty);
            }
            Event::TrialOutdated => self.restart_with_version(faulty, self.old_version),
            Event::TrialSnapshot => self.force_throttled_snapshot(faulty),
            Event::TrialPauses => lasts = self.pause_repeatedly(faulty, id),
            Event::TrialLostEntries => self.lose_acknowledged_entry(faulty),
            Event::TrialSlowCommand => return self.propose_slow_command(faulty),
            Event::TrialTimer => return self.run_idle_timer(faulty),
            Event::TrialBacklog => return self.run_backlog(faulty, id),
            Event::TrialBlockedRead => return self.block_idle_leader(),
            Event::TrialSlowTask => return self.run_slow_leader_tasks(),
            Event::TrialSlowDisk => return self.after_backoff(Self::slow_down_leader_disk),
            Event::TrialChangeUnderBacklog => return self.change_leader_under_backlog(faulty),
            Event::TrialHandovers => return self.after_backoff(Self::run_handovers),
            _ => return self.run_idle_cluster(faulty),
        }

        if trial != Event::TrialPauses && trial != Event::TrialLostEntries {
            let delay = self.random.between(3_500, 5_000);
            let how = self.random.below(4);
            self.after(delay, move |world| {
                world.provoke_leader_change(faulty, id, how)
            });
        }

        let until = self.queue.now() + Duration::from_millis(lasts);
        self.keep_proposing(150, faulty, until);
        self.watch_faulty_node(faulty, id, until);
        self.run_at(until, Self::end_persistent_fault);
    }

    pub(crate) fn end_persistent_fault(&mut self) {
        self.heal_faults(Self::finish_run);
    }

    /// Begins `trial` once no voter stays unreliable for longer than [`FIRST_BACKOFF`]. A leader with a slow disk or a
    /// wrong clock hands over only to a reliable voter, and the time limits allow for only that much delay.
    fn after_backoff(&mut self, trial: fn(&mut Self)) {
        let nodes = self.hosts.iter().filter_map(|host| host.node.as_ref());
        let backoff = nodes.map(Node::remaining_backoff).max().unwrap_or_default();

        if backoff <= FIRST_BACKOFF {
            trial(self);
        } else if backoff > MAX_BACKOFF {
            self.fail(format!("hands-over: a backoff lasts {backoff:?}"));
        } else {
            trace!(self, "a voter stays unreliable for {backoff:?}");
            self.run_at(self.queue.now() + backoff - FIRST_BACKOFF, trial);
        }
    }

    /// Makes the leader's disk slow. The leader must hand over, unless it crashes first with committed entries that it
    /// has not synced.
    fn slow_down_leader_disk(&mut self) {
        let at = self.leader.unwrap_or_default();
        self.hosts[at].has_slow_disk = true;
        if self.random.permille(500) {
            let delay = self.random.between(100, 2_000);
            self.after(delay, move |world| world.crash(at));
        }
        let until = self.queue.now() + Duration::from_millis(2 * PERSISTENT_FAULT_MS);
        let before = self.past_leaders.len();
        self.keep_proposing(40, at, until);
        self.run_at(until, move |world| {
            if world.past_leaders.len() == before {
                world.fail(format!("hands-over: n{at} leads, but its disk is slow"));
            }
            world.end_persistent_fault();
        });
    }

    /// Gives the faulty node a chance to become leader, by stopping the leader or raising the faulty node's priority.
    /// The faulty node still votes, so the cluster keeps its quorum.
    fn provoke_leader_change(&mut self, faulty: usize, id: NodeId, how: u64) {
        match (self.leader.filter(|leader| *leader != faulty), how) {
            // Keep the current leader, because the faulty node acknowledges no entries while it waits for a snapshot.
            (Some(_), _) if self.hosts[faulty].snapshots_blocked_until > self.queue.now() => {}
            (Some(leader), 0) => self.crash(leader),
            (Some(leader), 1) => self.shut_down(leader),
            (Some(leader), 2) => {
                let change = ChangeMembership::new().priority(id, 1);
                self.change(leader, change, Event::Prioritised, |_| true);
            }
            _ => {}
        }
    }

    /// Proposes a command that must succeed before `deadline`. Retries with a new command after `Busy`.
    fn propose_expecting_success(&mut self, at: usize, deadline: Duration) {
        let (command, message) = self.command(Duration::ZERO);
        let left = deadline.saturating_sub(self.queue.now());
        let message = (message.timeout(left), left);
        self.propose(at, command, message, move |world, result| match result {
            Err(ProposeError::Busy) if !left.is_zero() => {
                world.after(50, move |world| {
                    world.propose_expecting_success(at, deadline)
                });
            }
            Err(error) if world.is_up(at) => {
                world.fail(format!("progress: a proposal on n{at} has failed: {error}"));
            }
            _ => {}
        });
    }

    /// Watches the faulty node up to time `until`. While the node lags behind in applying entries, it must not be
    /// ready, healthy or preferred in an election, and must not lead for long.
    fn watch_faulty_node(&mut self, faulty: usize, id: NodeId, until: Duration) {
        let mut commits = VecDeque::new();
        let mut term = self.highest_leader_term;
        let mut was_stale = false;
        let mut leads_since = None;

        self.every_ms(50, move |world| {
            let now = world.queue.now();
            commits.push_back((now, world.commit));
            while commits.get(1).is_some_and(|(at, _)| *at + MAX_APPLY_LAG <= now) {
                commits.pop_front();
            }
            let is_elected = world.highest_leader_term != term;
            term = world.highest_leader_term;

            let Some(node) = &world.hosts[faulty].node else {
                return now < until;
            };
            let (at, commit) = commits[0];
            let applied = node.status().applied;
            let is_stale = at + MAX_APPLY_LAG <= now && applied < commit;
            let leader = world.leader.and_then(|at| world.hosts[at].node.as_ref());
            let is_healthy = || {
                let mut members = leader.into_iter().flat_map(|node| node.status().members);
                members.any(|member| member.id == id && member.healthy == Some(true))
            };
            let leads = is_stale && world.leader == Some(faulty);
            leads_since = leads.then(|| leads_since.unwrap_or(now));

            let wrong = if !is_stale {
                None
            } else if node.health().ready {
                Some("not-ready: it calls itself ready")
            } else if was_stale && is_elected && leads && world.had_ready_rival {
                Some("not-elected: it was elected instead of a ready voter")
            } else if leads_since.is_some_and(|since| now > since + MAX_STALE_LEADERSHIP) {
                Some("hands-over: it still leads")
            } else if is_healthy() {
                Some("not-healthy: the leader calls it healthy")
            } else {
                None
            };
            if let Some(wrong) = wrong {
                world.fail(format!(
                    "{wrong}, but n{faulty} has applied {applied}, and {commit} was committed {MAX_APPLY_LAG:?} ago"
                ));
            }

            world.counts.add_if(is_stale && !was_stale, Event::FaultyNodeStale);
            was_stale = is_stale;
            now < until
        });
    }

    /// Whether a ready voter could have won the election that the node on host `winner` has just won.
    pub(crate) fn has_ready_rival(&self, winner: usize) -> bool {
        let status = |at: usize| Some(self.hosts[at].node.as_ref()?.status());
        // The winner has already appended the first entry of its term.
        let last = status(winner).map(|status| status.last.index.prev());
        let mut others = self
            .used_hosts()
            .filter(|at| *at != winner && self.is_up(*at));
        others.any(|at| {
            status(at).is_some_and(|status| {
                self.members.votes(status.id)
                    && last.is_none_or(|last| status.last.index >= last)
                    && self.hosts[at].node.as_ref().is_some_and(Node::can_serve)
            })
        })
    }

    /// Keeps the faulty node offline until the log is compacted, and then makes it wait for a throttled snapshot.
    fn force_throttled_snapshot(&mut self, faulty: usize) {
        let now = self.queue.now();
        self.hosts[faulty].snapshots_blocked_until =
            now + Duration::from_millis(PERSISTENT_FAULT_MS);
        self.hosts[faulty].down_until = now + Duration::from_secs(2);
        self.crash(faulty);
        self.keep_proposing(10, faulty, self.hosts[faulty].down_until);
    }

    /// Proposes a command every `ms` milliseconds on a random node other than `faulty`. Each proposal must succeed.
    pub(crate) fn keep_proposing(&mut self, ms: u64, faulty: usize, until: Duration) {
        self.every_ms(ms, move |world| {
            let at = world.random_host();
            if at != faulty && world.hosts[at].pending_requests.len() < 8 {
                world.propose_expecting_success(at, world.queue.now() + PROPOSAL_TIMEOUT);
            }
            world.queue.now() < until
        });
    }

    /// Gives the faulty node an election priority, and pauses it for 2 s out of every 5 s. Returns how long these
    /// pauses go on, in milliseconds.
    fn pause_repeatedly(&mut self, faulty: usize, id: NodeId) -> u64 {
        const PAUSE_COUNT: u64 = 4;
        let change = ChangeMembership::new().priority(id, 5);
        self.change(faulty, change, Event::Prioritised, |_| true);
        for round in 0..PAUSE_COUNT {
            self.after(1_500 + round * 5_000, move |world| {
                world.pause(faulty, 2_000)
            });
        }
        self.after(1_500, move |world| {
            let before = world.past_leaders.len();
            world.after(PAUSE_COUNT * 5_000 - 100, move |world| {
                let record_election = world.past_leaders[before..]
                    .iter()
                    .filter(|led| **led == id);
                let count = record_election.count();
                if count > 1 {
                    world.fail(format!(
                        "stable: n{faulty} was elected {count} times between {PAUSE_COUNT} pauses"
                    ));
                }
            });
        });
        1_500 + PAUSE_COUNT * 5_000
    }

    /// Restarts a follower without the last entry whose acknowledgement has reached the leader.
    fn lose_acknowledged_entry(&mut self, faulty: usize) {
        let status = |at: usize| Some(self.hosts[at].node.as_ref()?.status());
        let Some(own) = status(faulty) else { return };
        let Some(leader) = self.leader.and_then(status) else {
            return;
        };

        let member = leader.members.into_iter().find(|it| it.id == own.id);
        let matched = member.and_then(|it| Some(it.progress?.matched));
        let Some(lost) = matched.filter(|index| own.snapshot < *index) else {
            return;
        };

        self.crash(faulty);
        self.hosts[faulty].disk.lose_from(lost);
        self.hosts[faulty].has_lost_entries = true;
        self.after(3_000, move |world| {
            if world.hosts[faulty].has_lost_entries {
                world.fail(format!(
                    "loss-noticed: n{faulty} takes part without entry {lost}"
                ));
            }
        });
    }

    /// Proposes a command that is slow to apply on every node, and more commands that queue up behind it.
    fn propose_slow_command(&mut self, at: usize) {
        let term = self.highest_leader_term;
        let apply_ms = self.random.between(2_500, 6_000);
        let timeout = Duration::from_millis(apply_ms) + PROPOSAL_TIMEOUT;
        let (command, message) = self.command(Duration::from_millis(apply_ms));
        self.propose(at, command, (message.timeout(timeout), timeout), |_, _| {});
        for delay in [0, 1, 1_000, apply_ms - 100] {
            self.after(delay, move |world| {
                let at = world.random_host();
                world.propose_expecting_success(at, world.queue.now() + timeout);
            });
        }
        self.after(apply_ms + 1_500, move |world| {
            if world.highest_leader_term != term {
                world.fail(
                    "stable: a command that is slow on all nodes caused an election".to_owned(),
                );
            }
            world.end_persistent_fault();
        });
    }

    /// Sets a deadline, which may stay in the past for a while, and then leaves the cluster idle. The leader may end.
    fn run_idle_timer(&mut self, at: usize) {
        let delay_ms = self.random.below(2_000);
        let ignored_calls = self.random.pick(&[0, 0, 3]);
        let change = DeadlineChange {
            slot: 0,
            delay_ms: Some(delay_ms as u16),
            ignored_calls,
        };
        let (command, message) = self.command_with(Command {
            change: Some(change),
            ..Command::default()
        });

        self.propose(at, command, (message, TIMEOUT), move |world, result| {
            if let Err(error) = result {
                return world.fail(format!("progress: a proposal on n{at} has failed: {error}"));
            }

            let ignored_calls = world
                .history
                .lock()
                .timers
                .deadlines_at(world.commit)
                .ignored_calls;
            let due_in_ms = delay_ms + ignored_calls * RETRY_MS;
            let ends_leader = world.random.permille(600);
            if ends_leader {
                let delay = world.random.between(0, due_in_ms + 1);
                world.after(delay, Self::end_leader);
            }

            let limit_ms = due_in_ms + MAX_TIMER_DELAY_MS[usize::from(ends_leader)];
            world.after(limit_ms, move |world| {
                let left = world.history.lock().timers.deadlines_at(world.commit);
                if left.next().is_some() {
                    world.fail(format!("timer-in-time: {left:?} after {limit_ms} ms"));
                }
                world.end_persistent_fault();
            });
        });
    }

    pub(crate) fn end_leader(&mut self) {
        match (self.leader, self.random.permille(500)) {
            (Some(leader), true) => self.crash(leader),
            (Some(leader), false) => self.shut_down(leader),
            (None, _) => {}
        }
    }

    /// Leaves the cluster idle for a while, during which a node may restart. Then stops the leader, so that the
    /// timestamp of the next command shows how far the log's clock has fallen behind.
    fn run_idle_cluster(&mut self, at: usize) {
        self.propose_expecting_success(at, self.queue.now() + PROPOSAL_TIMEOUT);
        if self.random.permille(500) {
            self.after(2_000, move |world| world.crash(at));
        }
        self.after(5_000, |world| {
            world.end_leader();
            world.after(100, Self::end_persistent_fault);
        });
    }
}
