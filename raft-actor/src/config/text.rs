//! Parses settings in the form that users write, such as `500ms`, `64MiB` or `1=127.0.0.1:7001,2=…`.
//!
//! An error contains the given text and the expected form. The caller adds the source of the text.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytesize::ByteSize;
use raft_core::NodeId;
use raft_net::AddressProblem;
use raft_storage::StoreKind;

use super::{BackgroundRate, StartMode};

pub(super) fn parse_number(text: &str) -> Result<u64, String> {
    // Check for digits first, because `str::parse` would also accept a leading sign.
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let wrong = |what: &str| format!("{text:?} {what}");
    if !digits {
        return Err(wrong("is not a number"));
    }
    text.parse().map_err(|_| wrong("is too large"))
}

pub(super) fn parse_string(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

pub(super) fn parse_node_id(text: &str) -> Result<NodeId, String> {
    parse_number(text).map(NodeId)
}

pub(super) fn parse_store_kind(text: &str) -> Result<StoreKind, String> {
    text.parse::<StoreKind>().map_err(|error| error.to_string())
}

pub(super) fn parse_count(text: &str) -> Result<usize, String> {
    usize::try_from(parse_number(text)?).map_err(|_| format!("{text:?} is too large"))
}

pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map_err(|error| format!("{text:?} is not a duration such as 500ms, 10s or 1h: {error}"))
}

pub(super) fn parse_byte_size(text: &str) -> Result<u64, String> {
    let size: ByteSize = text.parse().map_err(|error| {
        format!("{text:?} is not a size such as 4096, 512KiB or 64MiB: {error}")
    })?;
    Ok(size.as_u64())
}

pub(super) fn parse_byte_size_usize(text: &str) -> Result<usize, String> {
    usize::try_from(parse_byte_size(text)?).map_err(|_| format!("{text:?} is too large"))
}

/// Parses a path and expands a leading `~` to the home folder. The shell does not do this in a file or in `--data=~/a`.
///
/// If the literal path exists, it is not expanded, because a node may already have its data there.
pub(super) fn parse_path(text: impl AsRef<Path>) -> Result<PathBuf, String> {
    let path = text.as_ref();
    if !path.to_string_lossy().starts_with(['~', '$']) || path.exists() {
        return Ok(path.to_owned());
    }

    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) => Ok(home.join(rest)),
        _ => Err(format!(
            "cannot expand {:?}: write the full path, or put ./ in front of a name that begins with ~ or $",
            raft_net::pem::redact_path(path)
        )),
    }
}

/// Parses the path of the data folder, and refuses to create a folder with a control character in its name. In TOML's double
/// quotes, `\n` and `\t` of a Windows path become such characters.
pub(super) fn parse_data_folder(text: &str) -> Result<PathBuf, String> {
    let path = parse_path(text)?;
    let has_control_character = path
        .ancestors()
        .take_while(|folder| !folder.exists())
        .filter_map(Path::file_name)
        .any(|name| name.to_string_lossy().contains(char::is_control));

    if has_control_character {
        return Err(format!(
            "{text:?} has a control character. In a settings file, put a path with backslashes in single quotes, as in \
             'data\\new'"
        ));
    }
    Ok(path)
}

/// Parses the path of a certificate or a key. Unlike the other parsers, this one does not quote the content of such a file.
pub(super) fn parse_pem_path(text: &str) -> Result<PathBuf, String> {
    raft_net::pem::check_path(text.as_ref()).map_err(|error| error.to_string())?;
    parse_path(text)
}

/// Parses the path of the cluster secret. The error does not quote it, in case it is the secret itself.
pub(super) fn parse_secret_path(text: &str) -> Result<raft_net::ClusterSecret, String> {
    let why = "cannot expand the path: write the full path, or put ./ in front of a name that begins with ~ or $";
    if text.is_empty() {
        return Err("the path is empty".to_owned());
    }

    let path = parse_path(text).map_err(|_| why)?;
    Ok(raft_net::ClusterSecret::File(path))
}

pub(super) fn parse_on_off(text: &str) -> Result<bool, String> {
    match text {
        "on" => Ok(true),
        "off" => Ok(false),
        text => Err(format!("{text:?} is neither \"on\" nor \"off\"")),
    }
}

/// Returns a parser that accepts the word `off` in addition to the values of `parse`.
pub(super) fn allow_off<T>(
    parse: fn(&str) -> Result<T, String>,
) -> impl Fn(&str) -> Result<Option<T>, String> {
    move |text| match text {
        "off" => Ok(None),
        text => parse(text)
            .map(Some)
            .map_err(|error| format!("{error} (\"off\" is allowed too)")),
    }
}

/// Parses a size, `auto` or `off`.
pub(super) fn parse_background_rate(text: &str) -> Result<BackgroundRate, String> {
    match text {
        "auto" => Ok(BackgroundRate::Auto),
        "off" => Ok(BackgroundRate::Unlimited),
        size => parse_byte_size(size)
            .map(BackgroundRate::Limited)
            .map_err(|error| format!("{error} (\"auto\" and \"off\" are allowed too)")),
    }
}

/// Parses `lead`, `join`, `join=HOST:PORT,…` or `HOST:PORT,…`.
pub(super) fn parse_start_mode(text: &str) -> Result<StartMode, String> {
    let parse_address = |address: &str| match AddressProblem::of(address) {
        None => Ok(address.to_owned()),
        Some(problem) => Err(format!(
            "{address:?} {problem} (write HOST:PORT,… or lead or join=HOST:PORT,…)"
        )),
    };
    let parse_list = |list: &str| -> Result<_, String> {
        list.trim_end_matches(',')
            .split(',')
            .map(str::trim)
            .map(parse_address)
            .collect()
    };

    match (text, text.strip_prefix("join=")) {
        ("lead", _) => Ok(StartMode::Lead),
        ("join", _) => Ok(StartMode::Join(Vec::new())),
        (_, Some(members)) => parse_list(members).map(StartMode::Join),
        (list, None) => parse_list(list).map(StartMode::List),
    }
}

