//! Reads a node's settings from the command line, the environment and a configuration file.
//!
//! Invariants:
//! - The table [`SETTINGS`] contains every setting once. The same function parses the value from every source.
//! - For each setting, a flag takes precedence over a variable, a variable over the file, and the file over the
//!   application's defaults.
//! - An error names the source of the value.

mod error;
mod file;
mod flags;
pub(crate) mod program;
pub(crate) mod secrets;
mod unknown_variables;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;

pub use self::error::{ConfigArgsError, SettingSource};
use self::file::FileValues;
use super::settings::SETTINGS;
use super::wording::SettingSyntax;
use super::{Config, StartMode, Store};
use crate::NodeId;
use crate::settings::ConfigError;

/// A setting that can come from a flag, an environment variable or a file.
pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) value_name: &'static str,
    /// The default value as users would write it, or an empty string if the setting has no default.
    pub(super) default_text: &'static str,
    pub(super) help: &'static str,
    pub(super) set: fn(&mut Config, &str) -> Result<(), String>,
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
/// Needs the feature `cli`.
///
/// Each setting has one name in three forms: the flag `--session-timeout`, the environment variable
/// `RAFT_SESSION_TIMEOUT`, and the key `session_timeout` in a TOML file. `--config` or `RAFT_CONFIG` sets the path of
/// the file. A flag takes precedence over a variable, a variable over the file, and the file over the default. An empty
/// variable counts as not set, but one for the secret or the certificates prevents the start of a node that has neither.
/// The node logs a warning for each variable that begins with `RAFT_` but sets nothing.
///
/// `--help` lists all settings. An unknown key in the file is an error. To allow your own flags in the file too, use
/// [`service::parse_args`](crate::service::parse_args). In the file, a list can be an array. `peers` can also be a
/// table, `[peers]`, with lines such as `1 = "10.0.0.1:7001"`. That table must come after all other settings.
///
/// A path that begins with `~/` is relative to the home folder.
///
/// The variable `RAFT_CLUSTER_SECRET` can contain the [cluster secret](Config::cluster_secret) itself. It has no flag and no
/// key, because other users can read a command line, and settings files are often shared.
///
/// If your application has flags with the same names, use [`PrefixedConfigArgs`]. Eight names do not need a prefix:
/// `--cluster-name`, `--cluster-secret-file`, `--first-state`, `--compare-every`, `--compare-responses`,
/// `--accept-changed-history`, `--snapshot-margin-bytes` and `--keep-log`. If your application has one of these flags, the
/// node takes that setting only from the variable or the file.
///
/// [`Raft::start`](crate::Raft::start) and [`RaftActor::start`](crate::RaftActor::start) start the node in the way
/// that the settings select:
///
/// | settings | start |
/// |---|---|
/// | `--at b:7001 --cluster-start a:7001,b:7001,c:7001` | from a [list of addresses](Config::cluster) |
/// | `--at a:7001 --cluster-start lead` | as [`lead`](crate::Config::lead) |
/// | `--at b:7001 --cluster-start join=a:7001` | as [`join`](crate::Config::join); `join` alone waits for an invitation |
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
/// # fn main() -> Result<(), raft_actor::settings::ConfigArgsError> {
/// let args = Args::parse_from([
///     "program", "--at=127.0.0.1:7001", "--data=data/1",
///     "--cluster-start=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003",
/// ]);
/// let config = args.node.config()?; // For `Raft::start`.
/// # let _ = (config, args.verbose);
/// # Ok(())
/// # }
/// ```
///
/// ```toml
/// # raft.toml, for `program --config raft.toml --at 127.0.0.1:7001`
/// cluster_start = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
/// data = "/var/lib/program/raft"
/// session_timeout = "10min"
/// snapshot_every_bytes = "64MiB"
/// ```
#[derive(Clone, Debug, Default)]
pub struct ConfigArgs {
    /// The values from the command line, keyed by the setting's name.
    flag_values: BTreeMap<&'static str, String>,
    /// For each flag of the program that has a value, where clap has found it. The key is the name of the flag's variable.
    flag_sources: BTreeMap<String, ValueSource>,
    config_file: Option<PathBuf>,
    /// The content of the file, if [`program`] has read it already.
    file_values: Option<FileValues>,
    /// The prefix of all flags.
    flag_prefix: &'static str,
}

/// [`ConfigArgs`] whose flags begin with `--raft-`, for an application that has flags with the same names.
///
/// Needs the feature `cli`.
///
/// The environment variables (`RAFT_LISTEN`) and the keys of the file (`listen`) are the same as those of
/// [`ConfigArgs`]. `--raft-config` or `RAFT_CONFIG` sets the path of the file.
///
/// ```
/// use clap::Parser;
/// use raft_actor::settings::PrefixedConfigArgs;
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
/// # fn main() -> Result<(), raft_actor::settings::ConfigArgsError> {
/// let args = Args::parse_from([
///     "program", "--listen=0.0.0.0:80",
///     "--raft-at=127.0.0.1:7001", "--raft-listen=127.0.0.1:7002", "--raft-data=data/1",
///     "--raft-cluster-start=127.0.0.1:7001",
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

