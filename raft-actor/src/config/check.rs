//! The range of each setting, and the reason for it.
//!
//! Invariant: only [`Config::ranges`] defines ranges. The error for a value outside its range contains the name of the
//! setting, the value, the range and the reason.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use raft_core::NodeId;
use raft_net::{AddressProblem, TlsName, is_within_process};

use super::{Config, TICK};

pub(crate) mod words;

use words::Words;

/// A setting with its value and its range.
struct Range {
    setting: &'static str,
    value: SettingValue,
    min: SettingValue,
    max: SettingValue,
    why: &'static str,
}

impl Range {
    fn of(
        setting: &'static str,
        value: impl Into<SettingValue>,
        (min, max): (impl Into<SettingValue>, impl Into<SettingValue>),
        why: &'static str,
    ) -> Self {
        Self {
            setting,
            value: value.into(),
            min: min.into(),
            max: max.into(),
            why,
        }
    }

    fn check(self) -> Result<(), ConfigError> {
        let Self {
            setting,
            value,
            min,
            max,
            why,
        } = self;
        if (min..=max).contains(&value) {
            return Ok(());
        }
        Err(ConfigError::OutOfRange {
            setting,
            value,
            min,
            max,
            why,
        })
    }
}

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// A larger number of entries is certainly a mistake, for example a wrong unit.
const ENTRIES_MAX: u64 = 1 << 40;
/// The same for bytes of memory, and for bytes per second.
const BYTES_MAX: u64 = 1 << 40;

impl Config {
    /// The ranges of all numeric settings. If a limit depends on another setting, that setting comes first, so that the
    /// first error is the cause of the others.
    fn ranges(&self) -> Vec<Range> {
        let longest = self.max_command_bytes as u64;
        let (heartbeat, election) = (self.heartbeat_interval, self.election_timeout_min);
        let mut ranges = vec![
            Range::of(
                "heartbeat_interval",
                heartbeat,
                (TICK, DAY),
                "nodes measure time in steps of 10 ms",
            ),
            Range::of(
                "election_timeout_min",
                election,
                (heartbeat.saturating_add(TICK), DAY),
                "a follower must be able to receive a heartbeat before it starts an election",
            ),
            Range::of(
                "election_timeout_max",
                self.election_timeout_max,
                (election.saturating_add(TICK), DAY),
                "if all nodes waited equally long, they would start elections at the same time and split the votes",
            ),
            Range::of(
                "max_command_bytes",
                bytes(longest),
                (bytes(1), bytes(4 << 20)),
                "a longer command would delay heartbeats",
            ),
            Range::of(
                "max_pending_proposals",
                self.max_pending_proposals as u64,
                (1, 1 << 24),
                "each waiting proposal needs memory",
            ),
            Range::of(
                "max_pending_proposal_bytes",
                bytes(self.max_pending_proposal_bytes as u64),
                (bytes(longest), bytes(BYTES_MAX)),
                "the longest command must fit",
            ),
            Range::of(
                "propose_timeout",
                self.propose_timeout,
                (Duration::from_millis(1), DAY),
                "every proposal must end at some time, and none can be committed in less than a millisecond",
            ),
            Range::of(
                "session_timeout",
                self.session_timeout,
                (Duration::from_secs(10), 30 * DAY),
                "a session must survive a change of the leader, and must expire at some time",
            ),
            Range::of(
                "snapshot_every_entries",
                self.snapshots.every_entries,
                (0, ENTRIES_MAX),
                OR_NONE,
            ),
            Range::of(
                "snapshot_every_bytes",
                bytes(self.snapshots.every_bytes),
                (bytes(0), bytes(BYTES_MAX)),
                OR_NONE,
            ),
            Range::of(
                "snapshot_margin_entries",
                self.snapshots.margin_entries,
                (0, ENTRIES_MAX),
                "with more, the log would never be compacted",
            ),
            Range::of(
                "max_unapplied_bytes",
                bytes(self.max_unapplied_bytes as u64),
                (bytes(longest), bytes(BYTES_MAX)),
                "the longest command must fit",
            ),
        ];
        ranges.extend(self.retention.map(|entries| {
            let why =
                "the log always keeps its last entry; without this setting, it keeps all entries";
            Range::of("retention_entries", entries, (1, ENTRIES_MAX), why)
        }));
        ranges.extend(self.lease_reads.map(|drift| {
            // `raft-core` counts in ticks. One tick is lost to the resolution of its clock, and the lease needs at
            // least one.
            let lease = u64::from(Self::ticks(election)).saturating_sub(2);
            let most = Duration::from_millis(lease * TICK.as_millis() as u64);
            let why = "no two clocks run equally fast, and a lease lasts for the minimum election timeout minus this drift \
                       and 10 ms, which must leave some time";
            Range::of("lease_clock_drift", drift, (Duration::from_millis(1), most), why)
        }));
        ranges.push(Range::of(
            "join_timeout",
            self.join_timeout,
            (Duration::from_secs(1), DAY),
            "a node needs time to find a member and be admitted, and must give up at some time",
        ));
        ranges.push(Range::of(
            "pending_member_timeout",
            self.pending_member_timeout,
            (Duration::from_secs(1), 30 * DAY),
            "an admitted node needs time to connect, and is removed at some time if it does not",
        ));
        ranges.extend(self.max_snapshot_bytes_per_second.map(|rate| {
            let why = "at a lower rate, a node might never catch up with the log";
            let (least, most) = (bytes(64 << 10), bytes(BYTES_MAX));
            Range::of(
                "max_snapshot_bytes_per_second",
                bytes(rate),
                (least, most),
                why,
            )
        }));
        ranges
    }

