//! The released example `locks`, whose `apply` refuses commands, runs in one cluster with its current form, which refuses
//! them in `check`. All nodes must give the same answers and compare as equal, also after each has restarted with the
//! other build, and so has restored that build's snapshot.

use std::io::Write as _;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use processes::{Capture, Process};
use test_support::{TIMEOUT, free_ports, wait_for};

use super::Setup;
use crate::builds::Build;
use crate::report::Report;

/// Frequent snapshots, and timeouts that are long enough for a busy machine.
const FLAGS: [&str; 2] = ["--snapshot-every-entries=5", "--propose-timeout=60s"];

pub(super) fn run(setup: &Setup<'_>, report: &Report) -> Result<()> {
    let ports = free_ports(3)?;
    let addresses: Vec<_> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    std::fs::create_dir_all(&setup.dir)?;

    let first = [Build::Released, Build::Released, Build::Current];
    for (round, builds) in [first, first.map(Build::other)].into_iter().enumerate() {
        let mut nodes = Vec::new();
        for (position, build) in builds.into_iter().enumerate() {
            nodes.push(Node::start(setup, build, &addresses, position)?);
        }

        for (position, node) in nodes.iter_mut().enumerate() {
            node.use_lock(&format!("door-{round}-{position}"))?;
            if round > 0 {
                node.expect_answer("acquire door-0-0 600", "the lock is held")?;
            }
        }

        let current = nodes.iter_mut().find(|node| node.build == Build::Current);
        current.context("a current node")?.expect_equal_replicas()?;
    }

    report.print_progress("both forms of the program gave the same answers, and compared as equal");
    Ok(())
}

/// A process of `locks`. It is killed on drop.
struct Node {
    build: Build,
    process: Process,
    input: std::process::ChildStdin,
    output: Capture,
}

impl Node {
    fn start(
        setup: &Setup<'_>,
        build: Build,
        addresses: &[String],
        position: usize,
    ) -> Result<Self> {
        let program = match build {
            Build::Released => setup.builds.released("locks"),
            Build::Current => test_support::programs_dir().join("locks"),
        };
        let name = format!("node{}", position + 1);
        let output = Capture::in_memory()?;

        let mut command = processes::command(program);
        command.args(FLAGS).args(["--at", &addresses[position]]);
        command.args(["--cluster-start", &addresses.join(",")]);
        command.arg("--data").arg(setup.dir.join(&name));
        command.stdin(Stdio::piped()).stdout(output.stdio()?);

        let log = Capture::in_file(&setup.dir.join(format!("{name}.log")))?;
        let process = Process::start(&name, command, Some(log))?;
        let mut node = Self {
            build,
            input: process.stdin()?,
            process,
            output,
        };
        node.next_line().context("the list of commands")?;
        Ok(node)
    }

    /// Acquires and renews a lock, and causes each kind of refusal.
    fn use_lock(&mut self, name: &str) -> Result<()> {
        let acquired = self.expect_answer(&format!("acquire {name} 600"), "acquired")?;
        let token = acquired.rsplit(' ').next().context("a token")?;

        for (line, expected) in [
            (format!("acquire {name} 600"), "the lock is held"),
            (
                format!("renew {name} 1 600"),
                "this token does not hold the lock",
            ),
            (
                format!("release other {token}"),
                "this token does not hold the lock",
            ),
            (format!("renew {name} {token} 900"), "renewed"),
        ] {
            self.expect_answer(&line, expected)?;
        }
        Ok(())
    }

    /// Repeats the comparison if it has missed a node, which can happen on a busy machine.
    fn expect_equal_replicas(&mut self) -> Result<()> {
        let compare = || match self.ask("compare") {
            Ok(answer) if answer.contains("Incomplete") => None,
            answer => Some(answer),
        };
        let answer = wait_for(TIMEOUT, compare).context("no complete comparison")??;
        ensure!(answer == "the replicas are equal", "{answer}");
        Ok(())
    }

    fn expect_answer(&mut self, line: &str, expected: &str) -> Result<String> {
        let answer = self.ask(line)?;
        ensure!(
            answer.contains(expected),
            "the {} node answers {line:?} with {answer:?}",
            self.build
        );
        Ok(answer)
    }

    fn ask(&mut self, line: &str) -> Result<String> {
        writeln!(self.input, "{line}")?;
        self.next_line()
            .with_context(|| format!("the answer to {line:?}"))
    }

    fn next_line(&mut self) -> Result<String> {
        wait_for(TIMEOUT, || self.output.take_new_lines().pop())
            .with_context(|| self.process.error_with_log("prints nothing"))
    }
}
