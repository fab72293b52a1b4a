//! Adds checksums to SQLite databases that have none: with a fault at each step, and under load.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::lock;
use test_support::wait_for;

use super::tables::{self, database_file};
use crate::crash::disk::DataLoss;
use crate::crash::mounts;
use crate::crash::replica::MountedReplica;
use crate::random::Random;
use crate::replicas::cluster::{Network, Replicas, WAIT_TIMEOUT};
use crate::replicas::marks::with_exactly_once_load;
use crate::replicas::program::Database;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;
use crate::report::Report;

const ARGS: [&str; 4] = ["--database", "sqlite", "--store", "segments"];
const CONTENT: &str = "SELECT printf('%d %d', count(*), sum(CAST(value AS INTEGER) * id)) FROM old";
const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 512 * MIB;
/// Two such rows fill a page exactly, so a copy with checksums is twice as large as its original.
const ROW_BYTES: u64 = 2034;
const CONVERSION_TIMEOUT: Duration = Duration::from_mins(30);

fn add_rows(replicas: &Replicas, slot: &Slot, count: u64, bytes: u64) -> Result<()> {
    let create = "CREATE TABLE IF NOT EXISTS old (id INTEGER PRIMARY KEY, value BLOB)";
    let insert = format!(
        "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {count})
         INSERT INTO old (value) SELECT CAST(printf('%0{bytes}d', i) AS BLOB) FROM n"
    );
    replicas.retry_request(slot, &Request::Execute(create.to_owned()))?;
    replicas.retry_request(slot, &Request::Execute(insert))?;
    Ok(())
}

pub(crate) fn has_checksums(slot: &Slot) -> bool {
    database_file(slot).is_ok_and(|file| file.with_file_name("db-checksums").exists())
}

/// A cluster's only node, which converts its database whenever it starts without checksums.
struct LoneNode<'a> {
    replicas: &'a Replicas,
    slot: &'a Slot,
    content: String,
}

impl<'a> LoneNode<'a> {
    /// Fills the database, and switches to the current library version. The node is stopped afterwards.
    fn prepare(replicas: &'a Replicas, slot: &'a Slot, rows: u64) -> Result<Self> {
        replicas.start(slot, &["--no-automatic-upgrade"])?;
        add_rows(replicas, slot, rows, ROW_BYTES)?;
        let content = tables::query(replicas, slot, CONTENT)?;

        replicas.retry_request(slot, &Request::AllowUpgrade)?;
        replicas.wait_until("the switch", || {
            let version = slot.link.call_u64(Request::LibraryVersion, WAIT_TIMEOUT);
            version.ok().filter(|version| *version >= 4)
        })?;
        let node = Self {
            replicas,
            slot,
            content,
        };
        node.stop()?;
        Ok(node)
    }

    fn stop(&self) -> Result<()> {
        self.replicas.retry_request(self.slot, &Request::Shutdown)?;
        self.slot.expect_exit(0, "")
    }

    /// Makes the next start convert the database again.
    fn remove_marker(&self) -> Result<()> {
        let file = database_file(self.slot)?;
        fs::remove_file(file.with_file_name("db-checksums"))?;
        Ok(fs::File::open(file.parent().context("no folder")?)?.sync_all()?)
    }

    /// Starts the node, expects one database with checksums and with all rows, and stops the node.
    fn expect_converted(&self) -> Result<()> {
        self.replicas.start_and_wait(self.slot)?;
        tables::expect_on_all(self.replicas, CONTENT, &self.content)?;
        tables::expect_on_all(self.replicas, "PRAGMA integrity_check", "ok")?;

        let folder_count = fs::read_dir(self.slot.data_dir.join("state"))?.count();
        ensure!(
            has_checksums(self.slot),
            "the database has no checksums:\n{}",
            self.slot.log_tail()
        );
        ensure!(folder_count == 1, "the node has {folder_count} databases");
        self.stop()
    }
}

pub(super) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    match mounts::unavailable_reason(true) {
        Some(missing) => report.record_skip(&format!("the faults need {missing}")),
        None => {
            interrupt_each_step(report, &mut random)?;
            fill_disk(report)?;
        }
    }
    convert_under_load(report, &mut random)
}

