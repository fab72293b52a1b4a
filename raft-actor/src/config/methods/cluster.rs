//! The methods that place a node in its cluster: addresses, TLS, members and upgrades.

use std::path::PathBuf;
use std::time::Duration;

use raft_core::NodeId;
use raft_net::ClusterSecret;

use crate::config::{Config, StartMode, Store};

/// # Required settings
///
/// Use these three methods on every node, for its first start and for each restart.
impl Config {
    /// Creates the configuration of the node at `address`. Continue with [`cluster`](Self::cluster) and
    /// [`data_dir`](Self::data_dir). The cluster assigns the node's id. If the data folder already belongs to a member
    /// of a cluster, the node continues as this member.
    ///
    /// `address` (`host:port`) is the address that other nodes use to reach this node. The node also listens on it,
    /// unless [`listen`](Self::listen) sets another one. To listen on all interfaces, pass `0.0.0.0` and the port to
    /// `listen`, and not to this method.
    ///
    /// For tests, nodes in the same process can use addresses of the form `memory/NAME:PORT`, with any name and any
    /// nonzero port. They exchange the same messages without using the network. TLS is not available for these
    /// addresses. [`TestCluster`](crate::testing::TestCluster) provides such addresses.
    ///
    /// ```
    /// use raft_actor::Config;
    ///
    /// let nodes = ["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"];
    /// let config = Config::at(nodes[1])
    ///     .cluster(nodes)
    ///     .data_dir("data")
    ///     .tls("ca.pem", "b.pem", "b.key")
    ///     .own_tls_name("b.example.org");
    /// # let _ = config;
    /// ```
    #[must_use]
    pub fn at(address: impl Into<String>) -> Self {
        Self {
            at: Some(address.into()),
            ..Self::without_id()
        }
    }

    /// Sets the addresses (`host:port`) of the cluster's nodes, 1 to 64 of them. Use the same list on every node, in any
    /// order, and write the node's own address as in [`at`](Self::at). [`Raft::start`](crate::Raft::start) and
    /// [`RaftActor::start`](crate::RaftActor::start) then serve a first start, a restart and a lost data folder:
    ///
    /// - A node with data continues.
    /// - A node without data joins if a listed node belongs to a cluster. It gets a new id, and replaces the silent
    ///   member with its address. A node that is not listed can only join.
    /// - If all listed nodes are running, have no data, and have the same list and [name](Self::cluster_name), they
    ///   create a cluster. Each node first listens for 1.5 s. Once a member of an existing cluster has tried to connect
    ///   to a node, that node creates no cluster.
    /// - Otherwise, the node waits.
    ///
    /// So there is no second cluster while one listed node keeps its folder. **If all listed nodes lose their folders,
    /// they create a new, empty cluster**, unless a member that is not listed is running and reaches one of them.
    ///
    /// With certificates, each listed node needs an [`own_tls_name`](Self::own_tls_name), by which the cluster recognises it
    /// after the loss of its folder. `lead` and `join` ignore this list.
    ///
    /// ```no_run
    /// # use raft_actor::{Config, Raft};
    /// # futures_executor::block_on(async {
    /// let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
    /// let raft = Raft::start(Config::at(nodes[1]).cluster(nodes).data_dir("data/b")).await?;
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    #[must_use]
    pub fn cluster<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        // A trailing separator in a list results in an empty address.
        let addresses = addresses
            .into_iter()
            .map(Into::into)
            .filter(|at: &String| !at.is_empty())
            .collect();
        self.start_mode = StartMode::List(addresses);
        self
    }

    /// Sets the folder that stores the log, the term, the vote, the snapshots and the identity of the node. A node
    /// that starts again with the same folder continues where it stopped. A missing folder is created. The node
    /// sets the mode of its folder to 0700, so that other users have no access. A relative path refers to the working
    /// directory at the start of the node.
    ///
    /// Only one node can use the folder at a time. A second one does not start
    /// ([`OpenError::Locked`](crate::errors::OpenError::Locked)).
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.store = Store::Folder(dir.into());
        self
    }
}

