//! The subcommands of the `harness` program.
//!
//! The exit code is 0 if all checks passed, 1 if one failed (the last lines say which), and 2 for invalid arguments.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use raft_storage::StoreKind;

use crate::report::RunOptions;
use crate::{
    api, catchup, chat, crash, damage, database, docs, failover, hostile, http, membership, order,
    replicas, upgrade,
};

/// Checks the guarantees of clusters of real processes while they are killed, partitioned, attacked and upgraded.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Sends messages from three nodes while killing nodes, and checks that none is reordered, lost or duplicated.
    Order {
        /// Runs only this part [default: all].
        part: Option<order::Scenario>,
        /// The folder with the released programs, as printed by scripts/released. Without it, the mixed clusters are
        /// skipped.
        #[arg(long)]
        released: Option<PathBuf>,
        /// The number of messages in each cluster; --quick sends a tenth as many.
        #[arg(long, default_value_t = 10_000)]
        messages: u64,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Repeatedly kills a random node under load.
    Kill {
        /// The store of all nodes, `rocksdb` or `segments` [default: the cluster mixes both].
        #[arg(long)]
        store: Option<StoreKind>,
        /// The number of rounds [default: 50, with --quick: 5].
        #[arg(long)]
        rounds: Option<u64>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Checks that no acknowledged data is lost after kills, power losses, file corruption and disk failures.
    Crash {
        /// Runs only this part [default: all].
        part: Option<crash::CrashScenario>,
        /// Tests only this store, `rocksdb` or `segments` [default: both].
        #[arg(long)]
        store: Option<StoreKind>,
        /// With `unsynced`: the disk confirms syncs without performing them. The run must detect this and fail.
        #[arg(long)]
        lie: bool,
        /// The number of rounds [default: depends on the part and on --quick].
        #[arg(long)]
        rounds: Option<u64>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Flips bits in the logs and snapshots of nodes, which must be repaired without losing a command.
    Damage {
        /// Runs only this part [default: all].
        part: Option<damage::Scenario>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Kills nodes whose state is in a database, cuts their power, and interrupts the transfers of their snapshots.
    Database {
        /// Runs only this part [default: all].
        part: Option<database::Scenario>,
        /// Tests only this database [default: both].
        #[arg(long)]
        database: Option<replicas::program::Database>,
        /// With `faults`: the state machines never sync a transaction. The run must detect this and fail.
        #[arg(long)]
        ignore_sync: bool,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Tests proposals, reads, subscriptions and snapshots under kills, pauses and partitions.
    Api {
        /// Runs only this part [default: all].
        part: Option<api::ApiScenario>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Adds, removes and replaces members under load.
    Cluster {
        /// Runs only this part [default: all].
        part: Option<membership::Scenario>,
        /// The number of clusters that `run` tests, with consecutive seeds [default: 3, with --quick: 1].
        #[arg(long)]
        runs: Option<u64>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Upgrades three nodes under load, one at a time, from the released commit to this one, and rolls them back.
    Upgrade {
        /// Runs only this part [default: all].
        part: Option<upgrade::Scenario>,
        /// The folder that contains the released programs, as printed by scripts/released.
        #[arg(long)]
        released: PathBuf,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Measures the time to the next commit after the leader's process is killed or its host is partitioned.
    Failover {
        /// How often to kill the leader, once with early elections enabled and once without [default: 50, --quick: 8].
        #[arg(long)]
        rounds: Option<u64>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Sends a large snapshot to a node that was offline, interrupting and resuming it, with the cluster at full load.
    Catchup {
        /// The snapshot size in MiB [default: 2048, with --quick: 128].
        #[arg(long)]
        mib: Option<u64>,
        /// The maximum transfer rate in MiB per second [default: the library's default, with --quick: 8].
        #[arg(long)]
        mib_per_s: Option<u64>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Checks that non-members, faulty members and floods are refused for the right reason, and depose no leader.
    Hostile {
        #[command(flatten)]
        options: RunOptions,
    },
    /// Tests the HTTP servers of demo-chat and kv with outside clients, slow connections, probes and proxies.
    Http {
        /// Runs only this part [default: all].
        part: Option<http::HttpScenario>,
        /// How many processes `kill` kills [default: 1000, with --quick: 24].
        #[arg(long)]
        rounds: Option<u64>,
        /// With `kill`: one client repeats its commands without proposal ids. The run must detect this and fail.
        #[arg(long)]
        without_ids: bool,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Starts, restarts and empties the pods of the Kubernetes recipe under load, in network namespaces.
    Kubernetes {
        /// The file with the StatefulSet and its headless service [default: deploy/kubernetes.yaml].
        #[arg(long)]
        manifest: Option<PathBuf>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Runs the life of a cluster with a shared secret in network namespaces, and replaces the secret under load.
    Secret {
        #[command(flatten)]
        options: RunOptions,
    },
    /// Runs every command in the README and the other documents.
    Docs {
        /// Checks only these documents, given as paths in the repository [default: all].
        documents: Vec<String>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Runs a build of the example `first` as three nodes, which must deliver the same commands.
    #[command(hide = true)]
    First {
        /// The program to run. Its second argument is the cluster's first port minus one.
        program: PathBuf,
        /// The folder in which to create the data folders.
        folder: PathBuf,
    },
    /// Runs one node of a small replicated application.
    #[command(hide = true)]
    Replica(Box<replicas::program::ReplicaArgs>),
    /// Runs one client of `http kill`.
    #[command(hide = true)]
    HttpClient(http::clients::ClientArgs),
    #[command(flatten)]
    Crashed(crash::HelperCommand),
    /// Stands in for `make` or `cargo` in the shells that run the documentation's commands.
    #[command(hide = true)]
    StandIn {
        name: String,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

/// Parses the command-line arguments, and runs the subcommand.
pub fn main() -> ExitCode {
    match run_subcommand(Arguments::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("harness: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the chosen store, or all stores in this build if none was chosen.
fn stores_to_test(chosen: Option<StoreKind>) -> Vec<StoreKind> {
    let mut all = vec![StoreKind::default(), StoreKind::Segments];
    all.dedup();
    chosen.map_or(all, |store| vec![store])
}

/// Fails if the subcommand does not work on this system.
fn check_system(command: &Command) -> Result<()> {
    use {api::ApiScenario as Api, http::HttpScenario as Http};
    let (tool, needs) = match command {
        Command::Crash { .. } => ("crash", "FUSE, tmpfs, prlimit and strace"),
        Command::Damage { .. } => ("damage", "/proc"),
        Command::Database { .. } => ("database", "FUSE and ss"),
        Command::Failover { .. } => ("failover", "network namespaces"),
        Command::Kubernetes { .. } => ("kubernetes", "network namespaces"),
        Command::Secret { .. } => ("secret", "network namespaces"),
        Command::Catchup { .. } => ("catchup", "/proc"),
        Command::Hostile { .. } => ("hostile", "/proc"),
        Command::Docs { .. } => ("docs", "/proc"),
        Command::Api {
            part: None | Some(Api::Slow | Api::Big),
            ..
        } => ("api", "/proc, for the parts slow and big"),
        Command::Http {
            part: None | Some(Http::Limits),
            ..
        } => ("http", "/proc and prlimit, for the part limits"),
        _ => return Ok(()),
    };
    processes::require_linux(tool, needs)
}

/// Runs the subcommand, and returns whether all of its checks passed.
fn run_subcommand(command: Command) -> Result<bool> {
    check_system(&command)?;
    match command {
        Command::Order {
            part,
            released,
            messages,
            options,
        } => order::run_order_tests(part, released.as_deref(), messages, options),
        Command::Kill {
            store,
            rounds,
            options,
        } => chat::kill::run_kill_test(&stores_to_test(store), rounds, options),
        Command::Crash {
            part,
            store,
            lie,
            rounds,
            options,
        } => crash::run_crash_tests(part, &stores_to_test(store), lie, rounds, options),
        Command::Damage { part, options } => damage::run_damage_tests(part, options),
        Command::Database {
            part,
            database,
            ignore_sync,
            options,
        } => database::run_database_tests(part, database, ignore_sync, options),
        Command::Api { part, options } => api::run_api_tests(part, options),
        Command::Cluster {
            part,
            runs,
            options,
        } => membership::run_membership_tests(part, runs, options),
        Command::Upgrade {
            part,
            released,
            options,
        } => upgrade::run_upgrade_tests(part, &released, options),
        Command::Failover { rounds, options } => failover::run_failover_test(rounds, options),
        Command::Catchup {
            mib,
            mib_per_s,
            options,
        } => catchup::run_catchup_test(mib, mib_per_s, options),
        Command::Hostile { options } => hostile::run_hostile_tests(options),
        Command::Http {
            part,
            rounds,
            without_ids,
            options,
        } => http::run_http_tests(part, rounds, without_ids, options),
        Command::Kubernetes { manifest, options } => {
            http::kubernetes::run_kubernetes_test(manifest.as_deref(), options)
        }
        Command::Secret { options } => http::secret::run_secret_test(options),
        Command::HttpClient(arguments) => http::clients::run_client(arguments),
        Command::Docs { documents, options } => docs::run_doc_checks(&documents, options),
        Command::First { program, folder } => {
            api::first::test_example(&program, &folder).map(|()| true)
        }
        Command::Replica(arguments) => {
            std::process::exit(replicas::program::run_replica(&arguments))
        }
        Command::Crashed(process) => crash::run_helper_command(process),
        Command::StandIn { name, arguments } => docs::run_stub(&name, &arguments),
    }
}