    #[cfg(all(test, feature = "cli"))]
    pub(crate) fn range_names(&self) -> impl Iterator<Item = &'static str> {
        self.ranges().into_iter().map(|range| range.setting)
    }

    /// Checks every setting. Returns the addresses of the peers by their ids.
    pub(crate) fn validate(&self) -> Result<BTreeMap<NodeId, String>, ConfigError> {
        let peers = self.checked_peers()?;
        let said = [("advertise", &self.advertise), ("at", &self.at)];
        for (setting, address) in said {
            if let Some(address) = address
                && !self.is_address(address, setting == "at")
            {
                let address = address.clone();
                return Err(ConfigError::OwnAddress { setting, address });
            }
        }
        if let Some(name) = &self.own_tls_name
            && TlsName::new(name.clone()).is_err()
        {
            let name = name.clone();
            return Err(ConfigError::OwnTlsName { name });
        }
        for range in self.ranges() {
            range.check()?;
        }
        if self.checked_tls()?.is_some() {
            self.checked_reach()?;
        }
        Ok(peers)
    }

    /// Whether other nodes can connect to `address`. If this node `listens` on it and advertises another address, it
    /// can also stand for all interfaces.
    fn is_address(&self, address: &str, listens: bool) -> bool {
        match AddressProblem::of(address) {
            None => true,
            Some(AddressProblem::Unspecified) => listens && self.advertise.is_some(),
            Some(_) => false,
        }
    }

    /// Checks that no address is inside this process, where TLS is not available.
    fn checked_reach(&self) -> Result<(), ConfigError> {
        let peers = self.peers.iter().map(|(_, address)| address);
        let own = [&self.listen, &self.at].into_iter().flatten();
        let mut inside = peers.chain(own).filter(|at| is_within_process(at));
        match inside.next().cloned() {
            None => Ok(()),
            Some(address) => Err(ConfigError::TlsWithinProcess { address }),
        }
    }

    fn checked_peers(&self) -> Result<BTreeMap<NodeId, String>, ConfigError> {
        let mut peers = BTreeMap::new();
        for (id, address) in &self.peers {
            if id.0 == 0 {
                return Err(ConfigError::NodeIdZero);
            }
            if !self.is_address(address, Some(*id) == self.id) {
                return Err(ConfigError::Address {
                    id: *id,
                    address: address.clone(),
                });
            }
            if let Some(other) = peers.insert(*id, address.clone()) {
                return Err(ConfigError::DuplicateId {
                    id: *id,
                    first: other,
                    second: address.clone(),
                });
            }
        }
        for (id, address) in &peers {
            if let Some((other, _)) = peers.iter().find(|(other, a)| *other < id && *a == address) {
                return Err(ConfigError::DuplicateAddress {
                    address: address.clone(),
                    first: *other,
                    second: *id,
                });
            }
        }
        match self.id {
            Some(id) if !peers.contains_key(&id) && (self.at.is_none() || !peers.is_empty()) => {
                let listed = peers.keys().copied().collect();
                Err(ConfigError::NotListed { id, listed })
            }
            Some(id) if id.0 == 0 => Err(ConfigError::NodeIdZero),
            None if self.at.is_none() => Err(ConfigError::NotSaid),
            _ => Ok(peers),
        }
    }
}

