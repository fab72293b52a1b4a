//! The budgets that bound a model.
//!
//! Each state includes the remaining budgets, so the search ends when no further action is possible.

/// How often each kind of action may still happen in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    /// Election timeouts.
    pub campaigns: u8,
    /// Heartbeat rounds sent by leaders.
    pub heartbeats: u8,
    /// Commands that clients propose.
    pub proposals: u8,
    /// Crashes, each followed by a restart.
    pub crashes: u8,
    /// Packets that are delivered more than once.
    pub duplicates: u8,
    /// Snapshots that are taken.
    pub snapshots: u8,
    /// Snapshot transfers that fail.
    pub lost_snapshots: u8,
    /// Requests to change the membership.
    pub changes: u8,
    /// Requests to transfer the leadership.
    pub transfers: u8,
    /// Linearizable reads by clients.
    pub reads: u8,
}

impl Budget {
    /// A budget that the prologue of a scene cannot exhaust.
    pub const UNLIMITED: Self = Self {
        campaigns: 100,
        heartbeats: 100,
        proposals: 100,
        crashes: 100,
        duplicates: 100,
        snapshots: 100,
        lost_snapshots: 100,
        changes: 100,
        transfers: 100,
        reads: 100,
    };

    /// Decrements `left`. Returns `false` if it was already zero.
    pub(crate) fn spend(left: &mut u8) -> bool {
        let one = *left > 0;
        *left -= u8::from(one);
        one
    }
}
