//! The final phase of a run: recoverable faults end, and the cluster must then make progress.
//!
//! Invariants, by name:
//! - `convergence`: within 20 election timeouts of the slowest clock, plus the time needed to catch up, all running
//!   members follow one leader and have delivered a new entry.
//! - `no-idle-election`: for 100 election timeouts, the leadership then stays unchanged. The leadership may move only
//!   after a change of the members, and only to a voter with a higher priority.
//! - `progress`: an entry is committed at least every 20 election timeouts, even if links from or to a minority of the
//!   nodes stay disconnected.
//! - `clients-are-answered`: no client is still waiting at the end.

use raft_core::membership::{Change, MemberChange};
use raft_core::{Input, LogIndex, NodeId, Role};

use crate::node::Lifecycle;
use crate::params::{FinalPhaseFaults, TICK};
use crate::sets::NodeSet;
use crate::simulation::World;
use crate::violation::{Check, ensure};

/// The number of steps during which faults are injected.
const FAULT_PHASE_STEPS: u64 = 24_000;
/// The minimum number of steps in a run.
const MIN_STEPS: u64 = 30_000;

impl World {
    /// Runs the fault phase and then the final phase.
    pub(crate) fn run_to_end(&mut self) -> Check {
        while self.step_count < FAULT_PHASE_STEPS {
            self.run_next_event()?;
        }
        self.heal_faults()?;
        match self.params.final_phase_faults {
            FinalPhaseFaults::AllHealed | FinalPhaseFaults::MinorityDown => {
                self.await_convergence()?;
                self.check_idle_cluster()?;
            }
            FinalPhaseFaults::MinorityLinksCut => {
                self.cut_minority_links();
                self.check_progress()?;
            }
        }
        while self.step_count < MIN_STEPS {
            self.run_next_event()?;
        }
        Ok(())
    }

    fn heal_faults(&mut self) -> Check {
        self.trace_line(format_args!(
            "=== HEALS: {:?}",
            self.params.final_phase_faults
        ));
        self.in_fault_phase = false;
        self.params.disable_faults();
        self.network.restore_all_links();
        if self.params.final_phase_faults == FinalPhaseFaults::MinorityDown {
            self.permanently_down = self.choose_minority();
        }

        for n in 0..self.nodes.len() {
            let named = self.history.may_be_member(self.nodes[n].id);
            if named && self.nodes[n].lifecycle == Lifecycle::Retired {
                self.nodes[n].lifecycle = Lifecycle::Alive;
            }
            self.nodes[n].disk_stalled_until = self.now;
            if self.nodes[n].paused_until.is_some() {
                self.nodes[n].paused_until = Some(self.now);
                self.resume(n)?;
            }
            if self.permanently_down.contains(self.nodes[n].id) && self.nodes[n].is_up() {
                self.crash(n)?;
            }
            self.start_node(n)?;
        }
        Ok(())
    }

    /// Chooses random nodes whose loss leaves a quorum in every configuration that may take effect.
    fn choose_minority(&mut self) -> NodeSet {
        let mut chosen = NodeSet::default();
        for _ in 0..4 {
            let id = NodeId(1 + self.random.below(self.nodes.len() as u64));
            let mut more = chosen;
            more.insert(id);
            if self.keeps_quorum(self.available_nodes().difference(more)) {
                chosen = more;
            }
        }
        chosen
    }

    fn cut_minority_links(&mut self) {
        let minority = self.choose_minority();
        let ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        for one in minority.ids() {
            for two in &ids {
                if self.random.permille(500) {
                    self.network.cut_link(one, *two);
                }
                if self.random.permille(500) {
                    self.network.cut_link(*two, one);
                }
            }
        }
        let minority: Vec<NodeId> = minority.ids().collect();
        self.trace_line(format_args!("=== CUTS links of {minority:?} permanently"));
    }

    /// Simulates a careful operator after fault injection has ended: leaves joint configurations, removes nodes whose
    /// disks were wiped, and proposes commands if a check needs them.
    pub(crate) fn repair_cluster(&mut self) -> Check {
        if !(self.now / TICK).is_multiple_of(3) {
            return Ok(());
        }
        for n in self.leaders() {
            let raft = &self.nodes[n].process.as_ref().unwrap().raft;
            let configuration = raft.configuration();
            let wiped = |id: &NodeId| self.nodes[id.0 as usize - 1].lifecycle == Lifecycle::Wiped;
            let lost = configuration.members().into_iter().find(wiped);
            let change = match (configuration.is_joint(), lost) {
                (true, _) if !configuration.auto_leave => Some(Change::LeaveJoint),
                (false, Some(lost)) => Some(Change::Auto(vec![MemberChange::Remove(lost)])),
                _ => None,
            };
            if let Some(change) = change {
                self.step_without_origin(n, Input::ChangeMembership(change))?;
            }
            if self.keeps_proposing {
                self.propose_bulk(n)?;
            }
        }
        Ok(())
    }

    /// Returns the virtual time that `count` election timeouts take on the slowest clock.
    fn time_for_election_timeouts(&self, count: u64) -> u64 {
        let slowest = self
            .nodes
            .iter()
            .map(|node| node.clock_rate_permille)
            .min()
            .unwrap_or(1_000);
        count * u64::from(self.params.election_tick_range.0) * TICK * 1_000 / slowest
    }

