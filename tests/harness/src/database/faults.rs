//! Kills nodes and cuts their power under load, while checkpoints, full snapshots and restores are frequent.
//!
//! Each node has its own simulated disk. A fault hits one node, all nodes at once, or a node that is restoring a
//! snapshot. One proposal is recorded before each fault, and its retries must return the first response. With SQLite,
//! further faults hit nodes that are applying a migration.
//!
//! The replicas are compared throughout, and must raise no alarm. At the end, they must find a planted difference.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use processes::lock;
use test_support::wait_for;

use super::migrations::{self, Migrations};
use super::{
    RESTORED, TOOK_CHECKPOINT, TOOK_FULL_SNAPSHOT, count_in_log, has_applied, tables, wait_applied,
    wait_compacted,
};
use crate::crash::disk::ROOT_INODE;
use crate::crash::mounts;
use crate::crash::replica::MountedReplica;
use crate::random::Random;
use crate::replicas::client::Session;
use crate::replicas::cluster::{Network, Replicas, WAIT_TIMEOUT};
use crate::replicas::comparisons::{self, EQUAL};
use crate::replicas::machine::Command;
use crate::replicas::marks::with_exactly_once_load;
use crate::replicas::program::Database;
use crate::replicas::protocol::{Reply, Request};
use crate::replicas::slot::Slot;
use crate::report::{MAX_EXTRA_ROUNDS, Report};

/// The pause must outlast Raft's delay after failed transfers. Otherwise a checkpoint replaces each full snapshot before
/// it is sent.
const ARGS: &str = "--every-entries 20 --margin 0 --snapshot-pause-ms 1000 --compare-every-ms 1000";
/// A power loss comes within this many calls that change or sync the disk.
const MAX_CALLS_TO_POWER_LOSS: u64 = 30;
/// Faults interrupt most comparisons, so the test waits for a complete comparison after this many rounds.
const ROUNDS_PER_AGREEMENT: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    PowerLoss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    OneNode,
    RestoringNode,
    AllNodes,
}

/// The rounds of each kind of fault cycle through these targets.
const TARGETS: [Target; 3] = [Target::AllNodes, Target::RestoringNode, Target::OneNode];

/// The number of rounds with one kind of fault, and how many of them interrupted a restore or a migration.
#[derive(Clone, Copy, Debug, Default)]
struct FaultCount {
    all: u64,
    in_restore: u64,
    in_migration: u64,
}

