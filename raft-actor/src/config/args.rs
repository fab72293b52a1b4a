//! Reads a node's settings from the command line, the environment and a configuration file.
//!
//! Invariants:
//! - The table [`SETTINGS`] contains every setting once. The same function parses the value from every source.
//! - For each setting, a flag takes precedence over a variable, a variable over the file, and the file over the
//!   application's defaults.
//! - An error names the source of the value.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use toml::de::{DeTable, DeValue};

use super::settings::SETTINGS;
use super::wording::{FLAG_PREFIX, SettingSyntax};
use super::{Config, StartMode, Store, text};
use crate::deprecated::old_name_of;
use crate::{ConfigError, NodeId};

/// A setting that can come from a flag, an environment variable or a file.
pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) value_name: &'static str,
    /// The default value as users would write it, or an empty string if the setting has no default.
    pub(super) default_text: &'static str,
    pub(super) help: &'static str,
    pub(super) set: fn(&mut Config, &str) -> Result<(), String>,
}

impl Setting {
    /// Returns the setting's name, followed by its old name if the setting was renamed.
    fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(old_name_of(self.name))
    }
}

/// The `--help` placeholder of boolean settings. Passing such a flag without a value turns the setting on.
pub(super) const ON_OFF_PLACEHOLDER: &str = "on|off";

/// Parses `text`, and assigns the result to `field`.
pub(super) fn parse_into<'a, T, V: Into<T>>(
    field: &mut T,
    text: &'a str,
    parse: impl FnOnce(&'a str) -> Result<V, String>,
) -> Result<(), String> {
    *field = parse(text)?.into();
    Ok(())
}

/// The configuration of a node from the command line, the environment and a file. Add it to the `clap` arguments of
/// your application.
///
/// Each setting has one name in three forms: the flag `--session-timeout`, the environment variable
/// `RAFT_SESSION_TIMEOUT`, and the key `session_timeout` in a TOML file. `--config` or `RAFT_CONFIG` sets the path of
/// the file. A flag takes precedence over a variable, a variable over the file, and the file over the default. An empty
/// variable counts as not set.
///
/// `--help` lists all settings. An unknown key in the file is an error. In the file, `peers` can be a table, as in the
/// example below, which must come after all other settings. A path that begins with `~/` is relative to the home
/// folder. If your application has flags with the same names, use [`PrefixedConfigArgs`]. Only a flag
/// `--cluster-name` or `--first-state` of your own needs no change: that setting then comes from the variable or the file.
///
/// [`Raft::start`](crate::Raft::start) and [`RaftActor::start`](crate::RaftActor::start) start the node in the way
/// that the settings select:
///
/// | settings | start |
/// |---|---|
/// | `--at b:7001 --cluster-start a:7001,b:7001,c:7001` | from a [list of addresses](Config::cluster) |
/// | `--at a:7001 --cluster-start lead` | as [`lead`](crate::RaftActor::lead) |
/// | `--at b:7001 --cluster-start join=a:7001` | as [`join`](crate::RaftActor::join); `join` alone waits for an invitation |
/// | `--id 2 --peers 1=a:7001,2=b:7001,3=c:7001` | from a [list of peers](Config::peers) |
///
/// ```
/// use clap::Parser;
/// use raft_actor::ConfigArgs;
///
/// #[derive(Parser)]
/// struct Args {
///     #[command(flatten)]
///     node: ConfigArgs,
///     /// Another option of your program.
///     #[arg(long)]
///     verbose: bool,
/// }
///
/// # fn main() -> Result<(), raft_actor::ConfigArgsError> {
/// let args = Args::parse_from(["program", "--id=1", "--peers=1=127.0.0.1:7001", "--data=data/1"]);
/// let config = args.node.config()?; // For `Raft::start`.
/// # let _ = (config, args.verbose);
/// # Ok(())
/// # }
/// ```
///
/// ```toml
/// # raft.toml, for `program --config raft.toml --id 1`
/// data = "/var/lib/program/raft"
/// session_timeout = "10min"
/// snapshot_every_bytes = "64MiB"
///
/// [peers]
/// 1 = "10.0.0.1:7001"
/// 2 = "10.0.0.2:7001"
/// 3 = "10.0.0.3:7001"
/// ```
#[derive(Clone, Debug, Default)]
pub struct ConfigArgs {
    /// The values from the command line, keyed by the setting's current or old name.
    flag_values: BTreeMap<&'static str, String>,
    config_file: Option<PathBuf>,
    /// The prefix of all flags.
    flag_prefix: &'static str,
}

