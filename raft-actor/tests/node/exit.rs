//! A program that returns from `main` while its node uses RocksDB exits with its own code.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use futures_executor::block_on;
use futures_util::FutureExt as _;
use raft_actor::rocks::{Application, Rocks, Transaction};
use raft_actor::settings::StoreKind;
use raft_actor::{ApplyError, Config, EntryContext, NodeId, OnDisk, Raft};
use raft_storage::ExitGuard;

use crate::support::LIMIT;
use crate::support::process::{assert_passes, child_command, is_child};

/// Makes a process wait at the very end of its exit, when the global variables of RocksDB have been destroyed.
const SLOW_EXIT: &str = "
#include <stdlib.h>
#include <unistd.h>
static void wait_a_while(int code, void *unused) { usleep(500000); }
__attribute__((constructor)) static void install(void) { on_exit(wait_a_while, NULL); }
";

struct Names;

impl Application for Names {
    type Command = String;
    type Response = ();

    fn apply(tx: &Transaction<'_>, _: EntryContext, name: String) -> Result<(), ApplyError> {
        tx.put(name, []);
        Ok(())
    }
}

fn compile_slow_exit(folder: &Path) -> PathBuf {
    std::fs::write(folder.join("slow_exit.c"), SLOW_EXIT).unwrap();
    let status = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", "slow_exit.so", "slow_exit.c"])
        .current_dir(folder)
        .status();
    assert!(status.unwrap().success());
    folder.join("slow_exit.so")
}

/// Runs `main` in several processes with a slow exit. Each process passes another delay.
fn check_exit_code(main: impl FnOnce(Duration)) {
    if is_child() {
        let delay_ms = std::env::var("DELAY_MS").unwrap().parse().unwrap();
        return main(Duration::from_millis(delay_ms));
    }

    let tools = tempfile::tempdir().unwrap();
    let slow_exit = compile_slow_exit(tools.path());
    for delay_ms in ["0", "2", "10", "100"] {
        let folder = tempfile::tempdir().unwrap();
        assert_passes(
            child_command()
                .current_dir(folder.path())
                .env("LD_PRELOAD", &slow_exit)
                .env("DELAY_MS", delay_ms),
        );
    }
}

fn config(name: &str) -> Config {
    Config::new(NodeId(1))
        .peers([(NodeId(1), format!("memory/{name}:1"))])
        .data_dir(name)
        .propose_timeout(LIMIT)
}

fn run_later(delay: Duration, action: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        std::thread::sleep(delay);
        action();
    });
}

#[test]
fn the_log_can_be_closed_during_the_exit() {
    check_exit_code(|delay| {
        let raft = block_on(Raft::start(config("node"))).unwrap();
        block_on(raft.propose("one")).unwrap();
        run_later(delay, || drop(raft));
    });
}

#[test]
fn a_state_can_be_closed_during_the_exit() {
    check_exit_code(|delay| {
        let config = config("node").store(StoreKind::Segments);
        let raft = block_on(Raft::start_with(config, OnDisk::<Rocks<Names>>::new())).unwrap();
        block_on(raft.apply::<OnDisk<Rocks<Names>>>(&"ann".into())).unwrap();
        run_later(delay, || drop(raft));
    });
}

#[test]
fn another_node_can_start_during_the_exit() {
    check_exit_code(|delay| {
        let first = block_on(Raft::start(config("first"))).unwrap();
        block_on(first.shutdown()).unwrap();
        run_later(delay, || drop(block_on(Raft::start(config("second")))));
    });
}

#[test]
fn the_exit_can_interrupt_the_first_start() {
    check_exit_code(|delay| {
        let _ = Raft::start(config("node")).now_or_never();
        std::thread::sleep(delay);
    });
}

#[test]
fn the_exit_waits_for_a_hanging_call_but_not_for_ever() {
    if is_child() {
        std::mem::forget(ExitGuard::acquire());
        return run_later(LIMIT, || std::process::abort());
    }

    let began = Instant::now();
    assert_passes(&mut child_command());
    assert!(began.elapsed() >= Duration::from_secs(2));
}
