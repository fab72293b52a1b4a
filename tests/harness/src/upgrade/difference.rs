//! A cluster is upgraded to a program whose fingerprint has other parts, as after the removal of a field. While the
//! cluster is mixed, the nodes of both builds must report the difference. The node in the minority stops serving: first
//! the upgraded one, and then the last released one. No node may be outvoted, although the replicas are compared three times
//! after each upgraded node.

use anyhow::{Result, ensure};

use super::Setup;
use super::versions::RELEASED_VERSION;
use crate::builds::Build;
use crate::database::tables::{database_file, sqlite3};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::comparisons::states_set_aside;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;
use crate::report::Report;

pub(super) fn run(setup: &Setup<'_>, report: &Report) -> Result<()> {
    let replicas = Replicas::new(&setup.dir, &["--database", "sqlite"])?;
    let slots = setup.start_three_voters(&replicas, RELEASED_VERSION)?;
    let unused = Request::Migrate(vec!["CREATE TABLE unused (writes)".to_owned()]);
    replicas.retry_request(&slots[0], &unused)?;
    replicas.wait_all_applied(WAIT_TIMEOUT)?;

    let compare = Request::Compare { trusted: None };
    for (upgraded, slot) in (1..).zip(&slots) {
        // A table is a part of the fingerprint, as a field of a state in memory is. While the node runs, the edit stays in
        // the WAL, so it later gets a checksum.
        sqlite3(&database_file(slot)?, "DROP TABLE unused")?;
        slot.kill()?;
        setup.start(&replicas, slot, Build::Current)?;

        for _ in 0..3 {
            replicas.retry_request(slot, &compare)?;
        }

        let differs = u64::from(upgraded < slots.len());
        for (number, slot) in (1..).zip(&slots) {
            let what = format!("raft_replicas_differ of {slot} to be {differs}");
            replicas.wait_until(&what, || {
                (*slot.link.metrics().ok()?.get("raft_replicas_differ")? == differs).then_some(())
            })?;

            let is_in_minority = matches!((upgraded, number), (1, 1) | (2, 3));
            expect_service(&replicas, slot, !is_in_minority)?;
        }
    }

    report.print_progress(
        "both builds reported the difference, and only the node in the minority stopped serving",
    );
    Ok(())
}

fn expect_service(replicas: &Replicas, slot: &Slot, serves: bool) -> Result<()> {
    let read = Request::Counter { stale: false };
    if serves {
        replicas.retry_request(slot, &read)?;
    } else {
        replicas.wait_until(&format!("{slot} to refuse reads"), || {
            let refusal = slot.link.call(read.clone(), WAIT_TIMEOUT).err()?;
            refusal
                .to_string()
                .contains("answers no reads")
                .then_some(())
        })?;
    }

    ensure!(
        !slot.read_log().contains("this node no longer") && states_set_aside(slot).is_empty(),
        "{slot} was outvoted:\n{}",
        slot.log_tail()
    );
    Ok(())
}
