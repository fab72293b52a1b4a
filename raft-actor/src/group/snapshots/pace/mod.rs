//! Decides how fast this node's background work runs: comparisons, and the transfers of snapshots and backups.
//!
//! The work runs at full speed unless one of these limits applies:
//! - Some node has had a client recently. The work then keeps to [`RATE_WITH_CLIENTS`], and a comparison leaves most of
//!   a processor free. The clients of all nodes count, because nodes can share a host, and a follower's reads need the leader.
//! - The transfers have filled a [narrow link](congestion). This does not affect comparisons.
//! - The configuration has a rate. It replaces [`RATE_WITH_CLIENTS`], and holds without clients too.
//!
//! Invariants:
//! - The work never stops. Taking a snapshot is never slowed down, because the log cannot be shortened before that.
//! - Only clients that are served count. The others may be waiting for the background work.

mod congestion;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use raft_core::LogIndex;

use self::congestion::{Congestion, Route};
use crate::config::BackgroundRate;
use crate::group::{Group, Ports};
use crate::machine::pace::Speed;
use crate::shared::link::Link as _;

/// In bytes per second.
const RATE_WITH_CLIENTS: u64 = 32 << 20;
/// A node has clients for this long after a request. So a probe that comes once a second leaves time for full speed.
const CLIENT_TIME: Duration = Duration::from_millis(500);
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// What the pace depends on. See the [module documentation](self).
#[derive(Default)]
pub(crate) struct PaceControl {
    last_request_at: Option<Instant>,
    /// What this node had applied at the last tick.
    applied: LogIndex,
    updated_at: Option<Instant>,
    congestion: Congestion,
}

impl<P: Ports> Group<P> {
    /// Whether this node has worked for a client recently.
    pub(crate) fn has_clients(&self) -> bool {
        let last_request_at = self.pace.last_request_at;
        last_request_at.is_some_and(|at| self.view.now.instant < at + CLIENT_TIME)
    }

    /// Sets the pace of the background work. Called on every tick.
    pub(crate) fn update_pace(&mut self) {
        let now = self.view.now.instant;
        let applied = self.view.serving.progress.index;
        let has_applied_commands = self.pace.applied < applied.min(self.view.last_client_command);
        self.pace.applied = applied;

        let has_served_reads = self.memory.take_client_reads() && self.view.can_serve(self.view.id);
        if has_applied_commands || has_served_reads {
            self.pace.last_request_at = Some(now);
        }

        let updated_at = self.pace.updated_at;
        if updated_at.is_none_or(|at| now >= at + UPDATE_INTERVAL) {
            self.pace.updated_at = Some(now);
            self.watch_links();
        }

        let has_clients = self.has_clients() || self.peers_have_clients();
        let rate = match self.view.config.max_snapshot_bytes_per_second {
            BackgroundRate::Auto => has_clients.then_some(RATE_WITH_CLIENTS),
            BackgroundRate::Limited(rate) => Some(rate),
            BackgroundRate::Unlimited => None,
        };
        self.memory.comparison_pace.set(Speed {
            bytes_per_second: rate,
            yields_processor: has_clients,
        });

        let lowest_rate = rate.into_iter().chain(self.pace.congestion.limit()).min();
        self.memory.transfer_rate.set_limit(lowest_rate);
    }

    fn peers_have_clients(&self) -> bool {
        let view = &self.view;
        let has_clients = |id| view.has_reported(id) && view.peer_reports(id, |it| !it.is_idle);
        view.peers.keys().copied().any(has_clients)
    }

    /// Updates the limit of the links, and measures the round trips more often during a transfer.
    fn watch_links(&mut self) {
        // A paused process answers no pings, whatever the link does.
        let peers = self.view.peers.iter();
        let routes: Vec<_> = peers
            .filter(|(id, _)| self.view.has_reported(**id))
            .filter_map(|(id, peer)| {
                Some(Route {
                    to: *id,
                    round_trip: peer.link.stats().round_trip?,
                    carries_snapshot: self.snapshots.is_sending_to(*id),
                })
            })
            .collect();

        let congestion = &mut self.pace.congestion;
        let had_limit = congestion.limit().is_some();
        let sent_bytes = self.memory.transfer_rate.take_reserved_bytes();
        congestion.update(sent_bytes, &routes);
        if let Some(limit) = congestion.limit()
            && !had_limit
        {
            tracing::info!(
                "slowing snapshots and backups down to {} MiB/s, because the heartbeats are delayed",
                limit >> 20
            );
        }

        if congestion.has_transfer() {
            for peer in self.view.peers.values() {
                peer.link.ping();
            }
        }
    }
}
