//! A node is rolled back after the cluster has switched versions, but before the switch reaches its log. The released
//! version opens the folder but would misread the new messages, so no leader may send anything to that node.

use std::sync::Arc;

use anyhow::{Result, ensure};
use processes::Signal;

use super::state::start_three_voters;
use super::{Setup, Version, switch};
use crate::replicas::client::{Session, propose};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;

/// How many times one of the two upgraded nodes is killed and restarted. The kills alternate between the two.
const KILL_COUNT: usize = 4;

pub(super) fn test_rollback_before_switch(run: &Setup) -> Result<()> {
    let members = Replicas::new(&run.dir.join("left-behind"), &[])?;
    let mut slots = start_three_voters(run, &members, Version::Current)?;
    let before = members.wait_all_applied(WAIT_TIMEOUT)?;

    let behind = members.find_follower()?;
    behind.signal(Signal::STOP)?;
    slots.retain(|slot| slot.number != behind.number);
    switch(run, &members, &slots)?;
    behind.kill()?;
    run.start(&members, &behind, Version::Released)?;

    for kill in 0..KILL_COUNT {
        let other = &slots[kill % slots.len()];
        other.kill()?;
        run.start(&members, other, Version::Current)?;
        let session = Session::open(&[Arc::clone(&other.link)], WAIT_TIMEOUT)?;
        let name = session.reserve();
        propose(&other.link, &Command::Add(1), name.to_id(), WAIT_TIMEOUT)?;
    }

    let applied = behind.status()?.applied;
    ensure!(
        applied <= before,
        "{behind} (released version) applied entry {applied}, but the switch came after entry {before}"
    );
    println!(
        "upgrade: a node rolled back after the switch received nothing during {KILL_COUNT} restarts of the others"
    );
    Ok(())
}
