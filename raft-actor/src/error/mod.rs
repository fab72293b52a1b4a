//! The errors of the API, and what they mean for the caller.

pub(crate) mod join;
mod membership;
pub(crate) mod storage;

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{ClusterId, LogId, LogIndex, NodeId, Term, Violation};
use raft_net::{CertificateProblem, ListenError, Refusal, TlsFileError, TlsFileProblem};
use raft_storage::{OpenError, StorageError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ApplyError;
use crate::config::check::format_ids;
use crate::config::wording::SettingSyntax;
use crate::errors::JoinError;
use crate::sessions::{ProposalId, SessionId};
use crate::settings::ConfigError;

pub use membership::MembershipError;

/// Why a node did not start. The node has released its threads, its data folder and its address.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// No actix system runs on this thread. Start the node in a function with `#[actix::main]`, or use
    /// [`Raft`](crate::Raft), which needs none.
    #[error(
        "no actix system runs on this thread: start the node inside #[actix::main] or System::run"
    )]
    NoSystem,
    /// The operating system cannot start a thread for the node, or that thread ended, probably because of a panic.
    #[error("cannot start the actor system: {0}")]
    System(#[source] std::io::Error),
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(#[from] ConfigError),
    /// The data folder cannot be used.
    #[error(transparent)]
    Open(Box<OpenError>),
    /// The node cannot listen on its address.
    #[error(transparent)]
    Listen(ListenError),
    /// A TLS file or the cluster secret cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsFileError),
    /// Other hosts can reach the address on which the node should listen, and TLS is not configured. Use
    /// [`Config::cluster_secret_file`](crate::Config::cluster_secret_file) or [`Config::tls`](crate::Config::tls), or
    /// allow this with [`Config::insecure`](crate::Config::insecure).
    #[error("{}", SettingSyntax::current().insecure_address_error(*.address))]
    Insecure {
        /// The address on which the node would listen.
        address: std::net::SocketAddr,
    },
    /// The node failed while it started.
    #[error(transparent)]
    Node(#[from] NodeFailure),
    /// The node could not create or join a cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The list of peers does not match the nodes with which the cluster in the data folder was created or recovered.
    /// List exactly those nodes.
    #[error(
        "the data folder belongs to a cluster that was created with nodes {}, but the list of peers names {}: list exactly \
         the cluster's nodes. After `raftctl recover` or `raftctl restore`, these are only the remaining voters: stop \
         the other nodes first, or there will be two clusters",
        format_ids(.stored), format_ids(.listed)
    )]
    OtherPeers {
        /// The nodes with which the cluster was created.
        stored: Vec<NodeId>,
        /// The nodes in the list of peers.
        listed: Vec<NodeId>,
    },
    /// The data folder belongs to a node that has left its cluster or was removed. To take part again, the node must
    /// join with an empty data folder.
    #[error(
        "node {} has left its cluster, or was removed: to use it again, let it `join` with an empty data folder",
        node.unwrap_or_default()
    )]
    Departed {
        /// The former id of the node, if it is known.
        node: Option<NodeId>,
    },
    /// The latest snapshot cannot be restored: it is damaged, the state machine cannot read it, or it was written by a
    /// node with a state machine and this node has none (or vice versa).
    #[error(
        "cannot restore the snapshot through entry {last}: {why}. If `raftctl log verify` finds damage, keep the data \
         folder, and use `raftctl repair`"
    )]
    Restore {
        /// The last log entry that the snapshot covers.
        last: LogId,
        /// A description of what prevented the restore.
        why: String,
    },
    /// The [first state](crate::Config::first_state) cannot be read or restored, or this start cannot use one. The text
    /// is the reason.
    #[error("cannot use the first state: {0}")]
    FirstState(String),
    /// The state machine [stores its state itself](crate::BytesStateMachine::is_persistent), and that state cannot be
    /// loaded or does not match the log. The text is the reason.
    #[error("cannot use the state machine's own storage: {0}")]
    PersistedState(String),
}

