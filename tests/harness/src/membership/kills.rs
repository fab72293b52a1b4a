//! Kills a process at each step of a join and of a leave: the joining or leaving node, the leader, or the contacted
//! node. The process is restarted and the call is retried. The result must be the same as without the kill.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use raft_actor::Step;

use super::life::MAX_GAP;
use super::{join_two_voters, new_cluster, wait_member};
use crate::random::Random;
use crate::replicas::cluster::Replicas;
use crate::replicas::marks::{Timeline, under_load};
use crate::replicas::program::DEPARTED;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;
use crate::report::Report;

/// The timeout of a request to a node that may be killed before it answers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The steps that `--quick` tests. They kill a joining node, a leaving node and the leader.
const QUICK_STEPS: [Step; 4] = [
    Step::JoinTold,
    Step::HostAppended,
    Step::LeaveAppended,
    Step::LeaveRecorded,
];

pub(crate) fn run(report: &mut Report) -> Result<()> {
    let steps = report.full_or_quick(&Step::ALL[..], &QUICK_STEPS);
    let members = new_cluster(report, "kills")?;
    let first = members.lead()?;
    let (mut killed, mut orphan_members) = (0, 0);
    let mut random = Random::new(report.seed ^ 1 << 40);
    let stats = under_load(&members, &mut random, |timeline, _| {
        let mut present = vec![first];
        present.extend(join_two_voters(&members)?);
        let mut cluster = Cluster {
            members: &members,
            timeline,
            present,
            highest_id: 3,
            orphan_members: &mut orphan_members,
        };
        for step in steps {
            timeline.phase(&step.name());
            cluster.test_kill_at(*step).with_context(|| step.name())?;
            killed += 1;
        }
        if !report.quick {
            for step in [Step::JoinTold, Step::JoinRecorded] {
                cluster
                    .test_lost_folder(step)
                    .with_context(|| format!("its folder lost at {step:?}"))?;
            }
            cluster
                .test_abandoned_join()
                .context("a joiner that never comes back")?;
        }
        Ok(())
    })?;
    report.print(&format!("{killed} steps, {stats}"));
    let figures = &mut report.figures;
    figures.add_exactly("kill_steps", killed, "count", steps.len() as u64);
    figures.add_exactly("phantoms", orphan_members as u64, "count", 0);
    figures.add_exactly("kill_lost_or_twice", stats.lost + stats.twice, "count", 0);
    let (worst, most) = (stats.longest_gap().as_millis(), MAX_GAP.as_millis());
    figures.add_at_most("kill_gap_worst_ms", worst, "ms", most);
    Ok(())
}

struct Cluster<'a> {
    members: &'a Replicas,
    timeline: &'a Timeline,
    /// The slots of the current members.
    present: Vec<Arc<Slot>>,
    /// The highest node id assigned so far.
    highest_id: u64,
    /// The number of members found that have no corresponding process.
    orphan_members: &'a mut usize,
}

