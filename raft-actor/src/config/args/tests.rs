use std::time::Duration;

use clap::{Arg, Args as _, Command, FromArgMatches as _};

use raft_core::NodeId;

use super::*;
use crate::config::text;

const REQUIRED_FLAGS: [&str; 3] = ["--id=1", "--peers=1=h:1,2=h:2", "--data=d"];

fn parse_args(flags: &[&str]) -> ConfigArgs {
    let command = ConfigArgs::augment_args(Command::new("program").no_binary_name(true));
    ConfigArgs::from_arg_matches(&command.get_matches_from(flags)).unwrap()
}

/// Reads the configuration from the given flags, variables and file. The required flags are added automatically.
fn read_config(
    flags: &[&str],
    variables: &[(&str, &str)],
    file: Option<&Path>,
) -> Result<Config, ConfigArgsError> {
    let mut all = flags.to_vec();
    all.extend(REQUIRED_FLAGS);
    let path = file.map(|path| format!("--config={}", path.display()));
    all.extend(path.as_deref());
    parse_args(&all).read_sources(Config::without_id(), |name| {
        let found = variables.iter().find(|(variable, _)| *variable == name)?;
        Some(found.1.into())
    })
}

fn temp_config_file(content: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    file
}

fn config_error_text(flags: &[&str], variables: &[(&str, &str)], file: Option<&Path>) -> String {
    read_config(flags, variables, file).unwrap_err().to_string()
}

#[test]
fn flags_override_variables_which_override_the_file_and_the_defaults() {
    let file = temp_config_file("session_timeout = \"11s\"\nmax_pending_proposals = 5");
    let flags = ["--session-timeout=13s"];
    let variables = [("RAFT_SESSION_TIMEOUT", "12s")];
    let timeout = |flags: &[&str], variables: &[(&str, &str)], file| {
        let config = read_config(flags, variables, file).unwrap();
        (
            config.session_timeout.as_secs(),
            config.max_pending_proposals,
        )
    };

    let path = Some(file.path());
    assert_eq!(timeout(&[], &[], None), (3600, 65_536));
    assert_eq!(timeout(&[], &[], path), (11, 5));
    assert_eq!(
        timeout(&[], &variables, path),
        (12, 5),
        "setting by setting"
    );
    assert_eq!(timeout(&flags, &variables, path), (13, 5));
    assert_eq!(timeout(&flags, &[], None), (13, 65_536));

    let empty = [("RAFT_SESSION_TIMEOUT", "")];
    assert_eq!(
        timeout(&[], &empty, path),
        (11, 5),
        "an empty variable counts as not set"
    );
}

#[test]
fn every_source_overrides_the_application_defaults() {
    let own = |config: Config| {
        config
            .max_pending_proposals(7, 8 << 20)
            .max_command_bytes(9)
    };
    let mut flags = REQUIRED_FLAGS.to_vec();
    flags.push("--max-command-bytes=10");
    let config = parse_args(&flags).config_over(own).unwrap();
    assert_eq!(
        (config.max_pending_proposals, config.max_command_bytes),
        (7, 10)
    );
}

#[test]
fn all_settings_can_come_from_a_file_named_by_a_variable() {
    let file = temp_config_file(
        "id = 2\ndata = \"dir\"\nsnapshot_every_bytes = \"1MiB\"\nmax_snapshot_bytes_per_second = 65536\n\
         lease_clock_drift = \"30ms\"\n\n[peers]\n1 = \"h:1\"\n2 = \"[::1]:2\"",
    );
    let path = file.path().to_str().unwrap();
    let environment = |name: &str| (name == "RAFT_CONFIG").then(|| path.into());
    let config = parse_args(&[])
        .read_sources(Config::without_id(), environment)
        .unwrap();
    assert_eq!(config.id, Some(NodeId(2)));
    assert_eq!(config.peers.len(), 2);
    assert_eq!(config.peers[1], (NodeId(2), "[::1]:2".to_owned()));
    assert_eq!(config.snapshots.every_bytes, 1 << 20);
    assert_eq!(
        config.max_snapshot_bytes_per_second,
        crate::config::BackgroundRate::Limited(65_536)
    );
    assert_eq!(config.lease_reads, Some(Duration::from_millis(30)));
    assert!(matches!(&config.store, Store::Folder(dir) if dir == Path::new("dir")));
}

