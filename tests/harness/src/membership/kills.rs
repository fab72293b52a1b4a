//! Kills a process at each step of a join and of a leave: the joining or leaving node, the leader, or the contacted
//! node. The process is restarted and the call is retried. The result must be the same as without the kill.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use raft_actor::Step;

use super::lifecycle::MAX_GAP;
use super::{join_two_voters, new_cluster, wait_healthy_member};
use crate::random::Random;
use crate::replicas::cluster::Replicas;
use crate::replicas::marks::{Timeline, with_exactly_once_load};
use crate::replicas::program::EXIT_REMOVED;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;
use crate::report::Report;

/// The timeout of a request to a node that may be killed before it answers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The steps of a join or a leave at which a `--quick` run kills a process. Together they cover a joining node, a
/// leaving node and the leader.
const QUICK_KILL_STEPS: [Step; 4] = [
    Step::JoinTold,
    Step::HostAppended,
    Step::LeaveAppended,
    Step::LeaveRecorded,
];

pub(crate) fn test_kills_at_each_step(report: &mut Report) -> Result<()> {
    let steps = report.full_or_quick(&Step::ALL[..], &QUICK_KILL_STEPS);
    let members = new_cluster(report, "kills")?;
    let first = members.start_first_node()?;

    let mut orphan_members = 0;
    let mut random = Random::new(report.seed ^ 1 << 40);
    let stats = with_exactly_once_load(&members, &mut random, |timeline, _| {
        let mut current_members = vec![first];
        current_members.extend(join_two_voters(&members)?);
        let mut cluster = KillTest {
            replicas: &members,
            timeline,
            current_members,
            highest_id: 3,
            orphan_member_count: &mut orphan_members,
        };

        for step in steps {
            timeline.start_phase(&step.name());
            cluster.test_kill_at(*step).with_context(|| step.name())?;
        }
        if !report.is_quick {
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

    report.print_progress(&format!("{} steps, {stats}", steps.len()));
    let figures = &mut report.metrics;
    figures.add_exactly("phantoms", orphan_members as u64, "count", 0);
    figures.add_exactly(
        "kill_lost_or_twice",
        stats.lost_count + stats.twice,
        "count",
        0,
    );
    let worst = stats.longest_response_gap().as_millis();
    let most = MAX_GAP.as_millis();
    figures.add_at_most("kill_gap_worst_ms", worst, "ms", most);
    Ok(())
}

struct KillTest<'a> {
    replicas: &'a Replicas,
    timeline: &'a Timeline,
    /// The replicas that are currently members of the cluster.
    current_members: Vec<Arc<Slot>>,
    /// The highest node id assigned so far.
    highest_id: u64,
    /// The number of members found that have no corresponding process.
    orphan_member_count: &'a mut usize,
}

impl KillTest<'_> {
    fn test_kill_at(&mut self, step: Step) -> Result<()> {
        match step {
            Step::JoinAsked | Step::JoinTold | Step::JoinRecorded | Step::Joined => {
                let slot = self.replicas.join(&["--die-at", &step.name()])?;
                self.complete_join(slot.clone(), &slot)
            }
            Step::HostAsked | Step::HostReached | Step::HostAppended | Step::HostCommitted => {
                let leader = self.replicas.wait_leader()?;
                self.schedule_kill(&leader, step)?;
                let slot = self.replicas.join(&[])?;
                self.complete_join(slot, &leader)
            }
            Step::Promoting => {
                let leader = self.replicas.wait_leader()?;
                self.schedule_kill(&leader, step)?;
                // The leader promotes learners only if that raises the failure tolerance, which requires two learners.
                let slots = [self.replicas.join(&[])?, self.replicas.join(&[])?];
                self.wait_killed(&leader)?;
                self.replicas.start_and_wait(&leader)?;

                for slot in &slots {
                    let id = self.replicas.wait_voter(slot)?;
                    self.highest_id = self.highest_id.max(id);
                }
                self.expect_members(&slots.each_ref())?;

                self.current_members.extend(slots);
                self.remove_newest_member()?;
                self.remove_newest_member()
            }
            Step::Redirecting => {
                let asked = self.replicas.find_follower()?;
                self.schedule_kill(&asked, step)?;
                let slot = self.replicas.add(&["--join", &asked.address.to_string()])?;
                self.replicas.start(&slot, &[])?;
                self.complete_join(slot, &asked)
            }
            Step::LeaveAsked | Step::LeaveCommitted | Step::LeaveRecorded => {
                let leaver = self.prepare_leaving_follower()?;
                self.leave_with_kill(leaver.clone(), leaver, step)
            }
            Step::LeaveTransferred => {
                self.add_fourth_member()?;
                let leader = self.replicas.wait_leader()?;
                self.leave_with_kill(leader.clone(), leader, step)
            }
            Step::LeaveAppended => {
                let leaver = self.prepare_leaving_follower()?;
                let leader = self.replicas.wait_leader()?;
                self.leave_with_kill(leaver, leader, step)
            }
        }
    }

    /// Makes the node in `slot` kill itself at `step`.
    fn schedule_kill(&self, slot: &Slot, step: Step) -> Result<()> {
        let step = step.name();
        let reply = slot.link.call(Request::DieAt { step }, REQUEST_TIMEOUT);
        reply.map(drop).with_context(|| format!("arm {slot}"))
    }

    /// Waits until the node in `slot` has killed itself.
    fn wait_killed(&self, slot: &Slot) -> Result<()> {
        let status = slot.wait_exit()?;
        let killed = status.signal() == Some(9);
        let tail = slot.log_tail();
        ensure!(
            killed,
            "{slot} was not killed but exited with {status}: {tail}"
        );
        Ok(())
    }

    /// Waits until `victim` has killed itself during the join of the node in `slot`, restarts `victim`, and expects the
    /// join to complete. The new member must keep its id when it restarts and joins again.
    fn complete_join(&mut self, slot: Arc<Slot>, victim: &Slot) -> Result<()> {
        self.wait_killed(victim)?;
        self.replicas.start_and_wait(victim)?;
        let id = wait_healthy_member(self.replicas, &slot)?;
        self.expect_new_id(id)?;
        self.expect_members(&[&slot])?;
        slot.kill()?;
        self.replicas.start(&slot, &[])?;
        let again = wait_healthy_member(self.replicas, &slot)?;
        ensure!(again == id, "node {id} has joined again as node {again}");
        self.current_members.push(slot);
        self.remove_newest_member()
    }

    /// Adds a fourth member, so that a voter can leave. The new member stays a learner until then.
    fn add_fourth_member(&mut self) -> Result<()> {
        let slot = self.replicas.join(&[])?;
        let id = wait_healthy_member(self.replicas, &slot)?;
        self.expect_new_id(id)?;
        self.current_members.push(slot);
        Ok(())
    }

    /// Adds a fourth member, and returns one of the three voters that is not the leader.
    fn prepare_leaving_follower(&mut self) -> Result<Arc<Slot>> {
        self.add_fourth_member()?;
        let leader = self.replicas.wait_leader()?;
        let mut voters = self.current_members.iter().take(3);
        let follower = voters.find(|slot| slot.number != leader.number);
        follower.cloned().context("no follower found")
    }

    /// Makes `leaver` leave, which kills `victim` at `step`. Restarts the victim, and expects the leave to complete.
    fn leave_with_kill(&mut self, leaver: Arc<Slot>, victim: Arc<Slot>, step: Step) -> Result<()> {
        self.schedule_kill(&victim, step)?;
        // The kill may prevent a reply, so the result is ignored.
        let _ = leaver.link.call(Request::Leave, REQUEST_TIMEOUT);
        self.wait_killed(&victim)?;
        self.replicas.start(&victim, &[])?;
        self.complete_leave(&leaver)?;
        self.current_members
            .retain(|slot| slot.number != leaver.number);
        if victim.number != leaver.number {
            self.replicas.wait_running(&victim)?;
        }
        self.expect_members(&[])
    }

    /// Makes the newest member leave.
    fn remove_newest_member(&mut self) -> Result<()> {
        let slot = self.current_members.pop().context("no node is left")?;
        self.replicas.make_node_leave(&slot)?;
        self.expect_members(&[])
    }

    /// Repeats the request to leave until the node in `slot` has left.
    fn complete_leave(&self, slot: &Slot) -> Result<()> {
        let gone = self
            .replicas
            .wait_until(&format!("{slot} to have left"), || {
                if let Some(status) = slot.poll_exit() {
                    return Some(Some(status));
                }
                match slot.link.status() {
                    Ok(status) if status.is_removed => Some(None),
                    Ok(status) if status.is_running => {
                        // A failed attempt is repeated at the next poll.
                        let _ = slot.link.call(Request::Leave, REQUEST_TIMEOUT);
                        None
                    }
                    _ => None,
                }
            })?;
        match gone {
            // The process has shut down cleanly, or refused to start because it had already left.
            Some(status) => {
                let is_expected = status.success() || status.code() == Some(EXIT_REMOVED);
                ensure!(
                    is_expected,
                    "{slot} exited with {status}: {}",
                    slot.log_tail()
                );
            }
            None => slot.kill()?,
        }

        // A node that has left must refuse to start from its folder.
        self.replicas.start(slot, &[])?;
        slot.expect_exit(EXIT_REMOVED, "")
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

    /// Waits until the cluster's members are exactly the nodes in `current_members` and `more`.
    fn expect_members(&mut self, more: &[&Arc<Slot>]) -> Result<()> {
        let mut ids = BTreeSet::new();
        for slot in self.current_members.iter().chain(more.iter().copied()) {
            ids.insert(self.replicas.wait_running(slot)?);
        }
        let members = self.replicas;
        let settled = members.wait_stable_membership("pending changes to finish", |_| true)?;
        *self.orphan_member_count += settled.ids().difference(&ids).count();
        let voters = (ids.len() - 1) / 2 * 2 + 1;
        members.wait_stable_membership(&format!("{voters} of {ids:?} to vote"), |all| {
            let voting = all.members.iter().filter(|member| member.votes).count();
            // The number of voters is odd, except that an even number may remain after a voter has left.
            (voting == voters || voting == ids.len()) && all.ids() == ids
        })?;
        Ok(())
    }

    /// Tests a joining node that dies at `step` and loses its folder. The node must join again at the same address with
    /// a new id, and its old id must no longer be a member.
    fn test_lost_folder(&mut self, step: Step) -> Result<()> {
        self.timeline.start_phase(&format!("{step:?}, folder lost"));
        let slot = self.replicas.join(&["--die-at", &step.name()])?;
        self.wait_killed(&slot)?;
        slot.delete_data_dir()?;
        self.replicas.start(&slot, &[])?;
        let id = wait_healthy_member(self.replicas, &slot)?;
        self.expect_new_id(id)?;
        self.expect_members(&[&slot])?;
        self.current_members.push(slot);
        self.remove_newest_member()
    }

    /// A joining node dies after it has become a member, and never restarts. It can be removed like any other member.
    fn test_abandoned_join(&mut self) -> Result<()> {
        self.timeline.start_phase("stays away");
        let step = Step::JoinTold;
        let slot = self.replicas.join(&["--die-at", &step.name()])?;
        self.wait_killed(&slot)?;
        let all = self.replicas.membership().context("the members")?;
        let id = all.ids().pop_last().context("there are no members")?;
        self.replicas
            .remove_member(&*self.replicas.find_follower()?, id)?;
        self.expect_members(&[])
    }
}
