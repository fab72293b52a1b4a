//! `raftctl restore`.

use raft_core::LogIndex;
use raft_storage::offline::{self, RestoreReport};

use crate::args::RestoreArgs;
use crate::backup::print_summary;
use crate::entries;
use crate::out::{Exit, Out};
use crate::times::{self, Before};

pub(crate) fn restore(args: &RestoreArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let (details, restored) = match args.before {
        None => (String::new(), offline::restore(&args.file, &args.dir)?),
        Some(before) => {
            let (before, found) = match before {
                Before::Index(index) => (index, String::new()),
                Before::Time(unix_time_ms) => find_time(args, unix_time_ms)?,
            };
            let report = offline::restore_before(&args.file, &args.dir, before, &args.log)?;
            (found + &describe(&report, before)?, report.copy)
        }
    };
    let (node, cluster) = (restored.node.unwrap_or_default(), restored.cluster);
    let cluster = cluster.map(|id| id.to_string()).unwrap_or_default();
    let dir = args.dir.display();
    let steps = format!(
        "{details}Node {node} is now the only voter of the new cluster {cluster}. To replace the old cluster:
1. Stop the other nodes of its list, and empty their data folders. Keep a copy of each: later writes are only there.
2. Start one node with --data {dir}, as the user who owns these files. It takes its address from --at, and its TLS \
         name from --own-tls-name. If it uses --peers, that list must name only node {node}.
3. Start the other nodes. They join it. Wait until `raftctl status` shows all voters.
4. Make a new backup. Restoring another backup of the old cluster would repeat this cluster's terms and fencing tokens."
    );
    print_summary(&args.dir, &restored, &steps, out)
}

/// Returns the first entry at or after a time, and a line that names the first command from there on.
fn find_time(args: &RestoreArgs, unix_time_ms: u64) -> anyhow::Result<(LogIndex, String)> {
    let sources = Vec::from_iter([&args.file].into_iter().chain(&args.log).map(AsRef::as_ref));
    let (index, crossing) = times::find(&sources, &args.dir, unix_time_ms)?;
    let line = match crossing.command {
        Some((entry, ms)) => format!(
            "- the first command that is left out is entry {}, from {}: {}\n",
            entry.id.index,
            times::format(ms),
            entries::describe(&entry, false)?
        ),
        None => format!("- no command follows {}\n", times::format(unix_time_ms)),
    };
    Ok((index, line))
}

/// Returns lines that say what was taken and what was left out.
fn describe(report: &RestoreReport, before: LogIndex) -> anyhow::Result<String> {
    let (mut lines, last) = (report.notes.clone(), report.newest.index);
    lines.push(match &report.left_out {
        Some(entry) => format!(
            "left out the entries from {before} through {last}, of which the first is: {}",
            entries::describe(entry, false)?
        ),
        None => {
            format!("warning: no source has entry {before}, so check that this is the right index")
        }
    });
    if report.has_copied_database {
        lines.push(format!(
            "warning: the database was copied as it is, because no earlier full snapshot fits the log. If it has applied \
             entry {before}, the node refuses to start: then restore from a backup, with this source in --log"
        ));
    }
    lines.push(
        "if the old cluster still works, you can keep its later writes. Instead of the steps below, start this folder with \
         its own address, list and cluster name, and copy the lost data back with commands"
            .to_owned(),
    );
    Ok(lines.iter().map(|line| format!("- {line}\n")).collect())
}
