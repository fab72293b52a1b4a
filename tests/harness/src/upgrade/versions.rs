//! The library versions that a released cluster can use, and the switch to the current one.

use std::{fmt, panic, thread};

use anyhow::{Context as _, Result, ensure};
use raft_actor::current_library_version;

use super::Setup;
use crate::builds::Build;
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;

/// The library version that a released cluster uses before its upgrade.
#[derive(Clone, Copy, Debug)]
pub(super) enum StartVersion {
    /// The version of a cluster that has never switched.
    Initial,
    /// The version of a cluster that the release has created with automatic upgrades off.
    WithoutAutomaticUpgrade,
    /// The newest version that the released commit supports.
    Newest,
}

impl StartVersion {
    const ALL: [Self; 3] = [Self::Initial, Self::WithoutAutomaticUpgrade, Self::Newest];

    pub(super) fn number(self) -> u32 {
        match self {
            Self::Initial => 0,
            Self::WithoutAutomaticUpgrade => 2,
            Self::Newest => 3,
        }
    }
}

impl fmt::Display for StartVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

/// Runs `test` for each version, and returns the results. The tests run at the same time, because they mostly wait.
pub(super) fn test_each<T: Send>(
    test: impl Fn(StartVersion) -> Result<T> + Sync,
) -> Result<Vec<(StartVersion, T)>> {
    let test = &test;
    thread::scope(|scope| {
        let threads =
            StartVersion::ALL.map(|version| (version, scope.spawn(move || test(version))));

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

/// Restarts the node in `slot` with the released build after the [`switch`], and then upgrades it again. The released
/// build must refuse the folder, because it would write SQLite's pages without their checksums.
pub(super) fn roll_back_after_switch(
    setup: &Setup<'_>,
    replicas: &Replicas,
    slot: &Slot,
) -> Result<()> {
    slot.kill()?;
    slot.set_harness(Some(setup.builds.released("harness")));
    replicas.start(slot, &[])?;

    let status = slot.wait_exit()?;
    let log = slot.log_tail();
    ensure!(
        !status.success() && log.contains("use the newer program"),
        "the released build has not refused the folder of {slot} ({status}):\n{log}"
    );
    setup.start(replicas, slot, Build::Current)
}
