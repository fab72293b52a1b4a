//! A large database has a large WAL. A kill, a power loss and a full disk must lose nothing of it, and the WAL must give
//! its space back when the disk gets small.
//!
//! A start empties the WAL. So until the WAL is first copied, the size of its file is the size of its content.

use std::fs;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use processes::lock;

use super::{tables, wait_applied};
use crate::crash::mounts;
use crate::crash::replica::MountedReplica;
use crate::random::Random;
use crate::replicas::client::Session;
use crate::replicas::cluster::{Network, Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;
use crate::replicas::program::Database;
use crate::replicas::protocol::{Reply, Request};
use crate::replicas::slot::Slot;
use crate::report::Report;

const MIB: u64 = 1 << 20;
/// A tmpfs takes memory only for its files.
const DISK_BYTES: u64 = 16 << 30;
/// The content of a row, which has 1 MiB. It differs between consecutive versions, so an update changes every page.
const CONTENT: &str = "printf('%.1048576c', char(65 + version % 26))";
const ROWS_PER_COMMAND: u64 = 4;

pub(super) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    if let Some(missing) = mounts::unavailable_reason(true) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    // The WAL is copied at `limit_mib`, which is about half of the database.
    let (rows, large_mib, limit_mib) = report.full_or_quick((400, 96, 128), (112, 40, 48));
    let args = ["--database", "sqlite", "--store", "segments"];
    let replicas =
        Replicas::with_three_nodes(&report.dir().join("nodes"), &args, Network::Loopback)?;
    let (mut mounted, small) = (
        MountedReplica::mount(replicas.replica(1))?,
        replicas.replica(2),
    );
    fs::create_dir(&small.data_dir)?;
    let disk = mounts::mount_tmpfs(&small.data_dir, DISK_BYTES)?;
    replicas.start_all()?;
    let mut table = Table::create(&replicas)?;
    while table.rows < rows {
        table.insert()?;
    }

    let slot = replicas.replica(1);
    table.restart(report, &slot)?;
    table.fill_wal(report, &slot, large_mib, "a kill", Table::update)?;
    table.restart(report, &slot)?;
    let calls_before = lock(&mounted.disk).call_count();
    let updates_before = table.updates;
    table.fill_wal(report, &slot, large_mib, "a power loss", Table::update)?;
    let calls = lock(&mounted.disk).call_count() - calls_before;
    let calls_per_command = calls * ROWS_PER_COMMAND / (table.updates - updates_before);
    lock(&mounted.disk).power_off();
    slot.kill()?;
    report.print_progress(&mounted.lose_unsynced_data(&mut random)?);
    table.restart(report, &slot)?;

    // Two more commands start the copy, which makes a call for each of the 256 pages in a MiB.
    let (mib, fault) = (limit_mib - ROWS_PER_COMMAND, "a power loss in a copy");
    table.fill_wal(report, &slot, mib, fault, Table::update)?;
    let calls = 2 * calls_per_command + random.between(mib * 16, mib * 192);
    lock(&mounted.disk).power_off_after_calls(calls);
    table.update()?;
    table.update()?;
    replicas.wait_until(fault, || lock(&mounted.disk).is_powered_off().then_some(()))?;
    slot.kill()?;
    report.print_progress(&mounted.lose_unsynced_data(&mut random)?);
    table.restart(report, &slot)?;

    table.restart(report, &small)?;
    table.fill_wal(report, &small, large_mib, "a small disk", Table::update)?;
    disk.set_free_bytes(rows * MIB)?;
    replicas.wait_until(&format!("the WAL of the idle {small} to shrink"), || {
        (wal_bytes(&small).ok()? <= 32 * MIB).then_some(())
    })?;
    table.check(&small)?;

    // New rows need space in the database too, so the node cannot make room by copying the WAL.
    disk.resize(DISK_BYTES)?;
    table.restart(report, &small)?;
    table.fill_wal(report, &small, large_mib, "a full disk", Table::insert)?;
    disk.set_free_bytes(MIB)?;
    table.insert()?;
    let failure = replicas.wait_until(&format!("{small} to stop"), || {
        small.link.status().ok()?.failure
    })?;
    ensure!(
        failure.contains("full") || failure.contains("space"),
        "{small} has not stopped because of its disk: {failure}"
    );
    small.kill()?;
    disk.resize(DISK_BYTES)?;
    table.restart(report, &small)?;
    tables::compare_and_stop(report, &replicas, Database::Sqlite)
}

