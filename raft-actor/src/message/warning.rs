//! The table of health warnings: the problems that neither a restart nor a load balancer would solve.
//!
//! To add a warning, append a row of the form `Name: Urgency { fields },`, raise it in `group/status/health.rs` or through a
//! [`WarningSource`](crate::shared::memory::WarningSource), and add its line to `docs/alerts.md`. The metric, the
//! alerts, the JSON, `raftctl` and the dashboard follow from the row.
//!
//! Invariant: a name never changes, because alerts and scripts depend on it.

use std::path::Path;
use std::time::{Duration, SystemTime};

use raft_core::LogIndex;
use raft_net::CertificateValidity;

use super::error_text::ErrorText;

/// How soon an operator should act on a [`HealthWarning`]. The most urgent value sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum WarningUrgency {
    /// The cluster may stop, or data is at risk.
    Now,
    /// The problem grows, or a safeguard is lost.
    Today,
    /// The problem can wait.
    Wait,
}

impl WarningUrgency {
    /// Returns `now`, `today` or `wait`, as in the metrics and in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Now => "now",
            Self::Today => "today",
            Self::Wait => "wait",
        }
    }
}

/// Defines [`HealthWarning`], with the name and the urgency of each variant.
macro_rules! warnings {
    ($($(#[$($attribute:tt)*])* $name:ident: $urgency:ident $({ $($fields:tt)* })?,)*) => {
        /// A problem that does not stop the node but needs an operator's attention. As a rule, the node stays
        /// [ready](crate::monitoring::Health::ready): usually, all nodes have the same problem, and a load balancer that avoided them all
        /// would cause an outage.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        #[non_exhaustive]
        pub enum HealthWarning {
            $($(#[$($attribute)*])* #[non_exhaustive] $name $({ $($fields)* })?,)*
        }

        impl HealthWarning {
            /// The name and the urgency of every warning.
            #[doc(hidden)]
            pub const KINDS: &[(&str, WarningUrgency)] = &[$((stringify!($name), WarningUrgency::$urgency)),*];

            /// Returns the name of the variant, such as `LogFillsDisk`. Unlike the text, it never changes. The manual,
            /// the JSON and the metric `raft_health_warning` use the same name.
            #[must_use]
            pub fn kind(&self) -> &'static str {
                match self { $(Self::$name { .. } => stringify!($name)),* }
            }

            /// Returns how soon an operator should act.
            #[must_use]
            pub fn urgency(&self) -> WarningUrgency {
                match self { $(Self::$name { .. } => WarningUrgency::$urgency),* }
            }
        }
    };
}

warnings! {
    /// The states or the responses of the replicas differ. A node in the minority is not ready, answers no reads and
    /// delivers nothing, until a majority has its state. Without a majority, reads can return different results on different
    /// nodes, and a client that writes such a result back spreads the wrong value.
    /// [`Raft::compare`](crate::Raft::compare) names the parts that differ. The warning ends when the replicas are equal
    /// again, for example after [`Raft::trust`](crate::Raft::trust).
    ///
    /// The usual causes are an edited database, and a [`StateMachine`](crate::StateMachine) that depends on the
    /// iteration order of a `HashMap`, the time or random numbers.
    #[error(
        "the replicas differ{}. Replace no node, and run `raftctl compare`: the first difference is between entries {} and \
         {index}",
        if *is_in_doubt {
            ", and this node does not serve, because its state lacks a field or a command that its program could not read: \
             return to the previous program first"
        } else if *is_in_minority {
            ", and this node does not serve, because it is in the minority"
        } else {
            ""
        },
        agreed.next().min(*index)
    )]
    ReplicasDiffer: Now {
        /// The index of the last log entry at which a majority agreed, or 0 if there was none since this node was
        /// started.
        agreed: LogIndex,
        /// The index of a log entry at which a difference was found.
        index: LogIndex,
        /// Whether a majority of the voters agrees on another state than this node's. The majority can be wrong.
        is_in_minority: bool,
        /// Whether this node's program could not read a field or a command while it built its state. The node then does not
        /// serve, and upgrading the other nodes to the same program can lose data.
        is_in_doubt: bool,
    },
    /// Some of the addresses in [`Config::cluster`](crate::Config::cluster) or [`Config::join`](crate::Config::join)
    /// belong to another cluster. The node logs these addresses.
    ///
    /// If this node is the only member and most of the listed nodes are in the other cluster, clients could write to
    /// both clusters. So this node is then not ready, runs no leader task, and answers proposals and linearizable reads
    /// with the errors for a missing leader. Stale reads, backups and joins still work.
    #[error(
        "another cluster has {nodes} of the listed nodes: see this node's log, and run `raftctl status` with all nodes"
    )]
    OtherCluster: Now {
        /// The number of listed nodes that belong to another cluster.
        nodes: usize,
    },
    /// The cluster could use newer versions, but [`Config::automatic_upgrade`](crate::Config::automatic_upgrade) is
    /// off.
    #[error(
        "the cluster uses old versions, because `automatic_upgrade` is off{}",
        if *fires_timers {
            ": when you no longer need to roll back, run `raftctl upgrade`"
        } else {
            ", and fires no timers: run `raftctl upgrade` now, unless you may still roll back to a release without timers"
        }
    )]
    UpgradeNotAllowed: Wait {
        /// Whether the current library version supports timers.
        fires_timers: bool,
    },
    /// This node has failed to take a snapshot. So it cannot compact its log, or cannot send its state to another node
    /// or to a backup.
    #[error("cannot take a snapshot (failed attempts: {attempts}): this node's log has the reason")]
    SnapshotFailed: Today {
        /// The number of consecutive attempts that have failed.
        attempts: u32,
    },
    /// This node's log, snapshot or database is damaged. The node keeps voting, but may reject its data folder at the
    /// next start.
    #[error("{}", if *is_in_database {
        describe_database_damage(*.is_in_index, *.can_rebuild)
    } else {
        describe_damage(*.can_heal, *.can_be_replaced).to_owned()
    })]
    Damaged: Now {
        /// Whether the node is repairing the damage with a new snapshot. A repair needs a committed entry after the
        /// current snapshot. To repair a damaged entry, the node also needs a state machine that has applied that
        /// entry.
        can_heal: bool,
        /// Whether a majority of the voters is healthy and undamaged without this node.
        can_be_replaced: bool,
        /// Whether the database of the [`DiskStateMachine`](crate::DiskStateMachine) is damaged or has lost files.
        is_in_database: bool,
        /// Whether the only known damage in that database is an index that does not match its table.
        is_in_index: bool,
        /// Whether the node can rebuild that database at its next start, from a full snapshot or its whole log.
        can_rebuild: bool,
    },
    /// The disk of the data folder has less than 1.25 times the free space that the next snapshot needs. Without a
    /// snapshot, this node cannot send its state to another node or to a backup.
    #[error(
        "this node {} too little disk space for a snapshot, which {}",
        if free_bytes < needed_bytes { "has" } else { "will soon have" },
        crate::machine::disk::space::describe(*.needed_bytes, *.free_bytes)
    )]
    LowDiskSpace: Today {
        /// The free space that the snapshot needs. It is an estimate.
        needed_bytes: u64,
        /// The free space, which is measured every five seconds.
        free_bytes: u64,
    },
    /// This node can only catch up with a snapshot, which does not fit on its disk. The leader keeps offering it.
    #[error(
        "this node refuses the leader's snapshot, which {}",
        crate::machine::disk::space::describe(*.needed_bytes, *.free_bytes)
    )]
    SnapshotRefused: Today {
        /// The free space that is needed to receive and restore the snapshot.
        needed_bytes: u64,
        /// The free space at the last offer.
        free_bytes: u64,
    },
    /// [`DiskStateMachine::begin`](crate::DiskStateMachine::begin) has not returned for about a second. The node keeps
    /// voting and storing entries, but applies none, so it soon is not ready. It continues when `begin` returns.
    #[error(
        "this node applies no commands, because it cannot begin a transaction. Another program has probably locked \
         its database: end that program's transaction"
    )]
    DatabaseLocked: Now,
    /// This node's program does not support the [version](crate::members::VersionStatus) that the cluster uses, or lacks the
    /// variant of a command. The node keeps voting and storing entries, but applies none, and is not ready. If the
    /// variant was removed on purpose, [`Raft::trust`](crate::Raft::trust) rebuilds a node that has a database.
    #[error(
        "this node applies no commands, because its program is too old for the version or a command that the cluster \
         uses: start it with the newer program, and keep its data folder. If the program has removed that command or a \
         field, this node's log says what to do"
    )]
    ProgramTooOld: Today,
    /// This node's responses differ from those of a majority, or its state differs from a [trusted](crate::Raft::trust)
    /// node. The node keeps voting and storing entries, but answers no reads, delivers nothing, does not compact its log,
    /// and is not ready. It serves again when a majority has the same responses, or after an operator has trusted a node.
    /// A node that is outvoted only for its responses also serves again if it
    /// [no longer compares them](crate::Config::compare_responses).
    #[error("this node does not serve, because its state was outvoted at entry {index}. {}", if *is_rebuilding {
        "It rebuilds its state as soon as a leader with an undisputed state sends a snapshot".to_owned()
    } else {
        format!(
            "It keeps that state, and does not compact its log, which has grown by {} KiB. The majority can be wrong, so \
             replace no node, and run `raftctl compare`",
            log_bytes.div_ceil(1024)
        )
    })]
    Outvoted: Now {
        /// The index of the entry at which the difference was found.
        index: LogIndex,
        /// `false` if the node waits for an operator.
        is_rebuilding: bool,
        /// By how many bytes the log has grown since the node's last snapshot.
        log_bytes: u64,
    },
    /// The data folder contains a state that was set aside. The node looks for it every five seconds.
    #[error(
        "this node's state was damaged or has differed from the others, and was saved in `set-aside` in its data folder. \
         Find the cause, and then move that folder away"
    )]
    StateSetAside: Wait,
    /// For 30 seconds, the state machine's timer has been refused, has left its deadline in the past, or could not
    /// compute its next deadline. Commands are still applied.
    #[error("the timer has not handled its deadlines for 30 s: {error}")]
    TimerFails: Today {
        /// What went wrong in the last call.
        error: ErrorText,
    },
    /// This node's system clock is about 5 seconds or more from the clocks of most other nodes. While this node leads,
    /// entries get a wrong [time of day](crate::EntryContext::unix_time_ms). If the clocks of a majority of the voters
    /// agree with each other, the node hands the leadership over.
    #[error(
        "this node's clock is {} s {} the other nodes, and sets the time of day while this node leads: synchronise the \
         clocks",
        ahead_ms.unsigned_abs().saturating_add(500) / 1000,
        if *ahead_ms > 0 { "ahead of" } else { "behind" }
    )]
    WrongClock: Today {
        /// How far the clock is ahead, in milliseconds. The value is negative if the clock is behind.
        ahead_ms: i64,
    },
    /// The entries of [`Config::keep_log`](crate::Config::keep_log) do not fit into
    /// [`Config::snapshot_margin_bytes`](crate::Config::snapshot_margin_bytes) or on the disk, so the log
    /// does not reach back as far.
    #[error(
        "the log does not reach back as far as `keep_log`, because it is limited to {} MiB: lower `keep_log` and \
         make backups more often, or raise `snapshot_margin_bytes` if the disk has room for that",
        margin_bytes >> 20
    )]
    KeepLogTooLong: Wait {
        /// The size limit of the margin.
        margin_bytes: u64,
    },
    /// The settings allow a longer log than the disk can hold. A node stops when its disk is full.
    #[error(
        "the log may keep {} MiB after a snapshot, and would then fill the disk: set `snapshot_margin_bytes` to at most \
         {}MiB, or enlarge the disk",
        margin_bytes >> 20,
        ((room_bytes / 3) >> 20).max(1)
    )]
    MarginTooLarge: Today {
        /// The [size limit of the margin](crate::Config::snapshot_margin_bytes).
        margin_bytes: u64,
        /// The disk space that the log can use.
        room_bytes: u64,
    },
    /// The log takes more than three times the space that is still free. A node stops when its disk is full.
    #[error(
        "the log takes {} MiB, and only {} MiB of its disk are free: remove other files from that disk, or enlarge it. Or \
         find what keeps the entries: `retention_entries` or the margin, a cursor that is behind, a failing snapshot, or an outvoted state",
        log_bytes >> 20,
        free_bytes >> 20
    )]
    LogFillsDisk: Now {
        /// The size of the log on the disk.
        log_bytes: u64,
        /// The free space at the last measurement.
        free_bytes: u64,
    },
    /// The token file of this node's HTTP server is unreadable or invalid, so a revoked token may still be accepted.
    #[error("the HTTP server keeps its previous tokens: {error}. Restart no node until you have corrected the file")]
    TokensNotReloaded: Today {
        /// Why the file cannot be used.
        error: ErrorText,
    },
    /// A certificate is in the last 14 days of its lifetime, or in the last quarter if that is shorter.
    #[error("{}", certificate.describe("expires"))]
    CertificateExpires: Today {
        /// The certificate. If several expire soon, the warning names the next one after this one is renewed.
        certificate: CertificateValidity,
    },
    /// A certificate has expired. Existing connections continue, so the cluster can still look healthy.
    #[error("{}", certificate.describe("expired"))]
    CertificateExpired: Now {
        /// The certificate. If several have expired, the warning names the next one after this one is renewed.
        certificate: CertificateValidity,
    },
    /// A restarted node can compute another state than the others. The cause is the statistics or the setup of a SQLite
    /// database.
    #[error("a restart can make this node differ from the others, because {cause}. Then run `raftctl compare`")]
    ReplicasMayDiffer: Today {
        /// What the node has found, and how to correct it.
        cause: ErrorText,
    },
    /// The file of the cluster secret, a certificate, a key or a CA file has become missing or invalid, or the token file
    /// has no token. The node keeps what it has loaded before, but after a restart it would not start, or clients could not
    /// connect.
    #[error("this node would not work after a restart, so restart no node until you have corrected this: {error}")]
    UnusableFile: Today {
        /// The file, and why it cannot be used.
        error: ErrorText,
    },
    /// The subscription of a [cursor](crate::Subscribe::from_cursor) has ended without being
    /// [cancelled](crate::Subscription::cancel), and an event has waited for 30 seconds since. Usually, the handler has
    /// panicked. A new subscriber, [`ForgetCursor`](crate::ForgetCursor) or a restart ends the warning.
    ///
    /// These failures cause no warning:
    ///
    /// - a subscription without a cursor ends, or a stream is dropped
    /// - the program does not subscribe after a restart, or its `Subscribe` is refused
    #[error(
        "a cursor has lost its subscriber, so the events from entry {index} on are not handled for {cursor:?}: look for \
         a panic in this node's log, correct it, and restart the program"
    )]
    SubscriberGone: Today {
        /// The entry of the first event that waits. With several such cursors, it is the lowest one.
        index: LogIndex,
        /// The name of the cursor.
        cursor: ErrorText,
    },
    /// The cluster uses library version 4, but this node cannot add checksums to its SQLite database. It works as before,
    /// so only a comparison finds a value that its disk has changed.
    #[error("this node's database has no checksums yet: {cause}")]
    NoChecksums: Wait {
        /// Why the conversion cannot begin or has failed.
        cause: ErrorText,
    },
    /// Every user of the machine can read or change the file of the cluster secret, of a private key or of the tokens. The node still
    /// loads that file, so that a revocation works, but it would not start again.
    #[error(
        "every user of this machine can access {path}, so this node would not start again: make sure that the node's user \
         owns that file, and run `chmod o-rw` on it. If other users may have read it, also replace its content"
    )]
    ExposedFile: Today {
        /// The path of the file. If there are several, the warning names the next one after this one is corrected.
        path: ErrorText,
    },
    /// The cluster has 10,000 sessions, and opens no further one. The warning ends ten seconds after there is room again.
    #[error(
        "the cluster refuses new sessions, because it has {}, which is the limit: close the unused ones, or wait \
         until they expire. Then let each client reuse its session, and close it at the end",
        crate::ledger::MAX_SESSIONS
    )]
    TooManySessions: Now,
    /// All connections of this node's HTTP server are busy, for example with streams of the log. New clients get the
    /// error `busy` for commands, queries and the log. The warning ends 30 seconds after the last connection beyond the limit.
    #[error(
        "the HTTP server refuses new clients and streams, because all its {limit} connections are busy: spread the clients \
         over more nodes. A low limit of open files also lowers that number"
    )]
    TooManyConnections: Now {
        /// The limit of connections. A low limit of open files makes it lower than the configured one.
        limit: usize,
    },
    /// The state machine has been blocked for ten seconds, for example by a command or a read that does not return. The node
    /// keeps voting and storing entries, but applies none, and is not ready. It continues when the call returns.
    #[error("{}", describe_stuck_machine(*.index, *.duration))]
    StateMachineStuck: Now {
        /// The entry that is being applied, or `None` if something else blocks the state machine.
        index: Option<LogIndex>,
        /// For how long the state machine has been blocked.
        duration: Duration,
    },
    /// The subscriber of a [cursor](crate::Subscribe::from_cursor) has made no progress for 30 seconds, although an event
    /// waits: its handler does not return, its stream is not read, or a supervised actor always fails at that event. A
    /// [`DeliveredBatch`](crate::DeliveredBatch) counts as one event.
    ///
    /// A subscriber without a cursor causes no warning, because it often serves a client, which may be slow.
    #[error(
        "the subscriber of the cursor {cursor:?} has been stuck at entry {index} for {} s: find out what its handler waits \
         for, or why it fails",
        duration.as_secs()
    )]
    SubscriberStuck: Today {
        /// The name of the cursor. If several are stuck, this is the one that is furthest behind.
        cursor: ErrorText,
        /// The entry of the first event that waits.
        index: LogIndex,
        /// For how long that event has waited.
        duration: Duration,
    },
}

