//! Measures for how long a peer's log has made no progress.
//!
//! The age of a connection does not show that. If a network drops only large packets, each new connection succeeds, and
//! then stalls at the first large entry.
//!
//! Invariant: only a status report counts as progress, never a new connection.

use std::time::{Duration, Instant};

use raft_core::{LogId, Raft};

use crate::group::StatusReport;

/// The last progress of one peer.
#[derive(Clone, Copy)]
pub(crate) struct Replication {
    last_entry: Option<LogId>,
    snapshot_bytes: u64,
    /// When the peer last reported that it had received more, or that it lacked nothing.
    advanced_at: Instant,
}

impl Replication {
    /// Returns the state after `report` has arrived. `raft` is this node's.
    pub(crate) fn after(
        previous: Option<Self>,
        report: &StatusReport,
        raft: Option<&Raft>,
        now: Instant,
    ) -> Self {
        // Without a leader, no log can grow.
        let should_grow = raft.is_some_and(|raft| {
            raft.leader().is_some() && report.last.is_some_and(|last| last.index < raft.commit())
        });

        match previous {
            Some(previous)
                if should_grow
                    && previous.last_entry == report.last
                    && previous.snapshot_bytes == report.snapshot_bytes =>
            {
                previous
            }
            _ => Self {
                last_entry: report.last,
                snapshot_bytes: report.snapshot_bytes,
                advanced_at: now,
            },
        }
    }

    pub(crate) fn idle_for(self, now: Instant) -> Duration {
        now - self.advanced_at
    }
}
