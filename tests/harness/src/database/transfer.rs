//! A node without data joins a cluster whose log was compacted by checkpoints. The transfer is interrupted three times
//! in quick succession. This must cost the leader one full snapshot, and must cause no election.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;

use super::{Scenario, TOOK_FULL_SNAPSHOT, count_in_log, tables, wait_applied, wait_compacted};
use crate::catchup::{bytes_sent_by_connection, reset_connections};
use crate::replicas::client::propose;
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::load::{BackgroundLoad, Workload};
use crate::replicas::machine::Command;
use crate::replicas::program::Database;
use crate::replicas::protocol::ProposalKey;
use crate::report::Report;

const INTERRUPTION_COUNT: u64 = 3;
/// The transfer is interrupted whenever this many more bytes were sent, which takes half a second.
const BYTES_PER_INTERRUPTION: u64 = 1 << 20;
const STATE_MIB: u32 = 10;
/// The election timeout is long, so that a busy machine causes no election.
const ARGS: &str =
    "--every-entries 50 --margin 1 --snapshot-bytes-per-s 2097152 --election-timeout-ms 3000";
const WORKLOAD: Workload = Workload::new(4, Duration::from_millis(2));

pub(super) fn run(report: &mut Report, database: Database, scenario: Scenario) -> Result<()> {
    if let Err(why) = bytes_sent_by_connection(1) {
        report.record_skip(&format!("interrupting a transfer: {why:#}"));
        return Ok(());
    }
    let mut args = vec!["--database", database.name()];
    args.extend(ARGS.split(' '));
    let replicas = Replicas::new(&report.dir().join("nodes"), &args)?;
    let leader = replicas.start_first_node()?;
    let second = replicas.join(&[])?;
    replicas.wait_running(&second)?;
    let receiver = replicas.add(&["--join", &replicas.running_addresses()])?;
    if scenario == Scenario::Emptied {
        replicas.start(&receiver, &[])?;
        replicas.wait_voter(&receiver)?;
        replicas.wait_voter(&second)?;
    }
    let fill = Command::Fill {
        chunks: STATE_MIB,
        seed: report.seed,
    };
    let (filled, _) = propose(&leader.link, &fill, ProposalKey::Node, WAIT_TIMEOUT)?;
    // A follower that lags would also cause a full snapshot.
    replicas.wait_all_applied(WAIT_TIMEOUT)?;
    let mut load = Some(BackgroundLoad::start(&replicas, &[1, 2], &WORKLOAD));
    wait_compacted(&replicas, filled)?;
    if scenario == Scenario::Emptied {
        receiver.kill()?;
        receiver.delete_data_dir()?;
    } else {
        load = None;
        replicas.wait_all_applied(WAIT_TIMEOUT)?;
    }

    let before = leader.status()?;
    replicas.start(&receiver, &[])?;
    let port = receiver.address.port();
    // This map keeps the last count of a connection that has been closed.
    let mut sent = BTreeMap::new();
    for number in 1..=INTERRUPTION_COUNT {
        let wanted = sent.values().sum::<u64>() + BYTES_PER_INTERRUPTION;
        replicas.wait_until(&format!("{number} MiB of the snapshot"), || {
            sent.extend(bytes_sent_by_connection(port).ok()?);
            (sent.values().sum::<u64>() >= wanted).then_some(())
        })?;
        reset_connections(port)?;
    }
    wait_applied(&replicas, &receiver, before.commit)?;
    wait_applied(&replicas, &receiver, leader.status()?.commit)?;
    replicas.wait_voter(&receiver)?;
    let name = if load.is_some() { "emptied" } else { "late" };
    let committed = load.map_or(0, |load| load.take_stats().committed.len());
    report.print_progress(&format!(
        "caught up; clients committed {committed} commands"
    ));

    let metrics = leader.link.metrics()?;
    let broken = metrics
        .get("raft_snapshots_total{event=\"not_sent\"}")
        .copied()
        .unwrap_or(0);
    let snapshots = count_in_log(&leader, TOOK_FULL_SNAPSHOT);
    let elections = leader.status()?.term - before.term;
    let figures = &mut report.metrics;
    figures.add_at_least(
        &format!("{name}_breaks"),
        broken,
        "count",
        INTERRUPTION_COUNT,
    );
    figures.add_exactly(&format!("{name}_full_snapshots"), snapshots, "count", 1);
    figures.add_exactly(&format!("{name}_elections"), elections, "elections", 0);
    tables::compare_and_stop(report, &replicas, database)
}