fn wal_bytes(slot: &Slot) -> Result<u64> {
    let file = tables::database_file(slot)?.with_file_name("db-wal");
    Ok(fs::metadata(file)?.len())
}

/// The client of the table `large`, which knows what the table must contain.
struct Table<'a> {
    replicas: &'a Replicas,
    session: Session,
    rows: u64,
    /// How many rows were updated, which is the sum of the versions.
    updates: u64,
    /// The index of the last command.
    index: u64,
}

impl<'a> Table<'a> {
    fn create(replicas: &'a Replicas) -> Result<Self> {
        let mut table = Self {
            replicas,
            session: Session::open(&replicas.clients(), WAIT_TIMEOUT)?,
            rows: 0,
            updates: 0,
            index: 0,
        };
        let sql = "CREATE TABLE large (id INTEGER PRIMARY KEY, version INT, content TEXT);
            INSERT INTO items VALUES ('large', x'00')";
        table.execute(sql.to_owned())?;
        Ok(table)
    }

    /// Runs `sql` through the node that meets no fault.
    fn execute(&mut self, sql: String) -> Result<()> {
        let sequence = self.session.reserve();
        let proposal = Request::Propose {
            command: Command::SqlIgnoringErrors(sql),
            name: sequence.to_id(),
            timeout_ms: 10_000,
        };
        let reply = (self.replicas).retry_request(&self.replicas.replica(3), &proposal)?;
        let Reply::Applied { index, .. } = reply else {
            bail!("a proposal was answered with {reply:?}");
        };
        self.index = index;
        Ok(())
    }

    fn insert(&mut self) -> Result<()> {
        let (first, last) = (self.rows, self.rows + ROWS_PER_COMMAND - 1);
        self.rows += ROWS_PER_COMMAND;
        self.execute(format!(
            "WITH RECURSIVE n(id, version) AS (VALUES ({first}, 0) UNION ALL SELECT id + 1, 0 FROM n WHERE id < {last})
            INSERT INTO large SELECT id, version, {CONTENT} FROM n"
        ))
    }

    fn update(&mut self) -> Result<()> {
        let first = self.updates % self.rows;
        let rows = format!("id BETWEEN {first} AND {}", first + ROWS_PER_COMMAND - 1);
        self.updates += ROWS_PER_COMMAND;
        self.execute(format!(
            "UPDATE large SET version = version + 1 WHERE {rows}; UPDATE large SET content = {CONTENT} WHERE {rows}"
        ))
    }

    /// Calls `write` until the WAL of `slot` exceeds `mib`. Fails if the node copies its WAL earlier.
    fn fill_wal(
        &mut self,
        report: &Report,
        slot: &Slot,
        mib: u64,
        fault: &str,
        write: fn(&mut Self) -> Result<()>,
    ) -> Result<()> {
        for _ in 0..=mib / ROWS_PER_COMMAND {
            write(self)?;
            wait_applied(self.replicas, slot, self.index)?;
            if wal_bytes(slot)? > mib * MIB {
                break;
            }
        }
        let bytes = wal_bytes(slot)?;
        let text = format!("before {fault}, the WAL of {slot} has {} MiB", bytes / MIB);
        ensure!(bytes > mib * MIB, "{text}, but should exceed {mib} MiB");
        report.print_progress(&text);
        Ok(())
    }

    /// Kills the node if it runs, starts it, and checks its table.
    fn restart(&self, report: &Report, slot: &Slot) -> Result<()> {
        if slot.is_running() {
            wait_applied(self.replicas, slot, self.index)?;
            slot.kill()?;
        }
        let began = Instant::now();
        self.replicas.start_and_wait(slot)?;
        report.print_progress(&format!("{slot} has started in {:.1?}", began.elapsed()));
        self.check(slot)
    }

    fn check(&self, slot: &Slot) -> Result<()> {
        wait_applied(self.replicas, slot, self.index)?;
        let sql = format!(
            "SELECT printf('%d intact rows, %d updates', sum(content = {CONTENT}), sum(version)) FROM large"
        );
        let found = tables::query(self.replicas, slot, &sql)?;
        let expected = format!("{} intact rows, {} updates", self.rows, self.updates);
        ensure!(found == expected, "{slot} has {found}, not {expected}");
        Ok(())
    }
}