/// [`ConfigArgs`] whose flags begin with `--raft-`, for an application that has flags with the same names.
///
/// The environment variables (`RAFT_LISTEN`) and the keys of the file (`listen`) are the same as those of
/// [`ConfigArgs`]. `--raft-config` or `RAFT_CONFIG` sets the path of the file.
///
/// ```
/// use clap::Parser;
/// use raft_actor::PrefixedConfigArgs;
///
/// #[derive(Parser)]
/// struct Args {
///     #[command(flatten)]
///     node: PrefixedConfigArgs,
///     /// The address at which this program serves its own clients.
///     #[arg(long)]
///     listen: String,
/// }
///
/// # fn main() -> Result<(), raft_actor::ConfigArgsError> {
/// let args = Args::parse_from([
///     "program", "--listen=0.0.0.0:80",
///     "--raft-at=127.0.0.1:7001", "--raft-listen=127.0.0.1:7002", "--raft-data=data/1",
/// ]);
/// let config = args.node.config()?;
/// # let _ = (config, args.listen);
/// # let wrong = Args::parse_from(["program", "--listen=x", "--raft-at=127.0.0.1:7001", "--raft-data=d", "--raft-propose-timeout=0s"]);
/// # let error = wrong.node.config().unwrap_err().to_string();
/// # assert!(error.starts_with("--raft-propose-timeout: "), "{error}");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct PrefixedConfigArgs(ConfigArgs);

impl PrefixedConfigArgs {
    /// Returns the configuration from all sources, as [`ConfigArgs::config`] does.
    ///
    /// # Errors
    /// The same errors as [`ConfigArgs::config`].
    pub fn config(&self) -> Result<Config, ConfigArgsError> {
        self.0.config()
    }

    /// Returns the configuration, with your application's own defaults; see [`ConfigArgs::config_over`].
    ///
    /// # Errors
    /// The same errors as [`ConfigArgs::config`].
    pub fn config_over(
        &self,
        defaults: impl FnOnce(Config) -> Config,
    ) -> Result<Config, ConfigArgsError> {
        self.0.config_over(defaults)
    }
}

/// Where the value of a setting comes from. Its `Display` output names the source, as in `--session-timeout`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingSource {
    /// A command-line flag. The string is its name without the leading dashes.
    #[error("--{0}")]
    Flag(String),
    /// An environment variable. The string is its name.
    #[error("{0}")]
    Variable(String),
    /// A line of the configuration file.
    #[error("{}:{line}", .path.display())]
    File {
        /// The path that was given for the configuration file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
    },
    /// The application's default, because the setting was not given. The string is the name of the setting.
    #[error("the default of {0}")]
    Default(&'static str),
}

/// Why [`ConfigArgs`] cannot return a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigArgsError {
    /// A value cannot be parsed, or a setting is given under both its old and its new name.
    #[error("{origin}: {problem}")]
    Value {
        /// Where the value comes from.
        origin: SettingSource,
        /// What is wrong with the setting. For an invalid value, this includes the expected form.
        problem: String,
    },
    /// A value has the right form, but is not allowed.
    #[error("{origin}: {error}")]
    Refused {
        /// Where the value comes from.
        origin: SettingSource,
        /// Why the value is not allowed.
        error: ConfigError,
    },
    /// A required setting is missing.
    #[error(
        "{setting} is not set: give --{}, {}, or {setting} in the file that --{} names{}",
        flag_name(.setting), variable_name(.setting), flag_name(FILE_SETTING), missing_setting_hint(.setting)
    )]
    Missing {
        /// The name that the setting has in a configuration file: `at`, `id`, `peers` or `data`.
        setting: &'static str,
    },
    /// The configuration file cannot be read.
    #[error("{origin}: cannot read {}: {error}", .path.display())]
    Unreadable {
        /// The flag or variable that names the file.
        origin: SettingSource,
        /// The path that was given for the configuration file.
        path: PathBuf,
        /// The operating system error, or an encoding error if the file is not UTF-8.
        error: std::io::Error,
    },
    /// The configuration file is not valid TOML.
    #[error("{origin}: {problem}")]
    Syntax {
        /// The file and the line of the syntax error.
        origin: SettingSource,
        /// The message of the TOML parser.
        problem: String,
    },
    /// The configuration file has a key that is not a setting.
    #[error("{origin}: there is no setting {key:?}: {}", unknown_key_hint(.key))]
    Unknown {
        /// The file and the line that contain the key.
        origin: SettingSource,
        /// The unrecognised key, as written in the file.
        key: String,
    },
}