impl StartError {
    /// Whether the cause can end by itself. After a boot, a machine can get its address, its name and the right time late.
    /// A full disk can get space again.
    #[doc(hidden)]
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Listen(ListenError::Bind { address, source }) => match source.kind() {
                ErrorKind::AddrNotAvailable => true,
                // The lookup has failed. For a malformed address, it always will.
                ErrorKind::NotFound | ErrorKind::TimedOut => {
                    raft_net::AddressProblem::of(address).is_none()
                }
                _ => false,
            },
            Self::Tls(error) => matches!(
                error.problem,
                TlsFileProblem::Certificate(CertificateProblem::NotYetValid { .. })
            ),
            _ => storage::is_out_of_space(self),
        }
    }
}

fn describe_too_large(len: usize, max: usize) -> String {
    let mut text = format!(
        "the command has {len} bytes, but the limit is {max} (the setting `max_command_bytes`)"
    );
    if len / 2 <= max {
        text += ". A `Vec<u8>` in a command takes up to twice its length, unless it has `#[serde(with = \"serde_bytes\")]`";
    }
    text
}

impl From<ListenError> for StartError {
    fn from(error: ListenError) -> Self {
        Self::Listen(SettingSyntax::current().add_listen_advice(error))
    }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> Self {
        Self::Open(Box::new(error))
    }
}

