//! The methods that adapt a node to its load and its hardware: the log, timeouts, limits and threads.

use std::time::Duration;

use actix::ArbiterHandle;
use raft_storage::StoreKind;

use crate::config::{BackgroundRate, Config, SnapshotPolicy};

/// # Log and snapshots
///
/// Use these methods to control how much a node stores, and how it checks its data. Without a state machine, the log
/// grows without limit unless you set [`retention`](Self::retention).
impl Config {
    /// Sets when snapshots are taken, and how many of the entries that a snapshot covers stay in the log. This is for
    /// nodes with a state machine; for others, use [`retention`](Self::retention).
    #[must_use]
    pub fn snapshots(mut self, snapshots: SnapshotPolicy) -> Self {
        self.snapshots = snapshots;
        self
    }

    /// Keeps the entries of this much [log time](crate::EntryContext::log_time_ms) after a snapshot, so that you
    /// can get an earlier state back. It should cover the time between two backups, plus the time that you need to
    /// notice a mistake. The default is two days.
    ///
    /// The log keeps at least [`margin_entries`](SnapshotPolicy::margin_entries), and at most
    /// [`snapshot_margin_bytes`](Self::snapshot_margin_bytes).
    /// If you set an age that does not fit into that size, the node [warns](crate::monitoring::HealthWarning::KeepLogTooLong).
    /// Without a state machine, the setting has no effect.
    #[must_use]
    pub fn keep_log(mut self, age: Duration) -> Self {
        self.keep_log = Some(age);
        self
    }

    /// Limits the size of the *margin*: the entries that stay in the log after a snapshot, because of
    /// [`keep_log`](Self::keep_log) or [`margin_entries`](SnapshotPolicy::margin_entries). A longer log slows down
    /// the start, because the node reads the whole log.
    ///
    /// The default is a quarter of [`every_bytes`](SnapshotPolicy::every_bytes) or 64 MiB, whichever is more. With
    /// a database, the default is 16 times as large. The margin also takes at most a third of the disk space that is
    /// left for the log, unless you set this limit, `margin_entries`, or a `keep_log` of more than two days. The
    /// range is 1 MiB to 1 TiB. Without a state machine, the setting has no effect.
    #[must_use]
    pub fn snapshot_margin_bytes(mut self, bytes: u64) -> Self {
        self.snapshot_margin_bytes = Some(bytes);
        self
    }

    /// Sets the approximate number of log entries to keep on a node without a state machine. The minimum is 1. The
    /// default is `None`: the log keeps all entries and grows without limit. With a state machine, this setting has
    /// no effect; use [`snapshots`](Self::snapshots).
    ///
    /// Older entries are removed when the log exceeds this length by 10 % or 100 entries, whichever is more. New
    /// subscribers and nodes that were offline can no longer receive them. A leader also keeps the entries that a
    /// connected follower still needs, [up to a limit](SnapshotPolicy::margin_entries).
    ///
    /// With this setting, every `Subscribe` needs [`or_compacted`](crate::Subscribe::or_compacted) or
    /// [`until_compacted`](crate::Subscribe::until_compacted).
    #[must_use]
    pub fn retention(mut self, entries: impl Into<Option<u64>>) -> Self {
        self.retention = entries.into();
        self
    }

    /// Sets the store of a new [data folder](Self::data_dir). The default is RocksDB if the feature `rocksdb` is
    /// on, and segments otherwise. On macOS, RocksDB also needs
    /// [a compiler flag](crate::errors::OpenError::RocksDbCannotSync), and the default without it is segments. The nodes of
    /// a cluster can use different stores.
    ///
    /// An existing folder keeps its store. If that differs from this setting, the node logs a warning; `raftctl
    /// convert` changes the store. Without the feature `rocksdb`, a node that needs RocksDB does not start
    /// ([`OpenError::NoRocksDb`](crate::errors::OpenError::NoRocksDb)).
    #[must_use]
    pub fn store(mut self, store: StoreKind) -> Self {
        self.store_kind = Some(store);
        self
    }

    /// Limits this node's background work, in bytes per second: the snapshots and backups that it sends, taken together,
    /// and a comparison. The range is 64 KiB to 1 TiB; for transfers, a value below 128 KiB is treated as
    /// 128 KiB. `None` removes the limit, but then this work can slow down commits, which need the same disks and
    /// processors.
    ///
    /// By default, the limit is 32 MiB while any node has clients, and there is no limit otherwise. With any setting, a
    /// transfer slows down if it delays heartbeats.
    ///
    /// During a transfer, the log keeps the entries that the receiver needs afterwards, up to a
    /// [limit](crate::SnapshotPolicy::margin_entries). If the receiver needs more, it has to receive another
    /// snapshot. Raise the rate in this case.
    #[must_use]
    pub fn max_snapshot_bytes_per_second(mut self, bytes: impl Into<Option<u64>>) -> Self {
        self.max_snapshot_bytes_per_second = match bytes.into() {
            Some(rate) => BackgroundRate::Limited(rate),
            None => BackgroundRate::Unlimited,
        };
        self
    }

