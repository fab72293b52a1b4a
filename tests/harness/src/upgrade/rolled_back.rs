//! A cluster of the second release is upgraded and switches versions automatically. Then one voter is rolled back. That
//! node votes and stores the log, but could not answer proposals as the leader. So the upgraded voters must prevent it
//! from becoming the leader, whether their leader is killed or shuts down.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::state::start_three;
use super::{Run, Version, roll_back_after_switch, wait_for_version};
use crate::replicas::client::{Session, propose};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;

/// The timeout of a proposal, which is not retried.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn run(run: &Run) -> Result<()> {
    let members = Replicas::new(&run.dir.join("rolled-back"), &[])?;
    let mut slots = start_three(run, &members, Version::Released)?;
    let version = run.release.library_version();
    wait_for_version(&members, &slots, version)?;
    let session = Session::open(&members.links(), WAIT_TIMEOUT)?;
    for slot in &slots {
        slot.kill()?;
        slot.install(None);
        members.start_and_wait(slot)?;
    }
    wait_for_version(&members, &slots, version + 1)?;

    let old = members.follower()?;
    roll_back_after_switch(run, &members, &old)?;
    slots.retain(|slot| slot.number != old.number);
    let rounds = run.full_or_quick(20, 4);
    for round in 0..rounds {
        let (leader, other) = members.wait("an upgraded leader that both others follow", || {
            let leader = members.leader(None)?;
            let at = slots.iter().position(|at| at.number == leader.number)?;
            let (status, other) = (leader.link.status().ok()?, &slots[1 - at]);
            let follows = |slot: &Slot| {
                let own = slot.link.status();
                own.is_ok_and(|own| own.leader == Some(status.id) && own.commit >= status.commit)
            };
            (follows(other) && follows(&old)).then_some((leader, other))
        })?;
        let how = if round % 2 == 0 {
            leader.kill()?;
            "was killed"
        } else {
            members.retry_request(&leader, &Request::Shutdown)?;
            leader.wait_exit()?;
            "shut down"
        };
        // The only majority now includes the node that was rolled back.
        let name = session.name();
        propose(&other.link, &Command::Add(1), name.now(), TIMEOUT)
            .with_context(|| format!("round {round}: propose on {other} after {leader} {how}"))?;
        members.start(&leader, &[])?;
    }

    old.kill()?;
    run.start(&members, &old, Version::Current)?;
    members.converge(WAIT_TIMEOUT)?;
    let counter = old
        .link
        .value(Request::Counter { stale: true }, WAIT_TIMEOUT)?;
    ensure!(
        counter == rounds,
        "{old} has applied {counter} of {rounds} commands after its second upgrade"
    );
    println!(
        "upgrade: with a voter rolled back after the switch, proposals succeeded after each of {rounds} changes of leader"
    );
    Ok(())
}
