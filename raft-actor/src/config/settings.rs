//! The table of all settings.
//!
//! To add a setting, add a row and read its field where it is needed. The manual lists the same settings, and a test
//! prints the line that you need to add to the manual. A row has these parts:
//!
//! - `field: Type = default`: the field of [`Config`]. The key in the file, the flag and the environment variable are
//!   named after it, unless `as "name"` follows the field. `field.part` refers to a part of an existing field.
//! - `flag`: the placeholder for the value in `--help`, the parser, and the default as users write it. A test checks
//!   that this is the default of the field.
//! - `help`: the description in `--help` and in the manual.
//! - `range` (optional): the unit, the minimum and the maximum, and the reason that the error gives.
//! - `pub fn` (optional): the builder method, and the value that it assigns to the field. Methods that do anything else
//!   are in the parent module.
//!
//! Invariant: if a range depends on another setting, that setting comes first, so that the first error is the cause of
//! the others.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use actix::ArbiterHandle;
use raft_core::NodeId;
use raft_storage::StoreKind;

#[cfg(feature = "cli")]
use super::args::{ON_OFF_PLACEHOLDER, Setting, parse_into};
use super::check::{SettingRange, SettingValue};
use super::step::StepHook;
#[cfg(feature = "cli")]
use super::text;
use super::{SnapshotPolicy, StartMode, Store, TICK};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The upper limit for settings that count entries. A larger value is certainly a mistake, such as a wrong unit.
const MAX_ENTRIES_SETTING: u64 = 1 << 40;
/// The upper limit for settings in bytes or bytes per second. A larger value is certainly a mistake.
const MAX_BYTES_SETTING: u64 = 1 << 40;

