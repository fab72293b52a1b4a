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
use crate::replicas::marks::{Seen, Timeline, under_load};
use crate::replicas::place::Place;
use crate::report::Report;

/// The limit on the gap between two responses: five times the minimum election timeout.
pub(crate) const GAP_MAX: Duration = Duration::from_millis(5 * 500);

pub(crate) fn run(report: &mut Report, runs: u64) -> Result<()> {
    let (mut lost, mut twice, mut worst) = (0, 0, Duration::ZERO);
    for run in 0..runs {
        let seed = report.seed + run;
        let members = new_cluster(report, &format!("life{seed}"))?;
        let started = Instant::now();
        let seen = live(&members, report.quick, Random::new(seed));
        let seen = seen.with_context(|| format!("the run with seed {seed}"))?;
        let seconds = started.elapsed().as_secs_f64();
        report.say(&format!("seed {seed}, {seconds:.0} s: {seen}"));
        lost += seen.lost;
        twice += seen.twice;
        worst = worst.max(seen.longest_gap());
    }
    let figures = &mut report.figures;
    figures.exactly("lost", lost, "count", 0);
    figures.exactly("twice", twice, "count", 0);
    figures.exactly("runs", runs, "count", runs);
    figures.at_most("gap_worst_ms", worst.as_millis(), "ms", GAP_MAX.as_millis());
    Ok(())
}

fn live(members: &Replicas, quick: bool, mut random: Random) -> Result<Seen> {
    let first = members.lead()?;
    under_load(members, &mut random, |timeline, random| {
        let mut life = Life {
            members,
            timeline,
            present: vec![(first, 1)],
            highest: 1,
        };
        life.come(2)?;
        if quick {
            life.leader_leaves()?;
            life.one_leaves(0)?;
            return life.is_whole();
        }
        life.come(2)?;
        // Use each kind of replacement at least once, in random order.
        let mut ways: Vec<_> = Way::ALL.into();
        ways.push(Way::ALL[random.below(Way::ALL.len() as u64) as usize]);
        for left in (1..=ways.len()).rev() {
            let way = ways.swap_remove(random.below(left as u64) as usize);
            // The oldest member is replaced, so that all five original members are replaced in the end.
            life.replace(way)?;
            // Let the clients make progress between two changes.
            thread::sleep(Duration::from_millis(random.below(500)));
        }
        life.leader_is_removed()?;
        life.leader_leaves()?;
        life.all_restart()?;
        life.is_whole()
    })
}

/// How a member is replaced by a new node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Leaves,
    IsRemoved,
    /// The process is killed, and the new node joins with `--replace`.
    IsReplaced,
    /// The process is killed and its folder removed, and the new node joins at the same address.
    LosesItsFolder,
}

impl Way {
    const ALL: [Self; 4] = [
        Self::Leaves,
        Self::IsRemoved,
        Self::IsReplaced,
        Self::LosesItsFolder,
    ];
}

struct Life<'a> {
    members: &'a Replicas,
    timeline: &'a Timeline,
    /// The slot and id of each member, oldest first.
    present: Vec<(Arc<Place>, u64)>,
    highest: u64,
}

