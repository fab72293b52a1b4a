//! The command line for a running cluster.
//!
//! Invariants:
//! - Only commands for a running cluster read the environment, so no variable affects a command for a data folder.
//! - No help text and no error contains the token.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use raft_http::{Client, ClientConfig};

use super::Failure;
use crate::member_arg::MemberArg;

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None, next_help_heading = "Running cluster")]
pub(crate) struct NodeArgs {
    /// The HTTP addresses of one or more nodes, such as http://127.0.0.1:8001 [env: RAFTCTL_NODE].
    #[arg(long, global = true, value_name = "URL,…")]
    pub(crate) node: Vec<String>,
    /// A file that contains only the token [env: RAFTCTL_TOKEN_FILE, or the token itself in RAFTCTL_TOKEN].
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The CA of the nodes' https certificates, in PEM format [env: RAFTCTL_CACERT].
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// A client certificate for https, in PEM format [env: RAFTCTL_CERT].
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The key of --cert [env: RAFTCTL_KEY].
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<PathBuf>,
}

impl NodeArgs {
    /// Returns one client for each URL, and at least one.
    pub(super) fn clients(&self) -> Result<Vec<Client>, Failure> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let text = |name| variable(name).map(|value| value.to_string_lossy().into_owned());
        let file = |flag: &Option<PathBuf>, name| {
            flag.clone().or_else(|| variable(name).map(PathBuf::from))
        };

        let list = if self.node.is_empty() {
            text("RAFTCTL_NODE").unwrap_or_default()
        } else {
            self.node.join(",")
        };
        let urls: Vec<_> = list
            .split(',')
            .filter(|url| !url.trim().is_empty())
            .collect();
        if urls.is_empty() {
            return Err(Failure::usage(
                "name a running node with --node URL or RAFTCTL_NODE. For a data folder, use `log status DIR`, \
                 `members DIR`, `backup DIR TO`, `snapshot export` or `snapshot import`",
            ));
        }

        // The error does not name the file, because someone may have given the token in its place.
        let unreadable =
            |error| Failure::usage(format_args!("cannot read the token file: {error}"));
        let token = match file(&self.token_file, "RAFTCTL_TOKEN_FILE") {
            Some(path) => Some(raft_net::text_file::read(path).map_err(unreadable)?),
            None => text("RAFTCTL_TOKEN"),
        };

        let client = |url: &str| {
            let mut config = ClientConfig::new([url]).attempt_timeout(super::nodes::ANSWER_TIMEOUT);
            if let Some(token) = &token {
                config = config.token(token);
            }

            if let Some(ca) = file(&self.cacert, "RAFTCTL_CACERT") {
                config = config.ca(ca);
            } else if url.trim().starts_with("https:") {
                return Err(Failure::usage(
                    "https needs --cacert, the CA of the nodes' https certificates",
                ));
            }

            let certificate = file(&self.cert, "RAFTCTL_CERT");
            let key = file(&self.key, "RAFTCTL_KEY");
            match (certificate, key) {
                (Some(certificate), Some(key)) => config = config.certificate(certificate, key),
                (None, None) => {}
                _ => {
                    return Err(Failure::usage(
                        "a client certificate needs both --cert and --key",
                    ));
                }
            }

            Client::with_config(config).map_err(Failure::usage)
        };
        urls.into_iter().map(client).collect()
    }
}

