//! The trial that combines the reasons for a handover: priorities, slow disks, wrong clocks, and databases that cannot be
//! copied for a follower that returns after the log was compacted.
//!
//! - `stable`: the leader changes at most once for each priority, slow disk, wrong clock and failing database.
//! - `hands-over`: in the end, there is a leader. It has a slow disk only if no fast voter could replace it, and a clock
//!   that a majority contradicts only if it has handed over before the trial, or if databases fail.
//! - `catches-up`: the follower catches up if any other voter can take a snapshot.
//!
//! If a clock is wrong, the successor then crashes, and the rules for clocks must hold while it is down.

use std::time::Duration;

use raft_actor::members::ChangeMembership;
use raft_actor::simulation::Node;

use crate::events::Event;
use crate::simulation::{TIMEOUT, World, trace};

/// How long the follower is offline, in milliseconds.
const OFFLINE_MS: u64 = 3_000;
/// How long the trial lasts, in milliseconds.
const TRIAL_MS: u64 = 30_000;
/// How long the trial lasts if no node can take a snapshot. This is longer than a node remembers a single failure.
const LONG_TRIAL_MS: u64 = 110_000;
/// How long the successor of a node with a wrong clock is down. It is longer than that node's first two pauses.
const SUCCESSOR_DOWN_MS: u64 = 22_000;

impl World {
    pub(crate) fn run_handovers(&mut self) {
        let leader = self.leader.unwrap_or_default();
        let mut others: Vec<usize> = self.used_hosts().filter(|at| *at != leader).collect();
        let max_slow = others.len() / 2;
        let follower = others.pop().unwrap_or(leader);
        others.insert(0, leader);
        // Each fault hits the first few nodes, so that it affects the leader and its usual successors.
        let mut choose = |max: usize| {
            let count = self.random.below(max as u64 + 1) as usize;
            others[..count.min(others.len())].to_vec()
        };
        let preferred = choose(2);
        let slow = choose(max_slow);
        let mut failing = choose(others.len() + 1);
        failing.retain(|at| self.hosts[*at].on_disk.is_some());
        trace!(
            self,
            "n{follower} returns; preferred {preferred:?}, slow {slow:?}, failing {failing:?}"
        );

        let ids = preferred.iter().filter_map(|at| self.hosts[*at].node_id);
        let change = ids.fold(ChangeMembership::new(), |change, id| change.priority(id, 5));
        if !preferred.is_empty() {
            self.change(leader, change, Event::Prioritised, |_| true);
        }

        let now = self.queue.now();
        let all_fail = failing == others;
        let after = |ms| now + Duration::from_millis(ms);
        let until = after(if all_fail { LONG_TRIAL_MS } else { TRIAL_MS });
        self.hosts[follower].down_until = after(OFFLINE_MS);
        self.hosts[follower].snapshots_blocked_until = after(2 * OFFLINE_MS);
        self.crash(follower);
        self.keep_proposing(10, follower, after(OFFLINE_MS));
        self.keep_proposing(80, follower, after(TRIAL_MS));
        self.set_snapshots_failing(&failing, true);

        let outvoted = self.set_wrong_clocks(&[&others[..], &[follower]].concat());
        let has_yielded = |at: &usize| {
            self.hosts[*at]
                .node
                .as_ref()
                .is_some_and(Node::has_yielded_for_clock)
        };
        let must_yield: Vec<_> = outvoted
            .iter()
            .copied()
            .filter(|at| failing.is_empty() && !has_yielded(at))
            .collect();

        let slowed = slow.clone();
        self.after(OFFLINE_MS, move |world| {
            for at in slowed {
                world.hosts[at].has_slow_disk = true;
            }
        });

        let before = self.past_leaders.len();
        let commit = self.commit;
        self.run_at(until, move |world| {
            let changes = world.past_leaders.len() - before;
            let Some(leader) = world.leader else {
                return world.fail("hands-over: there is no leader".to_owned());
            };
            let node = world.hosts[follower].node.as_ref();
            let has_caught_up =
                node.is_some_and(|it| it.can_serve() && it.status().applied > commit);
            let could_replace = |at: &usize| {
                !slow.contains(at)
                    && !failing.contains(at)
                    && !outvoted.contains(at)
                    && preferred.contains(at) >= preferred.contains(&leader)
            };

            // If its successors cannot take a snapshot, a node with a wrong clock leads again to send one. It then hands
            // over for a second time.
            let changes_per_clock = if failing.is_empty() { 1 } else { 2 };
            let max_changes =
                preferred.len() + slow.len() + failing.len() + changes_per_clock * outvoted.len();
            if changes > max_changes {
                world.fail(format!("stable: the leader has changed {changes} times"));
            } else if !has_caught_up && !all_fail {
                world.fail(format!(
                    "catches-up: n{follower} still waits for a snapshot"
                ));
            } else if slow.contains(&leader) && others.iter().any(could_replace) {
                world.fail(format!("hands-over: n{leader} leads, but its disk is slow"));
            } else if must_yield.contains(&leader) {
                world.fail(format!(
                    "hands-over: n{leader} leads, but its clock is wrong"
                ));
            }

            world.counts.add_if(
                must_yield.iter().any(|at| preferred.contains(at)),
                Event::PreferredClockWrong,
            );
            let has_yielded =
                failing.iter().any(|at| preferred.contains(at)) && !preferred.contains(&leader);
            world
                .counts
                .add_if(has_yielded, Event::PreferredLeaderYielded);
            world.counts.add_if(slow.len() > 1, Event::SeveralSlowDisks);
            world
                .counts
                .add_if(!has_caught_up, Event::NoSnapshotAnywhere);

            world.set_snapshots_failing(&failing, false);
            // Request a snapshot, because the next automatic attempt can come after the time limit for the cluster's
            // recovery.
            for at in failing {
                world.send_request(
                    at,
                    ("a request for a snapshot", TIMEOUT),
                    Node::take_snapshot,
                    |_, _| {},
                );
            }

            if must_yield.is_empty() || outvoted.contains(&leader) {
                world.end_persistent_fault();
            } else {
                let max_changes = 1 + preferred.len() + outvoted.len();
                world.crash_successor(leader, must_yield, max_changes);
            }
        });
    }

