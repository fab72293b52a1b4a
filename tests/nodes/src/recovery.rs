//! Heals all faults and checks that the cluster recovers. A recovered cluster has at least three voters. Each of them
//! runs the newer application version, is ready, has applied all entries, and can commit a proposal. All deadlines have
//! fired, although no more commands were proposed.

use std::time::Duration;

use raft_actor::members::ChangeMembership;

use crate::events::Event;
use crate::simulation::{TIMEOUT, World, trace};

/// The time within which the cluster must recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the operator waits before stopping a removed node. A node whose peers are all gone cannot learn that it was
/// removed, so it would not stop by itself.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);

impl World {
    /// Heals all faults, and calls `then` when the cluster has recovered.
    pub(crate) fn heal_faults(&mut self, then: fn(&mut Self)) {
        trace!(self, "=== everything is healed");
        self.are_faults_healed = true;
        self.isolated_host = None;
        for host in &mut self.hosts {
            host.apply_delay.set_per_command(0);
            host.apply_delay.delay_next_command(0);
            host.has_slow_disk = false;
            host.disk.fail_write(u64::MAX);
            if let Some(on_disk) = &host.on_disk {
                on_disk.database.lock().is_faulty = false;
            }
        }

        let began = self.queue.now();
        for at in 0..self.hosts.len() {
            self.history
                .lock()
                .clocks
                .set(at, began.as_millis() as i64, 0, 0);
        }

        self.every_ms(100, move |world| {
            let waited = world.queue.now() - began;
            match world.try_repair_cluster(waited) {
                Ok(()) => world.check_proposals_succeed(then),
                Err(missing) if waited > RECOVERY_TIMEOUT => {
                    world.fail(format!("recovers: {missing}"))
                }
                Err(_) => return true,
            }
            false
        });
    }

    /// Takes the next repair step that an operator would take. Returns an error that describes what is still missing
    /// until the cluster has recovered.
    fn try_repair_cluster(&mut self, waited: Duration) -> Result<(), String> {
        let new_version = self.old_version + 1;
        for at in self.used_hosts().collect::<Vec<_>>() {
            let is_removed = self.hosts[at]
                .node_id
                .is_some_and(|id| self.members.has_departed(id));
            if is_removed && waited > REMOVAL_TIMEOUT {
                self.wipe_host(at);
            } else if self.history.lock().len() > 0 {
                self.restart_with_version(at, new_version);
            }
        }
        if self.used_hosts().count() < 3 {
            self.add_node(None);
        }

        let leader = self.leader.ok_or("there is no leader")?;
        if self.history.lock().len() == 0 && self.hosts[leader].pending_requests.is_empty() {
            let (command, message) = self.command(Duration::ZERO);
            self.propose(leader, command, (message, TIMEOUT), |_, _| {});
        }
        if !self.is_upgrade_automatic {
            self.is_upgrade_allowed = true;
            for at in 0..self.hosts.len() {
                self.call_when_unpaused(at, self.hosts[at].process_id, |node, now| {
                    node.allow_upgrade(now)
                });
            }
        }

        // The leader must promote joining learners by itself, except for a single spare.
        let voters = &self.members.voters;
        let joining = &self.members.joining;
        let is_spare = joining.len() == 1 && voters.len() % 2 == 1;
        let mut change = ChangeMembership::new();
        for id in self.members.members() {
            if self.host_of(id).is_none() {
                return Err(format!("node {id} does not exist: {}", self.members));
            }
            if !voters.contains(&id) && (is_spare || !joining.contains(&id)) {
                change = change.promote(id);
            }
            if self.members.priority(id) > 0 {
                change = change.priority(id, 0);
            }
        }

        if change != ChangeMembership::new() {
            if self.hosts[leader].pending_requests.is_empty() {
                self.change(leader, change, Event::Promoted, |_| true);
            }
            return Err(format!("not all members vote: {}", self.members));
        }
        if !joining.is_empty() {
            return Err(format!("the leader promotes no learner: {}", self.members));
        }

        if self.active_client_count > 0 || self.queue.now() < self.callers_stop_at {
            return Err("a client does not know the outcome of its command".to_owned());
        }
        if let Some(ms) = self.history.lock().timers.deadlines_at(self.commit).next() {
            return Err(format!("the deadline at {ms} ms has not fired"));
        }
        self.used_hosts()
            .try_for_each(|at| self.check_node_recovered(at))
    }

    fn check_node_recovered(&self, at: usize) -> Result<(), String> {
        let host = &self.hosts[at];
        let node = match &host.node {
            Some(node) if self.is_up(at) => node,
            _ => return Err(format!("n{at} does not run")),
        };
        let status = node.status();
        let versions = node.versions();
        let now = self.queue.now();

        let missing = if let Some(why) = node.health().why {
            format!("is not ready: {why}")
        } else if !self.members.voters.contains(&status.id) || status.configuration != self.members
        {
            format!("has the members {}", status.configuration)
        } else if status.applied < self.commit || status.last.index > self.commit {
            format!("has applied {} of {}", status.applied, self.commit)
        } else if (versions.machine, versions.library)
            != (
                self.old_version + u32::from(self.raises_version),
                versions.supported_library,
            )
        {
            format!("has not switched: {versions:?}")
        } else if let Some(member) = status.members.iter().find(|member| {
            member.role.is_some() && (member.healthy == Some(false) || !member.connected)
        }) {
            format!("does not call node {} healthy", member.id)
        } else if host
            .subscribers
            .iter()
            .any(|one| one.is_behind(&self.history.lock()))
        {
            "has a subscriber that is behind".to_owned()
        } else if host.on_disk.as_ref().is_some_and(|it| it.has_full_snapshot) {
            "keeps a full snapshot beside its database".to_owned()
        } else if node.is_copy() {
            "is still a copy".to_owned()
        } else if !host.pending_requests.is_empty()
            || now < host.paused_until.max(host.disk_stalled_until)
        {
            "has callers that wait".to_owned()
        } else {
            return Ok(());
        };
        Err(format!("n{at} {missing}"))
    }

    /// Checks that every node answers a read, and then ends the run.
    pub(crate) fn finish_run(&mut self) {
        let failed = self.counts.of(Event::ReadFailed);
        for at in self.used_hosts().collect::<Vec<_>>() {
            self.send_read(at);
        }
        self.every_ms(10, move |world| {
            if world.counts.of(Event::ReadFailed) > failed {
                world.fail("recovers: a read has failed".to_owned());
            }
            world.is_finished = world
                .hosts
                .iter()
                .all(|host| host.pending_requests.is_empty());
            true
        });
    }

    /// Checks that a proposal succeeds on every node, and then calls `then`.
    fn check_proposals_succeed(&mut self, then: fn(&mut Self)) {
        trace!(self, "=== the cluster has recovered: {}", self.members);
        for at in self.used_hosts().collect::<Vec<_>>() {
            let (command, message) = self.command(Duration::ZERO);
            self.propose(at, command, (message, TIMEOUT), move |world, result| {
                if let Err(error) = result {
                    world.fail(format!("recovers: a proposal on n{at} has failed: {error}"));
                }
            });
        }
        self.every_ms(100, move |world| {
            let waits = world
                .hosts
                .iter()
                .any(|host| !host.pending_requests.is_empty());
            if !waits {
                then(world);
            }
            waits
        });
    }
}
