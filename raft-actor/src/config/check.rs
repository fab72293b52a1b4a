//! Validates a configuration.
//!
//! Invariant: the error for a value outside its range contains the name of the setting, the value, the range and the
//! reason for the range.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use raft_core::NodeId;
use raft_net::{AddressProblem, TlsName, is_within_process};

use super::wording::SettingSyntax;
use super::{BackgroundRate, Config};
use crate::message::labels;

/// A setting's current value and its allowed range.
pub(super) struct SettingRange {
    pub(super) setting_name: &'static str,
    /// The setting's current value, or `None` if the setting is turned off.
    value: Option<SettingValue>,
    pub(super) min: SettingValue,
    pub(super) max: SettingValue,
    range_reason: &'static str,
}

impl SettingRange {
    pub(super) fn new<T>(
        setting_name: &'static str,
        value: impl NumericSetting<T>,
        unit: fn(T) -> SettingValue,
        min: T,
        max: T,
        range_reason: &'static str,
    ) -> Self {
        Self {
            setting_name,
            value: value.get().map(unit),
            min: unit(min),
            max: unit(max),
            range_reason,
        }
    }

    fn check_in_range(self) -> Result<(), ConfigError> {
        match self.value {
            Some(value) if value < self.min || value > self.max => Err(ConfigError::OutOfRange {
                setting: self.setting_name,
                value,
                min: self.min,
                max: self.max,
                why: self.range_reason,
            }),
            _ => Ok(()),
        }
    }
}

/// The type of a field that can be compared with limits of type `T`.
pub(super) trait NumericSetting<T> {
    /// Returns the value, or `None` if the setting is off.
    fn get(self) -> Option<T>;
}

impl<T> NumericSetting<T> for T {
    fn get(self) -> Option<T> {
        Some(self)
    }
}

impl<T> NumericSetting<T> for Option<T> {
    fn get(self) -> Self {
        self
    }
}

impl NumericSetting<u64> for usize {
    fn get(self) -> Option<u64> {
        Some(self as u64)
    }
}

impl NumericSetting<u64> for BackgroundRate {
    fn get(self) -> Option<u64> {
        match self {
            Self::Limited(rate) => Some(rate),
            Self::Auto | Self::Unlimited => None,
        }
    }
}

impl Config {
    /// Checks every setting, and returns a map from each peer's id to its address.
    pub(crate) fn validate(&self) -> Result<BTreeMap<NodeId, String>, ConfigError> {
        let peers = self.validate_peers()?;

        for (setting, address) in [("advertise", &self.advertise), ("at", &self.at)] {
            if let Some(address) = address
                && !self.is_valid_address(address, setting == "at")
            {
                return Err(ConfigError::OwnAddress {
                    setting,
                    address: address.clone(),
                });
            }
        }

        if let Some(name) = &self.own_tls_name
            && TlsName::new(name.clone()).is_err()
        {
            return Err(ConfigError::OwnTlsName { name: name.clone() });
        }

        let labels = SettingRange::new(
            "labels",
            labels::size_bytes(&self.labels),
            SettingValue::Bytes,
            0,
            labels::MAX_LABEL_BYTES,
            "the labels are sent to every member ten times a second",
        );
        for range in self.ranges().into_iter().chain([labels]) {
            range.check_in_range()?;
        }

        if self.validate_tls()?.is_some() {
            self.check_tls_addresses()?;
        }
        Ok(peers)
    }

    /// Whether other nodes can connect to `address`. An address such as `0.0.0.0:7001` is valid only if this node
    /// listens on it (`listens`) and advertises a different address.
    fn is_valid_address(&self, address: &str, listens: bool) -> bool {
        match AddressProblem::of(address) {
            None => true,
            Some(AddressProblem::Unspecified) => listens && self.advertise.is_some(),
            Some(_) => false,
        }
    }

