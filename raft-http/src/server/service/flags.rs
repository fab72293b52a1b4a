//! The flags that only a [`Service`](super::Service) has.
//!
//! Invariant: if the program has a flag with one of these names, the flag here begins with `--raft-` instead.

use std::path::{Path, PathBuf};

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use raft_actor::service::{Before, Extraction};

use super::args::variable;

/// Add these flags after the program's own and those of the server.
#[derive(Debug, Default)]
pub(super) struct ServiceFlags {
    pub(super) allows_sql: bool,
    /// What to extract instead of running a node, and to which file.
    pub(super) extraction: Option<(Extraction, PathBuf)>,
}

/// Returns clap's id for a flag. No field of a program can have this id.
fn id(name: &str) -> String {
    format!("raft.{name}")
}

/// Returns the usage, with a complete command line. clap shows it in the help and after each mistake. Its own usage would
/// name only `--http`, because the settings of the node can also come from variables or a file.
fn usage(command: &Command) -> String {
    let path = std::env::args_os().next().map(PathBuf::from);
    let mut program = match path.as_deref().and_then(Path::file_name) {
        Some(name) => name.to_string_lossy().into_owned(),
        None => command.get_name().to_owned(),
    };

    // These are the program's own arguments.
    for required in command.get_arguments().filter(|arg| arg.is_required_set()) {
        if let Some(long) = required.get_long() {
            program += &format!(" --{long}");
        }
        if required.get_action().takes_values() {
            program += &format!(" <{}>", required.get_id().as_str().to_uppercase());
        }
    }

    format!(
        "{program} --http <ADDRESS> --at <HOST:PORT> --data <DIR> --cluster-start <HOST:PORT,…> [OPTIONS]\n\
         \n\
         For example, this is the first of three nodes on one machine:\n  \
         {program} --http 127.0.0.1:8001 --at 127.0.0.1:7001 --data data/1 \
         --cluster-start 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003\n\
         \n\
         The environment variable RUST_LOG sets the log level."
    )
}

impl clap::Args for ServiceFlags {
    fn augment_args(command: Command) -> Command {
        let flag = |name: &str, help: &'static str| {
            let is_taken = command.get_arguments().any(|flag| {
                flag.get_long() == Some(name)
                    || flag
                        .get_all_aliases()
                        .is_some_and(|all| all.contains(&name))
            });
            let prefix = if is_taken { "raft-" } else { "" };
            Arg::new(id(name))
                .long(format!("{prefix}{name}"))
                .help(help)
                .hide_short_help(true)
                .help_heading("Earlier states")
        };
        let path = |name, value_name, help| {
            flag(name, help)
                .value_name(value_name)
                .value_parser(value_parser!(PathBuf))
        };

        let flags = [
            flag("http-sql", "Allows `raftctl sql` although the server has no tokens")
                .action(ArgAction::SetTrue)
                .value_parser(BoolishValueParser::new())
                .env(variable("RAFT_HTTP_SQL"))
                .hide_env_values(true)
                .help_heading("HTTP"),
            path("extract", "FILE", "Writes an earlier state to this new file, instead of running a node").requires(id("from")),
            path("from", "BACKUP_OR_FOLDER", "The backup or the data folder with which the extraction begins")
                .requires(id("extract")),
            path("log", "FOLDER_OR_BACKUP", "Data folders or backups with later entries. Their nodes can be running")
                .num_args(1..)
                .action(ArgAction::Append)
                .requires(id("extract")),
            flag("before", "The first entry to leave out: an index, or a time such as \"2026-12-28 14:05 +01:00\"")
                .value_name("INDEX_OR_TIME")
                .value_parser(value_parser!(Before))
                .requires(id("extract")),
        ];

        let usage = usage(&command);
        command
            .override_usage(usage)
            .args(flags)
            .mut_arg("http", |flag| flag.required_unless_present(id("extract")))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for ServiceFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let path = |name| matches.get_one::<PathBuf>(&id(name)).cloned();
        let extraction = path("from").map(|from| {
            let mut extraction = Extraction::new(from);
            for log in matches.get_many::<PathBuf>(&id("log")).unwrap_or_default() {
                extraction = extraction.log(log);
            }
            if let Some(before) = matches.get_one::<Before>(&id("before")) {
                extraction = extraction.before(*before);
            }
            extraction
        });

        Ok(Self {
            allows_sql: matches.get_flag(&id("http-sql")),
            extraction: extraction.zip(path("extract")),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
