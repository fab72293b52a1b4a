//! A replica's control protocol: one line of JSON per request or response, over TCP on loopback.
//!
//! Several requests may be in flight on a connection; a response carries the number of its request.
//!
//! `harness upgrade` uses this protocol with replicas that were built from the released commit. You may add requests,
//! but do not change or remove any. A new field in a response needs `#[serde(default)]`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::machine::{Command, ExactlyOnceCheck, Response};

/// A request with its number, as it is sent to a replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestLine {
    /// The number that the reply will carry.
    pub number: u64,
    /// The operation to perform.
    pub ask: Request,
}

/// A reply with the number of its request, as a replica sends it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplyLine {
    /// The number of the request to which this reply belongs.
    pub number: u64,
    /// The reply, or the reason why the request failed.
    #[serde(rename = "told")]
    pub result: Result<Reply, ErrorReply>,
}

/// A request to a replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Opens a client session.
    OpenSession,
    /// Proposes a command, and waits until it is applied.
    Propose {
        /// The command for the state machine.
        command: Command,
        /// The id by which retries of this proposal are recognized.
        name: ProposalKey,
        /// The node's timeout for the proposal.
        timeout_ms: u64,
    },
    /// Reads a register.
    Read {
        /// The register to read.
        key: u64,
        /// Whether to read the local state instead of making a linearizable read.
        stale: bool,
        /// The node's timeout for the read.
        timeout_ms: u64,
    },
    /// Reads the counter.
    Counter {
        /// Whether to read the local state instead of making a linearizable read.
        stale: bool,
    },
    /// Returns the node's status.
    Status,
    /// Starts a subscriber that writes its events to a file.
    Subscribe {
        /// The name of the subscription's cursor.
        cursor: String,
        /// The file to which the events are appended.
        file: PathBuf,
        /// Whether the subscriber handles no commands until [`Request::GoOn`].
        stalled: bool,
    },
    /// Lets a stalled subscriber start handling commands.
    GoOn {
        /// The name of the subscription's cursor.
        cursor: String,
    },
    /// Cancels a subscription, and replies when it has ended.
    Unsubscribe {
        /// The name of the subscription's cursor.
        cursor: String,
    },
    /// Takes a snapshot, and returns the last index that it covers.
    Snapshot,
    /// Returns a hash of this node's bulk data, or of all rows if its state is in a database.
    BulkHash,
    /// Returns the node's metrics.
    Metrics,
    /// Makes this node's state machine return a wrong response to the next command, to simulate divergence. With a
    /// database, the response is correct, but the command writes an additional row.
    Flip,
    /// Returns the numbers for which this node has applied [`Command::Mark`] never or more than once.
    Marks {
        /// The node should have applied [`Command::Mark`] for every number below this bound.
        below: u64,
    },
    /// Compares the replicas, and returns the number of members that are in the minority.
    Compare {
        /// The id of the node whose state the other nodes take over.
        trusted: Option<u64>,
    },
    /// Returns the members of the cluster.
    Members,
    /// Removes members from the cluster.
    Change {
        /// The ids of the members to remove.
        remove: Vec<u64>,
        /// Whether to make the change even if too few healthy voters would remain.
        forced: bool,
    },
    /// Transfers the leadership.
    Transfer {
        /// The new leader, or `None` to let the current leader choose.
        to: Option<u64>,
    },
    /// Makes the node leave the cluster, after which its process exits.
    Leave,
    /// Makes the process kill itself at a step of a join or a leave.
    DieAt {
        /// The name of the join or leave step at which the process kills itself.
        step: String,
    },
    /// Shuts the node down cleanly, after which its process exits.
    Shutdown,
    /// Returns the library version that the cluster currently uses.
    LibraryVersion,
    /// Allows the node to switch the cluster to newer versions.
    AllowUpgrade,
    /// Runs one statement in SQLite on all nodes, and returns the number of changed rows.
    Execute(String),
    /// Applies the scripts that SQLite does not have yet as migrations, and returns their number.
    Migrate(Vec<String>),
    /// Runs a linearizable query in SQLite, whose result must be a single text.
    Query(String),
}

/// How a proposal is identified, so that a retry is not applied twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProposalKey {
    /// The proposal has a sequence number in the client's own session.
    Client {
        /// The id of the client's session.
        session: u64,
        /// The proposal's sequence number in that session.
        sequence: u64,
        /// The client knows the outcomes of all sequence numbers below this one.
        done_below: u64,
    },
    /// The receiving node gives the proposal an id from the node's own session.
    Node,
    /// The proposal has no session, so duplicates are not detected.
    Nothing,
}

/// The reply to a successful request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The id of the new session.
    Session(u64),
    /// The proposed command was applied.
    Applied {
        /// The log index of the command.
        index: u64,
        /// The state machine's response.
        response: Response,
    },
    /// A number, such as the value of a register, an index or a hash.
    Value(u64),
    /// The result of a query.
    Text(String),
    /// The node's status.
    Status(Status),
    /// The node's metrics, keyed by name and labels.
    Metrics(BTreeMap<String, u64>),
    /// The numbers for which the node has applied [`Command::Mark`] never or more than once.
    Marks(ExactlyOnceCheck),
    /// The members of the cluster.
    Members(Membership),
    /// The subscription has started. No entry before this index is delivered.
    Subscribed(u64),
    /// The request succeeded and has no result.
    Done,
}

/// The members of the cluster, as its leader reports them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The id of the leader.
    pub leader: u64,
    /// The leader's term.
    pub term: u64,
    /// The log index of the entry that defines this membership.
    pub index: u64,
    /// True unless a membership change is in progress.
    pub settled: bool,
    /// All voters and learners.
    pub members: Vec<Member>,
    /// How many voters may fail, or `None` if the leader does not know yet.
    pub tolerance: Option<u64>,
}

impl Membership {
    /// The ids of all members.
    #[must_use]
    pub fn ids(&self) -> BTreeSet<u64> {
        self.members.iter().map(|member| member.id).collect()
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's node id.
    pub id: u64,
    /// Whether the member is a voter.
    pub votes: bool,
    /// The address at which other nodes reach the member.
    pub address: String,
    /// Whether the member has recently responded to the leader and is not far behind.
    pub healthy: bool,
}

/// A node's own view of its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The id of the node that answered.
    pub id: u64,
    /// Whether the node considers itself the leader.
    pub is_leader: bool,
    /// The id of the leader, if the node knows it.
    pub leader: Option<u64>,
    /// The node's current term.
    pub term: u64,
    /// The index of the last entry in the node's log. Unlike the metric `raft_last_index`, which is sampled, it is current.
    pub last_index: u64,
    /// The node's commit index.
    pub commit: u64,
    /// The index of the last entry that the node has applied.
    pub applied: u64,
    /// The last index that the node's snapshot covers, or 0 if it has none.
    pub snapshot: u64,
    /// Whether the node is in the phase `Running`.
    pub is_running: bool,
    /// The reason for the node's failure, if it has failed.
    pub failure: Option<String>,
    /// Whether the node failed because its state differs from the majority's.
    pub is_diverged: bool,
    /// The number of other members that have accepted a connection with this node.
    pub connected: u64,
    /// Whether the node failed because it was removed from the cluster.
    pub is_removed: bool,
}

/// The reply to a request that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorReply {
    /// Whether the request certainly had no effect, and will have none.
    pub for_certain: bool,
    /// Whether a retry is useless, because the session or the sequence number is no longer valid.
    pub for_good: bool,
    /// The error message.
    pub why: String,
}