/// # Network and TLS
///
/// A node that other hosts can reach needs [a secret](Self::cluster_secret_file), [certificates](Self::tls) or
/// [`insecure`](Self::insecure). On Linux, a node with none of these accepts only nodes that run as the same user or as root.
impl Config {
    /// Encrypts and authenticates all connections between nodes with the secret in this file. Give every node the same
    /// secret, and each cluster its own. `raftctl secret --out cluster.secret` creates such a file.
    ///
    /// ```
    /// # use raft_actor::Config;
    /// let nodes = ["a.example:7001", "b.example:7001", "c.example:7001"];
    /// let config = Config::at(nodes[0]).cluster(nodes).data_dir("data").cluster_secret_file("cluster.secret");
    /// # let _ = config;
    /// ```
    ///
    /// The secret is one line of at least 32 characters. It must be random, because anyone who can connect can test
    /// guesses offline. Spaces and quotes around it are ignored, and so are lines that begin with `#`. If the file cannot
    /// be used, every user can read it, or the node also has [certificates](Self::tls), the node does not start
    /// ([`StartError::Tls`](crate::StartError::Tls)).
    ///
    /// While the node runs, a changed file is loaded within seconds. If it is invalid, the node keeps its secret, and
    /// [warns](crate::monitoring::HealthWarning::UnusableFile). The file can have a second secret, which the node accepts but does
    /// not present. So you can replace the secret in three steps: add the new one as the second line, make it the first,
    /// and remove the old one. Before the next step, check that each node has
    /// [loaded the change](crate::monitoring::MemberDetails::secret_fingerprints). Connections that have used a removed secret are
    /// closed.
    ///
    /// Whoever has the secret can pose as any node, so a removed node is locked out only when you replace the secret.
    /// Connections [within the process](Self::at) do not use the secret.
    #[must_use]
    pub fn cluster_secret_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.cluster_secret = Some(ClusterSecret::File(path.into()));
        self
    }

    /// Like [`cluster_secret_file`](Self::cluster_secret_file), but takes the content of such a file. Replacing this
    /// secret needs a rolling restart for each step. Of the two methods, the last call counts.
    #[must_use]
    pub fn cluster_secret(mut self, secret: impl Into<String>) -> Self {
        self.cluster_secret = Some(ClusterSecret::Text(secret.into()));
        self
    }

    /// Encrypts all connections between nodes with mutual TLS. The parameters are PEM files: the trusted CAs, the
    /// certificate of this node with its chain, and the unencrypted private key of that certificate. Use TLS on all
    /// nodes or on none.
    ///
    /// The certificate must be valid for both server and client authentication, and contain the DNS name in
    /// [`own_tls_name`](Self::own_tls_name). With [`peers`](Self::peers), the name is `node-<id>` or the one set with
    /// [`tls_name`](Self::tls_name). If a file cannot be used, or every user of the host can access the key, the node
    /// does not start ([`StartError::Tls`](crate::StartError::Tls)).
    ///
    /// While the node runs, changed files are loaded within seconds and apply to new connections. Existing ones end
    /// only if the CA of the other node was removed from the CA file. If a changed file is invalid, the node logs an
    /// error and continues with the previous one.
    ///
    /// The expiry of the CA itself only causes a [warning](crate::monitoring::HealthWarning::CertificateExpires). Certificates cannot
    /// be revoked: whoever has the key of a removed node can still connect, and can join under a new id, until you replace
    /// the CA.
    #[must_use]
    pub fn tls(
        mut self,
        ca: impl Into<PathBuf>,
        cert: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.tls_ca = Some(ca.into());
        self.tls_cert = Some(cert.into());
        self.tls_key = Some(key.into());
        self
    }

    /// For raft-http: returns the CA file of [`tls`](Self::tls).
    #[doc(hidden)]
    #[must_use]
    pub fn tls_ca_file(&self) -> Option<&std::path::Path> {
        self.tls_ca.as_deref()
    }

    /// Sets the DNS name in the certificate of this node, for a node that creates or joins a cluster. Give each node
    /// its own name, such as its host name.
    ///
    /// With certificates, a node in the list of [`cluster`](Self::cluster) needs this setting, and rejects a name of the form
    /// `node-<id>`. For other nodes, the default is `node-<id>` with the id that the cluster will assign, which is the
    /// next free one.
    #[must_use]
    pub fn own_tls_name(mut self, name: impl Into<String>) -> Self {
        self.own_tls_name = Some(name.into());
        self
    }

    /// Sets the DNS name in the certificate of `node`, if it is not `node-<id>`. Set the same names on every node.
    #[must_use]
    pub fn tls_name(mut self, node: NodeId, name: impl Into<String>) -> Self {
        self.tls_names.insert(node, name.into());
        self
    }

    /// Allows this node to listen without a secret or certificates on an address that other hosts can reach. If it has
    /// either, it still uses them. Without this setting, the node does not start on such an address
    /// ([`StartError::Insecure`](crate::StartError::Insecure)). The setting also lets in the other users of this machine.
    ///
    /// Anyone who can reach the port can then read all data and impersonate any node. Use this only in a network
    /// where everyone is trusted.
    #[must_use]
    pub fn insecure(mut self) -> Self {
        self.insecure = true;
        self
    }

    /// Sets the address to listen on (`ip:port`, or [`memory/NAME:PORT`](Self::at)). For example, `0.0.0.0:7001`
    /// listens on all interfaces. The default is the node's address in [`at`](Self::at) or in the list of peers.
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Sets the address (`host:port`) that this node announces to the other nodes. The default is its address in
    /// [`at`](Self::at) or in the list of peers.
    ///
    /// Other nodes use it if they cannot reach this node at the address in their own list. So you can move a node
    /// to another address without changing the lists of the other nodes.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.advertise = Some(address.into());
        self
    }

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
    ///
    /// Without a name, a new node also stays away from the nodes of another program: one whose command is an enum or a
    /// struct that has no variant or field in common with its own.
    #[must_use]
    pub fn cluster_name(mut self, name: impl Into<String>) -> Self {
        self.cluster_name = name.into();
        self
    }
}