    /// Sets how fast the node rereads its log and its snapshot from the disk to find
    /// [damage](crate::monitoring::HealthWarning::Damaged) early, in bytes per second. The default is 2 MiB, the range 1 KiB to
    /// 1 TiB. Before each pass, the check pauses for the time that reading 32 MiB would take. `None` turns the
    /// check off. The node then still repairs the damage that other reads find.
    #[must_use]
    pub fn check_bytes_per_second(mut self, bytes: impl Into<Option<u64>>) -> Self {
        self.check_bytes_per_second = bytes.into();
        self
    }

    /// Sets how often the replicas are [compared](crate::Raft::compare) while this node leads. The default is 1 day,
    /// the range 1 s to 365 days. Time without a leader does not count. With `None`, the replicas are compared only
    /// on request, and after a node has received a snapshot.
    #[must_use]
    pub fn compare_every(mut self, time: impl Into<Option<Duration>>) -> Self {
        self.compare_every = time.into();
        self
    }

    /// Sets whether this node compares its responses with those of the other nodes. The default is `true`: a node whose
    /// responses differ from those of a majority [stops](crate::NodeFailure::Diverged).
    ///
    /// Turn this off on all nodes, one at a time, if the responses differ in a harmless way and you cannot correct `apply`
    /// yet. A node then no longer stops because of its responses, and they count against no other node. If the node was
    /// [outvoted](crate::monitoring::HealthWarning::Outvoted) because of them, it serves again.
    ///
    /// A real difference is then found only by the next [comparison of the states](crate::Raft::compare). **If the state
    /// machine has no [fingerprint](crate::StateMachine::fingerprint), nothing at all is compared.**
    ///
    /// Responses that have differed once keep counting as different. So before you turn the setting on again, correct the
    /// program, [trust](crate::Raft::trust) one node, and [shorten the log](crate::messages::ShortenLog). `docs/compare.md` has the steps.
    #[must_use]
    pub fn compare_responses(mut self, compare: bool) -> Self {
        self.compare_responses = compare;
        self
    }

    /// Lets the node start although this program [changes the results](crate::NodeFailure::ChangedHistory) of stored commands.
    /// The error of that start has the code. It names one change of what this node has stored, so it has no effect on later
    /// releases. The code for a snapshot accepts the loss of the fields that its error names, and is needed until the
    /// node's next snapshot. Separate several codes with commas.
    ///
    /// The state then differs from that of nodes with the previous program, so stop all nodes first. After the next snapshot,
    /// a rollback no longer brings the old results back.
    #[must_use]
    pub fn accept_changed_history(mut self, codes: impl Into<String>) -> Self {
        self.accept_changed_history = codes.into();
        self
    }
}

/// # Timeouts and limits
///
/// Change these settings for a slow network, large commands or many concurrent proposals.
impl Config {
    /// Sets how long a proposal or a read waits for its outcome, unless the request has its own timeout. The
    /// default is 10 s, the range 1 ms to 1 day. In a new cluster, the timeout starts only when all listed nodes
    /// have found each other.
    ///
    /// When it expires, a proposal returns [`ProposeError::NoLeader`](crate::ProposeError::NoLeader) or
    /// [`ProposeError::Unknown`](crate::ProposeError::Unknown), and a read returns
    /// [`ReadError::TimedOut`](crate::ReadError::TimedOut).
    #[must_use]
    pub fn propose_timeout(mut self, timeout: Duration) -> Self {
        self.propose_timeout = timeout;
        self
    }