#[test]
fn the_store_can_be_set_by_flag_variable_or_file() {
    use crate::settings::StoreKind::{RocksDb, Segments};
    let file = temp_config_file("store = \"segments\"");
    let path = Some(file.path());
    let variables = [("RAFT_STORE", "rocksdb")];
    let store = |read: Result<Config, _>| read.unwrap().store_kind;
    assert_eq!(store(read_config(&[], &[], None)), None);
    assert_eq!(store(read_config(&[], &[], path)), Some(Segments));
    assert_eq!(store(read_config(&[], &variables, path)), Some(RocksDb));
    let flags = ["--store=segments"];
    assert_eq!(store(read_config(&flags, &variables, None)), Some(Segments));
    let error = config_error_text(&["--store=sqlite"], &[], None);
    let names_both = error.contains("rocksdb") && error.contains("segments");
    assert!(error.starts_with("--store: ") && names_both, "{error}");
}

#[test]
fn every_start_can_be_selected_by_flag_variable_or_file() {
    let addresses = vec!["a:1".to_owned(), "join:2".to_owned()];
    for (text, expected) in [
        ("a:1, join:2,", StartMode::List(addresses.clone())),
        ("join=a:1,join:2", StartMode::Join(addresses)),
        ("join", StartMode::Join(Vec::new())),
        ("lead", StartMode::Lead),
    ] {
        let file = temp_config_file(&format!("cluster_start = {text:?}"));
        for (flag, variable) in [
            (format!("--cluster-start={text}"), None),
            ("--insecure".to_owned(), Some(text)),
            (format!("--config={}", file.path().display()), None),
        ] {
            let variables = |name: &str| match name {
                "RAFT_CLUSTER_START" => variable.map(Into::into),
                _ => None,
            };
            let args = parse_args(&["--at=a:1", "--data=d", &flag]);
            let config = args.read_sources(Config::without_id(), variables);
            assert_eq!(config.unwrap().start_mode, expected, "{flag}");
        }
    }

    for wrong in ["", "leed", "join=", "a:1,,b:1", "1=a:1"] {
        let error = config_error_text(&[&format!("--cluster-start={wrong}")], &[], None);
        let names_forms = error.contains("lead or join=HOST:PORT");
        assert!(
            error.starts_with("--cluster-start: ") && names_forms,
            "{error}"
        );
    }

    let error = config_error_text(&["--cluster-start=a:1"], &[], None);
    assert!(error.starts_with("at is not set"), "{error}");
}

#[test]
fn an_application_keeps_its_own_flags_for_starting() {
    let own = ["join", "lead", "cluster", "start"].map(|name| Arg::new(name).long(name));
    let new = || Command::new("program").no_binary_name(true);
    for command in [
        ConfigArgs::augment_args(new().args(&own)),
        ConfigArgs::augment_args(new()).args(&own),
    ] {
        let flags = "--at=a:1 --data=d --join=b:1 --lead=x --cluster=c:1 --start=5";
        let matches = command.get_matches_from(flags.split(' '));
        assert_eq!(matches.get_one::<String>("cluster").unwrap(), "c:1");
        let args = ConfigArgs::from_arg_matches(&matches).unwrap();
        let config = args.read_sources(Config::without_id(), |_| None).unwrap();
        assert_eq!(config.start_mode, StartMode::Spawn);
    }
}

#[test]
fn the_cluster_name_has_a_flag_unless_the_application_has_that_flag() {
    let config = read_config(&["--cluster-name=shop"], &[], None).unwrap();
    assert_eq!(config.cluster_name, "shop");

    let own = Arg::new("cluster_name").long("cluster-name");
    let new = || Command::new("program").no_binary_name(true);
    for command in [
        ConfigArgs::augment_args(new().arg(&own)),
        ConfigArgs::augment_args(new()).arg(&own),
    ] {
        let matches = command.get_matches_from(["--at=a:1", "--data=d", "--cluster-name=own"]);
        assert_eq!(matches.get_one::<String>("cluster_name").unwrap(), "own");
        let args = ConfigArgs::from_arg_matches(&matches).unwrap();
        let variables = |name: &str| (name == "RAFT_CLUSTER_NAME").then(|| "shop".into());
        let config = args.read_sources(Config::without_id(), variables).unwrap();
        assert_eq!(config.cluster_name, "shop");
    }
}