/// Why a proposal failed, or why its outcome is unknown. [`is_certainly_not_applied`](Self::is_certainly_not_applied)
/// says whether the command certainly has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The command is longer than the limit. It was not proposed.
    #[error("{}", describe_too_large(*.len, *.max))]
    TooLarge {
        /// The length of the command, in bytes.
        len: usize,
        /// The limit, in bytes. It is the [`Config::max_command_bytes`](crate::Config::max_command_bytes) of this node,
        /// of the leader, or of a member that is connected to the leader.
        max: usize,
    },
    /// A typed command cannot be encoded, or belongs to a state machine that this node does not have. It was not proposed.
    #[error("the command {0}")]
    InvalidCommand(CodecError),
    /// Too many proposals are waiting on this node or on the leader
    /// ([`Config::max_pending_proposals`](crate::Config::max_pending_proposals)), or the leader has too many committed
    /// commands to apply ([`Config::max_unapplied_bytes`](crate::Config::max_unapplied_bytes)). The command was not
    /// proposed. Try again later.
    #[error("too many proposals are pending: try again later")]
    Busy,
    /// No leader was found before the timeout. The command was not proposed.
    /// [`Health::missing_leader`](crate::monitoring::Health::missing_leader) says which voters are missing.
    #[error(
        "no leader was found within {} ms: a majority of the voters must run and reach each other, and the node's log \
         names those that are missing",
        waited.as_millis()
    )]
    NoLeader {
        /// How long the proposal waited.
        waited: Duration,
    },
    /// This node is the only member, and most of the listed nodes belong to
    /// [another cluster](crate::monitoring::HealthWarning::OtherCluster). The command was not proposed. Use another node.
    #[error("{OUTNUMBERED_TEXT}")]
    Outnumbered,
    /// A new leader has overwritten the log entry of the command before it was committed. The command was not applied
    /// and never will be. Usually, only proposals [without a session](crate::Propose::without_session) return this
    /// error, because the node sends all others again. The error also occurs if a client has already used the proposal
    /// id that the node gave to this command.
    #[error("the command has no effect, because another entry took its place in the log")]
    Superseded,
    /// The node is shutting down, is leaving the cluster, or has stopped. The command was not proposed.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The node has failed. The command was not proposed.
    #[error("the node has failed: {0}")]
    Failed(NodeFailure),
    /// The state machine refused the command, on every node. This outcome is final, and the state is unchanged.
    #[error("refused by the state machine: {reason}")]
    Refused {
        /// The index of the command's log entry.
        index: LogIndex,
        /// The term of the command's log entry.
        term: Term,
        /// The error of the state machine.
        reason: ApplyError,
    },
    /// The proposal was [cancelled](crate::sessions::Cancel) before it was applied. This outcome is final.
    #[error("the command was cancelled before it was applied")]
    Cancelled,
    /// The session has expired, was closed or never existed, so the command was not applied now. If it was proposed
    /// before with the same id, it may have been applied then.
    ///
    /// In rare cases, a proposal without a session also gets this error: the node's own session has expired, and a
    /// retry could change the order of the commands.
    #[error("session {0} has expired, or was closed")]
    SessionExpired(SessionId),
    /// The sequence number is too high: more than 65,535 above the lowest one that is not
    /// [done](crate::Propose::done_below). The command was not applied.
    ///
    /// If all sessions of the cluster together store two million outcomes, the limit is lower, but never less than 128
    /// numbers for each session. In its own session, a node accepts only the numbers that it has issued.
    #[error("sequence {} of session {} is too far above the lowest one that is not done, or the session is the node's own. With a `Session`, `outstanding` lists the numbers that are not done, and `cancel` ends them", .0.sequence, .0.session)]
    BeyondWindow(ProposalId),
    /// The sequence number was declared [done](crate::Propose::done_below), so the outcome is no longer stored. The
    /// command was not applied again.
    #[error("sequence {} of session {} was declared done, so its outcome is no longer stored", .0.sequence, .0.session)]
    Done(ProposalId),
    /// The state machine has applied or refused the command, but its response is no longer available. The cluster
    /// stores only the latest 64 MiB of responses. In addition, a leader cannot send another node a response that is
    /// longer than [`Config::max_command_bytes`](crate::Config::max_command_bytes) plus 1.5 MiB.
    #[error("the response to the command at entry {index} is no longer stored")]
    ResponseForgotten {
        /// The index of the command's log entry.
        index: LogIndex,
        /// The term of the command's log entry.
        term: Term,
    },
    /// The command was applied, but its response cannot be encoded.
    #[error("the command of entry {index} was applied, but its response cannot be encoded: {why}")]
    #[non_exhaustive]
    ResponseNotEncoded {
        /// The index of the command's log entry.
        index: LogIndex,
        /// The term of the command's log entry.
        term: Term,
        /// The error of the encoder.
        why: String,
    },
    /// A typed command was applied, but its response does not have the expected type.
    #[error("the command of entry {index} was applied, but its response {error}")]
    #[non_exhaustive]
    ResponseNotDecoded {
        /// The index of the command's log entry.
        index: LogIndex,
        /// The term of the command's log entry.
        term: Term,
        /// Why the response cannot be decoded.
        error: CodecError,
    },
    /// The cluster has 10,000 sessions, which is the limit. Close sessions that you no longer need, or wait until some
    /// expire.
    #[error("the cluster has too many sessions: close some, or try again later")]
    TooManySessions,
    /// The sequence number is 0. Sequence numbers start at 1.
    #[error("sequence 0 is not valid: sequences start at 1")]
    SequenceZero,
    /// The nodes run incompatible versions of this library, and the cluster cannot decode the proposal. The command was
    /// not applied.
    #[error("the cluster does not understand the proposal: upgrade its nodes to the same version")]
    Malformed,
    /// The command may have been applied, or may be applied later.
    #[error("it is unknown whether the command was applied: {cause}")]
    Unknown {
        /// Why the outcome is unknown.
        cause: UnknownCause,
        /// The id of the proposal, or `None` if it has none, or if the node stopped before it could return the id.
        /// Until the session expires, you can use the id to look up the outcome ([`Resolve`](crate::sessions::Resolve)), to make
        /// sure that the command is not applied later ([`Cancel`](crate::sessions::Cancel)), or to safely propose the command
        /// again ([`Propose::with_id`](crate::Propose::with_id)).
        id: Option<ProposalId>,
    },
}

const OUTNUMBERED_TEXT: &str = "this node does not serve, because most of its listed nodes belong to another cluster: \
                                use another node, and read this node's log";

