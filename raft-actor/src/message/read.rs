//! Reads of the state machine, and requests for the log index that a subscriber must have handled before it answers
//! reads itself.

use std::time::Duration;

use actix::Message;
use raft_core::LogIndex;

use crate::ReadError;

/// Which changes a read is guaranteed to see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// The read sees the effects of all commands that were acknowledged, on any node, before the read started.
    ///
    /// It adds no entry to the log. The leader contacts a majority once for all concurrent reads (thesis §6.4), and a
    /// follower first asks the leader. With [`Config::lease_reads`](crate::Config::lease_reads), a leader answers
    /// without contacting the others while it has a lease.
    #[default]
    Linearizable,
    /// The read sees what this node has applied so far, which can be out of date. It needs no communication with other
    /// nodes. After a restart, a state in memory is back at its last snapshot until the node reaches a leader.
    Stale,
}

/// Calls a closure with the state machine of this node, on the thread that applies commands. The response is a
/// [`ReadValue`].
///
/// Up to 10,000 reads can wait on a node, including [`ReadIndex`] and [`Resolve`](crate::sessions::Resolve) requests. Above that,
/// the response is [`ReadError::Busy`].
///
/// ```no_run
/// # use actix::Addr;
/// # use raft_actor::{RaftActor, Read};
/// # struct Store(std::collections::BTreeMap<String, u64>);
/// # async fn example(raft: Addr<RaftActor>) -> anyhow::Result<()> {
/// let read = raft.send(Read::new(|store: &Store| store.0.get("answer").copied())).await??;
/// println!("{:?}, as of entry {}", read.value, read.index);
/// # Ok(())
/// # }
/// ```
pub struct Read<S, R> {
    pub(crate) consistency: Consistency,
    pub(crate) timeout: Option<Duration>,
    pub(crate) is_for_operator: bool,
    pub(crate) read_fn: ReadFn<S, R>,
}

/// A closure that receives the state machine and the log time.
type ReadFn<S, R> = Box<dyn FnOnce(&S, u64) -> R + Send>;

impl<S: 'static, R: Send + 'static> Read<S, R> {
    /// Creates a linearizable read that calls `read` with the state machine. `S` is the type of the state machine; if
    /// the node has none of this type, the response is [`ReadError::NoSuchMachine`]. No commands are applied during the
    /// call, so it should be fast: if it takes seconds, the node is not [ready](crate::monitoring::Health::ready) meanwhile, and
    /// can lose the leadership.
    #[must_use]
    pub fn new(read: impl FnOnce(&S) -> R + Send + 'static) -> Self {
        Self::with_time(|machine, _| read(machine))
    }

    /// Like [`new`](Self::new), but `read` also receives the current [log time](crate::EntryContext::log_time_ms) in
    /// milliseconds, for example to compute how long a lease still lasts.
    ///
    /// The time comes from this node's clock, so it also advances while the cluster is idle, and can differ slightly
    /// between nodes. It is at least the time of the last applied command, and does not reach the
    /// [next deadline](crate::StateMachine::next_deadline) before that timer has fired.
    #[must_use]
    pub fn with_time(read: impl FnOnce(&S, u64) -> R + Send + 'static) -> Self {
        Self {
            consistency: Consistency::default(),
            timeout: None,
            is_for_operator: false,
            read_fn: Box::new(read),
        }
    }

    /// Sets which changes the read is guaranteed to see. The default is [`Consistency::Linearizable`].
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Sets how long to wait for the response. The default is
    /// [`Config::propose_timeout`](crate::Config::propose_timeout), the maximum 1 day. If the read is not answered in
    /// this time, the response is [`ReadError::TimedOut`].
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}

impl<S: 'static, R: Send + 'static> Message for Read<S, R> {
    type Result = Result<ReadValue<R>, ReadError>;
}

/// The response to a [`Read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadValue<R> {
    /// The value that the closure returned.
    pub value: R,
    /// The last log entry that was applied before the read. The value reflects all entries up to it.
    pub index: LogIndex,
}

impl<R> ReadValue<R> {
    /// Creates the response to a read, for a test that replaces the node.
    #[must_use]
    pub const fn new(value: R, index: LogIndex) -> Self {
        Self { value, index }
    }
}

/// Waits until this node has applied all commands that were acknowledged, on any node, before this request. The
/// response is the index of the last entry that this node has applied.
///
/// The entry at this index is not always a command, so a subscriber may never receive an event with this or a higher
/// index. To answer linearizable reads from a subscriber's own state, use
/// [`Subscription::caught_up`](crate::Subscription::caught_up).
///
/// With [`Consistency::Stale`], the response comes at once.
#[derive(Clone, Copy, Debug, Default, Message)]
#[rtype(result = "Result<LogIndex, ReadError>")]
pub struct ReadIndex {
    pub(crate) consistency: Consistency,
    pub(crate) timeout: Option<Duration>,
    pub(crate) is_for_operator: bool,
}

impl ReadIndex {
    /// Creates a request for a linearizable read index.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a request that succeeds even if most listed nodes belong to another cluster, or if this node's state is
    /// in the minority. An operator must be able to inspect and back up either side.
    #[doc(hidden)]
    #[must_use]
    pub fn for_operator() -> Self {
        Self {
            is_for_operator: true,
            ..Self::default()
        }
    }

    /// Sets the consistency, as [`Read::consistency`] does.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Sets how long to wait, as [`Read::timeout`] does.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}
