// The public items of raft_actor. See tests/api.rs.

use actix::{Actor, Addr, ArbiterHandle, Handler, Recipient};
use bytes::Bytes;
use clap::{Args, FromArgMatches};
use futures_util::Stream;
use metrics::Unit;
use raft_actor::{Amount, ApplyError, At, Birth, BytesStateMachine, Cancel, Cancellation, Capture, ChangeMembership, Changed, CloseSession, CodecError, CommandError, CommandReceiver, CommandSender, Committed, Compacted, Config, ConfigArgs, ConfigArgsError, ConfigError, Consistency, Delivered, DeliveredBatch, Ended, Event, Events, ForgetCursor, GetHealth, GetMembers, GetStatus, Health, Invite, JoinError, Leave, Logged, MemberRole, MemberStatus, Members, MembershipError, NodeEnded, NodeFailure, NodeStatus, NodeView, NotReady, OpenSession, Origin, Phase, Position, Progress, ProposalId, Propose, ProposeBatch, ProposeError, Raft, RaftActor, Read, ReadError, ReadIndex, ReadObstacle, ReadValue, Resolve, Session, SessionId, Shutdown, SnapshotError, SnapshotReader, Snapshots, StartError, StateMachine, StatusChanged, Subscribe, SubscribeError, Subscribed, Subscriber, SubscriptionEnd, TakeSnapshot, Tolerance, TransferLeadership, UnknownCause, Watch, WatchStatus, Why};
use raft_actor::metrics::{Kind, Metric};
use raft_core::{ClusterId, Incarnation, LogId, LogIndex, NodeId, PeerState, PeerStatus, Role, Term, Violation};
use raft_core::membership::{ChangeError, Configuration};
use raft_net::{ListenError, PeerStats, Refusal, TlsFileError};
use raft_storage::{MemoryDisk, OpenError, StorageError};
use serde::{Deserialize, Serialize};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch::Receiver;

// raft_actor::metrics::Kind
fn metrics_kind(x: Kind) -> Kind { match x { Kind::Counter => { Kind::Counter }, Kind::Gauge => { Kind::Gauge }, Kind::Histogram => { Kind::Histogram } } }