impl ProposeError {
    /// Returns whether the command certainly has no effect, now or later. If so, you can safely propose it again with a
    /// new id. If not, propose it again only with the same id: the command is then applied at most once.
    ///
    /// The answer covers only the call that returned this error. If you repeat a proposal [with the same
    /// id](crate::Propose::with_id), an earlier attempt may have been applied even if this returns `true`. Likewise, if
    /// a [`Resolve`](crate::sessions::Resolve) or [`Cancel`](crate::sessions::Cancel) request itself fails, for example with
    /// [`Busy`](Self::Busy), the proposal may still have been applied. For an answer that covers earlier attempts,
    /// propose through a [`Session`](crate::Session).
    #[must_use]
    pub fn is_certainly_not_applied(&self) -> bool {
        !matches!(
            self,
            Self::Unknown { .. }
                | Self::SessionExpired(_)
                | Self::Done(_)
                | Self::ResponseForgotten { .. }
                | Self::ResponseNotEncoded { .. }
                | Self::ResponseNotDecoded { .. }
        )
    }
}

/// Why the outcome of a proposal is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnknownCause {
    /// The outcome was not known before the timeout.
    #[error("the outcome was not known in time")]
    TimedOut,
    /// The connection to the leader broke after the command was sent. The value is the id of the leader.
    #[error("the connection to the leader, node {0}, was lost")]
    ConnectionLost(NodeId),
    /// The leader received the command, but does not know the outcome either. The value is the id of the leader.
    #[error("the leader, node {0}, does not know the outcome")]
    LeaderUnsure(NodeId),
    /// This node stopped before the outcome was known.
    #[error("the node ended before the outcome was known")]
    NodeEnded,
    /// The command was sent more than once. The last attempt was refused, but an earlier one may have been applied.
    #[error("the last attempt was refused, but an earlier one may still succeed")]
    OtherCopy,
    /// This node received a snapshot instead of the log entries that would contain the command.
    #[error("a snapshot has replaced the part of the log that would contain it")]
    Compacted,
}

/// Why a read returned no value. A read changes nothing, so it can always be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The read could not be answered before the timeout.
    #[error("the read was not answered within {} ms: {why}", waited.as_millis())]
    TimedOut {
        /// How long the read waited.
        waited: Duration,
        /// What the read was waiting for.
        why: ReadTimeoutReason,
    },
    /// This node is the only member, and most of the listed nodes belong to
    /// [another cluster](crate::monitoring::HealthWarning::OtherCluster). Use another node.
    #[error("{OUTNUMBERED_TEXT}")]
    Outnumbered,
    /// This node's state was still [outvoted](crate::monitoring::HealthWarning::Outvoted),
    /// [in the minority](crate::monitoring::HealthWarning::ReplicasDiffer) or damaged when the read timed out. Use another node.
    #[error(
        "this node answers no reads, because its state is outvoted or damaged: use another node, and see this node's \
         health warnings"
    )]
    Outvoted,
    /// 10,000 reads, or 10,000 calls of [`wait_for`](crate::Raft::wait_for), are waiting on this node. Try again later.
    #[error("too many reads are waiting: try again later")]
    Busy,
    /// The node has no state machine of the type that the read expects.
    #[error("the node has no state machine of this type")]
    NoSuchMachine,
    /// The closure of the read panicked. The string contains the panic message. With `panic = "abort"`, the process ends
    /// instead.
    #[error("the read {0}")]
    Panicked(String),
    /// The node is shutting down or has stopped.
    #[error("the node has ended")]
    NodeEnded,
    /// The node has failed.
    #[error("the node has failed: {0}")]
    Failed(NodeFailure),
}

/// What a read was waiting for when it timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadTimeoutReason {
    /// No leader was known, or the leader had not answered yet.
    #[error("no leader is known")]
    NoLeader,
    /// The leader received no response from a majority of the voters, which must confirm that it is still the leader.
    #[error("no majority confirmed the leader")]
    NotConfirmed,
    /// This node had not applied all entries that the read must see.
    #[error(
        "this node has not applied enough of the log yet. If that lasts, its health warnings may say why"
    )]
    Behind,
}

