//! A Raft library. It replicates a durable log, and every node of a cluster receives the same commands in the same
//! order.
//!
//! Each of your processes runs a node. Any node can propose a command. The command is committed when a majority of the
//! voters has it on disk, and every node then receives it. Committed commands survive crashes, power failures and the
//! loss of any minority of the voters. If you add a [state machine](SimpleStateMachine), every node also applies the
//! commands to its own replica of the state, in memory or [in a database](DiskStateMachine).
//!
//! You need four items to start: [`Config`] describes a node, [`Raft`] runs it, [`Raft::propose`] appends a command to
//! the log, and [`Raft::subscribe`] returns the committed commands. This example runs one node of a three-node cluster.
//! Start it three times, with the arguments 1, 2 and 3:
//!
//! ```no_run
#![doc = include_str!("../examples/first.rs")]
//! ```
//!
//! There are two interfaces to the same node. [`Raft`] is a handle with async methods, which work with any executor,
//! such as tokio or [`block_on`].
//! [`RaftActor`] is an actor that accepts messages, for applications that use actix.
//!
//! | task | handle | message |
//! |---|---|---|
//! | start a node | [`Raft::start`], [`start_with`](Raft::start_with), [`lead`](Raft::lead), [`join`](Raft::join) | [`RaftActor::start`], [`start_with`](RaftActor::start_with), [`spawn`](RaftActor::spawn), [`lead`](RaftActor::lead), [`join`](RaftActor::join) |
//! | propose commands | [`propose`](Raft::propose), [`apply`](Raft::apply), [`propose_batch`](Raft::propose_batch) | [`Propose`], [`ProposeBatch`] |
//! | retry safely after a crash of the client | [`open_session`](Raft::open_session), [`Session`] | [`OpenSession`], [`Propose::with_id`], [`Resolve`], [`Cancel`], [`CloseSession`] |
//! | read the state | [`read`](Raft::read), [`read_stale`](Raft::read_stale), [`read_with_time`](Raft::read_with_time), [`read_index`](Raft::read_index) | [`Read`], [`ReadIndex`] |
//! | receive committed commands | [`subscribe`](Raft::subscribe), [`channels`](Raft::channels), [`forget_cursor`](Raft::forget_cursor) | [`Subscribe`], [`ForgetCursor`] |
//! | see refusals and timers, catch up | [`updates`](Raft::updates), [`Updates::catch_up`] | [`Subscribe::updates`], [`Subscription::caught_up`] |
//! | run a task on the leader | [`while_leader`](Raft::while_leader) | [`WatchLeadership`] |
//! | use the types of a state machine | [`Raft::of`], [`TypedRaft`] | [`Propose::of`], [`Delivered::command_as`] |
//! | add and replace nodes | [`join`](Raft::join), [`add`](Raft::add), [`replace`](Raft::replace) | [`RaftActor::join`], [`Invite`] |
//! | change the members | [`members`](Raft::members), [`remove`](Raft::remove), [`promote`](Raft::promote), [`demote`](Raft::demote), [`change`](Raft::change), [`leave`](Raft::leave) | [`GetMembers`], [`ChangeMembership`], [`Leave`] |
//! | choose the leader | [`transfer_leadership`](Raft::transfer_leadership), [`set_priority`](Raft::set_priority) | [`TransferLeadership`], [`ChangeMembership::priority`] |
//! | upgrade the state machine | [`versions`](Raft::versions), [`allow_upgrade`](Raft::allow_upgrade) | [`GetVersions`], [`AllowUpgrade`] |
//! | monitor the cluster | [`report`](Raft::report), [`local_report`](Raft::local_report), [`advertise_url`](Raft::advertise_url) | [`GetReport`], [`AdvertiseUrl`] |
//! | monitor a node | [`status`](Raft::status), [`watch`](Raft::watch), [`health`](Raft::health), [`health_warnings`](Raft::health_warnings), [`missing_leader`](Raft::missing_leader), [`metrics`](Raft::metrics) | [`GetStatus`], [`Watch`], [`WatchStatus`], [`GetHealth`], [`GetHealthWarnings`], [`GetMissingLeader`], [`GetMetrics`] |
//! | take a snapshot, stop a node | [`take_snapshot`](Raft::take_snapshot), [`shutdown`](Raft::shutdown), [`ended`](Raft::ended) | [`TakeSnapshot`], [`Shutdown`], [`WaitForEnd`] |
//!
//! A failed proposal returns a [`ProposeError`], which says whether the command certainly has no effect
//! ([`ProposeError::is_certainly_not_applied`]). Every queue has a limit, and every request that needs other nodes has
//! a timeout. The [default timeout](Config::propose_timeout) of proposals and reads starts only when a new cluster has
//! formed, so until then they wait without a limit. You can set the most important timeouts and limits in [`Config`].
//! A node that cannot continue safely stops, answers all waiting callers, and reports a [`NodeFailure`].
//!
//! The module [`metrics`] lists the metrics of a node, [`testing`] sets up clusters for tests, and [`store`] has the
//! parts for a log store of your own.
//!
//! # Features
//! - `rocksdb` (on by default): adds RocksDB as a [store](Config::store), and makes it the default for new data
//!   folders. It needs a C++20 compiler and libclang. Without it, data folders use segments, a log that is written in
//!   Rust. Cargo allows only one version of the crate `rocksdb` in an application, so this crate re-exports the version
//!   that it uses.
//! - `metrics-0-25` (on by default): also reports [`metrics`] to a recorder for version 0.25 of the crate `metrics`.
//!   Version 0.24 is always supported.
//! - `cli`: adds `ConfigArgs`, which reads the configuration from flags, environment variables and a file.
//!
//! # Other crates
//! The protocol is in the crate `raft-actor-core`, the storage in `raft-actor-storage` and the network in
//! `raft-actor-net`. This crate re-exports the types that applications need. Some comments cite *In Search of an
//! Understandable Consensus Algorithm* (extended version) as "paper", and Ongaro's dissertation as "thesis".
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod clocks;
mod config;
mod damage;
mod delivery;
mod deprecated;
mod error;
mod formation;
mod group;
mod ledger;
mod machine;
mod membership;
mod message;
pub mod metrics;
mod node;
mod platform;
mod proposals;
mod reads;
mod report;
mod serialized;
mod serving;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
mod snapshots;
pub mod store;
pub mod testing;
mod timer;
mod upgrade;
mod view;

