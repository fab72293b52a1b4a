//! The k-th system call of a complete node fails, or stalls for ten seconds.
//!
//! After a failed write or sync, the node must exit within a second, report the cause and acknowledge nothing more. Its
//! folder must contain everything it acknowledged. While a sync stalls, the node acknowledges nothing; afterwards it
//! resumes. A node that cannot prepare spare segments continues without them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::free_ports;

use super::PATIENCE;
use super::check::ask;
use super::node::{Command, FAILED, NOT_STARTED};
use super::store::Store;
use super::strace::{Ended, Files, Injection, Tampered, Traced, missing};
use crate::random::Random;
use crate::report::Report;

/// The calls that fail. Their k-th call fails for each k up to 50.
const ROCKSDB: &[Injection] = &[
    injection("fdatasync", "error=EIO", Files::Needed),
    injection("write", "error=ENOSPC", Files::Log),
    injection("pwrite64", "error=EIO", Files::Needed),
];
/// The same for segments. Each change of segments syncs their folder with `fsync`.
const SEGMENTS: &[Injection] = &[
    injection("fdatasync", "error=EIO", Files::Needed),
    injection("pwrite64", "error=ENOSPC", Files::Log),
    injection("pwrite64", "error=EIO", Files::Needed),
    injection("fsync", "error=EIO", Files::Needed),
];
/// Calls that a node makes when it starts, and seldom later.
const AT_START: Injection = injection("fsync", "error=EIO", Files::Needed);
/// So many of them a new node makes at least.
const AT_START_MAX: u64 = 8;
/// A stall of ten seconds, once the node is well on its way.
const STALL: Injection = Injection {
    when: 60,
    ..injection("fdatasync", "delay_enter=10s", Files::Needed)
};

const K_MAX: u64 = 50;
/// A folder is used so often; then the next node begins with an empty one.
const LIVES: u64 = 5;
/// How soon a node must have ended.
const END_WITHIN_MICROS: u64 = 1_000_000;

const fn injection(call: &'static str, how: &'static str, files: Files) -> Injection {
    Injection {
        call,
        how,
        when: 1,
        files,
    }
}

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    if let Some(missing) = missing() {
        report.skip(&format!("needs {missing}"));
        return Ok(());
    }
    // In the short form a few of each, from the start's calls on.
    let each = report.rounds(K_MAX, 5);
    let (mut failed, mut stalled) = (0, 0);
    let kinds = if store.has_segments() {
        SEGMENTS
    } else {
        ROCKSDB
    };
    for &kind in kinds {
        // With the smallest segments, almost every command begins a new one.
        let small = store.small(if kind.call == "fsync" { 1024 } else { 8192 });
        let name = format!("{}-{:?}", kind.call, kind.files);
        let mut node = Node::new(report, small, &name)?;
        let mut starts = 0;
        for nth in 1..=each {
            let when = if each == K_MAX {
                nth
            } else {
                nth * nth * 2 - 1
            };
            if nth % LIVES == 0 {
                node = Node::new(report, small, &format!("{name}-{nth}"))?;
            }
            match node.fail(report, Injection { when, ..kind })? {
                Some(end) => {
                    failed += 1;
                    starts += u64::from(end == NOT_STARTED);
                }
                None => node = Node::new(report, small, &format!("{name}-{nth}-next"))?,
            }
        }
        report.say(&format!(
            "{}: {each} calls failed, {starts} of them at startup",
            kind.call
        ));
    }
    let mut extra = 0;
    for when in 1..=if report.quick { 2 } else { AT_START_MAX } {
        let mut node = Node::new(report, store.small(1024), &format!("start-{when}"))?;
        extra += u64::from(node.fail(report, Injection { when, ..AT_START })?.is_some());
    }
    report.say(&format!("fsync: {extra} calls failed"));
    // A stall takes long, and the code that waits for it is the same for both stores.
    let stalls = report.form(5, u64::from(!store.has_segments()));
    for nth in 0..stalls {
        let mut node = Node::new(report, store, &format!("stall-{nth}"))?;
        let when = STALL.when + random.below(100);
        stalled += u64::from(node.stall(report, Injection { when, ..STALL })?);
    }
    if store.has_segments() {
        Node::new(report, store.small(64 << 10), "spares")?.fail_spares(report)?;
    }
    let kinds = kinds.len() as u64;
    report
        .figures
        .exactly("failed_calls", failed, "count", each * kinds);
    report
        .figures
        .exactly("stalled_calls", stalled, "count", stalls);
    Ok(())
}

