//! Tests that no node outlives the harness, however the harness exits.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use harness::programs::cargo_target_dir;
use rustix::process::{Pid, Signal, kill_process};
use test_support::wait_for;

use crate::{TIMEOUT, demo_chat_path};

/// Returns the ids of the child processes of process `parent`, including the watchdog.
fn child_pids(parent: u32) -> Vec<u32> {
    let processes = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let pid: u32 = entry.ok()?.file_name().to_str()?.parse().ok()?;
        // The file has the format `pid (name) state ppid ...`.
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (_, rest) = stat.rsplit_once(") ")?;
        let ppid: u32 = rest.split(' ').nth(1)?.parse().ok()?;
        (ppid == parent).then_some(pid)
    });
    processes.collect()
}

fn assert_nodes_exit_after(signal: Signal) {
    let mut harness = Command::new(env!("CARGO_BIN_EXE_harness"))
        .args(["kill", "--rounds", "1000", "--seed", "1"])
        .env("DEMO_CHAT", demo_chat_path())
        .env("FIGURES_DIR", std::env::temp_dir())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();

    let mut lines = BufReader::new(harness.stdout.take().unwrap()).lines();
    let first = lines.next().unwrap().unwrap();
    assert!(first.contains("seed"), "{first}");
    let started = || Some(child_pids(harness.id())).filter(|nodes| nodes.len() == 4);
    let nodes = wait_for(TIMEOUT, started).expect("the harness starts three nodes");

    kill_process(
        Pid::from_raw(i32::try_from(harness.id()).unwrap()).unwrap(),
        signal,
    )
    .unwrap();
    if wait_for(TIMEOUT, || harness.try_wait().unwrap()).is_none() {
        harness.kill().unwrap();
        panic!("the harness did not end by {signal:?}");
    }

    for node in nodes {
        let stat = format!("/proc/{node}/stat");
        let runs = || fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "));
        let exited = wait_for(TIMEOUT, || (!runs()).then_some(()));
        assert!(exited.is_some(), "node process {node} outlived the harness");
    }

    let folder = cargo_target_dir().join("harness");
    // Another harness may have removed the folder already.
    let _ = fs::remove_dir_all(folder.join(format!("kill-{}", harness.id())));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn nodes_exit_when_the_harness_gets_sigkill() {
    assert_nodes_exit_after(Signal::KILL);
}

/// Uses SIGTERM rather than SIGINT, which is ignored if a shell has started the tests in the background.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn nodes_exit_when_the_harness_gets_sigterm() {
    assert_nodes_exit_after(Signal::TERM);
}