pub use api::actor::RaftActor;
pub use api::backup::{BackupError, OpenBackup};
pub use api::blocking::block_on;
pub use api::dry_run::{BeginDryRun, DryRun};
pub use api::handle::{
    CommandError, CommandReceiver, CommandSender, Event, Events, Leadership, NodeEnded, Position,
    Raft, RecvAppliedError, Session, TypedEvent, TypedEvents, TypedRaft, Updates, WatchLeadership,
};
pub use api::logged::LogEntryData;
pub use api::metrics::GetMetrics;
#[cfg(feature = "cli")]
pub use config::args::{ConfigArgs, ConfigArgsError, PrefixedConfigArgs, SettingSource};
pub use config::check::{ConfigError, SettingValue};
#[doc(hidden)]
pub use config::step::Step;
pub use config::{Config, SnapshotPolicy};
pub use delivery::applied_log::{AppliedLog, GetAppliedLog};
#[doc(hidden)]
pub use deprecated::*;
pub use error::join::JoinError;
pub use error::{
    CodecError, MembershipError, NodeFailure, ProposeError, ReadError, ReadTimeoutReason,
    SnapshotError, StartError, SubscribeError, UnknownCause,
};
pub use formation::ClusterFormation;
pub use group::leaderless::{GetMissingLeader, MissingLeader, MissingVoter};
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use ledger::fuzz;
pub use ledger::{ProposalId, SessionId};
pub use machine::disk::{DiskStateMachine, Fatal, OnDisk, Record};
pub use machine::{
    ApplyError, BytesStateMachine, EntryContext, SimpleStateMachine, SnapshotCheck, SnapshotWriter,
    StateMachine, read_snapshot, write_snapshot,
};
pub use membership::tolerance::{FailureTolerance, UnhealthyReason};
pub use message::catch_up::CatchUpError;
pub use message::change::{
    ChangeMembership, GetMembers, Invite, Leave, MembershipChanged, TransferLeadership,
};
pub use message::health::{GetHealth, GetHealthWarnings, Health, HealthWarning, NotReady};
pub use message::status::{
    MemberRole, MemberStatus, Members, NodeStatus, Phase, ReplicationProgress,
};
pub use message::update::{CommandOutcome, Update, UpdateBatch};
pub use message::watch::{NodeView, StatusChanged, Watch, WatchStatus};
pub use message::{
    Cancel, Cancellation, CloseSession, Committed, Compacted, Consistency, Delivered,
    DeliveredBatch, ForgetCursor, GetStatus, OpenSession, Propose, ProposeBatch, Read, ReadIndex,
    ReadValue, Resolve, Shutdown, SnapshotReader, Subscribe, Subscriber, Subscription,
    SubscriptionEnd, TakeSnapshot, WaitForEnd,
};
pub use raft_core::membership::{ChangeError, Configuration, Member};
pub use raft_core::{
    ClusterId, Incarnation, LogId, LogIndex, NodeId, PeerState, Role, Term, Violation,
};
#[doc(hidden)]
pub use raft_net::LogRateLimiter;
pub use raft_net::{
    CertificateProblem, ListenError, PeerStats, Refusal, RoundTrip, TlsFile, TlsFileError,
    TlsFileProblem,
};
pub use raft_storage::offline::{BackupStream, OfflineError};
/// The version of the crate `rocksdb` that this crate uses. Cargo allows only one version of `rocksdb` in a binary, so
/// use this re-export if your application also stores data in RocksDB.
#[cfg(feature = "rocksdb")]
pub use raft_storage::rocksdb;
pub use raft_storage::{MemoryDisk, OpenError, StorageError, StoreKind};
pub use report::history::{HistoryEvent, HistoryKind};
pub use report::resources::{NodeResources, SubscriberReport};
pub use report::{AdvertiseUrl, ClusterReport, GetReport, MemberDetails, MemberReport};
pub use upgrade::{AllowUpgrade, GetVersions, VersionStatus, VersionSwitch};
