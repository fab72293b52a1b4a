// The public items of raft_net that commit fcc1f02 added. See tests/api.rs.

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::*;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;

// New names of older types.
use {KnownMember as _, PeerCertificate as _, StopListener as _};

fn address_problem(x: AddressProblem) { match x { AddressProblem::Form => {} AddressProblem::Url(a) => { let _: String = a; } AddressProblem::Placeholder => {} AddressProblem::Unspecified => {} AddressProblem::Multicast => {} AddressProblem::LinkLocal => {} _ => {} } }
fn address_problem_of(address: &str) -> Option<AddressProblem> { AddressProblem::of(address) }
async fn call_look_up(address: &str, limit: Duration) -> Result<Vec<SocketAddr>, LookupError> { look_up(address, limit).await }
fn lookup_error(x: LookupError) { match x { LookupError::Address(a) => { let _: AddressProblem = a; } LookupError::Unknown { host, why } => { let _: String = host; let _: String = why; } LookupError::Slow { host, limit } => { let _: String = host; let _: Duration = limit; } _ => {} } }
fn disconnect_reason(x: DisconnectReason) { match x { DisconnectReason::Closed => {} DisconnectReason::Reset => {} DisconnectReason::Io(a) => { let _: io::Error = a; } DisconnectReason::Stalled(a) => { let _: Duration = a; } DisconnectReason::Idle(a) => { let _: Duration = a; } DisconnectReason::Malformed(a) => { let _: DecodeError = a; } DisconnectReason::Refused(a) => { let _: Refusal = a; } DisconnectReason::NotTls => {} DisconnectReason::Replaced => {} DisconnectReason::Contradicted(a) => { let _: Refusal = a; } DisconnectReason::Evicted => {} DisconnectReason::Stopped => {} DisconnectReason::ReceiverGone => {} DisconnectReason::Panicked => {} } }
fn disconnect_reason_is_reset(this: &DisconnectReason) -> bool { DisconnectReason::is_reset(this) }
fn abilities(x: Abilities) { let Abilities { features, machine_version, max_command_bytes, .. } = x; let _: u64 = features; let _: u32 = machine_version; let _: u64 = max_command_bytes; }
const _: u64 = Abilities::VERSION_SWITCH;
fn abilities_has(this: &Abilities, features: u64) -> bool { Abilities::has(this, features) }
const _: usize = INQUIRY_LEN_MAX;
const _: usize = INQUIRY_ANSWER_LEN_MAX;
fn inquiry_error(x: InquiryError) { match x { InquiryError::Unreachable(a) => { let _: DialError = a; } InquiryError::Refused { address, refusal } => { let _: String = address; let _: Refusal = refusal; } InquiryError::NotUnderstood { address } => { let _: String = address; } InquiryError::Question(a) => { let _: EncodeError = a; } } }
async fn call_inquire(address: &str, data: Bytes, tls: Option<&Tls>, limits: &Limits) -> Result<Bytes, InquiryError> { inquire(address, data, tls, limits).await }
fn bound_listener_start_joining(this: BoundListener, tls: Option<Tls>, limits: Limits, inquiries: mpsc::Sender<Inquiry>, attempts: mpsc::Sender<ConnectionAttempt>) -> Result<JoiningListener, ListenError> { BoundListener::start_joining(this, tls, limits, inquiries, attempts) }
fn local_node_set_abilities(this: &LocalNode, abilities: Abilities) { LocalNode::set_abilities(this, abilities) }
fn local_node_abilities_of(this: &LocalNode, peer: NodeId) -> Option<Abilities> { LocalNode::abilities_of(this, peer) }
fn local_node_disk_state(this: &LocalNode) -> DiskState { LocalNode::disk_state(this) }
const _: u8 = Refusal::PROGRAM_TOO_OLD;
