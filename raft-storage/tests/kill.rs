//! Tests a real process that is repeatedly killed with `kill -9` while it writes. The store must contain everything
//! that the process has acknowledged, and nothing other than what the process wrote.
//!
//! The test binary starts itself as the writer. It uses the default store of the build.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::{
    env,
    io::{BufRead, BufReader, Write as _},
    path::Path,
    process::{Command, Stdio},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use raft_core::{Entry, EntryKind, HardState, LogIndex, NodeId, Term};
use raft_storage::{Batch, StoreKind, open_folder};
use test_support::TIMEOUT;

const NODE: NodeId = NodeId(1);
const DIR_ENV_VAR: &str = "RAFT_STORAGE_KILL_DIR";

/// Returns the n-th of a sequence of pseudo-random numbers.
fn pseudo_random(n: u64) -> u64 {
    let mut z = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z ^ (z >> 27)
}

fn entry(term: u64, index: u64) -> Entry {
    let length = (pseudo_random(index) % 2000) as usize;
    let data = vec![(term + index) as u8; length].into();
    Entry::new(Term(term), LogIndex(index), EntryKind::Command, data)
}

/// Writes to the store until the process is killed. Prints each truncation before carrying it out, and prints what is
/// durable after each write.
fn write_until_killed(dir: &Path) {
    let mut opened = open_folder(dir, Some(NODE), StoreKind::default()).unwrap();
    let mut term = opened.recovered.hard_state.term.0;
    let mut last = opened.recovered.last.index.0;
    let mut out = std::io::stdout();

    for step in (opened.identity.starts << 32)..u64::MAX {
        let mut batch = Batch::new();
        let mut cut = None;
        if pseudo_random(step).is_multiple_of(10) || term == 0 {
            term += 1;
            let voted_for = Some(NODE);
            let hard_state = HardState {
                term: Term(term),
                voted_for,
            };
            cut = (last > 0).then(|| last - pseudo_random(step + 1) % last.min(50));
            batch.push(Some(hard_state), cut.map(LogIndex), [].into());
        }
        if let Some(from) = cut {
            last = from - 1;
            writeln!(out, "cut {last}").unwrap();
        }

        let count = 1 + pseudo_random(step + 2) % 150;
        let entries: Arc<[Entry]> = (last + 1..=last + count)
            .map(|index| entry(term, index))
            .collect();
        batch.push(None, None, entries);
        opened.store.write(&batch).unwrap();

        last += count;
        writeln!(out, "ack {last} {term}").unwrap();
    }
}

fn kill_and_check(kills: u64) {
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = 0;
    let mut acknowledged_term = 0;
    for round in 1..=kills {
        let mut writer = Command::new(env::current_exe().unwrap())
            .args([
                "acknowledged_writes_survive_kill_9",
                "--exact",
                "--nocapture",
            ])
            .env(DIR_ENV_VAR, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(writer.stdout.take().unwrap()).lines();
        let (wrote, has_written) = mpsc::channel();
        let listener = thread::spawn(move || {
            let mut ack = None;
            let mut term = None;
            let mut count = 0;
            for line in lines.map_while(Result::ok) {
                // The test harness prints its own text, without a line break, before the writer's first line. So match
                // only the last words of a line.
                let words = line.split_whitespace().collect::<Vec<_>>();
                match words[..] {
                    [.., "ack", index, of] => {
                        ack = index.parse::<u64>().ok();
                        term = of.parse::<u64>().ok();
                        count += 1;
                        let _ = wrote.send(());
                    }
                    [.., "cut", index] => ack = index.parse().ok(),
                    _ => {}
                }
            }
            (ack, term, count)
        });
        // On a slow machine, the other rounds may all end while the writer starts.
        if round.is_multiple_of(3) && has_written.recv_timeout(TIMEOUT).is_err() {
            writer.kill().unwrap();
            panic!("the writer has written nothing: {:?}", writer.wait());
        }
        thread::sleep(Duration::from_millis(300 + pseudo_random(round) % 400));
        writer.kill().unwrap();
        writer.wait().unwrap();
        let (ack, term, count) = listener.join().unwrap();
        acknowledged = ack.unwrap_or(acknowledged);
        acknowledged_term = term.unwrap_or(acknowledged_term);

        let opened = open_folder(dir.path(), Some(NODE), StoreKind::default()).unwrap();
        let last = opened.recovered.last.index.0;
        eprintln!("round {round}: {count} writes acknowledged, up to {acknowledged}; found {last}");
        assert!(
            last >= acknowledged,
            "round {round}: {acknowledged} was acknowledged, {last} is there"
        );
        assert!(opened.recovered.hard_state.term.0 >= acknowledged_term);
        let log = opened
            .store
            .reader()
            .read(LogIndex(1), LogIndex(last), usize::MAX)
            .unwrap();
        assert_eq!(log.len() as u64, last);
        for found in log {
            assert_eq!(found, entry(found.id.term.0, found.id.index.0));
        }
    }
    assert!(acknowledged > 0, "the writer wrote");
}

#[test]
fn acknowledged_writes_survive_kill_9() {
    if let Some(dir) = env::var_os(DIR_ENV_VAR) {
        return write_until_killed(dir.as_ref());
    }
    kill_and_check(3);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn acknowledged_writes_survive_kill_9() {
        kill_and_check(10);
    }
}
