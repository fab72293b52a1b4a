//! A full disk: the writer exits and reports the cause, loses nothing, and resumes once space is freed.
//!
//! `raftctl log verify` works on the full disk. A folder of segments opens as soon as 1 MiB is free.

use std::fs;

use anyhow::Result;

use super::check::{Found, look};
use super::harm::ballast;
use super::mounts::{missing, tmpfs};
use super::store::Store;
use super::watch::{Known, Writer};
use super::writer::{FAILED, REFUSED};
use super::{PATIENCE, consistent, reopens};
use crate::random::Random;
use crate::report::Report;

const MIB: u64 = 1 << 20;

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    let rounds = report.rounds(20, 3);
    if let Some(missing) = missing(false) {
        report.skip(&format!("needs {missing}"));
        return Ok(());
    }
    let (mut right, mut while_full) = (0, 0);
    for round in 1..=rounds {
        let (is_right, opened) = one(report, &mut random, store, round)?;
        right += u64::from(is_right);
        while_full += u64::from(opened);
    }
    report.say(&format!(
        "{rounds} disks filled, {while_full} folders opened on a full disk"
    ));
    report.figures.exactly("full_disks", right, "count", rounds);
    Ok(())
}

/// Fills one disk. Whether all went as it must, and whether the folder could be opened while it was full.
fn one(report: &mut Report, random: &mut Random, store: Store, round: u64) -> Result<(bool, bool)> {
    let point = report.dir().join("mnt");
    fs::create_dir_all(&point)?;
    // Small ones fill up while the first log file grows, larger ones in the middle of a flush.
    let size = if round.is_multiple_of(4) {
        80 * MIB
    } else {
        4 * MIB + random.below(12 * MIB)
    };
    // Opening brings what the log files hold into table files, and needs as much space for that.
    let spare = 8 * MIB + size;
    let disk = tmpfs(&point, size + spare)?;
    let filler = point.join("ballast");
    // Every second disk gets its space by a file that goes, the others by growing.
    let by_file = round.is_multiple_of(2);
    if by_file {
        ballast(&filler, spare as usize)?;
    } else {
        disk.resize(size)?;
    }
    let dir = point.join("node");
    let what = format!("round {round}, {} MiB", size / MIB);
    let store = store.varied(random);
    // Without snapshots, so that no segment is freed. Zeros are written ahead only while the frames are small.
    let arguments = match store.has_segments() {
        true if size < 16 * MIB => &["--snapshot-every=0"][..],
        true => &["--snapshot-every=0", "--full"],
        false => &["--full"],
    };
    let writer = Writer::start(store, &dir, Known::default(), random.number(), arguments)?;
    let ended = writer.end(PATIENCE)?;
    let mut known = ended.known;
    let mut right = consistent(report, &mut known, &what);
    let by_name = ended.words.contains("No space left")
        && ended.words.contains(&*dir.to_string_lossy())
        && !ended.words.contains("panicked");
    if !matches!(ended.status.code(), Some(FAILED | REFUSED)) || !by_name {
        let words = format!("{what}: exited with {}: {:?}", ended.status, ended.words);
        report.fault_of("nameless_refusals", &words, None);
        right = false;
    }
    disk.leave_free(0)?;
    let verify = store.raftctl(&["log", "verify"], &[&dir])?;
    if !verify.status.success() {
        let words = format!("{what}, while full: {verify:?}");
        report.fault_of("wrong_refusals", &words, None);
        right = false;
    }
    // While it is full it may be refused, for want of space and by name, or opened.
    let found = look(store, &dir, 1)?;
    let opened = matches!(found, Found::Opened { .. });
    let lacks_space = matches!(&found, Found::Refused(why)
        if why.contains("No space left") && why.contains(&*dir.to_string_lossy()));
    right &= lacks_space
        || reopens(
            report,
            found,
            &mut known,
            &dir,
            &format!("{what}, while full"),
        );
    if store.has_segments() {
        disk.leave_free(MIB)?;
        let what = format!("{what}, with 1 MiB free");
        right &= reopens(report, look(store, &dir, 1)?, &mut known, &dir, &what);
    }
    if by_file {
        fs::remove_file(&filler)?;
    } else {
        disk.resize(size + spare)?;
    }
    let what = format!("{what}, after freeing space");
    if !reopens(report, look(store, &dir, 1)?, &mut known, &dir, &what) {
        return Ok((false, opened));
    }
    let before = known.acks;
    let ended =
        Writer::start(store, &dir, known, random.number(), &["--steps=30"])?.end(PATIENCE)?;
    let mut known = ended.known;
    right &= consistent(report, &mut known, &what);
    if !known.closed || known.acks < before + 30 {
        right = false;
        let words = format!("{what}: no writes: {}", ended.words);
        report.fault_of("other_faults", &words, None);
    }
    right &= reopens(report, look(store, &dir, 1)?, &mut known, &dir, &what);
    Ok((right, opened))
}
