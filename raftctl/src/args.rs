//! The command line.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use raft_core::NodeId;

use crate::member_arg::MemberArg;
use crate::remote::{ClusterCommand, NodeArgs};

const EXIT_CODES: &str = "\
Exit codes: 0 success; 1 the folder has a problem, or the operation was refused or failed; 2 wrong arguments, \
--yes is missing, or `log verify` could not read the folder: nothing was changed. `status` exits with 3 if a member is \
not healthy or the replicas differ, and with 4 if there is no leader or no healthy majority, or the URLs belong to \
different clusters. `compare` exits with 3 unless the replicas are equal.

Start with `raftctl --node URL status` for a running cluster, or with `raftctl log status DIR` for the data folder of \
each node. Without --yes, no command for a data folder changes it.";

/// Administers running clusters, creates certificates, and inspects, checks, backs up, converts, repairs and recovers
/// data folders.
///
/// DIR is the data folder of a node. Commands that only read can be used while the node runs, and change nothing.
#[derive(Debug, Parser)]
#[command(name = "raftctl", version, after_help = EXIT_CODES)]
pub(crate) struct Args {
    /// Print JSON, for scripts.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) nodes: NodeArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Cluster(ClusterCommand),
    /// Inspect and check the log.
    #[command(subcommand)]
    Log(LogCommand),
    /// List the members of a running cluster, or the members stored in a data folder's records and log.
    Members {
        /// The data folder. Without it, the command asks a running node.
        dir: Option<PathBuf>,
    },
    /// Take a snapshot on each listed node. With a subcommand, export one from a data folder, or import one.
    ///
    /// On a data folder with a database, `backup`, `convert`, `extract` and `snapshot export` need a recent snapshot. A running
    /// node keeps it for five minutes, so stop the node if you need more time. Without a state machine, a snapshot has none of
    /// the commands that it replaces.
    Snapshot {
        /// Remove all commands from the log of every member, so that new nodes start from a snapshot.
        ///
        /// This deletes history, so make a backup before and after. List the URLs of all members. The command compares
        /// the replicas, and refuses unless the members are healthy, the replicas are equal, and all cursors have every
        /// command within 10 s. It needs the permissions `admin` and `read`.
        #[arg(long)]
        shorten_log: bool,
        /// Carry out --shorten-log. Without --yes, it only says what would happen.
        #[arg(long, requires = "shorten_log")]
        yes: bool,
        #[command(subcommand)]
        command: Option<SnapshotCommand>,
    },
    /// Download a backup from a running node, unpack such a file, or copy a data folder. The node can keep running.
    ///
    /// A download contains every command that was acknowledged before it. FILE must not exist, and appears only when it
    /// is complete, checked and synced. If a node cannot give a backup, for example because its database is damaged, the
    /// next listed node is asked.
    ///
    /// Every entry is checked while it is copied. Use the copy to read the data, for `extract` and, as a last
    /// resort, for `recover`. Never start it as the node while other members of the cluster run: it lacks the votes and
    /// the entries that the node has acknowledged since.
    #[command(
        override_usage = "raftctl --node <URL,…> backup [--stale] <FILE>\n       raftctl backup <DIR or FILE> <TO>"
    )]
    Backup(BackupArgs),
    /// Check and unpack a backup, and make it the only voter of a new cluster.
    ///
    /// Use this when all nodes are lost, or to make a copy of a cluster. Run it for one node only, on any machine. The
    /// other nodes then join that node with empty folders.
    ///
    /// With --before, the new cluster has only the entries before a command or a time. That needs an earlier backup or
    /// snapshot, and the log from there on. Find the command with `raftctl log entries DIR --last 15m`.
    ///
    /// If --before takes a database from a data folder, that folder's node must be stopped.
    ///
    /// The new cluster's term is a million higher than the backup's. The restored node has the cursors of the node that has
    /// made the backup, and the command lists them.
    Restore(RestoreArgs),
    /// Write the state machine's own bytes from a backup, a snapshot or a data folder to a file.
    ///
    /// With SQLite, that is an ordinary database file. A new cluster accepts the file as --first-state. The file has the
    /// state of the snapshot, and the command warns if the source has later commands.
    Extract(ExtractArgs),
    /// Convert the data folder of a stopped node to the other store: from RocksDB to segments, or back.
    ///
    /// Everything is checked and copied to the folder TO. The node then runs on TO as the same member, and DIR is
    /// disabled permanently. Convert one node at a time: the nodes of a cluster can use different stores. If the
    /// command is interrupted, run it again with the same arguments. Without --yes, it only prints what it would do.
    ///
    /// If the state is in a database, run `raftctl snapshot` first, and stop the node within five minutes.
    Convert(ConvertArgs),
    /// Write a repaired copy of the damaged data folder of a stopped node.
    ///
    /// Damaged entries and snapshots are replaced from the sources in --from, but only if Raft's log matching proves
    /// that the replacements fit. The term and the vote come only from DIR. Neither DIR nor a source is changed.
    ///
    /// A complete copy starts as the same node: never start DIR again. Otherwise, the command says what is missing and
    /// exits with 1, and the copy only starts after `recover`.
    ///
    /// With RocksDB, only the snapshot and damaged blocks of table files can be repaired, except the blocks with the
    /// records or the last entry. RocksDB's write-ahead log, its MANIFEST and missing files cannot be repaired.
    Repair(RepairArgs),
    /// Let the remaining nodes continue after the permanent loss of a majority. This is the last resort.
    ///
    /// If a majority of the voters can still be started, start it instead. Entries that only the lost nodes had are
    /// lost, even if they were acknowledged.
    ///
    /// Stop all remaining nodes. On each of them, run this command with the node's own id or address in --voters, and without
    /// --yes: it then only prints the consequences and the rank of the log. Add --yes ONLY on the node with the highest
    /// rank, and start that node. The other nodes join it with empty folders.
    ///
    /// To keep several folders instead, list all their nodes in --voters, and recover each folder with that same list.
    /// Folders that were recovered with different lists become separate clusters.
    ///
    /// A change of several voters needs a majority of the old voters and of the new ones. So you also need this command if
    /// either majority is lost during such a change.
    Recover(RecoverArgs),
    /// Create a secret, which encrypts and authenticates the connections between the nodes of a cluster.
    ///
    /// Give the same file to every node, with --cluster-secret-file. To replace a secret while the cluster runs, add the
    /// new one to that file as its second line, then make it the first, and then remove the old one. After each step,
    /// run `raftctl secret --wait-for FILE`.
    Secret(SecretArgs),
    /// Create certificates for TLS between the nodes: a CA, and a certificate for each node.
    ///
    /// They are meant for development and small clusters. With a CA of your own, give each node a certificate that
    /// allows both server and client authentication. Each node needs its own DNS name, such as its host name, and gets
    /// that name in --own-tls-name. The name node-ID is for nodes that use --peers.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Print completions for a shell, for example with `source <(raftctl completions bash)`.
    Completions {
        /// The shell to print completions for.
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create a CA: ca.pem, which every node needs, and ca.key, which signs certificates and which no node needs.
    Ca(CertCaArgs),
    /// Create the certificate and the key of a node: NAME.pem and NAME.key, or with --id, node-ID.pem and node-ID.key.
    ///
    /// With --force, this renews the files of a running node, which loads them within seconds.
    Node(CertNodeArgs),
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub(crate) struct SecretArgs {
    /// The file to create. It must not exist.
    #[arg(long, value_name = "FILE", group = "action")]
    pub(crate) out: Option<PathBuf>,
    /// Wait until all members of a running cluster have loaded exactly the secrets in this file, in the same order.
    #[arg(long, value_name = "FILE", group = "action")]
    pub(crate) wait_for: Option<PathBuf>,
    /// How long --wait-for waits before it fails.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = humantime::parse_duration, conflicts_with = "out")]
    pub(crate) timeout: std::time::Duration,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CertCaArgs {
    /// The folder for both files. It is created if it does not exist.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// How many days the certificate is valid.
    #[arg(long, value_name = "DAYS", default_value_t = 3650, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) days: u16,
    /// Replace existing files. Certificates from the previous CA are not valid with the new one.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CertNodeArgs {
    /// The folder with the files that `raftctl cert ca` has created.
    #[arg(long, value_name = "DIR")]
    pub(crate) ca: PathBuf,
    /// The id of a node that uses --peers, for a certificate with the name node-ID. For other nodes, use --name.
    #[arg(long, value_name = "ID", value_parser = node, required_unless_present = "name")]
    pub(crate) id: Option<NodeId>,
    /// The DNS name by which other nodes identify this one, as in its --own-tls-name [default: node-ID].
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// An additional DNS name or IP address, needed to use the certificate with --http-cert. Nodes ignore it.
    #[arg(long = "host", value_name = "HOST", value_parser = host)]
    pub(crate) hosts: Vec<String>,
    /// How many days the certificate is valid.
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) days: u16,
    /// The folder for both files. It is created if it does not exist.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Replace existing files.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Show what the folder contains, and whether a node would start on it.
    ///
    /// The exit code is 1 if a node would not start. The last line has the reason.
    Status {
        /// The data folder.
        dir: PathBuf,
    },
    /// Print the entries of the log, one per line.
    ///
    /// MessagePack commands are shown as JSON, and all others as text. With --json, a MessagePack command is in the
    /// field `command`. SQL is shown as text, and is in the field `sql`.
    ///
    /// The log does not contain the outcomes, so a refused command looks like an applied one.
    ///
    /// The age of an entry is counted back from the last entry, not from now. Time without a leader does not count.
    Entries(EntriesArgs),
    /// Read and check every entry, every record and the snapshot, and list all problems.
    ///
    /// The exit code is 1 if there is a problem, and 2 if the folder could not be checked.
    Verify {
        /// The data folder.
        dir: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct EntriesArgs {
    /// The data folder.
    pub(crate) dir: PathBuf,
    /// The first entry to print [default: the first one in the log].
    #[arg(long, value_name = "INDEX", value_parser = raft_actor::times::parse_index)]
    pub(crate) from: Option<u64>,
    /// The last entry to print [default: the last one in the log].
    #[arg(long, value_name = "INDEX", value_parser = raft_actor::times::parse_index)]
    pub(crate) through: Option<u64>,
    /// Print only the entries up to this age, such as 15m or 2h.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) last: Option<std::time::Duration>,
    /// The maximum number of entries to print.
    #[arg(long, value_name = "COUNT")]
    pub(crate) limit: Option<u64>,
    /// Print the whole data of each entry and not only its beginning. With --json, it is in hexadecimal.
    #[arg(long)]
    pub(crate) data: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Check the snapshot and write it to a file.
    Export(ExportArgs),
    /// Install an exported snapshot from the same cluster in the data folder of a stopped node, as if the leader had
    /// sent it.
    ///
    /// Without --yes, the command only prints what it would do. If the log contains the last entry of the snapshot, the
    /// entries after it stay. Otherwise, the snapshot replaces the whole log.
    Import(ImportArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// The data folder.
    pub(crate) dir: PathBuf,
    /// The file to write, or - for the standard output.
    #[arg(long, value_name = "FILE")]
    pub(crate) to: PathBuf,
    /// Omit the checksums. Such a file cannot be imported. It begins with the library's own data, so use `raftctl
    /// extract` to get the state as the state machine has written it.
    #[arg(long)]
    pub(crate) raw: bool,
    /// Replace an existing file.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// The data folder.
    pub(crate) dir: PathBuf,
    /// The file that `raftctl snapshot export` has written.
    pub(crate) file: PathBuf,
    /// Import the snapshot. Without this flag, nothing is changed.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// The file for the download. With TO: the data folder, or a downloaded backup file.
    #[arg(value_name = "DIR or FILE")]
    pub(crate) path: PathBuf,
    /// The folder for the copy. It must be empty or not exist.
    pub(crate) to: Option<PathBuf>,
    /// Download a node's current data, even without a leader. Acknowledged commands can be missing.
    #[arg(long, conflicts_with = "to")]
    pub(crate) stale: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The backup: a file or a folder that `raftctl backup` has written, or a data folder. It is not changed.
    #[arg(value_name = "SOURCE")]
    pub(crate) file: PathBuf,
    /// The new data folder. It must be empty or not exist, and can be a mount point.
    pub(crate) dir: PathBuf,
    /// Leave out this entry and all later ones. A time needs a zone, as in "2026-12-28 14:05 +01:00".
    #[arg(long, value_name = "INDEX_OR_TIME")]
    pub(crate) before: Option<raft_actor::service::Before>,
    /// Data folders or backups of the same cluster, with the entries that SOURCE lacks. They are not changed.
    #[arg(long, value_name = "FOLDER_OR_BACKUP", num_args = 1.., requires = "before")]
    pub(crate) log: Vec<PathBuf>,
    /// Keep the cursors of the node that has made the backup. Otherwise, subscribers begin at the start of the log.
    ///
    /// Use it only if this machine has the output of that node's subscribers, such as their files, because they skip the
    /// commands up to those cursors.
    #[arg(long)]
    pub(crate) keep_cursors: bool,
    /// Leave out the cursors. This is the default.
    #[arg(long, conflicts_with = "keep_cursors")]
    forget_cursors: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ExtractArgs {
    /// A backup file or folder, a data folder, a snapshot file, or an exported snapshot. It is not changed.
    pub(crate) source: PathBuf,
    /// The file to write. It must not exist, and neither must FILE-wal, FILE-shm or FILE-journal.
    pub(crate) file: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ConvertArgs {
    /// The data folder.
    pub(crate) dir: PathBuf,
    /// The new data folder. It must be empty or not exist.
    pub(crate) to: PathBuf,
    /// Convert the folder. Without this flag, nothing is changed.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RepairArgs {
    /// The damaged data folder.
    pub(crate) dir: PathBuf,
    /// The folder for the repaired copy. It must be empty or not exist.
    pub(crate) to: PathBuf,
    /// Data folders or backups of the same cluster. The folders can be damaged too, and their nodes can be running.
    #[arg(long, value_name = "FOLDER_OR_BACKUP", num_args = 1..)]
    pub(crate) from: Vec<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// The data folder of a remaining node.
    pub(crate) dir: PathBuf,
    /// The ids or addresses of the nodes that will be the only voters, usually just this node's id. With a list such
    /// as 1,2, recover the folder of each listed node with the same list.
    #[arg(long, value_name = "ID,…", value_delimiter = ',', required = true)]
    pub(crate) voters: Vec<MemberArg>,
    /// Recover the folder. Without this flag, nothing is changed.
    #[arg(long)]
    pub(crate) yes: bool,
}

fn host(host: &str) -> Result<String, String> {
    if host.is_empty() || host.contains(char::is_whitespace) {
        return Err("a host is a DNS name or an IP address".to_owned());
    }
    Ok(host.to_owned())
}

pub(crate) fn node(id: &str) -> Result<NodeId, String> {
    match id.trim().parse() {
        Ok(0) | Err(_) => Err("a node id is a number from 1".to_owned()),
        Ok(id) => Ok(NodeId(id)),
    }
}