impl HealthWarning {
    /// Creates the warning that raft-http raises.
    #[doc(hidden)]
    #[must_use]
    pub fn tokens_not_reloaded(why: &str) -> Self {
        Self::TokensNotReloaded {
            error: ErrorText::new(why),
        }
    }

    /// Creates a warning that raft-http also raises.
    #[doc(hidden)]
    #[must_use]
    pub fn unusable_file(why: &str) -> Self {
        Self::UnusableFile {
            error: ErrorText::new(why),
        }
    }

    /// Creates a warning that raft-http also raises.
    #[doc(hidden)]
    #[must_use]
    pub fn exposed_file(path: &Path) -> Self {
        Self::ExposedFile {
            path: ErrorText::new(&path.to_string_lossy()),
        }
    }

    /// Creates the warning that raft-http raises.
    #[doc(hidden)]
    #[must_use]
    pub fn too_many_connections(limit: usize) -> Self {
        Self::TooManyConnections { limit }
    }

    /// Creates a warning that raft-sqlite also raises.
    #[doc(hidden)]
    #[must_use]
    pub fn replicas_may_differ(cause: &str) -> Self {
        Self::ReplicasMayDiffer {
            cause: ErrorText::new(cause),
        }
    }

    pub(crate) fn no_checksums(cause: &str) -> Self {
        Self::NoChecksums {
            cause: ErrorText::new(cause),
        }
    }

