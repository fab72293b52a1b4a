//! Compares the application's tables of all nodes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use processes::command;

use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::FnvHasher;
use crate::replicas::program::Database;
use crate::replicas::protocol::{Reply, Request};
use crate::replicas::slot::Slot;
use crate::report::Report;

/// Checks that all nodes have the same rows, and kills them. SQLite's files are then also compared by `sqlite3`.
pub(super) fn compare_and_stop(
    report: &mut Report,
    replicas: &Replicas,
    database: Database,
) -> Result<()> {
    replicas.wait_all_applied(WAIT_TIMEOUT)?;
    let slots = replicas.running();
    ensure!(slots.len() == 3, "only {} nodes are running", slots.len());

    let hash = |slot: &Slot| slot.link.call_u64(Request::BulkHash, WAIT_TIMEOUT);
    let hashes = slots
        .iter()
        .map(|slot| hash(slot))
        .collect::<Result<Vec<_>, _>>()?;
    ensure!(
        hashes.iter().all(|hash| *hash == hashes[0]),
        "the nodes have different rows, with the hashes {hashes:?}"
    );

    slots.iter().try_for_each(|slot| slot.kill())?;
    if database != Database::Sqlite {
        return Ok(());
    }
    if command("sqlite3").arg("-version").output().is_err() {
        report.record_skip("comparing the files needs the program sqlite3");
        return Ok(());
    }

    let dumps = slots
        .iter()
        .map(|slot| summarize_with_sqlite3(slot))
        .collect::<Result<Vec<_>>>()?;
    let (rows, _) = dumps[0];
    ensure!(
        rows > 0 && dumps.iter().all(|dump| *dump == dumps[0]),
        "sqlite3 finds different or empty tables; their rows and hashes are {dumps:?}"
    );
    report.print_progress(&format!("sqlite3 finds the same {rows} rows on all nodes"));
    Ok(())
}

/// Runs a query in SQLite on one node. Its result must be a single text.
pub(super) fn query(replicas: &Replicas, slot: &Slot, sql: &str) -> Result<String> {
    match replicas.retry_request(slot, &Request::Query(sql.to_owned()))? {
        Reply::Text(text) => Ok(text),
        other => bail!("{slot} answers a query with {other:?}"),
    }
}

/// Checks that a query in SQLite has the result `expected` on all running nodes.
pub(super) fn expect_on_all(replicas: &Replicas, sql: &str, expected: &str) -> Result<()> {
    for slot in replicas.running() {
        let text = query(replicas, &slot, sql)?;
        ensure!(
            text == expected,
            "on {slot}, the result of {sql} is {text:.500}, not {expected:.500}"
        );
    }
    Ok(())
}

/// Checks that a query in SQLite has the same result on all running nodes.
pub(super) fn expect_equal(replicas: &Replicas, sql: &str) -> Result<()> {
    let leader = replicas.wait_leader()?;
    expect_on_all(replicas, sql, &query(replicas, &leader, sql)?)
}

/// Checks the integrity of a stopped node's database, and returns the number and the hash of the application's rows.
fn summarize_with_sqlite3(slot: &Slot) -> Result<(usize, u64)> {
    let sql = "PRAGMA integrity_check; SELECT key, hex(value) FROM items ORDER BY key";
    let output = sqlite3(&database_file(slot)?, sql)?;
    let rows = output.strip_prefix("ok\n");
    let rows =
        rows.with_context(|| format!("sqlite3 rejects the database of {slot}: {output:.500}"))?;
    Ok((rows.lines().count(), FnvHasher::hash_bytes(rows.as_bytes())))
}

/// Returns the path of a node's current SQLite database.
pub(crate) fn database_file(slot: &Slot) -> Result<PathBuf> {
    let state = slot.data_dir.join("state");
    let newest = fs::read_dir(&state)?
        .flatten()
        .filter_map(|folder| folder.file_name().to_str()?.parse::<u64>().ok())
        .max()
        .context("the node has no database")?;
    Ok(state.join(newest.to_string()).join("db"))
}

/// Runs `sql` with the program `sqlite3`, and returns its output.
pub(crate) fn sqlite3(file: &Path, sql: &str) -> Result<String> {
    let mut sqlite3 = command("sqlite3");
    sqlite3.args(["-init", "/dev/null", "-bail", "-cmd", ".timeout 50000"]);
    sqlite3.arg(file).arg(sql);
    let ended = processes::run("sqlite3", sqlite3, WAIT_TIMEOUT)?;
    ensure!(
        ended.status.success(),
        "sqlite3 fails on {}: {}",
        file.display(),
        ended.stderr
    );
    Ok(ended.stdout)
}
