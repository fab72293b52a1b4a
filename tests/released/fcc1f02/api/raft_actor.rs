// The public items of raft_actor that commit fcc1f02 added. See tests/api.rs.

use actix::ArbiterHandle;
use bytes::Bytes;
use raft_actor::metrics::{ALL, Metric};
use raft_actor::testing::TestCluster;
use raft_actor::*;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

// New names of older types.
use {ClusterFormation as _, EntryContext as _, MembershipChanged as _, ReplicationProgress as _, SnapshotPolicy as _, Subscription as _, WaitForEnd as _};

fn command_error_is_certainly_not_applied(this: &CommandError) -> bool { CommandError::is_certainly_not_applied(this) }
async fn session_apply_as<M: StateMachine>(this: &Session, sequence: u64, command: &M::Command) -> Result<M::Response, CommandError> { Session::apply_as::<M>(this, sequence, command).await }
fn raft_of<M: StateMachine>(this: &Raft) -> TypedRaft<M> { Raft::of::<M>(this) }
fn typed_raft_raft<M: StateMachine>(this: &TypedRaft<M>) -> &Raft { <TypedRaft<M>>::raft(this) }
async fn typed_raft_apply<M: StateMachine>(this: &TypedRaft<M>, command: &M::Command) -> Result<M::Response, CommandError> { <TypedRaft<M>>::apply(this, command).await }
async fn typed_raft_read<M: StateMachine, R: Send + 'static>(this: &TypedRaft<M>, read: impl FnOnce(&M) -> R + Send + 'static) -> Result<ReadValue<R>, ReadError> { <TypedRaft<M>>::read::<R>(this, read).await }
async fn typed_raft_read_stale<M: StateMachine, R: Send + 'static>(this: &TypedRaft<M>, read: impl FnOnce(&M) -> R + Send + 'static) -> Result<ReadValue<R>, ReadError> { <TypedRaft<M>>::read_stale::<R>(this, read).await }
async fn typed_raft_subscribe<M: StateMachine>(this: &TypedRaft<M>, from: Position) -> Result<TypedEvents<M>, SubscribeError> { <TypedRaft<M>>::subscribe(this, from).await }
fn typed_event<C>(x: TypedEvent<C>) { match x { TypedEvent::Command { index, term, replay, command, .. } => { let _: LogIndex = index; let _: Term = term; let _: bool = replay; let _: C = command; } TypedEvent::Unreadable { delivered, error, .. } => { let _: Delivered = delivered; let _: CodecError = error; } TypedEvent::Snapshot(a) => { let _: SnapshotReader = a; } _ => {} } }
async fn typed_events_recv<M: StateMachine>(this: &mut TypedEvents<M>) -> Result<TypedEvent<M::Command>, SubscriptionEnd> { <TypedEvents<M>>::recv(this).await }
async fn typed_events_close<M: StateMachine>(this: TypedEvents<M>) { <TypedEvents<M>>::close(this).await }
async fn raft_versions(this: &Raft) -> Result<VersionStatus, NodeEnded> { Raft::versions(this).await }
async fn raft_allow_upgrade(this: &Raft) -> Result<(), NodeEnded> { Raft::allow_upgrade(this).await }
fn log_entry_data(x: LogEntryData) { match x { LogEntryData::Command { id, command } => { let _: Option<ProposalId> = id; let _: Bytes = command; } LogEntryData::OpenSession { timeout_ms } => { let _: u64 = timeout_ms; } LogEntryData::CloseSession(a) => { let _: SessionId = a; } LogEntryData::Cancel(a) => { let _: ProposalId = a; } } }
fn log_entry_data_decode(data: &Bytes) -> Option<(u64, LogEntryData)> { LogEntryData::decode(data) }
const _: GetMetrics = GetMetrics;
fn get_metrics_result(x: <GetMetrics as actix::Message>::Result) -> String { x }
fn raft_metrics(this: &Raft) -> String { Raft::metrics(this) }
async fn raft_health_warnings(this: &Raft) -> Result<Vec<HealthWarning>, NodeEnded> { Raft::health_warnings(this).await }
async fn raft_missing_leader(this: &Raft) -> Result<Option<MissingLeader>, NodeEnded> { Raft::missing_leader(this).await }
fn prefixed_config_args_config(this: &PrefixedConfigArgs) -> Result<Config, ConfigArgsError> { PrefixedConfigArgs::config(this) }
fn prefixed_config_args_config_over(this: &PrefixedConfigArgs, defaults: impl FnOnce(Config) -> Config) -> Result<Config, ConfigArgsError> { PrefixedConfigArgs::config_over(this, defaults) }
fn setting_source(x: SettingSource) { match x { SettingSource::Flag(a) => { let _: String = a; } SettingSource::Variable(a) => { let _: String = a; } SettingSource::File { path, line } => { let _: PathBuf = path; let _: usize = line; } SettingSource::Default(a) => { let _: &'static str = a; } } }
fn setting_value(x: SettingValue) { match x { SettingValue::Count(a) => { let _: u64 = a; } SettingValue::Bytes(a) => { let _: u64 = a; } SettingValue::Time(a) => { let _: Duration = a; } } }
fn config_current_thread(this: Config) -> Config { Config::current_thread(this) }
fn config_delivery_arbiter(this: Config, thread: ArbiterHandle) -> Config { Config::delivery_arbiter(this, thread) }
fn config_max_command_bytes(this: Config, bytes: usize) -> Config { Config::max_command_bytes(this, bytes) }
fn config_max_pending_proposals(this: Config, count: usize, bytes: usize) -> Config { Config::max_pending_proposals(this, count, bytes) }
fn config_max_unapplied_bytes(this: Config, bytes: usize) -> Config { Config::max_unapplied_bytes(this, bytes) }
fn config_max_snapshot_bytes_per_second(this: Config, bytes: impl Into<Option<u64>>) -> Config { Config::max_snapshot_bytes_per_second(this, bytes) }
fn config_accept_joins(this: Config, on: bool) -> Config { Config::accept_joins(this, on) }
fn config_pending_member_timeout(this: Config, timeout: Duration) -> Config { Config::pending_member_timeout(this, timeout) }
fn config_automatic_upgrade(this: Config, on: bool) -> Config { Config::automatic_upgrade(this, on) }
fn read_timeout_reason(x: ReadTimeoutReason) { match x { ReadTimeoutReason::NoLeader => {} ReadTimeoutReason::NotConfirmed => {} ReadTimeoutReason::Behind => {} } }
const _: GetMissingLeader = GetMissingLeader;
fn get_missing_leader_result(x: <GetMissingLeader as actix::Message>::Result) -> Option<MissingLeader> { x }
fn missing_leader(x: MissingLeader) { let MissingLeader { lasted, voters, missing, is_quorum_lost, recover, refused_by, .. } = x; let _: Duration = lasted; let _: Vec<NodeId> = voters; let _: Vec<MissingVoter> = missing; let _: bool = is_quorum_lost; let _: Option<String> = recover; let _: Vec<NodeId> = refused_by; }
fn missing_voter(x: MissingVoter) { let MissingVoter { id, address, lasted, why, .. } = x; let _: NodeId = id; let _: String = address; let _: Duration = lasted; let _: String = why; }
fn snapshot_check_none() -> SnapshotCheck { SnapshotCheck::none() }
fn snapshot_check_automatic() -> SnapshotCheck { SnapshotCheck::automatic() }
fn snapshot_check_restores(spare: impl BytesStateMachine) -> SnapshotCheck { SnapshotCheck::restores(spare) }
fn snapshot_check_new(check: impl FnOnce(&mut dyn io::Read) -> io::Result<()> + Send + 'static) -> SnapshotCheck { SnapshotCheck::new(check) }
fn apply_error_unknown_command() -> ApplyError { ApplyError::unknown_command() }
fn call_write_snapshot<T: Serialize + Send + 'static>(value: T) -> SnapshotWriter { write_snapshot::<T>(value) }
fn call_read_snapshot<T: DeserializeOwned>(from: &mut dyn io::Read) -> io::Result<T> { read_snapshot::<T>(from) }
fn unhealthy_reason(x: UnhealthyReason) { match x { UnhealthyReason::NotConnected(a) => { let _: String = a; } UnhealthyReason::Silent => {} UnhealthyReason::Refuses(a) => { let _: String = a; } UnhealthyReason::Snapshot => {} UnhealthyReason::Behind(a) => { let _: u64 = a; } } }
fn failure_tolerance_is_single_copy(this: &FailureTolerance) -> bool { FailureTolerance::is_single_copy(this) }
fn delivered_command_as<C: DeserializeOwned>(this: &Delivered) -> Result<C, CodecError> { Delivered::command_as::<C>(this) }
const _: GetHealthWarnings = GetHealthWarnings;
fn get_health_warnings_result(x: <GetHealthWarnings as actix::Message>::Result) -> Vec<HealthWarning> { x }
fn health_warning(x: HealthWarning) { match x { HealthWarning::ReplicasDiffer { agreed, index, .. } => { let _: LogIndex = agreed; let _: LogIndex = index; } _ => {} } }
const _: &[Metric] = ALL;
fn test_cluster_new(size: u64) -> io::Result<TestCluster> { TestCluster::new(size) }
fn test_cluster_configs(this: &TestCluster) -> Vec<Config> { TestCluster::configs(this) }
fn test_cluster_config(this: &TestCluster, id: NodeId) -> Config { TestCluster::config(this, id) }
fn test_cluster_address(this: &TestCluster, id: NodeId) -> String { TestCluster::address(this, id) }
fn test_cluster_data_dir(this: &TestCluster, id: NodeId) -> PathBuf { TestCluster::data_dir(this, id) }
const _: GetVersions = GetVersions;
fn get_versions_result(x: <GetVersions as actix::Message>::Result) -> VersionStatus { x }
fn version_status(x: VersionStatus) { let VersionStatus { machine, library, supported_machine, supported_library, missing, automatic, waits_for_program, .. } = x; let _: u32 = machine; let _: u32 = library; let _: u32 = supported_machine; let _: u32 = supported_library; let _: Vec<NodeId> = missing; let _: bool = automatic; let _: bool = waits_for_program; }
const _: AllowUpgrade = AllowUpgrade;
fn allow_upgrade_result(x: <AllowUpgrade as actix::Message>::Result) -> () { x }
fn version_switch(x: VersionSwitch) { let VersionSwitch { machine, library, .. } = x; let _: u32 = machine; let _: u32 = library; }
fn version_switch_decode(data: &[u8]) -> Option<(u64, VersionSwitch)> { VersionSwitch::decode(data) }
fn state_machine() { struct Own; impl StateMachine for Own { type Command = u64; type Response = u64; fn apply(&mut self, _: EntryContext, _: u64) -> Result<u64, ApplyError> { panic!() } fn snapshot(&self) -> SnapshotWriter { panic!() } fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> { panic!() } fn supported_version(&self) -> u32 { panic!() } fn version_changed(&mut self, _: u32, _: u32) {} fn snapshot_check(&self) -> SnapshotCheck { panic!() } fn is_persistent(&self) -> bool { panic!() } fn load_persisted(&mut self) -> io::Result<Option<Bytes>> { panic!() } fn persist(&mut self, _: LogIndex, _: &[u8]) -> io::Result<()> { panic!() } } }
fn bytes_state_machine() { struct Own; impl BytesStateMachine for Own { fn apply(&mut self, _: EntryContext, _: &Bytes) -> Result<Bytes, ApplyError> { panic!() } fn snapshot(&self) -> SnapshotWriter { panic!() } fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> { panic!() } fn supported_version(&self) -> u32 { panic!() } fn version_changed(&mut self, _: u32, _: u32) {} fn snapshot_check(&self) -> SnapshotCheck { panic!() } fn is_persistent(&self) -> bool { panic!() } fn load_persisted(&mut self) -> io::Result<Option<Bytes>> { panic!() } fn persist(&mut self, _: LogIndex, _: &[u8]) -> io::Result<()> { panic!() } } }
const _: Option<rocksdb::DB> = None;

implement!([actix::Handler<AllowUpgrade> + actix::Handler<GetHealthWarnings> + actix::Handler<GetMetrics> + actix::Handler<GetMissingLeader> + actix::Handler<GetVersions>] RaftActor);
implement!([Clone + std::fmt::Debug + Eq + Send + Sync] HealthWarning, MissingLeader, MissingVoter, VersionStatus, VersionSwitch);
implement!([std::fmt::Display] HealthWarning, MissingLeader);
implement!([clap::Args + Clone + Default] PrefixedConfigArgs);