/// Returns a hint for the error message that names an alternative to the missing setting, if there is one.
fn missing_setting_hint(setting: &str) -> String {
    match setting {
        "id" => format!(
            ". To create or join a cluster without a list of peers, give --{} instead",
            flag_name("at")
        ),
        _ => String::new(),
    }
}

/// Returns advice for the error about an unknown key.
fn unknown_key_hint(key: &str) -> String {
    match find_similar_setting(key) {
        Some(name) => format!("did you mean {name}?"),
        None => {
            "--help lists the settings. Write them as name = value, above any [table]".to_owned()
        }
    }
}

/// The name of the flag and the variable that give the configuration file's path. It is not a valid key in the file.
const FILE_SETTING: &str = "config";

impl ConfigArgs {
    /// Returns the configuration from all sources.
    ///
    /// # Errors
    /// [`ConfigArgsError`] names the setting, its source and the problem. The values of all settings are checked here.
    /// Whether the node can use its data folder, its address and its TLS files is checked only when it starts.
    pub fn config(&self) -> Result<Config, ConfigArgsError> {
        self.config_over(|config| config)
    }

    /// Returns the configuration from all sources, with your application's own defaults. `defaults` receives the
    /// configuration with the library's defaults, and returns it with your changes.
    ///
    /// # Errors
    /// The same errors as [`config`](Self::config).
    pub fn config_over(
        &self,
        defaults: impl FnOnce(Config) -> Config,
    ) -> Result<Config, ConfigArgsError> {
        self.read_sources(defaults(Config::without_id()), |name| {
            std::env::var_os(name)
        })
    }

