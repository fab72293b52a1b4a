use raft_net::{AddressProblem, ListenError, LookupError};

use super::*;
use crate::SnapshotPolicy;
use crate::config::TICK;

fn valid_config() -> Config {
    Config::new(NodeId(1)).peers([(NodeId(1), "h:1"), (NodeId(2), "h:2")])
}

/// Returns the first setting whose value is outside its range.
fn setting_out_of_range(config: &Config) -> Option<&'static str> {
    match config.validate() {
        Ok(_) => None,
        Err(ConfigError::OutOfRange { setting, why, .. }) => {
            assert!(!why.is_empty());
            Some(setting)
        }
        Err(error) => panic!("{error}"),
    }
}

const MILLISECOND: Duration = Duration::from_millis(1);
const DAY: Duration = Duration::from_hours(24);
const NANOSECOND: Duration = Duration::from_nanos(1);

#[test]
fn the_defaults_are_safe_for_production() {
    let config = valid_config();
    assert_eq!(setting_out_of_range(&config), None);
    assert_eq!(config.session_timeout, Duration::from_hours(1));
    assert_eq!(
        config.snapshots,
        SnapshotPolicy {
            every_entries: 100_000,
            every_bytes: 256 << 20,
            margin_entries: 10_000
        }
    );
    assert_eq!(
        (
            config.retention,
            config.lease_reads,
            config.max_snapshot_bytes_per_second
        ),
        (None, None, BackgroundRate::Auto)
    );
    assert_eq!(config.max_unapplied_bytes, 64 << 20);
    assert_eq!(
        config
            .to_core_config(NodeId(1), [NodeId(1)])
            .lease_drift_ticks,
        None
    );
}

/// Checks the minimum and the maximum of each range, and the values just outside it.
#[test]
fn ranges_accept_their_limits_and_reject_values_outside() {
    type Setter<T> = fn(Config, T) -> Config;
    fn check_limits<T: Copy + std::fmt::Debug>(
        name: &str,
        set: Setter<T>,
        below: Option<T>,
        min: T,
        max: T,
        above: T,
    ) {
        for limit in [min, max] {
            assert_eq!(
                setting_out_of_range(&set(valid_config(), limit)),
                None,
                "{name} {limit:?}"
            );
        }

        for beyond in below.into_iter().chain([above]) {
            assert_eq!(
                setting_out_of_range(&set(valid_config(), beyond)),
                Some(name),
                "{beyond:?}"
            );
        }
    }

    // The heartbeat interval must stay below the election timeout, so both are set together.
    let beat: Setter<Duration> = |config, beat| {
        let wait = (beat + 10 * MILLISECOND).min(DAY - TICK);
        config
            .heartbeat_interval(beat)
            .election_timeout(wait, wait + TICK)
    };
    check_limits(
        "heartbeat_interval",
        beat,
        Some(10 * MILLISECOND - NANOSECOND),
        10 * MILLISECOND,
        DAY - 20 * MILLISECOND,
        DAY + NANOSECOND,
    );

    let shortest: Setter<Duration> =
        |config, min| config.election_timeout(min, (min + TICK).min(DAY));
    check_limits(
        "election_timeout_min",
        shortest,
        Some(110 * MILLISECOND - NANOSECOND),
        110 * MILLISECOND,
        DAY - 10 * MILLISECOND,
        DAY + NANOSECOND,
    );

    let longest: Setter<Duration> = |config, max| config.election_timeout(500 * MILLISECOND, max);
    check_limits(
        "election_timeout_max",
        longest,
        Some(510 * MILLISECOND - NANOSECOND),
        510 * MILLISECOND,
        DAY,
        DAY + NANOSECOND,
    );

    let command: Setter<usize> = Config::max_command_bytes;
    check_limits(
        "max_command_bytes",
        command,
        Some(0),
        1,
        4 << 20,
        (4 << 20) + 1,
    );

    let count: Setter<usize> = |config, count| config.max_pending_proposals(count, 64 << 20);
    check_limits(
        "max_pending_proposals",
        count,
        Some(0),
        1,
        1 << 24,
        (1 << 24) + 1,
    );

    let bytes: Setter<usize> = |config, bytes| config.max_pending_proposals(1, bytes);
    check_limits(
        "max_pending_proposal_bytes",
        bytes,
        Some((1 << 20) - 1),
        1 << 20,
        1 << 40,
        (1 << 40) + 1,
    );

    let wait: Setter<Duration> = Config::propose_timeout;
    check_limits(
        "propose_timeout",
        wait,
        Some(MILLISECOND - NANOSECOND),
        MILLISECOND,
        DAY,
        DAY + NANOSECOND,
    );

    let session: Setter<Duration> = Config::session_timeout;
    let least = 10_000 * MILLISECOND;
    let most = 30 * DAY;
    check_limits(
        "session_timeout",
        session,
        Some(least - NANOSECOND),
        least,
        most,
        most + NANOSECOND,
    );

    let entries: Setter<u64> = |config, every_entries| {
        config.snapshots(SnapshotPolicy {
            every_entries,
            ..SnapshotPolicy::default()
        })
    };
    check_limits(
        "snapshot_every_entries",
        entries,
        None,
        0,
        1 << 40,
        (1 << 40) + 1,
    );

    let size: Setter<u64> = |config, every_bytes| {
        config.snapshots(SnapshotPolicy {
            every_bytes,
            ..SnapshotPolicy::default()
        })
    };
    check_limits(
        "snapshot_every_bytes",
        size,
        None,
        0,
        1 << 40,
        (1 << 40) + 1,
    );

    let margin: Setter<u64> = |config, margin_entries| {
        config.snapshots(SnapshotPolicy {
            margin_entries,
            ..SnapshotPolicy::default()
        })
    };
    check_limits(
        "snapshot_margin_entries",
        margin,
        None,
        0,
        1 << 40,
        (1 << 40) + 1,
    );

    let kept: Setter<u64> = |config, entries| config.retention(entries);
    check_limits(
        "retention_entries",
        kept,
        Some(0),
        1,
        1 << 40,
        (1 << 40) + 1,
    );

    let behind: Setter<usize> = Config::max_unapplied_bytes;
    check_limits(
        "max_unapplied_bytes",
        behind,
        Some((1 << 20) - 1),
        1 << 20,
        1 << 40,
        (1 << 40) + 1,
    );

    let rate: Setter<u64> = |config, rate| config.max_snapshot_bytes_per_second(rate);
    check_limits(
        "max_snapshot_bytes_per_second",
        rate,
        Some((64 << 10) - 1),
        64 << 10,
        1 << 40,
        (1 << 40) + 1,
    );

    let drift: Setter<Duration> = |config, drift| config.lease_reads(drift);
    check_limits(
        "lease_clock_drift",
        drift,
        Some(MILLISECOND - NANOSECOND),
        MILLISECOND,
        480 * MILLISECOND,
        480 * MILLISECOND + NANOSECOND,
    );
}

