//! Declares the flags of a node's settings to clap, and collects their values.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use super::program::FILE_VALUES_ID;
use super::{
    ConfigArgs, FILE_SETTING, ON_OFF_PLACEHOLDER, PrefixedConfigArgs, SETTINGS, Setting,
    prefixed_flag, variable_name,
};
use crate::config::wording::FLAG_PREFIX;

/// No field of the application can have an id that begins like this.
const LIBRARY_ID_PREFIX: &str = "raft.";

/// Adds a flag for every setting except [`YIELDING_SETTINGS`] to the clap `command`. Each flag begins with `prefix`.
fn add_flags(command: Command, prefix: &str) -> Command {
    let help = "A TOML file with these settings. Flags and environment variables override it";
    let file = Arg::new(flag_id(prefix, FILE_SETTING))
        .long(prefixed_flag(prefix, FILE_SETTING))
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help(format!("{help} [env: {}]", variable_name(FILE_SETTING)));

    let flags = SETTINGS
        .iter()
        .filter(|setting| !YIELDING_SETTINGS.contains(&setting.name))
        .map(|setting| new_flag(setting, prefix));
    command.args(flags).arg(file.help_heading("Node"))
}

/// The settings that have a flag only if the application has no flag of the same name. clap rejects two flags with one
/// name.
const YIELDING_SETTINGS: [&str; 8] = [
    "cluster_name",
    "first_state",
    "compare_every",
    "snapshot_margin_bytes",
    "keep_log",
    "cluster_secret_file",
    "compare_responses",
    "accept_changed_history",
];

/// The settings that `-h` shows: those of a first start, on one machine or on several.
const FIRST_SETTINGS: [&str; 4] = ["at", "cluster_start", "data", "cluster_secret_file"];

/// Adds the flags of [`YIELDING_SETTINGS`] whose names are free. Call it after the application has added its own flags.
fn add_yielding_flags(command: Command, prefix: &str) -> Command {
    let aliases = command
        .get_arguments()
        .filter_map(Arg::get_all_aliases)
        .flatten();
    let taken: Vec<_> = aliases
        .chain(command.get_arguments().filter_map(Arg::get_long))
        .collect();

    let is_free = |name| !taken.contains(&prefixed_flag(prefix, name).as_str());
    let flags: Vec<_> = SETTINGS
        .iter()
        .filter(|setting| YIELDING_SETTINGS.contains(&setting.name) && is_free(setting.name))
        .map(|setting| new_flag(setting, prefix))
        .collect();
    command.args(flags)
}

/// Returns clap's id for the flag of the setting `name`.
pub(super) fn flag_id(prefix: &str, name: &str) -> String {
    if YIELDING_SETTINGS.contains(&name) {
        format!("{LIBRARY_ID_PREFIX}{name}")
    } else {
        format!("{prefix}{name}")
    }
}

fn new_flag(setting: &Setting, prefix: &str) -> Arg {
    let name = setting.name;
    let mut help = format!("{} [env: {}]", setting.help, variable_name(name));
    if !setting.default_text.is_empty() {
        help += &format!(" [default: {}]", setting.default_text);
    }

    let first_sentence = setting.help.split(". ").next().unwrap_or_default();

    let arg = Arg::new(flag_id(prefix, name))
        .long(prefixed_flag(prefix, name))
        .value_name(setting.value_name)
        // PEM begins with hyphens, and a secret can. If it is given in place of a path, clap would print it as an unknown
        // flag.
        .allow_hyphen_values(matches!(name, "tls_key" | "cluster_secret_file"))
        .hide_short_help(!FIRST_SETTINGS.contains(&name))
        .help_heading("Node")
        .help(first_sentence.to_owned())
        .long_help(help);
    if setting.value_name != ON_OFF_PLACEHOLDER {
        return arg;
    }
    arg.num_args(0..=1).default_missing_value("on")
}

impl clap::Args for ConfigArgs {
    fn augment_args(command: Command) -> Command {
        add_flags(command, "").defer(|command| add_yielding_flags(command, ""))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for ConfigArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        args.update_from_arg_matches(matches)?;
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for name in SETTINGS.iter().map(|setting| setting.name) {
            let id = flag_id(self.flag_prefix, name);
            if let Ok(Some(value)) = matches.try_get_one::<String>(&id)
                && matches.value_source(&id) == Some(ValueSource::CommandLine)
            {
                self.flag_values.insert(name, value.clone());
            }
        }

        for id in matches.ids().map(clap::Id::as_str) {
            if let Some(source) = matches.value_source(id) {
                let name = id.trim_start_matches(LIBRARY_ID_PREFIX);
                self.flag_sources.insert(variable_name(name), source);
            }
        }

        let file_id = format!("{}{FILE_SETTING}", self.flag_prefix);
        if let Some(path) = matches.get_one::<PathBuf>(&file_id) {
            self.config_file = Some(path.clone());
        }
        self.file_values = matches.try_get_one(FILE_VALUES_ID).ok().flatten().cloned();
        Ok(())
    }
}

impl clap::Args for PrefixedConfigArgs {
    fn augment_args(command: Command) -> Command {
        add_flags(command, FLAG_PREFIX).defer(|command| add_yielding_flags(command, FLAG_PREFIX))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for PrefixedConfigArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        args.update_from_arg_matches(matches)?;
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.flag_prefix = FLAG_PREFIX;
        self.0.update_from_arg_matches(matches)
    }
}
