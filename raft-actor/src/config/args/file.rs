//! Reads the configuration file, and converts each value to the text that its flag would have.
//!
//! Invariant: every key is used or rejected, and each error names its line.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction};
use toml::de::{DeTable, DeValue};

use super::error::{find_similar_key, unknown_key_hint};
use super::{ConfigArgsError, SETTINGS, Setting, SettingSource};
use crate::config::text;

/// The content of a configuration file.
#[derive(Clone, Debug, Default)]
pub(super) struct FileValues {
    /// The node's settings, by their name.
    pub(super) settings: BTreeMap<&'static str, (SettingSource, String)>,
    pub(super) flags: Vec<FileFlag>,
}

/// One of the program's own flags, as the file sets it.
#[derive(Clone, Debug)]
pub(super) struct FileFlag {
    pub(super) id: clap::Id,
    pub(super) long: String,
    pub(super) origin: SettingSource,
    /// The words of a command line with the same meaning.
    pub(super) words: Vec<OsString>,
}

/// Reads the file at `path`, which can contain the node's settings and the program's `flags`.
pub(super) fn read(
    origin: SettingSource,
    path: &Path,
    flags: &[&Arg],
) -> Result<FileValues, ConfigArgsError> {
    let content = text::parse_path(path)
        .map_err(std::io::Error::other)
        .and_then(raft_net::text_file::read)
        .map_err(|error| ConfigArgsError::Unreadable {
            origin,
            path: raft_net::pem::redact_path(path).to_owned(),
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
        problem: match error.message() {
            why if why.contains("float") || why.contains("integer") => {
                format!("{why}. If the value is not a number, put it in quotes")
            }
            why => why.to_owned(),
        },
    })?;

    let flag_keys: Vec<_> = flags.iter().flat_map(|flag| keys_of(flag)).collect();
    let mut values = FileValues::default();
    for (key, value) in table.get_ref() {
        let origin = at(key.span().start);
        let key = key.get_ref().as_ref();
        let value = value.get_ref();
        let invalid = |problem| ConfigArgsError::Value {
            origin: origin.clone(),
            problem,
        };

        if let Some(setting) = SETTINGS.iter().find(|setting| setting.name == key) {
            let name = setting.name;
            let text = match (name, value) {
                ("peers" | "tls_names", DeValue::Table(nodes)) => {
                    node_list(name, nodes, &flag_keys, at)?
                }
                _ => setting_text(setting, value).map_err(invalid)?,
            };
            values.settings.insert(name, (origin, text));
        } else if let Some(flag) = flags.iter().find(|flag| keys_of(flag).any(|it| it == key)) {
            let long = flag.get_long().unwrap_or(key).to_owned();
            let words =
                flag_words(flag, &long, value).map_err(|why| invalid(format!("{key}: {why}")))?;
            values.flags.push(FileFlag {
                id: flag.get_id().clone(),
                long,
                origin,
                words,
            });
        } else if flags.is_empty() {
            return Err(ConfigArgsError::Unknown {
                origin,
                key: key.to_owned(),
            });
        } else {
            let hint = unknown_key_hint(key, &flag_keys);
            return Err(invalid(format!("there is no setting {key:?}: {hint}")));
        }
    }
    Ok(values)
}

fn keys_of(flag: &Arg) -> impl Iterator<Item = String> {
    let aliases = flag.get_all_aliases().into_iter().flatten();
    flag.get_long()
        .into_iter()
        .chain(aliases)
        .map(|name| name.replace('-', "_"))
}

/// Converts the table `name` to `ID=VALUE,…`.
fn node_list(
    name: &str,
    nodes: &DeTable<'_>,
    flag_keys: &[String],
    at: impl Fn(usize) -> SettingSource,
) -> Result<String, ConfigArgsError> {
    let mut list = Vec::new();
    for (id, value) in nodes {
        let origin = at(id.span().start);
        let id = id.get_ref();
        if let Some(setting) = find_similar_key(id, flag_keys)
            && id.parse::<u64>().is_err()
        {
            let problem = format!(
                "{id} is below [{name}], which contains only nodes: set {setting} above that line"
            );
            return Err(ConfigArgsError::Value { origin, problem });
        }

        let DeValue::String(text) = value.get_ref() else {
            let problem = format!("the value for node {id} is not a string: put it in quotes");
            return Err(ConfigArgsError::Value { origin, problem });
        };
        list.push(format!("{id}={text}"));
    }
    Ok(list.join(","))
}

/// Returns a single value as text, or each item of an array. Returns `None` for a table or a nested array.
fn items(value: &DeValue<'_>) -> Option<Vec<String>> {
    let item = |value: &DeValue<'_>| match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Float(number) => Some(number.to_string()),
        DeValue::Boolean(on) => Some(on.to_string()),
        DeValue::Datetime(time) => Some(time.to_string()),
        DeValue::Array(_) | DeValue::Table(_) => None,
    };

    match value {
        DeValue::Array(array) => array.iter().map(|it| item(it.get_ref())).collect(),
        _ => item(value).map(|text| vec![text]),
    }
}

fn setting_text(setting: &Setting, value: &DeValue<'_>) -> Result<String, String> {
    let name = setting.name;
    let form = setting.value_name;
    match (value, items(value)) {
        (DeValue::Boolean(true), _) => Ok("on".to_owned()),
        (DeValue::Boolean(false), _) => Ok("off".to_owned()),
        (DeValue::String(_) | DeValue::Integer(_), Some(items)) => Ok(items.concat()),
        (DeValue::Array(_), Some(items)) if form.ends_with(",…") => Ok(items.join(",")),
        _ => Err(format!(
            "{name} is neither a string nor a whole number: write {name} = \"{form}\""
        )),
    }
}

/// Returns the command-line arguments that set the flag `--long` to `value`.
fn flag_words(flag: &Arg, long: &str, value: &DeValue<'_>) -> Result<Vec<OsString>, String> {
    let mut items = items(value)
        .ok_or("a table is not allowed here. Write --some-flag as some_flag = value")?;
    if let DeValue::String(list) = value
        && let Some(delimiter) = flag.get_value_delimiter()
    {
        let trimmed: Vec<_> = list.split(delimiter).map(str::trim).collect();
        items = vec![trimmed.join(&delimiter.to_string())];
    }

    let is_path = flag.get_value_parser().type_id() == std::any::TypeId::of::<PathBuf>();
    let expand = |item: &String| {
        if is_path {
            text::parse_path(item).map(OsString::from)
        } else {
            Ok(item.into())
        }
    };
    let name = OsString::from(format!("--{long}"));
    let assign = |item| Ok([name.clone(), expand(item)?].join("=".as_ref()));

    let takes_several = flag
        .get_num_args()
        .is_some_and(|range| range.max_values() > 1);
    match (flag.get_action(), &items[..]) {
        (ArgAction::Count, [count]) => {
            let count = text::parse_count(count)?.min(u8::MAX.into());
            Ok(vec![name; count])
        }
        (ArgAction::SetTrue | ArgAction::SetFalse, [on]) => match on.as_str() {
            "true" | "on" => Ok(vec![name]),
            "false" | "off" => Ok(Vec::new()),
            _ => Err(format!("{on:?} is neither true nor false")),
        },
        (_, [_, _, ..]) if takes_several => {
            let mut words = vec![name];
            for item in &items {
                words.push(expand(item)?);
            }
            Ok(words)
        }
        (action, _) if matches!(action, ArgAction::Append) || !value.is_array() => {
            items.iter().map(assign).collect()
        }
        _ => Err("write one value instead of a list".to_owned()),
    }
}
