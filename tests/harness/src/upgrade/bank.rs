//! Three nodes of the released `bank` are upgraded one at a time under load. The released program has a copy of the
//! former example `sqlite.rs`, and the current one uses raft-actor-sqlite.
//!
//! - Every node receives commands that succeed and commands that are refused, in every phase.
//! - A snapshot passes from a released node to a current one, and another in the opposite direction.
//! - The cluster switches to version 1 once all nodes are upgraded, and not earlier.
//! - Current nodes compare their databases every second. No node reports a difference, and in the end all agree.
//!
//! A node is stopped only between its own commands, so every command has a known outcome, and the totals are exact.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{ChildStdin, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use processes::{Capture, Process, command, lock};
use test_support::{free_ports, wait_for};

use super::{Setup, Version};
use crate::database::{RESTORED, TOOK_CHECKPOINT, TOOK_FULL_SNAPSHOT};
use crate::programs;
use crate::replicas::cluster::WAIT_TIMEOUT;
use crate::replicas::comparisons::{ALARMS, EQUAL};
use crate::report::{Report, create_empty_folder};

/// The log keeps 100 entries before a checkpoint. The timeouts are long, so that a busy machine causes no election and
/// no unknown outcome.
const ARGS: &str = "--snapshot-every-entries=50 --snapshot-margin-entries=1 --propose-timeout=50s \
    --election-timeout-min=2s --election-timeout-max=3s";
/// A leader keeps the entries that a stopped follower needs for up to two election timeouts.
const LOG_HOLD_TIME: Duration = Duration::from_secs(6);
const SWITCHED: &str = "switched to version 1 of the state machine";
/// Each customer causes four entries, so this many customers exceed what the log keeps.
const CUSTOMERS_UNTIL_COMPACTED: u64 = 50;

pub(super) fn test_bank_upgrade(settings: &Setup, report: &mut Report) -> Result<()> {
    let cluster = Cluster {
        settings,
        folder: settings.dir.join("bank"),
        ports: free_ports(3)?,
        nodes: Default::default(),
        customers: AtomicU64::new(0),
        has_ended: AtomicBool::new(false),
    };
    create_empty_folder(&cluster.folder)?;
    cluster.restart_all(Version::Released)?;

    thread::scope(|scope| {
        let load = scope.spawn(|| {
            let result = cluster.run_load();
            cluster.has_ended.store(true, Relaxed);
            result
        });
        let upgraded = cluster.upgrade();
        cluster.has_ended.store(true, Relaxed);
        load.join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            .and(upgraded)
    })?;

    cluster.check_totals()?;
    cluster.restart_all(Version::Current)?;
    cluster.check_totals()?;
    for alarm in ALARMS {
        ensure!(
            (0..3).all(|n| cluster.count_in_log(n, alarm) == 0),
            "bank: a node has logged the false alarm {alarm:?}"
        );
    }

    let customers = cluster.customers.load(Relaxed);
    report.print_progress(&format!(
        "bank: {0} commands applied and {0} refused, none lost",
        2 * customers
    ));
    Ok(())
}

struct Cluster<'a> {
    settings: &'a Setup,
    folder: PathBuf,
    ports: Vec<u16>,
    /// The nodes that receive commands.
    nodes: [Mutex<Option<Node>>; 3],
    /// The number of calls of [`Node::serve_customer`].
    customers: AtomicU64,
    /// Whether the load has ended, or must end.
    has_ended: AtomicBool,
}

