//! Opens folders that belong to another node or to none, have a newer format, or are in use. Each must be identified.
//! A folder with more segments than the process can open at once must work.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::check::{Found, look};
use super::store::Store;
use super::watch::{Known, Writer};
use super::{PATIENCE, reopens};
use crate::random::Random;
use crate::report::Report;

/// The mark's format: two slots, each a magic and a sealed value (version, checksum, body).
const SLOT_LEN: usize = 512;
const SLOT_AT: [usize; 2] = [0, 4096];
const MAGIC: &[u8] = b"raftmark";

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    let mut right = 0;
    let dir = report.dir().join("node");
    Writer::complete(store, &dir, Known::default(), &mut random, &["--steps=25"])?;

    let found = look(store, &dir, 7)?;
    right += refused(
        report,
        found,
        &dir,
        "another node's folder",
        &["node 1", "node 7"],
    );

    let empty = report.dir().join("empty");
    fs::create_dir(&empty)?;
    let found = look(store, &empty, 1)?;
    let is_fresh =
        matches!(&found, Found::Opened { starts: 1, held } if *held == Default::default());
    right += said(
        report,
        is_fresh,
        &format!("an empty folder starts anew: {found:?}"),
    );

    let strange = report.dir().join("strange");
    fs::create_dir(&strange)?;
    fs::write(strange.join("thesis.tex"), "x")?;
    let found = look(store, &strange, 1)?;
    right += refused(
        report,
        found,
        &strange,
        "a folder of other files",
        &["thesis.tex"],
    );

    let newer = report.dir().join("newer");
    super::harm::copy(&dir, &newer)?;
    make_newer(&newer.join("mark"))?;
    let found = look(store, &newer, 1)?;
    right += refused(
        report,
        found,
        &newer,
        "a newer format",
        &["version", "newer program"],
    );

    let used = report.dir().join("used");
    let mut writer = Writer::start(store, &used, Known::default(), random.number(), &[])?;
    let started = Instant::now();
    while writer.known().acks == 0 && started.elapsed() < PATIENCE {
        thread::sleep(Duration::from_millis(5));
    }
    let found = look(store, &used, 1)?;
    let acks = writer.known().acks;
    right += refused(report, found, &used, "a folder in use", &["in use"]);
    let looked = Instant::now();
    while writer.known().acks <= acks && looked.elapsed() < PATIENCE {
        thread::sleep(Duration::from_millis(5));
    }
    let goes_on = writer.known().acks > acks && !writer.has_ended();
    right += said(report, goes_on, "the first process keeps running");
    writer.kill();
    writer.end(PATIENCE)?;

    report.figures.exactly("openings", right, "count", 6);
    if store.has_segments() {
        many_segments(report, &mut random, store)?;
    }
    Ok(())
}

/// Writes, reopens, reads and verifies a folder with far more segments than a process can have open files.
fn many_segments(report: &mut Report, random: &mut Random, store: Store) -> Result<()> {
    let wanted = report.form(2000, 200);
    let store = Store {
        max_files: Some(128),
        ..store.small(4096)
    };
    let dir = report.dir().join("many");
    let steps = format!("--steps={}", wanted * 3 / 2);
    let arguments = [&steps, "--full", "--batch=24", "--snapshot-every=0"];
    let mut known = Writer::complete(store, &dir, Known::default(), random, &arguments)?;
    reopens(
        report,
        look(store, &dir, 1)?,
        &mut known,
        &dir,
        "128 open files",
    );
    let verify = store.raftctl(&["log", "verify"], &[&dir])?;
    said(
        report,
        verify.status.success(),
        &format!("128 open files: {verify:?}"),
    );
    let segments = store.logs(&dir).map_or(0, |segments| segments.len());
    report
        .figures
        .at_least("segments_with_128_files", segments, "count", wanted);
    Ok(())
}

/// 1 if the refusal names the folder and says all of `words`.
fn refused(report: &mut Report, found: Found, dir: &Path, what: &str, words: &[&str]) -> u64 {
    let named = dir.to_string_lossy().into_owned();
    match found {
        Found::Refused(why)
            if why.contains(&named) && words.iter().all(|word| why.contains(word)) =>
        {
            1
        }
        other => {
            report.fault_of(
                "nameless_refusals",
                &format!("{what}: {other:?}"),
                Some(dir),
            );
            0
        }
    }
}

fn said(report: &mut Report, is_so: bool, what: &str) -> u64 {
    if !is_so {
        report.fault_of("other_faults", &format!("check failed: {what}"), None);
    }
    u64::from(is_so)
}

/// Writes the mark as a later version would: the number is higher, and the checksum right.
fn make_newer(mark: &Path) -> Result<()> {
    let mut bytes = fs::read(mark).with_context(|| format!("read {}", mark.display()))?;
    for at in SLOT_AT {
        let slot = &mut bytes[at..at + SLOT_LEN];
        let (magic, sealed) = slot.split_at_mut(MAGIC.len());
        ensure!(magic == MAGIC, "this part does not know the mark's format");
        sealed[0] = 99;
        let sum = crc32c::crc32c_append(crc32c::crc32c(MAGIC), &sealed[..1]);
        let sum = crc32c::crc32c_append(sum, &sealed[5..]);
        sealed[1..5].copy_from_slice(&sum.to_be_bytes());
    }
    fs::write(mark, bytes).with_context(|| format!("write {}", mark.display()))
}
