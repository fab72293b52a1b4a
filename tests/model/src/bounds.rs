//! The budgets that bound a model.
//!
//! Each state includes the remaining budgets, so the search ends when no further action is possible.

/// How often each kind of action may still happen in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    /// The number of election timeouts left.
    pub campaigns: u8,
    /// The number of heartbeat rounds that leaders may still send.
    pub heartbeats: u8,
    /// The number of commands that clients may still propose.
    pub proposals: u8,
    /// The number of crashes left. Each crash is followed by a restart.
    pub crashes: u8,
    /// The number of times a packet may still be duplicated.
    pub duplicates: u8,
    /// The number of snapshots that nodes may still take.
    pub snapshots: u8,
    /// The number of snapshot transfers that may still fail.
    pub lost_snapshots: u8,
    /// The number of membership change requests left.
    pub changes: u8,
    /// The number of leadership transfer requests left.
    pub transfers: u8,
    /// The number of linearizable reads that clients may still start.
    pub reads: u8,
}

impl Budget {
    /// A budget so large that the setup actions of a scenario (its `prologue`) cannot exhaust it.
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
    pub(crate) fn try_consume(left: &mut u8) -> bool {
        let one = *left > 0;
        *left -= u8::from(one);
        one
    }
}
