//! `raftctl recover`: prints the consequences of a recovery and, with `--yes`, carries it out.

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_storage::offline::{self, FolderStatus, Recovery, RecoveryResult};
use serde_json::json;

use crate::args::RecoverArgs;
use crate::member_arg::MemberArg;
use crate::out::{Exit, Out};
use crate::text::{entry, json_id, list};

pub(crate) fn recover(args: &RecoverArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let voters = resolve_voters(args)?;
    let recovery = Recovery::plan(&args.dir, &voters)?;
    let costs = if recovery.done {
        Vec::new()
    } else {
        costs(&recovery, &offline::status(&args.dir)?)
    };

    // Print the consequences before the folder is changed.
    out.line(headline(args, &recovery))?;
    if !recovery.done {
        // One number is easier to compare between machines than a term and an index.
        let rank =
            u128::from(recovery.last.term.0) * 10_u128.pow(12) + u128::from(recovery.last.index.0);
        out.line(format!(
            "Its log has the rank {rank}. The node with the highest rank has the newest log."
        ))?;
    }
    for cost in &costs {
        out.line(format!("- {cost}"))?;
    }
    out.finish()?;

    let done = if args.yes {
        Some(recovery.carry_out()?)
    } else {
        None
    };

    let peers: Vec<_> = recovery
        .voters
        .iter()
        .map(|id| format!("{id}=HOST:PORT"))
        .collect();
    let (words, exit) = match done {
        _ if recovery.done => (
            format!(
                "nothing was changed: the folder was already recovered with these voters. It belongs to cluster {}",
                recovery.cluster
            ),
            Exit::Good,
        ),
        None => (
            "nothing was changed: to do it, add --yes".to_owned(),
            Exit::NotDone,
        ),
        Some(_) if voters.len() == 1 => (
            format!(
                "done: the folder now belongs to cluster {}. Start the node as before. If you use a list of peers, it must \
                 name only this node: --peers {}",
                recovery.cluster,
                peers.join(",")
            ),
            Exit::Good,
        ),
        Some(_) => (
            format!(
                "done: the folder now belongs to cluster {}. Recover the folders of all remaining nodes, which get the same \
                 cluster id, and start the nodes as before. If you use a list of peers, it must name only these nodes: \
                 --peers {}",
                recovery.cluster,
                peers.join(",")
            ),
            Exit::Good,
        ),
    };
    out.line(&words)?;

    // A single voter gets a random cluster id, so the id from a run without --yes is not the final one.
    let is_id_known = args.yes || recovery.done || voters.len() > 1;
    out.json(|| {
        let ids = |ids: &BTreeSet<NodeId>| ids.iter().map(|id| id.0).collect::<Vec<_>>();
        json!({
            "node": recovery.node.0,
            "voters": ids(&recovery.voters),
            "voters_before": ids(&recovery.voters_before),
            "last": json_id(recovery.last),
            "snapshot": json_id(recovery.covered),
            "membership_changes": recovery.changes.iter().map(|at| at.0).collect::<Vec<_>>(),
            "cluster_before": recovery.cluster_before.to_string(),
            "cluster": is_id_known.then(|| recovery.cluster.to_string()),
            "costs": costs,
            "done": matches!(done, Some(RecoveryResult::Now)),
            "done_before": recovery.done,
            "says": words,
        })
    })?;
    Ok(exit)
}

/// Resolves `--voters` to node ids. Addresses are looked up in the membership stored in the folder.
fn resolve_voters(args: &RecoverArgs) -> anyhow::Result<BTreeSet<NodeId>> {
    let has_address = args
        .voters
        .iter()
        .any(|voter| matches!(voter, MemberArg::Address(_)));
    let mut members = Vec::new();
    if has_address {
        let status = offline::status(&args.dir)?;
        let Some(latest) = status.content.as_ref().and_then(crate::members::latest) else {
            let refusal = status.refusal.as_ref().map(crate::members::refusal_line);
            anyhow::bail!(refusal.unwrap_or_else(|| "the folder has no members".to_owned()));
        };

        for id in latest.members() {
            let address = latest.about.get(&id).map(|member| member.address.clone());
            members.push((id, address.unwrap_or_default()));
        }
    }

    let voters = args
        .voters
        .iter()
        .map(|voter| voter.resolve(&members))
        .collect::<Result<_, _>>()?;
    Ok(voters)
}

fn headline(args: &RecoverArgs, recovery: &Recovery) -> String {
    let left: Vec<_> = recovery
        .voters
        .intersection(&recovery.voters_before)
        .collect();
    format!(
        "{}, of node {}: {} of {} voters remain ({}), and will continue without the others",
        args.dir.display(),
        recovery.node,
        left.len(),
        recovery.voters_before.len(),
        list(left),
    )
}

/// Describes the consequences of this recovery. `status` describes the unrecovered folder.
fn costs(recovery: &Recovery, status: &FolderStatus) -> Vec<String> {
    let before = &recovery.voters_before;
    let left = recovery.voters.intersection(before).count();
    let lost: BTreeSet<_> = before.difference(&recovery.voters).copied().collect();

    let mut costs = Vec::new();
    if let Some(at) = status.content.as_ref().and_then(|it| it.outvoted_at()) {
        costs.push(format!(
            "this node's state was outvoted at entry {at}, so prefer another folder or a backup. Unless another remaining \
             node can replace the state, this node serves only after `raftctl compare --trust {} --yes`",
            recovery.node
        ));
    }
    if status.refusal.is_none() && left > before.len() / 2 {
        costs.push(format!(
            "a recovery is NOT needed: {left} of {} voters are a majority. Just start them",
            before.len()
        ));
    }

    costs.push(
        "entries that only the lost nodes had are gone for good, even if they were acknowledged"
            .to_owned(),
    );
    costs.push(
        "entries that were never acknowledged may become committed if they are in a remaining log"
            .to_owned(),
    );

    if lost.is_empty() {
        costs.push(
            "nodes that are not in this list must never be started again with their old folders"
                .to_owned(),
        );
    } else {
        costs.push(format!(
            "the lost nodes ({}) must never be started again with their old folders, because a majority of them would \
             continue as the old cluster. Keep these folders until you have checked the recovered data, then delete them",
            list(&lost)
        ));
    }
    if recovery.voters.len() > 1 {
        costs.push(format!(
            "the folder of EACH remaining node ({}) must be recovered with the same list, while all of them are stopped: \
             recovered nodes refuse the others as members of another cluster",
            list(&recovery.voters)
        ));
    }

    let log = match recovery.last.index.0 {
        0 => "the log is empty".to_owned(),
        _ => format!("the log ends at {}", entry(recovery.last)),
    };
    let snapshot = match recovery.covered.index.0 {
        0 => "there is no snapshot".to_owned(),
        _ => format!("the snapshot at {}", entry(recovery.covered)),
    };
    costs.push(format!(
        "later entries of other nodes are lost, so recover the node with the highest rank: here, {log}, and {snapshot}"
    ));

    if !recovery.changes.is_empty() {
        let changes: Vec<_> = recovery.changes.iter().map(ToString::to_string).collect();
        costs.push(format!(
            "this log contains changes of membership, at {}: if the logs of the remaining nodes do not all contain the same \
             ones, recover only the node with the newest log, and let the others join it with empty folders. Keep \
             their old folders until you have checked the recovered data",
            changes.join(", ")
        ));
    }
    costs
}
