//! The library versions that a released cluster can use, and the switch to the current one.

use std::{panic, thread};

use anyhow::{Context as _, Result, ensure};
use raft_actor::current_library_version;

use super::Setup;
use crate::builds::Build;
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;

/// The newest library version that the released commit supports.
pub(super) const RELEASED_VERSION: u32 = 4;

/// Whether the released build can still run on a folder after the [`switch`].
pub(super) fn can_roll_back_after_switch() -> bool {
    current_library_version() == RELEASED_VERSION
}

/// Runs `test` for the library versions at which a released cluster can be, and returns the results. The tests run at the
/// same time, because they mostly wait.
pub(super) fn test_each<T: Send>(
    setup: &Setup<'_>,
    test: impl Fn(u32) -> Result<T> + Sync,
) -> Result<Vec<(u32, T)>> {
    // Version 3 is the last one whose SQLite databases have no checksums.
    let versions: &[u32] =
        setup.full_or_quick(&[0, 1, 2, 3, RELEASED_VERSION], &[0, 3, RELEASED_VERSION]);

    let test = &test;
    thread::scope(|scope| {
        let threads: Vec<_> = versions
            .iter()
            .map(|&version| (version, scope.spawn(move || test(version))))
            .collect();

        let mut results = Vec::new();
        for (version, thread) in threads {
            let result = thread
                .join()
                .unwrap_or_else(|payload| panic::resume_unwind(payload))
                .with_context(|| format!("from library version {version}"))?;
            results.push((version, result));
        }
        Ok(results)
    })
}

/// Fails unless the node in `slot` uses the library version `expected`. The node must have replayed its log.
pub(super) fn expect_in_use(slot: &Slot, expected: u32) -> Result<()> {
    let found = slot.link.call_u64(Request::LibraryVersion, WAIT_TIMEOUT)?;
    ensure!(
        found == u64::from(expected),
        "{slot} uses library version {found}, expected {expected}"
    );
    Ok(())
}

/// Allows the running nodes to switch their cluster, and waits until all of them use the current library version.
pub(super) fn switch(replicas: &Replicas) -> Result<()> {
    let slots = replicas.running();
    for slot in &slots {
        replicas.retry_request(slot, &Request::AllowUpgrade)?;
    }

    let wanted = current_library_version();
    for slot in &slots {
        replicas.wait_until(&format!("{slot} to switch to version {wanted}"), || {
            expect_in_use(slot, wanted).ok()
        })?;
    }
    Ok(())
}

/// Restarts the node in `slot` with the released build after a [`switch`] to a version that this build lacks, and then
/// upgrades it again. The released build must apply nothing after the switch.
pub(super) fn expect_refused_rollback(
    setup: &Setup<'_>,
    replicas: &Replicas,
    slot: &Slot,
) -> Result<()> {
    slot.kill()?;
    let earlier_bytes = slot.read_log().len();
    slot.set_harness(Some(setup.builds.released("harness")));
    replicas.start(slot, &[])?;

    replicas.wait_until(
        &format!("the released build in {slot} to wait for its upgrade"),
        || {
            let log = slot.read_log();
            let new = log.get(earlier_bytes..)?;
            new.contains("Start this node with the newer program")
                .then_some(())
        },
    )?;
    slot.kill()?;
    setup.start(replicas, slot, Build::Current)
}
