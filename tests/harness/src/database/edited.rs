//! A row is edited with `sqlite3` on one of three or five nodes, under load. `raftctl compare` must find the edit.
//!
//! After each edit, an operator trusts an untouched node, and all nodes must have the original row again. Exactly the nodes that had the edited row must have set
//! their state aside, and `sqlite3` must be able to open that state.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use processes::command;
use raft_http::wire::Comparison;

use super::tables::{self, database_file, sqlite3};
use super::{RESTORED, count_in_log, wait_compacted};
use crate::random::Random;
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::comparisons::{SET_ASIDE, states_set_aside, trust, wait_rebuilt};
use crate::replicas::marks::with_exactly_once_load;
use crate::replicas::program::SERVES_HTTP;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;
use crate::report::Report;

/// The election timeout is long, so that a busy machine causes no election.
const ARGS: &str = "--database sqlite --http --every-entries 50 --margin 1 --snapshot-pause-ms 1000 --election-timeout-ms 2000";
const ACCOUNTS: &str = "CREATE TABLE accounts (name TEXT, balance INTEGER);
    INSERT INTO accounts VALUES ('ann', 100), ('bob', 50)";
/// The edit stays in the WAL, so the node gives it a checksum. After a checkpoint by `sqlite3`, it would be damage instead.
const EDIT: &str =
    "PRAGMA wal_autocheckpoint = 0; UPDATE accounts SET balance = 9000 WHERE name = 'ann'";
const BALANCE: &str = "SELECT CAST(balance AS TEXT) FROM accounts WHERE name = 'ann'";
/// The log lines of a rebuild after which the node is killed.
const REBUILD_STEPS: [&str; 3] = ["no longer serves", "saved this node's state", RESTORED];
const REBUILT: &str = "has rebuilt its state";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    /// The follower is also killed at each step of its rebuild.
    Follower,
    Leader,
    /// A follower is then replaced, and receives the edited row in a snapshot.
    CopiedLeader,
}

pub(super) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    if command("sqlite3").arg("-version").output().is_err() {
        report.record_skip("needs the program sqlite3");
        return Ok(());
    }

    let all = [Edit::Follower, Edit::Leader, Edit::CopiedLeader];
    for (size, edits) in [
        (3, &all[..]),
        (5, report.full_or_quick(&all[..], &all[2..])),
    ] {
        let args: Vec<_> = ARGS.split(' ').collect();
        let replicas = Replicas::new(&report.dir().join(format!("{size}-nodes")), &args)?;
        let first = replicas.start_first_node()?;
        for _ in 1..size {
            replicas.wait_running(&*replicas.join(&[])?)?;
        }
        for slot in replicas.running() {
            replicas.wait_voter(&slot)?;
        }
        replicas.retry_request(&first, &Request::Migrate(vec![ACCOUNTS.to_owned()]))?;

        let stats = with_exactly_once_load(&replicas, &mut random, |_, random| {
            wait_compacted(&replicas, 1)?;
            repeat_raftctl(&replicas, "compare", 0, "are equal")?;
            for edit in edits {
                report.print_progress(&format!("{size} nodes: {edit:?}"));
                let edited = edit_and_find(report, &replicas, *edit, random)?;
                check_outcome(&replicas, &edited)?;
            }
            Ok(())
        })?;

        report.print_progress(&format!("{size} nodes: {stats}"));
        let figures = &mut report.metrics;
        figures.add_exactly(&format!("edited_{size}_lost"), stats.lost_count, "count", 0);
        figures.add_exactly(&format!("edited_{size}_twice"), stats.twice, "count", 0);
    }
    Ok(())
}

/// Makes the edit, and does what an operator would do. Returns the nodes that had the edited row.
fn edit_and_find(
    report: &Report,
    replicas: &Replicas,
    edit: Edit,
    random: &mut Random,
) -> Result<Vec<Arc<Slot>>> {
    let leader = replicas.wait_leader()?;
    let follower = replicas.find_follower()?;
    let victim = Arc::clone(if edit == Edit::Follower {
        &follower
    } else {
        &leader
    });
    sqlite3(&database_file(&victim)?, EDIT)?;

    if edit == Edit::CopiedLeader {
        follower.kill()?;
        follower.delete_data_dir()?;
        replicas.start_with_args(&follower, &["--join", &replicas.running_addresses()])?;
        replicas.wait_running(&follower)?;
        let mut untouched = replicas.running();
        untouched.retain(|it| it.number != leader.number && it.number != follower.number);
        // The snapshot causes a comparison.
        end_difference(report, replicas, &untouched[0], &follower)?;
        return Ok(vec![leader, follower]);
    }

    let found: Comparison =
        serde_json::from_str(&raftctl(replicas, "compare --json", 3, "minority_differs")?)?;
    let minority: Vec<_> = found
        .members
        .iter()
        .filter(|it| it.is_in_minority)
        .map(|it| format!("{} {:?}", it.id, it.parts.keys()))
        .collect();
    ensure!(
        minority == [format!("{} [\"accounts\"]", victim.status()?.id)],
        "{victim} was edited, but: {found:?}"
    );
    report.print_progress(&found.summary);

    let right = replicas
        .running()
        .into_iter()
        .find(|it| it.number != victim.number);
    trust(replicas, &*right.context("only the edited node runs")?)?;
    if edit == Edit::Follower {
        kill_during_rebuild(replicas, &victim, random)?;
    }
    Ok(vec![victim])
}