#[test]
fn off_overrides_a_value_from_a_lower_priority_source() {
    let file = temp_config_file("retention_entries = 100");
    let path = Some(file.path());
    assert_eq!(read_config(&[], &[], path).unwrap().retention, Some(100));
    let off = read_config(&["--retention-entries=off"], &[], path).unwrap();
    assert_eq!(off.retention, None);
}

#[test]
fn the_help_contains_the_defaults() {
    let unset = Config::new(NodeId(1));
    for setting in SETTINGS
        .iter()
        .filter(|setting| !setting.default_text.is_empty())
    {
        let mut set = unset.clone();
        (setting.set)(&mut set, setting.default_text).unwrap();
        assert_eq!(format!("{set:?}"), format!("{unset:?}"), "{}", setting.name);
    }
    ConfigArgs::augment_args(Command::new("program")).debug_assert();
}

#[test]
fn the_manual_lists_all_settings() {
    // The comparison ignores backticks, because the manual may format any word as code.
    let manual = include_str!("../../../fixtures/settings.md").replace('`', "");
    let (tables, _) = manual.split_once("\n## HTTP settings").unwrap();
    // A row can end with the method of `Config`, which the help does not name.
    let mut rows: Vec<_> = tables
        .split("\n\n")
        .filter(|paragraph| paragraph.starts_with("| setting |"))
        .flat_map(|table| table.lines().skip(2))
        .map(|line| match line.split_once(" Method: ") {
            Some((start, _)) => format!("{start} |"),
            None => line.to_owned(),
        })
        .collect();
    let ranges = Config::without_id().ranges();
    for Setting {
        name,
        default_text: default,
        help,
        ..
    } in SETTINGS
    {
        let range = match ranges.iter().find(|range| range.setting_name == *name) {
            Some(range) => format!("{}–{}", range.min, range.max),
            None => String::new(),
        };
        let row = format!("| {name} | {default} | {range} | {help}. |");
        let Some(position) = rows.iter().position(|listed| *listed == row) else {
            panic!("docs/settings.md lacks the row {row}");
        };
        rows.remove(position);
    }
    assert!(rows.is_empty(), "these settings do not exist: {rows:?}");
}

#[test]
fn an_error_names_the_source_of_the_value() {
    let one = temp_config_file("# of node 1\n\nsession_timeout = \"5s\"\n");
    let path = one.path().display().to_string();
    let refused = "session_timeout is 5s, but must be from 10s to 30d: ";
    let at_file = config_error_text(&[], &[], Some(one.path()));
    assert!(
        at_file.starts_with(&format!("{path}:3: {refused}")),
        "{at_file}"
    );
    let in_variable = config_error_text(&[], &[("RAFT_SESSION_TIMEOUT", "5s")], None);
    let expected = format!("RAFT_SESSION_TIMEOUT: {refused}");
    assert!(in_variable.starts_with(&expected), "{in_variable}");
    let by_flag = config_error_text(
        &["--session-timeout=5s"],
        &[("RAFT_SESSION_TIMEOUT", "6s")],
        None,
    );
    assert!(
        by_flag.starts_with(&format!("--session-timeout: {refused}")),
        "{by_flag}"
    );
    // Here a default value is invalid only in combination with the value given for another setting.
    let default = config_error_text(&["--heartbeat-interval=600ms"], &[], None);
    let expected = "the default of election_timeout_min: election_timeout_min is 500ms, but must be from 610ms";
    assert!(default.starts_with(expected), "{default}");
}

