//! Why the settings of a node cannot be read, and what the user has probably meant.

use std::path::PathBuf;

use super::{FILE_SETTING, SETTINGS, flag_name, variable_name};
use crate::settings::ConfigError;

/// Where the value of a setting comes from. Its `Display` output names the source, as in `--session-timeout`.
///
/// Needs the feature `cli`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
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

/// Why [`ConfigArgs`](super::ConfigArgs) cannot return a configuration.
///
/// Needs the feature `cli`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigArgsError {
    /// A value cannot be parsed.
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
    #[error("{origin}: there is no setting {key:?}: {}", unknown_key_hint(.key, &[]))]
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

pub(super) const LOG_LEVEL_HINT: &str =
    "to set the log level, use the environment variable RUST_LOG";

/// Whether a key or a flag looks like an attempt to configure the logging. Other settings are about the Raft log.
pub(super) fn is_about_logging(key: &str) -> bool {
    matches!(
        normalize(key).replace('_', "").as_str(),
        "log"
            | "logs"
            | "logging"
            | "loglevel"
            | "logginglevel"
            | "logfilter"
            | "rustlog"
            | "level"
            | "verbose"
            | "verbosity"
            | "debug"
    )
}

/// Returns advice for the error about an unknown key. `flags` has the keys of the program's own flags.
pub(super) fn unknown_key_hint(key: &str, flags: &[String]) -> String {
    let words = normalize(key);
    let is_about_nodes = match words.split_once("cluster") {
        Some((_, rest)) => {
            rest != "_id" && !rest.contains("secret") && strsim::jaro(rest, "_name") < 0.8
        }
        None => matches!(words.as_str(), "nodes" | "members" | "seeds"),
    };
    let is_about_http = matches!(
        words.strip_prefix("http_"),
        Some("port" | "listen" | "address" | "addr" | "bind")
    );

    match (words.as_str(), find_similar_key(key, flags)) {
        (_, Some(name)) if name == words => format!("did you mean {name}?"),
        // A service's own flag `log` belongs to `--extract`.
        (_, Some(name)) if is_about_logging(key) && is_about_logging(name) && name != "log" => {
            format!("did you mean {name}?")
        }
        _ if is_about_logging(key) => LOG_LEVEL_HINT.to_owned(),
        ("secret" | "cluster_secret", _) => {
            "did you mean cluster_secret_file, the path of a file with the secret?".to_owned()
        }
        ("join", _) => "did you mean cluster_start = \"join=HOST:PORT\"?".to_owned(),
        _ if is_about_http && flags.iter().any(|it| it == "http") => "did you mean http = \"HOST:PORT\"?".to_owned(),
        ("lead", _) => "did you mean cluster_start = \"lead\"?".to_owned(),
        // Do not suggest `cluster_name`. It would accept a list of addresses, and the node would then found a cluster
        // of its own.
        _ if is_about_nodes => {
            "did you mean cluster_start, which lists the addresses of the nodes?".to_owned()
        }
        (_, Some(name)) => format!("did you mean {name}?"),
        (_, None) if flags.is_empty() => "--help lists the settings under \"Node\", and this program takes its other \
                                          flags only on the command line. Write a setting as name = value, above any [table]"
            .to_owned(),
        (_, None) => "--help lists the flags. Write --some-flag as some_flag = value, above any [table]".to_owned(),
    }
}

fn normalize(key: &str) -> String {
    key.to_lowercase()
        .replace('-', "_")
        .trim_start_matches('_')
        .trim_start_matches("raft_")
        .to_owned()
}

/// Returns the name that is most similar to `key` among the settings and `flags`, if any name is similar enough.
pub(super) fn find_similar_key<'a>(key: &str, flags: &'a [String]) -> Option<&'a str> {
    let key = &normalize(key);
    let settings = SETTINGS.iter().map(|setting| setting.name);
    let flags = flags.iter().map(String::as_str);

    let mut best = None;
    let mut best_score = 0.85;
    for name in settings.chain(flags) {
        // Prefer a name whose words all occur in the key (as for `node_id`), that starts with the same word as the
        // key (as for `lease_reads`), or that ends with the key (as for `tokens`).
        let has_word = |word| key.split('_').any(|own| own == word);
        let is_related = name.split('_').all(has_word)
            || name.split('_').next() == key.split('_').next()
            || name.ends_with(&format!("_{key}"));

        let bonus = if is_related { 1.0 } else { 0.0 };
        let score = strsim::jaro_winkler(key, name) + bonus;
        if score > best_score {
            best = Some(name);
            best_score = score;
        }
    }
    best
}