impl Cluster<'_> {
    fn test_kill_at(&mut self, step: Step) -> Result<()> {
        match step {
            Step::JoinAsked | Step::JoinTold | Step::JoinRecorded | Step::Joined => {
                let slot = self.members.join(&["--die-at", &step.name()])?;
                self.complete_join(slot.clone(), &slot)
            }
            Step::HostAsked | Step::HostReached | Step::HostAppended | Step::HostCommitted => {
                let leader = self.members.wait_leader()?;
                self.schedule_kill(&leader, step)?;
                let slot = self.members.join(&[])?;
                self.complete_join(slot, &leader)
            }
            Step::Promoting => {
                let leader = self.members.wait_leader()?;
                self.schedule_kill(&leader, step)?;
                // The leader promotes learners only if that raises the failure tolerance, which requires two learners.
                let slots = [self.members.join(&[])?, self.members.join(&[])?];
                self.wait_killed(&leader)?;
                self.members.start_and_wait(&leader)?;
                for slot in &slots {
                    let id = self.members.wait_voter(slot)?;
                    self.highest_id = self.highest_id.max(id);
                }
                self.expect_members(&slots.each_ref())?;
                self.present.extend(slots);
                self.remove_newest()?;
                self.remove_newest()
            }
            Step::Redirecting => {
                let asked = self.members.follower()?;
                self.schedule_kill(&asked, step)?;
                let slot = self.members.add(&["--join", &asked.address.to_string()])?;
                self.members.start(&slot, &[])?;
                self.complete_join(slot, &asked)
            }
            Step::LeaveAsked | Step::LeaveCommitted | Step::LeaveRecorded => {
                let leaver = self.prepare_leaving_follower()?;
                self.leave_with_kill(leaver.clone(), leaver, step)
            }
            Step::LeaveTransferred => {
                self.add_fourth_member()?;
                let leader = self.members.wait_leader()?;
                self.leave_with_kill(leader.clone(), leader, step)
            }
            Step::LeaveAppended => {
                let leaver = self.prepare_leaving_follower()?;
                let leader = self.members.wait_leader()?;
                self.leave_with_kill(leaver, leader, step)
            }
        }
    }

    /// Makes the node in `slot` kill itself at `step`.
    fn schedule_kill(&self, slot: &Slot, step: Step) -> Result<()> {
        let step = step.name();
        let reply = slot.link.ask(Request::DieAt { step }, REQUEST_TIMEOUT);
        reply.map(drop).with_context(|| format!("arm {slot}"))
    }

    /// Waits until the node in `slot` has killed itself.
    fn wait_killed(&self, slot: &Slot) -> Result<()> {
        let status = slot.wait_exit()?;
        let (killed, tail) = (status.signal() == Some(9), slot.tail());
        ensure!(
            killed,
            "{slot} was not killed but exited with {status}: {tail}"
        );
        Ok(())
    }

    /// Waits until the join of `slot` has killed `victim`, restarts the victim, and expects the join to complete. The
    /// new member must keep its id when it restarts and joins again.
    fn complete_join(&mut self, slot: Arc<Slot>, victim: &Slot) -> Result<()> {
        self.wait_killed(victim)?;
        self.members.start_and_wait(victim)?;
        let id = wait_member(self.members, &slot)?;
        self.expect_new_id(id)?;
        self.expect_members(&[&slot])?;
        slot.kill()?;
        self.members.start(&slot, &[])?;
        let again = wait_member(self.members, &slot)?;
        ensure!(again == id, "node {id} has joined again as node {again}");
        self.present.push(slot);
        self.remove_newest()
    }

    /// Adds a fourth member, so that a voter can leave. The new member stays a learner until then.
    fn add_fourth_member(&mut self) -> Result<()> {
        let slot = self.members.join(&[])?;
        let id = wait_member(self.members, &slot)?;
        self.expect_new_id(id)?;
        self.present.push(slot);
        Ok(())
    }

    /// Adds a fourth member, and returns one of the three voters that is not the leader.
    fn prepare_leaving_follower(&mut self) -> Result<Arc<Slot>> {
        self.add_fourth_member()?;
        let leader = self.members.wait_leader()?;
        let mut voters = self.present.iter().take(3);
        let follower = voters.find(|slot| slot.number != leader.number);
        follower.cloned().context("no follower found")
    }

    /// Makes `leaver` leave, which kills `victim` at `step`. Restarts the victim, and expects the leave to complete.
    fn leave_with_kill(&mut self, leaver: Arc<Slot>, victim: Arc<Slot>, step: Step) -> Result<()> {
        self.schedule_kill(&victim, step)?;
        // The kill may prevent a reply, so the result is ignored.
        let _ = leaver.link.ask(Request::Leave, REQUEST_TIMEOUT);
        self.wait_killed(&victim)?;
        self.members.start(&victim, &[])?;
        self.complete_leave(&leaver)?;
        self.present.retain(|slot| slot.number != leaver.number);
        if victim.number != leaver.number {
            self.members.wait_running(&victim)?;
        }
        self.expect_members(&[])
    }

    /// Makes the newest member leave.
    fn remove_newest(&mut self) -> Result<()> {
        let slot = self.present.pop().context("no node is left")?;
        self.members.leave(&slot)?;
        self.expect_members(&[])
    }

    /// Repeats the request to leave until the node in `slot` has left.
    fn complete_leave(&self, slot: &Slot) -> Result<()> {
        let gone = self.members.wait(&format!("{slot} to have left"), || {
            if let Some(status) = slot.ended() {
                return Some(Some(status));
            }
            match slot.link.status() {
                Ok(status) if status.is_removed => Some(None),
                Ok(status) if status.is_running => {
                    // A failed attempt is repeated at the next poll.
                    let _ = slot.link.ask(Request::Leave, REQUEST_TIMEOUT);
                    None
                }
                _ => None,
            }
        })?;
        match gone {
            // The process has shut down cleanly, or refused to start because it had already left.
            Some(status) => {
                let is_expected = status.success() || status.code() == Some(DEPARTED);
                ensure!(is_expected, "{slot} exited with {status}: {}", slot.tail());
            }
            None => slot.kill()?,
        }
        // A node that has left must refuse to start from its folder.
        self.members.start(slot, &[])?;
        slot.expect_exit(DEPARTED, "")
    }

    /// Checks that `id` is higher than all ids assigned before.
    fn expect_new_id(&mut self, id: u64) -> Result<()> {
        let highest_id = self.highest_id;
        ensure!(
            id > highest_id,
            "id {id} was assigned after id {highest_id}"
        );
        self.highest_id = id;
        Ok(())
    }

    /// Waits until the members are exactly the nodes in `present` and `more`.
    fn expect_members(&mut self, more: &[&Arc<Slot>]) -> Result<()> {
        let mut ids = BTreeSet::new();
        for slot in self.present.iter().chain(more.iter().copied()) {
            ids.insert(self.members.wait_running(slot)?);
        }
        let members = self.members;
        let settled = members.wait_settled("pending changes to finish", |_| true)?;
        *self.orphan_members += settled.ids().difference(&ids).count();
        let voters = (ids.len() - 1) / 2 * 2 + 1;
        members.wait_settled(&format!("{voters} of {ids:?} to vote"), |all| {
            let voting = all.members.iter().filter(|member| member.votes).count();
            // The number of voters is odd, except that an even number may remain after a voter has left.
            (voting == voters || voting == ids.len()) && all.ids() == ids
        })?;
        Ok(())
    }

    /// A joining node dies at `step` and loses its folder. It must join again at the same address with a new id, and
    /// its old id must no longer be a member.
    fn test_lost_folder(&mut self, step: Step) -> Result<()> {
        self.timeline.phase(&format!("{step:?}, folder lost"));
        let slot = self.members.join(&["--die-at", &step.name()])?;
        self.wait_killed(&slot)?;
        slot.wipe()?;
        self.members.start(&slot, &[])?;
        let id = wait_member(self.members, &slot)?;
        self.expect_new_id(id)?;
        self.expect_members(&[&slot])?;
        self.present.push(slot);
        self.remove_newest()
    }

    /// A joining node dies after it has become a member, and never restarts. It can be removed like any other member.
    fn test_abandoned_join(&mut self) -> Result<()> {
        self.timeline.phase("stays away");
        let step = Step::JoinTold;
        let slot = self.members.join(&["--die-at", &step.name()])?;
        self.wait_killed(&slot)?;
        let all = self.members.membership().context("the members")?;
        let id = all.ids().pop_last().context("there are no members")?;
        self.members.remove(&*self.members.follower()?, id)?;
        self.expect_members(&[])
    }
}