impl Cluster<'_> {
    fn upgrade(&self) -> Result<()> {
        self.wait_for_customers()?;
        self.take(0)?.shut_down()?;
        self.start_with_snapshot(0, Version::Current)?;
        // The sender of that snapshot does not compact its log for minutes. So that node must be the receiver of the
        // next snapshot.
        let sender = (1..3)
            .find(|n| self.count_in_log(*n, TOOK_FULL_SNAPSHOT) > 0)
            .context("no released node has taken a snapshot")?;
        let third = 3 - sender;
        drop(self.take(third)?);
        self.add(third, self.spawn(third, Version::Current)?)?;
        self.wait_for_customers()?;
        drop(self.take(sender)?);
        self.start_with_snapshot(sender, Version::Released)?;

        let switched = || {
            (0..3)
                .filter(|n| self.count_in_log(*n, SWITCHED) > 0)
                .count()
        };
        ensure!(
            switched() == 0,
            "the cluster has switched its version with a released node"
        );
        self.take(sender)?.shut_down()?;
        self.add(sender, self.spawn(sender, Version::Current)?)?;
        self.wait_until("the switch to version 1", || switched() == 3)?;
        self.wait_until("equal replicas", || self.count_in_log(0, EQUAL) > 0)?;
        self.wait_for_customers()
    }

    /// Starts the stopped node `n` when the others have compacted the entries that it needs.
    fn start_with_snapshot(&self, n: usize, version: Version) -> Result<()> {
        thread::sleep(LOG_HOLD_TIME);
        self.wait_for_customers()?;
        for other in (0..3).filter(|other| *other != n) {
            let before = self.count_in_log(other, TOOK_CHECKPOINT);
            self.wait_until("a checkpoint", || {
                self.count_in_log(other, TOOK_CHECKPOINT) > before
            })?;
        }
        let before = self.count_in_log(n, RESTORED);
        self.add(n, self.spawn(n, version)?)?;
        self.wait_until(&format!("the {version} node to restore a snapshot"), || {
            self.count_in_log(n, RESTORED) > before
        })?;
        self.wait_for_customers()
    }

    /// Serves one customer on each node at the same time, in rounds. So no running node lags enough to need a snapshot.
    fn run_load(&self) -> Result<()> {
        let serve = |node: &Mutex<Option<Node>>| match lock(node).as_mut() {
            Some(node) => node.serve_customer(self.customers.fetch_add(1, Relaxed)),
            None => Ok(()),
        };
        while !self.has_ended.load(Relaxed) {
            thread::scope(|scope| {
                let clients = self
                    .nodes
                    .each_ref()
                    .map(|node| scope.spawn(|| serve(node)));
                clients.into_iter().try_for_each(|client| {
                    client
                        .join()
                        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                })
            })?;
        }
        Ok(())
    }

    fn check_totals(&self) -> Result<()> {
        let customers = self.customers.load(Relaxed);
        let totals = format!(
            "accounts: {0}, total: {1}, transfers: {0}",
            2 * customers,
            10 * customers
        );
        self.nodes.iter().try_for_each(|node| {
            lock(node)
                .as_mut()
                .context("a node is missing")?
                .expect("report", &totals)
        })
    }

    /// Kills all running nodes, and starts all nodes with `version`.
    fn restart_all(&self, version: Version) -> Result<()> {
        self.nodes.iter().for_each(|node| *lock(node) = None);
        let nodes = (0..3)
            .map(|n| self.spawn(n, version))
            .collect::<Result<Vec<_>>>()?;
        (0..3)
            .zip(nodes)
            .try_for_each(|(n, node)| self.add(n, node))
    }

    fn spawn(&self, n: usize, version: Version) -> Result<Node> {
        let mut bank = command(match version {
            Version::Released => self.settings.released_programs_dir.join("bank"),
            Version::Current => programs::programs_dir()?.join("bank"),
        });
        let peers: Vec<_> = (1..)
            .zip(&self.ports)
            .map(|(id, port)| format!("{id}=127.0.0.1:{port}"))
            .collect();
        let id = n + 1;
        let output = Capture::in_memory()?;
        bank.args([format!("--id={id}"), format!("--peers={}", peers.join(","))])
            .arg("--data")
            .arg(self.folder.join(format!("node{id}")))
            .args(ARGS.split(' '))
            .args((version == Version::Current).then_some("--compare-every=1s"))
            .env("RUST_LOG", "info")
            .env("NO_COLOR", "1")
            .stdin(Stdio::piped())
            .stdout(output.stdio()?);

        let process =
            Process::logging_to(&self.log_file(n), &format!("the {version} bank {id}"), bank)?;
        let input = process.stdin()?;
        Ok(Node {
            process,
            input,
            output,
        })
    }

    /// Waits until a node that was just spawned has caught up, and lets it receive commands.
    fn add(&self, n: usize, mut node: Node) -> Result<()> {
        // The first line lists the commands.
        node.next_line()?;
        let answer = wait_for(WAIT_TIMEOUT, || match node.ask("balance nobody") {
            Ok(answer) if answer.starts_with("error: ") => None,
            answer => Some(answer),
        });
        answer.with_context(|| node.process.error_with_log("does not catch up"))??;
        *lock(&self.nodes[n]) = Some(node);
        Ok(())
    }

    /// Takes a node out of the load. Dropping it kills the process.
    fn take(&self, n: usize) -> Result<Node> {
        lock(&self.nodes[n]).take().context("a node is missing")
    }

    fn wait_for_customers(&self) -> Result<()> {
        let wanted = self.customers.load(Relaxed) + CUSTOMERS_UNTIL_COMPACTED;
        self.wait_until("more commands", || self.customers.load(Relaxed) >= wanted)
    }

    fn wait_until(&self, what: &str, is_done: impl Fn() -> bool) -> Result<()> {
        wait_for(WAIT_TIMEOUT, || {
            (is_done() || self.has_ended.load(Relaxed)).then_some(())
        });
        ensure!(is_done(), "bank: waited in vain for {what}");
        Ok(())
    }

    fn log_file(&self, n: usize) -> PathBuf {
        self.folder.join(format!("node{}.log", n + 1))
    }

    fn count_in_log(&self, n: usize, text: &str) -> usize {
        Capture::in_file(&self.log_file(n)).map_or(0, |log| log.text().matches(text).count())
    }
}

