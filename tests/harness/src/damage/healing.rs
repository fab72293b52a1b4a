//! Flips one bit at a time in the log or the snapshot of a running node, and waits until the damage is gone.
//!
//! In some rounds, the leader is damaged just before an empty node needs its data. In others, the damaged node is
//! killed after it has healed, and must start again.

use std::sync::Arc;

use anyhow::{Context as _, Result};

use super::flip::{self, Region};
use super::{count_open_deleted_files, read_metrics, verify};
use crate::random::Random;
use crate::replicas::cluster::Replicas;
use crate::replicas::marks::with_exactly_once_load;
use crate::replicas::protocol::{Membership, Request};
use crate::replicas::slot::Slot;
use crate::report::{MAX_EXTRA_ROUNDS, Report};

/// A pass of the check begins every half second. Ordinary snapshots are rarer, so most flips need healing.
const ARGS: &str = "--log --check-bytes-per-second 67108864 --every-entries 2000 --margin 100";
/// The rounds cycle through these kinds.
const ROUNDS: [Round; 5] = [
    Round::Flip,
    Round::Replace,
    Round::Restart,
    Round::Flip,
    Round::Flip,
];
const TARGET_PAUSE_MS: f64 = 2000.0;
const MAX_PAUSE_MS: f64 = 5000.0;

/// The nodes of a scenario, and how they are damaged.
pub(super) struct Setup {
    name: &'static str,
    args: &'static str,
    damages_log: bool,
    /// The minimum number of flips in the long and the short form of the test.
    flips: (u64, u64),
}

pub(super) const SEGMENTS: Setup = Setup {
    name: "segments",
    args: "--store segments",
    damages_log: true,
    flips: (200, 6),
};
pub(super) const SQLITE: Setup = Setup {
    name: "sqlite",
    args: "--store segments --database sqlite",
    damages_log: true,
    flips: (20, 3),
};
pub(super) const ROCKSDB: Setup = Setup {
    name: "rocksdb",
    args: "--store rocksdb",
    damages_log: false,
    flips: (15, 2),
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    Flip,
    Replace,
    Restart,
}

pub(super) fn run(report: &mut Report, mut random: Random, setup: &Setup) -> Result<()> {
    let args: Vec<_> = ARGS.split(' ').chain(setup.args.split(' ')).collect();
    let replicas = Replicas::new(&report.dir().join("nodes"), &args)?;
    replicas.start_first_node()?;
    for _ in 0..2 {
        replicas.wait_running(&*replicas.join(&[])?)?;
    }
    wait_three_voters(&replicas)?;
    for slot in replicas.running() {
        replicas.retry_request(&slot, &Request::Snapshot)?;
    }
    let min_flips = report.full_or_quick(setup.flips.0, setup.flips.1);
    let min_healed = min_flips * 2 / 3;
    let mut flips = 0;
    let mut healed = 0;
    let mut replacements = 0;
    let mut restarts = 0;
    let stats = with_exactly_once_load(&replicas, &mut random, |timeline, random| {
        let numbers = 1..=min_flips + MAX_EXTRA_ROUNDS;
        for (number, round) in numbers.zip(ROUNDS.into_iter().cycle()) {
            if flips >= min_flips && healed >= min_healed {
                break;
            }
            flips += 1;
            timeline.start_phase(&format!("round {number} ({round:?})"));
            let in_log = setup.damages_log && number % 3 != 0;
            let empty = if round == Round::Replace {
                Some(replace_follower(&replicas)?)
            } else {
                None
            };
            let flip = Flip::inject(&replicas, round, in_log, random)?;
            report.print_progress(&format!("{number}, {round:?}: {}", flip.description));
            if let Some(empty) = empty {
                wait_caught_up(&replicas, &empty)?;
                replacements += 1;
            }
            if flip.wait_gone(&replicas)? {
                healed += 1;
            } else {
                report.print_progress("an ordinary snapshot has removed the damage");
            }
            if round == Round::Restart {
                flip.slot.kill()?;
                verify(&flip.slot)?;
                start(&replicas, &flip.slot)?;
                wait_caught_up(&replicas, &flip.slot)?;
                restarts += 1;
            }
        }
        timeline.wait_for_responses(&replicas, flips)
    })?;
    let mut handovers = 0;
    for slot in replicas.ids().map(|id| replicas.replica(id)) {
        read_metrics(&slot, [])?;
        slot.kill()?;
        verify(&slot)?;
        handovers += slot.read_log().matches("because a follower needs").count();
    }

    let longest = stats
        .longest_gap_per_phase
        .iter()
        .max_by_key(|(_, gap)| *gap);
    let (phase, pause) = longest.context("there is no phase")?;
    report.print_progress(&format!("the longest pause began in {phase}"));
    let figures = &mut report.metrics;
    let name = |what| format!("{}_{what}", setup.name);
    figures.add_without_limit(&name("flips"), flips, "count");
    figures.add_at_least(&name("healed"), healed, "count", min_healed);
    figures.add_without_limit(&name("compacted"), flips - healed, "count");
    figures.add_without_limit(&name("replacements"), replacements, "count");
    figures.add_without_limit(&name("restarts"), restarts, "count");
    figures.add_without_limit(&name("handovers"), handovers, "count");
    figures.add_without_limit(&name("commands"), stats.proposed_count, "count");
    figures.add_exactly(&name("lost"), stats.lost_count, "count", 0);
    figures.add_exactly(&name("twice"), stats.twice, "count", 0);
    let pause = pause.as_millis() as f64;
    figures.add_with_target(
        &name("longest_pause"),
        pause,
        "ms",
        MAX_PAUSE_MS,
        TARGET_PAUSE_MS,
    );
    Ok(())
}