/// A node's folder, and what was acknowledged there.
struct Node {
    store: Store,
    dir: PathBuf,
    port: u16,
    acked: Vec<Command>,
    next: u64,
}

impl Node {
    fn new(report: &Report, store: Store, name: &str) -> Result<Self> {
        let port = free_ports(1)?;
        Ok(Self {
            store,
            dir: report.dir().join(name),
            port: *port.first().context("a port")?,
            acked: Vec::new(),
            next: 1,
        })
    }

    fn start(&self, injection: Injection) -> Result<Traced> {
        Traced::start(self.store, &self.dir, self.port, self.next, injection)
    }

    /// Fails every write to a spare segment, while the node fills several segments.
    fn fail_spares(&mut self, report: &mut Report) -> Result<()> {
        let mut traced = self.start(injection("write,pwrite64", "error=ENOSPC", Files::Spares))?;
        let is_done = |traced: &mut Traced| traced.acks().len() >= 300;
        traced.wait(PATIENCE, is_done);
        let has_continued = is_done(&mut traced);
        let ended = traced.end()?;
        let what = "no space for spare segments";
        self.take(report, &ended, what)?;
        if !has_continued || ended.tampered.is_none() {
            let words = format!("{what}: {:?}: {}", ended.tampered, ended.words);
            report.fault_of("other_faults", &words, Some(&self.dir));
        }
        Ok(())
    }

    /// Fails one call. The exit code, if all went as it must.
    fn fail(&mut self, report: &mut Report, injection: Injection) -> Result<Option<i32>> {
        let mut traced = self.start(injection)?;
        traced.wait(PATIENCE, |_| false);
        let ended = traced.end()?;
        let what = format!("{} {} {}", injection.call, injection.how, injection.when);
        let code = ended.status.and_then(|status| status.code());
        let mut right = self.take(report, &ended, &what)?;
        let Some(tampered) = &ended.tampered else {
            let words = format!("{what}: never happened: {}", ended.words);
            report.fault_of("other_faults", &words, Some(&self.dir));
            return Ok(None);
        };
        let what = format!("{what}: {}", tampered.line);
        let late = ended.at_micros.saturating_sub(tampered.at_micros);
        if ended.status.is_none() || late > END_WITHIN_MICROS {
            report.fault_of(
                "ended_late",
                &format!("{what}: after {late} µs"),
                Some(&self.dir),
            );
            right = false;
        }
        // One command is under way at a time. So at most one can have been durable before the call, and be acknowledged after it,
        // and none if the call was part of the command's own write. Beside the first command of a life the node records what it
        // is a member of.
        let is_first = !ended.acks.iter().any(|(_, at)| *at < tampered.at_micros);
        let under_way = usize::from(!tampered.is_in_a_write() || is_first);
        let after = ended.acks.iter().filter(|(_, at)| *at > tampered.at_micros);
        let after: Vec<_> = after.skip(under_way).collect();
        if !after.is_empty() {
            let first = &after[..after.len().min(3)];
            let words = format!(
                "{what}: {} acknowledged, the first ones {first:?}",
                after.len()
            );
            report.fault_of("acks_after_failure", &words, Some(&self.dir));
            right = false;
        }
        // The first sync of all is that of the folder above.
        let above = self.dir.parent().unwrap_or(&self.dir);
        let by_name = ended.words.contains(&*above.to_string_lossy())
            && ["Input/output error", "No space left"]
                .iter()
                .any(|why| ended.words.contains(why))
            && !ended.words.contains("panicked");
        // RocksDB's own threads may still be at work when the program exits, and find its globals destroyed.
        let aborted = ended.words.contains("pthread lock: Invalid argument");
        if aborted {
            // It is rare, so that the short form only says it.
            report.say(&format!("ABORTED on exit, {what}: {:?}", ended.words));
            report.count("aborted_exits", u64::from(!report.quick));
        }
        if !(aborted || matches!(code, Some(FAILED | NOT_STARTED))) || !by_name {
            let words = format!("{what}: {:?}: {:?}", ended.status, ended.words);
            report.fault_of("nameless_refusals", &words, Some(&self.dir));
            right = false;
        }
        Ok(code.or(aborted.then_some(FAILED)).filter(|_| right))
    }