/// The name of the flag and the variable that give the configuration file's path. It is not a valid key in the file.
const FILE_SETTING: &str = "config";

const VARIABLE_PREFIX: &str = "RAFT_";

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
        let mut config = defaults(Config::without_id());
        config.unknown_variables = self.find_unknown_variables(std::env::vars_os());
        self.read_sources(config, |name| std::env::var_os(name))
    }

    /// Returns where the value of the program's flag `--long` comes from: a variable, a line of the file, or the flag itself.
    #[doc(hidden)]
    #[must_use]
    pub fn source_of_flag(&self, long: &str) -> SettingSource {
        let variable = variable_name(long);
        if self.flag_sources.get(&variable) == Some(&ValueSource::EnvVariable) {
            return SettingSource::Variable(variable);
        }

        let in_file = self
            .file_values
            .as_ref()
            .and_then(|file| file.flags.iter().find(|flag| flag.long == long));
        match in_file {
            Some(flag) => flag.origin.clone(),
            None => SettingSource::Flag(long.to_owned()),
        }
    }

    /// Returns the path of the configuration file, and the flag or variable that names it.
    fn find_file(
        &self,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Option<(SettingSource, OsString)> {
        let flag = SettingSource::Flag(prefixed_flag(self.flag_prefix, FILE_SETTING));
        match &self.config_file {
            Some(path) => Some((flag, path.into())),
            None => find_variable(FILE_SETTING, environment),
        }
    }

    /// Returns the configuration from all sources. `environment` returns the environment variables.
    fn read_sources(
        &self,
        mut config: Config,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Config, ConfigArgsError> {
        SettingSyntax::use_flags(!self.flag_prefix.is_empty());

        let by_flag = |name: &str| {
            let origin = SettingSource::Flag(prefixed_flag(self.flag_prefix, name));
            let value = self.flag_values.get(name)?;
            Some((origin, value.clone()))
        };

        let mut file = match (&self.file_values, self.find_file(&environment)) {
            (Some(values), _) => values.clone(),
            (None, Some((origin, path))) => file::read(origin, Path::new(&path), &[])?,
            (None, None) => FileValues::default(),
        };

        let mut origins = BTreeMap::new();
        for setting in SETTINGS {
            let given = if let Some(given) = by_flag(setting.name) {
                Some(given)
            } else if let Some((origin, value)) = find_variable(setting.name, &environment) {
                let value = value.into_string().map_err(|_| ConfigArgsError::Value {
                    origin: origin.clone(),
                    problem: "the value is not UTF-8".to_owned(),
                })?;
                Some((origin, value))
            } else {
                file.settings.remove(setting.name)
            };
            let Some((origin, value)) = given else {
                continue;
            };

            (setting.set)(&mut config, value.trim()).map_err(|problem| ConfigArgsError::Value {
                origin: origin.clone(),
                problem,
            })?;
            origins.insert(setting.name, origin);
        }
        secrets::read_variable(
            &mut config,
            origins.get("cluster_secret_file"),
            &environment,
        )?;
        config.empty_credential_variable = secrets::find_empty_variable(&environment);

        if config.at.is_none() {
            if config.start_mode != StartMode::Spawn {
                return Err(ConfigArgsError::Missing { setting: "at" });
            }
            if config.id.is_none() {
                return Err(ConfigArgsError::Missing { setting: "id" });
            }
            if config.peers.is_empty() {
                return Err(ConfigArgsError::Missing { setting: "peers" });
            }
        }
        if matches!(config.store, Store::NotConfigured) {
            return Err(ConfigArgsError::Missing { setting: "data" });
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

/// Returns the variable for the setting `name`, unless it is empty or not set.
fn find_variable(
    name: &str,
    environment: impl Fn(&str) -> Option<OsString>,
) -> Option<(SettingSource, OsString)> {
    let variable = variable_name(name);
    let value = environment(&variable).filter(|value| !value.is_empty())?;
    Some((SettingSource::Variable(variable), value))
}

/// Returns the name of the environment variable for the setting or the flag `name`.
fn variable_name(name: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", name.replace('-', "_").to_uppercase())
}

/// Returns the flag of a setting, with the application's flag prefix and without the leading dashes.
fn flag_name(name: &str) -> String {
    prefixed_flag(SettingSyntax::flag_prefix(), name)
}

/// Returns the flag for the setting `name`, with `prefix` and without the leading dashes.
fn prefixed_flag(prefix: &str, name: &str) -> String {
    format!("{prefix}{}", name.replace('_', "-"))
}

#[cfg(test)]
mod tests;
