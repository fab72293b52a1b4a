//! A cluster's life cycle under load: it grows from one node to three and five, replaces every node, loses its leader
//! and shrinks to three. Then all nodes restart at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::Signal;

use super::{kill_when_removed, new_cluster, wait_healthy_member};
use crate::random::Random;
use crate::replicas::cluster::Replicas;
use crate::replicas::marks::{ExactlyOnceStats, Timeline, with_exactly_once_load};
use crate::replicas::slot::Slot;
use crate::report::Report;

/// The longest time that may pass without any client getting a response: five times the minimum election timeout.
pub(crate) const MAX_GAP: Duration = Duration::from_millis(5 * 500);

pub(crate) fn test_life_cycles(report: &mut Report, runs: u64) -> Result<()> {
    let mut lost = 0;
    let mut twice = 0;
    let mut worst = Duration::ZERO;
    for run in 0..runs {
        let seed = report.seed + run;
        let members = new_cluster(report, &format!("life{seed}"))?;
        let started = Instant::now();
        let stats = run_life_cycle(&members, report.is_quick, Random::new(seed))
            .with_context(|| format!("the run with seed {seed}"))?;
        let seconds = started.elapsed().as_secs_f64();
        report.print_progress(&format!("seed {seed}, {seconds:.0} s: {stats}"));
        lost += stats.lost_count;
        twice += stats.twice;
        worst = worst.max(stats.longest_response_gap());
    }
    let figures = &mut report.metrics;
    figures.add_exactly("lost", lost, "count", 0);
    figures.add_exactly("twice", twice, "count", 0);
    figures.add_at_most("gap_worst_ms", worst.as_millis(), "ms", MAX_GAP.as_millis());
    Ok(())
}

