//! A mixed cluster is killed under load, and restarted with each way to save its secret.
//!
//! One released and one current node read the secret as it was saved. A further released node reads the bare secret.
//! All three must connect to each other, so both builds derive the same key from the saved text.

use anyhow::{Context as _, Result};
use test_support::{TIMEOUT, wait_for};

use super::mixed_cluster;
use crate::builds::Build::{Current, Released};
use crate::builds::Builds;
use crate::chat::audit::AuditResult;
use crate::chat::cluster::Cluster;
use crate::chat::under_load::{LoadedCluster, SendLimits, check_replay};
use crate::random::Random;
use crate::report::Report;

/// The node that reads the bare secret.
const REFERENCE_NODE: u64 = 1;
/// The released and the current node that read the saved text. They lead in turn.
const TESTED_NODES: [u64; 2] = [2, 3];

/// The value of `$S` in the [`TEXTS`].
const SECRET: &str = "5f0c9a7e41d2b8366e1fa04c7d93b52e8a6017cd4be9f3205d71c8a6e94b03f2";
/// The value of `$T` in the [`TEXTS`].
const SECOND_SECRET: &str = "q3Zr+8vLw0/NxT5kYh1mB7dPcE9aUf2sGj6oRi4yVn8=";

/// Texts that people and their editors write, each with the bare secrets of a node that must be able to connect.
const TEXTS: [(&str, &str); 20] = [
    // With and without a line break at the end.
    ("$S", "$S"),
    ("$S\n", "$S"),
    ("$S\r\n", "$S"),
    ("$S\r", "$S"),
    // Blanks and quotes.
    ("\n  $S \t\n\n", "$S"),
    ("$S\u{a0}", "$S"),
    ("\"$S\"\n", "$S"),
    (" '$S' \r\n", "$S"),
    ("\" $S \"", "$S"),
    ("“$S”", "$S"),
    ("‘$S’", "$S"),
    // Comments, and number signs that begin none.
    ("# since March\n\n$S\n  # the end", "$S"),
    ("# since March\r$S", "$S"),
    ("$S # old\n", "$S # old"),
    ("'#$S'\n", "\"#$S\""),
    // A passphrase, with a character that needs two units of UTF-16.
    ("Grüße,\t世界 🦀  $S\r\n", "Grüße,\t世界 🦀  $S"),
    // A node presents its first secret, and also accepts its second one.
    ("$S\n$T\n", "$S"),
    ("$S\r\n$T\r\n", "$T\n$S"),
    // After `cat`, any line can begin with a byte order mark.
    ("# the old one\r\n\u{feff}$S\r\n\u{feff}$T\r\n", "$T\n$S"),
    ("\u{feff}$T", "$T"),
];

/// A light load, because each restart replays the whole log.
const SEND_LIMITS: SendLimits = SendLimits {
    max_in_flight: 50,
    max_per_second: 50,
};

/// Where a text is saved, and in which encoding.
#[derive(Clone, Copy, Debug)]
enum Medium {
    Utf8File,
    Utf8FileWithMark,
    Utf16LeFile,
    Utf16BeFile,
    /// The variable `RAFT_CLUSTER_SECRET`.
    Variable,
}

impl Medium {
    const ALL: [Self; 5] = [
        Self::Utf8File,
        Self::Utf8FileWithMark,
        Self::Utf16LeFile,
        Self::Utf16BeFile,
        Self::Variable,
    ];

