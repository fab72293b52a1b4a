//! Simulated operators change the membership, transfer leadership, and add nodes with empty disks. They take risks, but
//! never make the cluster lose its quorum permanently: in every configuration they request, a majority of both voter
//! sets has intact disks.

use raft_core::membership::{Change, Configuration, MemberChange, apply};
use raft_core::{Input, LogId, NodeId};

use crate::events::Event;
use crate::node::Lifecycle;
use crate::sets::{MAX_NODE_IDS, possible_voter_sets};
use crate::simulation::World;
use crate::step::Origin;
use crate::violation::Check;

impl World {
    /// Sends the random operator requests of one tick.
    pub(crate) fn send_operator_requests(&mut self) -> Check {
        let leaders = self.leaders();
        let random_node = self.random.below(self.nodes.len() as u64) as usize;
        let n = if leaders.is_empty() || self.random.permille(50) {
            random_node
        } else {
            self.random.pick(&leaders)
        };

        if self.random.per_100k(self.params.member_change_rate) {
            self.request_membership_change(n)?;
        }
        if self.random.per_100k(self.params.leader_transfer_rate) {
            self.request_transfer(n)?;
        }
        if self.random.per_100k(self.params.forced_election_rate) {
            self.step_without_origin(random_node, Input::Campaign)?;
        }
        if self.params.member_change_rate > 0 && self.random.permille(20) {
            self.shut_down_removed_node()?;
        }
        Ok(())
    }

    /// Returns the nodes that consider themselves leader.
    pub(crate) fn leaders(&self) -> Vec<usize> {
        let leads = |n: &usize| self.nodes[*n].is_leader();
        (0..self.nodes.len()).filter(leads).collect()
    }

    fn request_transfer(&mut self, n: usize) -> Check {
        let count = self.nodes.len() as u64;
        let to = match self.random.below(3) {
            0 => None,
            _ => Some(NodeId(1 + self.random.below(count))),
        };
        self.step(n, Input::TransferLeadership { to }, Origin::LeaderTransfer)
    }

    /// Requests a random membership change on a node.
    pub(crate) fn request_membership_change(&mut self, n: usize) -> Check {
        let Some(process) = &self.nodes[n].process else {
            return Ok(());
        };
        let configuration = process.raft.configuration().clone();
        let change = self.random_change(n, &configuration);
        // Invalid membership changes are requested too, but not changes that would lose the quorum permanently.
        if let Ok(next) = apply(&configuration, &change)
            && !self.is_safe_configuration(&next)
        {
            return Ok(());
        }

        let leads = self.nodes[n].is_leader();
        if leads {
            self.start_added_nodes(&change)?;
        }
        let removes_itself =
            member_changes(&change).contains(&MemberChange::Remove(self.nodes[n].id));
        if leads && removes_itself && configuration.votes(self.nodes[n].id) {
            self.count(Event::LeaderRemoved);
        }

        let joint = configuration.is_joint();
        let leaves = change == Change::LeaveJoint;
        self.step(n, Input::ChangeMembership(change), Origin::MembershipChange)?;
        let left = self.nodes[n]
            .process
            .as_ref()
            .is_some_and(|process| !process.raft.configuration().is_joint());
        self.count_event_if(joint && leaves && left, Event::JointLeftByOperator);
        Ok(())
    }

    /// Whether the nodes with intact disks form a quorum in `next` and in every configuration that may follow it.
    fn is_safe_configuration(&self, next: &Configuration) -> bool {
        let mut present = self.available_nodes();
        present.insert(NodeId(self.nodes.len() as u64 + 1));
        possible_voter_sets(next)
            .iter()
            .all(|quorums| quorums.is_quorum(present))
    }