pub(super) fn run(
    report: &mut Report,
    mut random: Random,
    database: Database,
    ignore_sync: bool,
) -> Result<()> {
    if let Some(missing) = mounts::unavailable_reason(true) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    let mut args = vec!["--database", database.name()];
    args.extend(ARGS.split(' '));
    if ignore_sync {
        args.push("--ignore-sync");
    }
    let folder = report.dir().join("nodes");
    let replicas = Replicas::with_three_nodes(&folder, &args, Network::Loopback)?;
    let nodes = replicas
        .ids()
        .map(|id| MountedReplica::mount(replicas.replica(id)))
        .collect::<Result<Vec<_>>>()?;
    replicas.start_all()?;
    let session = Session::open(&replicas.clients(), WAIT_TIMEOUT)?;
    // While the first sequence number is reserved, the cluster must keep all responses of the session.
    let _first = session.reserve();
    let mut test = FaultTest {
        replicas: &replicas,
        session: &session,
        nodes,
        recorded: Vec::new(),
        counts: Default::default(),
    };
    let seed = report.seed;
    test.record_proposal(Command::Fill { chunks: 1, seed })?;
    let has_sql = database == Database::Sqlite;
    let mut migrations = has_sql.then(|| Migrations::start(&replicas)).transpose()?;
    let (kills, losses) = report.full_or_quick((100, 30), (3, 3));
    let stats = with_exactly_once_load(&replicas, &mut random, |timeline, random| {
        for round in 0..kills + losses {
            // Spread the power losses evenly among the kills.
            let is_loss = round * losses % (kills + losses) < losses;
            let fault = if is_loss {
                Fault::PowerLoss
            } else {
                Fault::Kill
            };
            let target = TARGETS[test.counts[fault as usize].all as usize % TARGETS.len()];
            test.run_round(report, fault, target, random)?;
            if (round + 1) % ROUNDS_PER_AGREEMENT == 0 {
                wait_for_agreement(&replicas)?;
            }
        }
        for fault in [Fault::Kill, Fault::PowerLoss] {
            for _ in 0..MAX_EXTRA_ROUNDS {
                if test.counts[fault as usize].in_restore == 0 {
                    test.run_round(report, fault, Target::RestoringNode, random)?;
                }
            }
            let Some(migrations) = &mut migrations else {
                continue;
            };
            let rounds = report.full_or_quick(10, 1);
            for round in 0..rounds + MAX_EXTRA_ROUNDS {
                if round < rounds || test.counts[fault as usize].in_migration == 0 {
                    test.interrupt_migration(report, migrations, fault, random)?;
                }
            }
        }
        timeline.wait_for_responses(&replicas, 10 * kills)
    })?;
    for node in &test.nodes {
        test.expect_first_responses(&node.slot, &test.recorded)?;
        let counter = Request::Counter { stale: false };
        let counter = replicas.retry_request(&node.slot, &counter)?;
        let added = Reply::Value(test.recorded.len() as u64 - 1);
        ensure!(
            counter == added,
            "the counter is {counter:?}, not {added:?}"
        );
    }
    if let Some(migrations) = &migrations {
        migrations.check_rows()?;
    }
    let agreements = comparisons::count(&replicas, EQUAL);
    wait_for_agreement(&replicas)?;
    test.find_planted_difference(&mut random)?;
    tables::compare_and_stop(report, &replicas, database)?;

    let figures = &mut report.metrics;
    let [killed, lost_power] = test.counts;
    figures.add_at_least(
        "agreements",
        agreements,
        "count",
        (kills + losses) / ROUNDS_PER_AGREEMENT,
    );
    figures.add_at_least("kills", killed.all, "count", kills);
    figures.add_at_least("kills_in_restores", killed.in_restore, "count", 1);
    figures.add_at_least("power_losses", lost_power.all, "count", losses);
    figures.add_at_least(
        "power_losses_in_restores",
        lost_power.in_restore,
        "count",
        1,
    );
    if has_sql {
        figures.add_at_least("kills_in_migrations", killed.in_migration, "count", 1);
        figures.add_at_least(
            "power_losses_in_migrations",
            lost_power.in_migration,
            "count",
            1,
        );
    }
    for (name, line) in [
        ("checkpoints", TOOK_CHECKPOINT),
        ("full_snapshots", TOOK_FULL_SNAPSHOT),
    ] {
        let counts = test.nodes.iter().map(|node| count_in_log(&node.slot, line));
        figures.add_at_least(name, counts.sum::<u64>(), "count", 2);
    }
    // A restore that a fault has interrupted is repeated at the start, with another log line.
    let lines = [RESTORED, "replacing it with the snapshot"];
    let restores = test
        .nodes
        .iter()
        .flat_map(|node| lines.map(|line| count_in_log(&node.slot, line)));
    figures.add_at_least("restores", restores.sum::<u64>(), "count", 2);
    figures.add_without_limit("commands", stats.proposed_count, "count");
    figures.add_exactly("lost", stats.lost_count, "count", 0);
    figures.add_exactly("twice", stats.twice, "count", 0);
    Ok(())
}

fn wait_for_agreement(replicas: &Replicas) -> Result<()> {
    let agreed = comparisons::wait_for_next(replicas, EQUAL);
    comparisons::expect_no_alarm(replicas).and(agreed)
}