/// Kills the node, and cuts its power, before each call that changes or syncs its disk.
fn interrupt_each_step(report: &mut Report, random: &mut Random) -> Result<()> {
    let replicas = Replicas::new(&report.dir().join("interrupted"), &ARGS)?;
    // The disk of the first slot keeps the order of its names, which would hide a missing sync of a folder.
    replicas.add(&[])?;
    let slot = replicas.add(&["--lead"])?;
    let mut mounted = MountedReplica::mount(slot.clone())?;
    let node = LoneNode::prepare(&replicas, &slot, 10)?;

    node.remove_marker()?;
    let before = lock(&mounted.disk).call_count();
    replicas.start_and_wait(&slot)?;
    let calls = lock(&mounted.disk).call_count() - before;
    node.stop()?;

    let mut interruptions = 0_u64;
    let stride = report.full_or_quick(1, calls / 4);
    for call in (1 + random.below(stride)..=calls).step_by(stride as usize) {
        for is_kill in [true, false] {
            node.remove_marker()?;
            lock(&mounted.disk).power_off_after_calls(call);
            replicas.start(&slot, &[])?;
            // A start can need fewer calls than the first one.
            wait_for(Duration::from_secs(5), || {
                lock(&mounted.disk).is_powered_off().then_some(())
            });
            lock(&mounted.disk).power_off();
            slot.kill()?;

            let lost = if is_kill {
                mounted.restore_power(DataLoss::Nothing, random)?
            } else {
                mounted.lose_unsynced_data(random)?
            };
            node.expect_converted()
                .with_context(|| format!("after call {call} of {calls} ({lost})"))?;
            interruptions += 1;
        }
    }
    report
        .metrics
        .add_at_least("interrupted_conversions", interruptions, "count", 6);
    Ok(())
}

/// Starts the node with more and more free space, until the conversion fits.
fn fill_disk(report: &mut Report) -> Result<()> {
    let replicas = Replicas::new(&report.dir().join("full"), &ARGS)?;
    let slot = replicas.add(&["--lead"])?;
    fs::create_dir(&slot.data_dir)?;
    let disk = mounts::mount_tmpfs(&slot.data_dir, DISK_BYTES)?;
    let node = LoneNode::prepare(&replicas, &slot, 3000)?;

    let mut failures = 0_u64;
    let stride = report.full_or_quick(MIB / 4, 4 * MIB);
    for free_bytes in (MIB..32 * MIB).step_by(stride as usize) {
        disk.set_free_bytes(free_bytes)?;
        replicas.start_and_wait(&slot)?;
        tables::expect_on_all(&replicas, CONTENT, &node.content)?;
        node.stop()?;
        if has_checksums(&slot) {
            break;
        }
        failures += 1;
    }

    let log = slot.read_log();
    let explained = log.matches("continues without checksums").count() as u64;
    ensure!(
        explained >= failures,
        "the node has not said why it has no checksums:\n{log}"
    );
    ensure!(
        log.contains("MiB of free disk space"),
        "the space was not measured first"
    );
    report
        .metrics
        .add_at_least("conversions_without_space", failures, "count", 2);

    disk.resize(DISK_BYTES)?;
    node.expect_converted()
}

fn convert_under_load(report: &mut Report, random: &mut Random) -> Result<()> {
    let args = [&ARGS[..], &["--no-automatic-upgrade"]].concat();
    let replicas =
        Replicas::with_three_nodes(&report.dir().join("load"), &args, Network::Loopback)?;
    replicas.start_all()?;
    let slots = replicas.running();

    let mib = report.full_or_quick(2048, 16);
    for _ in 0..mib / 8 {
        add_rows(&replicas, &slots[0], 8 * MIB / 400, 390)?;
        replicas.wait_all_applied(WAIT_TIMEOUT)?;
    }
    let size = "SELECT printf('%d MiB', page_count * page_size >> 20) FROM pragma_page_count, pragma_page_size";
    let size = tables::query(&replicas, &slots[0], size)?;

    let began = Instant::now();
    let stats = with_exactly_once_load(&replicas, random, |timeline, _| {
        timeline.wait_for_responses(&replicas, 100)?;
        timeline.start_phase("conversion");
        for slot in &slots {
            replicas.retry_request(slot, &Request::AllowUpgrade)?;
        }

        replicas.wait_within(CONVERSION_TIMEOUT, "the conversions", || {
            slots.iter().all(|slot| has_checksums(slot)).then_some(())
        })?;
        timeline.wait_for_responses(&replicas, timeline.response_count() + 100)
    })?;
    report.print_progress(&format!(
        "converted three times {size} in {:?}: {stats}",
        began.elapsed()
    ));

    let figures = &mut report.metrics;
    let pause_ms = stats.longest_response_gap().as_millis() as u64;
    figures.add_without_limit("conversion_longest_pause", pause_ms, "ms");
    figures.add_exactly("conversion_lost", stats.lost_count, "count", 0);
    figures.add_exactly("conversion_twice", stats.twice, "count", 0);
    tables::compare_and_stop(report, &replicas, Database::Sqlite)
}
