//! A cluster is upgraded to a program whose fingerprint has other parts, as after the removal of a field. While the
//! cluster is mixed, the nodes of both builds must report the difference. No node may go out of service, although the
//! replicas are compared three times after each upgraded node.

use anyhow::{Result, ensure};

use super::Setup;
use super::versions::StartVersion;
use crate::builds::Build;
use crate::database::tables::{database_file, sqlite3};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::comparisons::states_set_aside;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;
use crate::report::Report;

pub(super) fn run(setup: &Setup<'_>, report: &Report) -> Result<()> {
    let replicas = Replicas::new(&setup.dir, &["--database", "sqlite"])?;
    let slots = setup.start_three_voters(&replicas, StartVersion::Newest)?;
    let unused = Request::Migrate(vec!["CREATE TABLE unused (writes)".to_owned()]);
    replicas.retry_request(&slots[0], &unused)?;
    replicas.wait_all_applied(WAIT_TIMEOUT)?;

    let compare = Request::Compare { trusted: None };
    for (upgraded, slot) in (1..).zip(&slots) {
        slot.kill()?;
        // A table is a part of the fingerprint, as a field of a state in memory is.
        sqlite3(&database_file(slot)?, "DROP TABLE unused")?;
        setup.start(&replicas, slot, Build::Current)?;

        for _ in 0..3 {
            replicas.retry_request(slot, &compare)?;
        }

        let differs = u64::from(upgraded < slots.len());
        for slot in &slots {
            let what = format!("raft_replicas_differ of {slot} to be {differs}");
            replicas.wait_until(&what, || {
                (*slot.link.metrics().ok()?.get("raft_replicas_differ")? == differs).then_some(())
            })?;
            expect_in_service(&replicas, slot)?;
        }
    }

    report.print_progress("both builds reported the difference, and all nodes stayed in service");
    Ok(())
}

fn expect_in_service(replicas: &Replicas, slot: &Slot) -> Result<()> {
    replicas.retry_request(slot, &Request::Counter { stale: false })?;
    ensure!(
        !slot.read_log().contains("this node no longer") && states_set_aside(slot).is_empty(),
        "{slot} was outvoted:\n{}",
        slot.log_tail()
    );
    Ok(())
}