#[test]
fn the_error_for_an_invalid_value_names_the_expected_form() {
    for (flag, expected) in [
        (
            "--propose-timeout=10",
            "--propose-timeout: \"10\" is not a duration such as",
        ),
        (
            "--max-command-bytes=big",
            "--max-command-bytes: \"big\" is not a size such as",
        ),
        (
            "--max-pending-proposals=-1",
            "--max-pending-proposals: \"-1\" is not a number",
        ),
        (
            "--retention-entries=none",
            "--retention-entries: \"none\" is not a number (\"off\" is allowed too)",
        ),
    ] {
        let error = config_error_text(&[flag], &[], None);
        assert!(error.starts_with(expected), "{error}");
    }

    let file = temp_config_file("id = 1\nmax_pending_proposals = 1.5");
    let error = config_error_text(&[], &[], Some(file.path()));
    assert!(
        error.ends_with(":2: max_pending_proposals is neither a string nor a whole number: write max_pending_proposals = \"COUNT\""),
        "{error}"
    );
}

#[test]
fn an_error_in_the_list_of_peers_names_its_source() {
    let mut flags = vec!["--id=1", "--data=d", "--peers=1=h:1,1=h:2"];
    let wrong = |flags: &[&str]| {
        let read = parse_args(flags).read_sources(Config::without_id(), |_| None);
        read.unwrap_err().to_string()
    };
    let twice = wrong(&flags);
    assert_eq!(twice, "--peers: node 1 is listed twice, at h:1 and at h:2");
    flags[2] = "--peers=2=h:1";
    assert_eq!(
        wrong(&flags),
        "--id: node 1 is not in its own list of peers (2)"
    );
    flags[2] = "--peers=1";
    assert!(wrong(&flags).starts_with("--peers: item 1 (\"1\"): it has no '='"));
    let file = temp_config_file("id = 1\ndata = \"d\"\n[peers]\n1 = \"h:1\"\nx = \"h:2\"\n");
    let config = format!("--config={}", file.path().display());
    let in_table = wrong(&[&config]);
    assert!(
        in_table.contains(":3: item 2 (\"x=h:2\"): its id"),
        "{in_table}"
    );
}

#[test]
fn tls_needs_three_files_and_the_error_names_the_missing_one() {
    let flags = [
        "--tls-ca=ca.pem",
        "--tls-cert=1.pem",
        "--tls-key=1.key",
        "--tls-names=2=two.example",
    ];
    let config = read_config(&flags, &[], None).unwrap();
    let (files, names) = config.validate_tls().unwrap().unwrap();
    assert_eq!(
        (files.ca, files.cert, files.key),
        ("ca.pem".into(), "1.pem".into(), "1.key".into())
    );
    assert_eq!(names.len(), 1);

    assert!(
        read_config(&[], &[], None)
            .unwrap()
            .validate_tls()
            .unwrap()
            .is_none()
    );

    let incomplete = "tls_ca is given, but tls_key is not: TLS needs tls_ca, tls_cert and tls_key";
    assert_eq!(
        config_error_text(&flags[..2], &[], None),
        format!("--tls-ca: {incomplete}")
    );
    let message = config_error_text(&[], &[("RAFT_TLS_KEY", "1.key")], None);
    assert!(
        message.starts_with("RAFT_TLS_KEY: tls_key is given, but tls_ca is not"),
        "{message}"
    );

    let message = config_error_text(&["--tls-names=1=10.0.0.1"], &[], None);
    assert_eq!(
        message,
        "--tls-names: the TLS name of node 1, \"10.0.0.1\", is not a valid DNS name"
    );
}

#[test]
fn two_nodes_cannot_have_the_same_tls_name() {
    let twice = ["--tls-names=1=a.example,2=a.example"];
    assert_eq!(
        config_error_text(&twice, &[], None),
        "--tls-names: nodes 1 and 2 have the same TLS name, a.example: each node needs its own"
    );
    let usual = ["--tls-names=1=node-2"];
    assert_eq!(
        config_error_text(&usual, &[], None),
        "--tls-names: nodes 1 and 2 have the same TLS name, node-2: each node needs its own"
    );
    let swapped = ["--tls-names=1=node-2,2=node-1"];
    assert!(read_config(&swapped, &[], None).is_ok());
}