fn run_life_cycle(
    replicas: &Replicas,
    quick: bool,
    mut random: Random,
) -> Result<ExactlyOnceStats> {
    let first = replicas.start_first_node()?;
    with_exactly_once_load(replicas, &mut random, |timeline, random| {
        let mut life = LifeCycleTest {
            replicas,
            timeline,
            current_members: vec![(first, 1)],
            highest_id: 1,
        };

        life.join_voters(2)?;
        if quick {
            life.make_leader_leave()?;
            life.make_member_leave(0)?;
            return life.expect_full_tolerance();
        }

        life.join_voters(2)?;
        // Use each kind of replacement at least once, in random order.
        let mut kinds: Vec<_> = ReplacementKind::ALL.into();
        kinds.push(ReplacementKind::ALL[random.below(ReplacementKind::ALL.len() as u64) as usize]);
        for left in (1..=kinds.len()).rev() {
            let kind = kinds.swap_remove(random.below(left as u64) as usize);
            // The oldest member is replaced, so that all five original members are replaced in the end.
            life.replace_oldest_member(kind)?;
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
enum ReplacementKind {
    OldNodeLeaves,
    OldNodeRemoved,
    /// The process is killed, and the new node joins with `--replace`.
    JoinWithReplace,
    /// The process is killed and its folder removed, and the new node joins at the same address.
    FolderLost,
}

impl ReplacementKind {
    const ALL: [Self; 4] = [
        Self::OldNodeLeaves,
        Self::OldNodeRemoved,
        Self::JoinWithReplace,
        Self::FolderLost,
    ];
}

struct LifeCycleTest<'a> {
    replicas: &'a Replicas,
    timeline: &'a Timeline,
    /// The replica and node id of each current member, oldest first.
    current_members: Vec<(Arc<Slot>, u64)>,
    highest_id: u64,
}

impl LifeCycleTest<'_> {
    fn member_ids(&self) -> BTreeSet<u64> {
        self.current_members.iter().map(|(_, id)| *id).collect()
    }

    /// Starts `count` joining nodes at once, and waits until all are voters.
    fn join_voters(&mut self, count: u64) -> Result<()> {
        self.timeline.start_phase(&format!("{count} join"));
        let started = (0..count).map(|_| self.replicas.join(&[]));
        for slot in started.collect::<Result<Vec<_>>>()? {
            self.record_voter(slot)?;
        }
        self.expect_all_voters()
    }

    /// Waits until the new node in `slot` is a voter, and records it as a member.
    fn record_voter(&mut self, slot: Arc<Slot>) -> Result<()> {
        self.replicas.wait_voter(&slot)?;
        self.record_member(slot)
    }

    /// Waits until the new node in `slot` is a voter or learner, and records it as a member.
    fn record_member(&mut self, slot: Arc<Slot>) -> Result<()> {
        let id = wait_healthy_member(self.replicas, &slot)?;
        let known = self.member_ids();
        ensure!(!known.contains(&id), "duplicate node id {id}: {known:?}");
        self.current_members.push((slot, id));
        Ok(())
    }

    /// Waits until exactly the recorded members are voters, and checks that new members got the next unused ids.
    fn expect_all_voters(&mut self) -> Result<()> {
        let ids = self.member_ids();
        let what = format!("{ids:?} to be the members");
        self.replicas.wait_stable_membership(&what, |all| {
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
    fn replace_oldest_member(&mut self, kind: ReplacementKind) -> Result<()> {
        let (old, id) = self.current_members[0].clone();
        self.timeline.start_phase(&format!("node {id} {kind:?}"));
        let old_id = id.to_string();

        match kind {
            ReplacementKind::OldNodeLeaves | ReplacementKind::OldNodeRemoved => {
                // The new node stays a learner until the old voter is gone.
                let slot = self.replicas.join(&[])?;
                self.record_member(slot)?;
                match kind {
                    ReplacementKind::OldNodeLeaves => self.make_member_leave(0)?,
                    _ => self.remove_member(0)?,
                }
            }
            ReplacementKind::JoinWithReplace => {
                old.kill()?;
                self.current_members.remove(0);
                let slot = self.replicas.join(&["--replace", &old_id])?;
                self.record_voter(slot)?;
            }
            ReplacementKind::FolderLost => {
                old.kill()?;
                old.delete_data_dir()?;
                self.current_members.remove(0);
                let addresses = self.replicas.running_addresses();
                self.replicas
                    .start_with_args(&old, &["--join", &addresses])?;
                self.record_voter(old)?;
            }
        }

        self.expect_all_voters()
    }

    fn make_member_leave(&mut self, at: usize) -> Result<()> {
        let (slot, id) = self.current_members.remove(at);
        self.timeline.start_phase(&format!("node {id} leaves"));
        self.replicas.make_node_leave(&slot)?;
        self.expect_all_voters()
    }

    fn remove_member(&mut self, at: usize) -> Result<()> {
        let (slot, id) = self.current_members.remove(at);
        self.timeline.start_phase(&format!("node {id} is removed"));
        let (via, _) = &self.current_members[self.current_members.len() - 1];
        self.replicas.remove_member(via, id)?;
        kill_when_removed(self.replicas, &slot)?;
        slot.delete_data_dir()?;
        self.expect_all_voters()
    }

    /// Waits for a leader, and returns its position in `current_members`.
    fn leader_position(&self) -> Result<usize> {
        let leader = self.replicas.wait_leader()?;
        let mut present = self.current_members.iter();
        let at = present.position(|(slot, _)| slot.number == leader.number);
        at.context("the leader is not a member")
    }

    fn make_leader_leave(&mut self) -> Result<()> {
        let leader = self.leader_position()?;
        self.make_member_leave(leader)
    }

    fn remove_leader(&mut self) -> Result<()> {
        let leader = self.leader_position()?;
        self.remove_member(leader)
    }

    /// Kills all nodes at once, and restarts them with the same arguments.
    fn restart_all(&mut self) -> Result<()> {
        self.timeline.start_phase("all are killed and started");
        self.timeline.record_outage();
        for (slot, _) in &self.current_members {
            slot.signal(Signal::KILL)?;
        }
        for (slot, _) in &self.current_members {
            slot.kill()?;
        }
        for (slot, _) in &self.current_members {
            self.replicas.start(slot, &[])?;
        }
        for (slot, id) in &self.current_members {
            let now = self.replicas.wait_running(slot)?;
            ensure!(now == *id, "node {id} came back as node {now}");
        }
        self.replicas.wait_leader()?;
        self.expect_all_voters()
    }

    /// Waits until the cluster has the expected members and can tolerate the failure of any minority of them.
    fn expect_full_tolerance(&self) -> Result<()> {
        self.timeline.start_phase("end");
        let ids = self.member_ids();
        let tolerance = (ids.len() as u64 - 1) / 2;
        let what = format!("a fault tolerance of {tolerance}");
        let members = self.replicas;
        members.wait_stable_membership(&what, |all| {
            all.ids() == ids && all.tolerance == Some(tolerance)
        })?;
        Ok(())
    }
}
