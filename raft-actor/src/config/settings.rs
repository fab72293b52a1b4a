//! The table of all settings.
//!
//! To add a setting, add a row here and a method in `methods`, and read the field where it is needed. The manual lists
//! the same settings, and a test prints the line that you need to add to the manual. A row has these parts:
//!
//! - `field: Type = default`: the field of [`Config`]. The key in the file, the flag and the environment variable are
//!   named after it, unless `as "name"` follows the field. `field.part` refers to a part of an existing field.
//! - `flag`: the placeholder for the value in `--help`, the parser, and the default as users write it. A test checks
//!   that this is the default of the field.
//! - `help`: the description in `--help` and in the manual.
//! - `range` (optional): the unit, the minimum and the maximum, and the reason that the error gives.
//!
//! Invariant: if a range depends on another setting, that setting comes first, so that the first error is the cause of
//! the others.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use actix::ArbiterHandle;
use raft_core::NodeId;
use raft_net::ClusterSecret;
use raft_storage::StoreKind;

#[cfg(feature = "cli")]
use super::args::{ON_OFF_PLACEHOLDER, Setting, parse_into};
use super::check::{SettingRange, SettingValue};
use super::step::StepHook;
#[cfg(feature = "cli")]
use super::text;
use super::{BackgroundRate, SnapshotPolicy, StartMode, Store, TICK};

const DAY: Duration = Duration::from_hours(24);
/// The upper limit for settings that count entries. A larger value is certainly a mistake, such as a wrong unit.
const MAX_ENTRIES_SETTING: u64 = 1 << 40;
/// The upper limit for settings in bytes or bytes per second. A larger value is certainly a mistake.
const MAX_BYTES_SETTING: u64 = 1 << 40;

