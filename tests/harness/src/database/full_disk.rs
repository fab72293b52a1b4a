//! One node's disk fills up inside a typed command that ignores SQLite's error. That node must stop. If it continued, or
//! refused the command, its database would differ from the others.

use std::fs;

use anyhow::{Result, ensure};

use super::tables;
use crate::crash::mounts;
use crate::replicas::client::Session;
use crate::replicas::cluster::{Network, Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::{Command, Response};
use crate::replicas::program::Database;
use crate::replicas::protocol::{Reply, Request};
use crate::report::Report;

const DISK_BYTES: u64 = 512 << 20;
/// This free space is enough for the log, but not for [`INSERT`].
const FREE_BYTES: u64 = 3 << 20;
const INSERT: &str =
    "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 60)
    INSERT INTO items SELECT i, zeroblob(100000) FROM n";

pub(super) fn run(report: &mut Report) -> Result<()> {
    if let Some(missing) = mounts::unavailable_reason(false) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    let args = ["--database", "sqlite", "--store", "segments"];
    let replicas =
        Replicas::with_three_nodes(&report.dir().join("nodes"), &args, Network::Loopback)?;
    let victim = replicas.replica(1);
    let other = replicas.replica(2);
    fs::create_dir(&victim.data_dir)?;
    let disk = mounts::mount_tmpfs(&victim.data_dir, DISK_BYTES)?;
    replicas.start_all()?;
    let session = Session::open(&replicas.clients(), WAIT_TIMEOUT)?;
    replicas.wait_all_applied(WAIT_TIMEOUT)?;
    disk.set_free_bytes(FREE_BYTES)?;

    let sequence = session.reserve();
    let proposal = Request::Propose {
        command: Command::SqlIgnoringErrors(INSERT.to_owned()),
        name: sequence.to_id(),
        timeout_ms: 10_000,
    };
    // The victim's caller may learn the outcome from the leader, or not at all. It must not be told of a refusal.
    let first = victim.link.call(proposal.clone(), WAIT_TIMEOUT);
    ensure!(
        !format!("{first:?}").contains("for_certain: true"),
        "{victim} answers {first:?}"
    );
    let failure = replicas.wait_until(&format!("{victim} to stop"), || {
        victim.link.status().ok()?.failure
    })?;
    let cause = "database or disk is full";
    ensure!(
        victim
            .read_log()
            .contains(&format!("ignores the error: {cause}"))
            && failure.contains("full"),
        "{victim} has not stopped because the command met a full disk: {failure}"
    );
    report.print_progress(&format!("{victim} has stopped: {failure}"));
    let applied = replicas.retry_request(&other, &proposal)?;
    ensure!(
        matches!(
            applied,
            Reply::Applied {
                response: Response::Done,
                ..
            }
        ),
        "{other} answers {applied:?}"
    );

    victim.kill()?;
    disk.resize(DISK_BYTES)?;
    replicas.start_and_wait(&victim)?;
    let again = replicas.retry_request(&victim, &proposal)?;
    ensure!(
        again == applied,
        "{victim} answers {again:?}, but {other} has answered {applied:?}"
    );
    tables::expect_on_all(
        &replicas,
        "SELECT printf('%d', sum(length(value))) FROM items",
        "6000000",
    )?;
    tables::compare_and_stop(report, &replicas, Database::Sqlite)
}
