//! Simulated operators change the membership, transfer leadership, and add nodes with empty disks. They take risks, but
//! never make the cluster lose its quorum permanently: in every configuration they request, a majority of both voter
//! sets has intact disks.

use raft_core::membership::{Change, Configuration, MemberChange, apply};
use raft_core::{Input, LogId, NodeId};

use crate::broken::Check;
use crate::events::Event;
use crate::node::Life;
use crate::sets::{IDS_MAX, futures};
use crate::step::Context;
use crate::world::World;

impl World {
    /// Sends the random operator requests of one tick.
    pub(crate) fn operate(&mut self) -> Check {
        let leaders = self.leaders();
        let anybody = self.random.below(self.nodes.len() as u64) as usize;
        let n = match leaders.is_empty() || self.random.permille(50) {
            true => anybody,
            false => self.random.pick(&leaders),
        };
        if self.random.rarely(self.fate.change) {
            self.change_members(n)?;
        }
        if self.random.rarely(self.fate.transfer) {
            self.hand_over(n)?;
        }
        if self.random.rarely(self.fate.campaign) {
            self.say(anybody, Input::Campaign)?;
        }
        if self.fate.change > 0 && self.random.permille(20) {
            self.retire_removed()?;
        }
        Ok(())
    }

    /// Returns the nodes that consider themselves leader.
    pub(crate) fn leaders(&self) -> Vec<usize> {
        let leads = |n: &usize| self.nodes[*n].is_leader();
        (0..self.nodes.len()).filter(leads).collect()
    }

    fn hand_over(&mut self, n: usize) -> Check {
        let count = self.nodes.len() as u64;
        let to = match self.random.below(3) {
            0 => None,
            _ => Some(NodeId(1 + self.random.below(count))),
        };
        self.step(n, Input::TransferLeadership { to }, Context::Transfer)
    }

    /// Requests a random membership change on a node.
    pub(crate) fn change_members(&mut self, n: usize) -> Check {
        let Some(run) = &self.nodes[n].run else {
            return Ok(());
        };
        let configuration = run.raft.configuration().clone();
        let change = self.draw_change(n, &configuration);
        // Invalid changes are sent too, but not those that would lose the quorum permanently.
        if let Ok(next) = apply(&configuration, &change)
            && !self.is_wise(&next)
        {
            return Ok(());
        }
        let leads = self.nodes[n].is_leader();
        if leads {
            self.prepare(&change)?;
        }
        let removes_itself = steps(&change).contains(&MemberChange::Remove(self.nodes[n].id));
        if leads && removes_itself && configuration.votes(self.nodes[n].id) {
            self.count(Event::LeaderRemoved);
        }
        let joint = configuration.is_joint();
        let leaves = change == Change::LeaveJoint;
        self.step(n, Input::ChangeMembership(change), Context::Change)?;
        let left = self.nodes[n]
            .run
            .as_ref()
            .is_some_and(|run| !run.raft.configuration().is_joint());
        if joint && leaves && left {
            self.count(Event::JointLeftByOperator);
        }
        Ok(())
    }

    /// Whether the nodes with intact disks form a quorum in `next` and in every configuration that may follow it.
    fn is_wise(&self, next: &Configuration) -> bool {
        let mut present = self.electorate();
        present.insert(NodeId(self.nodes.len() as u64 + 1));
        futures(next).iter().all(|quorums| quorums.decide(present))
    }

    fn draw_change(&mut self, n: usize, configuration: &Configuration) -> Change {
        if configuration.is_joint() && self.random.permille(800) {
            return Change::LeaveJoint;
        }
        let count = self.random.pick(&[1, 1, 1, 2, 3]);
        let steps: Vec<MemberChange> = (0..count)
            .map(|_| self.draw_step(n, configuration))
            .collect();
        match self.random.below(10) {
            0 => Change::Simple(steps),
            1..3 => Change::EnterJoint {
                steps,
                auto_leave: false,
            },
            3..5 => Change::EnterJoint {
                steps,
                auto_leave: true,
            },
            _ => Change::Auto(steps),
        }
    }

    fn draw_step(&mut self, n: usize, configuration: &Configuration) -> MemberChange {
        let members: Vec<NodeId> = configuration.members().into_iter().collect();
        let wiped = |id: &NodeId| self.nodes[id.0 as usize - 1].life == Life::Wiped;
        if let Some(gone) = members.iter().copied().find(wiped)
            && self.random.permille(600)
        {
            return MemberChange::Remove(gone);
        }
        let member = match members.is_empty() {
            true => self.nodes[n].id,
            false => self.random.pick(&members),
        };
        let few = configuration.voters.len() < 3;
        match self.random.below(16) {
            0..3 if !few => MemberChange::Remove(member),
            3 if !few => MemberChange::Remove(self.nodes[n].id),
            4 => MemberChange::AddLearner(member),
            5..8 => MemberChange::Join(member),
            8 => MemberChange::SetPriority(member, self.random.below(3) as u32),
            9 => MemberChange::AddVoter(member),
            _ => self.draw_newcomer(configuration),
        }
    }

    /// Returns a step that adds a non-member: a removed node, or a new one with an empty disk.
    fn draw_newcomer(&mut self, configuration: &Configuration) -> MemberChange {
        let outside = |node: &&crate::node::Node| {
            node.life != Life::Wiped && !configuration.contains(node.id)
        };
        let known: Vec<NodeId> = self.nodes.iter().filter(outside).map(|n| n.id).collect();
        let id = match known.is_empty() || self.random.permille(400) && self.may_add_node() {
            false => self.random.pick(&known),
            true if self.may_add_node() => NodeId(self.nodes.len() as u64 + 1),
            true => return MemberChange::Join(self.nodes[0].id),
        };
        match self.random.below(4) {
            0 => MemberChange::AddVoter(id),
            1 => MemberChange::AddLearner(id),
            _ => MemberChange::Join(id),
        }
    }

    /// Starts the nodes that a change adds, if they are new or were shut down.
    fn prepare(&mut self, change: &Change) -> Check {
        for step in steps(change) {
            let (MemberChange::AddVoter(id)
            | MemberChange::AddLearner(id)
            | MemberChange::Join(id)) = step
            else {
                continue;
            };
            let n = id.0 as usize - 1;
            if n == self.nodes.len() && n < IDS_MAX {
                self.add_node(Configuration::default());
                self.count(Event::FreshNodeAdded);
                self.start(n)?;
            } else if let Some(node) = self.nodes.get_mut(n) {
                let back = node.was_removed;
                node.was_removed = false;
                if node.life == Life::Retired {
                    node.life = Life::Alive;
                    self.start(n)?;
                }
                if back {
                    self.count(Event::RemovedNodeBack);
                }
            }
        }
        Ok(())
    }

    /// Sometimes shuts down a node that is in neither the committed configuration nor a pending one.
    fn retire_removed(&mut self) -> Check {
        for n in 0..self.nodes.len() {
            let id = self.nodes[n].id;
            let named = self
                .history
                .relevant_configurations()
                .any(|c| c.contains(id));
            if named || self.nodes[n].life != Life::Alive || !self.nodes[n].is_up() {
                continue;
            }
            self.nodes[n].was_removed = self.nodes[n].disk.last() != LogId::ZERO;
            if self.random.permille(300) {
                self.nodes[n].life = Life::Retired;
                return self.crash(n);
            }
        }
        Ok(())
    }
}

fn steps(change: &Change) -> &[MemberChange] {
    match change {
        Change::Auto(steps) | Change::Simple(steps) | Change::EnterJoint { steps, .. } => steps,
        Change::LeaveJoint => &[],
    }
}