    /// Returns the configuration from all sources. `environment` returns the environment variables.
    fn read_sources(
        &self,
        mut config: Config,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Config, ConfigArgsError> {
        SettingSyntax::use_flags(!self.flag_prefix.is_empty());
        let flag = |name: &str| SettingSource::Flag(prefixed_flag(self.flag_prefix, name));
        let variable_of = |name: &str| {
            let variable = variable_name(name);
            let value = environment(&variable).filter(|value| !value.is_empty())?;
            Some((SettingSource::Variable(variable), value))
        };
        let from_flag = self
            .config_file
            .clone()
            .map(|path| (flag(FILE_SETTING), path.into()));
        let mut file = match from_flag.or_else(|| variable_of(FILE_SETTING)) {
            Some((origin, path)) => read_config_file(origin, Path::new(&path))?,
            None => BTreeMap::new(),
        };
        let mut origins = BTreeMap::new();
        for setting in SETTINGS {
            let name = setting.name;
            let by_flag = |name| Some((flag(name), self.flag_values.get(name)?.clone()));
            let given = if let Some(given) = find_value(setting, by_flag)? {
                Some(given)
            } else if let Some((origin, value)) = find_value(setting, variable_of)? {
                let value = value
                    .into_string()
                    .map_err(|value| ConfigArgsError::Value {
                        origin: origin.clone(),
                        problem: format!("{value:?} is not UTF-8"),
                    })?;
                Some((origin, value))
            } else {
                find_value(setting, |name| file.remove(name))?
            };
            let Some((origin, value)) = given else {
                continue;
            };
            (setting.set)(&mut config, value.trim()).map_err(|problem| ConfigArgsError::Value {
                origin: origin.clone(),
                problem,
            })?;
            origins.insert(name, origin);
        }
        for (setting, missing) in [
            (
                "at",
                config.start_mode != StartMode::Spawn && config.at.is_none(),
            ),
            ("id", config.id.is_none() && config.at.is_none()),
            ("peers", config.peers.is_empty() && config.at.is_none()),
            ("data", matches!(config.store, Store::NotConfigured)),
        ] {
            if missing {
                return Err(ConfigArgsError::Missing { setting });
            }
        }
        match config.validate() {
            Ok(_) => Ok(config),
            Err(error) => {
                let setting = match (&error, config.id) {
                    (ConfigError::NodeIdZero, Some(NodeId(0))) => "id",
                    _ => error.setting_name().unwrap_or_default(),
                };
                let origin = origins
                    .remove(setting)
                    .unwrap_or(SettingSource::Default(setting));
                Err(ConfigArgsError::Refused { origin, error })
            }
        }
    }
}

/// Looks up the value of a setting in one source, under the setting's current or old name.
///
/// # Errors
/// The source contains both names.
fn find_value<T>(
    setting: &Setting,
    mut find: impl FnMut(&'static str) -> Option<(SettingSource, T)>,
) -> Result<Option<(SettingSource, T)>, ConfigArgsError> {
    let mut found = None;
    for name in setting.names() {
        let Some((origin, value)) = find(name) else {
            continue;
        };
        if found.is_some() {
            let problem = format!("{name} is the old name of {}: give only one", setting.name);
            return Err(ConfigArgsError::Value { origin, problem });
        }
        found = Some((origin, value));
    }
    Ok(found)
}

/// Returns the setting whose name is most similar to `key`, if any is similar enough.
fn find_similar_setting(key: &str) -> Option<&'static str> {
    let key = key.to_lowercase().replace('-', "_");
    let key = key.trim_start_matches('_').trim_start_matches("raft_");
    let mut best = (0.85, None);
    for setting in SETTINGS {
        for name in setting.names() {
            // Prefer a setting whose words all occur in the key (as for `node_id`), or that starts with the same word
            // as the key (as for `lease_reads`).
            let has_word = |word| key.split('_').any(|own| own == word);
            let is_related =
                name.split('_').all(has_word) || name.split('_').next() == key.split('_').next();
            let score = strsim::jaro_winkler(key, name) + if is_related { 1.0 } else { 0.0 };
            if score > best.0 {
                best = (score, Some(setting.name));
            }
        }
    }
    best.1
}

/// Returns the name of the environment variable for the setting `name`.
fn variable_name(name: &str) -> String {
    format!("RAFT_{}", name.to_uppercase())
}

/// Returns the flag of a setting, with the application's flag prefix and without the leading dashes.
fn flag_name(name: &str) -> String {
    prefixed_flag(SettingSyntax::flag_prefix(), name)
}

/// Returns the flag for the setting `name`, with `prefix` and without the leading dashes.
fn prefixed_flag(prefix: &str, name: &str) -> String {
    format!("{prefix}{}", name.replace('_', "-"))
}

/// Reads the configuration file. Returns the line number and the value of each setting in it.
fn read_config_file(
    origin: SettingSource,
    path: &Path,
) -> Result<BTreeMap<&'static str, (SettingSource, String)>, ConfigArgsError> {
    let expanded = text::parse_path(path).map_err(std::io::Error::other);
    let content = expanded
        .and_then(std::fs::read)
        .and_then(text::decode_utf_8);
    let content = content.map_err(|error| ConfigArgsError::Unreadable {
        origin,
        path: path.to_owned(),
        error,
    })?;
    let at = |offset: usize| SettingSource::File {
        path: path.to_owned(),
        line: 1 + content
            .bytes()
            .take(offset)
            .filter(|byte| *byte == b'\n')
            .count(),
    };
    let table = DeTable::parse(&content).map_err(|error| ConfigArgsError::Syntax {
        origin: at(error.span().map_or(0, |span| span.start)),
        problem: error.message().to_owned(),
    })?;
    let mut values = BTreeMap::new();
    for (key, value) in table.get_ref() {
        let origin = at(key.span().start);
        let mut names = SETTINGS
            .iter()
            .flat_map(|s| s.names().map(move |name| (s, name)));
        let Some((setting, name)) = names.find(|(_, name)| name == key.get_ref()) else {
            let key = key.get_ref().to_string();
            return Err(ConfigArgsError::Unknown { origin, key });
        };
        let value = match (name, value.get_ref()) {
            ("peers" | "tls_names", DeValue::Table(nodes)) => {
                let mut list = Vec::new();
                for (id, value) in nodes {
                    let (origin, id) = (at(id.span().start), id.get_ref());
                    let problem = match (find_similar_setting(id), value.get_ref()) {
                        (Some(setting), _) => format!(
                            "{id} is below [{name}], which contains only nodes: set {setting} above that line"
                        ),
                        (None, DeValue::String(text)) => {
                            list.push(format!("{id}={text}"));
                            continue;
                        }
                        (None, _) => {
                            format!("the value for node {id} is not a string: put it in quotes")
                        }
                    };
                    return Err(ConfigArgsError::Value { origin, problem });
                }
                list.join(",")
            }
            (_, DeValue::String(text)) => text.to_string(),
            (_, DeValue::Integer(number)) => number.to_string(),
            (_, DeValue::Boolean(on)) => if *on { "on" } else { "off" }.to_owned(),
            _ => {
                let form = setting.value_name;
                let problem = format!(
                    "{name} is neither a string nor a whole number: write {name} = \"{form}\""
                );
                return Err(ConfigArgsError::Value { origin, problem });
            }
        };
        values.insert(name, (origin, value));
    }
    Ok(values)
}

