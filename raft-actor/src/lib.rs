//! A replicated, durable log that runs as an actix actor. Every node of a cluster receives the same commands in the same
//! order, by the Raft algorithm.
//!
//! This program is one node. Start it three times, with the arguments 1, 2 and 3:
//!
//! ```no_run
//! use actix::prelude::*;
//! use raft_actor::{Config, Delivered, Propose, RaftActor, Shutdown, Subscribe};
//!
//! struct Printer;
//! impl Actor for Printer { type Context = Context<Self>; }
//!
//! impl Handler<Delivered> for Printer {
//!     type Result = ();
//!     fn handle(&mut self, event: Delivered, _: &mut Context<Self>) { println!("{} {:?}", event.index, event.command) }
//! }
//!
//! #[actix::main]
//! async fn main() -> anyhow::Result<()> {
//!     tracing_subscriber::fmt().init(); // Shows the node's log.
//!     let id = std::env::args().nth(1).expect("pass 1, 2 or 3").parse()?;
//!     let address = |n: u16| format!("127.0.0.1:{}", 7000 + n);
//!     let config = Config::at(address(id)).cluster([1, 2, 3].map(address)).data_dir(format!("data/{id}"));
//!     let raft = RaftActor::start(config).await?;
//!     raft.send(Subscribe::from_start(Printer.start().recipient::<Delivered>())).await??;
//!     println!("{:?}", raft.send(Propose::new(format!("hello from {id}"))).await?);
//!     tokio::signal::ctrl_c().await?;
//!     Ok(raft.send(Shutdown).await??)
//! }
//! ```
//!
//! [`Config`] describes a node, and [`RaftActor`] runs it. Any node accepts [`Propose`] and the other [`messages`]. A
//! command is committed when a majority of the voters has it on disk, and subscribers then receive it as [`Delivered`].
//! Every node can also apply it to its own [state machine](#choosing-a-state-machine).
//!
//! The handle [`Raft`] offers the same requests as async methods, which work with any executor:
//!
//! | task | use |
//! |---|---|
//! | start a node | [`Raft::start_with`], or [`Raft::start`] for a plain log; [`settings`] |
//! | change the state | [`Raft::of`] and [`TypedRaft::apply`], or [`Raft::propose`] for bytes |
//! | read the state, or wait for a change | [`TypedRaft::read`], [`TypedRaft::wait_for`] |
//! | follow the log | [`TypedRaft::updates`]; [`subscriptions`] |
//! | retry after a crash of the client | [`Raft::open_session`]; [`sessions`] |
//! | run a task on the leader, or find its address | [`Raft::while_leader`], [`Raft::watch_labels`] |
//! | add and remove nodes | [`Config::cluster`], [`Raft::remove`]; [`members`] |
//! | monitor the cluster | [`Raft::report`]; [`monitoring`], [`metrics`] |
//! | check that the replicas are equal | [`Raft::compare`]; [`comparison`] |
//! | test your state machine | [`testing::check`], [`testing::TestCluster`] |
//! | stop a node | [`Raft::shutdown`] |
//!
//! The error of a command says whether the command [certainly has no effect](ProposeError::is_certainly_not_applied).
//! Every queue has a limit, and every request that needs other nodes has a [timeout](Config::propose_timeout). While a
//! new cluster waits for its nodes, that timeout does not run. A node that cannot continue safely stops, answers all
//! waiting callers, and reports a [`NodeFailure`].
//!
//! # Choosing a state machine
//! With a state machine, a command has a response, every node answers reads, and snapshots keep the log short. If your
//! state fits into memory, begin with [`SimpleStateMachine`].
//!
//! | your state | use | you write |
//! |---|---|---|
//! | none, or your subscribers keep it | no state machine: [`RaftActor::start`] or [`Raft::start`] | a subscriber |
//! | a Rust value that can be serialized | [`SimpleStateMachine`] | `apply`, and `check` to refuse commands |
//! | a Rust value behind a lock or in an actor | [`StateMachine`] | `apply`, `snapshot`, `restore` and `fingerprint` |
//! | a Rust value, with your own encoding of commands | [`BytesStateMachine`] | the same methods, for bytes |
//! | tables in SQLite | `Db` in the crate `raft-actor-sqlite` | SQL, and optionally commands in Rust |
//! | keys and values in RocksDB | the module `rocks` | `apply` |
//! | data in another transactional database | [`DiskStateMachine`] | `apply`, transactions and snapshots |
//!
//! # Features
//! - `rocksdb` (on by default): adds the module `rocks`, and makes RocksDB the default [store](Config::store) for new
//!   data folders. It needs a C++20 compiler and libclang. Without it, data folders use segments, a log that is written
//!   in Rust. Cargo allows only one version of the crate `rocksdb` in an application, so this crate re-exports the
//!   version that it uses.
//! - `cli`: adds `ConfigArgs`, which reads the configuration from flags, environment variables and a file, and the
//!   module `service`, with the signals and exit codes that supervisors expect, and the extraction of an earlier state.
//!
//! # Other crates
//! The protocol is in the crate `raft-actor-core`, the storage in `raft-actor-storage` and the network in
//! `raft-actor-net`. This crate re-exports the types that applications need. Some comments cite *In Search of an
//! Understandable Consensus Algorithm* (extended version) as "paper", and Ongaro's dissertation as "thesis".
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod config;
mod delivery;
mod error;
mod group;
mod ledger;
mod machine;
mod message;
pub mod metrics;
mod node;
mod platform;
#[cfg(feature = "rocksdb")]
pub mod rocks;
mod serialized;
#[cfg(feature = "cli")]
pub mod service;
mod shared;
#[cfg(any(test, feature = "simulation"))]
#[doc(hidden)]
pub mod simulation;
pub mod store;
pub mod testing;
mod tools;

