//! Whether a restarted peer still has the data that it has acknowledged to this node.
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
    /// The current term.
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

/// Everything that a peer has claimed to this node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Claims {
    highest: Claim,
    /// The highest committed index that the peer has acknowledged.
    committed: LogIndex,
}

impl Claims {
    pub(crate) fn add(&mut self, claim: Claim) {
        self.highest = self.highest.max(claim);
    }

    /// Records that this node is the leader in `term`, and that all entries up to `commit` are committed. Claims from
    /// other terms are ignored, because they may refer to different entries.
    pub(crate) fn commit(&mut self, term: Term, commit: LogIndex) {
        if self.highest.term == term {
            self.committed = self.committed.max(commit.min(self.highest.through));
        }
    }

    /// Returns the claim that `disk` does not fulfil, if there is one.
    pub(crate) fn unfulfilled_claim(&self, disk: DiskState) -> Option<Claim> {
        let Claim { term, through } = self.highest;
        let all = self.committed.max(through);
        let through = if disk.term < term || disk.term == term && disk.last.index < through {
            all
        } else if disk.last.index < self.committed {
            self.committed
        } else {
            return None;
        };
        Some(Claim { term, through })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(term: u64, last: (u64, u64)) -> DiskState {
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

    fn claims(all: &[(u64, u64)]) -> Claims {
        let mut claims = Claims::default();
        for (term, through) in all {
            claims.add(claim(*term, *through));
        }
        claims
    }

    #[test]
    fn missing_entries_in_the_same_term_are_data_loss() {
        let claims = claims(&[(3, 8), (3, 10), (3, 9)]);
        assert_eq!(
            claims.unfulfilled_claim(disk(3, (3, 9))),
            Some(claim(3, 10))
        );
        assert_eq!(
            claims.unfulfilled_claim(disk(3, (2, 9))),
            Some(claim(3, 10))
        );
        assert_eq!(claims.unfulfilled_claim(disk(3, (3, 10))), None);
        assert_eq!(claims.unfulfilled_claim(disk(3, (3, 12))), None);
    }

    #[test]
    fn an_older_term_is_data_loss_regardless_of_the_log() {
        assert_eq!(
            claims(&[(3, 8)]).unfulfilled_claim(disk(2, (2, 20))),
            Some(claim(3, 8))
        );
        // A vote or a rejection claims only the term.
        assert_eq!(
            claims(&[(2, 5), (3, 0)]).unfulfilled_claim(disk(2, (2, 5))),
            Some(claim(3, 0))
        );
        assert_eq!(claims(&[(3, 0)]).unfulfilled_claim(disk(3, (1, 1))), None);
    }

    #[test]
    fn uncommitted_entries_may_be_missing_in_a_later_term() {
        assert_eq!(claims(&[(3, 10)]).unfulfilled_claim(disk(4, (2, 7))), None);
        assert_eq!(
            claims(&[(3, 10), (4, 0)]).unfulfilled_claim(disk(4, (2, 7))),
            None
        );
    }

    #[test]
    fn missing_committed_entries_are_data_loss_in_any_term() {
        let mut claims = claims(&[(3, 10)]);
        claims.commit(Term(3), LogIndex(8));
        assert_eq!(claims.unfulfilled_claim(disk(4, (4, 7))), Some(claim(3, 8)));
        assert_eq!(claims.unfulfilled_claim(disk(4, (4, 8))), None);
        // The commit index is higher than the index that the peer has acknowledged.
        claims.commit(Term(3), LogIndex(12));
        assert_eq!(
            claims.unfulfilled_claim(disk(4, (4, 9))),
            Some(claim(3, 10))
        );
        assert_eq!(claims.unfulfilled_claim(disk(4, (4, 10))), None);
        // In another term, the log can contain other entries at these indexes.
        let mut claims = self::claims(&[(3, 10)]);
        claims.commit(Term(4), LogIndex(10));
        assert_eq!(claims.unfulfilled_claim(disk(4, (4, 7))), None);
        // A later claim does not replace an earlier one.
        claims.commit(Term(3), LogIndex(10));
        claims.add(claim(5, 0));
        assert_eq!(
            claims.unfulfilled_claim(disk(6, (4, 7))),
            Some(claim(5, 10))
        );
    }
}
