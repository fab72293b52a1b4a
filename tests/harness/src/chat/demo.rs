//! A scripted chat between three nodes: all three send messages, the leader is killed with kill -9, the others
//! continue, the old leader restarts, and the three histories are compared.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::TIMEOUT;

use crate::chat::cluster::Cluster;
use crate::chat::output::Delivery;
use crate::programs;
use crate::report::create_empty_folder;

const USER_NAMES: [&str; 3] = ["ann", "bob", "cleo"];

const MESSAGES_BEFORE_KILL: [(u64, &str); 6] = [
    (1, "hello, is anybody there?"),
    (
        2,
        "I am. Every line is on at least two disks before you read it",
    ),
    (3, "and in the same order for all of us"),
    (1, "who decides the order?"),
    (2, "the leader does"),
    (3, "and it is about to be killed"),
];
const MESSAGES_WHILE_DOWN: [&str; 3] = [
    "did you hear that?",
    "two out of three is enough",
    "so we keep chatting",
];
const AFTER_RESTART: [&str; 3] = [
    "I am back. What did I miss?",
    "nothing: you got it all from the log",
    "good",
];

/// Runs the demo, and returns whether all three histories are equal and complete.
pub(crate) fn run_demo(port: u16, data: Option<PathBuf>) -> Result<bool> {
    let folder = match data {
        Some(folder) => {
            let mut entries = fs::read_dir(&folder).into_iter().flatten();
            ensure!(
                entries.next().is_none(),
                "{} is not empty: use an empty or new folder",
                folder.display()
            );
            folder
        }
        None => {
            let folder = programs::cargo_target_dir().join("demo").join("script");
            create_empty_folder(&folder)?;
            folder
        }
    };
    let ports = [port, port + 1, port + 2];
    let mut cluster = Cluster::new(&programs::demo_chat_path()?, &folder, &ports)?;
    cluster.use_patient_flags();
    run_script(&mut cluster, port).inspect_err(|_| {
        cluster.write_statuses();
        println!("demo: failed; logs and data are in {}", folder.display());
    })
}

fn run_script(cluster: &mut Cluster, port: u16) -> Result<bool> {
    for (id, name) in (1..).zip(USER_NAMES) {
        cluster.node_args_mut(id)?.sender_name = name.to_owned();
    }
    println!(
        "demo: three processes, ports {port} to {}, data in {}",
        port + 2,
        cluster.folder.display()
    );
    let leader = cluster.start_all()?;
    println!(
        "demo: {} (node {leader}) is elected leader",
        user_name(leader)
    );
    let mut expected = Vec::new();
    for (id, text) in MESSAGES_BEFORE_KILL {
        send_and_wait(cluster, id, text, &mut expected)?;
    }

    println!(
        "demo: killing the leader, {} (node {leader}), with kill -9",
        user_name(leader)
    );
    let killed = cluster.kill(&[leader])?;
    let started = Instant::now();
    let next = cluster.wait_leader(TIMEOUT)?;
    println!(
        "demo: {} (node {next}) is elected leader {} ms later",
        user_name(next),
        started.elapsed().as_millis()
    );
    let alive: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for (text, id) in MESSAGES_WHILE_DOWN.iter().zip(alive.iter().cycle()) {
        send_and_wait(cluster, *id, text, &mut expected)?;
    }

    cluster.start(leader)?;
    cluster.wait_leader(TIMEOUT)?;
    wait_for_deliveries(cluster, expected.len())?;
    println!(
        "demo: {} (node {leader}) is back and has all {} messages",
        user_name(leader),
        expected.len()
    );
    for (text, id) in AFTER_RESTART.iter().zip([leader, alive[0], leader]) {
        send_and_wait(cluster, id, text, &mut expected)?;
    }
    wait_for_deliveries(cluster, expected.len())?;

    let mut ok = true;
    for node in cluster.running_nodes() {
        let history = node.output.lock().deliveries.clone();
        let id = node.args.id;
        println!(
            "demo: node {id} ({}): {} messages, digest {:016x}",
            user_name(id),
            history.len(),
            history_hash(&history)
        );
        if history != expected {
            println!("demo: node {id}: delivered {history:?}, expected {expected:?}");
            ok = false;
        }
    }
    for life in killed.iter().map(|node| node.take_transcript()) {
        if !expected.starts_with(&life.deliveries) {
            println!(
                "demo: before it was killed, node {leader} delivered {:?}",
                life.deliveries
            );
            ok = false;
        }
    }
    cluster.stop_all()?;
    println!("demo: {}", if ok { "ok" } else { "the histories differ" });
    Ok(ok)
}

fn send_and_wait(
    cluster: &Cluster,
    id: u64,
    text: &str,
    expected: &mut Vec<Delivery>,
) -> Result<()> {
    let index = cluster.node(id)?.send_and_wait(text, TIMEOUT)?;
    println!("  {index:>4}  {:<5} {text}", user_name(id));
    expected.push(Delivery {
        index,
        from: user_name(id).to_owned(),
        text: text.to_owned(),
    });
    Ok(())
}

fn wait_for_deliveries(cluster: &Cluster, count: usize) -> Result<()> {
    for node in cluster.running_nodes() {
        let what = format!("{count} deliveries");
        node.wait(TIMEOUT, &what, |printed| {
            (printed.deliveries.len() >= count).then_some(())
        })?;
    }
    // Leave time for unexpected extra deliveries to appear.
    std::thread::sleep(Duration::from_millis(100));
    Ok(())
}

fn user_name(id: u64) -> &'static str {
    USER_NAMES[id as usize - 1]
}

/// An FNV-1a hash of the history. It is only displayed; the check compares the histories themselves.
fn history_hash(history: &[Delivery]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for Delivery { index, from, text } in history {
        for byte in format!("{index}\t{from}\t{text}\n").bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash
}
