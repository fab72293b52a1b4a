//! Kills a process at each step of a join and of a leave: the joining or leaving node, the leader, or the contacted
//! node. It restarts unchanged and the call is retried. The result must be the same as without the kill.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use raft_actor::Step;

use super::life::GAP_MAX;
use super::{new_cluster, two_come, wait_member};
use crate::random::Random;
use crate::replicas::cluster::Replicas;
use crate::replicas::marks::{Timeline, under_load};
use crate::replicas::place::Place;
use crate::replicas::program::DEPARTED;
use crate::replicas::protocol::Ask;
use crate::report::Report;

/// The timeout of a request to a node that may be killed before it answers.
const ANSWER: Duration = Duration::from_secs(15);

/// The steps of the short form, which kill a joining node, a leaving node and the leader.
const FEW: [Step; 4] = [
    Step::JoinTold,
    Step::HostAppended,
    Step::LeaveAppended,
    Step::LeaveRecorded,
];

pub(crate) fn run(report: &mut Report) -> Result<()> {
    let steps = report.form(&Step::ALL[..], &FEW);
    let members = new_cluster(report, "kills")?;
    let first = members.lead()?;
    let (mut killed, mut phantoms) = (0, 0);
    let mut random = Random::new(report.seed ^ 1 << 40);
    let seen = under_load(&members, &mut random, |timeline, _| {
        let mut present = vec![first];
        present.extend(two_come(&members)?);
        let mut cluster = Cluster {
            members: &members,
            timeline,
            present,
            highest: 3,
            phantoms: &mut phantoms,
        };
        for step in steps {
            timeline.phase(&step.name());
            cluster.dies_at(*step).with_context(|| step.name())?;
            killed += 1;
        }
        if !report.quick {
            for step in [Step::JoinTold, Step::JoinRecorded] {
                cluster
                    .loses_its_folder(step)
                    .with_context(|| format!("its folder lost at {step:?}"))?;
            }
            cluster
                .never_comes_back()
                .context("a joiner that never comes back")?;
        }
        Ok(())
    })?;
    report.say(&format!("{killed} steps, {seen}"));
    let figures = &mut report.figures;
    figures.exactly("kill_steps", killed, "count", steps.len() as u64);
    figures.exactly("phantoms", phantoms as u64, "count", 0);
    figures.exactly("kill_lost_or_twice", seen.lost + seen.twice, "count", 0);
    let (worst, most) = (seen.longest_gap().as_millis(), GAP_MAX.as_millis());
    figures.at_most("kill_gap_worst_ms", worst, "ms", most);
    Ok(())
}

struct Cluster<'a> {
    members: &'a Replicas,
    timeline: &'a Timeline,
    /// The slots of the current members.
    present: Vec<Arc<Place>>,
    /// The highest node id assigned so far.
    highest: u64,
    /// The number of members found that no process belongs to.
    phantoms: &'a mut usize,
}

