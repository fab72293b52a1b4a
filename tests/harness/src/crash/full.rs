//! Tests full disks. The process that writes to the store must exit, report the cause and lose nothing. Writing must
//! resume once space is freed.
//!
//! `raftctl log verify` must work on the full disk. A folder of the segment store must open as soon as 1 MiB is free.

use std::fs;

use anyhow::Result;

use super::check::{OpenResult, inspect};
use super::corruption::create_filler_file;
use super::mounts::{mount_tmpfs, unavailable_reason};
use super::store::Store;
use super::watch::{Expected, Writer};
use super::writer::{EXIT_FAILED, EXIT_OPEN_REFUSED};
use super::{TIMEOUT, check_no_mismatch, check_open};
use crate::random::Random;
use crate::report::Report;

const MIB: u64 = 1 << 20;

pub(crate) fn test_full_disks(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    let rounds = report.round_count(20, 3);
    if let Some(missing) = unavailable_reason(false) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    let mut right = 0;
    let mut while_full = 0;
    for round in 1..=rounds {
        let (is_right, opened) = test_one_full_disk(report, &mut random, store, round)?;
        right += u64::from(is_right);
        while_full += u64::from(opened);
    }
    report.print_progress(&format!(
        "{rounds} disks filled, {while_full} folders opened on a full disk"
    ));
    report
        .metrics
        .add_exactly("full_disks", right, "count", rounds);
    Ok(())
}

/// Fills one disk. Returns whether all checks passed, and whether the folder opened while the disk was full.
fn test_one_full_disk(
    report: &mut Report,
    random: &mut Random,
    store: Store,
    round: u64,
) -> Result<(bool, bool)> {
    let mount_point = report.dir().join("mnt");
    fs::create_dir_all(&mount_point)?;
    // A small disk fills up while the first log file grows. A large disk fills up while RocksDB flushes a memtable.
    let size = if round.is_multiple_of(4) {
        80 * MIB
    } else {
        4 * MIB + random.below(12 * MIB)
    };
    // When RocksDB opens, it copies its log files into table files, which doubles the space it needs.
    let spare = 8 * MIB + size;
    let disk = mount_tmpfs(&mount_point, size + spare)?;

    let filler = mount_point.join("ballast");
    // Even rounds free space by deleting a file, odd rounds by growing the disk.
    let by_file = round.is_multiple_of(2);
    if by_file {
        create_filler_file(&filler, spare as usize)?;
    } else {
        disk.resize(size)?;
    }

    let dir = mount_point.join("node");
    let what = format!("round {round}, {} MiB", size / MIB);
    let store = store.with_random_segment_size(random);
    // Take no snapshots, so that no segment is freed. The store preallocates with zeros only while frames are small.
    let arguments: &[&str] = if !store.has_segments() {
        &["--full"]
    } else if size < 16 * MIB {
        &["--snapshot-every=0"]
    } else {
        &["--snapshot-every=0", "--full"]
    };
    let writer = Writer::start(
        store,
        &dir,
        Expected::default(),
        random.next_u64(),
        arguments,
    )?;
    let ended = writer.wait_for_exit(TIMEOUT)?;

    let mut expected = ended.expected;
    let mut right = check_no_mismatch(report, &mut expected, &what);
    let by_name = ended.stderr.contains("No space left")
        && ended.stderr.contains(&*dir.to_string_lossy())
        && !ended.stderr.contains("panicked");
    if !matches!(ended.status.code(), Some(EXIT_FAILED | EXIT_OPEN_REFUSED)) || !by_name {
        let message = format!("{what}: exited with {}: {:?}", ended.status, ended.stderr);
        report.record_fault_of_kind("nameless_refusals", &message, None);
        right = false;
    }

    disk.set_free_bytes(0)?;
    let verify = store.run_raftctl(&["log", "verify"], &[&dir])?;
    if !verify.status.success() {
        let message = format!("{what}, while full: {verify:?}");
        report.record_fault_of_kind("wrong_refusals", &message, None);
        right = false;
    }

    // On a full disk, the folder may open, or be refused with an error that names the folder and the lack of space.
    let found = inspect(store, &dir, 1)?;
    let opened = matches!(found, OpenResult::Opened { .. });
    let lacks_space = matches!(&found, OpenResult::Refused(why) | OpenResult::Unreadable(why)
        if why.contains("No space left") && why.contains(&*dir.to_string_lossy()));
    let while_full = format!("{what}, while full");
    right &= lacks_space || check_open(report, found, &mut expected, &dir, &while_full);

    if store.has_segments() {
        disk.set_free_bytes(MIB)?;
        let what = format!("{what}, with 1 MiB free");
        right &= check_open(report, inspect(store, &dir, 1)?, &mut expected, &dir, &what);
    }

    if by_file {
        fs::remove_file(&filler)?;
    } else {
        disk.resize(size + spare)?;
    }
    let what = format!("{what}, after freeing space");
    if !check_open(report, inspect(store, &dir, 1)?, &mut expected, &dir, &what) {
        return Ok((false, opened));
    }

    let before = expected.acks;
    let ended = Writer::start(store, &dir, expected, random.next_u64(), &["--steps=30"])?
        .wait_for_exit(TIMEOUT)?;
    let mut expected = ended.expected;
    right &= check_no_mismatch(report, &mut expected, &what);
    if !expected.was_closed || expected.acks < before + 30 {
        right = false;
        let message = format!("{what}: no writes: {}", ended.stderr);
        report.record_fault_of_kind("other_faults", &message, None);
    }
    right &= check_open(report, inspect(store, &dir, 1)?, &mut expected, &dir, &what);
    Ok((right, opened))
}