/// The reason for the range of a threshold.
const OR_NONE: &str = "0 turns the threshold off, and a higher one would never be reached";

/// The value or a limit of a numeric setting, as in [`ConfigError::OutOfRange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SettingValue {
    /// A number without a unit.
    Count(u64),
    /// A size in bytes.
    Bytes(u64),
    /// A duration, such as a timeout or an interval.
    Time(Duration),
}

fn bytes(bytes: u64) -> SettingValue {
    SettingValue::Bytes(bytes)
}

impl From<u64> for SettingValue {
    fn from(count: u64) -> Self {
        Self::Count(count)
    }
}

impl From<Duration> for SettingValue {
    fn from(time: Duration) -> Self {
        Self::Time(time)
    }
}

/// Writes the value in the form that flags and files accept, such as `64MiB`, `500ms` or `1h`.
impl fmt::Display for SettingValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Bytes(bytes) => {
                let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
                let whole = |(shift, _): &(u32, &str)| *bytes > 0 && bytes % (1 << shift) == 0;
                match units.iter().find(|unit| whole(unit)) {
                    Some((shift, unit)) => write!(f, "{}{unit}", bytes >> shift),
                    None => write!(f, "{bytes}B"),
                }
            }
            Self::Time(time) => {
                let units = [(24 * 60 * 60, "d"), (60 * 60, "h"), (60, "min")];
                let s = time.as_secs();
                let whole =
                    |(unit, _): &(u64, &str)| s > 0 && time.subsec_nanos() == 0 && s % unit == 0;
                match units.iter().find(|unit| whole(unit)) {
                    Some((seconds, unit)) => write!(f, "{}{unit}", s / seconds),
                    None => write!(f, "{time:?}"),
                }
            }
        }
    }
}

