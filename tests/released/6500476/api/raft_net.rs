// The public items of raft_net. See tests/api.rs.

use actix::{Actor, Addr, Handler, Message, Recipient};
use actix::dev::MessageResponse;
use bytes::Bytes;
use raft_core::{ClusterId, Incarnation, InstallSnapshot, LogId, LogIndex, NodeId, Term};
use raft_net::{Answer, BoundListener, CertificateProblem, ChunkSink, ChunkSource, Claim, DecodeError, DialError, Dialled, EncodeError, EncodedFrame, Ending, ForwardOutcome, Forwarded, Frame, FrameDecoder, FrameEncoder, FrameKind, GetListenerStats, Held, Inbound, Known, Limits, ListenError, Listener, ListenerStats, Local, NotApplied, NotTaken, Outgoing, PeerConnection, PeerEvent, PeerHello, PeerSender, PeerStats, ReceptionStats, Recipients, Refusal, RoundTrip, SendError, Shown, SnapshotArrived, SnapshotOffer, SnapshotProgress, SnapshotReceiver, SnapshotSender, SnapshotSent, SnapshotTransfer, Stop, Tls, TlsFile, TlsFileError, TlsFileProblem, TlsFiles, TlsName, TlsNameError, TlsStats, TransferError, Visit, VisitError, Visited, WhyNotTaken};
use rmp_serde::decode::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc::Sender;