    /// Returns the time allowed for convergence: 20 election timeouts of the slowest clock, plus the time for the
    /// slowest follower to catch up. An AppendEntries round trip takes two ticks including syncs, and a snapshot takes
    /// up to 50 ticks. An interrupted snapshot must be sent again.
    fn convergence_timeout(&self) -> u64 {
        let last = |node: &crate::node::Node| {
            let own = node
                .process
                .as_ref()
                .map_or(LogIndex::ZERO, |process| process.shadow.last().index);
            own.max(node.disk.last_log_id().index)
        };
        let most = self.nodes.iter().map(last).max().unwrap_or_default();
        let least = self
            .nodes
            .iter()
            .filter(|node| node.is_up())
            .map(last)
            .min();
        let lag = most.0 - least.unwrap_or_default().0;
        let limits = &self.params.limits;
        let single = limits.max_append_entries == 1 || limits.max_append_bytes == 1;
        let messages = if single { lag } else { lag / 3 + 1 };
        self.time_for_election_timeouts(20) + (2 * messages + 150) * TICK
    }

    fn await_convergence(&mut self) -> Check {
        let goal = self.history.commit_index().next();
        let limit = self.now + self.convergence_timeout();
        self.keeps_proposing = true;
        while !self.has_converged(goal) {
            ensure!(
                self.now < limit,
                "convergence",
                "the members do not agree on a leader and on entry {goal}: {}",
                self.format_cluster()
            );
            self.run_next_event()?;
        }
        self.keeps_proposing = false;
        // Let pending membership changes and leadership transfers finish.
        let leader_since = self.now + 30 * u64::from(self.params.election_tick_range.0) * TICK;
        self.run_until(leader_since)
    }

    fn run_until(&mut self, end: u64) -> Check {
        while self.now < end {
            self.run_next_event()?;
        }
        Ok(())
    }

    /// Returns the running members of the last committed configuration.
    fn running_members(&self) -> Vec<usize> {
        let configuration = self.history.configuration_at(LogIndex::MAX);
        let up = |n: &usize| self.nodes[*n].is_up() && configuration.contains(self.nodes[*n].id);
        (0..self.nodes.len()).filter(up).collect()
    }

    fn has_converged(&self, goal: LogIndex) -> bool {
        let members = self.running_members();
        let raft = |n: &usize| &self.nodes[*n].process.as_ref().unwrap().raft;
        let leader = members.iter().find(|n| raft(n).role() == Role::Leader);
        let Some(leader) = leader.map(|n| self.nodes[*n].id) else {
            return false;
        };
        members
            .iter()
            .all(|n| raft(n).leader() == Some(leader) && raft(n).handed_out() >= goal)
    }

    fn check_idle_cluster(&mut self) -> Check {
        let terms = |world: &Self| {
            let raft = |n: &usize| &world.nodes[*n].process.as_ref().unwrap().raft;
            let of = |n: &usize| (raft(n).id(), raft(n).term(), raft(n).leader());
            world.running_members().iter().map(of).collect::<Vec<_>>()
        };

        let before = terms(self);
        let old_configuration = self.history.configuration_at(LogIndex::MAX).clone();
        self.trace_line(format_args!("=== RESTS: {before:?}"));
        self.run_until(self.now + 100 * u64::from(self.params.election_tick_range.0) * TICK)?;
        let after = terms(self);

        // A joining node replaces an unreachable voter only after a delay, and can then claim the leadership.
        let configuration = self.history.configuration_at(LogIndex::MAX);
        let is_preferred = before.iter().zip(&after).all(|((.., old), (.., new))| {
            let priorities = [old, new].map(|leader| leader.map(|id| configuration.priority(id)));
            matches!(priorities, [Some(old), Some(new)] if old < new)
        });
        ensure!(
            before == after || (is_preferred && *configuration != old_configuration),
            "no-idle-election",
            "terms and leaders changed from {before:?} to {after:?}"
        );

        let busy_clients: Vec<_> = self
            .clients
            .iter()
            .filter(|client| !client.is_idle())
            .collect();
        ensure!(
            busy_clients.is_empty(),
            "clients-are-answered",
            "{busy_clients:?} in {}",
            self.format_cluster()
        );

        for n in self.running_members() {
            let process = self.nodes[n].process.as_ref().unwrap();
            ensure!(
                process.machine.applied_index == self.history.commit_index(),
                "convergence",
                "node {} is stuck at {} of {}: {}",
                self.nodes[n].id,
                process.machine.applied_index,
                self.history.commit_index(),
                self.format_cluster()
            );
        }
        Ok(())
    }

    fn check_progress(&mut self) -> Check {
        self.keeps_proposing = true;
        for window in 0..3 {
            let before = self.history.commit_index();
            let limit = match window {
                0 => self.now + self.convergence_timeout(),
                _ => self.now + self.time_for_election_timeouts(20),
            };
            self.run_until(limit)?;
            ensure!(
                self.history.commit_index() > before,
                "progress",
                "nothing was committed in window {window} with links of a minority cut: {}",
                self.format_cluster()
            );
        }
        Ok(())
    }

    /// Formats the status of all nodes for a violation report.
    fn format_cluster(&self) -> String {
        let words = |node: &crate::node::Node| match &node.process {
            Some(process) => crate::text::format_status(&process.raft.status()),
            None => format!("n{}: {:?} and down", node.id, node.lifecycle),
        };
        let nodes: Vec<String> = self.nodes.iter().map(words).collect();
        format!("\n  {}", nodes.join("\n  "))
    }
}