impl Life<'_> {
    fn ids(&self) -> BTreeSet<u64> {
        self.present.iter().map(|(_, id)| *id).collect()
    }

    /// Starts `many` joining nodes at once, and waits until all are voters.
    fn come(&mut self, many: u64) -> Result<()> {
        self.timeline.phase(&format!("{many} join"));
        let joined = (0..many).map(|_| self.members.join(&[]));
        for place in joined.collect::<Result<Vec<_>>>()? {
            self.joined(place)?;
        }
        self.is_settled()
    }

    /// Waits until the new node in `place` is a voter, and records it as a member.
    fn joined(&mut self, place: Arc<Place>) -> Result<()> {
        self.members.wait_voter(&place)?;
        self.came(place)
    }

    /// Waits until the new node in `place` is a voter or learner, and records it as a member.
    fn came(&mut self, place: Arc<Place>) -> Result<()> {
        let id = wait_member(self.members, &place)?;
        let known = self.ids();
        ensure!(!known.contains(&id), "duplicate node id {id}: {known:?}");
        self.present.push((place, id));
        Ok(())
    }

    /// Waits until exactly the recorded members are voters, and checks that new members got the next unused ids.
    fn is_settled(&mut self) -> Result<()> {
        let ids = self.ids();
        let what = format!("{ids:?} to be the members");
        self.members.wait_settled(&what, |all| {
            all.ids() == ids && all.members.iter().all(|member| member.votes)
        })?;
        let first = self.highest + 1;
        let new: Vec<_> = ids.range(first..).copied().collect();
        // No join was interrupted, so no id may have been skipped.
        ensure!(
            new == (first..first + new.len() as u64).collect::<Vec<_>>(),
            "unexpected ids {ids:?}: the highest id so far was {}",
            self.highest
        );
        self.highest += new.len() as u64;
        Ok(())
    }

    /// Replaces the oldest member with a new node.
    fn replace(&mut self, way: Way) -> Result<()> {
        let (old, id) = self.present[0].clone();
        self.timeline.phase(&format!("node {id} {way:?}"));
        let id_of_it = id.to_string();
        match way {
            Way::Leaves | Way::IsRemoved => {
                // The new node stays a learner until the old voter is gone.
                let place = self.members.join(&[])?;
                self.came(place)?;
                match way {
                    Way::Leaves => self.one_leaves(0)?,
                    _ => self.one_is_removed(0)?,
                }
            }
            Way::IsReplaced => {
                old.kill()?;
                self.present.remove(0);
                let place = self.members.join(&["--replace", &id_of_it])?;
                self.joined(place)?;
            }
            Way::LosesItsFolder => {
                old.kill()?;
                old.wipe()?;
                self.present.remove(0);
                let addresses = self.members.addresses();
                self.members.start_by(&old, &["--join", &addresses])?;
                self.joined(old)?;
            }
        }
        self.is_settled()
    }

    fn one_leaves(&mut self, at: usize) -> Result<()> {
        let (place, id) = self.present.remove(at);
        self.timeline.phase(&format!("node {id} leaves"));
        self.members.leave(&place)?;
        self.is_settled()
    }

    fn one_is_removed(&mut self, at: usize) -> Result<()> {
        let (place, id) = self.present.remove(at);
        self.timeline.phase(&format!("node {id} is removed"));
        let (via, _) = &self.present[self.present.len() - 1];
        self.members.remove(via, id)?;
        kill_when_removed(self.members, &place)?;
        place.wipe()?;
        self.is_settled()
    }

    /// The position of the leader in `present`.
    fn leader(&self) -> Result<usize> {
        let leader = self.members.wait_leader()?;
        let mut present = self.present.iter();
        let at = present.position(|(place, _)| place.number == leader.number);
        at.context("the leader is not a member")
    }

    fn leader_leaves(&mut self) -> Result<()> {
        let leader = self.leader()?;
        self.one_leaves(leader)
    }

    fn leader_is_removed(&mut self) -> Result<()> {
        let leader = self.leader()?;
        self.one_is_removed(leader)
    }

    /// Kills all nodes at once, and restarts them with the same arguments.
    fn all_restart(&mut self) -> Result<()> {
        self.timeline.phase("all are killed and started");
        self.timeline.outage();
        for (place, _) in &self.present {
            place.signal(Signal::KILL)?;
        }
        for (place, _) in &self.present {
            place.kill()?;
        }
        for (place, _) in &self.present {
            self.members.start(place, &[])?;
        }
        for (place, id) in &self.present {
            let now = self.members.wait_running(place)?;
            ensure!(now == *id, "node {id} came back as node {now}");
        }
        self.members.wait_leader()?;
        self.is_settled()
    }

    /// Waits until the cluster has the expected members and its full failure tolerance.
    fn is_whole(&self) -> Result<()> {
        self.timeline.phase("end");
        let ids = self.ids();
        let whole = (ids.len() as u64 - 1) / 2;
        let what = format!("a fault tolerance of {whole}");
        let members = self.members;
        members.wait_settled(&what, |all| {
            all.ids() == ids && all.tolerance == Some(whole)
        })?;
        Ok(())
    }
}