/// Why no snapshot was taken. The log is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// No entry was applied since the last snapshot, or the node has received a newer snapshot from the leader.
    #[error("nothing was applied since the last snapshot")]
    NothingNew,
    /// Another snapshot is being written.
    #[error("another snapshot is being written")]
    InProgress,
    /// The snapshot could not be written or did not pass its [check](crate::SnapshotCheck), or this node does not
    /// support the version that the cluster uses. The text is the reason.
    #[error("the snapshot cannot be written: {0}")]
    Write(String),
    /// The cluster is new, and still waits for some of its nodes.
    #[error("the cluster has not formed yet: start all its listed nodes first")]
    NotFormed,
    /// The node is shutting down or has stopped.
    #[error("the node has ended")]
    NodeEnded,
}

/// Why a command, a response or a snapshot cannot be encoded as MessagePack or decoded from it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The value cannot be encoded, or it is a command for a state machine that this node does not have. The text is
    /// the reason.
    #[error("cannot be encoded: {0}")]
    Encode(String),
    /// The bytes are not a value of the expected type. The text is the reason.
    #[error("cannot be decoded: {0}")]
    Decode(String),
}

impl CodecError {
    pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Bytes, Self> {
        rmp_serde::to_vec_named(value)
            .map(Bytes::from)
            .map_err(|error| Self::Encode(error.to_string()))
    }

    pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Self> {
        let mut rest = bytes;
        let value = rmp_serde::from_read(&mut rest).map_err(|e| Self::Decode(e.to_string()))?;
        match rest.len() {
            0 => Ok(value),
            more => Err(Self::Decode(format!("{more} bytes follow it"))),
        }
    }
}

/// Why a subscription did not start, or a cursor was not deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The index is 0. Indexes start at 1.
    #[error("index 0 is not valid: the log starts at 1")]
    IndexZero,
    /// This node can compact its log, and the subscription would then end. See
    /// [`Subscribe::or_compacted`](crate::Subscribe::or_compacted).
    #[error(
        "this node compacts its log, so a slow or new subscriber can miss commands: add `or_compacted` to `Subscribe` to \
         receive a snapshot or a gap in their place, or `until_compacted` if the subscription may end then"
    )]
    CompactionNotHandled,
    /// The first requested commands were removed from the log, and the subscriber has not requested
    /// [`Compacted`](crate::Compacted) messages.
    #[error(
        "the log starts at entry {first}: earlier entries have been compacted. To receive a snapshot or a gap in their \
         place, add `or_compacted` to `Subscribe`"
    )]
    Compacted {
        /// The index of the first entry that is still in the log.
        first: LogIndex,
    },
    /// Another subscription uses the cursor with this name.
    #[error("cursor {0:?} is already used by another subscription")]
    CursorInUse(String),
    /// The cursor cannot be stored or deleted: its name is empty or longer than 255 bytes, the node already stores
    /// 1,000 cursors, or the disk failed.
    #[error("cursor {name:?} cannot be stored: {why}")]
    Cursor {
        /// The cursor name that was passed in the request.
        name: String,
        /// A description of the invalid name, the limit or the disk error.
        why: String,
    },
    /// The node has stopped. [`Raft::ended`](crate::Raft::ended) returns the reason.
    #[error("the node has ended")]
    NodeEnded,
}