/// Checks that the difference is reported and changes no state, and ends it with one command.
fn end_difference(report: &Report, replicas: &Replicas, right: &Slot, copy: &Slot) -> Result<()> {
    let copy_id = replicas.wait_voter(copy)?;
    report.print_progress(&repeat_raftctl(replicas, "status", 3, " in `accounts`: ")?);
    report.print_progress(&raftctl(
        replicas,
        "compare",
        3,
        &format!("{copy_id} (unconfirmed)"),
    )?);
    let trust = format!("compare --trust {}", right.status()?.id);
    report.print_progress(&raftctl(replicas, &trust, 2, "Nothing was changed")?);
    for (slot, expected) in [(right, "100"), (copy, "9000")] {
        // With five nodes, the copy is in the minority, and answers no query.
        let balance = sqlite3(&database_file(slot)?, BALANCE)?;
        ensure!(
            balance.trim() == expected,
            "before the decision, {slot} has the balance {balance}"
        );
    }
    report.print_progress(&raftctl(
        replicas,
        &format!("{trust} --yes"),
        0,
        "are equal",
    )?);
    Ok(())
}

/// Kills and restarts a node at each step of its first rebuild, unless the rebuild ends before the step is noticed.
fn kill_during_rebuild(replicas: &Replicas, slot: &Slot, random: &mut Random) -> Result<()> {
    let mut seen_bytes = 0;
    for step in REBUILD_STEPS {
        replicas.wait_until(&format!("{slot} to log {step:?}"), || {
            (slot.read_log().get(seen_bytes..)?.contains(step) || count_in_log(slot, REBUILT) > 0)
                .then_some(())
        })?;
        thread::sleep(Duration::from_millis(random.below(50)));
        slot.kill()?;
        seen_bytes = slot.read_log().len();
        replicas.start_and_wait(slot)?;
    }
    Ok(())
}

/// Checks the states after the rebuilds, and deletes the states that were set aside.
fn check_outcome(replicas: &Replicas, edited: &[Arc<Slot>]) -> Result<()> {
    edited
        .iter()
        .try_for_each(|slot| wait_rebuilt(replicas, slot))?;
    repeat_raftctl(replicas, "status", 0, "are equal")?;
    tables::expect_on_all(replicas, BALANCE, "100")?;

    for slot in replicas.running() {
        let files = states_set_aside(&slot);
        let was_edited = edited.iter().any(|it| it.number == slot.number);
        ensure!(
            files.is_empty() != was_edited,
            "{slot} has set aside {files:?}"
        );
        for file in files {
            let content = sqlite3(&file, &format!("PRAGMA integrity_check; {BALANCE}"))?;
            ensure!(
                content == "ok\n9000\n",
                "{} has {content:?}",
                file.display()
            );
        }
        if was_edited {
            fs::remove_dir_all(slot.data_dir.join(SET_ASIDE))?;
        }
    }
    Ok(())
}

/// Runs `raftctl` for all running nodes. Checks its exit code, and that its output contains `text`.
fn raftctl(replicas: &Replicas, args: &str, code: i32, text: &str) -> Result<String> {
    let mut raftctl = processes::raftctl(&[]);
    raftctl.args(args.split(' '));
    for slot in replicas.running() {
        let log = slot.read_log();
        let url = log
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix(SERVES_HTTP));
        raftctl.args(["--node", url.context("a node has no URL")?]);
    }
    let ended = processes::run_raftctl(raftctl)?;
    let status = ended.status;
    let output = ended.stdout;
    let errors = ended.stderr;
    ensure!(
        status.code() == Some(code) && output.contains(text),
        "raftctl {args}: expected code {code} and {text:?}, but got {status}:\n{output}{errors}"
    );
    Ok(output)
}

fn repeat_raftctl(replicas: &Replicas, args: &str, code: i32, text: &str) -> Result<String> {
    let pause = |_: &_| thread::sleep(Duration::from_millis(200));
    let output = test_support::wait_for(WAIT_TIMEOUT, || {
        raftctl(replicas, args, code, text).inspect_err(pause).ok()
    });
    output.map_or_else(|| raftctl(replicas, args, code, text), Ok)
}
