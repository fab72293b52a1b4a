// The public items of raft_core. See tests/api.rs.

use bytes::Bytes;
use raft_core::{AppendEntries, AppendOutcome, AppendResponse, ClusterId, Commit, CommitAdvanced, Config, ConfigError, DurableMessage, Effect, Entry, EntryKind, Envelope, HardState, Heartbeat, HeartbeatResponse, Incarnation, Input, InstallSnapshot, LogId, LogIndex, Message, NodeId, OpenMessage, PeerState, PeerStatus, Persist, PreVote, PreVoteResponse, Raft, ReadBatch, ReadFailure, ReadId, ReadIndex, ReadIndexResponse, ReadReady, Recovered, Rejection, RequestId, RequestVote, Role, Round, SnapshotMeta, SnapshotWrite, Status, StepDown, Term, TimeoutNow, Unsound, Violation, VoteResponse, Withheld, WriteId};
use raft_core::membership::{Change, ChangeError, Configuration, DecodeError, Member, Step};
use raft_core::quorum::VoteResult;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::sync::Arc;

// raft_core::membership::DecodeError
fn membership_decode_error(x: DecodeError) -> DecodeError { match x { DecodeError::Format(a) => { let a: u8 = a; DecodeError::Format(a) }, DecodeError::Damaged => { DecodeError::Damaged } } }

// raft_core::membership::ADDRESS_LEN_MAX
const MEMBERSHIP_ADDRESS_LEN_MAX: usize = raft_core::membership::ADDRESS_LEN_MAX;

// raft_core::membership::Member
fn membership_member(x: Member) -> Member { let Member { incarnation, address, tls_name } = x; let incarnation: Option<Incarnation> = incarnation; let address: String = address; let tls_name: String = tls_name; Member { incarnation, address, tls_name } }
fn membership_member_is_sound(this: &Member) -> bool { Member::is_sound(this) }

// raft_core::membership::TLS_NAME_LEN_MAX
const MEMBERSHIP_TLS_NAME_LEN_MAX: usize = raft_core::membership::TLS_NAME_LEN_MAX;

// raft_core::membership::is_address
fn membership_is_address(address: &str) -> bool { raft_core::membership::is_address(address) }

// raft_core::membership::MEMBERS_MAX
const MEMBERSHIP_MEMBERS_MAX: usize = raft_core::membership::MEMBERS_MAX;

// raft_core::membership::Configuration
fn membership_configuration(x: Configuration) -> Configuration { let Configuration { voters, voters_outgoing, learners, learners_next, auto_leave, joining, priorities, about, last_id } = x; let voters: BTreeSet<NodeId> = voters; let voters_outgoing: BTreeSet<NodeId> = voters_outgoing; let learners: BTreeSet<NodeId> = learners; let learners_next: BTreeSet<NodeId> = learners_next; let auto_leave: bool = auto_leave; let joining: BTreeSet<NodeId> = joining; let priorities: BTreeMap<NodeId, u32> = priorities; let about: BTreeMap<NodeId, Member> = about; let last_id: NodeId = last_id; Configuration { voters, voters_outgoing, learners, learners_next, auto_leave, joining, priorities, about, last_id } }
fn membership_configuration_encode(this: &Configuration) -> Bytes { Configuration::encode(this) }
fn membership_configuration_decode(bytes: &[u8]) -> Result<Configuration, DecodeError> { Configuration::decode(bytes) }
fn membership_configuration_of_folders(folders: impl IntoIterator<Item = (NodeId, Incarnation)>) -> Configuration { Configuration::of_folders(folders) }
fn membership_configuration_folders(this: &Configuration) -> BTreeMap<NodeId, Incarnation> { Configuration::folders(this) }
fn membership_configuration_of(voters: impl IntoIterator<Item = NodeId>) -> Configuration { Configuration::of(voters) }
fn membership_configuration_reduced_to(this: &Configuration, voters: impl IntoIterator<Item = NodeId>) -> Configuration { Configuration::reduced_to(this, voters) }
fn membership_configuration_is_joint(this: &Configuration) -> bool { Configuration::is_joint(this) }
fn membership_configuration_votes(this: &Configuration, id: NodeId) -> bool { Configuration::votes(this, id) }
fn membership_configuration_contains(this: &Configuration, id: NodeId) -> bool { Configuration::contains(this, id) }
fn membership_configuration_members(this: &Configuration) -> BTreeSet<NodeId> { Configuration::members(this) }
fn membership_configuration_priority(this: &Configuration, id: NodeId) -> u32 { Configuration::priority(this, id) }
fn membership_configuration_highest_id(this: &Configuration) -> NodeId { Configuration::highest_id(this) }
fn membership_configuration_next_id(this: &Configuration) -> NodeId { Configuration::next_id(this) }
fn membership_configuration_has_departed(this: &Configuration, id: NodeId) -> bool { Configuration::has_departed(this, id) }
fn membership_configuration_validate(this: &Configuration) -> Option<ChangeError> { Configuration::validate(this) }

