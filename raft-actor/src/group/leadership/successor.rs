//! Decides when a leader transfers the leadership by itself, and to which node.
//!
//! All transfers [rank](crate::group::membership::ranking) the healthy voters in the same way. Each automatic transfer also
//! has a [`Reason`], which excludes the voters that would be no better, or would pass the leadership on again.
//!
//! Invariants:
//! - A node that is shutting down or leaving is never chosen.
//! - A priority or a slow disk moves the leadership only to a reliable voter that can bring followers up to date and has
//!   no wrong clock, and only while no follower receives a snapshot. So these two reasons never undo a transfer for
//!   another reason. A wrong clock needs the same kind of voter, but does not wait for a snapshot.
//! - A slow disk never moves the leadership to a voter with a lower priority. So a priority does not undo a transfer
//!   that a slow disk has caused.
//! - If no voter can take a snapshot, each voter leads at most once. The former leaders keep trying to take a snapshot
//!   as followers, and the first one that succeeds takes over.

use std::time::Duration;

use raft_core::{Input, LogIndex, NodeId};

use crate::group::{Group, Lifecycle, Ports};

/// The minimum time before a node transfers the leadership again because of a failed snapshot. The limit is needed
/// because an election or an operator can return the leadership to this node at once.
const SNAPSHOT_TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// The minimum time between two transfers because of damage. The other nodes may be damaged too.
const DAMAGE_TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// Why a leader transfers the leadership by itself.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Reason {
    /// The successor must have applied the log up to this index.
    #[error("this node cannot serve")]
    CannotServe(LogIndex),
    #[error("a follower needs a snapshot, which this node cannot take")]
    SnapshotFailed,
    #[error("a follower needs damaged entries")]
    DamagedEntries,
    #[error("this node's clock differs from the majority's")]
    WrongClock,
    #[error("this node's disk is slow")]
    SlowDisk,
    #[error("that node has a higher priority")]
    Priority,
}

impl<P: Ports> Group<P> {
    /// Returns the voter that should take over for `reason`, if this node leads and there is one.
    pub(super) fn successor(&self, reason: Reason) -> Option<NodeId> {
        let view = &self.view;
        let raft = view.as_leader()?;
        let priority = |id| raft.configuration().priority(id);
        let is_fit = |id| !view.fitness(id).contains(&false);
        let would_stay = |id| is_fit(id) && !self.is_providing_snapshot();

        view.best_successor(raft, |id| match reason {
            Reason::CannotServe(index) => view.peer_reports(id, |it| it.applied >= index),
            Reason::SnapshotFailed => !view.peer_reports(id, |it| it.has_failed_snapshot),
            // Another damaged node may have these entries, or can replace them with a snapshot.
            Reason::DamagedEntries => {
                !view.peer_reports(id, |it| it.is_damaged && it.has_failed_snapshot)
            }
            Reason::WrongClock => is_fit(id),
            Reason::SlowDisk => {
                priority(id) >= priority(view.id) && !view.has_slow_disk(id) && would_stay(id)
            }
            Reason::Priority => priority(id) > priority(view.id) && would_stay(id),
        })
    }

    /// Returns the nodes whose priority does not count, even when they are ready. That can include this node.
    pub(crate) fn unfit_to_lead(&self) -> Vec<NodeId> {
        let view = &self.view;
        let is_unfit = |id: &NodeId| !view.can_update_followers(*id) || view.has_wrong_clock(*id);
        let mut unfit: Vec<_> = view.peers.keys().copied().filter(is_unfit).collect();

        if self.is_damaged()
            || self.snapshots.has_failed(view.now.instant)
            || !view.integrity.is_fit_to_lead()
            || view.has_wrong_clock(view.id)
        {
            unfit.push(view.id);
        }
        unfit
    }

    /// Transfers the leadership if there is a [successor](Self::successor). Returns whether the transfer has begun.
    pub(super) fn hand_over(&mut self, reason: Reason) -> bool {
        let Some(to) = self.successor(reason) else {
            return false;
        };
        let rejection = self.step(Input::TransferLeadership { to: Some(to) });
        if rejection.is_some() {
            return false;
        }

        tracing::warn!(%to, "transferring the leadership to node {to}, because {reason}");
        true
    }

    /// Checks the reasons for a transfer, the most urgent one first. Called on every tick.
    pub(crate) fn review_leadership(&mut self) {
        self.transfer_leadership_if_stalled();
        self.transfer_leadership_if_snapshot_failed();
        self.transfer_leadership_if_clock_is_wrong();
        self.transfer_leadership_if_disk_is_slow();
        self.restrict_transfer_by_priority();
    }

    /// Lets another node lead if a follower needs entries that are damaged here, and repeats the reads that have failed.
    /// Called on every tick.
    pub(crate) fn review_failed_reads(&mut self) {
        let now = self.view.now.instant;
        if self.view.life.running().is_none() || !self.healing.is_retry_due(now) {
            return;
        }

        let hands_over = self.healing.has_damaged_log()
            && self.leader_handover.next_damage_transfer_at <= now
            && self.hand_over(Reason::DamagedEntries);
        if hands_over {
            self.leader_handover.next_damage_transfer_at = now + DAMAGE_TRANSFER_INTERVAL;
        }
        self.retry_failed_reads(hands_over);
    }

    /// Tells Raft which peer may take over because of its higher priority, if any.
    ///
    /// Raft begins such a transfer by itself, but knows nothing about damage, clocks and snapshots. It could choose a
    /// peer that must pass the leadership on again. So all peers except this node's own choice are excluded.
    fn restrict_transfer_by_priority(&mut self) {
        let allowed = self.successor_by_priority();
        let excluded = self
            .view
            .peers
            .keys()
            .copied()
            .filter(|id| Some(*id) != allowed)
            .collect();

        if let Lifecycle::Running(raft) = &mut self.view.life {
            raft.set_unreliable(excluded);
        }
    }

    fn successor_by_priority(&self) -> Option<NodeId> {
        // Most clusters have no priorities, and need not rank their voters on every tick.
        if self.view.raft()?.configuration().priorities.is_empty() {
            return None;
        }
        self.successor(Reason::Priority)
    }

    fn transfer_leadership_if_snapshot_failed(&mut self) {
        let view = &self.view;
        let now = view.now.instant;
        if !self.snapshots.has_failed(now) {
            return;
        }

        if let Some(leader) = view.leader()
            && view.peer_reports(leader, |report| report.has_failed_snapshot)
        {
            // The leader cannot take a snapshot either, so try again. The result tells the leader whether this node
            // could take over. A node with a damaged database already tries again, without pausing its checkpoints.
            if !self.view.integrity.has_damaged_database() {
                self.request_full_snapshot(LogIndex::ZERO, None);
            }
        } else if self.leader_handover.next_snapshot_transfer_at <= now
            && self.is_withholding_snapshot()
            && self.hand_over(Reason::SnapshotFailed)
        {
            self.leader_handover.next_snapshot_transfer_at = now + SNAPSHOT_TRANSFER_INTERVAL;
        }
    }
}
