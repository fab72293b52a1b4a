//! Keeps transfers from filling the queue of a narrow link, in which heartbeats and commands would wait.
//!
//! TCP may slow down only when that queue overflows. So the node watches the round trips to its peers instead. If they
//! stay long, the limit drops below what the transfers have just reached. It then rises slowly, until they grow again.
//!
//! A full uplink delays all peers, and any other link that a snapshot fills delays its receiver. A delay of only some other
//! peers is ignored, because their processes may be paused, or other traffic may fill their links.
//!
//! Invariant: delays with other causes cannot starve a transfer. A short delay is ignored, a lasting one becomes the usual
//! round trip, and the limit never falls below [`MIN_LIMIT`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft_core::NodeId;
use raft_net::RoundTrip;

use super::UPDATE_INTERVAL;

/// A round trip that has grown by more than this can show a queue.
const MAX_ADDED_DELAY: Duration = Duration::from_millis(40);
/// A queue lasts for this many updates. A lost packet, or a short pause of this process, does not.
const MIN_DELAYED_UPDATES: usize = 4;
/// The usual round trip follows a longer one by this much with each update.
const ADAPTATION_STEP: Duration = Duration::from_micros(500);
/// The rate is measured over this time. The limit drops at most once in this time, so that the queue can drain.
const UPDATES_PER_SECOND: usize = (1000 / UPDATE_INTERVAL.as_millis()) as usize;
/// In bytes per second.
const MIN_LIMIT: u64 = 4 << 20;

/// The way to one peer.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) to: NodeId,
    pub(super) round_trip: RoundTrip,
    pub(super) carries_snapshot: bool,
}

/// The limit that the links impose. See the [module documentation](self).
#[derive(Default)]
pub(super) struct Congestion {
    /// The bytes that were sent before each update of the last second.
    sent_bytes: VecDeque<u64>,
    usual_trips: BTreeMap<NodeId, Duration>,
    /// For how many updates a round trip has been too long.
    delayed_updates: usize,
    limit: Option<u64>,
}

impl Congestion {
    /// Returns the limit in bytes per second.
    pub(super) fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// Whether anything was sent in the last second.
    pub(super) fn has_transfer(&self) -> bool {
        self.recent_rate() > 0
    }

    /// Adjusts the limit to the bytes that were sent since the last update, and to the current round trips.
    pub(super) fn update(&mut self, sent_bytes: u64, routes: &[Route]) {
        self.sent_bytes.push_front(sent_bytes);
        self.sent_bytes.truncate(UPDATES_PER_SECOND);
        let recent_rate = self.recent_rate();

        if self.added_delay(routes) > MAX_ADDED_DELAY && recent_rate > 0 {
            self.delayed_updates += 1;
            if self.delayed_updates % UPDATES_PER_SECOND == MIN_DELAYED_UPDATES {
                self.limit = Some(MIN_LIMIT.max(recent_rate * 3 / 5));
            }
            return;
        }

        // A limit far above the rate holds nothing back, and would only hinder the next transfer.
        self.delayed_updates = 0;
        self.limit = self
            .limit
            .map(|limit| limit + limit / 64)
            .filter(|limit| *limit < 4 * recent_rate);
    }

    /// Returns the bytes that were sent in the last second.
    fn recent_rate(&self) -> u64 {
        self.sent_bytes.iter().sum()
    }

    /// Returns the longest delay that the transfers can have added to the usual round trips.
    fn added_delay(&mut self, routes: &[Route]) -> Duration {
        let earlier_trips = std::mem::take(&mut self.usual_trips);
        let mut delays = Vec::new();
        let mut of_receivers = Duration::ZERO;
        for route in routes {
            let trip = route.round_trip;
            let earlier = earlier_trips.get(&route.to).unwrap_or(&trip.smoothed);
            let usual = trip.last.min(*earlier + ADAPTATION_STEP);
            self.usual_trips.insert(route.to, usual);

            let delay = trip.last - usual;
            delays.push(delay);
            if route.carries_snapshot {
                of_receivers = of_receivers.max(delay);
            }
        }

        let of_all_peers = delays.into_iter().min().unwrap_or_default();
        of_all_peers.max(of_receivers)
    }
}