// raft_core::membership::Step
fn membership_step(x: Step) -> Step { match x { Step::AddVoter(a) => { let a: NodeId = a; Step::AddVoter(a) }, Step::AddLearner(a) => { let a: NodeId = a; Step::AddLearner(a) }, Step::Join(a) => { let a: NodeId = a; Step::Join(a) }, Step::Remove(a) => { let a: NodeId = a; Step::Remove(a) }, Step::SetPriority(a, b) => { let a: NodeId = a; let b: u32 = b; Step::SetPriority(a, b) }, Step::Describe(a, b) => { let a: NodeId = a; let b: Member = b; Step::Describe(a, b) } } }

// raft_core::membership::Change
fn membership_change(x: Change) -> Change { match x { Change::Auto(a) => { let a: Vec<Step> = a; Change::Auto(a) }, Change::Simple(a) => { let a: Vec<Step> = a; Change::Simple(a) }, Change::EnterJoint { steps, auto_leave } => { let steps: Vec<Step> = steps; let auto_leave: bool = auto_leave; Change::EnterJoint { steps, auto_leave } }, Change::LeaveJoint => { Change::LeaveJoint } } }

// raft_core::membership::ChangeError
fn membership_change_error(x: ChangeError) -> ChangeError { match x { ChangeError::NodeIdZero => { ChangeError::NodeIdZero }, ChangeError::AlreadyJoint => { ChangeError::AlreadyJoint }, ChangeError::NotJoint => { ChangeError::NotJoint }, ChangeError::TooManyVoters(a) => { let a: usize = a; ChangeError::TooManyVoters(a) }, ChangeError::NoVoters => { ChangeError::NoVoters }, ChangeError::NotAMember(a) => { let a: NodeId = a; ChangeError::NotAMember(a) }, ChangeError::TooManyMembers(a) => { let a: usize = a; ChangeError::TooManyMembers(a) }, ChangeError::BadAddress(a) => { let a: NodeId = a; ChangeError::BadAddress(a) }, ChangeError::OtherFolder(a) => { let a: NodeId = a; ChangeError::OtherFolder(a) } } }

// raft_core::membership::apply
fn membership_apply(configuration: &Configuration, change: &Change) -> Result<Configuration, ChangeError> { raft_core::membership::apply(configuration, change) }

// raft_core::quorum::majority
fn quorum_majority(voters: usize) -> usize { raft_core::quorum::majority(voters) }

// raft_core::quorum::committed_index
fn quorum_committed_index(configuration: &Configuration, acknowledged: impl Fn(NodeId) -> LogIndex) -> LogIndex { raft_core::quorum::committed_index(configuration, acknowledged) }

// raft_core::quorum::VoteResult
fn quorum_vote_result(x: VoteResult) -> VoteResult { match x { VoteResult::Won => { VoteResult::Won }, VoteResult::Lost => { VoteResult::Lost }, VoteResult::Pending => { VoteResult::Pending } } }

// raft_core::quorum::vote_result
fn quorum_vote_result_2(configuration: &Configuration, votes: &BTreeMap<NodeId, bool>) -> VoteResult { raft_core::quorum::vote_result(configuration, votes) }

// raft_core::Config
fn config(x: Config) -> Config { let Config { id, initial, heartbeat_ticks, election_timeout_ticks_min, election_timeout_ticks_max, alone_ticks, append_entries_max, append_bytes_max, append_bytes_idle_max, inflight_max, inflight_bytes_max, uncommitted_bytes_max, reads_max, compaction_margin_entries, compaction_hold_entries_max, lease_drift_ticks, tail_bytes_max, birth, seed, start } = x; let id: NodeId = id; let initial: Configuration = initial; let heartbeat_ticks: u32 = heartbeat_ticks; let election_timeout_ticks_min: u32 = election_timeout_ticks_min; let election_timeout_ticks_max: u32 = election_timeout_ticks_max; let alone_ticks: u32 = alone_ticks; let append_entries_max: usize = append_entries_max; let append_bytes_max: usize = append_bytes_max; let append_bytes_idle_max: usize = append_bytes_idle_max; let inflight_max: usize = inflight_max; let inflight_bytes_max: usize = inflight_bytes_max; let uncommitted_bytes_max: usize = uncommitted_bytes_max; let reads_max: usize = reads_max; let compaction_margin_entries: u64 = compaction_margin_entries; let compaction_hold_entries_max: u64 = compaction_hold_entries_max; let lease_drift_ticks: Option<u32> = lease_drift_ticks; let tail_bytes_max: usize = tail_bytes_max; let birth: Option<Bytes> = birth; let seed: u64 = seed; let start: u64 = start; Config { id, initial, heartbeat_ticks, election_timeout_ticks_min, election_timeout_ticks_max, alone_ticks, append_entries_max, append_bytes_max, append_bytes_idle_max, inflight_max, inflight_bytes_max, uncommitted_bytes_max, reads_max, compaction_margin_entries, compaction_hold_entries_max, lease_drift_ticks, tail_bytes_max, birth, seed, start } }
fn config_new(id: NodeId, voters: impl IntoIterator<Item = NodeId>) -> Config { Config::new(id, voters) }

