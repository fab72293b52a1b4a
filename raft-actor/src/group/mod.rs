//! `Group`: one member of a Raft group, as a state machine without I/O.
//!
//! It takes an `Event` and the time at which it happens, passes inputs to `Raft::step`, and carries out the effects
//! through its [`Ports`]. It has no thread, socket, file or clock of its own, so a simulation can run it, and a process
//! can have several.
//!
//! [`event_loop`] is the path that every event takes, and [`view`] is the state that all features read. Every other
//! module is a feature, such as [`Changes`] or [`ProposalRouter`]. A feature keeps its state in a field of the group,
//! and its methods of `Group` in the same module as that state.
//!
//! Invariants:
//! - Every event takes the same path: [`Group::handle`]. No handler has to remember what comes before and after it.
//! - Votes and acknowledgements are not sent here, but after the sync that they depend on (`node/write_report.rs`).
//! - When the node has failed or is ending, nothing reaches the protocol any more. Messages from an earlier process of
//!   a peer, or from a peer that has lost acknowledged entries, never reach it (`disk_loss`).
//! - Everything that is logged while an event is handled is in the tracing span of the node.

pub(crate) mod commands;
pub(crate) mod event_loop;
pub(crate) mod integrity;
pub(crate) mod leadership;
pub(crate) mod membership;
pub(crate) mod snapshots;
pub(crate) mod status;
pub(crate) mod view;

use std::rc::Rc;
use std::sync::Arc;

use crate::NodeFailure;
use crate::group::commands::proposals::queue::ProposalQueue;
use crate::group::commands::proposals::router::ProposalRouter;
use crate::group::commands::reads::PendingReads;
use crate::group::commands::timer::TimerState;
use crate::group::commands::upgrade::UpgradeState;
use crate::group::event_loop::lifecycle::StopWaiters;
use crate::group::leadership::handover::HandoverState;
use crate::group::membership::changes::Changes;
use crate::group::membership::disk_loss::DiskLossCheck;
use crate::group::membership::joining::{Admissions, Invitations, MemberSearch};
use crate::group::membership::leaving::LeaveState;
use crate::group::membership::requests::PendingRequests;
use crate::group::snapshots::SnapshotSchedule;
use crate::group::snapshots::damage::Healing;
use crate::group::snapshots::incoming::IncomingSnapshots;
use crate::group::status::observer::StatusPublisher;
use crate::group::status::report::exchange::Reporter;
use crate::group::view::GroupView;
use crate::group::view::outbox::PendingOutput;
use crate::group::view::ports::Ports;
use crate::group::view::refused::RefusalTracker;
use crate::group::view::tick_clock::TickClock;
use crate::shared::memory::SharedMemory;

/// One member of a Raft group. See the [module documentation](self).
pub(crate) struct Group<P: Ports> {
    pub(crate) ports: P,
    /// The group's state that all of its feature modules can read.
    pub(crate) view: GroupView<P::Link>,
    /// The writes and messages that are collected while an event is handled, and sent afterwards.
    pub(crate) outbox: PendingOutput,
    pub(crate) clock: TickClock,

    // The following fields track proposals and reads.
    pub(crate) queue: Rc<ProposalQueue>,
    pub(crate) router: ProposalRouter,
    pub(crate) memory: Arc<SharedMemory>,
    pub(crate) pending_reads: PendingReads,

    // The following fields manage the membership of the cluster.
    pub(crate) leader_requests: PendingRequests,
    pub(crate) changes: Changes,
    pub(crate) leave_state: LeaveState,
    pub(crate) admissions: Admissions,
    pub(crate) invitations: Invitations,
    pub(crate) search: MemberSearch,

    pub(crate) snapshots: SnapshotSchedule,
    /// The state of incoming snapshot transfers, which is shared with the threads that receive them.
    pub(crate) incoming_snapshots: Arc<IncomingSnapshots>,
    pub(crate) healing: Healing,
    pub(crate) comparer: crate::group::integrity::compare::Comparer,
    pub(crate) conversion: integrity::conversion::Conversion,
    pub(crate) pace: snapshots::pace::PaceControl,
    pub(crate) version_upgrade: UpgradeState,
    pub(crate) timer: TimerState,
    pub(crate) system_clock: commands::entries::ClockState,
    pub(crate) leader_handover: HandoverState,
    pub(crate) slow_disk: crate::group::leadership::slow_disk::SlowDisk,
    pub(crate) disk_loss_check: DiskLossCheck,
    pub(crate) health: status::health::HealthMonitor,
    pub(crate) observer: StatusPublisher,
    pub(crate) reporter: Reporter,
    pub(crate) refusals: RefusalTracker,
    pub(crate) stop_waiters: StopWaiters,
}

/// The result with which a node has stopped.
pub(crate) type StopResult = Result<(), NodeFailure>;
