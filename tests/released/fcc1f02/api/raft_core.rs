// The public items of raft_core that commit fcc1f02 added. See tests/api.rs.

use raft_core::membership::*;
use raft_core::*;
use std::collections::BTreeSet;

// New names of older types.
use WithheldMessages as _;

fn step_down_reason(x: StepDownReason) { match x { StepDownReason::HigherTerm => {} StepDownReason::NoQuorum => {} StepDownReason::StuckDisk => {} StepDownReason::Removed => {} } }
fn persist_removes_log_from(this: &Persist) -> Option<LogIndex> { Persist::removes_log_from(this) }
fn member_change(x: MemberChange) { match x { MemberChange::AddVoter(a) => { let _: NodeId = a; } MemberChange::AddLearner(a) => { let _: NodeId = a; } MemberChange::Join(a) => { let _: NodeId = a; } MemberChange::Remove(a) => { let _: NodeId = a; } MemberChange::SetPriority(a, b) => { let _: NodeId = a; let _: u32 = b; } MemberChange::Describe(a, b) => { let _: NodeId = a; let _: Member = b; } } }
fn member_is_valid(this: &Member) -> bool { Member::is_valid(this) }
fn raft_participants(this: &Raft) -> BTreeSet<NodeId> { Raft::participants(this) }
fn raft_overdue_ticks(this: &Raft, id: NodeId) -> Option<u32> { Raft::overdue_ticks(this, id) }
fn raft_has_caught_up(this: &Raft, id: NodeId) -> bool { Raft::has_caught_up(this, id) }
fn raft_is_promotion_pending(this: &Raft, id: NodeId) -> bool { Raft::is_promotion_pending(this, id) }
fn raft_is_only_voter(this: &Raft) -> bool { Raft::is_only_voter(this) }
fn raft_contradicts_committed(this: &Raft, last: LogId) -> bool { Raft::contradicts_committed(this, last) }
fn install_snapshot_is_valid(this: &InstallSnapshot) -> bool { InstallSnapshot::is_valid(this) }
fn raft_validate(this: &Raft, envelope: &Envelope) -> Result<(), InvalidMessage> { Raft::validate(this, envelope) }
