//! A cluster's life cycle under load: it grows from one node to three and five, replaces every node, loses its leader
//! and shrinks to three. Then all nodes restart at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::Signal;

use super::{kill_when_removed, new_cluster, wait_member};
use crate::random::Random;
use crate::replicas::cluster::Replicas;
use crate::replicas::marks::{MarkStats, Timeline, under_load};
use crate::replicas::slot::Slot;
use crate::report::Report;

/// The limit on the gap between two responses: five times the minimum election timeout.
pub(crate) const MAX_GAP: Duration = Duration::from_millis(5 * 500);

pub(crate) fn run(report: &mut Report, runs: u64) -> Result<()> {
    let (mut lost, mut twice, mut worst) = (0, 0, Duration::ZERO);
    for run in 0..runs {
        let seed = report.seed + run;
        let members = new_cluster(report, &format!("life{seed}"))?;
        let started = Instant::now();
        let stats = run_life_cycle(&members, report.quick, Random::new(seed));
        let stats = stats.with_context(|| format!("the run with seed {seed}"))?;
        let seconds = started.elapsed().as_secs_f64();
        report.print(&format!("seed {seed}, {seconds:.0} s: {stats}"));
        lost += stats.lost;
        twice += stats.twice;
        worst = worst.max(stats.longest_gap());
    }
    let figures = &mut report.figures;
    figures.add_exactly("lost", lost, "count", 0);
    figures.add_exactly("twice", twice, "count", 0);
    figures.add_exactly("runs", runs, "count", runs);
    figures.add_at_most("gap_worst_ms", worst.as_millis(), "ms", MAX_GAP.as_millis());
    Ok(())
}

fn run_life_cycle(members: &Replicas, quick: bool, mut random: Random) -> Result<MarkStats> {
    let first = members.lead()?;
    under_load(members, &mut random, |timeline, random| {
        let mut life = LifeCycle {
            members,
            timeline,
            present: vec![(first, 1)],
            highest_id: 1,
        };
        life.join_voters(2)?;
        if quick {
            life.make_leader_leave()?;
            life.leave(0)?;
            return life.expect_full_tolerance();
        }
        life.join_voters(2)?;
        // Use each kind of replacement at least once, in random order.
        let mut kinds: Vec<_> = Replacement::ALL.into();
        kinds.push(Replacement::ALL[random.below(Replacement::ALL.len() as u64) as usize]);
        for left in (1..=kinds.len()).rev() {
            let kind = kinds.swap_remove(random.below(left as u64) as usize);
            // The oldest member is replaced, so that all five original members are replaced in the end.
            life.replace(kind)?;
            // Let the clients make progress between two changes.
            thread::sleep(Duration::from_millis(random.below(500)));
        }
        life.remove_leader()?;
        life.make_leader_leave()?;
        life.restart_all()?;
        life.expect_full_tolerance()
    })
}

/// How a member is replaced by a new node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replacement {
    Leaves,
    IsRemoved,
    /// The process is killed, and the new node joins with `--replace`.
    IsReplaced,
    /// The process is killed and its folder removed, and the new node joins at the same address.
    FolderLost,
}

impl Replacement {
    const ALL: [Self; 4] = [
        Self::Leaves,
        Self::IsRemoved,
        Self::IsReplaced,
        Self::FolderLost,
    ];
}

struct LifeCycle<'a> {
    members: &'a Replicas,
    timeline: &'a Timeline,
    /// The slot and id of each member, oldest first.
    present: Vec<(Arc<Slot>, u64)>,
    highest_id: u64,
}

