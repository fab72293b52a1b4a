//! Tests that no acknowledged message is lost when three nodes under load are killed. Each round kills (-9) and
//! restarts a random node, the leader, two nodes, or all three.
//!
//! The nodes use different stores, unless one is chosen.
//!
//! Each process receives messages at its own rate. In one round out of six, the leader is first paused (SIGSTOP) long
//! enough that it may be replaced. It then resumes, so that a live node reports refusals and unknown outcomes.
//!
//! A round ends when every node has acknowledged a message sent after the restart. One round out of six does not wait
//! for that, so that the next kill happens during recovery.
//!
//! Some rounds isolate the leader before they kill it. On one machine, the followers otherwise still receive what the
//! leader has sent, so random kills would miss a leader that commits unreplicated entries.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::Signal;
use raft_storage::StoreKind;
use test_support::{TIMEOUT, free_ports};

use crate::chat::audit::AuditResult;
use crate::chat::cluster::Cluster;
use crate::chat::under_load::LoadedCluster;
use crate::programs;
use crate::random::Random;
use crate::report::{self, Report, RunOptions};

/// The check for lost messages proves nothing without acknowledged messages.
const MIN_ACKS_PER_ROUND: usize = 50;
const MAX_RECOVERY_MS: u128 = 20_000;

pub(crate) fn run_kill_test(
    stores: &[StoreKind],
    rounds: Option<u64>,
    options: RunOptions,
) -> Result<bool> {
    report::run("kill", options, |report| {
        test_kills(
            report,
            stores,
            rounds.unwrap_or(report.full_or_quick(50, 5)),
        )
    })
}

fn test_kills(report: &mut Report, stores: &[StoreKind], rounds: u64) -> Result<()> {
    let mut cluster = Cluster::new(&programs::demo_chat_path()?, &report.dir(), &free_ports(3)?)?;
    // The seed decides which store the majority of the nodes use.
    let stores = stores.iter().cycle().skip(report.seed as usize % 2);
    for (id, store) in cluster.ids().into_iter().zip(stores) {
        cluster.node_args_mut(id)?.extra_args = vec![format!("--store={store}")];
        report.print_progress(&format!("node {id} uses {store}"));
    }
    let mut done = 0;
    let run = KillTest::start(&mut cluster, report.seed);
    let found = run.and_then(|run| run.run_rounds(rounds, &mut done));
    let (found, slowest) = found.with_context(|| {
        cluster.write_statuses();
        format!("round {} of {rounds}", done + 1)
    })?;
    found.add_to_report(report);
    let figures = &mut report.metrics;
    figures.add_without_limit("acks", found.acks, "count");
    figures.add_at_most(
        "recovery_worst_ms",
        slowest.as_millis(),
        "ms",
        MAX_RECOVERY_MS,
    );
    Ok(())
}

struct KillTest<'a> {
    cluster: LoadedCluster<'a>,
}

impl<'a> KillTest<'a> {
    fn start(cluster: &'a mut Cluster, seed: u64) -> Result<Self> {
        cluster.start_all()?;
        let load = LoadedCluster::start(cluster, Random::new(seed))?;
        Ok(Self { cluster: load })
    }

    fn sleep_randomly(&mut self, below_ms: u64) {
        thread::sleep(Duration::from_millis(self.cluster.random.below(below_ms)));
    }

    /// Pauses the current leader for up to 1.5 s.
    fn pause_leader(&mut self) {
        let pause = Duration::from_millis(self.cluster.random.below(1500));
        let cluster = &self.cluster.cluster;
        let leader = cluster.wait_leader(Duration::from_millis(1)).ok();
        if let Some(node) = leader.and_then(|id| cluster.node(id).ok()) {
            node.signal(Signal::STOP);
            thread::sleep(pause);
            node.signal(Signal::CONT);
        }
    }

    /// Returns the result of the audit, and the duration of the slowest recovery.
    fn run_rounds(mut self, rounds: u64, done: &mut u64) -> Result<(AuditResult, Duration)> {
        let mut slowest = Duration::ZERO;
        let started = Instant::now();
        for round in 1..=rounds {
            self.sleep_randomly(600);
            // Isolate the leader in an early round, and regularly after that. After a plain kill, the surviving nodes
            // still receive what the leader had sent, which would hide a premature acknowledgement.
            let description = if round % 7 == 2 {
                self.isolate_and_kill_leader()?
            } else {
                self.kill_and_restart()?
            };

            let restarted = Instant::now();
            let skip_recovery = round < rounds && self.cluster.random.below(6) == 0;
            let then = if skip_recovery {
                "did not wait".to_owned()
            } else {
                self.cluster.wait_recovered()?;
                slowest = slowest.max(restarted.elapsed());
                format!("recovered in {} ms", restarted.elapsed().as_millis())
            };

            *done = round;
            println!(
                "kill: round {round:>3} of {rounds}, {:>5.1} s: {description}, {then}; {} sent",
                started.elapsed().as_secs_f64(),
                self.cluster.sent_count(),
            );
        }

        self.cluster
            .wait_for_acks(MIN_ACKS_PER_ROUND * rounds as usize)?;
        Ok((self.cluster.finish()?.finish(), slowest))
    }

    /// Kills random nodes, restarts them, and returns a description for the progress line.
    fn kill_and_restart(&mut self) -> Result<String> {
        if self.cluster.random.below(6) == 0 {
            self.pause_leader();
        }
        let (description, victims) = self.choose_victims()?;
        self.cluster.kill(&victims)?;
        self.sleep_randomly(800);
        for id in &victims {
            self.cluster.restart(*id)?;
        }
        Ok(format!("{description} {victims:?}"))
    }

    /// Pauses the followers and then kills all nodes, so that the followers never read the leader's last messages. The
    /// followers restart first and elect a new leader, so anything acknowledged without a majority is lost.
    fn isolate_and_kill_leader(&mut self) -> Result<String> {
        let leader = self.cluster.cluster.wait_leader(TIMEOUT)?;
        let ids = self.cluster.cluster.ids();
        let others: Vec<_> = ids.iter().copied().filter(|id| *id != leader).collect();
        for id in &others {
            self.cluster.cluster.node(*id)?.signal(Signal::STOP);
        }
        thread::sleep(Duration::from_millis(100));
        self.sleep_randomly(300);
        self.cluster.kill(&ids)?;
        for id in &others {
            self.cluster.restart(*id)?;
        }
        self.cluster.cluster.wait_leader(TIMEOUT)?;
        self.cluster.restart(leader)?;
        Ok(format!(
            "the leader [{leader}] with its followers paused, then all nodes"
        ))
    }

    /// Chooses the nodes to kill. Returns a description and their ids.
    fn choose_victims(&mut self) -> Result<(&'static str, Vec<u64>)> {
        let ids = self.cluster.cluster.ids();
        let any = |random: &mut Random| random.below(ids.len() as u64) + 1;
        Ok(match self.cluster.random.below(20) {
            0..10 => ("a node", vec![any(&mut self.cluster.random)]),
            10..15 => {
                // During a recovery there may be no leader. A random node is then killed instead.
                let leader = self.cluster.cluster.wait_leader(Duration::from_millis(1));
                let other = any(&mut self.cluster.random);
                ("the leader", vec![leader.unwrap_or(other)])
            }
            15..18 => {
                let spared = any(&mut self.cluster.random);
                (
                    "two",
                    ids.iter().copied().filter(|id| *id != spared).collect(),
                )
            }
            _ => ("all", ids.clone()),
        })
    }
}
