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

pub(crate) mod event_loop;
pub(crate) mod view;

// Each of the following modules is one feature of the group.
pub(crate) mod compare;
mod connections;
pub(crate) mod conversion;
pub(crate) mod damage;
pub(crate) mod disk_loss;
pub(crate) mod formation;
mod health;
pub(crate) mod labels;
pub(crate) mod leaderless;
pub(crate) mod membership;
mod mismatch;
mod notes;
pub(crate) mod observer;
mod obstacle;
pub(crate) mod only_voter;
mod pace;
pub(crate) mod proposals;
pub(crate) mod reads;
pub(crate) mod refused;
pub(crate) mod report;
pub(crate) mod serving;
pub(crate) mod snapshots;
pub(crate) mod space;
pub(crate) mod time_of_day;
pub(crate) mod timer;
pub(crate) mod upgrade;

use std::rc::Rc;
use std::sync::Arc;

use crate::NodeFailure;
use crate::group::damage::Healing;
use crate::group::disk_loss::DiskLossCheck;
use crate::group::event_loop::clock::TickClock;
use crate::group::event_loop::lifecycle::StopWaiters;
use crate::group::event_loop::ports::Ports;
use crate::group::event_loop::turn::PendingOutput;
use crate::group::membership::changes::Changes;
use crate::group::membership::joining::{Admissions, Invitations, MemberSearch};
use crate::group::membership::leaving::LeaveState;
use crate::group::membership::requests::PendingRequests;
use crate::group::observer::StatusPublisher;
use crate::group::proposals::queue::ProposalQueue;
use crate::group::proposals::router::ProposalRouter;
use crate::group::reads::PendingReads;
use crate::group::refused::RefusalTracker;
use crate::group::report::exchange::Reporter;
use crate::group::serving::handover::HandoverState;
use crate::group::snapshots::SnapshotSchedule;
use crate::group::snapshots::incoming::IncomingSnapshots;
use crate::group::timer::TimerState;
use crate::group::upgrade::UpgradeState;
use crate::group::view::GroupView;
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
    pub(crate) comparer: crate::group::compare::Comparer,
    pub(crate) conversion: conversion::Conversion,
    pub(crate) pace: pace::PaceControl,
    pub(crate) version_upgrade: UpgradeState,
    pub(crate) timer: TimerState,
    pub(crate) system_clock: time_of_day::ClockState,
    pub(crate) leader_handover: HandoverState,
    pub(crate) slow_disk: crate::group::serving::slow_disk::SlowDisk,
    pub(crate) disk_loss_check: DiskLossCheck,
    pub(crate) health: health::HealthMonitor,
    pub(crate) observer: StatusPublisher,
    pub(crate) reporter: Reporter,
    pub(crate) refusals: RefusalTracker,
    pub(crate) stop_waiters: StopWaiters,
}

/// The result with which a node has stopped.
pub(crate) type StopResult = Result<(), NodeFailure>;