/// `Config` accepts exactly the values that `raft-core` accepts.
#[test]
fn the_clock_drift_limit_matches_raft_core() {
    for ms in [1, 10, 11, 480, 481, 490, 500] {
        let config = valid_config().lease_reads(ms * MILLISECOND);
        let core = raft_core::Raft::new(
            config.to_core_config(NodeId(1), [NodeId(1)]),
            raft_core::Recovered::default(),
        );
        assert_eq!(config.validate().is_ok(), core.is_ok(), "{ms} ms");
    }
    let ticks = |drift| {
        valid_config()
            .lease_reads(drift)
            .to_core_config(NodeId(1), [NodeId(1)])
            .lease_drift_ticks
    };
    assert_eq!(ticks(10 * MILLISECOND), Some(1));
    assert_eq!(
        ticks(10 * MILLISECOND + NANOSECOND),
        Some(2),
        "rounded up: no lease is longer than was meant"
    );
}

#[test]
fn a_timeout_too_short_for_leases_is_reported_as_a_clock_drift_error() {
    let config = valid_config()
        .heartbeat_interval(10 * MILLISECOND)
        .election_timeout(20 * MILLISECOND, 30 * MILLISECOND);
    assert_eq!(setting_out_of_range(&config), None);
    assert_eq!(
        setting_out_of_range(&config.lease_reads(MILLISECOND)),
        Some("lease_clock_drift")
    );
}

#[test]
fn an_error_names_the_value_the_range_and_the_reason() {
    let error = valid_config()
        .session_timeout(Duration::from_secs(5))
        .validate()
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "session_timeout is 5s, but must be from 10s to 30d: a session must survive a change of the leader, \
         and must expire at some time"
    );
    let error = valid_config()
        .max_snapshot_bytes_per_second(1000)
        .validate()
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with(
            "max_snapshot_bytes_per_second is 1000B, but must be from 64KiB to 1TiB: "
        ),
        "{error}"
    );
}

#[test]
fn addresses_require_a_host_and_a_port() {
    for address in ["h", "h:", ":1", "h:0", "h:65536", ""] {
        let config = Config::new(NodeId(1)).peers([(NodeId(1), address)]);
        assert!(
            matches!(config.validate(), Err(ConfigError::Address { .. })),
            "{address:?}"
        );
        let config = Config::new(NodeId(1)).peers([(NodeId(1), "h:1")]);
        assert!(
            matches!(
                config.advertise(address).validate(),
                Err(ConfigError::OwnAddress { .. })
            ),
            "{address:?}"
        );
    }
}

#[test]
fn tls_rejects_in_process_addresses() {
    let inside = valid_config().listen("memory/test:1");
    assert_eq!(setting_out_of_range(&inside), None);
    let secured = |config: Config| config.tls("ca", "cert", "key").validate();
    let expected = ConfigError::TlsWithinProcess {
        address: "memory/test:1".into(),
    };
    assert_eq!(secured(inside), Err(expected.clone()));
    let peers = [(NodeId(1), "memory/test:1")];
    assert_eq!(secured(Config::new(NodeId(1)).peers(peers)), Err(expected));
    assert!(secured(valid_config()).is_ok());
}

