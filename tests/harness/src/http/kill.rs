//! Kills (-9) and restarts nodes, mostly the leader, while the [clients](super::clients) write and read. Often, a client
//! is killed at the same time. Each killed process counts as one round.
//!
//! The next kill comes when the node is ready and new commands were acknowledged. The rounds are spread over clusters
//! of both programs. At the end of each cluster, the journals of the clients are compared with its log.
//!
//! One more cluster compacts its log while the Python reader is down.
//!
//! With `--without-ids`, the test fails because commands are applied twice.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use processes::{Capture, Cluster, Process, command};
use test_support::http::{call, send};

use super::clients::{Record, Role};
use super::cluster::{Program, index_and_text};
use super::{eventually, python};
use crate::programs;
use crate::random::Random;
use crate::report::Report;

/// A node replays its log at every start, so one cluster for all rounds would get slower and slower.
const MAX_ROUNDS_PER_CLUSTER: u64 = 100;
const ACKS_PER_RESTART: usize = 20;

struct Client {
    program: Program,
    role: Role,
    journal_path: PathBuf,
    journal: Capture,
    process: Option<Process>,
    /// The texts of the acknowledged commands, with their indexes.
    acknowledged: Vec<(u64, String)>,
    without_effect: Vec<String>,
    received: Vec<(u64, String)>,
    /// The position of a reader.
    position: String,
    /// The indexes that a reader has replaced with a query after `compacted`.
    compacted: Vec<RangeInclusive<u64>>,
}

fn argument(value: &impl ValueEnum) -> Option<String> {
    Some(value.to_possible_value()?.get_name().to_owned())
}

impl Client {
    fn new(program: Program, role: Role, folder: &Path) -> Result<Self> {
        let journal_path = folder.join(format!("{role:?}.journal"));
        Ok(Self {
            program,
            role,
            journal: Capture::in_file(&journal_path)?,
            journal_path,
            process: None,
            acknowledged: Vec::new(),
            without_effect: Vec::new(),
            received: Vec::new(),
            position: "start".to_owned(),
            compacted: Vec::new(),
        })
    }

    /// Starts the client, after killing it if it is running.
    fn restart(&mut self, cluster: &Cluster) -> Result<()> {
        self.kill()?;
        let mut client = if matches!(self.role, Role::PythonWriter | Role::PythonPages) {
            python::script("python_client.py")
        } else {
            let mut harness = command(programs::harness_path());
            harness.arg("http-client");
            harness
        };
        client
            .args(argument(&self.role))
            .args(argument(&self.program));
        client
            .arg(&self.journal_path)
            .args(cluster.http_ports().iter().map(u16::to_string));
        let log = self.journal_path.with_extension("log");
        let name = format!("the client {:?}", self.role);
        self.process = Some(Process::logging_to(&log, &name, client)?);
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        self.progress()?;
        self.process = None;
        Ok(())
    }

    /// Reads the new lines of the journal, and returns the number of commands that were acknowledged or received.
    fn progress(&mut self) -> Result<usize> {
        if let Some(process) = &self.process {
            ensure!(
                process.exit_status().is_none(),
                process.error_with_log("has exited")
            );
        }

        for line in self.journal.take_new_lines() {
            match serde_json::from_str(&line)? {
                Record::Acknowledged { sequence, index } => {
                    self.acknowledged.push((index, self.role.text(sequence)))
                }
                Record::NoEffect { sequence } => self.without_effect.push(self.role.text(sequence)),
                Record::Received { commands, position } => {
                    self.received.extend(commands);
                    self.position = position;
                }
                Record::Compacted { index, position } => {
                    let last = self.received.last().map_or(0, |(index, _)| *index);
                    self.compacted.push(last + 1..=index);
                    self.position = position;
                }
                Record::Session(_) | Record::Spent { .. } => {}
            }
        }
        Ok(self.acknowledged.len() + self.received.len())
    }
}

/// Waits until these clients together have written or read `count` more commands.
fn wait_for_progress(clients: &mut [Client], count: usize) -> Result<()> {
    let roles: Vec<_> = clients.iter().map(|client| client.role).collect();
    let what = format!("progress of {roles:?}");
    let mut progress = || {
        clients
            .iter_mut()
            .map(Client::progress)
            .sum::<Result<usize>>()
    };
    let target = progress()? + count;
    eventually(&what, || {
        ensure!(progress()? >= target, "they are running");
        Ok(())
    })
}