impl LifeCycle<'_> {
    fn ids(&self) -> BTreeSet<u64> {
        self.present.iter().map(|(_, id)| *id).collect()
    }

    /// Starts `count` joining nodes at once, and waits until all are voters.
    fn join_voters(&mut self, count: u64) -> Result<()> {
        self.timeline.phase(&format!("{count} join"));
        let started = (0..count).map(|_| self.members.join(&[]));
        for slot in started.collect::<Result<Vec<_>>>()? {
            self.record_voter(slot)?;
        }
        self.expect_settled()
    }

    /// Waits until the new node in `slot` is a voter, and records it as a member.
    fn record_voter(&mut self, slot: Arc<Slot>) -> Result<()> {
        self.members.wait_voter(&slot)?;
        self.record_member(slot)
    }

    /// Waits until the new node in `slot` is a voter or learner, and records it as a member.
    fn record_member(&mut self, slot: Arc<Slot>) -> Result<()> {
        let id = wait_member(self.members, &slot)?;
        let known = self.ids();
        ensure!(!known.contains(&id), "duplicate node id {id}: {known:?}");
        self.present.push((slot, id));
        Ok(())
    }

    /// Waits until exactly the recorded members are voters, and checks that new members got the next unused ids.
    fn expect_settled(&mut self) -> Result<()> {
        let ids = self.ids();
        let what = format!("{ids:?} to be the members");
        self.members.wait_settled(&what, |all| {
            all.ids() == ids && all.members.iter().all(|member| member.votes)
        })?;
        let first = self.highest_id + 1;
        let new: Vec<_> = ids.range(first..).copied().collect();
        // No join was interrupted, so no id may have been skipped.
        ensure!(
            new == (first..first + new.len() as u64).collect::<Vec<_>>(),
            "unexpected ids {ids:?}: the highest id so far was {}",
            self.highest_id
        );
        self.highest_id += new.len() as u64;
        Ok(())
    }

    /// Replaces the oldest member with a new node.
    fn replace(&mut self, kind: Replacement) -> Result<()> {
        let (old, id) = self.present[0].clone();
        self.timeline.phase(&format!("node {id} {kind:?}"));
        let old_id = id.to_string();
        match kind {
            Replacement::Leaves | Replacement::IsRemoved => {
                // The new node stays a learner until the old voter is gone.
                let slot = self.members.join(&[])?;
                self.record_member(slot)?;
                match kind {
                    Replacement::Leaves => self.leave(0)?,
                    _ => self.remove_member(0)?,
                }
            }
            Replacement::IsReplaced => {
                old.kill()?;
                self.present.remove(0);
                let slot = self.members.join(&["--replace", &old_id])?;
                self.record_voter(slot)?;
            }
            Replacement::FolderLost => {
                old.kill()?;
                old.wipe()?;
                self.present.remove(0);
                let addresses = self.members.addresses();
                self.members.start_with(&old, &["--join", &addresses])?;
                self.record_voter(old)?;
            }
        }
        self.expect_settled()
    }

    fn leave(&mut self, at: usize) -> Result<()> {
        let (slot, id) = self.present.remove(at);
        self.timeline.phase(&format!("node {id} leaves"));
        self.members.leave(&slot)?;
        self.expect_settled()
    }

    fn remove_member(&mut self, at: usize) -> Result<()> {
        let (slot, id) = self.present.remove(at);
        self.timeline.phase(&format!("node {id} is removed"));
        let (via, _) = &self.present[self.present.len() - 1];
        self.members.remove(via, id)?;
        kill_when_removed(self.members, &slot)?;
        slot.wipe()?;
        self.expect_settled()
    }

    /// The position of the leader in `present`.
    fn leader(&self) -> Result<usize> {
        let leader = self.members.wait_leader()?;
        let mut present = self.present.iter();
        let at = present.position(|(slot, _)| slot.number == leader.number);
        at.context("the leader is not a member")
    }

    fn make_leader_leave(&mut self) -> Result<()> {
        let leader = self.leader()?;
        self.leave(leader)
    }

    fn remove_leader(&mut self) -> Result<()> {
        let leader = self.leader()?;
        self.remove_member(leader)
    }

    /// Kills all nodes at once, and restarts them with the same arguments.
    fn restart_all(&mut self) -> Result<()> {
        self.timeline.phase("all are killed and started");
        self.timeline.outage();
        for (slot, _) in &self.present {
            slot.signal(Signal::KILL)?;
        }
        for (slot, _) in &self.present {
            slot.kill()?;
        }
        for (slot, _) in &self.present {
            self.members.start(slot, &[])?;
        }
        for (slot, id) in &self.present {
            let now = self.members.wait_running(slot)?;
            ensure!(now == *id, "node {id} came back as node {now}");
        }
        self.members.wait_leader()?;
        self.expect_settled()
    }

    /// Waits until the cluster has the expected members and its full failure tolerance.
    fn expect_full_tolerance(&self) -> Result<()> {
        self.timeline.phase("end");
        let ids = self.ids();
        let tolerance = (ids.len() as u64 - 1) / 2;
        let what = format!("a fault tolerance of {tolerance}");
        let members = self.members;
        members.wait_settled(&what, |all| {
            all.ids() == ids && all.tolerance == Some(tolerance)
        })?;
        Ok(())
    }
}