    /// Sets how long a client's session can be unused before it expires, unless the session has its [own
    /// timeout](crate::OpenSession::expires_after). The default is 1 hour, the range 10 s to 30 days. Time without
    /// a leader does not count.
    #[must_use]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = timeout;
        self
    }

    /// Sets how often a leader sends heartbeats. The default is 100 ms, the range 10 ms to 1 day. The value is
    /// rounded down to a multiple of 10 ms.
    #[must_use]
    pub fn heartbeat_interval(mut self, interval: Duration) -> Self {
        self.heartbeat_interval = interval;
        self
    }

    /// Sets how long a follower waits without a message from the leader before it starts an election. It chooses a
    /// random duration between `min` and `max` each time. The default is 500 ms to 1 s.
    ///
    /// `min` must be at least 10 ms above the heartbeat interval, and `max` at least 10 ms above `min`. Both are
    /// rounded down to multiples of 10 ms, and neither can exceed 1 day.
    ///
    /// In two cases, a node waits longer than that:
    ///
    /// - If another voter has a higher [priority](crate::members::ChangeMembership::priority), it waits an extra `max - min`.
    /// - If it restarts and its log lists it as the only voter, it waits an extra `max`, clamped to between 1 s and
    ///   5 s. The reason is that its data folder could be an old copy, and members that joined later need time to
    ///   connect. This extra time doubles if the log also lists learners.
    #[must_use]
    pub fn election_timeout(mut self, min: Duration, max: Duration) -> Self {
        self.election_timeout_min = min;
        self.election_timeout_max = max;
        self
    }

    /// Sets whether a follower starts an election at once when the leader's process has died. On by default.
    ///
    /// A follower assumes this when the leader's host closes the connection and then refuses a new one. In all
    /// other cases, such as a network failure or a host that does not respond, it waits for the election timeout.
    /// With [`lease_reads`](Self::lease_reads) it always waits.
    #[must_use]
    pub fn early_campaign(mut self, on: bool) -> Self {
        self.early_campaign = on;
        self
    }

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
    #[must_use]
    pub fn lease_reads(mut self, max_clock_drift: impl Into<Option<Duration>>) -> Self {
        self.lease_reads = max_clock_drift.into();
        self
    }

    /// Sets the maximum size of a command, in bytes. The default is 1 MiB, the range 1 byte to 4 MiB. A longer
    /// command is refused with [`ProposeError::TooLarge`](crate::ProposeError::TooLarge). If the nodes have
    /// different limits, the smallest one applies.
    #[must_use]
    pub fn max_command_bytes(mut self, bytes: usize) -> Self {
        self.max_command_bytes = bytes;
        self
    }

    /// Sets how many proposals, and how many bytes of them, can wait for their outcome on this node. Further proposals
    /// are refused with [`ProposeError::Busy`](crate::ProposeError::Busy).
    ///
    /// The default is 65,536 proposals and 64 MiB. `count` can be 1 to 16,777,216; `bytes` can be
    /// [`max_command_bytes`](Self::max_command_bytes) to 1 TiB. While this node is the leader, the same limits apply to
    /// the proposals that it receives from each other node.
    #[must_use]
    pub fn max_pending_proposals(mut self, count: usize, bytes: usize) -> Self {
        self.max_pending_proposals = count;
        self.max_pending_proposal_bytes = bytes;
        self
    }

    /// Sets how many bytes of committed entries this node keeps in memory until they are applied. Entries beyond
    /// this limit are read back from disk when they are needed. While a leader is at this limit, it refuses
    /// proposals with [`ProposeError::Busy`](crate::ProposeError::Busy). The default is 64 MiB, the range
    /// [`max_command_bytes`](Self::max_command_bytes) to 1 TiB.
    #[must_use]
    pub fn max_unapplied_bytes(mut self, bytes: usize) -> Self {
        self.max_unapplied_bytes = bytes;
        self
    }
}

/// # Threads
///
/// By default, a node runs on threads of its own. Use these methods to save threads, or switches between threads.
impl Config {
    /// Runs the node on the thread that starts it, instead of a thread of its own. This is useful only for applications
    /// with actix actors: [`Raft`](crate::Raft) never runs the node on the caller's thread.
    ///
    /// Callers and subscribers on the node's thread do not have to wake another thread, which makes commits faster. But
    /// code that blocks this thread also keeps the node from answering its peers, so use this only in applications that
    /// do not block.
    ///
    /// Some parts of the node still have their own threads: the log in a data folder (unless
    /// [`sync_inline`](Self::sync_inline) is on), the state machine (unless
    /// [`delivery_arbiter`](Self::delivery_arbiter) is set), the tasks that it spawns in `restore`, and the reader of old
    /// entries. With a log [in memory](Self::memory) and [addresses inside the process](Self::at), a cluster commits within
    /// tens of microseconds.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, Propose, RaftActor};
    /// # #[actix::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let config = Config::at("memory/here:1").cluster(["memory/here:1"]);
    /// let raft = RaftActor::start(config.memory(MemoryDisk::new()).current_thread()).await?;
    /// raft.send(Propose::new("one")).await??;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn current_thread(mut self) -> Self {
        self.current_thread = true;
        self
    }

    /// Sets the actix arbiter whose thread applies commands and delivers them to subscribers. By default, a node with a
    /// state machine uses a separate thread for this, and a node without one uses its main thread.
    ///
    /// Use it if your subscribers run on that arbiter, or to let the state machines of many nodes share a thread. The
    /// responses to proposals are also sent from that thread.
    ///
    /// The node fails when the arbiter stops ([`NodeFailure::PartStopped`](crate::NodeFailure::PartStopped)). State
    /// machines that share a thread wait for each other. If one of them needs more than two seconds for a command, a
    /// shutdown during this time returns [`NodeFailure::StateMachineBusy`](crate::NodeFailure::StateMachineBusy).
    #[must_use]
    pub fn delivery_arbiter(mut self, thread: ArbiterHandle) -> Self {
        self.delivery_arbiter = Some(thread);
        self
    }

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
    #[must_use]
    pub fn sync_inline(mut self, on: bool) -> Self {
        self.sync_inline = on;
        self
    }
}