/// A process of `bank`.
struct Node {
    process: Process,
    input: ChildStdin,
    output: Capture,
}

impl Node {
    /// Opens two accounts with a total of 10, by two commands. Two further commands are refused after they have written.
    fn serve_customer(&mut self, n: u64) -> Result<()> {
        self.expect(&format!("deposit a{n} 10"), &format!("a{n} has 10"))?;
        self.expect(
            &format!("transfer a{n} b{n} 11"),
            "a balance would be out of range",
        )?;
        self.expect(
            &format!("transfer nobody b{n} 1"),
            "the sender has no account",
        )?;
        self.expect(&format!("transfer a{n} b{n} 3"), &format!("b{n} has 3"))?;
        self.expect(&format!("balance a{n}"), &format!("a{n} has 7"))
    }

    fn expect(&mut self, line: &str, ending: &str) -> Result<()> {
        let answer = self.ask(line)?;
        let complaint = || format!("answers {line:?} with {answer:?}, not {ending:?}");
        ensure!(
            answer.ends_with(ending),
            self.process.error_with_log(&complaint())
        );
        Ok(())
    }

    fn ask(&mut self, line: &str) -> Result<String> {
        writeln!(self.input, "{line}")
            .with_context(|| self.process.error_with_log("has exited"))?;
        self.next_line()
    }

    fn next_line(&mut self) -> Result<String> {
        let line = wait_for(WAIT_TIMEOUT, || self.output.take_new_lines().pop());
        line.with_context(|| self.process.error_with_log("does not answer"))
    }

    fn shut_down(self) -> Result<()> {
        drop(self.input);
        let status = self.process.wait(WAIT_TIMEOUT)?;
        ensure!(
            status.success(),
            self.process
                .error_with_log(&format!("has exited with {status}"))
        );
        Ok(())
    }
}