pub(super) fn run(report: &mut Report, mut random: Random, without_ids: bool) -> Result<()> {
    python::check_client(report)?;
    run_with_compaction(report, &mut random)?;

    let rounds = report.round_count(1000, 24);
    let clusters = rounds.div_ceil(MAX_ROUNDS_PER_CLUSTER).max(2);
    let mut done = 0;
    let mut acks = 0;
    let mut without_effect = 0;
    for (number, program) in (1..=clusters).zip([Program::Chat, Program::Kv].into_iter().cycle()) {
        let folder = report.dir().join(format!("cluster{number}"));
        let mut cluster = program
            .cluster(&folder, 3, &["--snapshot-every-entries=0"])?
            .start_ready()?;

        let writer = if without_ids {
            Role::WriterWithoutIds
        } else {
            Role::Writer
        };
        let roles = [
            writer,
            Role::RustWriter,
            Role::PythonWriter,
            Role::SingleAttempts,
            Role::Events,
            Role::RustEvents,
            Role::Pages,
            Role::PythonPages,
        ];
        let mut clients = roles
            .map(|role| Client::new(program, role, &folder))
            .into_iter()
            .collect::<Result<Vec<_>>>()?;

        clients
            .iter_mut()
            .try_for_each(|client| client.restart(&cluster))?;
        clients
            .chunks_mut(1)
            .try_for_each(|client| wait_for_progress(client, 1))?;

        while done < rounds * number / clusters {
            let with_client = random.below(4) > 0 && done + 1 < rounds * number / clusters;
            done += 1 + u64::from(with_client);
            kill_and_restart(&mut cluster, &mut clients, with_client, &mut random)
                .with_context(|| format!("kill {done}"))?;
        }
        clients
            .chunks_mut(1)
            .try_for_each(|client| wait_for_progress(client, 1))?;

        let is_correct = audit(report, program, &cluster, &mut clients)?;
        acks += clients
            .iter()
            .map(|client| client.acknowledged.len())
            .sum::<usize>();
        without_effect += clients
            .iter()
            .map(|client| client.without_effect.len())
            .sum::<usize>();
        report.print_progress(&format!(
            "{done} of {rounds} rounds, {acks} commands acknowledged"
        ));

        drop((cluster, clients));
        if is_correct {
            std::fs::remove_dir_all(folder)?;
        }
    }

    let figures = &mut report.metrics;
    figures.add_at_least(
        "kill_acks",
        acks,
        "count",
        ACKS_PER_RESTART / 2 * rounds as usize,
    );
    figures.add_without_limit("kill_errors_without_effect", without_effect, "count");
    Ok(())
}

/// Kills nodes and the Python clients, and restarts the reader only when no node has its next command any more.
fn run_with_compaction(report: &mut Report, random: &mut Random) -> Result<()> {
    let folder = report.dir().join("compaction");
    let flags = [
        "--snapshot-every-entries=50",
        "--snapshot-margin-entries=20",
        "--keep-log=0s",
    ];
    let mut cluster = Program::Kv.cluster(&folder, 3, &flags)?.start_ready()?;
    let mut writer = [Client::new(Program::Kv, Role::PythonWriter, &folder)?];
    let mut reader = [Client::new(Program::Kv, Role::PythonPages, &folder)?];
    reader[0].restart(&cluster)?;
    writer[0].restart(&cluster)?;
    let rounds = report.full_or_quick(20, 1);
    for _ in 0..rounds {
        wait_for_progress(&mut reader, 1)?;
        kill_and_restart(&mut cluster, &mut writer, true, random)?;
        reader[0].kill()?;
        reader[0].progress()?;
        let line = format!("GET /v1/log?after={}&limit=1", reader[0].position);
        for port in cluster.http_ports() {
            eventually("the log to be compacted", || {
                writer[0].progress()?;
                let status = send(port, &line, &[], "")?.status;
                ensure!(status == 410, "the status is {status}");
                Ok(())
            })?;
        }
        reader[0].restart(&cluster)?;
    }
    wait_for_progress(&mut reader, 1)?;
    let [mut writer] = writer;
    let [mut reader] = reader;
    writer.kill()?;
    writer.progress()?;
    let last = Program::Kv.commit(&cluster, &["end".to_owned()])?[0];
    let is_replaced =
        |reader: &Client, index| reader.compacted.iter().any(|range| range.contains(&index));
    eventually("the reader to reach the end", || {
        reader.progress()?;
        let has_last = reader.received.iter().any(|(index, _)| *index == last);
        ensure!(has_last || is_replaced(&reader, last), "it is running");
        Ok(())
    })?;

    for command in &writer.acknowledged {
        if !reader.received.contains(command) && !is_replaced(&reader, command.0) {
            let what = format!("the Python reader skipped {command:?} without an error");
            report.record_fault_of_kind("kill_gaps", &what, None);
        }
    }
    let texts: HashSet<_> = reader.received.iter().map(|(_, text)| text).collect();
    if texts.len() < reader.received.len() {
        let what = "the Python reader received a command twice";
        report.record_fault_of_kind("kill_repeats", what, None);
    }
    let resumed = reader.compacted.len();
    report
        .metrics
        .add_at_least("kill_resumed_after_compaction", resumed, "count", rounds);
    Ok(())
}

