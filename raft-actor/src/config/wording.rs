//! Chooses how error messages refer to a setting: by its flag if the application reads its settings from flags, and
//! otherwise by its [`Config`](crate::Config) method.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_net::{AddressProblem, ListenError, LookupError};

/// Whether [`ConfigArgs`](crate::ConfigArgs) has read the settings of a node in this process.
static USES_FLAGS: AtomicBool = AtomicBool::new(false);

/// Whether this application's flags begin with [`FLAG_PREFIX`].
static USES_FLAG_PREFIX: AtomicBool = AtomicBool::new(false);

/// The prefix of the flags of [`PrefixedConfigArgs`](crate::settings::PrefixedConfigArgs).
pub(crate) const FLAG_PREFIX: &str = "raft-";

/// Whether error messages refer to a setting by its `Config` method or by its command-line flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingSyntax {
    ConfigMethods,
    CommandLineFlags,
}

impl SettingSyntax {
    /// Returns whether error messages in this process refer to settings by method or by flag.
    pub(crate) fn current() -> Self {
        if USES_FLAGS.load(Ordering::Relaxed) {
            Self::CommandLineFlags
        } else {
            Self::ConfigMethods
        }
    }

    /// Makes all later error messages refer to settings by their flags. The flags include [`FLAG_PREFIX`] if any call
    /// has set `is_prefixed`.
    #[cfg(feature = "cli")]
    pub(crate) fn use_flags(is_prefixed: bool) {
        USES_FLAGS.store(true, Ordering::Relaxed);
        USES_FLAG_PREFIX.fetch_or(is_prefixed, Ordering::Relaxed);
    }

    /// The prefix of this application's flags, which can be empty.
    pub(crate) fn flag_prefix() -> &'static str {
        if USES_FLAG_PREFIX.load(Ordering::Relaxed) {
            FLAG_PREFIX
        } else {
            ""
        }
    }

    /// The method call or the flag that sets `setting` to `value`.
    pub(crate) fn format_assignment(self, setting: &str, value: &str) -> String {
        match self {
            Self::ConfigMethods => format!("Config::{setting}({value:?})"),
            Self::CommandLineFlags => {
                let prefix = Self::flag_prefix();
                format!("--{prefix}{} {value}", setting.replace('_', "-"))
            }
        }
    }

    /// The method call or the flag that makes a node listen on all interfaces, at the port of `address`.
    pub(crate) fn format_listen_on_all(self, address: &str) -> String {
        let ip = match address.parse() {
            Ok(SocketAddr::V6(_)) => "[::]",
            _ => "0.0.0.0",
        };
        self.format_assignment("listen", &format!("{ip}:{}", port_of_address(address)))
    }

    /// Explains why `address` cannot be the address of this node in `setting`, and what to write instead.
    pub(super) fn own_address_error(self, setting: &str, address: &str) -> String {
        let subject = match setting {
            "at" => "address of this node",
            _ => "address to advertise",
        };
        let problem = AddressProblem::of(address).unwrap_or(AddressProblem::Form);
        let text = format!("the {subject}, {address:?}, {problem}");
        if problem != AddressProblem::Unspecified {
            return text;
        }

        let example =
            self.format_assignment(setting, &format!("10.0.0.2:{}", port_of_address(address)));
        let listen = self.format_listen_on_all(address);
        format!(
            "{text}: give the address at which they reach this host, for example {example}, and add {listen} to listen on \
             all interfaces"
        )
    }

    /// Explains why node `id` cannot be listed at `address`, and what to write instead.
    pub(super) fn listed_address_error(self, id: raft_core::NodeId, address: &str) -> String {
        let problem = AddressProblem::of(address).unwrap_or(AddressProblem::Form);
        let text = format!("the address of node {id}, {address:?}, {problem}");
        if problem != AddressProblem::Unspecified {
            return text;
        }

        let port = port_of_address(address);
        let listen = self.format_listen_on_all(address);
        format!(
            "{text}: list the address at which they reach it, for example 10.0.0.2:{port}, and start node {id} with {listen} \
             to listen on all interfaces"
        )
    }

    /// Explains why a node does not listen on `address` without TLS, and what to do.
    pub(crate) fn insecure_address_error(self, address: SocketAddr) -> String {
        let prefix = Self::flag_prefix();
        let (secret, tls, insecure) = match self {
            Self::ConfigMethods => (
                "Config::cluster_secret_file".to_owned(),
                "Config::tls".to_owned(),
                "Config::insecure".to_owned(),
            ),
            Self::CommandLineFlags => (
                format!("--{prefix}cluster-secret-file"),
                format!("--{prefix}tls-ca, --{prefix}tls-cert and --{prefix}tls-key"),
                format!("--{prefix}insecure"),
            ),
        };

        format!(
            "{address} can be reached from other hosts, and without TLS anyone who reaches it can read everything and pose as a \
             node: run `raftctl secret --out cluster.secret` once, and give that file to every node with {secret}. Or set up \
             certificates with {tls}, or use {insecure} if everyone in the network is trusted"
        )
    }

    /// The method call or the flag that makes a node create a cluster.
    pub(crate) fn format_lead(self) -> String {
        match self {
            Self::ConfigMethods => "`Config::lead`".to_owned(),
            Self::CommandLineFlags => format!("`--{}cluster-start lead`", Self::flag_prefix()),
        }
    }

    /// The method call or the flag that makes a node join a cluster.
    pub(crate) fn format_join(self) -> String {
        match self {
            Self::ConfigMethods => "`Config::join`".to_owned(),
            Self::CommandLineFlags => {
                format!("`--{}cluster-start join=HOST:PORT`", Self::flag_prefix())
            }
        }
    }

    /// Explains how to start a node whose data folder belongs to no cluster.
    pub(super) fn no_cluster_error(self) -> String {
        let lead = self.format_lead();
        let join = self.format_join();
        let list = match self {
            Self::ConfigMethods => "`Config::cluster`".to_owned(),
            Self::CommandLineFlags => format!("`--{}cluster-start`", Self::flag_prefix()),
        };

        format!(
            "the data folder does not belong to a cluster yet. If this node has run before, check the path of the folder. \
             Otherwise, list the addresses of all nodes in {list}, join a cluster with {join}, or create a new cluster \
             with {lead}. If that is already set, the program must call `RaftActor::start` instead of `spawn`"
        )
    }

    /// Adds advice to `error` if the node cannot listen because its own host name does not resolve yet.
    pub(crate) fn add_listen_advice(self, error: ListenError) -> ListenError {
        let ListenError::Bind { address, source } = error else {
            return error;
        };

        let lookup = source
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<LookupError>());
        let source = match lookup {
            Some(LookupError::Unknown { .. }) => {
                let listen = self.format_listen_on_all(&address);
                let text = format!(
                    "{source}. If the name is published only after the node has started, as in Kubernetes, add {listen}"
                );
                io::Error::new(source.kind(), text)
            }
            _ => source,
        };
        ListenError::Bind { address, source }
    }
}

fn port_of_address(address: &str) -> &str {
    address.rsplit_once(':').map_or("7001", |(_, port)| port)
}
