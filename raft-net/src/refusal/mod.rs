//! Why a node refuses a connection or a request of another node.
//!
//! Invariant: text from other nodes is truncated to [`MAX_TEXT_LEN`] bytes, and contains no control characters.

use std::fmt;

use raft_core::membership::MEMBERS_MAX;
use raft_core::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Term};

use crate::{CertificateProblem, DecodeError};

mod encode;

/// The maximum length in bytes of a displayed text that another node has sent.
const MAX_TEXT_LEN: usize = 1024;
/// The maximum length in bytes of a displayed list of ids. Further ids are shown only as a count.
const MAX_IDS_TEXT_LEN: usize = 384;

/// Advice for an operator who has lost a node's data folder. With its old id and an empty folder, the node could vote
/// twice.
const REJOIN_ADVICE: &str = "keep this folder, check that `raftctl status` shows a healthy majority without the node, and \
     `join` again from the same address with an empty folder. Without such a majority, see `raftctl recover --help`";

/// Advice for an operator whose node is too old to run beside this release.
pub(crate) const UPGRADE_ADVICE: &str =
    "give both nodes the same program, or upgrade in steps, as docs/older-releases.md describes";

/// Why a node refuses a connection or a request from another node. Both nodes know the reason, and the error message
/// says what to do about it.
///
/// `ours` is the value of this node and `theirs` that of the other one, whichever of them refuses. The refusing node
/// sends only the first eight hex digits of its cluster id and of data folder ids, because the full ids could be used
/// to pass a handshake. The remaining digits are 0.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The two nodes do not support a common version of the network protocol.
    #[error(
        "the other node supports protocol versions {theirs_min} to {theirs_max}, and this one {ours_min} to {ours_max}: \
         upgrade the node with the older program, one release at a time"
    )]
    Version {
        /// The lowest version that the other node supports.
        theirs_min: u8,
        /// The highest version that the other node supports.
        theirs_max: u8,
        /// The lowest version that this node supports.
        ours_min: u8,
        /// The highest version that this node supports.
        ours_max: u8,
    },
    /// The two nodes belong to different clusters.
    #[error(
        "the other node belongs to cluster {}, and this one to cluster {}: check the addresses of both nodes, and that each \
         runs on its own data folder",
        ShortId(theirs.0), ShortId(ours.0)
    )]
    WrongCluster {
        /// The cluster of the other node.
        theirs: ClusterId,
        /// The cluster of this node.
        ours: ClusterId,
    },
    /// The connection reached the wrong node: the address belongs to a different node than expected.
    #[error(
        "a connection to node {asked} has reached node {am}: check the address of node {asked}"
    )]
    NotMe {
        /// The node that the connecting side intended to reach.
        asked: NodeId,
        /// The node that was reached.
        am: NodeId,
    },
    /// A node has connected to itself, because its list of peers gives its own address to another node.
    #[error(
        "node {node} has connected to itself: correct its list of peers, which gives its own address to another node"
    )]
    Itself {
        /// The node whose list of peers contains the wrong address.
        node: NodeId,
    },
    /// The other node does not know this id: it is not in its list of peers, or not a member of the cluster.
    #[error(
        "node {node} is not known to the other node: use the same list of peers on all nodes, or let the node `join` the \
         cluster"
    )]
    UnknownNode {
        /// The unknown id.
        node: NodeId,
    },
    /// The node's data folder is not the one that the cluster has recorded for it. With this folder, the node could
    /// vote twice, or lack entries that it has acknowledged.
    #[error(
        "node {node} is known by data folder {}, but runs on data folder {}: its disk was wiped, or it was started on another \
         folder. Start it on its own folder. If that is lost, {REJOIN_ADVICE}",
        ShortId(known.0), ShortId(shown.0)
    )]
    WrongIncarnation {
        /// The node whose data folder does not match the recorded one.
        node: NodeId,
        /// The id of the data folder that the cluster knows.
        known: Incarnation,
        /// The id of the data folder that the node has now.
        shown: Incarnation,
    },
    /// The node runs on an old copy of its data folder. This is detected because each folder records how many times its
    /// node has started.
    #[error(
        "node {node} runs on an old copy of its data folder: start it on the newest one. If that is lost, {REJOIN_ADVICE}"
    )]
    OldCopy {
        /// The node with the old copy.
        node: NodeId,
        /// The highest number of starts that the node has reported before.
        seen_starts: u64,
        /// The number of starts that the node reports now.
        shown: u64,
    },
    /// Another process already runs as the same node.
    #[error(
        "another process runs as node {node}: stop one of the two, or give each its own id and data folder"
    )]
    DuplicateNode {
        /// The id that both processes use.
        node: NodeId,
    },
    /// The two nodes have different lists of peers, and at least one of them has not been part of a cluster yet. They
    /// could otherwise form two clusters. If the other node refuses, it sends only the first 128 ids of each list.
    #[error(
        "the other node's list of peers names nodes {}, and this node's list names nodes {}: use the same list on all nodes",
        IdList(theirs),
        IdList(ours)
    )]
    OtherPeers {
        /// The other node's list of peers, including itself, in ascending order.
        theirs: Vec<NodeId>,
        /// This node's list of peers, including itself, in ascending order.
        ours: Vec<NodeId>,
    },
    /// The disk of the node has lost synced data: the node had acknowledged it to another node, and does not have it
    /// any more. A report from a single other node is enough to cause this refusal.
    #[error(
        "node {node} has lost synced writes: it had acknowledged term {term} and entries up to {acknowledged}, but its disk \
         now has term {found_term} and a log that ends at {found}. Do not trust this disk, and use another one: \
         {REJOIN_ADVICE}"
    )]
    LostAcknowledged {
        /// The node that has lost data.
        node: NodeId,
        /// The highest term that `node` had confirmed to another node before it lost the data.
        term: Term,
        /// The index of the last log entry that the node had acknowledged and that no leader can have removed since.
        acknowledged: LogIndex,
        /// The term on the node's disk when its current process started.
        found_term: Term,
        /// The last log entry on the node's disk when its current process started.
        found: LogId,
    },
    /// The received data is not a valid handshake or request. The address probably belongs to another program, or to a
    /// node with an incompatible version.
    #[error(
        "received data that is not a valid handshake ({what}): check that the address belongs to a node"
    )]
    Malformed {
        /// What is wrong with the data.
        what: String,
    },
    /// The node has reached its limit of connections: 1,024 in total, or 64 from the same address.
    #[error("the node has reached its limit of connections: find out which hosts hold them")]
    TooManyConnections,
    /// The handshake took too long.
    #[error("the handshake took longer than {limit_ms} ms: check the network")]
    Slow {
        /// The handshake timeout that was exceeded, in milliseconds.
        limit_ms: u64,
    },
    /// The accepting node requires TLS, and the connecting node does not use it.
    #[error(
        "the accepting node requires TLS, but the connecting node does not use it: give both nodes a CA file, a certificate \
         and its key"
    )]
    TlsWanted,
    /// The connecting node requires TLS, and the accepting node does not use it.
    #[error(
        "the accepting node does not speak TLS, but the connecting node requires it: give both nodes a CA file, a \
         certificate and its key"
    )]
    NoTls,
    /// A node does not accept the certificate of the other one.
    #[error("{} certificate {problem}", if *.ours { "this node's" } else { "the other node's" })]
    Certificate {
        /// `true` if this node's certificate was refused, and `false` if the other node's was.
        ours: bool,
        /// What is wrong with the certificate.
        problem: CertificateProblem,
    },
    /// The connecting node did not repeat a random number that the accepting node had just sent. Somebody may be
    /// replaying recorded traffic.
    #[error(
        "the handshake repeats data of an earlier connection: somebody may be replaying recorded traffic. Find its source, \
         and use TLS"
    )]
    Replayed,
    /// The node is not a member, and its id cannot be used again: it was removed from the cluster, or never belonged to
    /// it.
    #[error(
        "node {node} was removed from the cluster, or never belonged to it, and its id cannot be used again: `join` the \
         cluster with an empty data folder"
    )]
    Removed {
        /// The node that is not a member.
        node: NodeId,
    },
    /// The accepting node is still joining the cluster or restoring its state, and is not ready for connections. The other node tries again
    /// automatically.
    #[error(
        "the accepting node is still joining the cluster, and is not ready for connections yet"
    )]
    Joining,
    /// New nodes cannot join, because `Config::accept_joins` is off on the leader.
    #[error(
        "the cluster does not let nodes join: turn on the setting `accept_joins` on its members"
    )]
    NoJoins,
    /// A node wants to join, but does not answer at the address that it has given. The other members would be unable to
    /// connect to it.
    #[error(
        "the joining node does not answer at {address}: correct its address (`at` or `advertise`), or open the port, so that \
         the members can connect to it"
    )]
    Unreachable {
        /// The address of the node that wants to join.
        address: String,
    },
    /// A node wants to join, but its certificate does not contain the name that it needs, or another member uses that
    /// name.
    #[error(
        "the joining node needs a certificate for the name {name}, which no other member may use: create one, or state the \
         name in its certificate (`own_tls_name`)"
    )]
    TlsName {
        /// The name that the certificate needs.
        name: String,
    },
    /// A node wants to replace a member that is still running.
    #[error("node {node} cannot be replaced while it is running: stop it, or remove it first")]
    Alive {
        /// The member that is still running.
        node: NodeId,
    },
    /// The cluster has 256 members, which is the limit.
    #[error("the cluster has {MEMBERS_MAX} members, which is the limit: remove one first")]
    TooManyMembers,
    /// A reason that has no variant of its own. Usually, the other node runs a newer version, and this version does not
    /// know the reason.
    #[error("{text}")]
    Other {
        /// The [number](Self::number) of the reason.
        number: u8,
        /// The reason, as the other node describes it.
        text: String,
    },
    /// A process has started on a copy of a node's data folder, and the node's earlier process still answers. A report
    /// from a single other node is enough to cause this refusal.
    #[error(
        "node {node} is already running, so one of the two processes uses a copy of the data folder: find out which, and stop \
         that one for good. To copy a cluster, use `raftctl backup` and `raftctl restore`. To move a node, stop it before you move its folder"
    )]
    CopyOfRunningNode {
        /// The node whose data folder was copied.
        node: NodeId,
    },
    /// Both nodes have a cluster secret, but one of them does not accept the secret of the other.
    #[error(
        "the two nodes have different cluster secrets: give all nodes the same one, and compare the fingerprints in their \
         logs. While you replace a secret, finish each step on all nodes before the next"
    )]
    OtherSecret,
    /// One node has a cluster secret, and the other has neither a secret nor a certificate.
    #[error(
        "one of the two nodes has a cluster secret, and the other has no protection: give all nodes the same secret. To \
         add or remove it in an existing cluster, stop all nodes first"
    )]
    SecretMissing,
    /// One node has a cluster secret, and the other uses TLS with certificates. The other side can also be a program
    /// that is not a node.
    #[error(
        "one side seems to have a cluster secret, and the other certificates: check that the address belongs to a node, \
         and use the same kind on all nodes. To change it in an existing cluster, stop all nodes first"
    )]
    SecretAndCertificates,
    /// The other side has not signed the TLS handshake with the key of a cluster secret. No node does that.
    #[error(
        "the other side cannot prove that it has the cluster secret: find out which host it is"
    )]
    SecretNotProved,
    /// A node has neither a secret nor a certificate, and the other node runs neither as the same user nor as root.
    #[error(
        "a node without credentials accepts only its own user and root, but the refused node {what}: run all nodes as one \
         user, or give them a cluster secret. If every user of this machine is trusted, turn on the setting `insecure`"
    )]
    #[non_exhaustive]
    OtherUser {
        /// What the refusing node knows about the user of the refused one.
        what: String,
    },
}