    /// Checks that no address is an in-process (`memory/`) address, because those do not support TLS.
    fn check_tls_addresses(&self) -> Result<(), ConfigError> {
        let peers = self.peers.iter().map(|(_, address)| address);
        let own = [&self.listen, &self.at].into_iter().flatten();
        match peers.chain(own).find(|at| is_within_process(at)).cloned() {
            None => Ok(()),
            Some(address) => Err(ConfigError::TlsWithinProcess { address }),
        }
    }

    fn validate_peers(&self) -> Result<BTreeMap<NodeId, String>, ConfigError> {
        let mut peers = BTreeMap::new();
        for (id, address) in &self.peers {
            if id.0 == 0 {
                return Err(ConfigError::NodeIdZero);
            }
            if !self.is_valid_address(address, Some(*id) == self.id) {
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
            let duplicate = peers
                .iter()
                .find(|(other, other_address)| *other < id && *other_address == address);
            if let Some((other, _)) = duplicate {
                return Err(ConfigError::DuplicateAddress {
                    address: address.clone(),
                    first: *other,
                    second: *id,
                });
            }
        }

        let must_be_listed = self.at.is_none() || !peers.is_empty();
        match self.id {
            Some(id) if must_be_listed && !peers.contains_key(&id) => Err(ConfigError::NotListed {
                id,
                listed: peers.keys().copied().collect(),
            }),
            Some(id) if id.0 == 0 => Err(ConfigError::NodeIdZero),
            None if self.at.is_none() => Err(ConfigError::NoAddress),
            _ => Ok(peers),
        }
    }
}

/// The value or a limit of a numeric setting, as in [`ConfigError::OutOfRange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum SettingValue {
    /// A number without a unit.
    Count(u64),
    /// A size in bytes.
    Bytes(u64),
    /// A duration, such as a timeout or an interval.
    Time(Duration),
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
                for (shift, unit) in [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")] {
                    if *bytes > 0 && bytes.is_multiple_of(1 << shift) {
                        return write!(f, "{}{unit}", bytes >> shift);
                    }
                }
                write!(f, "{bytes}B")
            }
            Self::Time(time) => {
                let seconds = time.as_secs();
                let is_whole_seconds = seconds > 0 && time.subsec_nanos() == 0;
                for (unit_seconds, unit) in [(24 * 60 * 60, "d"), (60 * 60, "h"), (60, "min")] {
                    if is_whole_seconds && seconds.is_multiple_of(unit_seconds) {
                        return write!(f, "{}{unit}", seconds / unit_seconds);
                    }
                }
                write!(f, "{time:?}")
            }
        }
    }
}