/// An address that other nodes cannot connect to is refused in every setting that announces an address.
#[test]
fn wildcard_addresses_are_rejected_as_node_addresses() {
    for address in ["0.0.0.0:7001", "[::]:7001"] {
        let result = Config::at(address).validate();
        assert!(
            matches!(result, Err(ConfigError::OwnAddress { setting: "at", .. })),
            "{result:?}"
        );

        let result = valid_config().advertise(address).validate();
        let is_advertised = matches!(
            result,
            Err(ConfigError::OwnAddress {
                setting: "advertise",
                ..
            })
        );
        assert!(is_advertised, "{result:?}");

        for listed in [NodeId(1), NodeId(2)] {
            let other = NodeId(3 - listed.0);
            let config = Config::new(NodeId(1)).peers([(listed, address), (other, "h:1")]);
            let expected = ConfigError::Address {
                id: listed,
                address: address.into(),
            };
            assert_eq!(config.validate(), Err(expected));
        }

        // If a different address is advertised, the wildcard address only determines where the node listens.
        assert!(Config::at(address).advertise("h:1").validate().is_ok());
        let listed = Config::new(NodeId(1)).peers([(NodeId(1), address)]);
        assert!(listed.advertise("h:1").validate().is_ok());
        assert!(Config::at("h:1").listen(address).validate().is_ok());
    }
}

/// The configuration that the error suggests must be valid.
#[test]
fn the_error_for_an_unspecified_address_suggests_a_valid_one() {
    let methods = SettingSyntax::ConfigMethods.own_address_error("at", "0.0.0.0:7001");
    assert!(
        methods.contains(
            "for example Config::at(\"10.0.0.2:7001\"), and add Config::listen(\"0.0.0.0:7001\")"
        ),
        "{methods}"
    );
    assert!(
        Config::at("10.0.0.2:7001")
            .listen("0.0.0.0:7001")
            .validate()
            .is_ok()
    );

    let flags = SettingSyntax::CommandLineFlags.own_address_error("at", "[::]:7001");
    assert!(
        flags.contains("for example --at 10.0.0.2:7001, and add --listen [::]:7001"),
        "{flags}"
    );

    let listed = SettingSyntax::CommandLineFlags.listed_address_error(NodeId(1), "0.0.0.0:7001");
    assert!(
        listed.contains("for example 10.0.0.2:7001, and start node 1 with --listen 0.0.0.0:7001"),
        "{listed}"
    );

    let url = SettingSyntax::ConfigMethods.own_address_error("at", "http://node-1:7001");
    assert_eq!(
        url,
        "the address of this node, \"http://node-1:7001\", is a URL: write node-1:7001"
    );
    assert!(Config::at("node-1:7001").validate().is_ok());
}

#[test]
fn errors_mention_flags_only_if_the_application_uses_flags() {
    let address = ([0, 0, 0, 0], 7001).into();
    let methods = SettingSyntax::ConfigMethods.insecure_address_error(address);
    // That flag belongs to another program.
    let methods = methods.replace("raftctl secret --out", "");
    assert!(
        methods.contains("Config::tls") && !methods.contains("--"),
        "{methods}"
    );
    let flags = SettingSyntax::CommandLineFlags.insecure_address_error(address);
    assert!(
        flags.contains("--insecure") && !flags.contains("Config"),
        "{flags}"
    );
}

#[test]
fn a_node_without_a_cluster_names_the_setting_that_starts_one() {
    let methods = SettingSyntax::ConfigMethods.no_cluster_error();
    assert!(
        methods.contains("`Config::lead`") && !methods.contains("--"),
        "{methods}"
    );
    let flags = SettingSyntax::CommandLineFlags.no_cluster_error();
    for flag in ["cluster-start lead`", "cluster-start join=HOST:PORT`"] {
        assert!(flags.contains(flag) && !flags.contains("Config"), "{flags}");
    }
}

/// A node cannot look up its own name if the name is published only after the node has started.
#[test]
fn an_unresolved_host_name_error_suggests_listening_on_all_interfaces() {
    let error = |lookup: LookupError| ListenError::Bind {
        address: "pod-0.raft:7001".into(),
        source: lookup.into(),
    };
    let unknown = error(LookupError::Unknown {
        host: "pod-0.raft".into(),
        why: "Name or service not known".into(),
    });
    assert_eq!(
        SettingSyntax::CommandLineFlags
            .add_listen_advice(unknown)
            .to_string(),
        "cannot listen on pod-0.raft:7001: cannot look up the host name pod-0.raft: Name or service not known. If the name is \
         published only after the node has started, as in Kubernetes, add --listen 0.0.0.0:7001"
    );
    let template = || error(LookupError::Address(AddressProblem::Placeholder));
    let result = SettingSyntax::CommandLineFlags
        .add_listen_advice(template())
        .to_string();
    assert_eq!(result, template().to_string());
}
