//! The released example `locks`, whose `apply` refuses commands, runs in one cluster with its current form, which refuses
//! them in `check`. All nodes must give the same answers and compare as equal, also after each has restarted with the
//! other build, and so has restored that build's snapshot.

use anyhow::{Context as _, Result, ensure};
use processes::{Cluster, Node};

use super::Setup;
use crate::builds::Build;
use crate::report::Report;

pub(super) fn run(setup: &Setup<'_>, report: &Report) -> Result<()> {
    let current = test_support::programs_dir().join("locks");
    let released = setup.builds.released("locks");
    let mut cluster =
        Cluster::in_folder(&setup.dir, &current, 3)?.args(&["--snapshot-every-entries=5"]);

    let first = [Build::Released, Build::Released, Build::Current];
    for (round, builds) in [first, first.map(Build::other)].into_iter().enumerate() {
        for (node, build) in cluster.nodes.iter_mut().zip(builds) {
            let program = match build {
                Build::Released => &released,
                Build::Current => &current,
            };
            node.command_line[0] = program.display().to_string();
        }
        cluster.restart()?;
        for node in &cluster.nodes {
            node.next_line().context("the list of commands")?;
        }

        for (position, node) in cluster.nodes.iter().enumerate() {
            use_lock(node, &format!("door-{round}-{position}"))?;
            if round > 0 {
                expect_answer(node, "acquire door-0-0 600", "the lock is held")?;
            }
        }

        let position = builds.iter().position(|build| *build == Build::Current);
        expect_equal_replicas(&cluster[position.context("a current node")?])?;
    }

    report.print_progress("both forms of the program gave the same answers, and compared as equal");
    Ok(())
}

/// Acquires and renews a lock, and causes each kind of refusal.
fn use_lock(node: &Node, name: &str) -> Result<()> {
    let acquired = expect_answer(node, &format!("acquire {name} 600"), "acquired")?;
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
        expect_answer(node, &line, expected)?;
    }
    Ok(())
}

/// Repeats the comparison if it has missed a node, which can happen on a busy machine.
fn expect_equal_replicas(node: &Node) -> Result<()> {
    let compare = || match node.ask("compare") {
        Ok(answer) if answer.contains("Incomplete") => None,
        answer => Some(answer),
    };
    let answer = node.wait_for("a complete comparison", compare)??;
    ensure!(answer == "the replicas are equal", "{answer}");
    Ok(())
}

fn expect_answer(node: &Node, line: &str, expected: &str) -> Result<String> {
    let answer = node.ask(line)?;
    ensure!(
        answer.contains(expected),
        "{} answers {line:?} with {answer:?}",
        node.command_line[0]
    );
    Ok(answer)
}