/// Why a configuration is invalid. [`StartError::Config`](crate::StartError::Config) contains this error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A node has the id 0. Ids start at 1.
    #[error("0 is not a valid node id: ids start at 1")]
    NodeIdZero,
    /// The list of peers contains the same id twice.
    #[error("node {id} is listed twice, at {first} and at {second}")]
    DuplicateId {
        /// The id that is listed twice.
        id: NodeId,
        /// The address in the first list entry with the duplicate id.
        first: String,
        /// The address in the second list entry with the duplicate id.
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
    #[error("node {id} is not in its own list of peers ({})", format_ids(.listed))]
    NotListed {
        /// The id of this node.
        id: NodeId,
        /// The ids in the list of peers.
        listed: Vec<NodeId>,
    },
    /// An address in the list of peers is not of the form `host:port`, or other nodes cannot connect to it, as with
    /// `0.0.0.0:7001`.
    #[error("{}", SettingSyntax::current().listed_address_error(*.id, .address))]
    Address {
        /// The id of the node that has the invalid address.
        id: NodeId,
        /// The invalid address, as it was configured.
        address: String,
    },
    /// The address of this node is not of the form `host:port`, or other nodes cannot connect to it, as with
    /// `0.0.0.0:7001`.
    #[error("{}", SettingSyntax::current().own_address_error(.setting, .address))]
    OwnAddress {
        /// The setting with the address: `at` or `advertise`.
        setting: &'static str,
        /// The invalid address, as it was configured.
        address: String,
    },
    /// The name for [`Config::own_tls_name`] is not a DNS name.
    #[error("the TLS name of this node, {name:?}, is not a valid DNS name")]
    OwnTlsName {
        /// The invalid TLS name, as it was configured.
        name: String,
    },
    /// The configuration has neither an address ([`Config::at`]) nor an id with a list of peers.
    #[error(
        "this node has no address: give its address (`at`) to lead, join or resume, or its id and the list of peers"
    )]
    NoAddress,
    /// [`lead`](crate::Config::lead) or [`join`](crate::Config::join) is combined with an id in the configuration.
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
    /// [`start`](crate::RaftActor::start) with [`Config::cluster`], [`lead`](crate::Config::lead) or
    /// [`join`](crate::Config::join), instead of [`spawn`](crate::RaftActor::spawn).
    #[error("{}", SettingSyntax::current().no_cluster_error())]
    NoCluster,
    /// The data folder was created with a list of peers, but the node has never been part of a cluster, and the
    /// configuration no longer has the list. Start the node with the list, or let it [`join`](crate::Config::join) a
    /// cluster.
    #[error(
        "the data folder belongs to node {id}, which has never been part of a cluster: start it with the list of peers, or \
         join a cluster with {}",
        SettingSyntax::current().format_join()
    )]
    MissingPeers {
        /// The node id that is stored in the data folder.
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
        /// The lowest allowed value. It can depend on other settings.
        min: SettingValue,
        /// The highest allowed value. It can depend on other settings.
        max: SettingValue,
        /// A phrase that explains why the setting is limited to this range.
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
    /// A variable for the secret or the certificates is set but empty, and the node has neither.
    #[error(
        "{variable} is set but empty, so this node would have neither a secret nor certificates: give it its value, or unset it"
    )]
    #[non_exhaustive]
    EmptyVariable {
        /// The name of the variable, such as `RAFT_CLUSTER_SECRET`.
        variable: String,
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
        /// The id of the node that has the invalid TLS name.
        id: NodeId,
        /// The invalid TLS name, as it was configured.
        name: String,
    },
    /// Two nodes have the same TLS name, so each could impersonate the other.
    #[error("nodes {first} and {second} have the same TLS name, {name}: each node needs its own")]
    TlsNameTwice {
        /// The first of the two nodes that share the TLS name.
        first: NodeId,
        /// The second of the two nodes that share the TLS name.
        second: NodeId,
        /// The DNS name that both nodes use.
        name: String,
    },
    /// The Raft protocol refuses the configuration, for example because the list has more than 256 nodes.
    #[error(transparent)]
    Core(#[from] raft_core::ConfigError),
}

impl ConfigError {
    /// Returns the name of the setting that caused this error, if a single setting did.
    #[cfg(feature = "cli")]
    pub(crate) fn setting_name(&self) -> Option<&'static str> {
        match self {
            Self::NodeIdZero
            | Self::DuplicateId { .. }
            | Self::DuplicateAddress { .. }
            | Self::Address { .. } => Some("peers"),
            Self::NotListed { .. } | Self::IdGiven { .. } => Some("id"),
            Self::NoDataDir | Self::NoCluster | Self::MissingPeers { .. } => Some("data"),
            Self::OwnAddress { setting, .. } | Self::OutOfRange { setting, .. } => Some(setting),
            Self::OwnTlsName { .. } => Some("own_tls_name"),
            Self::NoAddress => Some("at"),
            Self::TlsIncomplete { given, .. } => Some(given),
            Self::TlsWithinProcess { .. } => Some("tls_ca"),
            Self::TlsName { .. } | Self::TlsNameTwice { .. } => Some("tls_names"),
            Self::EmptyVariable { .. } | Self::Core(_) => None,
        }
    }
}

/// Formats ids as a list, separated by commas.
pub(crate) fn format_ids(ids: &[NodeId]) -> String {
    ids.iter()
        .map(NodeId::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests;