/// Displays the id of a cluster or a folder. In a refusal from another node, only the first eight digits are known: see
/// [`Refusal::without_secrets`].
struct ShortId(u128);

impl fmt::Display for ShortId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == mask_id(self.0) {
            write!(f, "{:08x}…", self.0 >> 96)
        } else {
            write!(f, "{:032x}", self.0)
        }
    }
}

/// Replaces all digits of an id but the first eight by zeros.
fn mask_id(id: u128) -> u128 {
    id & !(u128::MAX >> 32)
}

/// Displays as many ids as fit a log line.
struct IdList<'a>(&'a [NodeId]);

impl fmt::Display for IdList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        for (shown, id) in self.0.iter().enumerate() {
            if text.len() > MAX_IDS_TEXT_LEN {
                let more = self.0.len() - shown;
                return write!(f, "{{{text} and {more} more}}");
            }

            if shown > 0 {
                text.push_str(", ");
            }
            text.push_str(&id.to_string());
        }
        write!(f, "{{{text}}}")
    }
}

impl Refusal {
    /// The [number](Self::number) in [`Other`](Self::Other) when a node lacks one of the
    /// [required features](crate::Abilities::REQUIRED), or the [lowest library version](crate::Abilities::MIN_LIBRARY_VERSION).
    /// This refusal has no variant of its own, because the refused node would not know it, and can only show the text.
    pub const PROGRAM_TOO_OLD: u8 = 31;

