//! Tests a single node, whose folder is the only copy of its data. The released build writes the folder, and then both
//! builds open it in turn. In between, the folder is converted to segments and back. At the end, the node switches to
//! the current library version.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use raft_actor::current_library_version;
use raft_storage::StoreKind::{self, RocksDb, Segments};
use raft_storage::offline;

use super::state::RecordedProposal;
use super::{Setup, versions};
use crate::builds::Build;
use crate::replicas::client::{Session, propose};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;
use crate::replicas::protocol::{Reply, Request};
use crate::replicas::slot::Slot;
use crate::report::Report;

/// The builds that open the folder in turn, each with the store to which the folder is converted first.
const OPEN_SEQUENCE: [(Build, Option<StoreKind>); 7] = [
    (Build::Current, None),
    (Build::Released, None),
    (Build::Released, Some(Segments)),
    (Build::Current, None),
    (Build::Released, None),
    (Build::Released, Some(RocksDb)),
    (Build::Current, None),
];

/// A single node never loses an election, so short timeouts only make it start faster.
const ARGS: [&str; 3] = ["--margin=10", "--election-timeout-ms=500", "--log"];

pub(super) fn run(setup: &Setup<'_>, report: &Report) -> Result<()> {
    versions::test_each(setup, |version| test_folder(setup, version))?;
    report.print_progress("the answers and the state are the same after each change of the build");
    Ok(())
}

/// Opens a node's folder with each build in turn, and checks its state and its answers.
fn test_folder(setup: &Setup<'_>, version: u32) -> Result<()> {
    let replicas = Replicas::new(&setup.dir.join(format!("version-{version}")), &ARGS)?;
    let slot = setup.start_first_node(&replicas, version)?;
    let session = Session::open(&replicas.clients(), WAIT_TIMEOUT)?;

    let marks = setup.full_or_quick(200, 40);
    let recorded = write_state(&slot, &session, marks)?;
    let state = read_state_summary(&slot, marks)?;
    versions::expect_in_use(&slot, version)?;

    let expect_unchanged = |library_version| {
        for proposal in &recorded {
            proposal.retry_and_compare(&slot)?;
        }
        let now = read_state_summary(&slot, marks)?;
        ensure!(now == state, "the state is {now:?}, expected {state:?}");
        versions::expect_in_use(&slot, library_version)
    };

    for (build, store) in OPEN_SEQUENCE {
        slot.kill()?;
        if let Some(store) = store {
            convert_folder(&slot.data_dir, store)?;
        }
        setup.start(&replicas, &slot, build)?;
        expect_unchanged(version).with_context(|| format!("the {build} build"))?;
    }

    if version < current_library_version() {
        versions::switch(&replicas)?;
        if versions::can_roll_back_after_switch() {
            slot.kill()?;
            setup.start(&replicas, &slot, Build::Released)?;
        } else {
            versions::expect_refused_rollback(setup, &replicas, &slot)?;
        }
        expect_unchanged(current_library_version()).context("after the switch")?;
    }
    Ok(())
}

/// Proposes the numbers below `marks`. Half of them end up in the snapshot, and half in the log after it. The returned
/// proposals keep their sequence numbers reserved, so the node must keep every response.
fn write_state<'a>(
    slot: &Slot,
    session: &'a Session,
    marks: u64,
) -> Result<Vec<RecordedProposal<'a>>> {
    let mut recorded = Vec::new();
    for number in 0..marks {
        if number == marks / 2 {
            let fill = Command::Fill { chunks: 2, seed: 3 };
            propose(&slot.link, &fill, session.reserve().to_id(), WAIT_TIMEOUT)?;
            slot.link.call_u64(Request::Snapshot, WAIT_TIMEOUT)?;
        }
        for command in [Command::Mark(number), Command::Add(number)] {
            recorded.push(RecordedProposal::propose(slot, session, command)?);
        }
    }
    Ok(recorded)
}

/// Replaces the folder `dir` with a copy that the current raftctl has converted to the store `to`.
fn convert_folder(dir: &Path, to: StoreKind) -> Result<()> {
    let new = dir.with_extension("new");
    let mut raftctl = processes::raftctl(&["convert", "--yes"]);
    raftctl.args([dir, &new]);
    let ended = processes::run_raftctl(raftctl)?;
    ensure!(ended.status.success(), "convert to {to}: {ended:?}");
    ensure!(offline::store_kind(&new)? == to, "the copy has no {to}");

    fs::remove_dir_all(dir)?;
    Ok(fs::rename(&new, dir)?)
}

/// Returns the node's counter, the hash of its bulk data, and how many unique numbers it has applied. Fails if a number
/// below `marks` is missing, or any number was applied twice.
fn read_state_summary(slot: &Slot, marks: u64) -> Result<(u64, u64, u64)> {
    let counter = slot
        .link
        .call_u64(Request::Counter { stale: false }, WAIT_TIMEOUT)?;
    let bulk = slot.link.call_u64(Request::BulkHash, WAIT_TIMEOUT)?;
    match slot
        .link
        .call(Request::Marks { below: marks }, WAIT_TIMEOUT)?
    {
        Reply::Marks(found) if found.missing.is_empty() && found.twice.is_empty() => {
            Ok((counter, bulk, found.all))
        }
        other => bail!("{slot}: {other:?}"),
    }
}