/// Defines [`Config`] with its defaults, methods and ranges, and the list `SETTINGS` for flags, variables and files.
macro_rules! settings {
    (
        $(#[$config_doc:meta])*
        pub struct Config { $($(#[$other_doc:meta])* $other:ident: $other_type:ty = $other_default:expr,)* }

        rows($config:ident):
        $($field:ident $(.$part:ident)? $(as $name:literal)? $(: $type:ty = $default:expr)? => {
            flag: $value_name:expr, $parse:expr $(, default $default_text:literal)?;
            help: $help:literal;
            $(range: $unit:ident($min:expr, $max:expr), $why:literal;)?
            $($(#[$doc:meta])* pub fn $method:ident($($parameter:ident: $parameter_type:ty)?) => $value:expr;)?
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

            $($(
                $(#[$doc])*
                #[must_use]
                pub fn $method(mut self $(, $parameter: $parameter_type)?) -> Self {
                    self.$field = $value;
                    self
                }
            )?)*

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
    /// Two things are required: a folder for the node's data ([`data_dir`](Self::data_dir)), and one of these:
    ///
    /// - the address of this node ([`at`](Self::at)) and the addresses of all nodes ([`cluster`](Self::cluster));
    /// - an id and the list of all nodes ([`new`](Self::new), [`peers`](Self::peers)), if you know them in advance;
    /// - only the address of this node ([`at`](Self::at)), if it creates a cluster or joins a running one.
    ///
    /// Everything else has a default. The settings are checked when the node starts. A value outside its range is
    /// reported as [`ConfigError::OutOfRange`](crate::ConfigError::OutOfRange), which contains the range.
    ///
    /// ```
    /// use raft_actor::{Config, NodeId};
    ///
    /// let config = Config::new(NodeId(1))
    ///     .peers([(NodeId(1), "127.0.0.1:7001"), (NodeId(2), "127.0.0.1:7002"), (NodeId(3), "127.0.0.1:7003")])
    ///     .data_dir("data/1");
    /// # let _ = config;
    /// ```
    pub struct Config {
        // These fields have no row in the table below.
        current_thread: bool = false,
        delivery_arbiter: Option<ArbiterHandle> = None,
        /// Whether a `Raft` has started an actix system for this node. It stops that system to end the node's threads.
        has_own_system: bool = false,
        snapshots: SnapshotPolicy = SnapshotPolicy::default(),
        /// Whether a flag, a variable or a file has set the margin, even if to its default value.
        is_margin_given: bool = false,
        holds_upgrade: bool = false,
        starts_with_timers: bool = true,
        /// The addresses that were passed to `join`, or those of the other listed nodes.
        join_addresses: Vec<String> = Vec::new(),
        labels: crate::message::labels::Labels = crate::message::labels::Labels::new(),
        steps: StepHook = StepHook::default(),
        /// For how long a node with a database keeps a full snapshot after its last use.
        snapshot_pause: Duration = Duration::from_secs(5 * 60),
    }

    // Ranges refer to other settings through `config`. The required settings come first.
    rows(config):

    id: Option<NodeId> = None => {
        flag: "ID", text::parse_node_id;
        help: "The id of this node, which must be one of the ids in --peers";
    }

    peers: Vec<(NodeId, String)> = Vec::new() => {
        flag: "ID=HOST:PORT,…", text::parse_peers;
        help: "The ids and addresses of all nodes, including this one; the same list on every node: \
               1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003";
    }

    at: Option<String> = None => {
        flag: "HOST:PORT", text::parse_string;
        help: "The address at which other nodes reach this one. Use it instead of --id and --peers to lead or join a \
               cluster, or to restart a node that has done so";
    }

    // Applications have flags of their own named `cluster`, `join` or `start`, and clap panics on a duplicate.
    start_mode as "cluster_start": StartMode = StartMode::Spawn => {
        flag: "HOST:PORT,…", text::parse_start_mode;
        help: "The addresses of all nodes, the same list on every node. The node restarts if it has data, joins if a \
               cluster exists, and otherwise creates a cluster with the listed nodes. Needs --at. Instead of a list, \
               lead creates a cluster, and join=HOST:PORT,… only joins";
    }

    cluster_name: String = String::new() => {
        flag: "NAME", text::parse_string;
        help: "A name that is the same on all nodes of this cluster, and differs from that of your other clusters. A \
               node with an empty data folder creates or joins a cluster only with nodes that have its name";
        /// Sets the name of the cluster, so that a wrong address cannot make a new node part of another cluster. The
        /// default is the empty string, which means no name.
        ///
        /// A node with an empty data folder creates a cluster only with nodes that have the same name, and joins only
        /// through a member with the same name. If the names differ, the node keeps trying, and logs both names. The
        /// name is not stored, and nodes with data ignore each other's names, so a rolling restart can set or change
        /// the name.
        ///
        /// There is one exception, so that a node can lose its folder during the rolling restart that introduces the
        /// name. If either the new node or the member has no name, the new node still joins a cluster that expects it.
        /// A cluster expects a node if it invites that node, or tries to connect to a member at that node's address.
        pub fn cluster_name(name: impl Into<String>) => name.into();
    }

    first_state: Option<PathBuf> = None => {
        flag: "FILE", text::parse_path;
        help: "Existing data with which lead creates a cluster, in the format of the state machine's snapshots. A \
               member ignores it";
        /// Sets a file with existing data, which becomes the first state of a new cluster. The file has the format that
        /// the state machine's `restore` reads, at its [supported version](crate::StateMachine::supported_version). If
        /// a database contains the [records](crate::Record) of an earlier cluster, the node deletes them from its copy.
        ///
        /// Only a node that starts with [`lead`](Self::lead) and an empty data folder reads the file. Nodes that join
        /// receive the state from the cluster. A node that is already a member ignores this setting. Any other start
        /// with this setting fails with [`StartError::Restore`](crate::StartError::Restore).
        ///
        /// Rename the file after the first start, or a node that has lost its folder imports it again. The node warns
        /// at each start while the file exists.
        pub fn first_state(file: impl Into<PathBuf>) => Some(file.into());
    }

    store as "data": Store = Store::NotConfigured => {
        flag: "DIR", |dir| text::parse_path(dir).map(Store::Folder);
        help: "The data folder of this node. It is created if it does not exist. No other node may use it";
        /// Sets the folder that stores the log, the term, the vote, the snapshots and the identity of the node. A node
        /// that starts again with the same folder continues where it stopped. A missing folder is created. The node
        /// sets the mode of its folder to 0700, so that other users have no access.
        ///
        /// Only one node can use the folder at a time. A second one does not start
        /// ([`OpenError::Locked`](crate::OpenError::Locked)).
        pub fn data_dir(dir: impl Into<PathBuf>) => Store::Folder(dir.into());
    }

    store_kind as "store": Option<StoreKind> = None => {
        flag: "rocksdb|segments", text::parse_store_kind;
        help: "The store of a new data folder; an existing folder keeps its store. The default is rocksdb if the \
               program includes it";
        /// Sets the store of a new [data folder](Self::data_dir). The default is RocksDB if the feature `rocksdb` is
        /// on, and segments otherwise. On macOS, RocksDB also needs
        /// [a compiler flag](crate::OpenError::RocksDbCannotSync), and the default without it is segments. The nodes of
        /// a cluster can use different stores.
        ///
        /// An existing folder keeps its store. If that differs from this setting, the node logs a warning; `raftctl
        /// convert` changes the store. Without the feature `rocksdb`, a node that needs RocksDB does not start
        /// ([`OpenError::NoRocksDb`](crate::OpenError::NoRocksDb)).
        pub fn store(store: StoreKind) => Some(store);
    }

    listen: Option<String> = None => {
        flag: "IP:PORT", text::parse_string;
        help: "The address to listen on, if it differs from the one that other nodes use. 0.0.0.0:7001 listens on all \
               interfaces";
        /// Sets the address to listen on (`ip:port`, or [`memory/NAME:PORT`](Self::peers)). For example, `0.0.0.0:7001`
        /// listens on all interfaces. The default is the node's address in [`at`](Self::at) or in the list of peers.
        pub fn listen(address: impl Into<String>) => Some(address.into());
    }

    advertise: Option<String> = None => {
        flag: "HOST:PORT", text::parse_string;
        help: "The address at which other nodes reach this one, if it differs from its address in --peers";
        /// Sets the address (`host:port`) that this node announces to the other nodes. The default is its address in
        /// [`at`](Self::at) or in the list of peers.
        ///
        /// Other nodes use it if they cannot reach this node at the address in their own list. So you can move a node
        /// to another address without changing the lists of the other nodes.
        pub fn advertise(address: impl Into<String>) => Some(address.into());
    }

    heartbeat_interval: Duration = Duration::from_millis(100) => {
        flag: "TIME", text::parse_duration, default "100ms";
        help: "How often the leader sends heartbeats";
        range: Time(TICK, DAY), "nodes measure time in steps of 10 ms";
        /// Sets how often a leader sends heartbeats. The default is 100 ms, the range 10 ms to 1 day. The value is
        /// rounded down to a multiple of 10 ms.
        pub fn heartbeat_interval(interval: Duration) => interval;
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
        /// Sets whether a follower starts an election at once when the leader's process has died. On by default.
        ///
        /// A follower assumes this when the leader's host closes the connection and then refuses a new one. In all
        /// other cases, such as a network failure or a host that does not respond, it waits for the election timeout.
        /// With [`lease_reads`](Self::lease_reads) it always waits.
        pub fn early_campaign(on: bool) => on;
    }

    sync_inline: bool = false => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "off";
        help: "Write the log without a separate thread. While the disk does not respond, the node does not respond either";
        /// Sets whether the node's main thread also writes and syncs the log. Off by default: a separate thread does
        /// this.
        ///
        /// This saves two thread switches for each commit, but the node cannot collect proposals into batches while the
        /// disk is busy. Use it only if you have measured a gain.
        ///
        /// While the disk does not respond, the main thread is blocked. The node then does not answer its peers or
        /// report its status, and its timeouts, such as [`propose_timeout`](Self::propose_timeout), have no effect.
        /// With [`current_thread`](Self::current_thread), everything else on that thread is blocked, too. The other
        /// nodes replace a leader in this state after the [election timeout](Self::election_timeout), so set that well
        /// above the slowest sync.
        pub fn sync_inline(on: bool) => on;
    }

    max_command_bytes: usize = 1 << 20 => {
        flag: "SIZE", text::parse_byte_size_usize, default "1MiB";
        help: "The maximum size of a command. The smallest limit of all members applies";
        range: Bytes(1, 4 << 20), "a longer command would delay heartbeats";
        /// Sets the maximum size of a command, in bytes. The default is 1 MiB, the range 1 byte to 4 MiB. A longer
        /// command is refused with [`ProposeError::TooLarge`](crate::ProposeError::TooLarge). If the nodes have
        /// different limits, the smallest one applies.
        pub fn max_command_bytes(bytes: usize) => bytes;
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
        help: "How long a proposal waits for its outcome, unless the caller sets another timeout";
        range: Time(Duration::from_millis(1), DAY),
            "every proposal must end at some time, and none can be committed in less than a millisecond";
        /// Sets how long a proposal or a read waits for its outcome, unless the request has its own timeout. The
        /// default is 10 s, the range 1 ms to 1 day. In a new cluster, the timeout starts only when all listed nodes
        /// have found each other.
        ///
        /// When it expires, a proposal returns [`ProposeError::NoLeader`](crate::ProposeError::NoLeader) or
        /// [`ProposeError::Unknown`](crate::ProposeError::Unknown), and a read returns
        /// [`ReadError::TimedOut`](crate::ReadError::TimedOut).
        pub fn propose_timeout(timeout: Duration) => timeout;
    }

    session_timeout: Duration = Duration::from_secs(60 * 60) => {
        flag: "TIME", text::parse_duration, default "1h";
        help: "The time after which the cluster removes an idle session";
        range: Time(Duration::from_secs(10), 30 * DAY),
            "a session must survive a change of the leader, and must expire at some time";
        /// Sets how long a client's session can be unused before it expires, unless the session has its [own
        /// timeout](crate::OpenSession::expires_after). The default is 1 hour, the range 10 s to 30 days. Time without
        /// a leader does not count.
        pub fn session_timeout(timeout: Duration) => timeout;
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
        /// Limits the size of the *margin*: the entries that stay in the log after a snapshot, because of
        /// [`keep_log`](Self::keep_log) or [`margin_entries`](SnapshotPolicy::margin_entries). A longer log slows down
        /// the start, because the node reads the whole log.
        ///
        /// The default is a quarter of [`every_bytes`](SnapshotPolicy::every_bytes) or 64 MiB, whichever is more. With
        /// a database, the default is 16 times as large. The margin also takes at most a third of the disk space that is
        /// left for the log, unless you set this limit, `margin_entries`, or a `keep_log` of more than two days. The
        /// range is 1 MiB to 1 TiB. Without a state machine, the setting has no effect.
        pub fn snapshot_margin_bytes(bytes: u64) => Some(bytes);
    }

    keep_log: Option<Duration> = None => {
        flag: "TIME", text::parse_duration;
        help: "How long entries stay in the log after a snapshot, so that you can undo a mistake. The default is 2d, or \
               0s if you have set --snapshot-margin-entries";
        range: Time(Duration::ZERO, 3650 * DAY), "with more, the log would never be compacted";
        /// Keeps the entries of this much [log time](crate::EntryContext::log_time_ms) after a snapshot, so that you
        /// can get an earlier state back. It should cover the time between two backups, plus the time that you need to
        /// notice a mistake. The default is two days, or zero if you have changed
        /// [`margin_entries`](SnapshotPolicy::margin_entries).
        ///
        /// The log keeps at least `margin_entries`, and at most [`snapshot_margin_bytes`](Self::snapshot_margin_bytes).
        /// If you set an age that does not fit into that size, the node [warns](crate::HealthWarning::KeepLogTooLong).
        /// Without a state machine, the setting has no effect.
        pub fn keep_log(age: Duration) => Some(age);
    }

    retention as "retention_entries": Option<u64> = None => {
        flag: "COUNT|off", text::allow_off(text::parse_number), default "off";
        help: "About how many entries the log keeps, for programs without a state machine. off keeps all of them";
        range: Count(1, MAX_ENTRIES_SETTING), "the log always keeps its last entry; without this setting, it keeps all entries";
        /// Sets the approximate number of log entries to keep on a node without a state machine. The minimum is 1. The
        /// default is `None`: the log keeps all entries and grows without limit. With a state machine, this setting has
        /// no effect; use [`snapshots`](Self::snapshots).
        ///
        /// Older entries are removed when the log exceeds this length by 10 % or 100 entries, whichever is more. New
        /// subscribers and nodes that were offline can no longer receive them. A leader also keeps the entries that a
        /// connected follower still needs, [up to a limit](SnapshotPolicy::margin_entries).
        pub fn retention(entries: impl Into<Option<u64>>) => entries.into();
    }

    lease_reads as "lease_clock_drift": Option<Duration> = None => {
        flag: "TIME|off", text::allow_off(text::parse_duration), default "off";
        help: "Turns on lease reads. Set it to a fifth of --election-timeout-min, on all nodes or none. The value is \
               how far two clocks can drift apart within an election timeout. Unsafe on virtual machines that can be \
               paused";
        range: Time(Duration::from_millis(1), config.max_clock_drift()),
            "no two clocks run equally fast, and a lease lasts for the minimum election timeout minus this drift and \
             10 ms, which must leave some time";
        /// Lets a leader that holds a lease answer linearizable reads without contacting a majority. A lease is a
        /// period in which the other nodes do not elect another leader. Off by default.
        ///
        /// `max_clock_drift` is how far the clocks of two nodes can drift apart within one election timeout. The leader
        /// shortens its lease by this amount. If clocks drift further apart, a read can return stale data. Use a fifth
        /// of the minimum election timeout, because time synchronisation on Linux can speed up or slow down a clock by
        /// up to 10 %. The range is 1 ms to the minimum election timeout minus 20 ms. The value is rounded up to a
        /// multiple of 10 ms. Use lease reads on all nodes or on none, and the same election timeout on all nodes.
        /// If chrony limits the correction with `maxslewrate 1000` on every node, 10 ms is enough.
        ///
        /// **Do not use it on virtual machines that can be paused** by a snapshot, a live migration or an operator. The
        /// clock of a paused machine stops, so a leader might keep using an expired lease. No value of
        /// `max_clock_drift` prevents this. On Linux, stopping the process or suspending the system from inside is
        /// safe, because the lease's clock counts that time.
        pub fn lease_reads(max_clock_drift: impl Into<Option<Duration>>) => max_clock_drift.into();
    }

    max_unapplied_bytes: usize = 64 << 20 => {
        flag: "SIZE", text::parse_byte_size_usize, default "64MiB";
        help: "How many bytes of committed entries can wait for the state machine. While the leader exceeds this, \
               proposals fail as busy";
        range: Bytes(config.max_command_bytes as u64, MAX_BYTES_SETTING), "the longest command must fit";
        /// Sets how many bytes of committed entries this node keeps in memory until they are applied. Entries beyond
        /// this limit are read back from disk when they are needed. While a leader is at this limit, it refuses
        /// proposals with [`ProposeError::Busy`](crate::ProposeError::Busy). The default is 64 MiB, the range
        /// [`max_command_bytes`](Self::max_command_bytes) to 1 TiB.
        pub fn max_unapplied_bytes(bytes: usize) => bytes;
    }

    max_snapshot_bytes_per_second: Option<u64> = Some(32 << 20) => {
        flag: "SIZE|off", text::allow_off(text::parse_byte_size), default "32MiB";
        help: "How many bytes of snapshots this node sends per second, to all other nodes together. off sets no limit";
        range: Bytes(64 << 10, MAX_BYTES_SETTING), "at a lower rate, a node might never catch up with the log";
        /// Limits the total rate at which this node sends snapshots to other nodes, in bytes per second. The default is
        /// 32 MiB, the range 64 KiB to 1 TiB; a value below 128 KiB is treated as 128 KiB. `None` removes the limit,
        /// but then a transfer can slow down commits, which need the same disks and processors.
        ///
        /// During a transfer, the log keeps the entries that the receiver needs afterwards, up to a
        /// [limit](crate::SnapshotPolicy::margin_entries). If the receiver needs more, it has to receive another
        /// snapshot. Raise the rate in this case.
        pub fn max_snapshot_bytes_per_second(bytes: impl Into<Option<u64>>) => bytes.into();
    }

    check_bytes_per_second: Option<u64> = Some(2 << 20) => {
        flag: "SIZE|off", text::allow_off(text::parse_byte_size), default "2MiB";
        help: "How many bytes of its log and snapshot this node rereads per second to find damage early. off turns the \
               check off";
        range: Bytes(1 << 10, MAX_BYTES_SETTING), "at a lower rate, one pass would take days";
        /// Sets how fast the node rereads its log and its snapshot from the disk to find
        /// [damage](crate::HealthWarning::Damaged) early, in bytes per second. The default is 2 MiB, the range 1 KiB to
        /// 1 TiB. Before each pass, the check pauses for the time that reading 32 MiB would take. `None` turns the
        /// check off. The node then still repairs the damage that other reads find.
        pub fn check_bytes_per_second(bytes: impl Into<Option<u64>>) => bytes.into();
    }

    compare_every: Option<Duration> = Some(DAY) => {
        flag: "TIME|off", text::allow_off(text::parse_duration), default "1d";
        help: "How often the states of all replicas are compared while this node leads";
        range: Time(Duration::from_secs(1), 365 * DAY), "each comparison reads the whole state";
        /// Sets how often the replicas are [compared](crate::Raft::compare) while this node leads. The default is 1 day,
        /// the range 1 s to 365 days. Time without a leader does not count. With `None`, the replicas are compared only
        /// on request, and after a node has received a snapshot.
        pub fn compare_every(time: impl Into<Option<Duration>>) => time.into();
    }

    tls_ca: Option<PathBuf> = None => {
        flag: "FILE", text::parse_path;
        help: "Use TLS between the nodes. The file contains the trusted CAs (PEM), the same on every node. Needs \
               --tls-cert and --tls-key";
    }

    tls_cert: Option<PathBuf> = None => {
        flag: "FILE", text::parse_path;
        help: "The certificate of this node (PEM), for the DNS name node-ID or the one in --tls-names. A changed file \
               is loaded while the node runs";
    }

    tls_key: Option<PathBuf> = None => {
        flag: "FILE", text::parse_path;
        help: "The private key of the certificate (PEM). The node rejects a key that every user of the host can read";
    }

    tls_names: BTreeMap<NodeId, String> = BTreeMap::new() => {
        flag: "ID=NAME,…", text::parse_tls_names;
        help: "The DNS names in the certificates of the nodes, where they differ from node-ID; the same on every node";
    }

    own_tls_name: Option<String> = None => {
        flag: "NAME", text::parse_string;
        help: "When the node creates or joins a cluster: the DNS name in its certificate, if it differs from node-ID";
        /// Sets the DNS name in the certificate of this node, for a node that creates or joins a cluster. The default
        /// is `node-<id>`: without this setting, you need a certificate for the id that the cluster will assign, which
        /// is the next free one. A node in the list of [`cluster`](Self::cluster) needs this setting.
        pub fn own_tls_name(name: impl Into<String>) => Some(name.into());
    }

    learner: bool = false => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "off";
        help: "When the node joins: stay a learner, which receives the log but never votes";
        /// Sets whether a node that [joins](crate::RaftActor::join) remains a learner, which receives the log and does
        /// not vote. Off by default. See [when a learner becomes a voter](crate::ChangeMembership::promote).
        ///
        /// If a member adds the node with [`Invite`](crate::Invite), the options of `Invite` apply instead of this
        /// setting.
        pub fn learner(on: bool) => on;
    }

    replacing: Option<NodeId> = None => {
        flag: "ID", text::parse_node_id;
        help: "When the node joins: replace this member, which is lost";
        /// Makes a node that [joins](crate::RaftActor::join) replace the member `node`, which is removed in the same
        /// step. Use it if `node` has failed permanently. If `node` is still running, the join is refused
        /// ([`Refusal::Alive`](crate::Refusal::Alive)).
        ///
        /// You do not need this setting if the new node has the failed node's address (without TLS) or the failed
        /// node's [`own_tls_name`](Self::own_tls_name) (with TLS). If a member adds the node with
        /// [`Invite`](crate::Invite), the options of `Invite` apply instead.
        pub fn replacing(node: NodeId) => Some(node);
    }

    accept_joins: bool = true => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "on";
        help: "Let new nodes join while this node leads";
        /// Sets whether new nodes can join the cluster while this node is the leader. On by default. If it is off, they
        /// are refused with [`Refusal::NoJoins`](crate::Refusal::NoJoins). Without TLS, anyone who can reach the port
        /// can join.
        ///
        /// The setting does not affect nodes that have already joined.
        pub fn accept_joins(on: bool) => on;
    }

    join_timeout: Duration = Duration::from_secs(60) => {
        flag: "TIME", text::parse_duration, default "60s";
        help: "When the node joins: how long it tries";
        range: Time(Duration::from_secs(1), DAY),
            "a node needs time to find a member and be admitted, and must give up at some time";
        /// Sets how long [`join`](crate::RaftActor::join) tries before it returns
        /// [`JoinError::TimedOut`](crate::JoinError::TimedOut). The default is 60 s, the range 1 s to 1 day.
        pub fn join_timeout(timeout: Duration) => timeout;
    }

    pending_member_timeout: Duration = Duration::from_secs(10 * 60) => {
        flag: "TIME", text::parse_duration, default "10min";
        help: "The time after which the leader removes an admitted node that has not connected";
        range: Time(Duration::from_secs(1), 30 * DAY),
            "an admitted node needs time to connect, and is removed at some time if it does not";
        /// Sets how long this node, as the leader, waits for a new member to connect for the first time. After that it
        /// removes the member, because its start has probably failed. The default is 10 minutes, the range 1 s to 30
        /// days.
        ///
        /// Learners that have connected before are removed only if more than eight of them have been offline for this
        /// long. The leader then keeps eight. It never removes [permanent learners](Self::learner).
        pub fn pending_member_timeout(timeout: Duration) => timeout;
    }

    automatic_upgrade: bool = true => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "on";
        help: "Switch the cluster to a newer version as soon as all members support it. With off, nodes can \
               return to the older program until you run raftctl upgrade";
        /// Sets whether this node, as the leader, switches the cluster to a newer version as soon as all members
        /// support it. This applies to the version of the state machine
        /// ([`supported_version`](crate::StateMachine::supported_version)) and to the [library
        /// version](crate::VersionStatus::library). On by default.
        ///
        /// After the switch, no node can be rolled back to the older version. To choose the time yourself, start the
        /// new version on every node with this setting off. Later, call
        /// [`Raft::allow_upgrade`](crate::Raft::allow_upgrade) on every node, or restart the nodes with the setting on.
        pub fn automatic_upgrade(on: bool) => on;
    }

    insecure: bool = false => {
        flag: ON_OFF_PLACEHOLDER, text::parse_on_off, default "off";
        help: "Listen on a non-loopback address without TLS. Use this only in a trusted network";
        /// Allows this node to listen without TLS on an address that other hosts can reach. Without this setting, the
        /// node does not start on such an address ([`StartError::Insecure`](crate::StartError::Insecure)).
        ///
        /// Anyone who can reach the port can then read all data and impersonate any node. Use this only in a network
        /// where everyone is trusted.
        pub fn insecure() => true;
    }
}