/// Adds a flag for every setting except [`YIELDING_SETTINGS`] to the clap `command`. Each flag begins with `prefix`.
fn add_flags(command: Command, prefix: &str) -> Command {
    let help = "A TOML file with these settings. Flags and environment variables override it";
    let file = Arg::new(flag_id(prefix, FILE_SETTING))
        .long(prefixed_flag(prefix, FILE_SETTING))
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help(format!("{help} [env: {}]", variable_name(FILE_SETTING)));
    let settings = SETTINGS
        .iter()
        .filter(|it| !YIELDING_SETTINGS.contains(&it.name));
    let flags = settings.flat_map(|it| it.names().map(move |name| new_flag(it, name, prefix)));
    command.args(flags).arg(file.help_heading("Node"))
}

/// The settings that have a flag only if the application has no flag of the same name, which clap would reject.
const YIELDING_SETTINGS: [&str; 2] = ["cluster_name", "first_state"];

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
    let settings = SETTINGS
        .iter()
        .filter(|it| YIELDING_SETTINGS.contains(&it.name) && is_free(it.name));
    let flags: Vec<_> = settings.map(|it| new_flag(it, it.name, prefix)).collect();
    command.args(flags)
}

/// Returns clap's id for the flag of the setting `name`.
fn flag_id(prefix: &str, name: &str) -> String {
    match name {
        // No field of the application can have this id.
        _ if YIELDING_SETTINGS.contains(&name) => format!("raft.{name}"),
        _ => format!("{prefix}{name}"),
    }
}

/// Creates the flag for the current or the old name of `setting`.
fn new_flag(setting: &Setting, name: &str, prefix: &str) -> Arg {
    let mut help = format!("{} [env: {}]", setting.help, variable_name(name));
    if !setting.default_text.is_empty() {
        help += &format!(" [default: {}]", setting.default_text);
    }
    let arg = Arg::new(flag_id(prefix, name))
        .long(prefixed_flag(prefix, name))
        .value_name(setting.value_name)
        .hide(name != setting.name)
        .hide_short_help(!setting.default_text.is_empty())
        .help_heading("Node")
        .help(help);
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
        for name in SETTINGS.iter().flat_map(Setting::names) {
            let id = flag_id(self.flag_prefix, name);
            if let Ok(Some(value)) = matches.try_get_one::<String>(&id)
                && matches.value_source(&id) == Some(ValueSource::CommandLine)
            {
                self.flag_values.insert(name, value.clone());
            }
        }
        if let Some(path) =
            matches.get_one::<PathBuf>(&format!("{}{FILE_SETTING}", self.flag_prefix))
        {
            self.config_file = Some(path.clone());
        }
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

#[cfg(test)]
mod tests;