pub use api::actor::RaftActor;
pub use api::blocking::block_on;
pub use api::handle::{Raft, Session, TypedRaft, Updates, WatchLeadership};
#[cfg(feature = "cli")]
pub use config::args::ConfigArgs;
pub use config::{Config, SnapshotPolicy};
pub use error::{
    MembershipError, NodeFailure, ProposeError, ReadError, StartError, SubscribeError,
};
pub use machine::disk::{DiskStateMachine, Fatal, OnDisk, Record, damaged_database};
pub use machine::fingerprint::{FingerprintWriter, fingerprint_in_background, fingerprint_of};
pub use machine::{
    ApplyError, BytesStateMachine, EntryContext, OldFormat, SimpleStateMachine, SnapshotCheck,
    SnapshotWriter, StateMachine, read_snapshot, write_snapshot, write_snapshot_in_background,
};
pub use message::report::ClusterReport;
pub use message::update::{CommandOutcome, Update, UpdateBatch};
pub use message::{
    Committed, Compacted, Consistency, Delivered, DeliveredBatch, ForgetCursor, OpenSession,
    Position, Propose, Read, ReadValue, Shutdown, Subscribe, Subscription, SubscriptionEnd,
    WaitForEnd,
};
pub use raft_core::{LogId, LogIndex, NodeId, Term};
pub use raft_storage::MemoryDisk;
/// The version of the crate `rocksdb` that this crate uses. Cargo allows only one version of `rocksdb` in a binary, so
/// use this re-export if your application also stores data in RocksDB.
///
/// Needs the feature `rocksdb`.
#[cfg(feature = "rocksdb")]
pub use raft_storage::rocksdb;

// For the other crates of this workspace.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use tools::times;
#[doc(hidden)]
pub use {
    config::step::Step,
    machine::codec::current_library_version,
    machine::disk::conversion::IsCancelled,
    machine::disk::damage::{Damage, StateError},
    machine::disk::prefix::split as split_prefix,
    machine::pace::{Pace, Pacer},
    machine::query::QueryContext,
    machine::snapshot_file::{SnapshotRest, skip_to_state},
    raft_net::LogRateLimiter,
    raft_storage::offline::SqliteLeftover,
    raft_storage::platform::{BackgroundSync, free_bytes},
    tools::{log_times::LogTimes, printable::printable, sql},
};

/// Backups of a running node.
pub mod backup {
    pub use raft_storage::offline::{BackupStream, OfflineError};

    pub use crate::api::backup::{BackupError, OpenBackup};
}

/// Fingerprints of a state, and the results of [comparing](Raft::compare) the replicas.
pub mod comparison {
    pub use crate::machine::fingerprint::{Fingerprint, PartHash};
    pub use crate::message::compare::{Compare, CompareError, ComparedMember, Comparison, Verdict};
}

/// The less common errors, and the causes that errors contain.
pub mod errors {
    pub use raft_core::Violation;
    pub use raft_core::membership::ChangeError;
    pub use raft_net::{
        CertificateProblem, ListenError, Refusal, SecretProblem, TlsFile, TlsFileError,
        TlsFileProblem,
    };
    pub use raft_storage::{OpenError, StorageError};