    /// Crashes a leader whose clock is right. The hosts in `must_yield` can win the election, but must hand over again.
    fn crash_successor(&mut self, successor: usize, must_yield: Vec<usize>, max_changes: usize) {
        for host in &mut self.hosts {
            host.has_slow_disk = false;
        }

        let until = self.queue.now() + Duration::from_millis(SUCCESSOR_DOWN_MS);
        let before = self.past_leaders.len();
        self.hosts[successor].down_until = until;
        self.crash(successor);
        self.counts.add(Event::SuccessorCrashed);
        self.keep_proposing(500, successor, until);

        self.run_at(until, move |world| {
            let changes = world.past_leaders.len() - before;
            match world.leader {
                None => world.fail("hands-over: there is no leader".to_owned()),
                Some(leader) if must_yield.contains(&leader) => {
                    world.fail(format!(
                        "hands-over: n{leader} leads again, but its clock is wrong"
                    ));
                }
                Some(_) if changes > max_changes => {
                    world.fail(format!("stable: the leader has changed {changes} times"));
                }
                Some(_) => {}
            }
            world.end_persistent_fault();
        });
    }

    /// Gives up to three of the first `hosts` wrong clocks, which may agree with each other. Returns the hosts whose
    /// clocks differ from those of a majority.
    fn set_wrong_clocks(&mut self, hosts: &[usize]) -> Vec<usize> {
        let count = self.random.pick(&[0, 0, 1, 1, 2, 3]);
        let now_ms = self.queue.now().as_millis() as i64;
        let mut errors_ms = vec![0; hosts.len()];
        for (at, error_ms) in hosts.iter().zip(&mut errors_ms).take(count) {
            *error_ms = self.random.pick(&[-6_000, 60_000, 132 * 60_000]);
            self.history.lock().clocks.set(*at, now_ms, *error_ms, 0);
        }
        trace!(
            self,
            "the clocks of {hosts:?} are ahead by {errors_ms:?} ms"
        );
        self.counts.add_if(count == 2, Event::TwoWrongClocks);
        self.counts.add_if(count == 3, Event::ThreeWrongClocks);
        let is_majority =
            |ms: &&i64| 2 * errors_ms.iter().filter(|it| it == ms).count() > hosts.len();
        let common = errors_ms.iter().find(is_majority);
        let outvoted = hosts
            .iter()
            .zip(&errors_ms)
            .filter(|(_, ms)| common.is_some_and(|it| it != *ms));
        outvoted.map(|(at, _)| *at).collect()
    }

    fn set_snapshots_failing(&mut self, hosts: &[usize], fails: bool) {
        for on_disk in hosts
            .iter()
            .filter_map(|at| self.hosts[*at].on_disk.as_ref())
        {
            on_disk.database.lock().is_full = fails;
        }
    }
}
