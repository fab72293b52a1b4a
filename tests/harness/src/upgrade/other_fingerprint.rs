//! Release e5aaa45f is upgraded to a program whose fingerprint has other parts, as after the removal of a field. That
//! release outvotes itself if a majority differs from it twice. No node may go out of service, although the replicas are
//! compared three times after each upgraded node.

use anyhow::{Result, ensure};

use super::state::start_three_voters;
use super::{Setup, Version};
use crate::database::tables::{database_file, sqlite3};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::comparisons::states_set_aside;
use crate::replicas::protocol::Request;

pub(super) fn test_upgrade(run: &Setup) -> Result<()> {
    let members = Replicas::new(
        &run.dir.join("other-fingerprint"),
        &["--database", "sqlite"],
    )?;
    let slots = start_three_voters(run, &members, Version::Released)?;
    let unused = Request::Migrate(vec!["CREATE TABLE unused (writes)".to_owned()]);
    members.retry_request(&slots[0], &unused)?;
    members.wait_all_applied(WAIT_TIMEOUT)?;

    let compare = Request::Compare { trusted: None };
    for (upgraded, slot) in (1..).zip(&slots) {
        slot.kill()?;
        // A table is a part of the fingerprint, as a field of a state in memory is.
        sqlite3(&database_file(slot)?, "DROP TABLE unused")?;
        run.start(&members, slot, Version::Current)?;

        for _ in 0..3 {
            members.retry_request(slot, &compare)?;
        }
        let differs = u64::from(upgraded < slots.len());
        members.wait_until(&format!("raft_replicas_differ to be {differs}"), || {
            (*slot.link.metrics().ok()?.get("raft_replicas_differ")? == differs).then_some(())
        })?;

        for slot in &slots {
            members.retry_request(slot, &Request::Counter { stale: false })?;
            ensure!(
                !slot.read_log().contains("this node no longer")
                    && states_set_aside(slot).is_empty(),
                "{slot} was outvoted after {upgraded} upgrades:\n{}",
                slot.log_tail()
            );
        }
    }

    println!("upgrade: a different fingerprint took no node out of service");
    Ok(())
}
