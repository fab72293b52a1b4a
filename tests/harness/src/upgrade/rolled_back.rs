//! A cluster of release fcc1f02 is upgraded and switches versions automatically. Then one voter is rolled back. That
//! node votes and stores the log, but could not answer proposals as the leader. So the upgraded voters must prevent it
//! from becoming the leader, whether their leader is killed or shuts down.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::state::start_three_voters;
use super::{Setup, Version, roll_back_after_switch, wait_for_version};
use crate::replicas::client::{Session, propose};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::machine::Command;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;

/// The timeout of a proposal, which is not retried.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn test_rollback_after_switch(run: &Setup) -> Result<()> {
    let members = Replicas::new(&run.dir.join("rolled-back"), &[])?;
    let mut slots = start_three_voters(run, &members, Version::Released)?;
    let version = u64::from(run.release.library_version);
    wait_for_version(&members, &slots, version)?;
    let session = Session::open(&members.clients(), WAIT_TIMEOUT)?;
    for slot in &slots {
        slot.kill()?;
        slot.set_binary(None);
        members.start_and_wait(slot)?;
    }
    wait_for_version(&members, &slots, version + 1)?;

    let old = members.find_follower()?;
    roll_back_after_switch(run, &members, &old)?;
    slots.retain(|slot| slot.number != old.number);
    let rounds = run.full_or_quick(20, 4);
    for round in 0..rounds {
        let (leader, other) =
            members.wait_until("an upgraded leader that both others follow", || {
                let leader = members.leader(None)?;
                let at = slots.iter().position(|at| at.number == leader.number)?;
                let status = leader.link.status().ok()?;
                let other = &slots[1 - at];
                let follows = |slot: &Slot| {
                    let own = slot.link.status();
                    own.is_ok_and(|own| {
                        own.leader == Some(status.id) && own.commit >= status.commit
                    })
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
        // With the old leader down, a majority is possible only with the node that was rolled back.
        let name = session.reserve();
        propose(
            &other.link,
            &Command::Add(1),
            name.to_id(),
            PROPOSAL_TIMEOUT,
        )
        .with_context(|| format!("round {round}: propose on {other} after {leader} {how}"))?;
        members.start(&leader, &[])?;
    }

    old.kill()?;
    run.start(&members, &old, Version::Current)?;
    members.wait_all_applied(WAIT_TIMEOUT)?;
    let counter = old
        .link
        .call_u64(Request::Counter { stale: true }, WAIT_TIMEOUT)?;
    ensure!(
        counter == rounds,
        "{old} has applied {counter} of {rounds} commands after its second upgrade"
    );
    println!(
        "upgrade: with a voter rolled back after the switch, proposals succeeded after each of {rounds} changes of leader"
    );
    Ok(())
}
