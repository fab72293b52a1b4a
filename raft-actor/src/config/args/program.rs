//! Lets the configuration file also set the program's own flags.
//!
//! The file's values become words of the command line, so clap checks them by the same rules.
//!
//! Invariants:
//! - If the command line or a variable sets a flag, the file's value for that flag is ignored, even for a list.
//! - The file is read once, so it can be a pipe.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches as _};

use super::error::{LOG_LEVEL_HINT, is_about_logging};
use super::file;
use super::flags::flag_id;
use super::secrets::exit_without_secrets;
use super::{ConfigArgs, ConfigArgsError, FILE_SETTING, SETTINGS};
use crate::config::wording::FLAG_PREFIX;

/// The id of a hidden flag, whose value passes the content of the file to [`ConfigArgs`].
pub(super) const FILE_VALUES_ID: &str = "raft.file";

/// Parses the command line like `A::parse()`, but also takes the flags of `A` from the file that `--config` or
/// `RAFT_CONFIG` names. `A` must contain [`ConfigArgs`] or [`PrefixedConfigArgs`](super::PrefixedConfigArgs), outside
/// its subcommands.
///
/// Needs the feature `cli`.
///
/// The flag `--some-flag` has the key `some_flag`. A list can be an array, and a flag without a value is `true` or
/// `false`. The command line overrides the file. If a flag has the name of one of the node's settings, the key belongs
/// to the node.
///
/// # Errors
/// The file cannot be read, or has a mistake. After `--help` or a mistake in the command line, the process exits.
pub fn parse_args<A: clap::Parser>() -> Result<A, ConfigArgsError> {
    parse_args_from(std::env::args_os())
}

/// Like [`parse_args`], for the given words. The first word is the name of the program.
///
/// Needs the feature `cli`.
///
/// # Errors
/// The same errors as [`parse_args`].
pub fn parse_args_from<A: clap::Parser>(
    words: impl IntoIterator<Item: Into<OsString>>,
) -> Result<A, ConfigArgsError> {
    let matches = match_words(A::command(), words.into_iter().map(Into::into).collect())?;
    Ok(A::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()))
}

fn match_words(command: Command, words: Vec<OsString>) -> Result<ArgMatches, ConfigArgsError> {
    // The file may have the required flags, so the first pass ignores errors.
    let mut lenient = command.clone().ignore_errors(true);
    let given = lenient
        .try_get_matches_from_mut(&words)
        .unwrap_or_else(|error| error.exit());

    let has_flag = |id: String| lenient.get_arguments().any(|flag| *flag.get_id() == id);
    let Some(flag_prefix) = [FLAG_PREFIX, ""]
        .into_iter()
        .find(|prefix| has_flag(flag_id(prefix, "cluster_start")))
    else {
        return Ok(match_or_exit(command, words));
    };

    let mut node = ConfigArgs {
        flag_prefix,
        ..ConfigArgs::default()
    };
    node.update_from_arg_matches(&given)
        .unwrap_or_else(|error| error.exit());
    let Some((origin, path)) = node.find_file(|name| std::env::var_os(name)) else {
        return Ok(match_or_exit(command, words));
    };

    let is_own = |flag: &&Arg| {
        if matches!(flag.get_action(), ArgAction::Help | ArgAction::Version) {
            return false;
        }
        SETTINGS
            .iter()
            .map(|setting| setting.name)
            .chain([FILE_SETTING])
            .all(|name| *flag.get_id() != flag_id(flag_prefix, name))
    };
    let own: Vec<_> = lenient.get_arguments().filter(is_own).collect();

    let mut values = file::read(origin, Path::new(&path), &own)?;
    values.flags.retain(|flag| {
        let source = given.value_source(flag.id.as_str());
        matches!(source, None | Some(ValueSource::DefaultValue))
    });

    let flags = values.flags.clone();
    let content = Arg::new(FILE_VALUES_ID)
        .long(FILE_VALUES_ID)
        .hide(true)
        .value_parser(move |_: &str| Ok::<_, Infallible>(values.clone()));
    let command = command.arg(content);

    let parse = |without: Option<&clap::Id>| {
        let added = flags
            .iter()
            .filter(|flag| Some(&flag.id) != without)
            .flat_map(|flag| flag.words.clone())
            .chain([format!("--{FILE_VALUES_ID}=").into()]);
        let mut line = words.clone();
        line.splice(1..1, added);
        command.clone().try_get_matches_from(line)
    };

    parse(None).map_err(|error| {
        // To find the wrong line, leave out one of the file's flags at a time until the error goes away.
        let is_same = |other: clap::Error| {
            other.kind() == error.kind() && describe(&other).contains(&subject(&error))
        };
        let wrong_flag = flags
            .iter()
            .find(|flag| !parse(Some(&flag.id)).is_err_and(is_same));
        match wrong_flag {
            Some(flag) => ConfigArgsError::Value {
                origin: flag.origin.clone(),
                problem: describe_wrong_flag(&flag.long, &error),
            },
            None => exit_without_secrets(&error),
        }
    })
}