    /// Stalls one call. Whether all went as it must.
    fn stall(&mut self, report: &mut Report, injection: Injection) -> Result<bool> {
        let mut traced = self.start(injection)?;
        let over = 10_000_000;
        let has_gone_on = |traced: &mut Traced| {
            let tampered = traced.tampered().ok().flatten();
            let last = traced.acks().last().map_or(0, |(_, at)| *at);
            tampered.is_some_and(|tampered| last > tampered.at_micros + over)
        };
        traced.wait(Duration::from_secs(40), has_gone_on);
        let goes_on = has_gone_on(&mut traced);
        let ended = traced.end()?;
        let what = format!("a stall at fdatasync {}", injection.when);
        let mut right = self.take(report, &ended, &what)?;
        let from = ended
            .tampered
            .as_ref()
            .map_or(0, |tampered| tampered.at_micros);
        let is_other = |tampered: &Tampered| !tampered.is_in_a_write();
        let under_way = usize::from(ended.tampered.as_ref().is_some_and(is_other));
        // The clocks of the two agree, and a margin at the end is for the call itself.
        let during = ended
            .acks
            .iter()
            .filter(|(_, at)| (from..from + over - 100_000).contains(at));
        let during = during.count().saturating_sub(under_way);
        if during > 0 {
            report.fault_of(
                "acks_after_failure",
                &format!("{what}: {during} acks during it"),
                Some(&self.dir),
            );
            right = false;
        }
        if !goes_on {
            let words = format!(
                "{what}: did not resume: {:?} {}",
                ended.tampered, ended.words
            );
            report.fault_of("other_faults", &words, Some(&self.dir));
            right = false;
        }
        report.say(&format!(
            "{what}: {} acknowledged, none during the stall",
            ended.acks.len()
        ));
        Ok(right)
    }

    /// Takes note of what was acknowledged, and looks whether the folder holds it.
    fn take(&mut self, report: &mut Report, ended: &Ended, what: &str) -> Result<bool> {
        self.acked
            .extend(ended.acks.iter().map(|(command, _)| *command));
        // Those that were under way were never answered; no number is used twice.
        self.next = self.acked.last().map_or(self.next, |last| last.n + 1) + 1000;
        let dir: &Path = &self.dir;
        let found: Result<Vec<Command>, String> =
            match ask(self.store.command(&[], "commands", dir)?)? {
                Ok(answer) => answer,
                Err(died) => {
                    report.fault_of("died", &format!("{what}: {died}"), Some(dir));
                    return Ok(false);
                }
            };
        let found: BTreeSet<_> = match found {
            Ok(found) => found
                .iter()
                .map(|command| (command.n, command.index, command.term))
                .collect(),
            Err(why) => {
                report.fault_of("wrong_refusals", &format!("{what}: {why}"), Some(dir));
                return Ok(false);
            }
        };
        let is_lost =
            |command: &&Command| !found.contains(&(command.n, command.index, command.term));
        let lost: Vec<_> = self.acked.iter().filter(is_lost).collect();
        if !lost.is_empty() {
            report.fault_of("lost_acks", &format!("{what}: {lost:?}"), Some(dir));
            return Ok(false);
        }
        Ok(true)
    }
}