/// Defines [`Config`] with its defaults and ranges, and the list `SETTINGS` for flags, variables and files.
macro_rules! settings {
    (
        $(#[$config_doc:meta])*
        pub struct Config { $($(#[$other_doc:meta])* $other:ident: $other_type:ty = $other_default:expr,)* }

        rows($config:ident):
        $($field:ident $(.$part:ident)? $(as $name:literal)? $(: $type:ty = $default:expr)? => {
            flag: $value_name:expr, $parse:expr $(, default $default_text:literal)?;
            help: $help:literal;
            $(range: $unit:ident($min:expr, $max:expr), $why:literal;)?
        })*
    ) => {
        $(#[$config_doc])*
        #[derive(Clone, Debug)]
        pub struct Config {
            $($(pub(crate) $field: $type,)?)*
            $($(#[$other_doc])* pub(crate) $other: $other_type,)*
        }

        impl Config {
            /// Returns the defaults, with neither an id nor an address.
            pub(crate) fn without_id() -> Self {
                Self { $($($field: $default,)?)* $($other: $other_default,)* }
            }

            /// Returns the current value and the range of each setting that has a range.
            pub(super) fn ranges(&self) -> Vec<SettingRange> {
                let $config = self;
                let mut ranges = Vec::new();
                $(
                    let _name = setting_name!($field $($name)?);
                    let _value = &self.$field $(.$part)?;
                    $(ranges.push(SettingRange::new(_name, *_value, SettingValue::$unit, $min, $max, $why));)?
                )*
                ranges
            }
        }

        /// All settings, in the order of `--help`.
        #[cfg(feature = "cli")]
        pub(super) const SETTINGS: &[Setting] = &[$(Setting {
            name: setting_name!($field $($name)?),
            value_name: $value_name,
            default_text: concat!($($default_text)?),
            help: $help,
            set: |config, text| parse_into(&mut config.$field $(.$part)?, text, $parse),
        }),*];
    };
}

/// Expands to a setting's name: the name after `as` if its table row has one, and otherwise the name of its field.
macro_rules! setting_name {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $name:literal) => {
        $name
    };
}

settings! {
    /// The configuration of a node.
    ///
    /// A node needs its own address, the addresses of all nodes, and a folder for its data:
    ///
    /// ```
    /// use raft_actor::Config;
    ///
    /// let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
    /// let config = Config::at(nodes[0]).cluster(nodes).data_dir("data/1");
    /// # let _ = config;
    /// ```
    ///
    /// Everything else has a default. The settings are checked when the node starts. A value outside its range is
    /// reported as [`ConfigError::OutOfRange`](crate::settings::ConfigError::OutOfRange), which contains the range.
    ///
    /// The methods are in these groups:
    ///
    /// - [Required settings](#required-settings)
    /// - [Network and TLS](#network-and-tls), for nodes on different hosts
    /// - [Members and upgrades](#members-and-upgrades)
    /// - [Log and snapshots](#log-and-snapshots)
    /// - [Timeouts and limits](#timeouts-and-limits)
    /// - [Threads](#threads)
    /// - [Alternatives](#alternatives) to the required settings
    pub struct Config {
        // These fields have no row in the table below.
        current_thread: bool = false,
        delivery_arbiter: Option<ArbiterHandle> = None,
        /// Whether a `Raft` has started an actix system for this node. It stops that system to end the node's threads.
        has_own_system: bool = false,
        /// The names of the variants or the fields of the state machine's command.
        command_names: &'static [&'static str] = &[],
        snapshots: SnapshotPolicy = SnapshotPolicy::default(),
        /// The variables that begin with `RAFT_` but set nothing. A program may have no log yet when it reads its settings.
        unknown_variables: Vec<String> = Vec::new(),
        /// A variable for the secret or the certificates that is set, but empty. The program can still supply either.
        empty_credential_variable: Option<String> = None,
        holds_upgrade: bool = false,
        /// The library version of a new cluster with a hold.
        first_library_version: u32 = crate::ledger::LIBRARY_VERSION,
        /// The addresses that were passed to `join`, or those of the listed nodes.
        join_addresses: Vec<String> = Vec::new(),
        labels: crate::message::labels::Labels = crate::message::labels::Labels::new(),
        steps: StepHook = StepHook::default(),
        /// The lower limit for the timeouts with which a stop waits for the state machine and the subscribers.
        min_stop_timeout: Duration = Duration::ZERO,
        /// How often the node wakes up without another event.
        wake_interval: Duration = TICK,
        /// For how long a node with a database keeps a full snapshot after its last use.
        snapshot_pause: Duration = Duration::from_mins(5),
    }

    // Ranges refer to other settings through `config`. The required settings come first.
    rows(config):

    at: Option<String> = None => {
        flag: "HOST:PORT", text::parse_string;
        help: "The address at which other nodes reach this one. A node needs it to create or join a cluster, and for \
               each restart after that";
    }

    // Applications have flags of their own named `cluster`, `join` or `start`, and clap panics on a duplicate.
    start_mode as "cluster_start": StartMode = StartMode::Spawn => {
        flag: "HOST:PORT,…", text::parse_start_mode;
        help: "The addresses of all nodes, at most 64, and the same list on every node. The node restarts if it has data, joins if a \
               cluster exists, and otherwise creates a cluster with the listed nodes. Needs --at. Instead of a list, \
               lead creates a cluster, and join=HOST:PORT,… only joins";
    }

    store as "data": Store = Store::NotConfigured => {
        flag: "DIR", |dir| text::parse_data_folder(dir).map(Store::Folder);
        help: "The data folder of this node. It is created if it does not exist. No other node may use it";
    }

    cluster_name: String = String::new() => {
        flag: "NAME", text::parse_string;
        help: "A name that is the same on all nodes of this cluster, and differs from that of your other clusters. A \
               node with an empty data folder creates or joins a cluster only with nodes that have its name";
    }

    first_state: Option<PathBuf> = None => {
        flag: "FILE", text::parse_path;
        help: "Existing data with which lead creates a cluster, in the format of the state machine's snapshots. A \
               member ignores it";
    }

    store_kind as "store": Option<StoreKind> = None => {
        flag: "rocksdb|segments", text::parse_store_kind;
        help: "The store of a new data folder: rocksdb or segments. The default is rocksdb if the program includes \
               it. An existing folder keeps its store";
    }

    listen: Option<String> = None => {
        flag: "IP:PORT", text::parse_string;
        help: "The address to listen on, if it differs from the one that other nodes use. 0.0.0.0:7001 listens on all \
               interfaces";
    }

    advertise: Option<String> = None => {
        flag: "HOST:PORT", text::parse_string;
        help: "The address at which other nodes reach this one, if it differs from its address in --peers";
    }

    heartbeat_interval: Duration = Duration::from_millis(100) => {
        flag: "TIME", text::parse_duration, default "100ms";
        help: "How often the leader sends heartbeats";
        range: Time(TICK, DAY), "nodes measure time in steps of 10 ms";
    }

    election_timeout_min: Duration = Duration::from_millis(500) => {
        flag: "TIME", text::parse_duration, default "500ms";
        help: "The minimum time without a heartbeat after which a follower starts an election";
        range: Time(config.heartbeat_interval.saturating_add(TICK), DAY),
            "a follower must be able to receive a heartbeat before it starts an election";
    }

    election_timeout_max: Duration = Duration::from_millis(1000) => {
        flag: "TIME", text::parse_duration, default "1s";
        help: "The maximum time without a heartbeat after which a follower starts an election";
        range: Time(config.election_timeout_min.saturating_add(TICK), DAY),
            "if all nodes waited equally long, they would start elections at the same time and split the votes";
    }

    early_campaign: bool = true => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "on";
        help: "Start an election at once when the leader's process has died, instead of waiting for the election \
               timeout";
    }

    sync_inline: bool = false => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "off";
        help: "Write the log without a separate thread. While the disk does not respond, the node does not respond either";
    }

    max_command_bytes: usize = 1 << 20 => {
        flag: "SIZE", text::parse_byte_size_usize, default "1MiB";
        help: "The maximum size of a command. The smallest limit of all members applies";
        range: Bytes(1, 4 << 20), "a command and a batch of other entries must fit into a frame of 8 MiB";
    }

    max_pending_proposals: usize = 65_536 => {
        flag: "COUNT", text::parse_count, default "65536";
        help: "How many proposals can wait for their outcome. Further ones fail as busy";
        range: Count(1, 1 << 24), "each waiting proposal needs memory";
    }

    max_pending_proposal_bytes: usize = 64 << 20 => {
        flag: "SIZE", text::parse_byte_size_usize, default "64MiB";
        help: "How many bytes of proposals can wait for their outcome. Further ones fail as busy";
        range: Bytes(config.max_command_bytes as u64, MAX_BYTES_SETTING), "the longest command must fit";
    }

    propose_timeout: Duration = Duration::from_secs(10) => {
        flag: "TIME", text::parse_duration, default "10s";
        help: "How long a proposal or a read waits for its outcome, unless the caller sets another timeout";
        range: Time(Duration::from_millis(1), DAY),
            "every proposal must end at some time, and none can be committed in less than a millisecond";
    }

    session_timeout: Duration = Duration::from_hours(1) => {
        flag: "TIME", text::parse_duration, default "1h";
        help: "The time after which the cluster removes an idle session";
        range: Time(Duration::from_secs(10), 30 * DAY),
            "a session must survive a change of the leader, and must expire at some time";
    }

    snapshots.every_entries as "snapshot_every_entries" => {
        flag: "COUNT", text::parse_number, default "100000";
        help: "Take a snapshot after this many entries. 0 turns this threshold off";
        range: Count(0, MAX_ENTRIES_SETTING), "0 turns the threshold off, and a higher one would never be reached";
    }

    snapshots.every_bytes as "snapshot_every_bytes" => {
        flag: "SIZE", text::parse_byte_size, default "256MiB";
        help: "Take a snapshot after this many bytes of entries. 0 turns this threshold off";
        range: Bytes(0, MAX_BYTES_SETTING), "0 turns the threshold off, and a higher one would never be reached";
    }

    snapshots.margin_entries as "snapshot_margin_entries" => {
        flag: "COUNT", text::parse_number, default "10000";
        help: "How many entries before the snapshot stay in the log, so that a node that was offline briefly does not \
               need the snapshot. With a database, 100 times as many stay";
        range: Count(0, MAX_ENTRIES_SETTING), "with more, the log would never be compacted";
    }

    snapshot_margin_bytes: Option<u64> = None => {
        flag: "SIZE", text::parse_byte_size;
        help: "The maximum size of the entries that --keep-log and --snapshot-margin-entries keep. The default is \
               64MiB, or 1GiB with a database, and grows with --snapshot-every-bytes";
        range: Bytes(1 << 20, MAX_BYTES_SETTING), "the size of the log is measured in steps of 1 MiB";
    }

    keep_log: Option<Duration> = None => {
        flag: "TIME", text::parse_duration;
        help: "How long entries stay in the log after a snapshot, so that you can undo a mistake. The default is 2d";
        range: Time(Duration::ZERO, 3650 * DAY), "with more, the log would never be compacted";
    }

    retention as "retention_entries": Option<u64> = None => {
        flag: "COUNT|off", text::allow_off(text::parse_number), default "off";
        help: "About how many entries the log keeps, for programs without a state machine. off keeps all of them";
        range: Count(1, MAX_ENTRIES_SETTING), "the log always keeps its last entry; without this setting, it keeps all entries";
    }

    lease_reads as "lease_clock_drift": Option<Duration> = None => {
        flag: "TIME|off", text::allow_off(text::parse_duration), default "off";
        help: "Turns on lease reads. Set it to a fifth of --election-timeout-min, on all nodes or none. The value is \
               how far two clocks can drift apart within an election timeout. Unsafe on virtual machines that can be \
               paused";
        range: Time(Duration::from_millis(1), config.max_clock_drift()),
            "no two clocks run equally fast, and a lease lasts for the minimum election timeout minus this drift and \
             10 ms, which must leave some time";
    }

    max_unapplied_bytes: usize = 64 << 20 => {
        flag: "SIZE", text::parse_byte_size_usize, default "64MiB";
        help: "How many bytes of committed entries can wait for the state machine. While the leader exceeds this, \
               proposals fail as busy";
        range: Bytes(config.max_command_bytes as u64, MAX_BYTES_SETTING), "the longest command must fit";
    }

    max_snapshot_bytes_per_second: BackgroundRate = BackgroundRate::Auto => {
        flag: "SIZE|auto|off", text::parse_background_rate, default "auto";
        help: "How many bytes per second this node sends as snapshots and backups together, and reads for a comparison. \
               auto means 32MiB while the cluster has clients, and no limit otherwise. off sets no limit";
        range: Bytes(64 << 10, MAX_BYTES_SETTING), "at a lower rate, a node might never catch up with the log";
    }

    check_bytes_per_second: Option<u64> = Some(2 << 20) => {
        flag: "SIZE|off", text::allow_off(text::parse_byte_size), default "2MiB";
        help: "How many bytes of its log and snapshot this node rereads per second to find damage early. off turns the \
               check off";
        range: Bytes(1 << 10, MAX_BYTES_SETTING), "at a lower rate, one pass would take days";
    }

    compare_every: Option<Duration> = Some(DAY) => {
        flag: "TIME|off", text::allow_off(text::parse_duration), default "1d";
        help: "How often the states of all replicas are compared while this node leads. off schedules no comparisons";
        range: Time(Duration::from_secs(1), 365 * DAY), "each comparison reads the whole state";
    }

    compare_responses: bool = true => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "on";
        help: "Stop this node if its responses differ from those of a majority. With off, only the states are compared, \
               and nothing at all if the state machine has no fingerprint. Set it on all nodes. To turn it on \
               again, follow the steps in docs/compare.md";
    }

    accept_changed_history: String = String::new() => {
        flag: "CODES", text::parse_string;
        help: "Start although this program changes the results of stored commands. The error of the start has the code, \
               which accepts only that change. Separate several codes with commas";
    }

    cluster_secret as "cluster_secret_file": Option<ClusterSecret> = None => {
        flag: "FILE", text::parse_secret_path;
        help: "Encrypt and authenticate the connections between the nodes with the secret in this file, the same on \
               every node. raftctl secret creates it. A changed file is loaded while the node runs. Instead of a file, \
               RAFT_CLUSTER_SECRET can contain the secret itself";
    }

    tls_ca: Option<PathBuf> = None => {
        flag: "FILE", text::parse_pem_path;
        help: "Use TLS between the nodes. The file contains the trusted CAs (PEM), the same on every node. Needs \
               --tls-cert and --tls-key";
    }

    tls_cert: Option<PathBuf> = None => {
        flag: "FILE", text::parse_pem_path;
        help: "The certificate of this node (PEM), for the DNS name in --own-tls-name or --tls-names. A changed file \
               is loaded while the node runs";
    }

    tls_key: Option<PathBuf> = None => {
        flag: "FILE", text::parse_pem_path;
        help: "The private key of the certificate (PEM). The node rejects a key that every user of the host can read";
    }

    tls_names: BTreeMap<NodeId, String> = BTreeMap::new() => {
        flag: "ID=NAME,…", text::parse_tls_names;
        help: "The DNS names in the certificates of nodes that use --peers, or that were members before the cluster \
               used TLS; the same on every node. The default is node-ID";
    }

    own_tls_name: Option<String> = None => {
        flag: "NAME", text::parse_string;
        help: "The DNS name in this node's certificate, such as its host name. Each node needs a different name. With \
               certificates and a list in --cluster-start, it is required, and must not have the form node-ID";
    }

    learner: bool = false => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "off";
        help: "When the node joins: stay a learner, which receives the log but never votes";
    }

    replacing: Option<NodeId> = None => {
        flag: "ID", text::parse_node_id;
        help: "When the node joins: replace this member, which is lost";
    }

    accept_joins: bool = true => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "on";
        help: "Let new nodes join while this node leads";
    }

    join_timeout: Duration = Duration::from_secs(60) => {
        flag: "TIME", text::parse_duration, default "60s";
        help: "When the node joins: how long it tries";
        range: Time(Duration::from_secs(1), DAY),
            "a node needs time to find a member and be admitted, and must give up at some time";
    }

    pending_member_timeout: Duration = Duration::from_mins(10) => {
        flag: "TIME", text::parse_duration, default "10min";
        help: "The time after which the leader removes an admitted node that has not connected";
        range: Time(Duration::from_secs(1), 30 * DAY),
            "an admitted node needs time to connect, and is removed at some time if it does not";
    }

    automatic_upgrade: bool = true => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "on";
        help: "Switch the cluster to a newer version as soon as all members support it. One voter with off holds \
               the switch, so that nodes can return to the older program until you run raftctl upgrade";
    }

    insecure: bool = false => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "off";
        help: "Accept other hosts and other users without a secret or certificates. Use this only in a trusted network";
    }

    id: Option<NodeId> = None => {
        flag: "ID", text::parse_node_id;
        help: "Instead of --at and --cluster-start: the id of this node, which must be one of the ids in --peers";
    }

    peers: Vec<(NodeId, String)> = Vec::new() => {
        flag: "ID=HOST:PORT,…", text::parse_peers;
        help: "The ids and addresses of all nodes, including this one; the same list on every node: \
               1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003";
    }
}