    /// Returns the warning that `certificate` causes at `now`.
    #[doc(hidden)]
    #[must_use]
    pub fn of_certificate(certificate: CertificateValidity, now: SystemTime) -> Option<Self> {
        if now > certificate.not_after {
            Some(Self::CertificateExpired { certificate })
        } else if certificate.needs_renewal(now) {
            Some(Self::CertificateExpires { certificate })
        } else {
            None
        }
    }

    pub(crate) fn certificate(&self) -> Option<CertificateValidity> {
        match self {
            Self::CertificateExpires { certificate } | Self::CertificateExpired { certificate } => {
                Some(*certificate)
            }
            _ => None,
        }
    }
}

fn describe_stuck_machine(index: Option<LogIndex>, duration: Duration) -> String {
    let seconds = duration.as_secs();
    match index {
        Some(index) => format!(
            "this node applies no further commands, because `apply` has been stuck at entry {index} for {seconds} s. If that \
             command is only slow, wait. Otherwise, find out what it waits for, because a restart applies it again"
        ),
        None => format!(
            "this node applies no commands, because its state machine has been stuck for {seconds} s between two commands: \
             look for a read or a snapshot that does not return, and check the disk"
        ),
    }
}

fn describe_database_damage(is_in_index: bool, can_rebuild: bool) -> String {
    let finding = if is_in_index {
        "this node's database is damaged: an index does not match its table"
    } else {
        "this node's database is damaged or has lost files"
    };
    let otherwise = match (is_in_index, can_rebuild) {
        (true, _) => "run `REINDEX` in a migration or a command",
        (false, true) => {
            "stop this node, move `state` out of its data folder, and start it again: it then rebuilds the database \
             from its snapshot and its log"
        }
        (false, false) => {
            "keep this node running, and start any voters that are down. If all nodes are damaged, follow the manual: \
             `REINDEX` may repair SQLite, and a backup is the last resort"
        }
    };

    format!(
        "{finding}. Run `raftctl compare` to check all nodes. If a node is intact, run `raftctl compare --trust NODE \
         --yes` with that node. Otherwise, {otherwise}"
    )
}

fn describe_damage(can_heal: bool, can_be_replaced: bool) -> &'static str {
    match (can_heal, can_be_replaced) {
        (true, _) => {
            "this node is repairing damage in its data folder: do not restart it until it has finished"
        }
        (false, true) => {
            "this node cannot repair the damage in its data folder. A majority is healthy without it, so it is safe to \
             replace it now, or to stop it and run `raftctl repair`"
        }
        (false, false) => {
            "this node cannot repair the damage in its data folder, and no majority is healthy without it: keep its \
             folder, and start any voters that are down. If this node stops, it needs `raftctl repair` with another \
             node's folder or a backup"
        }
    }
}