#[test]
fn the_cluster_secret_comes_from_a_file_or_from_its_variable() {
    use raft_net::ClusterSecret::{File, Text};

    const SECRET: &str = "9f2c41d07be35a86c1f4e0d29b7a6358";
    let variable = ("RAFT_CLUSTER_SECRET", SECRET);
    let settings = temp_config_file("cluster_secret_file = 'in-settings'");
    let settings = Some(settings.path());
    let secret = |flags: &[&str], variables: &[(&str, &str)], file| {
        read_config(flags, variables, file)
            .unwrap()
            .cluster_secret
            .unwrap()
    };

    assert_eq!(secret(&[], &[], settings), File("in-settings".into()));
    assert_eq!(secret(&[], &[variable], settings), Text(SECRET.into()));
    let flag = "--cluster-secret-file=in-flag";
    assert_eq!(
        secret(&[flag], &[variable], settings),
        File("in-flag".into())
    );

    let key = temp_config_file(&format!("cluster_secret = '{SECRET}'"));
    let unexpandable = format!("${SECRET}");
    let path = key.path().to_str().unwrap();
    let missing_path = format!("{path}-that-is-not-mounted/key");
    for (variables, file, reason) in [
        (
            &[variable, ("RAFT_CLUSTER_SECRET_FILE", "a")][..],
            None,
            "give only one",
        ),
        (
            &[("RAFT_CLUSTER_SECRET", &SECRET[..31])],
            None,
            "RAFT_CLUSTER_SECRET: the secret in line 1 has fewer",
        ),
        (
            &[("RAFT_CLUSTER_SECRET", path)],
            None,
            "set RAFT_CLUSTER_SECRET_FILE instead",
        ),
        (
            &[("RAFT_CLUSTER_SECRET", &missing_path)],
            None,
            "set RAFT_CLUSTER_SECRET_FILE instead",
        ),
        (
            &[("RAFT_CLUSTER_SECRET_FILE", &unexpandable)],
            None,
            "cannot expand the path",
        ),
        (&[], Some(key.path()), "did you mean cluster_secret_file"),
    ] {
        let error = read_config(&[], variables, file).unwrap_err().to_string();
        assert!(
            error.contains(reason) && !error.contains(&SECRET[..31]),
            "{error}"
        );
    }
}

#[test]
fn insecure_can_be_turned_on_by_flag_variable_or_file() {
    let insecure = |flags: &[&str], variables: &[(&str, &str)], file| {
        read_config(flags, variables, file).unwrap().insecure
    };
    let file = temp_config_file("insecure = true");
    let path = Some(file.path());
    assert!(!insecure(&[], &[], None));
    assert!(insecure(&["--insecure"], &[], None) && insecure(&["--insecure=on"], &[], None));
    assert!(insecure(&[], &[("RAFT_INSECURE", "on")], None) && insecure(&[], &[], path));
    assert!(!insecure(
        &["--insecure=off"],
        &[("RAFT_INSECURE", "on")],
        path
    ));
}

#[test]
fn the_error_for_an_unknown_key_names_file_and_line() {
    let unknown = temp_config_file("id = 1\n\nsesion_timeout = \"10s\"\n");
    let message = config_error_text(&[], &[], Some(unknown.path()));
    assert!(
        message
            .ends_with(":3: there is no setting \"sesion_timeout\": did you mean session_timeout?"),
        "{message}"
    );

    // `config`, the path of the configuration file, is not a valid key either.
    let nested = temp_config_file("config = \"other.toml\"");
    let message = config_error_text(&[], &[], Some(nested.path()));
    assert!(
        message.contains(":1: there is no setting \"config\": --help lists the settings"),
        "{message}"
    );

    let broken = temp_config_file("id = 1\nid = 2\n");
    let message = config_error_text(&[], &[], Some(broken.path()));
    assert!(
        message.contains(":2: ") && message.contains("duplicate"),
        "{message}"
    );

    let broken = temp_config_file("id = 1\n\ndata = [\n");
    assert!(
        config_error_text(&[], &[], Some(broken.path())).contains(":"),
        "{message}"
    );
}

