//! Opens folders that belong to another node or to none, have a newer format, or are in use. The error must name the
//! problem. A folder must also work if it has more segments than the process can keep open.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use test_support::copy_folder_linking_tables;
use test_support::wait_for;

use super::check::{OpenResult, inspect};
use super::store::Store;
use super::watch::{Expected, Writer};
use super::{TIMEOUT, check_open};
use crate::random::Random;
use crate::report::{MAX_EXTRA_ROUNDS, Report};

/// The size in bytes of each of the two records in the durability mark file. A record holds a magic string, a version,
/// a checksum and a body.
const MARK_RECORD_BYTES: usize = 512;
const MARK_RECORD_OFFSETS: [usize; 2] = [0, 4096];
const MARK_FILE_MAGIC: &[u8] = b"raftmark";

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    let dir = report.dir().join("node");
    Writer::complete(
        store,
        &dir,
        Expected::default(),
        &mut random,
        &["--steps=25"],
    )?;

    let found = inspect(store, &dir, 7)?;
    let what = "another node's folder";
    expect_refusal(report, found, &dir, what, &["node 1", "node 7"]);

    let empty = report.dir().join("empty");
    fs::create_dir(&empty)?;
    let found = inspect(store, &empty, 1)?;
    let is_fresh =
        matches!(&found, OpenResult::Opened { starts: 1, state } if *state == Default::default());
    let what = format!("an empty folder starts anew: {found:?}");
    check_condition(report, is_fresh, &what);

    let strange = report.dir().join("strange");
    fs::create_dir(&strange)?;
    fs::write(strange.join("thesis.tex"), "x")?;
    let found = inspect(store, &strange, 1)?;
    let what = "a folder of other files";
    expect_refusal(report, found, &strange, what, &["thesis.tex"]);

    let newer = report.dir().join("newer");
    copy_folder_linking_tables(&dir, &newer)?;
    bump_format_version(&newer.join("mark"))?;
    let found = inspect(store, &newer, 1)?;
    let what = "a newer format";
    expect_refusal(report, found, &newer, what, &["version", "newer program"]);

    let used = report.dir().join("used");
    let mut writer = Writer::start(store, &used, Expected::default(), random.next_u64(), &[])?;
    wait_for(TIMEOUT, || (writer.expected().acks > 0).then_some(()));
    let found = inspect(store, &used, 1)?;
    let acks = writer.expected().acks;
    expect_refusal(report, found, &used, "a folder in use", &["in use"]);
    wait_for(TIMEOUT, || (writer.expected().acks > acks).then_some(()));
    let continues = writer.expected().acks > acks && !writer.has_exited();
    check_condition(report, continues, "the first process keeps running");
    writer.kill();
    writer.wait_for_exit(TIMEOUT)?;

    if store.has_segments() {
        test_many_segments(report, &mut random, store)?;
    }
    Ok(())
}

/// Writes, reopens, reads and verifies a folder with far more segments than a process can have open files.
fn test_many_segments(report: &mut Report, random: &mut Random, store: Store) -> Result<()> {
    let wanted = report.full_or_quick(2000, 200);
    let store = Store {
        max_files: Some(128),
        ..store.with_segment_bytes(4096)
    };
    let dir = report.dir().join("many");

    let steps = format!("--steps={}", wanted * 3 / 2);
    let arguments = [&steps, "--full", "--batch=24", "--snapshot-every=0"];
    let mut expected = Writer::complete(store, &dir, Expected::default(), random, &arguments)?;
    for _ in 0..MAX_EXTRA_ROUNDS {
        if store.log_files(&dir)?.len() >= wanted {
            break;
        }
        expected = Writer::complete(store, &dir, expected, random, &arguments)?;
    }

    let found = inspect(store, &dir, 1)?;
    check_open(report, found, &mut expected, &dir, "128 open files");
    let verify = store.run_raftctl(&["log", "verify"], &[&dir])?;
    let what = format!("128 open files: {verify:?}");
    check_condition(report, verify.status.success(), &what);

    let segments = store.log_files(&dir).map_or(0, |segments| segments.len());
    report
        .metrics
        .add_at_least("segments_with_128_files", segments, "count", wanted);
    Ok(())
}

/// Records a fault unless the folder was refused with a message that contains its path and all of `texts`.
fn expect_refusal(report: &mut Report, found: OpenResult, dir: &Path, what: &str, texts: &[&str]) {
    let is_refused = matches!(&found, OpenResult::Refused(why)
    if why.contains(&*dir.to_string_lossy()) && texts.iter().all(|text| why.contains(text)));
    if !is_refused {
        let message = format!("{what}: {found:?}");
        report.record_fault_of_kind("nameless_refusals", &message, Some(dir));
    }
}

fn check_condition(report: &mut Report, is_ok: bool, what: &str) {
    if !is_ok {
        report.record_fault_of_kind("other_faults", &format!("check failed: {what}"), None);
    }
}

/// Rewrites the durability mark file with a higher format version and a valid checksum.
fn bump_format_version(mark: &Path) -> Result<()> {
    let mut bytes = fs::read(mark).with_context(|| format!("read {}", mark.display()))?;
    for at in MARK_RECORD_OFFSETS {
        let slot = &mut bytes[at..at + MARK_RECORD_BYTES];
        let (magic, sealed) = slot.split_at_mut(MARK_FILE_MAGIC.len());
        ensure!(
            magic == MARK_FILE_MAGIC,
            "this part does not know the mark's format"
        );
        sealed[0] = 99;
        let sum = crc32c::crc32c_append(crc32c::crc32c(MARK_FILE_MAGIC), &sealed[..1]);
        let sum = crc32c::crc32c_append(sum, &sealed[5..]);
        sealed[1..5].copy_from_slice(&sum.to_be_bytes());
    }
    fs::write(mark, bytes).with_context(|| format!("write {}", mark.display()))
}
