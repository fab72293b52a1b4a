//! Checks whether a restarted peer still has the data that it has acknowledged to this node.
//!
//! A disk can silently lose its most recently synced data. The node itself cannot detect the loss, but the nodes that
//! received its acknowledgements can.
//!
//! - A [`Claim`] describes the peer's disk, so it remains valid after the peer restarts.
//! - Terms never decrease. A peer that has claimed a term restarts in this term or a later one.
//! - Within a term, entries from that term's leader are never removed. In a later term, another leader may have removed
//!   them, so missing entries prove nothing.
//! - Committed entries are never removed.
//!
//! So every reported loss is real, but not every loss is noticed: entries of an earlier term that were not known to be
//! committed may have been removed or lost.

use raft_core::{LogId, LogIndex, Term};

/// What the disk of a node contained when its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// The term that was stored on the disk.
    pub term: Term,
    /// The last entry of the log.
    pub last: LogId,
}

/// What a message implies about the contents of its sender's disk. Claims are ordered by term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// The disk contains this term or a later one.
    pub term: Term,
    /// The sender's log matches the log of the leader of `term` up to this index. The value is 0 if the message implies
    /// nothing about the log.
    pub through: LogIndex,
}

/// The highest term and log position that a peer has acknowledged to this node, and must still have on its disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AcknowledgedState {
    highest_claim: Claim,
    /// The highest committed index that the peer has acknowledged.
    committed_index: LogIndex,
}

impl AcknowledgedState {
    pub(crate) fn record_claim(&mut self, claim: Claim) {
        self.highest_claim = self.highest_claim.max(claim);
    }

    /// Records that this node is the leader in `term`, and that all entries up to `commit` are committed. The peer's
    /// acknowledgements from other terms are ignored, because they may refer to different entries.
    pub(crate) fn record_commit(&mut self, term: Term, commit: LogIndex) {
        if self.highest_claim.term == term {
            let acknowledged = commit.min(self.highest_claim.through);
            self.committed_index = self.committed_index.max(acknowledged);
        }
    }

    /// Returns the acknowledged term and index that `disk` no longer has, or `None` if nothing is missing.
    pub(crate) fn find_lost_data(&self, disk: DiskState) -> Option<Claim> {
        let Claim { term, through } = self.highest_claim;
        let has_lost_term = disk.term < term;
        let has_lost_entries = disk.term == term && disk.last.index < through;

        let through = if has_lost_term || has_lost_entries {
            self.committed_index.max(through)
        } else if disk.last.index < self.committed_index {
            self.committed_index
        } else {
            return None;
        };
        Some(Claim { term, through })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk_state(term: u64, last: (u64, u64)) -> DiskState {
        DiskState {
            term: Term(term),
            last: LogId::new(Term(last.0), LogIndex(last.1)),
        }
    }

    fn claim(term: u64, through: u64) -> Claim {
        Claim {
            term: Term(term),
            through: LogIndex(through),
        }
    }

    fn acknowledged_state(all: &[(u64, u64)]) -> AcknowledgedState {
        let mut claims = AcknowledgedState::default();
        for (term, through) in all {
            claims.record_claim(claim(*term, *through));
        }
        claims
    }

    #[test]
    fn missing_entries_in_the_same_term_are_data_loss() {
        let claims = acknowledged_state(&[(3, 8), (3, 10), (3, 9)]);
        assert_eq!(
            claims.find_lost_data(disk_state(3, (3, 9))),
            Some(claim(3, 10))
        );
        assert_eq!(
            claims.find_lost_data(disk_state(3, (2, 9))),
            Some(claim(3, 10))
        );
        assert_eq!(claims.find_lost_data(disk_state(3, (3, 10))), None);
        assert_eq!(claims.find_lost_data(disk_state(3, (3, 12))), None);
    }

    #[test]
    fn an_older_term_is_data_loss_regardless_of_the_log() {
        assert_eq!(
            acknowledged_state(&[(3, 8)]).find_lost_data(disk_state(2, (2, 20))),
            Some(claim(3, 8))
        );
        // A vote or a rejection implies only that the term is on the peer's disk, and nothing about its log.
        assert_eq!(
            acknowledged_state(&[(2, 5), (3, 0)]).find_lost_data(disk_state(2, (2, 5))),
            Some(claim(3, 0))
        );
        assert_eq!(
            acknowledged_state(&[(3, 0)]).find_lost_data(disk_state(3, (1, 1))),
            None
        );
    }

    #[test]
    fn uncommitted_entries_may_be_missing_in_a_later_term() {
        assert_eq!(
            acknowledged_state(&[(3, 10)]).find_lost_data(disk_state(4, (2, 7))),
            None
        );
        assert_eq!(
            acknowledged_state(&[(3, 10), (4, 0)]).find_lost_data(disk_state(4, (2, 7))),
            None
        );
    }

    #[test]
    fn missing_committed_entries_are_data_loss_in_any_term() {
        let mut claims = acknowledged_state(&[(3, 10)]);
        claims.record_commit(Term(3), LogIndex(8));
        assert_eq!(
            claims.find_lost_data(disk_state(4, (4, 7))),
            Some(claim(3, 8))
        );
        assert_eq!(claims.find_lost_data(disk_state(4, (4, 8))), None);

        // The commit index is higher than the index that the peer has acknowledged.
        claims.record_commit(Term(3), LogIndex(12));
        assert_eq!(
            claims.find_lost_data(disk_state(4, (4, 9))),
            Some(claim(3, 10))
        );
        assert_eq!(claims.find_lost_data(disk_state(4, (4, 10))), None);

        // A commit in another term is ignored, because the log can contain other entries at these indexes.
        let mut claims = self::acknowledged_state(&[(3, 10)]);
        claims.record_commit(Term(4), LogIndex(10));
        assert_eq!(claims.find_lost_data(disk_state(4, (4, 7))), None);

        // An acknowledgement in a later term does not cancel what the peer has acknowledged as committed earlier.
        claims.record_commit(Term(3), LogIndex(10));
        claims.record_claim(claim(5, 0));
        assert_eq!(
            claims.find_lost_data(disk_state(6, (4, 7))),
            Some(claim(5, 10))
        );
    }
}
