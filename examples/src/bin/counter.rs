//! Three processes increment a shared counter, while the leader is killed several times.
//!
//! Each process runs a node, and is also a client that increments the counter. If a client is killed during an
//! increment, it cannot know whether the increment was applied. So before each increment it saves the session id and a
//! sequence number to its disk. After a restart, it proposes the increment again with the same number: if it was
//! applied before, the cluster returns the original response, and otherwise applies it now. At the end, the counter
//! equals the number of increments that the clients have made.
//!
//! Without arguments, the program is the parent. It starts the three processes as `counter ID FIRST-PORT FOLDER`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use examples::Processes;
use raft_actor::members::Role;
use raft_actor::sessions::SessionId;
use raft_actor::{
    Config, EntryContext, NodeId, OpenSession, Propose, Raft, Session, SimpleStateMachine,
};
use serde::{Deserialize, Serialize};

/// Three processes increment a shared counter, while the leader is killed several times.
#[derive(Parser)]
#[command(name = "counter")]
struct Args;

const KILLS: u64 = 6;
/// A leader is killed after it has made this number of increments as the leader.
const INCREMENTS_BEFORE_KILL: u32 = 100;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl SimpleStateMachine for Counter {
    /// The number to add.
    type Command = u64;
    /// The new value of the counter.
    type Response = u64;

    fn apply(&mut self, _: EntryContext, number: u64) -> u64 {
        self.0 += number;
        self.0
    }
}

fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [id, port, folder] => run_node(NodeId(id.parse()?), port.parse()?, Path::new(folder)),
        _ => {
            Args::parse();
            run_parent()
        }
    }
}

/// Increments the counter until the parent sends a line, and then prints the number of increments. Prints the value of
/// the counter for each further line.
#[tokio::main(flavor = "current_thread")]
async fn run_node(id: NodeId, first_port: u16, folder: &Path) -> Result<()> {
    let mut requests = examples::stdin_lines();
    // The parent refers to the nodes by their ids, so it chooses them. Most programs use `Config::at` instead.
    let config = Config::new(id)
        .peers(examples::peers(first_port))
        .data_dir(folder.join("node"))
        .propose_timeout(Duration::from_secs(30));
    let raft = Raft::start_with(config, Counter::default()).await?;
    let view = raft.watch().await?;

    let (session, mut sequence) = open_session(&raft, folder).await?;
    let mut increments_as_leader = 0;
    // Makes at least one increment: after a crash, the outcome of the first one is still unknown.
    loop {
        save_next(folder, session.id(), sequence)?;
        // If the leader changes, the node sends the proposal again by itself, until the timeout.
        session.propose_as(sequence, Propose::of(&1_u64)?).await?;
        sequence += 1;

        if view.borrow().role == Role::Leader {
            increments_as_leader += 1;
            if increments_as_leader == INCREMENTS_BEFORE_KILL {
                // When the parent reads this line, it kills this process.
                println!("is the leader");
            }
        }

        if !requests.is_empty() || requests.is_closed() {
            break;
        }
    }

    // If the parent has ended, there is no line.
    if requests.recv().await.is_some() {
        println!("increments: {}", sequence - 1);
    }
    while requests.recv().await.is_some() {
        let read = raft.of::<Counter>().read(|counter| counter.0).await?;
        println!("counter: {}", read.value);
    }

    Ok(raft.shutdown().await?)
}

/// Opens a session, or resumes the saved one after a restart. Also returns the sequence number of the next increment.
async fn open_session(raft: &Raft, folder: &Path) -> Result<(Session, u64)> {
    let saved = match fs::read_to_string(folder.join("next")) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Ok((raft.open_session(OpenSession::new()).await?, 1));
        }
        saved => saved?,
    };

    let (session, sequence) = saved.split_once(' ').context("no sequence number")?;
    let sequence = sequence.parse()?;
    let session = raft.resume_session(SessionId(session.parse()?), sequence);

    // Only for the output: the increment is proposed again in both cases.
    let outcome = match session.resolve(sequence).await? {
        Some(_) => "was already applied",
        None => "was not applied yet",
    };
    println!("restarted: increment {sequence} {outcome}");
    Ok((session, sequence))
}

/// Saves the sequence number of the next increment, so that it survives a crash and a power failure. The outcomes of
/// all lower numbers are known.
fn save_next(folder: &Path, session: SessionId, sequence: u64) -> io::Result<()> {
    let mut file = File::create(folder.join("next.new"))?;
    write!(file, "{session} {sequence}")?;
    file.sync_all()?;

    fs::rename(folder.join("next.new"), folder.join("next"))?;
    raft_actor::store::sync_folder(folder)
}

fn run_parent() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let port = examples::free_ports()?.to_string();
    let mut processes = Processes::default();
    let start = |processes: &mut Processes, id: u64| {
        let folder = folder.path().join(id.to_string());
        fs::create_dir_all(&folder)?;
        let arguments: [OsString; 3] = [id.to_string().into(), port.clone().into(), folder.into()];
        processes.start(id, &arguments)
    };

    for id in 1..=3 {
        start(&mut processes, id)?;
    }

    for kill in 0..KILLS {
        let (leader, _) = processes.wait_for("is the leader")?;
        // A different delay each time, to interrupt the increments at different steps.
        thread::sleep(Duration::from_millis(kill));
        processes.kill(leader)?;
        println!("killed the leader, node {leader}");
        start(&mut processes, leader)?;
    }

    for id in 1..=3 {
        processes.send(id, "stop")?;
    }
    let mut increments = 0;
    for _ in 1..=3 {
        let (id, count) = processes.wait_for("increments:")?;
        println!("increments by node {id}: {count}");
        increments += count.parse::<u64>()?;
    }

    processes.send(1, "read")?;
    let (_, value) = processes.wait_for("counter:")?;
    let counter: u64 = value.parse()?;
    processes.finish()?;

    println!("{increments} increments, and the counter is {counter}");
    ensure!(
        increments == counter,
        "increments were lost or applied twice"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_actor::testing::check;

    use super::*;

    fn check_replication(seeds: u64) {
        // Without this line, each run tries other commands.
        fastrand::seed(1);

        check(Counter::default, |rng| rng.u64(..100), |counter| counter.0)
            .seeds(seeds)
            .run();
    }

    #[test]
    fn the_counter_is_replicated_correctly() {
        check_replication(20);
    }

    mod slow {
        #[test]
        #[ignore = "slow"]
        fn the_counter_is_replicated_correctly() {
            super::check_replication(200);
        }
    }
}
