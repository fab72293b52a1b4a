//! A node is rolled back after the cluster has switched versions, but before the switch reaches its log. The released
//! version opens the folder but would misread the new messages, so no leader may send anything to that node.

use std::sync::Arc;

use anyhow::{Result, ensure};
use processes::Signal;

use super::state::start_three;
use super::{Run, Version, switch};
use crate::replicas::client::{Session, propose};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;

/// The number of times that one of the two other nodes is killed and restarted, alternating between them.
const KILLS: usize = 4;

pub(super) fn run(run: &Run) -> Result<()> {
    let members = Replicas::new(&run.dir.join("left-behind"), &[])?;
    let mut slots = start_three(run, &members, Version::Current)?;
    let before = members.converge(WAIT_TIMEOUT)?;
    let behind = members.follower()?;
    behind.signal(Signal::STOP)?;
    slots.retain(|slot| slot.number != behind.number);
    switch(run, &members, &slots)?;
    behind.kill()?;
    run.start(&members, &behind, Version::Released)?;
    for kill in 0..KILLS {
        let other = &slots[kill % slots.len()];
        other.kill()?;
        run.start(&members, other, Version::Current)?;
        let session = Session::open(&[Arc::clone(&other.link)], WAIT_TIMEOUT)?;
        let name = session.name();
        propose(&other.link, &Command::Add(1), name.now(), WAIT_TIMEOUT)?;
    }
    let applied = behind.link.status()?.applied;
    ensure!(
        applied <= before,
        "{behind} (released version) applied entry {applied}, but the switch came after entry {before}"
    );
    println!(
        "upgrade: a node rolled back after the switch received nothing during {KILLS} restarts of the others"
    );
    Ok(())
}
