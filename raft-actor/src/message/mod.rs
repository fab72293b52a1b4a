//! The messages that a node accepts from the application, and their responses.

pub(crate) mod catch_up;
pub(crate) mod change;
pub(crate) mod compare;
pub(crate) mod condition;
pub(crate) mod cursors;
pub(crate) mod ending;
pub(crate) mod error_text;
pub(crate) mod health;
pub(crate) mod labels;
pub(crate) mod missing_leader;
mod propose;
mod read;
pub(crate) mod reply;
pub(crate) mod report;
pub(crate) mod shell;
pub(crate) mod shorten_log;
pub(crate) mod status;
mod subscribe;
pub(crate) mod update;
pub(crate) mod versions;
pub(crate) mod warning;
pub(crate) mod watch;

use actix::Message;
use raft_core::LogId;

use crate::NodeFailure;
use crate::errors::SnapshotError;
use crate::monitoring::NodeStatus;

pub use propose::{
    Cancel, Cancellation, CloseSession, Committed, OpenSession, Propose, ProposeBatch, Resolve,
};
pub(crate) use propose::{IdSource, OnBusy};
pub use read::{Consistency, Read, ReadIndex, ReadValue};
pub(crate) use subscribe::Destination;
pub use subscribe::{
    Compacted, Delivered, DeliveredBatch, ForgetCursor, Position, SnapshotReader, Subscribe,
    Subscriber, Subscription, SubscriptionEnd,
};

/// Asks for the [`NodeStatus`] of this node. A failed node also responds, until it is shut down.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "NodeStatus")]
pub struct GetStatus;

/// Takes a snapshot of this node's state now, and then removes the log entries that it covers, except for a
/// [margin](crate::SnapshotPolicy::margin_entries). Nodes also take snapshots automatically, as configured with
/// [`Config::snapshots`](crate::Config::snapshots).
///
/// On a node without a state machine, the snapshot contains only the library's own records, such as sessions, and
/// [`Config::retention`](crate::Config::retention) determines how many entries remain.
///
/// The response is the last log entry that the snapshot covers, and comes when the snapshot is on disk.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<LogId, SnapshotError>")]
pub struct TakeSnapshot;

/// Stops the node.
///
/// If [channels](crate::Raft::channels) have accepted commands, the node first waits for these commands, for up to the
/// proposal timeout or ten seconds, whichever is shorter. The response is an error if any may be missing from the log.
///
/// The node refuses new proposals, and waits up to one second until it has applied the earlier ones. If it is the
/// leader, it then transfers its leadership, which takes at most another second. Requests that are still waiting
/// receive an error.
///
/// Subscribed actors then get up to 500 ms in total to handle the commands that the node has applied. This includes
/// subscriptions that are polled as a `Stream` in an actix system, as with `ctx.add_stream`. A slower actor causes a
/// warning, but no error. To give it more time, first await [`caught_up`](crate::Subscription::caught_up), and send this
/// message even if that fails.
///
/// Finally, the node saves the positions of named cursors and closes its log. If any request has
/// failed since the shutdown began, a handler may have left its work undone, so the cursors keep their earlier positions.
///
/// The response comes when the data folder and the address can be used again. It is an error if the node had failed, if
/// its state machine did not finish a command within two seconds, or if the log could not be closed.
///
/// `System::stop` also begins a shutdown, but ends the actors on the application's other arbiters at once. A handler
/// may need those actors, so the cursors keep their earlier positions then, too. A later `Shutdown` waits for the end,
/// and returns the result, whereas [`caught_up`](crate::Subscription::caught_up) and [`Leave`](crate::members::Leave) no longer
/// work. A node with [`current_thread`](crate::Config::current_thread) or
/// [`delivery_arbiter`](crate::Config::delivery_arbiter) fails if its system stops first.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<(), NodeFailure>")]
pub struct Shutdown;

/// Waits until the node has stopped. The response is `Ok` after [`Shutdown`] or [`Leave`](crate::members::Leave). If the node has
/// failed, or could not stop cleanly, the response is a [`NodeFailure`] with the reason. An application that cannot work
/// without its node should exit in this case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Message)]
#[rtype(result = "Result<(), NodeFailure>")]
pub struct WaitForEnd;

/// Stops the actors of a node without stopping the thread that they run on.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct StopNodeActors;
