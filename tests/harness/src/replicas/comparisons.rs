//! What the logs and the folders of replicas show about their comparisons.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, bail};

use super::cluster::Replicas;
use super::protocol::Request;
use super::slot::Slot;

/// Parts of the log lines with which a node reports a difference.
const ALARMS: [&str; 3] = ["replicas differ", "no longer serves", "diverged"];
/// A part of the log line for a comparison without differences. The index of the comparison follows it.
pub(crate) const EQUAL: &str = "the replicas are equal";
/// The folder, inside the data folder, in which a node saves a disputed state.
pub(crate) const SET_ASIDE: &str = "set-aside";

/// Fails if any node has ever logged a difference.
pub(crate) fn expect_no_alarm(replicas: &Replicas) -> Result<()> {
    for slot in replicas.ids().map(|id| replicas.replica(id)) {
        let is_alarm = |line: &&str| ALARMS.iter().any(|alarm| line.contains(alarm));
        if let Some(line) = slot.read_log().lines().find(is_alarm) {
            bail!("{slot} has raised a false alarm: {line}");
        }
    }
    Ok(())
}

/// Counts the comparisons for which any node has logged `verdict`.
pub(crate) fn count(replicas: &Replicas, verdict: &str) -> u64 {
    let logs: String = replicas
        .ids()
        .map(|id| replicas.replica(id).read_log())
        .collect();
    let indexes: BTreeSet<_> = logs
        .lines()
        .filter_map(|line| Some(line.split_once(verdict)?.1))
        .collect();
    indexes.len() as u64
}

/// Waits for one more comparison with `verdict`.
pub(crate) fn wait_for_next(replicas: &Replicas, verdict: &str) -> Result<()> {
    let before = count(replicas, verdict);
    replicas.wait_until(&format!("the verdict {verdict:?}"), || {
        (count(replicas, verdict) > before).then_some(())
    })
}

/// Returns the complete files with states that the node has set aside.
pub(crate) fn states_set_aside(slot: &Slot) -> Vec<PathBuf> {
    slot.data_dir
        .join(SET_ASIDE)
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .filter(|file| file.file_name().to_string_lossy().starts_with("entry-"))
        .map(|file| file.path())
        .collect()
}

/// Lets the nodes that differ from the node in `slot` take over its state.
pub(crate) fn trust(replicas: &Replicas, slot: &Slot) -> Result<()> {
    let trusted = Some(slot.status()?.id);
    replicas
        .retry_request(slot, &Request::Compare { trusted })
        .map(drop)
}

/// Waits until the node has set a state aside, and is no longer outvoted.
pub(crate) fn wait_rebuilt(replicas: &Replicas, slot: &Slot) -> Result<()> {
    replicas.wait_until(&format!("{slot} to rebuild its state"), || {
        states_set_aside(slot).first()?;
        (*slot.link.metrics().ok()?.get("raft_outvoted")? == 0).then_some(())
    })
}