#[test]
fn the_error_for_a_missing_setting_names_all_three_sources() {
    let missing = |flags: &[&str]| {
        let read = parse_args(flags).read_sources(Config::without_id(), |_| None);
        read.unwrap_err().to_string()
    };
    let expected = "id is not set: give --id, RAFT_ID, or id in the file that --config names. To create or join a cluster \
                    without a list of peers, give --at instead";
    assert_eq!(missing(&[]), expected);
    assert!(
        missing(&REQUIRED_FLAGS[..1]).starts_with("peers is not set: give --peers, RAFT_PEERS")
    );
    assert!(missing(&REQUIRED_FLAGS[..2]).starts_with("data is not set: give --data, RAFT_DATA"));
    assert_eq!(
        missing(&["--id=0", REQUIRED_FLAGS[1], REQUIRED_FLAGS[2]]),
        "--id: node 0 is not in its own list of peers (1, 2)"
    );
}

#[test]
fn the_error_for_an_unreadable_file_names_the_setting_with_its_path() {
    let nowhere = Path::new("/nonexistent/raft.toml");
    let by_flag = config_error_text(&[], &[], Some(nowhere));
    let expected = "--config: cannot read /nonexistent/raft.toml: No such file";
    assert!(by_flag.starts_with(expected), "{by_flag}");
    let by_variable = config_error_text(&[], &[("RAFT_CONFIG", "/nonexistent/raft.toml")], None);
    assert!(
        by_variable.starts_with("RAFT_CONFIG: cannot read"),
        "{by_variable}"
    );
}

#[test]
fn a_file_must_be_a_small_text() {
    let text = "\u{feff}session_timeout = \"11s\"\n";
    let file = temp_config_file("");
    let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(file.path(), utf_16).unwrap();
    let config = read_config(&[], &[], Some(file.path())).unwrap();
    assert_eq!(config.session_timeout, Duration::from_secs(11));

    let path = file.path().display();
    for (content, cause) in [
        (b"\n# Stra\xdfe".to_vec(), "line 2 is not plain text"),
        (vec![b'\n'; 2 << 20], "it is larger than 1 MiB"),
    ] {
        std::fs::write(file.path(), content).unwrap();
        let message = config_error_text(&[], &[], Some(file.path()));
        let expected = format!("--config: cannot read {path}: {cause}");
        assert!(message.starts_with(&expected), "{message}");
    }
}

/// The error for a wildcard address suggests flags, and those flags must give a valid configuration.
#[test]
fn the_error_for_a_wildcard_address_suggests_flags() {
    let started = |flags: &[&str]| parse_args(flags).read_sources(Config::without_id(), |_| None);
    let message = started(&["--at=0.0.0.0:7001", "--data=d"])
        .unwrap_err()
        .to_string();
    assert_eq!(
        message,
        "--at: the address of this node, \"0.0.0.0:7001\", means all interfaces of a host, so other nodes cannot connect to it: \
         give the address at which they reach this host, for example --at 10.0.0.2:7001, and add --listen 0.0.0.0:7001 to \
         listen on all interfaces"
    );
    let advised = [
        "--at",
        "10.0.0.2:7001",
        "--listen",
        "0.0.0.0:7001",
        "--data=d",
    ];
    let config = started(&advised).unwrap();
    assert_eq!(
        config.advertised_address().as_deref(),
        Some("10.0.0.2:7001")
    );
    assert_eq!(config.listen.as_deref(), Some("0.0.0.0:7001"));
}

#[test]
fn the_error_for_an_invalid_id_names_its_flag() {
    let started = |flags: &[&str]| parse_args(flags).read_sources(Config::without_id(), |_| None);
    let error = started(&["--id=0", "--at=127.0.0.1:7001", "--data=d"]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "--id: 0 is not a valid node id: ids start at 1"
    );
}

#[test]
fn only_variables_that_set_nothing_are_unknown() {
    let environment = [
        ("RAFT_JOINS", "off"),
        ("RAFT_ACCEPT_JOINS", "off"),
        ("RAFT_CONFIG", "raft.toml"),
        ("RAFT_CLUSTER_SECRET", "secret"),
        ("RAFT_HTTP_TOKENS", "this program has no HTTP server"),
        ("RAFT_EMPTY", ""),
        ("RAFTCTL_NODE", "http://localhost"),
    ];
    let environment = environment.map(|(name, value)| (name.into(), value.into()));

    let unknown = parse_args(&[]).find_unknown_variables(environment);
    assert_eq!(unknown, ["RAFT_HTTP_TOKENS", "RAFT_JOINS"]);
}