    pub(crate) fn program_too_old(old_node: impl fmt::Display) -> Self {
        Self::Other {
            number: Self::PROGRAM_TOO_OLD,
            text: format!(
                "{old_node} runs a release of raft-actor that is too old for the other node: {UPGRADE_ADVICE}"
            ),
        }
    }

    /// Returns the refusal with the expected ids masked, because another process could use them to pass the next
    /// handshake. The first eight digits remain, so that operators can tell ids apart. This node logs the full ids.
    pub(crate) fn without_secrets(&self) -> Self {
        match self {
            Self::WrongCluster { theirs, ours } => Self::WrongCluster {
                theirs: *theirs,
                ours: ClusterId(mask_id(ours.0)),
            },
            Self::WrongIncarnation { node, known, shown } => Self::WrongIncarnation {
                node: *node,
                known: Incarnation(mask_id(known.0)),
                shown: Incarnation(mask_id(shown.0)),
            },
            other => other.clone(),
        }
    }

    /// Whether one of the nodes has a cluster secret that the other lacks, or they run as different users.
    pub(crate) fn is_access_mismatch(&self) -> bool {
        matches!(
            self,
            Self::OtherSecret
                | Self::SecretMissing
                | Self::SecretAndCertificates
                | Self::OtherUser { .. }
        )
    }

    pub(crate) fn malformed(error: &DecodeError) -> Self {
        Self::Malformed {
            what: sanitize_text(&error.to_string()),
        }
    }

    /// The text that is sent to the other node.
    pub(crate) fn wire_text(&self) -> String {
        sanitize_text(&self.to_string())
    }
}

/// Removes control characters from `text`, and truncates it to [`MAX_TEXT_LEN`] bytes.
pub(crate) fn sanitize_text(text: &str) -> String {
    let mut sanitize_text = String::new();
    for c in text.chars().filter(|c| !c.is_control()) {
        if sanitize_text.len() + c.len_utf8() > MAX_TEXT_LEN {
            break;
        }
        sanitize_text.push(c);
    }
    sanitize_text
}