/// Returns the writers, which come first in `clients`, and the readers.
fn split_by_role(clients: &mut [Client]) -> (&mut [Client], &mut [Client]) {
    clients.split_at_mut(clients.partition_point(|client| client.role.is_writer()))
}

/// Kills a node and, if `with_client`, also a client.
fn kill_and_restart(
    cluster: &mut Cluster,
    clients: &mut [Client],
    with_client: bool,
    random: &mut Random,
) -> Result<()> {
    let node = match random.below(3) {
        0 => random.below(3) as usize,
        _ => cluster.leader()?,
    };
    let victim = random.below(clients.len() as u64) as usize;
    // A client that is killed first has a request in progress. One that is killed later is repeating it.
    let is_client_first = random.below(2) == 0;
    if with_client && is_client_first {
        clients[victim].restart(cluster)?;
    }
    cluster.nodes[node].kill()?;
    cluster.nodes[node].start()?;
    if with_client && !is_client_first {
        clients[victim].restart(cluster)?;
    }
    cluster.nodes[node].wait_until_ready()?;
    wait_for_progress(split_by_role(clients).0, ACKS_PER_RESTART)
}

/// Returns the commands of a node's log up to the index `last`.
fn read_log(port: u16, last: u64) -> Result<Vec<(u64, String)>> {
    let mut log = Vec::<(u64, String)>::new();
    let mut after = "start".to_owned();
    eventually("the whole log", || {
        let page = call(port, &format!("GET /v1/log?after={after}&limit=1000"), "")?;
        for entry in page["entries"].as_array().into_iter().flatten() {
            log.push(index_and_text(entry)?);
        }
        after = page["next"].as_str().context("no next page")?.to_owned();
        ensure!(
            log.last().is_some_and(|(index, _)| *index >= last),
            "it ends at {after}"
        );
        Ok(())
    })?;
    log.retain(|(index, _)| *index <= last);
    Ok(log)
}

/// Stops the writers, and compares what all clients saw with the log. Returns whether there was no fault.
fn audit(
    report: &mut Report,
    program: Program,
    cluster: &Cluster,
    clients: &mut [Client],
) -> Result<bool> {
    let (writers, readers) = split_by_role(clients);
    for writer in writers.iter_mut() {
        writer.kill()?;
        writer.progress()?;
    }
    let last = program.commit(cluster, &["end".to_owned()])?[0];
    let logs = cluster
        .http_ports()
        .into_iter()
        .map(|port| read_log(port, last))
        .collect::<Result<Vec<_>>>()?;
    let log = &logs[0];
    ensure!(
        logs.iter().all(|other| other == log),
        "the logs of the nodes differ"
    );

    let mut indexes = HashMap::<&str, Vec<u64>>::new();
    let mut faults = Vec::new();
    for (index, text) in log {
        indexes.entry(text).or_default().push(*index);
    }
    for (text, at) in indexes.iter().filter(|(_, at)| at.len() > 1) {
        faults.push(("kill_applied_twice", format!("{text:?} is at {at:?}")));
    }
    for writer in &*writers {
        for (index, text) in &writer.acknowledged {
            if !indexes
                .get(text.as_str())
                .is_some_and(|at| at.contains(index))
            {
                faults.push(("kill_lost", format!("{text:?} is not at {index}")));
            }
        }
        for text in writer
            .without_effect
            .iter()
            .filter(|text| indexes.contains_key(text.as_str()))
        {
            faults.push((
                "kill_wrong_effects",
                format!("{text:?} was applied, but an error said `none`"),
            ));
        }
    }
    for reader in readers {
        let role = reader.role;
        eventually(&format!("{role:?} to reach the end"), || {
            reader.progress()?;
            ensure!(
                reader
                    .received
                    .last()
                    .is_some_and(|(index, _)| *index >= last),
                "it is running"
            );
            Ok(())
        })?;
        let received: HashSet<_> = reader.received.iter().collect();
        if let Some(missing) = log.iter().find(|command| !received.contains(command)) {
            faults.push(("kill_gaps", format!("{role:?} did not receive {missing:?}")));
        } else if !reader.received.starts_with(log) || received.len() < reader.received.len() {
            faults.push((
                "kill_repeats",
                format!("{role:?} received commands twice or out of order"),
            ));
        }
    }
    for kind in [
        "kill_lost",
        "kill_applied_twice",
        "kill_wrong_effects",
        "kill_gaps",
        "kill_repeats",
    ] {
        report.add_fault_count(kind, 0);
    }
    for (kind, what) in &faults {
        report.record_fault_of_kind(kind, what, None);
    }
    Ok(faults.is_empty())
}
