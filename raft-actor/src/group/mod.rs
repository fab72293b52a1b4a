//! `Group`: one member of a Raft group, as a state machine without I/O.
//!
//! It takes an `Event` and the time at which it happens, passes inputs to `Raft::step`, and carries out the effects
//! through its [`Ports`]. It has no thread, socket, file or clock of its own, so a simulation can run it, and a process
//! can have several.
//!
//! The folders are layers. From the top, they are [`event_loop`], [`status`], [`leadership`], [`integrity`], [`snapshots`],
//! [`membership`], [`commands`] and [`view`]. Each uses only those below it, which `scripts/layers` checks. The one exception
//! is [`Group::step`]. A feature keeps its state in a field of the group, and only its own folder can look inside that state.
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

use self::commands::entries::OwnEntries;
use self::commands::proposals::queue::ProposalQueue;
use self::commands::proposals::router::ProposalRouter;
use self::commands::reads::PendingReads;
use self::commands::timer::TimerState;
use self::commands::upgrade::UpgradeState;
use self::event_loop::lifecycle::StopWaiters;
use self::integrity::compare::Comparer;
use self::integrity::conversion::Conversion;
use self::leadership::clock_warning::ClockWarning;
use self::leadership::handover::HandoverState;
use self::leadership::slow_disk::SlowDisk;
use self::leadership::wrong_clock::WrongClocks;
use self::membership::changes::Changes;
use self::membership::disk_loss::DiskLossCheck;
use self::membership::joining::{Admissions, Invitations, MemberSearch};
use self::membership::leaving::LeaveState;
use self::membership::requests::PendingRequests;
use self::snapshots::SnapshotSchedule;
use self::snapshots::damage::Healing;
use self::snapshots::incoming::IncomingSnapshots;
use self::snapshots::pace::PaceControl;
use self::snapshots::progress::SnapshotProgress;
use self::snapshots::rebuild::Rebuild;
use self::snapshots::space::SpaceMonitor;
use self::status::health::HealthMonitor;
use self::status::observer::StatusPublisher;
use self::status::report::exchange::Reporter;
use self::view::history::History;
pub(crate) use self::view::messages::{replica_status::ReplicaStatus, status_report::StatusReport};
use self::view::outbox::PendingOutput;
pub(crate) use self::view::peer::Peer;
pub(crate) use self::view::ports::{AfterMetadataWrite, Ports, StopMode, Task, WakeReason};
use self::view::refused::RefusalTracker;
use self::view::tick_clock::TickClock;
pub(crate) use self::view::{GroupView, Lifecycle, Now};
use crate::NodeFailure;
use crate::metrics::NodeMetrics;
use crate::shared::memory::SharedMemory;

/// One member of a Raft group. See the [module documentation](self). Its fields are in the order of the layers.
pub(crate) struct Group<P: Ports> {
    pub(crate) ports: P,
    pub(crate) view: GroupView<P::Link>,
    pub(crate) memory: Arc<SharedMemory>,
    pub(crate) outbox: PendingOutput,
    pub(crate) clock: TickClock,
    metrics: NodeMetrics,
    history: History,
    refusals: RefusalTracker,

    queue: Rc<ProposalQueue>,
    router: ProposalRouter,
    pending_reads: PendingReads,
    own_entries: OwnEntries,
    timer: TimerState,
    pub(crate) version_upgrade: UpgradeState,

    leader_requests: PendingRequests,
    changes: Changes,
    leave_state: LeaveState,
    admissions: Admissions,
    invitations: Invitations,
    search: MemberSearch,
    disk_loss_check: DiskLossCheck,

    snapshots: SnapshotSchedule,
    /// The state of incoming snapshot transfers, which is shared with the threads that receive them.
    pub(crate) incoming_snapshots: Arc<IncomingSnapshots>,
    snapshot_progress: SnapshotProgress,
    pub(crate) space: Arc<SpaceMonitor>,
    pace: PaceControl,
    healing: Healing,
    rebuild: Rebuild,

    pub(crate) comparer: Comparer,
    conversion: Conversion,

    pub(crate) leader_handover: HandoverState,
    slow_disk: SlowDisk,
    pub(crate) wrong_clocks: WrongClocks,
    clock_warning: ClockWarning,

    health: HealthMonitor,
    observer: StatusPublisher,
    reporter: Reporter,

    stop_waiters: StopWaiters,
}

/// The result with which a node has stopped.
pub(crate) type StopResult = Result<(), NodeFailure>;