/// Why a configuration is invalid. [`StartError::Config`](crate::StartError::Config) contains this error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A node has the id 0. Ids start at 1.
    #[error("0 is not a valid node id: ids start at 1")]
    NodeIdZero,
    /// The list of peers contains the same id twice.
    #[error("node {id} is listed twice, at {first} and at {second}")]
    DuplicateId {
        /// The id that is listed twice.
        id: NodeId,
        /// The address in its first entry.
        first: String,
        /// The address in its second entry.
        second: String,
    },
    /// The list of peers contains the same address twice.
    #[error("nodes {first} and {second} are listed at the same address, {address}")]
    DuplicateAddress {
        /// The address that is listed twice.
        address: String,
        /// The first node with this address.
        first: NodeId,
        /// The second node with this address.
        second: NodeId,
    },
    /// The list of peers does not contain the id of this node.
    #[error("node {id} is not in its own list of peers ({})", ids(.listed))]
    NotListed {
        /// The id of this node.
        id: NodeId,
        /// The ids in the list.
        listed: Vec<NodeId>,
    },
    /// An address in the list of peers is not of the form `host:port`, or other nodes cannot connect to it, as with
    /// `0.0.0.0:7001`.
    #[error("{}", Words::of_program().listed_address(*.id, .address))]
    Address {
        /// The node with this address.
        id: NodeId,
        /// The address as given.
        address: String,
    },
    /// The address of this node is not of the form `host:port`, or other nodes cannot connect to it, as with
    /// `0.0.0.0:7001`.
    #[error("{}", Words::of_program().own_address(.setting, .address))]
    OwnAddress {
        /// The setting with the address: `at` or `advertise`.
        setting: &'static str,
        /// The address as given.
        address: String,
    },
    /// The name for [`Config::own_tls_name`] is not a DNS name.
    #[error("the TLS name of this node, {name:?}, is not a valid DNS name")]
    OwnTlsName {
        /// The name as given.
        name: String,
    },
    /// The configuration has neither an address ([`Config::at`]) nor an id with a list of peers.
    #[error(
        "this node has no address: give its address (`at`) to lead, join or resume, or its id and the list of peers"
    )]
    NotSaid,
    /// [`lead`](crate::RaftActor::lead) or [`join`](crate::RaftActor::join) was called with an id in the configuration.
    /// The cluster assigns the id; use [`Config::at`]. With a new data folder, `lead` also refuses a list of peers with
    /// any id other than 1.
    #[error(
        "the settings name node {id}, but a node that leads or joins gets its id from the cluster: leave out the id \
         and the list of peers, and give only this node's address (`at`)"
    )]
    IdGiven {
        /// The id in the configuration.
        id: NodeId,
    },
    /// The data folder does not belong to a cluster yet, and the configuration has no list of peers. Call
    /// [`lead`](crate::RaftActor::lead) or [`join`](crate::RaftActor::join) instead of
    /// [`spawn`](crate::RaftActor::spawn).
    #[error(
        "the data folder does not belong to a cluster yet: create one with `lead`, or `join` one"
    )]
    NotBorn,
    /// The data folder was created with a list of peers, but the node has never been part of a cluster, and the
    /// configuration no longer has the list. Start the node with the list, or let it [`join`](crate::RaftActor::join) a
    /// cluster.
    #[error(
        "the data folder belongs to node {id}, which has never been part of a cluster: start it with the list of peers, or \
         `join` a cluster with this folder"
    )]
    Unborn {
        /// The id of the node in the folder.
        id: NodeId,
    },
    /// None of [`Config::data_dir`], [`Config::custom_store`] and [`Config::memory`] was called.
    #[error("no data folder was given")]
    NoDataDir,
    /// The value of a setting is outside its range.
    #[error("{setting} is {value}, but must be from {min} to {max}: {why}")]
    OutOfRange {
        /// The name of the setting, as in a configuration file.
        setting: &'static str,
        /// The configured value.
        value: SettingValue,
        /// The minimum. It can depend on other settings.
        min: SettingValue,
        /// The maximum. It can depend on other settings.
        max: SettingValue,
        /// The reason for this range, as a phrase.
        why: &'static str,
    },
    /// One or two of the three TLS files are set. Set all of them or none.
    #[error("{given} is given, but {missing} is not: TLS needs tls_ca, tls_cert and tls_key")]
    TlsIncomplete {
        /// A TLS setting that is set: `tls_ca`, `tls_cert` or `tls_key`.
        given: &'static str,
        /// A TLS setting that is not set.
        missing: &'static str,
    },
    /// TLS is configured for an address inside the process (`memory/NAME:PORT`), where it is not available.
    #[error(
        "{address} is an address within this process, where nodes do not use TLS: leave out tls_ca, tls_cert and tls_key"
    )]
    TlsWithinProcess {
        /// The `memory/` address from the configuration.
        address: String,
    },
    /// The TLS name of a node is not a DNS name.
    #[error("the TLS name of node {id}, {name:?}, is not a valid DNS name")]
    TlsName {
        /// The node with this name.
        id: NodeId,
        /// The name as given.
        name: String,
    },
    /// Two nodes have the same TLS name, so each could impersonate the other.
    #[error("nodes {first} and {second} have the same TLS name, {name}: each node needs its own")]
    TlsNameTwice {
        /// The first node with this name.
        first: NodeId,
        /// The second node with this name.
        second: NodeId,
        /// The DNS name that both nodes use.
        name: String,
    },
    /// The Raft protocol refuses the configuration, for example because the list has more than 256 nodes.
    #[error(transparent)]
    Core(#[from] raft_core::ConfigError),
}

impl ConfigError {
    /// The setting that the error is about.
    #[cfg(feature = "cli")]
    pub(crate) fn setting(&self) -> Option<&'static str> {
        match self {
            Self::NodeIdZero
            | Self::DuplicateId { .. }
            | Self::DuplicateAddress { .. }
            | Self::Address { .. } => Some("peers"),
            Self::NotListed { .. } => Some("id"),
            Self::NoDataDir => Some("data"),
            Self::OwnAddress { setting, .. } => Some(setting),
            Self::OwnTlsName { .. } => Some("own_tls_name"),
            Self::NotSaid => Some("at"),
            Self::IdGiven { .. } => Some("id"),
            Self::NotBorn | Self::Unborn { .. } => Some("data"),
            Self::OutOfRange { setting, .. } => Some(setting),
            Self::TlsIncomplete { given, .. } => Some(given),
            Self::TlsWithinProcess { .. } => Some("tls_ca"),
            Self::TlsName { .. } | Self::TlsNameTwice { .. } => Some("tls_names"),
            Self::Core(_) => None,
        }
    }
}

/// Writes ids as a list, separated by commas.
pub(crate) fn ids(ids: &[NodeId]) -> String {
    ids.iter()
        .map(NodeId::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests;