    pub use crate::error::NodeEnded;
    pub use crate::error::join::JoinError;
    pub use crate::error::{CodecError, ReadTimeoutReason, SnapshotError, UnknownCause};
    pub use crate::message::shorten_log::ShortenLogError;
}

/// The members of a cluster: their roles, labels and versions, and the requests that change them.
///
/// To add a node, start it with an empty folder and the same [`Config::cluster`] list as the others. It starts as a learner,
/// and the leader [promotes](members::ChangeMembership::promote) it when that lets the cluster tolerate more failures. You can call
/// these methods on any node:
///
/// | call | effect |
/// |---|---|
/// | [`Raft::report`] | describes this node and the members, and says how many more voters can fail |
/// | [`Raft::leave`] | removes this node for good, and stops it |
/// | [`Raft::remove`] | removes another node for good; the cluster never removes a failed voter by itself |
/// | [`Raft::promote`], [`Raft::demote`] | makes a learner a voter, or a voter a learner |
/// | [`Raft::transfer_leadership`] | makes another voter the leader |
/// | [`Raft::set_priority`] | sets a node's priority; the healthy voter with the highest priority leads |
///
/// You can safely repeat a change after any error. A change that would leave no healthy majority fails with
/// [`MembershipError::NoHealthyQuorum`].
pub mod members {
    pub use raft_core::membership::{Configuration, Member};
    pub use raft_core::{ClusterId, Incarnation, Role};

    pub use crate::api::dry_run::{BeginDryRun, DryRun};
    pub use crate::api::handle::{Leadership, TaskResult};
    pub use crate::api::upgrade::ReleaseUpgrade;
    pub use crate::group::membership::formation::ClusterFormation;
    pub use crate::message::change::{
        ChangeMembership, GetMembers, Invite, Leave, MembershipChanged, TransferLeadership,
    };
    pub use crate::message::labels::{ClusterLabels, LabelError, SetLabel, WatchLabels};
    pub use crate::message::status::{MemberRole, MemberStatus, Members};
    pub use crate::message::versions::{AllowUpgrade, GetVersions, VersionStatus, VersionSwitch};
}

/// Further messages for [`RaftActor`]. The methods of [`Raft`] send them for you.
///
/// | task | handle | message |
/// |---|---|---|
/// | start a node | [`Raft::start`], [`start_with`](Raft::start_with) | [`RaftActor::start`], [`start_with`](RaftActor::start_with) |
/// | propose commands | [`propose`](Raft::propose), [`apply`](TypedRaft::apply), [`propose_batch`](Raft::propose_batch) | [`Propose`], [`ProposeBatch`](messages::ProposeBatch) |
/// | retry safely after a crash of the client | [`open_session`](Raft::open_session), [`Session`] | [`OpenSession`], [`Propose::with_id`], [`Resolve`](sessions::Resolve), [`Cancel`](sessions::Cancel), [`CloseSession`](sessions::CloseSession) |
/// | read the state | [`read`](Raft::read), [`read_stale`](Raft::read_stale), [`read_with_time`](Raft::read_with_time), [`read_index`](Raft::read_index) | [`Read`], [`ReadIndex`](messages::ReadIndex) |
/// | receive committed commands | [`updates`](Raft::updates), [`cursors`](Raft::cursors), [`forget_cursor`](Raft::forget_cursor) | [`Subscribe`], [`GetCursors`](messages::GetCursors), [`ForgetCursor`] |
/// | see refusals and timers, catch up | [`updates`](Raft::updates), [`Updates::catch_up`] | [`Subscribe::updates`], [`Subscription::caught_up`] |
/// | run a task on the leader | [`while_leader`](Raft::while_leader) | [`WatchLeadership`] |
/// | use the types of a state machine | [`Raft::of`], [`TypedRaft`] | [`Propose::of`], [`Delivered::command_as`] |
/// | add and replace nodes | [`add`](Raft::add), [`replace`](Raft::replace) | [`Invite`](members::Invite) |
/// | change the members | [`members`](Raft::members), [`remove`](Raft::remove), [`promote`](Raft::promote), [`demote`](Raft::demote), [`change`](Raft::change), [`leave`](Raft::leave) | [`GetMembers`](members::GetMembers), [`ChangeMembership`](members::ChangeMembership), [`Leave`](members::Leave) |
/// | choose the leader | [`transfer_leadership`](Raft::transfer_leadership), [`set_priority`](Raft::set_priority) | [`TransferLeadership`](members::TransferLeadership), [`ChangeMembership::priority`](members::ChangeMembership::priority) |
/// | upgrade the state machine | [`versions`](Raft::versions), [`allow_upgrade`](Raft::allow_upgrade) | [`GetVersions`](members::GetVersions), [`AllowUpgrade`](members::AllowUpgrade) |
/// | monitor the cluster | [`report`](Raft::report), [`local_report`](Raft::local_report) | [`GetReport`](messages::GetReport) |
/// | publish labels | [`set_label`](Raft::set_label), [`watch_labels`](Raft::watch_labels), [`advertise_url`](Raft::advertise_url) | [`SetLabel`](members::SetLabel), [`WatchLabels`](members::WatchLabels), [`AdvertiseUrl`](messages::AdvertiseUrl) |
/// | monitor a node | [`status`](Raft::status), [`watch`](Raft::watch), [`health`](Raft::health), [`metrics`](Raft::metrics) | [`GetStatus`](messages::GetStatus), [`Watch`](messages::Watch), [`WatchStatus`](messages::WatchStatus), [`GetHealth`](messages::GetHealth), [`GetMetrics`](messages::GetMetrics) |
/// | take a snapshot, shorten the log | [`take_snapshot`](Raft::take_snapshot), [`shorten_log`](Raft::shorten_log) | [`TakeSnapshot`](messages::TakeSnapshot), [`ShortenLog`](messages::ShortenLog) |
/// | stop a node | [`shutdown`](Raft::shutdown), [`ended`](Raft::ended) | [`Shutdown`], [`WaitForEnd`] |
pub mod messages {
    pub use crate::api::metrics::GetMetrics;
    pub use crate::message::cursors::GetCursors;
    pub use crate::message::health::GetHealth;
    pub use crate::message::report::{AdvertiseUrl, GetReport};
    pub use crate::message::shorten_log::ShortenLog;
    pub use crate::message::watch::{StatusChanged, Watch, WatchStatus};
    pub use crate::message::{GetStatus, ProposeBatch, ReadIndex, TakeSnapshot};
}