// raft_core::ConfigError
fn config_error(x: ConfigError) -> ConfigError { match x { ConfigError::NodeIdZero => { ConfigError::NodeIdZero }, ConfigError::Members(a) => { let a: ChangeError = a; ConfigError::Members(a) }, ConfigError::NoLease { drift, election_timeout } => { let drift: u32 = drift; let election_timeout: u32 = election_timeout; ConfigError::NoLease { drift, election_timeout } }, ConfigError::TooSmall { what, value, min } => { let what: &'static str = what; let value: u64 = value; let min: u64 = min; ConfigError::TooSmall { what, value, min } }, ConfigError::Recovered(a) => { let a: String = a; ConfigError::Recovered(a) } } }

// raft_core::Commit
fn commit(x: Commit) -> Commit { let Commit { through, entries } = x; let through: LogIndex = through; let entries: Arc<[Entry]> = entries; Commit { through, entries } }

// raft_core::Effect
fn effect(x: Effect) -> Effect { match x { Effect::Persist(a) => { let a: Persist = a; Effect::Persist(a) }, Effect::Send { to, message } => { let to: NodeId = to; let message: OpenMessage = message; Effect::Send { to, message } }, Effect::SendSnapshot { to, message } => { let to: NodeId = to; let message: InstallSnapshot = message; Effect::SendSnapshot { to, message } }, Effect::Commit(a) => { let a: Commit = a; Effect::Commit(a) }, Effect::Restore(a) => { let a: SnapshotMeta = a; Effect::Restore(a) }, Effect::Read { request, from, through, bytes_max } => { let request: RequestId = request; let from: LogIndex = from; let through: LogIndex = through; let bytes_max: usize = bytes_max; Effect::Read { request, from, through, bytes_max } }, Effect::Appended { first, term, count } => { let first: LogIndex = first; let term: Term = term; let count: usize = count; Effect::Appended { first, term, count } }, Effect::Rejected(a) => { let a: Rejection = a; Effect::Rejected(a) }, Effect::ReadReady(a) => { let a: ReadReady = a; Effect::ReadReady(a) }, Effect::ReadFailed { reads, reason } => { let reads: Vec<ReadId> = reads; let reason: Rejection = reason; Effect::ReadFailed { reads, reason } }, Effect::ConfigurationChanged(a) => { let a: Arc<Configuration> = a; Effect::ConfigurationChanged(a) }, Effect::TransferEnded { to } => { let to: NodeId = to; Effect::TransferEnded { to } }, Effect::SteppedDown(a) => { let a: StepDown = a; Effect::SteppedDown(a) }, Effect::RoleChanged { role, term, leader } => { let role: Role = role; let term: Term = term; let leader: Option<NodeId> = leader; Effect::RoleChanged { role, term, leader } }, Effect::Ignored { from, reason } => { let from: NodeId = from; let reason: Unsound = reason; Effect::Ignored { from, reason } }, Effect::Halt(a) => { let a: Violation = a; Effect::Halt(a) } } }

// raft_core::HardState
fn hard_state(x: HardState) -> HardState { let HardState { term, voted_for } = x; let term: Term = term; let voted_for: Option<NodeId> = voted_for; HardState { term, voted_for } }

// raft_core::Input
fn input(x: Input) -> Input { match x { Input::Tick => { Input::Tick }, Input::Paused { ticks } => { let ticks: u64 = ticks; Input::Paused { ticks } }, Input::Received(a) => { let a: Envelope = a; Input::Received(a) }, Input::SnapshotReceived { from, message } => { let from: NodeId = from; let message: InstallSnapshot = message; Input::SnapshotReceived { from, message } }, Input::Propose(a) => { let a: Vec<Bytes> = a; Input::Propose(a) }, Input::ReadIndex(a) => { let a: ReadId = a; Input::ReadIndex(a) }, Input::ChangeMembership(a) => { let a: Change = a; Input::ChangeMembership(a) }, Input::TransferLeadership { to } => { let to: Option<NodeId> = to; Input::TransferLeadership { to } }, Input::Persisted { through } => { let through: WriteId = through; Input::Persisted { through } }, Input::EntriesRead { request, result } => { let request: RequestId = request; let result: Result<Vec<Entry>, ReadFailure> = result; Input::EntriesRead { request, result } }, Input::SnapshotTaken(a) => { let a: SnapshotMeta = a; Input::SnapshotTaken(a) }, Input::SnapshotSent { to, arrived } => { let to: NodeId = to; let arrived: bool = arrived; Input::SnapshotSent { to, arrived } }, Input::PeerUnreachable(a) => { let a: NodeId = a; Input::PeerUnreachable(a) }, Input::PeerGone(a) => { let a: NodeId = a; Input::PeerGone(a) }, Input::PeerForgot(a) => { let a: NodeId = a; Input::PeerForgot(a) }, Input::Campaign => { Input::Campaign } } }

// raft_core::Persist
fn persist(x: Persist) -> Persist { let Persist { write, hard_state, snapshot, truncate_from, append, then } = x; let write: WriteId = write; let hard_state: Option<HardState> = hard_state; let snapshot: Option<Box<SnapshotWrite>> = snapshot; let truncate_from: Option<LogIndex> = truncate_from; let append: Arc<[Entry]> = append; let then: Withheld = then; Persist { write, hard_state, snapshot, truncate_from, append, then } }
fn persist_takes_back_from(this: &Persist) -> Option<LogIndex> { Persist::takes_back_from(this) }

// raft_core::ReadFailure
fn read_failure(x: ReadFailure) -> ReadFailure { match x { ReadFailure::Compacted => { ReadFailure::Compacted }, ReadFailure::Failed(a) => { let a: String = a; ReadFailure::Failed(a) } } }

// raft_core::ReadReady
fn read_ready(x: ReadReady) -> ReadReady { let ReadReady { reads, index, lease_until_ticks } = x; let reads: Vec<ReadId> = reads; let index: LogIndex = index; let lease_until_ticks: Option<u64> = lease_until_ticks; ReadReady { reads, index, lease_until_ticks } }

// raft_core::Rejection
fn rejection(x: Rejection) -> Rejection { match x { Rejection::NotLeader { leader } => { let leader: Option<NodeId> = leader; Rejection::NotLeader { leader } }, Rejection::Busy => { Rejection::Busy }, Rejection::Transferring { to } => { let to: NodeId = to; Rejection::Transferring { to } }, Rejection::ReadTimedOut => { Rejection::ReadTimedOut }, Rejection::ReadsRefused => { Rejection::ReadsRefused }, Rejection::NotReady => { Rejection::NotReady }, Rejection::ChangeUnderWay => { Rejection::ChangeUnderWay }, Rejection::Change(a) => { let a: ChangeError = a; Rejection::Change(a) }, Rejection::NoCandidate(a) => { let a: NodeId = a; Rejection::NoCandidate(a) } } }

// raft_core::SnapshotWrite
fn snapshot_write(x: SnapshotWrite) -> SnapshotWrite { let SnapshotWrite { snapshot, log_start, replaces_log } = x; let snapshot: SnapshotMeta = snapshot; let log_start: LogId = log_start; let replaces_log: bool = replaces_log; SnapshotWrite { snapshot, log_start, replaces_log } }

// raft_core::StepDown
fn step_down(x: StepDown) -> StepDown { match x { StepDown::HigherTerm => { StepDown::HigherTerm }, StepDown::NoQuorum => { StepDown::NoQuorum }, StepDown::StuckDisk => { StepDown::StuckDisk }, StepDown::Removed => { StepDown::Removed } } }

// raft_core::Withheld
fn withheld(x: Withheld) -> Withheld { x }
fn withheld_release(this: Withheld) -> Vec<(NodeId, DurableMessage)> { Withheld::release(this) }
fn withheld_drop_claims_from(this: &mut Withheld, truncated: LogIndex) { Withheld::drop_claims_from(this, truncated) }
fn withheld_is_empty(this: &Withheld) -> bool { Withheld::is_empty(this) }
fn withheld_peek(this: &Withheld) -> &[(NodeId, DurableMessage)] { Withheld::peek(this) }

// raft_core::ENTRY_OVERHEAD_BYTES
const ENTRY_OVERHEAD_BYTES: usize = raft_core::ENTRY_OVERHEAD_BYTES;

// raft_core::Entry
fn entry(x: Entry) -> Entry { let Entry { id, kind, data } = x; let id: LogId = id; let kind: EntryKind = kind; let data: Bytes = data; Entry { id, kind, data } }
fn entry_new(term: Term, index: LogIndex, kind: EntryKind, data: Bytes) -> Entry { Entry::new(term, index, kind, data) }
fn entry_size_bytes(this: &Entry) -> usize { Entry::size_bytes(this) }

// raft_core::EntryKind
fn entry_kind(x: EntryKind) -> EntryKind { match x { EntryKind::Noop => { EntryKind::Noop }, EntryKind::Command => { EntryKind::Command }, EntryKind::Birth => { EntryKind::Birth }, EntryKind::Configuration => { EntryKind::Configuration } } }
fn entry_kind_from_number(number: u8) -> Option<EntryKind> { EntryKind::from_number(number) }

// raft_core::ClusterId
fn cluster_id(x: ClusterId) -> ClusterId { let ClusterId(a) = x; let a: u128 = a; ClusterId(a) }

// raft_core::Incarnation
fn incarnation(x: Incarnation) -> Incarnation { let Incarnation(a) = x; let a: u128 = a; Incarnation(a) }

// raft_core::LogId
fn log_id(x: LogId) -> LogId { let LogId { term, index } = x; let term: Term = term; let index: LogIndex = index; LogId { term, index } }
const LOG_ID_ZERO: LogId = LogId::ZERO;
fn log_id_new(term: Term, index: LogIndex) -> LogId { LogId::new(term, index) }

// raft_core::LogIndex
fn log_index(x: LogIndex) -> LogIndex { let LogIndex(a) = x; let a: u64 = a; LogIndex(a) }
const LOG_INDEX_ZERO: LogIndex = LogIndex::ZERO;
const LOG_INDEX_MAX: LogIndex = LogIndex::MAX;
const LOG_INDEX_LIMIT: LogIndex = LogIndex::LIMIT;
fn log_index_next(this: LogIndex) -> LogIndex { LogIndex::next(this) }
fn log_index_prev(this: LogIndex) -> LogIndex { LogIndex::prev(this) }

// raft_core::NodeId
fn node_id(x: NodeId) -> NodeId { let NodeId(a) = x; let a: u64 = a; NodeId(a) }

// raft_core::ReadBatch
fn read_batch(x: ReadBatch) -> ReadBatch { let ReadBatch { start, number } = x; let start: u64 = start; let number: u64 = number; ReadBatch { start, number } }

// raft_core::ReadId
fn read_id(x: ReadId) -> ReadId { let ReadId(a) = x; let a: u64 = a; ReadId(a) }

// raft_core::RequestId
fn request_id(x: RequestId) -> RequestId { let RequestId(a) = x; let a: u64 = a; RequestId(a) }

// raft_core::Round
fn round(x: Round) -> Round { let Round(a) = x; let a: u64 = a; Round(a) }

// raft_core::Term
fn term(x: Term) -> Term { let Term(a) = x; let a: u64 = a; Term(a) }
const TERM_MAX: Term = Term::MAX;
fn term_next(this: Term) -> Term { Term::next(this) }

// raft_core::WriteId
fn write_id(x: WriteId) -> WriteId { let WriteId(a) = x; let a: u64 = a; WriteId(a) }

// raft_core::TERM_LEAP_MAX
const TERM_LEAP_MAX: u64 = raft_core::TERM_LEAP_MAX;

// raft_core::Unsound
fn unsound(x: Unsound) -> Unsound { match x { Unsound::Misdirected => { Unsound::Misdirected }, Unsound::TermZero => { Unsound::TermZero }, Unsound::TermBeyond => { Unsound::TermBeyond }, Unsound::Position => { Unsound::Position }, Unsound::Candidate => { Unsound::Candidate }, Unsound::Run => { Unsound::Run }, Unsound::Configuration => { Unsound::Configuration }, Unsound::Commit => { Unsound::Commit }, Unsound::Round => { Unsound::Round }, Unsound::Acknowledged => { Unsound::Acknowledged }, Unsound::AnotherLeads => { Unsound::AnotherLeads }, Unsound::Snapshot => { Unsound::Snapshot }, other => other } }
const UNSOUND_ALL: &'static [Unsound] = Unsound::ALL;
fn unsound_name(this: Unsound) -> &'static str { Unsound::name(this) }

// raft_core::AppendEntries
fn append_entries(x: AppendEntries) -> AppendEntries { let AppendEntries { term, prev, entries, commit } = x; let term: Term = term; let prev: LogId = prev; let entries: Arc<[Entry]> = entries; let commit: LogIndex = commit; AppendEntries { term, prev, entries, commit } }
fn append_entries_last_index(this: &AppendEntries) -> LogIndex { AppendEntries::last_index(this) }

// raft_core::AppendOutcome
fn append_outcome(x: AppendOutcome) -> AppendOutcome { match x { AppendOutcome::Accepted { matched } => { let matched: LogIndex = matched; AppendOutcome::Accepted { matched } }, AppendOutcome::Rejected { prev, hint } => { let prev: LogIndex = prev; let hint: LogId = hint; AppendOutcome::Rejected { prev, hint } } } }

// raft_core::AppendResponse
fn append_response(x: AppendResponse) -> AppendResponse { let AppendResponse { term, outcome } = x; let term: Term = term; let outcome: AppendOutcome = outcome; AppendResponse { term, outcome } }

// raft_core::CommitAdvanced
fn commit_advanced(x: CommitAdvanced) -> CommitAdvanced { let CommitAdvanced { term, commit } = x; let term: Term = term; let commit: LogIndex = commit; CommitAdvanced { term, commit } }

// raft_core::DurableMessage
fn durable_message(x: DurableMessage) -> DurableMessage { match x { DurableMessage::RequestVote(a) => { let a: RequestVote = a; DurableMessage::RequestVote(a) }, DurableMessage::VoteResponse(a) => { let a: VoteResponse = a; DurableMessage::VoteResponse(a) }, DurableMessage::AppendResponse(a) => { let a: AppendResponse = a; DurableMessage::AppendResponse(a) } } }
fn durable_message_term(this: &DurableMessage) -> Term { DurableMessage::term(this) }
fn durable_message_claims_log_through(this: &DurableMessage) -> Option<LogIndex> { DurableMessage::claims_log_through(this) }

// raft_core::Envelope
fn envelope(x: Envelope) -> Envelope { let Envelope { from, to, message } = x; let from: NodeId = from; let to: NodeId = to; let message: Message = message; Envelope { from, to, message } }

// raft_core::Heartbeat
fn heartbeat(x: Heartbeat) -> Heartbeat { let Heartbeat { term, commit, round } = x; let term: Term = term; let commit: LogIndex = commit; let round: Round = round; Heartbeat { term, commit, round } }

// raft_core::HeartbeatResponse
fn heartbeat_response(x: HeartbeatResponse) -> HeartbeatResponse { let HeartbeatResponse { term, round } = x; let term: Term = term; let round: Round = round; HeartbeatResponse { term, round } }

// raft_core::InstallSnapshot
fn install_snapshot(x: InstallSnapshot) -> InstallSnapshot { let InstallSnapshot { term, snapshot } = x; let term: Term = term; let snapshot: SnapshotMeta = snapshot; InstallSnapshot { term, snapshot } }
fn install_snapshot_is_sound(this: &InstallSnapshot) -> bool { InstallSnapshot::is_sound(this) }

// raft_core::Message
fn message(x: Message) -> Message { match x { Message::Open(a) => { let a: OpenMessage = a; Message::Open(a) }, Message::Durable(a) => { let a: DurableMessage = a; Message::Durable(a) } } }
fn message_term(this: &Message) -> Term { Message::term(this) }

// raft_core::OpenMessage
fn open_message(x: OpenMessage) -> OpenMessage { match x { OpenMessage::AppendEntries(a) => { let a: AppendEntries = a; OpenMessage::AppendEntries(a) }, OpenMessage::Heartbeat(a) => { let a: Heartbeat = a; OpenMessage::Heartbeat(a) }, OpenMessage::HeartbeatResponse(a) => { let a: HeartbeatResponse = a; OpenMessage::HeartbeatResponse(a) }, OpenMessage::CommitAdvanced(a) => { let a: CommitAdvanced = a; OpenMessage::CommitAdvanced(a) }, OpenMessage::PreVote(a) => { let a: PreVote = a; OpenMessage::PreVote(a) }, OpenMessage::PreVoteResponse(a) => { let a: PreVoteResponse = a; OpenMessage::PreVoteResponse(a) }, OpenMessage::TimeoutNow(a) => { let a: TimeoutNow = a; OpenMessage::TimeoutNow(a) }, OpenMessage::ReadIndex(a) => { let a: ReadIndex = a; OpenMessage::ReadIndex(a) }, OpenMessage::ReadIndexResponse(a) => { let a: ReadIndexResponse = a; OpenMessage::ReadIndexResponse(a) } } }
fn open_message_term(this: &OpenMessage) -> Term { OpenMessage::term(this) }

// raft_core::PreVote
fn pre_vote(x: PreVote) -> PreVote { let PreVote { term, last, transfer } = x; let term: Term = term; let last: LogId = last; let transfer: bool = transfer; PreVote { term, last, transfer } }

// raft_core::PreVoteResponse
fn pre_vote_response(x: PreVoteResponse) -> PreVoteResponse { let PreVoteResponse { term, granted } = x; let term: Term = term; let granted: bool = granted; PreVoteResponse { term, granted } }

// raft_core::ReadIndex
fn read_index(x: ReadIndex) -> ReadIndex { let ReadIndex { term, batch } = x; let term: Term = term; let batch: ReadBatch = batch; ReadIndex { term, batch } }

// raft_core::ReadIndexResponse
fn read_index_response(x: ReadIndexResponse) -> ReadIndexResponse { let ReadIndexResponse { term, batch, index } = x; let term: Term = term; let batch: ReadBatch = batch; let index: Option<LogIndex> = index; ReadIndexResponse { term, batch, index } }

// raft_core::RequestVote
fn request_vote(x: RequestVote) -> RequestVote { let RequestVote { term, last, transfer } = x; let term: Term = term; let last: LogId = last; let transfer: bool = transfer; RequestVote { term, last, transfer } }

// raft_core::SnapshotMeta
fn snapshot_meta(x: SnapshotMeta) -> SnapshotMeta { let SnapshotMeta { last, configuration } = x; let last: LogId = last; let configuration: Arc<Configuration> = configuration; SnapshotMeta { last, configuration } }

// raft_core::TimeoutNow
fn timeout_now(x: TimeoutNow) -> TimeoutNow { let TimeoutNow { term } = x; let term: Term = term; TimeoutNow { term } }

// raft_core::VoteResponse
fn vote_response(x: VoteResponse) -> VoteResponse { let VoteResponse { term, granted } = x; let term: Term = term; let granted: bool = granted; VoteResponse { term, granted } }

// raft_core::Raft
fn raft(x: Raft) -> Raft { x }
fn raft_new(config: Config, recovered: Recovered) -> Result<Raft, ConfigError> { Raft::new(config, recovered) }
fn raft_step(this: &mut Raft, input: Input) -> Vec<Effect> { Raft::step(this, input) }
fn raft_role(this: &Raft) -> Role { Raft::role(this) }
fn raft_id(this: &Raft) -> NodeId { Raft::id(this) }
fn raft_term(this: &Raft) -> Term { Raft::term(this) }
fn raft_leader(this: &Raft) -> Option<NodeId> { Raft::leader(this) }
fn raft_commit(this: &Raft) -> LogIndex { Raft::commit(this) }
fn raft_handed_out(this: &Raft) -> LogIndex { Raft::handed_out(this) }
fn raft_durable(this: &Raft) -> LogIndex { Raft::durable(this) }
fn raft_awaits_disk(this: &Raft) -> bool { Raft::awaits_disk(this) }
fn raft_last(this: &Raft) -> LogId { Raft::last(this) }
fn raft_log_start(this: &Raft) -> LogId { Raft::log_start(this) }
fn raft_configuration(this: &Raft) -> &Configuration { Raft::configuration(this) }
fn raft_configuration_index(this: &Raft) -> LogIndex { Raft::configuration_index(this) }
fn raft_snapshot(this: &Raft) -> Option<&SnapshotMeta> { Raft::snapshot(this) }
fn raft_snapshot_at(this: &Raft, index: LogIndex) -> Option<SnapshotMeta> { Raft::snapshot_at(this, index) }
fn raft_status(this: &Raft) -> Status { Raft::status(this) }
fn raft_is_alone(this: &Raft) -> bool { Raft::is_alone(this) }
fn raft_invariants(this: &Raft) -> Result<(), Violation> { Raft::invariants(this) }
fn raft_judge(this: &Raft, envelope: &Envelope) -> Result<(), Unsound> { Raft::judge(this, envelope) }
fn raft_committed_configuration(this: &Raft) -> &Configuration { Raft::committed_configuration(this) }
fn raft_acquaintances(this: &Raft) -> BTreeSet<NodeId> { Raft::acquaintances(this) }
fn raft_change_is_under_way(this: &Raft) -> bool { Raft::change_is_under_way(this) }

// raft_core::Recovered
fn recovered(x: Recovered) -> Recovered { let Recovered { hard_state, snapshot, log_start, last, terms, configurations, tail, applied } = x; let hard_state: HardState = hard_state; let snapshot: Option<SnapshotMeta> = snapshot; let log_start: LogId = log_start; let last: LogId = last; let terms: Vec<LogId> = terms; let configurations: Vec<(LogIndex, Configuration)> = configurations; let tail: Vec<Entry> = tail; let applied: LogIndex = applied; Recovered { hard_state, snapshot, log_start, last, terms, configurations, tail, applied } }

// raft_core::PeerState
fn peer_state(x: PeerState) -> PeerState { match x { PeerState::Probe => { PeerState::Probe }, PeerState::Replicate => { PeerState::Replicate }, PeerState::Snapshot => { PeerState::Snapshot } } }

// raft_core::PeerStatus
fn peer_status(x: PeerStatus) -> PeerStatus { let PeerStatus { id, state, matched, next, inflight, active, rounds } = x; let id: NodeId = id; let state: PeerState = state; let matched: LogIndex = matched; let next: LogIndex = next; let inflight: usize = inflight; let active: bool = active; let rounds: u32 = rounds; PeerStatus { id, state, matched, next, inflight, active, rounds } }

// raft_core::Role
fn role(x: Role) -> Role { match x { Role::Follower => { Role::Follower }, Role::PreCandidate => { Role::PreCandidate }, Role::Candidate => { Role::Candidate }, Role::Leader => { Role::Leader } } }

// raft_core::Status
fn status(x: Status) -> Status { let Status { id, role, term, voted_for, leader, commit, handed_out, durable, last, log_start, snapshot, configuration, configuration_index, transfer, lease_until_ticks, peers } = x; let id: NodeId = id; let role: Role = role; let term: Term = term; let voted_for: Option<NodeId> = voted_for; let leader: Option<NodeId> = leader; let commit: LogIndex = commit; let handed_out: LogIndex = handed_out; let durable: LogIndex = durable; let last: LogId = last; let log_start: LogId = log_start; let snapshot: LogId = snapshot; let configuration: Configuration = configuration; let configuration_index: LogIndex = configuration_index; let transfer: Option<NodeId> = transfer; let lease_until_ticks: Option<u64> = lease_until_ticks; let peers: Vec<PeerStatus> = peers; Status { id, role, term, voted_for, leader, commit, handed_out, durable, last, log_start, snapshot, configuration, configuration_index, transfer, lease_until_ticks, peers } }

// raft_core::Violation
fn violation(x: Violation) -> Violation { match x { Violation::CommittedConflict { leader, term, index } => { let leader: NodeId = leader; let term: Term = term; let index: LogIndex = index; Violation::CommittedConflict { leader, term, index } }, Violation::Log(a) => { let a: String = a; Violation::Log(a) }, Violation::Invariant(a) => { let a: String = a; Violation::Invariant(a) } } }

// What implements which trait.
implement!([Clone] DecodeError, Member, Configuration, Step, Change, ChangeError, VoteResult, Config, ConfigError, Commit, Effect, HardState, Input, Persist, ReadFailure, ReadReady, Rejection, SnapshotWrite, StepDown, Withheld, Entry, EntryKind, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, Unsound, AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Envelope, Heartbeat, HeartbeatResponse, InstallSnapshot, Message, OpenMessage, PreVote, PreVoteResponse, ReadIndex, ReadIndexResponse, RequestVote, SnapshotMeta, TimeoutNow, VoteResponse, Raft, Recovered, PeerState, PeerStatus, Role, Status, Violation);
implement!([Copy] DecodeError, ChangeError, VoteResult, HardState, Rejection, StepDown, EntryKind, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, Unsound, PeerState, Role);
implement!([Debug] DecodeError, Member, Configuration, Step, Change, ChangeError, VoteResult, Config, ConfigError, Commit, Effect, HardState, Input, Persist, ReadFailure, ReadReady, Rejection, SnapshotWrite, StepDown, Withheld, Entry, EntryKind, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, Unsound, AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Envelope, Heartbeat, HeartbeatResponse, InstallSnapshot, Message, OpenMessage, PreVote, PreVoteResponse, ReadIndex, ReadIndexResponse, RequestVote, SnapshotMeta, TimeoutNow, VoteResponse, Raft, Recovered, PeerState, PeerStatus, Role, Status, Violation);
implement!([Default] Member, Configuration, HardState, Withheld, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, SnapshotMeta, Recovered);
implement!([Display] DecodeError, Configuration, ChangeError, ConfigError, ReadFailure, Rejection, StepDown, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadId, RequestId, Round, Term, WriteId, Unsound, Role, Violation);
implement!([Eq] DecodeError, Member, Configuration, Step, Change, ChangeError, VoteResult, Config, ConfigError, Commit, Effect, HardState, Input, Persist, ReadFailure, ReadReady, Rejection, SnapshotWrite, StepDown, Withheld, Entry, EntryKind, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, Unsound, AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Envelope, Heartbeat, HeartbeatResponse, InstallSnapshot, Message, OpenMessage, PreVote, PreVoteResponse, ReadIndex, ReadIndexResponse, RequestVote, SnapshotMeta, TimeoutNow, VoteResponse, Raft, Recovered, PeerState, PeerStatus, Role, Status, Violation);
implement!([Error] DecodeError, ChangeError, ConfigError, ReadFailure, Rejection, StepDown, Unsound, Violation);
implement!([From<ChangeError>] Rejection);
implement!([From<DurableMessage>] Message);
implement!([From<OpenMessage>] Message);
implement!([Hash] Member, Configuration, Step, Change, ChangeError, Config, Commit, Effect, HardState, Input, Persist, ReadFailure, ReadReady, Rejection, SnapshotWrite, StepDown, Withheld, Entry, EntryKind, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, Unsound, AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Envelope, Heartbeat, HeartbeatResponse, InstallSnapshot, Message, OpenMessage, PreVote, PreVoteResponse, ReadIndex, ReadIndexResponse, RequestVote, SnapshotMeta, TimeoutNow, VoteResponse, Raft, PeerState, Role, Violation);
implement!([Ord] Member, Configuration, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, Unsound);
implement!([PartialEq] DecodeError, Member, Configuration, Step, Change, ChangeError, VoteResult, Config, ConfigError, Commit, Effect, HardState, Input, Persist, ReadFailure, ReadReady, Rejection, SnapshotWrite, StepDown, Withheld, Entry, EntryKind, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, Unsound, AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Envelope, Heartbeat, HeartbeatResponse, InstallSnapshot, Message, OpenMessage, PreVote, PreVoteResponse, ReadIndex, ReadIndexResponse, RequestVote, SnapshotMeta, TimeoutNow, VoteResponse, Raft, Recovered, PeerState, PeerStatus, Role, Status, Violation);
implement!([PartialOrd] Member, Configuration, ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term, WriteId, Unsound);
