//! `raftctl`: the command-line tool for administration and disaster recovery.
//!
//! It inspects, checks, copies and repairs a node's data folder, and changes the folder only with `--yes`. This crate
//! parses the arguments and prints the results; [`raft_storage::offline`] does the work. The tool also creates
//! certificates and administers running clusters ([`remote`]).
//!
//! Exit codes:
//! - 0: success.
//! - 1: the folder has a problem, or the operation was rejected or failed.
//! - 2: the arguments are wrong (for example, the path is not a data folder) or `--yes` is missing. Nothing was
//!   changed.
//!
//! `status` has two more exit codes; see [`Exit`].

mod args;
mod backup;
mod cert;
mod command;
mod convert;
mod entries;
mod extract;
mod log;
mod member_arg;
mod members;
mod out;
mod recover;
mod remote;
mod repair;
mod restore;
mod secret;
mod snapshot;
mod text;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser as _};
use raft_actor::service::{exit_without_secrets, with_cleanup};
use raft_net::TlsNameError;
use raft_storage::offline::OfflineError;

use crate::args::{
    Args, BackupArgs, CertCommand, Command, LogCommand, SecretArgs, SnapshotCommand,
};
use crate::out::{Exit, Out};
use crate::remote::{Failure, NodeArgs, Task};

fn main() {
    let args = Args::try_parse().unwrap_or_else(|error| exit_without_secrets(&error));

    // Reading the folder of a running node requires all its files to be open at once.
    raft_storage::offline::raise_files_limit();
    // Without this, some Windows consoles print escape sequences as text.
    anstyle_query::windows::enable_ansi_colors();

    let mut out = Out::new(args.json);
    let result = run(args.command, &args.nodes, &mut out).and_then(|exit| {
        out.finish()?;
        Ok(exit)
    });

    let exit = match result {
        Ok(exit) => exit,
        Err(error) if out::is_broken_pipe(&error) => Exit::Good,
        Err(error) => {
            let mut out = Out::new(args.json);
            let words = words(&error);
            let to_json = || match error.downcast_ref::<Failure>() {
                Some(failure) => failure.json(),
                None => serde_json::json!({ "error": words }),
            };

            // The standard output may be closed. Write errors are ignored, as the message also goes to standard error.
            let _ = out.json(to_json).and_then(|()| out.finish());
            eprintln!("raftctl: {words}");
            exit_of(&error)
        }
    };
    std::process::exit(exit as i32);
}

fn run(command: Command, nodes: &NodeArgs, out: &mut Out) -> anyhow::Result<Exit> {
    match command {
        Command::Cluster(command) => remote::run(nodes, Task::Cluster(command), out),
        Command::Members { dir: None } => remote::run(nodes, Task::Members, out),
        Command::Snapshot {
            command: None,
            shorten_log: true,
            yes,
        } => remote::run(nodes, Task::ShortenLog { yes }, out),
        Command::Snapshot {
            shorten_log: true, ..
        } => {
            let message = "--shorten-log works on a running cluster, so it cannot be used with `export` or `import`";
            Args::command()
                .error(ErrorKind::ArgumentConflict, message)
                .exit()
        }
        Command::Snapshot { command: None, .. } => remote::run(nodes, Task::Snapshot, out),
        Command::Backup(BackupArgs {
            path: file,
            to: None,
            stale,
        }) => remote::run(nodes, Task::Backup { file, stale }, out),
        Command::Secret(SecretArgs {
            wait_for: Some(file),
            timeout,
            ..
        }) => remote::run(nodes, Task::WaitForSecret { file, timeout }, out),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Args::command(), "raftctl", &mut script);
            std::io::Write::write_all(&mut std::io::stdout(), &script)?;
            Ok(Exit::Good)
        }
        _ if !nodes.node.is_empty() => {
            let message = "with these arguments, the command works on local files, so it cannot be used with --node";
            Args::command()
                .error(ErrorKind::ArgumentConflict, message)
                .exit()
        }
        Command::Log(LogCommand::Status { dir }) => log::status(&dir, out),
        Command::Log(LogCommand::Entries(args)) => entries::entries(&args, out),
        Command::Log(LogCommand::Verify { dir }) => log::verify(&dir, out),
        Command::Members { dir: Some(dir) } => members::members(&dir, out),
        Command::Snapshot {
            command: Some(command),
            ..
        } => match command {
            SnapshotCommand::Export(args) => {
                with_cleanup(&args.to, || snapshot::export(&args, out))
            }
            SnapshotCommand::Import(args) => snapshot::import(&args, out),
        },
        Command::Backup(BackupArgs {
            path, to: Some(to), ..
        }) => with_cleanup(&to, || backup::backup(&path, &to, out)),
        Command::Extract(args) => with_cleanup(&args.file, || extract::extract(&args, out)),
        Command::Repair(args) => with_cleanup(&args.to, || repair::repair(&args, out)),
        Command::Restore(args) => with_cleanup(&args.dir, || restore::restore(&args, out)),
        Command::Convert(args) => with_cleanup(&args.to, || convert::convert(&args, out)),
        Command::Secret(args) => secret::create(&args.out.unwrap_or_default(), out),
        Command::Cert(CertCommand::Ca(args)) => cert::ca(&args, out),
        Command::Cert(CertCommand::Node(args)) => cert::node(&args, out),
        Command::Recover(args) => recover::recover(&args, out),
    }
}

/// Returns the message for an error. A permission error is reworded, because its original advice only applies to a
/// node.
fn words(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(OfflineError::Open(refusal)) if members::is_denied(refusal) => {
            members::refusal_line(refusal)
        }
        _ => format!("{error:#}"),
    }
}

/// Returns the exit code for an error: [`Exit::NotDone`] for wrong arguments, and [`Exit::Bad`] for a failed operation.
fn exit_of(error: &anyhow::Error) -> Exit {
    if let Some(failure) = error.downcast_ref::<Failure>() {
        return failure.exit;
    }

    if error.is::<cert::Exists>()
        || error.is::<secret::Exists>()
        || error.is::<member_arg::UnknownAddress>()
        || error.is::<raft_storage::offline::SqliteLeftover>()
        || error.is::<TlsNameError>()
        || error.is::<entries::EmptyRange>()
    {
        return Exit::NotDone;
    }

    match error.downcast_ref() {
        Some(
            OfflineError::NotADataFolder { .. }
            | OfflineError::Inaccessible { .. }
            | OfflineError::Exists { .. }
            | OfflineError::NotEmpty { .. }
            | OfflineError::NoVoters
            | OfflineError::NotAMember { .. }
            | OfflineError::NotAVoter { .. }
            | OfflineError::Departed { .. },
        ) => Exit::NotDone,
        _ => Exit::Bad,
    }
}