/// A bit that was flipped in the folder of a running node.
struct Flip {
    slot: Arc<Slot>,
    region: Region,
    /// For a flip in the log, an index that no damaged entry exceeds.
    last_index: Option<u64>,
    /// How often the node had found damage before.
    found_before: u64,
    description: String,
}

impl Flip {
    fn inject(
        replicas: &Replicas,
        round: Round,
        in_log: bool,
        random: &mut Random,
    ) -> Result<Self> {
        let leader = replicas.wait_leader()?;
        let slot = match round {
            Round::Replace => Arc::clone(&leader),
            Round::Flip | Round::Restart => replicas.replica(random.between(1, 3)),
        };
        let [found_before] = read_metrics(&slot, ["raft_damage_found_total"])?;

        // An attempt fails if the node deletes the file meanwhile.
        let (region, place) =
            replicas.wait_until(&format!("a file of {slot} to damage"), || {
                let region = if in_log {
                    let [log_start] = read_metrics(&slot, ["raft_log_start_index"]).ok()?;
                    let frames = flip::needed_frames(&slot.data_dir, log_start).ok()?;
                    frames
                        .get(random.below(frames.len() as u64) as usize)?
                        .region
                        .clone()
                } else {
                    flip::snapshot_region(&slot.data_dir, random).ok()?
                };
                let place = region.flip_bit(random).ok()?;
                Some((region, place))
            })?;

        let last_index = slot.status()?.last_index;
        let role = if slot.number == leader.number {
            "leader"
        } else {
            "follower"
        };
        Ok(Self {
            description: format!("{slot} ({role}), {place}"),
            slot,
            region,
            last_index: in_log.then_some(last_index),
            found_before,
        })
    }

    /// Waits until the node no longer needs the damaged bytes, and returns whether it has found the damage.
    fn wait_gone(&self, replicas: &Replicas) -> Result<bool> {
        let poll = || {
            let is_deleted = !self.region.file.exists();
            let names = [
                "raft_damaged",
                "raft_damage_found_total",
                "raft_log_start_index",
            ];
            let [damaged, found, log_start] = read_metrics(&self.slot, names)?;
            let is_found = found > self.found_before;
            let is_compacted = !is_found && self.last_index.is_some_and(|last| last <= log_start);
            // The node still needs the frames of its newest segment after their entries are compacted. It can
            // also find the damage during the verification.
            let is_harmless = is_compacted
                && verify(&self.slot).is_ok()
                && read_metrics(&self.slot, ["raft_damage_found_total"])? == [found];
            let is_gone = damaged == 0 && (is_deleted || is_harmless);
            Ok((is_gone && count_open_deleted_files(&self.slot)? == 0).then_some(is_found))
        };
        let what = format!("the repair of {}", self.description);
        replicas.wait_until(&what, || poll().transpose())?
    }
}

/// Empties and starts a follower, and returns as soon as the leader has admitted it. The admission takes longer than a
/// pass of the check. If the leader were damaged earlier, it would heal before it reads anything for the new node.
fn replace_follower(replicas: &Replicas) -> Result<Arc<Slot>> {
    let before = replicas
        .wait_stable_membership("the members", |_| true)?
        .ids();
    let follower = replicas.find_follower()?;
    follower.kill()?;
    follower.delete_data_dir()?;
    start(replicas, &follower)?;
    replicas.wait_until("a new member", || {
        (!replicas.membership().ok()?.ids().is_subset(&before)).then_some(())
    })?;
    Ok(follower)
}

/// Starts a node that joins or resumes.
fn start(replicas: &Replicas, slot: &Slot) -> Result<()> {
    replicas.start_with_args(slot, &["--join", &replicas.running_addresses()])
}

/// Waits until a node votes and has caught up.
fn wait_caught_up(replicas: &Replicas, slot: &Slot) -> Result<()> {
    replicas.wait_voter(slot)?;
    wait_three_voters(replicas)?;
    let commit = replicas.wait_leader()?.status()?.commit;
    replicas.wait_status(slot, "to catch up", |status| status.applied >= commit)?;
    Ok(())
}

fn wait_three_voters(replicas: &Replicas) -> Result<()> {
    let is_complete =
        |all: &Membership| all.members.len() == 3 && all.members.iter().all(|member| member.votes);
    replicas
        .wait_stable_membership("three voters", is_complete)
        .map(drop)
}
