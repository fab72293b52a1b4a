//! `raftctl backup FILE`: downloads a backup from a running node.
//!
//! Invariant: the file gets its name only when it is complete, checked and synced, and never replaces another file.

use std::fs::File;
use std::io::{IsTerminal as _, Seek as _, Write as _, stderr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use raft_http::wire::Code;
use raft_http::{Client, Download};
use raft_storage::offline::{self, BackupSummary};
use raft_storage::platform::BackgroundSync;
use tempfile::NamedTempFile;
use tokio::time::timeout;

use super::nodes::{ANSWER_TIMEOUT, Candidates, node_report};
use super::{Failure, SNAPSHOT_TIMEOUT};
use crate::out::{Exit, Out};
use crate::text;

/// A download fails if no data arrives for this long.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// The time in which the nodes learn that one of them has found damage.
const REPORT_TIME: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn backup(
    nodes: &[Client],
    file: &Path,
    stale: bool,
    out: &mut Out,
) -> anyhow::Result<Exit> {
    let name = file.display();
    if file.symlink_metadata().is_ok() {
        let advice = "choose another name for the download, or copy or unpack it with `raftctl backup FROM TO`";
        return Err(Failure::usage(format_args!("{name} already exists: {advice}")).into());
    }

    let folder = file
        .parent()
        .filter(|folder| !folder.is_empty())
        .unwrap_or(Path::new("."));
    offline::create_parents(file).map_err(Failure::usage)?;

    let signal = raft_actor::service::shutdown_signal()?;
    // Dropping this file deletes it. On Unix, only its owner can read it.
    let partial = tempfile::Builder::new()
        .prefix(".raftctl-")
        .suffix(".partial")
        .tempfile_in(folder)
        .map_err(|error| Failure::usage(format_args!("cannot create {name}: {}", error.kind())))?;

    let downloaded = tokio::select! {
        biased;
        () = signal => Err(anyhow::anyhow!("the download was interrupted")),
        downloaded = download(nodes, stale, &partial) => downloaded,
    };
    show_progress("");
    let summary = downloaded.map_err(|error| {
        let failure = error
            .downcast()
            .unwrap_or_else(|error| Failure::new(Exit::Bad, format_args!("{error:#}")));
        let outcome = match failure.code {
            Some(Code::NoLeader | Code::ReadTimeout) => {
                "No file was written. Add --stale to get what the nodes have."
            }
            _ => "No file was written.",
        };
        failure.with_outcome(outcome)
    })?;

    partial
        .persist_noclobber(file)
        .map_err(|error| error.error)
        .with_context(|| format!("the backup was not saved: cannot create {name}"))?;
    raft_storage::platform::sync_folder(folder)
        .with_context(|| format!("{name} is complete, but its folder cannot be synced"))?;

    let purpose = format!(
        "To restore it: raftctl restore {name} DIR. To only read it, unpack it: raftctl backup {name} DIR. To get the \
         state machine's data: raftctl extract {name} FILE"
    );
    crate::backup::print_summary(file, &summary, &purpose, out)
}

async fn download(
    nodes: &[Client],
    stale: bool,
    partial: &NamedTempFile,
) -> anyhow::Result<BackupSummary> {
    let candidates = Candidates::find(nodes).await?;
    let nodes = candidates.for_backup(stale)?;

    let mut result = download_from(nodes[0], stale, partial).await;
    for (previous, node) in nodes.iter().zip(&nodes[1..]) {
        let Err(error) = &result else { break };
        show_progress("");
        let previous = previous.url();
        let next = node.url();
        eprintln!("warning: {previous} has given no backup, so trying {next}: {error:#}");

        // A damaged node gives a backup only if it knows that the earlier nodes are damaged too.
        tokio::time::sleep(REPORT_TIME).await;
        result = download_from(node, stale, partial).await;
    }

    if result.is_ok() && candidates.replicas_differ() {
        show_progress("");
        eprintln!(
            "warning: the replicas differ, so this backup may be wrong. Run `raftctl compare`, and keep your older backups"
        );
    }
    result
}

async fn download_from(
    node: &Client,
    stale: bool,
    partial: &NamedTempFile,
) -> anyhow::Result<BackupSummary> {
    partial.as_file().set_len(0)?;
    partial.as_file().rewind()?;

    // The node reads its whole log before it answers.
    show_progress("Waiting for the node to prepare the backup");
    let node = node.with_timeout(SNAPSHOT_TIMEOUT);
    let path = format!("/v1/node/backup?stale={stale}");
    let download = node.download(&path).await.map_err(Failure::from)?;
    receive(download, partial.as_file()).await?;

    let report = node_report(&node.with_timeout(ANSWER_TIMEOUT)).await;
    if report.is_ok_and(|it| it.damaged == Some(true)) {
        show_progress("");
        eprintln!(
            "warning: {} has damaged data, so this backup may contain the damage. Run `raftctl status`, and keep your older backups",
            node.url()
        );
    }

    show_progress("Checking the backup");
    let file = partial.as_file().try_clone()?;
    let path = partial.path().to_owned();
    let unusable = format!("the backup from {} cannot be used", node.url());
    let check = move || {
        file.sync_all().context("cannot sync the file")?;
        offline::check_backup_file(&path).context(unusable)
    };
    tokio::task::spawn_blocking(check).await?
}

async fn receive(mut download: Download, mut file: &File) -> anyhow::Result<()> {
    let total = download
        .headers()
        .get("content-length")
        .and_then(|value| value.to_str().ok()?.parse().ok())
        .map(|total| format!(" of {}", text::size(total)))
        .unwrap_or_default();

    let mut sync = BackgroundSync::default();
    let mut received = 0;
    let mut shown = Instant::now();
    loop {
        let chunk = match timeout(MAX_SILENCE, download.chunk()).await {
            Ok(chunk) => chunk.map_err(anyhow::Error::from),
            Err(_) => Err(anyhow::anyhow!("the node has sent nothing for a minute")),
        };
        let ended = || format!("the download ended after {}{total}", text::size(received));
        let Some(chunk) = chunk.with_context(ended)? else {
            return sync.finish().context("cannot sync the file");
        };

        file.write_all(&chunk).context("cannot write the file")?;
        sync.record_written(file, chunk.len() as u64)
            .context("cannot sync the file")?;
        received += chunk.len() as u64;
        if shown.elapsed() >= PROGRESS_INTERVAL {
            show_progress(&format!("Downloaded {}{total}", text::size(received)));
            shown = Instant::now();
        }
    }
}

/// Overwrites the progress line. Does nothing unless the standard error is a terminal.
fn show_progress(line: &str) {
    if stderr().is_terminal() {
        eprint!("\r\x1b[K{line}");
    }
}
