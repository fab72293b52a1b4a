//! The settings that programs accept from their users. The flag and the environment variable are derived from the name.
//!
//! Invariant: every setting with a range is here, and the defaults in the help are those of [`Config`]. Tests check
//! both.

use raft_core::NodeId;
use raft_storage::StoreKind;

use super::check::words::Words;
use super::{Config, Store, text};
use crate::deprecated::old_name_of;

/// A setting that can come from a flag, an environment variable or a file.
pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) value_name: &'static str,
    /// The default in the form that users write, or empty if there is none.
    pub(super) default: &'static str,
    pub(super) help: &'static str,
    pub(super) set: fn(&mut Config, &str) -> Result<(), String>,
}

impl Setting {
    /// The name of the setting, and its old name if it was renamed.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(old_name_of(self.name))
    }
}

/// All settings. The required ones come first.
pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "id",
        value_name: "ID",
        default: "",
        help: "The id of this node, which must be one of the ids in --peers",
        set: |config, text| {
            put(
                &mut config.id,
                text::number(text).map(|id| Some(NodeId(id))),
            )
        },
    },
    Setting {
        name: "peers",
        value_name: "ID=HOST:PORT,…",
        default: "",
        help: "The ids and addresses of all nodes, including this one; the same list on every node: 1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003",
        set: |config, text| put(&mut config.peers, text::peers(text)),
    },
    Setting {
        name: "at",
        value_name: "HOST:PORT",
        default: "",
        help: "The address at which other nodes reach this one. Use it instead of --id and --peers to lead or join a cluster, or to restart a node that has done so",
        set: |config, text| put(&mut config.at, Ok(Some(text.to_owned()))),
    },
    Setting {
        name: "data",
        value_name: "DIR",
        default: "",
        help: "The data folder of this node. It is created if it does not exist. No other node may use it",
        set: |config, text| put(&mut config.store, text::path(text).map(Store::Folder)),
    },
    Setting {
        name: "store",
        value_name: "rocksdb|segments",
        default: "",
        help: "The store of a new data folder; an existing folder keeps its store. The default is rocksdb if the program includes it",
        set: |config, text| {
            let store = text.parse::<StoreKind>().map_err(|error| error.to_string());
            put(&mut config.store_kind, store.map(Some))
        },
    },
    Setting {
        name: "listen",
        value_name: "IP:PORT",
        default: "",
        help: "The address to listen on, if it differs from the one that other nodes use. 0.0.0.0:7001 listens on all interfaces",
        set: |config, text| put(&mut config.listen, Ok(Some(text.to_owned()))),
    },
    Setting {
        name: "advertise",
        value_name: "HOST:PORT",
        default: "",
        help: "The address at which other nodes reach this one, if it differs from its address in --peers",
        set: |config, text| put(&mut config.advertise, Ok(Some(text.to_owned()))),
    },
    Setting {
        name: "heartbeat_interval",
        value_name: "TIME",
        default: "100ms",
        help: "How often the leader sends heartbeats",
        set: |config, text| put(&mut config.heartbeat_interval, text::duration(text)),
    },
    Setting {
        name: "election_timeout_min",
        value_name: "TIME",
        default: "500ms",
        help: "The minimum time without a heartbeat after which a follower starts an election",
        set: |config, text| put(&mut config.election_timeout_min, text::duration(text)),
    },
    Setting {
        name: "election_timeout_max",
        value_name: "TIME",
        default: "1s",
        help: "The maximum time without a heartbeat after which a follower starts an election",
        set: |config, text| put(&mut config.election_timeout_max, text::duration(text)),
    },
    Setting {
        name: "early_campaign",
        value_name: SWITCH,
        default: "on",
        help: "Start an election at once when the leader's process has died, instead of waiting for the election timeout",
        set: |config, text| put(&mut config.early_campaign, text::on_or_off(text)),
    },
    Setting {
        name: "sync_inline",
        value_name: SWITCH,
        default: "off",
        help: "Write the log without a separate thread. This is faster for up to 16 concurrent callers, but while the disk does not respond, the node does not respond either",
        set: |config, text| put(&mut config.sync_inline, text::on_or_off(text)),
    },
    Setting {
        name: "max_command_bytes",
        value_name: "SIZE",
        default: "1MiB",
        help: "The maximum size of a command. The smallest limit of all members applies",
        set: |config, text| put(&mut config.max_command_bytes, text::bytes_here(text)),
    },
    Setting {
        name: "max_pending_proposals",
        value_name: "COUNT",
        default: "65536",
        help: "How many proposals can wait for their outcome. Further ones fail as busy",
        set: |config, text| put(&mut config.max_pending_proposals, text::count(text)),
    },
    Setting {
        name: "max_pending_proposal_bytes",
        value_name: "SIZE",
        default: "64MiB",
        help: "How many bytes of proposals can wait for their outcome. Further ones fail as busy",
        set: |config, text| {
            put(
                &mut config.max_pending_proposal_bytes,
                text::bytes_here(text),
            )
        },
    },
    Setting {
        name: "propose_timeout",
        value_name: "TIME",
        default: "10s",
        help: "How long a proposal waits for its outcome, unless the caller sets another timeout",
        set: |config, text| put(&mut config.propose_timeout, text::duration(text)),
    },
    Setting {
        name: "session_timeout",
        value_name: "TIME",
        default: "1h",
        help: "The time after which the cluster removes an idle session",
        set: |config, text| put(&mut config.session_timeout, text::duration(text)),
    },
    Setting {
        name: "snapshot_every_entries",
        value_name: "COUNT",
        default: "100000",
        help: "Take a snapshot after this many entries. 0 turns this threshold off",
        set: |config, text| put(&mut config.snapshots.every_entries, text::number(text)),
    },
    Setting {
        name: "snapshot_every_bytes",
        value_name: "SIZE",
        default: "256MiB",
        help: "Take a snapshot after this many bytes of entries. 0 turns this threshold off",
        set: |config, text| put(&mut config.snapshots.every_bytes, text::bytes(text)),
    },
    Setting {
        name: "snapshot_margin_entries",
        value_name: "COUNT",
        default: "10000",
        help: "How many entries before the snapshot stay in the log, so that a node that was offline briefly does not need the snapshot",
        set: |config, text| put(&mut config.snapshots.margin_entries, text::number(text)),
    },
    Setting {
        name: "retention_entries",
        value_name: "COUNT|off",
        default: "off",
        help: "About how many entries the log keeps, for programs without a state machine. off keeps all of them",
        set: |config, text| put(&mut config.retention, text::or_off(text, text::number)),
    },
    Setting {
        name: "lease_clock_drift",
        value_name: "TIME|off",
        default: "off",
        help: "Answer linearizable reads by lease. The value is how far two clocks can drift apart within an election timeout; use a fifth of --election-timeout-min, on all nodes or none. Unsafe on virtual machines that can be paused",
        set: |config, text| put(&mut config.lease_reads, text::or_off(text, text::duration)),
    },
    Setting {
        name: "max_unapplied_bytes",
        value_name: "SIZE",
        default: "64MiB",
        help: "How many bytes of committed entries can wait for the state machine. While the leader exceeds this, proposals fail as busy",
        set: |config, text| put(&mut config.max_unapplied_bytes, text::bytes_here(text)),
    },
    Setting {
        name: "max_snapshot_bytes_per_second",
        value_name: "SIZE|off",
        default: "32MiB",
        help: "How many bytes of snapshots this node sends per second, to all other nodes together. off sets no limit",
        set: |config, text| {
            put(
                &mut config.max_snapshot_bytes_per_second,
                text::or_off(text, text::bytes),
            )
        },
    },
    Setting {
        name: "tls_ca",
        value_name: "FILE",
        default: "",
        help: "Use TLS between the nodes. The file contains the trusted CAs (PEM), the same on every node. Needs --tls-cert and --tls-key",
        set: |config, text| put(&mut config.tls.ca, text::path(text).map(Some)),
    },
    Setting {
        name: "tls_cert",
        value_name: "FILE",
        default: "",
        help: "The certificate of this node (PEM), for the DNS name node-ID or the one in --tls-names. A changed file is loaded while the node runs",
        set: |config, text| put(&mut config.tls.cert, text::path(text).map(Some)),
    },
    Setting {
        name: "tls_key",
        value_name: "FILE",
        default: "",
        help: "The private key of the certificate (PEM). The node refuses a key that every user of the host can read",
        set: |config, text| put(&mut config.tls.key, text::path(text).map(Some)),
    },
    Setting {
        name: "tls_names",
        value_name: "ID=NAME,…",
        default: "",
        help: "The DNS names in the certificates of the nodes, where they differ from node-ID; the same on every node",
        set: |config, text| put(&mut config.tls_names, text::names(text)),
    },
    Setting {
        name: "own_tls_name",
        value_name: "NAME",
        default: "",
        help: "When the node joins: the DNS name in its certificate, if it differs from node-ID",
        set: |config, text| put(&mut config.own_tls_name, Ok(Some(text.to_owned()))),
    },
    Setting {
        name: "learner",
        value_name: SWITCH,
        default: "off",
        help: "When the node joins: stay a learner, which receives the log but never votes",
        set: |config, text| put(&mut config.learner, text::on_or_off(text)),
    },
    Setting {
        name: "replacing",
        value_name: "ID",
        default: "",
        help: "When the node joins: replace this member, which is lost",
        set: |config, text| {
            put(
                &mut config.replacing,
                text::number(text).map(|id| Some(NodeId(id))),
            )
        },
    },
    Setting {
        name: "accept_joins",
        value_name: SWITCH,
        default: "on",
        help: "Let new nodes join while this node leads",
        set: |config, text| put(&mut config.accept_joins, text::on_or_off(text)),
    },
    Setting {
        name: "join_timeout",
        value_name: "TIME",
        default: "60s",
        help: "When the node joins: how long it tries",
        set: |config, text| put(&mut config.join_timeout, text::duration(text)),
    },
    Setting {
        name: "pending_member_timeout",
        value_name: "TIME",
        default: "10min",
        help: "The time after which the leader removes an admitted node that has not connected",
        set: |config, text| put(&mut config.pending_member_timeout, text::duration(text)),
    },
    Setting {
        name: "automatic_upgrade",
        value_name: SWITCH,
        default: "on",
        help: "Switch the cluster to a newer version as soon as all members support it. With off, nodes can still return to the older program",
        set: |config, text| put(&mut config.automatic_upgrade, text::on_or_off(text)),
    },
    Setting {
        name: "insecure",
        value_name: SWITCH,
        default: "off",
        help: "Listen beyond loopback without TLS, which is safe only if everybody in the network is trusted",
        set: |config, text| put(&mut config.insecure, text::on_or_off(text)),
    },
];

/// The value name of a setting that a flag without a value turns on.
pub(super) const SWITCH: &str = "on|off";

/// The setting that `key` most probably stands for, if any is similar.
pub(super) fn similar(key: &str) -> Option<&'static str> {
    let key = key.to_lowercase().replace('-', "_");
    let key = key.trim_start_matches('_').trim_start_matches("raft_");
    let mut best = (0.85, None);
    for setting in SETTINGS {
        for name in setting.names() {
            // Words in another order or with others around them, as in `node_id`, or the same topic, as in `lease_reads`.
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

/// Stores a parsed value, or returns the error.
fn put<T>(to: &mut T, read: Result<T, String>) -> Result<(), String> {
    *to = read?;
    Ok(())
}

/// The flag of a setting, without the dashes in front, in the form that this program uses.
pub(super) fn flag(name: &str) -> String {
    format!("{}{}", Words::flag_prefix(), name.replace('_', "-"))
}

/// The environment variable of a setting.
pub(super) fn variable(name: &str) -> String {
    format!("RAFT_{}", name.to_uppercase())
}