    fn random_change(&mut self, n: usize, configuration: &Configuration) -> Change {
        if configuration.is_joint() && self.random.permille(800) {
            return Change::LeaveJoint;
        }
        let count = self.random.pick(&[1, 1, 1, 2, 3]);
        let steps: Vec<MemberChange> = (0..count)
            .map(|_| self.random_member_change(n, configuration))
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

    fn random_member_change(&mut self, n: usize, configuration: &Configuration) -> MemberChange {
        let members: Vec<NodeId> = configuration.members().into_iter().collect();
        let wiped = |id: &NodeId| self.nodes[id.0 as usize - 1].lifecycle == Lifecycle::Wiped;
        if let Some(gone) = members.iter().copied().find(wiped)
            && self.random.permille(600)
        {
            return MemberChange::Remove(gone);
        }

        let member = if members.is_empty() {
            self.nodes[n].id
        } else {
            self.random.pick(&members)
        };
        let few = configuration.voters.len() < 3;
        match self.random.below(16) {
            0..3 if !few => MemberChange::Remove(member),
            3 if !few => MemberChange::Remove(self.nodes[n].id),
            4 => MemberChange::AddLearner(member),
            5..8 => MemberChange::Join(member),
            8 => MemberChange::SetPriority(member, self.random.below(3) as u32),
            9 => MemberChange::AddVoter(member),
            _ => self.random_new_member(configuration),
        }
    }

    /// Returns a membership change that adds a removed node, or a new node with an empty disk.
    fn random_new_member(&mut self, configuration: &Configuration) -> MemberChange {
        let outside = |node: &&crate::node::Node| {
            node.lifecycle != Lifecycle::Wiped && !configuration.contains(node.id)
        };
        let known: Vec<NodeId> = self.nodes.iter().filter(outside).map(|n| n.id).collect();
        let wants_new_node = known.is_empty() || self.random.permille(400) && self.may_add_node();
        let id = if !wants_new_node {
            self.random.pick(&known)
        } else if self.may_add_node() {
            NodeId(self.nodes.len() as u64 + 1)
        } else {
            return MemberChange::Join(self.nodes[0].id);
        };

        match self.random.below(4) {
            0 => MemberChange::AddVoter(id),
            1 => MemberChange::AddLearner(id),
            _ => MemberChange::Join(id),
        }
    }

    /// Starts the nodes that a change adds, if they are new or were shut down.
    fn start_added_nodes(&mut self, change: &Change) -> Check {
        for step in member_changes(change) {
            let (MemberChange::AddVoter(id)
            | MemberChange::AddLearner(id)
            | MemberChange::Join(id)) = step
            else {
                continue;
            };
            let n = id.0 as usize - 1;
            if n == self.nodes.len() && n < MAX_NODE_IDS {
                self.add_node(Configuration::default());
                self.count(Event::FreshNodeAdded);
                self.start_node(n)?;
            } else if let Some(node) = self.nodes.get_mut(n) {
                let back = node.was_removed;
                node.was_removed = false;
                if node.lifecycle == Lifecycle::Retired {
                    node.lifecycle = Lifecycle::Alive;
                    self.start_node(n)?;
                }
                self.count_event_if(back, Event::RemovedNodeAddedAgain);
            }
        }
        Ok(())
    }

    /// Sometimes shuts down a node that is in neither the committed configuration nor a pending one.
    fn shut_down_removed_node(&mut self) -> Check {
        for n in 0..self.nodes.len() {
            let id = self.nodes[n].id;
            let named = self.history.may_be_member(id);
            if named || self.nodes[n].lifecycle != Lifecycle::Alive || !self.nodes[n].is_up() {
                continue;
            }
            self.nodes[n].was_removed = self.nodes[n].disk.last_log_id() != LogId::ZERO;
            if self.random.permille(300) {
                self.nodes[n].lifecycle = Lifecycle::Retired;
                return self.crash(n);
            }
        }
        Ok(())
    }
}

fn member_changes(change: &Change) -> &[MemberChange] {
    match change {
        Change::Auto(steps) | Change::Simple(steps) | Change::EnterJoint { steps, .. } => steps,
        Change::LeaveJoint => &[],
    }
}