/// The parts of a [`ClusterReport`], and other views of a node's state.
pub mod monitoring {
    pub use raft_net::{CertificateKind, CertificateValidity};

    pub use raft_core::PeerState;
    pub use raft_net::{PeerStats, RoundTrip};

    pub use crate::message::condition::{ConditionKind, MemberCondition, MemberWarning, Severity};
    pub use crate::message::error_text::ErrorText;
    pub use crate::message::health::{Health, NotReady};
    pub use crate::message::missing_leader::{MissingLeader, MissingVoter};
    pub use crate::message::report::{HistoryEvent, HistoryKind};
    pub use crate::message::report::{MemberDetails, MemberReport};
    pub use crate::message::report::{NodeResources, SubscriberReport};
    pub use crate::message::status::{FailureTolerance, UnhealthyReason};
    pub use crate::message::status::{NodeStatus, Phase, ReplicationProgress};
    pub use crate::message::warning::{HealthWarning, WarningUrgency};
    pub use crate::message::watch::NodeView;
}

/// Sessions, in which a command is applied at most once even if its client crashes.
pub mod sessions {
    pub use crate::ledger::{ProposalId, SessionId};
    pub use crate::message::{Cancel, Cancellation, CloseSession, Resolve};
}

/// The values and errors of a [`Config`].
pub mod settings {
    pub use raft_storage::StoreKind;

    #[cfg(feature = "cli")]
    pub use crate::config::args::{ConfigArgsError, PrefixedConfigArgs, SettingSource};
    pub use crate::config::check::{ConfigError, SettingValue};
}

/// The details of [`Updates`], and other ways to receive committed commands.
pub mod subscriptions {
    pub use crate::api::handle::{
        CommandReceiver, CommandSender, RecvAppliedError, RecvCommandError,
    };
    pub use crate::delivery::applied_log::{AppliedLog, GetAppliedLog};
    pub use crate::message::catch_up::CatchUpError;
    pub use crate::message::cursors::CursorStatus;
    pub use crate::message::{SnapshotReader, Subscriber};
    pub use crate::tools::logged::LogEntryData;
}

/// The targets of `make fuzz`. Not for users.
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzz {
    pub use crate::ledger::fuzz::ledger;
    pub use crate::machine::fuzz::{command, prefix};
    pub use crate::simulation::fuzz::manage;
}