impl Cluster<'_> {
    fn dies_at(&mut self, step: Step) -> Result<()> {
        match step {
            Step::JoinAsked | Step::JoinTold | Step::JoinRecorded | Step::Joined => {
                let place = self.members.join(&["--die-at", &step.name()])?;
                self.comes_in(place.clone(), &place)
            }
            Step::HostAsked | Step::HostReached | Step::HostAppended | Step::HostCommitted => {
                let leader = self.members.wait_leader()?;
                self.arm(&leader, step)?;
                let place = self.members.join(&[])?;
                self.comes_in(place, &leader)
            }
            Step::Promoting => {
                let leader = self.members.wait_leader()?;
                self.arm(&leader, step)?;
                // The leader promotes learners only if that raises the failure tolerance, which takes two of them.
                let places = [self.members.join(&[])?, self.members.join(&[])?];
                self.died(&leader)?;
                self.members.start_and_wait(&leader)?;
                for place in &places {
                    let id = self.members.wait_voter(place)?;
                    self.highest = self.highest.max(id);
                }
                self.are(&places.each_ref())?;
                self.present.extend(places);
                self.one_goes()?;
                self.one_goes()
            }
            Step::Redirecting => {
                let asked = self.members.follower()?;
                self.arm(&asked, step)?;
                let place = self.members.add(&["--join", &asked.address.to_string()])?;
                self.members.start(&place, &[])?;
                self.comes_in(place, &asked)
            }
            Step::LeaveAsked | Step::LeaveCommitted | Step::LeaveRecorded => {
                let leaver = self.voter_who_follows()?;
                self.goes(leaver.clone(), leaver, step)
            }
            Step::LeaveTransferred => {
                self.fourth_comes()?;
                let leader = self.members.wait_leader()?;
                self.goes(leader.clone(), leader, step)
            }
            Step::LeaveAppended => {
                let leaver = self.voter_who_follows()?;
                let leader = self.members.wait_leader()?;
                self.goes(leaver, leader, step)
            }
        }
    }

    /// Makes the node in `place` kill itself at `step`.
    fn arm(&self, place: &Place, step: Step) -> Result<()> {
        let step = step.name();
        let told = place.link.ask(Ask::DieAt { step }, ANSWER);
        told.map(drop).with_context(|| format!("arm {place}"))
    }

    /// Waits until the node in `place` has killed itself.
    fn died(&self, place: &Place) -> Result<()> {
        let status = place.wait_exit()?;
        let (killed, tail) = (status.signal() == Some(9), place.tail());
        ensure!(
            killed,
            "{place} was not killed but exited with {status}: {tail}"
        );
        Ok(())
    }

    /// Waits until the join of `place` has killed `victim`, restarts the victim, and expects the join to complete. The
    /// new member must keep its id when it restarts and joins again.
    fn comes_in(&mut self, place: Arc<Place>, victim: &Place) -> Result<()> {
        self.died(victim)?;
        self.members.start_and_wait(victim)?;
        let id = wait_member(self.members, &place)?;
        self.is_new(id)?;
        self.are(&[&place])?;
        place.kill()?;
        self.members.start(&place, &[])?;
        let again = wait_member(self.members, &place)?;
        ensure!(again == id, "node {id} has joined again as node {again}");
        self.present.push(place);
        self.one_goes()
    }

    /// Adds a fourth member, so that a voter can leave. It stays a learner until then.
    fn fourth_comes(&mut self) -> Result<()> {
        let place = self.members.join(&[])?;
        let id = wait_member(self.members, &place)?;
        self.is_new(id)?;
        self.present.push(place);
        Ok(())
    }

    /// Adds a fourth member, and returns one of the three voters that is not the leader.
    fn voter_who_follows(&mut self) -> Result<Arc<Place>> {
        self.fourth_comes()?;
        let leader = self.members.wait_leader()?;
        let mut voters = self.present.iter().take(3);
        let follower = voters.find(|place| place.number != leader.number);
        follower.cloned().context("no follower found")
    }

    /// Makes `leaver` leave, which kills `victim` at `step`. Restarts the victim, and expects the leave to complete.
    fn goes(&mut self, leaver: Arc<Place>, victim: Arc<Place>, step: Step) -> Result<()> {
        self.arm(&victim, step)?;
        // The kill may prevent a reply, so the result is ignored.
        let _ = leaver.link.ask(Ask::Leave, ANSWER);
        self.died(&victim)?;
        self.members.start(&victim, &[])?;
        self.is_gone(&leaver)?;
        self.present.retain(|place| place.number != leaver.number);
        if victim.number != leaver.number {
            self.members.wait_running(&victim)?;
        }
        self.are(&[])
    }

    /// Makes the newest member leave.
    fn one_goes(&mut self) -> Result<()> {
        let place = self.present.pop().context("no node is left")?;
        self.members.leave(&place)?;
        self.are(&[])
    }

    /// Repeats the request to leave until the node in `place` has left.
    fn is_gone(&self, place: &Place) -> Result<()> {
        let gone = self.members.wait(&format!("{place} to have left"), || {
            if let Some(status) = place.ended() {
                return Some(Some(status));
            }
            match place.link.status() {
                Ok(status) if status.is_removed => Some(None),
                Ok(status) if status.is_running => {
                    // A failed attempt is repeated at the next poll.
                    let _ = place.link.ask(Ask::Leave, ANSWER);
                    None
                }
                _ => None,
            }
        })?;
        match gone {
            // The process has shut down cleanly, or refused to start because it had already left.
            Some(status) => {
                let well = status.success() || status.code() == Some(DEPARTED);
                ensure!(well, "{place} exited with {status}: {}", place.tail());
            }
            None => place.kill()?,
        }
        // A node that has left must refuse to start from its folder.
        self.members.start(place, &[])?;
        place.expect_exit(DEPARTED, "")
    }

    /// Checks that `id` is higher than all ids assigned before.
    fn is_new(&mut self, id: u64) -> Result<()> {
        let highest = self.highest;
        ensure!(id > highest, "id {id} was assigned after id {highest}");
        self.highest = id;
        Ok(())
    }

    /// Waits until the members are exactly the nodes in `present` and `more`.
    fn are(&mut self, more: &[&Arc<Place>]) -> Result<()> {
        let mut ids = BTreeSet::new();
        for place in self.present.iter().chain(more.iter().copied()) {
            ids.insert(self.members.wait_running(place)?);
        }
        let members = self.members;
        let settled = members.wait_settled("pending changes to finish", |_| true)?;
        *self.phantoms += settled.ids().difference(&ids).count();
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
    fn loses_its_folder(&mut self, step: Step) -> Result<()> {
        self.timeline.phase(&format!("{step:?}, folder lost"));
        let place = self.members.join(&["--die-at", &step.name()])?;
        self.died(&place)?;
        place.wipe()?;
        self.members.start(&place, &[])?;
        let id = wait_member(self.members, &place)?;
        self.is_new(id)?;
        self.are(&[&place])?;
        self.present.push(place);
        self.one_goes()
    }

    /// A joining node dies after it has become a member, and never restarts. It can be removed like any other member.
    fn never_comes_back(&mut self) -> Result<()> {
        self.timeline.phase("stays away");
        let step = Step::JoinTold;
        let place = self.members.join(&["--die-at", &step.name()])?;
        self.died(&place)?;
        let all = self.members.membership().context("the members")?;
        let id = all.ids().pop_last().context("there are no members")?;
        self.members.remove(&*self.members.follower()?, id)?;
        self.are(&[])
    }
}
