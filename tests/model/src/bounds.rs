//! Budgets limit how often each kind of action may happen, which keeps the model finite.
//!
//! Each state includes the remaining budgets, so the search ends when no further action is possible.

/// How often each kind of action may still happen in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    /// The number of election timeouts left.
    pub campaigns_left: u8,
    /// The number of heartbeat rounds that leaders may still send.
    pub heartbeats_left: u8,
    /// The number of commands that clients may still propose.
    pub proposals_left: u8,
    /// The number of crashes left. Each crash is followed by a restart.
    pub crashes_left: u8,
    /// The number of times a packet may still be duplicated.
    pub duplicates_left: u8,
    /// The number of snapshots that nodes may still take.
    pub snapshots_left: u8,
    /// The number of snapshot transfers that may still fail.
    pub snapshot_losses_left: u8,
    /// The number of membership change requests left.
    pub member_changes_left: u8,
    /// The number of leadership transfer requests left.
    pub leader_transfers_left: u8,
    /// The number of linearizable reads that clients may still start.
    pub reads_left: u8,
}

impl Budget {
    /// A budget so large that the setup actions of a scenario cannot exhaust it.
    pub const UNLIMITED: Self = Self {
        campaigns_left: 100,
        heartbeats_left: 100,
        proposals_left: 100,
        crashes_left: 100,
        duplicates_left: 100,
        snapshots_left: 100,
        snapshot_losses_left: 100,
        member_changes_left: 100,
        leader_transfers_left: 100,
        reads_left: 100,
    };

    /// Decrements `left`. Returns `false` if it was already zero.
    pub(crate) fn try_consume(left: &mut u8) -> bool {
        let one = *left > 0;
        *left -= u8::from(one);
        one
    }
}