fn match_or_exit(command: Command, words: Vec<OsString>) -> ArgMatches {
    command
        .try_get_matches_from(words)
        .unwrap_or_else(|error| exit_without_secrets(&error))
}

/// Returns the first flag that `error` is about.
fn subject(error: &clap::Error) -> String {
    let flags = error
        .get(ContextKind::InvalidArg)
        .map(ToString::to_string)
        .unwrap_or_default();
    flags.split(", ").next().unwrap_or_default().to_owned()
}

/// Describes the `error` that the file has caused by setting the flag `--long`.
fn describe_wrong_flag(long: &str, error: &clap::Error) -> String {
    let problem = describe(error);
    if error.kind() == ErrorKind::MissingRequiredArgument && is_about_logging(long) {
        format!("{problem}. If you want {LOG_LEVEL_HINT}")
    } else {
        problem
    }
}

/// Returns the first paragraph of `error` as one line.
fn describe(error: &clap::Error) -> String {
    let text = error.to_string();
    text.trim_start_matches("error: ")
        .split("\n\n")
        .next()
        .unwrap_or_default()
        .replace("\n ", "")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::StartMode;

    #[derive(Debug, clap::Parser)]
    struct Args {
        #[command(flatten)]
        node: ConfigArgs,
        #[arg(long)]
        max_seats: i32,
        #[arg(long, value_delimiter = ',')]
        hall: Vec<String>,
        #[arg(long)]
        dry: bool,
        #[arg(long, num_args = 2, requires = "dry")]
        range: Vec<f64>,
    }

    fn parse(content: &str, flags: &[&str]) -> Result<Args, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        let path = file.path().to_str().unwrap();
        parse_args_from([&["program", "--config", path], flags].concat())
            .map_err(|error| error.to_string().replace(path, ""))
    }

    #[test]
    fn one_file_sets_the_node_and_the_program_however_it_is_written() {
        let common = "at = 'a:1'\ndata = 'd'\nmax_seats = -1_000\nrange = [1, 2.5]\nsession_timeout = '19s'\n";
        let plain = format!("{common}cluster_start = 'a:1,b:1'\nhall = 'x, y'\ndry = 'on'");
        let arrays = format!(
            "\u{feff}# A\n{common}cluster_start = [\n'a:1', # B\n'b:1',\n]\nhall = ['x', 'y']\ndry = true"
        );

        for content in [plain, arrays.replace('\n', "\r\n")] {
            let args = parse(&content, &[]).unwrap();
            assert_eq!(
                (args.max_seats, args.dry, args.range),
                (-1000, true, vec![1.0, 2.5])
            );
            assert_eq!(args.hall, ["x", "y"]);

            let config = args.node.config().unwrap();
            assert_eq!(
                config.start_mode,
                StartMode::List(vec!["a:1".into(), "b:1".into()])
            );
            assert_eq!(config.session_timeout, Duration::from_secs(19));

            let args = parse(&content, &["--hall=z", "--max-seats=7"]).unwrap();
            assert_eq!((args.max_seats, args.hall), (7, vec!["z".to_owned()]));
        }
    }

    #[test]
    fn a_mistake_is_refused_with_its_line_and_a_suggestion() {
        for (line, expected) in [
            ("max_seat = 1", "did you mean max_seats?"),
            ("max-seats = 1", "did you mean max_seats?"),
            ("seats = 1", "did you mean max_seats?"),
            ("cluster = 'a:1,b:1'", "did you mean cluster_start,"),
            ("cluster_peers = ['a:1']", "did you mean cluster_start,"),
            ("join = 'a:1'", "did you mean cluster_start = \"join="),
            ("cluster_nam = 'a'", "did you mean cluster_name?"),
            ("range = [1, 2]\nmax_seats = 1", "were not provided: --dry"),
            ("help = true", "--help lists the flags"),
            (
                "max_seats = 'many'",
                "invalid value 'many' for '--max-seats",
            ),
            ("max_seats = [1, 2]", "one value instead of a list"),
            ("dry = 'maybe'", "neither true nor false"),
            ("[hall]", "a table is not allowed"),
            ("data = ['a', 'b']", "write data = "),
            ("peers = { dry = true }", "set dry above that line"),
        ] {
            let error = parse(&format!("at = 'a:1'\n{line}"), &[]).unwrap_err();
            assert!(
                error.starts_with(":2: ") && error.contains(expected),
                "{line}: {error}"
            );
        }
    }
}