/// How soon a warning needs attention. The most urgent value sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Urgency {
    Now,
    Today,
    Wait,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the leader of a running cluster, how many voters can fail, the members, and the latest events.
    ///
    /// The exit code is 0 if all members are healthy, 3 if a node leads but a member is not healthy or the replicas
    /// differ, 4 if there is no leader or no healthy majority or the URLs belong to different clusters, and 1 if no node
    /// answers within 5 s.
    Status {
        /// Also exit with 3 if a member has a warning that is at least this urgent, or a listed node does not answer.
        #[arg(long, value_name = "URGENCY")]
        fail_on: Option<Urgency>,
    },
    /// Show the status every second, until you press ctrl-c. In a pipe, print it whenever the cluster changes.
    Watch,
    /// Compare the states of all replicas, and name the nodes and the parts that differ.
    ///
    /// Each node reads its whole state, which can take minutes. Without --trust, no state is changed.
    /// The exit code is 0 if the replicas are equal, and 3 if they differ or not all voters were compared.
    ///
    /// Commands continue meanwhile. The result names parts, such as tables or fields, and not rows. Beyond 400 parts, the rest
    /// is `(other parts)`. The part `(responses)` covers the responses to all commands so far. The hash of a state in memory
    /// ignores the order of lists. A difference that only comes from a changed field ends when all nodes run the same release.
    ///
    /// A majority is more than half of all voters, and at least two nodes. Without one, the verdict is `tie`. Learners do not
    /// count. Nor does a node that has received its state in a snapshot, until a comparison finds all replicas equal.
    ///
    /// A node whose state differs from the majority's hands over the leadership, and stops serving until a majority has its
    /// state. `sql` and `backup` prefer the other nodes, but read that node if you give only its URL. The
    /// nodes repeat the comparison until they are equal. Meanwhile, `remove` needs --force, and a node that needs a snapshot
    /// first sets its state aside. An outvoted node delivers nothing and does not compact its log. It serves again when a
    /// majority has its responses, or when you trust a node. If it is too far behind to be compared, trust another node, and
    /// read its state in the folder `set-aside`. That folder has snapshots, or the files of a damaged database. A node without
    /// a data folder sets nothing aside.
    ///
    /// This needs the permissions `admin` and `read`. docs/compare.md in the manual has the steps.
    Compare(CompareArgs),
    /// List the cursors of the listed nodes, or delete one.
    ///
    /// A cursor is the stored position of a subscriber inside the program, and each node has its own. An unused cursor blocks
    /// `snapshot --shorten-log`, and keeps the log long on a small disk. This needs the permission `admin`.
    Cursors(CursorsArgs),
    /// Run SQL on a program with SQLite: one query, or with --write, statements as one transaction.
    ///
    /// A query needs the permission `admin`, and a write also `write`. A server without tokens needs --http-sql. The
    /// result of a query can have up to 16 MiB. A write is sent once, and never repeated.
    ///
    /// This also works while the program's migrations are running. A node runs two queries at a time, and rejects further ones.
    /// A query has the same limits on memory as a command. A script can have up to `max_command_bytes`.
    ///
    /// Foreign keys are always on, so DELETE and DROP TABLE cascade. A script is therefore refused if it turns them off and can
    /// run the action of a key, or if it drops and recreates a table that such a key refers to. Run those as migrations. It is
    /// also refused if it leaves changes in an open savepoint, or if a `--` comment ends with only a carriage return.
    Sql(SqlArgs),
    /// Add a node that was started with `join` and without addresses, and is waiting.
    Add {
        /// The address at which the new node waits for the other nodes (its --at), as HOST:PORT.
        address: String,
        /// Keep the node a learner, which receives the log but never votes.
        #[arg(long)]
        learner: bool,
        /// Only say which members would change, and how many voters could fail afterwards.
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a member permanently. If it is running, it stops.
    Remove {
        /// The id or the address (HOST:PORT) of the member.
        id: MemberArg,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Make a learner a voter, as soon as it has caught up.
    Promote {
        /// The id or the address (HOST:PORT) of the learner.
        id: MemberArg,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Make a voter a learner, until you promote it.
    Demote {
        /// The id or the address (HOST:PORT) of the voter.
        id: MemberArg,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Set the priority of a member. The voter with the highest one leads.
    Priority {
        /// The id or the address (HOST:PORT) of the member.
        id: MemberArg,
        /// Its new priority. Members start with 0.
        priority: u32,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Transfer the leadership. A voter with a higher priority takes it back.
    Transfer {
        /// The id or the address (HOST:PORT) of the voter that should lead [default: the most suitable one].
        id: Option<MemberArg>,
        /// Only say which node would lead.
        #[arg(long)]
        dry_run: bool,
    },
    /// Allow a cluster with `--automatic-upgrade off` to switch to newer versions. Nodes cannot roll back afterwards.
    ///
    /// List all voters, because only the leader makes the switch. The command waits for the switch. After 10 s, it fails,
    /// and names the members that prevent it. A node keeps the permission until it restarts.
    ///
    /// If a member, including a learner, is down or runs the old program, the command allows nothing. If it fails after it has
    /// given the permission, it says so, and the nodes switch as soon as they can. `members` shows each member's versions.
    Upgrade,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeArgs {
    /// Only say which members would change, and how many voters could fail afterwards.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Make the change even if it leaves no majority of healthy voters, so that the cluster commits nothing.
    #[arg(long)]
    pub(super) force: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CompareArgs {
    /// The id or the address (HOST:PORT) of the voter whose state is correct. All nodes that differ receive its state.
    #[arg(long, value_name = "NODE")]
    pub(super) trust: Option<MemberArg>,
    /// Carry out --trust, wait for the rebuilds, and compare again. Without --yes, --trust only says what would happen.
    #[arg(long, requires = "trust")]
    pub(super) yes: bool,
    /// How long to wait for each comparison, and for the rebuilds. The nodes continue after this time.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    pub(super) timeout: Duration,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CursorsArgs {
    /// Delete this cursor on all listed nodes, unless a subscriber uses it. A later subscriber starts at the log's beginning.
    #[arg(long, value_name = "NAME")]
    pub(super) forget: Option<String>,
    /// Carry out --forget. Without --yes, it only says what would happen.
    #[arg(long, requires = "forget")]
    pub(super) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SqlArgs {
    /// The SQL.
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    pub(super) sql: Option<String>,
    /// Read the SQL from this file, or from the standard input if it is `-`.
    #[arg(long, value_name = "FILE")]
    pub(super) file: Option<PathBuf>,
    /// Run the statements on all nodes, either all of them or none.
    #[arg(long)]
    pub(super) write: bool,
    /// Change nothing unless the statements insert, update or delete exactly this many rows in total.
    ///
    /// Rows that a trigger or a foreign key changes do not count. A script with several statements appears in the log twice,
    /// because it first runs as a trial that is undone.
    #[arg(long, value_name = "ROWS", requires = "write")]
    pub(super) expect: Option<u64>,
    /// Print CSV. A text that a spreadsheet would run as a formula gets a leading `'`. NULL is an empty field, or `""` if
    /// it is the only field of its row. --json changes no value.
    #[arg(long, conflicts_with = "write")]
    pub(super) csv: bool,
    /// Query a node's current state, which needs no leader but can lack recent writes.
    #[arg(long, conflicts_with = "write")]
    pub(super) stale: bool,
    /// Interrupt the query after this time, which can be at most 10m.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration, conflicts_with = "write")]
    pub(super) timeout: Duration,
}