/// Parses items of the form `ID=HOST:PORT`, separated by commas. [`Config`](super::Config) checks the list as a whole.
pub(super) fn parse_peers(list: &str) -> Result<Vec<(NodeId, String)>, String> {
    list.split(',')
        .enumerate()
        .map(|(at, item)| {
            let wrong = |what: &str| format!("item {} ({item:?}): {what}", at + 1);
            let item = item.trim();
            if item.is_empty() {
                return Err(wrong("it is empty, but must be ID=HOST:PORT"));
            }

            let (id, address) = item
                .split_once('=')
                .ok_or_else(|| wrong("it has no '=', but must be ID=HOST:PORT"))?;
            let id = parse_number(id.trim()).map_err(|error| wrong(&format!("its id, {error}")))?;

            let address = address.trim();
            let (host, port) = address
                .rsplit_once(':')
                .ok_or_else(|| wrong("its address is not HOST:PORT"))?;
            if host.is_empty() {
                return Err(wrong("its address has no host"));
            }
            match port.parse::<u16>() {
                Ok(0) | Err(_) => Err(wrong("its port is not a number from 1 to 65535")),
                Ok(_) => Ok((NodeId(id), address.to_owned())),
            }
        })
        .collect()
}

/// Parses items of the form `ID=NAME`, separated by commas.
pub(super) fn parse_tls_names(list: &str) -> Result<BTreeMap<NodeId, String>, String> {
    let mut names = BTreeMap::new();
    for (at, item) in list.split(',').enumerate() {
        let wrong = |what: &str| format!("item {} ({item:?}): {what}", at + 1);
        let (id, name) = item
            .split_once('=')
            .ok_or_else(|| wrong("it has no '=', but must be ID=NAME"))?;
        let id = parse_number(id.trim()).map_err(|error| wrong(&format!("its id, {error}")))?;
        if names.insert(NodeId(id), name.trim().to_owned()).is_some() {
            return Err(wrong("this node already has a name"));
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_peers_is_parsed() {
        let read = parse_peers("1=127.0.0.1:7001, 2=host:7002,3=[::1]:7003").unwrap();
        let expected = [(1, "127.0.0.1:7001"), (2, "host:7002"), (3, "[::1]:7003")];
        assert_eq!(
            read,
            expected.map(|(id, address)| (NodeId(id), address.to_owned()))
        );
    }

    #[test]
    fn the_parser_leaves_duplicate_ids_to_validation() {
        assert_eq!(parse_peers("1=a:1,1=b:2").unwrap().len(), 2);
    }

    #[test]
    fn the_error_names_the_malformed_item_and_the_problem() {
        for (list, expected) in [
            ("", "item 1 (\"\"): it is empty"),
            ("1=a:1,", "item 2 (\"\"): it is empty"),
            ("1=a:1,,2=b:1", "item 2"),
            ("127.0.0.1:7001", "no '='"),
            ("=a:1", "its id, \"\" is not a number"),
            ("one=a:1", "its id, \"one\" is not a number"),
            ("+1=a:1", "is not a number"),
            ("-1=a:1", "is not a number"),
            ("99999999999999999999=a:1", "is too large"),
            ("1=", "not HOST:PORT"),
            ("1=host", "not HOST:PORT"),
            ("1=:7001", "no host"),
            ("1=host:", "its port"),
            ("1=host:0", "its port"),
            ("1=host:65536", "its port"),
        ] {
            let error = parse_peers(list).unwrap_err();
            assert!(
                error.contains(expected) && error.starts_with("item "),
                "{list}: {error}"
            );
        }
    }

    #[test]
    fn sizes_and_durations_have_units() {
        assert_eq!(parse_byte_size("64MiB"), Ok(64 << 20));
        assert_eq!(parse_byte_size("4096"), Ok(4096));
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1h 30min"), Ok(Duration::from_secs(5400)));
        for wrong in ["", "64 parsecs", "-1"] {
            assert!(
                parse_byte_size(wrong)
                    .unwrap_err()
                    .contains("not a size such as"),
                "{wrong}"
            );
        }

        // A duration without a unit is rejected, because it could mean seconds or milliseconds.
        for wrong in ["", "10", "10 parsecs", "-1s"] {
            assert!(
                parse_duration(wrong)
                    .unwrap_err()
                    .contains("not a duration such as"),
                "{wrong}"
            );
        }
    }

    #[test]
    fn tls_names_are_parsed() {
        let read = parse_tls_names("1=a.example, 2 = b.example").unwrap();
        let expected = [(1, "a.example"), (2, "b.example")];
        assert!(
            read.into_iter()
                .eq(expected.map(|(id, name)| (NodeId(id), name.to_owned())))
        );

        for (list, expected) in [
            ("a.example", "it has no '='"),
            ("1=a,x=b", "item 2 (\"x=b\"): its id, \"x\" is not a number"),
            ("1=a,1=b", "item 2 (\"1=b\"): this node already has a name"),
        ] {
            let error = parse_tls_names(list).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn optional_settings_accept_off() {
        assert_eq!(allow_off(parse_number)("off"), Ok(None));
        assert_eq!(allow_off(parse_number)("7"), Ok(Some(7)));
        let error = allow_off(parse_number)("none").unwrap_err();
        assert!(error.ends_with("(\"off\" is allowed too)"), "{error}");
    }
}