    /// Returns the content of the file with `text`, or `None` if this medium is no file.
    fn encode(self, text: &str) -> Option<Vec<u8>> {
        let marked = format!("\u{feff}{text}");
        match self {
            Self::Utf8File => Some(text.into()),
            Self::Utf8FileWithMark => Some(marked.into()),
            Self::Utf16LeFile => Some(marked.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            Self::Utf16BeFile => Some(marked.encode_utf16().flat_map(u16::to_be_bytes).collect()),
            Self::Variable => None,
        }
    }
}

/// One way to save a secret.
#[derive(Clone, Copy, Debug)]
struct SavedSecret {
    text: &'static str,
    medium: Medium,
    /// The text for the [`REFERENCE_NODE`].
    bare_text: &'static str,
}

pub(super) fn run(report: &mut Report, builds: &Builds) -> Result<()> {
    let ways = ways_to_save(report);
    report.print_progress(&format!("{} ways to save a secret", ways.len()));

    let mut cluster = mixed_cluster(builds, &report.dir(), &[Released, Released, Current])?;
    let found = test_ways(&mut cluster, &ways).inspect_err(|_| cluster.write_statuses())?;
    found.add_to_report(report);
    Ok(())
}

/// Returns each text in each medium. The short form has each text once, in media that rotate with the seed.
fn ways_to_save(report: &Report) -> Vec<SavedSecret> {
    let mut media = Medium::ALL;
    media.rotate_left(report.seed as usize % Medium::ALL.len());
    let media_per_text = report.full_or_quick(media.len(), 1);

    let mut ways = Vec::new();
    for (text, bare_text) in TEXTS {
        ways.extend(media[..media_per_text].iter().map(|&medium| SavedSecret {
            text,
            medium,
            bare_text,
        }));
        media.rotate_left(1);
    }
    ways
}

fn test_ways(cluster: &mut Cluster, ways: &[SavedSecret]) -> Result<AuditResult> {
    for id in cluster.ids() {
        save(cluster, id, "$S", Medium::Utf8File)?;
    }
    cluster.start_all()?;
    let mut load =
        LoadedCluster::start_with_limits(cluster, Random::new(0), u64::MAX / 2, Some(SEND_LIMITS))?;

    for (way, leader) in ways.iter().zip(TESTED_NODES.into_iter().cycle()) {
        restart_with(&mut load, way, leader).with_context(|| format!("{way:?}"))?;
    }

    let mut audit = load.finish()?;
    check_replay(cluster, &mut audit)?;
    Ok(audit.finish())
}

/// Kills all nodes, restarts them with the secret of `way`, and waits until each has committed a message under `leader`.
fn restart_with(load: &mut LoadedCluster<'_>, way: &SavedSecret, leader: u64) -> Result<()> {
    let ids = load.cluster.ids();
    load.kill(&ids)?;

    save(
        load.cluster,
        REFERENCE_NODE,
        way.bare_text,
        Medium::Utf8File,
    )?;
    for id in TESTED_NODES {
        save(load.cluster, id, way.text, way.medium)?;
    }

    for id in ids {
        load.restart(id)?;
    }
    wait_all_connected(load.cluster)?;
    load.cluster.transfer_leadership(leader)?;
    load.wait_recovered()
}

/// Saves `text` in `medium`, where node `id` finds it at its next start.
fn save(cluster: &mut Cluster, id: u64, text: &str, medium: Medium) -> Result<()> {
    let text = text.replace("$S", SECRET).replace("$T", SECOND_SECRET);
    let mut flags = Vec::new();
    let mut variables = Vec::new();

    match medium.encode(&text) {
        Some(content) => {
            let path = cluster.folder.join(format!("node{id}.secret"));
            test_support::write_private(&path, content);
            flags.push(format!("--cluster-secret-file={}", path.display()));
        }
        None => variables.push(("RAFT_CLUSTER_SECRET", text)),
    }

    cluster.node_args_mut(id)?.extra_args = flags;
    cluster.set_variables(id, variables);
    Ok(())
}

/// Waits until every node is connected to all others. Commits would not show that, because they need only the leader.
fn wait_all_connected(cluster: &Cluster) -> Result<()> {
    for node in cluster.running_nodes() {
        let is_connected = || {
            let status = node.status(TIMEOUT)?;
            let connected = status.members.iter().filter(|member| member.connected);
            Ok((connected.count() == cluster.ids().len()).then_some(()))
        };

        let connected: Option<Result<()>> = wait_for(TIMEOUT, || is_connected().transpose());
        connected.with_context(|| {
            let id = node.args.id;
            format!("node {id} lacks a connection:\n{}", node.log_tail(15))
        })??;
    }
    Ok(())
}
