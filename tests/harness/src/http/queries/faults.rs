//! Isolates and kills the nodes of `documents` under a load of merged queries. The history must be linearizable. When
//! the relays deliberately make merged queries stale, the checker must find the violation.

use std::{panic, thread};

use anyhow::{Context as _, Result, bail, ensure};
use processes::Cluster;
use raft_actor::Consistency;

use super::load::Load;
use super::relay::Relay;
use crate::api::linear::{check_history, save_history};
use crate::http::cluster::Program;
use crate::http::eventually;
use crate::http::network::Network;
use crate::linear::{Operation, Outcome};
use crate::random::Random;
use crate::report::{MAX_EXTRA_ROUNDS, Report};

const NODE_COUNT: usize = 3;
/// The minimum number of writes during a fault. It exceeds the writes in flight, so the failed node falls behind.
const WRITES_PER_FAULT: usize = 20;
/// The minimum number of merged requests that an isolated node receives after it has fallen behind.
const REQUESTS_PER_PARTITION: usize = 5;
/// The minimum number of merged queries that each node answers before each fault, and after the last one.
const ANSWERS_PER_NODE: usize = 100;

pub(in crate::http) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    let fault_count = report.full_or_quick(40, 4);
    let history = record_history(
        report,
        "merged",
        Consistency::Linearizable,
        fault_count,
        &mut random,
    )?;
    save_history(report, "merged", &history)?;
    match check_history(report, "merged", &history) {
        Outcome::Linearizable => {}
        Outcome::Violated(violation) => report.record_fault(&violation.to_string()),
        Outcome::Undecided(key, why) => {
            report.record_fault(&format!("register {key} is undecided: {why}"))
        }
    }

    // On a slow machine, the calls can time out before their stale answers arrive.
    for _ in 0..=MAX_EXTRA_ROUNDS {
        let history = record_history(report, "stale", Consistency::Stale, 1, &mut random)?;
        if let Outcome::Violated(violation) = check_history(report, "stale", &history) {
            report.print_progress(&format!("stale read detected, as expected: {violation}"));
            return Ok(());
        }
    }
    bail!("the check does not detect stale answers to merged queries")
}

fn record_history(
    report: &Report,
    name: &str,
    consistency: Consistency,
    fault_count: usize,
    random: &mut Random,
) -> Result<Vec<Operation>> {
    let mut cluster = Program::Documents.cluster(&report.dir().join(name), NODE_COUNT, &[])?;
    let network = Network::install(&mut cluster)?;
    let relays = cluster
        .nodes
        .iter()
        .map(|node| Relay::start(node.http_port, consistency))
        .collect::<Result<Vec<_>>>()?;
    let addresses: Vec<_> = relays.iter().map(|relay| relay.address).collect();

    let load = Load::new(Random::new(random.next_u64()));
    let mut scenario = Scenario {
        cluster: cluster.start_ready()?,
        network,
        relays: &relays,
        load: &load,
    };
    let history = thread::scope(|scope| {
        let clients = scope.spawn(|| load.run(&addresses));
        let injected = scenario.inject_faults(fault_count);
        load.stop();

        let history = clients
            .join()
            .unwrap_or_else(|cause| panic::resume_unwind(cause))?;
        injected.map(|()| history)
    })?;

    let answers: usize = relays
        .iter()
        .map(|relay| relay.counts().merged_answers)
        .sum();
    report.print_progress(&format!(
        "{name}: the nodes have answered {answers} merged queries"
    ));
    Ok(history)
}

struct Scenario<'a> {
    cluster: Cluster,
    network: Network,
    /// The relay of each node.
    relays: &'a [Relay],
    load: &'a Load,
}

impl Scenario<'_> {
    fn inject_faults(&mut self, count: usize) -> Result<()> {
        for round in 0..count {
            self.wait_for_merged_answers()?;

            let leader = self.cluster.leader()?;
            let follower = (leader + 1) % NODE_COUNT;
            match round % 4 {
                0 => self.isolate(leader).context("an isolated leader")?,
                1 => self.kill(leader).context("a killed leader")?,
                2 => self.isolate(follower).context("an isolated follower")?,
                _ => self.kill(follower).context("a killed follower")?,
            }
        }
        self.wait_for_merged_answers()
    }

    fn isolate(&self, place: usize) -> Result<()> {
        self.network.isolate_node(place);
        self.wait_for_writes()?;
        wait_for_increase("merged requests", REQUESTS_PER_PARTITION, || {
            self.relays[place].counts().merged_requests
        })?;

        self.network.heal_partition();
        Ok(())
    }

    fn kill(&mut self, place: usize) -> Result<()> {
        self.cluster.nodes[place].kill()?;
        self.wait_for_writes()?;

        let node = &mut self.cluster.nodes[place];
        node.start()?;
        node.wait_until_ready()
    }

    fn wait_for_writes(&self) -> Result<()> {
        wait_for_increase("writes", WRITES_PER_FAULT, || {
            self.load.acknowledged_writes()
        })
    }

    fn wait_for_merged_answers(&self) -> Result<()> {
        for (id, relay) in (1..).zip(self.relays) {
            let what = format!("node {id} to answer merged queries");
            wait_for_increase(&what, ANSWERS_PER_NODE, || relay.counts().merged_answers)?;
        }
        Ok(())
    }
}

/// Waits until `count` has grown by `increase`. The timeout starts again whenever the count grows.
fn wait_for_increase(what: &str, increase: usize, count: impl Fn() -> usize) -> Result<()> {
    let before = count();
    for reached in 0..increase {
        eventually(what, || {
            ensure!(
                count() > before + reached,
                "there are {reached} of {increase}"
            );
            Ok(())
        })?;
    }
    Ok(())
}
