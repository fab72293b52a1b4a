//! Tests a single node, whose folder is the only copy of its data. The released version writes the folder, the current
//! version opens it, and the released version reopens it. In between, the folder is converted to segments and back.
//! After the cluster has switched to the new library version, the released version must refuse the folder without
//! damaging it.

use anyhow::{Context as _, Result, bail, ensure};
use raft_storage::StoreKind::{self, RocksDb, Segments};

use super::converted::convert_folder;
use super::state::RecordedProposal;
use super::{Setup, Version, expect_old_version_refuses, switch};
use crate::replicas::client::{Session, propose};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;
use crate::replicas::program::EXIT_NOT_STARTED;
use crate::replicas::protocol::{Reply, Request};
use crate::replicas::slot::Slot;

/// The sequence in which the folder is opened. Each entry has the version that opens it, the store to convert it to
/// first (if any), and whether the cluster has already switched versions.
const FOLDER_OPEN_SEQUENCE: [(Version, Option<StoreKind>, bool); 6] = [
    (Version::Current, None, false),
    (Version::Released, None, false),
    (Version::Current, Some(Segments), false),
    (Version::Released, Some(RocksDb), false),
    (Version::Current, None, false),
    (Version::Current, None, true),
];

/// The sequence for a release that has both stores.
const SEQUENCE_WITH_BOTH_STORES: [(Version, Option<StoreKind>, bool); 8] = [
    (Version::Current, None, false),
    (Version::Released, None, false),
    (Version::Released, Some(Segments), false),
    (Version::Current, None, false),
    (Version::Released, None, false),
    (Version::Released, Some(RocksDb), false),
    (Version::Current, None, false),
    (Version::Current, None, true),
];

/// Opens a node's folder with each version in turn, and checks its state and its answers.
pub(super) fn test_folder_upgrade(run: &Setup) -> Result<()> {
    let members = Replicas::new(&run.dir.join("folder"), &["--margin", "10"])?;
    let slot = members.add(&["--lead"])?;
    let link = &slot.link;
    run.start(&members, &slot, Version::Released)?;
    let session = Session::open(&members.clients(), WAIT_TIMEOUT)?;

    // Half of these `Mark` commands end up in the snapshot, and half in the log after it.
    let marks = run.full_or_quick(200, 40);
    // The proposals keep their sequence numbers reserved, so the node must keep every response.
    let mut recorded = Vec::new();
    for number in 0..marks {
        if number == marks / 2 {
            let fill = Command::Fill { chunks: 2, seed: 3 };
            propose(link, &fill, session.reserve().to_id(), WAIT_TIMEOUT)?;
            link.call_u64(Request::Snapshot, WAIT_TIMEOUT)?;
        }
        for command in [Command::Mark(number), Command::Add(number)] {
            recorded.push(RecordedProposal::propose(&slot, &session, command)?);
        }
    }
    let state = read_state_summary(&slot, marks)?;

    let sequence = if run.release.has_segments() {
        SEQUENCE_WITH_BOTH_STORES.to_vec()
    } else {
        FOLDER_OPEN_SEQUENCE.to_vec()
    };
    for (version, store, is_switched) in sequence {
        if is_switched && run.release.needs_switch() {
            switch(run, &members, &members.running())?;
            expect_old_version_refuses(run, &members, &slot)?;
        } else {
            slot.kill()?;
            if let Some(store) = store {
                convert_folder(run, &slot.data_dir, store)?;
            }
            run.start(&members, &slot, version)?;
        }

        for proposal in &recorded {
            let retried = proposal.retry_and_compare(&slot);
            retried.with_context(|| format!("the {version} version"))?;
        }
        let now = read_state_summary(&slot, marks)?;
        ensure!(
            now == state,
            "the {version} version has {now:?}, expected {state:?}"
        );
    }

    if !run.release.knows_switches() {
        expect_released_cannot_join(run, &members)?;
    }
    println!(
        "upgrade: folder: {} answers and the state are unchanged after each change of version",
        recorded.len()
    );
    Ok(())
}

/// Expects the cluster to refuse the join of a node of the released version, with an explanation. That node would
/// misread the entries written after the switch to the new version.
fn expect_released_cannot_join(run: &Setup, members: &Replicas) -> Result<()> {
    let other = members.add(&["--join", &members.running_addresses()])?;
    other.set_binary(run.replica_path(Version::Released));
    members.start(&other, &[])?;
    other.expect_exit(EXIT_NOT_STARTED, "start the node with the version")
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
