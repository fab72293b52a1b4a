//! Release bd4b8758 does not know checkpoints. It must reject a folder whose snapshot is a checkpoint, without
//! changing the folder. Otherwise a node would start without its state, and a backup would lack the state.

use std::time::Duration;

use anyhow::{Result, ensure};
use processes::command;
use raft_storage::StoreKind;

use super::{Setup, Version};
use crate::crash::corruption::file_checksums;
use crate::database::TOOK_CHECKPOINT;
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::load::{Workload, with_load};
use crate::replicas::program::EXIT_NOT_STARTED;
use crate::replicas::protocol::Request;

/// The text by which a released program names the format that it does not know.
const REFUSAL: &str = "version 4";

pub(super) fn test_checkpoint_is_refused(run: &Setup) -> Result<()> {
    for store in [StoreKind::RocksDb, StoreKind::Segments] {
        let members = Replicas::new(&run.dir.join(format!("checkpoint-{store}")), &[])?;
        let slot = members.add(&["--lead"])?;
        let args = format!("--database sqlite --every-entries 20 --store {store}");
        let args: Vec<_> = args.split(' ').collect();
        members.start(&slot, &args)?;
        let workload = Workload::new(1, Duration::ZERO);
        let (status, _) = with_load(&members, &[1], &workload, || {
            members.wait_status(&slot, "to take a checkpoint", |status| status.snapshot > 0)
        });
        status?;
        ensure!(slot.read_log().contains(TOOK_CHECKPOINT), "no checkpoint");
        let counter = Request::Counter { stale: false };
        let sum = members.retry_request(&slot, &counter)?;
        members.retry_request(&slot, &Request::Shutdown)?;
        slot.expect_exit(0, "")?;

        let before = file_checksums(&slot.data_dir)?;
        let expect_unchanged = |what: &str| {
            let after = file_checksums(&slot.data_dir)?;
            ensure!(
                after == before,
                "the released {what} changed a folder of {store} from {before:?} to {after:?}"
            );
            Ok(())
        };
        slot.set_binary(run.replica_path(Version::Released));
        members.start(&slot, &[])?;
        slot.expect_exit(EXIT_NOT_STARTED, REFUSAL)?;
        expect_unchanged("node")?;

        let mut raftctl = command(run.released_programs_dir.join("raftctl"));
        let copy = members.folder.join("backup");
        raftctl.arg("backup").args([&slot.data_dir, &copy]);
        let ended = processes::run("the released raftctl", raftctl, WAIT_TIMEOUT)?;
        let is_refused = !ended.status.success() && ended.stderr.contains(REFUSAL);
        ensure!(is_refused, "the released backup of {store}: {ended:?}");
        expect_unchanged("raftctl")?;

        slot.set_binary(None);
        members.start(&slot, &args)?;
        let now = members.retry_request(&slot, &counter)?;
        ensure!(now == sum, "the counter is {now:?}, but it was {sum:?}");
    }
    println!("upgrade: a released node and backup refuse a checkpoint, and change nothing");
    Ok(())
}