// raft_actor::metrics::Metric
fn metrics_metric(x: Metric) -> Metric { let Metric { name, kind, unit, labels, meaning } = x; let name: &'static str = name; let kind: Kind = kind; let unit: Unit = unit; let labels: &'static [&'static str] = labels; let meaning: &'static str = meaning; Metric { name, kind, unit, labels, meaning } }

// raft_actor::metrics::METRICS
const METRICS_METRICS: [Metric; 48] = raft_actor::metrics::METRICS;

// raft_actor::Birth
fn birth(x: Birth) -> Birth { let Birth { cluster, members } = x; let cluster: ClusterId = cluster; let members: BTreeMap<NodeId, Incarnation> = members; Birth { cluster, members } }
fn birth_decode(bytes: &[u8]) -> Option<Birth> { Birth::decode(bytes) }

// raft_actor::ConfigArgs
fn config_args(x: ConfigArgs) -> ConfigArgs { x }
fn config_args_config(this: &ConfigArgs) -> Result<Config, ConfigArgsError> { ConfigArgs::config(this) }
fn config_args_config_over(this: &ConfigArgs, defaults: impl FnOnce(Config) -> Config) -> Result<Config, ConfigArgsError> { ConfigArgs::config_over(this, defaults) }

// raft_actor::ConfigArgsError
fn config_args_error(x: ConfigArgsError) -> ConfigArgsError { match x { ConfigArgsError::Value { origin, problem } => { let origin: Origin = origin; let problem: String = problem; ConfigArgsError::Value { origin, problem } }, ConfigArgsError::Refused { origin, error } => { let origin: Origin = origin; let error: ConfigError = error; ConfigArgsError::Refused { origin, error } }, ConfigArgsError::Missing { setting } => { let setting: &'static str = setting; ConfigArgsError::Missing { setting } }, ConfigArgsError::Unreadable { origin, path, error } => { let origin: Origin = origin; let path: PathBuf = path; let error: std::io::Error = error; ConfigArgsError::Unreadable { origin, path, error } }, ConfigArgsError::Syntax { origin, problem } => { let origin: Origin = origin; let problem: String = problem; ConfigArgsError::Syntax { origin, problem } }, ConfigArgsError::Unknown { origin, key } => { let origin: Origin = origin; let key: String = key; ConfigArgsError::Unknown { origin, key } } } }

// raft_actor::Origin
fn origin(x: Origin) -> Origin { match x { Origin::Flag(a) => { let a: String = a; Origin::Flag(a) }, Origin::Variable(a) => { let a: String = a; Origin::Variable(a) }, Origin::File { path, line } => { let path: PathBuf = path; let line: usize = line; Origin::File { path, line } }, Origin::Default(a) => { let a: &'static str = a; Origin::Default(a) } } }

// raft_actor::Amount
fn amount(x: Amount) -> Amount { match x { Amount::Count(a) => { let a: u64 = a; Amount::Count(a) }, Amount::Bytes(a) => { let a: u64 = a; Amount::Bytes(a) }, Amount::Time(a) => { let a: Duration = a; Amount::Time(a) } } }

// raft_actor::ConfigError
fn config_error(x: ConfigError) -> ConfigError { match x { ConfigError::NodeIdZero => { ConfigError::NodeIdZero }, ConfigError::DuplicateId { id, first, second } => { let id: NodeId = id; let first: String = first; let second: String = second; ConfigError::DuplicateId { id, first, second } }, ConfigError::DuplicateAddress { address, first, second } => { let address: String = address; let first: NodeId = first; let second: NodeId = second; ConfigError::DuplicateAddress { address, first, second } }, ConfigError::NotListed { id, listed } => { let id: NodeId = id; let listed: Vec<NodeId> = listed; ConfigError::NotListed { id, listed } }, ConfigError::Address { id, address } => { let id: NodeId = id; let address: String = address; ConfigError::Address { id, address } }, ConfigError::OwnAddress { setting, address } => { let setting: &'static str = setting; let address: String = address; ConfigError::OwnAddress { setting, address } }, ConfigError::OwnTlsName { name } => { let name: String = name; ConfigError::OwnTlsName { name } }, ConfigError::NotSaid => { ConfigError::NotSaid }, ConfigError::IdGiven { id } => { let id: NodeId = id; ConfigError::IdGiven { id } }, ConfigError::NotBorn => { ConfigError::NotBorn }, ConfigError::Unborn { id } => { let id: NodeId = id; ConfigError::Unborn { id } }, ConfigError::NoDataDir => { ConfigError::NoDataDir }, ConfigError::OutOfRange { setting, value, min, max, why } => { let setting: &'static str = setting; let value: Amount = value; let min: Amount = min; let max: Amount = max; let why: &'static str = why; ConfigError::OutOfRange { setting, value, min, max, why } }, ConfigError::TlsIncomplete { given, missing } => { let given: &'static str = given; let missing: &'static str = missing; ConfigError::TlsIncomplete { given, missing } }, ConfigError::TlsWithinProcess { address } => { let address: String = address; ConfigError::TlsWithinProcess { address } }, ConfigError::TlsName { id, name } => { let id: NodeId = id; let name: String = name; ConfigError::TlsName { id, name } }, ConfigError::TlsNameTwice { first, second, name } => { let first: NodeId = first; let second: NodeId = second; let name: String = name; ConfigError::TlsNameTwice { first, second, name } }, ConfigError::Core(a) => { let a: raft_core::ConfigError = a; ConfigError::Core(a) } } }

// raft_actor::Config
fn config(x: Config) -> Config { x }
fn config_new(id: NodeId) -> Config { Config::new(id) }
fn config_at(address: impl Into<String>) -> Config { Config::at(address) }
fn config_id(this: &Config) -> Option<NodeId> { Config::id(this) }
fn config_peers<A: Into<String>>(this: Config, peers: impl IntoIterator<Item = (NodeId, A)>) -> Config { Config::peers::<A>(this, peers) }
fn config_data_dir(this: Config, dir: impl Into<PathBuf>) -> Config { Config::data_dir(this, dir) }
fn config_memory(this: Config, disk: MemoryDisk) -> Config { Config::memory(this, disk) }
fn config_here(this: Config) -> Config { Config::here(this) }
fn config_sync_inline(this: Config, on: bool) -> Config { Config::sync_inline(this, on) }
fn config_deliver_on(this: Config, thread: ArbiterHandle) -> Config { Config::deliver_on(this, thread) }
fn config_listen(this: Config, address: impl Into<String>) -> Config { Config::listen(this, address) }
fn config_advertise(this: Config, address: impl Into<String>) -> Config { Config::advertise(this, address) }
fn config_heartbeat_interval(this: Config, interval: Duration) -> Config { Config::heartbeat_interval(this, interval) }
fn config_election_timeout(this: Config, min: Duration, max: Duration) -> Config { Config::election_timeout(this, min, max) }
fn config_early_campaign(this: Config, on: bool) -> Config { Config::early_campaign(this, on) }
fn config_command_bytes_max(this: Config, bytes: usize) -> Config { Config::command_bytes_max(this, bytes) }
fn config_proposals_max(this: Config, count: usize, bytes: usize) -> Config { Config::proposals_max(this, count, bytes) }
fn config_propose_timeout(this: Config, timeout: Duration) -> Config { Config::propose_timeout(this, timeout) }
fn config_session_timeout(this: Config, timeout: Duration) -> Config { Config::session_timeout(this, timeout) }
fn config_snapshots(this: Config, snapshots: Snapshots) -> Config { Config::snapshots(this, snapshots) }
fn config_retention(this: Config, entries: impl Into<Option<u64>>) -> Config { Config::retention(this, entries) }
fn config_lease_reads(this: Config, max_clock_drift: impl Into<Option<Duration>>) -> Config { Config::lease_reads(this, max_clock_drift) }
fn config_unapplied_bytes_max(this: Config, bytes: usize) -> Config { Config::unapplied_bytes_max(this, bytes) }
fn config_snapshot_bytes_per_s(this: Config, bytes: impl Into<Option<u64>>) -> Config { Config::snapshot_bytes_per_s(this, bytes) }
fn config_tls(this: Config, ca: impl Into<PathBuf>, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Config { Config::tls(this, ca, cert, key) }
fn config_tls_name(this: Config, node: NodeId, name: impl Into<String>) -> Config { Config::tls_name(this, node, name) }
fn config_insecure(this: Config) -> Config { Config::insecure(this) }
fn config_own_tls_name(this: Config, name: impl Into<String>) -> Config { Config::own_tls_name(this, name) }
fn config_learner(this: Config, on: bool) -> Config { Config::learner(this, on) }
fn config_replacing(this: Config, node: NodeId) -> Config { Config::replacing(this, node) }
fn config_joins(this: Config, on: bool) -> Config { Config::joins(this, on) }
fn config_join_timeout(this: Config, timeout: Duration) -> Config { Config::join_timeout(this, timeout) }
fn config_joiner_timeout(this: Config, timeout: Duration) -> Config { Config::joiner_timeout(this, timeout) }

// raft_actor::Snapshots
fn snapshots(x: Snapshots) -> Snapshots { let Snapshots { every_entries, every_bytes, margin_entries } = x; let every_entries: u64 = every_entries; let every_bytes: u64 = every_bytes; let margin_entries: u64 = margin_entries; Snapshots { every_entries, every_bytes, margin_entries } }

// raft_actor::CodecError
fn codec_error(x: CodecError) -> CodecError { match x { CodecError::Encode(a) => { let a: String = a; CodecError::Encode(a) }, CodecError::Decode(a) => { let a: String = a; CodecError::Decode(a) } } }

// raft_actor::MembershipError
fn membership_error(x: MembershipError) -> MembershipError { match x { MembershipError::NotAMember(a) => { let a: NodeId = a; MembershipError::NotAMember(a) }, MembershipError::IdUsed(a) => { let a: NodeId = a; MembershipError::IdUsed(a) }, MembershipError::NoHealthyQuorum { voters, healthy } => { let voters: Vec<NodeId> = voters; let healthy: Vec<NodeId> = healthy; MembershipError::NoHealthyQuorum { voters, healthy } }, MembershipError::LastVoter => { MembershipError::LastVoter }, MembershipError::Alive(a) => { let a: NodeId = a; MembershipError::Alive(a) }, MembershipError::NoCandidate => { MembershipError::NoCandidate }, MembershipError::NotTransferred { to } => { let to: NodeId = to; MembershipError::NotTransferred { to } }, MembershipError::NoLeader { waited } => { let waited: Duration = waited; MembershipError::NoLeader { waited } }, MembershipError::TimedOut { waited } => { let waited: Duration = waited; MembershipError::TimedOut { waited } }, MembershipError::Unreachable { address, why } => { let address: String = address; let why: String = why; MembershipError::Unreachable { address, why } }, MembershipError::Refused(a) => { let a: Box<Refusal> = a; MembershipError::Refused(a) }, MembershipError::Busy => { MembershipError::Busy }, MembershipError::Malformed => { MembershipError::Malformed }, MembershipError::NodeEnded => { MembershipError::NodeEnded }, MembershipError::Failed(a) => { let a: NodeFailure = a; MembershipError::Failed(a) }, MembershipError::Change(a) => { let a: ChangeError = a; MembershipError::Change(a) } } }

// raft_actor::NodeFailure
fn node_failure(x: NodeFailure) -> NodeFailure { match x { NodeFailure::Storage(a) => { let a: String = a; NodeFailure::Storage(a) }, NodeFailure::Violation(a) => { let a: Violation = a; NodeFailure::Violation(a) }, NodeFailure::Refused { peer, refusal } => { let peer: NodeId = peer; let refusal: Box<Refusal> = refusal; NodeFailure::Refused { peer, refusal } }, NodeFailure::LostAcknowledged { peer, refusal } => { let peer: NodeId = peer; let refusal: Box<Refusal> = refusal; NodeFailure::LostAcknowledged { peer, refusal } }, NodeFailure::OldCopy { newer } => { let newer: NodeId = newer; NodeFailure::OldCopy { newer } }, NodeFailure::Removed { cluster } => { let cluster: Option<ClusterId> = cluster; NodeFailure::Removed { cluster } }, NodeFailure::NotAsked(a) => { let a: &'static str = a; NodeFailure::NotAsked(a) }, NodeFailure::PartStopped(a) => { let a: &'static str = a; NodeFailure::PartStopped(a) }, NodeFailure::Random(a) => { let a: String = a; NodeFailure::Random(a) }, NodeFailure::Config(a) => { let a: raft_core::ConfigError = a; NodeFailure::Config(a) }, NodeFailure::OtherBirth { cluster } => { let cluster: ClusterId = cluster; NodeFailure::OtherBirth { cluster } }, NodeFailure::StateMachineBusy(a) => { let a: Duration = a; NodeFailure::StateMachineBusy(a) }, NodeFailure::CloseTimedOut(a) => { let a: Duration = a; NodeFailure::CloseTimedOut(a) }, NodeFailure::Birth(a) => { let a: LogIndex = a; NodeFailure::Birth(a) }, NodeFailure::StateMachinePanicked { index, message } => { let index: LogIndex = index; let message: String = message; NodeFailure::StateMachinePanicked { index, message } }, NodeFailure::StateMachine { index, message } => { let index: LogIndex = index; let message: String = message; NodeFailure::StateMachine { index, message } }, NodeFailure::Diverged { index, own, majority } => { let index: LogIndex = index; let own: u128 = own; let majority: u128 = majority; NodeFailure::Diverged { index, own, majority } } } }

// raft_actor::ProposeError
fn propose_error(x: ProposeError) -> ProposeError { match x { ProposeError::TooLarge { len, max } => { let len: usize = len; let max: usize = max; ProposeError::TooLarge { len, max } }, ProposeError::Busy => { ProposeError::Busy }, ProposeError::NoLeader { waited } => { let waited: Duration = waited; ProposeError::NoLeader { waited } }, ProposeError::Superseded => { ProposeError::Superseded }, ProposeError::ShuttingDown => { ProposeError::ShuttingDown }, ProposeError::Failed(a) => { let a: NodeFailure = a; ProposeError::Failed(a) }, ProposeError::Refused { index, term, reason } => { let index: LogIndex = index; let term: Term = term; let reason: ApplyError = reason; ProposeError::Refused { index, term, reason } }, ProposeError::Cancelled => { ProposeError::Cancelled }, ProposeError::SessionExpired(a) => { let a: SessionId = a; ProposeError::SessionExpired(a) }, ProposeError::BeyondWindow(a) => { let a: ProposalId = a; ProposeError::BeyondWindow(a) }, ProposeError::Done(a) => { let a: ProposalId = a; ProposeError::Done(a) }, ProposeError::ResponseForgotten { index, term } => { let index: LogIndex = index; let term: Term = term; ProposeError::ResponseForgotten { index, term } }, ProposeError::TooManySessions => { ProposeError::TooManySessions }, ProposeError::SequenceZero => { ProposeError::SequenceZero }, ProposeError::Malformed => { ProposeError::Malformed }, ProposeError::Unknown { cause, id } => { let cause: UnknownCause = cause; let id: Option<ProposalId> = id; ProposeError::Unknown { cause, id } } } }
fn propose_error_is_certainly_not_applied(this: &ProposeError) -> bool { ProposeError::is_certainly_not_applied(this) }

// raft_actor::ReadError
fn read_error(x: ReadError) -> ReadError { match x { ReadError::TimedOut { waited, why } => { let waited: Duration = waited; let why: ReadObstacle = why; ReadError::TimedOut { waited, why } }, ReadError::Busy => { ReadError::Busy }, ReadError::NoSuchMachine => { ReadError::NoSuchMachine }, ReadError::Panicked(a) => { let a: String = a; ReadError::Panicked(a) }, ReadError::NodeEnded => { ReadError::NodeEnded }, ReadError::Failed(a) => { let a: NodeFailure = a; ReadError::Failed(a) } } }

// raft_actor::ReadObstacle
fn read_obstacle(x: ReadObstacle) -> ReadObstacle { match x { ReadObstacle::NoLeader => { ReadObstacle::NoLeader }, ReadObstacle::NotConfirmed => { ReadObstacle::NotConfirmed }, ReadObstacle::Behind => { ReadObstacle::Behind } } }

// raft_actor::SnapshotError
fn snapshot_error(x: SnapshotError) -> SnapshotError { match x { SnapshotError::NothingNew => { SnapshotError::NothingNew }, SnapshotError::UnderWay => { SnapshotError::UnderWay }, SnapshotError::Write(a) => { let a: String = a; SnapshotError::Write(a) }, SnapshotError::NodeEnded => { SnapshotError::NodeEnded } } }

// raft_actor::StartError
fn start_error(x: StartError) -> StartError { match x { StartError::NoSystem => { StartError::NoSystem }, StartError::System(a) => { let a: std::io::Error = a; StartError::System(a) }, StartError::Config(a) => { let a: ConfigError = a; StartError::Config(a) }, StartError::Open(a) => { let a: Box<OpenError> = a; StartError::Open(a) }, StartError::Listen(a) => { let a: ListenError = a; StartError::Listen(a) }, StartError::Tls(a) => { let a: TlsFileError = a; StartError::Tls(a) }, StartError::Insecure { address } => { let address: SocketAddr = address; StartError::Insecure { address } }, StartError::Node(a) => { let a: NodeFailure = a; StartError::Node(a) }, StartError::Join(a) => { let a: JoinError = a; StartError::Join(a) }, StartError::OtherPeers { stored, listed } => { let stored: Vec<NodeId> = stored; let listed: Vec<NodeId> = listed; StartError::OtherPeers { stored, listed } }, StartError::Departed { node } => { let node: Option<NodeId> = node; StartError::Departed { node } }, StartError::Restore { last, why } => { let last: LogId = last; let why: String = why; StartError::Restore { last, why } }, StartError::OwnDisk(a) => { let a: String = a; StartError::OwnDisk(a) } } }

// raft_actor::SubscribeError
fn subscribe_error(x: SubscribeError) -> SubscribeError { match x { SubscribeError::IndexZero => { SubscribeError::IndexZero }, SubscribeError::Compacted { first } => { let first: LogIndex = first; SubscribeError::Compacted { first } }, SubscribeError::CursorInUse(a) => { let a: String = a; SubscribeError::CursorInUse(a) }, SubscribeError::Cursor { name, why } => { let name: String = name; let why: String = why; SubscribeError::Cursor { name, why } }, SubscribeError::NodeEnded => { SubscribeError::NodeEnded } } }

// raft_actor::UnknownCause
fn unknown_cause(x: UnknownCause) -> UnknownCause { match x { UnknownCause::TimedOut => { UnknownCause::TimedOut }, UnknownCause::ConnectionLost(a) => { let a: NodeId = a; UnknownCause::ConnectionLost(a) }, UnknownCause::LeaderUnsure(a) => { let a: NodeId = a; UnknownCause::LeaderUnsure(a) }, UnknownCause::NodeEnded => { UnknownCause::NodeEnded }, UnknownCause::OtherCopy => { UnknownCause::OtherCopy }, UnknownCause::Compacted => { UnknownCause::Compacted } } }

// raft_actor::RaftActor
fn raft_actor(x: RaftActor) -> RaftActor { x }
async fn raft_actor_lead(config: Config) -> Result<Addr<RaftActor>, StartError> { RaftActor::lead(config).await }
async fn raft_actor_lead_with(config: Config, machine: impl BytesStateMachine) -> Result<Addr<RaftActor>, StartError> { RaftActor::lead_with(config, machine).await }
async fn raft_actor_join<A: Into<String>>(config: Config, addresses: impl IntoIterator<Item = A>) -> Result<Addr<RaftActor>, StartError> { RaftActor::join::<A>(config, addresses).await }
async fn raft_actor_join_with<A: Into<String>>(config: Config, addresses: impl IntoIterator<Item = A>, machine: impl BytesStateMachine) -> Result<Addr<RaftActor>, StartError> { RaftActor::join_with::<A>(config, addresses, machine).await }
fn raft_actor_spawn(config: Config) -> Result<Addr<RaftActor>, StartError> { RaftActor::spawn(config) }
fn raft_actor_spawn_with(config: Config, machine: impl BytesStateMachine) -> Result<Addr<RaftActor>, StartError> { RaftActor::spawn_with(config, machine) }

// raft_actor::CommandError
fn command_error(x: CommandError) -> CommandError { match x { CommandError::Propose(a) => { let a: ProposeError = a; CommandError::Propose(a) }, CommandError::Codec(a) => { let a: CodecError = a; CommandError::Codec(a) } } }

// raft_actor::CommandReceiver
fn command_receiver(x: CommandReceiver) -> CommandReceiver { x }
async fn command_receiver_recv(this: &mut CommandReceiver) -> Result<Delivered, SubscriptionEnd> { CommandReceiver::recv(this).await }

// raft_actor::CommandSender
fn command_sender(x: CommandSender) -> CommandSender { x }
async fn command_sender_send(this: &CommandSender, command: impl Into<Bytes>) -> Result<(), ProposeError> { CommandSender::send(this, command).await }

// raft_actor::Event
fn event(x: Event) -> Event { match x { Event::Delivered(a) => { let a: Delivered = a; Event::Delivered(a) }, Event::Snapshot(a) => { let a: SnapshotReader = a; Event::Snapshot(a) }, Event::Gap { from, first } => { let from: LogIndex = from; let first: LogIndex = first; Event::Gap { from, first } } } }

// raft_actor::Events
fn events(x: Events) -> Events { x }
fn events_first(this: &Events) -> LogIndex { Events::first(this) }
async fn events_recv(this: &mut Events) -> Result<Event, SubscriptionEnd> { Events::recv(this).await }
async fn events_close(this: Events) { Events::close(this).await }

// raft_actor::NodeEnded
fn node_ended(x: NodeEnded) -> NodeEnded { let NodeEnded = x; NodeEnded }

// raft_actor::Position
fn position(x: Position) -> Position { match x { Position::Start => { Position::Start }, Position::Index(a) => { let a: LogIndex = a; Position::Index(a) }, Position::Now => { Position::Now }, Position::Cursor(a) => { let a: String = a; Position::Cursor(a) } } }

// raft_actor::Raft
fn raft(x: Raft) -> Raft { x }
async fn raft_add(this: &Raft, address: impl Into<String>) -> Result<NodeId, MembershipError> { Raft::add(this, address).await }
async fn raft_add_learner(this: &Raft, address: impl Into<String>) -> Result<NodeId, MembershipError> { Raft::add_learner(this, address).await }
async fn raft_invite(this: &Raft, invite: Invite) -> Result<NodeId, MembershipError> { Raft::invite(this, invite).await }
async fn raft_replace(this: &Raft, old: NodeId, address: impl Into<String>) -> Result<NodeId, MembershipError> { Raft::replace(this, old, address).await }
async fn raft_remove(this: &Raft, node: NodeId) -> Result<Changed, MembershipError> { Raft::remove(this, node).await }
async fn raft_promote(this: &Raft, node: NodeId) -> Result<Changed, MembershipError> { Raft::promote(this, node).await }
async fn raft_demote(this: &Raft, node: NodeId) -> Result<Changed, MembershipError> { Raft::demote(this, node).await }
async fn raft_set_priority(this: &Raft, node: NodeId, priority: u32) -> Result<Changed, MembershipError> { Raft::set_priority(this, node, priority).await }
async fn raft_change(this: &Raft, change: ChangeMembership) -> Result<Changed, MembershipError> { Raft::change(this, change).await }
async fn raft_transfer_leadership(this: &Raft, to: impl Into<Option<NodeId>>) -> Result<NodeId, MembershipError> { Raft::transfer_leadership(this, to).await }
async fn raft_leave(this: &Raft) -> Result<(), MembershipError> { Raft::leave(this).await }
async fn raft_members(this: &Raft) -> Result<Members, MembershipError> { Raft::members(this).await }
async fn raft_start(config: Config) -> Result<Raft, StartError> { Raft::start(config).await }
async fn raft_start_with(config: Config, machine: impl BytesStateMachine) -> Result<Raft, StartError> { Raft::start_with(config, machine).await }
async fn raft_lead(config: Config) -> Result<Raft, StartError> { Raft::lead(config).await }
async fn raft_lead_with(config: Config, machine: impl BytesStateMachine) -> Result<Raft, StartError> { Raft::lead_with(config, machine).await }
async fn raft_join<A: Into<String>>(config: Config, addresses: impl IntoIterator<Item = A>) -> Result<Raft, StartError> { Raft::join::<A>(config, addresses).await }
async fn raft_join_with<A: Into<String>>(config: Config, addresses: impl IntoIterator<Item = A>, machine: impl BytesStateMachine) -> Result<Raft, StartError> { Raft::join_with::<A>(config, addresses, machine).await }
fn raft_addr(this: &Raft) -> &Addr<RaftActor> { Raft::addr(this) }
async fn raft_propose(this: &Raft, command: impl Into<Propose>) -> Result<Committed, ProposeError> { Raft::propose(this, command).await }
async fn raft_apply<M: StateMachine>(this: &Raft, command: &M::Command) -> Result<M::Response, CommandError> { Raft::apply::<M>(this, command).await }
async fn raft_propose_batch<P: Into<Propose>>(this: &Raft, commands: impl IntoIterator<Item = P>) -> Vec<Result<Committed, ProposeError>> { Raft::propose_batch::<P>(this, commands).await }
async fn raft_open_session(this: &Raft, open: OpenSession) -> Result<Session, ProposeError> { Raft::open_session(this, open).await }
fn raft_resume_session(this: &Raft, id: SessionId, low: u64) -> Session { Raft::resume_session(this, id, low) }
async fn raft_close_session(this: &Raft, id: SessionId) -> Result<(), ProposeError> { Raft::close_session(this, id).await }
async fn raft_cancel(this: &Raft, id: ProposalId) -> Result<Cancellation, ProposeError> { Raft::cancel(this, id).await }
async fn raft_resolve(this: &Raft, id: ProposalId) -> Result<Option<Committed>, ProposeError> { Raft::resolve(this, id).await }
async fn raft_read<S: 'static, R: Send + 'static>(this: &Raft, read: impl FnOnce(&S) -> R + Send + 'static) -> Result<ReadValue<R>, ReadError> { Raft::read::<S, R>(this, read).await }
async fn raft_read_stale<S: 'static, R: Send + 'static>(this: &Raft, read: impl FnOnce(&S) -> R + Send + 'static) -> Result<ReadValue<R>, ReadError> { Raft::read_stale::<S, R>(this, read).await }
async fn raft_read_index(this: &Raft) -> Result<LogIndex, ReadError> { Raft::read_index(this).await }
async fn raft_subscribe(this: &Raft, from: Position) -> Result<Events, SubscribeError> { Raft::subscribe(this, from).await }
async fn raft_channels(this: &Raft, from: Position) -> Result<(CommandSender, CommandReceiver), SubscribeError> { Raft::channels(this, from).await }
async fn raft_forget_cursor(this: &Raft, name: impl Into<String>) -> Result<(), SubscribeError> { Raft::forget_cursor(this, name).await }
async fn raft_status(this: &Raft) -> Result<NodeStatus, NodeEnded> { Raft::status(this).await }
async fn raft_health(this: &Raft) -> Result<Health, NodeEnded> { Raft::health(this).await }
async fn raft_watch(this: &Raft) -> Result<Receiver<NodeView>, NodeEnded> { Raft::watch(this).await }
async fn raft_take_snapshot(this: &Raft) -> Result<LogId, SnapshotError> { Raft::take_snapshot(this).await }
async fn raft_shutdown(this: &Raft) -> Result<(), NodeFailure> { Raft::shutdown(this).await }
async fn raft_ended(this: &Raft) -> Result<(), NodeFailure> { Raft::ended(this).await }

// raft_actor::Session
fn session(x: Session) -> Session { x }
fn session_id(this: &Session) -> SessionId { Session::id(this) }
fn session_low(this: &Session) -> u64 { Session::low(this) }
fn session_outstanding(this: &Session) -> Vec<u64> { Session::outstanding(this) }
fn session_reserve(this: &Session) -> u64 { Session::reserve(this) }
async fn session_propose(this: &Session, command: impl Into<Propose>) -> Result<Committed, ProposeError> { Session::propose(this, command).await }
async fn session_propose_as(this: &Session, sequence: u64, command: impl Into<Propose>) -> Result<Committed, ProposeError> { Session::propose_as(this, sequence, command).await }
async fn session_apply<M: StateMachine>(this: &Session, command: &M::Command) -> Result<M::Response, CommandError> { Session::apply::<M>(this, command).await }
async fn session_resolve(this: &Session, sequence: u64) -> Result<Option<Committed>, ProposeError> { Session::resolve(this, sequence).await }
async fn session_cancel(this: &Session, sequence: u64) -> Result<Cancellation, ProposeError> { Session::cancel(this, sequence).await }
async fn session_close(this: Session) -> Result<(), ProposeError> { Session::close(this).await }

// raft_actor::GetHealth
fn get_health(x: GetHealth) -> GetHealth { let GetHealth = x; GetHealth }
fn get_health_result(x: <GetHealth as actix::Message>::Result) -> Health { x }

// raft_actor::Health
fn health(x: Health) -> Health { let Health { live, ready, leader, why } = x; let live: bool = live; let ready: bool = ready; let leader: Option<NodeId> = leader; let why: Option<NotReady> = why; Health { live, ready, leader, why } }

// raft_actor::NotReady
fn not_ready(x: NotReady) -> NotReady { match x { NotReady::Forming { waiting_for } => { let waiting_for: Vec<NodeId> = waiting_for; NotReady::Forming { waiting_for } }, NotReady::NoLeader => { NotReady::NoLeader }, NotReady::Lagging { unapplied } => { let unapplied: u64 = unapplied; NotReady::Lagging { unapplied } }, NotReady::Leaving => { NotReady::Leaving }, NotReady::ShuttingDown => { NotReady::ShuttingDown }, NotReady::Failed(a) => { let a: NodeFailure = a; NotReady::Failed(a) } } }

// raft_actor::JoinError
fn join_error(x: JoinError) -> JoinError { match x { JoinError::Refused { address, refusal } => { let address: String = address; let refusal: Box<Refusal> = refusal; JoinError::Refused { address, refusal } }, JoinError::TimedOut { waited, asked } => { let waited: Duration = waited; let asked: Vec<(String, String)> = asked; JoinError::TimedOut { waited, asked } }, JoinError::OtherCluster { address, ours } => { let address: String = address; let ours: ClusterId = ours; JoinError::OtherCluster { address, ours } }, JoinError::Expected { from, node, cluster } => { let from: NodeId = from; let node: NodeId = node; let cluster: ClusterId = cluster; JoinError::Expected { from, node, cluster } }, JoinError::Malformed { address, what } => { let address: String = address; let what: String = what; JoinError::Malformed { address, what } } } }

// raft_actor::ProposalId
fn proposal_id(x: ProposalId) -> ProposalId { let ProposalId { session, sequence } = x; let session: SessionId = session; let sequence: u64 = sequence; ProposalId { session, sequence } }

// raft_actor::SessionId
fn session_id_2(x: SessionId) -> SessionId { let SessionId(a) = x; let a: u64 = a; SessionId(a) }

// raft_actor::Logged
fn logged(x: Logged) -> Logged { match x { Logged::Command { id, command } => { let id: Option<ProposalId> = id; let command: Bytes = command; Logged::Command { id, command } }, Logged::OpenSession { timeout_ms } => { let timeout_ms: u64 = timeout_ms; Logged::OpenSession { timeout_ms } }, Logged::CloseSession(a) => { let a: SessionId = a; Logged::CloseSession(a) }, Logged::Cancel(a) => { let a: ProposalId = a; Logged::Cancel(a) } } }
fn logged_decode(data: &Bytes) -> Option<(u64, Logged)> { Logged::decode(data) }

// raft_actor::ApplyError
fn apply_error(x: ApplyError) -> ApplyError { x }
fn apply_error_new(reason: impl Into<String>) -> ApplyError { ApplyError::new(reason) }
fn apply_error_reason(this: &ApplyError) -> &str { ApplyError::reason(this) }

// raft_actor::At
fn at(x: At) -> At { let At { index, term, log_time_ms } = x; let index: LogIndex = index; let term: Term = term; let log_time_ms: u64 = log_time_ms; At { index, term, log_time_ms } }

// raft_actor::BytesStateMachine
fn bytes_state_machine() { struct Own; impl BytesStateMachine for Own { fn apply(&mut self, _: At, _: &Bytes) -> Result<Bytes, ApplyError> { panic!() } fn snapshot(&self) -> Capture { panic!() } fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> { panic!() } fn has_own_disk(&self) -> bool { panic!() } fn kept(&mut self) -> std::io::Result<Option<Bytes>> { panic!() } fn keep(&mut self, _: LogIndex, _: &[u8]) -> std::io::Result<()> { panic!() } } fn is<T: BytesStateMachine>(_: T) {} is(Own); }

// raft_actor::Capture
fn capture(x: Capture) -> Box<dyn FnOnce(&mut dyn std::io::Write) -> std::io::Result<()> + Send> { x }

// raft_actor::StateMachine
fn state_machine() { struct Own; impl StateMachine for Own { type Command = u64; type Response = u64; fn apply(&mut self, _: At, _: Self::Command) -> Result<Self::Response, ApplyError> { panic!() } fn snapshot(&self) -> Capture { panic!() } fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> { panic!() } fn kept(&mut self) -> std::io::Result<Option<Bytes>> { panic!() } fn keep(&mut self, _: LogIndex, _: &[u8]) -> std::io::Result<()> { panic!() } fn has_own_disk(&self) -> bool { panic!() } } fn is<T: StateMachine>(_: T) {} is(Own); }

// raft_actor::capture
fn capture_2<T: Serialize + Send + 'static>(value: T) -> Capture { raft_actor::capture::<T>(value) }

// raft_actor::restored
fn restored<T: DeserializeOwned>(from: &mut dyn std::io::Read) -> std::io::Result<T> { raft_actor::restored::<T>(from) }

// raft_actor::Cancel
fn cancel(x: Cancel) -> Cancel { let Cancel(a) = x; let a: ProposalId = a; Cancel(a) }
fn cancel_result(x: <Cancel as actix::Message>::Result) -> Result<Cancellation, ProposeError> { x }

// raft_actor::Cancellation
fn cancellation(x: Cancellation) -> Cancellation { match x { Cancellation::Cancelled => { Cancellation::Cancelled }, Cancellation::Applied(a) => { let a: Committed = a; Cancellation::Applied(a) } } }

// raft_actor::ChangeMembership
fn change_membership(x: ChangeMembership) -> ChangeMembership { x }
fn change_membership_new() -> ChangeMembership { ChangeMembership::new() }
fn change_membership_remove(this: ChangeMembership, node: NodeId) -> ChangeMembership { ChangeMembership::remove(this, node) }
fn change_membership_promote(this: ChangeMembership, node: NodeId) -> ChangeMembership { ChangeMembership::promote(this, node) }
fn change_membership_demote(this: ChangeMembership, node: NodeId) -> ChangeMembership { ChangeMembership::demote(this, node) }
fn change_membership_priority(this: ChangeMembership, node: NodeId, priority: u32) -> ChangeMembership { ChangeMembership::priority(this, node, priority) }
fn change_membership_forced(this: ChangeMembership) -> ChangeMembership { ChangeMembership::forced(this) }
fn change_membership_timeout(this: ChangeMembership, timeout: Duration) -> ChangeMembership { ChangeMembership::timeout(this, timeout) }
fn change_membership_result(x: <ChangeMembership as actix::Message>::Result) -> Result<Changed, MembershipError> { x }

// raft_actor::Changed
fn changed(x: Changed) -> Changed { let Changed { index, configuration, catching_up } = x; let index: Option<LogIndex> = index; let configuration: Configuration = configuration; let catching_up: Vec<NodeId> = catching_up; Changed { index, configuration, catching_up } }

// raft_actor::CloseSession
fn close_session(x: CloseSession) -> CloseSession { let CloseSession(a) = x; let a: SessionId = a; CloseSession(a) }
fn close_session_result(x: <CloseSession as actix::Message>::Result) -> Result<(), ProposeError> { x }

// raft_actor::Committed
fn committed(x: Committed) -> Committed { let Committed { index, term, response } = x; let index: LogIndex = index; let term: Term = term; let response: Bytes = response; Committed { index, term, response } }
fn committed_response_as<R: DeserializeOwned>(this: &Committed) -> Result<R, CodecError> { Committed::response_as::<R>(this) }

// raft_actor::Compacted
fn compacted(x: Compacted) -> Compacted { match x { Compacted::Snapshot(a) => { let a: SnapshotReader = a; Compacted::Snapshot(a) }, Compacted::Gap { from, first } => { let from: LogIndex = from; let first: LogIndex = first; Compacted::Gap { from, first } } } }
fn compacted_result(x: <Compacted as actix::Message>::Result) -> () { x }

// raft_actor::Consistency
fn consistency(x: Consistency) -> Consistency { match x { Consistency::Linearizable => { Consistency::Linearizable }, Consistency::Stale => { Consistency::Stale } } }

// raft_actor::Delivered
fn delivered(x: Delivered) -> Delivered { let Delivered { index, term, replay, command } = x; let index: LogIndex = index; let term: Term = term; let replay: bool = replay; let command: Bytes = command; Delivered { index, term, replay, command } }
fn delivered_result(x: <Delivered as actix::Message>::Result) -> () { x }

// raft_actor::DeliveredBatch
fn delivered_batch(x: DeliveredBatch) -> DeliveredBatch { let DeliveredBatch(a) = x; let a: Arc<Vec<Delivered>> = a; DeliveredBatch(a) }
fn delivered_batch_result(x: <DeliveredBatch as actix::Message>::Result) -> () { x }

// raft_actor::Ended
fn ended(x: Ended) -> Ended { let Ended = x; Ended }
fn ended_result(x: <Ended as actix::Message>::Result) -> Result<(), NodeFailure> { x }

// raft_actor::ForgetCursor
fn forget_cursor(x: ForgetCursor) -> ForgetCursor { let ForgetCursor(a) = x; let a: String = a; ForgetCursor(a) }
fn forget_cursor_result(x: <ForgetCursor as actix::Message>::Result) -> Result<(), SubscribeError> { x }

// raft_actor::GetMembers
fn get_members(x: GetMembers) -> GetMembers { let GetMembers = x; GetMembers }
fn get_members_result(x: <GetMembers as actix::Message>::Result) -> Result<Members, MembershipError> { x }

// raft_actor::GetStatus
fn get_status(x: GetStatus) -> GetStatus { let GetStatus = x; GetStatus }
fn get_status_result(x: <GetStatus as actix::Message>::Result) -> NodeStatus { x }

// raft_actor::Invite
fn invite(x: Invite) -> Invite { x }
fn invite_new(address: impl Into<String>) -> Invite { Invite::new(address) }
fn invite_learner(this: Invite, on: bool) -> Invite { Invite::learner(this, on) }
fn invite_replacing(this: Invite, node: NodeId) -> Invite { Invite::replacing(this, node) }
fn invite_timeout(this: Invite, timeout: Duration) -> Invite { Invite::timeout(this, timeout) }
fn invite_result(x: <Invite as actix::Message>::Result) -> Result<NodeId, MembershipError> { x }

// raft_actor::Leave
fn leave(x: Leave) -> Leave { let Leave { timeout } = x; let timeout: Option<Duration> = timeout; Leave { timeout } }
fn leave_result(x: <Leave as actix::Message>::Result) -> Result<(), MembershipError> { x }

// raft_actor::OpenSession
fn open_session(x: OpenSession) -> OpenSession { x }
fn open_session_new() -> OpenSession { OpenSession::new() }
fn open_session_expires_after(this: OpenSession, timeout: Duration) -> OpenSession { OpenSession::expires_after(this, timeout) }
fn open_session_result(x: <OpenSession as actix::Message>::Result) -> Result<SessionId, ProposeError> { x }

// raft_actor::Propose
fn propose(x: Propose) -> Propose { x }
fn propose_new(command: impl Into<Bytes>) -> Propose { Propose::new(command) }
fn propose_of<C: Serialize>(command: &C) -> Result<Propose, CodecError> { Propose::of::<C>(command) }
fn propose_timeout(this: Propose, timeout: Duration) -> Propose { Propose::timeout(this, timeout) }
fn propose_with_id(this: Propose, id: ProposalId) -> Propose { Propose::with_id(this, id) }
fn propose_done_below(this: Propose, sequence: u64) -> Propose { Propose::done_below(this, sequence) }
fn propose_without_session(this: Propose) -> Propose { Propose::without_session(this) }
fn propose_result(x: <Propose as actix::Message>::Result) -> Result<Committed, ProposeError> { x }

// raft_actor::ProposeBatch
fn propose_batch(x: ProposeBatch) -> ProposeBatch { let ProposeBatch(a) = x; let a: Vec<Propose> = a; ProposeBatch(a) }
fn propose_batch_result(x: <ProposeBatch as actix::Message>::Result) -> Vec<Result<Committed, ProposeError>> { x }

// raft_actor::Read
fn read<S, R>(x: Read<S, R>) -> Read<S, R> { x }
fn read_new<S: 'static, R: Send + 'static>(read: impl FnOnce(&S) -> R + Send + 'static) -> Read<S, R> { <Read<S, R>>::new(read) }
fn read_consistency<S: 'static, R: Send + 'static>(this: Read<S, R>, consistency: Consistency) -> Read<S, R> { <Read<S, R>>::consistency(this, consistency) }
fn read_timeout<S: 'static, R: Send + 'static>(this: Read<S, R>, timeout: Duration) -> Read<S, R> { <Read<S, R>>::timeout(this, timeout) }
fn read_result<S: 'static, R: Send + 'static>(x: <Read<S, R> as actix::Message>::Result) -> Result<ReadValue<R>, ReadError> { x }

// raft_actor::ReadIndex
fn read_index(x: ReadIndex) -> ReadIndex { x }
fn read_index_new() -> ReadIndex { ReadIndex::new() }
fn read_index_consistency(this: ReadIndex, consistency: Consistency) -> ReadIndex { ReadIndex::consistency(this, consistency) }
fn read_index_timeout(this: ReadIndex, timeout: Duration) -> ReadIndex { ReadIndex::timeout(this, timeout) }
fn read_index_result(x: <ReadIndex as actix::Message>::Result) -> Result<LogIndex, ReadError> { x }

// raft_actor::ReadValue
fn read_value<R>(x: ReadValue<R>) -> ReadValue<R> { let ReadValue { value, index } = x; let value: R = value; let index: LogIndex = index; ReadValue { value, index } }

// raft_actor::Resolve
fn resolve(x: Resolve) -> Resolve { let Resolve(a) = x; let a: ProposalId = a; Resolve(a) }
fn resolve_result(x: <Resolve as actix::Message>::Result) -> Result<Option<Committed>, ProposeError> { x }

// raft_actor::Shutdown
fn shutdown(x: Shutdown) -> Shutdown { let Shutdown = x; Shutdown }
fn shutdown_result(x: <Shutdown as actix::Message>::Result) -> Result<(), NodeFailure> { x }

// raft_actor::SnapshotReader
fn snapshot_reader(x: SnapshotReader) -> SnapshotReader { x }
fn snapshot_reader_last(this: &SnapshotReader) -> LogId { SnapshotReader::last(this) }

// raft_actor::Subscribe
fn subscribe(x: Subscribe) -> Subscribe { x }
fn subscribe_from_start(to: impl Into<Subscriber>) -> Subscribe { Subscribe::from_start(to) }
fn subscribe_from_index(index: LogIndex, to: impl Into<Subscriber>) -> Subscribe { Subscribe::from_index(index, to) }
fn subscribe_from_now(to: impl Into<Subscriber>) -> Subscribe { Subscribe::from_now(to) }
fn subscribe_from_cursor(name: impl Into<String>, to: impl Into<Subscriber>) -> Subscribe { Subscribe::from_cursor(name, to) }
fn subscribe_or_compacted(this: Subscribe, to: Recipient<Compacted>) -> Subscribe { Subscribe::or_compacted(this, to) }
fn subscribe_result(x: <Subscribe as actix::Message>::Result) -> Result<Subscribed, SubscribeError> { x }

// raft_actor::Subscribed
fn subscribed(x: Subscribed) { let Subscribed { next, .. } = x; let _: LogIndex = next; }
fn subscribed_cancel(this: &Subscribed) { Subscribed::cancel(this) }
async fn subscribed_ended(this: &Subscribed) -> SubscriptionEnd { Subscribed::ended(this).await }

// raft_actor::Subscriber
fn subscriber(x: Subscriber) -> Subscriber { match x { Subscriber::Single(a) => { let a: Recipient<Delivered> = a; Subscriber::Single(a) }, Subscriber::Batched(a) => { let a: Recipient<DeliveredBatch> = a; Subscriber::Batched(a) } } }

// raft_actor::SubscriptionEnd
fn subscription_end(x: SubscriptionEnd) -> SubscriptionEnd { match x { SubscriptionEnd::SubscriberGone => { SubscriptionEnd::SubscriberGone }, SubscriptionEnd::Cancelled => { SubscriptionEnd::Cancelled }, SubscriptionEnd::Compacted { first } => { let first: LogIndex = first; SubscriptionEnd::Compacted { first } }, SubscriptionEnd::NodeEnded => { SubscriptionEnd::NodeEnded } } }

// raft_actor::TakeSnapshot
fn take_snapshot(x: TakeSnapshot) -> TakeSnapshot { let TakeSnapshot = x; TakeSnapshot }
fn take_snapshot_result(x: <TakeSnapshot as actix::Message>::Result) -> Result<LogId, SnapshotError> { x }

// raft_actor::TransferLeadership
fn transfer_leadership(x: TransferLeadership) -> TransferLeadership { let TransferLeadership { to } = x; let to: Option<NodeId> = to; TransferLeadership { to } }
fn transfer_leadership_result(x: <TransferLeadership as actix::Message>::Result) -> Result<NodeId, MembershipError> { x }

// raft_actor::MemberRole
fn member_role(x: MemberRole) -> MemberRole { match x { MemberRole::Voter => { MemberRole::Voter }, MemberRole::Learner => { MemberRole::Learner }, MemberRole::Joining { rounds } => { let rounds: u32 = rounds; MemberRole::Joining { rounds } }, MemberRole::Leaving => { MemberRole::Leaving } } }

// raft_actor::MemberStatus
fn member_status(x: MemberStatus) -> MemberStatus { let MemberStatus { id, address, connected, queue, role, priority, incarnation, healthy, progress } = x; let id: NodeId = id; let address: String = address; let connected: bool = connected; let queue: Option<PeerStats> = queue; let role: Option<MemberRole> = role; let priority: u32 = priority; let incarnation: Option<Incarnation> = incarnation; let healthy: Option<bool> = healthy; let progress: Option<Progress> = progress; MemberStatus { id, address, connected, queue, role, priority, incarnation, healthy, progress } }

// raft_actor::Members
fn members(x: Members) -> Members { let Members { leader, term, index, committed, joint, members, tolerance } = x; let leader: NodeId = leader; let term: Term = term; let index: LogIndex = index; let committed: bool = committed; let joint: bool = joint; let members: Vec<MemberStatus> = members; let tolerance: Option<Tolerance> = tolerance; Members { leader, term, index, committed, joint, members, tolerance } }

// raft_actor::NodeStatus
fn node_status(x: NodeStatus) -> NodeStatus { let NodeStatus { id, incarnation, cluster, phase, role, term, leader, commit, applied, unapplied, durable, last, log_start, snapshot, configuration, members, tolerance, proposals_waiting } = x; let id: NodeId = id; let incarnation: Incarnation = incarnation; let cluster: Option<ClusterId> = cluster; let phase: Phase = phase; let role: Role = role; let term: Term = term; let leader: Option<NodeId> = leader; let commit: LogIndex = commit; let applied: LogIndex = applied; let unapplied: u64 = unapplied; let durable: LogIndex = durable; let last: LogId = last; let log_start: LogIndex = log_start; let snapshot: LogIndex = snapshot; let configuration: Configuration = configuration; let members: Vec<MemberStatus> = members; let tolerance: Option<Tolerance> = tolerance; let proposals_waiting: usize = proposals_waiting; NodeStatus { id, incarnation, cluster, phase, role, term, leader, commit, applied, unapplied, durable, last, log_start, snapshot, configuration, members, tolerance, proposals_waiting } }

// raft_actor::Phase
fn phase(x: Phase) -> Phase { match x { Phase::Forming { waiting_for } => { let waiting_for: Vec<(NodeId, String)> = waiting_for; Phase::Forming { waiting_for } }, Phase::Running => { Phase::Running }, Phase::Leaving => { Phase::Leaving }, Phase::ShuttingDown => { Phase::ShuttingDown }, Phase::Failed(a) => { let a: NodeFailure = a; Phase::Failed(a) } } }

// raft_actor::Progress
fn progress(x: Progress) -> Progress { let Progress { state, matched, next, inflight, active } = x; let state: PeerState = state; let matched: LogIndex = matched; let next: LogIndex = next; let inflight: usize = inflight; let active: bool = active; Progress { state, matched, next, inflight, active } }

// raft_actor::Tolerance
fn tolerance(x: Tolerance) -> Tolerance { let Tolerance { now, possible, voters, why } = x; let now: usize = now; let possible: usize = possible; let voters: usize = voters; let why: Vec<(NodeId, Why)> = why; Tolerance { now, possible, voters, why } }
fn tolerance_is_reduced(this: &Tolerance) -> bool { Tolerance::is_reduced(this) }

// raft_actor::Why
fn why(x: Why) -> Why { match x { Why::NotConnected(a) => { let a: String = a; Why::NotConnected(a) }, Why::Silent => { Why::Silent }, Why::Refuses(a) => { let a: String = a; Why::Refuses(a) }, Why::Snapshot => { Why::Snapshot }, Why::Behind(a) => { let a: u64 = a; Why::Behind(a) } } }

// raft_actor::NodeView
fn node_view(x: NodeView) -> NodeView { let NodeView { phase, role, term, leader, configuration, connected } = x; let phase: Phase = phase; let role: Role = role; let term: Term = term; let leader: Option<NodeId> = leader; let configuration: Configuration = configuration; let connected: BTreeSet<NodeId> = connected; NodeView { phase, role, term, leader, configuration, connected } }

// raft_actor::StatusChanged
fn status_changed(x: StatusChanged) -> StatusChanged { let StatusChanged(a) = x; let a: NodeView = a; StatusChanged(a) }
fn status_changed_result(x: <StatusChanged as actix::Message>::Result) -> () { x }

// raft_actor::Watch
fn watch(x: Watch) -> Watch { let Watch = x; Watch }
fn watch_result(x: <Watch as actix::Message>::Result) -> Receiver<NodeView> { x }

// raft_actor::WatchStatus
fn watch_status(x: WatchStatus) -> WatchStatus { let WatchStatus(a) = x; let a: Recipient<StatusChanged> = a; WatchStatus(a) }
fn watch_status_result(x: <WatchStatus as actix::Message>::Result) -> () { x }

// What implements which trait.
implement!([Actor] RaftActor);
implement!([Args] ConfigArgs);
implement!([Clone] Kind, Metric, Birth, ConfigArgs, Origin, Amount, ConfigError, Config, Snapshots, CodecError, MembershipError, NodeFailure, ProposeError, ReadError, ReadObstacle, SnapshotError, SubscribeError, UnknownCause, CommandError, CommandSender, NodeEnded, Position, Raft, Session, GetHealth, Health, NotReady, JoinError, ProposalId, SessionId, Logged, ApplyError, At, Cancel, Cancellation, ChangeMembership, Changed, CloseSession, Committed, Consistency, Delivered, DeliveredBatch, Ended, ForgetCursor, GetMembers, GetStatus, Invite, Leave, OpenSession, Propose, ProposeBatch, ReadIndex, Resolve, Shutdown, SubscriptionEnd, TakeSnapshot, TransferLeadership, MemberRole, MemberStatus, Members, NodeStatus, Phase, Progress, Tolerance, Why, NodeView, StatusChanged, Watch, WatchStatus);
implement!([Copy] Kind, Metric, Amount, Snapshots, ReadObstacle, UnknownCause, NodeEnded, GetHealth, ProposalId, SessionId, At, Cancel, CloseSession, Consistency, Ended, GetMembers, GetStatus, Leave, OpenSession, ReadIndex, Resolve, Shutdown, SubscriptionEnd, TakeSnapshot, TransferLeadership, MemberRole, Watch);
implement!([Debug] Kind, Metric, Birth, ConfigArgs, ConfigArgsError, Origin, Amount, ConfigError, Config, Snapshots, CodecError, MembershipError, NodeFailure, ProposeError, ReadError, ReadObstacle, SnapshotError, StartError, SubscribeError, UnknownCause, CommandError, CommandReceiver, CommandSender, Event, Events, NodeEnded, Position, Raft, Session, GetHealth, Health, NotReady, JoinError, ProposalId, SessionId, Logged, ApplyError, At, Cancel, Cancellation, ChangeMembership, Changed, CloseSession, Committed, Compacted, Consistency, Delivered, DeliveredBatch, Ended, ForgetCursor, GetMembers, GetStatus, Invite, Leave, OpenSession, Propose, ProposeBatch, ReadIndex, Resolve, Shutdown, SnapshotReader, Subscribed, SubscriptionEnd, TakeSnapshot, TransferLeadership, MemberRole, MemberStatus, Members, NodeStatus, Phase, Progress, Tolerance, Why, NodeView, StatusChanged, Watch, WatchStatus);
implement!([Default] ConfigArgs, Snapshots, ChangeMembership, Consistency, GetMembers, Leave, OpenSession, ReadIndex, TransferLeadership);
implement!([Display] ConfigArgsError, Origin, Amount, ConfigError, CodecError, MembershipError, NodeFailure, ProposeError, ReadError, ReadObstacle, SnapshotError, StartError, SubscribeError, UnknownCause, CommandError, NodeEnded, NotReady, JoinError, ProposalId, SessionId, ApplyError, SubscriptionEnd, Tolerance, Why);
implement!([Eq] Kind, Metric, Birth, Origin, Amount, ConfigError, Snapshots, CodecError, MembershipError, NodeFailure, ProposeError, ReadError, ReadObstacle, SnapshotError, SubscribeError, UnknownCause, CommandError, NodeEnded, Position, Health, NotReady, JoinError, ProposalId, SessionId, Logged, ApplyError, At, Cancellation, ChangeMembership, Changed, Committed, Consistency, Delivered, DeliveredBatch, GetMembers, Invite, Leave, SubscriptionEnd, TransferLeadership, MemberRole, MemberStatus, Members, NodeStatus, Phase, Progress, Tolerance, Why, NodeView, StatusChanged);
implement!([Error] ConfigArgsError, Origin, ConfigError, CodecError, MembershipError, NodeFailure, ProposeError, ReadError, ReadObstacle, SnapshotError, StartError, SubscribeError, UnknownCause, CommandError, NodeEnded, NotReady, JoinError, SubscriptionEnd, Why);
implement!([From<ApplyError>] Arc<str>);
implement!([From<ChangeError>] MembershipError);
implement!([From<CodecError>] CommandError);
implement!([From<ConfigError>] StartError);
implement!([From<Duration>] Amount);
implement!([From<JoinError>] StartError);
implement!([From<ListenError>] StartError);
implement!([From<NodeFailure>] StartError);
implement!([From<OpenError>] StartError);
implement!([From<PeerStatus>] Progress);
implement!([From<ProposeError>] CommandError);
implement!([From<Recipient<Delivered>>] Subscriber);
implement!([From<Recipient<DeliveredBatch>>] Subscriber);
implement!([From<StorageError>] NodeFailure);
implement!([From<TlsFileError>] StartError);
implement!([From<Violation>] NodeFailure);
implement!([From<raft_core::ConfigError>] ConfigError);
implement!([From<u64>] Amount);
implement!([FromArgMatches] ConfigArgs);
implement!([Handler<Cancel>] RaftActor);
implement!([Handler<ChangeMembership>] RaftActor);
implement!([Handler<CloseSession>] RaftActor);
implement!([Handler<Ended>] RaftActor);
implement!([Handler<ForgetCursor>] RaftActor);
implement!([Handler<GetHealth>] RaftActor);
implement!([Handler<GetMembers>] RaftActor);
implement!([Handler<GetStatus>] RaftActor);
implement!([Handler<Invite>] RaftActor);
implement!([Handler<Leave>] RaftActor);
implement!([Handler<OpenSession>] RaftActor);
implement!([Handler<Propose>] RaftActor);
implement!([Handler<ProposeBatch>] RaftActor);
implement!([Handler<ReadIndex>] RaftActor);
implement!([Handler<Resolve>] RaftActor);
implement!([Handler<Shutdown>] RaftActor);
implement!([Handler<Subscribe>] RaftActor);
implement!([Handler<TakeSnapshot>] RaftActor);
implement!([Handler<TransferLeadership>] RaftActor);
implement!([Handler<Watch>] RaftActor);
implement!([Handler<WatchStatus>] RaftActor);
implement!([Hash] Amount, ProposalId, SessionId, Consistency);
implement!([Ord] Amount, ProposalId, SessionId);
implement!([PartialEq] Kind, Metric, Birth, Origin, Amount, ConfigError, Snapshots, CodecError, MembershipError, NodeFailure, ProposeError, ReadError, ReadObstacle, SnapshotError, SubscribeError, UnknownCause, CommandError, NodeEnded, Position, Health, NotReady, JoinError, ProposalId, SessionId, Logged, ApplyError, At, Cancellation, ChangeMembership, Changed, Committed, Consistency, Delivered, DeliveredBatch, GetMembers, Invite, Leave, SubscriptionEnd, TransferLeadership, MemberRole, MemberStatus, Members, NodeStatus, Phase, Progress, Tolerance, Why, NodeView, StatusChanged);
implement!([PartialOrd] Amount, ProposalId, SessionId);
implement!([Serialize] ProposalId, SessionId);
implement!([Stream] Events);
implement!([std::io::Read] SnapshotReader);
fn is_a<S: 'static, R: Send + 'static>(x: RaftActor) -> impl Handler<Read<S, R>> { x }
fn is_a_2<'de>(x: ProposalId) -> impl Deserialize<'de> { x }
fn is_a_3<'de>(x: SessionId) -> impl Deserialize<'de> { x }
fn is_a_4<E: Error>(x: ApplyError) -> impl From<E> { x }
fn is_a_5<T: Into<Bytes>>(x: Propose) -> impl From<T> { x }
fn is_a_6<R: Clone>(x: ReadValue<R>) -> impl Clone { x }
fn is_a_7<R: Copy>(x: ReadValue<R>) -> impl Copy { x }
fn is_a_8<R: Debug>(x: ReadValue<R>) -> impl Debug { x }
fn is_a_9<R: PartialEq>(x: ReadValue<R>) -> impl PartialEq { x }
fn is_a_10<R: Eq>(x: ReadValue<R>) -> impl Eq { x }

// From the crates below.
const _: fn(raft_core::membership::ChangeError) -> raft_actor::ChangeError = |x| x;
const _: fn(raft_core::membership::Configuration) -> raft_actor::Configuration = |x| x;
const _: fn(raft_core::membership::Member) -> raft_actor::Member = |x| x;
const _: fn(raft_core::ClusterId) -> raft_actor::ClusterId = |x| x;
const _: fn(raft_core::Incarnation) -> raft_actor::Incarnation = |x| x;
const _: fn(raft_core::LogId) -> raft_actor::LogId = |x| x;
const _: fn(raft_core::LogIndex) -> raft_actor::LogIndex = |x| x;
const _: fn(raft_core::NodeId) -> raft_actor::NodeId = |x| x;
const _: fn(raft_core::PeerState) -> raft_actor::PeerState = |x| x;
const _: fn(raft_core::Role) -> raft_actor::Role = |x| x;
const _: fn(raft_core::Term) -> raft_actor::Term = |x| x;
const _: fn(raft_core::Violation) -> raft_actor::Violation = |x| x;
const _: fn(raft_net::CertificateProblem) -> raft_actor::CertificateProblem = |x| x;
const _: fn(raft_net::ListenError) -> raft_actor::ListenError = |x| x;
const _: fn(raft_net::PeerStats) -> raft_actor::PeerStats = |x| x;
const _: fn(raft_net::Refusal) -> raft_actor::Refusal = |x| x;
const _: fn(raft_net::RoundTrip) -> raft_actor::RoundTrip = |x| x;
const _: fn(raft_net::TlsFile) -> raft_actor::TlsFile = |x| x;
const _: fn(raft_net::TlsFileError) -> raft_actor::TlsFileError = |x| x;
const _: fn(raft_net::TlsFileProblem) -> raft_actor::TlsFileProblem = |x| x;
const _: fn(raft_storage::MemoryDisk) -> raft_actor::MemoryDisk = |x| x;
const _: fn(raft_storage::OpenError) -> raft_actor::OpenError = |x| x;
const _: fn(raft_storage::StorageError) -> raft_actor::StorageError = |x| x;
