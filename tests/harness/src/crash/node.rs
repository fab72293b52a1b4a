//! A single-node cluster that proposes continuously and reports what was committed.
//!
//! It prints one line per command to standard output: `ack N INDEX TERM MICROS` for the N-th command, with the
//! wall-clock time, or `unknown N` if the outcome is unknown. It proposes a command only after reporting the previous
//! one as committed, so an acknowledgement that follows a failed write cannot belong to an earlier write.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use raft_actor::subscriptions::LogEntryData;
use raft_actor::{Config, NodeId, Propose, RaftActor, WaitForEnd};
use raft_core::{EntryKind, LogIndex};
use raft_storage::StorageError;
use serde::{Deserialize, Serialize};

use crate::crash::store::Store;
use crate::random::Random;

/// The exit code of the process if the node could not start.
pub const EXIT_NOT_STARTED: i32 = 2;
/// The exit code of the process if the node failed after it had started.
pub const EXIT_FAILED: i32 = 3;

/// The wall-clock time in microseconds, which is comparable with strace's timestamps.
#[must_use]
pub fn now_micros() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_micros() as u64)
}

/// Generates command `n`: the number, followed by bytes that are derived from it.
fn generate_command(n: u64) -> Vec<u8> {
    let mut random = Random::new(n);
    let length = random.below(2000) as usize;
    let mut bytes = n.to_be_bytes().to_vec();
    bytes.extend(std::iter::repeat_with(|| random.next_u64() as u8).take(length));
    bytes
}

/// Runs the node until it fails, or until its standard input ends. Returns its exit code.
pub fn run_node(store: Store, dir: &Path, port: u16, first: u64) -> i32 {
    // Exit when standard input closes. Otherwise a node under strace would outlive the harness.
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(0);
    });

    let system = actix::System::new();
    let code = system.block_on(async {
        let config = Config::new(NodeId(1))
            .peers([(NodeId(1), format!("127.0.0.1:{port}"))])
            .heartbeat_interval(Duration::from_millis(20))
            .election_timeout(Duration::from_millis(100), Duration::from_millis(200))
            // With automatic upgrades, the leader would write entries of its own concurrently with the commands.
            .as_first_release();
        let dir = dir.to_owned();
        let config = match store.segment_bytes {
            Some(_) => config.custom_store(move |node| store.open(&dir, node)),
            None => config.data_dir(dir).store(store.kind),
        };

        let raft = match RaftActor::spawn(config) {
            Ok(raft) => raft,
            Err(error) => {
                eprintln!("node: {:#}", anyhow::Error::new(error));
                return EXIT_NOT_STARTED;
            }
        };

        actix::spawn(propose_continuously(raft.clone(), first));
        match raft.send(WaitForEnd).await {
            Ok(Ok(())) => 0,
            Ok(Err(failure)) => {
                eprintln!("node: {:#}", anyhow::Error::new(failure));
                EXIT_FAILED
            }
            Err(error) => {
                eprintln!("node: {error}");
                EXIT_FAILED
            }
        }
    });

    // Leak the actix system, because dropping it would wait for threads that are blocked in a stalled system call.
    std::mem::forget(system);
    code
}

async fn propose_continuously(raft: actix::Addr<RaftActor>, first: u64) {
    for n in first.. {
        let line = match raft.send(Propose::new(generate_command(n))).await {
            Ok(Ok(committed)) => format!(
                "ack {n} {} {} {}\n",
                committed.index,
                committed.term,
                now_micros()
            ),
            Ok(Err(error)) if error.is_certainly_not_applied() => {
                actix::clock::sleep(Duration::from_millis(5)).await;
                continue;
            }
            Ok(Err(_)) => format!("unknown {n}\n"),
            // The node has stopped. `run_node` prints the reason.
            Err(_) => return,
        };
        // Standard output is line-buffered, so this writes the line immediately.
        if std::io::stdout().write_all(line.as_bytes()).is_err() {
            return;
        }
    }
}

/// The number and log position of a command that the node has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Command {
    /// The sequence number, from which the command's bytes are generated.
    pub n: u64,
    /// The index of the log entry.
    pub index: u64,
    /// The term of the log entry.
    pub term: u64,
}

impl Command {
    /// Parses `N INDEX TERM MICROS` into the command and the time of its acknowledgement.
    pub fn parse(text: &str) -> Result<(Self, u64)> {
        let mut numbers = text.split(' ').map(str::parse::<u64>);
        let mut next = || numbers.next().context("a number")?.context("a number");
        let command = Self {
            n: next()?,
            index: next()?,
            term: next()?,
        };
        Ok((command, next()?))
    }
}

/// Reads all commands in a stopped node's folder, and verifies their bytes. Fails if the store refuses to open the
/// folder.
pub fn read_stored_commands(store: Store, dir: &Path) -> Result<Vec<Command>, String> {
    let opened = store
        .open(dir, Some(NodeId(1)))
        .map_err(|error| error.to_string())?;
    let reader = opened.store.reader();
    let last = opened.recovered.last.index;

    let mut found = Vec::new();
    let mut next = LogIndex(1);
    while next <= last {
        let entries = reader.read(next, last, 1 << 20);
        for entry in entries.map_err(|error: StorageError| error.to_string())? {
            next = entry.id.index.next();
            if entry.kind != EntryKind::Command {
                continue;
            }
            let Some((_, LogEntryData::Command { command: data, .. })) =
                LogEntryData::decode(&entry.data)
            else {
                continue; // An entry that manages the node's own session.
            };

            let n = data
                .first_chunk()
                .map(|n| u64::from_be_bytes(*n))
                .filter(|n| generate_command(*n) == data[..]);
            found.push(Command {
                n: n.ok_or(format!(
                    "entry {} is not a proposed command",
                    entry.id.index
                ))?,
                index: entry.id.index.0,
                term: entry.id.term.0,
            });
        }
    }
    Ok(found)
}