// raft_net::DecodeError
fn decode_error(x: DecodeError) -> DecodeError { match x { DecodeError::Magic => { DecodeError::Magic }, DecodeError::Version { found, expected } => { let found: u8 = found; let expected: u8 = expected; DecodeError::Version { found, expected } }, DecodeError::Kind { number } => { let number: u8 = number; DecodeError::Kind { number } }, DecodeError::OutOfPlace { kind } => { let kind: FrameKind = kind; DecodeError::OutOfPlace { kind } }, DecodeError::Flags { flags } => { let flags: u16 = flags; DecodeError::Flags { flags } }, DecodeError::Group { group } => { let group: u64 = group; DecodeError::Group { group } }, DecodeError::TooLong { len, max } => { let len: u64 = len; let max: usize = max; DecodeError::TooLong { len, max } }, DecodeError::Checksum { found, expected } => { let found: u32 = found; let expected: u32 = expected; DecodeError::Checksum { found, expected } }, DecodeError::Body { kind, source } => { let kind: FrameKind = kind; let source: Error = source; DecodeError::Body { kind, source } }, DecodeError::Trailing { kind } => { let kind: FrameKind = kind; DecodeError::Trailing { kind } }, DecodeError::Number { what, number } => { let what: &'static str = what; let number: u64 = number; DecodeError::Number { what, number } }, DecodeError::EntryKind { number, index } => { let number: u8 = number; let index: LogIndex = index; DecodeError::EntryKind { number, index } }, DecodeError::EntryTerm { term, index, at_least, at_most } => { let term: Term = term; let index: LogIndex = index; let at_least: Term = at_least; let at_most: Term = at_most; DecodeError::EntryTerm { term, index, at_least, at_most } }, DecodeError::Reason { len } => { let len: usize = len; DecodeError::Reason { len } }, DecodeError::Payload { kind, len, max } => { let kind: FrameKind = kind; let len: usize = len; let max: usize = max; DecodeError::Payload { kind, len, max } }, DecodeError::Address { len } => { let len: usize = len; DecodeError::Address { len } }, DecodeError::Configuration(a) => { let a: raft_core::membership::DecodeError = a; DecodeError::Configuration(a) } } }
fn decode_error_name(this: &DecodeError) -> &'static str { DecodeError::name(this) }

// raft_net::FrameDecoder
fn frame_decoder(x: FrameDecoder) -> FrameDecoder { x }
fn frame_decoder_new(limits: &Limits) -> FrameDecoder { FrameDecoder::new(limits) }
fn frame_decoder_feed(this: &mut FrameDecoder, bytes: &[u8]) { FrameDecoder::feed(this, bytes) }
fn frame_decoder_next_frame(this: &mut FrameDecoder) -> Result<Option<Frame>, DecodeError> { FrameDecoder::next_frame(this) }

// raft_net::EncodeError
fn encode_error(x: EncodeError) -> EncodeError { match x { EncodeError::TooLong { len, max } => { let len: usize = len; let max: usize = max; EncodeError::TooLong { len, max } }, EncodeError::TooManyItems { items } => { let items: usize = items; EncodeError::TooManyItems { items } }, EncodeError::TooManyMembers { members } => { let members: usize = members; EncodeError::TooManyMembers { members } }, EncodeError::IntroductionTooLong { members, len, max } => { let members: usize = members; let len: usize = len; let max: usize = max; EncodeError::IntroductionTooLong { members, len, max } }, EncodeError::Address { address } => { let address: String = address; EncodeError::Address { address } }, EncodeError::NotARun { index } => { let index: LogIndex = index; EncodeError::NotARun { index } }, EncodeError::Number { number } => { let number: u64 = number; EncodeError::Number { number } }, EncodeError::Reason { len } => { let len: usize = len; EncodeError::Reason { len } }, EncodeError::Payload { kind, len, max } => { let kind: FrameKind = kind; let len: usize = len; let max: usize = max; EncodeError::Payload { kind, len, max } }, EncodeError::Offer { why } => { let why: String = why; EncodeError::Offer { why } }, EncodeError::Body(a) => { let a: rmp_serde::encode::Error = a; EncodeError::Body(a) } } }

// raft_net::EncodedFrame
fn encoded_frame(x: EncodedFrame) -> EncodedFrame { x }
fn encoded_frame_len(this: &EncodedFrame) -> usize { EncodedFrame::len(this) }
fn encoded_frame_as_bytes(this: &EncodedFrame) -> &Bytes { EncodedFrame::as_bytes(this) }

// raft_net::FrameEncoder
fn frame_encoder(x: FrameEncoder) -> FrameEncoder { x }
fn frame_encoder_new(limits: &Limits) -> FrameEncoder { FrameEncoder::new(limits) }
fn frame_encoder_encode(this: &mut FrameEncoder, frame: &Frame) -> Result<EncodedFrame, EncodeError> { FrameEncoder::encode(this, frame) }
fn frame_encoder_encode_for(this: &mut FrameEncoder, to: &PeerSender, frame: Frame) -> Result<Outgoing, EncodeError> { FrameEncoder::encode_for(this, to, frame) }

// raft_net::DialError
fn dial_error(x: DialError) -> DialError { match x { DialError::NoAddress => { DialError::NoAddress }, DialError::Connect { address, source } => { let address: String = address; let source: std::io::Error = source; DialError::Connect { address, source } }, DialError::TimedOut { address, limit } => { let address: String = address; let limit: Duration = limit; DialError::TimedOut { address, limit } }, DialError::Handshake { address, source } => { let address: String = address; let source: Ending = source; DialError::Handshake { address, source } } } }

// raft_net::Ending
fn ending(x: Ending) -> Ending { match x { Ending::Closed => { Ending::Closed }, Ending::Reset => { Ending::Reset }, Ending::Io(a) => { let a: std::io::Error = a; Ending::Io(a) }, Ending::Stalled(a) => { let a: Duration = a; Ending::Stalled(a) }, Ending::Idle(a) => { let a: Duration = a; Ending::Idle(a) }, Ending::Malformed(a) => { let a: DecodeError = a; Ending::Malformed(a) }, Ending::Refused(a) => { let a: Refusal = a; Ending::Refused(a) }, Ending::NotTls => { Ending::NotTls }, Ending::Replaced => { Ending::Replaced }, Ending::Contradicted(a) => { let a: Refusal = a; Ending::Contradicted(a) }, Ending::Evicted => { Ending::Evicted }, Ending::Stopped => { Ending::Stopped }, Ending::ReceiverGone => { Ending::ReceiverGone }, Ending::Panicked => { Ending::Panicked } } }
fn ending_is_reset(this: &Ending) -> bool { Ending::is_reset(this) }

// raft_net::Inbound
fn inbound(x: Inbound) -> Inbound { let Inbound { from, starts, frames } = x; let from: NodeId = from; let starts: u64 = starts; let frames: Vec<Frame> = frames; Inbound { from, starts, frames } }
fn inbound_result(x: <Inbound as actix::Message>::Result) -> () { x }

// raft_net::PeerEvent
fn peer_event(x: PeerEvent) -> PeerEvent { match x { PeerEvent::Connected { peer, hello } => { let peer: NodeId = peer; let hello: PeerHello = hello; PeerEvent::Connected { peer, hello } }, PeerEvent::Lost { peer, reset, reason } => { let peer: NodeId = peer; let reset: bool = reset; let reason: Ending = reason; PeerEvent::Lost { peer, reset, reason } }, PeerEvent::Unreachable { peer, refused, reason } => { let peer: NodeId = peer; let refused: bool = refused; let reason: DialError = reason; PeerEvent::Unreachable { peer, refused, reason } }, PeerEvent::Refused { peer, reason } => { let peer: NodeId = peer; let reason: Refusal = reason; PeerEvent::Refused { peer, reason } }, PeerEvent::Accepted { peer, hello } => { let peer: NodeId = peer; let hello: PeerHello = hello; PeerEvent::Accepted { peer, hello } }, PeerEvent::Closed { peer, reason } => { let peer: NodeId = peer; let reason: Ending = reason; PeerEvent::Closed { peer, reason } }, PeerEvent::Turned { peer, remote, reason } => { let peer: Option<NodeId> = peer; let remote: SocketAddr = remote; let reason: Refusal = reason; PeerEvent::Turned { peer, remote, reason } }, PeerEvent::ListenerFailed { reason } => { let reason: Ending = reason; PeerEvent::ListenerFailed { reason } } } }
fn peer_event_result(x: <PeerEvent as actix::Message>::Result) -> () { x }

// raft_net::PeerHello
fn peer_hello(x: PeerHello) -> PeerHello { let PeerHello { incarnation, starts, cluster, held, address } = x; let incarnation: Incarnation = incarnation; let starts: u64 = starts; let cluster: Option<ClusterId> = cluster; let held: Held = held; let address: String = address; PeerHello { incarnation, starts, cluster, held, address } }

// raft_net::Answer
fn answer(x: Answer) -> Answer { let Answer { request, outcome } = x; let request: u64 = request; let outcome: ForwardOutcome = outcome; Answer { request, outcome } }

// raft_net::ForwardOutcome
fn forward_outcome(x: ForwardOutcome) -> ForwardOutcome { match x { ForwardOutcome::Committed { index, term, response } => { let index: LogIndex = index; let term: Term = term; let response: Bytes = response; ForwardOutcome::Committed { index, term, response } }, ForwardOutcome::Refused { index, term, reason } => { let index: LogIndex = index; let term: Term = term; let reason: Bytes = reason; ForwardOutcome::Refused { index, term, reason } }, ForwardOutcome::NotApplied { why } => { let why: NotApplied = why; ForwardOutcome::NotApplied { why } }, ForwardOutcome::NotLeader { leader } => { let leader: Option<NodeId> = leader; ForwardOutcome::NotLeader { leader } }, ForwardOutcome::Busy => { ForwardOutcome::Busy }, ForwardOutcome::TooLarge { max } => { let max: u64 = max; ForwardOutcome::TooLarge { max } }, ForwardOutcome::Superseded => { ForwardOutcome::Superseded }, ForwardOutcome::Unknown => { ForwardOutcome::Unknown } } }

// raft_net::Forwarded
fn forwarded(x: Forwarded) -> Forwarded { let Forwarded { request, data } = x; let request: u64 = request; let data: Bytes = data; Forwarded { request, data } }

// raft_net::Frame
fn frame(x: Frame) -> Frame { match x { Frame::Raft(a) => { let a: raft_core::Message = a; Frame::Raft(a) }, Frame::Forward(a) => { let a: Vec<Forwarded> = a; Frame::Forward(a) }, Frame::Answers(a) => { let a: Vec<Answer> = a; Frame::Answers(a) }, Frame::Digest { index, digest, announced } => { let index: LogIndex = index; let digest: u128 = digest; let announced: bool = announced; Frame::Digest { index, digest, announced } }, Frame::Manage { request, data } => { let request: u64 = request; let data: Bytes = data; Frame::Manage { request, data } }, Frame::Managed { request, data } => { let request: u64 = request; let data: Bytes = data; Frame::Managed { request, data } } } }

// raft_net::MANAGE_LEN_MAX
const MANAGE_LEN_MAX: usize = raft_net::MANAGE_LEN_MAX;

// raft_net::MANAGED_LEN_MAX
const MANAGED_LEN_MAX: usize = raft_net::MANAGED_LEN_MAX;

// raft_net::NotApplied
fn not_applied(x: NotApplied) -> NotApplied { match x { NotApplied::AnswerForgotten { index, term } => { let index: LogIndex = index; let term: Term = term; NotApplied::AnswerForgotten { index, term } }, NotApplied::Cancelled { index, term } => { let index: LogIndex = index; let term: Term = term; NotApplied::Cancelled { index, term } }, NotApplied::SessionExpired => { NotApplied::SessionExpired }, NotApplied::BeyondWindow => { NotApplied::BeyondWindow }, NotApplied::Acknowledged => { NotApplied::Acknowledged }, NotApplied::TooManySessions => { NotApplied::TooManySessions }, NotApplied::Malformed => { NotApplied::Malformed } } }

// raft_net::REASON_LEN_MAX
const REASON_LEN_MAX: usize = raft_net::REASON_LEN_MAX;

// raft_net::FrameKind
fn frame_kind(x: FrameKind) -> FrameKind { match x { FrameKind::Hello => { FrameKind::Hello }, FrameKind::Welcome => { FrameKind::Welcome }, FrameKind::Refuse => { FrameKind::Refuse }, FrameKind::SnapshotHello => { FrameKind::SnapshotHello }, FrameKind::UrgentHello => { FrameKind::UrgentHello }, FrameKind::Confirm => { FrameKind::Confirm }, FrameKind::Visit => { FrameKind::Visit }, FrameKind::Ping => { FrameKind::Ping }, FrameKind::Pong => { FrameKind::Pong }, FrameKind::VisitAnswer => { FrameKind::VisitAnswer }, FrameKind::AppendEntries => { FrameKind::AppendEntries }, FrameKind::Heartbeat => { FrameKind::Heartbeat }, FrameKind::HeartbeatResponse => { FrameKind::HeartbeatResponse }, FrameKind::CommitAdvanced => { FrameKind::CommitAdvanced }, FrameKind::PreVote => { FrameKind::PreVote }, FrameKind::PreVoteResponse => { FrameKind::PreVoteResponse }, FrameKind::TimeoutNow => { FrameKind::TimeoutNow }, FrameKind::ReadIndex => { FrameKind::ReadIndex }, FrameKind::ReadIndexResponse => { FrameKind::ReadIndexResponse }, FrameKind::RequestVote => { FrameKind::RequestVote }, FrameKind::VoteResponse => { FrameKind::VoteResponse }, FrameKind::AppendAccepted => { FrameKind::AppendAccepted }, FrameKind::AppendRejected => { FrameKind::AppendRejected }, FrameKind::Forward => { FrameKind::Forward }, FrameKind::Answers => { FrameKind::Answers }, FrameKind::Digest => { FrameKind::Digest }, FrameKind::Manage => { FrameKind::Manage }, FrameKind::Managed => { FrameKind::Managed }, FrameKind::SnapshotOffer => { FrameKind::SnapshotOffer }, FrameKind::SnapshotWanted => { FrameKind::SnapshotWanted }, FrameKind::SnapshotChunk => { FrameKind::SnapshotChunk }, FrameKind::SnapshotDone => { FrameKind::SnapshotDone } } }
const FRAME_KIND_ALL: &'static [FrameKind] = FrameKind::ALL;
fn frame_kind_is_handshake(this: FrameKind) -> bool { FrameKind::is_handshake(this) }
fn frame_kind_is_urgent(this: FrameKind) -> bool { FrameKind::is_urgent(this) }

// raft_net::Claim
fn claim(x: Claim) -> Claim { let Claim { term, through } = x; let term: Term = term; let through: LogIndex = through; Claim { term, through } }

// raft_net::Held
fn held(x: Held) -> Held { let Held { term, last } = x; let term: Term = term; let last: LogId = last; Held { term, last } }

// raft_net::ITEMS_MAX
const ITEMS_MAX: usize = raft_net::ITEMS_MAX;

// raft_net::Limits
fn limits(x: Limits) -> Limits { let Limits { frame_len_max, handshake_frame_len_max, queue_frames_max, queue_bytes_max, urgent_frames_max, connect_timeout, handshake_timeout, ping_interval, idle_timeout, stall_timeout, handshakes_max, connections_max, connections_per_address_max, batch_frames_max, batch_bytes_max, backoff_min, backoff_max, snapshot_bytes_per_s, snapshot_bytes_max, snapshot_chunk_timeout, snapshot_finish_timeout, snapshots_received_max, snapshots_kept_max, snapshot_kept_timeout } = x; let frame_len_max: usize = frame_len_max; let handshake_frame_len_max: usize = handshake_frame_len_max; let queue_frames_max: usize = queue_frames_max; let queue_bytes_max: usize = queue_bytes_max; let urgent_frames_max: usize = urgent_frames_max; let connect_timeout: Duration = connect_timeout; let handshake_timeout: Duration = handshake_timeout; let ping_interval: Duration = ping_interval; let idle_timeout: Duration = idle_timeout; let stall_timeout: Duration = stall_timeout; let handshakes_max: usize = handshakes_max; let connections_max: usize = connections_max; let connections_per_address_max: usize = connections_per_address_max; let batch_frames_max: usize = batch_frames_max; let batch_bytes_max: usize = batch_bytes_max; let backoff_min: Duration = backoff_min; let backoff_max: Duration = backoff_max; let snapshot_bytes_per_s: Option<u64> = snapshot_bytes_per_s; let snapshot_bytes_max: u64 = snapshot_bytes_max; let snapshot_chunk_timeout: Duration = snapshot_chunk_timeout; let snapshot_finish_timeout: Duration = snapshot_finish_timeout; let snapshots_received_max: usize = snapshots_received_max; let snapshots_kept_max: usize = snapshots_kept_max; let snapshot_kept_timeout: Duration = snapshot_kept_timeout; Limits { frame_len_max, handshake_frame_len_max, queue_frames_max, queue_bytes_max, urgent_frames_max, connect_timeout, handshake_timeout, ping_interval, idle_timeout, stall_timeout, handshakes_max, connections_max, connections_per_address_max, batch_frames_max, batch_bytes_max, backoff_min, backoff_max, snapshot_bytes_per_s, snapshot_bytes_max, snapshot_chunk_timeout, snapshot_finish_timeout, snapshots_received_max, snapshots_kept_max, snapshot_kept_timeout } }
fn limits_payload_len_max(this: &Limits) -> usize { Limits::payload_len_max(this) }

// raft_net::SNAPSHOT_CHUNK_LEN_MAX
const SNAPSHOT_CHUNK_LEN_MAX: usize = raft_net::SNAPSHOT_CHUNK_LEN_MAX;

// raft_net::BoundListener
fn bound_listener(x: BoundListener) -> BoundListener { x }
fn bound_listener_local_addr(this: &BoundListener) -> SocketAddr { BoundListener::local_addr(this) }
fn bound_listener_start(this: BoundListener, local: Local, limits: Limits, recipients: Recipients, receiver: Arc<dyn SnapshotReceiver>) -> Addr<Listener> { BoundListener::start(this, local, limits, recipients, receiver) }
fn bound_listener_visited(this: BoundListener, tls: Option<Tls>, limits: Limits, visits: Sender<Visit>, dialled: Sender<Dialled>) -> Result<Visited, ListenError> { BoundListener::visited(this, tls, limits, visits, dialled) }

// raft_net::GetListenerStats
fn get_listener_stats(x: GetListenerStats) -> GetListenerStats { let GetListenerStats = x; GetListenerStats }
fn get_listener_stats_result(x: <GetListenerStats as actix::Message>::Result) -> ListenerStats { x }

// raft_net::ListenError
fn listen_error(x: ListenError) -> ListenError { match x { ListenError::AddressInUse { address } => { let address: String = address; ListenError::AddressInUse { address } }, ListenError::Bind { address, source } => { let address: String = address; let source: std::io::Error = source; ListenError::Bind { address, source } } } }

// raft_net::Listener
fn listener(x: Listener) -> Listener { x }
fn listener_bind(address: impl Display) -> Result<BoundListener, ListenError> { Listener::bind(address) }

// raft_net::ListenerStats
fn listener_stats(x: ListenerStats) -> ListenerStats { let ListenerStats { connections, accepted, accepted_urgent, broken, refused, malformed, panicked, accept_failures, frames, batches, bytes, visits, snapshots, tls } = x; let connections: u64 = connections; let accepted: u64 = accepted; let accepted_urgent: u64 = accepted_urgent; let broken: u64 = broken; let refused: BTreeMap<u8, u64> = refused; let malformed: BTreeMap<&'static str, u64> = malformed; let panicked: u64 = panicked; let accept_failures: u64 = accept_failures; let frames: u64 = frames; let batches: u64 = batches; let bytes: u64 = bytes; let visits: u64 = visits; let snapshots: ReceptionStats = snapshots; let tls: Option<TlsStats> = tls; ListenerStats { connections, accepted, accepted_urgent, broken, refused, malformed, panicked, accept_failures, frames, batches, bytes, visits, snapshots, tls } }

// raft_net::Recipients
fn recipients(x: Recipients) -> Recipients { let Recipients { inbound, events, arrived, visits } = x; let inbound: Recipient<Inbound> = inbound; let events: Recipient<PeerEvent> = events; let arrived: Recipient<SnapshotArrived> = arrived; let visits: Recipient<Visit> = visits; Recipients { inbound, events, arrived, visits } }

// raft_net::Stop
fn stop(x: Stop) -> Stop { let Stop = x; Stop }
fn stop_result(x: <Stop as actix::Message>::Result) -> () { x }

// raft_net::Known
fn known(x: Known) -> Known { let Known { incarnation, address, tls_name } = x; let incarnation: Option<Incarnation> = incarnation; let address: String = address; let tls_name: Option<TlsName> = tls_name; Known { incarnation, address, tls_name } }

// raft_net::Local
fn local(x: Local) -> Local { x }
fn local_new(node: NodeId, incarnation: Incarnation, starts: u64, cluster: Option<ClusterId>, members: BTreeMap<NodeId, Known>, held: Held) -> Local { Local::new(node, incarnation, starts, cluster, members, held) }
fn local_with_tls(this: Local, tls: Tls) -> Local { Local::with_tls(this, tls) }
fn local_tls_stats(this: &Local) -> Option<TlsStats> { Local::tls_stats(this) }
fn local_advertise(this: &Local, address: impl Into<String>) { Local::advertise(this, address) }
fn local_list(this: &Local, peer: NodeId, address: impl Into<String>) { Local::list(this, peer, address) }
fn local_addresses(this: &Local, peer: NodeId) -> Vec<String> { Local::addresses(this, peer) }
fn local_node(this: &Local) -> NodeId { Local::node(this) }
fn local_set_members(this: &Local, members: BTreeMap<NodeId, Known>, highest_id: NodeId) { Local::set_members(this, members, highest_id) }
fn local_set_cluster(this: &Local, cluster: ClusterId) { Local::set_cluster(this, cluster) }
fn local_witness(this: &Local, peer: NodeId, starts: u64, claim: Option<Claim>) -> bool { Local::witness(this, peer, starts, claim) }
fn local_committed(this: &Local, term: Term, commit: LogIndex) { Local::committed(this, term, commit) }
fn local_take_lost(this: &Local) -> BTreeSet<NodeId> { Local::take_lost(this) }
fn local_held(this: &Local) -> Held { Local::held(this) }

// raft_net::Outgoing
fn outgoing(x: Outgoing) -> Outgoing { x }

// raft_net::PeerConnection
fn peer_connection(x: PeerConnection) -> PeerConnection { x }
fn peer_connection_start(peer: NodeId, local: Local, limits: Limits, events: Recipient<PeerEvent>) -> PeerSender { PeerConnection::start(peer, local, limits, events) }

// raft_net::is_within_process
fn is_within_process(address: &str) -> bool { raft_net::is_within_process(address) }

// raft_net::PeerSender
fn peer_sender(x: PeerSender) -> PeerSender { x }
fn peer_sender_peer(this: &PeerSender) -> NodeId { PeerSender::peer(this) }
fn peer_sender_address(this: &PeerSender) -> String { PeerSender::address(this) }
fn peer_sender_try_send(this: &PeerSender, frame: impl Into<Outgoing>) -> Result<(), SendError> { PeerSender::try_send(this, frame) }
fn peer_sender_try_send_now(this: &PeerSender, frame: impl Into<Outgoing>) -> Result<(), SendError> { PeerSender::try_send_now(this, frame) }
fn peer_sender_is_connected(this: &PeerSender) -> bool { PeerSender::is_connected(this) }
fn peer_sender_stats(this: &PeerSender) -> PeerStats { PeerSender::stats(this) }
fn peer_sender_stop(this: &PeerSender) { PeerSender::stop(this) }
async fn peer_sender_stopped(this: &PeerSender) { PeerSender::stopped(this).await }

// raft_net::PeerStats
fn peer_stats(x: PeerStats) -> PeerStats { let PeerStats { connected, urgent_connected, queued_frames, queued_bytes, queued_frames_max, queued_bytes_max, frames, bytes, writes, urgent_frames, round_trip, dials, connects, urgent_connects, refusals, dropped_full, dropped_not_connected, dropped_too_large, dropped_lost } = x; let connected: bool = connected; let urgent_connected: bool = urgent_connected; let queued_frames: usize = queued_frames; let queued_bytes: usize = queued_bytes; let queued_frames_max: usize = queued_frames_max; let queued_bytes_max: usize = queued_bytes_max; let frames: u64 = frames; let bytes: u64 = bytes; let writes: u64 = writes; let urgent_frames: u64 = urgent_frames; let round_trip: Option<RoundTrip> = round_trip; let dials: u64 = dials; let connects: u64 = connects; let urgent_connects: u64 = urgent_connects; let refusals: u64 = refusals; let dropped_full: u64 = dropped_full; let dropped_not_connected: u64 = dropped_not_connected; let dropped_too_large: u64 = dropped_too_large; let dropped_lost: u64 = dropped_lost; PeerStats { connected, urgent_connected, queued_frames, queued_bytes, queued_frames_max, queued_bytes_max, frames, bytes, writes, urgent_frames, round_trip, dials, connects, urgent_connects, refusals, dropped_full, dropped_not_connected, dropped_too_large, dropped_lost } }

// raft_net::RoundTrip
fn round_trip(x: RoundTrip) -> RoundTrip { let RoundTrip { last, smoothed } = x; let last: Duration = last; let smoothed: Duration = smoothed; RoundTrip { last, smoothed } }

// raft_net::SendError
fn send_error(x: SendError) -> SendError { match x { SendError::NotConnected { peer } => { let peer: NodeId = peer; SendError::NotConnected { peer } }, SendError::Full { peer, frames, bytes } => { let peer: NodeId = peer; let frames: usize = frames; let bytes: usize = bytes; SendError::Full { peer, frames, bytes } }, SendError::TooLarge { peer, len, max } => { let peer: NodeId = peer; let len: usize = len; let max: usize = max; SendError::TooLarge { peer, len, max } } } }

// raft_net::Refusal
fn refusal(x: Refusal) -> Refusal { match x { Refusal::Version { theirs_min, theirs_max, ours_min, ours_max } => { let theirs_min: u8 = theirs_min; let theirs_max: u8 = theirs_max; let ours_min: u8 = ours_min; let ours_max: u8 = ours_max; Refusal::Version { theirs_min, theirs_max, ours_min, ours_max } }, Refusal::WrongCluster { theirs, ours } => { let theirs: ClusterId = theirs; let ours: ClusterId = ours; Refusal::WrongCluster { theirs, ours } }, Refusal::NotMe { asked, am } => { let asked: NodeId = asked; let am: NodeId = am; Refusal::NotMe { asked, am } }, Refusal::Itself { node } => { let node: NodeId = node; Refusal::Itself { node } }, Refusal::UnknownNode { node } => { let node: NodeId = node; Refusal::UnknownNode { node } }, Refusal::WrongIncarnation { node, known, shown } => { let node: NodeId = node; let known: Incarnation = known; let shown: Incarnation = shown; Refusal::WrongIncarnation { node, known, shown } }, Refusal::OldCopy { node, seen_starts, shown } => { let node: NodeId = node; let seen_starts: u64 = seen_starts; let shown: u64 = shown; Refusal::OldCopy { node, seen_starts, shown } }, Refusal::DuplicateNode { node } => { let node: NodeId = node; Refusal::DuplicateNode { node } }, Refusal::OtherPeers { theirs, ours } => { let theirs: Vec<NodeId> = theirs; let ours: Vec<NodeId> = ours; Refusal::OtherPeers { theirs, ours } }, Refusal::LostAcknowledged { node, term, acknowledged, found_term, found } => { let node: NodeId = node; let term: Term = term; let acknowledged: LogIndex = acknowledged; let found_term: Term = found_term; let found: LogId = found; Refusal::LostAcknowledged { node, term, acknowledged, found_term, found } }, Refusal::Malformed { what } => { let what: String = what; Refusal::Malformed { what } }, Refusal::TooManyConnections => { Refusal::TooManyConnections }, Refusal::Slow { limit_ms } => { let limit_ms: u64 = limit_ms; Refusal::Slow { limit_ms } }, Refusal::TlsWanted => { Refusal::TlsWanted }, Refusal::NoTls => { Refusal::NoTls }, Refusal::Certificate { ours, problem } => { let ours: bool = ours; let problem: CertificateProblem = problem; Refusal::Certificate { ours, problem } }, Refusal::Replayed => { Refusal::Replayed }, Refusal::Removed { node } => { let node: NodeId = node; Refusal::Removed { node } }, Refusal::Joining => { Refusal::Joining }, Refusal::NoJoins => { Refusal::NoJoins }, Refusal::Unreachable { address } => { let address: String = address; Refusal::Unreachable { address } }, Refusal::TlsName { name } => { let name: String = name; Refusal::TlsName { name } }, Refusal::Alive { node } => { let node: NodeId = node; Refusal::Alive { node } }, Refusal::TooManyMembers => { Refusal::TooManyMembers }, Refusal::Other { number, text } => { let number: u8 = number; let text: String = text; Refusal::Other { number, text } }, other => other } }
fn refusal_number(this: &Refusal) -> u8 { Refusal::number(this) }
fn refusal_name_of(number: u8) -> &'static str { Refusal::name_of(number) }

// raft_net::ChunkSink
fn chunk_sink() { struct Own; impl ChunkSink for Own { fn write(&mut self, _: &Bytes) -> Result<(), String> { panic!() } fn finish(self: Box<Own>) -> Result<(), String> { panic!() } } fn is<T: ChunkSink>(_: T) {} is(Own); }

// raft_net::ChunkSource
fn chunk_source() { struct Own; impl ChunkSource for Own { fn chunk(&mut self, _: u64) -> Result<Bytes, String> { panic!() } } fn is<T: ChunkSource>(_: T) {} is(Own); }

// raft_net::NotTaken
fn not_taken(x: NotTaken) -> NotTaken { let NotTaken { why, text } = x; let why: WhyNotTaken = why; let text: String = text; NotTaken { why, text } }

// raft_net::ReceptionStats
fn reception_stats(x: ReceptionStats) -> ReceptionStats { let ReceptionStats { offered, resumed, chunks, bytes, arrived, not_taken, broken } = x; let offered: u64 = offered; let resumed: u64 = resumed; let chunks: u64 = chunks; let bytes: u64 = bytes; let arrived: u64 = arrived; let not_taken: BTreeMap<u8, u64> = not_taken; let broken: u64 = broken; ReceptionStats { offered, resumed, chunks, bytes, arrived, not_taken, broken } }

// raft_net::SnapshotArrived
fn snapshot_arrived(x: SnapshotArrived) -> SnapshotArrived { let SnapshotArrived { from, starts, message } = x; let from: NodeId = from; let starts: u64 = starts; let message: InstallSnapshot = message; SnapshotArrived { from, starts, message } }
fn snapshot_arrived_result(x: <SnapshotArrived as actix::Message>::Result) -> bool { x }

// raft_net::SnapshotOffer
fn snapshot_offer(x: SnapshotOffer) -> SnapshotOffer { let SnapshotOffer { message, id, bytes, chunk_bytes } = x; let message: InstallSnapshot = message; let id: u128 = id; let bytes: u64 = bytes; let chunk_bytes: u32 = chunk_bytes; SnapshotOffer { message, id, bytes, chunk_bytes } }
fn snapshot_offer_chunks(this: &SnapshotOffer) -> u64 { SnapshotOffer::chunks(this) }

// raft_net::SnapshotProgress
fn snapshot_progress(x: SnapshotProgress) -> SnapshotProgress { let SnapshotProgress { chunks, from, sent } = x; let chunks: u64 = chunks; let from: u64 = from; let sent: u64 = sent; SnapshotProgress { chunks, from, sent } }

// raft_net::SnapshotReceiver
fn snapshot_receiver() { struct Own; impl SnapshotReceiver for Own { fn begin(&self, _: NodeId, _: &SnapshotOffer) -> Result<Box<dyn ChunkSink>, String> { panic!() } } fn is<T: SnapshotReceiver>(_: T) {} is(Own); }

// raft_net::SnapshotSender
fn snapshot_sender(x: SnapshotSender) -> SnapshotSender { x }
fn snapshot_sender_new(local: Local, limits: &Limits) -> SnapshotSender { SnapshotSender::new(local, limits) }
fn snapshot_sender_send(this: &SnapshotSender, peer: NodeId, address: String, offer: SnapshotOffer, source: Box<dyn ChunkSource>, told: Recipient<SnapshotSent>) -> SnapshotTransfer { SnapshotSender::send(this, peer, address, offer, source, told) }
fn snapshot_sender_stop(this: &SnapshotSender) { SnapshotSender::stop(this) }
async fn snapshot_sender_stopped(this: &SnapshotSender) { SnapshotSender::stopped(this).await }

// raft_net::SnapshotSent
fn snapshot_sent(x: SnapshotSent) -> SnapshotSent { let SnapshotSent { to, arrived } = x; let to: NodeId = to; let arrived: Result<(), TransferError> = arrived; SnapshotSent { to, arrived } }
fn snapshot_sent_result(x: <SnapshotSent as actix::Message>::Result) -> () { x }

// raft_net::SnapshotTransfer
fn snapshot_transfer(x: SnapshotTransfer) -> SnapshotTransfer { x }
fn snapshot_transfer_stop(this: &SnapshotTransfer) { SnapshotTransfer::stop(this) }
fn snapshot_transfer_progress(this: &SnapshotTransfer) -> SnapshotProgress { SnapshotTransfer::progress(this) }

// raft_net::TransferError
fn transfer_error(x: TransferError) -> TransferError { match x { TransferError::Unreachable(a) => { let a: DialError = a; TransferError::Unreachable(a) }, TransferError::Refused(a) => { let a: Refusal = a; TransferError::Refused(a) }, TransferError::NotTaken(a) => { let a: NotTaken = a; TransferError::NotTaken(a) }, TransferError::Lost(a) => { let a: Ending = a; TransferError::Lost(a) }, TransferError::Source(a) => { let a: String = a; TransferError::Source(a) }, TransferError::Offer(a) => { let a: EncodeError = a; TransferError::Offer(a) }, TransferError::Thread(a) => { let a: std::io::Error = a; TransferError::Thread(a) }, TransferError::Stopped => { TransferError::Stopped }, TransferError::Panicked => { TransferError::Panicked } } }

// raft_net::WhyNotTaken
fn why_not_taken(x: WhyNotTaken) -> WhyNotTaken { match x { WhyNotTaken::Unwanted => { WhyNotTaken::Unwanted }, WhyNotTaken::Busy => { WhyNotTaken::Busy }, WhyNotTaken::Failed => { WhyNotTaken::Failed }, WhyNotTaken::Unsound => { WhyNotTaken::Unsound }, WhyNotTaken::TooLarge => { WhyNotTaken::TooLarge }, WhyNotTaken::OutOfOrder => { WhyNotTaken::OutOfOrder }, WhyNotTaken::WrongLength => { WhyNotTaken::WrongLength }, WhyNotTaken::Trailing => { WhyNotTaken::Trailing }, WhyNotTaken::Malformed => { WhyNotTaken::Malformed }, WhyNotTaken::Slow => { WhyNotTaken::Slow }, WhyNotTaken::Other(a) => { let a: u8 = a; WhyNotTaken::Other(a) }, other => other } }
fn why_not_taken_number(this: WhyNotTaken) -> u8 { WhyNotTaken::number(this) }
fn why_not_taken_name_of(number: u8) -> &'static str { WhyNotTaken::name_of(number) }

// raft_net::CertificateProblem
fn certificate_problem(x: CertificateProblem) -> CertificateProblem { match x { CertificateProblem::Expired { not_after } => { let not_after: SystemTime = not_after; CertificateProblem::Expired { not_after } }, CertificateProblem::NotYetValid { not_before } => { let not_before: SystemTime = not_before; CertificateProblem::NotYetValid { not_before } }, CertificateProblem::Name { expected } => { let expected: String = expected; CertificateProblem::Name { expected } }, CertificateProblem::Chain => { CertificateProblem::Chain }, CertificateProblem::Key => { CertificateProblem::Key }, CertificateProblem::Missing => { CertificateProblem::Missing }, CertificateProblem::Unfit { what } => { let what: String = what; CertificateProblem::Unfit { what } }, other => other } }

// raft_net::Tls
fn tls(x: Tls) -> Tls { x }
fn tls_reload(this: &Tls) -> Result<bool, TlsFileError> { Tls::reload(this) }
fn tls_load(files: TlsFiles, name: Option<TlsName>) -> Result<Tls, TlsFileError> { Tls::load(files, name) }
fn tls_default_name(node: NodeId) -> String { Tls::default_name(node) }
fn tls_stats(this: &Tls) -> TlsStats { Tls::stats(this) }

// raft_net::TlsFile
fn tls_file(x: TlsFile) -> TlsFile { match x { TlsFile::Ca => { TlsFile::Ca }, TlsFile::Cert => { TlsFile::Cert }, TlsFile::Key => { TlsFile::Key } } }

// raft_net::TlsFileError
fn tls_file_error(x: TlsFileError) -> TlsFileError { let TlsFileError { file, path, problem } = x; let file: TlsFile = file; let path: PathBuf = path; let problem: TlsFileProblem = problem; TlsFileError { file, path, problem } }

// raft_net::TlsFileProblem
fn tls_file_problem(x: TlsFileProblem) -> TlsFileProblem { match x { TlsFileProblem::Missing => { TlsFileProblem::Missing }, TlsFileProblem::Unreadable(a) => { let a: std::io::Error = a; TlsFileProblem::Unreadable(a) }, TlsFileProblem::TooLong { len } => { let len: u64 = len; TlsFileProblem::TooLong { len } }, TlsFileProblem::Exposed { mode } => { let mode: u32 = mode; TlsFileProblem::Exposed { mode } }, TlsFileProblem::NotPem(a) => { let a: String = a; TlsFileProblem::NotPem(a) }, TlsFileProblem::NoCertificate => { TlsFileProblem::NoCertificate }, TlsFileProblem::NoKey => { TlsFileProblem::NoKey }, TlsFileProblem::BadKey(a) => { let a: String = a; TlsFileProblem::BadKey(a) }, TlsFileProblem::KeyMismatch => { TlsFileProblem::KeyMismatch }, TlsFileProblem::Certificate(a) => { let a: CertificateProblem = a; TlsFileProblem::Certificate(a) }, other => other } }

// raft_net::TlsFiles
fn tls_files(x: TlsFiles) -> TlsFiles { let TlsFiles { ca, cert, key } = x; let ca: PathBuf = ca; let cert: PathBuf = cert; let key: PathBuf = key; TlsFiles { ca, cert, key } }

// raft_net::TlsName
fn tls_name(x: TlsName) -> TlsName { x }
fn tls_name_new(name: impl Into<String>) -> Result<TlsName, TlsNameError> { TlsName::new(name) }
fn tls_name_of(node: NodeId) -> TlsName { TlsName::of(node) }

// raft_net::TlsNameError
fn tls_name_error(x: TlsNameError) -> TlsNameError { x }

// raft_net::TlsStats
fn tls_stats_2(x: TlsStats) -> TlsStats { let TlsStats { reloads, reloads_failed, not_after } = x; let reloads: u64 = reloads; let reloads_failed: u64 = reloads_failed; let not_after: SystemTime = not_after; TlsStats { reloads, reloads_failed, not_after } }

// raft_net::Shown
fn shown(x: Shown) -> Shown { x }
fn shown_holds(this: &Shown, name: &TlsName) -> bool { Shown::holds(this, name) }

// raft_net::VISIT_ANSWER_LEN_MAX
const VISIT_ANSWER_LEN_MAX: usize = raft_net::VISIT_ANSWER_LEN_MAX;

// raft_net::VISIT_LEN_MAX
const VISIT_LEN_MAX: usize = raft_net::VISIT_LEN_MAX;

// raft_net::Visit
fn visit(x: Visit) -> Visit { let Visit { data, remote, shown, reply } = x; let data: Bytes = data; let remote: SocketAddr = remote; let shown: Option<Shown> = shown; let reply: tokio::sync::oneshot::Sender<Result<Bytes, Refusal>> = reply; Visit { data, remote, shown, reply } }
fn visit_result(x: <Visit as actix::Message>::Result) -> () { x }

// raft_net::VisitError
fn visit_error(x: VisitError) -> VisitError { match x { VisitError::Unreachable(a) => { let a: DialError = a; VisitError::Unreachable(a) }, VisitError::Refused { address, refusal } => { let address: String = address; let refusal: Refusal = refusal; VisitError::Refused { address, refusal } }, VisitError::NotUnderstood { address } => { let address: String = address; VisitError::NotUnderstood { address } }, VisitError::Question(a) => { let a: EncodeError = a; VisitError::Question(a) } } }

// raft_net::visit
async fn visit_2(address: &str, data: Bytes, tls: Option<&Tls>, limits: &Limits) -> Result<Bytes, VisitError> { raft_net::visit(address, data, tls, limits).await }

// raft_net::Dialled
fn dialled(x: Dialled) -> Dialled { let Dialled { from, to, cluster, known, remote } = x; let from: NodeId = from; let to: NodeId = to; let cluster: Option<ClusterId> = cluster; let known: Option<Incarnation> = known; let remote: SocketAddr = remote; Dialled { from, to, cluster, known, remote } }

// raft_net::Visited
fn visited(x: Visited) -> Visited { x }
async fn visited_stop(this: Visited) -> BoundListener { Visited::stop(this).await }

// What implements which trait.
implement!([Actor] Listener, PeerConnection);
implement!([Clone] EncodedFrame, PeerHello, Answer, ForwardOutcome, Forwarded, Frame, NotApplied, FrameKind, Claim, Held, Limits, GetListenerStats, ListenerStats, Recipients, Stop, Known, Local, PeerSender, PeerStats, RoundTrip, SendError, Refusal, NotTaken, ReceptionStats, SnapshotArrived, SnapshotOffer, SnapshotProgress, SnapshotSender, SnapshotTransfer, WhyNotTaken, CertificateProblem, Tls, TlsFile, TlsFiles, TlsName, TlsNameError, TlsStats, Shown, Dialled);
implement!([Copy] NotApplied, FrameKind, Claim, Held, GetListenerStats, Stop, PeerStats, RoundTrip, SendError, SnapshotProgress, WhyNotTaken, TlsFile, TlsStats, Dialled);
implement!([Debug] DecodeError, FrameDecoder, EncodeError, EncodedFrame, FrameEncoder, DialError, Ending, Inbound, PeerEvent, PeerHello, Answer, ForwardOutcome, Forwarded, Frame, NotApplied, FrameKind, Claim, Held, Limits, BoundListener, GetListenerStats, ListenError, ListenerStats, Recipients, Stop, Known, Local, Outgoing, PeerSender, PeerStats, RoundTrip, SendError, Refusal, NotTaken, ReceptionStats, SnapshotArrived, SnapshotOffer, SnapshotProgress, SnapshotSender, SnapshotSent, SnapshotTransfer, TransferError, WhyNotTaken, CertificateProblem, Tls, TlsFile, TlsFileError, TlsFileProblem, TlsFiles, TlsName, TlsNameError, TlsStats, Shown, Visit, VisitError, Dialled, Visited);
implement!([Default] Claim, Held, Limits, ListenerStats, PeerStats, ReceptionStats, SnapshotProgress);
implement!([Display] DecodeError, EncodeError, DialError, Ending, ListenError, SendError, Refusal, NotTaken, TransferError, WhyNotTaken, CertificateProblem, TlsFile, TlsFileError, TlsFileProblem, TlsNameError, VisitError);
implement!([Eq] EncodedFrame, PeerHello, Answer, ForwardOutcome, Forwarded, Frame, NotApplied, FrameKind, Claim, Held, ListenerStats, Known, PeerStats, RoundTrip, SendError, Refusal, NotTaken, ReceptionStats, SnapshotOffer, SnapshotProgress, WhyNotTaken, CertificateProblem, TlsFile, TlsFiles, TlsName, TlsNameError, TlsStats, Shown, Dialled);
implement!([From<DecodeError>] Ending);
implement!([From<DialError>] VisitError);
implement!([From<EncodeError>] VisitError);
implement!([From<EncodedFrame>] Outgoing);
implement!([From<raft_core::membership::DecodeError>] DecodeError);
implement!([From<rmp_serde::encode::Error>] EncodeError);
implement!([From<std::io::Error>] Ending);
implement!([Handler<GetListenerStats>] Listener);
implement!([Handler<Stop>] Listener);
implement!([Hash] FrameKind);
implement!([Ord] Claim, WhyNotTaken);
implement!([PartialEq] EncodedFrame, PeerHello, Answer, ForwardOutcome, Forwarded, Frame, NotApplied, FrameKind, Claim, Held, ListenerStats, Known, PeerStats, RoundTrip, SendError, Refusal, NotTaken, ReceptionStats, SnapshotOffer, SnapshotProgress, WhyNotTaken, CertificateProblem, TlsFile, TlsFiles, TlsName, TlsNameError, TlsStats, Shown, Dialled);
implement!([PartialOrd] Claim, WhyNotTaken);
implement!([std::error::Error] DecodeError, EncodeError, DialError, Ending, ListenError, SendError, Refusal, NotTaken, TransferError, WhyNotTaken, CertificateProblem, TlsFile, TlsFileError, TlsFileProblem, TlsNameError, VisitError);
fn is_a<_A: Actor, _M: Message<Result = ListenerStats>>(x: ListenerStats) -> impl MessageResponse<_A, _M> { x }
fn is_a_2<E: Into<Ending>>(x: TransferError) -> impl From<E> { x }

// From the crates below.
const _: usize = raft_net::ADDRESS_LEN_MAX;
const _: fn(&str) -> bool = raft_net::is_address;