/// Whether the node's disk has the folder into which a snapshot is restored.
fn has_partial_database(node: &MountedReplica) -> bool {
    let disk = lock(&node.disk);
    let state = disk.lookup(ROOT_INODE, "state");
    let names = state.and_then(|state| disk.list_folder(state));
    names.is_ok_and(|names| names.iter().any(|(name, _)| name.ends_with(".part")))
}

struct FaultTest<'a> {
    replicas: &'a Replicas,
    session: &'a Session,
    nodes: Vec<MountedReplica>,
    /// The recorded proposals, each with its first response.
    recorded: Vec<(Request, Reply)>,
    /// The counts for each [`Fault`].
    counts: [FaultCount; 2],
}

impl FaultTest<'_> {
    /// Injects one fault, restarts the nodes that it has hit, and waits until they have caught up.
    fn run_round(
        &mut self,
        report: &Report,
        fault: Fault,
        target: Target,
        random: &mut Random,
    ) -> Result<()> {
        self.record_proposal(Command::Add(1))?;

        let one = random.below(3) as usize;
        let victims = match target {
            Target::AllNodes => 0..3,
            Target::OneNode | Target::RestoringNode => one..one + 1,
        };
        let restores_before = match target {
            Target::RestoringNode => self.start_restore(&self.nodes[one])?,
            Target::OneNode | Target::AllNodes => {
                thread::sleep(Duration::from_millis(random.below(200)));
                None
            }
        };
        inject(fault, &self.nodes[victims.clone()], random)?;

        let restores = || count_in_log(&self.nodes[one].slot, RESTORED);
        let in_restore = restores_before.is_some_and(|before| before == restores());
        let count = &mut self.counts[fault as usize];
        count.all += 1;
        count.in_restore += u64::from(in_restore);

        let mut what = format!("{fault:?} {}, {target:?}", count.all);
        for node in &mut self.nodes[victims.clone()] {
            what += &format!("; {}", node.slot);
            if in_restore {
                what += " during a restore";
            }
            if fault == Fault::PowerLoss {
                what += &format!(" ({})", node.lose_unsynced_data(random)?);
            }
            self.replicas.start(&node.slot, &[])?;
        }
        report.print_progress(&what);

        let newest = &self.recorded[self.recorded.len() - 1..];
        let Reply::Applied { index, .. } = newest[0].1 else {
            bail!("a proposal was answered with {:?}", newest[0].1);
        };
        for node in &self.nodes {
            wait_applied(self.replicas, &node.slot, index)?;
        }
        self.nodes[victims]
            .iter()
            .try_for_each(|node| self.expect_first_responses(&node.slot, newest))
    }

    /// Injects one fault into one node or all nodes, in the middle of a new migration or around its commit.
    fn interrupt_migration(
        &mut self,
        report: &Report,
        migrations: &mut Migrations<'_>,
        fault: Fault,
        random: &mut Random,
    ) -> Result<()> {
        let count = &mut self.counts[fault as usize];
        // Each fault is aimed at the middle of the migration and at all nodes, until one fault has hit the middle of a
        // migration.
        let is_first = count.in_migration == 0;
        let one = random.below(3) as usize;
        let victims = if is_first || random.below(2) == 0 {
            0..3
        } else {
            one..one + 1
        };

        let caller = migrations.begin_next(&self.nodes[one].slot)?;
        if is_first || random.below(2) == 0 {
            for node in &self.nodes[victims.clone()] {
                if fault == Fault::PowerLoss {
                    lock(&node.disk).power_off();
                }
                node.slot.kill()?;
            }
        } else {
            thread::sleep(migrations::PAUSE);
            inject(fault, &self.nodes[victims.clone()], random)?;
        }

        let in_migration = migrations.is_paused(&self.nodes[one].slot);
        count.all += 1;
        count.in_migration += u64::from(in_migration);

        let moment = if in_migration {
            "during"
        } else {
            "at the end of"
        };
        let mut what = format!("{fault:?} {}, {moment} a migration", count.all);
        for node in &mut self.nodes[victims] {
            what += &format!("; {}", node.slot);
            if fault == Fault::PowerLoss {
                what += &format!(" ({})", node.lose_unsynced_data(random)?);
            }
            self.replicas.start(&node.slot, &[])?;
        }
        report.print_progress(&what);

        caller
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        migrations.finish()
    }

    /// Keeps `node` offline until it needs a snapshot, and starts it. Returns as soon as the node restores a snapshot.
    /// The result is the number of restores that the node has completed before. Returns `None` if the restore ended
    /// before it was noticed.
    fn start_restore(&self, node: &MountedReplica) -> Result<Option<u64>> {
        node.slot.kill()?;
        let needed = self.replicas.wait_leader()?.status()?.last_index + 1;
        wait_compacted(self.replicas, needed)?;
        let before = count_in_log(&node.slot, RESTORED);
        self.replicas.start(&node.slot, &[])?;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            // A restore can take less time than a request for the status, so the disk is checked more often.
            for _ in 0..100 {
                if has_partial_database(node) {
                    return Ok(Some(before));
                }
                thread::sleep(Duration::from_millis(1));
            }
            if has_applied(&node.slot, needed)? {
                return Ok(None);
            }
        }
        bail!("{} restores nothing:\n{}", node.slot, node.slot.log_tail())
    }

    /// Adds a row on one node, without changing a response. Only that node may rebuild its state after a decision.
    fn find_planted_difference(&mut self, random: &mut Random) -> Result<()> {
        let victim = self.replicas.replica(1 + random.below(3));
        self.replicas.retry_request(&victim, &Request::Flip)?;
        self.record_proposal(Command::Add(0))?;
        self.replicas.wait_until(&format!("{victim} to warn"), || {
            (*victim.link.metrics().ok()?.get("raft_replicas_differ")? == 1).then_some(())
        })?;
        comparisons::trust(self.replicas, &self.replicas.replica(victim.number % 3 + 1))?;
        comparisons::wait_rebuilt(self.replicas, &victim)?;
        comparisons::wait_for_next(self.replicas, EQUAL)?;
        let files: Vec<_> = self
            .nodes
            .iter()
            .flat_map(|node| comparisons::states_set_aside(&node.slot))
            .collect();
        ensure!(
            files.len() == 1,
            "only {victim} differed, but {files:?} were set aside"
        );
        Ok(())
    }

    fn record_proposal(&mut self, command: Command) -> Result<()> {
        let proposal = Request::Propose {
            command,
            name: self.session.reserve().to_id(),
            timeout_ms: 10_000,
        };
        let leader = self.replicas.wait_leader()?;
        let response = self.replicas.retry_request(&leader, &proposal)?;
        self.recorded.push((proposal, response));
        Ok(())
    }

    fn expect_first_responses(&self, slot: &Slot, recorded: &[(Request, Reply)]) -> Result<()> {
        for (proposal, first) in recorded {
            let again = self.replicas.retry_request(slot, proposal)?;
            ensure!(
                again == *first,
                "{slot} answers {proposal:?} with {again:?}, but the first response was {first:?}"
            );
        }
        Ok(())
    }
}

/// Stops `victims` a random moment from now.
fn inject(fault: Fault, victims: &[MountedReplica], random: &mut Random) -> Result<()> {
    match fault {
        Fault::Kill => thread::sleep(Duration::from_millis(random.below(20))),
        Fault::PowerLoss => {
            let first = &victims[random.below(victims.len() as u64) as usize].disk;
            lock(first).power_off_after_calls(random.between(1, MAX_CALLS_TO_POWER_LOSS));
            // If the node is idle, the power is cut without reaching that call.
            wait_for(Duration::from_secs(1), || {
                lock(first).is_powered_off().then_some(())
            });
            victims.iter().for_each(|node| lock(&node.disk).power_off());
        }
    }
    victims.iter().try_for_each(|node| node.slot.kill())
}