#[test]
fn the_error_for_a_misspelled_key_suggests_the_setting() {
    for (line, setting) in [
        ("heartbeat-interval = 1", "heartbeat_interval"),
        ("--heartbeat-interval = 1", "heartbeat_interval"),
        ("heartbeatInterval = 1", "heartbeat_interval"),
        ("heartbeat = 1", "heartbeat_interval"),
        ("RAFT_DATA = 1", "data"),
        ("data_dir = 1", "data"),
        ("data-folder = 1", "data"),
        ("node_id = 1", "id"),
        ("lease_reads = 1", "lease_clock_drift"),
        ("election_timeout = 1", "election_timeout_min"),
        ("min_election_timeout = 1", "election_timeout_min"),
        ("command-bytes-max = 1", "max_command_bytes"),
        ("[peer]", "peers"),
        ("[tls]", "tls_ca"),
    ] {
        let message = config_error_text(&[], &[], Some(temp_config_file(line).path()));
        let expected = format!(": did you mean {setting}?");
        assert!(message.ends_with(&expected), "{line}: {message}");
    }
}

#[test]
fn the_error_for_a_setting_after_a_toml_table_says_where_to_move_it() {
    for (table, key, value, setting) in [
        ("peers", "data", "'d'", "data"),
        ("peers", "at", "'h:1'", "at"),
        ("peers", "insecure", "true", "insecure"),
        ("peers", "data_dir", "'d'", "data"),
        ("tls_names", "id", "1", "id"),
    ] {
        let file = temp_config_file(&format!("[{table}]\n1 = 'h:1'\n{key} = {value}"));
        let message = config_error_text(&[], &[], Some(file.path()));
        let expected = format!(
            ":3: {key} is below [{table}], which contains only nodes: set {setting} above that line"
        );
        assert!(message.ends_with(&expected), "{message}");
    }
}

#[test]
fn a_tilde_expands_to_the_home_folder_in_every_path() {
    let home = std::env::home_dir().unwrap();
    let file = temp_config_file("at = 'h:1'\ndata = '~/chat'\ntls_ca = '~/ca'");
    let config = format!("--config={}", file.path().display());
    let variables = |name: &str| (name == "RAFT_TLS_KEY").then(|| "~/key".into());
    let config =
        parse_args(&[&config, "--tls-cert=~/cert"]).read_sources(Config::without_id(), variables);
    let config = config.unwrap();
    assert!(matches!(&config.store, Store::Folder(dir) if *dir == home.join("chat")));
    assert_eq!(
        [config.tls_ca, config.tls_cert, config.tls_key],
        ["ca", "cert", "key"].map(|name| Some(home.join(name)))
    );
    let message = config_error_text(&[], &[], Some(Path::new("~")));
    assert!(message.contains("Is a directory"), "{message}");
    for path in ["~ada/chat", "$HOME/chat", "${HOME}/chat"] {
        let message = config_error_text(&[], &[("RAFT_TLS_CA", path)], None);
        assert!(
            message.starts_with("RAFT_TLS_CA: cannot expand"),
            "{message}"
        );
    }
    for path in ["./~/chat", "a/~", "/data/$1"] {
        assert_eq!(text::parse_path(path), Ok(path.into()));
    }
}

#[cfg(unix)]
#[test]
fn a_new_data_folder_with_a_control_character_is_refused() {
    let parent = tempfile::tempdir().unwrap();
    let read = |quote: char| {
        let parent = parent.path().display();
        let file = temp_config_file(&format!("data = {quote}{parent}/data\\new\\test/1{quote}"));
        let config = format!("--config={}", file.path().display());
        parse_args(&["--id=1", "--peers=1=h:1", &config])
            .read_sources(Config::without_id(), |_| None)
    };

    let error = read('"').unwrap_err().to_string();
    assert!(
        error.contains("single quotes") && !error.contains('\n'),
        "{error}"
    );
    read('\'').unwrap();

    // A released node may already have its data there.
    std::fs::create_dir(parent.path().join("data\new\test")).unwrap();
    read('"').unwrap();
}
