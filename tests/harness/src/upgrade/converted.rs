//! Converts the folder of a stopped node to the other store. The first two releases support only RocksDB. They must
//! reject both a folder of the segment store and the folder that a conversion has left behind, without changing either.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use processes::command;
use raft_storage::{StoreKind, offline, open_folder};

use super::{Setup, Version};
use crate::crash::corruption::file_checksums;
use crate::programs;
use crate::replicas::cluster::WAIT_TIMEOUT;

/// Replaces the folder `dir` with a copy that is converted to the store `to`.
pub(super) fn convert_folder(run: &Setup, dir: &Path, to: StoreKind) -> Result<()> {
    let new = dir.with_extension("new");
    let old = dir.with_extension("old");
    let mut raftctl = command(programs::programs_dir()?.join("raftctl"));
    raftctl.arg("convert").args([dir, &new]).arg("--yes");
    let ended = processes::run("raftctl", raftctl, WAIT_TIMEOUT)?;
    ensure!(ended.status.success(), "convert to {to}: {ended:?}");
    ensure!(offline::store_kind(&new)? == to, "the copy has no {to}");
    fs::rename(dir, &old)?;
    expect_old_version_refuses(run, &old)?;
    fs::remove_dir_all(&old)?;
    if to == StoreKind::Segments {
        expect_old_version_refuses(run, &new)?;
        // The released version must also refuse a folder that was created by the segment store and has no entries yet.
        open_folder(&old, None, to)?.store.close()?;
        expect_old_version_refuses(run, &old)?;
        fs::remove_dir_all(&old)?;
    }
    Ok(fs::rename(&new, dir)?)
}

fn expect_old_version_refuses(run: &Setup, dir: &Path) -> Result<()> {
    if run.release.has_segments() {
        return Ok(());
    }

    let before = file_checksums(dir)?;
    let chat = run.demo_chat_path(Version::Released);
    let raftctl = run.released_programs_dir.join("raftctl");
    let at = format!("127.0.0.1:{}", test_support::free_ports(1)?[0]);
    for (program, line) in [
        (&chat, format!("lead --at {at} --name a --plain --data")),
        (
            &chat,
            format!("node --id 1 --peers 1={at} --name a --plain --data"),
        ),
        (&raftctl, "log verify".to_owned()),
        (&raftctl, "recover --voters 1 --yes".to_owned()),
    ] {
        let mut released = command(program);
        released.args(line.split(' ')).arg(dir);
        let ended = processes::run("a released program", released, WAIT_TIMEOUT)?;

        let names_format = (ended.stdout.clone() + &ended.stderr).contains("format version 3");
        let what = format!("{} {line} {}", program.display(), dir.display());
        ensure!(!ended.status.success() && names_format, "{what}: {ended:?}");
        ensure!(file_checksums(dir)? == before, "{what} changed the folder");
    }
    Ok(())
}