/// Why a node has stopped by itself, or could not stop cleanly. The node does not take part in the cluster until it is
/// restarted.
///
/// Acknowledged commands remain on the disks of a majority of the voters. There are two exceptions:
/// [`LostAcknowledged`](Self::LostAcknowledged), because a disk has lost data, and [`OldCopy`](Self::OldCopy).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NodeFailure {
    /// The disk failed, for example because it is full. The string is the error message. Nothing was written after the
    /// failure.
    #[error("storage: {0}")]
    Storage(String),
    /// The node has stopped, and commands that a [`CommandSender`](crate::subscriptions::CommandSender) has accepted may be missing from
    /// the log.
    #[error(
        "{count} of the commands that were sent through channels may be missing from the log: no majority committed \
         them before the node ended, or an earlier warning names the reason"
    )]
    #[non_exhaustive]
    UnconfirmedCommands {
        /// The number of such commands.
        count: usize,
    },
    /// A safety rule of Raft was violated, because a disk, another node or this node's software is faulty.
    #[error("{}", describe_violation(.0))]
    Violation(#[from] Violation),
    /// A majority of the other nodes refuses this node permanently, and this node has not known a leader since it was
    /// started. It probably has the wrong data folder, id or list of peers.
    ///
    /// The node also fails if a single member reports that this node runs on a copy of a running node's data folder
    /// ([`Refusal::CopyOfRunningNode`]). Commands that the copy has acknowledged are not in the original cluster.
    #[error("node {peer} refuses this node: {refusal}")]
    Refused {
        /// One of the peers that refuse this node.
        peer: NodeId,
        /// The reason that `peer` gave.
        #[serde(with = "crate::serialized::refusal")]
        refusal: Box<Refusal>,
    },
    /// The disk of this node has lost data that the node had acknowledged to another node. A node with such a log must
    /// not vote. Let it join again with an empty data folder on another disk.
    #[error("node {peer} refuses this node: {refusal}")]
    LostAcknowledged {
        /// The node that detected the loss.
        peer: NodeId,
        /// The reason, [`Refusal::LostAcknowledged`]. It says what is missing and what to do.
        #[serde(with = "crate::serialized::refusal")]
        refusal: Box<Refusal>,
    },
    /// The data folder is an old copy, from a time when this node was the only voter. Commands that the node
    /// acknowledged after starting from this copy exist only on this node.
    #[error(
        "the data folder is an old copy, from when this node was the only voter: node {newer} has joined the cluster since. \
         Start the node on its newest folder. If that is lost, keep this one, check that `raftctl status` shows a healthy \
         majority without this node, and `join` with an empty folder. Without such a majority, see `raftctl recover --help`"
    )]
    OldCopy {
        /// A node that joined the cluster after the data folder was copied.
        newer: NodeId,
    },
    /// This node was removed from the cluster. To become a member again, it must join with an empty data folder.
    #[error(
        "this node was removed from the cluster{}: to use it again, let it `join` with an empty data folder",
        cluster.map(|cluster| format!(" {cluster}")).unwrap_or_default()
    )]
    Removed {
        /// The id of the cluster that removed this node, if it is known.
        cluster: Option<ClusterId>,
    },
    /// A bug in this library: its protocol implementation returned a response that was never requested. The string
    /// names the response.
    #[error("a bug in this program: the protocol returned {0}, which was not requested")]
    UnexpectedResponse(
        // With a plain `&str`, serde would derive only `Deserialize<'static>`. The full path prevents that.
        #[serde(deserialize_with = "crate::serialized::static_text")] &'static std::primitive::str,
    ),
    /// The named component of the node stopped unexpectedly. It has probably panicked, or it ran on an arbiter of the
    /// application, and that arbiter or its system has stopped.
    #[error(
        "{0} stopped unexpectedly, probably because of a panic or because its arbiter was stopped"
    )]
    PartStopped(
        // With a plain `&str`, serde would derive only `Deserialize<'static>`. The full path prevents that.
        #[serde(deserialize_with = "crate::serialized::static_text")] &'static std::primitive::str,
    ),
    /// The operating system returned no random numbers. The text is the error.
    #[error("the operating system returned no random numbers: {0}")]
    Random(String),
    /// The Raft protocol refuses the configuration, or the log that the node has loaded.
    #[error("invalid configuration: {0}")]
    Config(
        #[serde(deserialize_with = "crate::serialized::CoreConfigError::deserialize")]
        raft_core::ConfigError,
    ),
    /// The cluster was created with different nodes or data folders than this node expects. Give all nodes the same
    /// list of peers.
    #[error(
        "cluster {cluster} was created with different nodes or data folders than this node expects: use the same list of \
         peers on all nodes"
    )]
    OtherFounders {
        /// The cluster id found in the first log entry or in a snapshot.
        cluster: ClusterId,
    },
    /// During the shutdown, the state machine did not finish a command within this time. Its thread may still be
    /// running. The data folder can be used again.
    #[error("the state machine did not return within {} s", .0.as_secs())]
    StateMachineBusy(Duration),
    /// During the shutdown, the node did not close its log within this time. This process may still be using the data
    /// folder.
    #[error("the log was not closed within {} s", .0.as_secs())]
    CloseTimedOut(Duration),
    /// The first entry of the log, which has this index, does not contain the id of the cluster.
    #[error("entry {0}, the first one of the log, does not name its cluster")]
    MissingClusterId(LogIndex),
    /// The state machine panicked while it applied a command. It will panic again after a restart, and on every other
    /// node, until you deploy a fixed version of the application.
    #[error("the state machine panicked at entry {index}: {message}")]
    StateMachinePanicked {
        /// The log index of the command.
        index: LogIndex,
        /// The text that the state machine passed to `panic!`.
        message: String,
    },
    /// The state machine returned an error or panicked while it took or restored a snapshot, or while it stored its
    /// state.
    #[error("the state machine failed at entry {index}: {message}")]
    StateMachine {
        /// The last log entry that was applied.
        index: LogIndex,
        /// The error of the state machine.
        message: String,
    },
    /// This program treats a command differently from the program that has applied it on this node: it refuses the command,
    /// no longer refuses it, or drops the value of a field. The node finds this out while it starts, and changes nothing.
    /// [`Config::accept_changed_history`](crate::Config::accept_changed_history) overrides the check.
    #[error("{message}")]
    #[non_exhaustive]
    ChangedHistory {
        /// The log index of the command.
        index: LogIndex,
        /// What has changed, and what you can do.
        message: String,
    },
    /// The state of this node differs from that of a majority. Either its state machine depends on something other than
    /// the log, or its memory or disk is faulty, or the nodes run different programs. The majority can be
    /// wrong. After a restart, the node keeps its state, and is [outvoted](crate::monitoring::HealthWarning::Outvoted).
    ///
    /// A node with a state machine also differs from one without. So to add a state machine to a cluster, stop all nodes
    /// first.
    ///
    /// [`Config::compare_responses`](crate::Config::compare_responses) turns this check off.
    #[error(
        "diverged: at entry {index}, the state of this node has digest {own:032x}, but that of a majority has \
         {majority:032x}. If you are adding a state machine to a cluster that had none, that cannot be done one node at \
         a time: stop all nodes first, and then start them all with the new program. Otherwise, the usual cause is that \
         `apply` depends on the clock, on random numbers or on the order of a `HashMap`, that a snapshot is wrong, or \
         that a new release treats old commands differently. Correct that in the program: `testing::check` finds such \
         mistakes. The majority can be wrong, so keep this \
         node's data folder, start it again, and run `raftctl compare`, or call `Raft::compare` if there is no HTTP \
         server. If only the responses differ, and harmlessly, you can turn the setting `compare_responses` off on all nodes. They can \
         then give different responses unnoticed, a wrong state is found only by the next comparison, and nothing at \
         all is compared if the state machine has no fingerprint"
    )]
    Diverged {
        /// The log index at which the states were compared.
        index: LogIndex,
        /// This node's digest: a hash of all commands and responses up to `index`.
        #[serde(with = "crate::serialized::digest")]
        own: u128,
        /// The digest that a majority of the voters has at `index`.
        #[serde(with = "crate::serialized::digest")]
        majority: u128,
    },
}

impl From<StorageError> for NodeFailure {
    fn from(error: StorageError) -> Self {
        Self::Storage(error.to_string())
    }
}

/// The error returned by a request to a node that has been shut down. [`Raft::ended`](crate::Raft::ended) says whether the node had failed,
/// and why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("the node has ended")]
#[non_exhaustive]
pub struct NodeEnded;

fn describe_violation(violation: &Violation) -> String {
    match violation {
        Violation::CommittedConflict { .. } => format!(
            "the other nodes have lost committed entries, as they do if their volumes return from older snapshots: {violation}. \
             Keep this node's data folder, because only it may have those entries. To continue without them, move the folder \
             away, and let this node join again. To keep them instead, and lose what the others have written since, stop all \
             nodes, and run `raftctl recover` on this folder"
        ),
        _ => format!("protocol violation: {violation}"),
    }
}