/// # Members and upgrades
///
/// Use these methods to control how nodes join a running cluster, and when the cluster switches to a new version.
impl Config {
    /// Sets whether a node that [joins](crate::Config::join) remains a learner, which receives the log and does
    /// not vote. Off by default. See [when a learner becomes a voter](crate::members::ChangeMembership::promote).
    ///
    /// If a member adds the node with [`Invite`](crate::members::Invite), the options of `Invite` apply instead of this
    /// setting.
    #[must_use]
    pub fn learner(mut self, on: bool) -> Self {
        self.learner = on;
        self
    }

    /// Makes a node that [joins](crate::Config::join) replace the member `node`, which is removed in the same
    /// step. Use it if `node` has failed permanently. If `node` is still running, the join is refused
    /// ([`Refusal::Alive`](crate::errors::Refusal::Alive)).
    ///
    /// You do not need this setting if the new node has the failed node's address (without TLS) or the failed
    /// node's [`own_tls_name`](Self::own_tls_name) (with certificates). If a member adds the node with
    /// [`Invite`](crate::members::Invite), the options of `Invite` apply instead.
    #[must_use]
    pub fn replacing(mut self, node: NodeId) -> Self {
        self.replacing = Some(node);
        self
    }

    /// Sets whether new nodes can join the cluster while this node is the leader. On by default. If it is off, they
    /// are refused with [`Refusal::NoJoins`](crate::errors::Refusal::NoJoins). Without TLS, anyone who can reach the port
    /// can join.
    ///
    /// The setting does not affect nodes that have already joined.
    #[must_use]
    pub fn accept_joins(mut self, on: bool) -> Self {
        self.accept_joins = on;
        self
    }

    /// Sets how long [`join`](crate::Config::join) tries before it returns
    /// [`JoinError::TimedOut`](crate::errors::JoinError::TimedOut). The default is 60 s, the range 1 s to 1 day.
    #[must_use]
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.join_timeout = timeout;
        self
    }

    /// Sets how long this node, as the leader, waits for a new member to connect for the first time. After that it
    /// removes the member, because its start has probably failed. The default is 10 minutes, the range 1 s to 30
    /// days.
    ///
    /// Learners that have connected before are removed only if more than eight of them have been offline for this
    /// long. The leader then keeps eight. It never removes [permanent learners](Self::learner).
    #[must_use]
    pub fn pending_member_timeout(mut self, timeout: Duration) -> Self {
        self.pending_member_timeout = timeout;
        self
    }

    /// Sets a label that this node has from its start; see [`Raft::set_label`](crate::Raft::set_label).
    #[must_use]
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        crate::message::labels::set(&mut self.labels, name.into(), value.into());
        self
    }

    /// Sets whether this node lets the cluster switch to a newer version as soon as all members
    /// support it. This applies to the version of the state machine
    /// ([`supported_version`](crate::StateMachine::supported_version)) and to the [library
    /// version](crate::members::VersionStatus::library). On by default.
    ///
    /// After the switch, no node can be rolled back to the older version. To choose the time yourself, start the
    /// new version with this setting off. One such voter holds the switch, whichever node leads. Later, call
    /// [`Raft::allow_upgrade`](crate::Raft::allow_upgrade) on these voters, or restart them with the setting on.
    ///
    /// With this setting off on all nodes, a new cluster starts at version 0 of the state machine, and at the newest
    /// version of the library.
    #[must_use]
    pub fn automatic_upgrade(mut self, on: bool) -> Self {
        self.automatic_upgrade = on;
        self
    }

    /// Keeps this node from switching the cluster to newer versions until you call
    /// [`Raft::release_upgrade`](crate::Raft::release_upgrade). Do that when the migrations at the start have succeeded:
    /// if they fail, the old release can then still run. A new cluster does not wait. `Service::migrate` does both.
    #[must_use]
    pub fn hold_upgrade(mut self) -> Self {
        self.holds_upgrade = true;
        self
    }
}
